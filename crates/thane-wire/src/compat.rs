//! Code that serves only Serf, earlier releases, and programs written for those releases.

pub mod legacy_errors;
pub(crate) mod v0_1_2;
