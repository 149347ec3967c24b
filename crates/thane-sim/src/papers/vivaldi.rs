//! Network coordinates: how quickly and accurately they predict round-trip times, on matrices from
//! real networks.
//!
//! In each cycle, every member in turn measures one uniformly chosen peer, without noise. The error
//! is abs(estimate − time) / time, over all ordered pairs whose time is known. Two rule sets are
//! compared: the paper's (two dimensions and a height) and Serf's (eight dimensions, a height, an
//! adjustment and gravity). Members use Serf's rules, which [`thane_core::vivaldi`] reproduces bit
//! for bit. The paper's matrix of 1740 hosts is unavailable, so the reference figures come from an
//! independent implementation of the same rules, run on the matrices that we use.
//!
//! Latencies also change over time. The second table steps through time slices, and measures how
//! well coordinates predict the *next* slice and how far they drift, with and without the latency
//! filter. (Ledlie, Gardner, Seltzer: Network Coordinates in the Wild, NSDI 2007.)

use std::io::Read as _;
use std::time::Duration;

use flate2::read::GzDecoder;
use thane_core::vivaldi::{LatencyFilter, VivaldiClient, VivaldiConfig, distance, raw_distance};

use super::{Cell, Options, PaperTable, Progress, Row, Runner, mean, quantile};
use crate::network::Matrix;
use crate::rng::SimRng;

/// The cycles after which the error is measured.
const CYCLES: [usize; 5] = [10, 30, 100, 300, 1000];
/// The number of hosts in the `PlanetLab` matrices.
const PLANETLAB_HOSTS: usize = 490;
/// The number of devices in the Seattle slices.
const SEATTLE_DEVICES: usize = 99;
/// The number of fixed neighbors that each device measures.
const NEIGHBOURS: usize = 16;
/// The number of slices before drift and error are measured.
const WARM_UP: usize = 12;

/// Measured round-trip times in milliseconds. Missing values are NaN.
#[derive(Debug, Clone)]
pub struct Times {
    name: &'static str,
    places: usize,
    ms: Vec<f64>,
}

impl Times {
    /// Reads a row-major matrix in units of `unit_ms`. A value of 0 means missing.
    fn from_rows(name: &'static str, numbers: &[u16], places: usize, unit_ms: f64) -> Self {
        assert!(
            numbers.len() == places * places,
            "{name} is not a square matrix of {places} places"
        );
        let time = |(index, number): (usize, &u16)| {
            let is_known = *number > 0 && index / places != index % places;
            if is_known {
                f64::from(*number) * unit_ms
            } else {
                f64::NAN
            }
        };
        Self {
            name,
            places,
            ms: numbers.iter().enumerate().map(time).collect(),
        }
    }

    /// Reads a symmetric matrix from its lower triangle.
    fn from_half(name: &'static str, numbers: &[u16], places: usize, unit_ms: f64) -> Self {
        let mut rows = vec![0; places * places];
        let pairs = (0..places).flat_map(|from| (0..from).map(move |to| (from, to)));
        for ((from, to), number) in pairs.zip(numbers) {
            rows[from * places + to] = *number;
            rows[to * places + from] = *number;
        }
        Self::from_rows(name, &rows, places, unit_ms)
    }

    /// Copies the latencies between distinct places from a matrix.
    pub fn from_matrix(name: &'static str, matrix: &Matrix) -> Self {
        let places = matrix.places();
        let time = |index: usize| {
            let from = index / places;
            let to = index % places;
            if from == to {
                f64::NAN
            } else {
                matrix.rtt(from, to).as_secs_f64() * 1e3
            }
        };
        Self {
            name,
            places,
            ms: (0..places * places).map(time).collect(),
        }
    }

    fn between(&self, from: usize, to: usize) -> Option<f64> {
        Some(self.ms[from * self.places + to]).filter(|ms| ms.is_finite())
    }
}

/// The result of one set of rules with one matrix.
#[derive(Debug, Clone, PartialEq)]
pub struct Accuracy {
    /// The median relative error after 10, 30, 100, 300 and 1000 cycles.
    pub medians: Vec<f64>,
    /// The 90th percentile of the final relative error.
    pub p90: f64,
    /// The median absolute error at the end, in milliseconds.
    pub absolute_ms: f64,
}

/// The paper's rules: two dimensions and a height, nothing else.
pub fn plain_rules() -> VivaldiConfig {
    VivaldiConfig {
        dimensionality: 2,
        adjustment_window: 0,
        latency_filter: 1,
        // Gravity this weak has no effect.
        gravity_rho: 1e9,
        ..VivaldiConfig::default()
    }
}

fn clients(config: &VivaldiConfig, count: usize) -> Vec<VivaldiClient> {
    vec![
        VivaldiClient::new(config.clone()).expect("invariant: the experiment's settings are valid");
        count
    ]
}

