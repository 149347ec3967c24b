//! Eras: how all members stop comparing the same publishers, without consulting a clock.
//!
//! Every process that publishes leaves an entry in the log, which recognizes its messages when a
//! peer offers them again. Comparing all these entries would cost more every year.
//!
//! A topic counts eras, and each publisher is stamped with the last era in which it was running or
//! some member retained its messages. Members merge both numbers by taking the maximum. A publisher
//! whose stamp is more than [`ERAS_KEPT`] eras old is forgotten, and a peer cannot bring it back
//! with that stamp. An era ends only when many publishers have ended, so a topic with few
//! publishers stays in era 0.
//!
//! A member that was away may still offer a forgotten publisher's messages. Each log therefore
//! keeps the numbers that it knew in a local table, which it never sends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use thane_wire::CollectExt;

use super::forgotten::Forgotten;
use super::{EntryKind, GapReason, KnownMessages, Log, PublisherState};
use crate::layers::topics::batch::Sender;
use crate::layers::topics::limits::{
    ENDED_PUBLISHERS_MIN, ERA, ERA_CROWDED, ERAS_KEPT, PUBLISHERS_MAX, RETAINED_PUBLISHERS_MAX,
    SENDERS_MAX,
};
use crate::util::interval_set::IntervalSet;
use crate::util::time::Time;

#[derive(Debug, Default)]
pub(super) struct Eras {
    pub(super) current: u32,
    /// When this process entered the current era, or learned of the topic.
    pub(super) began: Time,
    /// The publisher that this process last used in the topic.
    local: Option<Sender>,
    /// For messages published on this member, the first number that no peer is known to have.
    pub(super) unshared: BTreeMap<Sender, u64>,
    pub(super) forgotten: Forgotten,
}

/// The eras that accompany a list of [`KnownMessages`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Stamps {
    pub(crate) era: u32,
    /// How many eras each publisher's stamp is behind, in the order of the list. Empty in era 0.
    pub(crate) ages: Bytes,
}

/// The result of merging a peer's [`Stamps`].
#[derive(Debug, Default)]
pub(crate) struct Merged {
    /// The peer's publishers that are not forgotten.
    pub(crate) current: Vec<KnownMessages>,
    /// Whether this member has a later era, or a later stamp for one of them.
    pub(crate) is_ahead: bool,
    /// Whether this member was away for so long that its peers may have forgotten publishers that
    /// it never saw.
    pub(crate) was_away: bool,
}

impl Stamps {
    fn of(&self, index: usize) -> u32 {
        self.era
            .saturating_sub(self.ages.get(index).copied().unwrap_or_default().into())
    }
}

impl PublisherState {
    /// The state of a publisher that is new to the log, or that was forgotten with these numbers.
    pub(super) fn new(known: IntervalSet, era: u32) -> Self {
        let delivered = known.end();
        let all: IntervalSet = std::iter::once(1..delivered)
            .filter(|range| !range.is_empty())
            .collect();
        let lost = all.without(&known).into_iter().collect();
        Self {
            known,
            lost,
            delivered,
            era,
            ..Self::default()
        }
    }

    /// Whether none of its messages is in this member's history.
    fn is_drained(&self) -> bool {
        self.batches.is_empty() && self.rejected.ranges().is_empty()
    }

    /// Whether no member retained its messages during the era before `era`.
    pub(super) fn is_idle_in(&self, era: u32) -> bool {
        self.era < era.saturating_sub(1)
    }
}

impl Log {
    pub(crate) fn era(&self) -> u32 {
        self.eras.current
    }

    /// The oldest stamp that is remembered.
    pub(super) fn horizon(&self) -> u32 {
        self.era().saturating_sub(ERAS_KEPT)
    }

    /// The publishers that members compare. The others remain only while local subscribers can
    /// still read their messages.
    pub(super) fn shared(&self) -> impl Iterator<Item = (&Sender, &PublisherState)> + Clone {
        let horizon = self.horizon();
        self.senders
            .iter()
            .filter(move |(_, publisher)| publisher.era >= horizon)
    }

    /// The members whose messages some member may still retain.
    pub(crate) fn recent_members(&self) -> impl Iterator<Item = &str> {
        let recent = self
            .senders
            .iter()
            .filter(|(_, publisher)| !publisher.is_idle_in(self.era()));
        recent.map(|(sender, _)| &*sender.member)
    }

    pub(crate) fn has_room_for(&self, sender: &Sender) -> bool {
        self.senders.len() < PUBLISHERS_MAX
            || self.senders.contains_key(sender)
            || sender.is_group()
    }

    // ---- this member's own messages ----

