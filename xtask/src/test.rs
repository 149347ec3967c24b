//! `cargo xtask test`: the quick tier, or with `--all` everything that must pass before a change is
//! merged.
//!
//! The checks that need no build run first. After the build, each test runs in a separate process,
//! and three kinds of work proceed concurrently:
//!
//! * Real-time tests, which mostly wait for timers. Several run per core, at normal priority.
//! * Deterministic tests, which only need CPU time. They run at low priority, so that they never
//!   delay the first kind.
//! * Cargo commands, one at a time because they lock the target directory: doc tests, clippy and
//!   rustdoc. All but the doc tests run at low priority.

mod job;
mod plan;
mod runner;
mod tally;

use self::{
    job::{Job, Kind, Verdict},
    plan::{Lane, Test, Tier},
    runner::Runner,
};
use crate::{
    Outcome,
    arguments::Arguments,
    binaries,
    clients::{self, WITHOUT_CLIENTS},
    compat,
    process::{cargo, succeeds, target_folder},
    serf, story, tidy,
};
use anyhow::{Result, ensure};
use std::{env, ffi::OsStr, iter, num::NonZeroUsize, path::PathBuf, process::Command, thread};

/// Makes the tests that need Serf return early.
const WITHOUT_PEERS: &str = "THANE_WITHOUT_PEERS";

/// Tells the test that runs an example not to start Cargo, which would wait for the lock on the
/// target directory.
const EXAMPLES_BUILT: &str = "THANE_EXAMPLES_BUILT";

/// The Cargo commands that `--all` adds, by name.
const CARGO_CHECKS: [(&str, &str); 6] = [
    ("clippy", "clippy --workspace --all-targets -- -D warnings"),
    ("rustdoc", "doc --workspace --no-deps"),
    // Without dev-dependencies, which would enable every feature.
    ("no features", "clippy --package=thane-node -- -D warnings"),
    (
        "encryption only",
        "clippy --package=thane-node --features=encryption -- -D warnings",
    ),
    (
        "no default features",
        "clippy --package=thane --no-default-features -- -D warnings",
    ),
    (SMALL_LIBRARY, "run --package=xtask-embedder"),
];

const SMALL_LIBRARY: &str = "small library with serf";
const CONTAINERS: &str = "containers";
const PACKAGES: &str = "packages";
const CHAOS: &str = "chaos order";
/// The arguments of each run of `xtask-simulate`, by name. They use the debug build, which is five
/// times slower, so they are short.
const SIMULATIONS: [(&str, &str); 4] = [
    ("simulate sweep", "sweep --from 2 --seeds 1 --twice"),
    ("simulate guarantees", "guarantees --jobs 1"),
    ("simulate lines", "sweep --lines --seeds 1"),
    (
        "simulate budgets",
        "budgets --jobs 1 idle-device store-wear first-join missed-events busy-topic download",
    ),
];

#[derive(Debug)]
struct Options {
    tier: Tier,
    peers: Peers,
    /// Maximum number of real-time tests that run concurrently.
    jobs: usize,
    cores: usize,
    filters: Vec<String>,
    /// The path of this binary, which runs the installers and the container scenario as jobs.
    xtask: PathBuf,
}

/// Whether the tests against Serf run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Peers {
    Run,
    Skip,
}

impl Options {
    fn selects(&self, name: &str) -> bool {
        self.filters.is_empty() || self.filters.iter().any(|filter| name.contains(filter))
    }

    fn xtask(&self, name: &str, kind: Kind, arguments: &[&dyn AsRef<OsStr>]) -> Job {
        let mut command = Command::new(&self.xtask);
        command.args(arguments);
        Job::new(name, kind, command)
    }
}

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let tier = if arguments.flag("--all") {
        Tier::All
    } else {
        Tier::Quick
    };
    let peers = if arguments.flag("--without-peers") {
        Peers::Skip
    } else {
        Peers::Run
    };
    let list_only = arguments.flag("--list");
    let cores = thread::available_parallelism().map_or(2, NonZeroUsize::get);
    // With `--all`, compiling takes longer than these tests anyway, so fewer of them compete for
    // the CPU.
    let jobs = arguments.value(
        "--jobs",
        (cores * if tier == Tier::All { 2 } else { 3 }).min(16),
    )?;
    ensure!(jobs > 0, "--jobs is 0; it must be at least 1");
    let filters = iter::from_fn(|| arguments.word()).collect();
    arguments.finish()?;
    let mut options = Options {
        tier,
        peers,
        jobs,
        cores,
        filters,
        xtask: env::current_exe()?,
    };
    if list_only {
        return list(&options);
    }

    let runner = Runner::new()?;
    check_source(&options, &runner);
    if options.peers == Peers::Run {
        println!("\n==> Serf");
        if serf::find_or_install()?.is_none() {
            let problem = "`serf` is missing; install it, or skip its tests with --without-peers";
            runner.record_check("serf", Ok(vec![problem.to_owned()]));
            options.peers = Peers::Skip;
        }
    }
    build_and_test(&options, &runner);
    Ok(runner.finish())
}

