//! `thane sim rules`: compares the rules for when to stop gossiping a message.

use serde::Serialize;
use thane_cli::encoding::{Format, as_json, with_format};
use thane_cli::progress::Progress;
use thane_sim::lab::{KEYS, Key, Setup, html};
use thane_sim::rumour::{Cluster, Compared, Question, compare};
use thane_sim::sweep::seeds;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{Failure, Output};

use super::asked::{count, count_up_to, no_arguments, number, threads};
use super::page::{Page, with_page};
use super::room::check_run_time;
use super::run::setup_failure;

/// The flags that describe the cluster, with their names in a setup.
const CLUSTER: [(&str, &str); 4] = [
    ("profile", "profile"),
    ("nodes", "nodes"),
    ("loss", "loss"),
    ("interval", "gossip_interval"),
];
/// The default number of members.
const NODES: &str = "1000";
/// Maximum number of runs. Each is kept in memory, so a larger value is probably a typo.
const RUNS_MAX: usize = 100_000;

pub(super) fn flags() -> FlagSet {
    let help = |name: &str| {
        KEYS.iter()
            .find(|key: &&Key| key.name == name)
            .map_or("", |key: &Key| key.help)
    };
    let flags: FlagSet = FlagSet::new(
        "sim rules [flags]",
        "Compare the rules for when to stop gossiping a message",
        "Simulates gossiping one message under Serf's stop rule and each stop rule that a topic \
         can use. Reports how many members\n\
         miss the message, how much each member sends, and how long delivery takes. It models \
         gossip rounds, not full members.",
    )
    .string("nodes", NODES, help("nodes"))
    .string("profile", "", help("profile"))
    .string(
        "interval",
        "",
        "Interval between gossip rounds, such as 200ms. Defaults to the profile's interval.",
    )
    .string("loss", "", help("loss"))
    .int("bytes", 256, "Message size in bytes.")
    .int("runs", 300, "Number of runs per rule.")
    .int(
        "base",
        0,
        "Base number from which the seeds are generated. Change it to get different seeds.",
    )
    .int(
        "threads",
        0,
        "Number of parallel runs; 0 means one per CPU.",
    );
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

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    no_arguments(parsed)?;
    let question: Question = question(parsed)?;
    let threads: usize = threads(parsed)?.get();
    let format: Format = Format::of(parsed)?;
    check_run_time(question.work(), "fewer -nodes or -runs, or less -loss")?;
    // Open the file last, so that invalid flags do not destroy an existing report.
    let page: Page = Page::of(parsed)?;
    let command: String = command(parsed);
    let progress: Progress = Progress::start("starting");
    let compared: Compared = compare(&question, threads, |done: usize, all: usize| {
        progress.note(&format!("{done} of {all} runs"));
    });
    drop(progress);
    page.write(|| html::rules_page(&compared, &command))?;
    match format {
        Format::Json => output.line(&as_json(&Document {
            command: &command,
            compared: &compared,
        })?)?,
        Format::Text => print_result(&compared, &command, output)?,
    }
    Ok(())
}

fn question(parsed: &Parsed) -> Result<Question, Failure> {
    let mut setup: Setup = Setup::default();
    for (flag, key) in CLUSTER {
        let value: &str = parsed.string(flag);
        if !value.is_empty() {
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
    let runs = count_up_to(parsed, "runs", RUNS_MAX)?;
    Ok(Question {
        cluster: Cluster {
            members: setup.nodes,
            loss: setup.quality.loss.mean(),
        },
        gossip_interval: setup.config.gossip_interval,
        bytes: count(parsed, "bytes")?,
        seeds: seeds(number(parsed, "base")?, runs),
    })
}

/// Returns the command line that reproduces these figures.
fn command(parsed: &Parsed) -> String {
    let texts = ["nodes", "profile", "interval", "loss"]
        .map(|name: &str| (name, parsed.string(name).to_owned()));
    let numbers = ["bytes", "runs", "base"].map(|name: &str| (name, parsed.int(name).to_string()));
    let given = texts
        .into_iter()
        .chain(numbers)
        .filter(|(name, _): &(&str, String)| parsed.is_set(name));
    let flags = given.map(|(name, value): (&str, String)| format!(" -{name} {value}"));
    format!("thane sim rules{}", flags.collect::<Vec<String>>().concat())
}

fn print_result(compared: &Compared, command: &str, output: &mut Output) -> Result<(), Failure> {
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
