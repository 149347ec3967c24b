//! Reproduces experiments from published papers with this core, and prints both sets of results
//! side by side.
//!
//! Each paper has a module with its setup, its published figures and their source, and a function
//! that returns [`PaperTable`]s. SWIM and Lifeguard serve as conformance tests. If the plain modes
//! do not match those papers, the simulator is wrong, and its results for Thane's own rules cannot
//! be trusted.

pub mod demers;
pub mod lifeguard;
pub mod rapid;
pub mod spread;
pub mod swim;
pub mod vivaldi;

use std::fmt::Write as _;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use serde::Serialize;
use thane_core::sync::lock;
use thane_wire::SortExt;

use crate::Latency;

/// Options for reproducing a paper.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// How many times each cell of an experiment is run, with different seeds. At least 1.
    pub repeats: usize,
    /// Whether to run every cell of the paper's grids rather than a sample.
    pub full: bool,
    /// The number of concurrent runs. It does not affect the results.
    pub threads: usize,
    /// The number from which all seeds derive.
    pub base: u64,
}

/// A callback that receives the number of finished runs and the total.
pub type Progress<'a> = dyn Fn(usize, usize) + Sync + 'a;

/// A paper whose experiments can be reproduced.
#[derive(Debug, Clone, Copy)]
pub struct Paper {
    /// Its name on the command line.
    pub name: &'static str,
    /// Authors, title, venue and year.
    pub citation: &'static str,
    /// Runs the experiments.
    pub run: fn(&Options, &Progress<'_>) -> Vec<PaperTable>,
}

/// All papers, sorted by name.
pub const PAPERS: &[Paper] = &[
    Paper {
        name: "demers",
        citation: "Demers, Greene, Hauser, Irish, Larson, Shenker, Sturgis, Swinehart, Terry: \
                   Epidemic Algorithms for Replicated Database Maintenance, PODC 1987",
        run: demers::tables,
    },
    Paper {
        name: "lifeguard",
        citation: "Dadgar, Phillips, Currey: Lifeguard: Local Health Awareness for More Accurate \
                   Failure Detection, DSN 2018",
        run: lifeguard::tables,
    },
    Paper {
        name: "lifeguard-tuning",
        citation: "The Lifeguard paper, Table VII: other alphas and betas",
        run: lifeguard::tuning,
    },
    Paper {
        name: "rapid",
        citation: "Suresh, Malkhi, Gopalan, Porto Carreiro, Lokhandwala: Stable and Consistent \
                   Membership at Scale with Rapid, ATC 2018",
        run: rapid::tables,
    },
    Paper {
        name: "rapid-exact",
        citation: "The Rapid paper: its failure scenarios over many seeds, with Thane's steady \
                   rules only",
        run: rapid::exact,
    },
    Paper {
        name: "spread",
        citation: "Serf's convergence page, and a simulation of its gossip",
        run: spread::tables,
    },
    Paper {
        name: "swim",
        citation: "Das, Gupta, Motivala: SWIM: Scalable Weakly-consistent Infection-style Process \
                   Group Membership Protocol, DSN 2002",
        run: swim::tables,
    },
    Paper {
        name: "vivaldi",
        citation: "Dabek, Cox, Kaashoek, Morris: Vivaldi: A Decentralized Network Coordinate \
                   System, SIGCOMM 2004",
        run: vivaldi::tables,
    },
];

/// A table from a paper, with our results next to the published results.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct PaperTable {
    /// Its title.
    pub title: String,
    /// Where the table appears in the paper, and how many runs we made.
    pub source: String,
    /// The heading of the first column.
    pub key: &'static str,
    /// The names of the columns, with units.
    pub columns: Vec<String>,
    /// The rows.
    pub rows: Vec<Row>,
    /// Differences that matter for the comparison.
    pub notes: Vec<String>,
}

/// A row.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Row {
    /// Its name.
    pub name: String,
    /// One cell per column.
    pub cells: Vec<Cell>,
}

/// Our result and the paper's. Either may be missing.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Cell {
    /// Our result.
    pub ours: Option<f64>,
    /// The paper's result.
    pub paper: Option<f64>,
}

