//! The clients that run at each agent and fill the history.
//!
//! | client | entrances | purpose |
//! | --- | --- | --- |
//! | register | Consul's API, RPC | linearizability and progress |
//! | poller | Consul's API, RPC | stale reads that go backward or miss a key |
//! | watcher | Consul's API | blocking queries that miss a change |
//! | job | `thane lock` | mutual exclusion, fencing tokens and progress |

use super::{
    checks::{self, Check},
    client::{Client, Entry},
    history::{
        Action, Announcement, Consistency, Entrance, History, Observation, Period, Recorder,
    },
    jobs::{JobSetup, Jobs, Pin},
    planted::{Bug, Proxy},
};
use crate::order::retry;
use anyhow::{Context as _, Result};
use std::{path::PathBuf, time::Duration};
use thane_sim::SimRng;
use tokio::{task::JoinSet, time::sleep};

/// The interval at which a wait looks at the history, and at which a watcher retries.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The pause of a poller after an error. It is short, so that a read arrives as soon as a restarted
/// agent listens.
const RECONNECT_PAUSE: Duration = Duration::from_millis(10);
/// The number of consecutive ticks that shows that a job has noticed its pin.
const PINNED_TICKS: usize = 3;

#[derive(Debug, Clone)]
pub(super) struct Setup {
    pub(super) program: PathBuf,
    /// A directory for temporary files.
    pub(super) directory: PathBuf,
    /// The file for the messages of `thane lock`.
    pub(super) log: PathBuf,
    pub(super) agents: Vec<usize>,
    pub(super) patience: Duration,
    /// The pause between two requests of a client.
    pub(super) pause: Duration,
    pub(super) bug: Option<Bug>,
}

/// Running clients, which stop when this value is dropped.
#[derive(Debug)]
pub(super) struct Workload {
    recorder: Recorder,
    patience: Duration,
    watched_key: String,
    jobs: Jobs,
    _clients: JoinSet<()>,
}

impl Workload {
    pub(super) async fn start(setup: Setup) -> Result<Self> {
        let Setup {
            program,
            directory,
            log,
            agents,
            patience,
            pause,
            bug,
        } = setup;
        // Workloads with different bugs share a cluster.
        let prefix = bug.map_or_else(|| "chaos".to_owned(), |bug| format!("{bug:?}"));
        let [register_key, polled_key, watched_key] =
            ["register", "polled", "watched"].map(|name| format!("{prefix}/{name}"));
        create_everywhere(&polled_key, &agents).await?;
        create_everywhere(&watched_key, &agents).await?;

        let recorder = Recorder::new(agents.clone());
        let mut clients = JoinSet::new();
        let actor = |agent, entrance, key: &str| Actor {
            client: Client::new(agent, entrance),
            key: key.to_owned(),
            pause,
            proxy: Proxy::new(bug),
            recorder: recorder.clone(),
        };
        for &agent in &agents {
            for entrance in [Entrance::Consul, Entrance::Rpc] {
                clients.spawn(actor(agent, entrance, &register_key).use_register());
                clients.spawn(actor(agent, entrance, &polled_key).poll());
            }
            for consistency in [Consistency::Default, Consistency::Stale] {
                clients.spawn(actor(agent, Entrance::Consul, &watched_key).watch(consistency));
            }
        }
        clients.spawn(keep_changing(polled_key, agents, pause));
        let jobs = JobSetup {
            program: &program,
            lock: &prefix,
            directory: &directory,
            log: &log,
            bug,
        };
        let jobs = Jobs::start(jobs, recorder.clone())?;
        Ok(Self {
            recorder,
            patience,
            watched_key,
            jobs,
            _clients: clients,
        })
    }

    pub(super) fn now(&self) -> Duration {
        self.recorder.now()
    }

    /// Records a period in which the clients at the `served` agents must make progress, and returns
    /// the longest stall of their reads and writes.
    ///
    /// The period lasts at least `hold`, and then until each client has succeeded or has timed out.
    /// A fast machine therefore moves on quickly, and a slow one does not fail.
    pub(super) async fn observe(
        &self,
        label: String,
        served: &[usize],
        hold: Duration,
    ) -> Duration {
        let began = self.now();
        let mut period = Period {
            label,
            began,
            ended: began,
            served: served.to_vec(),
        };
        sleep(hold).await;
        loop {
            sleep(CHECK_INTERVAL).await;
            period.ended = self.now();
            let mut history = self.recorder.history();
            let requests = checks::request_progress(&history, &period);
            let jobs = checks::job_progress(&history, &period);
            if requests
                .iter()
                .chain(&jobs)
                .all(|client| client.has_succeeded || client.stall > self.patience)
            {
                history.periods.push(period);
                return requests.iter().map(|it| it.stall).max().unwrap_or_default();
            }
        }
    }

    /// Writes the watched key through the first of these agents that works, and returns the new
    /// version.
    pub(super) async fn announce(&self, agents: &[usize]) -> Option<u64> {
        for &agent in agents {
            let mut client = Client::new(agent, Entrance::Rpc);
            let value = self.now().as_micros() as u64;
            if client
                .write(&self.watched_key, Some(value), None)
                .await
                .is_ok()
                && let Ok(Some(entry)) = client.read(&self.watched_key, Consistency::Default).await
            {
                return Some(entry.version);
            }
        }
        None
    }

