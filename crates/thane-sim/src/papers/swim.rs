//! SWIM (Das, Gupta, Motivala, DSN 2002): first detection, load, false positives, completeness, and
//! a group under 10% loss.
//!
//! The experiments run [`thane_core::Node`] with [`Detector::swim`] and the paper's settings: a
//! period of 2 s and `k` relays. They differ from the paper's analysis as follows:
//!
//! * The analysis has each member ping a random member in each period. The paper's implementation,
//!   like ours, walks a shuffled ring instead (section 4.3). With `m` other members, a crashed
//!   member goes unpinged for `t` periods with probability `S(t)^m`, where
//!   `S(t) = 1 - t/m + t³/6m³` is the probability that one ring does not reach it
//!   ([`periods_expected`]). Both approaches tend to the same mean, e/(e-1) = 1.582 periods.
//! * The paper counts whole periods that are synchronized across members. Our periods are not
//!   synchronized, so detection time is the number of periods that had begun when the first
//!   unanswered ping was sent.
//! * A false positive is a failed probe. The formula does not cover the suspicion that follows.
//! * TCP pings and state exchanges are disabled, because the paper has neither.

use std::time::Duration;

use thane_core::{Capabilities, Cause, Config, Detector, Event, Output, Time};
use thane_wire::gossip::Message;
use thane_wire::packet::{Codec, CodecConfig};

use super::{Cell, Options, PaperTable, Progress, Row, Runner, mean, number, quantile};
use crate::network::{Loss, Quality};
use crate::rng::SimRng;
use crate::sweep::seeds;
use crate::world::{Crash, HostId, Observer, ProcessId, World};

/// The paper's protocol period T'.
const PERIOD: Duration = Duration::from_secs(2);
/// e/(e-1): periods until the first detection, in a large group.
pub const FIRST_DETECTION: f64 = 1.581_976_706_869_326_4;
/// The group sizes to run. The paper used 6 to 56.
const SIZES: [usize; 5] = [6, 13, 28, 42, 56];
/// The numbers of relays with which false positives are counted.
const RELAYS: [usize; 3] = [1, 3, 5];
/// The shares of lost packets with which Figure 4 is repeated.
const LOSSES: [f64; 2] = [0.1, 0.3];
/// Figure 4: the number of processes that join, and how long they are observed.
const FIGURE_4: (usize, Duration) = (17, Duration::from_secs(175));

/// Observes a group.
#[derive(Debug)]
struct Watch {
    codec: Codec,
    sent: u64,
    /// The time of the first failed probe of the crashed member.
    found: Option<Time>,
    /// The number of pings that each member has sent. `last_ping` and `gap_max` are measured in
    /// these counts.
    pings: Vec<u64>,
    last_ping: Vec<Vec<Option<u64>>>,
    gap_max: u64,
    failed: Vec<bool>,
}

impl Watch {
    fn new(members: usize) -> Self {
        let codec = CodecConfig {
            skip_inbound_label_check: true,
            ..CodecConfig::default()
        };
        Self {
            codec: Codec::new(codec).expect("invariant: the label is short enough"),
            sent: 0,
            found: None,
            pings: vec![0; members],
            last_ping: vec![vec![None; members]; members],
            gap_max: 0,
            failed: vec![false; members],
        }
    }

    fn ping_sent(&mut self, by: usize, packet: &[u8]) {
        let opened = self.codec.open_packet(packet.to_vec().into()).ok();
        for message in opened.iter().flat_map(|opened| &opened.messages) {
            let Ok(Message::Ping(ping)) = Message::decode(message) else {
                continue;
            };
            let Some(target) = number(ping.node) else {
                continue;
            };
            self.pings[by] += 1;
            let now = self.pings[by];
            if let Some(last) = self.last_ping[by][target].replace(now) {
                self.gap_max = self.gap_max.max(now - last);
            }
        }
    }
}

impl Observer for Watch {
    fn output(&mut self, _at: Time, process: ProcessId, output: &Output) {
        match output {
            Output::Send { packet, .. } => {
                self.sent += 1;
                self.ping_sent(process.host.index(), packet);
            }
            Output::Event(Event::Suspected(change)) => {
                if let Cause::ProbeFailed(failure) = &change.cause {
                    self.found.get_or_insert(failure.sent);
                }
            }
            Output::Event(Event::Failed(change)) => {
                if let Some(member) = number(&change.member.name) {
                    self.failed[member] = true;
                }
            }
            _ => {}
        }
    }
}

/// Adds members with the paper's settings to a network with this loss rate. Does not start them.
fn group(seed: u64, members: usize, relays: usize, loss: f64) -> (World<Watch>, Vec<HostId>) {
    let quality = Quality {
        loss: Loss::Uniform(loss),
        ..Quality::good()
    };
    let mut world = World::observed(seed, quality, Watch::new(members));
    let hosts = world.add_hosts(members, |number, addr| Config {
        detector: Detector::swim(),
        probe_interval: PERIOD,
        probe_timeout: PERIOD / 4,
        indirect_checks: relays,
        tcp_pings: false,
        push_pull_interval: Duration::ZERO,
        // The suspicion timeout and the retransmit limit are both 3 ceil(ln(n + 1)), for the group
        // sizes in Figure 4.
        suspicion_mult: 7,
        retransmit_mult: 5,
        compression: false,
        coordinates: false,
        abilities: Capabilities::NONE,
        ..Config::lan(format!("m-{number}"), addr)
    });
    (world, hosts)
}