impl Cell {
    /// Creates a cell with both results.
    pub fn both(ours: f64, paper: f64) -> Self {
        Self {
            ours: Some(ours),
            paper: Some(paper),
        }
    }

    /// Creates a cell that has no published result.
    pub fn ours(ours: Option<f64>) -> Self {
        Self { ours, paper: None }
    }
}

impl PaperTable {
    /// Formats the table as text. Each column shows our result, next to the paper's if it has one.
    pub fn text(&self) -> String {
        let mut out = format!("{}\n{}\n\n", self.title, self.source);
        let first = self
            .rows
            .iter()
            .map(|row| row.name.len())
            .chain([self.key.len()])
            .max()
            .unwrap_or(0);
        let mut lines = vec![format!("{:<first$}", self.key), " ".repeat(first)];
        lines.extend(self.rows.iter().map(|row| format!("{:<first$}", row.name)));
        for (at, column) in self.columns.iter().enumerate() {
            let cells: Vec<_> = self.rows.iter().map(|row| row.cells[at]).collect();
            let has_paper = cells.iter().any(|cell| cell.paper.is_some());
            let ours = figures(cells.iter().map(|cell| cell.ours));
            let paper = figures(cells.iter().map(|cell| cell.paper));
            let width = |head: &str, cells: &[String]| {
                cells
                    .iter()
                    .map(String::len)
                    .chain([head.len()])
                    .max()
                    .unwrap_or(0)
            };
            let mut left = width("ours", &ours);
            let right = if has_paper { width("paper", &paper) } else { 0 };
            let gap = usize::from(has_paper);
            left = left.max(column.len().saturating_sub(right + gap));
            let total = left + gap + right;
            _ = write!(lines[0], "  {column:>total$}");
            _ = write!(lines[1], "  {:>left$}", "ours");
            if has_paper {
                _ = write!(lines[1], " {:>right$}", "paper");
            }
            for (line, (ours, paper)) in lines[2..].iter_mut().zip(ours.iter().zip(&paper)) {
                _ = write!(line, "  {ours:>left$}");
                if has_paper {
                    _ = write!(line, " {paper:>right$}");
                }
            }
        }
        for line in lines {
            out.push_str(line.trim_end());
            out.push('\n');
        }
        for note in &self.notes {
            out.push('\n');
            out.push_str(&wrapped(note, 100));
        }
        out
    }
}

/// Formats a column. If all values are integers, they are printed without decimals.
fn figures(values: impl Iterator<Item = Option<f64>> + Clone) -> Vec<String> {
    let are_counts = values.clone().flatten().all(|value| value.fract() == 0.0);
    values
        .map(|value| match value {
            Some(count) if are_counts => format!("{count:.0}"),
            _ => figure(value),
        })
        .collect()
}

/// Formats a value with three or four significant digits, or as a dash if it is missing.
fn figure(value: Option<f64>) -> String {
    match value {
        None => "-".to_owned(),
        Some(0.0) => "0".to_owned(),
        Some(value) if value.abs() >= 1000.0 => format!("{value:.0}"),
        Some(value) if value.abs() >= 100.0 => format!("{value:.1}"),
        Some(value) if value.abs() >= 0.1 => format!("{value:.2}"),
        Some(value) if value.abs() >= 0.001 => format!("{value:.4}"),
        Some(value) => format!("{value:.1e}"),
    }
}

/// Wraps a paragraph at word boundaries to this width.
pub(crate) fn wrapped(text: &str, width: usize) -> String {
    let options =
        textwrap::Options::new(width).word_splitter(textwrap::WordSplitter::NoHyphenation);
    textwrap::fill(text, options) + "\n"
}

/// Maps items in parallel, preserving their order. `done` receives the number completed after each
/// item.
pub fn for_each<T: Sync, R: Send>(
    items: &[T],
    threads: usize,
    each: impl Fn(&T) -> R + Sync,
    done: impl Fn(usize) + Sync,
) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let results = Mutex::new(Vec::with_capacity(items.len()));
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    let Some(item) = items.get(at) else { return };
                    let result = each(item);
                    let mut results = lock(&results);
                    results.push((at, result));
                    done(results.len());
                }
            });
        }
    });
    let mut results = results.into_inner().unwrap_or_else(PoisonError::into_inner);
    results.sort_indirect_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Runs the batches of one experiment, and reports their progress as a single count.
