//! Queries for other domains, and services whose addresses are host names.

use std::net::SocketAddr;
use std::time::Duration;

use domain::base::iana::{Rcode, Rtype};
use domain::base::{Message, MessageBuilder, Name};
use domain::rdata::{A, Cname};
use thane_dns::Settings;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, UdpSocket};
use tokio::task::JoinSet;

use super::client::{Answer, Connection, Question, ask, by_packet};
use super::{service, start};

/// How a mock recursor handles each query.
#[derive(Debug, Clone, Copy)]
enum Manner {
    /// Responds with this many addresses behind a CNAME. Over UDP, it truncates responses that
    /// exceed 512 bytes.
    Answers(u8),
    Fails(Rcode),
    Silent,
    /// Like `Answers(1)`, but ignores names that contain `flaky`.
    Flaky,
    /// Like `Flaky`, but its responses over UDP take 100 ms.
    Slow,
}

/// A mock recursor on loopback, which stops on drop.
struct Recursor {
    addr: SocketAddr,
    _tasks: JoinSet<()>,
}

impl Recursor {
    async fn start(manner: Manner) -> Self {
        let streams = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = streams.local_addr().unwrap();
        let packets = UdpSocket::bind(addr).await.unwrap();
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, from)) = packets.recv_from(&mut buffer).await {
                if let Some(answer) = reply(&buffer[..length], manner, 512) {
                    if matches!(manner, Manner::Slow) {
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                    packets.send_to(&answer, from).await.unwrap();
                }
            }
        });
        tasks.spawn(async move {
            while let Ok((mut stream, _)) = streams.accept().await {
                let mut question = vec![0; stream.read_u16().await.unwrap().into()];
                stream.read_exact(&mut question).await.unwrap();
                if let Some(answer) = reply(&question, manner, 65_535) {
                    stream.write_u16(answer.len() as u16).await.unwrap();
                    stream.write_all(&answer).await.unwrap();
                }
            }
        });
        Self {
            addr,
            _tasks: tasks,
        }
    }
}

fn reply(question: &[u8], manner: Manner, bytes_max: usize) -> Option<Vec<u8>> {
    let is_flaky = question.windows(5).any(|it| it == b"flaky");
    let question = Message::from_slice(question).unwrap();
    let (rcode, count) = match manner {
        Manner::Answers(count) => (Rcode::NOERROR, count),
        Manner::Fails(rcode) => (rcode, 0),
        Manner::Flaky | Manner::Slow if !is_flaky => (Rcode::NOERROR, 1),
        Manner::Silent | Manner::Flaky | Manner::Slow => return None,
    };
    let mut message = MessageBuilder::new_vec()
        .start_answer(question, rcode)
        .unwrap();
    message.header_mut().set_ra(true);
    let asked = question.sole_question().unwrap();
    if count > 0 && asked.qtype() == Rtype::A {
        let real: Name<Vec<u8>> = "real.example.com".parse().unwrap();
        message
            .push((asked.qname(), 60, Cname::new(real.clone())))
            .unwrap();
        for i in 1..=count {
            message
                .push((&real, 60, A::from_octets(192, 0, 2, i)))
                .unwrap();
        }
    }
    if message.as_slice().len() > bytes_max {
        message.rewind();
        message.header_mut().set_tc(true);
    }
    Some(message.finish())
}

async fn with_recursors(manners: &[Manner]) -> (Settings, Vec<Recursor>) {
    let mut recursors = Vec::new();
    for manner in manners {
        recursors.push(Recursor::start(*manner).await);
    }
    let addrs = recursors.iter().map(|it| it.addr).collect();
    (
        Settings {
            recursors: addrs,
            ..Settings::default()
        },
        recursors,
    )
}

#[tokio::test]
async fn other_domains_are_resolved_by_the_first_recursor_that_responds() {
    let (settings, _recursors) = with_recursors(&[
        Manner::Fails(Rcode::SERVFAIL),
        Manner::Silent,
        Manner::Answers(1),
    ])
    .await;
    let (_node, server) = start(settings, Vec::new()).await;
    let answer = ask(server.addr(), "example.com", Rtype::A).await;
    assert_eq!((&*answer.rcode, &*answer.flags), ("NOERROR", "QR RD RA"));
    assert_eq!(answer.answer[1], "real.example.com. 60 IN A 192.0.2.1");
    // Unknown reverse names are forwarded too, but names in our own domain are not.
    assert_eq!(
        ask(server.addr(), "9.9.9.10.in-addr.arpa", Rtype::PTR)
            .await
            .rcode,
        "NOERROR"
    );
    assert_eq!(
        ask(server.addr(), "none.service.consul", Rtype::A)
            .await
            .flags,
        "QR AA RD RA"
    );
}