/// Starts all members as an already formed group, and waits for gossip to die down.
fn start(world: &mut World<Watch>, hosts: &[HostId]) {
    world.start_as_cluster(hosts);
    world.run_until(Duration::from_secs(120), |world| {
        hosts.iter().all(|host| {
            world.node(*host).is_some_and(|node| {
                let stats = node.stats();
                stats.live == hosts.len() && stats.membership_queue + stats.intent_queue == 0
            })
        })
    });
}

/// Periods until a crashed member is pinged for the first time.
pub fn first_detection(members: usize, seed: u64) -> f64 {
    let (mut world, hosts) = group(seed, members, 1, 0.0);
    start(&mut world, &hosts);
    let mut chance = SimRng::new(seed, "crash", 0);
    world.run_for(chance.up_to(PERIOD * members as u32));
    world.crash(hosts[chance.below(members)], Crash::Machine);
    let crashed = world.now();
    world.observer_mut().found = None;
    world.run_until(PERIOD * (3 * members as u32), |world| {
        world.observer().found.is_some()
    });
    let waited = world
        .observer()
        .found
        .map_or(Duration::MAX, |sent| sent.since(crashed));
    (waited.as_secs_f64() / PERIOD.as_secs_f64())
        .ceil()
        .max(1.0)
}

/// The expected number of periods until a crash is first detected with shuffled rings. See the
/// module documentation.
pub fn periods_expected(members: usize) -> f64 {
    let others = (members - 1) as f64;
    let unpinged = |t: f64| {
        let one = if t < others {
            1.0 - t / others + t.powi(3) / (6.0 * others.powi(3))
        } else {
            0.0
        };
        one.powf(others)
    };
    (0..members).map(|periods| unpinged(periods as f64)).sum()
}

/// Measures an idle group. Returns the packets sent per member and period, and the longest gap, in
/// periods, between two pings from one member to another.
fn quiet(members: usize, seed: u64) -> (f64, u64) {
    let (mut world, hosts) = group(seed, members, 1, 0.0);
    start(&mut world, &hosts);
    world.run_for(PERIOD * 5);
    world.observer_mut().sent = 0;
    let periods = 4 * members as u32;
    world.run_for(PERIOD * periods);
    let watch = world.observer();
    (
        watch.sent as f64 / f64::from(periods) / members as f64,
        watch.gap_max,
    )
}

/// Counts total and failed probes in a group of 30 whose packets arrive with probability
/// `delivery`.
pub fn false_positives(delivery: f64, relays: usize, seed: u64) -> (u64, u64) {
    let (mut world, hosts) = group(seed, 30, relays, 0.0);
    start(&mut world, &hosts);
    let probes = |world: &World<Watch>| {
        let nodes = world.nodes_on(&hosts);
        nodes.fold((0, 0), |(all, failed), node| {
            let counters = node.counters();
            (all + counters.probes, failed + counters.probes_failed)
        })
    };
    let before = probes(&world);
    world.network_mut().quality.loss = Loss::Uniform(1.0 - delivery);
    world.run_for(PERIOD * 200);
    let after = probes(&world);
    (after.0 - before.0, after.1 - before.1)
}

/// The paper's PM(F) at `q_f` = 1: the probability that a healthy member is declared failed within
/// a period.
pub fn false_positive_expected(delivery: f64, relays: i32) -> f64 {
    (1.0 - delivery.powi(2)) * (1.0 - delivery.powi(4)).powi(relays) * FIRST_DETECTION
}

/// Figure 4: the number of members that were never declared failed, and the size of the smallest
/// final view.
pub fn lossy_group(loss: f64, relays: usize, seed: u64) -> (f64, f64) {
    let (members, watched) = FIGURE_4;
    let (mut world, hosts) = group(seed, members, relays, loss);
    let first = world.addr(hosts[0]);
    for &host in &hosts {
        world.start(host);
        if host != hosts[0] {
            world.join_through(host, &[first]);
        }
        world.run_for(Duration::from_secs(5));
    }
    world.run_for(watched.saturating_sub(Duration::from_secs(5) * members as u32));
    let stable = world
        .observer()
        .failed
        .iter()
        .filter(|failed| !**failed)
        .count();
    let smallest = world.nodes_on(&hosts).map(|node| node.stats().live).min();
    (stable as f64, smallest.unwrap_or(0) as f64)
}

