use std::sync::atomic::{AtomicUsize, Ordering};

use thane_wire::serf::{SerfMessage, UserEvent};

use super::outputs::FAILURES_AT_ONCE_MAX;
use super::start::supervise;
use super::*;
use crate::{Coalesce, CommandError, Node, Prune, Replay, Tags};

async fn node() -> Node {
    Node::builder()
        .name("a")
        .bind("127.0.0.1:0")
        .start()
        .await
        .unwrap()
}

#[tokio::test]
async fn a_bug_in_the_core_stops_the_node_and_nothing_else() {
    let (node, mut events) = Node::builder()
        .name("a")
        .bind("127.0.0.1:0")
        .start_with_events()
        .await
        .unwrap();
    let bystander = self::node().await;
    node.inject(Command::Read(Box::new(|_core| panic!("planted"))))
        .await;
    match node.stopped().await {
        Stopped::Failed(text) => {
            assert!(
                text.contains("planted") && text.contains("please report it"),
                "{text}"
            );
        }
        other => panic!("{other:?}"),
    }
    // Every call returns an error instead of hanging.
    assert_eq!(
        node.user_event("e", "", Coalesce::No).await,
        Err(CommandError::Stopped)
    );
    assert_eq!(node.leave().await, Err(crate::LeaveError::Stopped));
    assert_eq!(
        node.join(["127.0.0.1:1"]).await,
        Err(crate::JoinError::Stopped)
    );
    assert!(node.force_leave("b", Prune::Keep).await.is_err());
    assert!(node.members().await.is_empty());
    assert_eq!(&*node.local_member().await.name, "a");
    node.shutdown().await;
    let ended = async { while events.next().await.is_some() {} };
    tokio::time::timeout(Duration::from_secs(60), ended)
        .await
        .expect("the subscription ends");
    assert_eq!(bystander.members().await.len(), 1);
}

#[test]
fn a_node_survives_its_runtime_as_a_stopped_one() {
    let runtime = || {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap()
    };
    let first = runtime();
    let (node, mut events) = first.block_on(async {
        Node::builder()
            .name("a")
            .bind("127.0.0.1:0")
            .start_with_events()
            .await
            .unwrap()
    });
    drop(first);
    runtime().block_on(async {
        assert!(matches!(node.stopped().await, Stopped::Failed(text) if text.contains("runtime")));
        assert_eq!(
            node.set_tags(Tags::new()).await,
            Err(CommandError::Stopped.into())
        );
        while events.next().await.is_some() {}
        node.shutdown().await;
    });
}

#[tokio::test(start_paused = true)]
async fn pauses_grow_up_to_a_second_and_are_forgotten_after_a_success() {
    let mut pause = Pause::NONE;
    assert!(pause.is_over());
    let mut lengths = Vec::new();
    for _ in 0..10 {
        pause.begin();
        assert!(!pause.is_over());
        let length = pause.until.unwrap() - Instant::now();
        lengths.push(length.as_millis());
        tokio::time::advance(length).await;
        assert!(pause.is_over());
    }
    assert_eq!(lengths, [5, 10, 20, 40, 80, 160, 320, 640, 1000, 1000]);
    pause.clear();
    pause.begin();
    assert_eq!(pause.until, Some(Instant::now() + Duration::from_millis(5)));
}

#[test]
fn a_full_socket_is_reported_before_other_failures() {
    let mut failures = Failures::default();
    let stream = |_| Input::KeyringPersisted {
        token: 1,
        result: Ok(()),
    };
    failures
        .others
        .extend((0..2 * FAILURES_AT_ONCE_MAX).map(stream));
    for reported in 0..FAILURES_AT_ONCE_MAX {
        assert!(matches!(
            failures.next(reported),
            Some(Input::KeyringPersisted { .. })
        ));
    }
    assert!(
        failures.next(FAILURES_AT_ONCE_MAX).is_none(),
        "the rest waits for the next input"
    );
    // The last reported failure made the core send, and the socket was full.
    failures.sends_held = true;
    assert!(matches!(
        failures.next(FAILURES_AT_ONCE_MAX),
        Some(Input::SendsHeld)
    ));
    assert!(
        failures.next(FAILURES_AT_ONCE_MAX + 1).is_none(),
        "the failure is reported once"
    );
    failures.sends_held = true;
    assert!(matches!(failures.next(0), Some(Input::SendsHeld)));
}

