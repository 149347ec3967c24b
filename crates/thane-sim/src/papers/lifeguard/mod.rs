//! Lifeguard (Dadgar, Phillips, Currey, DSN 2018): how slow members affect healthy members, and how
//! fast failures are detected.
//!
//! The setup follows section 5. After 128 members have been idle for 15 s, C random members become
//! anomalous in lockstep: they "block immediately before sending or after receiving any protocol
//! message" for a duration D, while their timers keep running. *Threshold* runs have one anomaly,
//! and measure latency. *Interval* runs repeat the anomaly for 120 s, with an interval I of normal
//! operation in between, and measure false positives and load. A false positive is a failure event
//! about a member that is not anomalous. False positives raised by healthy members are also counted
//! separately.
//!
//! # Modeling the fault
//!
//! The paper's agents are written in Go. Each activity is a goroutine, which the fault blocks
//! before a send or after a receive. One probe and one gossip round therefore hang while sending,
//! and the packet reader hangs with one packet in hand. Suspicions only wait on timers, so they
//! still expire.
//!
//! Our core does no I/O. [`World::block`] therefore holds the core's outputs and notifies the core,
//! as a driver with a full socket would ([`thane_core::Node::handle_sends_held`]). Probing and
//! gossip then pause, and each runs one overdue round afterwards. A probe whose deadline passed
//! during the block fails when it resumes. A state exchange that becomes due opens its stream, as
//! in memberlist, and is abandoned if nothing can be written for 10 s.
//!
//! How much a member can receive between two anomalies depends on the paper's machine, so the model
//! includes these details:
//!
//! * *Concurrency.* memberlist reads packets in one task, and serves each incoming or outgoing
//!   stream in a separate task. After an anomaly, each task continues with the message that it
//!   holds, so a state exchange does not wait behind hundreds of packets. The exchange can thus
//!   deliver refutations that are still far back in the socket buffer. See [`World::block`].
//! * *Buffering.* memberlist requests a 2 MiB socket buffer, and gets Linux's default maximum of
//!   416 KiB by the kernel's accounting. That holds about 180 full packets or 550 small packets,
//!   and further packets are dropped.
//! * *Processing speed.* The Go code of that time allocates 64 KiB per packet, decompresses it
//!   (compression is on by default) and decodes it by reflection, which takes tens of microseconds.
//!   We use 40 µs. This is the only free parameter. With one anomalous member, 10 µs gives half of
//!   the paper's false positives, 25 or 30 µs gives 0.65 times as many, and 40 µs gives 0.7 times
//!   as many.
//! * *Shared cores.* The paper pins 8 agents to each of 16 cores. Members that catch up on the same
//!   core take turns.
//! * *Start times.* Members start one after another within 30 s. Each Serf agent retries failed
//!   members every 30 s, counted from its own start, and these exchanges also deliver updates to
//!   blocked members.
//!
//! # Accuracy
//!
//! The manual's benchmarks page has the results. Lifeguard has so few false positives that a single
//! run of each cell gives only their order of magnitude.
//!
//! With many anomalous members, SWIM can have more false positives than in the paper, because an
//! accusation from one anomalous member reaches more of the others here. In the paper, other work
//! on their cores delays the accusation.
//!
//! In the simulation, the false positives per anomalous member barely depend on how many such
//! members there are. The paper has 3.6 for 4 members, 1.4 for 8, 1.9 for 12, and 3.6 again for 16.
//! We cannot explain that dip. It implies that an anomalous member does less harm in a group of 8
//! than in a group of 4. A model without that effect cannot match both figures within a factor of
//! 1.5.
//!
//! Most false positives come from blocks of 8 s or more that are 1 or 4 ms apart. At the end of its
//! first block, a member accuses the member that it was probing. The refutation is queued behind
//! hundreds of packets, of which the accuser processes about 25 after each block, and the suspicion
//! expires after 63 s. At 20 µs per packet, 8 anomalous members give 1.4 times the paper's figure,
//! but that setting is too fast: even at 30 µs, SWIM has too few false positives with one anomalous
//! member.
//!
//! With many anomalous members, it matters that a state exchange is abandoned after 10 s. If all
//! exchanges that became due during a block took place when the block ended, members would use them
//! to confirm each other's suspicions. False positives would then be 1.8 times the paper's with 28
//! members, and 2.5 times with 32. Having relays send their nacks earlier makes no difference.
//!
//! Byte counts cover packets and streams, without compression.
//!
//! [`World::block`]: crate::World::block

