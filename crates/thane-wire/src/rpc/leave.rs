//! The Thane-only RPC command for a forced leave.

/// Makes a later `leave` on this connection succeed even if no member takes the data that only the agent
/// has. Serf's request has no room for that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ForceNextLeave;
