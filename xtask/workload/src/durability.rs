//! The check that whatever was acknowledged is still there.
//!
//! A writer at each agent creates items of every kind, and never changes or deletes
//! one. An [audit](Durability::audit) then looks for each acknowledged item at each agent. Only a
//! [waiver](Waiver) excuses a missing item.

mod events;
mod items;
mod records;
#[cfg(test)]
mod tests;

pub use self::{items::Kind, records::Waiver};

use self::records::{Item, Records};
use crate::{agents::Agent, link::Link, name, retry};
use anyhow::{Result, ensure};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use thane_sim::SimRng;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

pub const CLAIM: &str = "whatever was acknowledged is still there";

/// Maximum time for a write or a read. An agent may hold either for 10 s.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(12);
/// The pause before an audit looks again for the items that are missing.
const AUDIT_PAUSE: Duration = Duration::from_secs(2);

/// The clients of the check, which stop when this value is dropped.
#[derive(Debug)]
pub struct Durability {
    shared: Arc<Shared>,
    agents: Vec<Agent>,
    /// The time from which reports count.
    origin: Instant,
    writers: Mutex<JoinSet<()>>,
    listeners: Mutex<JoinSet<()>>,
}

#[derive(Debug)]
struct Shared {
    /// The name of the events, and the prefix of the keys and topics.
    prefix: String,
    /// A planted bug: every second write of a writer is acknowledged, but never sent.
    drops_writes: bool,
    records: Mutex<Records>,
}

/// The result of an audit.
#[derive(Debug, Default)]
pub struct Audit {
    /// The number of acknowledged items that no waiver covers.
    pub examined: BTreeMap<Kind, usize>,
    /// A description of the missing items, for each kind that has any.
    pub losses: BTreeMap<Kind, String>,
    /// The reads that kept failing.
    pub errors: Vec<String>,
}

impl Durability {
    pub fn new(agents: &[Agent], origin: Instant) -> Self {
        Self::with(agents, origin, "durable", false)
    }

    fn with(agents: &[Agent], origin: Instant, prefix: &str, drops_writes: bool) -> Self {
        Self {
            shared: Arc::new(Shared {
                prefix: prefix.to_owned(),
                drops_writes,
                records: Mutex::default(),
            }),
            agents: agents.to_vec(),
            origin,
            writers: Mutex::default(),
            listeners: Mutex::default(),
        }
    }

    /// Starts the clients. Each writer pauses for about this long between two items.
    pub async fn start(&self, pause: Duration) -> Result<()> {
        let prefix = &self.shared.prefix;
        items::create_topics(&mut self.agents[0].link().await?, prefix).await?;
        for agent in &self.agents {
            for kind in [Kind::Message, Kind::OrderedMessage] {
                retry(|| self.read(kind, agent)).await?;
            }
        }
        for agent in &self.agents {
            let listener = events::listen(Arc::clone(&self.shared), agent.clone());
            lock(&self.listeners).spawn(listener);
            for kind in Kind::ALL {
                let writer = keep_writing(Arc::clone(&self.shared), agent.clone(), kind, pause);
                lock(&self.writers).spawn(writer);
            }
        }
        Ok(())
    }

    /// Stops the writers, so that no later write can repair the loss of an earlier one.
    pub fn stop_writing(&self) {
        lock(&self.writers).abort_all();
    }

    /// Writes one more item, with a value of this size, to an agent's store.
    pub async fn store(&self, agent: &Agent, bytes: usize) -> Result<()> {
        let mut link = agent.link().await?;
        let write = self
            .shared
            .write(&mut link, agent.number, Kind::StoreKey, bytes);
        timeout(REQUEST_TIME_MAX, write).await?
    }

    /// Records that members can no longer catch up on the events so far, because too many others have
    /// followed. Each of them must still get beyond its sender.
    pub fn displace_events(&self) {
        self.shared.records().displaced = Some(Instant::now());
    }

    /// Records that a member has left permanently. Events that only it has handled are then lost.
    pub fn dismiss(&self, agent: usize) {
        let handled = &mut self.shared.records().handled;
        handled.retain(|(_, receiver)| *receiver != agent);
    }

