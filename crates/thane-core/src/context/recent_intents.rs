//! Intents about unknown names. An intent can overtake the member's announcement.
//!
//! When many members join at once, most intents arrive before the announcements, so they are stored
//! compactly.

use std::sync::Arc;
use std::time::Duration;

use crate::util::member_id::MemberId;
use crate::util::name_index::NameIndex;
use crate::util::rng::Seed;
use crate::util::time::Time;

/// Maximum number of intents about unknown members that are remembered.
pub(crate) const RECENT_INTENTS_MAX: usize = 1 << 16;

/// The kind of an intent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IntentKind {
    Join,
    Leave,
}

/// The latest intent for each unknown name.
#[derive(Debug)]
pub(crate) struct RecentIntents {
    /// Maps names to indexes in `entries`, which stand in for member IDs.
    by_name: NameIndex,
    pub(crate) entries: Vec<RecentIntent>,
}

#[derive(Debug)]
pub(crate) struct RecentIntent {
    pub(crate) name: Arc<str>,
    pub(crate) kind: IntentKind,
    pub(crate) ltime: u64,
    recorded: Time,
}

/// The result of [`RecentIntents::upsert`].
pub(crate) enum Upsert {
    News,
    Old,
    Refused,
}

impl RecentIntents {
    /// Creates an empty set. `seed` keys the name hash.
    pub(crate) fn new(seed: Seed) -> Self {
        Self {
            by_name: NameIndex::new(seed),
            entries: Vec::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    fn find(&self, name: &str) -> Option<usize> {
        self.by_name
            .find(name, |at| &self.entries[at.0 as usize].name)
            .map(|at| at.0 as usize)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&RecentIntent> {
        self.find(name).map(|at| &self.entries[at])
    }

    /// Stores the intent if it is newer than the known intent. `named` supplies the stored copy of
    /// a new name. (Serf: upsertIntent.)
    pub(crate) fn upsert(
        &mut self,
        name: &str,
        kind: IntentKind,
        ltime: u64,
        now: Time,
        named: impl FnOnce(&str) -> Arc<str>,
    ) -> Upsert {
        if let Some(at) = self.find(name) {
            let known = &mut self.entries[at];
            if ltime <= known.ltime {
                return Upsert::Old;
            }
            known.kind = kind;
            known.ltime = ltime;
            known.recorded = now;
            return Upsert::News;
        }
        if name.is_empty() || self.entries.len() >= RECENT_INTENTS_MAX {
            return Upsert::Refused;
        }
        if self.entries.len() == self.entries.capacity() {
            // Grow by less than double, because a large cluster fills many of these at the same
            // time.
            self.entries.reserve_exact(self.entries.len() / 4 + 4);
        }
        let at = MemberId(self.entries.len() as u32);
        self.entries.push(RecentIntent {
            name: named(name),
            kind,
            ltime,
            recorded: now,
        });
        let entries = &self.entries;
        self.by_name
            .insert(name, at, |at| &entries[at.0 as usize].name);
        Upsert::News
    }

    /// Removes intents older than `timeout`.
    pub(crate) fn reap(&mut self, now: Time, timeout: Duration) {
        let is_recent = |intent: &RecentIntent| now.since(intent.recorded) <= timeout;
        if self.entries.iter().all(is_recent) {
            return;
        }
        self.by_name.clear();
        self.entries.retain(is_recent);
        self.entries.shrink_to_fit();
        let entries = &self.entries;
        for (at, intent) in (0..).zip(entries) {
            self.by_name.insert(&intent.name, MemberId(at), |at| {
                &entries[at.0 as usize].name
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn upsert(
        intents: &mut RecentIntents,
        name: &str,
        kind: IntentKind,
        ltime: u64,
        now: Time,
    ) -> Upsert {
        intents.upsert(name, kind, ltime, now, |name| name.into())
    }

    #[test]
    fn the_memory_for_intents_is_bounded() {
        let mut intents = RecentIntents::new(Seed::from(1));
        let now = Time::ZERO;
        for at in 0..RECENT_INTENTS_MAX {
            let kept = upsert(&mut intents, &format!("n{at}"), IntentKind::Join, 1, now);
            assert!(matches!(kept, Upsert::News));
        }
        assert!(matches!(
            upsert(&mut intents, "one more", IntentKind::Join, 1, now),
            Upsert::Refused
        ));
        assert!(
            matches!(
                upsert(&mut intents, "n7", IntentKind::Leave, 2, now),
                Upsert::News
            ),
            "intents about known names are still updated"
        );
        assert!(
            matches!(
                upsert(&mut intents, "n7", IntentKind::Join, 2, now),
                Upsert::Old
            ),
            "on a tie, the first intent is kept"
        );
        intents.reap(now + Duration::from_secs(300), Duration::from_secs(300));
        assert_eq!(intents.len(), RECENT_INTENTS_MAX);
        intents.reap(now + Duration::from_secs(301), Duration::from_secs(300));
        assert_eq!(intents.len(), 0);
    }

    #[test]
    fn remaining_intents_are_found_after_others_expire() {
        let mut intents = RecentIntents::new(Seed::from(1));
        let at = |secs| Time::ZERO + Duration::from_secs(secs);
        for number in 0..100 {
            upsert(
                &mut intents,
                &format!("n{number}"),
                IntentKind::Join,
                number + 1,
                at(number % 3),
            );
        }
        intents.reap(at(10), Duration::from_secs(9));
        for number in 0..100 {
            let found = intents
                .get(&format!("n{number}"))
                .map(|intent| intent.ltime);
            assert_eq!(found, (number % 3 > 0).then_some(number + 1));
        }
        assert!(matches!(
            upsert(&mut intents, "n0", IntentKind::Join, 1, at(10)),
            Upsert::News
        ));
    }
}