#[test]
fn a_node_without_files_starts_no_thread() {
    let threads = Arc::new(AtomicUsize::new(0));
    let started = Arc::clone(&threads);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .on_thread_start(move || _ = started.fetch_add(1, Ordering::Relaxed))
        .build()
        .unwrap();
    runtime.block_on(async { node().await.shutdown().await });
    assert_eq!(threads.load(Ordering::Relaxed), 0);
}

/// Spawning copies a future across the stack several times, and the pages that it touches stay
/// resident.
#[test]
fn the_futures_of_the_driver_fit_in_a_page() {
    fn size_of_future<Arguments, F: Future>(_start: impl FnOnce(Arguments) -> F) -> usize {
        size_of::<F>()
    }
    for (name, bytes) in [
        ("run", size_of_future(Driver::run)),
        (
            "supervise",
            size_of_future(|(driver, ending)| supervise(driver, ending)),
        ),
    ] {
        assert!(
            bytes <= 4096,
            "the future of {name} has {bytes} bytes; box its largest part"
        );
    }
}

#[tokio::test]
async fn packets_are_received_whole_whatever_came_before_them() {
    let node = node().await;
    let peer = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut total = 0;
    // Together they exceed the receive buffer, and each is within the default limit of macOS.
    for (count, bytes) in (1..).zip([9000, 1].repeat(8)) {
        peer.send_to(&vec![0xff; bytes], node.local_addr())
            .await
            .unwrap();
        total += bytes as u64;
        let received = async {
            while node.counters().await.packets_received < count {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), received)
            .await
            .expect("the packet arrives");
        assert_eq!(node.counters().await.packet_bytes_received, total);
    }
}

/// Concurrent senders share Lamport times, so one exchange can carry any number of events.
#[tokio::test]
async fn a_subscriber_receives_an_exchange_that_is_larger_than_its_queue() {
    const EVENTS: u64 = 3 * crate::EVENT_QUEUE_MAX as u64;
    let seed = node().await;
    let sender = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut delivered = seed.events();
    for number in 0..EVENTS {
        let name = number.to_string();
        let event = SerfMessage::UserEvent(UserEvent {
            ltime: 1 + number / 16,
            name: &name,
            payload: None,
            coalesce: false,
        });
        let mut message = Vec::new();
        event.encode(&mut message);
        let mut packet = Vec::new();
        thane_wire::gossip::encode_user(&message, &mut packet);
        sender.send_to(&packet, seed.local_addr()).await.unwrap();
        while !matches!(delivered.next().await, Some(Event::User(_))) {}
    }

    let builder = Node::builder().name("b").bind("127.0.0.1:0");
    let (joiner, mut events) = builder.start_with_events().await.unwrap();
    let join = joiner.join_with([seed.local_addr().to_string()], Replay::Old);
    let read = async {
        let mut count = 0;
        while count < EVENTS {
            match events.next().await.unwrap() {
                Event::User(_) => count += 1,
                Event::Missed(missed) => panic!("missed {} events", missed.count),
                _ => {}
            }
        }
    };
    let (joined, read) = tokio::join!(join, tokio::time::timeout(Duration::from_secs(60), read));
    joined.unwrap();
    read.expect("every event arrives");
}

#[tokio::test]
async fn a_stopping_node_sends_its_user_events_and_rejects_others() {
    const EVENTS: u64 = 200;
    let sender = node().await;
    let builder = Node::builder().name("b").bind("127.0.0.1:0");
    let receiver = builder.start().await.unwrap();
    let seeds = [receiver.local_addr().to_string()];
    sender.join_with(seeds, Replay::Old).await.unwrap();
    let send = || sender.user_event("e", vec![7; 440], Coalesce::No);
    for _ in 0..EVENTS {
        send().await.unwrap();
    }

    assert_eq!(sender.finish_user_events(Duration::from_secs(60)).await, 0);
    assert_eq!(send().await, Err(CommandError::Stopped));
    sender.shutdown().await;
    let received = async {
        while receiver.counters().await.user_events_delivered < EVENTS {
            tokio::task::yield_now().await;
        }
    };
    let received = tokio::time::timeout(Duration::from_secs(60), received).await;
    received.expect("every event arrives");
}
