//! The live members as a value.

use std::time::Duration;

use thane::{ErrorCode, ErrorKind, Member, MemberWatch, Node, Tags};

use crate::{builder, cluster, in_time, own_address};

fn names(members: &[Member]) -> Vec<&str> {
    members.iter().map(|member| &*member.name).collect()
}

async fn wait_for_names(watch: &mut MemberWatch, wanted: &[&str]) {
    let listed = watch.wait_for(|members| names(members) == wanted);
    in_time(&format!("the members are {wanted:?}"), listed).await.unwrap();
}

async fn set_role(node: &Node, role: &str) {
    node.set_tags(Tags::from([("role".into(), role.into())])).await.unwrap();
}

#[tokio::test]
async fn the_list_follows_tags_leaves_and_failures() {
    let [a, b, c] = cluster(["a", "b", "c"]).await;
    let (mut all, mut databases) = (a.watch_members(&[]), a.watch_members(&[("role", "db")]));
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
    let stopped = in_time("the watch ends", all.wait_for(|_| false)).await.unwrap_err();
    assert_eq!(stopped.code(), Some(ErrorCode::Stopped));
    assert_eq!(all.current(), Err(stopped));
}

#[tokio::test]
async fn the_list_is_unknown_until_a_seed_responds() {
    let placeholder = builder("placeholder").bind(own_address()).start().await.unwrap();
    let seed = placeholder.local_addr();
    placeholder.shutdown().await;
    let web = builder("web").seeds(seed).start().await.unwrap();
    let mut databases = web.watch_members(&[("role", "db")]);
    web.joined(Duration::from_millis(100)).await.unwrap_err();
    assert_eq!(databases.current().unwrap_err().kind(), ErrorKind::Unavailable);

    let _db = builder("db").bind(seed).tag("role", "db").start().await.unwrap();
    assert_eq!(names(&in_time("the first list", databases.changed()).await.unwrap()), ["db"]);
}

#[tokio::test]
async fn watches_do_not_keep_the_node_running() {
    for seeds in [vec![], vec![own_address().replace(":0", ":9")]] {
        let node = builder("a").seeds(seeds).start().await.unwrap();
        let watches = [node.watch_members(&[]), node.watch_members(&[])];
        _ = node.joined(Duration::from_millis(100)).await;
        drop(node);
        for mut watch in watches {
            in_time("the watch ends", watch.wait_for(|_| false)).await.unwrap_err();
        }
    }
}
