//! One run: a cluster stabilizes, some of its members are blocked in lockstep, and all failure
//! events are counted.

use std::time::Duration;

use thane_core::{Config, Detector, Event, Output, Time};

use crate::network::Quality;
use crate::papers::{LOOPBACK, number};
use crate::rng::SimRng;
use crate::world::{HostId, Observer, ProcessId, World};

/// The size of the paper's cluster.
pub(super) const MEMBERS: usize = 128;
/// The quiet period before the first fault.
const QUIESCE: Duration = Duration::from_secs(15);
/// Members start one after another within this time, so that their 30 s timers are staggered.
const STARTED_WITHIN: Duration = Duration::from_secs(30);
/// How long anomalies are repeated, and how long a single anomaly is observed.
const WATCHED: Duration = Duration::from_secs(120);
/// The time to read, decompress and decode one buffered packet after a block, on an otherwise idle
/// core.
const CATCH_UP: Duration = Duration::from_micros(40);
/// Members that share a core while catching up. The paper pins 8 agents to each of 16 cores.
const MEMBERS_A_CORE: usize = 8;

/// The settings of one row.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Rules {
    /// The row's name.
    pub name: &'static str,
    /// The enabled detector features.
    pub detector: Detector,
    /// Lifeguard's alpha.
    pub alpha: u32,
    /// Lifeguard's beta.
    pub beta: u32,
}

/// The faults of one run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fault {
    /// The number of anomalous members.
    pub members: usize,
    /// How long each anomaly lasts.
    pub block: Duration,
    /// Time between anomalies; `None` for a single one.
    pub between: Option<Duration>,
}

/// The outcome of one run.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Outcome {
    /// Failure events about members that are not anomalous.
    pub false_positives: u64,
    /// False positives raised by healthy members.
    pub false_positives_healthy: u64,
    /// For each anomalous member, the seconds from the start of the anomaly to the first failure
    /// event about it.
    pub first: Vec<f64>,
    /// For each anomalous member, the seconds until every healthy member has raised a failure event
    /// about it.
    pub full: Vec<f64>,
    /// For each false positive, how long the observer listed the member as failed.
    pub false_for: Vec<f64>,
    /// False positives that were still uncorrected at the end.
    pub never_back: u64,
    /// For each failed member, the time from the end of the anomaly until no member lists it as
    /// failed.
    pub back: Vec<f64>,
    /// Packets and stream segments sent.
    pub messages: u64,
    /// Bytes sent.
    pub bytes: u64,
    /// The virtual time observed.
    pub watched: Duration,
}

/// Counts failure events.
#[derive(Debug)]
struct Watch {
    anomalous: Vec<bool>,
    /// Set when the anomaly begins.
    began: Option<Time>,
    outcome: Outcome,
    /// For each pair of members, the time since which the first has considered the second failed.
    failed: Vec<Vec<Option<Time>>>,
    first: Vec<Option<Time>>,
    /// For each anomalous member, which healthy members have ever raised a failure event about it.
    has_detected: Vec<Vec<bool>>,
    full: Vec<Option<Time>>,
    /// When the last observer saw each member return.
    back: Vec<Option<Time>>,
}

impl Watch {
    fn new(members: usize) -> Self {
        Self {
            anomalous: vec![false; members],
            began: None,
            outcome: Outcome::default(),
            failed: vec![vec![None; members]; members],
            first: vec![None; members],
            has_detected: vec![vec![false; members]; members],
            full: vec![None; members],
            back: vec![None; members],
        }
    }

    fn failed(&mut self, at: Time, observer: usize, member: usize) {
        self.failed[observer][member] = Some(at);
        if !self.anomalous[member] {
            self.outcome.false_positives += 1;
            self.outcome.false_positives_healthy += u64::from(!self.anomalous[observer]);
            return;
        }
        self.first[member].get_or_insert(at);
        self.has_detected[member][observer] = true;
        let everybody = (0..self.anomalous.len())
            .all(|host| self.anomalous[host] || self.has_detected[member][host]);
        if everybody {
            self.full[member].get_or_insert(at);
        }
    }

    fn joined(&mut self, at: Time, observer: usize, member: usize) {
        let Some(since) = self.failed[observer][member].take() else {
            return;
        };
        if !self.anomalous[member] {
            self.outcome.false_for.push(at.since(since).as_secs_f64());
        } else if self.failed.iter().all(|by| by[member].is_none()) {
            self.back[member] = Some(at);
        }
    }

