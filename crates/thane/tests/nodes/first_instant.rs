//! A node that has just started or stopped must not report missing knowledge as an empty result.

use std::time::Duration;

use thane::kv::KvEvent;
use thane::testing::Network;
use thane::{Builder, Coalesce, ErrorKind, Event, Freshness, Node, Query, Reply};
use tokio::time::{Instant, sleep, timeout};

fn builder(net: &Network, name: &str) -> Builder {
    Node::builder()
        .name(name)
        .test_network(net)
        .topics(true)
        .kv(true)
}

#[tokio::test(start_paused = true)]
async fn a_newcomer_waits_for_the_clusters_topics() {
    for seed in 0..10 {
        let net = Network::new(seed);
        let a = builder(&net, "a").start().await.unwrap();
        a.create_topic("jobs", [("order", "causal")]).await.unwrap();
        // Each newcomer stops without leaving, so the next one finds dead peers that are listed as
        // alive.
        let newcomer = async |name| builder(&net, name).seeds(["a"]).start().await.unwrap();
        assert_eq!(
            newcomer("b").await.topics().await.unwrap().len(),
            1,
            "seed {seed}"
        );
        newcomer("c")
            .await
            .topic("jobs")
            .publish("work")
            .await
            .unwrap();
        let created = newcomer("d")
            .await
            .create_topic("jobs", [("order", "total")])
            .await;
        assert_eq!(
            created.map_err(|error| error.kind()),
            Err(ErrorKind::Conflict),
            "seed {seed}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn newcomers_do_not_convince_each_other_that_there_are_no_topics() {
    let net = Network::new(1);
    let a = builder(&net, "a").start().await.unwrap();
    a.create_topic("jobs", [("order", "causal")]).await.unwrap();
    let _b = builder(&net, "b").seeds(["a"]).start().await.unwrap();
    let c = builder(&net, "c").seeds(["a", "b"]).start().await.unwrap();
    net.partition(["a"], ["b", "c"]);
    assert_eq!(c.topics().await.unwrap_err().kind(), ErrorKind::Unavailable);
    assert_eq!(c.members().await.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_soon_knows_that_it_has_no_topics() {
    let net = Network::new(1);
    let names = ["a", "b", "c", "d", "e"];
    let mut nodes = Vec::new();
    for name in names {
        nodes.push(builder(&net, name).seeds(["a"]).start().await.unwrap());
    }
    for node in nodes.iter().rev() {
        assert_eq!(
            timeout(Duration::from_secs(1), node.topics()).await,
            Ok(Ok(Vec::new()))
        );
        assert_eq!(node.topics_freshness(), Freshness::Current);
    }
}

#[tokio::test(start_paused = true)]
async fn topics_are_unavailable_while_the_expected_cluster_is_not_reached() {
    let start = async |name| {
        let builder = builder(&Network::new(1), name).kv(false);
        builder
            .expect_join(Duration::from_secs(15))
            .start()
            .await
            .unwrap()
    };
    let a = start("a").await;
    assert_eq!(a.topics().await.unwrap_err().kind(), ErrorKind::Unavailable);
    assert_eq!(
        a.topic("jobs").publish("work").await.unwrap_err().kind(),
        ErrorKind::Unavailable
    );

    let b = start("b").await;
    let created = b.create_topic("jobs", [("order", "causal")]).await;
    assert_eq!(created.unwrap_err().kind(), ErrorKind::Unavailable);
    assert_eq!(b.topics_freshness().name(), "loading");
}

#[tokio::test(start_paused = true)]
async fn a_watch_is_synced_only_after_the_store_has_loaded() {
    let net = Network::new(1);
    let a = builder(&net, "a").start().await.unwrap();
    a.kv().put("key", "value").await.unwrap();
    let b = builder(&net, "b").seeds(["a"]).start().await.unwrap();
    let mut watch = b.kv().watch("").unwrap();
    assert!(matches!(watch.next().await, Some(KvEvent::Put(_))));
    assert_eq!(watch.next().await, Some(KvEvent::Synced));
}

#[tokio::test(start_paused = true)]
async fn a_node_is_not_its_only_seed_while_other_seeds_do_not_resolve() {
    let a = builder(&Network::new(1), "a")
        .seeds(["a", "b"])
        .start()
        .await
        .unwrap();
    let members = a.watch_members(&[]);
    a.joined(Duration::from_secs(10)).await.unwrap_err();
    assert_eq!(
        members.current().unwrap_err().kind(),
        ErrorKind::Unavailable
    );
    assert_eq!(
        [a.kv().freshness().name(), a.topics_freshness().name()],
        ["loading"; 2]
    );
}

#[tokio::test(start_paused = true)]
async fn joining_itself_makes_a_node_current_only_if_every_name_resolves() {
    for (seeds, expected) in [(vec!["a"], "current"), (vec!["a", "b"], "loading")] {
        let a = builder(&Network::new(1), "a")
            .expect_join(Duration::from_secs(15))
            .start()
            .await
            .unwrap();
        assert_eq!(a.join(seeds).await.unwrap().contacted, 1);
        assert_eq!(a.kv().freshness().name(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_node_with_seeds_skips_the_earlier_events_of_a_cluster_that_joins_it() {
    let net = Network::new(1);
    let a = builder(&net, "a").start().await.unwrap();
    a.user_event("earlier", "", Coalesce::No).await.unwrap();
    sleep(Duration::from_secs(10)).await;

    let with_seeds = builder(&net, "b").seeds(["unresolved"]);
    // The announced join may still ask for a replay.
    let undecided = builder(&net, "c").expect_join(Duration::from_secs(15));
    for (builder, expected) in [(with_seeds, 0), (undecided, 1)] {
        let node = builder.start().await.unwrap();
        a.join([node.name()]).await.unwrap();
        sleep(Duration::from_secs(60)).await;
        let delivered = node.counters().await.user_events_delivered;
        assert_eq!(delivered, expected, "at {}", node.name());
    }
}

#[tokio::test(start_paused = true)]
async fn a_stopped_node_does_not_look_healthy() {
    let net = Network::new(1);
    let a = builder(&net, "a").start().await.unwrap();
    net.crash("a").await;
    a.stopped().await;
    a.kv().loaded().await.unwrap_err();
    a.serve("echo", async |request| Ok(request.body))
        .await
        .unwrap_err();
    let call = a
        .call("a", "echo", "", Duration::from_secs(1))
        .await
        .unwrap_err();
    assert_eq!(
        thane::Error::from(call).code(),
        Some(thane::ErrorCode::Stopped)
    );
}

#[tokio::test(start_paused = true)]
async fn a_newcomer_loads_a_key_before_comparing_or_deleting_it() {
    let net = Network::new(1);
    let a = builder(&net, "a").start().await.unwrap();
    a.kv().put("key", "value").await.unwrap();
    let b = builder(&net, "b").seeds(["a"]).start().await.unwrap();
    b.kv().put_if_local("key", "default", 0).await.unwrap_err();
    let c = builder(&net, "c").seeds(["a"]).start().await.unwrap();
    c.kv().delete("key").await.unwrap();
    sleep(Duration::from_secs(5)).await;
    assert!(a.kv().get("key").is_none());
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_lost_its_peers_is_not_a_newcomer() {
    let net = Network::new(1);
    let _a = builder(&net, "a").start().await.unwrap();
    let b = builder(&net, "b").seeds(["a"]).start().await.unwrap();
    let mut earlier = b.watch_members(&[]);
    earlier.changed().await.unwrap();
    net.crash("a").await;
    earlier
        .wait_for(|members| members.len() == 1)
        .await
        .unwrap();
    sleep(Duration::from_secs(30)).await;
    let later = timeout(Duration::from_secs(1), b.watch_members(&[]).changed()).await;
    assert_eq!(later.unwrap().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_newcomers_first_event_reaches_a_cluster_with_a_long_history() {
    let net = Network::new(1);
    let a = builder(&net, "a").start().await.unwrap();
    // Members drop an event that is more than 512 events behind.
    for _ in 0..600 {
        a.user_event("old", "", Coalesce::No).await.unwrap();
        sleep(Duration::from_millis(100)).await;
    }
    let mut events = a.events();
    let b = builder(&net, "b").seeds(["a"]).start().await.unwrap();
    assert!(b.user_event("new", "", Coalesce::No).await.unwrap() > 600);
    let delivered = async {
        while !matches!(events.next().await.unwrap(), Event::User(event) if &*event.name == "new") {
        }
    };
    timeout(Duration::from_secs(5), delivered).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_newcomers_first_event_waits_for_the_announced_join() {
    let net = Network::new(1);
    let a = builder(&net, "a").start().await.unwrap();
    let earlier = a.user_event("old", "", Coalesce::No).await.unwrap();
    let b = builder(&net, "b").expect_join(Duration::from_secs(15));
    let b = b.start().await.unwrap();
    let join = async {
        sleep(Duration::from_secs(2)).await;
        b.join(["a"]).await.unwrap();
    };
    let (sent, ()) = tokio::join!(b.user_event("new", "", Coalesce::No), join);
    assert!(sent.unwrap() > earlier);
}

#[tokio::test(start_paused = true)]
async fn a_newcomers_first_query_reaches_the_cluster() {
    let net = Network::new(1);
    let _a = builder(&net, "a").start().await.unwrap();
    let b = builder(&net, "b").seeds(["a"]).start().await.unwrap();
    let mut replies = b.query(Query::new("ping").acks()).await.unwrap();
    let mut acks = 0;
    while let Some(Reply::Ack { .. }) = replies.next().await {
        acks += 1;
    }
    assert_eq!(acks, 2);
}

#[tokio::test(start_paused = true)]
async fn the_first_member_sends_events_without_waiting_for_absent_seeds() {
    let net = Network::new(1);
    let a = builder(&net, "a").seeds(["a", "b"]).start().await.unwrap();
    let started = Instant::now();
    a.user_event("first", "", Coalesce::No).await.unwrap();
    assert!(started.elapsed() < Duration::from_secs(1));
}
