//! Demers et al. (PODC 1987): rumor spreading among 1000 sites, Tables 1 to 3.
//!
//! The paper does not specify what happens within a cycle. The following interpretation reproduces
//! its figures:
//!
//! * All sites act simultaneously. Each spreader (push) or each site (pull) picks one peer
//!   uniformly at random. No messages are lost.
//! * A site that receives the rumor starts spreading it in the next cycle.
//! * A contact is useless if the receiver already had the rumor at the start of the cycle.
//! * With feedback and a counter, a spreader stops after `k` consecutive useless contacts. With
//!   pull, all of a spreader's contacts in a cycle count as one contact, which is useless only if
//!   every one of them is useless.
//! * In the blind variant with a coin, a spreader stops after each contact with probability `1/k`.
//!
//! The paper's mean delays are omitted. With push, they exceed the mean cycle in which the rumor
//! arrives in our runs by up to three cycles, and the paper does not say what it averages.

use super::{Cell, Options, PaperTable, Progress, Row, for_each};
use crate::estimate::Estimate;
use crate::rng::SimRng;

/// The number of sites. One of them starts with the rumor.
const SITES: usize = 1000;
/// Runs per row and repeat.
const RUNS: usize = 300;

/// The explanation of the columns.
const NOTE: &str = "'missed' is the share of sites that never received the rumor. 'traffic' is the number of \
     rumor messages per site. +- is the standard error of our figures. The paper's figures also \
     have errors, but it does not state its number of runs.";

/// The direction of contacts, and the condition on which a spreader stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Variant {
    /// Spreaders push, and stop after `k` consecutive useless calls.
    PushCounter,
    /// Spreaders push, and stop at random.
    PushCoin,
    /// All sites pull. A spreader stops after `k` consecutive cycles in which it received only
    /// useless requests.
    PullCounter,
}

/// The figures of a published row, exactly as printed: the fraction of sites that never receive the
/// rumor, the messages per site, and the cycle of the last delivery.
type Published = [&'static str; 3];

/// A table as published.
#[derive(Debug)]
struct Table {
    title: &'static str,
    variant: Variant,
    /// One row for each `k`, starting at 1.
    rows: &'static [Published],
}

const TABLES: [Table; 3] = [
    Table {
        title: "Push, with feedback: a site stops after k useless contacts in a row",
        variant: Variant::PushCounter,
        rows: &[
            ["0.18", "1.7", "16.8"],
            ["0.037", "3.3", "16.9"],
            ["0.011", "4.5", "17.4"],
            ["0.0036", "5.6", "17.5"],
            ["0.0012", "6.7", "17.7"],
        ],
    },
    Table {
        title: "Push, blind: a site stops after each contact with a probability of 1 in k",
        variant: Variant::PushCoin,
        rows: &[
            ["0.96", "0.04", "38"],
            ["0.20", "1.6", "33"],
            ["0.060", "2.8", "32"],
            ["0.021", "3.9", "32"],
            ["0.008", "4.9", "32"],
        ],
    },
    Table {
        title: "Pull, with feedback: a site stops after k useless cycles in a row",
        variant: Variant::PullCounter,
        rows: &[
            ["0.031", "2.7", "17.6"],
            ["0.00058", "4.5", "15.4"],
            ["0.0000040", "6.1", "14.0"],
        ],
    },
];

/// The state of a site.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Site {
    /// It does not have the rumor.
    Susceptible,
    /// It is spreading the rumor, and has had this many consecutive useless contacts.
    Spreading(u32),
    /// It has the rumor, but has stopped spreading it.
    Silent,
}

/// The outcome of one run.
#[derive(Debug, Default)]
struct Run {
    residue: f64,
    traffic: f64,
    last: f64,
}

