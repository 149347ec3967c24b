//! Rapid's failure scenarios, which test whether members remove all faulty members and no healthy
//! members.
//!
//! Rapid reaches consensus on each membership change, so its processes report few distinct cluster
//! sizes and never remove a healthy member. Gossip has no consensus. This module measures the
//! consequences under Serf's rules, Thane's default rules and [`Detector::steady`]. It runs a
//! bootstrap through one seed, and three faults of ten members in a large cluster. The members
//! crash, lose all incoming packets for 20 s out of every 40 s, or lose 80% of their packets. The
//! paper's text applies that loss to outgoing packets, but its caption says incoming packets, so we
//! run each direction, and both together.
//!
//! An observer has *removed* a member from the time it reports the member's failure to its
//! application until it reports the member's return. A run is *exact* if, at some moment within 30
//! s, every faulty member is removed at every healthy member, and no healthy member ever removes
//! another healthy member. The views of faulty members are ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thane_core::{Config, Detector, Event, Output, Time};
use thane_wire::CollectExt;

use super::{Cell, Options, PaperTable, Progress, Row, Runner, mean, quantile};
use crate::network::{Effect, Hosts, LinkFault, Loss, Quality};
use crate::world::{Crash, HostId, Observer, ProcessId, World};

/// The number of faulty members.
const FAULTY: usize = 10;
/// How long a fault is observed: twice the time limit, which reaches into the second cycle of a
/// flapping fault.
const FAULT: Duration = Duration::from_secs(60);
/// How long a crash is observed. Nothing changes after that.
const CRASH: Duration = Duration::from_secs(40);
/// The time limit for removing all faulty members, in seconds.
const IN_TIME: f64 = 30.0;
/// How long a run continues after all faulty members are removed, if the run only tests exactness.
/// This is a little longer than the shortest suspicion timeout, so that a pending suspicion about a
/// healthy member can still expire.
const GUARD: Duration = Duration::from_secs(15);
/// The quiet period before the fault.
const QUIET: Duration = Duration::from_secs(5);
/// Maximum duration of a bootstrap.
const START: Duration = Duration::from_secs(300);
/// How often processes report the cluster size that they see, as in the paper, and how often failed
/// joins are retried.
const REPORT: Duration = Duration::from_secs(1);
/// The size of the cluster in which members fail.
const MEMBERS: usize = 1000;
/// Table 1 and Figure 5: the number of members, then the seconds and distinct sizes for memberlist
/// and for Rapid.
const STARTS: [(usize, [f64; 2], [f64; 2]); 3] = [
    (1000, [45.0, 901.0], [28.0, 4.0]),
    (1500, [68.0, 1383.0], [40.0, 8.0]),
    (2000, [95.0, 1858.0], [52.0, 4.0]),
];

/// The fault that affects the faulty members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// Their processes crash, and their machines refuse connections.
    Crash,
    /// Their machines vanish.
    Vanish,
    /// All packets to them are lost for 20 s out of every 40 s.
    FlipFlop,
    /// 80% of their incoming packets are lost.
    LossIn,
    /// 80% of their outgoing packets are lost.
    LossOut,
    /// 80% of their packets are lost in both directions.
    LossBoth,
}

impl Scenario {
    /// All faults.
    pub const ALL: [Self; 6] = [
        Self::Crash,
        Self::Vanish,
        Self::FlipFlop,
        Self::LossIn,
        Self::LossOut,
        Self::LossBoth,
    ];

    fn title(self) -> &'static str {
        match self {
            Self::Crash => "10 processes end",
            Self::Vanish => "10 machines vanish",
            Self::FlipFlop => "10 are deaf for 20 s in 40",
            Self::LossIn => "10 lose 80 % of what comes in",
            Self::LossOut => "10 lose 80 % of what goes out",
            Self::LossBoth => "10 lose 80 % both ways",
        }
    }

    fn lasts(self) -> Duration {
        if matches!(self, Self::Crash | Self::Vanish) {
            CRASH
        } else {
            FAULT
        }
    }

    fn begin(self, world: &mut World<Watch>, faulty: &[HostId]) {
        let them = Hosts::Only(faulty.to_vec());
        let others = Hosts::AllBut(faulty.to_vec());
        let lossy = Effect::Loss(Loss::Uniform(0.8));
        let spell = Duration::from_secs(20);
        let fault = match self {
            Self::Crash | Self::Vanish => {
                let crash = if self == Self::Crash {
                    Crash::Process
                } else {
                    Crash::Machine
                };
                for host in faulty {
                    world.crash(*host, crash);
                }
                return;
            }
            Self::FlipFlop => LinkFault::between(others, them, Effect::Cut).flapping(spell, spell),
            Self::LossIn => LinkFault::between(others, them, lossy),
            Self::LossOut => LinkFault::between(them, others, lossy),
            Self::LossBoth => LinkFault {
                both_ways: true,
                ..LinkFault::between(them, others, lossy)
            },
        };
        world.begin_fault(fault);
    }
}

