//! `thane sim fleet`: simulates many cells, at rest and under faults.

use std::time::{Duration, Instant};

use thane::cells::CELLS_MAX;
use thane_cli::progress::Progress;
use thane_sim::Crash;
use thane_sim::fleet::{Fault, Fleet, Reach, Shape, Violation, drill};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};

use super::asked::{count, invalid, no_arguments, none_of, number};
use super::room;

thane_term::flags! {
    CELLS: i64 = "cells",
    MEMBERS: i64 = "members",
    SECONDS: i64 = "seconds",
    SEED: i64 = "seed",
    COLD: bool = "cold",
    AGED: bool = "aged",
    SHARED: bool = "shared",
    END: i64 = "end",
    FAULTS: i64 = "faults",
}

const SECOND: Duration = Duration::from_secs(1);
/// The number of seconds for which members announce themselves after they start.
const ANNOUNCING: u64 = 5;
/// The default size for `-faults`.
const DRILLED: Shape = Shape {
    cells: 20,
    members: 50,
};
/// A member's memory use: a base amount, plus an amount per member of its cell, plus an amount per
/// cell once the directory changes.
const MEMBER_BYTES: u64 = 40_000;
const PEER_BYTES: u64 = 100;
const SUMMARY_BYTES: u64 = 1_200;

pub(super) fn flags() -> FlagSet {
    FlagSet::new(
        "sim fleet [flags]",
        "Simulate 100,000 members in cells, idle or with faults",
        "Simulates a fleet of cells, with 100,000 members by default: an idle minute, an event to \
         all members, and a search\n\
         by name. This needs 6 GiB of memory and up to 20 minutes. Round trips between cells \
         take 20 to 120 ms. All\n\
         guarantees of cells are checked throughout the run.",
    )
    .flag_or(CELLS, 500, "Number of cells. Defaults to 20 with -faults.")
    .flag_or(
        MEMBERS,
        200,
        "Number of members per cell. Defaults to 50 with -faults.",
    )
    .flag_or(
        SECONDS,
        60,
        "Duration of the idle (calm) phase, in seconds.",
    )
    .flag_or(
        SEED,
        1,
        "Random seed. The same seed reproduces the same run.",
    )
    .flag(
        COLD,
        "Start the members over one minute, each knowing only three seed members.",
    )
    .flag(
        AGED,
        "Simulate a fleet that has run for hours, so that cells renew their summaries during the \
         idle phase.",
    )
    .flag(SHARED, "Write a shared key after the idle phase.")
    .flag(
        END,
        "At the end, crash this percentage of the processes simultaneously, and send \
                    another event.",
    )
    .flag(
        FAULTS,
        "Run this many fault scenarios instead, each generated from a seed.",
    )
    .example("thane sim fleet")
    .example("thane sim fleet -cells=20 -members=500 -end=80")
    .example("thane sim fleet -faults=40")
}

fn violated(violation: &Violation) -> Failure {
    Failure::Aside(format!("A guarantee of cells was violated. {violation}."))
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    no_arguments(parsed)?;
    let seed = number(parsed, SEED)?;
    let seconds = count(parsed, SECONDS)? as u64;
    let end = number(parsed, END)?;
    if end > 99 {
        return Err(invalid(END, end, "a percentage between 0 and 99"));
    }
    let shape = shape(parsed)?;
    if parsed.is_set(FAULTS) {
        none_of(
            parsed,
            &[&SECONDS, &COLD, &AGED, &SHARED, &END],
            "with -faults",
        )?;
        return drills(seed, count(parsed, FAULTS)?, shape, output);
    }
    let members = shape.cells * shape.members;
    output.line(&format!(
        "{members} members in {} cells, seed {seed}",
        shape.cells
    ))?;
    let progress = Progress::start("starting");
    let mut say = |line: String| {
        progress.clear();
        output.line(&line)
    };
    let run = |fleet: &mut Fleet, seconds, what| {
        (0..seconds).try_for_each(|second| {
            progress.note(&format!("{what}: {second} of {seconds} s"));
            fleet.run_for(SECOND);
            fleet.verdict().map_err(|violation| violated(&violation))
        })
    };
    let mut fleet = Fleet::new(seed, shape, |_, _| ());
    if parsed[COLD] {
        fleet.start_cold(60 * SECOND);
        say(format!(
            "start   all cells converged {:.1?} after the last member started",
            fleet
                .become_whole(600 * SECOND)
                .map_err(|violation| violated(&violation))?
        ))?;
    } else {
        fleet.is_aged = parsed[AGED];
        fleet.start_warm(|cells| {
            progress.note(&format!("starting: {cells} of {} cells", shape.cells));
        });
    }
    run(&mut fleet, ANNOUNCING, "members announce themselves")?;

    let before = fleet.bytes_sent();
    let begun = Instant::now();
    run(&mut fleet, seconds, "calm")?;
    let rate = (fleet.bytes_sent() - before) / members as u64 / seconds;
    say(format!(
        "calm    each member sends {rate} bytes per second; {seconds} virtual seconds took {:.0?}",
        begun.elapsed()
    ))?;

    progress.note("sending an event and searching");
    say(format!("event   {}", event(&mut fleet)?))?;
    let asker = fleet.any_member();
    let sought = fleet.any_member();
    let name = fleet.world.name(sought).to_owned();
    let search = fleet
        .search(asker, &name)
        .map_err(|violation| violated(&violation))?;
    say(format!(
        "search  {name} is in {}; all cells responded within {:.0?}",
        search.found_in.join(", "),
        search.took
    ))?;
    if parsed[SHARED] {
        fleet.edit_shared(asker, "color", thane::kv::Action::Put("blue".into()));
        say(format!(
            "shared  the key reached all members in {:.1?}",
            fleet
                .agree_on("color", Some("blue"))
                .map_err(|violation| violated(&violation))?
        ))?;
    }
    if end > 0 {
        progress.note("crashing members");
        fleet.crash_share(end as f64 / 100.0, Crash::Process);
        say(format!(
            "loss    {end} % of the members crash; an event sent at the same time {}",
            event(&mut fleet)?
        ))?;
    }
    Ok(say("All guarantees hold.".to_owned())?)
}

