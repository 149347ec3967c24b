//! Serf's dissemination speed: how long a user event takes to reach a fraction of the members by
//! gossip alone.
//!
//! Every 200 ms, each member sends its pending messages to 3 peers, until it has sent each message
//! `4 × ceil(log10(n + 1))` times. Probes, state exchanges and immediate forwarding also spread
//! messages, so they are disabled to isolate the gossip rounds. Members' rounds are not
//! synchronized, here or in the reference. Times are in gossip intervals.
//!
//! The reference is a small, independently written simulation of the same rules. The table also
//! shows the formula from Serf's convergence page,
//! `x(r) = 1 / (1 + (n + 1) e^(-0.5 f (1 - loss) r))`, which predicts about twice the actual time.

use std::time::Duration;

use thane_core::{Config, Event, Output, Time};

use super::{Cell, LOOPBACK, Options, PaperTable, Progress, Row, Runner, mean, quantile};
use crate::network::{Loss, Quality};
use crate::world::{Observer, ProcessId, World};

/// The number of gossip targets per interval.
const FANOUT: f64 = 3.0;
/// The name of the event.
const EVENT: &str = "spread";
/// Gossip of a message finishes well within this time.
const OVER: Duration = Duration::from_secs(12);

/// One row of the reference: members, loss, the intervals to reach 50%, 90%, 99% and all members,
/// the copies sent per member, and the fraction of runs that reach all members.
struct Reference {
    members: usize,
    loss: f64,
    /// NaN if the cluster is too small for the figure.
    times: [f64; 4],
    copies: f64,
    all_reached: f64,
}

const REFERENCE: [Reference; 9] = [
    reference(30, 0.0, [1.2, 1.9, f64::NAN, 2.5], 8.0, 299.0 / 300.0),
    reference(100, 0.0, [1.7, 2.4, 3.1, 3.4], 12.0, 1.0),
    reference(1000, 0.0, [2.6, 3.3, 4.1, 5.1], 16.0, 1.0),
    reference(1000, 0.10, [2.9, 3.7, 4.6, 5.7], 16.0, 299.0 / 300.0),
    reference(1000, 0.25, [3.4, 4.3, 5.4, 6.7], 16.0, 297.0 / 300.0),
    reference(1000, 0.50, [5.0, 6.4, 8.1, 10.1], 16.0, 213.0 / 300.0),
    reference(10_000, 0.0, [3.4, 4.2, 5.0, 6.7], 20.0, 1.0),
    reference(10_000, 0.25, [4.6, 5.6, 6.6, 8.8], 20.0, 1.0),
    reference(10_000, 0.50, [6.7, 8.2, 9.8, 13.5], 20.0, 26.0 / 40.0),
];

const fn reference(
    members: usize,
    loss: f64,
    times: [f64; 4],
    copies: f64,
    all_reached: f64,
) -> Reference {
    Reference {
        members,
        loss,
        times,
        copies,
        all_reached,
    }
}

/// How one event spread.
#[derive(Debug, Clone, PartialEq)]
pub struct Spread {
    /// The sorted delivery times, in gossip intervals after the event was sent. The first is the
    /// sender's, at 0.
    pub times: Vec<f64>,
    /// The mean number of packets that a member sent. Each has one copy of the event.
    pub copies: f64,
    /// The number of members.
    pub members: usize,
}

impl Spread {
    /// When this fraction of the members had the event, or `None` if it never reached that many.
    pub fn reached(&self, share: f64) -> Option<f64> {
        let wanted = (share * self.members as f64).ceil() as usize;
        self.times.get(wanted.max(1) - 1).copied()
    }
}

/// Records when each host delivers the event, and counts packets.
#[derive(Debug, Default)]
struct Watch {
    deliveries: Vec<Time>,
    packets: u64,
}

impl Observer for Watch {
    fn output(&mut self, at: Time, _process: ProcessId, output: &Output) {
        match output {
            Output::Event(Event::User(user)) if &*user.name == EVENT => self.deliveries.push(at),
            Output::Send { .. } => self.packets += 1,
            _ => {}
        }
    }
}

/// Sends one event in an otherwise idle cluster.
pub fn spread(members: usize, loss: f64, seed: u64) -> Spread {
    let quality = Quality {
        latency: LOOPBACK,
        loss: Loss::Uniform(loss),
        ..Quality::good()
    };
    let mut world = World::observed(seed, quality, Watch::default());
    let hosts = world.add_hosts(members, |number, addr| {
        let mut config = Config::lan(format!("m{number}"), addr);
        config.probe_interval = Duration::ZERO;
        config.probe_timeout = Duration::ZERO;
        config.push_pull_interval = Duration::ZERO;
        config.coordinates = false;
        config.detector.spread_at_once = false;
        config
    });
    let interval = Config::lan("m", world.next_addr())
        .gossip_interval
        .as_secs_f64();
    world.start_as_cluster(&hosts);
    // Wait for the initial membership gossip to die down.
    world.run_for(OVER);
    *world.observer_mut() = Watch::default();
    let since = world.now();
    world.command(hosts[0], |node, now| {
        node.user_event(now, EVENT, &[b'x'; 64], false)
    });
    world.run_for(OVER);
    let watch = world.observer();
    let mut times: Vec<_> = watch
        .deliveries
        .iter()
        .map(|at| at.since(since).as_secs_f64() / interval)
        .collect();
    times.sort_unstable_by(f64::total_cmp);
    Spread {
        times,
        copies: watch.packets as f64 / members as f64,
        members,
    }
}

