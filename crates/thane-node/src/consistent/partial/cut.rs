//! Cuts an [`Excerpt`] from a voter's replica. The work follows the size of the request and of the
//! changes, not the number of keys.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use thane_core::consistent::{
    ConsistentStore, LockDelay, Outcome, Pair, Part, Position, SessionId,
};
use thane_wire::wire::{Wire as _, Writer};

use super::messages::{Cut, Delays, Excerpt, Group, HeldSession, OutcomePage, Range, Receipt};
use super::sessions;
use super::subscribers::{Admission, Subscribers};
use crate::consistent::deletions::Deletions;
use crate::topics::authority::wanted::{Amendment, Ask, Segment, Wanted};

/// Maximum size of a response, before its last item. That item can be a value of 512 KiB, and a call
/// carries little more than 1 MiB.
pub(super) const PAGE_BYTES_MAX: u64 = 256 << 10;
/// The approximate size of a pair without its key and value.
const PAIR_BYTES: usize = 32;
/// The approximate size of a session.
const SESSION_BYTES: usize = 128;

/// A full replica at one revision.
pub(in crate::consistent) struct Source<'a> {
    pub(in crate::consistent) store: &'a ConsistentStore,
    pub(in crate::consistent) deleted: &'a Deletions,
    /// The revision of the last snapshot. A restore may have changed any key up to it, without a
    /// trace in the key's own revision.
    pub(in crate::consistent) installed: u64,
    pub(in crate::consistent) expired: &'a VecDeque<SessionId>,
    pub(in crate::consistent) outcome: &'a dyn Fn(u64) -> Option<&'a Outcome>,
    pub(in crate::consistent) time: u64,
    pub(in crate::consistent) sessions_changed: u64,
}

/// The remaining size of a response.
struct Room(usize);

impl Room {
    const fn is_full(&self) -> bool {
        self.0 == 0
    }

    const fn take(&mut self, bytes: usize) {
        self.0 = self.0.saturating_sub(bytes);
    }

    fn take_pair(&mut self, pair: &Pair) -> Pair {
        self.take(pair.key.len() + pair.value.len() + PAIR_BYTES);
        pair.clone()
    }
}