#[tokio::test]
async fn a_silent_recursor_is_reported_and_no_longer_delays_lookups() {
    let (settings, recursors) = with_recursors(&[Manner::Silent, Manner::Answers(1)]).await;
    let (_node, server) = start(settings, Vec::new()).await;
    assert_eq!(
        ask(server.addr(), "example.com", Rtype::A).await.rcode,
        "NOERROR"
    );
    let health: Vec<_> = server.request_counts().recursors(Duration::MAX).collect();
    assert_eq!(
        health,
        [(recursors[0].addr, true), (recursors[1].addr, false)]
    );

    // Waiting for the first server each time would take over three minutes.
    let lookups = async {
        for _ in 0..100 {
            assert_eq!(
                ask(server.addr(), "example.com", Rtype::A).await.rcode,
                "NOERROR"
            );
        }
    };
    tokio::time::timeout(Duration::from_secs(60), lookups)
        .await
        .unwrap();
}

#[tokio::test]
async fn the_first_recursor_is_still_asked_after_it_has_lost_lookups() {
    let (settings, _recursors) =
        with_recursors(&[Manner::Flaky, Manner::Fails(Rcode::NXDOMAIN)]).await;
    let (_node, server) = start(settings, Vec::new()).await;
    for (name, rcode) in [
        ("flaky.example.com", "NXDOMAIN"),
        ("flaky.example.com", "NXDOMAIN"),
        ("db.corp.test", "NOERROR"),
    ] {
        assert_eq!(ask(server.addr(), name, Rtype::A).await.rcode, rcode);
    }
}

#[tokio::test]
async fn a_late_response_restores_the_first_recursors_head_start() {
    let (settings, _recursors) =
        with_recursors(&[Manner::Slow, Manner::Fails(Rcode::NXDOMAIN)]).await;
    let (_node, server) = start(settings, Vec::new()).await;
    for _ in 0..10 {
        ask(server.addr(), "flaky.example.com", Rtype::A).await;
    }
    // Without late responses, only one query in 5 s would wait long enough.
    let mut misdirected = 0;
    while ask(server.addr(), "db.corp.test", Rtype::A).await.rcode != "NOERROR" {
        misdirected += 1;
        assert!(misdirected < 10);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn the_failure_of_all_recursors_is_passed_on() {
    let (settings, _recursors) =
        with_recursors(&[Manner::Fails(Rcode::REFUSED), Manner::Silent]).await;
    let (_node, server) = start(settings, Vec::new()).await;
    assert_eq!(
        ask(server.addr(), "example.com", Rtype::A).await.rcode,
        "REFUSED"
    );
    let (settings, _recursors) = with_recursors(&[Manner::Silent]).await;
    let (_node, server) = start(settings, Vec::new()).await;
    assert_eq!(
        ask(server.addr(), "example.com", Rtype::A).await.rcode,
        "SERVFAIL"
    );
}

#[tokio::test]
async fn a_long_recursor_response_is_fetched_over_tcp() {
    let (settings, _recursors) = with_recursors(&[Manner::Answers(100)]).await;
    let (_node, server) = start(settings, Vec::new()).await;
    let question = Question::new("example.com", Rtype::A).bytes();
    let cut = Answer::read(&by_packet(server.addr(), &question).await.unwrap());
    assert!(cut.flags.contains("TC") && cut.bytes <= 512);
    let mut connection = Connection::open(server.addr()).await;
    connection.send(&question).await;
    assert_eq!(
        Answer::read(&connection.receive().await.unwrap())
            .answer
            .len(),
        101
    );
}

#[tokio::test]
async fn the_host_name_of_a_service_comes_with_its_addresses() {
    let (settings, _recursors) = with_recursors(&[Manner::Answers(2)]).await;
    let (_node, server) = start(settings, vec![service("db", "db.example.com", 7)]).await;
    let answer = ask(server.addr(), "db.service.consul", Rtype::A).await;
    let expected = [
        "db.service.consul. 0 IN CNAME db.example.com.",
        "db.example.com. 0 IN A 192.0.2.1",
        "db.example.com. 0 IN A 192.0.2.2",
    ];
    assert_eq!(answer.answer, expected);
    let answer = ask(server.addr(), "db.service.consul", Rtype::SRV).await;
    assert_eq!(
        answer.answer,
        ["db.service.consul. 0 IN SRV 1 1 7 db.example.com."]
    );
    assert_eq!(answer.additional, expected[1..]);
    // If the recursors do not respond, the response has only the name.
    let (settings, _recursors) = with_recursors(&[Manner::Fails(Rcode::SERVFAIL)]).await;
    let (_node, server) = start(settings, vec![service("db", "db.example.com", 7)]).await;
    assert_eq!(
        ask(server.addr(), "db.service.consul", Rtype::A)
            .await
            .answer,
        expected[..1]
    );
}
