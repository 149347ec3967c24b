//! Jobs that are shell scripts, in an endless loop around `thane lock`.

use super::{LEASE, Rules};
use crate::{
    agents::Agent,
    history::{Recorder, Tick},
    link::PORT,
    workload::Processes,
};
use anyhow::{Context as _, Result};
use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader},
    path::PathBuf,
    process::{Command, Stdio},
    thread,
    time::Duration,
};
use xtask::process::Killed;

const LOOP: &str =
    r#"while :; do "$THANE" lock -lease="$LEASE" "$LOCK" sh -c "$JOB"; sleep 0.2; done"#;

/// Ticks twice, and in between for as long as it is pinned. The work runs in a child process, so
/// stopping only the shell that `thane lock` started is not enough.
const JOB: &str = r#"
    tick() { echo "$AGENT $$ $((THANE_FENCE & TOKEN_MASK))"; }
    (tick; while sleep 0.1; [ -e "$PIN" ]; do tick; done; tick) &
    wait"#;

#[derive(Debug)]
pub(super) struct Commands {
    /// The path of the pin files, without the agent's number.
    pins: PathBuf,
    _loops: Vec<Killed>,
}

/// Keeps an agent's job running until this value is dropped, or until `thane lock` stops the job.
#[derive(Debug)]
pub(super) struct PinFile(PathBuf);

impl Drop for PinFile {
    fn drop(&mut self) {
        // If the file remains, the job never ends, and the progress check reports that.
        fs::remove_file(&self.0).ok();
    }
}

impl Commands {
    pub(super) fn start(
        processes: &Processes,
        agents: &[Agent],
        rules: &Rules,
        recorder: Recorder,
    ) -> Result<Self> {
        let Processes {
            programs,
            directory,
            log,
        } = processes;
        let pins = directory.join(&rules.lock);
        let (ticks, output) = io::pipe()?;
        let log = File::options().create(true).append(true).open(log)?;
        let mut loops = Vec::new();
        for agent in agents {
            let ip = agent.ip().context("the agent has no address")?;
            let mut command = Command::new("sh");
            command
                .args(["-c", LOOP])
                .env("THANE", &programs.thane)
                .env("LEASE", format!("{LEASE:?}"))
                .env("LOCK", rules.lock_at(agent))
                .env("JOB", JOB);
            command
                .env("SERF_RPC_ADDR", format!("{ip}:{PORT}"))
                .env("SERF_RPC_AUTH", agent.token());
            command
                .env("AGENT", agent.number.to_string())
                .env("TOKEN_MASK", rules.token_mask().to_string());
            command.env("PIN", pins.with_extension(agent.number.to_string()));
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

    pub(super) fn pin(&self, agent: usize) -> Result<PinFile> {
        let path = self.pins.with_extension(agent.to_string());
        File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(PinFile(path))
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
