//! `thane sim` and `thane sim run`: one setup, over one or several seeds.

use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use thane_cli::encoding::{Format, with_format};
use thane_cli::interrupt::note_interrupts;
use thane_cli::progress::Progress;
use thane_sim::lab::{self, KEYS, Setup, SetupError, Study, html, text};
use thane_term::goflags::{Flag, FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};

use super::asked::{THREADS, invalid, threads};
use super::page::{Page, with_page};
use super::{files, room, ui};

thane_term::flags! {
    SCENARIO: str = "scenario",
    FILE: str = "file",
    CRASH: str = "crash",
    FAULT: [String] = "fault",
    SET: [String] = "set",
    SEED: str = "seed",
    UI: bool = "ui",
    SEEDS: i64 = "seeds",
}

/// Maximum number of runs. A larger value is probably a typo.
const SEEDS_MAX: i64 = 100_000;

pub(super) fn flags() -> FlagSet {
    with_runs(with_setup(FlagSet::new(
        "sim run [flags] [SCENARIO|FILE.toml|KEY=VALUE]...",
        "Simulate a cluster (the default command)",
        "Simulates a cluster and reports the measurements. Same as 'thane sim'.",
    )))
}

/// Adds the flags that describe the cluster.
pub(super) fn with_setup(flags: FlagSet) -> FlagSet {
    let flags = flags
        .mixed()
        .flag(
            SCENARIO,
            "Start from this scenario. 'thane sim list' lists the scenarios.",
        )
        .flag(FILE, "Start from the settings in this TOML file.");
    let flags = KEYS
        .iter()
        .filter(|key| key.has_flag)
        .fold(flags, |flags, key| {
            flags.flag(Flag::<str>::new(key.name), key.help)
        });
    flags
        .flag(
            CRASH,
            "Number of processes to crash. Same as -fault 'crash N at 10s'.",
        )
        .flag(
            FAULT,
            "A fault to inject, such as 'partition 30% at 10s for 60s'. Can be specified multiple \
             times.",
        )
        .flag(
            SET,
            "A setting, as KEY=VALUE; see 'thane sim keys'. Can be specified multiple times.",
        )
}

/// Adds the flags for the number of runs and the results.
pub(super) fn with_runs(flags: FlagSet) -> FlagSet {
    with_format(with_page(
        flags
            .flag(SEED, "Random seed. Defaults to a new seed on each run.")
            .flag(UI, "Show one run in the web UI, in real time.")
            .flag_or(
                SEEDS,
                1,
                "Number of runs, using consecutive seeds starting at -seed.",
            )
            .flag(THREADS, "Number of parallel runs; 0 means one per CPU."),
    ))
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let setup = setup(parsed)?;
    let runs = Runs::of(parsed)?;
    runs.at_once(&setup)?;
    if parsed[UI] {
        return ui::show(&setup, runs.seed, output);
    }
    let command =
        format!("thane sim {} {}", setup.arguments(), runs.arguments()).replace("  ", " ");
    if runs.format == Format::Text {
        output.line(&format!(
            "Simulating {} nodes: {}",
            setup.nodes,
            setup.title()
        ))?;
        output.line(&format!("{}: {command}", runs.seeds_text()))?;
    }
    let study = runs.study(&setup, "")?;
    runs.page.write(|| html::page(&study, &command))?;
    match runs.format {
        Format::Json => output.json(&study.document(&command))?,
        Format::Text => print_result(&study, &command, output)?,
    }
    Ok(())
}

fn print_result(study: &Study, command: &str, output: &mut Output) -> CommandResult {
    if study.reports.is_empty() {
        return Err(Failure::new("Interrupted before anything was measured."));
    }
    output.line("")?;
    for finding in text::findings(study) {
        output.line(&finding)?;
    }
    output.line("")?;
    output.line(&text::table(study))?;
    output.line("")?;
    output.line(&format!("To run it again: {command}"))?;
    Ok(())
}

