//! Waiting until a node is in its cluster.

use std::time::Duration;

use thane::JoinError;

use super::{DEADLINE, Network, builder, own_address, start};

#[tokio::test(start_paused = true)]
async fn a_joined_node_knows_the_members_and_the_topics() {
    let net = Network::new(1);
    let first = builder("first")
        .test_network(&net)
        .topics(true)
        .start()
        .await
        .unwrap();
    first
        .create_topic("deploys", [("order", "causal")])
        .await
        .unwrap();
    for number in 0..20 {
        let node = builder(&format!("node-{number}"))
            .test_network(&net)
            .topics(true)
            .seeds(["first"])
            .start()
            .await
            .unwrap();
        node.joined(DEADLINE).await.unwrap();
        assert!(node.member("first").await.is_some());
        node.topic("deploys").publish("here").await.unwrap();
        node.shutdown().await;
    }
}

#[tokio::test]
async fn a_seed_may_start_later() {
    let seed = own_address();
    let port = builder("probe").bind(&*seed).start().await.unwrap();
    let seed = port.local_addr().to_string();
    port.shutdown().await;
    let node = builder("node").seeds([&seed]).start().await.unwrap();
    let (joined, first) = tokio::join!(node.joined(DEADLINE), async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        builder("first").bind(&*seed).start().await.unwrap()
    });
    joined.unwrap();
    assert!(node.member(first.name()).await.is_some());
}

#[tokio::test]
async fn an_error_names_each_seed_and_the_reason() {
    let taken = start("gone").await;
    let seed = taken.local_addr().to_string();
    taken.shutdown().await;
    let node = builder("node")
        .seeds([&seed, "not a name"])
        .start()
        .await
        .unwrap();
    let Err(JoinError::NoneContacted(failed)) = node.joined(Duration::from_secs(2)).await else {
        panic!("there is no member to join")
    };
    let why = |given: &str| &failed.iter().find(|(seed, _)| seed == given).unwrap().1;
    assert!(why(&seed).contains("connection refused"), "{failed:?}");
    assert!(
        why("not a name").contains("several addresses"),
        "{failed:?}"
    );
    // Before the first attempt.
    let node = builder("hasty").seeds([&seed]).start().await.unwrap();
    let Err(JoinError::NoneContacted(failed)) = node.joined(Duration::ZERO).await else {
        panic!("there was no time to join any member")
    };
    assert_eq!(failed.len(), 1, "{failed:?}");
}

#[tokio::test]
async fn a_node_without_seeds_to_join_does_not_wait() {
    let alone = start("alone").await;
    alone.joined(Duration::ZERO).await.unwrap();
    let own = alone.local_addr().to_string();
    alone.set_seeds([&own]).await;
    alone.joined(Duration::MAX).await.unwrap();
    alone.leave().await.unwrap();
    assert_eq!(alone.joined(DEADLINE).await, Err(JoinError::AfterLeave));
    alone.shutdown().await;
    assert_eq!(alone.joined(DEADLINE).await, Err(JoinError::Stopped));
}
