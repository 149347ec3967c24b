//! The number that identifies a member in a node's tables.

/// Maximum number of members tracked. Anything beyond it is either an attack or a cluster that
/// needs a different design.
pub(crate) const MEMBERS_MAX: usize = 1 << 20;

/// A member's index in the table. It is reused after the member is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MemberId(pub(crate) u32);
