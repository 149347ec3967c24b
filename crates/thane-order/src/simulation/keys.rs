//! Simulated clients of the consistent keys. Each runs on a voter or a non-voter, and reads from
//! that member's view.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane::consistent::{
    Command, ConsistentStore, OnEnd, Outcome, Part, RestoreReply, RestoreStep, Session, SessionId,
    Step,
};
use thane::topics::Authority;
use thane::topics::authority::{KEYS_TOPIC, Standing, service};
use thane::topics::proposer::{RETRY_DELAY, Renewal};
use thane_sim::SimRng;
use thane_sim::check::linearizability::{Action, Operation};
use thane_wire::wire;
use tokio::time::{sleep, timeout};

use super::VOTERS;
use super::hosts::{Bug, World};
use super::proposers::{Verdict, Writes};
use super::views::NON_VOTERS;

/// How long a step of a restore is retried, and how long the outcome of a command is awaited.
const TIMEOUT: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_millis(800);
/// The key that all clients write, and the lock that they compete for.
pub(super) const REGISTER: &str = "register";
pub(super) const LOCK: &str = "lock";
/// The lease of a session, and the time that a client works with the lock before it renews the
/// session.
const LEASE: Duration = Duration::from_secs(1);

/// The members that clients run on.
pub(super) const HOMES: [&str; 4] = [VOTERS[0], VOTERS[1], NON_VOTERS[0], NON_VOTERS[1]];

/// The clients' observations.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) history: Vec<Operation>,
    /// Each time that a client held the lock: its fencing token, and the start and end of the
    /// period in which it was certain to hold it.
    pub(super) held: Vec<(u64, u64, u64)>,
    /// The number of restores that were acknowledged.
    pub(super) restores: usize,
}

impl Seen {
    /// Describes any violations of the lock guarantees.
    pub(super) fn wrong(mut self) -> Vec<String> {
        let mut wrong = Vec::new();
        self.held.sort_by_key(|(_, since, _)| *since);
        for pair in self.held.windows(2) {
            let [(fence, _, until), (next, since, _)] = [pair[0], pair[1]];
            if since < until {
                wrong.push(format!(
                    "token {next} has the lock at {since}, but token {fence} has it until {until}"
                ));
            }
            if next <= fence {
                wrong.push(format!(
                    "the fencing token decreases from {fence} to {next}"
                ));
            }
        }
        if !thane_sim::check::linearizability::is_linearizable(self.history) {
            wrong.push("the answers about the register fit no order".to_owned());
        }
        wrong
    }
}

/// A client on one member.
pub(super) struct Client {
    world: Arc<World>,
    home: &'static str,
    writes: Writes,
    renewals: Writes,
    /// Whether the last command was rejected, and therefore must have no effect.
    was_rejected: bool,
}

impl Client {
    pub(super) fn new(world: &Arc<World>, home: &'static str, name: &str) -> Self {
        Self {
            world: Arc::clone(world),
            home,
            writes: Writes::new(world, home, name),
            renewals: Writes::for_renewals(world, home, &format!("renewals of {name}")),
            was_rejected: false,
        }
    }

    /// Submits a command to the leader, and waits for its outcome on the client's member. Returns
    /// `None` if the command was rejected, or its outcome is unknown.
    pub(super) async fn decide(&mut self, command: &Command) -> Option<Outcome> {
        let verdict = self
            .writes
            .submit(KEYS_TOPIC, command.encode(), Authority::Required)
            .await;
        self.was_rejected = verdict == Verdict::Rejected;
        let Verdict::Committed(revision) = verdict else {
            return None;
        };
        self.world.views.acknowledge(revision);
        let view = self.world.views.get(self.home)?;
        timeout(TIMEOUT, view.outcome(revision)).await.ok()?
    }

