//! Budgets: costs that must not rise, and must not grow with the cluster faster than they should.
//!
//! [`activities`] measures what everyday work costs in clusters of three sizes, and [`scenarios`]
//! measures situations in which users have met a problem. The [`table`] has the recorded values.

mod activities;
mod scenarios;
mod table;

use self::table::{Reading, Table};
use crate::{child, world};
use anyhow::{Context as _, Result, bail};
use serde_json::json;
use std::{collections::BTreeMap, fs};
use xtask::{Outcome, arguments::Arguments, process::target_folder};

/// The task of a child process.
pub(crate) const MEASURE: &str = "measure";
const FILE: &str = "xtask/simulate/budgets.txt";
/// Every measurement has the same seed, so a value changes only with the code.
const SEED: u64 = 0;

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let blesses = arguments.flag("--bless");
    let jobs = child::jobs(&mut arguments)?;
    let mut parts: Vec<_> = std::iter::from_fn(|| arguments.word()).collect();
    arguments.finish()?;
    // The slowest parts start first.
    let sizes = activities::SIZES.iter().rev().map(usize::to_string);
    let known: Vec<_> = sizes.chain(scenarios::names().map(str::to_owned)).collect();
    if let Some(unknown) = parts.iter().find(|part| !known.contains(part)) {
        bail!(
            "unknown part `{unknown}`; the choices are {}",
            known.join(", ")
        );
    }
    if parts.is_empty() {
        parts = known;
    }

    let recorded = Table::parse(&fs::read_to_string(FILE)?).context(FILE)?;
    let mut readings = Vec::new();
    let mut problems = Vec::new();
    let work = |part: &String| read(&child::run(&[MEASURE, part])?);
    child::for_each(parts.into_iter(), jobs, work, |part, result| match result {
        Ok(part_readings) => readings.extend(part_readings),
        Err(error) => problems.push(format!("{part}: {error:#}")),
    });

    let measured = recorded.with(&readings);
    print!("{}", measured.only(&readings));
    if blesses {
        fs::write(FILE, format!("{}{measured}", table::HEADER))?;
    } else {
        problems.extend(recorded.complaints(&readings));
    }
    for problem in &problems {
        println!("FAILED  {problem}");
    }
    if problems.is_empty() {
        println!("==> every cost is as recorded; an `excess` is known, and misses its goal");
    } else {
        println!("If the change is intended, record it with: cargo xtask simulate budgets --bless");
    }
    Ok(Outcome::held_if(problems.is_empty()))
}

fn read(result: &serde_json::Value) -> Result<Vec<Reading>> {
    let rows: Vec<(String, Option<usize>, f64, f64)> = serde_json::from_value(result.clone())?;
    let reading = |(name, members, value, noise)| Reading {
        name,
        members,
        value,
        noise,
    };
    Ok(rows.into_iter().map(reading).collect())
}

/// Measures one part in this process: a cluster size, or a scenario.
pub(crate) fn measure(mut arguments: Arguments) -> Result<Outcome> {
    let is_child = arguments.flag(child::JSON);
    let seed = arguments.value("--seed", SEED)?;
    let part = arguments.word().context("name a size or a scenario")?;
    arguments.finish()?;
    let log = target_folder().join(format!("simulate/{part}.log"));

    let wanted_log = (!is_child).then(|| log.clone());
    let readings = world::run(seed, wanted_log, async move |world| match part.parse() {
        Ok(members) => activities::measure(&world, members).await,
        Err(_) => scenarios::measure(&world, &part).await,
    })?;
    if is_child {
        let row = |it: &Reading| json!([it.name, it.members, it.value, it.noise]);
        println!("{}", json!(readings.iter().map(row).collect::<Vec<_>>()));
    } else {
        let values: BTreeMap<_, _> = readings.iter().map(|it| (&it.name, it.value)).collect();
        for (name, value) in values {
            println!("{name:<50} {value:>12.2}");
        }
        println!("==> the agents' log is {}", log.display());
    }
    Ok(Outcome::Held)
}
