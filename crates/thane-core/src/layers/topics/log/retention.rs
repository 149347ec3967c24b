//! Removal of old entries, according to the topic's retention settings.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::{Entry, EntryKind, GapReason, HISTORY_MAX, LINGER, Log, MESSAGE_COST};
use crate::layers::topics::batch::Sender;
use crate::layers::topics::settings::Keep;
use crate::util::time::Time;

impl Log {
    /// Trims messages that exceed the topic's limits, and returns whether anything was removed. Age
    /// is the time that members have kept a message, since their clocks may be wrong. If a single batch
    /// exceeds the message limit, new subscribers get only [its last
    /// messages](Log::first_position).
    pub(crate) fn trim(&mut self, now: Time) -> bool {
        let now = self.clock(now).cast_signed();
        let Keep {
            messages, bytes, ..
        } = self.keep;
        let age = self.age();
        while let Some(oldest) = self.entries.get(self.lingering)
            && (now.saturating_sub(oldest.born()) > age
                || matches!(oldest.kind, EntryKind::Dropped(_))
                || self.lingering + 1 < self.entries.len()
                    && (self.held.1 - oldest.length() >= messages.max(1) || self.held.0 > bytes))
        {
            if oldest.batch().is_some() && self.evictions.from <= Some(oldest.position) {
                self.evictions.set_from(None);
            }
            self.linger_oldest();
        }
        let before = self.first;
        while self.lingering > 0
            && let Some(oldest) = self.entries.front()
            && (now.saturating_sub(oldest.born()) > age
                || now.saturating_sub(oldest.arrived) > LINGER.as_millis() as i64
                || self.lingering_bytes > bytes)
        {
            self.remove_oldest();
        }
        while let Some(&(born, index)) = self.aged.first()
            && now.saturating_sub(born) > age
        {
            self.aged.pop_first();
            self.drop_batch((index - self.first) as usize);
        }
        if self.evictions.until.take_if(|until| *until < now).is_some() {
            self.evictions.from = None;
            self.evictions.is_changed = true;
        }
        self.first > before
    }

    /// Hides the oldest entry of the history from new subscribers.
    pub(super) fn linger_oldest(&mut self) {
        let Some(oldest) = self.entries.get(self.lingering) else {
            return;
        };
        self.lingering += 1;
        self.lingering_bytes += oldest.cost();
        self.held.0 -= oldest.cost();
        self.held.1 -= oldest.length();
        self.dropped -= oldest.dropped();
    }

    /// Removes the oldest lingering entry. Returns its publisher if that was one of the publisher's
    /// retained batches.
    pub(super) fn remove_oldest(&mut self) -> Option<Sender> {
        let entry = self.entries.pop_front()?;
        self.aged.remove(&(entry.born(), self.first));
        self.first += 1;
        self.lingering -= 1;
        self.lingering_bytes -= entry.cost();
        if entry.is_history {
            self.trimmed_history.add(entry.position..entry.end());
            if self.trimmed_history.ranges().len() > HISTORY_MAX {
                self.trimmed_history.remove_first();
            }
        }
        self.release(&entry.kind)
    }

    /// Removes the batch of the entry at this offset, but keeps its positions.
    pub(super) fn drop_batch(&mut self, at: usize) {
        let Some(entry) = self.entries.get_mut(at).filter(|it| it.batch().is_some()) else {
            return;
        };
        self.aged.remove(&(entry.born(), self.first + at as u64));
        let freed = entry.cost() - MESSAGE_COST;
        let count = entry.length();
        let kind = mem::replace(&mut entry.kind, EntryKind::Dropped(count));
        if at < self.lingering {
            self.lingering_bytes -= freed;
        } else {
            self.held.0 -= freed;
            self.dropped += count;
        }
        self.release(&kind);
    }

    /// Updates the publisher of a removed entry. See [`Log::remove_oldest`] for the result.
    fn release(&mut self, removed: &EntryKind) -> Option<Sender> {
        match removed {
            EntryKind::Batch(batch) | EntryKind::Late(batch) => {
                let batches = &mut self.senders.get_mut(&batch.id.sender)?.batches;
                batches
                    .get(&batch.id.first)
                    .filter(|retained| Arc::ptr_eq(&retained.batch, batch))?;
                batches.remove(&batch.id.first);
                if batches.is_empty() {
                    // An emptied map keeps its last node, which is larger than the rest of the
                    // publisher's state.
                    *batches = BTreeMap::new();
                }
                Some(batch.id.sender.clone())
            }
            EntryKind::Gap {
                sender: Some(sender),
                why: GapReason::Lost,
                ..
            } => {
                self.expire_rejected(sender);
                None
            }
            EntryKind::Gap { .. } | EntryKind::Dropped(_) => None,
        }
    }

    /// How long messages are kept, in milliseconds.
    pub(super) fn age(&self) -> i64 {
        i64::try_from(self.keep.age.as_millis()).unwrap_or(i64::MAX)
    }

    /// The time until the next message expires.
    pub(crate) fn expires_in(&self, now: Time) -> Option<Duration> {
        let now = self.clock(now).cast_signed();
        let lingering = self.entries.front().filter(|_| self.lingering > 0);
        let removal =
            lingering.map(|entry| entry.arrived.saturating_add(LINGER.as_millis() as i64));
        let oldest = self.entries.get(self.lingering).map(Entry::born);
        let births = oldest
            .into_iter()
            .chain(self.aged.first().map(|(born, _)| *born));
        let expiries = births.map(|born| born.saturating_add(self.age()));
        let next = expiries.chain(removal).chain(self.evictions.until).min()?;
        Some(Duration::from_millis(
            next.saturating_sub(now).max(0).cast_unsigned() + 1,
        ))
    }
}
