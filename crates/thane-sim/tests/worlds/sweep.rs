//! Runs the standard fault mix for many seeds, under all checkers.
//!
//! By default, each run uses 400 new seeds, derived from a base number that it prints. Set
//! `THANE_SIM_SEEDS` to run more, `THANE_SIM_BASE` to repeat a run, or `THANE_SIM_SEED` to run a
//! single seed.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher as _, Hasher as _};
use std::io::Write as _;

use thane_sim::Scenario;
use thane_sim::sweep::{News, Summary, seeds, sweep};

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name} is {text:?}, but it must be a number")),
    )
}

/// A fresh random number, taken from the standard library's hash seed.
fn fresh() -> u64 {
    RandomState::new().build_hasher().finish() >> 24
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_standard_mix_of_faults_keeps_every_rule() {
    if let Some(seed) = number("THANE_SIM_SEED") {
        let scenario = Scenario::draw(seed);
        println!("{scenario}");
        match scenario.run() {
            Ok(report) => println!("{report:#?}"),
            Err(failure) => panic!("{failure}"),
        }
        return;
    }
    keeps_every_rule(number("THANE_SIM_SEEDS").unwrap_or(400) as usize);
}

/// The quick tier's sample of the sweep above.
#[test]
fn a_few_fresh_seeds_keep_every_rule() {
    keeps_every_rule(4);
}

fn keeps_every_rule(count: usize) {
    let base = number("THANE_SIM_BASE").unwrap_or_else(fresh);
    println!("base {base}: thane sim sweep -seeds {count} -base {base}");
    let summary = sweep(&seeds(base, count), 2, |news| {
        if let News::Failed(failure) = news {
            // Bypass the test's output capture, so that the seed is visible even if shrinking never
            // finishes.
            let seed = failure.scenario.parameters.seed;
            let told = format!(
                "seed {seed} FAILED at {}: thane sim sweep -seed {seed}",
                failure.at
            );
            _ = writeln!(std::io::stderr().lock(), "{told}\n{}", failure.cause);
        }
    });
    println!("base {base}, {count} seeds\n{summary}");
    let failures: Vec<String> = summary.failures.iter().map(ToString::to_string).collect();
    assert!(
        failures.is_empty(),
        "base {base}:\n{}\n{summary}",
        failures.join("\n\n")
    );
    if count >= 300 {
        each_fault_fired(&summary);
        let typical = summary.healed_as_typical as f64 / summary.passed as f64;
        assert!(
            typical > 0.5,
            "only {typical:.2} of the runs healed within the typical time"
        );
    }
}

/// A sweep proves nothing about faults that never happened, or rules that were never used.
fn each_fault_fired(summary: &Summary) {
    for (what, count) in summary.tally.iter() {
        assert!(count > 0, "no {what} in the whole sweep");
    }
    assert_eq!(
        summary.by_rules.len(),
        5,
        "some rules were never used: {:?}",
        summary.by_rules
    );
    assert!(summary.events_sent > 0 && summary.queries_asked > 0 && summary.keys_rotated > 0);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_scenario_repeats_bit_for_bit() {
    for seed in seeds(1, 3) {
        let scenario = Scenario::draw(seed);
        let run = || match scenario.run() {
            Ok(report) => report,
            Err(failure) => panic!("{failure}"),
        };
        assert_eq!(run(), run(), "seed {seed} gave two different runs");
    }
}
