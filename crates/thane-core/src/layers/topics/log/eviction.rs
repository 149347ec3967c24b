//! Removal of messages that the retention would keep, to stay within the member's memory budget.
//!
//! Evicted numbers stay known, so no peer sends them again. Until they would have expired, the log
//! reports nothing as trimmed, so no peer gives up on them either.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{LINGER, Log};
use crate::layers::topics::batch::{MessageBatch, Sender};
use crate::util::time::Time;

/// The memory that an entry and its batch use beyond their cost.
pub(crate) const ENTRY_BYTES: u64 = 384;

#[derive(Debug, Default)]
pub(super) struct Evictions {
    /// When the last evicted message would expire, on the clock of the entries' arrival times.
    pub(super) until: Option<i64>,
    /// The first evicted position that the retention may still cover.
    pub(super) from: Option<u64>,
    /// Whether the row on disk is outdated.
    pub(super) is_changed: bool,
    /// For each group and voter, the first ordered message that the voter may be missing.
    voters: BTreeMap<(Sender, Arc<str>), u64>,
}

impl Evictions {
    pub(super) fn set_from(&mut self, from: Option<u64>) {
        self.is_changed |= self.from != from;
        self.from = from;
    }
}

/// What a member must not evict.
#[derive(Debug)]
pub(crate) struct Pins {
    /// The other voters, if this member is one.
    pub(crate) voters: Option<Vec<Arc<str>>>,
    /// This member's name while it restores its rows. Confirmations follow the messages there.
    pub(crate) restoring: Option<Arc<str>>,
}

impl Log {
    /// The approximate memory of all messages, in bytes.
    pub(crate) fn memory(&self) -> u64 {
        let entries = (self.entries.len() + self.waiting) as u64;
        self.held.0 + self.lingering_bytes + self.waiting_bytes + entries * ENTRY_BYTES
    }

    pub(crate) fn has_evicted(&self) -> bool {
        self.evictions.until.is_some()
    }

    fn note_eviction(&mut self, until: i64) {
        self.evictions.is_changed |= !self.has_evicted();
        self.evictions.until = self.evictions.until.max(Some(until));
    }

    /// Notes that messages of unknown age are absent, although some member may retain them.
    pub(crate) fn inherit_eviction(&mut self, now: Time) {
        self.note_eviction(self.clock(now).cast_signed().saturating_add(self.age()));
    }

    pub(crate) fn confirm_until(&mut self, sender: &Sender, end: u64) {
        if self.eras.unshared.contains_key(sender) {
            self.confirm(|other| if other == sender { end } else { 0 });
        }
    }

    pub(crate) fn confirm_by_voter(&mut self, group: &Sender, voter: &str, end: u64) {
        if self.senders.contains_key(group) {
            self.evictions
                .voters
                .insert((group.clone(), voter.into()), end);
        }
    }

    fn is_pinned(&self, at: usize, batch: &MessageBatch, pins: &Pins) -> bool {
        let sender = &batch.id.sender;
        let end = batch.numbers().end;
        match &pins.voters {
            Some(voters) if sender.is_group() => {
                let confirmed = |voter: &Arc<str>| {
                    self.evictions
                        .voters
                        .get(&(sender.clone(), Arc::clone(voter)))
                };
                // Without another voter, this may be the only copy.
                at >= self.readable()
                    || voters
                        .iter()
                        .map(confirmed)
                        .min()
                        .flatten()
                        .is_none_or(|first| *first < end)
            }
            _ => {
                pins.restoring.as_ref() == Some(&sender.member)
                    || self
                        .eras
                        .unshared
                        .get(sender)
                        .is_some_and(|first| *first < end)
            }
        }
    }

    /// The publishers whose messages a confirmation from a peer may make evictable.
    pub(crate) fn unconfirmed(&self) -> impl Iterator<Item = &Sender> {
        self.eras
            .unshared
            .keys()
            .chain(self.senders.keys().filter(|sender| sender.is_group()))
    }

    /// Evicts the oldest messages until the log uses at most `bytes`, or the rest is pinned.
    /// Returns the number of evicted messages that were within the retention.
    pub(crate) fn evict(&mut self, bytes: u64, pins: &Pins) -> u64 {
        let mut evicted = 0;
        let mut at = 0;
        while self.memory() > bytes
            && let Some(entry) = self.entries.get(at)
        {
            if at < self.lingering {
                self.note_eviction(entry.arrived.saturating_add(LINGER.as_millis() as i64));
                self.remove_oldest();
                continue;
            }
            if entry
                .batch()
                .is_some_and(|batch| self.is_pinned(at, batch, pins))
            {
                at += 1;
                continue;
            }
            if entry.batch().is_some() {
                evicted += entry.length();
                let from = entry.position.min(self.evictions.from.unwrap_or(u64::MAX));
                self.evictions.set_from(Some(from));
                self.note_eviction(entry.born().saturating_add(self.age()));
            }
            if at == 0 {
                self.linger_oldest();
                self.remove_oldest();
            } else {
                self.drop_batch(at);
                at += 1;
            }
        }
        evicted
    }
}
