//! A voter gives up a client's write only on an operator's command.

use super::*;

/// Recovers c after it has missed the write "newer". All hosts are stopped afterward, except m.
async fn recover_stale_voter(net: &Network) -> Host {
    let [a, b, c, m] = start(net, ["a", "b", "c", "m"]).await;
    m.mark("old").await;
    c.stop().await;
    m.mark("newer").await;
    tokio::join!(a.stop(), b.stop());
    recover(&net.data_dir("c"), "c", false).unwrap();
    m
}

/// Recovers c while a and b keep working, and lets the two sides meet.
async fn recover_cut_off_voter(net: &Network) -> [Host; 4] {
    let [a, b, c, m] = start(net, ["a", "b", "c", "m"]).await;
    m.mark("old").await;
    net.partition(["a", "b", "m"], ["c"]);
    m.mark("newer").await;
    c.stop().await;
    recover(&net.data_dir("c"), "c", false).unwrap();
    let [c] = start(net, ["c"]).await;
    c.mark("stale").await;
    net.heal();
    until("the refusal", async || {
        _ = c.node.join(["m", "a"]).await;
        c.node.cluster_log().await.unwrap().is_copy
    })
    .await;
    [a, b, c, m]
}

async fn assert_kept(net: &Network, hosts: &[&Host]) {
    allow_for_side_effects().await;
    for host in hosts {
        host.reads("newer").await;
        assert!(!host.has("stale") && !has_set_log_aside(net, host.node.name()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_working_quorum_keeps_its_newer_writes_while_its_voters_restart() {
    let net = Network::new(1);
    let [a, b, c, m] = recover_cut_off_voter(&net).await;
    assert_kept(&net, &[&a, &b, &m]).await;
    let refusal = c.node.log_refusals().await.pop().unwrap();
    assert!(refusal.has_quorum && refusal.reason.contains("adopt -force"));

    a.stop().await;
    allow_for_log_ids().await;
    b.stop().await;
    let [a] = start(&net, ["a"]).await;
    allow_for_log_ids().await;
    let [b] = start(&net, ["b"]).await;
    assert_kept(&net, &[&a, &b, &m]).await;
    m.mark("later").await;
}

#[tokio::test(start_paused = true)]
async fn an_adoption_that_a_working_quorum_has_declined_does_not_wait_for_its_next_outage() {
    let net = Network::new(1);
    let [a, b, c, m] = recover_cut_off_voter(&net).await;
    let old = a.log().await;
    c.node.adopt_logs(&[old]).await.unwrap();
    assert_kept(&net, &[&a, &b, &m]).await;

    tokio::join!(a.stop(), b.stop());
    let [a] = start(&net, ["a"]).await;
    allow_for_side_effects().await;
    assert_eq!([a.log().await, m.log().await], [old; 2]);

    // This time the quorum is lost.
    c.node.adopt_logs(&[old]).await.unwrap();
    a.reads("stale").await;
    m.reads("stale").await;
}

#[tokio::test(start_paused = true)]
async fn a_working_quorum_gives_up_its_writes_on_its_own_operators_command() {
    let net = Network::new(1);
    let [a, b, c, m] = recover_cut_off_voter(&net).await;
    a.node.surrender_log(a.log().await).await.unwrap_err();
    m.node.surrender_log(c.log().await).await.unwrap();
    for host in [&a, &b, &m] {
        host.reads("stale").await;
    }
    assert!(has_set_log_aside(&net, "a") && has_set_log_aside(&net, "b"));
    c.change(Change::Add("a".into())).await;
}

#[tokio::test(start_paused = true)]
async fn old_voters_with_newer_writes_elect_no_leader_until_either_side_adopts() {
    for remaining in ["recovered", "newer"] {
        let net = Network::new(1);
        let m = recover_stale_voter(&net).await;
        let [c] = start(&net, ["c"]).await;
        c.mark("recovered").await;
        m.reads("recovered").await;

        let [a, b] = start(&net, ["a", "b"]).await;
        allow_for_side_effects().await;
        assert_eq!(a.try_read().await, None);
        assert!(b.problem().await.contains("voters adopt"));
        assert!(!has_set_log_aside(&net, "a") && !has_set_log_aside(&net, "b"));
        let refusals = c.node.log_refusals().await;
        assert!(
            refusals.iter().any(|it| it.newer_writes == 1),
            "{refusals:?}"
        );

        if remaining == "recovered" {
            c.node.adopt_logs(&[a.log().await]).await.unwrap();
        } else {
            let recovered = c.log().await;
            c.stop().await;
            a.node.adopt_logs(&[recovered]).await.unwrap();
        }
        for host in [&a, &b, &m] {
            host.reads(remaining).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn elections_are_not_writes() {
    let net = Network::new(1);
    let [a, b, c] = start(&net, VOTERS).await;
    a.mark("old").await;
    c.stop().await;
    for leader in ["a", "b", "a"] {
        a.change(Change::Lead(leader.into())).await;
        allow_for_log_ids().await;
    }
    net.partition(["a", "b"], ["c"]);
    recover(&net.data_dir("c"), "c", false).unwrap();
    let [c] = start(&net, ["c"]).await;
    c.mark("new").await;
    net.heal();
    a.reads("new").await;
    b.reads("new").await;
}

#[tokio::test(start_paused = true)]
async fn the_old_log_serves_no_client_of_the_recovered_voter() {
    for seed in 0..4 {
        let net = Network::new(seed);
        let [a, b, c] = start(&net, VOTERS).await;
        a.mark("old").await;
        c.stop().await;
        allow_for_log_ids().await;
        recover(&net.data_dir("c"), "c", false).unwrap();

        let [c] = start(&net, ["c"]).await;
        let mut written = Vec::new();
        for number in 0..100 {
            let key = format!("key-{number}");
            if let Ok(keys) = c.node.consistent_kv().await
                && keys.put(&key, "").await.is_ok()
            {
                written.push(key);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        c.mark("new").await;
        tokio::join!(a.reads("new"), b.reads("new"));
        let keys = c.node.consistent_kv().await.unwrap();
        assert!(written.len() > 50, "seed {seed}");
        assert!(
            written.iter().all(|key| keys.get_stale(key).is_some()),
            "seed {seed}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_drill_that_has_restored_a_backup_neither_moves_nor_stops_restarting_voters() {
    let net = Network::new(1);
    let [a, b, c] = start(&net, VOTERS).await;
    a.mark("newer").await;
    let production = a.log().await;
    tokio::join!(a.stop(), b.stop(), c.stop());
    let drill = Host::start(&net, "drill", &["drill"], &[]).await;
    drill.mark("stale").await;
    drill.node.succeed_logs(&[production]).await.unwrap();

    let a = Host::start(&net, "a", &VOTERS, &["drill", "b"]).await;
    allow_for_side_effects().await;
    let b = Host::start(&net, "b", &VOTERS, &["drill", "a"]).await;
    assert_kept(&net, &[&a, &b]).await;
}

#[tokio::test(start_paused = true)]
async fn voters_that_wait_for_a_drills_copy_resume_when_its_original_returns() {
    let net = Network::new(1);
    let [a, b, c] = start(&net, VOTERS).await;
    a.mark("old").await;
    c.stop().await;
    copy_directory(&net, "c", "drill");
    a.mark("newer").await;
    tokio::join!(a.stop(), b.stop());
    recover(&net.data_dir("drill"), "drill", false).unwrap();
    let drill = Host::start(&net, "drill", &["drill"], &[]).await;
    drill.mark("stale").await;

    let seeds = ["drill", "a", "b", "c"];
    let start = async |name| Host::start(&net, name, &VOTERS, &seeds).await;
    let (a, b) = tokio::join!(start("a"), start("b"));
    allow_for_log_ids().await;
    assert_eq!(a.try_read().await, None);
    let c = start("c").await;
    assert_kept(&net, &[&a, &b, &c]).await;
}

#[tokio::test(start_paused = true)]
async fn a_raft_log_is_kept_if_only_its_member_has_moved() {
    let net = Network::new(1);
    recover_stale_voter(&net).await.stop().await;
    let [c] = start(&net, ["c"]).await;
    c.mark("recovered").await;
    for file in fs::read_dir(net.data_dir("a")).unwrap().flatten() {
        if !file.file_name().to_string_lossy().starts_with("order.") {
            fs::remove_file(file.path()).unwrap();
        }
    }

    let [a] = start(&net, ["a"]).await;
    until("a to explain", async || {
        a.problem().await.contains("may lack some of its writes")
    })
    .await;
    assert!(!has_set_log_aside(&net, "a"));
}

#[tokio::test(start_paused = true)]
async fn ordered_topics_reuse_no_number_after_a_recovery() {
    let net = Network::new(1);
    let [a, b, c, m] = start(&net, ["a", "b", "c", "m"]).await;
    let publish = async |host: &Host, topic: &str, text: &'static str| {
        until("a message", async || {
            host.node.topic(topic).publish(text).await.is_ok()
        })
        .await;
    };
    let ordered = [("order", "total")];
    a.mark("old").await;
    m.node.create_topic("known", ordered).await.unwrap();
    publish(&m, "known", "first").await;
    allow_for_log_ids().await;
    c.stop().await;
    m.node.create_topic("unknown", ordered).await.unwrap();
    for topic in ["known", "unknown"] {
        publish(&m, topic, "lost").await;
    }
    allow_for_log_ids().await;
    tokio::join!(a.stop(), b.stop());

    recover(&net.data_dir("c"), "c", false).unwrap();
    let [c] = start(&net, ["c"]).await;
    c.mark("new").await;
    m.reads("new").await;
    for (topic, count) in [("known", 3), ("unknown", 2)] {
        publish(&c, topic, "new").await;
        let read = messages(&m.node, topic, count).await;
        let (number, text) = &read[count - 1];
        assert!(text == "new" && *number > JUMP_UNIT, "{read:?}");
    }

    // A topic that is created afterward has no gap to wait for.
    c.node.create_topic("later", ordered).await.unwrap();
    publish(&c, "later", "new").await;
    allow_for_log_ids().await;
    let first = m
        .node
        .topic("later")
        .subscribe(StartAt::Oldest)
        .next()
        .await;
    assert!(matches!(first, Ok(Delivery::Message { .. })), "{first:?}");
}

#[tokio::test(start_paused = true)]
async fn ordered_topics_continue_above_the_numbers_of_an_adopted_recovery() {
    let net = Network::new(1);
    let [a, b, c] = start(&net, VOTERS).await;
    let ordered = [("order", "total")];
    a.node.create_topic("ledger", ordered).await.unwrap();
    a.mark("old").await;
    a.node.topic("ledger").publish("old").await.unwrap();
    c.stop().await;
    a.mark("newer").await;
    recover(&net.data_dir("c"), "c", false).unwrap();
    let c = Host::start(&net, "c", &["c"], &[]).await;
    c.mark("stale").await;
    let recovered = c.node.topic("ledger").publish("recovered").await.unwrap();
    allow_for_side_effects().await;

    c.node.join(["a"]).await.unwrap_err();
    allow_for_log_ids().await;
    let production = a.log().await;
    c.node.surrender_log(production).await.unwrap_err();
    a.node.adopt_logs(&[c.log().await]).await.unwrap();
    allow_for_log_ids().await;
    c.node.surrender_log(production).await.unwrap();
    c.reads("newer").await;
    allow_for_log_ids().await;
    let next = b.node.topic("ledger").publish("next").await.unwrap().first;
    assert!(next > recovered.first, "{next} after {recovered:?}");
    for host in [&a, &c] {
        let read = messages(&host.node, "ledger", 3).await;
        assert_eq!(read[2], (next, "next".into()));
    }
}