fn list(options: &Options) -> Result<Outcome> {
    let binaries = binaries::build(&[])?;
    for test in plan::tests(&binaries).filter(|test| options.selects(&test.full_name())) {
        println!("{:<26} {}", test.tier().command(), test.full_name());
    }
    Ok(Outcome::Held)
}

/// Runs the checks that need no build.
fn check_source(options: &Options, runner: &Runner) {
    println!("==> checking the source");
    if options.selects("format") {
        let problem = || vec!["the source is not formatted; run `cargo fmt --all`".to_owned()];
        let is_formatted = succeeds(cargo().args(["fmt", "--all", "--check"]));
        runner.record_check(
            "format",
            is_formatted.map(|yes| if yes { Vec::new() } else { problem() }),
        );
    }
    if options.selects("tidy") {
        runner.record_check("tidy", tidy::check());
    }
}

fn build_and_test(options: &Options, runner: &Runner) {
    thread::scope(|scope| {
        // Installing mostly waits for the network, so it overlaps with the build.
        let installer = scope.spawn(|| install(options, runner));
        println!("\n==> building the tests");
        let binaries = match binaries::build(options.tier.build_arguments()) {
            Ok(binaries) => binaries,
            Err(error) => return runner.record_check("build", Err(error)),
        };
        if options.selects("compat topics") {
            runner.record_check("compat topics", compat::check_topics(&binaries));
        }
        let selected = plan::tests(&binaries).filter(|test| options.selects(&test.full_name()));
        let (tests, left_out): (Vec<_>, Vec<_>) =
            selected.partition(|test| test.tier() <= options.tier);
        runner.expect(tests.iter().map(Test::full_name));
        runner.note(plan::describe_left_out(&left_out));
        if options.tier == Tier::Quick {
            let checks = CARGO_CHECKS.map(|(name, _)| name).join(", ");
            runner.note([format!(
                "Also deferred to `{}`: {checks}, {CONTAINERS}, {PACKAGES}, {CHAOS}, simulate",
                Tier::All.command()
            )]);
        }

        println!("\n==> running {} tests", tests.len());
        let in_lane = |lane| tests.iter().filter(move |test| test.lane() == lane);
        let jobs = |lane| in_lane(lane).map(|test| test_job(options, test)).collect();
        runner.show_progress(|| {
            thread::scope(|scope| {
                scope.spawn(|| runner.run_all(jobs(Lane::Deterministic), options.cores));
                let chaos = chaos_job(options, runner);
                let simulations = simulation_jobs(options, runner);
                scope.spawn(|| runner.run_all(simulations, 1));
                scope.spawn(|| {
                    runner.run_all(jobs(Lane::RealTime), options.jobs);
                    installer.join().expect("the installer does not panic");
                    let jobs = chaos
                        .into_iter()
                        .chain(client_jobs(options, in_lane(Lane::Clients)));
                    runner.run_all(jobs.collect(), options.cores + 1);
                });
                run_cargo_commands(options, runner);
            });
            runner.retry_failures();
        });
    });
}

/// Installs the clients and creates the containers' base image. A failure here only means that
/// their tests are skipped.
fn install(options: &Options, runner: &Runner) {
    if options.tier == Tier::Quick {
        return;
    }
    // One after the other, because both may need the package manager's lock.
    if options.filters.is_empty()
        || options
            .filters
            .iter()
            .any(|filter| filter.contains("clients"))
    {
        runner.run(options.xtask("installing clients", Kind::Setup, &[&"clients"]));
    }
    if options.selects(CONTAINERS) {
        runner.run(options.xtask(
            "creating the base image",
            Kind::Setup,
            &[&"story", &"--prepare"],
        ));
    }
}