    fn everybody_back(&self) -> bool {
        self.failed.iter().flatten().all(Option::is_none)
    }

    fn sent(&mut self, message: &[u8]) {
        self.outcome.messages += 1;
        self.outcome.bytes += message.len() as u64;
    }
}

impl Observer for Watch {
    fn output(&mut self, at: Time, process: ProcessId, output: &Output) {
        if self.began.is_none() {
            return;
        }
        let observer = process.host.index();
        match output {
            Output::Send { packet, .. } => self.sent(packet),
            Output::Write { bytes, .. } => self.sent(bytes),
            Output::Event(Event::Failed(change)) => {
                if let Some(member) = number(&change.member.name) {
                    self.failed(at, observer, member);
                }
            }
            Output::Event(Event::Joined(change)) => {
                if let Some(member) = number(&change.member.name) {
                    self.joined(at, observer, member);
                }
            }
            _ => {}
        }
    }
}

/// All 128 members on one machine, with 50 to 200 µs of latency and no loss.
fn loopback() -> Quality {
    Quality {
        latency: LOOPBACK,
        stream_splits: 0.0,
        ..Quality::good()
    }
}

/// Runs one cell of a grid once.
pub(super) fn run(rules: &Rules, fault: &Fault, seed: u64) -> Outcome {
    let mut world = World::observed(seed, loopback(), Watch::new(MEMBERS));
    let hosts = world.add_hosts(MEMBERS, |number, addr| Config {
        detector: rules.detector,
        suspicion_mult: rules.alpha,
        suspicion_max_timeout_mult: rules.beta,
        compression: false,
        ..Config::lan(format!("m-{number}"), addr)
    });
    for host in &hosts {
        world.start(*host);
        world.run_for(STARTED_WITHIN / MEMBERS as u32);
    }
    world.introduce(&hosts);
    world.run_for(QUIESCE);

    let mut chance = SimRng::new(seed, "anomalous", 0);
    let mut anomalous = Vec::new();
    while anomalous.len() < fault.members {
        let host = hosts[chance.below(hosts.len())];
        if !anomalous.contains(&host) {
            anomalous.push(host);
            world.observer_mut().anomalous[host.index()] = true;
        }
    }
    for host in &anomalous {
        let core = |host: &HostId| host.index() / MEMBERS_A_CORE;
        let sharing = anomalous
            .iter()
            .filter(|other| core(other) == core(host))
            .count();
        world.set_catch_up(*host, CATCH_UP * sharing as u32);
    }
    let began = world.now();
    world.observer_mut().began = Some(began);
    match fault.between {
        None => single(&mut world, &anomalous, fault.block),
        Some(between) => repeated(&mut world, &anomalous, fault.block, between),
    }
    let watched = world.now().since(began);
    let watch = world.observer_mut();
    let mut outcome = std::mem::take(&mut watch.outcome);
    outcome.watched = watched;
    let end = began + fault.block;
    for host in &anomalous {
        let member = host.index();
        let seconds = |at: Option<Time>, from: Time| at.map(|at| at.since(from).as_secs_f64());
        outcome.first.extend(seconds(watch.first[member], began));
        outcome.full.extend(seconds(watch.full[member], began));
        if fault.between.is_none() {
            outcome.back.extend(seconds(watch.back[member], end));
        }
    }
    for by in &watch.failed {
        let still = by
            .iter()
            .enumerate()
            .filter(|(member, since)| since.is_some() && !watch.anomalous[*member]);
        outcome.never_back += still.count() as u64;
    }
    outcome
}

/// Runs one anomaly, and waits until the cluster recovers or the time is up.
fn single(world: &mut World<Watch>, anomalous: &[HostId], block: Duration) {
    for host in anomalous {
        world.block(*host, block);
    }
    world.run_for(block);
    // Wait briefly, because messages released at the end of the block may still cause failures.
    world.run_for(Duration::from_secs(1));
    let rest = WATCHED.saturating_sub(block);
    world.run_until(rest, |world| {
        world.observer().everybody_back()
            && world.hosts().all(|host| {
                world
                    .node(host)
                    .is_some_and(|node| node.stats().suspect == 0)
            })
    });
}

/// Repeats the anomaly until the time is up.
fn repeated(world: &mut World<Watch>, anomalous: &[HostId], block: Duration, between: Duration) {
    let end = world.now() + WATCHED;
    while world.now() < end {
        for host in anomalous {
            world.block(*host, block);
        }
        world.run_for(block);
        world.run_for(between);
    }
}
