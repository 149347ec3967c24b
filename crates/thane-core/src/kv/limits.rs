//! Limits of the store, for a member and for the network.

/// Keys that members may write. From other replicas up to twice as many are accepted.
pub const KEYS_MAX: usize = 1 << 20;
/// Bytes of all keys and values, each with an overhead of [`WRITE_COST`]. From other replicas up to twice as
/// many are accepted.
pub const BYTES_MAX: u64 = 1 << 30;
/// The overhead of a value.
pub const WRITE_COST: u64 = 200;
/// Bytes of a key.
pub const KEY_BYTES_MAX: usize = 512;
/// Bytes of an element of a set, and of the name of a field.
pub const NAME_BYTES_MAX: usize = 1024;
/// Bytes of a value.
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// Elements of a set, or fields of a map.
pub const PARTS_MAX: usize = 4096;
/// Parts of a counter: one for each process that has counted.
pub const COUNTER_PARTS_MAX: usize = 8 * PARTS_MAX;
/// Concurrent values of one key. Beyond it the oldest are dropped.
pub const CONFLICTS_MAX: usize = 8;
/// Edits in one command.
pub const EDITS_MAX: usize = 4096;
/// Entries of the version vector. Beyond it the oldest are forgotten. Then deleted writes of these writers
/// may come back from a member that was away.
pub const WRITERS_MAX: usize = 1 << 18;
/// Open watches of one member.
pub const WATCHES_MAX: usize = 4096;
/// Changed keys that wait for one watch. Beyond it the watch starts again from the present state.
pub const CHANGES_WAITING_MAX: usize = 1 << 16;
/// Bytes in one message of a session. A single value may exceed it.
pub const TURN_BYTES_MAX: usize = 512 << 10;
/// Ranges with fewer keys are compared key by key, larger ones by their hashes.
pub const LISTED_MAX: usize = 32;
/// Long values that are fetched at the same time.
pub const FETCHES_MAX: usize = 16;

/// As [`KEYS_MAX`], for the store that cells share.
pub const SHARED_KEYS_MAX: usize = 1 << 16;
/// As [`BYTES_MAX`], for the store that cells share.
pub const SHARED_BYTES_MAX: u64 = 16 << 20;
/// As [`VALUE_BYTES_MAX`], for the store that cells share.
pub const SHARED_VALUE_BYTES_MAX: usize = 64 << 10;

/// Like [`KEYS_MAX`], but for the system store.
pub const SYSTEM_KEYS_MAX: usize = 1 << 18;
/// Like [`BYTES_MAX`], but for the system store.
pub const SYSTEM_BYTES_MAX: u64 = 128 << 20;
/// Like [`VALUE_BYTES_MAX`], but for the system store.
pub const SYSTEM_VALUE_BYTES_MAX: usize = 256 << 10;
