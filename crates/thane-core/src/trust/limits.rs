//! Limits of the operator records.

/// Maximum number of fingerprints in one message. The limits of the records derive from it.
pub const RECORDS_MAX: u64 = 65_536;
/// The total size from which the limits of the records derive.
pub const BYTES_MAX: u64 = 16 << 20;
/// Maximum number of policies and tokens. Revocations, deletions and checkpoints do not count, so
/// that access can always be withdrawn, and a full table can always be emptied.
pub const GRANTS_MAX: u64 = RECORDS_MAX / 4 * 3;
/// Maximum total size of the policies and tokens.
pub const GRANT_BYTES_MAX: u64 = BYTES_MAX / 4 * 3;
/// Records from other members may exceed the limits above by this factor. Otherwise full replicas
/// would each keep different records, and a checkpoint from one replica would drop valid records of
/// the others.
pub const PEER_FACTOR: u64 = 2;
/// Maximum size of one record.
pub const RECORD_BYTES_MAX: usize = 256 << 10;
/// Maximum length of a record's kind.
pub const KIND_BYTES_MAX: usize = 64;
/// Maximum length of a record's ID.
pub const ID_BYTES_MAX: usize = 256;
/// Maximum number of trusted operator keys.
pub const KEYS_MAX: usize = 16;
/// Maximum number of records in one command or message. Verifying them delays the node by about 20
/// ms.
pub const PAGE_RECORDS_MAX: usize = 256;
/// Maximum total size of the records in one command or message.
pub const PAGE_BYTES_MAX: usize = 384 << 10;

const _: () = assert!(
    RECORD_BYTES_MAX <= PAGE_BYTES_MAX,
    "every record fits in a page"
);
