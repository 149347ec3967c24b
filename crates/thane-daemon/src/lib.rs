//! The running agent: its process, the operations that it offers, and the servers that translate
//! requests into them.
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

pub mod agent;
mod audit_log;
pub mod base64_key;
mod connection_limiter;
mod drop_counters;
pub mod events;
mod faults;
mod handler_list;
mod handlers;
mod history;
mod http;
pub mod interface;
mod listen;
mod logging;
mod machine;
pub mod mdns;
mod metrics;
mod migrate;
pub mod operations;
pub mod page;
mod plain;
mod replicas;
mod rpc_server;
pub mod systemd;
pub mod topic_frames;
mod unix_listener;

#[cfg(all(test, target_os = "linux"))]
#[path = "../../thane/tests/nodes/dns_server.rs"]
#[allow(
    dead_code,
    clippy::unwrap_used,
    reason = "shared with the library's tests, which use more of the module"
)]
mod dns_server;
#[cfg(all(test, target_os = "linux"))]
#[path = "../../thane/tests/nodes/own_network.rs"]
#[allow(
    dead_code,
    clippy::unwrap_used,
    reason = "shared with the library's tests, which use more of the module"
)]
mod own_network;
