//! The clients that run at each agent and fill the history.
//!
//! | client | entrances | purpose |
//! | --- | --- | --- |
//! | register | Consul's API, RPC | linearizability and progress |
//! | poller | Consul's API, RPC | stale reads that go backward or miss a key |
//! | watcher | Consul's API | blocking queries that miss a change |
//! | [job](super::jobs) | `thane lock`, or the HTTP API | mutual exclusion, fencing tokens and progress |
//! | writer | Consul's API, RPC | writes in doubt that land too late |
//! | session user | Consul's API | releases in doubt that free a later hold |
//! | [holder](super::holders) | HTTP API, `thane lock`, Python, Go | what renewals report, during some faults |

use crate::{
    agents::Agent,
    checks::{self, Check},
    client::{Client, Entry, create_everywhere},
    courier::{Courier, LARGE_BYTES, PATIENT},
    history::{
        Action, Announcement, Consistency, Entrance, History, Observation, Period, Recorder, Source,
    },
    holders::{Holders, Programs},
    jobs::{Jobs, Pin},
    planted::{Bug, Proxy},
    sessions::{Release, SessionUser},
    writers::{Auditor, Writer},
};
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

/// The binaries and files of the clients that are separate processes.
#[derive(Debug, Clone)]
pub struct Processes {
    pub programs: Programs,
    /// A directory for temporary files.
    pub directory: PathBuf,
    /// The file for their messages.
    pub log: PathBuf,
}

#[derive(Debug, Clone)]
pub struct Setup {
    /// `None` in virtual time, where every client is a task.
    pub processes: Option<Processes>,
    pub agents: Vec<Agent>,
    /// The prefix of this workload's keys and locks, so that several can share a cluster.
    pub prefix: String,
    pub patience: Duration,
    /// The pause between two requests of a client.
    pub pause: Duration,
    /// The pause between two rounds of a writer or a session user.
    pub round_pause: Duration,
    /// The lease of a holder.
    pub lease: Duration,
    pub bug: Option<Bug>,
}

impl Setup {
    fn key(&self, name: &str) -> String {
        format!("{}/{name}", self.prefix)
    }
}

/// Running clients, which stop when this value is dropped.
#[derive(Debug)]
pub struct Workload {
    setup: Setup,
    recorder: Recorder,
    jobs: Option<Jobs>,
    clients: JoinSet<()>,
}

impl Workload {
    /// Starts all clients but the holders. With a planted bug, starts only those that can reveal it.
    pub async fn start(setup: Setup) -> Result<Self> {
        create_everywhere(&setup.key("polled"), &setup.agents).await?;
        create_everywhere(&setup.key("watched"), &setup.agents).await?;
        let mut workload = Self {
            recorder: Recorder::new(setup.agents.iter().map(|it| it.number).collect()),
            setup,
            jobs: None,
            clients: JoinSet::new(),
        };
        match workload.setup.bug {
            None => {
                workload.start_actors_and_jobs()?;
                workload.start_writers();
                workload.start_session_users();
            }
            Some(Bug::OvertakenWrites) => workload.start_writers(),
            Some(Bug::LateReleases) => workload.start_session_users(),
            Some(Bug::UnnoticedDeletions | Bug::StuckRenewals) => {}
            Some(_) => workload.start_actors_and_jobs()?,
        }
        Ok(workload)
    }

    fn start_actors_and_jobs(&mut self) -> Result<()> {
        let setup = &self.setup;
        let actor = |agent, entrance, key| Actor {
            client: Client::new(agent, entrance),
            key: setup.key(key),
            pause: setup.pause,
            proxy: Proxy::new(setup.bug),
            recorder: self.recorder.clone(),
        };
        let clients = &mut self.clients;
        for agent in &setup.agents {
            for entrance in [Entrance::Consul, Entrance::Rpc] {
                clients.spawn(actor(agent, entrance, "register").use_register());
                clients.spawn(actor(agent, entrance, "polled").poll());
            }
            for consistency in [Consistency::Default, Consistency::Stale] {
                clients.spawn(actor(agent, Entrance::Consul, "watched").watch(consistency));
            }
        }
        clients.spawn(keep_changing(
            setup.key("polled"),
            setup.agents.clone(),
            setup.pause,
        ));

        self.jobs = Some(Jobs::start(setup, &self.recorder)?);
        Ok(())
    }

    fn start_writers(&mut self) {
        for agent in &self.setup.agents {
            for entrance in [Entrance::Consul, Entrance::Rpc] {
                self.clients
                    .spawn(self.writer(agent, entrance).write_new_keys());
            }
            let statuses = self.setup.key(&format!("status/{}", agent.number));
            self.clients
                .spawn(self.writer(agent, Entrance::Rpc).toggle_status(statuses));
        }
        self.clients
            .spawn(self.auditor().run(self.setup.agents.clone()));
    }

    fn writer(&self, agent: &Agent, entrance: Entrance) -> Writer {
        Writer {
            source: Source {
                agent: agent.number,
                entrance,
            },
            agent: agent.clone(),
            prefix: self.auditor().prefix,
            pause: self.setup.round_pause,
            courier: self.courier(agent),
            recorder: self.recorder.clone(),
        }
    }

    fn start_session_users(&mut self) {
        let agents = &self.setup.agents;
        let rivals = agents.iter().cycle().skip(1);
        for (agent, rival_agent) in agents.iter().zip(rivals) {
            for release in [Release::Alone, Release::InTransaction] {
                let user = SessionUser {
                    agent: agent.clone(),
                    rival_agent: rival_agent.clone(),
                    release,
                    prefix: self
                        .setup
                        .key(&format!("reused/{}/{release:?}", agent.number)),
                    pause: self.setup.round_pause,
                    courier: self.courier(agent),
                    recorder: self.recorder.clone(),
                };
                self.clients.spawn(user.run());
            }
        }
    }

