//! Limits of the store, for a member and for the network.

/// Maximum number of keys that members may write. Up to twice as many are accepted from other
/// replicas.
pub const KEYS_MAX: usize = 1 << 20;
/// Maximum total size of all keys and values in bytes, with an overhead of [`WRITE_COST`] each. Up
/// to twice as much is accepted from other replicas.
pub const BYTES_MAX: u64 = 1 << 30;
/// The overhead charged for each value, in bytes.
pub const WRITE_COST: u64 = 200;
/// Maximum size of a key, in bytes.
pub const KEY_BYTES_MAX: usize = 512;
/// Maximum size of a set element or a field name, in bytes.
pub const NAME_BYTES_MAX: usize = 1024;
/// Maximum size of a value, in bytes.
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of elements in a set, or fields in a map.
pub const PARTS_MAX: usize = 4096;
/// Maximum number of parts in a counter while a member runs Thane 0.1.1 or earlier. Otherwise, only
/// parts with a lease and parts from those releases count. Each process that has changed the
/// counter has a part.
pub const COUNTER_PARTS_MAX: usize = 10 * PARTS_MAX;
/// Maximum number of concurrent values for one key. Beyond this limit, the oldest are dropped.
pub const CONFLICTS_MAX: usize = 8;
/// Maximum number of edits in one command.
pub const EDITS_MAX: usize = 4096;
/// Maximum number of entries in the version vector. Beyond this limit, new processes cannot write.
/// Up to twice as many are accepted from other replicas.
pub const WRITERS_MAX: usize = 1 << 21;
/// Maximum number of ranges from one comparison that do not fit in the entries of the version
/// vector. A replica keeps up to twice as many.
pub const OVERFLOW_MAX: usize = 2 * KEYS_MAX;
/// Maximum number of open watches on one member.
pub const WATCHES_MAX: usize = 4096;
/// Maximum number of changed keys queued for one watch. Beyond this limit, the watch restarts from
/// the current state.
pub const CHANGES_WAITING_MAX: usize = 1 << 16;
/// Maximum size of one session message, in bytes. A single value may exceed it.
pub const TURN_BYTES_MAX: usize = 512 << 10;
/// Ranges with fewer keys than this are compared key by key; larger ranges are compared by hash.
pub const LISTED_MAX: usize = 32;
/// Maximum number of members from which large values are fetched concurrently.
pub const FETCHES_MAX: usize = 16;

/// Like [`KEYS_MAX`], but for the store that cells share.
pub const SHARED_KEYS_MAX: usize = 1 << 16;
/// Like [`BYTES_MAX`], but for the store that cells share.
pub const SHARED_BYTES_MAX: u64 = 16 << 20;
/// Like [`VALUE_BYTES_MAX`], but for the store that cells share.
pub const SHARED_VALUE_BYTES_MAX: usize = 64 << 10;

/// Like [`KEYS_MAX`], but for the system store.
pub const SYSTEM_KEYS_MAX: usize = 1 << 18;
/// Like [`BYTES_MAX`], but for the system store.
pub const SYSTEM_BYTES_MAX: u64 = 128 << 20;
/// Like [`VALUE_BYTES_MAX`], but for the system store.
pub const SYSTEM_VALUE_BYTES_MAX: usize = 256 << 10;
