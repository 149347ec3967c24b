//! Voters that are far apart.

use thane::consistent::Session;
use thane::testing::Line;
use thane::topics::authority::{Answer, Change, Question, service};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Puts a machine this many milliseconds of round trip away from the machines on the LAN.
fn move_away(net: &Network, name: &str, round_trip: u64) {
    net.set_line(name, Line::LAN.delay(Duration::from_millis(round_trip / 2)));
}

async fn member(net: &Network, name: &str) -> Node {
    let builder = Node::builder().name(name).test_network(net).seeds(VOTERS);
    builder.locks(true).start().await.unwrap()
}

/// The leader and the term, according to this voter.
async fn leadership(voter: &Node) -> (String, u64) {
    let status = voter.voter_status(voter.name(), 0, SECOND).await.unwrap();
    (status.leader.unwrap_or_default(), status.term)
}

async fn transfer(via: &Node, successor: &str) {
    let (leader, _) = leadership(via).await;
    let request = Question::Change(Change::Lead(successor.to_owned())).encode();
    let response = via
        .call_service(&leader, service(0), request, 20 * SECOND)
        .await;
    assert_eq!(Answer::decode(&response.unwrap()), Ok(Answer::Done));
    sleep(5 * SECOND).await;
}

/// Writes and reads at irregular intervals, and returns the duration of the slowest request.
async fn use_keys(node: &Node) -> Duration {
    let kv = node.consistent_kv().await.unwrap();
    let mut slowest = Duration::ZERO;
    for round in 0..20_u64 {
        let began = Instant::now();
        kv.put(node.name(), round.to_string()).await.unwrap();
        slowest = slowest.max(began.elapsed());
        sleep(Duration::from_millis(round * 137)).await;
        let began = Instant::now();
        let pair = kv.get(node.name()).await.unwrap().unwrap();
        slowest = slowest.max(began.elapsed());
        assert_eq!(pair.value, round.to_string());
    }
    slowest
}

