//! `thane demo locks`: two workers compete for a lock. The holder dies together with the Raft
//! leader, and the other worker takes over.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::{
    ChangeSession, ListSessions, LockTaken, OrderStatus, SessionChange, TakeLock, VoterState,
};

use super::process::Scratch;
use super::stage::{NAMES, OrFailed as _, Stage, expect, free_ports, perform};

/// The lease of the workers' sessions.
const LEASE: Duration = Duration::from_secs(3);
/// How long one attempt to take the lock waits.
const ATTEMPT: Duration = Duration::from_millis(500);

pub fn flags() -> FlagSet {
    FlagSet::new(
        "demo locks",
        "Show how a lock is released when its holder fails",
        "Demonstrates lock failover: starts three voters on 127.0.0.1, has two workers compete for \
         a lock, and kills the\n\
         holder's agent. Takes about ten seconds and cleans up afterward. Exits with status 0 only \
         if every step succeeds.",
    )
}

pub fn run(_parsed: &Parsed, output: &mut Output) -> CommandResult {
    perform(output, story)
}

/// A worker that runs alongside an agent, with its session.
struct Worker {
    agent: usize,
    session: String,
}

impl Worker {
    fn start(stage: &mut Stage<'_>, agent: usize) -> Result<Self, Failure> {
        let open = ChangeSession {
            name: format!("worker on {}", NAMES[agent]),
            lease_ms: LEASE.as_millis() as u64,
            ..ChangeSession::new(SessionChange::Open, "")
        };
        let session = stage.clients[agent]
            .call(&open)
            .or_failed("open a session")?;
        Ok(Self { agent, session })
    }

    fn renew(&self, stage: &mut Stage<'_>) -> CommandResult {
        let request = ChangeSession::new(SessionChange::Renew, &self.session);
        let changed = stage.clients[self.agent].call(&request);
        changed.map(drop).or_failed("renew a session")
    }

    /// Returns the fencing token, or `None` if another worker holds the lock.
    fn take(&self, stage: &mut Stage<'_>) -> Result<Option<u64>, Failure> {
        let take = TakeLock {
            name: "report".to_owned(),
            session: self.session.clone(),
            value: NAMES[self.agent].as_bytes().to_vec(),
            wait_ns: ATTEMPT.as_nanos() as u64,
        };
        let LockTaken { fence, .. } = stage.clients[self.agent]
            .call(&take)
            .or_failed("acquire the lock")?;
        Ok(Some(fence).filter(|fence| *fence > 0))
    }
}

/// A storage service that remembers the highest fencing token, and rejects lower ones.
#[derive(Default)]
struct Storage {
    fence: u64,
}

impl Storage {
    fn accepts(&mut self, fence: u64) -> bool {
        let is_current = fence >= self.fence;
        self.fence = self.fence.max(fence);
        is_current
    }
}

fn story(scratch: &Scratch, output: &mut Output) -> CommandResult {
    let agents = free_ports(NAMES.len())?;
    let join = format!("-retry-join={}:{}", Ipv4Addr::LOCALHOST, agents[0].gossip);
    let voters = format!("-voters={}", NAMES.join(","));
    let data = NAMES.map(|name| scratch.path().join(format!("{name}-data")));
    let stage = &mut Stage::begin(scratch, output, &agents, |agent| {
        let data = format!("-data-dir={}", data[agent].display());
        let join = (agent > 0).then(|| join.clone());
        [voters.clone(), data].into_iter().chain(join).collect()
    })?;

    stage.wait("find each other", |stage| {
        stage.all_see(|_, _| Some("alive"))
    })?;
    let mut leader = None;
    stage.wait("elect a leader", |stage| {
        leader = leader_of(stage, 0);
        Ok(leader.is_some())
    })?;
    let first = leader.unwrap_or_default();
    let second = (first + 1) % NAMES.len();
    let [here, there] = [first, second].map(|index| NAMES[index]);
    stage.say(&format!(
        "ash, birch and cedar are voters. They elected {here} as the leader."
    ))?;

    let mut storage = Storage::default();
    let holder = Worker::start(stage, first)?;
    let old = holder.take(stage)?.ok_or_else(|| {
        Failure::new(
            "The demonstration failed: cannot acquire the lock, although no worker holds it.",
        )
    })?;
    stage.say(&format!(
        "A worker on {here} acquires the lock 'report', with fencing token {old}."
    ))?;
    expect(
        storage.accepts(old),
        "the storage rejected the lock holder's write",
    )?;
    let other = Worker::start(stage, second)?;
    expect(
        other.take(stage)?.is_none(),
        "two workers hold the same lock",
    )?;
    stage.say(&format!(
        "A second worker on {there} requests the lock, and has to wait."
    ))?;
    show(stage, second)?;

    stage.processes[first].kill().or_failed("stop an agent")?;
    let since = Instant::now();
    stage.say(&format!(
        "{here}'s machine fails, taking down both the lock holder and the leader."
    ))?;
    let mut new_leader = None;
    stage.wait("elect a new leader", |stage| {
        new_leader = leader_of(stage, second).filter(|leader| *leader != first);
        Ok(new_leader.is_some())
    })?;
    let seconds = since.elapsed().as_secs_f64();
    let name = NAMES[new_leader.unwrap_or_default()];
    stage.say(&format!(
        "After {seconds:.1} s, {name} is the leader. The lock stays held until its 3 s lease \
         expires."
    ))?;
    let mut fence = None;
    while fence.is_none() {
        other.renew(stage)?;
        fence = other.take(stage)?;
    }
    let fence = fence.unwrap_or_default();
    let seconds = since.elapsed().as_secs_f64();
    stage.say(&format!(
        "After {seconds:.1} s, the worker on {there} acquires the lock, with fencing token {fence}:"
    ))?;
    show(stage, second)?;
    expect(
        fence > old && storage.accepts(fence),
        "the fencing token did not increase",
    )?;
    expect(
        !storage.accepts(old),
        "the storage accepted a write from the previous holder",
    )?;
    stage.say(&format!(
        "Suppose that the first worker was only paused, and now writes with its old token. The \
         storage has seen a\n         higher token, so it rejects token {old}."
    ))
}

/// Prints the locks as one agent sees them.
fn show(stage: &mut Stage<'_>, agent: usize) -> CommandResult {
    let sessions = stage.clients[agent].call(&ListSessions);
    for session in sessions.or_failed("list the sessions")? {
        for lock in &session.locks {
            stage.line(&format!(
                "             {}  {}  fence {}",
                lock.key, session.name, lock.fence
            ))?;
        }
    }
    Ok(())
}

/// Returns the leader of the voters, as this agent sees it.
fn leader_of(stage: &mut Stage<'_>, agent: usize) -> Option<usize> {
    // The request fails at first, until a majority is up.
    let voters = stage.clients[agent].call(&OrderStatus).ok()?;
    let leader = voters
        .iter()
        .find(|voter| voter.state == VoterState::Leads)?;
    NAMES.iter().position(|name| *name == leader.member)
}
