//! Drops the parts that are unused, and refuses loads that do not fit into memory.

use std::sync::Arc;
use std::time::Duration;

use thane_core::Error;
use thane_core::consistent::Part;
use tokio::time::Instant;

use super::{Linger, Subscriptions};
use crate::topics::authority::wanted::{PARTS_MAX, Segment};

/// The time between two searches for unused parts. It is short compared with any [`Linger`].
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);
/// A search comes early once this share (1/n) of the parts is new, so each addition pays for n steps.
const REVIEW_SHARE: usize = 16;
/// How long an unused part may keep the others from becoming current. It allows for a full page, and
/// ends before the replica is stale.
const HOLD_UP_MAX: Duration = Duration::from_secs(3);
/// An unused prefix is large above this size.
const LARGE_BYTES: usize = 1 << 20;
/// How long an unused part stays if it is large or still loading. That is long enough for a client's
/// next page or retry.
const LARGE_LINGER: Duration = Duration::from_secs(15);
/// A part of this size loads even if the memory is full, so that locks keep working.
const SMALL_BYTES: usize = 4 << 10;

/// A load that would exceed the memory for keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::consistent) struct Oversized {
    bytes: usize,
    bytes_max: usize,
    /// Whether the load has all keys, because the parts in use are too many to ask for each.
    is_overflow: bool,
}

impl From<Oversized> for Error {
    fn from(
        Oversized {
            bytes,
            bytes_max,
            is_overflow,
        }: Oversized,
    ) -> Self {
        if is_overflow {
            return Self::overloaded(format!(
                "this agent's clients use more keys than it can follow one by one ({PARTS_MAX}), \
                 and all consistent keys do not fit into the {} KiB that its memory limit leaves \
                 for them; watch a prefix instead of its keys, use a voter, or raise the limit",
                bytes_max >> 10
            ));
        }
        Self::overloaded(format!(
            "the request needs {} KiB of consistent keys, which do not fit into the {} KiB that this \
             agent's memory limit leaves for them; read a narrower prefix, use a voter, or raise the \
             limit",
            bytes.div_ceil(1 << 10),
            bytes_max >> 10
        ))
    }
}

/// What remains of an entry whose load has failed.
#[derive(Debug)]
pub(super) struct Refusal {
    reason: Oversized,
    pub(super) users: Arc<()>,
}

/// A part that a response has loaded, or continued to load.
#[derive(Debug)]
pub(super) struct Load {
    pub(super) part: Part,
    /// Its size at the voter, if it is incomplete.
    pub(super) final_bytes: usize,
}

impl Subscriptions {
    pub(in crate::consistent) const fn limit_memory(&mut self, bytes: usize) {
        self.bytes_max = bytes;
    }

    /// Returns why one of these parts will not load.
    pub(in crate::consistent) fn oversized(&self, parts: &[Part]) -> Option<Oversized> {
        let mut refusals = parts.iter().filter_map(|part| self.oversized.get(part));
        refusals.next().map(|refusal| refusal.reason)
    }

    fn bytes_of(&self, part: &Part) -> usize {
        let store = &self.draft.store;
        match part {
            Part::Key(key) => store.get(key).map_or(0, |pair| pair.value.len()),
            Part::Prefix(prefix) => store.pairs_with(prefix).bytes(),
            _ => 0,
        }
    }

    /// Evicts the parts that are no longer used. While the voters are unavailable, the parts that
    /// clients have read stay, because they could not be loaded again. An unused part goes early if it
    /// changes faster than the line carries.
    pub(in crate::consistent) fn evict(&mut self, now: Instant, is_current: bool) {
        let is_recent = self.reviewed.is_some_and(|at| now < at + REVIEW_INTERVAL);
        let has_grown = self.added * REVIEW_SHARE > self.entries.len();
        if is_recent && !has_grown {
            return;
        }
        self.reviewed = Some(now);
        self.added = 0;
        self.oversized
            .retain(|_, refusal| Arc::strong_count(&refusal.users) > 1);
        let used = self.entries.values_mut().filter(|entry| entry.is_used());
        used.for_each(|entry| entry.used = now);
        let evicted = self.expired(now, is_current);
        self.remove(&evicted);
        self.evict_at = PARTS_MAX.max(2 * self.entries.len());
    }

