//! Lookups while members are silent, in virtual time and with the default timing.

use std::time::Duration;

use thane::services::prepared::{Definition, Options};
use thane::services::{Health, Instance, Service};
use thane::testing::Network;
use thane::{Builder, ErrorKind, Freshness, Node, Prune, Status};
use thane_test_support::poll_async;
use tokio::time::{Instant, sleep};

use super::status;

/// Long enough for an isolated node to fail every other member.
const PATIENCE: Duration = Duration::from_mins(15);
const STEP: Duration = Duration::from_millis(20);

fn builder(net: &Network, name: &str) -> Builder {
    Node::builder().name(name).test_network(net).services(true)
}

/// Starts `n0`, `n1` and so on. Each has a service that is named after it, and all but `n0` have an
/// instance of `web`.
async fn cluster(
    net: &Network,
    size: usize,
    builder: impl Fn(&Network, &str) -> Builder,
) -> Vec<Node> {
    let mut nodes = Vec::new();
    for number in 0..size {
        let name = format!("n{number}");
        let node = builder(net, &name).start().await.unwrap();
        register(&node, &name).await;
        if number > 0 {
            node.join(["n0"]).await.unwrap();
            register(&node, "web").await;
        }
        nodes.push(node);
    }
    until("all instances are known", async || {
        nodes.iter().all(|node| web(node).len() == size - 1)
    })
    .await;
    // Observers connect gradually.
    sleep(Duration::from_secs(10)).await;
    nodes
}

async fn register(node: &Node, name: &str) {
    let tags = vec![node.name().to_owned()];
    let service = Service {
        id: name.to_owned(),
        name: name.to_owned(),
        tags,
        ..Service::default()
    };
    node.services().register(service, &[]).await.unwrap();
}

async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let outcome = poll_async(PATIENCE, async || condition().await.then_some(()).ok_or(())).await;
    assert!(outcome.is_ok(), "timed out waiting until {what}");
}

/// The nodes of a service's passing instances, as an application finds them without `select`.
fn passing(node: &Node, service: &str) -> Vec<String> {
    let services = node.services();
    let index = services.catalog().read();
    let instances = index
        .service(service)
        .filter(|instance| instance.health() == Health::Passing);
    instances
        .map(|instance| instance.node.name.to_string())
        .collect()
}

fn web(node: &Node) -> Vec<String> {
    passing(node, "web")
}

fn count_tagged(node: &Node, tag: &str) -> Result<usize, ErrorKind> {
    let services = node.services();
    let index = services.catalog().read();
    let is_wanted = |it: &Instance| it.health() == Health::Passing && it.service.tags == [tag];
    index
        .select(index.service("web"), is_wanted)
        .map(|found| found.len())
        .map_err(|error| error.kind())
}

fn names(nodes: &[Node]) -> Vec<&str> {
    nodes.iter().map(Node::name).collect()
}

async fn count(node: &Node, wanted: Status) -> usize {
    node.members()
        .await
        .iter()
        .filter(|member| member.status == wanted)
        .count()
}

