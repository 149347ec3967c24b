//! Services on nodes on a test network.

use thane::services::{Health, Service, Services, Subject};
use thane::{Node, Prune, Status};
use thane_test_support::wait_until_async;

use super::{Network, builder, in_time, wait_for_status};

async fn start(net: &Network, name: &str) -> Node {
    builder(name)
        .test_network(net)
        .services(true)
        .start()
        .await
        .unwrap()
}

fn web(id: &str, port: i64) -> Service {
    Service {
        id: id.to_owned(),
        name: "web".to_owned(),
        port,
        ..Service::default()
    }
}

/// The instances of `web`: their nodes, ports and health.
fn found(services: &Services) -> Vec<(String, i64, Health)> {
    let catalog = services.catalog().read();
    catalog
        .service("web")
        .map(|instance| {
            (
                instance.node.name.to_string(),
                instance.service.port,
                instance.health(),
            )
        })
        .collect()
}

#[tokio::test(start_paused = true)]
async fn a_service_is_found_everywhere_until_its_member_is_gone() {
    let net = Network::new(1);
    let nodes = [
        start(&net, "a").await,
        start(&net, "b").await,
        start(&net, "c").await,
    ];
    let [a, b, c] = &nodes;
    b.services().register(web("early", 1), &[]).await.unwrap();
    let seed = a.local_addr().to_string();
    for node in [b, c] {
        assert_eq!(node.join([&seed]).await.unwrap().contacted, 1);
    }
    let has = async |node: &Node, expected: &[(&str, i64, Health)]| {
        let expected: Vec<_> = expected
            .iter()
            .map(|(name, port, health)| ((*name).to_owned(), *port, *health))
            .collect();
        wait_until_async(&format!("{} has {expected:?}", node.name()), async || {
            found(&node.services()) == expected
        })
        .await;
    };
    let passing = Health::Passing;
    for node in [a, c] {
        has(node, &[("b", 1, passing)]).await;
    }
    let mut watch = a.services().catalog().watch(Subject::service("Web"));
    c.services().register(web("late", 2), &[]).await.unwrap();
    assert_eq!(
        found(&c.services()).len(),
        2,
        "the local catalog has the service immediately"
    );
    in_time("the watcher is woken", watch.changed())
        .await
        .unwrap();
    for node in [a, b, c] {
        has(node, &[("b", 1, passing), ("c", 2, passing)]).await;
    }
    b.services().deregister("early").await.unwrap();
    has(a, &[("c", 2, passing)]).await;
    b.services().register(web("again", 3), &[]).await.unwrap();
    has(a, &[("b", 3, passing), ("c", 2, passing)]).await;
    b.leave().await.unwrap();
    has(a, &[("c", 2, passing)]).await;
    c.shutdown().await;
    wait_for_status(a, "c", Status::Failed).await;
    has(a, &[("c", 2, Health::Critical)]).await;
    a.force_leave("c", Prune::Keep).await.unwrap();
    has(a, &[]).await;
    a.shutdown().await;
}