impl Source<'_> {
    /// Whether a replica has commands that this voter does not have.
    fn is_reset(&self, position: Position) -> bool {
        position != Position::default() && !self.store.includes(position)
    }

    /// Responds to a poll with an amendment. Its admission is `None` if the voter lacks the set.
    pub(in crate::consistent) fn cut_amended(
        &self,
        position: Position,
        wanted: &Wanted,
        amendment: &Amendment,
        admission: Option<&Admission>,
        subscribers: &Subscribers,
    ) -> Excerpt {
        let kept = admission.filter(|it| it.is_kept);
        let usable = kept.filter(|_| amendment.is_whole || !self.is_reset(position));
        let suspects = usable.and_then(|it| subscribers.suspects(it, position.revision, amendment));
        let mut receipt = Receipt {
            is_kept: suspects.is_some(),
            ..Receipt::default()
        };
        if !receipt.is_kept && !amendment.is_whole {
            return Excerpt {
                receipt: Some(receipt),
                ..self.cut(position, &Wanted::default(), &[])
            };
        }

        let named = amendment.additions(wanted).map(|(number, _)| number);
        let named: BTreeSet<_> = named.collect();
        let mut changed = Vec::new();
        for (number, part) in suspects.into_iter().flatten() {
            if !named.contains(&number) {
                receipt.changed.push(number);
                changed.push(Ask {
                    part: part.clone(),
                    segments: Vec::new(),
                    digests: Vec::new(),
                });
            }
        }
        let mut excerpt = self.cut(position, wanted, &changed);
        let mut asks = changed.iter().chain(&wanted.asks);
        let cut_in = excerpt
            .cut
            .as_ref()
            .and_then(|it| asks.nth(it.ask as usize));
        if let Some(Part::Prefix(prefix)) = cut_in.map(|ask| &ask.part) {
            receipt.cut_bytes = self.store.pairs_with(prefix).bytes() as u64;
        }
        excerpt.receipt = Some(receipt);
        excerpt
    }

    /// Examines the `changed` parts, and then those that the poll names.
    pub(in crate::consistent) fn cut(
        &self,
        position: Position,
        wanted: &Wanted,
        changed: &[Ask],
    ) -> Excerpt {
        let is_reset = self.is_reset(position);
        let is_known = position != Position::default() && !is_reset;
        let known_epoch = is_known.then_some(position.epoch);
        let asks = || changed.iter().chain(&wanted.asks);
        let delays = delays_in(self.store, asks().map(|ask| &ask.part));
        let has_delays = !changed.is_empty() || digest_of_delays(&delays) != wanted.delays;
        let mut room = Room(wanted.bytes_max.clamp(1, PAGE_BYTES_MAX) as usize);
        let mut excerpt = Excerpt {
            summary: self.store.summary(known_epoch),
            time: self.time,
            sessions_changed: self.sessions_changed,
            is_reset,
            outcomes: self.outcomes(&wanted.outcomes, &mut room),
            delays: has_delays.then(|| Delays {
                all: delays.into_iter().collect(),
            }),
            groups: Vec::new(),
            ranges: Vec::new(),
            cut: None,
            receipt: None,
        };

        let whole = Segment::whole((!is_reset).then_some(position.revision));
        for (ask, index) in asks().zip(0..) {
            excerpt.cut = if ask.part.text().is_some() {
                let is_whole = is_reset || ask.segments.is_empty();
                let segments = if is_whole { &whole } else { &ask.segments };
                self.add_ranges(&ask.part, index, segments, &mut room, &mut excerpt.ranges)
            } else {
                self.add_groups(ask, index, &mut room, &mut excerpt.groups)
            };
            if excerpt.cut.is_some() {
                break;
            }
        }
        excerpt
    }

    fn outcomes(&self, wanted: &[(u64, u64)], room: &mut Room) -> Vec<OutcomePage> {
        let mut pages = Vec::new();
        for &(revision, received) in wanted {
            if room.is_full() || revision > self.store.revision() {
                continue;
            }
            let mut is_last = true;
            let outcome = (self.outcome)(revision).map(|outcome| {
                let Outcome::Done(pairs) = outcome else {
                    return outcome.clone();
                };
                let mut rest = pairs.iter().skip(received as usize).peekable();
                let mut page = Vec::new();
                while let Some(pair) = rest.next_if(|_| !room.is_full()) {
                    page.push(room.take_pair(pair));
                }
                is_last = rest.peek().is_none();
                Outcome::Done(page)
            });
            pages.push(OutcomePage {
                revision,
                outcome,
                is_last,
            });
        }
        pages
    }

    fn add_groups(
        &self,
        ask: &Ask,
        index: u32,
        room: &mut Room,
        groups: &mut Vec<Group>,
    ) -> Option<Cut> {
        for (ids, number) in sessions::groups(self.store, &ask.part).iter().zip(0..) {
            if ask.digests.get(number as usize) == Some(&sessions::digest(self.store, ids)) {
                continue;
            }
            if room.is_full() {
                return Some(Cut {
                    ask: index,
                    reached: None,
                });
            }
            room.take(PAIR_BYTES);
            let sessions = ids.iter().filter_map(|id| self.held_session(*id, room));
            groups.push(Group {
                ask: index,
                number,
                sessions: sessions.collect(),
                has_expired: matches!(ask.part, Part::Session(id) if self.expired.contains(&id)),
            });
        }
        None
    }

    fn held_session(&self, id: SessionId, room: &mut Room) -> Option<HeldSession> {
        room.take(SESSION_BYTES);
        let pairs = self
            .store
            .locks_of(id)
            .filter_map(|key| self.store.get(key));
        let locks = pairs.map(|pair| {
            room.take_pair(&Pair {
                value: Bytes::new(),
                ..pair.clone()
            })
        });
        Some(HeldSession {
            id,
            session: self.store.session(id)?.clone(),
            locks: locks.collect(),
        })
    }

    fn add_ranges(
        &self,
        part: &Part,
        index: u32,
        segments: &[Segment],
        room: &mut Room,
        ranges: &mut Vec<Range>,
    ) -> Option<Cut> {
        let mut after = None;
        for segment in segments {
            // The changes are unknown before a snapshot, or before a forgotten deletion.
            let since = segment
                .since
                .filter(|since| *since >= self.installed.max(self.forgotten(part)));
            let mut range = Range {
                ask: index,
                after: after.clone(),
                until: segment.until.clone(),
                is_whole: since.is_none(),
                pairs: Vec::new(),
                deleted: Vec::new(),
                deleted_until: 0,
            };
            let filled = self.fill(&mut range, part, since, room);
            let last_pair = range.pairs.last().map(|pair| &pair.key);
            let last = last_pair.max(range.deleted.last()).cloned();
            if filled.is_break() {
                range.until.clone_from(&last);
            }
            if last.is_some() || range.is_whole && filled.is_continue() {
                range.deleted_until = self.deleted.of_part(part);
                ranges.push(range);
            }
            if filled.is_break() {
                return Some(Cut {
                    ask: index,
                    reached: last.or(after),
                });
            }
            after.clone_from(&segment.until);
        }
        None
    }

    /// A single key that is missing counts as deleted, so only a prefix needs each deletion.
    fn forgotten(&self, part: &Part) -> u64 {
        match part {
            Part::Prefix(prefix) => self.deleted.forgotten_under(prefix),
            _ => 0,
        }
    }

    /// Adds the changes after `since` in key order, and breaks if there is no room for the next.
    fn fill(
        &self,
        range: &mut Range,
        part: &Part,
        since: Option<u64>,
        room: &mut Room,
    ) -> ControlFlow<()> {
        let Range {
            after,
            until,
            pairs,
            deleted,
            ..
        } = range;
        let is_late = |key: &str| !part.has_key(key) || until.as_deref().is_some_and(|it| key > it);
        let is_early = |key: &str| after.as_deref().is_some_and(|it| key <= it);
        let mut deletions = since.map_or_else(Vec::new, |since| self.deleted.since(part, since));
        deletions.retain(|key| !is_early(key) && !is_late(key) && self.store.get(key).is_none());
        let mut deletions = deletions.into_iter().peekable();
        // Adds the deletions before a pair, and then the pair. Without a pair, adds all that are left.
        let mut add = |pair: Option<&Pair>| {
            while let Some(key) = deletions.next_if(|key| pair.is_none_or(|it| *key < it.key)) {
                if room.is_full() {
                    return ControlFlow::Break(());
                }
                room.take(key.len() + 1);
                deleted.push(key);
            }
            if pair.is_some() && room.is_full() {
                return ControlFlow::Break(());
            }
            pairs.extend(pair.map(|pair| room.take_pair(pair)));
            ControlFlow::Continue(())
        };

        let first = after.as_ref().max(part.text()).map_or("", |key| key);
        let mut added = ControlFlow::Continue(());
        let mut visit = |pair: &Pair| {
            if is_late(&pair.key) {
                return ControlFlow::Break(());
            }
            if !is_early(&pair.key) {
                added = add(Some(pair));
            }
            added
        };
        let all = self.store.pairs();
        _ = all.visit_modified(first, since.unwrap_or(0), &mut visit);
        added?;
        add(None)
    }
}

/// The lock delays in these parts.
pub(super) fn delays_in<'a>(
    store: &ConsistentStore,
    parts: impl Iterator<Item = &'a Part>,
) -> BTreeMap<Arc<str>, LockDelay> {
    let mut all = BTreeMap::new();
    for part in parts {
        all.extend(
            store
                .delays_in(part)
                .map(|(key, it)| (Arc::clone(key), *it)),
        );
    }
    all
}

/// A digest of lock delays, which is 0 if there are none.
pub(super) fn digest_of_delays(delays: &BTreeMap<Arc<str>, LockDelay>) -> u64 {
    if delays.is_empty() {
        return 0;
    }
    let mut bytes = Vec::new();
    let w = &mut Writer::rpc(&mut bytes);
    for (key, delay) in delays {
        key.write(w);
        delay.write(w);
    }
    thane_wire::gossip::digest(&bytes)
}