/// The job that runs one test.
fn test_job(options: &Options, test: &Test<'_>) -> Job {
    let mut command = test.binary.command();
    command
        .args(["--exact", test.name, "--include-ignored"])
        .env(EXAMPLES_BUILT, "1");
    if options.peers == Peers::Skip {
        command.env(WITHOUT_PEERS, "1");
    }
    let mut job = Job::new(&test.full_name(), Kind::Test, command);
    job.may_retry = test.depends_on_timing();
    job.is_background = test.lane() == Lane::Deterministic;
    job
}

/// Builds `xtask-lab`, and returns the job that runs the short chaos test against the debug agent.
fn chaos_job(options: &Options, runner: &Runner) -> Option<Job> {
    if options.tier == Tier::Quick || !options.selects(CHAOS) {
        return None;
    }
    let mut command = Command::new(build_tool("xtask-lab", options, runner)?);
    command
        .args(["chaos", "order", "--short", "--program"])
        .arg(story::built_by_tests());
    Some(Job {
        may_retry: true,
        ..Job::new(CHAOS, Kind::Check, command)
    })
}

/// Builds `xtask-simulate`, and returns its jobs.
fn simulation_jobs(options: &Options, runner: &Runner) -> Vec<Job> {
    let selected = SIMULATIONS.iter().filter(|(name, _)| options.selects(name));
    if options.tier == Tier::Quick || selected.clone().count() == 0 {
        return Vec::new();
    }
    let Some(program) = build_tool("xtask-simulate", options, runner) else {
        return Vec::new();
    };
    let job = |(name, arguments): &(&str, &str)| {
        let mut command = Command::new(&program);
        command.args(arguments.split(' '));
        Job {
            is_background: true,
            ..Job::new(name, Kind::Check, command)
        }
    };
    selected.map(job).collect()
}

/// Builds one of the tasks' binaries, and returns its path. Its own task would build optimized
/// dependencies, whereas selecting the workspace reuses those of the tests.
fn build_tool(name: &str, options: &Options, runner: &Runner) -> Option<PathBuf> {
    let arguments = format!("build --workspace --bin {name}");
    let mut build = cargo_job(&format!("build of {name}"), Kind::Check, &arguments);
    build.command.args(options.tier.build_arguments());
    let has_passed = runner.run(build).verdict == Verdict::Passed;
    has_passed.then(|| target_folder().join("debug").join(name))
}

/// The jobs that need third-party software: the container scenario, the Python and Go packages, and
/// the client tests.
fn client_jobs<'a>(options: &Options, tests: impl Iterator<Item = &'a Test<'a>>) -> Vec<Job> {
    let mut jobs = Vec::new();
    if options.tier == Tier::All && options.selects(CONTAINERS) {
        jobs.push(options.xtask(
            CONTAINERS,
            Kind::Check,
            &[&"story", &"--program", &story::built_by_tests()],
        ));
    }
    if options.tier == Tier::All && options.selects(PACKAGES) {
        let job = options.xtask(
            PACKAGES,
            Kind::Check,
            &[&PACKAGES, &"--program", &story::built_by_tests()],
        );
        jobs.push(Job {
            may_retry: true,
            ..job
        });
    }
    let missing = clients::missing();
    for test in tests {
        let mut job = test_job(options, test);
        job.command.env(WITHOUT_CLIENTS, missing.join(","));
        jobs.push(job);
    }
    jobs
}

/// Runs the Cargo commands in turn.
fn run_cargo_commands(options: &Options, runner: &Runner) {
    if options.selects("doc tests") {
        let mut job = cargo_job(
            "doc tests",
            Kind::DocTests,
            "test --workspace --doc --no-fail-fast",
        );
        job.command.args(options.tier.build_arguments());
        // Some examples start real nodes.
        job.is_background = false;
        job.may_retry = true;
        runner.run(job);
    }
    for (name, arguments) in CARGO_CHECKS {
        if options.tier == Tier::All && options.selects(name) {
            if name == SMALL_LIBRARY && options.peers == Peers::Skip {
                runner.record_skip(name, "`serf` is required");
                continue;
            }
            let mut job = cargo_job(name, Kind::Check, arguments);
            job.command.env("RUSTDOCFLAGS", "-D warnings");
            runner.run(job);
        }
    }
}

fn cargo_job(name: &str, kind: Kind, arguments: &str) -> Job {
    let mut command = cargo();
    command.args(arguments.split(' '));
    Job {
        is_background: true,
        ..Job::new(name, kind, command)
    }
}
