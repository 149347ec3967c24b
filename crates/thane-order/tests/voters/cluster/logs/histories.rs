//! Random histories of real nodes. Drills and copies keep running, with production's seeds, while
//! production changes its voters, reboots them and cuts them off.

#![expect(clippy::print_stdout, reason = "a failure shows its history")]

use std::collections::BTreeMap;

use thane_sim::SimRng;

use super::*;

const MEMBERS: [&str; 3] = ["m", "n", "o"];
/// The member that replaces the first voter to be removed.
const SPARE: &str = "d";

/// What happens to production's voters while the refused logs keep calling them.
#[derive(Debug, Clone, Copy)]
enum Fault {
    Reboot,
    PowerCut,
    Isolation,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Recover,
    Rebuild,
    Drill,
    RecoverCopy,
    ReplaceVoter,
    RecoverReplacedVoter,
    Fault,
    StopOrStartMember,
}

const STEPS: [Step; 9] = [
    Step::Recover,
    Step::Rebuild,
    Step::Drill,
    Step::RecoverCopy,
    Step::ReplaceVoter,
    Step::RecoverReplacedVoter,
    Step::Fault,
    Step::StopOrStartMember,
    Step::StopOrStartMember,
];

struct History {
    net: Network,
    rng: SimRng,
    running: BTreeMap<&'static str, Host>,
    voters: [&'static str; 3],
    spare: &'static str,
    /// The log that an operator has last chosen for production.
    log: LogId,
    foreign: Vec<Host>,
    /// The logs that each backup names.
    backups: Vec<Vec<LogId>>,
}

impl History {
    fn any_voter(&self) -> &Host {
        &self.running[self.voters[0]]
    }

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
        let log = self.any_voter().node.cluster_log().await.unwrap();
        self.backups.push([&log.replaces[..], &[log.id]].concat());
        let backup = self.backups[self.rng.below(self.backups.len())].clone();
        let voter = self.voters[self.rng.below(3)];
        let member = MEMBERS[self.rng.below(3)];
        let stranger = format!("stranger-{}", self.foreign.len());
        let step = STEPS[self.rng.below(STEPS.len())];
        println!("{step:?} with {voter} and {member}");
        match step {
            Step::Recover => self.recover(voter).await,
            Step::Rebuild => self.rebuild(&backup).await,
            Step::Drill => self.drill(&stranger, &backup).await,
            Step::RecoverCopy => {
                self.copy(voter, &stranger).await;
                self.recover_by_mistake(&stranger, voter).await;
            }
            Step::ReplaceVoter => self.replace(voter).await,
            Step::RecoverReplacedVoter => {
                self.copy(voter, &stranger).await;
                self.replace(voter).await;
                // The original must not be the only evidence.
                self.stop(&[voter]).await;
                let victim = self.voters[self.rng.below(3)];
                self.recover_by_mistake(&stranger, victim).await;
                self.start(&[voter]).await;
            }
            Step::Fault => self.fault(voter).await,
            Step::StopOrStartMember if self.running.contains_key(member) => {
                self.stop(&[member]).await;
            }
            Step::StopOrStartMember => self.start(&[member]).await,
        }
        allow_for_log_ids().await;
        self.check_voters().await;
    }

    async fn check_voters(&self) {
        for (name, host) in &self.running {
            if self.voters.contains(name) {
                assert_eq!(
                    host.log().await,
                    self.log,
                    "{name} has left production's log"
                );
            }
        }
    }

    async fn recover(&mut self, voter: &'static str) {
        let voters = self.voters;
        self.stop(&voters).await;
        recover(&self.net.data_dir(voter), voter, false).unwrap();
        self.start(&voters).await;
        self.log = self.running[voter].log().await;
        for name in voters.into_iter().filter(|name| *name != voter) {
            self.running[voter].change(Change::Add(name.into())).await;
        }
    }

