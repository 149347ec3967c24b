//! The limit on the memory that the messages of all topics use together.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::batch::MessageBatch;
use super::feeds::{FlowId, Lag};
use super::log::{ENTRY_BYTES, Pins, cost};
use super::messages::Part;
use super::{Topic, Topics, send_parts, timer};
use crate::Error;
use crate::api::notice::Level;
use crate::layer::LayerContext;
use crate::util::time::Time;

/// An eviction frees this fraction (1/n) of the budget, so that the next one is some time away.
const FREED_DIVISOR: u64 = 16;
/// The bounds on the interval between attempts while pinned messages fill the budget.
const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// How long publishers wait in that state before they fail.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Minimum time between two warnings about evictions.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The excess that a voter tolerates while confirmations are on their way.
const UNCONFIRMED_BYTES: u64 = 6 << 20;
/// The number of random peers that are asked to confirm messages in each attempt.
const CONFIRMERS: usize = 2;

#[derive(Debug)]
pub(super) struct Budget {
    bytes: u64,
    /// An upper bound on the memory in use, which saves a scan of all topics for each batch.
    used: u64,
    /// The value of `used` at which to try again while the budget is full.
    retry_above: u64,
    full_since: Option<Time>,
    quiet_until: Time,
}

/// The load that topics put on a member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Pressure {
    /// The approximate memory of the retained messages, in bytes.
    pub memory_bytes: u64,
    /// The limit on that memory, if there is one.
    pub budget_bytes: Option<u64>,
    /// Whether messages that must not be evicted fill the budget, so that publishing waits or fails.
    pub is_full: bool,
    /// The topics in which evicted messages may still be within the retention.
    pub evicted_topics: Vec<String>,
    /// The members that are known to be behind.
    pub lags: Vec<Lag>,
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            bytes: u64::MAX,
            used: 0,
            retry_above: 0,
            full_since: None,
            quiet_until: Time::ZERO,
        }
    }
}

impl Budget {
    pub(super) fn add(&mut self, batch: &MessageBatch) {
        self.used = self.used.saturating_add(cost(batch) + ENTRY_BYTES);
    }

    /// How far a publisher may be ahead of its followers, so that they need nothing that it evicts.
    pub(super) fn backlog_max(&self) -> u64 {
        self.bytes / 8
    }

    /// Returns whether publishers have to wait, or an error once they have waited long enough.
    pub(super) fn is_full(&self, cx: &LayerContext<'_>) -> Result<bool, Error> {
        match self.full_since {
            Some(since) if cx.now().since(since) >= WAIT_MAX => Err(Error::overloaded(format!(
                "messages that other members have not confirmed fill the {} MiB that {} has for \
                 topics; bring back the members or voters that it cannot reach, delete a topic, or \
                 raise its topic_memory",
                self.bytes >> 20,
                cx.own_name()
            ))),
            since => Ok(since.is_some()),
        }
    }
}

impl Topic {
    fn is_read(&self, now: Time) -> bool {
        self.last_read
            .is_some_and(|at| now.since(at) <= self.settings.keep.age)
    }
}

impl Topics {
    pub(crate) fn set_budget(&mut self, cx: &mut LayerContext<'_>, bytes: u64) {
        self.budget.bytes = bytes;
        self.enforce_budget(cx, None);
        self.persist_and_notify(cx);
    }

    pub(crate) fn pressure(&self, own: &str, now: Time) -> Pressure {
        let evicted = self.by_id.values().filter(|topic| topic.log.has_evicted());
        Pressure {
            evicted_topics: evicted.map(|topic| String::from(&*topic.name)).collect(),
            memory_bytes: self.memory(),
            budget_bytes: Some(self.budget.bytes).filter(|bytes| *bytes < u64::MAX),
            is_full: self.budget.full_since.is_some(),
            lags: self.lags(own, now),
        }
    }

    fn memory(&self) -> u64 {
        self.by_id.values().map(|topic| topic.log.memory()).sum()
    }