mod cells;
mod figures;
mod run;

use thane_core::Detector;

pub use self::cells::{Grid, REPEATS};
pub use self::figures::BY_MEMBERS;
use self::figures::{INTERVAL_RUNS, PUBLISHED, RUNS_BY_MEMBERS, TUNING};
pub use self::run::{Fault, Outcome, Rules};
use super::{Cell, Options, PaperTable, Progress, Row, for_each, quantile};
use crate::sweep::seeds;

/// The rows of the paper's tables, followed by rows for Thane's rules.
pub const ROWS: [Rules; 7] = [
    row("SWIM", Detector::swim()),
    row("LHA-Probe", Detector::lha_probe()),
    row("LHA-Suspicion", Detector::lha_suspicion()),
    row("Buddy System", Detector::buddy()),
    row("Lifeguard", Detector::lifeguard()),
    row("Thane", Detector::thane()),
    row("Thane, eager", Detector::eager()),
];
/// The indexes in `ROWS` of SWIM, Lifeguard, and Thane's default and eager rules.
const MAIN: [usize; 4] = [0, 4, 5, 6];

/// Thane's rules with the most aggressive alpha in Table VII.
const THANE_BOLD: Rules = Rules {
    name: "Thane",
    detector: Detector::thane(),
    alpha: 2,
    beta: 6,
};

const fn row(name: &'static str, detector: Detector) -> Rules {
    Rules {
        name,
        detector,
        alpha: 5,
        beta: 6,
    }
}

/// An Interval run.
#[derive(Debug, Clone)]
pub struct Counted {
    /// The experiment.
    pub fault: Fault,
    /// Its weight.
    pub weight: u32,
    /// Its outcome.
    pub outcome: Outcome,
}

/// The combined outcome of many runs with the same rules.
#[derive(Debug, Clone, Default)]
pub struct Collected {
    /// Interval runs.
    pub interval: Vec<Counted>,
    /// Threshold runs.
    pub threshold: Vec<Outcome>,
}

impl Collected {
    /// Mean false positives per Interval run, optionally limited to runs with this many anomalous
    /// members.
    pub fn false_positives(&self, members: Option<usize>) -> f64 {
        self.mean_of(members, |outcome| outcome.false_positives as f64)
    }

    /// Like `false_positives`, but counts only those raised by healthy members.
    pub fn false_positives_healthy(&self, members: Option<usize>) -> f64 {
        self.mean_of(members, |outcome| outcome.false_positives_healthy as f64)
    }

    fn mean_of(&self, members: Option<usize>, of: impl Fn(&Outcome) -> f64) -> f64 {
        let runs = self
            .interval
            .iter()
            .filter(|run| members.is_none_or(|members| members == run.fault.members));
        let (sum, weights) = runs.fold((0.0, 0.0), |(sum, weights), run| {
            let weight = f64::from(run.weight);
            (sum + weight * of(&run.outcome), weights + weight)
        });
        if weights > 0.0 { sum / weights } else { 0.0 }
    }

    fn all(&self, of: impl Fn(&Outcome) -> &Vec<f64>) -> Vec<f64> {
        self.threshold
            .iter()
            .flat_map(|outcome| of(outcome).iter().copied())
            .collect()
    }

    /// A quantile of the time until an anomalous member is first detected, in seconds.
    pub fn first(&self, share: f64) -> Option<f64> {
        quantile(&self.all(|outcome| &outcome.first), share)
    }

    /// The median, p99 and p99.9 of the time to the first detection, and then of the time until
    /// every healthy member knows.
    fn latencies(&self) -> impl Iterator<Item = Option<f64>> {
        let times = [
            self.all(|outcome| &outcome.first),
            self.all(|outcome| &outcome.full),
        ];
        times
            .into_iter()
            .flat_map(|times| [0.5, 0.99, 0.999].map(|share| quantile(&times, share)))
    }

    /// A quantile of [`Outcome::back`] over all runs, in seconds.
    pub fn back(&self, share: f64) -> Option<f64> {
        quantile(&self.all(|outcome| &outcome.back), share)
    }

    fn false_for(&self, share: f64) -> Option<f64> {
        let all: Vec<_> = self
            .interval
            .iter()
            .flat_map(|run| run.outcome.false_for.iter().copied())
            .collect();
        quantile(&all, share)
    }

