//! Code that serves only earlier releases: their data, their agents, and programs written for them.
//!
//! Each file is named after the last release that needs it.

pub(crate) mod v0_1_3;
