//! The state machine that decides which parts a partial replica holds, and what to ask a voter for.
//! The [follower](crate::consistent::follower) drives it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thane_core::consistent::{Coverage, Outcome, Pair, Part, Position};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::cut::{self, PAGE_BYTES_MAX};
use super::draft::Draft;
use super::messages::{Cut, Excerpt, OutcomePage};
use super::sessions;
use crate::consistent::{REPLICA_TIMEOUT, Replica, pages};
use crate::topics::authority::wanted::{
    Ask, OUTCOMES_MAX, PARTS_MAX, SEGMENTS_MAX, Segment, Wanted,
};

/// Maximum total length of the keys and prefixes in a request, which must fit into a call.
const TEXT_BYTES_MAX: usize = 512 << 10;
/// The time that a page should take. Reads and writes wait for the page in flight, but on a satellite
/// link, pages grow only if this exceeds the three round trips that TCP needs to open its window.
const PAGE_TIME: Duration = Duration::from_millis(2500);
/// How long an unused part may keep the others from becoming current. It allows for a full page, and
/// ends before the replica is stale.
const HOLD_UP_MAX: Duration = Duration::from_secs(3);
/// An unused prefix is large above this size.
const LARGE_BYTES: usize = 1 << 20;
/// How long an unused part stays if it is large or still loading. That is long enough for a client's
/// next page or retry.
const LARGE_LINGER: Duration = Duration::from_secs(15);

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

    /// Maximum number of unused parts. Each makes every poll about 50 bytes larger.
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
    /// See [`Ask::segments`].
    segments: Vec<Segment>,
    /// The number of responses that were cut inside this part while it was loading.
    pages: u32,
    /// Whether the poll in flight asks for the part.
    is_asked: bool,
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

/// A writer that waits for its outcome.
#[derive(Debug)]
struct Awaited {
    revision: u64,
    /// The pairs from the pages before the last.
    pairs: Vec<Pair>,
    /// The last page.
    last: Option<OutcomePage>,
    deadline: Instant,
    reply: oneshot::Sender<Option<Outcome>>,
}

impl Awaited {
    fn resolve(mut self) {
        let mut outcome = self.last.and_then(|page| page.outcome);
        if let Some(Outcome::Done(pairs)) = &mut outcome {
            self.pairs.append(pairs);
            *pairs = self.pairs;
        }
        // The send fails if the writer has given up.
        _ = self.reply.send(outcome);
    }
}

#[derive(Debug)]
pub(in crate::consistent) struct Subscriptions {
    entries: BTreeMap<Part, Entry>,
    /// The entries that are loaded.
    loaded: Arc<Coverage>,
    kept: Kept,
    /// Holds everything while there are too many entries to ask for each.
    overflow: Option<Hold>,
    /// The number of entries at which unused ones are evicted even without a poll.
    evict_at: usize,
    draft: Draft,
    /// Whether some loaded parts of the draft are behind the others.
    is_torn: bool,
    /// When the draft was last whole.
    whole_at: Option<Instant>,
    /// The part in which the last response was cut.
    cut_in: Option<Part>,
    /// The parts in the last request.
    asked: Vec<Part>,
    awaited: Vec<Awaited>,
    page_bytes: u64,
    /// Increases with each response that loads something.
    progress: u64,
}

