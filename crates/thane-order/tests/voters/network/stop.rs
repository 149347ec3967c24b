//! Locks and leadership during a stop.

use std::time::Duration;

use thane::consistent::{Lock, LockOptions};
use thane::testing::Network;
use thane::{Error, ErrorCode, Node};
use tokio::time::{Instant, sleep, timeout};

use super::{VOTERS, Voter, start_all};

const SECOND: Duration = Duration::from_secs(1);

async fn client(net: &Network) -> Node {
    let builder = Node::builder().name("d").test_network(net).seeds(VOTERS);
    let node = builder.locks(true).start().await.unwrap();
    sleep(5 * SECOND).await;
    node
}

/// Queues for the lock on a voter, and returns when it was granted.
async fn next_holder(voter: &Voter) -> tokio::task::JoinHandle<Instant> {
    let node = voter.node.clone();
    let waiter = tokio::spawn(async move {
        Lock::acquire(&node, "leader").await.unwrap();
        Instant::now()
    });
    sleep(3 * SECOND).await;
    waiter
}

#[tokio::test(start_paused = true)]
async fn a_lock_is_lost_when_a_leave_begins_and_released_when_it_is_dropped() {
    let net = Network::new(1);
    let voters = start_all(&net).await;
    let node = client(&net).await;
    let lock = Lock::acquire(&node, "leader").await.unwrap();
    let next = next_holder(&voters[0]).await;
    let kv = node.consistent_kv().await.unwrap();

    let (left, lost) = tokio::join!(node.leave(), timeout(SECOND / 100, lock.lost()));
    assert_eq!((left, lost), (Ok(()), Ok(())));
    let refused = Error::from(kv.put("late", "").await.unwrap_err());
    assert_eq!(refused.code(), Some(ErrorCode::Stopped));
    sleep(2 * SECOND).await;
    assert!(!next.is_finished());

    drop(lock);
    node.shutdown().await;
    let stopped = Instant::now();
    assert!(next.await.unwrap() < stopped + SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_releases_only_the_lock_whose_holder_drops_it() {
    for drops in [true, false] {
        let net = Network::new(1);
        let voters = start_all(&net).await;
        let node = client(&net).await;
        let lock = Lock::acquire(&node, "leader").await.unwrap();
        let next = next_holder(&voters[0]).await;
        let holder = async {
            lock.lost().await;
            sleep(SECOND / 10).await;
            (!drops).then_some(lock)
        };
        let ((), _kept) = tokio::join!(node.shutdown(), holder);
        let stopped = Instant::now();
        let waited = next.await.unwrap().saturating_duration_since(stopped);
        assert_eq!(waited < SECOND, drops, "{waited:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_clients_lock_is_renewed_until_the_node_has_stopped() {
    let net = Network::new(1);
    let _voters = start_all(&net).await;
    let node = client(&net).await;
    let options = LockOptions::default().for_client();
    let lock = Lock::acquire_with(&node, "leader", options).await.unwrap();
    assert!(node.hand_over().await.is_empty());
    sleep(30 * SECOND).await;
    assert!(!lock.is_lost());
    node.shutdown().await;
    lock.lost().await;
}

#[tokio::test(start_paused = true)]
async fn no_write_waits_for_an_election_when_the_leader_stops() {
    for leaves in [true, false] {
        let net = Network::new(1);
        let voters = start_all(&net).await;
        let node = client(&net).await;
        let kv = node.consistent_kv().await.unwrap();
        let leader = kv.leader().unwrap();
        let leader = voters.iter().find(|it| it.node.name() == leader).unwrap();
        let writes = async {
            for value in 0..100 {
                let began = Instant::now();
                kv.put("key", value.to_string()).await.unwrap();
                assert!(began.elapsed() < SECOND / 4, "{:?}", began.elapsed());
                sleep(SECOND / 20).await;
            }
        };
        let stop = async {
            sleep(SECOND).await;
            if leaves {
                leader.node.leave().await.unwrap();
            }
            leader.node.shutdown().await;
        };
        tokio::join!(writes, stop);
    }
}