    /// Renews a session, and returns whether the leader reports that it holds the lock with this
    /// fencing token.
    async fn still_holds(&self, id: SessionId, fence: u64) -> bool {
        let renewal = Command::Renew(id).encode();
        match self
            .renewals
            .submit(KEYS_TOPIC, renewal, Authority::Required)
            .await
        {
            Verdict::Renewed(Renewal {
                revision,
                standing: Standing::Live(holdings),
            }) => {
                assert!(revision >= fence, "the report predates the acquisition");
                holdings.fence(LOCK) == Some(fence)
            }
            _ => false,
        }
    }

    /// Writes the register. Returns whether that is known to have succeeded.
    pub(super) async fn write(&mut self, value: u64) -> bool {
        let step = Step::Put {
            key: REGISTER.into(),
            value: value.to_string().into(),
            flags: 0,
            expects: None,
        };
        self.decide(&Command::Transact(vec![step])).await.is_some()
    }

    /// A linearizable read.
    pub(super) async fn read(&self) -> Option<Option<u64>> {
        let view = self.world.views.get(self.home)?;
        timeout(TIMEOUT, view.catch_up()).await.ok()?.ok()?;
        let parts = [Part::Key(REGISTER.into())];
        timeout(TIMEOUT, view.covered(&parts)).await.ok()?;
        Some(
            view.replica()
                .read(|store| store.get(REGISTER).and_then(|pair| number_in(&pair.value))),
        )
    }
}

/// Repeatedly takes a backup and restores it a few seconds later, until the simulation ends. For
/// the register, a restore is a write of the saved value.
pub(super) async fn restore_backups(world: Arc<World>) -> Seen {
    let mut rng = SimRng::new(world.seed, "restores", 0);
    let mut seen = Seen::default();
    loop {
        let home = HOMES[rng.below(HOMES.len())];
        let backup = world
            .views
            .get(home)
            .filter(|view| view.replica().read(|store| store.coverage().is_none()))
            .map(|view| view.replica().read(ConsistentStore::backup));
        sleep(Duration::from_millis(rng.between(1000, 8000) as u64)).await;
        if !world.publishes() {
            return seen;
        }
        let Some(backup) = backup else { continue };
        let id = rng.u64();
        let bytes = backup.encode();
        let above = backup.position.revision;
        let half = bytes.len() / 2;
        let part = |offset: usize, end| RestoreStep::Part {
            id,
            offset: offset as u64,
            bytes: bytes.slice(offset..end),
        };
        if send_step(&world, home, &part(0, half)).await != Some(RestoreReply::Accepted)
            || send_step(&world, home, &part(half, bytes.len())).await
                != Some(RestoreReply::Accepted)
        {
            continue;
        }
        let called = world.now();
        let commit = RestoreStep::Commit {
            id,
            size: bytes.len() as u64,
            above,
        };
        let returned = match send_step(&world, home, &commit).await {
            Some(RestoreReply::Restored(revision)) => {
                world.views.acknowledge(revision);
                seen.restores += 1;
                Some(world.now())
            }
            // A rejection guarantees that nothing has changed.
            Some(_) => continue,
            None => None,
        };
        let saved = backup
            .pairs
            .iter()
            .find(|pair| &*pair.key == REGISTER)
            .and_then(|pair| number_in(&pair.value));
        seen.history.push(Operation {
            called,
            returned,
            action: Action::Write(saved),
        });
    }
}

/// Retries a step of a restore until the leader has accepted or rejected it. `None`: the outcome is
/// unknown.
async fn send_step(world: &Arc<World>, home: &str, step: &RestoreStep) -> Option<RestoreReply> {
    let request = Bytes::from(wire::encode(step));
    let reply = timeout(TIMEOUT, async {
        for voter in world.members.iter().cycle() {
            let response = world
                .ask(home, voter, service(0), request.clone(), CALL_TIMEOUT)
                .await;
            match response
                .ok()
                .and_then(|response| wire::decode(&response).ok())
            {
                None | Some(RestoreReply::General(_)) => sleep(RETRY_DELAY).await,
                reply => return reply,
            }
        }
        None
    });
    reply.await.ok().flatten()
}

fn number_in(value: &[u8]) -> Option<u64> {
    str::from_utf8(value).ok()?.parse().ok()
}

