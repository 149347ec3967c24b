//! Total order among real nodes, as an application sees it.

mod logs;

use std::time::Duration;

use crate::members::{Member, PATIENCE, three, until};
use thane::testing::Network;
use thane::topics::authority::{Answer, Change, Question, VoterStatus, service};
use thane::topics::limits::{JUMP_UNIT, TOPICS_MAX};
use thane::topics::{Delivery, SequencedBy, StartAt};
use thane::{Node, Status};
use thane_order::Raft;
use thane_order::internal::{StartError, recover, seems_replaced, start_voter};
use thane_test_support::{poll_async, wait_until_async};

impl Member {
    async fn read(&self, topic: &str, count: usize) -> Vec<(u64, String)> {
        let mut messages = self.node.topic(topic).subscribe(StartAt::Oldest);
        let mut read = Vec::new();
        while read.len() < count {
            let item = tokio::time::timeout(PATIENCE, messages.next())
                .await
                .unwrap()
                .unwrap();
            let Delivery::Message {
                number, payload, ..
            } = item
            else {
                panic!("{item:?}")
            };
            read.push((number, String::from_utf8(payload.to_vec()).unwrap()));
        }
        read
    }

    async fn status(&self) -> Option<VoterStatus> {
        match self.node.ask_authority(0, &Question::Status).await {
            Ok(Answer::Status(status)) => Some(*status),
            _ => None,
        }
    }

    async fn wait_for(&self, holds: impl Fn(&VoterStatus) -> bool) {
        let outcome = poll_async(PATIENCE, async || match self.status().await {
            Some(status) if holds(&status) => Ok(()),
            other => Err(other),
        });
        outcome.await.expect("the status is reached in time");
    }

    /// The status that this member itself reports, rather than the leader's.
    async fn own_status(&self) -> Option<VoterStatus> {
        let question = Question::Status.encode();
        let answer = self
            .node
            .call_service(self.node.name(), service(0), question, PATIENCE)
            .await
            .ok()?;
        match Answer::decode(&answer) {
            Ok(Answer::Status(status)) => Some(*status),
            _ => None,
        }
    }

    /// Waits until this member itself reports that it has a vote.
    async fn takes_part(&self) {
        let name = self.node.name();
        until(&format!("{name} to become a voter"), async || {
            self.own_status().await.is_some_and(|status| {
                let own = status.voters.iter().filter(|voter| voter.name == name);
                status.decided > 0 && own.map(|voter| voter.has_vote).eq([true])
            })
        })
        .await;
    }

    async fn knows(&self, topic: &str) {
        until(&format!("topic {topic}"), async || {
            let topics = self.node.topics().await.unwrap();
            topics.iter().any(|known| known.name == topic)
        })
        .await;
    }
}

/// Like [`Member::read`], but skips the gap that a recovery leaves.
async fn messages(node: &Node, topic: &str, count: usize) -> Vec<(u64, String)> {
    let mut deliveries = node.topic(topic).subscribe(StartAt::Oldest);
    let mut read = Vec::new();
    while read.len() < count {
        let next = tokio::time::timeout(PATIENCE, deliveries.next()).await;
        if let Delivery::Message {
            number, payload, ..
        } = next.unwrap().unwrap()
        {
            read.push((number, String::from_utf8(payload.to_vec()).unwrap()));
        }
    }
    read
}

fn has_set_log_aside(net: &Network, name: &str) -> bool {
    net.data_dir(name)
        .join("replaced/log.1/order.redb")
        .exists()
}

/// Lets the leaders announce the identities of their logs. Only a join would show that they have,
/// and a join that comes too early merges the clusters.
async fn allow_for_log_ids() {
    tokio::time::sleep(Duration::from_secs(10)).await;
}

/// Lets time pass on the paused clock, before a test checks that something has not happened.
async fn allow_for_side_effects() {
    tokio::time::sleep(PATIENCE).await;
}