/// The healthy members' reports in one run.
#[derive(Debug, Clone, PartialEq)]
pub struct Removal {
    /// Seconds until every healthy member had removed every faulty member at least once; `None` if
    /// that never happened.
    pub each_removed: Option<f64>,
    /// Seconds until all of those removals were in effect simultaneously; `None` if that never
    /// happened.
    pub all_removed: Option<f64>,
    /// The fraction of the remaining time for which all removals stayed in effect; 0 if they were
    /// never all in effect.
    pub stays: f64,
    /// How often a healthy member removed another healthy member.
    pub healthy_removed: u64,
    /// How often a faulty member reappeared in a healthy member's view.
    pub returns: u64,
    /// The number of distinct cluster sizes that healthy members reported.
    pub sizes: usize,
}

impl Removal {
    /// Whether exactly the faulty members were removed, simultaneously and within the time limit.
    pub fn is_exact(&self) -> bool {
        self.is_in_time() && self.healthy_removed == 0
    }

    fn is_in_time(&self) -> bool {
        self.all_removed.is_some_and(|seconds| seconds <= IN_TIME)
    }
}

/// Observes the healthy members.
#[derive(Debug, Default)]
struct Watch {
    faulty: BTreeSet<String>,
    faulty_hosts: BTreeSet<HostId>,
    /// The cluster size that each host sees.
    size: BTreeMap<HostId, usize>,
    /// The cluster sizes that were reported.
    sizes: BTreeSet<usize>,
    /// Pairs of a healthy host and a faulty member that it currently lists as removed. `ever` also
    /// has the past pairs.
    removed: BTreeSet<(HostId, String)>,
    ever: BTreeSet<(HostId, String)>,
    each_removed: Option<Time>,
    all_removed: Option<Time>,
    /// The start of the current period in which all faulty members are removed. `all_for` is the
    /// total length of earlier such periods.
    all_since: Option<Time>,
    all_for: Duration,
    healthy_removed: u64,
    returns: u64,
    healthy: usize,
}

impl Watch {
    fn joined(&mut self, at: Time, host: HostId, name: &str) {
        if self.faulty.contains(name) {
            self.returns += 1;
            self.removed.remove(&(host, name.to_owned()));
            if let Some(since) = self.all_since.take() {
                self.all_for += at.since(since);
            }
        }
    }

    fn failed(&mut self, at: Time, host: HostId, name: &str) {
        if !self.faulty.contains(name) {
            self.healthy_removed += 1;
            return;
        }
        let pairs = self.healthy * self.faulty.len();
        self.removed.insert((host, name.to_owned()));
        self.ever.insert((host, name.to_owned()));
        if self.ever.len() == pairs {
            self.each_removed.get_or_insert(at);
        }
        if self.removed.len() == pairs {
            self.all_removed.get_or_insert(at);
            self.all_since.get_or_insert(at);
        }
    }

    fn is_settled(&self, now: Time) -> bool {
        self.healthy_removed > 0 || self.all_removed.is_some_and(|at| now.since(at) >= GUARD)
    }

    fn report(&mut self) {
        let healthy = self
            .size
            .iter()
            .filter(|(host, _)| !self.faulty_hosts.contains(host));
        self.sizes.extend(healthy.map(|(_, size)| *size));
    }
}

impl Observer for Watch {
    fn output(&mut self, at: Time, process: ProcessId, output: &Output) {
        let Output::Event(event) = output else { return };
        let host = process.host;
        if self.faulty_hosts.contains(&host) {
            return;
        }
        let size = self.size.entry(host).or_default();
        match event {
            Event::Joined(change) => {
                *size += 1;
                self.joined(at, host, &change.member.name);
            }
            Event::Failed(change) => {
                *size = size.saturating_sub(1);
                self.failed(at, host, &change.member.name);
            }
            _ => {}
        }
    }
}

