//! Queries while the catalog is loading.

use std::time::Duration;

use domain::base::iana::Rtype;
use thane::Node;
use thane_dns::{Server, Settings};

use super::client::{Answer, Connection, Question, ask};
use super::{service, start};

const MINUTE: Duration = Duration::from_secs(60);

/// Starts a node that has not joined yet, and its server.
async fn newcomer(timeout: Duration) -> (Node, Server) {
    let builder = Node::builder()
        .name("new")
        .bind("127.0.0.1:0")
        .services(true);
    let node = builder.expect_join(MINUTE).start().await.unwrap();
    let settings = Settings {
        loading_timeout: timeout,
        ..Settings::default()
    };
    let server = Server::start_on("127.0.0.1:0".parse().unwrap(), settings, &node)
        .await
        .unwrap();
    (node, server)
}

#[tokio::test]
async fn a_catalog_that_is_loading_denies_nothing() {
    let (_node, server) = newcomer(Duration::ZERO).await;
    let mut connection = Connection::open(server.addr()).await;
    for (name, rtype, rcode) in [
        ("web.service.consul", Rtype::A, "SERVFAIL"),
        ("other.node.consul", Rtype::AAAA, "SERVFAIL"),
        ("1.0.0.10.in-addr.arpa", Rtype::PTR, "SERVFAIL"),
        ("example.com", Rtype::A, "REFUSED"),
    ] {
        assert_eq!(ask(server.addr(), name, rtype).await.rcode, rcode, "{name}");
        connection.send(&Question::new(name, rtype).bytes()).await;
        assert_eq!(
            Answer::read(&connection.receive().await.unwrap()).rcode,
            rcode,
            "{name} by TCP"
        );
    }
}

#[tokio::test]
async fn a_query_waits_for_the_copy() {
    let (seed, _server) = start(Settings::default(), vec![service("web", "10.0.0.1", 80)]).await;
    let (node, server) = newcomer(MINUTE).await;
    let mut connection = Connection::open(server.addr()).await;
    connection
        .send(&Question::new("web.service.consul", Rtype::A).bytes())
        .await;
    assert_eq!(
        ask(server.addr(), "example.com", Rtype::A).await.rcode,
        "REFUSED",
        "other domains do not wait"
    );
    node.join(seed.advertise_addr()).await.unwrap();
    let answer = Answer::read(&connection.receive().await.unwrap());
    assert_eq!(answer.answer, ["web.service.consul. 0 IN A 10.0.0.1"]);
}