    /// Empty voters take the first log that they meet, so all other hosts are kept away.
    async fn rebuild(&mut self, backup: &[LogId]) {
        self.stop(&VOTERS).await;
        self.stop(&[SPARE]).await;
        self.net.partition(
            VOTERS,
            self.foreign
                .iter()
                .map(|host| host.node.name())
                .chain(MEMBERS),
        );
        for name in VOTERS.into_iter().chain([SPARE]) {
            fs::remove_dir_all(self.net.data_dir(name)).unwrap();
        }
        self.voters = VOTERS;
        self.spare = SPARE;
        self.start(&VOTERS).await;
        self.any_voter().mark("production").await;
        self.any_voter().node.adopt_logs(backup).await.unwrap();
        self.log = self.any_voter().log().await;
        self.start(&[SPARE]).await;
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

    async fn copy(&mut self, voter: &'static str, stranger: &str) {
        self.stop(&[voter]).await;
        copy_directory(&self.net, voter, stranger);
        self.start(&[voter]).await;
    }

    async fn replace(&mut self, voter: &'static str) {
        let added = std::mem::replace(&mut self.spare, voter);
        self.voters = self.voters.map(|it| if it == voter { added } else { it });
        self.any_voter().change(Change::Add(added.into())).await;
        self.any_voter().change(Change::Remove(voter.into())).await;
    }

    /// Lets production refuse a recovery while all its voters work, and then disturbs them.
    async fn recover_by_mistake(&mut self, stranger: &str, victim: &'static str) {
        recover(&self.net.data_dir(stranger), stranger, false).unwrap();
        self.drill(stranger, &[]).await;
        self.call_voters().await;
        self.fault(victim).await;
    }

    async fn fault(&mut self, victim: &'static str) {
        let fault = [Fault::Reboot, Fault::PowerCut, Fault::Isolation][self.rng.below(3)];
        println!("{fault:?} of {victim}");
        let voters = self.voters;
        match fault {
            Fault::Reboot => self.stop(&[victim]).await,
            Fault::PowerCut => {
                self.stop(&voters).await;
                self.start(&[victim]).await;
            }
            Fault::Isolation => {
                let others = self.running.keys().filter(|name| **name != victim);
                self.net.partition([victim], others);
            }
        }
        allow_for_log_ids().await;
        self.call_voters().await;

        self.net.heal();
        self.start(&voters).await;
        for name in voters {
            self.running[name].reads("production").await;
        }
    }

    /// The seeds would lead to the same calls, but with long pauses.
    async fn call_voters(&self) {
        let voters = self
            .voters
            .iter()
            .filter(|it| self.running.contains_key(*it));
        for voter in voters {
            for stranger in &self.foreign {
                _ = stranger.node.join([*voter]).await;
            }
        }
        allow_for_log_ids().await;
        self.check_voters().await;
    }
}

async fn run(seed: u64) {
    println!("seed {seed}");
    let mut history = History {
        net: Network::new(seed),
        rng: SimRng::new(seed, "history", 0),
        running: BTreeMap::new(),
        voters: VOTERS,
        spare: SPARE,
        log: LogId::UNKNOWN,
        foreign: Vec::new(),
        backups: Vec::new(),
    };
    history
        .start(&[&VOTERS[..], &MEMBERS, &[SPARE]].concat())
        .await;
    history.any_voter().mark("production").await;
    history.log = history.any_voter().log().await;
    for _ in 0..8 {
        Box::pin(history.step()).await;
    }

    history.start(&MEMBERS).await;
    allow_for_side_effects().await;
    let voter = history.any_voter();
    voter.mark("last").await;
    for host in history.running.values() {
        if let Some(log) = host.node.cluster_log().await
            && host.node.log_refusals().await.iter().any(|it| {
                VOTERS.contains(&&*it.name) && it.reason.contains(&format!("adopt {}", log.id))
            })
        {
            voter.node.adopt_logs(&[log.id]).await.unwrap();
            host.node.join([voter.node.name()]).await.unwrap();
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
