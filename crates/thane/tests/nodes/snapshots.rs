//! Nodes that stop and start again with their snapshots.

use std::fs;

use tempfile::{TempDir, tempdir};
use thane::{Builder, Coalesce, Event, Node, Replay, Status};
use thane_test_support::wait_until_async;

use super::{builder, event, own_address, start, wait_for_status};

/// A node with a snapshot, on a port that it can bind again after a restart.
async fn first_life(name: &str, directory: &TempDir) -> (Node, impl Fn() -> Builder) {
    let path = directory.path().join(name);
    let first = builder(name)
        .bind(own_address())
        .snapshot_path(&path)
        .start()
        .await
        .unwrap();
    let name = name.to_owned();
    let addr = first.local_addr().to_string();
    (first, move || {
        builder(&name).bind(addr.clone()).snapshot_path(&path)
    })
}

fn user_event(event: &Event) -> Option<String> {
    match event {
        Event::User(event) => Some(event.name.to_string()),
        _ => None,
    }
}

/// SF-448, SF-465, SF-692, ML-311.
#[tokio::test]
async fn a_killed_node_rejoins_its_cluster_without_duplicate_events() {
    let directory = tempdir().unwrap();
    let a = start("a").await;
    let (b, again) = first_life("b", &directory).await;
    let mut events = b.events();
    b.join([a.local_addr().to_string()]).await.unwrap();
    a.user_event("seen", "", Coalesce::No).await.unwrap();
    assert_eq!(event(&mut events, "the event", user_event).await, "seen");
    let path = directory.path().join("b");
    // The timer flushes it, without any further event.
    wait_until_async("the snapshot is flushed", async || {
        fs::read_to_string(&path).is_ok_and(|text| text.contains("event-clock: 1\n"))
    })
    .await;
    // The file's current contents are what a kill would leave behind.
    let killed = fs::read(&path).unwrap();
    b.shutdown().await;
    fs::write(&path, [killed.as_slice(), b"alive: c 127."].concat()).unwrap();
    wait_for_status(&a, "b", Status::Failed).await;
    a.user_event("missed", "", Coalesce::No).await.unwrap();

    let (b, mut events) = again().start_with_events().await.unwrap();
    wait_for_status(&b, "a", Status::Alive).await;
    wait_for_status(&a, "b", Status::Alive).await;
    assert_eq!(event(&mut events, "an event", user_event).await, "missed");
    assert!(
        b.local_member().await.incarnation >= 2,
        "the incarnation is higher than in the previous run"
    );
    // This holds even if it requests a replay of all old events.
    b.join_with([a.local_addr().to_string()], Replay::Old)
        .await
        .unwrap();
    a.user_event("next", "", Coalesce::No).await.unwrap();
    assert_eq!(event(&mut events, "an event", user_event).await, "next");
}

#[tokio::test]
async fn the_events_that_a_join_skips_are_written_to_the_snapshot() {
    let directory = tempdir().unwrap();
    let a = start("a").await;
    a.user_event("old", "", Coalesce::No).await.unwrap();
    let (b, _) = first_life("b", &directory).await;
    let seeds = [a.local_addr().to_string()];
    b.join_with(seeds, Replay::Ignore).await.unwrap();
    b.shutdown().await;

    let text = fs::read_to_string(directory.path().join("b")).unwrap();
    let is_history = |line: &str| line.starts_with("# declined: 1 ");
    assert!(text.lines().any(is_history), "{text}");
}

#[tokio::test]
async fn a_node_that_left_restarts_alone_unless_configured_to_rejoin() {
    let directory = tempdir().unwrap();
    let a = start("a").await;
    let (b, again) = first_life("b", &directory).await;
    b.join([a.local_addr().to_string()]).await.unwrap();
    wait_for_status(&b, "a", Status::Alive).await;
    b.leave().await.unwrap();
    b.shutdown().await;
    let text = fs::read_to_string(directory.path().join("b")).unwrap();
    assert!(text.contains("\nleave\nclock: "), "{text}");

    let b = again().start().await.unwrap();
    assert_eq!(b.members().await.len(), 1);
    b.join([a.local_addr().to_string()]).await.unwrap();
    wait_for_status(&a, "b", Status::Alive).await;
    b.leave().await.unwrap();
    b.shutdown().await;

    // To rejoin after a leave, the node must also have the option set before it leaves.
    let b = again().rejoin_after_leave(true).start().await.unwrap();
    wait_for_status(&b, "a", Status::Alive).await;
    b.leave().await.unwrap();
    b.shutdown().await;
    let b = again().rejoin_after_leave(true).start().await.unwrap();
    wait_for_status(&b, "a", Status::Alive).await;
    wait_for_status(&a, "b", Status::Alive).await;
}

