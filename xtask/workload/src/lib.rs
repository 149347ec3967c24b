//! The clients and checkers that `cargo xtask chaos order` and `cargo xtask simulate` share.
//!
//! A [`workload`] runs clients at every agent of a [`Deployment`](agents::Deployment), which records
//! their requests and responses in a [`history`]. The [`checks`] are pure functions of that history,
//! and each has to catch a bug that is [`planted`] in the clients. The clients use only the agents'
//! public interfaces and Tokio's clock, so they work with processes and in virtual time.

#![allow(
    clippy::print_stdout,
    reason = "development tasks print their progress"
)]
#![allow(
    missing_docs,
    unnameable_types,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    reason = "the only callers are two binaries, which print every error and exit"
)]

pub mod agents;
pub mod checks;
pub mod claims;
pub mod client;
mod courier;
pub mod durability;
pub mod flood;
pub mod history;
pub mod holders;
pub mod http;
pub mod jobs;
pub mod leases;
pub mod ledger;
pub mod link;
pub mod planted;
mod session;
mod sessions;
mod sockets;
pub mod trees;
pub mod voters;
pub mod workload;
mod writers;

use anyhow::Result;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Maximum time for an agent to respond.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// The API token of the lab's agents. An agent requires one to serve HTTP on an address other than
/// loopback.
pub const TOKEN: &str = "lab";

/// The node name of the agent with this number.
pub fn name(agent: usize) -> String {
    format!("agent-{agent:03}")
}

/// Repeats an attempt until it succeeds. Returns the last error after a minute.
pub async fn retry<T, F: Future<Output = Result<T>>>(attempt: impl Fn() -> F) -> Result<T> {
    let deadline = Instant::now() + 2 * PATIENCE;
    loop {
        match timeout(2 * PATIENCE, attempt()).await? {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(50)).await,
            result => return result,
        }
    }
}