impl Default for Subscriptions {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            loaded: Arc::default(),
            kept: Kept::default(),
            overflow: None,
            evict_at: PARTS_MAX,
            draft: Draft::default(),
            is_torn: false,
            whole_at: None,
            cut_in: None,
            asked: Vec::new(),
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
        let inherited = self.loaded.deleted_until(part);
        let is_up_to_date = inherited.is_some() && !self.is_torn;
        let entry = Entry {
            users: Arc::default(),
            used: now,
            linger,
            is_loaded: inherited.is_some(),
            deleted_until: inherited.unwrap_or(0),
            segments: if is_up_to_date {
                Vec::new()
            } else {
                Segment::whole(None)
            },
            pages: 0,
            is_asked: false,
        };
        self.entries.insert(part.clone(), entry);
    }

    /// Whether a part that is being held may be read.
    pub(in crate::consistent) fn covers(&self, part: &Part) -> bool {
        self.loaded.contains(part)
    }

    /// Returns the outcome of a command once the replica shows its effects, or `None` if it is
    /// unknown.
    pub(in crate::consistent) fn await_outcome(
        &mut self,
        revision: u64,
        now: Instant,
    ) -> oneshot::Receiver<Option<Outcome>> {
        let (reply, outcome) = oneshot::channel();
        self.awaited.push(Awaited {
            revision,
            pairs: Vec::new(),
            last: None,
            deadline: now + REPLICA_TIMEOUT,
            reply,
        });
        outcome
    }

    /// When the first writer stops waiting.
    pub(in crate::consistent) fn deadline(&self) -> Option<Instant> {
        self.awaited.first().map(|it| it.deadline)
    }

    pub(in crate::consistent) fn expire(&mut self, now: Instant) {
        let late = self.awaited.partition_point(|it| it.deadline <= now);
        for awaited in self.awaited.drain(..late) {
            _ = awaited.reply.send(None);
        }
    }

    /// Whether nothing on this member uses the replica.
    pub(in crate::consistent) fn is_idle(&self) -> bool {
        self.entries.is_empty() && self.awaited.is_empty()
    }

    /// Whether a request is waiting for the next response, which a voter must therefore not hold.
    pub(in crate::consistent) fn is_urgent(&self) -> bool {
        self.is_torn || !self.awaited.is_empty() || self.entries.values().any(|it| !it.is_loaded)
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

    /// Forgets the last request, whose response will not be applied.
    pub(in crate::consistent) fn cancel(&mut self) {
        for part in self.asked.drain(..) {
            if let Some(entry) = self.entries.get_mut(&part) {
                entry.is_asked = false;
            }
        }
    }

    /// Evicts the parts that are no longer used. While the voters are unavailable, the parts that
    /// clients have read stay, because they could not be loaded again. An unused part goes early if it
    /// changes faster than the line carries.
    pub(in crate::consistent) fn evict(&mut self, now: Instant, is_current: bool) {
        // The prefixes stand in for the parts inside them until everything has loaded.
        let keeps_prefixes = self.overflow.is_some() && self.loaded.of_prefix("").is_none();
        let is_held_up = self.is_torn && self.whole_at.is_some_and(|at| now - at > HOLD_UP_MAX);
        let obstacle = self.cut_in.as_ref().filter(|_| is_held_up);
        let mut evicted = Vec::new();
        let mut lingering = Vec::new();
        for (part, entry) in &mut self.entries {
            if entry.is_used() {
                entry.used = now;
                continue;
            }
            if entry.is_asked || keeps_prefixes && matches!(part, Part::Prefix(_)) {
                continue;
            }
            let is_large = match part {
                Part::Prefix(prefix) => self.draft.store.pairs_with(prefix).bytes() > LARGE_BYTES,
                other => *other == Part::Sessions,
            };
            let mut time = entry.linger.time();
            if is_large || !entry.is_loaded {
                time = time.min(LARGE_LINGER);
            }
            let outlasts_outage = entry.is_loaded && entry.linger == Linger::Long && !is_current;
            if now >= entry.used + time && !outlasts_outage || obstacle == Some(part) {
                evicted.push(part.clone());
            } else {
                lingering.push((entry.linger, entry.is_loaded, entry.used, part));
            }
        }

        // Parts that have never loaded go first, so that failing lookups displace nothing.
        lingering.sort_unstable();
        for same in lingering.chunk_by(|one, next| one.0 == next.0) {
            let excess = same.len().saturating_sub(same[0].0.unused_max());
            evicted.extend(same[..excess].iter().map(|(.., part)| (*part).clone()));
        }
        self.remove(&evicted);
        self.evict_at = PARTS_MAX.max(2 * self.entries.len());
    }

    fn remove(&mut self, evicted: &[Part]) {
        if evicted.is_empty() {
            return;
        }
        for part in evicted {
            self.entries.remove(part);
        }
        let remaining: Vec<_> = self.entries.keys().collect();
        self.draft.evict(evicted, &remaining);
        self.rebuild_coverage();
    }

    fn rebuild_coverage(&mut self) {
        let mut loaded = Coverage::default();
        for (part, entry) in self.entries.iter().filter(|(_, entry)| entry.is_loaded) {
            loaded.insert(part, entry.deleted_until);
        }
        self.loaded = Arc::new(loaded);
    }

    /// Frees the replica's memory, once no part is left.
    pub(in crate::consistent) fn clear(&mut self, replica: &Replica, now: Instant) {
        self.is_torn = false;
        self.publish(replica, now);
    }

    /// Builds the next request. The response must be passed to [`Subscriptions::receive`].
    pub(in crate::consistent) fn request(&mut self, now: Instant) -> Wanted {
        self.cancel();
        self.review_overflow(now);
        let mut parts: Vec<_> = self.entries.iter().collect();
        parts.retain(|(part, _)| **part != Part::Summary && !self.loaded.encloses(part));
        // Loaded parts come first, so that a long load does not make them stale, and then small loads
        // before large ones.
        parts.sort_by_key(|(_, entry)| (!entry.is_loaded, entry.pages));
        let everything = Part::everything();
        let mut text_bytes = 0;
        let mut asks = Vec::new();
        for (part, entry) in parts {
            text_bytes += part.text().map_or(0, |text| text.len());
            let fits = asks.len() < PARTS_MAX && text_bytes <= TEXT_BYTES_MAX;
            if fits || entry.is_loaded || everything.contains(part) {
                asks.push(self.ask(part, entry));
            }
        }

        self.asked = asks.iter().map(|ask| ask.part.clone()).collect();
        for part in &self.asked {
            if let Some(entry) = self.entries.get_mut(part) {
                entry.is_asked = true;
            }
        }
        self.awaited.retain(|it| !it.reply.is_closed());
        let missing = self.awaited.iter().filter(|it| it.last.is_none());
        let outcomes = missing.map(|it| (it.revision, it.pairs.len() as u64));
        Wanted {
            bytes_max: self.page_bytes,
            delays: cut::digest_of_delays(&cut::delays_in(&self.draft.store, self.asked.iter())),
            asks,
            outcomes: outcomes.take(OUTCOMES_MAX).collect(),
            ..Wanted::default()
        }
    }

    fn ask(&self, part: &Part, entry: &Entry) -> Ask {
        let store = &self.draft.store;
        let groups = sessions::groups(store, part);
        Ask {
            part: part.clone(),
            segments: part
                .text()
                .map_or_else(Vec::new, |_| entry.segments.clone()),
            digests: groups
                .iter()
                .map(|it| sessions::digest(store, it))
                .collect(),
        }
    }

    fn review_overflow(&mut self, now: Instant) {
        let texts = self.entries.keys().filter_map(Part::text);
        let text_bytes: usize = texts.map(|text| text.len()).sum();
        let is_over = self.entries.len() > PARTS_MAX || text_bytes > TEXT_BYTES_MAX;
        if !is_over {
            self.overflow = None;
        } else if self.overflow.is_none() {
            self.overflow = Some(self.hold(&Part::everything(), Linger::Long, now));
        }
    }

    /// Adapts the size of pages to the time that a full one has taken.
    pub(in crate::consistent) fn time_page(&mut self, excerpt: &Excerpt, time: Duration) {
        if excerpt.cut.is_some() {
            self.page_bytes =
                pages::next_size(self.page_bytes, time, PAGE_TIME).min(PAGE_BYTES_MAX);
        } else if time > PAGE_TIME {
            self.shrink_pages();
        }
    }

    pub(in crate::consistent) fn shrink_pages(&mut self) {
        self.page_bytes = pages::BYTES_MIN.max(self.page_bytes / 2);
    }

    /// Applies the response to the last request. Updates the replica if all loaded parts are then at
    /// one revision, and returns whether they are.
    pub(in crate::consistent) fn receive(
        &mut self,
        excerpt: Excerpt,
        replica: &Replica,
        now: Instant,
    ) -> bool {
        let before = self.draft.store.revision();
        let revision = excerpt.summary.revision();
        if excerpt.is_reset {
            for entry in self.entries.values_mut() {
                entry.segments = Segment::whole(None);
            }
            // Their revisions belong to the lost history.
            self.awaited
                .drain(..)
                .for_each(|it| _ = it.reply.send(None));
        }
        self.receive_outcomes(excerpt.outcomes, now);

        let draft = &mut self.draft;
        draft.store.set_summary(excerpt.summary);
        draft.update.time = excerpt.time;
        draft.update.sessions_changed = excerpt.sessions_changed;
        if let Some(delays) = excerpt.delays {
            draft.set_delays(delays.all);
        }
        for group in excerpt.groups {
            if let Some(part) = self.asked.get(group.ask as usize) {
                draft.apply_group(part, group);
            }
        }
        for range in excerpt.ranges {
            let part = self.asked.get(range.ask as usize);
            if let Some((part, entry)) = part.and_then(|it| Some((it, self.entries.get_mut(it)?))) {
                if !entry.is_loaded {
                    entry.deleted_until = entry.deleted_until.max(range.deleted_until);
                }
                draft.apply_range(part, range, entry.is_loaded);
            }
        }

        self.advance(excerpt.cut, before, revision);
        self.cancel();
        if !self.is_torn {
            self.publish(replica, now);
        }
        !self.is_torn
    }

    fn receive_outcomes(&mut self, pages: Vec<OutcomePage>, now: Instant) {
        // Both lists are in the order of the request.
        let mut waiting = self.awaited.iter_mut().filter(|it| it.last.is_none());
        for page in pages {
            let Some(awaited) = waiting.find(|it| it.revision == page.revision) else {
                break;
            };
            match page.outcome {
                Some(Outcome::Done(pairs)) if !page.is_last => {
                    awaited.pairs.extend(pairs);
                    awaited.deadline = now + REPLICA_TIMEOUT;
                }
                _ => awaited.last = Some(page),
            }
        }
        self.awaited.sort_by_key(|it| it.deadline);
    }

    /// Records which keys have gone from the revision `before` to the new one.
    fn advance(&mut self, cut: Option<Cut>, before: u64, revision: u64) {
        let complete = cut.as_ref().map_or(usize::MAX, |cut| cut.ask as usize);
        let (complete, incomplete) = self.asked.split_at(complete.min(self.asked.len()));
        let is_loaded = |part| self.entries.get(part).is_some_and(|it| it.is_loaded);
        self.is_torn = incomplete.iter().any(is_loaded);
        let is_cut = !incomplete.is_empty();
        self.cut_in = incomplete.first().cloned();

        let loaded = self.entries.values_mut().filter(|entry| entry.is_loaded);
        for entry in loaded {
            if !self.is_torn {
                entry.segments.clear();
            } else if entry.segments.is_empty() {
                entry.segments = Segment::whole(Some(before));
            }
        }
        let mut has_loaded = false;
        for part in complete {
            let Some(entry) = self.entries.get_mut(part) else {
                continue;
            };
            // Loading parts follow the loaded ones, so a torn response completes none.
            has_loaded |= !entry.is_loaded;
            entry.is_loaded = true;
            entry.segments.clear();
        }
        if let Some(entry) = incomplete.first().and_then(|it| self.entries.get_mut(it)) {
            entry.pages += u32::from(!entry.is_loaded);
            if let Some(reached) = cut.and_then(|cut| cut.reached) {
                entry.advance(reached, revision);
            }
        }

        if has_loaded {
            self.rebuild_coverage();
            self.load_enclosed();
        }
        self.progress += u64::from(has_loaded || is_cut);
    }

    /// Marks the parts inside a newly loaded one as loaded too.
    fn load_enclosed(&mut self) {
        for (part, entry) in self.entries.iter_mut().filter(|(_, it)| !it.is_loaded) {
            if let Some(deleted_until) = self.loaded.deleted_until(part) {
                entry.is_loaded = true;
                entry.deleted_until = deleted_until;
                entry.segments.clear();
            }
        }
    }

    fn publish(&mut self, replica: &Replica, now: Instant) {
        self.whole_at = Some(now);
        let (store, update) = self.draft.copy(Arc::clone(&self.loaded));
        replica.publish(store, update, now);
        let arrived = self.awaited.extract_if(.., |it| it.last.is_some());
        arrived.for_each(Awaited::resolve);
    }
}
