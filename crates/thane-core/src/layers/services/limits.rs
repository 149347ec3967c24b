//! Limits of the service catalog.

/// Maximum number of records per member.
pub const RECORDS_MAX: usize = 1 << 16;
/// Maximum size of a record. Gossip carries short records in full, and only announces longer
/// records.
pub const RECORD_BYTES_MAX: usize = 64 << 10;
/// Maximum total size of one member's records.
pub const OWNER_BYTES_MAX: usize = 64 << 20;
/// Maximum size of the private data that a member stores with a record.
pub const PRIVATE_BYTES_MAX: usize = 1 << 20;
/// Maximum length of a record's name, in bytes.
pub const ID_BYTES_MAX: usize = 1024;
/// Maximum total size of all members' records. Beyond it, writes from other members are dropped.
pub const BYTES_MAX: usize = 1 << 30;
/// Maximum size of one message in a session. The list of all of one member's records may exceed it.
pub const TURN_BYTES_MAX: usize = 256 << 10;