/// The intervals to reach this fraction of the members, according to Serf's convergence page.
fn page(members: usize, loss: f64, share: f64) -> f64 {
    let growth = 0.5 * FANOUT * (1.0 - loss);
    ((members as f64 + 1.0) * share / (1.0 - share)).ln() / growth
}

/// Runs all experiments. Clusters of 10,000 members are included only in a full run.
pub fn tables(options: &Options, progress: &Progress<'_>) -> Vec<PaperTable> {
    let lines: Vec<_> = REFERENCE
        .iter()
        .filter(|line| options.full || line.members <= 1000)
        .collect();
    let repeats = options.repeats * 10;
    let seeds = crate::sweep::seeds(options.base, repeats);
    // Run the large clusters last and one at a time, because each needs gigabytes of memory.
    let (small, large) = lines.split_at(lines.partition_point(|line| line.members <= 1000));
    // Large clusters take long to build, and need fewer runs.
    let runs = small.len() * repeats + large.len() * options.repeats;
    let run = |line: &&Reference, seed| spread(line.members, line.loss, seed);
    let mut runner = Runner::new(options, progress, runs);
    let mut spreads = runner.run(small, &seeds, run);
    runner.threads = 1;
    spreads.extend(runner.run(large, &seeds[..options.repeats], run));
    let rows = lines
        .iter()
        .zip(&spreads)
        .map(|(line, spreads)| row(line, spreads))
        .collect();
    let columns = [
        "half",
        "90 %",
        "99 %",
        "last",
        "copies",
        "all reached",
        "half, Serf's page",
    ];
    vec![PaperTable {
        title: "Gossip intervals (200 ms) until a user event reaches a given share of the members"
            .to_owned(),
        source: format!(
            "Serf's rules, gossip only; {runs} runs here, and up to 300 in the reference."
        ),
        key: "members, loss",
        columns: columns.map(str::to_owned).to_vec(),
        rows,
        notes: vec![format!(
            "`all reached` is the share of runs in which gossip reached every member; state \
             exchanges deliver the event to any that it missed.{}",
            if options.full {
                ""
            } else {
                " Use --full to include clusters of 10,000."
            }
        )],
    }]
}

fn row(line: &Reference, spreads: &[Spread]) -> Row {
    let mean_of = |share: f64| {
        let times: Vec<_> = spreads
            .iter()
            .filter_map(|spread| spread.reached(share))
            .collect();
        mean(&times)
    };
    let last: Vec<_> = spreads
        .iter()
        .filter_map(|spread| quantile(&spread.times, 1.0))
        .collect();
    let copies: Vec<_> = spreads.iter().map(|spread| spread.copies).collect();
    let reached = spreads
        .iter()
        .filter(|spread| spread.times.len() == spread.members)
        .count();
    let [half, nine_tenths, ninety_nine, slowest] = line.times;
    let ninety_nine = Some(ninety_nine).filter(|time| !time.is_nan());
    let cell = |ours: Option<f64>, paper: f64| Cell {
        ours,
        paper: Some(paper),
    };
    Row {
        name: format!("{}, {:.0} %", line.members, line.loss * 100.0),
        cells: vec![
            cell(mean_of(0.5), half),
            cell(mean_of(0.9), nine_tenths),
            Cell {
                ours: mean_of(0.99).filter(|_| ninety_nine.is_some()),
                paper: ninety_nine,
            },
            cell(mean(&last), slowest),
            cell(mean(&copies), line.copies),
            cell(
                Some(reached as f64 / spreads.len() as f64),
                line.all_reached,
            ),
            Cell {
                ours: None,
                paper: Some(page(line.members, line.loss, 0.5)),
            },
        ],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With 100 members and no loss, the figures match the reference to within the precision of 20
    /// runs.
    #[test]
    #[cfg_attr(debug_assertions, ignore = "long")]
    fn an_event_spreads_as_fast_as_serfs_rules_say() {
        let reference = &REFERENCE[1];
        let spreads: Vec<Spread> = crate::sweep::seeds(4, 20)
            .iter()
            .map(|seed| spread(100, 0.0, *seed))
            .collect();
        let row = row(reference, &spreads);
        for (cell, column) in
            row.cells
                .iter()
                .zip(["half", "90 %", "99 %", "last", "copies", "all reached"])
        {
            let ours = cell.ours.expect("the cell has our result");
            let paper = cell.paper.expect("the cell has a reference result");
            assert!(
                (ours / paper - 1.0).abs() <= 0.2,
                "{column}: {ours:.2}, reference {paper}"
            );
        }
    }

    /// With 30 nodes, Serf's convergence page gives 50% after 0.46 s and 99% after 1.07 s.
    #[test]
    fn the_formula_matches_serfs_convergence_page() {
        assert!((page(30, 0.0, 0.5) * 0.2 - 0.46).abs() < 0.01);
        assert!((page(30, 0.0, 0.99) * 0.2 - 1.07).abs() < 0.01);
    }
}
