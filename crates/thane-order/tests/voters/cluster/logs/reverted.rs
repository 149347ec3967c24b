//! A reverted disk and a voter that lags form a majority that lacks an acknowledged write.

use super::*;

/// Has a and b acknowledge "newer" to m. Then stops them, and reverts b to a copy from before.
async fn revert_one_of_two(net: &Network) -> Host {
    let [a, b, c, m] = start(net, ["a", "b", "c", "m"]).await;
    m.mark("old").await;
    b.stop().await;
    copy_directory(net, "b", "image-b");
    let [b] = start(net, ["b"]).await;
    allow_for_log_ids().await;
    c.stop().await;
    m.mark("newer").await;
    tokio::join!(a.stop(), b.stop());
    copy_directory(net, "image-b", "b");
    m
}

#[tokio::test(start_paused = true)]
async fn the_stale_majority_waits_for_the_voter_that_has_the_write() {
    // A late report finds that the others have held an election.
    for is_late in [false, true] {
        let net = Network::new(1);
        let m = revert_one_of_two(&net).await;
        if is_late {
            net.partition(["m"], VOTERS);
        }
        let [b, c] = start(&net, ["b", "c"]).await;
        allow_for_log_ids().await;
        net.heal();
        allow_for_side_effects().await;
        for host in [&m, &b, &c] {
            assert_eq!(host.try_read().await, None, "{is_late}");
        }
        assert!(b.problem().await.contains("acknowledged write"));

        let [a] = start(&net, ["a"]).await;
        for host in [&a, &b, &c, &m] {
            host.reads("newer").await;
        }
        m.mark("last").await;
        assert!(m.node.voters_with_lost_writes().await.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_only_publishes_reports_its_write_before_another_member_writes() {
    let net = Network::new(1);
    let [a, b, c, m] = start(&net, ["a", "b", "c", "m"]).await;
    let ordered = [("order", "total")];
    m.node.create_topic("ledger", ordered).await.unwrap();
    allow_for_log_ids().await;
    m.node.topic("ledger").publish("old").await.unwrap();
    b.stop().await;
    copy_directory(&net, "b", "image");
    let [b] = start(&net, ["b"]).await;
    allow_for_log_ids().await;
    c.stop().await;
    allow_for_log_ids().await;
    m.node.topic("ledger").publish("newer").await.unwrap();
    tokio::join!(a.stop(), b.stop());
    copy_directory(&net, "image", "b");
    allow_for_side_effects().await;

    let seeds = ["m", "b", "c"];
    let start = async |name| Host::start(&net, name, &VOTERS, &seeds).await;
    let (_b, c) = tokio::join!(start("b"), start("c"));
    c.node.topic("ledger").publish("fork").await.unwrap_err();
    let _a = start("a").await;
    allow_for_side_effects().await;
    let last = c.node.topic("ledger").publish("last").await.unwrap();
    assert_eq!(last.first, 3);
}

#[tokio::test(start_paused = true)]
async fn a_recovery_ends_the_wait() {
    let net = Network::new(1);
    let m = revert_one_of_two(&net).await;
    let [b, c] = start(&net, ["b", "c"]).await;
    allow_for_log_ids().await;
    c.stop().await;
    recover(&net.data_dir("c"), "c", false).unwrap();
    let [_c] = start(&net, ["c"]).await;
    m.reads("old").await;
    b.reads("old").await;
}

#[tokio::test(start_paused = true)]
async fn the_voters_serve_and_report_the_loss_if_none_has_the_write() {
    let net = Network::new(1);
    let m = revert_one_of_two(&net).await;
    fs::remove_file(net.data_dir("a").join("order.redb")).unwrap();
    let [a, _b, _c] = start(&net, VOTERS).await;
    m.reads("old").await;
    assert!(!m.node.voters_with_lost_writes().await.is_empty());

    // The loss is settled, and does not turn the next failure into an outage.
    m.mark("last").await;
    a.stop().await;
    m.mark("after").await;
}