/// Builds and validates the setup from the flags and arguments.
pub(super) fn setup(parsed: &Parsed) -> Result<Setup, Failure> {
    let setup = begun(parsed)?;
    setup.complete().map_err(|wrong| setup_failure(&wrong))?;
    Ok(setup)
}

/// Like `setup`, but skips the final validation, because more parameters will follow.
pub(super) fn begun(parsed: &Parsed) -> Result<Setup, Failure> {
    let mut setup = Setup::reading(|path| files::table(path).map_err(|error| error.to_string()));
    if let Some(file) = parsed.given(FILE) {
        setup = from_file(setup, file)?;
    }
    if let Some(scenario) = parsed.given(SCENARIO) {
        setup = setup
            .with("scenario", scenario)
            .map_err(|wrong| setup_failure(&wrong))?;
    }
    for argument in parsed.args() {
        setup = with_argument(setup, argument)?;
    }
    let mut set = |key: &str, value: &str| {
        setup = std::mem::take(&mut setup)
            .with(key, value)
            .map_err(|wrong| setup_failure(&wrong))?;
        Ok::<(), Failure>(())
    };
    for key in KEYS.iter().filter(|key| key.has_flag) {
        if let Some(value) = parsed.given(Flag::new(key.name)) {
            set(key.name, value)?;
        }
    }
    for pair in &parsed[SET] {
        let (key, value) = pair.split_once('=').ok_or_else(|| {
            Failure::with_hint(
                format!("Invalid -set: '{pair}'"),
                "Use -set KEY=VALUE, for example -set suspicion_mult=6.",
            )
        })?;
        set(key.trim(), value.trim())?;
    }
    if let Some(count) = parsed.given(CRASH) {
        set("fault", &format!("crash {count} at 10s"))?;
    }
    for fault in &parsed[FAULT] {
        set("fault", fault)?;
    }
    Ok(setup)
}

/// Applies a file, a scenario, or keys and values to the setup so far.
pub(super) fn with_argument(setup: Setup, argument: &str) -> Result<Setup, Failure> {
    let is_file = !argument.contains('=')
        && std::path::Path::new(argument)
            .extension()
            .is_some_and(|extension| extension.eq_ignore_ascii_case("toml"));
    if is_file {
        return from_file(setup, argument);
    }
    let mut setup = setup;
    for item in argument
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
    {
        let (key, value) = item.split_once('=').unwrap_or(("scenario", item));
        setup = setup
            .with(key.trim(), value.trim())
            .map_err(|wrong| setup_failure(&wrong))?;
    }
    Ok(setup)
}

fn from_file(setup: Setup, path: &str) -> Result<Setup, Failure> {
    let text = files::text(path).map_err(|error| {
        Failure::with_hint(
            format!("Cannot read the file '{path}': {error}"),
            "Expected a TOML file; docs/how-to/simulator.md describes the format.",
        )
    })?;
    setup
        .with_toml_beside(&text, &|name| files::beside(path, name))
        .map_err(|wrong| {
            Failure::with_hint(
                format!("{path}: {wrong}"),
                "'thane sim keys' lists the settings.",
            )
        })
}

pub(super) fn setup_failure(wrong: &SetupError) -> Failure {
    Failure::with_hint(
        format!("Invalid simulation: {wrong}"),
        "'thane sim list' lists the scenarios, and 'thane sim keys' lists the settings.",
    )
}

/// The number of runs, their concurrency, and where the results go.
pub(super) struct Runs {
    pub(super) seed: u64,
    count: u64,
    threads: NonZeroUsize,
    pub(super) format: Format,
    pub(super) page: Page,
}

