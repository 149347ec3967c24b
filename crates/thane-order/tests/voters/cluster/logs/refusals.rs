//! Recoveries that a cluster must refuse permanently, and similar ones that it must follow.

use super::*;

async fn start_again(net: &Network, name: &str) -> Host {
    Host::start(net, name, &VOTERS, &VOTERS).await
}

/// Has each side call the other, which both must refuse.
async fn meet(host: &Host, stale: &Host) {
    let log = host.log().await;
    stale.node.join([host.node.name()]).await.unwrap_err();
    host.node.join([stale.node.name()]).await.unwrap_err();
    assert_eq!(host.log().await, log, "{}", host.node.name());
}

async fn is_marked(host: &Host) {
    until("the refused log to mark itself", async || {
        host.node.cluster_log().await.unwrap().is_copy
    })
    .await;
}

/// Replaces voter c with d while c is cut off, and recovers c. It is still cut off afterward.
async fn recover_replaced_voter(net: &Network) -> ([Host; 3], Host) {
    let [a, b, c, d] = start(net, ["a", "b", "c", "d"]).await;
    a.mark("old").await;
    net.partition(["a", "b", "d"], ["c"]);
    a.change(Change::Add("d".into())).await;
    a.change(Change::Remove("c".into())).await;
    a.mark("production").await;

    c.stop().await;
    recover(&net.data_dir("c"), "c", false).unwrap();
    let c = start_again(net, "c").await;
    c.mark("stale").await;
    ([a, b, d], c)
}

/// Recovers a copy of c twice, so that its log no longer names c, and lets it meet the cluster.
async fn refuse_renamed_copy(net: &Network, c: Host) -> (Host, Host) {
    c.stop().await;
    copy_directory(net, "c", "drill");
    let c = start_again(net, "c").await;
    recover(&net.data_dir("drill"), "drill", false).unwrap();
    let drill = Host::start(net, "drill", &["drill"], &[]).await;
    drill.mark("drill").await;
    drill.stop().await;

    recover(&net.data_dir("drill"), "drill", false).unwrap();
    let drill = Host::start(net, "drill", &["drill"], &VOTERS).await;
    is_marked(&drill).await;
    allow_for_log_ids().await;
    (c, drill)
}