/// Reads and writes the register, and occasionally acquires the lock, until the simulation ends.
pub(super) async fn use_keys(world: Arc<World>, client: u32) -> Seen {
    let mut rng = SimRng::new(world.seed, "keys", client.into());
    let mut it = Client::new(&world, HOMES[client as usize], &format!("client {client}"));
    let mut seen = Seen::default();
    for turn in 1_u64.. {
        if !world.publishes() {
            break;
        }
        let called = world.now();
        let new = u64::from(client) << 32 | turn;
        let put = |expects| {
            let value = new.to_string().into();
            Command::Transact(vec![Step::Put {
                key: REGISTER.into(),
                value,
                flags: 0,
                expects,
            }])
        };
        let (action, is_known) = match rng.below(8) {
            0..3 => (Some(Action::Write(Some(new))), it.write(new).await),
            3 => {
                let done = it
                    .decide(&put(Some(0)))
                    .await
                    .map(|outcome| matches!(outcome, Outcome::Done(_)));
                let action = Action::CompareAndSet {
                    expected: None,
                    new: Some(new),
                    is_done: done,
                };
                (Some(action), done.is_some())
            }
            4 => {
                let delete = Step::Delete {
                    key: REGISTER.into(),
                    expects: None,
                };
                let deleted = it.decide(&Command::Transact(vec![delete])).await;
                (Some(Action::Write(None)), deleted.is_some())
            }
            5 => {
                seen.held.extend(hold(&mut it, &mut rng).await);
                (None, true)
            }
            _ => (it.read().await.map(Action::Read), true),
        };
        // A read without a response provides no information. A rejected write is left out, so that
        // reading it is a violation.
        if let Some(action) = action.filter(|_| is_known || !it.was_rejected) {
            let returned = is_known.then(|| world.now());
            seen.history.push(Operation {
                called,
                returned,
                action,
            });
        }
        sleep(Duration::from_millis(rng.below(120) as u64)).await;
    }
    seen
}

/// Acquires and releases the lock. Returns the fencing token.
pub(super) async fn fence(world: &Arc<World>, home: &'static str, name: &str) -> Option<u64> {
    let mut rng = SimRng::new(world.seed, "fence", 0);
    let mut client = Client::new(world, home, name);
    hold(&mut client, &mut rng).await.map(|(fence, ..)| fence)
}

/// Acquires the lock in a new session, and holds it for a while.
async fn hold(client: &mut Client, rng: &mut SimRng) -> Option<(u64, u64, u64)> {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&rng.u64().to_be_bytes());
    let id = SessionId::from_bytes(id);
    let lease = LEASE.as_nanos() as u64;
    let mut sure_until = client.world.now() + lease;
    let session = Session {
        lease_ms: LEASE.as_millis() as u64,
        on_end: OnEnd::Delete,
        ..Session::default()
    };
    client.decide(&Command::Open { id, session }).await?;
    let acquire = Step::Acquire {
        key: LOCK.into(),
        value: "".into(),
        flags: 0,
        session: id,
    };
    let forget_holder = (client.world.bug == Bug::LocksTwice).then(|| Step::Delete {
        key: LOCK.into(),
        expects: None,
    });
    let steps = forget_holder.into_iter().chain([acquire]).collect();
    let Outcome::Done(taken) = client.decide(&Command::Transact(steps)).await? else {
        return None;
    };
    let fence = taken.last()?.holder?.fence;
    let since = client.world.now();
    for _ in 0..rng.below(4) {
        sleep(LEASE / 3).await;
        let begun = client.world.now();
        // Like a real holder, it stops in time if it cannot renew the session.
        match timeout(LEASE / 3, client.still_holds(id, fence)).await {
            Ok(true) => sure_until = begun + lease,
            _ => return (since < sure_until).then_some((fence, since, sure_until)),
        }
    }
    let until = client.world.now().min(sure_until);
    client.decide(&Command::End(id)).await;
    (since < until).then_some((fence, since, until))
}