fn add_hosts(world: &mut World<Watch>, detector: Detector, members: usize) -> Vec<HostId> {
    world.add_hosts(members, |number, addr| Config {
        detector,
        // Compression does not affect the result, and would take a fifth of the run time.
        compression: false,
        ..Config::lan(format!("m{number}"), addr)
    })
}

/// When a run ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Until {
    /// After 40 s if the faulty members crash, and after 60 s if they keep running.
    TheEnd,
    /// Like `TheEnd`, but stops early once exactness is decided: when a healthy member is removed,
    /// or after 15 uneventful seconds with all faulty members removed.
    Settled,
}

/// Runs one scenario on an already formed cluster. The last ten members are faulty.
pub fn removal(
    scenario: Scenario,
    detector: Detector,
    members: usize,
    seed: u64,
    until: Until,
) -> Removal {
    let mut world = World::observed(seed, Quality::good(), Watch::default());
    let hosts = add_hosts(&mut world, detector, members);
    world.start_as_cluster(&hosts);
    world.run_for(QUIET);
    let faulty = hosts[members - FAULTY..].to_vec();
    *world.observer_mut() = Watch {
        faulty: faulty
            .iter()
            .map(|host| world.name(*host).to_owned())
            .collect_set(),
        faulty_hosts: faulty.iter().copied().collect_set(),
        size: hosts.iter().map(|host| (*host, members)).collect_map(),
        healthy: members - FAULTY,
        ..Watch::default()
    };
    let since = world.now();
    scenario.begin(&mut world, &faulty);
    while world.now() < since + scenario.lasts() {
        world.run_for(REPORT);
        world.observer_mut().report();
        if until == Until::Settled && world.observer().is_settled(world.now()) {
            break;
        }
    }
    let watch = world.observer();
    let now = world.now();
    let stayed = watch.all_for + watch.all_since.map_or(Duration::ZERO, |at| now.since(at));
    let seconds = |at: Time| at.since(since).as_secs_f64();
    Removal {
        each_removed: watch.each_removed.map(seconds),
        all_removed: watch.all_removed.map(seconds),
        stays: watch
            .all_removed
            .map_or(0.0, |at| stayed.as_secs_f64() / now.since(at).as_secs_f64()),
        healthy_removed: watch.healthy_removed,
        returns: watch.returns,
        sizes: watch.sizes.len(),
    }
}

/// Bootstraps a cluster as in the paper: one seed starts first, and all other members start
/// together ten seconds later. Returns the seconds from then until all views are complete, and the
/// number of distinct sizes reported.
pub fn bootstrap(detector: Detector, members: usize, seed: u64) -> (Option<f64>, usize) {
    let mut world = World::observed(seed, Quality::good(), Watch::default());
    let hosts = add_hosts(&mut world, detector, members);
    world.start(hosts[0]);
    world.run_for(Duration::from_secs(10));
    let since = world.now();
    let seed_addr = world.addr(hosts[0]);
    for host in &hosts[1..] {
        world.start(*host);
        world.join_through(*host, &[seed_addr]);
    }
    let all_know_all =
        |world: &World<Watch>| world.observer().size.values().all(|size| *size == members);
    while world.now() < since + START {
        if world.run_until(REPORT, all_know_all) {
            world.observer_mut().report();
            return (
                Some(world.now().since(since).as_secs_f64()),
                world.observer().sizes.len(),
            );
        }
        world.observer_mut().report();
        // A seed limits its concurrent connections, so members that were refused must retry.
        let size = &world.observer().size;
        let alone = hosts[1..]
            .iter()
            .filter(|host| size.get(host).is_none_or(|size| *size < 2));
        for host in alone.copied().collect::<Vec<_>>() {
            world.join_through(host, &[seed_addr]);
        }
    }
    (None, world.observer().sizes.len())
}

/// The rule sets, each with the system in the paper that it is compared with.
const RULES: [(&str, &str, Detector); 3] = [
    ("Serf's rules", "memberlist", Detector::lifeguard()),
    ("Thane", "", Detector::thane()),
    ("Thane, steady", "Rapid", Detector::steady()),
];

