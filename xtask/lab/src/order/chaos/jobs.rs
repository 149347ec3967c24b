//! Jobs that compete for one lock through `thane lock`, in an endless loop at each agent.

use super::{
    history::{Recorder, Tick},
    planted::Bug,
};
use crate::{
    chaos::network::PLACE,
    order::{PORT, TOKEN},
    process::Killed,
};
use anyhow::{Context as _, Result};
use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::Duration,
};

/// The lease is short because each fault that hits the holder lasts until the lease has expired.
const LOOP: &str = r#"while :; do "$THANE" lock -lease=4s "$LOCK" sh -c "$JOB"; sleep 0.2; done"#;

/// Ticks twice, and in between for as long as it is pinned. The work runs in a child process, so
/// stopping only the shell that `thane lock` started is not enough.
const JOB: &str = r#"
    tick() { echo "$AGENT $$ $((THANE_FENCE & TOKEN_MASK))"; }
    (tick; while sleep 0.1; [ -e "$PIN" ]; do tick; done; tick) &
    wait"#;

#[derive(Debug)]
pub(super) struct Jobs {
    /// The path of the pin files, without the agent's number.
    pins: PathBuf,
    _loops: Vec<Killed>,
}

/// Keeps an agent's job running until this value is dropped, or until `thane lock` stops the job.
#[derive(Debug)]
pub(super) struct Pin(PathBuf);

impl Drop for Pin {
    fn drop(&mut self) {
        // If the file remains, the job never ends, and the progress check reports that.
        fs::remove_file(&self.0).ok();
    }
}

/// The parameters of [`Jobs::start`].
#[derive(Debug, Clone, Copy)]
pub(super) struct JobSetup<'a> {
    pub(super) program: &'a Path,
    pub(super) lock: &'a str,
    pub(super) directory: &'a Path,
    /// The file for the messages of `thane lock`.
    pub(super) log: &'a Path,
    pub(super) bug: Option<Bug>,
}

impl Jobs {
    pub(super) fn start(setup: JobSetup<'_>, recorder: Recorder) -> Result<Self> {
        let JobSetup {
            program,
            lock,
            directory,
            log,
            bug,
        } = setup;
        let pins = directory.join(lock);
        let (ticks, output) = io::pipe()?;
        let log = File::options().create(true).append(true).open(log)?;
        let mask = if bug == Some(Bug::TruncatedTokens) {
            0b11
        } else {
            i64::MAX
        };
        let mut loops = Vec::new();
        for agent in recorder.history().agents.clone() {
            let lock = if bug == Some(Bug::LockPerAgent) {
                format!("{lock}-{agent}")
            } else {
                lock.to_owned()
            };
            let mut command = Command::new("sh");
            command
                .args(["-c", LOOP])
                .env("THANE", program)
                .env("LOCK", lock)
                .env("JOB", JOB);
            command
                .env("SERF_RPC_ADDR", format!("{}:{PORT}", PLACE.ip(agent)))
                .env("SERF_RPC_AUTH", TOKEN);
            command
                .env("AGENT", agent.to_string())
                .env("TOKEN_MASK", mask.to_string());
            command.env("PIN", pins.with_extension(agent.to_string()));
            command
                .stdin(Stdio::null())
                .stdout(output.try_clone()?)
                .stderr(log.try_clone()?);
            loops.push(Killed(command.spawn().context("cannot start a shell")?));
        }
        thread::spawn(move || {
            for line in BufReader::new(ticks).lines().map_while(Result::ok) {
                recorder
                    .history()
                    .ticks
                    .extend(parse(&line, recorder.now()));
            }
        });
        Ok(Self {
            pins,
            _loops: loops,
        })
    }

    pub(super) fn pin(&self, agent: usize) -> Result<Pin> {
        let path = self.pins.with_extension(agent.to_string());
        File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Pin(path))
    }
}

fn parse(line: &str, at: Duration) -> Option<Tick> {
    let [agent, job, token] = line.split(' ').collect::<Vec<_>>()[..] else {
        return None;
    };
    Some(Tick {
        at,
        agent: agent.parse().ok()?,
        job: job.parse().ok()?,
        fencing_token: token.parse().ok()?,
    })
}
