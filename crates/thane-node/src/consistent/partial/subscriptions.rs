//! The state machine that decides which parts a partial replica holds, and what to ask a voter for.
//! The [follower](crate::consistent::follower) drives it.
//!
//! A poll, a read and a write each cost the same with one part as with thousands. Only the periodic
//! search for unused parts visits them all.

mod eviction;
mod indexes;
mod outcomes;
mod polls;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thane_core::consistent::{Coverage, Part, Position, SessionId};
use tokio::time::Instant;

pub(in crate::consistent) use self::eviction::Oversized;
use self::indexes::Indexes;
use self::outcomes::Awaited;
use super::draft::Draft;
use super::registration::Registration;
use crate::consistent::{Replica, pages};
use crate::topics::authority::wanted::{PARTS_MAX, SEGMENTS_MAX, Segment};

/// How long a part stays after its last use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Linger {
    /// For a write, or for the agent's own lookups.
    Brief,
    /// For a client's read, which it is likely to repeat. Such a part also stays through an outage.
    Long,
}

impl Linger {
    const fn time(self) -> Duration {
        match self {
            Self::Brief => Duration::from_secs(2),
            // It spans the intervals at which applications usually poll.
            Self::Long => Duration::from_secs(120),
        }
    }

    /// Maximum number of unused parts. The member receives their changes for nothing.
    const fn unused_max(self) -> usize {
        match self {
            Self::Brief => 16,
            Self::Long => 128,
        }
    }
}

/// Keeps parts in a partial replica until it and all its clones are dropped.
#[derive(Debug, Clone, Default)]
pub struct Hold(Vec<Arc<()>>);

impl Hold {
    #[must_use]
    pub(in crate::consistent) fn and(mut self, other: &Self) -> Self {
        self.0.extend_from_slice(&other.0);
        self
    }
}

#[derive(Debug)]
struct Entry {
    /// Each [`Hold`] has a clone.
    users: Arc<()>,
    used: Instant,
    linger: Linger,
    /// Whether readers may see the part.
    is_loaded: bool,
    /// See [`Coverage`].
    deleted_until: u64,
    /// The part does not count as loaded before this revision.
    revision_min: u64,
    /// See [`Ask::segments`](crate::topics::authority::wanted::Ask::segments).
    segments: Vec<Segment>,
    /// The number of responses that were cut inside this part while it was loading.
    pages: u32,
}

impl Entry {
    fn is_used(&self) -> bool {
        Arc::strong_count(&self.users) > 1
    }

    /// Records that the keys up to `reached` are at a new revision.
    fn advance(&mut self, reached: Arc<str>, revision: u64) {
        let is_later = |it: &Segment| it.until.as_ref().is_none_or(|until| *until > reached);
        self.segments.retain(is_later);
        if self.segments.len() >= SEGMENTS_MAX {
            // The older revision is right for both, at the cost of some repeated pairs.
            let first = self.segments.remove(0);
            self.segments[0].since = first.since.min(self.segments[0].since);
        }
        let (until, since) = (Some(reached), Some(revision));
        self.segments.insert(0, Segment { until, since });
    }
}

/// The parts that are always held.
#[derive(Debug, Default)]
struct Kept {
    parts: Vec<Part>,
    coverage: Coverage,
    hold: Hold,
}

