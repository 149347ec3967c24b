//! Code that serves only earlier releases: their data and their agents.
//!
//! Each file is named after the last release that needs it.

pub(crate) mod v0_1_0;
#[cfg(feature = "layers")]
pub(crate) mod v0_1_1;