    /// Notes that this process publishes messages from number `first` on.
    pub(crate) fn publishes(&mut self, sender: &Sender, first: u64) {
        if !self.eras.unshared.contains_key(sender) {
            self.eras.unshared.insert(sender.clone(), first);
            self.eras.local = Some(sender.clone());
        }
    }

    /// Notes which of this member's messages a peer has. `end` returns the first number that the
    /// peer is missing. Returns whether anything changed.
    pub(super) fn confirm(&mut self, end: impl Fn(&Sender) -> u64) -> bool {
        let mut has_changed = false;
        for (sender, first) in std::mem::take(&mut self.eras.unshared) {
            let end = end(&sender).max(first);
            if end > first {
                self.changed(&sender);
                has_changed = true;
            }
            if end < self.end_of(&sender) {
                self.eras.unshared.insert(sender, end);
            }
        }
        has_changed
    }

    /// Notes that a peer has the same digest. Returns whether anything changed.
    pub(crate) fn confirm_all(&mut self) -> bool {
        self.confirm(|_| u64::MAX)
    }

    // ---- merging ----

    /// Returns the stamps for a list of this log's publishers.
    pub(crate) fn stamps(&self, known: &[KnownMessages]) -> Stamps {
        let era = self.era();
        Stamps {
            era,
            ages: if era == 0 {
                Bytes::new()
            } else {
                known
                    .iter()
                    .map(|known| {
                        self.senders
                            .get(&known.sender)
                            .map_or(0, |it| (era - it.era) as u8)
                    })
                    .collect()
            },
        }
    }

    /// Merges a peer's era, and the stamps of its publishers.
    pub(crate) fn merge_stamps(
        &mut self,
        theirs: &[KnownMessages],
        stamps: &Stamps,
        now: Time,
    ) -> Merged {
        let before = self.era();
        let mut merged = Merged {
            is_ahead: stamps.era < before,
            was_away: stamps.era > before && self.enter(stamps.era, now),
            ..Merged::default()
        };
        let horizon = self.horizon();
        for (index, known) in theirs.iter().enumerate() {
            let ours = self
                .senders
                .get(&known.sender)
                .map(|publisher| publisher.era);
            let stamp = stamps.of(index);
            if stamp.max(ours.unwrap_or_default()) < horizon || !self.has_room_for(&known.sender) {
                continue;
            }
            merged.is_ahead |= ours.is_some_and(|ours| ours > stamp);
            match ours {
                Some(_) => self.stamp(&known.sender, stamp),
                None if self.eras.forgotten.get(known.sender.digest()).is_some() => {
                    self.sender(&known.sender).era = stamp;
                    self.changed(&known.sender);
                }
                None => self.adopt(known, stamp, before),
            }
            merged.current.push(known.clone());
        }
        merged
    }

    /// Adds a publisher whose first messages the peer has trimmed. Any other publisher is added
    /// with its first message.
    fn adopt(&mut self, known: &KnownMessages, stamp: u32, era_before: u32) {
        if known
            .numbers
            .ranges()
            .first()
            .is_none_or(|first| first.start >= known.retained_from)
        {
            return;
        }
        let publisher = self.sender(&known.sender);
        publisher.era = stamp;
        // It ended while this member was present, so subscribers have not missed anything.
        if publisher.is_idle_in(era_before) && known.retained_from >= known.numbers.end() {
            publisher.known = known.numbers.clone();
            publisher.skip_given_up();
        }
        self.changed(&known.sender);
    }

    fn stamp(&mut self, sender: &Sender, era: u32) {
        if let Some(publisher) = self
            .senders
            .get_mut(sender)
            .filter(|publisher| publisher.era < era)
        {
            publisher.era = era;
            self.changed(sender);
        }
    }

    /// Moves to a later era, and stamps the publishers that this member needs. Returns whether
    /// subscribers were told of a gap, because the log was too far behind to tell what it has
    /// missed.
    fn enter(&mut self, era: u32, now: Time) -> bool {
        let is_far_behind = era - self.era() > ERAS_KEPT;
        let has_gap = is_far_behind && (self.is_restored || self.has_compared && self.is_used());
        let retained = if is_far_behind {
            self.possibly_unseen()
        } else {
            self.shared()
                .filter(|(_, it)| !it.is_drained())
                .map(|(sender, _)| sender.clone())
                .collect_set()
        };
        // A new member cannot deliver a message without knowing the publishers that it depends on.
        let batches = retained
            .iter()
            .filter_map(|sender| self.senders.get(sender))
            .flat_map(|it| it.batches.values());
        let dependencies = batches
            .flat_map(|it| &it.batch.causal_deps)
            .filter_map(|id| self.by_short.get(&id.sender));
        let running = self
            .senders
            .keys()
            .filter(|sender| sender.is_group())
            .chain(&self.eras.local);
        let needed = dependencies
            .flatten()
            .chain(running)
            .chain(&retained)
            .cloned()
            .collect_set();
        self.prepare_era_change();
        self.eras.current = era;
        self.eras.began = now;
        for sender in &needed {
            self.stamp(sender, era);
        }
        if has_gap {
            self.append(
                EntryKind::Gap {
                    sender: None,
                    count: 1,
                    why: GapReason::Trimmed,
                },
                now,
            );
        }
        has_gap
    }

