//! Jobs that compete for one lock, in an endless loop at each agent.

mod commands;
mod tasks;

use self::{commands::Commands, tasks::Tasks};
use crate::{agents::Agent, history::Recorder, planted::Bug, workload::Setup};
use anyhow::Result;
use std::{fmt::Debug, time::Duration};

/// The lease is short because each fault that hits the holder lasts until the lease has expired.
const LEASE: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(crate) struct Jobs(Kind);

#[derive(Debug)]
enum Kind {
    Commands(Commands),
    Tasks(Tasks),
}

/// Keeps an agent's job running until this value is dropped, or until the job loses its lock.
#[derive(Debug)]
pub struct Pin {
    _guard: Box<dyn Debug + Send>,
}

/// The lock that the jobs take, and the bug that they show.
#[derive(Debug, Clone)]
struct Rules {
    lock: String,
    bug: Option<Bug>,
}

impl Rules {
    fn lock_at(&self, agent: &Agent) -> String {
        if self.bug == Some(Bug::LockPerAgent) {
            format!("{}-{}", self.lock, agent.number)
        } else {
            self.lock.clone()
        }
    }

    /// The bits of a fencing token that a job reports. A shell's numbers are signed.
    fn token_mask(&self) -> u64 {
        if self.bug == Some(Bug::TruncatedTokens) {
            0b11
        } else {
            i64::MAX as u64
        }
    }
}

impl Jobs {
    pub(crate) fn start(setup: &Setup, recorder: &Recorder) -> Result<Self> {
        let rules = Rules {
            lock: setup.prefix.clone(),
            bug: setup.bug,
        };
        let agents = &setup.agents;
        Ok(Self(match &setup.processes {
            Some(processes) => Kind::Commands(Commands::start(
                processes,
                agents,
                &rules,
                recorder.clone(),
            )?),
            None => Kind::Tasks(Tasks::start(agents, &rules, recorder)),
        }))
    }

    pub(crate) fn pin(&self, agent: usize) -> Result<Pin> {
        Ok(Pin {
            _guard: match &self.0 {
                Kind::Commands(commands) => Box::new(commands.pin(agent)?),
                Kind::Tasks(tasks) => Box::new(tasks.pin(agent)),
            },
        })
    }
}