/// One member measures the latency to another.
fn measure(
    clients: &mut [VivaldiClient],
    filter: &mut LatencyFilter,
    from: usize,
    to: usize,
    ms: f64,
    rng: &mut SimRng,
) {
    let theirs = clients[to].coordinate().clone();
    let rtt = Duration::from_secs_f64(ms / 1e3);
    // As in a real member, a time above ten seconds is rejected and leaves the coordinate
    // unchanged.
    let _learnt = clients[from]
        .update(filter, &theirs, rtt, &mut || rng.unit())
        .is_ok();
}

/// Runs one set of rules on one matrix, with one seed.
pub fn accuracy(times: &Times, rules: &VivaldiConfig, seed: u64) -> Accuracy {
    let mut rng = SimRng::new(seed, "vivaldi", 0);
    let mut clients = clients(rules, times.places);
    let mut medians = Vec::new();
    for cycle in 1..=CYCLES[CYCLES.len() - 1] {
        for from in 0..times.places {
            // Pick a peer uniformly at random.
            let to = (from + 1 + rng.below(times.places - 1)) % times.places;
            if let Some(ms) = times.between(from, to) {
                // Members rarely meet the same peer twice, so there is nothing to filter.
                measure(
                    &mut clients,
                    &mut LatencyFilter::default(),
                    from,
                    to,
                    ms,
                    &mut rng,
                );
            }
        }
        if CYCLES.contains(&cycle) {
            medians.extend(quantile(&errors(times, &clients), 0.5));
        }
    }
    let absolute: Vec<_> = pairs(times)
        .map(|(from, to, ms)| (estimate_ms(&clients, from, to) - ms).abs())
        .collect();
    Accuracy {
        medians,
        p90: quantile(&errors(times, &clients), 0.9).unwrap_or(f64::NAN),
        absolute_ms: quantile(&absolute, 0.5).unwrap_or(f64::NAN),
    }
}

fn pairs(times: &Times) -> impl Iterator<Item = (usize, usize, f64)> + '_ {
    (0..times.places * times.places).filter_map(|index| {
        let from = index / times.places;
        let to = index % times.places;
        Some((from, to, times.between(from, to)?))
    })
}

fn estimate_ms(clients: &[VivaldiClient], from: usize, to: usize) -> f64 {
    distance(clients[from].coordinate(), clients[to].coordinate())
        .map_or(f64::NAN, |rtt| rtt.as_secs_f64() * 1e3)
}

fn errors(times: &Times, clients: &[VivaldiClient]) -> Vec<f64> {
    pairs(times)
        .map(|(from, to, ms)| (estimate_ms(clients, from, to) - ms).abs() / ms)
        .collect()
}

/// The Azure regions, and two slices of `PlanetLab`.
pub fn matrices() -> Vec<Times> {
    vec![
        Times::from_matrix("Azure, 50 regions", &Matrix::azure()),
        Times::from_half(
            "PlanetLab, 490 hosts, slice 1",
            &unpacked(include_bytes!("../../data/planetlab-t01.u16.gz")),
            PLANETLAB_HOSTS,
            0.1,
        ),
        Times::from_half(
            "PlanetLab, 490 hosts, slice 10",
            &unpacked(include_bytes!("../../data/planetlab-t10.u16.gz")),
            PLANETLAB_HOSTS,
            0.1,
        ),
    ]
}

/// A rule set with its reference figures for each of [`matrices`]: the medians, followed by the
/// 90th percentile and the absolute error where they are known.
struct Rules {
    name: &'static str,
    config: VivaldiConfig,
    reference: [[Option<f64>; 7]; 3],
}

fn rules() -> [Rules; 2] {
    let medians_only = |medians: [f64; 5]| std::array::from_fn(|at| medians.get(at).copied());
    [
        Rules {
            name: "2-D + height (paper)",
            config: plain_rules(),
            reference: [
                medians_only([0.441, 0.289, 0.122, 0.084, 0.077]),
                medians_only([0.464, 0.352, 0.125, 0.104, 0.093]),
                medians_only([0.459, 0.334, 0.117, 0.100, 0.088]),
            ],
        },
        Rules {
            name: "Serf's",
            config: VivaldiConfig::default(),
            reference: [
                [0.302, 0.216, 0.087, 0.068, 0.063, 0.217, 7.4].map(Some),
                [0.361, 0.333, 0.121, 0.090, 0.080, 0.340, 8.9].map(Some),
                [0.355, 0.320, 0.111, 0.082, 0.073, 0.287, 8.1].map(Some),
            ],
        },
    ]
}

