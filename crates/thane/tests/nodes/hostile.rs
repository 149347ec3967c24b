//! Unknown peers, wrong keys and malformed bytes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use thane::{Key, Node, Status};
use thane_test_support::wait_until_async;
use thane_wire::msgpack::Writer;
use thane_wire::stream::{CALLS_LAYER, encode_talk};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};

use super::{DEADLINE, builder, cluster, in_time, start, status, wait_for_status};

fn key(byte: u8) -> Key {
    Key::new(&[byte; 32]).unwrap()
}

#[tokio::test]
async fn one_key_makes_one_cluster_and_another_is_refused() {
    let a = builder("a").key(key(1)).start().await.unwrap();
    let b = builder("b").key(key(1)).start().await.unwrap();
    b.join([a.local_addr().to_string()]).await.unwrap();
    wait_for_status(&a, "b", Status::Alive).await;
    assert!(a.stats().await.encrypted);

    let wrong = builder("wrong").key(key(2)).start().await.unwrap();
    let plain = start("plain").await;
    for stranger in [&wrong, &plain] {
        let joined = stranger.join([a.local_addr().to_string()]).await;
        assert!(joined.is_err(), "{}: {joined:?}", stranger.name());
        assert_eq!(a.members().await.len(), 2);
        assert_eq!(stranger.members().await.len(), 1);
    }
    assert_eq!(status(&b, "a").await, Some(Status::Alive));
}

#[tokio::test]
async fn another_label_is_refused() {
    let a = builder("a").label("blue").start().await.unwrap();
    let b = builder("b").label("blue").start().await.unwrap();
    b.join([a.local_addr().to_string()]).await.unwrap();
    wait_for_status(&a, "b", Status::Alive).await;
    let red = builder("c").label("red").start().await.unwrap();
    assert!(red.join([a.local_addr().to_string()]).await.is_err());
    assert_eq!(a.members().await.len(), 2);
}

/// Bytes that look like every kind of message, or like none.
fn malformed() -> Vec<Vec<u8>> {
    let mut all: Vec<Vec<u8>> = vec![Vec::new(), vec![0; 1400], vec![0xff; 1400], vec![0xc1; 3]];
    for kind in 0..=u8::MAX {
        all.push(vec![kind]);
        all.push([&[kind][..], b"\x81\xa4Node\xdb\xff\xff\xff\xff"].concat());
        all.push([&[kind][..], &[0x93; 200]].concat());
    }
    all
}

#[tokio::test]
async fn malformed_packets_do_not_disturb() {
    let [a, b] = cluster(["a", "b"]).await;
    let stranger = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let before = a.counters().await;
    for packet in malformed() {
        stranger.send_to(&packet, a.local_addr()).await.unwrap();
    }
    wait_until_async("packets are counted as dropped", async || {
        let now = a.counters().await;
        now.packets_dropped + now.messages_dropped
            > before.packets_dropped + before.messages_dropped
    })
    .await;
    still_well(&a, &b).await;
}

#[tokio::test]
async fn malformed_streams_do_not_disturb() {
    let [a, b] = cluster(["a", "b"]).await;
    // Some connections stay open, either idle or in the middle of a message.
    let _silent = TcpStream::connect(a.local_addr()).await.unwrap();
    let mut begun = TcpStream::connect(a.local_addr()).await.unwrap();
    begun.write_all(&[6]).await.unwrap();
    for bytes in malformed().into_iter().step_by(7) {
        let mut stream = TcpStream::connect(a.local_addr()).await.unwrap();
        // The node may close it before it has read everything.
        _ = stream.write_all(&bytes).await;
    }
    wait_until_async("streams are counted as failed", async || {
        a.counters().await.streams_failed > 0
    })
    .await;
    still_well(&a, &b).await;
}

/// A call to Thane's first built-in service, claiming to come from `name`.
fn call_by(name: &str) -> Vec<u8> {
    let mut said = Vec::new();
    let mut framed = Vec::new();
    Writer::rpc(&mut said)
        .uint(0_u8)
        .uint(7_u8)
        .uint(1_u8)
        .str(name)
        .bytes(b"hello");
    encode_talk(CALLS_LAYER, &said, &mut framed);
    framed
}

#[tokio::test]
async fn a_call_cannot_impersonate_another_member() {
    let start = async |name: &str| builder(name).topics(true).start().await.unwrap();
    let a = start("a").await;
    let b = start("b").await;
    b.join([a.local_addr().to_string()]).await.unwrap();
    wait_for_status(&a, "b", Status::Alive).await;
    let mut questions = a.answer_calls(1);
    let answering = tokio::spawn(async move {
        let mut callers = Vec::new();
        while let Some(call) = questions.next().await {
            callers.push(call.by.clone());
            call.answer("hello");
        }
        callers
    });
    assert_eq!(
        b.call_service("a", 1, "hello", DEADLINE).await.unwrap(),
        "hello"
    );
    for (name, why) in [
        ("b", "a received no proof that the caller is b"),
        ("a", "\"a\" is the name of the member that was called"),
        ("c", "a does not know the member \"c\" yet"),
    ] {
        let mut stream = TcpStream::connect(a.local_addr()).await.unwrap();
        stream.write_all(&call_by(name)).await.unwrap();
        let mut answer = Vec::new();
        let mut read = [0; 1024];
        while !String::from_utf8_lossy(&answer).contains(why) {
            let count = in_time(why, stream.read(&mut read)).await.unwrap();
            assert!(count > 0, "{:?}", String::from_utf8_lossy(&answer));
            answer.extend_from_slice(&read[..count]);
        }
    }
    a.shutdown().await;
    assert_eq!(answering.await.unwrap(), ["b"]);
}

#[tokio::test]
async fn a_packet_flood_does_not_block_the_node() {
    let [a, b] = cluster(["a", "b"]).await;
    let target = a.local_addr();
    let over = Arc::new(AtomicBool::new(false));
    let flood = {
        let over = Arc::clone(&over);
        std::thread::spawn(move || {
            let stranger = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
            while !over.load(Ordering::Relaxed) {
                // Full buffers are part of a flood.
                _ = stranger.send_to(&[0xff; 64], target);
            }
        })
    };
    let before = a.counters().await.packets_received;
    wait_until_async("the flood arrives", async || {
        a.counters().await.packets_received > before + 1000
    })
    .await;
    // This test's one thread runs both nodes and their streams too.
    still_well(&a, &b).await;
    over.store(true, Ordering::Relaxed);
    flood.join().unwrap();
}

/// Checks that both nodes still see and probe each other, and that a newcomer can join.
async fn still_well(a: &Node, b: &Node) {
    for (here, there) in [(a, b), (b, a)] {
        let before = here.counters().await.probes_answered;
        wait_until_async("probes get responses", async || {
            here.counters().await.probes_answered > before
        })
        .await;
        // A flooded node loses acks, and then refutes the resulting suspicion.
        wait_for_status(here, there.name(), Status::Alive).await;
    }
    let newcomer = start("newcomer").await;
    newcomer.join([a.local_addr().to_string()]).await.unwrap();
    wait_for_status(b, "newcomer", Status::Alive).await;
}
