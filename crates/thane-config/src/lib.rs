//! Parsers for text that people write: configuration files, service definitions, flags and request parameters.
//!
//! * [`document`] parses JSON, TOML and HCL into one kind of tree, with the position of each value.
//! * [`duration`] parses and formats durations in Go's syntax.
//! * [`suggest`] finds the name that was probably meant by a mistyped one.
//!
//! The crate knows only syntax. The meaning of a key is up to the crate that reads it.

pub mod document;
pub mod duration;
pub mod suggest;
