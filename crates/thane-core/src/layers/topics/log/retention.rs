//! Removal of old entries, according to the topic's retention settings.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::{EntryKind, GapReason, HISTORY_MAX, LINGER, Log};
use crate::layers::topics::batch::Sender;
use crate::layers::topics::settings::Keep;
use crate::util::time::Time;

impl Log {
    /// Trims messages that exceed the topic's limits, and returns whether anything was removed. Age
    /// is measured from local arrival, since publishers' clocks may be wrong. If a single batch
    /// exceeds the message limit, new subscribers get only [its last
    /// messages](Log::first_position).
    pub(crate) fn trim(&mut self, now: Time) -> bool {
        let now = self.clock(now).cast_signed();
        let Keep {
            messages, bytes, ..
        } = self.keep;
        let age = self.age();
        while let Some(oldest) = self.entries.get(self.lingering)
            && (now.saturating_sub(oldest.arrived) > age
                || self.lingering + 1 < self.entries.len()
                    && (self.held.1 - oldest.length() >= messages.max(1) || self.held.0 > bytes))
        {
            self.linger_oldest();
        }
        let before = self.first;
        while self.lingering > 0
            && let Some(oldest) = self.entries.front()
            && (now.saturating_sub(oldest.arrived) > age.min(LINGER.as_millis() as i64)
                || self.lingering_bytes > bytes)
        {
            self.remove_oldest();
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
    }

    /// Removes the oldest lingering entry. Returns its publisher if that was one of the publisher's
    /// retained batches.
    pub(super) fn remove_oldest(&mut self) -> Option<Sender> {
        let entry = self.entries.pop_front()?;
        self.first += 1;
        self.lingering -= 1;
        self.lingering_bytes -= entry.cost();
        if entry.is_history {
            self.trimmed_history.add(entry.position..entry.end());
            if self.trimmed_history.ranges().len() > HISTORY_MAX {
                self.trimmed_history.remove_first();
            }
        }
        match &entry.kind {
            EntryKind::Batch(batch) | EntryKind::Late(batch) => {
                let batches = &mut self.senders.get_mut(&batch.id.sender)?.batches;
                batches
                    .get(&batch.id.first)
                    .filter(|retained| Arc::ptr_eq(retained, batch))?;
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
            EntryKind::Gap { .. } => None,
        }
    }

    /// How long messages are kept, in milliseconds.
    fn age(&self) -> i64 {
        i64::try_from(self.keep.age.as_millis()).unwrap_or(i64::MAX)
    }

    /// The time until the next message expires.
    pub(crate) fn expires_in(&self, now: Time) -> Option<Duration> {
        let now = self.clock(now).cast_signed();

        let linger = if self.lingering > 0 {
            LINGER.as_millis() as i64
        } else {
            i64::MAX - 1
        };
        let oldest = self.entries.front()?.expires_in(now, linger);
        let retained = self.entries.get(self.lingering).map_or(oldest, |entry| {
            entry.expires_in(now, self.age().min(i64::MAX - 1))
        });
        Some(Duration::from_millis(oldest.min(retained).cast_unsigned()))
    }
}