#[tokio::test(start_paused = true)]
async fn all_members_read_the_same_order_even_after_all_were_killed() {
    let net = Network::new(1);
    let settings = Raft::voters(["a", "b", "c"]);
    let members = three(&net, &settings).await;
    members[0]
        .node
        .create_topic("ledger", [("order", "total")])
        .await
        .unwrap();
    let mut publishers = Vec::new();
    for member in &members {
        member.knows("ledger").await;
        let node = member.node.clone();
        publishers.push(tokio::spawn(async move {
            for number in 0..20 {
                node.topic("ledger")
                    .publish(format!("{} {number}", node.name()))
                    .await
                    .unwrap();
            }
        }));
    }
    for publisher in publishers {
        publisher.await.unwrap();
    }
    let read = members[0].read("ledger", 60).await;
    assert!(read.iter().map(|(number, _)| *number).eq(1..=60));
    for member in &members[1..] {
        member.node.topic("ledger").catch_up().await.unwrap();
        assert_eq!(member.read("ledger", 60).await, read);
    }
    for member in members {
        member.stop().await;
    }
    let members = three(&net, &settings).await;
    let published = members[1]
        .node
        .topic("ledger")
        .publish("again")
        .await
        .unwrap();
    assert_eq!((published.first, published.group), (61, Some(0)));
    for member in &members {
        assert_eq!(member.read("ledger", 61).await[..60], read);
    }
    for member in members {
        member.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_publishers_get_an_error_or_continue_unordered() {
    let net = Network::new(1);
    let settings = Raft::voters(["a", "b", "c"]);
    let [a, b, c] = three(&net, &settings).await;
    a.node
        .create_topic("strict", [("order", "total")])
        .await
        .unwrap();
    a.node
        .create_topic("loose", [("order", "total"), ("authority", "preferred")])
        .await
        .unwrap();
    a.node.topic("strict").publish("1").await.unwrap();
    assert_eq!(
        a.node.topic("loose").publish("1").await.unwrap().group,
        Some(0)
    );
    b.stop().await;
    c.stop().await;
    // A message that is in flight when the other voters fail may or may not be published.
    let refused = loop {
        match a.node.topic("strict").publish("2").await {
            Ok(published) => panic!("{published:?}"),
            Err(error) if error.to_string().contains("may be published") => {}
            Err(error) => break error.to_string(),
        }
    };
    assert!(
        refused.contains("no quorum: 1 of 3 voters reachable"),
        "{refused}"
    );
    assert_eq!(
        a.node.topic("loose").publish("2").await.unwrap().group,
        None
    );
    let mut messages = a.node.topic("loose").subscribe(StartAt::Oldest);
    for expected in [SequencedBy::ByAuthority { group: 0 }, SequencedBy::Nowhere] {
        let Delivery::Message { placed, .. } = messages.next().await.unwrap() else {
            panic!("nothing is missing")
        };
        assert_eq!(placed, expected);
    }
    a.stop().await;
}

#[tokio::test(start_paused = true)]
async fn voters_can_be_changed_and_one_that_lost_its_disk_is_added_again() {
    let net = Network::new(1);
    let settings = Raft::voters(["a", "b", "c"]);
    let [a, b, c] = three(&net, &settings).await;
    a.node
        .create_topic("ledger", [("order", "total")])
        .await
        .unwrap();
    a.node.topic("ledger").publish("1").await.unwrap();
    let d = Member::start(&net, "d", &Raft::voters(["a", "b", "c"]), Some(&a.node)).await;
    let change = async |change: Change| {
        assert_eq!(
            a.node.ask_authority(0, &Question::Change(change)).await,
            Ok(Answer::Done)
        );
    };
    change(Change::Add("d".into())).await;
    change(Change::Remove("c".into())).await;
    change(Change::Lead("d".into())).await;
    let names = |status: &VoterStatus| {
        status
            .voters
            .iter()
            .map(|it| it.name.clone())
            .collect::<Vec<String>>()
    };
    a.wait_for(|status| names(status) == ["a", "b", "d"] && status.leader.as_deref() == Some("d"))
        .await;
    assert_eq!(c.node.topic("ledger").publish("2").await.unwrap().first, 2);
    b.stop().await;
    std::fs::remove_dir_all(net.data_dir("b")).unwrap();
    let b = Member::start(&net, "b", &settings, Some(&a.node)).await;
    // Its old disk must have lost its vote, so that it does not count twice.
    b.takes_part().await;
    // Without the vote of the new disk there would be no quorum.
    d.stop().await;
    assert_eq!(c.node.topic("ledger").publish("3").await.unwrap().first, 3);
    assert_eq!(
        b.read("ledger", 3).await,
        [(1, "1".into()), (2, "2".into()), (3, "3".into())]
    );
    for member in [a, b, c] {
        member.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_voter_can_be_removed_immediately_after_the_leader() {
    let net = Network::new(1);
    let settings = Raft::voters(["a", "b", "c"]);
    let members = three(&net, &settings).await;
    members[0]
        .node
        .create_topic("ledger", [("order", "total")])
        .await
        .unwrap();
    members[0].node.topic("ledger").publish("1").await.unwrap();
    let leader = members[0].status().await.unwrap().leader.unwrap();
    let others: Vec<&Member> = members
        .iter()
        .filter(|member| member.node.name() != leader)
        .collect();
    others[1].knows("ledger").await;
    others[1].wait_for(|status| status.leader.is_some()).await;
    for name in [&leader, others[0].node.name()] {
        let removal = Question::Change(Change::Remove(name.to_owned()));
        assert_eq!(
            others[1].node.ask_authority(0, &removal).await,
            Ok(Answer::Done),
            "{name}"
        );
    }
    for member in members {
        member.stop().await;
    }
}

/// Starts three voters with empty disks, and returns them with the only member that remembers their
/// earlier log.
async fn reinstalled_voters(net: &Network, settings: &Raft) -> ([Member; 3], Member) {
    let voters = three(net, settings).await;
    let witness = Member::start(net, "d", settings, Some(&voters[0].node)).await;
    witness
        .node
        .create_topic("ledger", [("order", "total")])
        .await
        .unwrap();
    witness.wait_for(|status| status.leader.is_some()).await;
    witness.node.topic("ledger").publish("old").await.unwrap();
    witness.read("ledger", 1).await;
    for voter in voters {
        let directory = net.data_dir(voter.node.name());
        // Otherwise the witness would reconnect before the new voters have started a log.
        voter.node.leave().await.unwrap();
        voter.stop().await;
        std::fs::remove_dir_all(directory).unwrap();
    }
    let voters = three(net, settings).await;
    voters[0].wait_for(|status| status.leader.is_some()).await;
    (voters, witness)
}

#[tokio::test(start_paused = true)]
async fn reinstalled_voters_discard_their_new_log_when_a_member_remembers_the_old_one() {
    let net = Network::new(1);
    let settings = Raft::voters(["a", "b", "c"]);
    let (voters, witness) = reinstalled_voters(&net, &settings).await;
    witness
        .node
        .join(voters[0].node.local_addr())
        .await
        .unwrap();
    witness
        .node
        .topic("ledger")
        .publish("new")
        .await
        .unwrap_err();
    for voter in &voters {
        voter.knows("ledger").await;
        assert_eq!(voter.read("ledger", 1).await, [(1, "old".into())]);
        until("advice on the recovery", async || {
            let reason = voter.node.held_authority();
            reason.is_some_and(|reason| reason.contains("-above="))
        })
        .await;
    }
    for member in voters.into_iter().chain([witness]) {
        member.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_that_is_in_use_is_kept_but_reused_numbers_are_not_acknowledged() {
    let net = Network::new(1);
    let settings = Raft::voters(["a", "b", "c"]);
    let (voters, witness) = reinstalled_voters(&net, &settings).await;
    voters[0]
        .node
        .create_topic("jobs", [("order", "total")])
        .await
        .unwrap();
    voters[0].node.topic("jobs").publish("1").await.unwrap();
    let log = witness.node.cluster_log().await.unwrap();
    voters[0].node.adopt_logs(&[log.id]).await.unwrap();
    witness
        .node
        .join(voters[0].node.local_addr())
        .await
        .unwrap();
    witness.knows("jobs").await;
    until("the new key", async || {
        let keys = witness.node.member_keys().await.unwrap();
        keys.iter().filter(|key| key.member == "(order)").count() >= 2
    })
    .await;
    let error = witness
        .node
        .topic("ledger")
        .publish("new")
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("an earlier message already has"),
        "{error}"
    );
    assert_eq!(
        voters[0]
            .node
            .topic("jobs")
            .publish("2")
            .await
            .unwrap()
            .first,
        2
    );
    for member in voters.into_iter().chain([witness]) {
        member.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn one_voter_continues_after_the_others_are_permanently_lost() {
    let net = Network::new(1);
    let settings = Raft::voters(["a", "b", "c"]);
    let members = three(&net, &settings).await;
    members[0]
        .node
        .create_topic("ledger", [("order", "total")])
        .await
        .unwrap();
    members[2].knows("ledger").await;
    members[2].node.topic("ledger").publish("1").await.unwrap();
    // A majority has the entry, but that majority need not include `c`.
    let mut decided = 0;
    for member in &members {
        decided = decided.max(member.own_status().await.unwrap().decided);
    }
    until(&format!("entry {decided} at c"), async || {
        members[2].own_status().await.unwrap().decided >= decided
    })
    .await;
    for member in members {
        member.stop().await;
    }
    let last = recover(&net.data_dir("c"), "c", true).unwrap().last;
    assert_eq!(recover(&net.data_dir("c"), "c", false).unwrap().last, last);
    let c = Member::start(&net, "c", &settings, None).await;
    let second = c.node.topic("ledger").publish("2").await.unwrap().first;
    assert!(second > JUMP_UNIT, "{second}");
    // The others still have a quorum of the old log, but must not use it.
    let old = [
        Member::start(&net, "a", &settings, Some(&c.node)).await,
        Member::start(&net, "b", &settings, Some(&c.node)).await,
    ];
    for member in &old {
        until("an old voter to notice the recovery", async || {
            has_set_log_aside(&net, member.node.name())
        })
        .await;
    }
    for member in old {
        member.stop().await;
    }
    std::fs::remove_dir_all(net.data_dir("a")).unwrap();
    let a = Member::start(&net, "a", &settings, Some(&c.node)).await;
    let added = c
        .node
        .ask_authority(0, &Question::Change(Change::Add("a".into())))
        .await;
    assert_eq!(added, Ok(Answer::Done));
    a.knows("ledger").await;
    assert_eq!(
        messages(&a.node, "ledger", 2).await,
        [(1, "1".into()), (second, "2".into())]
    );
    a.stop().await;
    c.stop().await;
}

#[tokio::test(start_paused = true)]
async fn groups_share_the_work_and_long_messages_travel_ahead() {
    let net = Network::new(1);
    let settings = Raft::voters(["a", "b", "c"]).groups(3);
    let members = three(&net, &settings).await;
    let topic = [
        ("order", "total"),
        ("shard", "key"),
        ("start", "optimistic"),
        ("token", "hash"),
    ];
    members[0].node.create_topic("jobs", topic).await.unwrap();
    let mut groups = Vec::new();
    for number in 0..24 {
        let key = format!("key {}", number % 8).into();
        let payload = vec![b'm'; 100_000].into();
        let published = members[0]
            .node
            .topic("jobs")
            .publish_with_key(Some(key), [payload])
            .await
            .unwrap();
        groups.push(published.group.unwrap());
    }
    // Each key always has the same group, and the keys are spread over all groups.
    assert!((8..24).all(|at| groups[at] == groups[at - 8]), "{groups:?}");
    assert!(groups.iter().any(|group| *group != groups[0]), "{groups:?}");
    for member in &members {
        member.knows("jobs").await;
        member.node.topic("jobs").catch_up().await.unwrap();
        assert_eq!(member.read("jobs", 24).await.len(), 24);
    }
    for member in members {
        member.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_rolled_back_publisher_continues_with_a_new_identity() {
    let net = Network::new(1);
    let settings = Raft::voters(["a"]);
    let a = Member::start(&net, "a", &settings, None).await;
    a.node
        .create_topic("ledger", [("order", "total")])
        .await
        .unwrap();
    let before = a.node.topic("ledger").publish("1").await.unwrap();
    // Simulate a proposal that this member sent before its virtual machine was rolled back to a
    // snapshot.
    let sender = before.sender.clone();
    let later = Question::Publish {
        sender,
        number: u64::MAX / 2,
        is_again: false,
        items: Vec::new(),
    };
    assert!(matches!(
        a.node.ask_authority(0, &later).await,
        Ok(Answer::Published { .. })
    ));
    let after = a.node.topic("ledger").publish("2").await.unwrap();
    assert_eq!(after.first, 2);
    assert_ne!(after.sender, before.sender);
    a.knows("ledger").await;
    assert_eq!(
        a.read("ledger", 2).await,
        [(1, "1".into()), (2, "2".into())]
    );
    a.stop().await;
}

#[tokio::test]
async fn invalid_settings_are_rejected_with_advice() {
    let node = Node::builder()
        .name("a")
        .bind("127.0.0.1:0")
        .topics(true)
        .start()
        .await
        .unwrap();
    let refused = |settings: Raft| start_voter(settings, &node).unwrap_err();
    assert_eq!(
        refused(Raft::voters(["a", "b", "c"])),
        StartError::NoFolder { name: "a".into() }
    );
    for (settings, problem) in [
        (Raft::voters(["a", "b", "b"]), "appears twice"),
        (Raft::voters(["b"]).groups(9), "invalid number of groups: 9"),
        (
            Raft::voters((0..12).map(|it| it.to_string())),
            "12 voters are too many",
        ),
        (Raft::voters(["a,b"]), "contains a comma"),
        (
            Raft::voters(["a"]).data_dir("/proc/nowhere"),
            "/proc/nowhere",
        ),
    ] {
        let refused = refused(settings).to_string();
        assert!(refused.contains(problem), "{refused}");
    }
    let refused = node
        .create_topic("ledger", [("order", "total"), ("authority", "off")])
        .await;
    assert!(
        refused
            .unwrap_err()
            .to_string()
            .contains("requires the authority")
    );
}

#[tokio::test(start_paused = true)]
async fn a_reader_does_not_wait_for_the_messages_of_a_deleted_topic() {
    let net = Network::new(1);
    let member = Member::start(&net, "a", &Raft::voters(["a"]), None).await;
    member.takes_part().await;
    member
        .node
        .create_topic("batch", [("order", "total")])
        .await
        .unwrap();
    let topic = member.node.topic("batch");
    topic.publish("work").await.unwrap();
    // The deletion takes effect after the reader has looked up the topic, and before the voter has
    // responded.
    let (caught_up, deleted) =
        tokio::join!(biased; topic.catch_up(), member.node.delete_topic("batch"));
    deleted.unwrap();
    let problem = caught_up.unwrap_err().to_string();
    assert!(problem.contains("was deleted"), "{problem}");
    member.stop().await;
}

/// Creates a totally ordered topic, checks that a subscriber receives exactly its new messages, and
/// deletes it.
async fn use_and_delete(node: &Node, name: &str, payload: &'static str) {
    node.create_topic(name, [("order", "total")]).await.unwrap();
    let topic = node.topic(name);
    let mut messages = topic.subscribe(StartAt::Oldest);
    for _ in 0..2 {
        topic.publish(payload).await.unwrap();
        let next = tokio::time::timeout(PATIENCE, messages.next())
            .await
            .unwrap()
            .unwrap();
        assert!(
            matches!(&next, Delivery::Message { payload: text, .. } if text == payload),
            "{next:?}"
        );
    }
    node.delete_topic(name).await.unwrap();
    let refused = topic.publish("lost").await.unwrap_err().to_string();
    assert!(refused.contains("no topic"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn a_single_member_delivers_only_the_new_messages_of_a_recreated_topic() {
    let net = Network::new(1);
    let settings = Raft::voters(["a"]);
    let mut member = Member::start(&net, "a", &settings, None).await;
    member.takes_part().await;
    use_and_delete(&member.node, "batch", "first").await;
    use_and_delete(&member.node, "batch", "second").await;
    // A topic without messages must not make the member forget the earlier ones.
    member
        .node
        .create_topic("batch", [("order", "total")])
        .await
        .unwrap();
    member.node.delete_topic("batch").await.unwrap();
    // The voter applies its log again, including the deleted messages.
    member.stop().await;
    member = Member::start(&net, "a", &settings, None).await;
    member.takes_part().await;
    use_and_delete(&member.node, "batch", "third").await;
    member.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_topic_that_a_single_member_deleted_survives_in_the_cluster_that_it_joins() {
    for is_recreated in [false, true] {
        let net = Network::new(1);
        let settings = Raft::voters(["a"]);
        let other = Node::builder()
            .name("b")
            .test_network(&net)
            .topics(true)
            .start()
            .await
            .unwrap();
        other
            .create_topic("batch", [("order", "none")])
            .await
            .unwrap();
        other.topic("batch").publish("kept").await.unwrap();
        let witness = Node::builder()
            .name("c")
            .test_network(&net)
            .topics(true)
            .start()
            .await
            .unwrap();
        witness.join(other.local_addr()).await.unwrap();
        let mut member = Member::start(&net, "a", &settings, None).await;
        member.takes_part().await;
        use_and_delete(&member.node, "batch", "first").await;
        if is_recreated {
            member
                .node
                .create_topic("batch", [("order", "total")])
                .await
                .unwrap();
        }
        member.stop().await;
        member = Member::start(&net, "a", &settings, Some(&other)).await;
        allow_for_side_effects().await;
        for node in [&other, &witness] {
            let mut messages = node.topic("batch").subscribe(StartAt::Oldest);
            let next = tokio::time::timeout(PATIENCE, messages.next())
                .await
                .unwrap()
                .unwrap();
            assert!(
                matches!(&next, Delivery::Message { payload, .. } if payload == "kept"),
                "{next:?}"
            );
        }
        member.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn two_clusters_with_voters_do_not_merge() {
    let net = Network::new(1);
    let one = three(&net, &Raft::voters(["a", "b", "c"])).await;
    let settings = Raft::voters(["x", "y"]);
    let x = Member::start(&net, "x", &settings, None).await;
    let y = Member::start(&net, "y", &settings, Some(&x.node)).await;
    let plain = Node::builder()
        .name("plain")
        .test_network(&net)
        .start()
        .await
        .unwrap();
    allow_for_log_ids().await;

    // A member without topics learns of its cluster's log from the exchange alone.
    plain.join(x.node.local_addr()).await.unwrap();
    for (from, to) in [
        (&y.node, &one[2].node),
        (&plain, &one[0].node),
        (&one[1].node, &plain),
    ] {
        let error = from.join(to.local_addr()).await.unwrap_err().to_string();
        assert!(error.contains("each with its own voters"), "{error}");
        assert!(from.counters().await.merges_refused > 0);
    }
    allow_for_side_effects().await;
    assert_eq!(one[0].node.members().await.len(), 3);
    assert_eq!(x.node.members().await.len(), 3);

    // Once its voters are gone, nothing speaks against the other cluster.
    x.stop().await;
    y.stop().await;
    for name in ["x", "y"] {
        wait_until_async(&format!("{name} to fail"), async || {
            plain
                .member(name)
                .await
                .is_some_and(|member| member.status == Status::Failed)
        })
        .await;
    }
    plain.join(one[0].node.local_addr()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_voter_reports_that_it_has_the_log_of_a_peer() {
    let net = Network::new(1);
    let settings = Raft::voters(["a", "b", "c"]);
    let [a, b, c] = three(&net, &settings).await;
    allow_for_log_ids().await;
    b.stop().await;
    c.stop().await;
    for file in ["order.redb", "order.journal"] {
        std::fs::copy(net.data_dir("c").join(file), net.data_dir("b").join(file)).unwrap();
    }
    let b = Member::start(&net, "b", &settings, Some(&a.node)).await;
    until("the report", async || {
        let problem = b.own_status().await.and_then(|status| status.problem);
        problem.is_some_and(|it| it.contains("the Raft log of voter c"))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_remembers_another_cluster_only_until_it_has_a_quorum() {
    let net = Network::new(1);
    let settings = Raft::voters(["a", "b", "c"]);
    let [a, b, c] = three(&net, &settings).await;
    let others = Raft::voters(["x", "y"]);
    let x = Member::start(&net, "x", &others, None).await;
    let _y = Member::start(&net, "y", &others, Some(&x.node)).await;
    allow_for_log_ids().await;
    let remembers = async |a: Member| {
        tokio::time::sleep(Duration::from_secs(10)).await;
        a.stop().await;
        seems_replaced(&net.data_dir("a"))
    };

    a.node.join(x.node.local_addr()).await.unwrap_err();
    b.stop().await;
    c.stop().await;
    assert!(!remembers(a).await, "it had a quorum at the time");

    let a = Member::start(&net, "a", &settings, None).await;
    a.node.join(x.node.local_addr()).await.unwrap_err();
    assert!(remembers(a).await);
    let a = Member::start(&net, "a", &settings, None).await;
    assert!(remembers(a).await, "a restart changes nothing");

    let a = Member::start(&net, "a", &settings, None).await;
    let _b = Member::start(&net, "b", &settings, Some(&a.node)).await;
    assert!(!remembers(a).await);
}

#[tokio::test(start_paused = true)]
async fn sole_voters_stay_apart_from_their_first_write_on() {
    let net = Network::new(1);
    let a = Member::start(&net, "a", &Raft::voters(["a"]), None).await;
    let x = Member::start(&net, "x", &Raft::voters(["x"]), None).await;
    let write = async |member: &Member| {
        let keys = member.node.consistent_kv().await.unwrap();
        keys.put("owner", member.node.name().to_owned())
            .await
            .unwrap();
    };
    tokio::join!(write(&a), write(&x));

    let error = a.node.join(x.node.local_addr()).await.unwrap_err();
    assert!(
        error.to_string().contains("each with its own voters"),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_newcomer_with_an_address_in_each_cluster_joins_only_one() {
    let net = Network::new(1);
    let one = three(&net, &Raft::voters(["a", "b", "c"])).await;
    let other = Member::start(&net, "x", &Raft::voters(["x"]), None).await;
    other.takes_part().await;
    other
        .node
        .consistent_kv()
        .await
        .unwrap()
        .put("origin", "x")
        .await
        .unwrap();
    allow_for_log_ids().await;

    let newcomer = Node::builder()
        .name("new")
        .topics(true)
        .test_network(&net)
        .start()
        .await
        .unwrap();
    let report = newcomer
        .join([one[0].node.local_addr(), other.node.local_addr()])
        .await
        .unwrap();
    assert_eq!(report.contacted, 1, "{report:?}");
    allow_for_side_effects().await;
    let sizes = [
        one[0].node.members().await.len(),
        other.node.members().await.len(),
    ];
    assert!(matches!(sizes, [4, 1] | [3, 2]), "{sizes:?}");
}

#[tokio::test(start_paused = true)]
#[cfg_attr(debug_assertions, ignore = "long")]
async fn a_single_member_delivers_a_topic_whose_earlier_deletion_is_forgotten() {
    let net = Network::new(1);
    let member = Member::start(&net, "a", &Raft::voters(["a"]), None).await;
    member.takes_part().await;
    for number in (0..=TOPICS_MAX).chain([0]) {
        use_and_delete(&member.node, &format!("job-{number}"), "work").await;
        // The oldest tombstone is evicted first.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    member.stop().await;
}
