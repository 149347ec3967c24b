//! Holders whose replica is far behind the voters.

use thane::access::Need;
use thane::consistent::{ConsistentKv, Session, Why};
use thane_test_support::wait_until_async;

use super::overload::distant_member;
use super::*;

const LEASE: Duration = Duration::from_secs(3);

/// Writes more at the voter than the distant member can load in several leases, and returns the
/// voter's keys.
async fn outrun_replica(voter: &Voter) -> ConsistentKv {
    let kv = voter.node.consistent_kv().await.unwrap();
    for number in 0..50 {
        let key = format!("bulk/{number}");
        kv.put(&key, vec![0; 130_000]).await.unwrap();
    }
    kv
}

#[tokio::test(start_paused = true)]
async fn a_holder_keeps_its_lock_and_learns_of_its_loss_with_the_next_renewal() {
    let net = Network::new(7);
    let (voter, member, kv) = distant_member(&net).await;
    let options = LockOptions::default().lease(LEASE);
    let lock = Lock::acquire_with(&member, "job", options).await.unwrap();
    let nearby = outrun_replica(&voter).await;
    timeout(3 * LEASE, lock.lost()).await.unwrap_err();

    nearby.delete("locks/job").await.unwrap();
    timeout(LEASE / 2, lock.lost()).await.unwrap();
    assert!(
        kv.get_stale("locks/job").is_some(),
        "the replica is not behind"
    );
}

#[tokio::test(start_paused = true)]
async fn each_session_of_a_batch_gets_its_own_answer() {
    let net = Network::new(7);
    let (voter, _member, kv) = distant_member(&net).await;
    let ended = kv.open_session(Session::default()).await.unwrap();
    let nearby = outrun_replica(&voter).await;
    nearby.end_session(ended).await.unwrap();
    let session = Session {
        member: "elsewhere".to_owned(),
        ..Session::default()
    };
    let unknown = nearby.open_session(session).await.unwrap();

    let (refusal, renewed) = tokio::join!(kv.renew_session(ended), kv.renew_and_read(unknown));
    assert_eq!(refusal.unwrap_err().refusal(), Some(Why::NoSession(ended)));
    assert_eq!(renewed.unwrap().member, "elsewhere");

    // The permissions for a session do not wait for the replica either.
    let needs = Need::end_session(&kv, unknown, "far").await.unwrap();
    assert!(format!("{needs:?}").contains("elsewhere"), "{needs:?}");
    let sessions = kv.read(|store| [ended, unknown].map(|id| store.session(id).is_some()));
    assert_eq!(sessions, [true, false], "the replica is not behind");
}

#[tokio::test(start_paused = true)]
async fn a_member_renews_a_session_while_its_replica_is_loading() {
    let net = Network::new(7);
    let (voter, ..) = distant_member(&net).await;
    let nearby = outrun_replica(&voter).await;
    let session = nearby.open_session(Session::default()).await.unwrap();
    let builder = Node::builder().name("new").test_network(&net);
    let member = builder.seeds(["a"]).locks(true).start().await.unwrap();
    wait_until_async("the voters are known", async || {
        member.authority().await.unwrap().is_some()
    })
    .await;

    let kv = member.consistent_kv_for_renewal(session).await.unwrap();
    let state = kv.renew_holder(session).await.unwrap();
    assert_eq!(state.holdings.locks, []);
    assert!(!kv.freshness().is_loaded());
}