/// How coordinates develop over time.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Wandering {
    /// The median relative error against the next slice.
    pub error: f64,
    /// The mean distance that a coordinate moves per slice, in milliseconds.
    pub drift_ms: f64,
}

/// Runs one set of rules over the Seattle slices.
pub fn wandering(slices: &[Times], rules: &VivaldiConfig, seed: u64) -> Wandering {
    let mut rng = SimRng::new(seed, "wandering", 0);
    let mut clients = clients(rules, SEATTLE_DEVICES);
    let neighbours: Vec<Vec<usize>> = (0..SEATTLE_DEVICES)
        .map(|from| {
            let others = (0..SEATTLE_DEVICES).filter(|other| *other != from);
            rng.sample(others.collect(), NEIGHBOURS)
        })
        .collect();
    let mut filters = vec![vec![LatencyFilter::default(); NEIGHBOURS]; SEATTLE_DEVICES];
    let mut wrong = Vec::new();
    let mut moved = Vec::new();
    for (number, slice) in slices.iter().enumerate() {
        let before: Vec<_> = clients
            .iter()
            .map(|client| client.coordinate().clone())
            .collect();
        for at in 0..NEIGHBOURS {
            for from in 0..SEATTLE_DEVICES {
                let to = neighbours[from][at];
                if let Some(ms) = slice.between(from, to) {
                    measure(&mut clients, &mut filters[from][at], from, to, ms, &mut rng);
                }
            }
        }
        let Some(next) = slices.get(number + 1).filter(|_| number >= WARM_UP) else {
            continue;
        };
        wrong.extend(errors(next, &clients));
        // The distance between two coordinates includes both of their heights. Subtract the height
        // that they have in common, because it is not movement.
        let way = |(client, was): (&VivaldiClient, &_)| {
            let raw = raw_distance(client.coordinate(), was)?;
            Some((raw - client.coordinate().height.min(was.height) * 2.0) * 1e3)
        };
        moved.extend(clients.iter().zip(&before).filter_map(way));
    }
    Wandering {
        error: quantile(&wrong, 0.5).unwrap_or(f64::NAN),
        drift_ms: mean(&moved).unwrap_or(f64::NAN),
    }
}

/// Successive time slices of round-trip times between personal devices in one city.
pub fn seattle() -> Vec<Times> {
    unpacked(include_bytes!("../../data/seattle.u16.gz"))
        .chunks(SEATTLE_DEVICES * SEATTLE_DEVICES)
        .map(|slice| Times::from_rows("Seattle, 99 devices", slice, SEATTLE_DEVICES, 1.0))
        .collect()
}

/// Decodes a gzipped file in `data`, which holds the low bytes of 16-bit numbers followed by their
/// high bytes.
fn unpacked(file: &[u8]) -> Vec<u16> {
    let mut bytes = Vec::new();
    GzDecoder::new(file)
        .read_to_end(&mut bytes)
        .expect("invariant: the bundled data is intact");
    let (low, high) = bytes.split_at(bytes.len() / 2);
    low.iter()
        .zip(high)
        .map(|(low, high)| u16::from_le_bytes([*low, *high]))
        .collect()
}

/// Runs all experiments.
pub fn tables(options: &Options, progress: &Progress<'_>) -> Vec<PaperTable> {
    let matrices = matrices();
    let rules = rules();
    // Use at least three seeds, like the reference.
    let seeds = crate::sweep::seeds(options.base, options.repeats.max(3));
    let cases: Vec<_> = (0..matrices.len())
        .flat_map(|matrix| rules.iter().map(move |rules| (matrix, rules)))
        .collect();
    let mut runner = Runner::new(options, progress, cases.len() * seeds.len());
    let reached = runner.run(&cases, &seeds, |(matrix, rules), seed| {
        accuracy(&matrices[*matrix], &rules.config, seed)
    });

    let mut rows = Vec::new();
    for (&(matrix, rules), of_seeds) in cases.iter().zip(&reached) {
        let mut figures: Vec<_> = (0..CYCLES.len())
            .map(|index| mean_of(of_seeds, |run| run.medians[index]))
            .collect();
        figures.push(mean_of(of_seeds, |run| run.p90));
        figures.push(mean_of(of_seeds, |run| run.absolute_ms));
        let cells = figures
            .iter()
            .zip(rules.reference[matrix])
            .map(|(ours, paper)| Cell {
                ours: Some(*ours),
                paper,
            })
            .collect();
        rows.push(Row {
            name: format!("{}: {}", matrices[matrix].name, rules.name),
            cells,
        });
    }
    let mut columns: Vec<_> = CYCLES
        .iter()
        .map(|cycles| format!("{cycles} cycles"))
        .collect();
    columns.extend(["90 %".to_owned(), "error ms".to_owned()]);
    let accuracy = PaperTable {
        title: "Median relative error of coordinates, by number of cycles".to_owned(),
        source: format!(
            "Compared with an independent implementation of the same rules, on the same matrices. \
             Each row uses {} seeds.",
            seeds.len()
        ),
        key: "matrix and rules",
        columns,
        rows,
        notes: vec![
            "The paper reports a median error of 11 % on 1740 hosts (the King matrix, which is no \
             longer available)."
                .to_owned(),
        ],
    };
    vec![accuracy, wandering_table(&seeds)]
}