    /// Messages sent per member per second.
    pub fn messages(&self) -> f64 {
        self.rate(|outcome| outcome.messages)
    }

    /// Bytes sent per member per second.
    pub fn bytes(&self) -> f64 {
        self.rate(|outcome| outcome.bytes)
    }

    fn rate(&self, of: impl Fn(&Outcome) -> u64) -> f64 {
        let time = self.mean_of(None, |outcome| outcome.watched.as_secs_f64());
        self.mean_of(None, |outcome| of(outcome) as f64) / time / run::MEMBERS as f64
    }
}

/// Runs these cells with each rule set. A cell uses the same seeds for all rule sets.
pub fn collect(
    rules: &[Rules],
    grid: &Grid,
    options: &Options,
    progress: &Progress<'_>,
) -> Vec<Collected> {
    let threshold = grid.threshold.iter().map(|fault| (*fault, 1));
    let cells: Vec<_> = grid.interval.iter().copied().chain(threshold).collect();
    let repeats = options.repeats.max(1);
    let seeds = seeds(options.base, cells.len() * repeats);
    let mut runs = Vec::new();
    for rule in 0..rules.len() {
        for (index, seed) in seeds.iter().enumerate() {
            runs.push((rule, cells[index / repeats], *seed));
        }
    }
    let outcomes = for_each(
        &runs,
        options.threads,
        |(rule, (fault, _), seed)| run::run(&rules[*rule], fault, *seed),
        |done| progress(done, runs.len()),
    );
    let mut collected = vec![Collected::default(); rules.len()];
    for ((rule, (fault, weight), _), outcome) in runs.into_iter().zip(outcomes) {
        match fault.between {
            Some(_) => collected[rule].interval.push(Counted {
                fault,
                weight,
                outcome,
            }),
            None => collected[rule].threshold.push(outcome),
        }
    }
    collected
}

fn scaled(options: &Options) -> Options {
    let repeats = options.repeats.max(1) * if options.full { REPEATS } else { 1 };
    Options {
        repeats,
        ..*options
    }
}

/// Tables IV, V and VI, Figure 2, and Table VII from a small sample.
pub fn tables(options: &Options, progress: &Progress<'_>) -> Vec<PaperTable> {
    let options = scaled(options);
    let grid = if options.full {
        Grid::full()
    } else {
        Grid::sample()
    };
    let runs = |grid: &Grid, rules: usize| {
        (grid.interval.len() + grid.threshold.len()) * options.repeats.max(1) * rules
    };
    let tuning_grid = if options.full {
        Grid::full()
    } else {
        Grid::tuning_sample()
    };
    let first = runs(&grid, ROWS.len());
    let then = runs(&tuning_grid, tuning_rules().len());
    let collected = collect(&ROWS, &grid, &options, &|done, _| {
        progress(done, first + then);
    });
    let runs = if options.full {
        format!(
            "{} Interval runs per row, as in the paper",
            grid.interval.len() * options.repeats
        )
    } else {
        format!(
            "{} Interval runs per row, representing the paper's 4320; -full runs them all",
            grid.interval.len() * options.repeats
        )
    };
    let mut tables = vec![
        false_positive_table(&collected, &runs),
        by_members_table(&collected, &runs),
        latency_table(&collected, grid.threshold.len() * options.repeats),
        load_table(&collected, &runs),
    ];
    tables.extend(tuning_tables(&tuning_grid, &options, &|done, _| {
        progress(first + done, first + then);
    }));
    tables
}

fn published(name: &str) -> Option<&'static figures::Published> {
    PUBLISHED.iter().find(|row| row.name == name)
}

/// One row for each set of rules.
fn rows(
    collected: &[Collected],
    cells: impl Fn(&Collected, Option<&figures::Published>) -> Vec<Cell>,
) -> Vec<Row> {
    let rows = ROWS.iter().zip(collected);
    rows.map(|(rules, results)| Row {
        name: rules.name.to_owned(),
        cells: cells(results, published(rules.name)),
    })
    .collect()
}

fn percent(part: f64, of: f64) -> Option<f64> {
    (of > 0.0).then(|| 100.0 * part / of)
}

