//! Tests `thane-node` without any feature. Run it with `cargo run -p xtask-embedder`; it needs
//! `serf` on the `PATH`.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::fmt::Display;
use std::net::{SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use thane_node::{Builder, Event, Events, Key, Node, Query, Reply};

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let tests = async {
        a_missing_feature_is_an_error_that_names_it().await;
        it_is_a_full_member_of_a_serf_cluster().await;
        it_cannot_join_an_encrypted_cluster().await;
    };
    tokio::time::timeout(Duration::from_secs(120), tests)
        .await
        .unwrap();
}

fn builder() -> Builder {
    Node::builder().name("small").bind("127.0.0.1:0")
}

#[track_caller]
fn assert_names<T>(feature: &str, result: Result<T, impl Display>) {
    let error = result.err().expect("it must fail").to_string();
    assert!(error.contains(&format!("`{feature}`")), "{error}");
}

async fn a_missing_feature_is_an_error_that_names_it() {
    assert_names("encryption", Key::new(&[1; 32]));
    let any_file = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
    assert_names("encryption", builder().keyring_file(any_file).start().await);
    assert_names(
        "layers",
        builder().configure(|config| config.kv = true).start().await,
    );
    assert_names(
        "dns",
        builder().dns_servers(["127.0.0.1:8600"]).start().await,
    );
    let node = builder().start().await.unwrap();
    assert_names("dns", node.join(["_serf._tcp.example.com"]).await);
}

async fn it_is_a_full_member_of_a_serf_cluster() {
    let (node, mut events) = builder().start_with_events().await.unwrap();
    let mut serf = Serf::start(&["-event-handler=query:ping=echo pong"]).await;
    node.join(format!("localhost:{}", serf.gossip.port()))
        .await
        .unwrap();

    assert!(serf.run(&["event", "deploy", "v2"]).await);
    wait_for(
        &mut events,
        |event| matches!(event, Event::User(event) if event.payload == "v2"),
    )
    .await;

    let mut replies = node
        .query(Query::new("ping").to_nodes(["serf"]))
        .await
        .unwrap();
    let reply = replies.next().await;
    assert!(
        matches!(&reply, Some(Reply::Response { payload, .. }) if payload == "pong\n"),
        "{reply:?}"
    );

    serf.process.kill().unwrap();
    wait_for(&mut events, |event| matches!(event, Event::Failed(_))).await;
}

async fn it_cannot_join_an_encrypted_cluster() {
    let node = builder().start().await.unwrap();
    let serf = Serf::start(&["-encrypt=AQEBAQEBAQEBAQEBAQEBAQ=="]).await;
    node.join(serf.gossip).await.unwrap_err();
    assert_eq!(node.members().await.len(), 1);
}

async fn wait_for(events: &mut Events, is_wanted: impl Fn(&Event) -> bool) {
    while !is_wanted(&events.next().await.unwrap()) {}
}

/// A Serf agent, which is killed on drop.
struct Serf {
    process: Child,
    gossip: SocketAddr,
    rpc: SocketAddr,
}

impl Serf {
    async fn start(flags: &[&str]) -> Self {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [gossip, rpc] = listeners.map(|listener| listener.local_addr().unwrap());
        let process = Command::new("serf")
            .args([
                "agent",
                "-node=serf",
                &format!("-bind={gossip}"),
                &format!("-rpc-addr={rpc}"),
            ])
            .args(flags)
            .stdout(Stdio::null())
            .spawn()
            .expect("serf must be on the PATH");
        let serf = Self {
            process,
            gossip,
            rpc,
        };
        while !serf.run(&["info"]).await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        serf
    }

    /// Runs a command of Serf's, and returns whether it succeeded.
    async fn run(&self, arguments: &[&str]) -> bool {
        let mut command = Command::new("serf");
        command
            .args(arguments)
            .env("SERF_RPC_ADDR", self.rpc.to_string());
        let output = tokio::task::spawn_blocking(move || command.output());
        output.await.unwrap().unwrap().status.success()
    }
}

impl Drop for Serf {
    fn drop(&mut self) {
        _ = self.process.kill();
        _ = self.process.wait();
    }
}
