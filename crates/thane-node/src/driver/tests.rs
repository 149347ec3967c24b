use std::sync::atomic::{AtomicUsize, Ordering};

use super::outputs::FAILURES_AT_ONCE_MAX;
use super::start::supervise;
use super::*;
use crate::{Coalesce, CommandError, Node, Prune, Tags};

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
