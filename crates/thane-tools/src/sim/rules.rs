//! `thane sim rules`: compares the rules for when to stop gossiping a message.

use serde::Serialize;
use thane_cli::encoding::{Format, with_format};
use thane_cli::progress::Progress;
use thane_sim::lab::{KEYS, Setup, html};
use thane_sim::rumour::{Cluster, Compared, Question, compare};
use thane_sim::sweep::seeds;
use thane_term::goflags::{Flag, FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};

use super::asked::{BASE, THREADS, count, count_up_to, no_arguments, number, threads};
use super::page::{Page, with_page};
use super::room::check_run_time;
use super::run::setup_failure;

thane_term::flags! {
    NODES: str = "nodes",
    PROFILE: str = "profile",
    INTERVAL: str = "interval",
    LOSS: str = "loss",
    BYTES: i64 = "bytes",
    RUNS: i64 = "runs",
}

/// The flags that describe the cluster, with their names in a setup.
const CLUSTER: [(Flag<str>, &str); 4] = [
    (PROFILE, "profile"),
    (NODES, "nodes"),
    (LOSS, "loss"),
    (INTERVAL, "gossip_interval"),
];
/// The default number of members.
const DEFAULT_NODES: &str = "1000";
/// Maximum number of runs. Each is kept in memory, so a larger value is probably a typo.
const RUNS_MAX: usize = 100_000;

pub(super) fn flags() -> FlagSet {
    let help = |flag: Flag<str>| {
        KEYS.iter()
            .find(|key| key.name == flag.name)
            .map_or("", |key| key.help)
    };
    let flags = FlagSet::new(
        "sim rules [flags]",
        "Compare the rules for when to stop gossiping a message",
        "Simulates gossiping one message under Serf's stop rule and each stop rule that a topic \
         can use. Reports how many members\n\
         miss the message, how much each member sends, and how long delivery takes. It models \
         gossip rounds, not full members.",
    )
    .flag_or(NODES, DEFAULT_NODES, help(NODES))
    .flag(PROFILE, help(PROFILE))
    .flag(
        INTERVAL,
        "Interval between gossip rounds, such as 200ms. Defaults to the profile's interval.",
    )
    .flag(LOSS, help(LOSS))
    .flag_or(BYTES, 256, "Message size in bytes.")
    .flag_or(RUNS, 300, "Number of runs per rule.")
    .flag(
        BASE,
        "Base number from which the seeds are generated. Change it to get different seeds.",
    )
    .flag(THREADS, "Number of parallel runs; 0 means one per CPU.");
    with_format(with_page(flags))
        .example("thane sim rules")
        .example("thane sim rules -nodes 50 -loss 5% -bytes 2000")
        .example("thane sim rules -profile wan -html rules.html")
}

/// The output of `-format json`.
#[derive(Serialize)]
struct Document<'a> {
    command: &'a str,
    #[serde(flatten)]
    compared: &'a Compared,
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    no_arguments(parsed)?;
    let question = question(parsed)?;
    let threads = threads(parsed)?.get();
    let format = Format::of(parsed)?;
    check_run_time(question.work(), "fewer -nodes or -runs, or less -loss")?;
    // Open the file last, so that invalid flags do not destroy an existing report.
    let page = Page::of(parsed)?;
    let command = command(parsed);
    let progress = Progress::start("starting");
    let compared = compare(&question, threads, |done: usize, all: usize| {
        progress.note(&format!("{done} of {all} runs"));
    });
    drop(progress);
    page.write(|| html::rules_page(&compared, &command))?;
    match format {
        Format::Json => output.json(&Document {
            command: &command,
            compared: &compared,
        })?,
        Format::Text => print_result(&compared, &command, output)?,
    }
    Ok(())
}

fn question(parsed: &Parsed) -> Result<Question, Failure> {
    let mut setup = Setup::default();
    for (flag, key) in CLUSTER {
        if let Some(value) = parsed.non_empty(flag) {
            setup = setup
                .with(key, value)
                .map_err(|wrong| setup_failure(&wrong))?;
        }
    }
    if setup.config.gossip_interval.is_zero() {
        return Err(Failure::with_hint(
            "-interval is 0, which disables gossip",
            "-interval must be greater than 0.",
        ));
    }
    let runs = count_up_to(parsed, RUNS, RUNS_MAX)?;
    Ok(Question {
        cluster: Cluster {
            members: setup.nodes,
            loss: setup.quality.loss.mean(),
        },
        gossip_interval: setup.config.gossip_interval,
        bytes: count(parsed, BYTES)?,
        seeds: seeds(number(parsed, BASE)?, runs),
    })
}

/// Returns the command line that reproduces these figures.
fn command(parsed: &Parsed) -> String {
    let texts = [NODES, PROFILE, INTERVAL, LOSS]
        .map(|flag| parsed.given(flag).map(|text| format!(" -{flag} {text}")));
    let numbers = [BYTES, RUNS, BASE].map(|flag| {
        parsed
            .given(flag)
            .map(|number| format!(" -{flag} {number}"))
    });
    let flags: String = texts.into_iter().chain(numbers).flatten().collect();
    format!("thane sim rules{flags}")
}

fn print_result(compared: &Compared, command: &str, output: &mut Output) -> CommandResult {
    let Compared {
        nodes,
        gossip_interval,
        bytes,
        runs,
        ..
    } = compared;
    output.line(&format!(
        "A message of {bytes} bytes among {nodes} members, with a round every {gossip_interval} s \
         and {} % of packets lost; {runs} runs of each rule.\n",
        compared.lost_percent()
    ))?;
    output.line(&compared.text())?;
    output.line(&format!("To run it again: {command}"))?;
    Ok(())
}
