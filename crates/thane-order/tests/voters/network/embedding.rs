//! The obvious program is right: restarts, dropped handles, writes through locks, and changes of voters.

use futures_util::{FutureExt as _, StreamExt};
use thane::topics::{Delivery, Order, Settings, StartAt};
use thane::voters::VoterState;
use thane::{Builder, Members, Stopped};
use thane_order::Recovery;
use thane_storage::DataDir;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

/// A member with a data directory, whose only seed is `a`.
fn with_disk(net: &Network, name: &str) -> Builder {
    let storage = DataDir::open(net.data_dir(name)).unwrap();
    let builder = Node::builder().name(name).test_network(net).seeds(["a"]);
    builder.kv(true).storage(storage)
}

async fn three_with_disks(net: &Network) -> Vec<Node> {
    let mut nodes = Vec::new();
    for name in VOTERS {
        nodes.push(with_disk(net, name).start().await.unwrap());
    }
    sleep(MINUTE).await;
    nodes
}

async fn first_list(node: &Node) -> (usize, bool) {
    let members = node.watch_members(&[]).changed().await.unwrap();
    (members.len(), members.is_cut_off())
}

#[tokio::test(start_paused = true)]
async fn a_restarted_seed_finds_its_members_or_knows_that_it_is_cut_off() {
    let net = Network::new(1);
    let _nodes = three_with_disks(&net).await;
    net.crash("a").await;
    sleep(MINUTE).await;
    let a = with_disk(&net, "a").start().await.unwrap();
    assert_eq!(first_list(&a).await, (3, false));
    a.joined(MINUTE).await.unwrap();

    a.shutdown().await;
    net.partition(["a"], ["b", "c"]);
    let a = with_disk(&net, "a").start().await.unwrap();
    assert_eq!(first_list(&a).await, (1, true));
    a.joined(MINUTE).await.unwrap_err();

    let mut watch = a.watch_members(&[]);
    for name in ["b", "c"] {
        a.force_leave(name, thane::Prune::Keep).await.unwrap();
    }
    let is_whole = watch.wait_for(|members| !members.is_cut_off());
    timeout(MINUTE, is_whole).await.unwrap().unwrap();
    a.joined(MINUTE).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn members_meet_again_after_their_only_seed_was_retired() {
    let net = Network::new(1);
    let nodes = three_with_disks(&net).await;
    nodes[0].leave().await.unwrap();
    for node in nodes {
        node.shutdown().await;
    }
    let b = with_disk(&net, "b").start().await.unwrap();
    let _c = with_disk(&net, "c").start().await.unwrap();
    b.joined(MINUTE).await.unwrap();
    assert_eq!(first_list(&b).await, (2, false));
}

#[tokio::test(start_paused = true)]
async fn the_watch_reports_a_restart_that_no_member_has_noticed() {
    let run_of_c = |members: &Members| members.iter().find(|it| &*it.name == "c")?.run();
    let net = Network::new(1);
    let start = async |name| {
        let builder = Node::builder().name(name).test_network(&net).seeds(["a"]);
        builder.start().await.unwrap()
    };
    let (a, _b, _c) = (start("a").await, start("b").await, start("c").await);
    sleep(MINUTE).await;
    let mut watch = a.watch_members(&[]);
    let first = run_of_c(&watch.next().await.unwrap()).unwrap();

    net.partition(["c"], ["a", "b"]);
    let _c = net.restart("c", async || start("c").await).await;
    net.heal();
    let members = timeout(MINUTE, watch.next()).await.unwrap().unwrap();
    assert!(run_of_c(&members).is_some_and(|run| run != first));
    a.shutdown().await;
    assert_eq!(watch.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn only_the_side_without_a_quorum_is_cut_off_however_large_it_is() {
    let net = Network::new(1);
    let [a, _b, c] = start_all(&net).await;
    let mut members = Vec::new();
    for name in ["d", "e", "f"] {
        members.push(start(&net, name).await);
    }
    sleep(MINUTE).await;
    net.partition(["a", "b"], ["c", "d", "e", "f"]);
    sleep(2 * MINUTE).await;
    assert_eq!(first_list(&a.node).await, (2, false));
    assert_eq!(first_list(&c.node).await, (4, true));
}

#[tokio::test(start_paused = true)]
async fn neither_the_voter_nor_a_handler_keeps_a_dropped_node_running() {
    let net = Network::new(1);
    let [a, b, _c] = start_all(&net).await;
    let handler = async |call: thane::calls::Request| Ok(call.node.name().to_owned());
    a.node.serve("name", handler).await.unwrap();
    drop(lead(&b.node).await);
    assert_eq!(b.node.call("a", "name", "", MINUTE).await.unwrap(), "a");

    let weak = a.node.downgrade();
    drop(a);
    let stopped = timeout(MINUTE, weak.stopped()).await;
    assert_eq!(stopped, Ok(Stopped::Dropped));
    weak.shutdown().await;
    let a = start(&net, "a").await;
    drop(lead(&a.node).await);
}

#[tokio::test(start_paused = true)]
async fn a_write_through_a_lock_never_follows_the_next_holder() {
    let net = Network::new(1);
    let [a, b, _c] = start_all(&net).await;
    let first = lead(&a.node).await;
    assert_eq!(first.put("job", "first").await.unwrap().value, "first");
    let stale = Step::Delete {
        key: "job".into(),
        expects: Some(1),
    };
    let refusal = first.transact(vec![stale]).await.unwrap_err();
    assert_eq!(
        (refusal.kind(), refusal.code()),
        (ErrorKind::Conflict, None)
    );

    net.partition(["a"], ["b", "c"]);
    assert!(first.put("job", "canceled").now_or_never().is_none());
    let second = lead(&b.node).await;
    second.put("job", "second").await.unwrap();
    net.heal();
    sleep(MINUTE).await;
    let late = first.delete("job").await.unwrap_err();
    assert_eq!(late.code(), Some(ErrorCode::LockLost));
    let kv = b.node.consistent_kv().await.unwrap();
    assert_eq!(kv.get("job").await.unwrap().unwrap().value, "second");
}

async fn states(node: &Node) -> Vec<(String, VoterState)> {
    let voters = node.voters().list().await.unwrap().into_iter();
    voters.map(|voter| (voter.name, voter.state)).collect()
}

#[tokio::test(start_paused = true)]
async fn an_embedded_cluster_replaces_and_recovers_its_voters() {
    use VoterState::{Follower, Leader, Unreachable};
    let named = |states: &[(&str, VoterState)]| -> Vec<_> {
        states
            .iter()
            .map(|(name, state)| ((*name).to_owned(), *state))
            .collect()
    };
    let net = Network::new(1);
    let [a, _b, _c] = start_all(&net).await;
    let d = start(&net, "d").await;
    lead(&d.node).await.put("job", "kept").await.unwrap();
    let voters = d.node.voters();
    let unknown = voters.add("nobody").await.unwrap_err();
    assert_eq!(unknown.code(), Some(ErrorCode::UnknownMember));
    voters.add("d").await.unwrap();
    voters.remove("c").await.unwrap();
    voters.transfer("a").await.unwrap();
    let expected = [("a", Leader), ("b", Follower), ("d", Follower)];
    assert_eq!(states(&d.node).await, named(&expected));

    for name in ["b", "c", "d"] {
        net.crash(name).await;
    }
    sleep(MINUTE).await;
    let expected = [("b", Unreachable), ("d", Unreachable)];
    assert_eq!(states(&a.node).await[1..], named(&expected));
    a.node.shutdown().await;
    let misnamed = Recovery::new(net.data_dir("a"), "b").run().unwrap_err();
    assert_eq!(misnamed.kind(), ErrorKind::Conflict);
    Recovery::new(net.data_dir("a"), "a").run().unwrap();

    let a = start(&net, "a").await;
    let _lock = lead(&a.node).await;
    assert_eq!(states(&a.node).await, named(&[("a", Leader)]));
    let kv = a.node.consistent_kv().await.unwrap();
    assert_eq!(kv.get("job").await.unwrap().unwrap().value, "kept");
}

#[tokio::test(start_paused = true)]
async fn a_subscription_loses_and_repeats_nothing_between_its_stream_and_its_methods() {
    let net = Network::new(1);
    let [a, b, _c] = start_all(&net).await;
    drop(lead(&a.node).await);
    let settings = Settings::new(Order::Total);
    a.node.create_topic("log", settings).await.unwrap();
    sleep(MINUTE).await;
    let mut messages = b.node.topic("log").subscribe(StartAt::Now);
    for expected in 1..=6 {
        // This leaves a read of the stream in progress.
        assert!(
            timeout(MINUTE, StreamExt::next(&mut messages))
                .await
                .is_err()
        );
        a.node.topic("log").publish("entry").await.unwrap();
        let delivery = match expected % 2 {
            0 => StreamExt::next(&mut messages).await.unwrap().unwrap(),
            _ => messages.next().await.unwrap(),
        };
        assert!(matches!(delivery, Delivery::Message { number, .. } if number == expected));
    }
    a.node.delete_topic("log").await.unwrap();
    let rest: Vec<_> = messages.map(|it| it.unwrap_err().kind()).collect().await;
    assert_eq!(rest, [ErrorKind::NotFound]);
}
