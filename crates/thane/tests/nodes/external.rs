//! External services on a test network. A partition is two nodes that restart from their
//! disks and do not join yet.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use thane::services::external::{ExternalNode, Part, Registration};
use thane::services::{Service, Subject};
use thane::storage::{Change, Changes, Row, Storage};
use thane::{Node, Status};
use thane_test_support::wait_until_async;

use super::{Network, builder, in_time, wait_for_status};

#[derive(Clone, Default)]
pub(super) struct Disk(Arc<Mutex<BTreeMap<(u8, Bytes), Bytes>>>);

impl Storage for Disk {
    fn rows(&mut self, layer: u8) -> Result<Vec<Row>, String> {
        let rows = self.0.lock().unwrap();
        let of_layer = rows.iter().filter(|((number, _), _)| *number == layer);
        Ok(of_layer
            .map(|((_, key), value)| (key.clone(), value.clone()))
            .collect())
    }

    fn write(&mut self, changes: &[Changes]) -> Result<(), String> {
        let mut rows = self.0.lock().unwrap();
        for Changes { layer, changes, .. } in changes {
            for change in changes {
                match change {
                    Change::Put { key, value } => {
                        _ = rows.insert((*layer, key.clone()), value.clone());
                    }
                    Change::Remove { from, until } => {
                        rows.retain(|(number, key), _| {
                            number != layer || !(from..until).contains(&key)
                        });
                    }
                }
            }
        }
        Ok(())
    }
}

async fn start(net: &Network, name: &str, disk: &Disk) -> Node {
    let node = builder(name)
        .test_network(net)
        .services(true)
        .storage(disk.clone())
        .start()
        .await
        .unwrap();
    tokio::spawn(node.services().external().run_upkeep());
    node
}

fn service(id: &str, port: i64) -> Service {
    Service {
        id: id.to_owned(),
        name: id.to_owned(),
        port,
        ..Service::default()
    }
}

/// Without an address, the node stays as it is.
async fn register(at: &Node, (node, address): (&str, &str), id: &str, port: i64) {
    let mut registration = Registration::new(ExternalNode::new(node, address));
    registration.service = Some(service(id, port));
    registration.keeps_node = address.is_empty();
    at.services()
        .external()
        .register(registration)
        .await
        .unwrap();
}

async fn deregister(at: &Node, node: &str, part: Part) {
    at.services()
        .external()
        .deregister(node, &part)
        .await
        .unwrap();
}

fn shown(at: &Node) -> Vec<String> {
    let services = at.services();
    let index = services.catalog().read();
    let instances = index.instances();
    instances
        .map(|found| {
            format!(
                "{}/{} {}:{}",
                found.node.name,
                found.service.id,
                found.address(),
                found.service.port
            )
        })
        .collect()
}

async fn converge(nodes: &[&Node], expected: &[&str]) {
    for node in nodes {
        wait_until_async(&format!("{} shows {expected:?}", node.name()), async || {
            shown(node) == expected
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn changes_on_both_sides_of_a_partition_merge() {
    let net = Network::new(1);
    let disks = [Disk::default(), Disk::default()];
    let start_both = async || {
        (
            start(&net, "a", &disks[0]).await,
            start(&net, "b", &disks[1]).await,
        )
    };
    let (a, b) = start_both().await;
    a.join(b.local_addr()).await.unwrap();
    for (node, id) in [
        ("gone", "x"),
        ("moved", "x"),
        ("revived", "x"),
        ("shared", "x"),
        ("shared", "y"),
    ] {
        register(&a, (node, "old"), id, 1).await;
    }
    let before = [
        "gone/x old:1",
        "moved/x old:1",
        "revived/x old:1",
        "shared/x old:1",
        "shared/y old:1",
    ];
    assert_eq!(
        shown(&a),
        before,
        "a write is visible where it was acknowledged"
    );
    converge(&[&b], &before).await;
    // Writes become durable in order, so this waits for the disk to have everything.
    register(&b, ("shared", ""), "x", 1).await;
    converge(&[&a], &before).await;
    tokio::join!(a.shutdown(), b.shutdown());

    let (a, b) = start_both().await;
    assert_eq!(
        shown(&b),
        before,
        "they survive a restart of the whole cluster"
    );
    deregister(&a, "gone", Part::Node).await;
    register(&a, ("moved", "new"), "x", 1).await;
    register(&b, ("moved", ""), "y", 2).await;
    register(&b, ("revived", ""), "y", 2).await;
    deregister(&a, "revived", Part::Node).await;
    register(&a, ("shared", ""), "z", 3).await;
    deregister(&b, "shared", Part::Service("y".to_owned())).await;

    a.join(b.local_addr()).await.unwrap();
    let merged = [
        "moved/x new:1",
        "moved/y new:2",
        "revived/y old:2",
        "shared/x old:1",
        "shared/z old:3",
    ];
    converge(&[&a, &b], &merged).await;
    a.leave().await.unwrap();

    let c = start(&net, "c", &Disk::default()).await;
    c.join(b.local_addr()).await.unwrap();
    c.services().loaded().await.unwrap();
    assert_eq!(shown(&c), merged, "a loaded catalog includes them");
    let mut changes = b.services().catalog().watch(Subject::service("z"));
    deregister(&c, "shared", Part::Node).await;
    in_time("the watcher wakes", changes.changed())
        .await
        .unwrap();
    tokio::join!(a.shutdown(), b.shutdown(), c.shutdown());
}

#[tokio::test(start_paused = true)]
async fn the_services_of_a_dead_machine_can_be_deregistered_and_return_with_it() {
    let net = Network::new(1);
    let disk = Disk::default();
    let a = start(&net, "a", &disk).await;
    let b = start(&net, "b", &Disk::default()).await;
    let c = start(&net, "c", &Disk::default()).await;
    for id in ["api", "web"] {
        a.services()
            .register(
                Service {
                    address: "host".to_owned(),
                    ..service(id, 1)
                },
                &[],
            )
            .await
            .unwrap();
    }
    for node in [&b, &c] {
        node.join(a.local_addr()).await.unwrap();
    }
    let all = ["a/api host:1", "a/web host:1"];
    converge(&[&b, &c], &all).await;
    a.shutdown().await;
    wait_for_status(&b, "a", Status::Failed).await;

    deregister(&b, "a", Part::Service("web".to_owned())).await;
    assert_eq!(shown(&b), all[..1]);
    converge(&[&c], &all[..1]).await;
    deregister(&c, "a", Part::Node).await;
    converge(&[&b, &c], &[]).await;
    assert!(b.services().catalog().read().node("a").is_none());

    let a = start(&net, "a", &disk).await;
    a.join(b.local_addr()).await.unwrap();
    converge(&[&a, &b, &c], &all).await;
    wait_until_async("the removals are discarded", async || {
        b.system().list("").next().is_none()
    })
    .await;
    tokio::join!(a.shutdown(), b.shutdown(), c.shutdown());
}