    /// Records that all watchers must now get this version, and waits until they have it or have
    /// timed out.
    pub(super) async fn wait_for_watchers(&self, version: Option<u64>) {
        let Some(version) = version else { return };
        let announced = Announcement {
            version,
            since: self.now(),
        };
        self.wait_until(|history| {
            checks::late_watchers(history, &announced, self.patience).is_empty()
        })
        .await;
        self.recorder.history().announcements.push(announced);
    }

    /// Waits until a job at this agent holds the lock, and keeps that job running.
    pub(super) async fn pin_job(&self, agent: usize) -> Result<Pin> {
        let pin = self.jobs.pin(agent)?;
        let known = self.recorder.history().ticks.len();
        self.wait_until(|history| {
            let last = history.ticks[known..].last_chunk::<PINNED_TICKS>();
            last.is_some_and(|ticks| {
                ticks
                    .iter()
                    .all(|tick| tick.agent == agent && tick.job == ticks[0].job)
            })
        })
        .await;
        Ok(pin)
    }

    async fn wait_until(&self, condition: impl Fn(&History) -> bool) {
        let deadline = self.now() + self.patience;
        while !condition(&self.recorder.history()) && self.now() <= deadline {
            sleep(CHECK_INTERVAL).await;
        }
    }

    pub(super) fn violations(&self, check: Check) -> Vec<String> {
        check.violations(&self.recorder.history(), self.patience)
    }

    pub(super) fn finish(self) -> History {
        self.recorder.history().clone()
    }
}

/// Creates a key, and waits until it is in the replica of each agent.
async fn create_everywhere(key: &str, agents: &[usize]) -> Result<()> {
    let create = || async {
        Client::new(agents[0], Entrance::Rpc)
            .write(key, Some(0), None)
            .await
    };
    retry(create)
        .await
        .with_context(|| format!("cannot create {key}"))?;
    for &agent in agents {
        let read = || async {
            Client::new(agent, Entrance::Rpc)
                .read(key, Consistency::Stale)
                .await?
                .context("the key is missing")
        };
        retry(read)
            .await
            .with_context(|| format!("{key} did not reach agent {agent}"))?;
    }
    Ok(())
}

/// Gives a key a new version several times per second, through any agent that works.
async fn keep_changing(key: String, agents: Vec<usize>, pause: Duration) {
    let mut value = 0;
    for agent in agents.into_iter().cycle() {
        let mut client = Client::new(agent, Entrance::Rpc);
        loop {
            sleep(pause).await;
            value += 1;
            if client.write(&key, Some(value), None).await.is_err() {
                break;
            }
        }
    }
}

/// A client that uses one key and records what it sees.
#[derive(Debug)]
struct Actor {
    client: Client,
    key: String,
    pause: Duration,
    proxy: Proxy,
    recorder: Recorder,
}

impl Actor {
    /// Alternates between a default read and a write, which may be conditional on that read.
    async fn use_register(mut self) {
        let source = self.client.source;
        let mut rng = SimRng::new(source.agent as u64, "register", source.entrance as u64);
        loop {
            sleep(rng.span(Duration::ZERO, 4 * self.pause)).await;
            let index = self.recorder.call(source, Action::Read(None));
            let read = self.client.read(&self.key, Consistency::Default).await;
            let read = read.map(|entry| self.proxy.read(Consistency::Default, entry));
            if let Ok(entry) = read {
                self.recorder
                    .complete(index, Action::Read(entry.map(|entry| entry.value)));
            }

            // No other operation has this index, so the value is unique.
            let new = index as u64;
            let (action, value, expects) = match (read, rng.below(4)) {
                (Ok(Some(Entry { value, version })), 0) => {
                    (Action::Delete { expected: value }, None, Some(version))
                }
                (Ok(entry), 1 | 2) => {
                    let expected = entry.map(|it| it.value);
                    let version = entry.map_or(0, |it| it.version);
                    (Action::Swap { expected, new }, Some(new), Some(version))
                }
                _ => (Action::Put(new), Some(new), None),
            };
            let index = self.recorder.call(source, action);
            if self.proxy.passes_writes()
                && let Ok(is_done) = self.client.write(&self.key, value, expects).await
            {
                self.recorder
                    .complete(index, if is_done { action } else { Action::Rejected });
            }
        }
    }

    async fn poll(mut self) {
        loop {
            let called = self.recorder.now();
            let Ok(entry) = self.client.read(&self.key, Consistency::Stale).await else {
                sleep(RECONNECT_PAUSE).await;
                continue;
            };
            let entry = self.proxy.read(Consistency::Stale, entry);
            self.recorder
                .history()
                .polls
                .push(self.observation(Consistency::Stale, called, entry));
            sleep(self.pause).await;
        }
    }

    async fn watch(mut self, consistency: Consistency) {
        let mut index = 0;
        loop {
            let called = self.recorder.now();
            let is_blocking = index > 0;
            if let Ok(entry) = self.client.watch(&self.key, consistency, &mut index).await
                && (!is_blocking || self.proxy.passes_notifications())
            {
                self.recorder
                    .history()
                    .watches
                    .push(self.observation(consistency, called, entry));
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn observation(
        &self,
        consistency: Consistency,
        called: Duration,
        entry: Option<Entry>,
    ) -> Observation {
        let source = self.client.source;
        let returned = self.recorder.now();
        Observation {
            source,
            consistency,
            called,
            returned,
            version: entry.map(|entry| entry.version),
        }
    }
}