    /// Waits up to `patience` until these agents have the items that have been acknowledged by now.
    pub async fn audit(
        &self,
        kinds: &[Kind],
        agents: &[Agent],
        waivers: &[Waiver],
        patience: Duration,
    ) -> Audit {
        let deadline = Instant::now() + patience;
        let owed = |&kind: &Kind| (kind, self.shared.records().owed(kind, waivers));
        let owed: Vec<_> = kinds.iter().map(owed).collect();
        let mut audit = Audit::default();
        for (kind, owed) in owed {
            audit.examined.insert(kind, owed.len());
            let mut missing = BTreeMap::new();
            for agent in agents {
                let mut found = self.missing(kind, agent, &owed).await;
                while !found.as_ref().is_ok_and(BTreeSet::is_empty) && Instant::now() < deadline {
                    sleep(AUDIT_PAUSE).await;
                    found = self.missing(kind, agent, &owed).await;
                }
                let agent = name(agent.number);
                match found {
                    Ok(found) if found.is_empty() => {}
                    Ok(found) => _ = missing.insert(agent, found),
                    Err(error) => audit
                        .errors
                        .push(format!("cannot read the {kind} at {agent}: {error:#}")),
                }
            }
            let loss = self.describe(kind, &missing);
            audit.losses.extend(loss.map(|loss| (kind, loss)));
        }
        audit
    }

    async fn missing(
        &self,
        kind: Kind,
        agent: &Agent,
        owed: &BTreeSet<usize>,
    ) -> Result<BTreeSet<usize>> {
        if kind == Kind::Event {
            return Ok(self.shared.records().missing_events(agent.number, owed));
        }
        Ok(owed - &self.read(kind, agent).await?)
    }

    async fn read(&self, kind: Kind, agent: &Agent) -> Result<BTreeSet<usize>> {
        let read = async { items::read(&mut agent.link().await?, &self.shared.prefix, kind).await };
        timeout(REQUEST_TIME_MAX, read).await?
    }

    fn describe(&self, kind: Kind, missing: &BTreeMap<String, BTreeSet<usize>>) -> Option<String> {
        let first = *missing.values().flatten().min()?;
        let item = self.shared.records().items[first];
        let counts = missing
            .iter()
            .map(|(agent, items)| format!("{} at {agent}", items.len()));
        Some(format!(
            "{kind} are missing ({}); the first is item {first}, which {} acknowledged at {:.3?}",
            counts.collect::<Vec<_>>().join(", "),
            name(item.agent),
            item.acknowledged? - self.origin,
        ))
    }
}

/// Fails unless an audit catches a planted bug in every kind of item. The bug imitates an agent that
/// acknowledges writes and then drops them.
pub async fn prove_check(agents: &[Agent]) -> Result<()> {
    const PAUSE: Duration = Duration::from_millis(200);

    let planted = Durability::with(agents, Instant::now(), "planted", true);
    planted.start(PAUSE).await?;
    sleep(10 * PAUSE).await;
    planted.stop_writing();
    let audit = planted.audit(&Kind::ALL, agents, &[], Duration::ZERO).await;
    for kind in Kind::ALL {
        ensure!(
            audit.losses.contains_key(&kind),
            "the audit has missed a planted loss of {kind}: {audit:?}"
        );
    }
    Ok(())
}

impl Shared {
    fn records(&self) -> MutexGuard<'_, Records> {
        lock(&self.records)
    }

    /// Records an item before it is sent, because another agent may report it before the response.
    fn begin(&self, agent: usize, kind: Kind) -> usize {
        let items = &mut self.records().items;
        items.push(Item {
            kind,
            agent,
            called: Instant::now(),
            acknowledged: None,
        });
        items.len() - 1
    }

    fn acknowledge(&self, item: usize) {
        self.records().items[item].acknowledged = Some(Instant::now());
    }

    async fn write(&self, link: &mut Link, agent: usize, kind: Kind, bytes: usize) -> Result<()> {
        let item = self.begin(agent, kind);
        items::write(link, &self.prefix, kind, item, bytes).await?;
        self.acknowledge(item);
        Ok(())
    }
}

/// Writes one item after another. An item that fails is not retried, and may or may not exist.
async fn keep_writing(shared: Arc<Shared>, agent: Agent, kind: Kind, pause: Duration) {
    const VALUE_BYTES: usize = 8;

    let mut rng = SimRng::new(agent.number as u64, "durability", kind as u64);
    let mut connection = None;
    for round in 0_u64.. {
        sleep(rng.span(pause / 2, pause * 3 / 2)).await;
        if shared.drops_writes && round.is_multiple_of(2) {
            shared.acknowledge(shared.begin(agent.number, kind));
            continue;
        }
        let write = async {
            let mut link = match connection.take() {
                Some(link) => link,
                None => agent.link().await?,
            };
            shared
                .write(&mut link, agent.number, kind, VALUE_BYTES)
                .await?;
            anyhow::Ok(link)
        };
        let link = timeout(REQUEST_TIME_MAX, write).await;
        connection = link.ok().and_then(Result::ok);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