#[tokio::test(start_paused = true)]
async fn a_refused_recovery_stays_refused_while_the_voters_reboot() {
    let net = Network::new(1);
    let (voters, c) = recover_replaced_voter(&net).await;
    net.heal();
    meet(&voters[0], &c).await;
    is_marked(&c).await;

    let mut voters = Vec::from(voters);
    for name in ["a", "b", "d"] {
        voters.remove(0).stop().await;
        allow_for_log_ids().await;
        for voter in &voters {
            meet(voter, &c).await;
        }
        voters.push(start_again(&net, name).await);
    }
    for voter in &voters {
        voter.reads("production").await;
        assert!(!voter.has("stale") && !has_set_log_aside(&net, voter.node.name()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_without_a_log_joins_a_refused_one_only_if_it_is_configured_with_its_voters() {
    let net = Network::new(1);
    let (voters, c) = recover_replaced_voter(&net).await;
    net.heal();
    meet(&voters[0], &c).await;
    is_marked(&c).await;

    // The refused voter is its only seed, and also calls it.
    let new = Host::start(&net, "new", &VOTERS, &["c"]).await;
    let error = new.node.join(["c"]).await.unwrap_err().to_string();
    assert!(error.contains("recovered from a removed voter"), "{error}");
    _ = c.node.join(["new"]).await;
    allow_for_log_ids().await;
    assert_eq!(new.node.cluster_log().await, None);
    new.node.join(["a"]).await.unwrap();
    new.reads("production").await;
    assert!(!new.has("stale"));

    let intended = Host::start(&net, "intended", &["c"], &["c"]).await;
    intended.reads("stale").await;
}

#[tokio::test(start_paused = true)]
async fn a_lone_voter_follows_a_removed_voter_only_once_it_is_adopted() {
    let net = Network::new(1);
    let ([a, b, d], c) = recover_replaced_voter(&net).await;
    tokio::join!(a.stop(), b.stop(), d.stop());
    net.heal();
    let a = start_again(&net, "a").await;
    meet(&a, &c).await;

    let log = a.log().await;
    let reason = &a.node.log_refusals().await[0].reason;
    assert!(
        reason.contains("c was no longer one of its voters"),
        "{reason}"
    );
    assert!(
        reason.contains(&format!("'thane voters adopt {log}' on c")),
        "{reason}"
    );
    c.node.adopt_logs(&[log]).await.unwrap();
    a.reads("stale").await;
}

#[tokio::test(start_paused = true)]
async fn an_operator_ends_a_stored_refusal_in_either_direction() {
    for remaining in ["stale", "production"] {
        let net = Network::new(1);
        let (voters, mut c) = recover_replaced_voter(&net).await;
        net.heal();
        meet(&voters[0], &c).await;
        is_marked(&c).await;

        if remaining == "stale" {
            voters[0].node.surrender_log(c.log().await).await.unwrap();
        } else {
            voters[0].node.adopt_logs(&[c.log().await]).await.unwrap();
            c.stop().await;
            c = Host::start(&net, "c", &["a", "b", "d"], &VOTERS).await;
        }
        allow_for_log_ids().await;
        c.node.join(["a"]).await.unwrap();
        for host in voters.iter().chain([&c]) {
            host.reads(remaining).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_survives_an_outage_and_another_recovery_of_the_refused_log() {
    let net = Network::new(1);
    let [a, b, c] = start(&net, VOTERS).await;
    a.mark("production").await;
    let (c, drill) = refuse_renamed_copy(&net, c).await;

    tokio::join!(a.stop(), b.stop(), c.stop(), drill.stop());
    recover(&net.data_dir("drill"), "drill", false).unwrap();
    let drill = Host::start(&net, "drill", &["drill"], &[]).await;
    assert!(!drill.node.cluster_log().await.unwrap().is_copy);
    let b = start_again(&net, "b").await;
    meet(&b, &drill).await;

    let _a = start_again(&net, "a").await;
    b.reads("production").await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_missed_a_refusal_does_not_follow_the_refused_log() {
    let net = Network::new(1);
    let [a, _b, c, m] = start(&net, ["a", "b", "c", "m"]).await;
    a.mark("production").await;
    m.stop().await;
    let (_c, drill) = refuse_renamed_copy(&net, c).await;

    net.partition(VOTERS, ["m"]);
    let m = start_again(&net, "m").await;
    meet(&m, &drill).await;
    net.heal();
    m.reads("production").await;
    assert!(!m.has("drill"));
}

#[tokio::test(start_paused = true)]
async fn a_refusal_that_rests_on_an_outdated_member_list_is_not_stored() {
    let net = Network::new(1);
    let [a, b, c] = start(&net, VOTERS).await;
    a.mark("old").await;
    // The others do not notice that a stops, and still list it when they meet its successor.
    net.partition(["a"], ["b", "c"]);
    a.stop().await;
    fs::rename(net.data_dir("a"), net.data_dir("z")).unwrap();
    recover(&net.data_dir("z"), "z", false).unwrap();
    let z = Host::start(&net, "z", &["z"], &["b", "c"]).await;
    meet(&b, &z).await;

    z.mark("new").await;
    b.reads("new").await;
    c.reads("new").await;
}

#[tokio::test(start_paused = true)]
async fn a_member_follows_a_voter_that_was_added_while_it_was_away() {
    // The member never knew d as a voter, and has seen c removed.
    for added in ["d", "c"] {
        let net = Network::new(1);
        let [a, b, c, d, absent] = start(&net, ["a", "b", "c", "d", "m"]).await;
        a.change(Change::Remove("c".into())).await;
        a.mark("old").await;
        absent.stop().await;
        a.change(Change::Add(added.into())).await;
        allow_for_log_ids().await;

        tokio::join!(a.stop(), b.stop(), c.stop(), d.stop());
        recover(&net.data_dir(added), added, false).unwrap();
        let recovered = start_again(&net, added).await;
        recovered.mark("new").await;
        let absent = Host::start(&net, "m", &VOTERS, &[added]).await;
        absent.reads("new").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_knows_of_its_removal_is_refused_by_a_member_that_does_not() {
    let net = Network::new(1);
    let [a, b, c, m] = start(&net, ["a", "b", "c", "m"]).await;
    a.mark("old").await;
    m.stop().await;
    a.change(Change::Remove("c".into())).await;
    a.mark("production").await;

    tokio::join!(a.stop(), b.stop(), c.stop());
    recover(&net.data_dir("c"), "c", false).unwrap();
    let [c, m] = start(&net, ["c", "m"]).await;
    meet(&m, &c).await;
}

#[tokio::test(start_paused = true)]
async fn a_recovered_voter_rejoins_from_an_older_image_without_its_raft_log() {
    for voters in [&VOTERS[..], &["a"]] {
        let net = Network::new(1);
        let start = async |name| Host::start(&net, name, voters, &VOTERS).await;
        let (a, b, c) = tokio::join!(start("a"), start("b"), start("c"));
        a.mark("old").await;
        tokio::join!(a.stop(), b.stop(), c.stop());
        copy_directory(&net, "a", "image");

        recover(&net.data_dir("a"), "a", false).unwrap();
        let (a, b, _c) = tokio::join!(start("a"), start("b"), start("c"));
        a.mark("new").await;
        a.change(Change::Add("b".into())).await;
        a.change(Change::Add("c".into())).await;

        a.stop().await;
        fs::remove_dir_all(net.data_dir("a")).unwrap();
        copy_directory(&net, "image", "a");
        fs::remove_file(net.data_dir("a").join("order.redb")).unwrap();
        let a = start("a").await;
        a.reads("new").await;
        assert!(!b.node.cluster_log().await.unwrap().is_copy);
    }
}