/// Runs all experiments with 1000 members. A full run uses three times as many seeds, and
/// bootstraps up to 2000 members.
pub fn tables(options: &Options, progress: &Progress<'_>) -> Vec<PaperTable> {
    let repeats = options.repeats * if options.full { 3 } else { 1 };
    let seeds = crate::sweep::seeds(options.base, repeats);
    let sizes = &STARTS[..if options.full { STARTS.len() } else { 1 }];
    let faults = Scenario::ALL
        .map(|scenario| RULES.map(|rules| (scenario, rules)))
        .concat();
    let mut runner = Runner::new(options, progress, (faults.len() + sizes.len()) * repeats);
    let removals = runner.run(&faults, &seeds, |(scenario, (.., detector)), seed| {
        removal(*scenario, *detector, MEMBERS, seed, Until::TheEnd)
    });
    let started = runner.run(sizes, &seeds, |(members, ..), seed| {
        bootstrap(Detector::thane(), *members, seed)
    });

    let fault_rows = faults.iter().zip(&removals);
    let fault_rows =
        fault_rows.map(|((scenario, (rules, ..)), of_row)| fault_row(*scenario, rules, of_row));
    let start_rows =
        started
            .iter()
            .zip(sizes)
            .flat_map(|(of_size, (members, memberlist, rapid))| {
                let beside = [("memberlist", memberlist), ("Rapid", rapid)];
                beside.map(|(system, paper)| {
                    start_row(&format!("{members}, beside {system}"), of_size, *paper)
                })
            });
    vec![
        fault_table(repeats, fault_rows.collect()),
        start_table(start_rows.collect()),
    ]
}

/// Runs the failure scenarios with only [`Detector::steady`] over many seeds, and counts the exact
/// runs.
pub fn exact(options: &Options, progress: &Progress<'_>) -> Vec<PaperTable> {
    let seeds = crate::sweep::seeds(options.base, options.repeats);
    let mut runner = Runner::new(options, progress, Scenario::ALL.len() * seeds.len());
    let removals = runner.run(&Scenario::ALL, &seeds, |scenario, seed| {
        (
            *scenario,
            seed,
            removal(*scenario, Detector::steady(), MEMBERS, seed, Until::Settled),
        )
    });
    let rows = Scenario::ALL.iter().zip(&removals).map(|(scenario, runs)| {
        exact_row(
            *scenario,
            &runs.iter().map(|(.., removal)| removal).collect::<Vec<_>>(),
        )
    });
    let mut notes = vec![
        "`exact`: runs that meet two conditions. At some point within 30 s, all healthy members \
         have removed all faulty members; and healthy members never remove each other. `not in \
         time` and `healthy gone`: runs that fail the first or the second condition."
            .to_owned(),
    ];
    for (scenario, seed, removal) in removals
        .iter()
        .flatten()
        .filter(|(.., removal)| !removal.is_exact())
    {
        notes.push(format!(
            "Not exact: {}, seed {seed}: all faulty members removed after {}, {} removals of \
             healthy members.",
            scenario.title(),
            removal
                .all_removed
                .map_or("never".to_owned(), |seconds| format!("{seconds:.1} s")),
            removal.healthy_removed
        ));
    }
    let columns = [
        "runs",
        "exact",
        "not in time",
        "healthy gone",
        "median s",
        "99 % s",
        "slowest s",
    ];
    vec![PaperTable {
        title: format!(
            "Removing exactly {FAULTY} faulty members of {MEMBERS}, with Detector::steady"
        ),
        source:
            "Section 7 of the paper, where Rapid removes exactly the faulty members in each of \
             five runs."
                .to_owned(),
        key: "what happens",
        columns: columns.map(str::to_owned).to_vec(),
        rows: rows.collect(),
        notes,
    }]
}

fn exact_row(scenario: Scenario, removals: &[&Removal]) -> Row {
    let count = |is: &dyn Fn(&Removal) -> bool| {
        Cell::ours(Some(
            removals.iter().filter(|removal| is(removal)).count() as f64
        ))
    };
    let took: Vec<_> = removals
        .iter()
        .filter_map(|removal| removal.all_removed)
        .collect();
    let within = |share: f64| Cell::ours(quantile(&took, share));
    Row {
        name: scenario.title().to_owned(),
        cells: vec![
            count(&|_| true),
            count(&Removal::is_exact),
            count(&|it| !it.is_in_time()),
            count(&|removal| removal.healthy_removed > 0),
            within(0.5),
            within(0.99),
            within(1.0),
        ],
    }
}