#[derive(Debug)]
pub(in crate::consistent) struct Subscriptions {
    entries: BTreeMap<Part, Entry>,
    /// The total length of their keys and prefixes.
    text_bytes: usize,
    /// The parts of all entries.
    held: Coverage,
    /// The entries that are loaded.
    loaded: Coverage,
    /// The entries that the next poll must name: those that are loading or behind, and those that the
    /// voter may not know.
    pending: BTreeSet<Part>,
    registration: Registration,
    kept: Kept,
    /// Holds everything while there are too many entries to ask for each.
    overflow: Option<Hold>,
    /// The number of entries at which unused ones are evicted even without a poll.
    evict_at: usize,
    /// When unused entries were last evicted, and how many entries have been added since.
    reviewed: Option<Instant>,
    added: usize,
    /// Maximum size of the keys in memory, beyond which loads fail.
    bytes_max: usize,
    /// The loads that have failed for that reason, while anything holds them.
    oversized: BTreeMap<Part, eviction::Refusal>,
    indexes: Indexes,
    /// The highest revision that a client has seen without the replica.
    revision_min: u64,
    draft: Draft,
    /// Whether some loaded parts of the draft are behind the others.
    is_torn: bool,
    /// When the draft was last whole.
    whole_at: Option<Instant>,
    /// Its revision at that time, unless the voters have lost it.
    whole_revision: Option<u64>,
    /// The part in which the last response was cut.
    cut_in: Option<Part>,
    /// The request that awaits its response.
    sent: Option<polls::Sent>,
    /// Whether the voter has no memory left for this member's parts.
    is_turned_away: bool,
    awaited: Vec<Awaited>,
    page_bytes: u64,
    /// Increases with each response that loads something.
    progress: u64,
}

impl Default for Subscriptions {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            text_bytes: 0,
            held: Coverage::default(),
            loaded: Coverage::default(),
            pending: BTreeSet::new(),
            registration: Registration::default(),
            kept: Kept::default(),
            overflow: None,
            evict_at: PARTS_MAX,
            reviewed: None,
            added: 0,
            bytes_max: usize::MAX,
            oversized: BTreeMap::new(),
            indexes: Indexes::default(),
            revision_min: 0,
            draft: Draft::default(),
            is_torn: false,
            whole_at: None,
            whole_revision: None,
            cut_in: None,
            sent: None,
            is_turned_away: false,
            awaited: Vec::new(),
            page_bytes: pages::BYTES_MIN,
            progress: 0,
        }
    }
}

impl Subscriptions {
    /// Holds these parts from now on.
    pub(in crate::consistent) fn keep(&mut self, parts: &[Part], now: Instant) {
        self.kept.hold = self.hold(parts, Linger::Long, now).and(&self.kept.hold);
        self.kept.parts.extend_from_slice(parts);
        for part in parts {
            self.kept.coverage.insert(part, 0);
        }
    }

    /// The parts that are always held.
    pub(in crate::consistent) fn kept(&self) -> &[Part] {
        &self.kept.parts
    }

    pub(in crate::consistent) fn hold(
        &mut self,
        parts: &[Part],
        linger: Linger,
        now: Instant,
    ) -> Hold {
        if self.entries.len() >= self.evict_at {
            self.evict(now, false);
        }
        let mut hold = Hold::default();
        for part in parts {
            if self.kept.coverage.encloses(part) && self.loaded.contains(part) {
                continue;
            }
            if !self.entries.contains_key(part) {
                self.add(part, linger, now);
            }
            if let Some(entry) = self.entries.get_mut(part) {
                entry.used = now;
                entry.linger = entry.linger.max(linger);
                hold.0.push(Arc::clone(&entry.users));
            }
        }
        hold
    }

    fn add(&mut self, part: &Part, linger: Linger, now: Instant) {
        let entry = Entry {
            // The holds of an earlier attempt also keep this one.
            users: self.oversized.remove(part).map_or_default(|it| it.users),
            used: now,
            linger,
            is_loaded: false,
            deleted_until: 0,
            revision_min: self.revision_min,
            segments: Segment::whole(None),
            pages: 0,
        };
        self.entries.insert(part.clone(), entry);
        self.text_bytes += part.text_bytes();
        self.held.insert(part, 0);
        self.added += 1;
        match self.loaded.deleted_until(part) {
            Some(inherited) => self.mark_loaded(part, inherited),
            None => _ = self.pending.insert(part.clone()),
        }
    }

    /// Lets readers see a part, with the next copy of the draft.
    fn mark_loaded(&mut self, part: &Part, deleted_until: u64) {
        let Some(entry) = self.entries.get_mut(part) else {
            return;
        };
        let known = entry.deleted_until.max(deleted_until);
        entry.deleted_until = self.indexes.raise(part, known);
        entry.is_loaded = true;
        entry.segments.clear();
        self.loaded.insert(part, entry.deleted_until);
        let coverage = &mut self.draft.update.coverage;
        coverage.insert(part.clone(), Some(entry.deleted_until));
    }

