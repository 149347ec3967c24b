//! Measurements of a whole node: the core's and the driver's.

use std::collections::BTreeSet;

use tempfile::tempdir;
use thane::{Coalesce, Measure};
use thane_test_support::{ensure, wait_for_async};

use super::{builder, cluster};

#[tokio::test]
async fn a_running_node_measures_all_that_it_does() {
    let directory = tempdir().unwrap();
    let [other] = cluster(["other"]).await;
    let node = builder("measured")
        .snapshot_path(directory.path().join("snapshot"))
        .start()
        .await
        .unwrap();
    assert!(
        node.take_measurements().await.kept.is_empty(),
        "the first call starts measuring"
    );
    node.join([other.local_addr().to_string()]).await.unwrap();
    node.user_event("deploy", "v1", Coalesce::No).await.unwrap();
    let wanted = [
        Measure::GossipRound,
        Measure::Probe,
        Measure::StateExchange,
        Measure::RemoteState,
        Measure::MessageSent,
        Measure::MessageReceived,
        Measure::CoordinateMoved,
        Measure::SnapshotAppend,
    ];
    let mut found: BTreeSet<Measure> = BTreeSet::new();
    wait_for_async("every kind of measurement", async || {
        for one in &node.take_measurements().await.kept {
            assert!(one.value >= 0.0 && one.value.is_finite(), "{one:?}");
            found.insert(one.measure);
        }
        ensure!(
            wanted.iter().all(|wanted| found.contains(wanted)),
            "only {found:?}"
        );
        Ok(())
    })
    .await;
    node.shutdown().await;
    assert!(node.take_measurements().await.kept.is_empty());
    other.shutdown().await;
}
