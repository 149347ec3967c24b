//! `thane sim sweep`: the standard mix of faults, for many seeds, under all checkers.

use thane_cli::progress::Progress;
use thane_sim::Scenario;
use thane_sim::shrink::shrink;
use thane_sim::sweep::{News, seeds, sweep};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};

use super::asked::{BASE, CASES_MAX, THREADS, count_up_to, no_arguments, none_of, number, threads};
use super::files;

thane_term::flags! {
    SEEDS: i64 = "seeds",
    SEED: i64 = "seed",
    PLAN: str = "plan",
}

pub(super) fn flags() -> FlagSet {
    FlagSet::new(
        "sim sweep [flags]",
        "Search for bugs in Thane by injecting random faults",
        "Generates a random cluster, settings and faults from each seed, runs them, and checks the \
         protocol's invariants after\n\
         every step. A run that violates an invariant is reported in full, with the command that \
         reproduces it.",
    )
    .flag_or(SEEDS, 100, "Number of runs.")
    .flag(
        BASE,
        "Base number from which the seeds are generated. Change it to get different seeds.",
    )
    .flag(SEED, "Run only this seed, and print the generated plan.")
    .flag(
        PLAN,
        "Run the plan in this file. A failed run prints its plan as one line, which you can edit.",
    )
    .flag(THREADS, "Number of parallel runs; 0 means one per CPU.")
    .example("thane sim sweep -seeds 1000 -base 7")
    .example("thane sim sweep -seed 123")
    .example("thane sim sweep -plan failure.json")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    no_arguments(parsed)?;
    if let Some(file) = parsed.given(PLAN) {
        none_of(parsed, &[&SEED, &SEEDS, &BASE, &THREADS], "with -plan")?;
        return plan(file, output);
    }
    if parsed.is_set(SEED) {
        none_of(parsed, &[&SEEDS, &BASE, &THREADS], "with -seed")?;
        return one(number(parsed, SEED)?, output);
    }
    let count = count_up_to(parsed, SEEDS, CASES_MAX)?;
    let base = number(parsed, BASE)?;
    let threads = threads(parsed)?.get();
    output.line(&format!(
        "{count} seeds from base {base}: thane sim sweep -seeds {count} -base {base}"
    ))?;
    let progress = Progress::start(&format!("0 of {count} runs"));
    let summary = sweep(&seeds(base, count), threads, |news| match news {
        News::Done(done) => progress.note(&format!("{done} of {count} runs")),
        News::Failed(failure) => {
            progress.clear();
            // If standard output is closed, the final lines will fail as well.
            _ = Output::stdout().line(&at_once(failure));
        }
    });
    drop(progress);
    output.line(&summary.to_string())?;
    for failure in &summary.failures {
        output.line(&format!("{failure}\n"))?;
    }
    let failed = summary.failures.len();
    let run = summary.passed + failed;
    match (failed, summary.not_run) {
        (0, _) => Ok(()),
        (_, 0) => Err(Failure::Aside(format!(
            "{failed} of {run} runs violated an invariant."
        ))),
        (_, left) => {
            let conclusion = format!(
                "{failed} of {run} runs violated an invariant; the sweep stopped early and skipped \
                 {left} runs."
            );
            Err(Failure::Aside(conclusion))
        }
    }
}

/// Formats the report that is printed before a failure is minimized, which may take a long time.
fn at_once(failure: &thane_sim::Failure) -> String {
    let seed = failure.scenario.parameters.seed;
    let at = failure.at;
    let cause = &failure.cause;
    format!(
        "seed {seed} FAILED at {at}: {cause}\n  again: thane sim sweep -seed {seed}\n  Minimizing \
         the failing case."
    )
}

/// Runs one seed, and prints the plan that was generated from it.
fn one(seed: u64, output: &mut Output) -> CommandResult {
    let scenario = Scenario::draw(seed);
    output.line(&scenario.to_string())?;
    match scenario.run() {
        Ok(report) => {
            output.line(&format!("{report:#?}"))?;
            output.line(&format!(
                "seed {seed} passed all checks: thane sim sweep -seed {seed}"
            ))?;
            Ok(())
        }
        Err(failure) => {
            output.line(&at_once(&failure))?;
            output.line(&shrink(failure, &|_| {}).to_string())?;
            Err(Failure::Aside(format!(
                "Seed {seed} violated an invariant."
            )))
        }
    }
}

/// Runs a plan from a file.
fn plan(path: &str, output: &mut Output) -> CommandResult {
    let unreadable = |error: String| {
        Failure::with_hint(
            format!("{path}: {error}"),
            "A plan is the line that starts with {\"parameters\" in the output of a failed run.",
        )
    };
    let text = files::text(path).map_err(|error| unreadable(error.to_string()))?;
    let scenario = Scenario::from_json(&text).map_err(|error| unreadable(error.to_string()))?;
    output.line(&scenario.to_string())?;
    match scenario.run() {
        Ok(report) => {
            output.line(&format!("{report:#?}\nThe plan passed all checks."))?;
            Ok(())
        }
        Err(failure) => {
            output.line(&failure.to_string())?;
            Err(Failure::Aside("The plan violated an invariant.".into()))
        }
    }
}