#[tokio::test(start_paused = true)]
async fn a_far_voter_carries_the_quorum_when_a_near_one_is_lost() {
    for (round_trip, lost) in [(260, "a"), (260, "b"), (600, "a"), (600, "b")] {
        let net = Network::new(round_trip);
        let voters = start_all(&net).await;
        let client = member(&net, "d").await;
        let options = LockOptions::default().lease(15 * SECOND);
        lead(&client).await.release().await.unwrap();
        let lock = Lock::acquire_with(&client, "job", options).await.unwrap();
        transfer(&voters[0].node, "a").await;
        move_away(&net, "c", round_trip);
        sleep(30 * SECOND).await;

        let others = ["a", "b", "c", "d"].into_iter().filter(|it| *it != lost);
        net.partition([lost], others);
        sleep(15 * SECOND).await;
        let near = &voters[usize::from(lost == "a")].node;
        let before = leadership(near).await;
        let slowest = tokio::join!(use_keys(&client), use_keys(near), use_keys(&voters[2].node));
        let slowest = <[Duration; 3]>::from(slowest);
        let limit = SECOND + 10 * Duration::from_millis(round_trip);
        let case = format!("{round_trip} ms without {lost}");
        assert!(slowest.iter().all(|it| *it < limit), "{case}: {slowest:?}");
        assert_eq!(leadership(near).await, before, "{case}");
        assert!(timeout(SECOND, lock.lost()).await.is_err(), "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn voters_that_are_all_far_apart_form_a_cluster_and_survive_a_failure() {
    let net = Network::new(3);
    net.delay(Duration::from_millis(300));
    let voters = start_all(&net).await;
    sleep(60 * SECOND).await;
    let (leader, term) = leadership(&voters[0].node).await;
    let follower = voters.iter().find(|it| it.node.name() != leader).unwrap();
    use_keys(&follower.node).await;
    assert_eq!(leadership(&follower.node).await, (leader.clone(), term));

    net.partition([&*leader], VOTERS.into_iter().filter(|it| *it != leader));
    sleep(10 * SECOND).await;
    use_keys(&follower.node).await;
}

#[tokio::test(start_paused = true)]
async fn a_far_voter_helps_to_form_a_cluster_and_returns_with_an_empty_disk() {
    let net = Network::new(4);
    let c = start(&net, "c").await;
    move_away(&net, "c", 600);
    let a = start(&net, "a").await;
    let _b = start(&net, "b").await;
    sleep(60 * SECOND).await;
    use_keys(&a.node).await;

    c.node.abort().await;
    drop(c);
    let builder = Node::builder().name("c").test_network(&net).seeds(VOTERS);
    let order = Raft::voters(VOTERS).data_dir(net.data_dir("empty"));
    let _c = builder.kv(true).consensus(order).start().await.unwrap();
    move_away(&net, "c", 600);
    sleep(120 * SECOND).await;
    net.partition(["b"], ["a", "c"]);
    sleep(20 * SECOND).await;
    use_keys(&a.node).await;
}

#[tokio::test(start_paused = true)]
async fn a_far_leader_hands_over_once_unless_it_was_chosen() {
    let net = Network::new(5);
    let voters = start_all(&net).await;
    sleep(10 * SECOND).await;
    let observer = &voters[0].node;
    let (far, term) = leadership(observer).await;
    move_away(&net, &far, 200);
    sleep(30 * SECOND).await;
    let moved = leadership(observer).await;
    assert!(moved.0 != far && !moved.0.is_empty(), "{moved:?}");
    sleep(300 * SECOND).await;
    assert_eq!(leadership(observer).await, (moved.0, term + 1));

    transfer(observer, &far).await;
    sleep(300 * SECOND).await;
    assert_eq!(leadership(observer).await, (far, term + 2));
}

#[tokio::test(start_paused = true)]
async fn a_voter_beyond_the_supported_distance_does_not_count() {
    let net = Network::new(5);
    let voters = start_all(&net).await;
    sleep(10 * SECOND).await;
    let a = &voters[0].node;
    transfer(a, "a").await;
    for (round_trip, counts) in [(600, true), (1000, false), (100, true)] {
        move_away(&net, "c", round_trip);
        sleep(60 * SECOND).await;
        let status = a.voter_status("a", 0, SECOND).await.unwrap();
        assert_eq!(status.voters[2].is_reached, counts, "{round_trip}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_lock_is_freed_although_the_leader_keeps_changing() {
    let net = Network::new(9);
    let voters = start_all(&net).await;
    let client = member(&net, "d").await;
    lead(&client).await.release().await.unwrap();
    let kv = client.consistent_kv().await.unwrap();
    let session = Session {
        lease_ms: 20_000,
        lock_delay_ms: 15_000,
        ..Session::default()
    };
    let opened = Instant::now();
    let acquire = |session| Step::Acquire {
        key: "primary".into(),
        value: "".into(),
        flags: 0,
        session,
    };
    let abandoned = kv.open_session(session).await.unwrap();
    kv.transact(vec![acquire(abandoned)]).await.unwrap();
    let successor = kv.open_session(Session::default()).await.unwrap();
    let renewed = Lock::acquire(&client, "job").await.unwrap();

    while kv.transact(vec![acquire(successor)]).await.is_err() {
        assert!(opened.elapsed() < 70 * SECOND, "the lock is still taken");
        sleep(10 * SECOND).await;
        let (leader, _) = leadership(&voters[0].node).await;
        net.partition([&*leader], VOTERS.into_iter().filter(|it| *it != leader));
        sleep(SECOND * 6 / 5).await;
        net.heal();
        sleep(SECOND).await;
    }
    assert!(opened.elapsed() > 35 * SECOND);
    timeout(SECOND, renewed.lost()).await.unwrap_err();
}
