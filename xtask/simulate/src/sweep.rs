//! The sweep: one seed after another, each with five agents, overlapping faults and an operator.
//! With `--lines`, each seed has shops on [slow lines](lines) instead.

mod departures;
mod faults;
mod lines;
mod procedures;
mod recoveries;
mod restore;
mod revoke;
mod run;

use self::{procedures::Procedure, run::Report};
use crate::{child, world};
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
    time::Instant,
};
use xtask::{Outcome, arguments::Arguments, process::target_folder};

/// Maximum number of violations that are printed for a seed. A single bug tends to cause many.
const PRINTED_MAX: usize = 4;
const LINES: &str = "--lines";

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let first: u64 = arguments.value("--from", 0)?;
    let minutes: u64 = arguments.value("--minutes", u64::MAX)?;
    let has_time_limit = minutes < u64::MAX;
    let count = arguments.value("--seeds", if has_time_limit { usize::MAX } else { 200 })?;
    let jobs = child::jobs(&mut arguments)?;
    let repeats = arguments.flag("--twice");
    let kind = arguments.flag(LINES).then_some(LINES);
    let keeps_going = arguments.flag("--keep-going");
    arguments.finish()?;
    ensure!(
        count > 0 && minutes > 0,
        "--seeds and --minutes must be at least 1"
    );

    let began = Instant::now();
    let has_failed = AtomicBool::new(false);
    let is_in_time = || began.elapsed().as_secs() / 60 < minutes;
    let seeds = (first..)
        .take(count)
        .take_while(|_| is_in_time() && (keeps_going || !has_failed.load(Ordering::Relaxed)));
    let mut totals = Totals::default();
    let work = |seed: &u64| run_in_child(*seed, kind, repeats);
    child::for_each(seeds, jobs, work, |seed, result| {
        let violations = match result {
            Ok(result) => totals.add(&result),
            Err(error) => vec![format!("{error:#}")],
        };
        if violations.is_empty() {
            println!("ok      seed {seed}");
        } else {
            has_failed.store(true, Ordering::Relaxed);
            let command = command_for(seed, kind).join(" ");
            println!("FAILED  seed {seed}; repeat it with: cargo xtask simulate {command}");
            for violation in violations.iter().take(PRINTED_MAX) {
                println!("          {violation}");
            }
        }
    });
    totals.print();
    Ok(Outcome::held_if(!has_failed.into_inner()))
}

/// The arguments that run one seed of a kind of sweep.
fn command_for(seed: u64, kind: Option<&str>) -> Vec<String> {
    let mut command = vec!["seed".to_owned(), seed.to_string()];
    command.extend(kind.map(str::to_owned));
    command
}

fn run_in_child(seed: u64, kind: Option<&str>, repeats: bool) -> Result<Value> {
    let command = command_for(seed, kind);
    let command: Vec<_> = command.iter().map(String::as_str).collect();
    let run = || child::run(&command);
    let result = run()?;
    ensure!(
        !repeats || run()?["digest"] == result["digest"],
        "a second run of this seed went differently; something bypasses virtual time or the seed. \
         Repeat it twice, and compare the two logs"
    );
    Ok(result)
}

#[derive(Debug, Default)]
struct Totals {
    seeds: u64,
    virtual_seconds: f64,
    cpu_seconds: f64,
    counts: BTreeMap<String, u64>,
}

impl Totals {
    /// Returns the run's violations.
    fn add(&mut self, result: &Value) -> Vec<String> {
        self.seeds += 1;
        self.virtual_seconds += result["virtual_seconds"].as_f64().unwrap_or_default();
        self.cpu_seconds += result["cpu_seconds"].as_f64().unwrap_or_default();
        for (name, count) in result["counts"].as_object().into_iter().flatten() {
            *self.counts.entry(name.clone()).or_default() += count.as_u64().unwrap_or_default();
        }
        serde_json::from_value(result["violations"].clone()).unwrap_or_default()
    }

    fn print(&self) {
        let minutes = self.virtual_seconds / 60.0;
        println!(
            "==> {} seeds, {minutes:.0} virtual minutes, {:.1} CPU seconds for each minute",
            self.seeds,
            self.cpu_seconds / minutes
        );
        for (name, count) in &self.counts {
            println!("    {count:>9}  {name}");
        }
    }
}

/// Runs one seed in this process.
pub(crate) fn run_one(mut arguments: Arguments) -> Result<Outcome> {
    let is_child = arguments.flag(child::JSON);
    let has_lines = arguments.flag(LINES);
    let seed = arguments.word().and_then(|word| word.parse::<u64>().ok());
    let seed = seed.context("name a seed, which is a number from 0 up")?;
    arguments.finish()?;
    let directory = target_folder().join("simulate");
    let log = directory.join(format!("seed-{seed}.log"));

    let wanted_log = (!is_child).then(|| log.clone());
    let report = world::run(seed, wanted_log, async move |world| {
        if has_lines {
            Box::pin(lines::seed(world, seed)).await
        } else {
            Box::pin(run::seed(world, seed)).await
        }
    })?;
    let Report {
        story,
        history,
        violations,
        counts,
        digest,
        elapsed,
    } = report;
    if is_child {
        let result = json!({
            "violations": violations,
            "counts": counts,
            "digest": digest,
            "virtual_seconds": elapsed.as_secs_f64(),
            "cpu_seconds": child::cpu_time().unwrap_or_default().as_secs_f64(),
        });
        println!("{result}");
    } else {
        println!("{}", story.join("\n"));
        println!("==> the agents' log is {}", log.display());
        if !has_lines {
            let history_file = log.with_extension("history");
            std::fs::write(&history_file, history)?;
            println!("==> the clients' history is {}", history_file.display());
            println!("==> the procedure is {:?}", Procedure::for_seed(seed));
        }
        xtask_workload::checks::report(&format!("seed {seed}, run {digest:016x}"), &violations);
    }
    Ok(Outcome::held_if(violations.is_empty()))
}
