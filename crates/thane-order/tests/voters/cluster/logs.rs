//! Members of different Raft logs: recoveries, rebuilds, copies and bridges.

mod histories;
mod refusals;
mod reverted;
mod writes;

use std::fs;

use super::*;
use thane::topics::cluster_log::LogId;

const VOTERS: [&str; 3] = ["a", "b", "c"];

/// A member with a store.
struct Host {
    node: Node,
}

impl Host {
    async fn start(net: &Network, name: &str, voters: &[&str], seeds: &[&str]) -> Self {
        let builder = Node::builder()
            .name(name)
            .test_network(net)
            .kv(true)
            .seeds(seeds.to_vec());
        let node = builder
            .consensus(Raft::voters(voters.to_vec()).data_dir(net.data_dir(name)))
            .start()
            .await
            .unwrap();
        Self { node }
    }

    async fn stop(self) {
        self.node.shutdown().await;
    }

    /// Writes a consistent key, and a key of the store.
    async fn mark(&self, owner: &'static str) {
        until("a write", async || {
            let Ok(keys) = self.node.consistent_kv().await else {
                return false;
            };
            keys.put("owner", owner).await.is_ok()
        })
        .await;
        self.node.kv().put(owner, "").await.unwrap();
        allow_for_log_ids().await;
    }

    async fn reads(&self, owner: &str) {
        until(
            &format!("{} to read {owner}", self.node.name()),
            async || {
                let keys = self.node.consistent_kv().await;
                self.has(owner)
                    && keys.is_ok_and(|keys| {
                        keys.get_stale("owner").is_some_and(|it| it.value == owner)
                    })
            },
        )
        .await;
    }

    /// Returns the value of a linearizable read, or `None` if the voters do not serve one.
    async fn try_read(&self) -> Option<Option<String>> {
        let keys = self.node.consistent_kv().await.ok()?;
        keys.catch_up().await.ok()?;
        let value = keys.get_stale("owner").map(|it| it.value.to_vec());
        Some(value.map(|it| String::from_utf8(it).unwrap()))
    }

    async fn problem(&self) -> String {
        let status = self.node.voter_status(self.node.name(), 0, PATIENCE).await;
        status.and_then(|it| it.problem).unwrap_or_default()
    }

    async fn change(&self, change: Change) {
        let question = Question::Change(change);
        until("a change of the voters", async || {
            self.node.ask_authority(0, &question).await == Ok(Answer::Done)
        })
        .await;
    }

    fn has(&self, key: &str) -> bool {
        self.node.kv().get(key).is_some()
    }

    async fn log(&self) -> LogId {
        self.node.cluster_log().await.unwrap().id
    }
}

async fn start<const N: usize>(net: &Network, names: [&str; N]) -> [Host; N] {
    let mut hosts = Vec::new();
    for name in names {
        hosts.push(Host::start(net, name, &VOTERS, &VOTERS).await);
    }
    hosts.try_into().ok().unwrap()
}

fn copy_directory(net: &Network, from: &str, to: &str) {
    for file in fs::read_dir(net.data_dir(from))
        .unwrap()
        .flatten()
        .filter(|it| it.path().is_file())
    {
        fs::copy(file.path(), net.data_dir(to).join(file.file_name())).unwrap();
    }
}

/// Starts a cluster, and replaces its voters with empty ones that cannot reach the survivor yet.
async fn lose_all_voters(net: &Network) -> ([Host; 3], Host) {
    let [voters @ .., m] = start(net, ["a", "b", "c", "m"]).await;
    m.mark("old").await;
    net.partition(VOTERS, ["m"]);
    for (voter, name) in voters.into_iter().zip(VOTERS) {
        voter.stop().await;
        fs::remove_dir_all(net.data_dir(name)).unwrap();
    }
    (start(net, VOTERS).await, m)
}

#[tokio::test(start_paused = true)]
async fn old_voters_set_their_log_aside_after_a_recovery_under_another_name() {
    let net = Network::new(1);
    let [voters @ .., m] = start(&net, ["a", "b", "c", "m"]).await;
    m.mark("old").await;
    for voter in voters {
        voter.stop().await;
    }
    fs::rename(net.data_dir("a"), net.data_dir("z")).unwrap();
    recover(&net.data_dir("z"), "z", false).unwrap();
    allow_for_log_ids().await;
    let z = Host::start(&net, "z", &["z"], &["m"]).await;
    z.mark("new").await;

    let [b, c] = start(&net, ["b", "c"]).await;
    _ = b.node.join(["m"]).await;
    for host in [&b, &c, &m] {
        host.reads("new").await;
    }
    until("both logs are set aside", async || {
        has_set_log_aside(&net, "b") && has_set_log_aside(&net, "c")
    })
    .await;
    let add = Question::Change(Change::Add("b".into()));
    assert_eq!(z.node.ask_authority(0, &add).await, Ok(Answer::Done));

    c.stop().await;
    assert!(seems_replaced(&net.data_dir("c")));
    recover(&net.data_dir("c"), "c", false).unwrap();
    let [c] = start(&net, ["c"]).await;
    c.reads("old").await;
}

#[tokio::test(start_paused = true)]
async fn a_recovered_copy_stays_out_even_if_its_original_stops_later() {
    let net = Network::new(1);
    let [a, _b, c] = start(&net, VOTERS).await;
    c.mark("production").await;
    c.stop().await;
    copy_directory(&net, "c", "drill");
    let [c] = start(&net, ["c"]).await;
    allow_for_log_ids().await;
    for _ in 0..2 {
        recover(&net.data_dir("drill"), "drill", false).unwrap();
    }
    let drill = Host::start(&net, "drill", &["drill"], &VOTERS).await;
    drill.mark("drill").await;

    c.stop().await;
    allow_for_log_ids().await;
    drill.node.join(["a"]).await.unwrap_err();
    assert!(!a.has("drill") && !has_set_log_aside(&net, "a"));
}

