//! `thane template`: keeps files such as a load balancer's configuration in sync with the cluster.

mod data;
mod jinja;
mod job;
mod shell;
mod target;
mod watch;

use std::time::{Duration, Instant};

use thane_term::goflags::{Flag, FlagSet, GoDuration, Parsed};
use thane_term::output::{CommandResult, Failure, Output};

use self::data::Data;
use self::job::{Job, Progress};
use self::target::Target;
use self::watch::Watch;
use super::connection::with_connection;
use super::kv::space::with_spaces;

thane_term::flags! {
    CHECK: str = "check",
    QUIET: GoDuration = "quiet",
    TIMEOUT: GoDuration = "timeout",
    ONCE: bool = "once",
}

/// The delay before a failed update is retried, unless the data changes first.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Maximum time for which continuous changes can postpone an update.
const POSTPONE_MAX: Duration = Duration::from_secs(10);
const QUIET_DEFAULT: Duration = Duration::from_millis(200);
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

pub fn flags() -> FlagSet {
    with_spaces(with_connection(FlagSet::new(
        "template [flags] IN:OUT[:COMMAND]...",
        "Render files from members, services and keys",
        "Renders each template IN to the file OUT, and again whenever members, services or keys \
         change. OUT is only\n\
         written if its contents differ, and then COMMAND runs. Templates use Jinja's syntax:\n\
         \n\
         \x20 {% for instance in service('web') %}server {{ instance.endpoint }};\n\
         \x20 {% endfor %}\n\
         \n\
         service(NAME, tag=TAG, health='any'), services(), members(), key(NAME), keys(PREFIX)",
    )))
    .mixed()
    .flag(
        CHECK,
        "Command that must succeed before a file is replaced; {} is the path of the new file.",
    )
    .flag(
        QUIET,
        "How long the data must be stable before files are written. Default 200ms.",
    )
    .flag(
        TIMEOUT,
        "Maximum run time of COMMAND and of the check, or 0 for no limit. Default 30s.",
    )
    .flag(ONCE, "Render the files once, and exit.")
    .example(
        "thane template -check='nginx -t -c {}' nginx.conf.j2:/etc/nginx/nginx.conf:'nginx -s \
              reload'",
    )
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let check = parsed.non_empty(CHECK);
    let timeout = Some(duration(parsed, TIMEOUT, TIMEOUT_DEFAULT)).filter(|limit| !limit.is_zero());
    let jobs = parsed
        .args()
        .iter()
        .map(|text| Target::parse(text, check, timeout).map(Job::new));
    let mut jobs = jobs.collect::<Result<Vec<_>, _>>()?;
    if jobs.is_empty() {
        return Err(Failure::Usage("Specify at least one IN:OUT."));
    }
    if parsed[ONCE] {
        run_once(parsed, &mut jobs, output)
    } else {
        follow(parsed, &mut jobs, output)
    }
}

fn duration(parsed: &Parsed, flag: Flag<GoDuration>, default: Duration) -> Duration {
    if parsed.is_set(flag) {
        parsed[flag].to_std().unwrap_or_default()
    } else {
        default
    }
}

fn run_once(parsed: &Parsed, jobs: &mut [Job], output: &mut Output) -> CommandResult {
    let data = Data::connect(parsed)?;
    let started: Vec<_> = jobs
        .iter_mut()
        .map(|job| job.update(&data, output, || {}))
        .collect();
    let ended = jobs
        .iter_mut()
        .zip(started)
        .map(|(job, progress)| job.finish(output).unwrap_or(progress));
    match ended
        .filter(|progress| *progress == Progress::Failed)
        .count()
    {
        0 => Ok(()),
        failed => Err(Failure::Aside(format!(
            "{failed} of the files could not be updated."
        ))),
    }
}

fn follow(parsed: &Parsed, jobs: &mut [Job], output: &mut Output) -> CommandResult {
    let quiet = duration(parsed, QUIET, QUIET_DEFAULT);
    // Start watching first, so that a change during the first render is not missed.
    let mut watch = Watch::start(
        parsed,
        jobs.iter().map(|job| job.target.template.clone()).collect(),
    )?;
    loop {
        let mut has_failed = false;
        match Data::connect(parsed) {
            Ok(data) => {
                for job in &mut *jobs {
                    has_failed |= job.update(&data, output, watch.waker()) == Progress::Failed;
                }
                watch.select(data.keys_read());
            }
            Err(Failure::Message { message, .. }) => {
                output.line(&format!("{message}; the files are left unchanged"))?;
                has_failed = true;
            }
            Err(other) => return Err(other),
        }
        watch.wait(has_failed.then_some(RETRY_DELAY));
        let since = Instant::now();
        while since.elapsed() < POSTPONE_MAX && watch.wait(Some(quiet)) {}
    }
}
