//! Complete nodes with short intervals, and conditions awaited under a deadline. Tests that need
//! real sockets or files use loopback, and the others a test network.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod calls;
mod clusters;
mod cut_off;
mod defaults;
mod delegate;
#[cfg(feature = "dns")]
mod dns;
#[cfg(feature = "dns")]
mod dns_server;
mod external;
mod first_instant;
mod hostile;
mod joined;
mod keys;
mod layers;
mod lifecycle;
mod measurements;
#[cfg(all(target_os = "linux", feature = "dns"))]
mod member_watch;
mod moving;
#[cfg(all(target_os = "linux", feature = "dns"))]
mod own_network;
mod queries;
mod recordings;
#[cfg(all(target_os = "linux", feature = "dns"))]
mod resolving;
mod runtimes;
mod services;
mod slow_lines;
mod snapshots;
mod stop;
mod test_network;
mod typed_errors;

use std::future::Future;
use std::time::Duration;

use thane::testing::Network;
use thane::{Builder, Config, Event, Events, Node, Profile, Status};
use thane_test_support::{loopback, wait_until_async};

/// Long enough for a busy machine. The awaited conditions normally take well under a second.
const DEADLINE: Duration = Duration::from_secs(60);

/// A builder for a node on a free loopback port, with intervals short enough for tests.
fn builder(name: &str) -> Builder {
    Node::builder()
        .name(name)
        .bind("127.0.0.1:0")
        .profile(Profile::Local)
        .configure(hasten)
}

fn hasten(config: &mut Config) {
    config.probe_interval = Duration::from_millis(200);
    config.probe_timeout = Duration::from_millis(100);
    config.gossip_interval = Duration::from_millis(20);
    config.push_pull_interval = Duration::from_secs(1);
    config.leave_propagate_delay = Duration::from_millis(100);
    // Streams may stall for a while on a busy machine.
    config.tcp_timeout = Duration::from_secs(20);
}

/// A free port on an IP address that no other test uses, so that a restarted node can bind it
/// again.
fn own_address() -> String {
    format!("{}:0", loopback::fresh_host())
}

async fn start(name: &str) -> Node {
    builder(name).start().await.unwrap()
}

/// Starts a cluster of nodes with these names, and waits until they all know each other.
async fn cluster<const N: usize>(names: [&str; N]) -> [Node; N] {
    cluster_of(names, builder).await
}

/// Like [`cluster`], but on a test network.
async fn cluster_on<const N: usize>(net: &Network, names: [&str; N]) -> [Node; N] {
    cluster_of(names, |name| builder(name).test_network(net)).await
}

async fn cluster_of<const N: usize>(
    names: [&str; N],
    builder: impl Fn(&str) -> Builder,
) -> [Node; N] {
    let mut nodes = Vec::new();
    for name in names {
        nodes.push(builder(name).start().await.unwrap());
    }
    let seed = nodes[0].local_addr().to_string();
    for node in &nodes[1..] {
        assert_eq!(node.join([&seed]).await.unwrap().contacted, 1);
    }
    for node in &nodes {
        for name in names {
            wait_for_status(node, name, Status::Alive).await;
        }
    }
    nodes.try_into().expect("as many nodes as names")
}

async fn status(node: &Node, name: &str) -> Option<Status> {
    node.member(name).await.map(|member| member.status)
}

async fn wait_for_status(node: &Node, name: &str, wanted: Status) {
    wait_until_async(
        &format!("{} sees {name} as {wanted}", node.name()),
        async || status(node, name).await == Some(wanted),
    )
    .await;
}

/// Returns the future's output, or panics with `what` if the deadline passes.
async fn in_time<T>(what: &str, future: impl Future<Output = T>) -> T {
    let done = tokio::time::timeout(DEADLINE, future).await;
    done.unwrap_or_else(|_elapsed| panic!("not within {DEADLINE:?}: {what}"))
}

/// Returns the first result for which `wanted` returns `Some`, skipping earlier events.
async fn event<T>(
    events: &mut Events,
    what: &str,
    mut wanted: impl FnMut(&Event) -> Option<T>,
) -> T {
    in_time(what, async {
        loop {
            let event = events
                .next()
                .await
                .unwrap_or_else(|| panic!("the node stopped before: {what}"));
            if let Some(found) = wanted(&event) {
                return found;
            }
        }
    })
    .await
}