fn mean_of<T>(runs: &[T], figure: impl Fn(&T) -> f64) -> f64 {
    runs.iter().map(figure).sum::<f64>() / runs.len() as f64
}

fn wandering_table(seeds: &[u64]) -> PaperTable {
    let slices = seattle();
    let row = |name: &str, filter: usize| {
        let config = VivaldiConfig {
            latency_filter: filter,
            ..VivaldiConfig::default()
        };
        let runs: Vec<_> = seeds
            .iter()
            .map(|seed| wandering(&slices, &config, *seed))
            .collect();

        let cells = vec![
            Cell::ours(Some(mean_of(&runs, |run| run.error))),
            Cell::ours(Some(mean_of(&runs, |run| run.drift_ms))),
        ];
        Row {
            name: name.to_owned(),
            cells,
        }
    };
    PaperTable {
        title: "Coordinates under changing latencies: 99 personal devices in Seattle".to_owned(),
        source: format!(
            "Serf's rules over {} time slices, measuring {NEIGHBOURS} fixed peers in each. The \
             first {WARM_UP} slices are not counted.",
            slices.len()
        ),
        key: "latency filter",
        columns: vec![
            "error against the next slice".to_owned(),
            "drift ms a slice".to_owned(),
        ],
        rows: vec![
            row("none", 1),
            row("median of 3 (Serf's)", 3),
            row("median of 5", 5),
        ],
        notes: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An exactly embeddable matrix is learned almost perfectly, and a random matrix is not.
    #[test]
    fn places_on_a_line_are_learned_but_random_latencies_are_not() {
        let places = 12;
        let line = |index: usize| (index / places).abs_diff(index % places) as f64 * 10.0;
        let ms = (0..places * places)
            .map(|index| {
                if line(index) > 0.0 {
                    line(index)
                } else {
                    f64::NAN
                }
            })
            .collect();
        let straight = accuracy(
            &Times {
                name: "line",
                places,
                ms,
            },
            &VivaldiConfig::default(),
            1,
        );
        assert!(straight.medians[4] < 0.03, "{straight:?}");
        let mut rng = SimRng::new(1, "test", 0);
        let ms = (0..places * places)
            .map(|index| {
                if line(index) > 0.0 {
                    10.0 + rng.unit() * 200.0
                } else {
                    f64::NAN
                }
            })
            .collect();
        let chance = accuracy(
            &Times {
                name: "chance",
                places,
                ms,
            },
            &VivaldiConfig::default(),
            1,
        );
        assert!(chance.medians[4] > 3.0 * straight.medians[4], "{chance:?}");
    }

    /// Serf's rules must be within 10% of the reference once the coordinates have settled. Before
    /// that, 25% is allowed, because the reference's three runs are noisy. Only the Azure matrix is
    /// small enough for every test run.
    #[test]
    fn serfs_rules_match_the_reference_accuracy() {
        let azure = &matrices()[0];
        let seeds = crate::sweep::seeds(2004, 6);
        let runs: Vec<Accuracy> = seeds
            .iter()
            .map(|seed| accuracy(azure, &VivaldiConfig::default(), *seed))
            .collect();
        let reference = rules()[1].reference[0];
        for (at, wanted) in reference.iter().enumerate() {
            let wanted = wanted.expect("every cell for Serf's rules has a reference value");
            let ours = match at {
                5 => mean_of(&runs, |run| run.p90),
                6 => mean_of(&runs, |run| run.absolute_ms),
                at => mean_of(&runs, |run| run.medians[at]),
            };
            let tolerance = if at < 3 { 0.25 } else { 0.10 };
            assert!(
                (ours / wanted - 1.0).abs() <= tolerance,
                "column {at}: {ours:.3}, reference {wanted}"
            );
        }
    }

    #[test]
    fn the_filter_keeps_coordinates_calmer_while_times_change() {
        let slices = seattle();
        assert_eq!(slices.len(), 48);
        let run = |latency_filter| {
            wandering(
                &slices,
                &VivaldiConfig {
                    latency_filter,
                    ..VivaldiConfig::default()
                },
                7,
            )
        };
        let without = run(1);
        let with = run(3);
        assert!(
            with.drift_ms < without.drift_ms && with.error < without.error,
            "{without:?}, {with:?}"
        );
    }
}
