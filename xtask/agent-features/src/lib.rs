//! Like `thane-features`, but for the agent's crates. No crate depends on this one, because the
//! tests of the libraries would then have to compile the agent.
