//! Tests of a real `thane agent` process: startup, RPC, handlers and shutdown.
//!
//! Each test starts its own agents on free ports of 127.0.0.1, and stops them afterward. Tests wait
//! for conditions with a deadline, never for a fixed time.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod cli;
#[path = "../support/mod.rs"]
mod support;

mod acl;
mod addresses;
mod backup;
mod bursts;
mod cells;
mod clients;
mod config;
mod consul_config;
#[cfg(target_os = "linux")]
mod containers;
mod conversations;
#[cfg(target_os = "linux")]
mod dev;
mod disk;
mod dns;
#[path = "../../../thane/tests/nodes/dns_server.rs"]
#[allow(
    dead_code,
    reason = "shared with the library's tests, which use more of the module"
)]
mod dns_server;
mod doctor;
mod end;
mod exposure;
#[cfg(target_os = "linux")]
mod goldens;
mod gossip_keys;
mod handler_goldens;
mod handler_progress;
mod handlers;
mod http;
mod identity;
mod ipv6;
mod key_spaces;
mod kv;
mod limits;
mod listeners;
mod locks;
#[cfg(target_os = "linux")]
mod log_goldens;
mod openapi;
mod operator;
mod order;
#[cfg(target_os = "linux")]
mod own_host;
#[cfg(target_os = "linux")]
#[path = "../../../thane/tests/nodes/own_network.rs"]
#[allow(
    dead_code,
    reason = "shared with the library's tests, which use more of the module"
)]
mod own_network;
#[cfg(target_os = "linux")]
mod package;
mod pipelining;
mod plain;
mod prepared_queries;
mod queries;
mod recorded;
mod releases;
mod reload;
mod restarts;
mod seeds;
#[cfg(target_os = "linux")]
mod services_run;
mod start;
mod stress;
mod topics;
mod topics_kept;
mod unix_sockets;
#[cfg(target_os = "linux")]
mod unreachable;
mod voters;

use thane_test_support::loopback;
