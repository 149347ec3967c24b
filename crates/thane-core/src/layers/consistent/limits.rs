//! Limits on consistent keys, all of which every voter holds in memory.

/// The capacity of a cluster that Thane 0.1.1 or earlier has created, until it is resized.
///
/// The capacity is the maximum total size of all keys and values in bytes, including an overhead of
/// [`PAIR_COST`] each.
pub const BYTES_MAX: usize = 64 << 20;
/// The capacity of a new cluster.
pub const DEFAULT_CAPACITY: usize = 256 << 20;
/// Minimum capacity.
pub const CAPACITY_MIN: usize = 1 << 20;
/// Maximum capacity.
pub const CAPACITY_MAX: usize = 1 << 30;
/// Overhead charged for each pair, in bytes.
pub const PAIR_COST: usize = 128;
/// Maximum size of a key in bytes, in a cluster whose capacity is still [`BYTES_MAX`].
pub const KEY_BYTES_MAX: usize = 1024;
/// Maximum size of a key in bytes, in any other cluster.
pub const LONG_KEY_BYTES_MAX: usize = 8 << 10;
/// Maximum size of a value in bytes, as in Consul.
pub const VALUE_BYTES_MAX: usize = 512 << 10;
/// Maximum number of steps in a transaction that every release can apply.
pub const STEPS_MAX: usize = 64;
/// Maximum number of steps in a large transaction, as in Consul.
pub const LARGE_STEPS_MAX: usize = 128;
/// Revisions at or above this value count microseconds since 1970, as in earlier releases. A new
/// cluster's revisions stay far below it.
pub const LONG_REVISION_MIN: u64 = 1_000_000_000_000_000;
/// Maximum number of concurrent sessions.
pub const SESSIONS_MAX: usize = 1 << 14;
/// Maximum size in bytes of a session's name, its member's name, and each of its check names.
pub const NAME_BYTES_MAX: usize = 512;
/// Maximum number of checks per session.
pub const CHECKS_MAX: usize = 64;
/// Minimum lock delay. Shorter delays are ignored, since the leader does not check more often than
/// this. Patroni requests a one-millisecond delay, and must be able to take over immediately.
pub const LOCK_DELAY_MS_MIN: u64 = 100;
/// Maximum number of concurrent lock delays. Beyond it, a lock is freed immediately when its holder
/// is lost.
pub const DELAYS_MAX: usize = 1 << 14;
/// Maximum number of leader changes remembered. A replica that is further behind needs a snapshot
/// of the store.
pub const EPOCHS_MAX: usize = 64;
/// Maximum session lease and lock delay: two days.
pub const LEASE_MS_MAX: u64 = 48 * 3600 * 1000;