/// Runs all experiments.
pub fn tables(options: &Options, progress: &Progress<'_>) -> Vec<PaperTable> {
    let repeats = options.repeats.max(1) * if options.full { 1000 } else { 100 };
    let seeds = seeds(options.base, repeats);
    let few = &seeds[..(repeats / 10).max(1)];
    let total = SIZES.len() * (repeats + 1) + (RELAYS.len() + LOSSES.len()) * few.len();
    let mut runner = Runner::new(options, progress, total);
    let found = runner.run(&SIZES, &seeds, |size, seed| first_detection(*size, seed));
    let quiets = runner
        .run(&SIZES, &[options.base], |size, seed| quiet(*size, seed))
        .concat();
    let failed = runner.run(&RELAYS, few, |relays, seed| {
        false_positives(0.95, *relays, seed)
    });
    let sizes = runner.run(&LOSSES, few, |loss, seed| lossy_group(*loss, 1, seed));
    vec![
        detection_table(repeats, &found, &quiets),
        false_positive_table(few.len(), &failed),
        figure_4_table(few.len(), &sizes),
    ]
}

fn detection_table(repeats: usize, found: &[Vec<f64>], quiets: &[(f64, u64)]) -> PaperTable {
    let rows = SIZES
        .iter()
        .zip(found)
        .zip(quiets)
        .map(|((size, found), &(load, gap))| Row {
            name: size.to_string(),
            cells: vec![
                Cell {
                    ours: mean(found),
                    paper: Some(FIRST_DETECTION),
                },
                Cell::ours(Some(periods_expected(*size))),
                Cell::ours(quantile(found, 0.99)),
                Cell::both(load, 2.0),
                Cell::both(gap as f64, (2 * size - 1) as f64),
            ],
        });
    PaperTable {
        title: "SWIM: first detection, load, completeness".to_owned(),
        source: format!("Sections 3.1, 4.3 and Figures 2 and 3a; {repeats} crashes per row"),
        key: "members",
        columns: [
            "first found, mean",
            "rings, exact",
            "p99",
            "sent a period",
            "longest gap",
        ]
        .map(str::to_owned)
        .into(),
        rows: rows.collect(),
        notes: vec![
            "All times are in periods of 2 s. The paper's mean comes from its analysis of large \
             groups, e/(e-1); 'rings, exact' is the mean for the implemented algorithm, with one \
             shuffled ring per member. The paper's gap is its upper bound, 2n-1."
                .to_owned(),
        ],
    }
}

fn false_positive_table(repeats: usize, failed: &[Vec<(u64, u64)>]) -> PaperTable {
    let rows = RELAYS.iter().zip(failed).map(|(relays, runs)| {
        let (all, failed) = runs
            .iter()
            .fold((0, 0), |sum, run| (sum.0 + run.0, sum.1 + run.1));
        let ours = failed as f64 / all as f64 * FIRST_DETECTION;
        Row {
            name: relays.to_string(),
            cells: vec![
                Cell::both(ours, false_positive_expected(0.95, *relays as i32)),
                Cell::ours(Some(all as f64)),
                Cell::ours(Some(failed as f64)),
            ],
        }
    });
    PaperTable {
        title: "SWIM: false positives, packet delivery 0.95, no suspicion".to_owned(),
        source: format!("Section 3.2, PM(F); {repeats} runs per row, 30 members"),
        key: "relays k",
        columns: ["PM(F)", "probes", "failed"].map(str::to_owned).into(),
        rows: rows.collect(),
        notes: vec![
            "PM(F) is the share of probes that fail, times e/(e-1), as in the paper's formula."
                .to_owned(),
        ],
    }
}

fn figure_4_table(repeats: usize, sizes: &[Vec<(f64, f64)>]) -> PaperTable {
    let rows = [("10 %", Some(12.0)), ("30 %", None)]
        .into_iter()
        .zip(sizes)
        .map(|((name, paper), runs)| {
            let (stable, smallest): (Vec<f64>, Vec<f64>) = runs.iter().copied().unzip();
            let whole = smallest
                .iter()
                .filter(|size| **size >= FIGURE_4.0 as f64)
                .count();
            Row {
                name: name.to_owned(),
                cells: vec![
                    Cell {
                        ours: mean(&stable),
                        paper,
                    },
                    Cell::ours(mean(&smallest)),
                    Cell::ours(Some(100.0 * whole as f64 / repeats as f64)),
                ],
            }
        });
    PaperTable {
        title: "SWIM: 17 processes join one at a time; views after 175 s".to_owned(),
        source: format!("Figure 4, SWIM+Inf+Susp; {repeats} runs per row"),
        key: "loss",
        columns: ["stable members", "smallest view", "runs with 17 of 17 %"]
            .map(str::to_owned)
            .into(),
        rows: rows.collect(),
        notes: vec![
            "Stable members were never declared failed. In the paper, a member that is declared \
             failed stays out; here it refutes the failure and returns, as the smallest final view \
             shows."
                .to_owned(),
        ],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Figure 2: two messages per period at any size. Section 4.3: at most 2n-1 periods between two
    /// pings of a member.
    #[test]
    fn load_is_independent_of_size_and_every_member_is_probed() {
        for size in [6, 28, 56] {
            let (load, gap) = quiet(size, 1);
            assert!(
                (load - 2.0).abs() < 0.02,
                "{size} members: {load} messages per period"
            );
            assert!(
                (size as u64..2 * size as u64).contains(&gap),
                "{size} members: {gap} periods"
            );
        }
    }
}
