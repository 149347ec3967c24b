//! The Thane-only RPC command for the web UI.

/// Requests the address at which the agent serves HTTP, including the web UI.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PageAddress;
