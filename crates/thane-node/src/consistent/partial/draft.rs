//! The store to which excerpts are applied.
//!
//! An excerpt has a limited size, so a burst of writes can leave the parts at different revisions
//! for a while. Readers get a copy of the draft only when all loaded parts are at the same one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use memmap2::MmapMut;
use thane_core::consistent::{ConsistentStore, Coverage, LockDelay, Pair, Part, SessionId};

use super::messages::{Group, HeldSession, Range};
use super::{cut, sessions};
use crate::consistent::EndedSession;

/// Beyond this many changes, an [`Update`] wakes all watchers instead of listing the keys.
const CHANGES_MAX: usize = 1 << 14;
/// The values of a page get their own mapping above this size. Smaller ones would need too many.
const MAPPED_BYTES_MIN: usize = 64 << 10;

/// What readers and watchers need to know about the changes since the last copy.
#[derive(Debug, Default)]
pub(in crate::consistent) struct Update {
    pub(in crate::consistent) keys: Vec<Arc<str>>,
    /// Each with a revision at or after its deletion.
    pub(in crate::consistent) deleted: Vec<(Arc<str>, u64)>,
    /// The prefixes in which anything may have changed, each with such a revision.
    pub(in crate::consistent) replaced: BTreeMap<Arc<str>, u64>,
    pub(in crate::consistent) sessions: Vec<SessionId>,
    pub(in crate::consistent) ended: Vec<EndedSession>,
    /// The parts that have been loaded, with their [revisions](Coverage), or evicted.
    pub(in crate::consistent) coverage: BTreeMap<Part, Option<u64>>,
    /// See [`Excerpt`](super::Excerpt).
    pub(in crate::consistent) time: u64,
    pub(in crate::consistent) sessions_changed: u64,
}

#[derive(Debug, Default)]
pub(super) struct Draft {
    pub(super) store: ConsistentStore,
    pub(super) update: Update,
}

/// Moves the values of a large load into memory that returns to the system when they are dropped. The
/// allocator would keep it for as long as any later allocation lives.
fn map_values(pairs: &mut [Pair]) {
    let size = pairs.iter().map(|pair| pair.value.len()).sum();
    if size < MAPPED_BYTES_MIN {
        return;
    }
    let Ok(mut map) = MmapMut::map_anon(size) else {
        return;
    };
    let mut at = 0;
    for pair in &*pairs {
        map[at..][..pair.value.len()].copy_from_slice(&pair.value);
        at += pair.value.len();
    }
    let mut values = Bytes::from_owner(map);
    for pair in pairs {
        pair.value = values.split_to(pair.value.len());
    }
}

impl Draft {
    /// Replaces the sessions of one group. The ranges of the same excerpt must follow, because they
    /// restore the values and the released keys.
    pub(super) fn apply_group(&mut self, part: &Part, group: Group) {
        let before = sessions::groups(&self.store, part);
        let listed: BTreeSet<_> = group.sessions.iter().map(|it| it.id).collect();
        let known = before.get(group.number as usize).into_iter().flatten();
        for &id in known.filter(|id| !listed.contains(id)) {
            let ended = EndedSession::of(&self.store, id, group.has_expired);
            self.update.ended.extend(ended);
            self.set_locks(id, Vec::new());
            self.store.set_session(id, None);
            self.update.sessions.push(id);
        }
        for HeldSession { id, session, locks } in group.sessions {
            if self.store.session(id).is_none() {
                self.update.sessions.push(id);
            }
            self.store.set_session(id, Some(session));
            self.set_locks(id, locks);
        }
    }

    fn set_locks(&mut self, id: SessionId, locks: Vec<Pair>) {
        let listed: BTreeSet<_> = locks.iter().map(|pair| &pair.key).collect();
        let lost = self.store.locks_of(id).filter(|key| !listed.contains(key));
        for key in lost.cloned().collect::<Vec<_>>() {
            self.store.set_pair(&key, None);
        }
        for pair in locks {
            // The pair that is there has its value.
            let present = self.store.get(&pair.key);
            if present.is_none_or(|it| (it.modified, it.holder) != (pair.modified, pair.holder)) {
                self.store.set_pair(&Arc::clone(&pair.key), Some(pair));
            }
        }
    }

    /// Applies the changes to a range. Nothing watches a part that is still loading.
    pub(super) fn apply_range(&mut self, part: &Part, mut range: Range, is_loaded: bool) {
        match part.text() {
            Some(text) if is_loaded => self.record(text, &range),
            _ => map_values(&mut range.pairs),
        }
        if range.is_whole {
            for key in self.keys_missing_from(part, &range) {
                self.store.set_pair(&key, None);
            }
        }
        for key in &range.deleted {
            self.store.set_pair(key, None);
        }
        for pair in range.pairs {
            self.store.set_pair(&Arc::clone(&pair.key), Some(pair));
        }
    }