struct Runner<'a> {
    threads: usize,
    progress: &'a Progress<'a>,
    done: usize,
    total: usize,
}

impl<'a> Runner<'a> {
    fn new(options: &Options, progress: &'a Progress<'a>, total: usize) -> Self {
        Self {
            threads: options.threads,
            progress,
            done: 0,
            total,
        }
    }

    /// Runs every case with every seed, and returns the results of each case in the order of the
    /// seeds.
    fn run<T: Sync, R: Send>(
        &mut self,
        cases: &[T],
        seeds: &[u64],
        each: impl Fn(&T, u64) -> R + Sync,
    ) -> Vec<Vec<R>> {
        let runs: Vec<_> = cases
            .iter()
            .flat_map(|case| seeds.iter().map(move |seed| (case, *seed)))
            .collect();
        let report = |done| (self.progress)(self.done + done, self.total);
        let mut results = for_each(
            &runs,
            self.threads,
            |(case, seed)| each(case, *seed),
            report,
        )
        .into_iter();
        self.done += runs.len();
        cases
            .iter()
            .map(|_| results.by_ref().take(seeds.len()).collect())
            .collect()
    }
}

/// A quantile (0 to 1) of the values, or `None` if there are none.
pub(crate) fn quantile(values: &[f64], share: f64) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    crate::lab::quantile(&sorted, share)
}

/// The mean, or `None` if there are no values.
pub(crate) fn mean(values: &[f64]) -> Option<f64> {
    (!values.is_empty()).then(|| values.iter().sum::<f64>() / values.len() as f64)
}

/// The latency between processes on one machine.
const LOOPBACK: Latency = Latency::Uniform {
    from: Duration::from_micros(50),
    to: Duration::from_micros(200),
};

/// Members are named by their numbers.
fn number(name: &str) -> Option<usize> {
    name.strip_prefix("m-")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_aligns_our_results_with_the_published_ones() {
        let table = PaperTable {
            title: "Load".to_owned(),
            source: "Figure 2".to_owned(),
            key: "members",
            columns: vec!["messages sent".to_owned(), "back s".to_owned()],
            rows: vec![
                Row {
                    name: "6".to_owned(),
                    cells: vec![Cell::both(2.0, 2.01), Cell::ours(None)],
                },
                Row {
                    name: "10000".to_owned(),
                    cells: vec![Cell::both(1234.4, 0.0005), Cell::ours(Some(0.0))],
                },
            ],
            notes: vec!["A note.".to_owned()],
        };
        let lines = [
            "Load",
            "Figure 2",
            "",
            "members  messages sent  back s",
            "           ours  paper    ours",
            "6          2.00   2.01       -",
            "10000      1234 5.0e-4       0",
            "",
            "A note.",
            "",
        ];
        let wanted = lines.join("\n");
        assert_eq!(table.text(), wanted);
    }

    #[test]
    fn results_come_in_order_from_any_number_of_threads() {
        let items: Vec<u64> = (0..100).collect();
        for threads in [0, 1, 7] {
            let seen = AtomicUsize::new(0);
            let squares = for_each(
                &items,
                threads,
                |item| item * item,
                |done| {
                    seen.fetch_max(done, Ordering::Relaxed);
                },
            );
            assert_eq!(
                squares,
                items.iter().map(|item| item * item).collect::<Vec<_>>()
            );
            assert_eq!(seen.into_inner(), 100);
        }
    }

    #[test]
    fn quantiles_and_means() {
        let values = [5.0, 1.0, 3.0, 2.0, 4.0];
        assert_eq!(
            (
                quantile(&values, 0.5),
                quantile(&values, 1.0),
                quantile(&[], 0.5)
            ),
            (Some(3.0), Some(5.0), None)
        );
        assert_eq!((mean(&values), mean(&[])), (Some(3.0), None));
    }
}
