//! The record of the items, and the rules that say where each of them must be.

use super::Kind;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::Instant;

/// Maximum time for a join to finish after the first seed has responded, if another drops packets.
const JOIN_TIME_MAX: Duration = Duration::from_secs(15);

/// A key, a message or an event that a client has tried to write.
#[derive(Debug, Clone, Copy)]
pub(super) struct Item {
    pub(super) kind: Kind,
    pub(super) agent: usize,
    pub(super) called: Instant,
    pub(super) acknowledged: Option<Instant>,
}

/// The items that an operator's command, a destroyed disk or a crash may have given up.
#[derive(Debug, Clone, Copy)]
pub struct Waiver {
    pub kinds: &'static [Kind],
    /// The agent that has acknowledged them, or `None` for any.
    pub agent: Option<usize>,
    /// Items that were acknowledged before this time are not covered.
    pub since: Option<Instant>,
    /// Items that were sent after this time are not covered.
    pub until: Instant,
}

impl Waiver {
    /// Covers the items of all agents, from this time until now.
    pub fn since(since: Instant, kinds: &'static [Kind]) -> Self {
        Self {
            kinds,
            agent: None,
            since: Some(since),
            until: Instant::now(),
        }
    }

    fn covers(&self, item: &Item) -> bool {
        self.kinds.contains(&item.kind)
            && self.agent.is_none_or(|agent| agent == item.agent)
            && item.acknowledged >= self.since
            && item.called <= self.until
    }
}

#[derive(Debug, Default)]
pub(super) struct Records {
    /// An item's number is its position.
    pub(super) items: Vec<Item>,
    /// The events that agents have handled, as item and agent.
    pub(super) handled: BTreeSet<(usize, usize)>,
    /// The time from which each agent has been running, and part of the cluster's flow of events.
    pub(super) listening: BTreeMap<usize, Instant>,
    /// Members need not catch up on the events that were sent before this time.
    pub(super) displaced: Option<Instant>,
}

impl Records {
    /// The acknowledged items that no waiver covers.
    pub(super) fn owed(&self, kind: Kind, waivers: &[Waiver]) -> BTreeSet<usize> {
        let is_owed = |item: &Item| {
            item.kind == kind
                && item.acknowledged.is_some()
                && !waivers.iter().any(|waiver| waiver.covers(item))
        };
        let numbers = 0..self.items.len();
        numbers.filter(|it| is_owed(&self.items[*it])).collect()
    }

    /// Records an event from an agent's stream. A new member skips the events that a seed has when
    /// it responds, so it counts as listening only once its join has certainly finished.
    pub(super) fn hear(&mut self, item: usize, agent: usize, now: Instant) {
        self.handled.insert((item, agent));
        if self.items[item].agent != agent {
            self.listening.entry(agent).or_insert(now + JOIN_TIME_MAX);
        }
    }

    /// The owed events that an agent has not handled, although it had to.
    ///
    /// Members keep events only in memory, so an event is owed to an agent only if that agent and
    /// the sender have both been running ever since. But an event that has reached no member besides
    /// its sender is lost, and counts as missing at every other agent.
    pub(super) fn missing_events(&self, agent: usize, owed: &BTreeSet<usize>) -> BTreeSet<usize> {
        let is_missing = |&number: &usize| {
            let item = &self.items[number];
            let has_run_since = |agent| {
                let since = self.listening.get(&agent);
                since.is_some_and(|since| *since < item.called)
            };
            let is_due = has_run_since(agent)
                && has_run_since(item.agent)
                && Some(item.called) > self.displaced;
            let mut receivers = self.handled.range((number, 0)..(number + 1, 0));
            let is_lost = agent != item.agent && receivers.all(|(_, it)| *it == item.agent);
            is_lost || (is_due && !self.handled.contains(&(number, agent)))
        };
        owed.iter().copied().filter(is_missing).collect()
    }
}
