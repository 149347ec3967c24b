//! Code that serves only Serf and earlier releases.

pub mod legacy_errors;