#[tokio::test(start_paused = true)]
async fn a_survivor_keeps_its_keys_until_the_new_voters_adopt_it() {
    let net = Network::new(1);
    let ([a, _b, _c], m) = lose_all_voters(&net).await;
    a.mark("new").await;
    net.heal();
    allow_for_side_effects().await;
    m.reads("old").await;
    let command = format!("thane voters adopt {}", m.log().await);
    assert!(a.node.log_refusals().await[0].reason.contains(&command));
    assert!(!a.has("old") && !m.has("new"));

    let (displaced, mut kept) = tokio::sync::mpsc::channel(1);
    let node = m.node.clone();
    tokio::spawn(async move { node.keep_displaced_keys(|keys| displaced.send(keys)).await });
    a.node.adopt_logs(&[m.log().await]).await.unwrap();
    m.reads("new").await;
    assert_eq!(
        kept.recv().await.unwrap().get("owner").unwrap().value,
        "old"
    );
    until("the store returns", async || a.has("old")).await;
}

#[tokio::test(start_paused = true)]
async fn an_unused_log_yields_to_a_survivor() {
    let net = Network::new(1);
    let (voters, m) = lose_all_voters(&net).await;
    allow_for_log_ids().await;
    let old = m.log().await;
    assert_ne!(voters[0].log().await, old);
    net.heal();
    for voter in &voters {
        until("the voter waits for a recovery", async || {
            voter.has("old") && voter.node.held_authority().is_some()
        })
        .await;
        assert_eq!(voter.log().await, old);
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(debug_assertions, ignore = "long")]
async fn a_member_without_layers_does_not_connect_the_data_of_two_clusters() {
    for seed in 0..4 {
        let net = Network::new(seed);
        let [a, _b, _c] = start(&net, VOTERS).await;
        let x = Host::start(&net, "x", &["x"], &[]).await;
        tokio::join!(a.mark("one"), x.mark("other"));
        let bridge = Node::builder()
            .name("bridge")
            .test_network(&net)
            .start()
            .await
            .unwrap();
        bridge.join(["a", "x"]).await.unwrap();

        allow_for_side_effects().await;
        tokio::join!(a.mark("one"), x.mark("other"));
        tokio::join!(a.reads("one"), x.reads("other"));
        assert!(!a.has("other") && !x.has("one"), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn two_lists_of_voters_work_once_they_are_corrected() {
    for seeds in [&["a"][..], &[]] {
        let net = Network::new(1);
        let y = Host::start(&net, "y", &["x", "y"], seeds).await;
        let [a, _b] = start(&net, ["a", "b"]).await;
        allow_for_log_ids().await;
        let x = Host::start(&net, "x", &["x", "y"], &["y"]).await;
        let _c = start(&net, ["c"]).await;
        allow_for_log_ids().await;

        tokio::join!(x.stop(), y.stop());
        let [x, _y] = start(&net, ["x", "y"]).await;
        allow_for_log_ids().await;
        a.mark("first").await;
        x.reads("first").await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_recovery_of_a_stale_voter_replaces_only_its_own_earlier_recovery() {
    let net = Network::new(1);
    let [a, b, c, m] = start(&net, ["a", "b", "c", "m"]).await;
    a.mark("old").await;
    tokio::join!(a.stop(), b.stop(), c.stop());
    copy_directory(&net, "a", "image");
    recover(&net.data_dir("a"), "a", false).unwrap();
    let [a] = start(&net, ["a"]).await;
    a.mark("new").await;
    m.reads("new").await;

    recover(&net.data_dir("c"), "c", false).unwrap();
    let [c] = start(&net, ["c"]).await;
    c.mark("stale").await;
    allow_for_side_effects().await;
    assert!(!a.has("stale") && !m.has("stale") && !c.has("new"));

    a.stop().await;
    copy_directory(&net, "image", "a");
    recover(&net.data_dir("a"), "a", false).unwrap();
    let _a = start(&net, ["a"]).await;
    m.reads("old").await;
    assert!(!m.has("stale"));
}

#[tokio::test(start_paused = true)]
async fn an_adopted_sole_voter_joins_once_its_settings_name_the_other_voters() {
    let net = Network::new(1);
    let [a, _b, _c] = start(&net, VOTERS).await;
    let y = Host::start(&net, "y", &["y"], &[]).await;
    tokio::join!(a.mark("production"), y.mark("alone"));
    a.node.adopt_logs(&[y.log().await]).await.unwrap();
    y.node.join(["a"]).await.unwrap_err();

    y.stop().await;
    let [y] = start(&net, ["y"]).await;
    y.reads("production").await;
    until("the store arrives", async || a.has("alone")).await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_with_all_its_voters_follows_no_recovery() {
    let net = Network::new(1);
    let [a, _b, c] = start(&net, VOTERS).await;
    c.mark("production").await;
    c.stop().await;
    copy_directory(&net, "c", "drill");
    let _c = start(&net, ["c"]).await;
    for _ in 0..2 {
        allow_for_log_ids().await;
        recover(&net.data_dir("drill"), "drill", false).unwrap();
        let drill = Host::start(&net, "drill", &["drill"], &VOTERS).await;
        drill.mark("drill").await;
        drill.node.join(["a"]).await.unwrap_err();
        drill.stop().await;
    }
    assert!(!a.has("drill") && !has_set_log_aside(&net, "a"));
}
