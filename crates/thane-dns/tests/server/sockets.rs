//! TCP connections, UDP packets, and shutdown.

use domain::base::iana::Rtype;
use thane::services::Service;
use thane_dns::{Server, Settings, StartError};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use super::client::{Answer, Connection, Question, ask, by_packet};
use super::{service, start};

#[tokio::test]
async fn questions_on_one_connection_are_answered_in_their_order() {
    let services = (1..=20)
        .map(|i| service(&format!("s{i}"), &format!("10.0.0.{i}"), i))
        .collect();
    let (_node, server) = start(Settings::default(), services).await;
    let mut connection = Connection::open(server.addr()).await;
    let names: Vec<_> = (1..=20).map(|i| format!("s{i}.service.consul")).collect();
    for name in &names {
        connection
            .send(&Question::new(name, Rtype::A).bytes())
            .await;
    }
    for (i, name) in names.iter().enumerate() {
        let answer = Answer::read(&connection.receive().await.unwrap());
        assert_eq!(answer.answer, [format!("{name}. 0 IN A 10.0.0.{}", i + 1)]);
    }
}

#[tokio::test]
async fn a_client_that_sends_garbage_is_dropped_and_others_are_served() {
    let (_node, server) = start(Settings::default(), vec![service("web", "10.0.0.1", 80)]).await;
    let mut connection = Connection::open(server.addr()).await;
    connection.send(&[0xff; 40]).await;
    assert_eq!(connection.receive().await, None);
    // This length is invalid for a query.
    let mut stream = TcpStream::connect(server.addr()).await.unwrap();
    stream.write_all(&[0xff; 2]).await.unwrap();
    let mut connection = Connection::open(server.addr()).await;
    connection
        .send(&Question::new("web.service.consul", Rtype::A).bytes())
        .await;
    assert!(connection.receive().await.is_some());
    // Packets that are not queries are ignored, so the next response belongs to the query that
    // follows them.
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(server.addr()).await.unwrap();
    let question = Question::new("web.service.consul", Rtype::A).bytes();
    let answer = by_packet(server.addr(), &question).await.unwrap();
    for packet in [&b""[..], b"short", &answer, &question] {
        socket.send(packet).await.unwrap();
    }
    let mut buffer = [0; 512];
    let length = socket.recv(&mut buffer).await.unwrap();
    assert_eq!(buffer[..length], answer);
}

#[tokio::test]
async fn addresses_and_srv_records_rotate() {
    let instance = |i: i64| Service {
        id: format!("web{i}"),
        ..service("web", &format!("10.0.0.{i}"), i)
    };
    let (_node, server) = start(Settings::default(), (1..=3).map(instance).collect()).await;
    let mut first = Vec::new();
    let mut places = Vec::new();
    for _ in 0..6 {
        // Resolvers query both address families, and the other family has no records.
        assert_eq!(
            ask(server.addr(), "web.service.consul", Rtype::AAAA)
                .await
                .answer
                .len(),
            0
        );
        first.push(
            ask(server.addr(), "web.service.consul", Rtype::A)
                .await
                .answer
                .remove(0),
        );
        places.push(
            ask(server.addr(), "web.service.consul", Rtype::SRV)
                .await
                .answer
                .remove(0),
        );
    }
    first.sort_unstable();
    let expected = [1, 1, 2, 2, 3, 3].map(|i| format!("web.service.consul. 0 IN A 10.0.0.{i}"));
    assert_eq!(first, expected);
    places.sort_unstable();
    places.dedup();
    assert_eq!(places.len(), 3);
}

#[tokio::test]
async fn a_stopped_server_frees_its_port_and_closes_connections() {
    let (node, server) = start(Settings::default(), Vec::new()).await;
    let addr = server.addr();
    let mut connection = Connection::open(addr).await;
    connection
        .send(&Question::new("consul", Rtype::SOA).bytes())
        .await;
    assert!(connection.receive().await.is_some());
    let taken = Server::start(addr, Settings::default(), node.services().catalog().clone()).await;
    assert!(matches!(taken, Err(StartError::Listen { .. })));
    server.stop().await;
    assert_eq!(connection.receive().await, None);
    drop(UdpSocket::bind(addr).await.unwrap());
    let again = Server::start(addr, Settings::default(), node.services().catalog().clone())
        .await
        .unwrap();
    assert_eq!(
        ask(again.addr(), "consul", Rtype::SOA).await.rcode,
        "NOERROR"
    );
}

#[tokio::test]
async fn a_server_cannot_be_its_own_recursor() {
    let free = TcpListener::bind("127.0.0.1:0")
        .await
        .unwrap()
        .local_addr()
        .unwrap();
    let settings = Settings {
        recursors: vec![free],
        ..Settings::default()
    };
    let refused = Server::start(free, settings, thane::services::Catalog::default())
        .await
        .unwrap_err();
    assert!(
        refused.to_string().contains("is this server itself"),
        "{refused}"
    );
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_wildcard_socket_replies_from_the_address_that_was_queried() {
    let has_ipv6 = UdpSocket::bind("[::1]:0").await.is_ok();
    let cases = [
        ("0.0.0.0:0", "127.0.0.1:0", "127.0.0.77"),
        ("[::]:0", "127.0.0.1:0", "127.0.0.77"),
        ("[::]:0", "[::1]:0", "::1"),
    ];
    for (bind, client, queried) in cases.into_iter().take(if has_ipv6 { 3 } else { 1 }) {
        let catalog = thane::services::Catalog::default();
        let server = Server::start(bind.parse().unwrap(), Settings::default(), catalog)
            .await
            .unwrap();
        let queried = std::net::SocketAddr::new(queried.parse().unwrap(), server.addr().port());
        let socket = UdpSocket::bind(client).await.unwrap();
        socket
            .send_to(&Question::new("consul", Rtype::SOA).bytes(), queried)
            .await
            .unwrap();
        let (_, source) = socket.recv_from(&mut [0; 512]).await.unwrap();
        assert_eq!(source, queried, "bound to {bind}");
    }
}