    /// Returns the publishers whose messages a member that was away must still offer: those that it
    /// received live, as on one side of a partition, and its own if they never left it. Peers would
    /// deliver all others a second time.
    fn possibly_unseen(&mut self) -> BTreeSet<Sender> {
        let live = self
            .entries
            .iter()
            .filter(|entry| !entry.is_history)
            .filter_map(|entry| Some(entry.batch()?.id.sender.clone()));
        let mut unseen = live.collect_set();
        for (sender, first) in &self.eras.unshared {
            if let Some(publisher) = self
                .senders
                .get_mut(sender)
                .filter(|_| !unseen.contains(sender))
            {
                publisher
                    .batches
                    .retain(|_, it| it.batch.numbers().end > *first);
                unseen.insert(sender.clone());
            }
        }
        unseen
    }

    // ---- forgetting ----

    /// Ends the era if it is due, and returns whether it did. Unless the log is crowded, that
    /// requires `all_peers_forget`: there are other members, and all of them forget in the same
    /// way.
    pub(crate) fn advance_era(
        &mut self,
        now: Time,
        all_peers_forget: bool,
        is_live: impl Fn(&str) -> bool,
    ) -> bool {
        let age = now.since(self.eras.began);
        if self.senders.len() < ENDED_PUBLISHERS_MIN || age < ERA_CROWDED {
            return false;
        }
        let drained = self
            .shared()
            .filter(|(_, publisher)| publisher.is_drained());
        // One process of each live member may still be running.
        let members = drained.clone().map(|(sender, _)| &*sender.member);
        let ended = drained.count() - members.filter(|member| is_live(member)).collect_set().len();
        let length = match ended {
            SENDERS_MAX.. => ERA_CROWDED,
            ENDED_PUBLISHERS_MIN.. if all_peers_forget => ERA,
            _ => Duration::MAX,
        };
        let next = self.era().checked_add(1).filter(|_| age >= length);
        next.map(|era| self.enter(era, now)).is_some()
    }

    /// Trims the oldest messages while too many publishers have some. Returns whether it trimmed
    /// any.
    pub(crate) fn limit_publishers(&mut self) -> bool {
        if self.senders.len() <= RETAINED_PUBLISHERS_MAX {
            return false;
        }
        let first = self.first;
        let mut retained = self.senders.values().filter(|it| !it.is_drained()).count();
        while retained > RETAINED_PUBLISHERS_MAX && !self.entries.is_empty() {
            if self.lingering == 0 {
                self.linger_oldest();
            }
            let sender = self.remove_oldest();
            retained -=
                usize::from(sender.is_some_and(|sender| self.senders[&sender].is_drained()));
        }
        self.first > first
    }

    /// Removes the publishers behind the horizon that have no messages left. Returns their number.
    pub(crate) fn forget_publishers(&mut self) -> usize {
        let era = self.era();
        let horizon = self.horizon();
        if era == 0 {
            return 0;
        }
        // New messages must stop depending on a publisher well before it is forgotten.
        let mut frontier = std::mem::take(&mut self.causal_frontier);
        frontier.retain(|short, _| self.of(*short).any(|publisher| !publisher.is_idle_in(era)));
        self.causal_frontier = frontier;
        let forgotten = self
            .senders
            .iter()
            .filter(|(_, it)| it.era < horizon && it.is_drained());
        let forgotten: Vec<_> = forgotten.map(|(sender, _)| sender.clone()).collect();
        for sender in &forgotten {
            let known = self
                .senders
                .remove(sender)
                .map_or_default(|publisher| publisher.known);
            self.remember_forgotten(sender, &known);
            self.eras.unshared.remove(sender);
            self.changed(sender);
            let mut same = self.by_short.remove(&sender.short()).unwrap_or_default();
            same.retain(|other| other != sender);
            self.by_short
                .extend((!same.is_empty()).then_some((sender.short(), same)));
        }
        forgotten.len()
    }
}