    pub(super) fn check_budget(&mut self, cx: &mut LayerContext<'_>) {
        if self.budget.used > self.budget.bytes.max(self.budget.retry_above) {
            self.enforce_budget(cx, None);
        }
    }

    /// Evicts messages if they exceed the budget. See [`Pins::restoring`].
    pub(super) fn enforce_budget(
        &mut self,
        cx: &mut LayerContext<'_>,
        restoring: Option<Arc<str>>,
    ) {
        let own = cx.own_name();
        let voters = self.card().map_or_default(|card| card.voters);
        let others = voters.iter().filter(|voter| ***voter != *own);
        let others: Vec<_> = others.map(|voter| Arc::from(&**voter)).collect();
        let pins = Pins {
            voters: (others.len() < voters.len()).then_some(others),
            restoring,
        };

        let step = (self.budget.bytes / FREED_DIVISOR).max(1);
        self.budget.used = self.memory();
        let is_exceeded = self.budget.used > self.budget.bytes;
        if is_exceeded {
            self.evict(cx, self.budget.bytes.saturating_sub(step), step, &pins);
        }
        let is_full = self.budget.used > self.budget.bytes;
        self.budget.retry_above = if is_full { self.budget.used + step } else { 0 };
        self.budget.full_since = is_full.then(|| self.budget.full_since.unwrap_or(cx.now()));
        let excess = self.budget.used.saturating_sub(self.budget.bytes);
        let tolerated = (self.budget.bytes / 2).min(UNCONFIRMED_BYTES).max(step);
        self.view
            .set_overfull(excess > tolerated || self.budget.is_full(cx).is_err());
        // Ordered messages arrive through Raft, so a voter learns who has them only by asking.
        if is_full || is_exceeded && pins.voters.is_some() {
            self.request_confirmations(cx, &pins);
        }
        if let Some(since) = self.budget.full_since {
            _ = cx.set_timer(
                timer::BUDGET,
                cx.now().since(since).clamp(RETRY_MIN, RETRY_MAX),
            );
        }
    }

    /// Shrinks the largest topic by `step` bytes at a time, so that a busy topic cannot push out a
    /// quiet one. Topics that are read here come last. Archives stay, because no peer has them.
    fn evict(&mut self, cx: &mut LayerContext<'_>, target: u64, step: u64, pins: &Pins) {
        let now = cx.now();
        let mut pinned = BTreeSet::new();
        while self.budget.used > target {
            let topics = self.by_id.iter_mut().filter(|(id, topic)| {
                !topic.is_archived && topic.log.memory() > 0 && !pinned.contains(*id)
            });
            let Some((&id, topic)) =
                topics.max_by_key(|(_, topic)| (!topic.is_read(now), topic.log.memory()))
            else {
                return;
            };
            let before = topic.log.memory();
            let allowed = before.saturating_sub(step.min(self.budget.used - target));
            let messages = topic.log.evict(allowed, pins);
            let after = topic.log.memory();
            self.budget.used -= before - after;
            if after > allowed {
                pinned.insert(id);
            }
            if after < before {
                self.persistence.topic_changed(id);
            }
            cx.counters().topic_messages_evicted += messages;
            if messages > 0 && now >= self.budget.quiet_until {
                self.budget.quiet_until = now + WARNING_INTERVAL;
                cx.notice(Level::Warn, "topic_evicted", || {
                    format!(
                        "evicting old messages of topic {:?}, because topics exceed this \
                         member's {} MiB (topic_memory); other members keep their copies",
                        topic.name,
                        self.budget.bytes >> 20
                    )
                });
            }
        }
    }

    fn request_confirmations(&self, cx: &mut LayerContext<'_>, pins: &Pins) {
        let flows = self.shared().flat_map(|(&topic, it)| {
            it.log.unconfirmed().map(move |sender| FlowId {
                topic,
                sender: sender.clone(),
            })
        });
        let questions: Vec<_> = flows.map(Part::Seek).collect();
        for peer in pins.voters.iter().flatten().chain(&cx.choose(CONFIRMERS)) {
            send_parts(cx, peer, &questions);
        }
    }
}