fn run(variant: Variant, k: u32, seed: u64) -> Run {
    let mut chance = SimRng::new(seed, "demers", 0);
    let mut sites = vec![Site::Susceptible; SITES];
    sites[0] = Site::Spreading(0);
    let mut sent: u64 = 0;
    let mut reached: u64 = 1;
    let mut last: u32 = 0;
    for cycle in 1.. {
        if !sites.iter().any(|site| matches!(site, Site::Spreading(_))) {
            break;
        }
        // The state at the start of the cycle.
        let before = sites.clone();
        // For each spreader that had contacts, whether any of them was useful.
        let mut useful = vec![None; SITES];
        for (caller, site) in before.iter().enumerate() {
            let is_pull = variant == Variant::PullCounter;
            if !is_pull && !matches!(site, Site::Spreading(_)) {
                continue;
            }
            let called = chance.other_than(caller, SITES);
            let (from, to) = if is_pull {
                (called, caller)
            } else {
                (caller, called)
            };
            if !matches!(before[from], Site::Spreading(_)) {
                continue;
            }
            sent += 1;
            let is_news = before[to] == Site::Susceptible;
            useful[from] = Some(is_news || useful[from] == Some(true));
            if sites[to] == Site::Susceptible {
                sites[to] = Site::Spreading(0);
                reached += 1;
                last = cycle;
            }
        }
        for (site, useful) in sites.iter_mut().zip(useful) {
            if let (Site::Spreading(useless), Some(useful)) = (&mut *site, useful) {
                *useless = if useful { 0 } else { *useless + 1 };
                let stops = match variant {
                    Variant::PushCoin => chance.chance(1.0 / f64::from(k)),
                    Variant::PushCounter | Variant::PullCounter => *useless == k,
                };
                if stops {
                    *site = Site::Silent;
                }
            }
        }
    }
    let all = SITES as f64;
    Run {
        residue: 1.0 - reached as f64 / all,
        traffic: sent as f64 / all,
        last: f64::from(last),
    }
}

/// The means of a row: residue, traffic and last cycle.
fn measure(
    variant: Variant,
    k: u32,
    seeds: &[u64],
    threads: usize,
    done: impl Fn(usize) + Sync,
) -> [Estimate; 3] {
    let runs = for_each(seeds, threads, |seed| run(variant, k, *seed), done);
    let mut residue = Estimate::over(&runs, |run| run.residue);
    // Even if no run missed a site, the estimate is uncertain by one site.
    residue.error = residue.error.max(1.0 / (SITES * seeds.len()) as f64);
    [
        residue,
        Estimate::over(&runs, |run| run.traffic),
        Estimate::over(&runs, |run| run.last),
    ]
}

/// Parses a printed figure into its value and its maximum rounding error.
fn read(printed: &str) -> (f64, f64) {
    let decimals = printed
        .split_once('.')
        .map_or(0, |(_, decimals)| decimals.len());
    let value: f64 = printed
        .parse()
        .expect("invariant: the published figures parse as numbers");
    (value, 0.5 / 10.0_f64.powi(decimals as i32))
}

/// Runs all three tables.
pub fn tables(options: &Options, progress: &Progress<'_>) -> Vec<PaperTable> {
    let seeds = crate::sweep::seeds(options.base, options.repeats * RUNS);
    let rows: usize = TABLES.iter().map(|table| table.rows.len()).sum();
    let mut before: usize = 0;
    let mut tables = Vec::new();
    for (number, table) in (1..).zip(&TABLES) {
        let mut lines = Vec::new();
        for (k, published) in (1..).zip(table.rows) {
            let done = |done: usize| progress(before + done, rows * seeds.len());
            let ours = measure(table.variant, k, &seeds, options.threads, done);
            before += seeds.len();
            let cells = ours.iter().zip(published).flat_map(|(ours, paper)| {
                [
                    Cell::both(ours.mean, read(paper).0),
                    Cell::ours(Some(ours.error)),
                ]
            });
            lines.push(Row {
                name: k.to_string(),
                cells: cells.collect(),
            });
        }
        tables.push(PaperTable {
            title: table.title.to_owned(),
            source: format!("Table {number}; 1000 sites, {} runs per row.", seeds.len()),
            key: "k",
            columns: ["missed", "+-", "traffic", "+-", "last cycle", "+-"]
                .map(str::to_owned)
                .to_vec(),
            rows: lines,
            notes: vec![NOTE.to_owned()],
        });
    }
    tables
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(debug_assertions, ignore = "long")]
    fn all_rows_come_out_as_published() {
        let seeds: Vec<u64> = crate::sweep::seeds(1, RUNS);
        for Table {
            title,
            variant,
            rows,
        } in &TABLES
        {
            for (k, figures) in (1..).zip(*rows) {
                let ours: [Estimate; 3] = measure(*variant, k, &seeds, 2, |_done| {});
                for (ours, printed) in ours.into_iter().zip(figures) {
                    let (paper, rounded_by): (f64, f64) = read(printed);
                    assert!(
                        ours.agrees_with(paper, rounded_by),
                        "{title}, k = {k}: {ours:?}, paper {printed}"
                    );
                }
            }
        }
    }

    #[test]
    fn printed_figures_yield_their_rounding_error() {
        assert_eq!((read("38"), read("17.5")), ((38.0, 0.5), (17.5, 0.05)));
    }
}