    fn record(&mut self, prefix: &Arc<str>, range: &Range) {
        let update = &mut self.update;
        if range.is_whole || update.keys.len() > CHANGES_MAX {
            let revision = update.replaced.entry(Arc::clone(prefix)).or_default();
            *revision = range.deleted_until.max(*revision);
            return;
        }
        let written = range.pairs.iter().map(|pair| &pair.key);
        update.keys.extend(written.chain(&range.deleted).cloned());
        let deleted = range.deleted.iter().cloned();
        update
            .deleted
            .extend(deleted.map(|key| (key, range.deleted_until)));
    }

    fn keys_missing_from(&self, part: &Part, range: &Range) -> Vec<Arc<str>> {
        let text = part.text().map_or("", |text| text);
        let following = self.store.list(text, range.after.as_deref());
        let keys = following.map(|pair| &pair.key).take_while(|key| {
            part.has_key(key) && range.until.as_ref().is_none_or(|until| *key <= until)
        });
        let is_listed = |key: &Arc<str>| range.pairs.binary_search_by(|it| it.key.cmp(key)).is_ok();
        keys.filter(|key| !is_listed(key)).cloned().collect()
    }

    /// Replaces the lock delays in these parts.
    pub(super) fn set_delays(&mut self, parts: &[Part], delays: Vec<(Arc<str>, LockDelay)>) {
        let delays = BTreeMap::from_iter(delays);
        let before = cut::delays_in(&self.store, parts.iter());
        let keys = before.keys().chain(delays.keys());
        let changed = keys.filter(|key| before.get(*key) != delays.get(*key));
        self.update.keys.extend(changed.cloned());

        let mut all = self.store.set_delays(BTreeMap::new());
        for key in before.keys() {
            all.remove(key);
        }
        all.extend(delays);
        self.store.set_delays(all);
    }

    /// Removes whatever a part has brought, unless another that is `held` has it too. `inner` lists
    /// those inside it.
    pub(super) fn evict(&mut self, part: &Part, inner: &[Part], held: &Coverage) {
        match part {
            _ if held.contains(part) => {}
            Part::Key(key) => self.evict_key(key),
            Part::Prefix(prefix) => self.evict_prefix(prefix, inner),
            _ => self.evict_sessions(part, held),
        }
    }

    /// Removes the lock delays outside these parts.
    pub(super) fn evict_delays(&mut self, held: &Coverage) {
        let mut delays = self.store.set_delays(BTreeMap::new());
        delays.retain(|key, _| held.of_key(key).is_some());
        self.store.set_delays(delays);
    }

    fn evict_key(&mut self, key: &Arc<str>) {
        let holder = self.store.get(key).and_then(|pair| pair.holder);
        if holder.is_none_or(|holder| self.store.session(holder.session).is_none()) {
            self.store.set_pair(key, None);
        }
    }

    /// Puts back what remains, because the prefix may have a million keys.
    fn evict_prefix(&mut self, prefix: &str, inner: &[Part]) {
        let store = &self.store;
        let locks = store.cached_locks();
        let held =
            locks.filter(|(id, key)| key.starts_with(prefix) && store.session(*id).is_some());
        let mut kept: Vec<_> = held
            .filter_map(|(_, key)| store.get(key))
            .cloned()
            .collect();
        for part in inner {
            match part {
                Part::Key(key) => kept.extend(store.get(key).cloned()),
                Part::Prefix(inner) => kept.extend(store.list(inner, None).cloned()),
                _ => {}
            }
        }
        self.store.remove_pairs(prefix);
        for pair in kept {
            self.store.set_pair(&Arc::clone(&pair.key), Some(pair));
        }
    }

    fn evict_sessions(&mut self, part: &Part, wanted: &Coverage) {
        for id in sessions::groups(&self.store, part).concat() {
            let member = self.store.session(id).map(|it| it.member.as_str().into());
            let is_wanted = wanted.contains(&Part::Session(id))
                || member.is_some_and(|member| wanted.contains(&Part::SessionsOf(member)));
            if is_wanted {
                continue;
            }
            let locks = self.store.locks_of(id);
            let unwanted = locks.filter(|key| wanted.of_key(key).is_none());
            for key in unwanted.cloned().collect::<Vec<_>>() {
                self.store.set_pair(&key, None);
            }
            self.store.set_session(id, None);
        }
    }
}
