//! Clients that hold locks at a fault's target, and an operator who takes some of these locks away.
//!
//! A separate session at the same agent is renewed often, and shows whether renewals get through.

mod programs;

pub use self::programs::Programs;

use crate::{
    PATIENCE,
    agents::Agent,
    history::{Deletion, Hold, Holder, Recorder, Removed, Renewal},
    retry,
    session::{self, Session},
    workload::{Processes, Setup},
};
use anyhow::{Context as _, Result, ensure};
use http::{Method, StatusCode};
use serde_json::Value;
use std::{
    fs::File,
    io::{BufRead, BufReader},
    process::Stdio,
    thread,
    time::Duration,
};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use xtask::process::Killed;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The lease of the session that shows whether renewals get through. It outlasts any fault.
const PROBE_LEASE: Duration = Duration::from_secs(300);
/// The pause between two renewals of that session, which is well below the longest acceptable gap.
const PROBE_PAUSE: Duration = Duration::from_millis(250);

/// Running holders, which stop when this value is dropped.
#[derive(Debug)]
pub struct Holders {
    recorder: Recorder,
    lease: Duration,
    locks: Vec<Lock>,
    tasks: JoinSet<()>,
    processes: Vec<Killed>,
}

#[derive(Debug)]
struct Lock {
    name: String,
    /// Its position among the history's holds.
    index: usize,
    /// The object that the operator is going to delete.
    fate: Option<Removed>,
}

impl Holders {
    /// Starts three holders of each kind at this agent, and waits until they have their locks.
    pub async fn start(setup: &Setup, agent: &Agent, recorder: Recorder) -> Result<Self> {
        let mut holders = Self {
            recorder,
            lease: setup.lease,
            locks: Vec::new(),
            tasks: JoinSet::new(),
            processes: Vec::new(),
        };
        let probe = retry(|| Session::open(agent, PROBE_LEASE)).await?;
        let recorder = holders.recorder.clone();
        holders
            .tasks
            .spawn(keep_renewing(probe, agent.number, recorder));

        // A bug can only be planted in the holder that runs in this process.
        let kinds = match (&setup.processes, setup.bug) {
            (Some(processes), None) => processes.programs.holders(),
            _ => vec![Holder::Http],
        };
        for holder in kinds {
            for fate in [None, Some(Removed::Key), Some(Removed::Session)] {
                holders.add(setup, holder, agent, fate)?;
            }
        }
        let have_locks = holders.wait_for_all(|hold| hold.acquired.is_some());
        timeout(PATIENCE, have_locks)
            .await
            .context("a holder has not got its lock")?;
        Ok(holders)
    }

    fn add(
        &mut self,
        setup: &Setup,
        holder: Holder,
        agent: &Agent,
        fate: Option<Removed>,
    ) -> Result<()> {
        let index = self.recorder.history().holds.len();
        let hold = Hold::new(holder, agent.number, setup.lease, self.recorder.now());
        self.recorder.history().holds.push(hold);
        let name = format!("{}-held-{index}", setup.prefix);
        let recorder = self.recorder.clone();

        if let Some(Processes { programs, log, .. }) = &setup.processes
            && let Some(mut command) = programs.command(holder, agent, &name, setup.lease)
        {
            let log = File::options().create(true).append(true).open(log)?;
            command.stdin(Stdio::null());
            command.stdout(Stdio::piped());
            command.stderr(log);
            let mut child = command
                .spawn()
                .with_context(|| format!("cannot start {holder}"))?;
            let output = child.stdout.take().context("the output is piped")?;
            self.processes.push(Killed(child));
            thread::spawn(move || follow_output(BufReader::new(output), index, &recorder));
        } else {
            let holder = session::hold(agent.clone(), name.clone(), index, setup.bug, recorder);
            self.tasks.spawn(holder);
        }
        self.locks.push(Lock { name, index, fate });
        Ok(())
    }

    /// Takes some of the locks away through a healthy agent, and waits for the outcome.
    pub async fn put_to_test(&self, healthy: &Agent, fault_began: Duration) -> Result<()> {
        // A renewal of an ended session may affect other renewals, and so hide whether they would
        // have reported a deleted key.
        for removed in [Removed::Key, Removed::Session] {
            self.take_away(healthy, removed).await?;
            self.wait_for_all(|hold| !self.is_about_to_stop(hold)).await;
        }

        // Without a renewal, a holder stops after two thirds of its lease.
        let tested = fault_began + self.lease * 3 / 4;
        sleep(tested.saturating_sub(self.recorder.now())).await;
        Ok(())
    }

    /// Deletes the keys or the sessions of the locks that have this fate.
    pub async fn take_away(&self, healthy: &Agent, removed: Removed) -> Result<()> {
        for lock in self.locks.iter().filter(|lock| lock.fate == Some(removed)) {
            let called = self.recorder.now();
            if let Err(error) = retry(|| delete(healthy, &lock.name, removed)).await {
                // The deletion may still take effect, so this hold shows nothing.
                self.recorder.history().holds[lock.index].acquired = None;
                return Err(error);
            }
            self.recorder.history().holds[lock.index].deletion = Some(Deletion {
                removed,
                called,
                returned: self.recorder.now(),
            });
        }
        Ok(())
    }

    /// Whether a holder still works although its lock was deleted less than a lease ago.
    fn is_about_to_stop(&self, hold: &Hold) -> bool {
        let deadline = hold.deletion.map(|deletion| deletion.returned + self.lease);
        hold.stopped.is_none() && deadline.is_some_and(|deadline| self.recorder.now() <= deadline)
    }

    async fn wait_for_all(&self, condition: impl Fn(&Hold) -> bool) {
        let is_met = |lock: &Lock| condition(&self.recorder.history().holds[lock.index]);
        while !self.locks.iter().all(is_met) {
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Holders {
    fn drop(&mut self) {
        let mut history = self.recorder.history();
        for lock in &self.locks {
            history.holds[lock.index].dismissed = Some(self.recorder.now());
        }
    }
}

/// Records the progress of a holder's process, which prints one line when it has its lock. A second line, or
/// its exit, means that it has stopped working.
fn follow_output(output: impl BufRead, index: usize, recorder: &Recorder) {
    let mut lines = output.lines().map_while(Result::ok);
    if lines.next().is_none() {
        return;
    }
    recorder.history().holds[index].acquired = Some(recorder.now());
    lines.next();
    recorder.stop_hold(index);
}

async fn keep_renewing(session: Session, agent: usize, recorder: Recorder) {
    loop {
        if session.renew(None).await.is_ok_and(|is_alive| is_alive) {
            let returned = recorder.now();
            recorder
                .history()
                .renewals
                .push(Renewal { agent, returned });
        }
        sleep(PROBE_PAUSE).await;
    }
}

/// Does what an operator does to take a lock away. It is safe to repeat.
async fn delete(agent: &Agent, lock: &str, removed: Removed) -> Result<()> {
    let mut http = agent.http().await?;
    let path = match removed {
        Removed::Key => format!("/v1/kv/locks/{lock}"),
        Removed::Session => {
            let response = http.get(&format!("/v1/thane/locks/{lock}")).await?;
            if response.status == StatusCode::NOT_FOUND {
                return Ok(());
            }
            let holder: Value = serde_json::from_str(response.text()?)?;
            let session = holder["session"].as_str().context("the lock is free")?;
            format!("/v1/thane/sessions/{session}")
        }
    };
    let status = http.send(Method::DELETE, &path, "").await?.status;
    ensure!(status.is_success(), "DELETE {path} returned {status}");
    Ok(())
}
