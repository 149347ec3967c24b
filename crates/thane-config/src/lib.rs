//! Parsers for user input: configuration files, service definitions, flags and request parameters.
//!
//! * [`document`] parses JSON, TOML and HCL into one kind of tree, with the position of each value.
//! * [`duration`] parses and formats durations in Go's syntax.
//! * [`suggest`] finds the likely intended name for a typo.
//!
//! This crate handles only syntax. The meaning of a key is up to the crate that reads it.

pub mod document;
pub mod duration;
pub mod suggest;
