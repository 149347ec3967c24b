//! Limits of the directory of services.

/// Records that a member may have.
pub const RECORDS_MAX: usize = 1 << 16;
/// Bytes of a record. Gossip carries short ones whole, and announces longer ones.
pub const RECORD_BYTES_MAX: usize = 64 << 10;
/// Bytes of all records of a member.
pub const OWNER_BYTES_MAX: usize = 64 << 20;
/// Maximum size of the private data that a member stores with a record.
pub const PRIVATE_BYTES_MAX: usize = 1 << 20;
/// Bytes of the name of a record.
pub const ID_BYTES_MAX: usize = 1024;
/// Maximum total size of all members' records. Beyond it, writes from other members are dropped.
pub const BYTES_MAX: usize = 1 << 30;
/// Bytes in one message of a session. The names of all records of one member may exceed it.
pub const TURN_BYTES_MAX: usize = 256 << 10;