    fn expired(&self, now: Instant, is_current: bool) -> Vec<Part> {
        // The prefixes stand in for the parts inside them until everything has loaded.
        let keeps_prefixes = self.overflow.is_some() && self.loaded.of_prefix("").is_none();
        let is_held_up = self.is_torn && self.whole_at.is_some_and(|at| now - at > HOLD_UP_MAX);
        let obstacle = self.cut_in.as_ref().filter(|_| is_held_up);
        let mut expired = Vec::new();
        let mut lingering = Vec::new();
        for (part, entry) in self.entries.iter().filter(|(_, entry)| !entry.is_used()) {
            let is_awaited = self.sent.is_some() && self.registration.contains(part);
            if is_awaited || keeps_prefixes && matches!(part, Part::Prefix(_)) {
                continue;
            }
            let is_large = *part == Part::Sessions || self.bytes_of(part) > LARGE_BYTES;
            let mut time = entry.linger.time();
            if is_large || !entry.is_loaded {
                time = time.min(LARGE_LINGER);
            }
            let outlasts_outage = entry.is_loaded && entry.linger == Linger::Long && !is_current;
            if now >= entry.used + time && !outlasts_outage || obstacle == Some(part) {
                expired.push(part.clone());
            } else {
                lingering.push((entry.linger, entry.is_loaded, entry.used, part));
            }
        }

        // Parts that have never loaded go first, so that failing lookups displace nothing.
        lingering.sort_unstable();
        for same in lingering.chunk_by(|one, next| one.0 == next.0) {
            let excess = same.len().saturating_sub(same[0].0.unused_max());
            expired.extend(same[..excess].iter().map(|(.., part)| (*part).clone()));
        }
        expired
    }

    /// Makes room for a load by evicting unused parts, or else ends it. Readers must not have seen it.
    pub(super) fn make_room(&mut self, load: &Load) {
        let Load { part, final_bytes } = load;
        let held = self.draft.store.cached_pairs().bytes();
        if held.saturating_add(*final_bytes) <= self.bytes_max || self.kept.coverage.contains(part)
        {
            return;
        }
        let present = self.bytes_of(part);
        let bytes = present.max(*final_bytes);
        let excess = (held.saturating_add(bytes) - present).saturating_sub(self.bytes_max);
        if excess == 0 || bytes <= SMALL_BYTES || !self.entries.contains_key(part) {
            return;
        }
        if let Some(unused) = self.least_recently_used(excess, part) {
            return self.remove(&unused);
        }
        let reason = Oversized {
            bytes,
            bytes_max: self.bytes_max,
            is_overflow: false,
        };
        self.refuse(part, reason);
    }

    /// Ends the load of a part that does not fit into a poll, if all keys do not fit into memory either.
    pub(super) fn refuse_if_hopeless(&mut self, part: &Part) {
        let reason = self.oversized(&Part::everything());
        if let Some(reason) = reason.filter(|_| !self.entries[part].is_loaded) {
            let reason = Oversized {
                is_overflow: true,
                ..reason
            };
            self.refuse(part, reason);
            self.progress += 1;
        }
    }

    fn refuse(&mut self, part: &Part, reason: Oversized) {
        let users = Arc::clone(&self.entries[part].users);
        self.remove(std::slice::from_ref(part));
        self.oversized
            .insert(part.clone(), Refusal { reason, users });
    }

    /// Returns unused parts outside `loading` that add up to this size, if there are enough.
    fn least_recently_used(&self, bytes: usize, loading: &Part) -> Option<Vec<Part>> {
        let frees_memory = |part: &Part| {
            !self.held.encloses(part) && part.text().is_some_and(|text| !loading.has_key(text))
        };
        let entries = self.entries.iter();
        let mut unused: Vec<_> = entries
            .filter(|(part, entry)| !entry.is_used() && frees_memory(part))
            .collect();
        unused.sort_by_key(|(_, entry)| (entry.is_loaded, entry.used));
        let mut freed = 0;
        let mut parts = Vec::new();
        for (part, _) in unused {
            freed += self.bytes_of(part);
            parts.push(part.clone());
            if freed >= bytes {
                return Some(parts);
            }
        }
        None
    }

    fn remove(&mut self, parts: &[Part]) {
        for part in parts {
            let Some(entry) = self.entries.remove(part) else {
                continue;
            };
            self.text_bytes -= part.text_bytes();
            self.held.remove(part);
            self.pending.remove(part);
            self.registration.remove(part);
            let inner = self.inside(part);
            if entry.is_loaded {
                self.loaded.remove(part);
                self.draft.update.coverage.insert(part.clone(), None);
                self.expose(&inner);
            }
            self.draft.evict(part, &inner, &self.held);
        }
        if !parts.is_empty() {
            self.draft.evict_delays(&self.held);
        }
    }

    /// Starts to ask for parts that a larger one has kept current until now.
    fn expose(&mut self, parts: &[Part]) {
        let behind = self.is_torn.then(|| Segment::whole(self.whole_revision));
        for part in parts {
            if let Some(entry) = self.entries.get_mut(part) {
                entry.segments = behind.clone().unwrap_or_default();
            }
            self.pending.insert(part.clone());
        }
    }
}
