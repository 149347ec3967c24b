//! Helpers that the tests of several crates share. This crate is only ever a dev-dependency, and
//! depends on no other Thane crate.

mod directory;
pub mod loopback;
mod seeds;
mod skip;
mod wait;

pub use directory::TempDirExt;
pub use seeds::seeds;
pub use skip::{SKIP_MARKER, forward_skips, skip};
pub use wait::{poll, poll_async, wait_for, wait_for_async, wait_until, wait_until_async};
