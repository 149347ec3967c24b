//! The Thane-only RPC command for readiness probes.

/// Asks whether the agent is ready to serve clients. It needs no token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CheckReady;
