//! `thane sim age`: runs a cluster through years of member churn, and reports how its cost grows.

use std::fs;

use thane_cli::progress::Progress;
use thane_sim::age::{
    Aging, MONTH_DAYS, Setup, Violation, WARM_UP_MONTHS, growth_per_year, spread,
};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};

use super::asked::{count, count_up_to, no_arguments, number};

thane_term::flags! {
    MONTHS: i64 = "months",
    MEMBERS: i64 = "members",
    SEED: i64 = "seed",
}

/// Maximum deviation of the idle traffic from its mean, in percent.
const FLAT: f64 = 10.0;
const MEMBERS_PER_DAY_MAX: usize = 5000;
const GROWING: [&str; 3] = ["memory", "disk", "join"];

pub(super) fn flags() -> FlagSet {
    FlagSet::new(
        "sim age [flags]",
        "Simulate years of member churn, and check that no data is lost",
        "Simulates years of churn in a cluster with four permanent members. Short-lived members \
         publish, count, write,\n\
         register a service and get a token, and some return after months. For each month, the \
         command prints the memory\n\
         of the whole simulation, the disk use and idle traffic of a member, and the bytes that a \
         new member receives,\n\
         without compression. It fails if acknowledged data is lost, deleted data returns, or the \
         idle traffic varies by more\n\
         than 10% after three months.",
    )
    .flag_or(MONTHS, 36, "Number of months of 30 days.")
    .flag_or(MEMBERS, 200, "Number of short-lived members per day.")
    .flag_or(
        SEED,
        1,
        "Random seed. The same seed reproduces the same run.",
    )
    .example("thane sim age")
    .example("thane sim age -months=6 -members=1000")
}

fn violated(violation: &Violation) -> Failure {
    Failure::Aside(format!("A guarantee was violated: {violation}."))
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    no_arguments(parsed)?;
    let seed = number(parsed, SEED)?;
    let months = count(parsed, MONTHS)?;
    let members = count_up_to(parsed, MEMBERS, MEMBERS_PER_DAY_MAX)?;
    let mut aging =
        Aging::new(Setup::new(seed, members as u32)).map_err(|violation| violated(&violation))?;
    output.line("month   members   memory kB   disk kB   idle B/s   join kB")?;
    let progress = Progress::start("starting");
    let mut figures = GROWING.map(|_| Vec::new());
    let mut idle_traffic = Vec::new();
    for number in 1..=months {
        let month = aging
            .run_month(|day| {
                progress.note(&format!(
                    "day {day} of {}",
                    months as u64 * u64::from(MONTH_DAYS)
                ));
            })
            .map_err(|violation| violated(&violation))?;
        let memory = memory_kilobytes();
        let disk = month.disk_bytes / 1000;
        let idle = month.idle_bytes / 60;
        let join = month.join_bytes / 1000;
        let shown = memory.map_or_else(|| "-".to_owned(), |memory| memory.to_string());
        progress.clear();
        output.line(&format!(
            "{number:>5} {:>9} {shown:>11} {disk:>9} {idle:>10} {join:>9}",
            month.members
        ))?;
        idle_traffic.push(month.idle_bytes);
        let values = [memory, Some(disk), Some(join)];
        figures
            .iter_mut()
            .zip(values)
            .for_each(|(figure, value)| figure.extend(value));
    }
    output.line("Nothing acknowledged was lost, and nothing deleted or revoked came back.")?;
    let Some(percent) = spread(&idle_traffic) else {
        return Ok(output.line(&format!(
            "Run at least {} months to see how the figures grow.",
            WARM_UP_MONTHS + 2
        ))?);
    };
    let growth = GROWING
        .into_iter()
        .zip(figures)
        .filter_map(|(name, monthly)| Some((name, growth_per_year(&monthly)?)));
    let shown: Vec<_> = growth
        .map(|(name, kilobytes)| format!("{name} {kilobytes} kB"))
        .collect();
    output.line(&format!(
        "Growth per year after the warm-up: {}.",
        shown.join(", ")
    ))?;
    output.line(&format!(
        "Largest deviation of the idle traffic from its mean: {percent:.1}%."
    ))?;
    if percent > FLAT {
        return Err(Failure::Aside(format!(
            "The idle traffic varies by more than {FLAT}%."
        )));
    }
    Ok(())
}

/// The private memory of this process, where the operating system reports it.
fn memory_kilobytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"))?
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}
