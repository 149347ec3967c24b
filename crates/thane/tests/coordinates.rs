//! Round-trip times between members, as the library reports them.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::time::Duration;

use thane::Node;
use thane_test_support::wait_for_async;

async fn start(name: &str, coordinates: bool) -> Node {
    let builder = Node::builder().name(name).bind("127.0.0.1:0");
    builder
        .configure(move |config| {
            config.probe_interval = Duration::from_millis(50);
            config.probe_timeout = Duration::from_millis(40);
            config.coordinates = coordinates;
        })
        .start()
        .await
        .unwrap()
}

#[tokio::test(flavor = "current_thread")]
async fn members_that_probe_each_other_know_how_far_apart_they_are() {
    let web = start("web", true).await;
    let db = start("db", true).await;
    assert_eq!(web.coordinate().await, web.cached_coordinate("web").await);
    assert_eq!(
        web.rtt("web", "db").await,
        None,
        "no other member is known yet"
    );
    web.join([db.local_addr().to_string()]).await.unwrap();
    let (a, b) = wait_for_async("both measurements", async || {
        let at_web = web.rtt("web", "db").await.ok_or("web has none")?;
        let at_db = db.rtt("web", "db").await.ok_or("db has none")?;
        Ok((at_web, at_db))
    })
    .await;
    for rtt in [a, b] {
        assert!(
            Duration::ZERO < rtt && rtt < Duration::from_secs(1),
            "{rtt:?} on one machine"
        );
    }
    assert!(web.cached_coordinate("db").await.is_some());
    assert_ne!(
        web.coordinate().await.unwrap().vec,
        [0.0; 8],
        "the coordinate has moved"
    );
    assert_eq!(web.rtt("web", "nobody").await, None);
    assert_eq!(web.stats().await.coordinate_resets, Some(0));
}

#[tokio::test(flavor = "current_thread")]
async fn a_node_without_coordinates_has_none() {
    let alone = start("alone", false).await;
    assert_eq!(alone.coordinate().await, None);
    assert_eq!(alone.cached_coordinate("alone").await, None);
    assert_eq!(alone.stats().await.coordinate_resets, None);
}
