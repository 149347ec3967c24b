//! Random histories of recoveries, rebuilds, drills and absences, without packets.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::meeting::{Meeting, Side};
use super::rules::Verdict;
use super::*;
use crate::util::rng::Rng;

const NAMES: [&str; 6] = ["a", "b", "c", "m", "n", "o"];
const VOTERS: usize = 3;
const PRODUCTION: usize = 0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    None,
    NewerRestoreWins,
    FollowsStrangers,
}

#[derive(Debug, Clone)]
struct Host {
    name: &'static str,
    log: ClusterLog,
    /// The log for which this host votes.
    votes_for: Option<LogId>,
    is_up: bool,
    side: bool,
    /// The realms whose data this host has.
    data: BTreeSet<usize>,
}

struct History {
    rng: Rng,
    bug: Bug,
    hosts: Vec<Host>,
    /// Every log that production has had, and so may have a backup of.
    logs: Vec<ClusterLog>,
    births: u64,
}

impl History {
    fn restored_log(&mut self) -> ClusterLog {
        self.births += 1;
        let mut log = ClusterLog {
            id: LogId::of_raft(self.births),
            is_used: true,
            ..ClusterLog::default()
        };
        if let Some(saved) = self.logs.get(self.rng.below(self.logs.len().max(1))) {
            log.add_replaced(&[&saved.replaces[..], &[saved.id]].concat());
        }
        log
    }

    fn host(at: usize, realm: usize, log: &ClusterLog) -> Host {
        Host {
            name: NAMES[at],
            log: log.clone(),
            votes_for: (at < VOTERS).then_some(log.id),
            is_up: true,
            side: false,
            data: [realm].into(),
        }
    }

    fn side(&self, host: &Host) -> Side {
        let live = self
            .hosts
            .iter()
            .filter(|it| it.is_up && it.side == host.side && it.log.id == host.log.id);
        let voters = match host.log.id.recoveries {
            0 => NAMES[..VOTERS].iter().map(ToString::to_string).collect(),
            _ => vec![host.log.recovered_voter.clone()],
        };
        Side {
            name: host.name.into(),
            log: host.log.clone(),
            voters,
            running: live.map(|it| it.name.into()).collect(),
            ..Side::default()
        }
    }

    fn follows(&self, host: &Host, peer: &Host, is_invited: bool) -> bool {
        let meeting = Meeting {
            own: self.side(host),
            peer: self.side(peer),
            is_sought: is_invited || self.bug == Bug::FollowsStrangers,
            ..Meeting::default()
        };
        let is_newer =
            self.bug == Bug::NewerRestoreWins && peer.log.id > host.log.id && meeting.is_stranded();
        is_newer || matches!(meeting.verdict(), Verdict::Follow(_))
    }

    /// Every realm has production's voters as its seeds.
    fn dial(&mut self, from: usize, to: usize) {
        let [mut one, mut other] = [from, to].map(|at| self.hosts[at].clone());
        if !one.is_up || !other.is_up || one.side != other.side {
            return;
        }
        if one.log.id == other.log.id {
            other.log.merge(&one.log);
        } else if self.follows(&other, &one, false) {
            other.log = one.log;
        } else if !self.follows(&one, &other, to < VOTERS) {
            return;
        }
        one.log = other.log.clone();
        one.data.extend(&other.data);
        other.data.extend(&one.data);
        self.hosts[from] = one;
        self.hosts[to] = other;
    }

    fn step(&mut self) {
        let at = self.rng.below(self.hosts.len());
        let voter = at % VOTERS;
        let current = self.logs[self.logs.len() - 1].clone();
        match self.rng.below(10) {
            0 if self.hosts[voter].votes_for == Some(current.id) => {
                let log = current.clone().recovered(
                    NAMES[voter].into(),
                    current.id.recoveries + 1,
                    self.rng.u32(),
                );
                self.hosts[voter] = Self::host(voter, PRODUCTION, &log);
                self.logs.push(log);
            }
            1 => {
                let log = self.restored_log();
                for at in (0..NAMES.len()).filter(|at| *at < VOTERS || self.rng.unit() < 0.5) {
                    self.hosts[at] = Self::host(at, PRODUCTION, &log);
                }
                self.logs.push(log);
            }
            2 => {
                let log = self.restored_log();
                let realm = self.hosts.len();
                self.hosts
                    .extend((0..=VOTERS).map(|at| Self::host(at, realm, &log)));
            }
            3 | 4 => self.hosts[at].side ^= true,
            _ => self.hosts[at].is_up ^= true,
        }
        for _ in 0..20 {
            let [from, to] = [0; 2].map(|_| self.rng.below(self.hosts.len()));
            self.dial(from, to);
        }
    }
}

/// Returns whether production has kept only its own data, and has all its members in the end.
fn stays_whole(seed: u64, bug: Bug) -> bool {
    let mut history = History {
        rng: Rng::new(seed.into()),
        bug,
        hosts: Vec::new(),
        logs: Vec::new(),
        births: 0,
    };
    let log = history.restored_log();
    history
        .hosts
        .extend((0..NAMES.len()).map(|at| History::host(at, PRODUCTION, &log)));
    history.logs.push(log);
    for _ in 0..40 {
        history.step();
        if history.hosts[..NAMES.len()]
            .iter()
            .any(|host| host.data.len() > 1)
        {
            return false;
        }
    }

    history.hosts.truncate(NAMES.len());
    for host in &mut history.hosts {
        host.is_up = true;
        host.side = false;
    }
    let current = history.logs[history.logs.len() - 1].id;
    let seed = history
        .hosts
        .iter()
        .position(|host| host.log.id == current)
        .unwrap();
    for at in 0..NAMES.len() {
        let refused = history.hosts[at].log.id;
        if refused.origin != current.origin {
            history.hosts[seed].log.add_replaced(&[refused]);
        }
        history.dial(at, seed);
    }
    history.hosts.iter().all(|host| host.log.id == current)
}

#[test]
fn production_takes_no_foreign_data_and_adoption_lets_every_member_return() {
    assert_eq!((0..300).find(|seed| !stays_whole(*seed, Bug::None)), None);
}

#[test]
fn the_histories_catch_planted_bugs() {
    for bug in [Bug::NewerRestoreWins, Bug::FollowsStrangers] {
        assert!((0..300).any(|seed| !stays_whole(seed, bug)), "{bug:?}");
    }
}

#[test]
fn the_first_row_opens() {
    let row: LogRow = wire::decode(&Bytes::from_static(
        b"\x93\x07\x01\x2a\x07\xa1a\xc3\xc2\x91\x93\x05\x00\x00\x07",
    ))
    .unwrap();
    assert_eq!("000000000007-1-2a".parse(), Ok(row.log.id));
    assert_eq!(row.log.replaces, [LogId::of_raft(5)]);
    assert!("7-1-2a".parse::<LogId>().is_err());
}
