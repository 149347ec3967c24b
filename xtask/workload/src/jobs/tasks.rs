//! Jobs that are tasks, and manage their sessions through the HTTP API as the manual describes.

use super::{LEASE, Rules};
use crate::{
    agents::Agent,
    history::{Recorder, Tick},
    session::Session,
};
use anyhow::{Result, ensure};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout_at},
};

const TICK: Duration = Duration::from_millis(100);
/// The ticks of a job that is not pinned. Most faults should find a job running.
const TICKS: u32 = 5;
/// The pause between two jobs at one agent.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Tasks {
    /// An agent's job is pinned while its token has more than the two references of this table and
    /// its loop.
    pins: BTreeMap<usize, Arc<()>>,
    _loops: JoinSet<()>,
}

impl Tasks {
    pub(super) fn start(agents: &[Agent], rules: &Rules, recorder: &Recorder) -> Self {
        let mut pins = BTreeMap::new();
        let mut loops = JoinSet::new();
        for agent in agents {
            let worker = Worker {
                agent: agent.clone(),
                rules: rules.clone(),
                pin: Arc::clone(pins.entry(agent.number).or_default()),
                recorder: recorder.clone(),
            };
            loops.spawn(worker.run());
        }
        Self {
            pins,
            _loops: loops,
        }
    }

    pub(super) fn pin(&self, agent: usize) -> Arc<()> {
        Arc::clone(&self.pins[&agent])
    }
}

#[derive(Debug)]
struct Worker {
    agent: Agent,
    rules: Rules,
    pin: Arc<()>,
    recorder: Recorder,
}

impl Worker {
    async fn run(self) {
        loop {
            if let Ok(session) = Session::open(&self.agent, LEASE).await {
                // A session that cannot be ended expires, and the next job has a new one.
                self.run_job(&session).await.ok();
                session.end().await.ok();
            }
            sleep(PAUSE).await;
        }
    }

    /// Fails if the session may have ended.
    async fn run_job(&self, session: &Session) -> Result<()> {
        let lock = self.rules.lock_at(&self.agent);
        let fence = loop {
            if let Some(fence) = session.wait_for(&lock).await? {
                break fence;
            }
            ensure!(session.renew(None).await?, "the session has ended");
        };

        let mut trusted_until = renew(session, &lock).await?;
        let job = self.recorder.history().ticks.len() as u32;
        let mut ticks = 0;
        while ticks < TICKS || self.is_pinned() {
            ensure!(Instant::now() < trusted_until, "the lease may have expired");
            self.recorder.history().ticks.push(Tick {
                at: self.recorder.now(),
                agent: self.agent.number,
                job,
                fencing_token: fence & self.rules.token_mask(),
            });
            ticks += 1;
            sleep(TICK).await;
            if trusted_until < Instant::now() + LEASE / 3 {
                trusted_until = timeout_at(trusted_until, renew(session, &lock)).await??;
            }
        }
        Ok(())
    }

    fn is_pinned(&self) -> bool {
        Arc::strong_count(&self.pin) > 2
    }
}

/// Returns the time until which the holder may work.
async fn renew(session: &Session, lock: &str) -> Result<Instant> {
    let sent = Instant::now();
    ensure!(session.renew(Some(lock)).await?, "the lock is lost");
    Ok(sent + LEASE * 2 / 3)
}
