//! Limits of consistent keys. Every replica has all of them in memory.

/// Bytes of all keys and values, each with an overhead of [`PAIR_COST`].
pub const BYTES_MAX: usize = 64 << 20;
/// The overhead of a pair.
pub const PAIR_COST: usize = 128;
/// Bytes of a key.
pub const KEY_BYTES_MAX: usize = 1024;
/// Bytes of a value, as in Consul.
pub const VALUE_BYTES_MAX: usize = 512 << 10;
/// Maximum number of steps in a transaction that every release can apply.
pub const STEPS_MAX: usize = 64;
/// Maximum number of steps in a large transaction, as in Consul. Those with more than [`STEPS_MAX`] are refused as invalid while a voter runs
/// an earlier release.
pub const LARGE_STEPS_MAX: usize = 128;
/// Revisions from here on count microseconds since 1970, as in earlier releases. Those of a new cluster stay far below it.
pub const LONG_REVISION_MIN: u64 = 1_000_000_000_000_000;
/// Sessions at one time.
pub const SESSIONS_MAX: usize = 1 << 14;
/// Bytes of a session's name, of its member's name and of each of its checks.
pub const NAME_BYTES_MAX: usize = 512;
/// Checks of a session.
pub const CHECKS_MAX: usize = 64;
/// A shorter lock delay is none, since the leader does not look more often. Patroni has one of a millisecond, and must take over at once.
pub const LOCK_DELAY_MS_MIN: u64 = 100;
/// Locks with a delay at one time. Beyond it, locks are free at once when their holder is lost.
pub const DELAYS_MAX: usize = 1 << 14;
/// Changes of the leader that are remembered. A replica that was away for longer needs a snapshot.
pub const EPOCHS_MAX: usize = 64;
/// The longest lease of a session, and the longest lock delay: two days.
pub const LEASE_MS_MAX: u64 = 48 * 3600 * 1000;
