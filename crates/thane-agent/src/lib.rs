//! The `thane` binary: the agent and the commands that control it, with Serf's names, flags, output and exit codes.
//!
//! This crate is not meant to be used as a library; use the `thane` crate for that. Its public items exist for `main`
//! and for fuzzing the decoders.

mod agent;
mod api;
mod audit_log;
mod backup;
mod base64_key;
mod browser;
mod cli;
mod client;
mod cloud_join;
mod connection_limiter;
mod consul_config;
pub mod decoders;
mod demo;
#[cfg(all(test, target_os = "linux"))]
#[path = "../../thane/tests/nodes/dns_server.rs"]
#[allow(
    dead_code,
    clippy::unwrap_used,
    reason = "shared with the library's tests, which use more of the module"
)]
mod dns_server;
mod doctor;
mod drop_counters;
mod events;
mod exit;
mod exposure;
mod faults;
mod format;
mod goflags;
mod handlers;
mod hostport;
mod http;
mod interface;
mod listen;
mod local_time;
mod logging;
mod mdns;
mod metrics;
mod output;
#[cfg(all(test, target_os = "linux"))]
#[path = "../../thane/tests/nodes/own_network.rs"]
#[allow(
    dead_code,
    clippy::unwrap_used,
    reason = "shared with the library's tests, which use more of the module"
)]
mod own_network;
mod page;
mod places;
mod policy_file;
mod quorum;
mod replicas;
mod rpc_server;
mod secret_files;
mod systemd;
mod terminal;
mod unix_socket;

use std::ffi::OsString;
use std::process::ExitCode;

/// Runs the command given by the process's arguments.
pub fn run() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    cli::run(&arguments).into()
}
