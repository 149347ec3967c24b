//! Locks, leaders and consistent keys among real nodes.

#![allow(
    clippy::many_single_char_names,
    reason = "members are named a, b and so on"
)]

use std::time::Duration;

use crate::members::{Member, PATIENCE, three, until};
use thane::Node;
use thane::consistent::{
    ConsistentError, Election, Lock, LockOptions, OnEnd, Session, Step, Why, limits, lock_key,
    waiters,
};
use thane::testing::Network;
use thane::topics::authority::{Answer, Change, KEYS, Question};
use thane_order::Raft;
use thane_order::internal::recover;
use tokio::time::Instant;

const LEASE: Duration = Duration::from_secs(2);

/// A member without a vote.
async fn other(net: &Network, name: &str, seed: &Node) -> Node {
    let node = Node::builder()
        .name(name)
        .test_network(net)
        .topics(true)
        .start()
        .await
        .unwrap();
    node.join(seed.local_addr()).await.unwrap();
    node
}

#[tokio::test(start_paused = true)]
async fn the_first_write_needs_only_a_quorum() {
    for lost in 0..3 {
        let net = Network::new(1);
        let mut members = Vec::from(three(&net, &Raft::voters(["a", "b", "c"])).await);
        for Member { node, .. } in &members {
            until("the first election", async || {
                node.has_caught_up_as_voter().await
            })
            .await;
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        members.remove(lost).stop().await;
        let keys = members[0].node.consistent_kv().await.unwrap();
        keys.put("first", "value").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_has_one_holder_in_the_whole_cluster() {
    let net = Network::new(1);
    let settings = Raft::voters(["a", "b", "c"]);
    let members = three(&net, &settings).await;
    let d = other(&net, "d", &members[0].node).await;
    let nodes = [&members[0].node, &members[1].node, &d];
    let inside = std::sync::Arc::new(std::sync::Mutex::new(0));
    let mut holders = Vec::new();
    for node in nodes {
        let node = node.clone();
        let inside = inside.clone();
        holders.push(tokio::spawn(async move {
            let mut fences = Vec::new();
            for _ in 0..5 {
                let lock = Lock::acquire(&node, "backup").await.unwrap();
                // Detects a second holder inside the critical section.
                assert_eq!(
                    std::mem::replace(&mut *inside.lock().unwrap(), 1),
                    0,
                    "two holders have the lock"
                );
                tokio::task::yield_now().await;
                *inside.lock().unwrap() = 0;
                fences.push(lock.fence());
                lock.release().await.unwrap();
            }
            fences
        }));
    }
    let mut fences = Vec::new();
    for holder in holders {
        let own = holder.await.unwrap();
        assert!(own.is_sorted_by(|a, b| a < b), "{own:?}");
        fences.extend(own);
    }
    fences.sort_unstable();
    fences.dedup();
    assert_eq!(fences.len(), 15);
    d.shutdown().await;
    for member in members {
        member.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn waiters_get_the_lock_in_order_with_four_commands_each() {
    let net = Network::new(1);
    let settings = Raft::voters(["a"]);
    let a = Member::start(&net, "a", &settings, None).await;
    let b = other(&net, "b", &a.node).await;
    let kv = a.node.consistent_kv().await.unwrap();
    let options = LockOptions::default().lease(PATIENCE * 9);
    let first = Lock::acquire_with(&a.node, "job", options.clone())
        .await
        .unwrap();
    let mut queue = Vec::new();
    for number in 0..20 {
        let node = [&a.node, &b][number % 2].clone();
        let options = options.clone();
        queue.push(tokio::spawn(async move {
            let lock = Lock::acquire_with(&node, "job", options).await.unwrap();
            let fence = lock.fence();
            lock.release().await.unwrap();
            fence
        }));
        until("the next waiter", async || {
            kv.read(|store| waiters(store, &lock_key("job")).len()) > number
        })
        .await;
    }
    queue.remove(10).abort();
    let start = first.fence();
    first.release().await.unwrap();
    let mut fences = Vec::new();
    for waiter in queue {
        fences.push(waiter.await.unwrap());
    }
    assert!(fences.is_sorted(), "{fences:?}");
    let commands = fences[18] - start;
    assert!(commands <= 4 * 20 + 5, "{commands} commands");
    b.shutdown().await;
    a.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_holder_learns_that_its_key_was_deleted_or_its_session_ended() {
    let net = Network::new(1);
    let settings = Raft::voters(["a"]);
    let a = Member::start(&net, "a", &settings, None).await;
    let kv = a.node.consistent_kv().await.unwrap();
    let key = lock_key("job");
    for ends_session in [false, true] {
        let lock = Lock::acquire_with(&a.node, "job", LockOptions::default().lease(PATIENCE * 9))
            .await
            .unwrap();
        assert!(!lock.is_lost());
        if ends_session {
            kv.end_session(kv.get_stale(&key).unwrap().holder.unwrap().session)
                .await
                .unwrap();
        } else {
            kv.delete(&key).await.unwrap();
        }
        tokio::time::timeout(PATIENCE, lock.lost()).await.unwrap();
        assert!(lock.is_lost());
    }
    a.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_dies_is_replaced_once_its_lease_is_over() {
    let net = Network::new(1);
    let settings = Raft::voters(["a"]);
    let a = Member::start(&net, "a", &settings, None).await;
    let b = other(&net, "b", &a.node).await;
    let c = other(&net, "c", &a.node).await;
    let options = LockOptions::default().lease(LEASE);
    let first = Election::new(&b, "reports").await.unwrap();
    let leads = first
        .campaign_with(options.clone().value("b"))
        .await
        .unwrap();
    let mut second = Election::new(&c, "reports").await.unwrap();
    until("the first leader", async || {
        second.leader().is_some_and(|leader| leader.value == "b")
    })
    .await;
    let late = second
        .campaign_with(options.clone().value("c").wait(Duration::from_millis(100)))
        .await;
    assert!(
        matches!(late, Err(ConsistentError::TimedOut(_))),
        "{late:?}"
    );
    let begun = Instant::now();
    // The leader keeps renewing beyond the length of one lease.
    while begun.elapsed() < 2 * LEASE {
        assert!(!leads.is_lost());
        tokio::time::sleep(LEASE / 10).await;
    }
    // Simulate a crash, which notifies no member.
    b.shutdown().await;
    let next = tokio::time::timeout(PATIENCE, second.campaign_with(options.value("c")))
        .await
        .unwrap()
        .unwrap();
    assert!(next.fence() > leads.fence());
    leads.lost().await;
    until("the second leader", async || {
        second.leader().is_some_and(|leader| leader.value == "c")
    })
    .await;
    assert!(second.changed().await.unwrap().is_some());
    c.shutdown().await;
    a.stop().await;
}

#[tokio::test(start_paused = true)]
async fn keys_are_there_again_after_all_voters_were_killed_and_new_voters_get_them() {
    let net = Network::new(1);
    let settings = Raft::voters(["a", "b", "c"]);
    let members = three(&net, &settings).await;
    let kv = members[1].node.consistent_kv().await.unwrap();
    let first = kv.put("config", "1").await.unwrap();
    assert_eq!(
        kv.put_if("config", "2", 0).await.unwrap_err().refusal(),
        Some(Why::Changed)
    );
    let second = kv.put_if("config", "2", first.modified).await.unwrap();
    // More data than fits in one call.
    let long = vec![b'x'; limits::VALUE_BYTES_MAX];
    for number in 0..5 {
        kv.put(&format!("long/{number}"), long.clone())
            .await
            .unwrap();
    }
    drop(kv);
    for member in members {
        member.stop().await;
    }
    let [a, b, c] = three(&net, &settings).await;
    let kv = c.node.consistent_kv().await.unwrap();
    kv.catch_up().await.unwrap();
    assert_eq!(kv.get_stale("config"), Some(second));
    // A compacted log leaves only a snapshot, both for a new voter and for a following member.
    for number in 0..300 {
        kv.put("count", number.to_string()).await.unwrap();
    }
    let d = Member::start(&net, "d", &settings, Some(&a.node)).await;
    let added = a
        .node
        .ask_authority(0, &Question::Change(Change::Add("d".into())))
        .await;
    assert_eq!(added, Ok(Answer::Done));
    let e = other(&net, "e", &a.node).await;
    for node in [&d.node, &e] {
        let kv = node.consistent_kv().await.unwrap();
        kv.catch_up().await.unwrap();
        assert_eq!(kv.get_stale("count").unwrap().value, "299");
        assert!((0..5).all(|index| kv.get_stale(&format!("long/{index}")).unwrap().value == long));
    }
    e.shutdown().await;
    for member in [a, b, c, d] {
        member.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn fences_rise_after_a_recovery_and_after_a_restored_backup() {
    let net = Network::new(1);
    let settings = Raft::voters(["a", "b", "c"]);
    let members = three(&net, &settings).await;
    let fence = async |node: &Node| {
        let lock = Lock::acquire(node, "backup").await.unwrap();
        let fence = lock.fence();
        lock.release().await.unwrap();
        fence
    };
    let mut last = fence(&members[0].node).await;
    members[2]
        .node
        .consistent_kv()
        .await
        .unwrap()
        .catch_up()
        .await
        .unwrap();
    for member in members {
        member.stop().await;
    }
    recover(&net.data_dir("c"), "c", false).unwrap();
    let files = ["order.redb", "order.journal"].map(|name| net.data_dir("c").join(name));
    let mut backup = None;
    for _ in 0..3 {
        let c = Member::start(&net, "c", &settings, None).await;
        for _ in 0..5 {
            let next = fence(&c.node).await;
            assert!(next > last, "{next} after {last}");
            last = next;
        }
        c.stop().await;
        // In the last round, the restored voter has forgotten the previous round's fencing tokens.
        let saved =
            backup.get_or_insert_with(|| files.clone().map(|path| std::fs::read(path).unwrap()));
        for (file, saved) in files.iter().zip(saved) {
            std::fs::write(file, saved).unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_ends_with_its_member_and_its_locks_are_delayed() {
    let net = Network::new(1);
    let settings = Raft::voters(["a"]);
    let a = Member::start(&net, "a", &settings, None).await;
    let b = other(&net, "b", &a.node).await;
    let kv = a.node.consistent_kv().await.unwrap();
    let session = |member: &str, delay: u64| Session {
        member: member.to_owned(),
        lock_delay_ms: delay,
        on_end: OnEnd::Delete,
        checks: vec!["serfHealth".to_owned()],
        ..Session::default()
    };
    let of_b = b
        .consistent_kv()
        .await
        .unwrap()
        .open_session(session("b", 1000))
        .await
        .unwrap();
    let of_a = kv.open_session(session("a", 0)).await.unwrap();
    let acquire = |session| Step::Acquire {
        key: "key".into(),
        value: "".into(),
        flags: 0,
        session,
    };
    kv.transact(vec![acquire(of_b)]).await.unwrap();
    b.shutdown().await;
    until("the end of the session", async || {
        kv.read(|store| store.session(of_b).is_none())
    })
    .await;
    assert_eq!(
        kv.transact(vec![acquire(of_a)])
            .await
            .unwrap_err()
            .refusal(),
        Some(Why::Delayed)
    );
    until("the end of the delay", async || {
        kv.read(|store| !store.is_delayed("key"))
    })
    .await;
    kv.transact(vec![acquire(of_a)]).await.unwrap();
    assert!(kv.read(|store| store.session(of_a).is_some()));
    a.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_large_transaction_reaches_every_replica() {
    let net = Network::new(1);
    let settings = Raft::voters(["a", "b", "c"]);
    let members = three(&net, &settings).await;
    let d = other(&net, "d", &members[0].node).await;
    let kv = d.consistent_kv().await.unwrap();
    kv.put("before", "").await.unwrap();
    let put = |key| Step::Put {
        key: format!("large/{key}").into(),
        value: "".into(),
        flags: 0,
        expects: None,
    };
    kv.transact((0..limits::LARGE_STEPS_MAX).map(put).collect())
        .await
        .unwrap();
    for member in &members {
        let kv = member.node.consistent_kv().await.unwrap();
        kv.catch_up().await.unwrap();
        assert_eq!(kv.list_stale("large/").len(), limits::LARGE_STEPS_MAX);
    }
    for member in members {
        member.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn fencing_tokens_have_14_digits_until_a_backup_with_longer_ones_is_restored() {
    let net = Network::new(1);
    let settings = Raft::voters(["a"]);
    let a = Member::start(&net, "a", &settings, None).await;
    let first = Lock::acquire(&a.node, "first").await.unwrap().fence();
    assert!(first < 10_u64.pow(14), "{first}");
    // The cluster of an earlier release could issue tokens up to its clock in microseconds after
    // the backup.
    let lost = a.node.host().unix_ms() * 1000;
    let kv = a.node.consistent_kv().await.unwrap();
    kv.restore(&kv.backup(), lost - 86_400_000_000, drop)
        .await
        .unwrap();
    let second = Lock::acquire(&a.node, "second").await.unwrap().fence();
    assert!(second > lost, "{second} after {lost}");
    a.stop().await;
}

#[tokio::test(start_paused = true)]
async fn nobody_writes_to_consistent_keys_by_hand() {
    let net = Network::new(1);
    let settings = Raft::voters(["a"]);
    let a = Member::start(&net, "a", &settings, None).await;
    let lock = Lock::acquire(&a.node, "backup").await.unwrap();
    assert!(a.node.topics().await.unwrap().is_empty());
    assert!(a.node.topic(KEYS).publish("x").await.is_err());
    assert!(
        a.node
            .create_topic(KEYS, [("order", "total")])
            .await
            .is_err()
    );
    assert!(a.node.delete_topic(KEYS).await.is_err());
    let kv = a.node.consistent_kv().await.unwrap();
    assert_eq!(
        kv.get_stale(&lock_key("backup"))
            .unwrap()
            .holder
            .unwrap()
            .fence,
        lock.fence()
    );
    drop(lock);
    until("the end of a lock that was dropped", async || {
        kv.get_stale(&lock_key("backup")).is_none()
    })
    .await;
    a.stop().await;
}

#[tokio::test(start_paused = true)]
async fn without_voters_the_error_says_what_is_missing() {
    let node = Node::builder()
        .name("alone")
        .bind("127.0.0.1:0")
        .topics(true)
        .start()
        .await
        .unwrap();
    let refused = Lock::acquire(&node, "backup")
        .await
        .unwrap_err()
        .to_string();
    assert!(refused.contains("-voters"), "{refused}");
}