/// Cuts off the first `side` members and reconnects them. No service may ever look empty to them.
async fn survives_partition(seed: u64, size: usize, side: usize, failures: usize) {
    let net = Network::new(seed);
    let nodes = cluster(&net, size, builder).await;
    let (minority, majority) = nodes.split_at(side);
    let assert_complete = || {
        for other in names(&nodes) {
            assert_eq!(
                passing(&nodes[0], other),
                [other],
                "seed {seed}, {side} of {size}"
            );
        }
    };

    net.partition(names(minority), names(majority));
    until("members have failed", async || {
        assert_complete();
        count(&nodes[0], Status::Failed).await >= failures
    })
    .await;
    if failures == majority.len() {
        let preferred = if side == 1 { majority } else { &minority[1..] };
        until("reachable instances are preferred", async || {
            web(&nodes[0]).len() == preferred.len()
        })
        .await;
        assert!(matches!(
            nodes[0].services().catalog().freshness(),
            Freshness::Stale { .. }
        ));
    }

    net.heal();
    until("all members are back", async || {
        assert_complete();
        count(&nodes[0], Status::Alive).await == size && web(&nodes[0]).len() == size - 1
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_small_side_never_loses_a_service() {
    for (size, side) in [(2, 1), (3, 1), (4, 1), (4, 2), (5, 2)] {
        survives_partition(1, size, side, 1).await;
        survives_partition(2, size, side, size - side).await;
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(debug_assertions, ignore = "long")]
async fn a_small_side_of_a_large_cluster_never_loses_a_service() {
    for (size, side, failures) in [(7, 3, 4), (12, 1, 2), (12, 5, 2)] {
        survives_partition(3, size, side, failures).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_mark_removes_an_instance_unless_it_is_the_last() {
    let net = Network::new(1);
    let nodes = cluster(&net, 5, builder).await;
    let node = &nodes[0];
    let queries = node.services().prepared_queries();
    queries.create(Definition::new("last", "n4")).await.unwrap();

    net.partition(names(&nodes[..4]), ["n4"]);
    until("the member is marked", async || {
        web(node) == ["n1", "n2", "n3"]
    })
    .await;
    assert_eq!(status(node, "n4").await, Some(Status::Alive));
    assert_eq!(passing(node, "n4"), ["n4"]);
    assert_eq!(count_tagged(node, "n4"), Ok(1));
    assert_eq!(
        queries
            .execute("last", &Options::default())
            .await
            .unwrap()
            .matches
            .len(),
        1
    );

    until("the member has failed", async || {
        status(node, "n4").await == Some(Status::Failed)
    })
    .await;
    sleep(STEP).await;
    assert!(passing(node, "n4").is_empty());
    assert_eq!(count_tagged(node, "n4"), Ok(0));

    net.partition(["n0"], names(&nodes[1..4]));
    until("all have failed", async || {
        count(node, Status::Failed).await == 4
    })
    .await;
    assert_eq!(
        web(node),
        ["n1", "n2", "n3"],
        "an instance that was dropped stays out"
    );
    node.force_leave("n1", Prune::Keep).await.unwrap();
    until("the member is removed", async || web(node) == ["n2", "n3"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_died_during_the_partition_is_dropped_after_it() {
    let net = Network::new(1);
    let nodes = cluster(&net, 4, builder).await;
    net.partition(["n0"], names(&nodes[1..]));
    until("all have failed", async || {
        count(&nodes[0], Status::Failed).await == 3
    })
    .await;
    net.crash("n3").await;
    net.heal();
    until("the dead member is dropped", async || {
        passing(&nodes[0], "n3").is_empty()
    })
    .await;
    assert_eq!(web(&nodes[0]), ["n1", "n2"]);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_does_not_deny_the_services_of_its_former_members() {
    const TIMEOUT: Duration = Duration::from_secs(120);
    // Without a storage, the node would not know that it has ever caught up.
    let disk = super::external::Disk::default();
    let builder = |net: &Network, name: &str| {
        let builder = builder(net, name).snapshot_path(net.data_dir(name).join("snapshot"));
        let builder = builder.configure(|config| config.reconnect_timeout = TIMEOUT);
        match name {
            "n0" => builder.storage(disk.clone()),
            _ => builder,
        }
    };
    let net = Network::new(1);
    let _nodes = cluster(&net, 3, builder).await;
    let restart = async || {
        let node = net
            .restart("n0", async || builder(&net, "n0").start().await.unwrap())
            .await;
        until("the search has ended", async || {
            node.services().catalog().freshness().is_loaded()
        })
        .await;
        assert_eq!(count_tagged(&node, "n1"), Err(ErrorKind::Unavailable));
        node
    };
    net.partition(["n0"], ["n1", "n2"]);

    let node = restart().await;
    let started = Instant::now();
    until("the timeout expires", async || {
        count_tagged(&node, "n1") == Ok(0)
    })
    .await;
    assert!(started.elapsed() > TIMEOUT / 2);

    let node = restart().await;
    for name in ["n1", "n2"] {
        node.force_leave(name, Prune::Keep).await.unwrap();
    }
    sleep(Duration::from_secs(3)).await;
    assert_eq!(count_tagged(&node, "n1"), Ok(0));
}

/// Like [`builder`], but each node remembers its members, and that it has caught up.
fn with_disks() -> impl Fn(&Network, &str) -> Builder {
    let disks = std::sync::Mutex::new(std::collections::BTreeMap::new());
    move |net, name| {
        let mut disks = disks.lock().unwrap();
        let disk: &super::external::Disk = disks.entry(name.to_owned()).or_default();
        let snapshot = net.data_dir(name).join("snapshot");
        builder(net, name)
            .snapshot_path(snapshot)
            .storage(disk.clone())
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_restart_in_a_minority_do_not_convince_each_other() {
    let builder = with_disks();
    let net = Network::new(1);
    let _nodes = cluster(&net, 5, &builder).await;
    net.partition(["n0", "n1"], ["n2", "n3", "n4"]);
    net.partition(["n0"], ["n1"]);
    let first = net
        .restart("n0", async || builder(&net, "n0").start().await.unwrap())
        .await;
    let second = net
        .restart("n1", async || builder(&net, "n1").start().await.unwrap())
        .await;
    register(&second, "web").await;
    net.heal();
    net.partition(["n0", "n1"], ["n2", "n3", "n4"]);

    until("they find each other", async || {
        count_tagged(&first, "n1") == Ok(1)
    })
    .await;
    sleep(Duration::from_secs(60)).await;
    for node in [&first, &second] {
        assert_eq!(count_tagged(node, "n4"), Err(ErrorKind::Unavailable));
        assert!(matches!(
            node.services().catalog().freshness(),
            Freshness::Stale { .. }
        ));
    }
    net.heal();
    let healed = Instant::now();
    while count_tagged(&second, "n4") != Ok(1) {
        assert_eq!(count_tagged(&second, "n4"), Err(ErrorKind::Unavailable));
        assert!(healed.elapsed() < PATIENCE);
        sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_neighbor_that_lists_the_lost_members_does_not_make_their_services_look_empty() {
    let builder = with_disks();
    let net = Network::new(1);
    let nodes = cluster(&net, 5, &builder).await;
    net.partition(["n0", "n1"], ["n2", "n3", "n4"]);
    until("the majority has failed", async || {
        count(&nodes[1], Status::Failed).await == 3
    })
    .await;

    let node = net
        .restart("n0", async || builder(&net, "n0").start().await.unwrap())
        .await;
    until("the catalog is loaded", async || {
        node.services().catalog().freshness().is_loaded()
    })
    .await;
    for _ in 0..3000 {
        assert_ne!(count_tagged(&node, "n4"), Ok(0));
        sleep(STEP).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_has_shrunk_is_not_cut_off() {
    let builder = |net: &Network, name: &str| {
        builder(net, name).snapshot_path(net.data_dir(name).join("snapshot"))
    };
    let net = Network::new(1);
    let nodes = cluster(&net, 9, builder).await;
    for name in ["n8", "n7", "n6", "n5", "n4"] {
        net.crash(name).await;
        until("its instance is dropped", async || {
            count_tagged(&nodes[0], name) == Ok(0)
        })
        .await;
        sleep(Duration::from_secs(5)).await;
    }

    net.partition(["n3"], ["n0", "n1", "n2"]);
    until("a silent host is dropped too", async || {
        count_tagged(&nodes[0], "n3") == Ok(0)
    })
    .await;

    let node = net
        .restart("n0", async || builder(&net, "n0").start().await.unwrap())
        .await;
    let restarted = Instant::now();
    until("the catalog is loaded", async || {
        count_tagged(&node, "n1") == Ok(1)
    })
    .await;
    until("the catalog is complete", async || {
        count_tagged(&node, "n8") == Ok(0)
    })
    .await;
    assert!(restarted.elapsed() < Duration::from_secs(60));
}

/// Cuts off two balancers from the members with `api`, whose instances are at separate addresses.
/// Returns each number of instances that the first balancer has seen.
async fn backends_while_cut_off(tests_ports: bool, is_zone_dead: bool) -> Vec<usize> {
    let net = Network::new(1);
    let nodes = cluster(&net, 10, |net, name| {
        builder(net, name).service_port_tests(tests_ports)
    })
    .await;
    let mut backends = Vec::new();
    for node in &nodes[1..] {
        let backend = builder(&net, &format!("api-{}", node.name()))
            .start()
            .await
            .unwrap();
        let addr = backend.advertise_addr();
        let service = Service {
            id: "api".into(),
            name: "api".into(),
            address: addr.ip().to_string(),
            port: addr.port().into(),
            ..Service::default()
        };
        // These sort first, but the balancers neither use nor reach them.
        for name in ["a1", "a2", "a3"] {
            let other = Service {
                id: name.into(),
                name: name.into(),
                port: 9,
                ..Service::default()
            };
            node.services().register(other, &[]).await.unwrap();
        }
        node.services().register(service, &[]).await.unwrap();
        backends.push(backend);
    }
    until("the backends are known", async || {
        passing(&nodes[0], "api").len() == 9
    })
    .await;

    {
        let services = nodes[0].services();
        let index = services.catalog().read();
        index.select(index.service("api"), |_| true).unwrap();
    }
    net.partition(names(&nodes[..2]), names(&nodes[2..]));
    if is_zone_dead {
        net.partition(names(&nodes[..2]), names(&backends[1..]));
    }
    let mut counts = Vec::new();
    for step in 0..5000 {
        counts.push(passing(&nodes[0], "api").len());
        if step == 500 {
            assert_ne!(
                nodes[0].services().catalog().freshness(),
                Freshness::Current
            );
            assert_eq!(passing(&nodes[2], "api").len(), 8);
        }
        sleep(STEP).await;
    }
    counts.dedup();
    counts
}

#[tokio::test(start_paused = true)]
async fn a_side_that_is_cut_off_keeps_running_instances_or_drops_them_in_one_step() {
    assert_eq!(backends_while_cut_off(true, false).await, [9]);
    assert_eq!(backends_while_cut_off(true, true).await, [9, 1]);
    assert_eq!(backends_while_cut_off(false, false).await, [9, 1]);
}

#[tokio::test(start_paused = true)]
async fn the_last_instance_outlasts_its_agent_only_for_serfs_schedule() {
    for size in [2, 5] {
        let net = Network::new(1);
        let nodes = cluster(&net, size, builder).await;
        net.crash("n1").await;
        sleep(Duration::from_secs(4)).await;
        assert_eq!(status(&nodes[0], "n1").await, Some(Status::Failed));
        assert_eq!(passing(&nodes[0], "n1"), ["n1"]);
        assert_eq!(web(&nodes[0]).contains(&"n1".to_owned()), size == 2);

        sleep(Duration::from_secs(5)).await;
        assert!(passing(&nodes[0], "n1").is_empty());
    }
}