    /// The entries that are inside this part.
    fn inside(&self, outer: &Part) -> Vec<Part> {
        let following = |first: Part| self.entries.range(first..).map(|(part, _)| part);
        let mut inner = Vec::new();
        match outer {
            Part::Prefix(prefix) => {
                let has_prefix = |part: &&Part| part.text().is_some_and(|it| outer.has_key(it));
                let keys = following(Part::Key(Arc::clone(prefix)));
                let keys = keys.take_while(|part| matches!(part, Part::Key(_)));
                inner.extend(keys.take_while(has_prefix).cloned());
                inner.extend(following(outer.clone()).take_while(has_prefix).cloned());
            }
            Part::Sessions => {
                let sessions = following(Part::Session(SessionId::default()));
                inner.extend(sessions.take_while(|part| *part < outer).cloned());
            }
            _ => {}
        }
        inner.retain(|part| part != outer);
        inner
    }

    /// Whether a part that is being held may be read.
    pub(in crate::consistent) fn covers(&self, part: &Part) -> bool {
        self.loaded.contains(part)
    }

    /// Records that a client has seen these parts at a revision that the replica may not have reached.
    /// Returns whether the replica holds any of them, and so must catch up before the client continues.
    pub(in crate::consistent) fn note_seen(&mut self, parts: &[Part], revision: u64) -> bool {
        self.revision_min = self.revision_min.max(revision);
        let pairs = self.draft.store.cached_pairs();
        parts.iter().any(|part| {
            let is_lock = matches!(part, Part::Key(key) if pairs.get(key).is_some());
            is_lock || self.held.contains(part) || !self.inside(part).is_empty()
        })
    }

    /// See [`Subscriptions::note_seen`].
    pub(in crate::consistent) const fn revision_min(&self) -> u64 {
        self.revision_min
    }

    /// Returns a revision at or after the last deletion in a part, and at least as high as any that
    /// this member has reported for it.
    pub(in crate::consistent) fn raise_index(&mut self, part: &Part, deleted_until: u64) -> u64 {
        self.indexes.raise(part, deleted_until)
    }

    /// Whether nothing on this member uses the replica.
    pub(in crate::consistent) fn is_idle(&self) -> bool {
        self.entries.is_empty() && self.awaited.is_empty()
    }

    /// Whether a request is waiting for the next response, which a voter must therefore not hold.
    pub(in crate::consistent) fn is_urgent(&self) -> bool {
        let is_loading = |part| self.entries.get(part).is_some_and(|it| !it.is_loaded);
        self.is_torn || !self.awaited.is_empty() || self.pending.iter().any(is_loading)
    }

    /// Whether the voter has refused to remember the parts, so that every poll names them all.
    pub(in crate::consistent) const fn is_turned_away(&self) -> bool {
        self.is_turned_away
    }

    pub(in crate::consistent) const fn progress(&self) -> u64 {
        self.progress
    }

    pub(in crate::consistent) fn position(&self) -> Position {
        self.draft.store.position()
    }

    /// The parts that are loaded, without those inside others.
    pub(in crate::consistent) fn parts(&self) -> impl Iterator<Item = &Part> {
        let loaded = self.entries.iter().filter(|(_, entry)| entry.is_loaded);
        let parts = loaded.map(|(part, _)| part);
        parts.filter(|part| **part != Part::Summary && !self.loaded.encloses(part))
    }

    /// Frees the replica's memory, once no part is left.
    pub(in crate::consistent) fn clear(&mut self, replica: &Replica, now: Instant) {
        self.is_torn = false;
        self.is_turned_away = false;
        self.registration.reset();
        self.publish(replica, now);
    }

    fn publish(&mut self, replica: &Replica, now: Instant) {
        self.whole_at = Some(now);
        self.whole_revision = Some(self.draft.store.revision());
        let update = std::mem::take(&mut self.draft.update);
        replica.publish(self.draft.store.clone(), update, now);
        self.resolve_outcomes();
    }
}