    /// Starts holders at this agent, which run until the result is dropped.
    pub async fn start_holders(&self, agent: usize) -> Result<Holders> {
        Holders::start(&self.setup, self.agent(agent), self.recorder.clone()).await
    }

    /// One of the agents that have clients.
    pub(crate) fn agent(&self, number: usize) -> &Agent {
        let agent = self.setup.agents.iter().find(|it| it.number == number);
        agent.expect("invariant: callers name only the workload's agents")
    }

    pub fn agent_numbers(&self) -> Vec<usize> {
        self.recorder.history().agents.clone()
    }

    fn courier(&self, agent: &Agent) -> Courier {
        let rng = SimRng::new(agent.number as u64, "courier", self.clients.len() as u64);
        let mut courier = Courier::new(agent.clone(), self.recorder.clone(), rng);
        if matches!(
            self.setup.bug,
            Some(Bug::OvertakenWrites | Bug::LateReleases)
        ) {
            courier.plant_reordering();
        }
        courier
    }

    fn auditor(&self) -> Auditor {
        Auditor {
            prefix: self.setup.key("written/"),
            recorder: self.recorder.clone(),
        }
    }

    pub fn now(&self) -> Duration {
        self.recorder.now()
    }

    /// Records a period in which the clients at the `served` agents must make progress, and returns
    /// the longest stall of their reads and writes.
    ///
    /// The period lasts at least `hold`, and then until each client has succeeded or has timed out.
    /// A fast machine therefore moves on quickly, and a slow one does not fail.
    pub async fn observe(
        &self,
        label: String,
        served: &[usize],
        served_jobs: &[usize],
        hold: Duration,
    ) -> Duration {
        let began = self.now();
        let mut period = Period {
            label,
            began,
            ended: began,
            served: served.to_vec(),
            served_jobs: served_jobs.to_vec(),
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
                .all(|client| client.has_succeeded || client.stall > self.setup.patience)
            {
                history.periods.push(period);
                return requests.iter().map(|it| it.stall).max().unwrap_or_default();
            }
        }
    }

    /// Writes the watched key through the first of these agents that works, and returns the new
    /// version.
    pub async fn announce(&self, agents: &[usize]) -> Option<u64> {
        let key = self.setup.key("watched");
        for &agent in agents {
            let mut client = Client::new(self.agent(agent), Entrance::Rpc);
            let value = self.now().as_micros() as u64;
            if client.write(&key, Some(value), None).await.is_ok()
                && let Ok(Some(entry)) = client.read(&key, Consistency::Default).await
            {
                return Some(entry.version);
            }
        }
        None
    }

    /// Records that all watchers must now get this version, and waits until they have it or have
    /// timed out.
    pub async fn wait_for_watchers(&self, version: Option<u64>) {
        let Some(version) = version else { return };
        let announced = Announcement {
            version,
            since: self.now(),
        };
        let patience = self.setup.patience;
        self.wait_until(patience, |history| {
            checks::late_watchers(history, &announced, patience).is_empty()
        })
        .await;
        self.recorder.history().announcements.push(announced);
    }

    /// Waits until a job at this agent holds the lock, and keeps that job running.
    pub async fn pin_job(&self, agent: usize) -> Result<Pin> {
        let pin = self.jobs.as_ref().context("no jobs run")?.pin(agent)?;
        let known = self.recorder.history().ticks.len();
        self.wait_until(self.setup.patience, |history| {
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

    /// Waits until each writer at this agent has given up on a large write since this time, and a
    /// later write of it has succeeded.
    pub async fn wait_for_doubt(&self, agent: usize, since: Duration) {
        let has_resolved_doubt = |history: &History, source: Source| {
            let mut writes = history
                .writes
                .iter()
                .filter(|write| write.source == source && write.delivery.called >= since);
            let has_given_up =
                writes.any(|write| write.bytes == LARGE_BYTES && write.delivery.is_in_doubt());
            has_given_up && writes.any(|write| write.delivery.has_succeeded)
        };
        let sources = [Entrance::Consul, Entrance::Rpc].map(|entrance| Source { agent, entrance });
        self.wait_until(PATIENT, |history| {
            sources
                .iter()
                .all(|source| has_resolved_doubt(history, *source))
        })
        .await;
    }

    /// Waits for the next successful renewal at this agent. A fault lasts that long, so that the
    /// checks can tell a slow machine from an agent that renews nothing.
    pub async fn wait_for_renewal(&self, agent: usize) {
        let known = self.recorder.history().renewals.len();
        let is_renewed =
            |history: &History| history.renewals[known..].iter().any(|it| it.agent == agent);
        self.wait_until(self.setup.patience, is_renewed).await;
    }

    /// Waits until the history meets a condition, or until this time has passed.
    pub async fn wait_until(&self, limit: Duration, condition: impl Fn(&History) -> bool) {
        let deadline = self.now() + limit;
        while !condition(&self.recorder.history()) && self.now() <= deadline {
            sleep(CHECK_INTERVAL).await;
        }
    }

    pub fn violations(&self, check: Check) -> Vec<String> {
        check.violations(&self.recorder.history(), self.setup.patience)
    }

    pub async fn finish(self) -> History {
        // If this fails, the checks only miss the writes of the last second.
        self.auditor().audit(&self.setup.agents[0]).await.ok();
        self.recorder.history().clone()
    }
}

/// Gives a key a new version several times per second, through any agent that works.
async fn keep_changing(key: String, agents: Vec<Agent>, pause: Duration) {
    let mut value = 0;
    for agent in agents.iter().cycle() {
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
