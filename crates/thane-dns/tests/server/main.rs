//! Tests of a real server on loopback.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod client;
mod loading;
mod recorded;
mod recursors;
mod sockets;

use thane::Node;
use thane::services::Service;
use thane_dns::{Server, Settings};

/// Starts a node with services enabled, and a DNS server for its catalog.
async fn start(settings: Settings, services: Vec<Service>) -> (Node, Server) {
    let builder = Node::builder()
        .name("node-1")
        .bind("127.0.0.1:0")
        .services(true);
    let node = builder.tag("rack", "r1").start().await.unwrap();
    for service in services {
        node.services().register(service, &[]).await.unwrap();
    }
    let settings = Settings {
        node: "node-1".to_owned(),
        ..settings
    };
    let server = Server::start(
        "127.0.0.1:0".parse().unwrap(),
        settings,
        node.services().catalog().clone(),
    );
    let server = server.await.unwrap();
    (node, server)
}

fn service(name: &str, address: &str, port: i64) -> Service {
    let id = name.to_owned();
    let name = name.to_owned();
    let address = address.to_owned();
    Service {
        id,
        name,
        address,
        port,
        ..Service::default()
    }
}