/// A file written by Serf, with lines from both current and old releases.
#[tokio::test]
async fn a_node_starts_from_a_serf_snapshot() {
    let directory = tempdir().unwrap();
    let a = start("a").await;
    let path = directory.path().join("b");
    let port = a.local_addr().port();
    fs::write(
        &path,
        format!(
            "alive: b 127.0.0.1:7947\nalive: a 127.0.0.1:{port}\nclock: 4\ncoordinate: {{}}\n\
             event-clock: 9\nquery-clock: 3\n"
        ),
    )
    .unwrap();
    let b = builder("b").snapshot_path(&path).start().await.unwrap();
    wait_for_status(&b, "a", Status::Alive).await;
    let stats = b.stats().await;
    assert!(
        stats.member_time >= 5 && stats.event_time == 10 && stats.query_time == 4,
        "{stats:?}"
    );
    b.shutdown().await;
    let text = fs::read_to_string(&path).unwrap();
    assert!(text.ends_with('\n'), "{text}");
    for line in text.lines() {
        let known = [
            "alive: ",
            "not-alive: ",
            "clock: ",
            "event-clock: ",
            "query-clock: ",
            "coordinate: ",
            "#",
        ];
        assert!(
            known.iter().any(|known| line.starts_with(known)),
            "Serf would warn of {line:?}"
        );
    }
}

#[tokio::test]
async fn an_unreadable_snapshot_prevents_startup() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("no").join("snapshot");
    let text = builder("a")
        .snapshot_path(&path)
        .start()
        .await
        .unwrap_err()
        .to_string();
    assert!(
        text.starts_with("Failed to setup snapshot: failed to open snapshot: open "),
        "{text}"
    );
    assert!(text.ends_with("no such file or directory"), "{text}");
}

/// SF-333: the node also searches for a member that had failed before it stopped, and tolerates a
/// truncated last line.
#[tokio::test]
async fn sf_333_a_snapshot_leads_back_to_a_member_that_had_failed() {
    let directory = tempdir().unwrap();
    let a = builder("a").bind(own_address()).start().await.unwrap();
    let at = a.local_addr().to_string();
    let (b, again) = first_life("b", &directory).await;
    b.join([&at]).await.unwrap();
    wait_for_status(&b, "a", Status::Alive).await;
    a.shutdown().await;
    wait_for_status(&b, "a", Status::Failed).await;
    b.shutdown().await;
    let path = directory.path().join("b");
    let text = fs::read_to_string(&path).unwrap();
    assert!(
        text.contains(&format!("\nnot-alive: a\n# failed: a {at}\n")),
        "{text}"
    );
    fs::write(
        &path,
        [text.as_bytes(), b"garbage\n\0\0\nalive: a 10."].concat(),
    )
    .unwrap();

    let b = again().start().await.unwrap();
    let a = builder("a").bind(at).start().await.unwrap();
    wait_for_status(&b, "a", Status::Alive).await;
    wait_for_status(&a, "b", Status::Alive).await;
}

#[tokio::test]
async fn a_restarted_node_still_skips_an_event_that_a_newer_one_has_replaced() {
    let directory = tempdir().unwrap();
    let a = start("a").await;
    a.user_event("deploy", "v1", Coalesce::Yes).await.unwrap();
    a.user_event("last", "", Coalesce::No).await.unwrap();
    let (b, again) = first_life("b", &directory).await;
    b.user_event("first", "", Coalesce::No).await.unwrap();
    b.user_event("deploy", "v2", Coalesce::Yes).await.unwrap();
    b.shutdown().await;

    let (b, mut events) = again().start_with_events().await.unwrap();
    let seed = [a.local_addr().to_string()];
    b.join_with(seed, Replay::Old).await.unwrap();
    assert_eq!(event(&mut events, "an event", user_event).await, "last");
}
