//! Locks while writes arrive faster than the voters can take them.

use thane::consistent::{ConsistentKv, Scope, Step};

use super::*;

/// Starts a voter, and a member that commits about two large writes a second.
pub(super) async fn distant_member(net: &Network) -> (Voter, Node, ConsistentKv) {
    let builder = |name| {
        Node::builder()
            .name(name)
            .test_network(net)
            .seeds(["a"])
            .locks(true)
    };
    let node = builder("a")
        .consensus(Raft::voters(["a"]).data_dir(net.data_dir("a")))
        .start()
        .await
        .unwrap();
    let member = builder("far").start().await.unwrap();
    let kv = member.consistent_kv().await.unwrap();
    kv.put("ready", "").await.unwrap();
    net.delay(Duration::from_millis(200));
    (Voter { node }, member, kv)
}

fn flood(kv: &ConsistentKv) -> JoinSet<(String, Result<u64, Error>)> {
    let write = |number| {
        let kv = kv.clone();
        async move {
            let key = format!("bulk/{number}");
            let written = kv.put(&key, vec![0; 300_000]).await;
            (key, written.map(|pair| pair.modified).map_err(Error::from))
        }
    };
    (0..60).map(write).collect()
}

#[tokio::test(start_paused = true)]
async fn a_backlog_costs_no_lock_and_its_refused_writes_never_apply() {
    let net = Network::new(7);
    let (_voter, member, kv) = distant_member(&net).await;
    let lock = Lock::acquire(&member, "job").await.unwrap();
    let results = flood(&kv).join_all().await;
    assert!(!lock.is_lost());

    kv.put("after", "").await.unwrap();
    assert!(member.dropped_writes() > 0);
    for (key, result) in results {
        let stored = kv.get_stale(&key).map(|pair| pair.modified);
        assert_eq!(
            result.map_err(|error| error.kind()),
            stored.ok_or(ErrorKind::Overloaded)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn abandoned_writes_are_dropped_but_a_release_keeps_its_place() {
    let net = Network::new(7);
    let (_voter, member, kv) = distant_member(&net).await;
    member.drop_abandoned_writes();
    let options = LockOptions::default().lease(Duration::from_secs(3));
    let lock = Lock::acquire_with(&member, "job", options).await.unwrap();
    let held = kv.clone().with_ticket(Some(member.ticket()));
    timeout(Duration::from_secs(1), flood(&kv).join_all())
        .await
        .unwrap_err();
    timeout(Duration::from_millis(1), lock.release())
        .await
        .unwrap_err();
    timeout(Duration::from_secs(10), kv.put("abandoned", ""))
        .await
        .unwrap_err();
    assert!(
        kv.get_stale("locks/job").is_some(),
        "the agent renews the lease"
    );

    let mut changes = kv.changes(Scope::Key("locks/job".into()));
    let (later, protected) = tokio::join!(kv.put("later", ""), held.put("protected", ""));
    changes.next().await;
    let (lock, released) = kv.read_scope(&Scope::Key("locks/job".into()), |store| {
        store.get("locks/job").cloned()
    });
    assert_eq!(lock, None);
    assert!((protected.unwrap().modified..later.unwrap().modified).contains(&released));
    assert_eq!(kv.list_stale("bulk/"), []);
    assert_eq!(kv.get_stale("abandoned"), None);
}

#[tokio::test(start_paused = true)]
async fn a_place_that_stays_empty_expires_and_its_write_never_applies() {
    let net = Network::new(7);
    let (_voter, member, kv) = distant_member(&net).await;
    let held = kv.clone().with_ticket(Some(member.ticket()));
    sleep(Duration::from_millis(1)).await;
    kv.put("key", "new").await.unwrap();

    let refusal = held.put("key", "old").await.unwrap_err();
    assert_eq!(Error::from(refusal).kind(), ErrorKind::Overloaded);
    assert_eq!(kv.get_stale("key").unwrap().value, "new");
}

#[tokio::test(start_paused = true)]
async fn a_value_that_only_seems_unchanged_is_written_before_later_writes() {
    let net = Network::new(7);
    let (voter, member, kv) = distant_member(&net).await;
    let lock = Lock::acquire(&member, "job").await.unwrap();
    let idle = kv.put("status", "idle").await.unwrap();
    assert_eq!(kv.put("status", "idle").await.unwrap(), idle);

    // This write has not reached the member's replica yet.
    let nearby = voter.node.consistent_kv().await.unwrap();
    nearby.put("status", "busy").await.unwrap();
    let (status, other, released) = tokio::join!(
        kv.put("status", "idle"),
        kv.put("other", ""),
        lock.release()
    );
    released.unwrap();
    assert_eq!(kv.get_stale("status").unwrap().value, "idle");
    assert!(status.unwrap().modified < other.unwrap().modified);
}

#[tokio::test(start_paused = true)]
async fn a_large_publish_precedes_a_later_write_with_all_its_batches() {
    let net = Network::new(7);
    let (voter, member, kv) = distant_member(&net).await;
    let settings = [("order", "total")];
    member.create_topic("t", settings).await.unwrap();
    let topic = member.topic("t");
    topic.publish("first").await.unwrap();

    let publish = topic.publish_all(vec![vec![0; 300_000].into(); 4]);
    let write = async {
        kv.put("done", "").await.unwrap();
        voter.node.topics().await.unwrap()[0].messages
    };
    let (published, messages) = tokio::join!(publish, write);
    published.unwrap();
    assert_eq!(messages, 5);
}

#[tokio::test(start_paused = true)]
async fn a_large_tree_is_deleted_atomically_and_wakes_its_watchers() {
    let net = Network::new(7);
    let (_voter, _member, kv) = distant_member(&net).await;
    for first in [0, 100, 200] {
        let put = |number| Step::Put {
            key: format!("tree/{number}").into(),
            value: "v".into(),
            flags: 0,
            expects: None,
        };
        kv.transact((first..first + 100).map(put).collect())
            .await
            .unwrap();
    }
    let scope = Scope::Key("tree/7".into());
    let mut changes = kv.changes(scope.clone());
    let delete = Step::DeleteTree("tree/".into());
    kv.transact(vec![delete.clone(), Step::Get("tree/7".into())])
        .await
        .unwrap_err();
    assert_eq!(kv.list_stale("tree/").len(), 300);

    kv.transact(vec![delete]).await.unwrap();
    timeout(Duration::from_secs(1), changes.next())
        .await
        .unwrap();
    let ((keys, revision), changed) =
        kv.read_scope(&scope, |store| (store.len(), store.revision()));
    assert_eq!((keys, changed), (1, revision));
}

#[tokio::test(start_paused = true)]
async fn any_full_voter_stops_ordered_messages_but_not_locks() {
    for small in ["a", "b"] {
        let net = Network::new(7);
        let mut voters = Vec::new();
        for name in VOTERS {
            let builder = Node::builder().name(name).test_network(&net).seeds(VOTERS);
            let builder = builder.topic_memory(if name == small { 500_000 } else { 1 << 30 });
            voters.push(
                builder
                    .consensus(Raft::voters(VOTERS).data_dir(net.data_dir(name)))
                    .start()
                    .await
                    .unwrap(),
            );
        }
        let node = &voters[usize::from(small == "a")];
        let lock = lead(node).await;
        node.create_topic("t", [("order", "total")]).await.unwrap();
        net.crash("c").await;
        let mut accepted = 0;
        let refusal = loop {
            match node.topic("t").publish(vec![0; 50_000]).await {
                Ok(_) => accepted += 1,
                Err(error) => break error.to_string(),
            }
            assert!(accepted < 25, "{small} does not stop the publisher");
        };
        assert!(
            refusal.contains(&format!("topic_memory of {small}")),
            "{refusal}"
        );
        lock.release().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_behind_pipelined_messages_is_refused_at_its_deadline() {
    let net = Network::new(7);
    let (_voter, member, kv) = distant_member(&net).await;
    member
        .create_topic("t", [("order", "total")])
        .await
        .unwrap();
    let topic = member.topic("t");
    topic.publish("first").await.unwrap();
    let _outcomes: Vec<_> = (0..100)
        .map(|_| topic.enqueue(None, &[vec![0; 300_000].into()]).unwrap())
        .collect();

    let refusal = timeout(Duration::from_secs(16), kv.put("small", ""))
        .await
        .unwrap()
        .unwrap_err();
    assert_eq!(Error::from(refusal).kind(), ErrorKind::Overloaded);
}