fn false_positive_table(collected: &[Collected], runs: &str) -> PaperTable {
    let swim = (
        collected[0].false_positives(None),
        collected[0].false_positives_healthy(None),
    );
    let paper_swim = PUBLISHED[0].false_positives;
    let cells = |results: &Collected, paper: Option<&figures::Published>| {
        let ours = (
            results.false_positives(None),
            results.false_positives_healthy(None),
        );
        let paper = paper.map(|row| row.false_positives);
        let never = results.mean_of(None, |outcome| outcome.never_back as f64);
        vec![
            Cell {
                ours: Some(ours.0),
                paper: paper.map(|published| published.0 / INTERVAL_RUNS),
            },
            Cell {
                ours: Some(ours.1),
                paper: paper.map(|published| published.1 / INTERVAL_RUNS),
            },
            Cell {
                ours: percent(ours.0, swim.0),
                paper: paper.and_then(|published| percent(published.0, paper_swim.0)),
            },
            Cell {
                ours: percent(ours.1, swim.1),
                paper: paper.and_then(|published| percent(published.1, paper_swim.1)),
            },
            Cell::ours(results.false_for(0.5)),
            Cell::ours(results.false_for(0.99)),
            Cell::ours(percent(never, ours.0)),
        ]
    };
    PaperTable {
        title: "Lifeguard: false positives (FP), and those at healthy members (FP-)".to_owned(),
        source: format!("Table IV, alpha 5, beta 6; {runs}"),
        key: "rules",
        columns: [
            "FP a run",
            "FP- a run",
            "FP % SWIM",
            "FP- % SWIM",
            "back s",
            "p99",
            "not %",
        ]
        .map(str::to_owned)
        .into(),
        rows: rows(collected, cells),
        notes: vec![
            "'back' is the time until a false positive is corrected; 'not' is the share of false \
             positives that are still uncorrected when the run ends. The paper has no such columns."
                .to_owned(),
        ],
    }
}

fn by_members_table(collected: &[Collected], runs: &str) -> PaperTable {
    let mut members: Vec<_> = collected[0]
        .interval
        .iter()
        .map(|run| run.fault.members)
        .collect();
    members.sort_unstable();
    members.dedup();
    let row = |members: usize| {
        let paper = BY_MEMBERS.iter().find(|(with, ..)| *with == members);
        let cells = MAIN.iter().map(|at| {
            let paper = match ROWS[*at].name {
                "SWIM" => paper.map(|row| row.1),
                "Lifeguard" => paper.map(|row| row.2),
                _ => None,
            };
            Cell {
                ours: Some(collected[*at].false_positives(Some(members))),
                paper: paper.map(|all| all / RUNS_BY_MEMBERS),
            }
        });
        Row {
            name: members.to_string(),
            cells: cells.collect(),
        }
    };
    PaperTable {
        title: "Lifeguard: false positives per run, by the number of anomalous members".to_owned(),
        source: format!("Figure 2, read off the plot; {runs}"),
        key: "anomalous",
        columns: MAIN.map(|at| ROWS[at].name.to_owned()).into(),
        rows: members.iter().map(|members| row(*members)).collect(),
        notes: Vec::new(),
    }
}

fn latency_table(collected: &[Collected], runs: usize) -> PaperTable {
    let cells = |results: &Collected, paper: Option<&figures::Published>| {
        let paper = paper.map(|row| [row.first, row.full].concat());
        let latencies = results.latencies().enumerate();
        let cells = latencies.map(|(at, ours)| Cell {
            ours,
            paper: paper.as_ref().map(|row| row[at]),
        });
        cells
            .chain([
                Cell::ours(results.back(0.5)),
                Cell::ours(results.back(0.99)),
            ])
            .collect()
    };
    let found = collected[0].all(|outcome| &outcome.first).len();
    PaperTable {
        title:
            "Lifeguard: seconds from the anomaly to its first detection, and until every healthy \
             member knows"
                .to_owned(),
        source: format!(
            "Table V, alpha 5, beta 6; {runs} Threshold runs per row, {found} detections by SWIM; \
             the paper had 540 runs"
        ),
        key: "rules",
        columns: [
            "first", "p99", "p99.9", "all", "p99", "p99.9", "back", "p99",
        ]
        .map(str::to_owned)
        .into(),
        rows: rows(collected, cells),
        notes: vec![
            "'back' is the time from the end of the anomaly until no member considers the affected \
             member failed. The paper has no such column."
                .to_owned(),
        ],
    }
}

