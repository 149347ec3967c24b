//! The entries in memory: folding repeats, and staying within a fixed size.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use super::entry::{Entry, Kind, State, Subject};
use super::reason::Explanation;

pub(super) const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
/// Entries older than this are the first to go when the journal is full.
const RETENTION: u64 = 7 * 24 * HOUR;
/// The most by which the history moves anything in time, to put it together with something earlier.
pub(super) const PRECISION: u64 = MINUTE;
/// Repeats of a problem within this time form a series.
const SERIES_GAP: u64 = 15 * MINUTE;
/// The number of repeats in a series that can get separate entries. Further ones are folded, because
/// a check may flap all night, with a different output every time.
const SPLITS_MAX: u8 = 3;
/// Maximum total size of the entries.
pub(super) const BYTES_MAX: usize = 768 << 10;

#[derive(Debug, Default)]
pub(crate) struct Journal {
    /// The journal knows nothing before this time.
    pub(super) begins: u64,
    pub(super) entries: BTreeMap<u64, Entry>,
    /// The ID of each subject's latest entry of each kind.
    latest: BTreeMap<(Kind, Subject), u64>,
    bytes: usize,
    /// The IDs of the entries that have changed since the last write. `None` if the file has to be
    /// replaced.
    pub(super) unsaved: Option<BTreeSet<u64>>,
    pub(super) is_persistent: bool,
}

impl Journal {
    pub(crate) fn new(begins: u64) -> Self {
        Self {
            begins,
            ..Self::default()
        }
    }

    pub(super) fn latest(&self, kind: Kind, subject: &Subject) -> Option<&Entry> {
        self.entries.get(self.latest.get(&(kind, subject.clone()))?)
    }

    pub(super) fn open(&self, kind: Kind, subject: &Subject) -> Option<&Entry> {
        self.latest(kind, subject)
            .filter(|entry| entry.state == State::Open)
    }

    /// The subjects of the open periods of these kinds.
    pub(super) fn open_subjects(&self, kinds: &[Kind]) -> Vec<Subject> {
        let open = self
            .entries
            .values()
            .filter(|it| it.state == State::Open && kinds.contains(&it.kind));
        open.flat_map(|entry| entry.subjects.clone()).collect()
    }

    pub(super) fn subjects(&self) -> impl Iterator<Item = &Subject> {
        self.entries.values().flat_map(|entry| &entry.subjects)
    }

    /// Whether an entry is about a member or a service with this name.
    pub(crate) fn mentions(&self, name: &str) -> bool {
        self.subjects().any(|it| it.is_named(name))
            || self.entries.values().any(|it| it.affects(name))
    }

    pub(super) fn last_of(&self, kind: Kind) -> Option<&Entry> {
        self.entries.values().rfind(|entry| entry.kind == kind)
    }

    /// Records an event.
    pub(super) fn note(
        &mut self,
        kind: Kind,
        subject: &Subject,
        at: u64,
        cause: impl Into<Explanation>,
    ) {
        self.add(kind, State::Noted, subject, at, cause.into());
    }

    /// Starts a period, unless it is already open.
    pub(super) fn begin(
        &mut self,
        kind: Kind,
        subject: &Subject,
        at: u64,
        cause: impl Into<Explanation>,
    ) {
        if self.open(kind, subject).is_none() {
            self.add(kind, State::Open, subject, at, cause.into());
        }
    }

    /// Ends the subject's open periods of these kinds, and returns whether there were any.
    pub(super) fn end(&mut self, kinds: &[Kind], subject: &Subject, at: u64, state: State) -> bool {
        let open: Vec<_> = kinds
            .iter()
            .filter_map(|kind| self.open(*kind, subject).cloned())
            .collect();
        let has_ended = !open.is_empty();
        for entry in open {
            self.put(Entry {
                state,
                until: at.max(entry.until),
                longest: entry
                    .longest
                    .map(|it| it.max(at.saturating_sub(entry.until))),
                ..entry
            });
        }
        has_ended
    }

    /// Changes the subject's latest entry of a kind.
    pub(super) fn amend(&mut self, kind: Kind, subject: &Subject, change: impl FnOnce(&mut Entry)) {
        if let Some(mut entry) = self.latest(kind, subject).cloned() {
            change(&mut entry);
            self.put(entry);
        }
    }

    fn add(&mut self, kind: Kind, state: State, subject: &Subject, at: u64, cause: Explanation) {
        let earlier = self
            .latest(kind, subject)
            .filter(|it| at.abs_diff(it.until) <= SERIES_GAP)
            .filter(|it| (it.kind, it.state) != (Kind::Failed, State::Removed));
        let last_id = self.entries.last_key_value().map_or(0, |(id, _)| *id);
        let mut entry = Entry {
            id: last_id.saturating_add(1),
            kind,
            state,
            at,
            until: at,
            count: 1,
            longest: None,
            splits: earlier.map_or(0, |it| it.splits),
            subjects: vec![subject.clone()],
            cause: String::new(),
            reason: None,
            later_cause: None,
            checks: Vec::new(),
            addr: None,
            tags: thane::Tags::new(),
            affects: Vec::new(),
        };
        entry.set_cause(cause);
        match earlier {
            Some(earlier) if !self.is_repeat(earlier, &entry) => {
                entry.splits = entry.splits.saturating_add(1);
            }
            Some(earlier) => {
                entry.id = earlier.id;
                entry.at = earlier.at.min(at);
                entry.count = earlier.count.saturating_add(1);
                entry.longest = (state == State::Open).then(|| earlier.longest_period());
            }
            None => {}
        }
        if self.bytes > BYTES_MAX && entry.id > last_id {
            self.shrink(at);
        }
        self.put(entry);
    }

