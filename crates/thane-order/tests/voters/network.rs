//! Voters and their storage under the faults of a test network.

mod distance;
mod embedding;
mod overload;
mod partial;
mod renewals;
mod slow_voter;
mod stop;

use std::time::Duration;

use thane::consistent::ConsistentError;
use thane::consistent::{Election, Lock, LockOptions, Refusal, Step, Why};
use thane::testing::Network;
use thane::{Error, ErrorCode, ErrorKind, Event, Node};
use thane_order::Raft;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const VOTERS: [&str; 3] = ["a", "b", "c"];

struct Voter {
    node: Node,
}

async fn start(net: &Network, name: &str) -> Voter {
    let builder = Node::builder()
        .name(name)
        .test_network(net)
        .seeds(VOTERS)
        .kv(true);
    let node = builder
        .consensus(Raft::voters(VOTERS).data_dir(net.data_dir(name)))
        .start()
        .await
        .unwrap();
    Voter { node }
}

async fn start_all(net: &Network) -> [Voter; 3] {
    [
        start(net, "a").await,
        start(net, "b").await,
        start(net, "c").await,
    ]
}

/// Campaigns until the node leads, through any outage.
async fn lead(node: &Node) -> Lock {
    loop {
        let campaign = async {
            Election::new(node, "job")
                .await?
                .campaign(node.name().to_owned())
                .await
        };
        match campaign.await {
            Ok(leadership) => return leadership,
            Err(_unavailable) => sleep(Duration::from_millis(100)).await,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_cut_off_names_no_leader_and_fails_plain_reads() {
    let net = Network::new(7);
    let [a, b, _c] = start_all(&net).await;
    let _first = lead(&a.node).await;
    let mut election = Election::new(&a.node, "job").await.unwrap();
    assert_eq!(election.leader().unwrap().value, "a");
    let kv = a.node.consistent_kv().await.unwrap();
    kv.put("color", "blue").await.unwrap();

    net.partition(["a"], ["b", "c"]);
    while election.changed().await.unwrap().is_some() {}
    let _second = lead(&b.node).await;
    assert_eq!(election.leader(), None);
    kv.get("color").await.unwrap_err();
    assert_eq!(kv.get_stale("color").unwrap().value, "blue");

    net.heal();
    while (election.changed().await.unwrap()).is_none_or(|leader| leader.value != "b") {}
}

#[tokio::test(start_paused = true)]
async fn only_one_of_two_deletions_of_a_revision_succeeds() {
    let net = Network::new(7);
    let [a, _b, _c] = start_all(&net).await;
    let _ready = lead(&a.node).await;
    let kv = a.node.consistent_kv().await.unwrap();
    let deletion = async |key: &str| Step::Delete {
        key: key.into(),
        expects: Some(kv.put(key, "job").await.unwrap().modified),
    };
    let (first, second) = (deletion("1").await, deletion("2").await);
    kv.transact(vec![second.clone()]).await.unwrap();
    let refusal = Refusal {
        step: 1,
        why: Why::Changed,
    };
    let result = kv.transact(vec![first, second]).await;
    assert_eq!(result, Err(ConsistentError::Refused(vec![refusal])));
    assert!(kv.get("1").await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_wiped_voter_returns_although_a_power_cut_has_lost_its_admission() {
    let put = async |voter: &Voter| voter.node.consistent_kv().await?.put("key", "value").await;
    let put_eventually = async |voter: &Voter| {
        let retries = async {
            while put(voter).await.is_err() {
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(Duration::from_secs(120), retries).await.unwrap();
    };
    let net = Network::new(7);
    let [a, _b, _c] = start_all(&net).await;
    put_eventually(&a).await;
    net.crash("c").await;
    std::fs::remove_dir_all(net.data_dir("c")).unwrap();
    put_eventually(&a).await;

    // Only the new disk receives the entry that admits it.
    for name in ["a", "b"] {
        net.set_commit_time(name, Duration::MAX);
    }
    let _c = start(&net, "c").await;
    sleep(Duration::from_secs(3)).await;
    for name in VOTERS {
        net.crash(name).await;
        net.set_commit_time(name, Duration::ZERO);
    }

    let [a, _b, c] = start_all(&net).await;
    put_eventually(&a).await;
    sleep(Duration::from_secs(60)).await;
    net.crash("a").await;
    put_eventually(&c).await;
}

#[tokio::test(start_paused = true)]
async fn wiped_voters_do_not_make_a_restarted_member_current() {
    const MINUTE: Duration = Duration::from_secs(60);
    let net = Network::new(7);
    let start_member = async || {
        let builder = Node::builder().name("m").test_network(&net).seeds(VOTERS);
        let builder = builder.kv(true);
        let order = Raft::voters(VOTERS).data_dir(net.data_dir("m"));
        builder.consensus(order).start().await.unwrap()
    };
    let [_a, _b, c] = start_all(&net).await;
    let member = start_member().await;
    sleep(MINUTE).await;
    member.shutdown().await;
    c.node.kv().put("color", "blue").await.unwrap();
    for name in ["a", "b"] {
        net.crash(name).await;
        std::fs::remove_dir_all(net.data_dir(name)).unwrap();
    }

    net.partition(["a", "b", "m"], ["c"]);
    let (a, b) = (start(&net, "a").await, start(&net, "b").await);
    let member = start_member().await;
    sleep(2 * MINUTE).await;
    let side = [&member, &a.node, &b.node];
    let freshness = side.map(|node| node.kv().freshness().name());
    assert_eq!(freshness, ["stale", "loading", "loading"]);

    net.heal();
    sleep(3 * MINUTE).await;
    for node in side {
        assert_eq!(node.kv().freshness().name(), "current", "{}", node.name());
        assert!(node.kv().get("color").is_some(), "{}", node.name());
    }
}

#[tokio::test(start_paused = true)]
async fn the_leader_moves_to_the_majority_of_a_partition() {
    let net = Network::new(7);
    let [a, b, _c] = start_all(&net).await;
    let first = lead(&a.node).await;
    net.partition(["a"], ["b", "c"]);
    let second = lead(&b.node).await;
    assert!(
        first.is_lost(),
        "the first leader must know before the second one leads"
    );
    assert!(second.fence() > first.fence());

    net.heal();
    second.release().await.unwrap();
    assert!(lead(&a.node).await.fence() > first.fence());
}

#[tokio::test(start_paused = true)]
async fn a_write_leaves_an_unreachable_leader_before_its_call_times_out_and_locks_stay() {
    let net = Network::new(7);
    let _voters = start_all(&net).await;
    let client = Node::builder()
        .name("client")
        .test_network(&net)
        .seeds(VOTERS)
        .locks(true);
    let client = client.start().await.unwrap();
    let lock = lead(&client).await;
    // Observers connect one per second.
    sleep(Duration::from_secs(10)).await;
    let keys = client.consistent_kv().await.unwrap();
    keys.put("key", "0").await.unwrap();
    let leader = client.consistent_leader().unwrap();
    net.partition(
        [&*leader],
        VOTERS
            .into_iter()
            .filter(|voter| *voter != leader)
            .chain(["client"]),
    );

    sleep(Duration::from_secs(1)).await;
    let began = Instant::now();
    keys.put("key", "1").await.unwrap();
    assert!(
        began.elapsed() < thane::topics::proposer::CALL_TIMEOUT,
        "{:?}",
        began.elapsed()
    );
    assert!(client.is_unreachable(&leader).await);
    assert!(!lock.is_lost());
}

#[tokio::test(start_paused = true)]
async fn both_key_spaces_survive_a_crash_of_every_node() {
    let net = Network::new(7);
    let [a, _b, _c] = start_all(&net).await;
    let _leadership = lead(&a.node).await;
    a.node
        .consistent_kv()
        .await
        .unwrap()
        .put("consistent", "1")
        .await
        .unwrap();
    a.node.kv().put("store", "2").await.unwrap();
    net.crash("b").await;
    net.crash("c").await;

    // The old handles still exist, and must not keep the directories locked.
    let a = net.restart("a", async || start(&net, "a").await).await;
    let _b = start(&net, "b").await;
    let _leadership = lead(&a.node).await;
    assert_eq!(
        a.node
            .consistent_kv()
            .await
            .unwrap()
            .get_stale("consistent")
            .unwrap()
            .value,
        "1"
    );
    assert_eq!(
        a.node.kv().get("store").unwrap().value.bytes().unwrap(),
        "2"
    );
}

#[tokio::test(start_paused = true)]
async fn an_observer_learns_that_its_node_has_stopped() {
    let net = Network::new(7);
    let [a, _b, _c] = start_all(&net).await;
    let _leadership = lead(&a.node).await;
    let mut election = Election::new(&a.node, "job").await.unwrap();
    let (next, ()) = tokio::join!(
        timeout(Duration::from_secs(60), election.changed()),
        net.crash("a")
    );
    assert_eq!(next.unwrap().unwrap_err().code(), Some(ErrorCode::Stopped));
    assert_eq!(
        election.changed().await.unwrap_err().code(),
        Some(ErrorCode::Stopped)
    );
}

#[tokio::test(start_paused = true)]
async fn a_lock_without_voters_fails_when_its_wait_ends() {
    let net = Network::new(7);
    let client = Node::builder()
        .name("client")
        .test_network(&net)
        .locks(true)
        .start()
        .await
        .unwrap();
    let voter = start(&net, "a").await;
    for (node, advice) in [
        (&client, "Builder::consensus"),
        (&voter.node, "have not joined yet"),
    ] {
        let attempt = Lock::acquire_with(
            node,
            "job",
            LockOptions::default().wait(Duration::from_secs(1)),
        );
        let error = Error::from(
            timeout(Duration::from_millis(1100), attempt)
                .await
                .unwrap()
                .unwrap_err(),
        );
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert!(error.message().contains(advice), "{error}");
    }
}

/// Runs competing leaders through loss, a partition and a restart. Returns everything that they
/// saw, with its time.
fn history(seed: u64) -> Vec<(Duration, String)> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    runtime.unwrap().block_on(async {
        let net = Network::new(seed);
        let begun = Instant::now();
        let mut tasks = JoinSet::new();
        let (log, lines) = std::sync::mpsc::channel();
        let mut observe = |Voter { node, .. }: &Voter| {
            let log = log.clone();
            let name = node.name().to_owned();
            let note =
                move |line: String| _ = log.send((begun.elapsed(), format!("{name} {line}")));
            let (node, mut events, note_event) = (node.clone(), node.events(), note.clone());
            tasks.spawn(async move {
                while let Some(event) = events.next().await {
                    if let Event::Joined(change) | Event::Failed(change) = event {
                        note_event(format!(
                            "sees {} as {}",
                            change.member.name, change.member.status
                        ));
                    }
                }
            });
            tasks.spawn(async move {
                loop {
                    let leadership = lead(&node).await;
                    note(format!("leads with {}", leadership.fence()));
                    sleep(Duration::from_secs(2)).await;
                    note(format!("resigns: {:?}", leadership.release().await));
                }
            });
        };
        net.loss(0.1);
        let voters = start_all(&net).await;
        voters.iter().for_each(&mut observe);
        sleep(Duration::from_secs(10)).await;
        net.partition(["a"], ["b", "c"]);
        sleep(Duration::from_secs(30)).await;
        net.heal();
        net.delay(Duration::from_millis(20));
        let restarted = net.restart("b", async || start(&net, "b").await).await;
        observe(&restarted);
        sleep(Duration::from_secs(30)).await;
        let mut history: Vec<_> = lines.try_iter().collect();
        history.sort();
        history
    })
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_same_seed_gives_the_same_run() {
    let histories: Vec<_> = (0..2).map(history).collect();
    for (seed, first) in (0..).zip(&histories) {
        assert!(
            first
                .iter()
                .filter(|(_, line)| line.contains("leads"))
                .count()
                > 5,
            "{first:#?}"
        );
        let second = history(seed);
        let difference = first
            .iter()
            .zip(&second)
            .find(|(first, second)| first != second);
        assert_eq!(
            (difference, first.len()),
            (None, second.len()),
            "seed {seed}"
        );
    }
    assert_ne!(histories[0], histories[1]);
}

async fn start_client(net: &Network, seed: &str) -> Node {
    Node::builder()
        .name("client")
        .test_network(net)
        .seeds([seed])
        .locks(true)
        .start()
        .await
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_free_lock_is_not_reported_as_held_when_the_voters_are_unreachable() {
    let net = Network::new(7);
    let _voters = start_all(&net).await;
    let client = start_client(&net, "a").await;
    let _leadership = lead(&client).await;
    net.partition(["client"], VOTERS);
    let attempt =
        Lock::acquire_with(&client, "free", LockOptions::default().wait(Duration::ZERO)).await;
    assert_eq!(
        Error::from(attempt.unwrap_err()).kind(),
        ErrorKind::Unavailable
    );
}

#[tokio::test(start_paused = true)]
async fn locks_and_calls_report_that_the_node_has_not_joined() {
    let client = start_client(&Network::new(7), "absent").await;
    let call = client
        .call("a", "echo", "", Duration::from_secs(1))
        .await
        .unwrap_err();
    let lock = Lock::acquire(&client, "job").await.unwrap_err();
    for message in [call.to_string(), lock.to_string()] {
        assert!(message.contains("has not joined its cluster"), "{message}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_is_dropped_during_an_outage_is_freed_when_the_voters_return() {
    let net = Network::new(7);
    let [a, b, _c] = start_all(&net).await;
    drop(lead(&a.node).await);
    let options = LockOptions::default()
        .lease(Duration::from_secs(600))
        .wait(Duration::from_secs(60));
    let lock = Lock::acquire_with(&a.node, "job", options.clone())
        .await
        .unwrap();
    net.partition(["a"], ["b", "c"]);
    sleep(Duration::from_secs(10)).await;
    drop(lock);
    sleep(Duration::from_secs(12)).await;
    net.heal();
    Lock::acquire_with(&b.node, "job", options).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_busy_lock_has_one_holder_at_a_time_and_shows_that_holders_value() {
    let net = Network::new(7);
    let mut tasks = JoinSet::new();
    let voters = start_all(&net).await;
    drop(lead(&voters[0].node).await);
    let last_fence = std::sync::Arc::new(tokio::sync::Mutex::new(0));
    for (number, Voter { node, .. }) in voters.iter().cycle().take(9).enumerate() {
        let node = node.clone();
        let last_fence = last_fence.clone();
        let value = number.to_string();
        tasks.spawn(async move {
            for _ in 0..10 {
                let options = LockOptions::default()
                    .value(value.clone())
                    .wait(Duration::from_secs(5));
                let lock = Lock::acquire_with(&node, "busy", options).await.unwrap();
                let mut last_fence = last_fence.try_lock().expect("holders never overlap");
                assert!(std::mem::replace(&mut *last_fence, lock.fence()) < lock.fence());
                assert_eq!(
                    node.consistent_kv()
                        .await
                        .unwrap()
                        .get_stale("locks/busy")
                        .unwrap()
                        .value,
                    value
                );
                sleep(Duration::from_millis(2)).await;
                drop(last_fence);
                lock.release().await.unwrap();
            }
        });
    }
    tasks.join_all().await;
}

#[tokio::test(start_paused = true)]
#[cfg_attr(debug_assertions, ignore = "long")]
async fn a_silent_voter_does_not_stall_a_leader_that_serves_many_reads() {
    let net = Network::new(7);
    net.delay(Duration::from_millis(1));
    let voters = start_all(&net).await;
    drop(lead(&voters[0].node).await);
    let name = voters[0].node.consistent_leader().unwrap();
    let at = VOTERS.iter().position(|voter| *voter == name).unwrap();
    let kv = voters[at].node.consistent_kv().await.unwrap();
    net.partition([VOTERS[(at + 1) % 3]], [VOTERS[at], VOTERS[(at + 2) % 3]]);
    for round in 0..3000 {
        let read = timeout(Duration::from_secs(1), kv.catch_up()).await;
        assert!(matches!(read, Ok(Ok(()))), "round {round}: {read:?}");
    }
    kv.put("key", "value").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn calls_to_a_silent_member_leave_room_for_calls_to_other_members() {
    let net = Network::new(7);
    let [a, b, c] = start_all(&net).await;
    drop(lead(&a.node).await);
    for callee in [&b, &c] {
        callee
            .node
            .serve("echo", async |request| Ok(request.body))
            .await
            .unwrap();
    }
    let call = |member| {
        a.node
            .call(member, "echo", "hello", Duration::from_millis(1))
    };
    _ = call("b").await;
    sleep(Duration::from_secs(1)).await;
    net.partition(["a"], ["b"]);
    for _ in 0..=thane::calls::WAITING_MAX {
        call("b").await.unwrap_err();
    }
    assert_eq!(
        a.node
            .call("c", "echo", "hello", Duration::from_secs(1))
            .await
            .unwrap(),
        "hello"
    );
}
