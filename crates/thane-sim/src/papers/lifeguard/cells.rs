//! The experiments' parameter grids, and a representative sample of them.
//!
//! A cell is one combination of parameters. Running every cell ten times takes hours, so we sample
//! the grid. We run every third value for the number of anomalous members, and let it represent the
//! two adjacent values. Cells with similar results are merged: blocks shorter than a probe cause no
//! failures, and one second of normal operation is enough to refute almost every false accusation.
//! Each sampled cell is weighted by the number of cells that it represents, so means over the
//! sample are comparable with means over the grid.

use std::time::Duration;

use super::run::Fault;

/// Tables II and III: the number of anomalous members.
const MEMBERS: [u64; 9] = [1, 4, 8, 12, 16, 20, 24, 28, 32];
/// The duration of an anomaly, in milliseconds.
const BLOCKS_MS: [u64; 6] = [128, 512, 2048, 8192, 16_384, 32_768];
/// Table III: the time between anomalies, in milliseconds.
const BETWEEN_MS: [u64; 8] = [1, 4, 16, 64, 256, 1024, 4096, 16_384];
/// How many times the paper repeats each cell.
pub const REPEATS: usize = 10;

/// The sampled member counts, with their weights.
const MEMBERS_SAMPLED: [(u64, u32); 3] = [(4, 3), (16, 3), (28, 3)];
/// Sampled block durations and the intervals to run with them, each with its weight.
type Blocks<'a> = (&'a [(u64, u32)], &'a [(u64, u32)]);
const BLOCKS_SAMPLED: [Blocks<'static>; 3] = [
    (&[(512, 2)], &[(16, 8)]),
    (&[(2048, 1)], &[(1, 1), (4, 1), (16, 6)]),
    (
        &[(8192, 1), (16_384, 1), (32_768, 1)],
        &[(1, 1), (4, 2), (64, 2), (1024, 3)],
    ),
];

/// The cells to run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grid {
    /// Cells of the Interval experiment, with their weights.
    pub interval: Vec<(Fault, u32)>,
    /// Cells of the Threshold experiment.
    pub threshold: Vec<Fault>,
}

impl Grid {
    /// All cells of the paper.
    pub fn full() -> Self {
        let all = |of: &[u64]| of.iter().map(|millis| (*millis, 1)).collect::<Vec<_>>();
        Self {
            interval: interval(&all(&MEMBERS), &all(&BLOCKS_MS), &all(&BETWEEN_MS)),
            threshold: threshold(&MEMBERS, &BLOCKS_MS),
        }
    }

    /// The sampled grid. Threshold runs are short, so they cover every member count, but only the
    /// anomalies that last long enough to be detected.
    pub fn sample() -> Self {
        let cells = BLOCKS_SAMPLED
            .iter()
            .flat_map(|(blocks, between)| interval(&MEMBERS_SAMPLED, blocks, between));
        Self {
            interval: cells.collect(),
            threshold: threshold(&MEMBERS, &BLOCKS_MS[3..]),
        }
    }

    /// A smaller sample for Table VII, which has many rows. It uses cells in which Lifeguard has
    /// false positives.
    pub fn tuning_sample() -> Self {
        let between = [(1, 1), (4, 1), (16, 1), (64, 2)];
        Self {
            interval: interval(&[(28, 1)], &[(16_384, 1)], &between),
            threshold: threshold(&[28], &BLOCKS_MS[3..]),
        }
    }
}

fn interval(
    members: &[(u64, u32)],
    blocks: &[(u64, u32)],
    between: &[(u64, u32)],
) -> Vec<(Fault, u32)> {
    let mut cells = Vec::new();
    for (members, by_members) in members {
        for (block, by_block) in blocks {
            for (between, by_between) in between {
                let fault = fault(*members, *block, Some(*between));
                cells.push((fault, by_members * by_block * by_between));
            }
        }
    }
    cells
}

fn threshold(members: &[u64], blocks: &[u64]) -> Vec<Fault> {
    members
        .iter()
        .flat_map(|members| blocks.iter().map(|block| fault(*members, *block, None)))
        .collect()
}

fn fault(members: u64, block: u64, between: Option<u64>) -> Fault {
    let ms = Duration::from_millis;
    Fault {
        members: members as usize,
        block: ms(block),
        between: between.map(ms),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_grids_match_the_paper_and_the_sample_represents_them() {
        let full = Grid::full();
        let sample = Grid::sample();
        assert_eq!(
            (
                full.interval.len() * REPEATS,
                full.threshold.len() * REPEATS
            ),
            (4320, 540)
        );
        assert_eq!(
            sample
                .interval
                .iter()
                .map(|(_, weight)| weight)
                .sum::<u32>(),
            432
        );
        assert!(
            sample
                .interval
                .iter()
                .all(|(cell, _)| full.interval.contains(&(*cell, 1)))
        );
        assert!(
            sample
                .threshold
                .iter()
                .all(|cell| full.threshold.contains(cell))
        );
    }
}