    /// Whether a new entry is folded into the previous one of its series, which dates both.
    fn is_repeat(&self, earlier: &Entry, new: &Entry) -> bool {
        // For these kinds, the order and the exact times are the point.
        if matches!(
            new.kind,
            Kind::Started | Kind::AgentDown | Kind::Leader | Kind::Voters
        ) {
            return false;
        }
        let is_same_minute = new.at.abs_diff(earlier.at) <= PRECISION;
        if new.kind.is_change() {
            // A stop between two starts must not look like the last word, unless it keeps happening.
            let hides_order = earlier.splits < SPLITS_MAX && self.has_other_deploy_since(earlier);
            return is_same_minute && !hides_order && !self.has_failed_since(earlier);
        }

        // A failure that follows a deploy must not appear before it.
        let follows_deploy = self.has_deploy_since(earlier);
        if earlier.splits >= SPLITS_MAX {
            return is_same_minute || !follows_deploy;
        }
        let has_own_cause = Kind::ILLNESSES.contains(&new.kind) || new.kind == Kind::Failed;
        let has_new_cause = has_own_cause && !earlier.has_same_cause(new);
        let is_flapping = new.at.abs_diff(earlier.until) <= PRECISION;
        is_flapping && !has_new_cause && !follows_deploy
    }

    fn has_deploy_since(&self, entry: &Entry) -> bool {
        let mut deploys = Kind::DEPLOYS
            .into_iter()
            .filter_map(|kind| self.latest(kind, entry.subjects.first()?));
        deploys.any(|deploy| deploy.until > entry.at)
    }

    /// Whether a deploy was followed by one of another kind, as a registration is by its removal.
    fn has_other_deploy_since(&self, deploy: &Entry) -> bool {
        let mut later = Kind::DEPLOYS
            .into_iter()
            .filter_map(|kind| self.latest(kind, deploy.subjects.first()?));
        Kind::DEPLOYS.contains(&deploy.kind) && later.any(|other| other.id > deploy.id)
    }

    /// Whether the subject of a change has started to fail a check after it.
    fn has_failed_since(&self, change: &Entry) -> bool {
        let failure = change
            .subjects
            .first()
            .and_then(|it| self.latest(Kind::CheckCritical, it));
        failure.is_some_and(|failure| failure.at > change.until)
    }

    pub(super) fn put(&mut self, entry: Entry) {
        if self.entries.get(&entry.id) == Some(&entry) {
            return;
        }
        self.remove(entry.id);
        if let [subject] = &entry.subjects[..] {
            let latest = self
                .latest
                .entry((entry.kind, subject.clone()))
                .or_default();
            *latest = entry.id.max(*latest);
        }
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.insert(entry.id);
        }
        self.bytes += entry.bytes();
        self.entries.insert(entry.id, entry);
    }

    fn remove(&mut self, id: u64) -> Option<Entry> {
        let entry = self.entries.remove(&id)?;
        self.bytes -= entry.bytes();
        let key = (entry.kind, entry.subjects.first()?.clone());
        if self.latest.get(&key) == Some(&id) {
            self.latest.remove(&key);
        }
        Some(entry)
    }

    /// Frees a quarter of the space. The busiest kind in the busiest hour loses its details first, so
    /// that a mass failure does not push out the rest of the night.
    fn shrink(&mut self, now: u64) {
        self.unsaved = None;
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for entry in self.entries.values() {
            groups
                .entry((entry.at / HOUR, entry.kind))
                .or_default()
                .push(entry.id);
        }

        self.drop_oldest(|entry| {
            entry.state != State::Open && now.saturating_sub(entry.until) > RETENTION
        });
        let mut groups: BinaryHeap<_> = groups
            .into_values()
            .map(|ids| (self.bytes_of(&ids), ids))
            .collect();
        while self.is_crowded()
            && let Some((before, mut ids)) = groups.pop()
        {
            self.halve(&mut ids);
            let after = self.bytes_of(&ids);
            groups.extend((after < before).then_some((after, ids)));
        }
        self.drop_oldest(|_| true);
    }

    fn is_crowded(&self) -> bool {
        self.bytes > BYTES_MAX / 4 * 3
    }

    fn bytes_of(&self, ids: &[u64]) -> usize {
        ids.iter()
            .filter_map(|id| self.entries.get(id))
            .map(Entry::bytes)
            .sum()
    }

    /// Merges the later half of these entries. If only one is left, drops half of its names.
    fn halve(&mut self, ids: &mut Vec<u64>) {
        ids.retain(|id| self.entries.contains_key(id));
        let later = ids.split_off(ids.len().div_ceil(2));
        let Some(mut merged) = ids.last().and_then(|id| self.remove(*id)) else {
            return;
        };
        if later.is_empty() {
            merged.subjects.truncate(merged.subjects.len().div_ceil(2));
        }
        for entry in later.into_iter().filter_map(|id| self.remove(id)) {
            merged.absorb(entry);
            merged.state = State::Noted;
            merged.affects.clear();
        }
        self.put(merged);
    }

    fn drop_oldest(&mut self, may_go: impl Fn(&Entry) -> bool) {
        let ids: Vec<_> = self
            .entries
            .values()
            .filter(|it| may_go(it))
            .map(|it| it.id)
            .collect();
        for id in ids {
            if self.is_crowded()
                && let Some(entry) = self.remove(id)
            {
                self.begins = self.begins.max(entry.at);
            }
        }
    }
}
