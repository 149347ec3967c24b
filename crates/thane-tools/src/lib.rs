//! The commands that build on both the command line and the daemon: `thane init`, `thane sim`,
//! `thane demo` and `thane migrate`.
//!
//! This crate is internal to the `thane` binary, and has no stable interface.

#![allow(
    missing_docs,
    missing_debug_implementations,
    unnameable_types,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    reason = "an internal crate"
)]

mod consul_config;
pub mod demo;
pub mod init;
pub mod migrate;
mod new_files;
pub mod sim;