fn load_table(collected: &[Collected], runs: &str) -> PaperTable {
    // The paper gives totals. A run has 128 members and lasts about 130 s.
    const MEMBER_SECONDS: f64 = INTERVAL_RUNS * 128.0 * 130.0;
    let messages = collected[0].messages();
    let bytes = collected[0].bytes();
    let paper_swim = PUBLISHED[0].load;
    let cells = |results: &Collected, paper: Option<&figures::Published>| {
        let load = paper.map(|row| row.load);
        let gib = f64::from(1 << 30);
        vec![
            Cell {
                ours: Some(results.messages()),
                paper: load.map(|load| load.0 * 1e6 / MEMBER_SECONDS),
            },
            Cell {
                ours: Some(results.bytes()),
                paper: load.map(|load| load.1 * gib / MEMBER_SECONDS),
            },
            Cell {
                ours: percent(results.messages(), messages),
                paper: load.and_then(|published| percent(published.0, paper_swim.0)),
            },
            Cell {
                ours: percent(results.bytes(), bytes),
                paper: load.and_then(|published| percent(published.1, paper_swim.1)),
            },
        ]
    };
    PaperTable {
        title: "Lifeguard: traffic per member per second".to_owned(),
        source: format!("Table VI, alpha 5, beta 6; {runs}"),
        key: "rules",
        columns: ["messages", "bytes", "messages % SWIM", "bytes % SWIM"]
            .map(str::to_owned)
            .into(),
        rows: rows(collected, cells),
        notes: Vec::new(),
    }
}

/// Table VII: Lifeguard with other alphas and betas, and Thane's rules, as percentages of SWIM at
/// alpha 5.
pub fn tuning(options: &Options, progress: &Progress<'_>) -> Vec<PaperTable> {
    let options = scaled(options);
    let grid = if options.full {
        Grid::full()
    } else {
        Grid::sample()
    };
    tuning_tables(&grid, &options, progress)
}

/// SWIM as the baseline, then the rows of Table VII, then Thane's rules.
fn tuning_rules() -> Vec<Rules> {
    let lifeguard = |(alpha, beta)| Rules {
        name: "Lifeguard",
        detector: Detector::lifeguard(),
        alpha,
        beta,
    };
    let mut rules = vec![ROWS[0]];
    rules.extend(
        TUNING
            .iter()
            .map(|(alpha, beta, _)| lifeguard((*alpha, *beta))),
    );
    rules.extend([ROWS[5], THANE_BOLD, ROWS[6]]);
    rules
}

fn tuning_tables(grid: &Grid, options: &Options, progress: &Progress<'_>) -> Vec<PaperTable> {
    let rules = tuning_rules();
    let collected = collect(&rules, grid, options, progress);
    let swim = &collected[0];
    let others = collected.iter().zip(&rules).skip(1);
    let values = |results: &Collected| {
        let false_positives = [
            results.false_positives(None),
            results.false_positives_healthy(None),
        ];
        results
            .latencies()
            .chain(false_positives.map(Some))
            .collect::<Vec<_>>()
    };
    let of_swim = values(swim);
    let rows =
        others.enumerate().map(|(at, (results, rules))| {
            let paper = TUNING.get(at).map(|row| row.2);
            let cells = values(results).into_iter().zip(&of_swim).enumerate().map(
                |(column, (ours, swim))| Cell {
                    ours: ours.zip(*swim).and_then(|(ours, swim)| percent(ours, swim)),
                    paper: paper.map(|row| row[column]),
                },
            );
            Row {
                name: format!("{} {} {}", rules.name, rules.alpha, rules.beta),
                cells: cells.collect(),
            }
        });
    vec![PaperTable {
        title: "Lifeguard with other alphas and betas, in percent of SWIM at alpha 5".to_owned(),
        source: format!(
            "Table VII; {} Interval and {} Threshold runs per row",
            grid.interval.len() * options.repeats,
            grid.threshold.len() * options.repeats
        ),
        key: "rules",
        columns: ["first", "p99", "p99.9", "all", "p99", "p99.9", "FP", "FP-"]
            .map(str::to_owned)
            .into(),
        rows: rows.collect(),
        notes: vec![
            "The paper always expects 3 confirmations. Thane, like memberlist, expects alpha - 2, \
             so with alpha 2 a suspicion waits for no confirmations, and beta has no effect."
                .to_owned(),
        ],
    }]
}
