//! `thane sim heal`: measures how long a cluster takes to recover from partitions of any length.

use std::num::NonZeroUsize;
use std::thread::available_parallelism;
use std::time::Duration;

use thane_cli::progress::Progress;
use thane_sim::healing::{Division, Healed, heal_all};
use thane_sim::lab::Setup;
use thane_sim::sweep::seeds;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};

use super::asked::{BASE, CASES_MAX, count, count_up_to, invalid, no_arguments, none_of, number};
use super::room;

thane_term::flags! {
    CASES: i64 = "cases",
    SEED: i64 = "seed",
    INPUTS: i64 = "inputs",
    NODES: i64 = "nodes",
    HERE: i64 = "here",
    SECONDS: i64 = "seconds",
    LOSS: i64 = "loss",
    DEAD_SEEDS: i64 = "dead-seeds",
    PACE: i64 = "pace",
}

pub(super) fn flags() -> FlagSet {
    FlagSet::new(
        "sim heal [flags]",
        "Partition clusters and measure how long they take to heal",
        "Partitions clusters, restores the network, and compares the time they take to merge again \
         with the maximum that their\n\
         settings allow. By default it generates random cases: 2 to 500 members, partitions of 1 s \
         to 72 h, seed members that\n\
         survive or die, and up to 30 % packet loss. Use -nodes to specify a single partition \
         instead.",
    )
    .flag_or(CASES, 20, "Number of random cases.")
    .flag(
        BASE,
        "Base number from which the cases are generated. Change it to get different cases.",
    )
    .flag(
        SEED,
        "Run only the case generated from this seed. With -nodes, the seed for that partition.",
    )
    .flag_or(
        INPUTS,
        3_000_000,
        "Budget per case, in messages and timers. Larger clusters and longer partitions run at a \
         slower pace to fit.",
    )
    .flag(
        NODES,
        "Simulate one partition of a cluster of this size, instead of random cases.",
    )
    .flag_or(
        HERE,
        1,
        "With -nodes: number of members on the first member's side.",
    )
    .flag_or(
        SECONDS,
        3600,
        "With -nodes: duration of the partition, in seconds.",
    )
    .flag(
        LOSS,
        "With -nodes: percentage of packets lost throughout the run.",
    )
    .flag(
        DEAD_SEEDS,
        "With -nodes: number of members, starting with the first, that die when the partition \
         begins.",
    )
    .flag_or(
        PACE,
        1,
        "With -nodes: factor by which probing and gossip are slower than in the LAN profile.",
    )
    .example("thane sim heal -cases 100 -base 7")
    .example("thane sim heal -nodes 50 -here 25 -seconds 259200 -loss 10 -pace 100")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    no_arguments(parsed)?;
    let is_given = parsed.is_set(NODES);
    let divisions = if is_given {
        none_of(parsed, &[&CASES, &BASE, &INPUTS], "with -nodes")?;
        vec![given(parsed)?]
    } else {
        none_of(
            parsed,
            &[&HERE, &SECONDS, &LOSS, &DEAD_SEEDS, &PACE],
            "without -nodes",
        )?;
        drawn(parsed, output)?
    };
    let count = divisions.len();
    let threads = available_parallelism().map_or(1, NonZeroUsize::get);
    let progress = Progress::start(&format!("0 of {count} partitions"));
    let results = heal_all(&divisions, threads, |done| {
        progress.note(&format!("{done} of {count} partitions"));
    });
    drop(progress);
    let mut failed = 0;
    for (division, result) in divisions.iter().zip(results) {
        match result {
            Ok(Healed { took, bound, .. }) => {
                let took = took.as_secs();
                let bound = bound.as_secs();
                output.line(&format!(
                    "{division}: healed after {took} s, limit {bound} s"
                ))?;
            }
            Err(unhealed) => {
                failed += 1;
                output.line(&format!("NOT HEALED: {unhealed}"))?;
                if !is_given {
                    let seed = division.seed;
                    let inputs = parsed[INPUTS];
                    output.line(&format!(
                        "  again: thane sim heal -seed {seed} -inputs {inputs}"
                    ))?;
                }
            }
        }
    }
    match failed {
        0 => Ok(()),
        failed => Err(Failure::Aside(format!(
            "{failed} of {count} clusters did not heal in time."
        ))),
    }
}

fn drawn(parsed: &Parsed, output: &mut Output) -> Result<Vec<Division>, Failure> {
    let inputs = count(parsed, INPUTS)? as u64;
    if parsed.is_set(SEED) {
        none_of(parsed, &[&CASES, &BASE], "with -seed")?;
        return Ok(vec![Division::draw(number(parsed, SEED)?, inputs)]);
    }
    let cases = count_up_to(parsed, CASES, CASES_MAX)?;
    let base = number(parsed, BASE)?;
    output.line(&format!(
        "{cases} cases from base {base}: thane sim heal -cases {cases} -base {base} -inputs \
         {inputs}"
    ))?;
    Ok(seeds(base, cases)
        .into_iter()
        .map(|seed| Division::draw(seed, inputs))
        .collect())
}

fn given(parsed: &Parsed) -> Result<Division, Failure> {
    let loss = number(parsed, LOSS)?;
    if loss >= 100 {
        let rule = "a percentage between 0 and 99; a cluster that loses every packet cannot heal";
        return Err(invalid(LOSS, loss, rule));
    }
    let division = Division {
        seed: number(parsed, SEED)?,
        hosts: number(parsed, NODES)? as usize,
        here: number(parsed, HERE)? as usize,
        lasting: Duration::from_secs(number(parsed, SECONDS)?),
        loss: loss as f64 / 100.0,
        dead_seeds: number(parsed, DEAD_SEEDS)? as usize,
        pace: u32::try_from(number(parsed, PACE)?).unwrap_or(u32::MAX),
    };
    let hosts = division.hosts;
    let here = division.here;
    let dead = division.dead_seeds;
    if here == 0
        || here >= hosts
        || dead >= here
        || hosts > 100_000
        || !(1..=100_000).contains(&division.pace)
    {
        return Err(Failure::with_hint(
            format!(
                "Invalid partition: -nodes {hosts} -here {here} -dead-seeds {dead} -pace {}",
                division.pace
            ),
            "-here must be at least 1 and less than -nodes, -dead-seeds less than -here, and -pace \
             at least 1.",
        ));
    }
    // Estimate the cost from a setup of the same size and duration.
    let mut like = Setup::default();
    like.nodes = hosts;
    like.duration = division.lasting;
    like.config.probe_interval *= division.pace;
    room::runs_at_once(&like, NonZeroUsize::MIN)?;
    room::check_run_time(
        like.work(),
        "fewer -nodes, fewer -seconds, or a slower -pace",
    )?;
    Ok(division)
}
