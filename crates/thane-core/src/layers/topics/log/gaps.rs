//! Gaps in a log: messages that it has given up waiting for.

use std::ops::Range;

use super::{EntryKind, GapReason, Log, PublisherState};
use crate::layers::topics::batch::Sender;
use crate::layers::topics::limits::{FRUITLESS_GAP, FRUITLESS_MAX, GAPS_MAX};
use crate::util::time::Time;

impl Log {
    /// Gives up on missing messages, so that nothing waits for them any longer.
    pub(super) fn give_up(
        &mut self,
        sender: &Sender,
        numbers: Range<u64>,
        why: GapReason,
        now: Time,
    ) {
        let count = numbers.end - numbers.start;
        let short = sender.short();
        let publisher = self.sender(sender);
        let is_delivered = publisher.lost.has_all(&numbers);
        // If this member received earlier messages, it was present when these were published.
        let has_earlier = publisher
            .known
            .ranges()
            .first()
            .is_some_and(|range| range.start < numbers.start);
        let gone = if why == GapReason::Lost {
            &mut publisher.lost
        } else {
            &mut publisher.known
        };
        gone.add(numbers.clone());
        let from = publisher.delivered.min(numbers.start);
        publisher.skip_given_up();
        let until = publisher.delivered.max(numbers.end);
        self.changed(sender);
        if !is_delivered
            && (why == GapReason::Lost || self.has_compared || self.is_restored || has_earlier)
        {
            self.append(
                EntryKind::Gap {
                    sender: Some(sender.clone()),
                    count,
                    why,
                },
                now,
            );
        }
        for batch in self.unblock(short, &(from..until), now) {
            self.deliver(&batch, now);
        }
    }

    /// Gives up on a publisher's first gap. Returns whether there was a gap.
    pub(super) fn give_up_first_gap(&mut self, sender: &Sender, now: Time) -> bool {
        let gap = self.senders.get(sender).and_then(PublisherState::first_gap);
        if let Some(gap) = gap.clone() {
            self.give_up(sender, gap, GapReason::Lost, now);
        }
        gap.is_some()
    }

    /// Gives up on all missing messages, and delivers the batches that were waiting for them.
    pub(super) fn give_up_all(&mut self, now: Time) {
        let senders: Vec<_> = self.senders.keys().cloned().collect();
        for sender in &senders {
            while self.give_up_first_gap(sender, now) {}
        }
        // The remaining batches depend on unknown publishers, or on each other in a cycle, which
        // only a forger can create.
        while let Some(missing) = self
            .blocked
            .keys()
            .find(|id| !self.is_present(**id))
            .or_else(|| self.blocked.keys().next())
            .copied()
        {
            self.lost_deps.insert(missing);
            self.append(
                EntryKind::Gap {
                    sender: None,
                    count: 1,
                    why: GapReason::Lost,
                },
                now,
            );
            let last = missing.number;
            for batch in self.unblock(missing.sender, &(last..last + 1), now) {
                self.deliver(&batch, now);
            }
        }
        while self.lost_deps.len() > GAPS_MAX {
            self.lost_deps.pop_first();
        }
    }

    pub(crate) fn is_incomplete(&self) -> bool {
        self.waiting > 0 || self.gaps().next().is_some()
    }

    pub(crate) fn gaps(&self) -> impl Iterator<Item = (&Sender, Range<u64>)> {
        self.senders
            .iter()
            .filter_map(|(sender, publisher)| Some((sender, publisher.first_gap()?)))
    }

    /// Counts a finished comparison. Returns true if it was the last attempt and messages were
    /// declared lost.
    pub(crate) fn compared(&mut self, now: Time) -> bool {
        self.has_compared = true;
        if !self.is_incomplete() {
            self.failed_comparisons = 0;
            return false;
        }
        // Several comparisons may finish at once while the only member with the messages is briefly
        // away, so count only comparisons that are far enough apart.
        if self
            .counted
            .is_some_and(|last| now.since(last) < FRUITLESS_GAP)
        {
            return false;
        }
        self.counted = Some(now);
        self.failed_comparisons += 1;
        if self.failed_comparisons < FRUITLESS_MAX {
            return false;
        }
        self.failed_comparisons = 0;
        let blocked: Vec<_> = self.gaps().map(|(sender, _)| sender.clone()).collect();
        if self.is_waiting_full() && !blocked.is_empty() {
            // Peers may have the messages of later gaps, for which there has been no room.
            for sender in &blocked {
                self.give_up_first_gap(sender, now);
            }
        } else {
            self.give_up_all(now);
        }
        self.trim(now);
        true
    }
}
