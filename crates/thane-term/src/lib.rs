//! Flags, output, terminals and addresses, with the syntax and the messages of Go programs.
//!
//! This crate is internal to the `thane` binary, and has no stable interface.

#![allow(
    missing_docs,
    missing_debug_implementations,
    unnameable_types,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    clippy::return_self_not_must_use,
    reason = "an internal crate"
)]

pub mod browser;
pub mod consul;
pub mod exit;
pub mod format;
pub mod goflags;
pub mod host;
pub mod hostport;
pub mod local_time;
pub mod output;
pub mod secret_files;
pub mod systemd;
pub mod terminal;
pub mod unix_socket;