fn fault_table(repeats: usize, rows: Vec<Row>) -> PaperTable {
    let columns = [
        "exact",
        "each gone s",
        "all gone s",
        "slowest s",
        "stays so",
        "healthy gone",
        "came back",
        "sizes",
    ];
    PaperTable {
        title: format!("Removing {FAULTY} faulty members of {MEMBERS}"),
        source: if repeats == 1 {
            "Section 7 of the paper. Our figures are from one seed.".to_owned()
        } else {
            format!("Section 7 of the paper. Our figures are means over {repeats} seeds.")
        },
        key: "what happens, by whose rules",
        columns: columns.map(str::to_owned).to_vec(),
        rows,
        notes: vec![
            "`exact`: the share of runs in which all healthy members have removed all faulty \
             members at some point within 30 s, and healthy members never remove each other. The \
             paper's figure is for memberlist in the rows with Serf's rules (\"never removes \
             all\"), and for Rapid in the rows with `steady`."
                .to_owned(),
            "`each gone`: time until every healthy member has removed every faulty member at least \
             once. `all gone`: time until all are removed simultaneously. `stays so`: the share of \
             the remaining time in which they stay removed. `came back`: returns of faulty \
             members, summed over healthy members. `sizes`: distinct cluster sizes that healthy \
             members reported, sampled once a second."
                .to_owned(),
            "`steady` is Thane's default rules plus `Detector::unsteady`, which is normally off.".to_owned(),
        ],
    }
}

/// The paper's result. Both systems remove crashed processes. Under the other faults, Rapid removes
/// exactly the faulty members, and memberlist never removes them all.
fn in_paper(scenario: Scenario, system: &str) -> Option<f64> {
    match (scenario, system) {
        (Scenario::Vanish | Scenario::LossBoth, _) | (_, "") => None,
        (Scenario::Crash, _) | (_, "Rapid") => Some(1.0),
        _ => Some(0.0),
    }
}

fn fault_row(scenario: Scenario, rules: &str, removals: &[Removal]) -> Row {
    let exact = removals.iter().filter(|it| it.is_exact()).count() as f64 / removals.len() as f64;
    let seconds = |figure: fn(&Removal) -> Option<f64>| {
        removals.iter().filter_map(figure).collect::<Vec<_>>()
    };
    let mean_of =
        |figure: fn(&Removal) -> f64| mean(&removals.iter().map(figure).collect::<Vec<_>>());
    let system = RULES
        .iter()
        .find(|(name, ..)| *name == rules)
        .map_or("", |(_, system, _)| system);
    let all = seconds(|it| it.all_removed);
    Row {
        name: format!("{}: {rules}", scenario.title()),
        cells: vec![
            Cell {
                ours: Some(exact),
                paper: in_paper(scenario, system),
            },
            Cell::ours(mean(&seconds(|it| it.each_removed))),
            Cell::ours(mean(&all)),
            Cell::ours(quantile(&all, 1.0)),
            Cell::ours(mean_of(|it| it.stays)),
            Cell::ours(mean_of(|removal| removal.healthy_removed as f64)),
            Cell::ours(mean_of(|removal| removal.returns as f64)),
            Cell::ours(mean_of(|removal| removal.sizes as f64)),
        ],
    }
}

fn start_row(name: &str, starts: &[(Option<f64>, usize)], paper: [f64; 2]) -> Row {
    let took: Vec<_> = starts.iter().filter_map(|(took, _)| *took).collect();
    let sizes: Vec<_> = starts.iter().map(|(_, sizes)| *sizes as f64).collect();
    Row {
        name: name.to_owned(),
        cells: vec![
            Cell {
                ours: mean(&took),
                paper: Some(paper[0]),
            },
            Cell {
                ours: mean(&sizes),
                paper: Some(paper[1]),
            },
        ],
    }
}

fn start_table(rows: Vec<Row>) -> PaperTable {
    PaperTable {
        title: "Bootstrap through one seed, with all other members starting ten seconds later"
            .to_owned(),
        source: "Figure 5 and Table 1 of the paper. Both systems are compared with the same Thane \
                 runs, which use the default rules."
            .to_owned(),
        key: "members",
        columns: vec!["seconds".to_owned(), "different sizes reported".to_owned()],
        rows,
        notes: vec![
            "Every process reports the cluster size that it sees once a second. Here packets take \
             a quarter of a millisecond and are handled instantly; the paper's processes shared \
             200 cores. The seed limits concurrent connections, and a member that it rejects \
             retries every second."
                .to_owned(),
        ],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_through_one_seed_is_complete() {
        let (took, sizes) = bootstrap(Detector::thane(), 40, 3);
        assert!(took.is_some_and(|seconds| seconds <= 2.0), "{took:?}");
        assert!(
            sizes <= 2,
            "only the first sample may catch an incomplete list, but there were {sizes} sizes"
        );
    }
}
