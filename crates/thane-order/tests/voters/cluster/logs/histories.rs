//! Random histories of real nodes. Drills and copies keep running, with production's seeds.

#![expect(clippy::print_stdout, reason = "a failure shows its history")]

use std::collections::BTreeMap;

use thane_sim::SimRng;

use super::*;

const MEMBERS: [&str; 3] = ["m", "n", OLDER];

struct History {
    net: Network,
    rng: SimRng,
    running: BTreeMap<&'static str, Host>,
    foreign: Vec<Host>,
    /// The logs that each backup names.
    backups: Vec<Vec<LogId>>,
}

impl History {
    async fn start(&mut self, names: &[&'static str]) {
        for name in names {
            if !self.running.contains_key(name) {
                self.running
                    .insert(name, Host::start(&self.net, name, &VOTERS, &VOTERS).await);
            }
        }
        allow_for_log_ids().await;
    }

    async fn stop(&mut self, names: &[&str]) {
        for host in names.iter().filter_map(|name| self.running.remove(*name)) {
            host.stop().await;
        }
    }

    async fn step(&mut self) {
        let log = self.running["a"].node.cluster_log().await.unwrap();
        self.backups.push([&log.replaces[..], &[log.id]].concat());
        let backup = self.backups[self.rng.below(self.backups.len())].clone();
        let voter = VOTERS[self.rng.below(3)];
        let member = MEMBERS[self.rng.below(3)];
        let stranger = format!("stranger-{}", self.foreign.len());
        let kind = self.rng.below(6);
        println!("step {kind} with {voter} and {member}");
        match kind {
            0 => self.recover(voter).await,
            1 => self.rebuild(&backup).await,
            2 => self.drill(&stranger, &backup).await,
            3 => {
                self.stop(&[voter]).await;
                copy_directory(&self.net, voter, &stranger);
                self.start(&[voter]).await;
                recover(&self.net.data_dir(&stranger), &stranger, false).unwrap();
                self.drill(&stranger, &[]).await;
            }
            _ if self.running.contains_key(member) => self.stop(&[member]).await,
            _ => self.start(&[member]).await,
        }
        allow_for_log_ids().await;
    }

    async fn recover(&mut self, voter: &'static str) {
        self.stop(&VOTERS).await;
        recover(&self.net.data_dir(voter), voter, false).unwrap();
        self.start(&VOTERS).await;
        for name in VOTERS.into_iter().filter(|name| *name != voter) {
            let add = Question::Change(Change::Add(name.into()));
            until("a voter to be added", async || {
                self.running[voter].node.ask_authority(0, &add).await == Ok(Answer::Done)
            })
            .await;
        }
    }

    /// Empty voters take the first log that they meet, so all other hosts are kept away.
    async fn rebuild(&mut self, backup: &[LogId]) {
        self.stop(&VOTERS).await;
        self.stop(&[OLDER]).await;
        self.net.partition(
            VOTERS,
            self.foreign
                .iter()
                .map(|host| host.node.name())
                .chain(MEMBERS),
        );
        for name in VOTERS {
            fs::remove_dir_all(self.net.data_dir(name)).unwrap();
        }
        self.start(&VOTERS).await;
        self.running["a"].mark("production").await;
        self.running["a"].node.adopt_logs(backup).await.unwrap();
        self.net.heal();
    }

    async fn drill(&mut self, name: &str, backup: &[LogId]) {
        let host = Host::start(&self.net, name, &[name], &[]).await;
        host.mark("foreign").await;
        host.node.adopt_logs(backup).await.unwrap();
        host.stop().await;
        self.foreign
            .push(Host::start(&self.net, name, &[name], &VOTERS).await);
    }
}

async fn run(seed: u64) {
    println!("seed {seed}");
    let mut history = History {
        net: Network::new(seed),
        rng: SimRng::new(seed, "history", 0),
        running: BTreeMap::new(),
        foreign: Vec::new(),
        backups: Vec::new(),
    };
    history.start(&[VOTERS, MEMBERS].concat()).await;
    history.running["a"].mark("production").await;
    for _ in 0..8 {
        Box::pin(history.step()).await;
    }

    history.start(&MEMBERS).await;
    allow_for_side_effects().await;
    let a = &history.running["a"];
    a.mark("last").await;
    for host in history.running.values() {
        if let Some(log) = host.node.cluster_log().await
            && host.node.log_refusals().await.iter().any(|it| {
                VOTERS.contains(&&*it.name) && it.reason.contains(&format!("adopt {}", log.id))
            })
        {
            a.node.adopt_logs(&[log.id]).await.unwrap();
            host.node.join(["a"]).await.unwrap();
        }
        host.reads("last").await;
        assert!(!host.has("foreign"), "{}", host.node.name());
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(debug_assertions, ignore = "long")]
async fn production_takes_no_foreign_data_and_leaves_no_member_without_a_way_back() {
    for seed in thane_test_support::seeds(3) {
        Box::pin(run(seed)).await;
    }
}
