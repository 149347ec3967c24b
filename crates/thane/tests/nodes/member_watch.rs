//! The live members as a value.

use std::time::Duration;

use thane::testing::Network;
use thane::{ErrorCode, ErrorKind, Member, MemberWatch, Node, Tags};

use crate::{builder, cluster_on, in_time};

fn names(members: &[Member]) -> Vec<&str> {
    members.iter().map(|member| &*member.name).collect()
}

async fn wait_for_names(watch: &mut MemberWatch, wanted: &[&str]) {
    let listed = watch.wait_for(|members| names(members) == wanted);
    in_time(&format!("the members are {wanted:?}"), listed)
        .await
        .unwrap();
}

async fn set_role(node: &Node, role: &str) {
    node.set_tags(Tags::from([("role".into(), role.into())]))
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_list_follows_tags_leaves_and_failures() {
    let [a, b, c] = cluster_on(&Network::new(1), ["a", "b", "c"]).await;
    let mut all = a.watch_members(&[]);
    let mut databases = a.watch_members(&[("role", "db")]);
    assert_eq!(names(&all.changed().await.unwrap()), ["a", "b", "c"]);
    assert!(databases.changed().await.unwrap().is_empty());

    set_role(&b, "db").await;
    set_role(&c, "db").await;
    wait_for_names(&mut databases, &["b", "c"]).await;
    set_role(&b, "web").await;
    wait_for_names(&mut databases, &["c"]).await;
    b.leave().await.unwrap();
    c.shutdown().await;
    wait_for_names(&mut databases, &[]).await;
    wait_for_names(&mut all, &["a"]).await;

    a.shutdown().await;
    let stopped = in_time("the watch ends", all.wait_for(|_| false))
        .await
        .unwrap_err();
    assert_eq!(stopped.code(), Some(ErrorCode::Stopped));
    assert_eq!(all.current(), Err(stopped));
}

#[tokio::test(start_paused = true)]
async fn the_list_is_unknown_until_a_seed_responds() {
    let net = Network::new(1);
    let web = builder("web")
        .test_network(&net)
        .seeds("db")
        .start()
        .await
        .unwrap();
    let mut databases = web.watch_members(&[("role", "db")]);
    web.joined(Duration::from_secs(1)).await.unwrap_err();
    assert_eq!(
        databases.current().unwrap_err().kind(),
        ErrorKind::Unavailable
    );

    let _db = builder("db")
        .test_network(&net)
        .tag("role", "db")
        .start()
        .await
        .unwrap();
    assert_eq!(
        names(
            &in_time("the first list", databases.changed())
                .await
                .unwrap()
        ),
        ["db"]
    );
}

#[tokio::test(start_paused = true)]
async fn watches_do_not_keep_the_node_running() {
    for seeds in [vec![], vec!["absent"]] {
        let node = builder("a")
            .test_network(&Network::new(1))
            .seeds(seeds)
            .start()
            .await
            .unwrap();
        let watches = [node.watch_members(&[]), node.watch_members(&[])];
        _ = node.joined(Duration::from_secs(1)).await;
        drop(node);
        for mut watch in watches {
            in_time("the watch ends", watch.wait_for(|_| false))
                .await
                .unwrap_err();
        }
    }
}