fn shape(parsed: &Parsed) -> Result<Shape, Failure> {
    let is_drill = parsed.is_set(FAULTS);
    let size = |flag, drilled| {
        if is_drill && !parsed.is_set(flag) {
            Ok(drilled)
        } else {
            count(parsed, flag)
        }
    };
    let cells = size(CELLS, DRILLED.cells)?;
    let members = size(MEMBERS, DRILLED.members)?;
    if !(2..=CELLS_MAX).contains(&cells) || !(3..=10_000).contains(&members) {
        return Err(Failure::with_hint(
            format!("Cannot simulate a fleet of {cells} cells with {members} members each."),
            format!("-cells must be between 2 and {CELLS_MAX}, and -members between 3 and 10000."),
        ));
    }
    // Members share one copy of the directory until it changes.
    let changes_for_all = is_drill
        || [COLD, AGED, SHARED].into_iter().any(|flag| parsed[flag])
        || parsed[SECONDS] > 3000;
    let percent = if changes_for_all {
        100
    } else {
        (100 - parsed[END] as u64) % 100
    };
    let each =
        MEMBER_BYTES + PEER_BYTES * members as u64 + SUMMARY_BYTES * cells as u64 * percent / 100;
    let needed = each * (cells * members) as u64;
    match room::of_this_process() {
        Some(room) if room.bytes < needed => Err(Failure::with_hint(
            format!(
                "This fleet needs about {} of memory, but only {} is available.",
                room::size_text(needed),
                room::size_text(room.bytes)
            ),
            "Reduce -cells or -members.",
        )),
        _ => Ok(Shape { cells, members }),
    }
}

fn event(fleet: &mut Fleet) -> Result<String, Failure> {
    let sender = fleet.any_member();
    let broadcast = fleet.broadcast(sender);
    let Reach { delays, missed } = fleet
        .deliver(broadcast)
        .map_err(|violation| violated(&violation))?;
    let [half, most, last] = [500, 999, 1000].map(|share| {
        let delay = delays.get(delays.len().saturating_sub(1) * share / 1000);
        delay.copied().unwrap_or_default().as_secs_f64()
    });
    let missed = if missed.is_empty() {
        String::new()
    } else {
        format!("; missed: {}", missed.join(", "))
    };
    Ok(format!(
        "reaches {} members: half after {half:.2} s, 99.9 % after {most:.2} s, the last after \
         {last:.2} s{missed}",
        delays.len()
    ))
}

fn drills(first: u64, count: usize, shape: Shape, output: &mut Output) -> CommandResult {
    let mut failed = 0;
    for seed in (first..).take(count) {
        let fault = Fault::of_seed(seed);
        let Err(violation) = drill(seed, shape, fault) else {
            output.line(&format!("seed {seed}, {fault:?}: all guarantees hold"))?;
            continue;
        };
        failed += 1;
        let Shape { cells, members } = shape;
        output.line(&format!("seed {seed}, {fault:?}: {violation}"))?;
        output.line(&format!(
            "  again: thane sim fleet -cells={cells} -members={members} -faults=1 -seed={seed}"
        ))?;
    }
    if failed == 0 {
        Ok(())
    } else {
        Err(Failure::Aside(format!(
            "{failed} of {count} fault scenarios violated a guarantee."
        )))
    }
}