impl Runs {
    pub(super) fn of(parsed: &Parsed) -> Result<Self, Failure> {
        let seed = match &parsed[SEED] {
            "" => fresh_seed(),
            given => given.parse().map_err(|_not_a_number| {
                invalid(SEED, format!("'{given}'"), "a non-negative integer")
            })?,
        };
        let count = match parsed[SEEDS] {
            count @ 1..=SEEDS_MAX => count as u64,
            other => {
                return Err(invalid(SEEDS, other, &format!("between 1 and {SEEDS_MAX}")));
            }
        };
        let threads = threads(parsed)?;
        let page = Page::of(parsed)?;
        Ok(Self {
            seed,
            count,
            threads,
            format: Format::of(parsed)?,
            page,
        })
    }

    /// The number of runs of each setup.
    pub(super) fn count(&self) -> usize {
        self.count as usize
    }

    /// Returns the flags that reproduce these runs.
    pub(super) fn arguments(&self) -> String {
        if self.count == 1 {
            format!("-seed {}", self.seed)
        } else {
            format!("-seed {} -seeds {}", self.seed, self.count)
        }
    }

    pub(super) fn seeds_text(&self) -> String {
        if self.count == 1 {
            format!("Seed {}", self.seed)
        } else {
            format!(
                "Seeds {} to {}",
                self.seed,
                self.seed.wrapping_add(self.count - 1)
            )
        }
    }

    /// Returns the number of parallel runs for a setup. Fails if the setup does not fit into memory
    /// or would take too long.
    pub(super) fn at_once(&self, setup: &Setup) -> Result<NonZeroUsize, Failure> {
        let threads = room::runs_at_once(setup, self.threads)?;
        let work = setup
            .work()
            .saturating_mul(u32::try_from(self.count).unwrap_or(u32::MAX));
        room::check_run_time(
            work,
            "a shorter -duration, fewer -nodes or -seeds, or longer intervals",
        )?;
        Ok(threads)
    }

    /// Runs a setup, showing a progress line that starts with `what`.
    pub(super) fn study(&self, setup: &Setup, what: &str) -> Result<Study, Failure> {
        let threads = room::runs_at_once(setup, self.threads)?;
        let seeds: Vec<_> = (0..self.count)
            .map(|number| self.seed.wrapping_add(number))
            .collect();
        let line = Progress::start("starting");
        let stop = note_interrupts();
        let begun = AtomicUsize::new(0);
        let since = Instant::now();
        let several = if self.count > 1 {
            format!(" of {} runs", self.count)
        } else {
            String::new()
        };
        let study = lab::study(setup, &seeds, threads, &|place, progress| {
            let run = begun.fetch_max(place, Ordering::Relaxed).max(place) + 1;
            let run = if several.is_empty() {
                String::new()
            } else {
                format!("run {run}{several}, ")
            };
            let lab::Progress {
                now,
                of,
                up,
                differing,
                ..
            } = *progress;
            line.note(&if progress.is_forming {
                format!(
                    "{what}{run}forming the cluster: {up} of {} nodes up, {differing} with an \
                         incomplete member list",
                    setup.nodes
                )
            } else {
                let speed = speed(now, since.elapsed());
                let now = now.as_secs_f64();
                let of = of.as_secs_f64();
                format!(
                    "{what}{run}{now:.0} of {of:.0} s of virtual time{speed}, {up} nodes up, \
                         {differing} with an incorrect member list"
                )
            });
            !stop.load(Ordering::Relaxed)
        });
        drop(line);
        study.map_err(|wrong| setup_failure(&wrong))
    }
}

/// Formats the ratio of virtual time to real time.
fn speed(now: Duration, elapsed: Duration) -> String {
    if elapsed < Duration::from_secs(1) {
        return String::new();
    }
    format!(
        " ({:.0} x real time)",
        now.as_secs_f64() / elapsed.as_secs_f64()
    )
}

/// A random seed that is short enough to be typed.
fn fresh_seed() -> u64 {
    use std::hash::{BuildHasher as _, RandomState};
    // The standard library seeds its hash tables from the system's randomness.
    RandomState::new().hash_one(0) % 1_000_000
}
