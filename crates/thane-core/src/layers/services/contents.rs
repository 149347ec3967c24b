//! The contents of a replica: members, their records, and this member's private data.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::ops::Bound;
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use thane_wire::{CollectExt, gossip};

use super::outage::Standing;
use super::owner::{Change, Dot, Owner, Summary};
use super::view;
use crate::api::member::Member;
use crate::util::digest::mix;

/// The number of groups into which replicas divide owners for comparison.
pub(crate) const GROUPS: usize = 64;

/// A record of this member, as its application wrote it. Other members may still have an earlier
/// version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OwnEntry {
    pub(crate) record: Bytes,
    pub(crate) private: Bytes,
}

#[derive(Debug, Clone)]
pub(super) struct Contents {
    /// The name of this member, once it is known.
    own_name: Arc<str>,
    pub(super) own: BTreeMap<Arc<str>, OwnEntry>,
    members: BTreeMap<Arc<str>, Member>,
    owners: BTreeMap<Arc<str>, Owner>,
    /// The contribution of each live owner to `sums`.
    counted: BTreeMap<Arc<str>, u64>,
    sums: [u64; GROUPS],
    /// The total size of other members' records.
    bytes: usize,
    pub(super) doubts: view::Doubts,
    news: News,
    is_compared: bool,
    pub(super) is_over: bool,
}

/// Changes that the reader of the view has not seen yet.
#[derive(Debug, Clone, Default)]
struct News {
    /// Everything counts as changed until the first read.
    has_reader: bool,
    members: BTreeSet<Arc<str>>,
    records: BTreeSet<(Arc<str>, Arc<str>)>,
    waker: Option<Waker>,
}

impl Default for Contents {
    fn default() -> Self {
        Self {
            own_name: Arc::from(""),
            own: BTreeMap::new(),
            members: BTreeMap::new(),
            owners: BTreeMap::new(),
            counted: BTreeMap::new(),
            sums: [0; GROUPS],
            bytes: 0,
            doubts: view::Doubts::default(),
            news: News::default(),
            is_compared: false,
            is_over: false,
        }
    }
}

fn group_of(owner: &str) -> usize {
    mix(gossip::digest(owner.as_bytes())) as usize % GROUPS
}

impl Contents {
    // ---- reading ----

    pub(super) fn own_name(&self) -> &Arc<str> {
        &self.own_name
    }

    pub(super) fn set_own_name(&mut self, name: Arc<str>) {
        self.own_name = name;
    }

    pub(super) fn is_member(&self, name: &str) -> bool {
        self.members.contains_key(name)
    }

    pub(super) fn owner(&self, name: &str) -> Option<&Owner> {
        self.owners.get(name)
    }

    /// Whether this member has caught up with another member at least once.
    pub(super) fn is_compared(&self) -> bool {
        self.is_compared
    }

    /// The names of all owners that have records here, or had some.
    pub(super) fn owners(&self) -> impl Iterator<Item = &Arc<str>> {
        self.owners.keys()
    }

    /// Returns this member's records as published to other members.
    pub(super) fn published(&self) -> Option<&Owner> {
        self.owners.get(&self.own_name)
    }

    /// How many members have records, and how many records there are.
    pub(super) fn count(&self) -> (usize, usize) {
        let counts = self
            .owners
            .values()
            .map(Owner::len)
            .filter(|count| *count > 0);
        counts.fold((0, 0), |(owners, records), count| {
            (owners + 1, records + count)
        })
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns a digest of the records of live members, or 0 if there are none. Replicas with the
    /// same records have the same digest.
    pub(super) fn digest(&self) -> u64 {
        self.sums.iter().copied().fold(0, u64::wrapping_add)
    }

    pub(super) fn sums(&self) -> &[u64; GROUPS] {
        &self.sums
    }

    /// Returns the owners after this name whose group hashes differ, sorted by name. This member is
    /// always included, because peers may still have records that it has removed.
    pub(super) fn differing(
        &self,
        sums: &[u64],
        after: &str,
    ) -> impl Iterator<Item = (&Arc<str>, Summary)> {
        let differs: Vec<_> = self
            .sums
            .iter()
            .zip(sums)
            .map(|(ours, theirs)| ours != theirs)
            .collect();
        let behind = (Bound::Excluded(after), Bound::Unbounded);
        let owners = self
            .owners
            .range::<str, _>(behind)
            .filter(move |(name, owner)| {
                let is_known = self.is_member(name) && owner.len() > 0 || **name == self.own_name;
                is_known && differs.get(group_of(name)) == Some(&true)
            });
        owners.map(|(name, owner)| (name, owner.summary()))
    }

    // ---- changing ----

    /// Modifies an owner's state, and marks the records that differ afterward as changed.
    pub(super) fn change<R>(&mut self, name: &Arc<str>, change: impl FnOnce(&mut Owner) -> R) -> R {
        let owner = self.owners.entry(Arc::clone(name)).or_default();
        let bytes = owner.bytes();
        let result = change(owner);
        self.bytes = self.bytes + owner.bytes() - bytes;
        self.recount(name);
        result
    }

    /// Applies a change that was received by gossip or made locally.
    pub(super) fn apply(&mut self, name: &Arc<str>, change: &Change) -> bool {
        let is_news = self.change(name, |owner| owner.apply(change));
        if is_news && *name != self.own_name {
            self.record_changed(name, &change.id);
        }
        is_news
    }

    /// Merges another replica's state for an owner.
    pub(super) fn merge(&mut self, name: &Arc<str>, theirs: &Summary, changes: Vec<Change>) {
        let dots = |owner: &Owner| -> BTreeSet<_> {
            owner
                .ids()
                .map(|id| (Arc::clone(id), owner.dot(id)))
                .collect_set()
        };
        let before = self.owner(name).map_or_default(dots);
        self.change(name, |owner| owner.merge(theirs, changes));
        let after = self.owner(name).map_or_default(dots);
        for (id, _) in before.symmetric_difference(&after) {
            self.record_changed(name, id);
        }
    }

    /// Writes a record on behalf of another owner, which a correct member never does.
    pub(super) fn claim(&mut self, owner: &Arc<str>, id: &Arc<str>, record: Bytes) {
        self.change(owner, |owner| {
            if owner.seen() == Dot::default() {
                owner.begin_life(1);
            }
            owner.write(id, Some(record));
        });
        self.record_changed(owner, id);
    }

    /// Updates the digests of an owner's group.
    fn recount(&mut self, name: &Arc<str>) {
        // Members forget failed members at different times, so only live members are compared.
        let is_live = match self.members.get(name) {
            Some(member) => member.status.is_live(),
            None => *name == self.own_name,
        };
        let digest = self
            .owners
            .get(name)
            .filter(|_| is_live)
            .map_or(0, Owner::digest);
        let counts = if digest == 0 {
            0
        } else {
            mix(digest ^ gossip::digest(name.as_bytes()))
        };
        let before = if counts == 0 {
            self.counted.remove(name)
        } else {
            self.counted.insert(Arc::clone(name), counts)
        };
        let sum = &mut self.sums[group_of(name)];
        *sum = sum
            .wrapping_add(counts)
            .wrapping_sub(before.unwrap_or_default());
    }

    // ---- members ----

    /// Adds or updates a member. Returns true if it is new.
    pub(super) fn upsert_member(&mut self, member: Member) -> bool {
        let name = Arc::clone(&member.name);
        let is_new = self.members.insert(Arc::clone(&name), member).is_none();
        if is_new {
            self.all_changed(&name);
        }
        self.news.member_changed(&name);
        self.recount(&name);
        is_new
    }

    /// Removes a member that has left or been forgotten, along with its records.
    pub(super) fn member_gone(&mut self, name: &Arc<str>) {
        self.forget_records(name);
        self.members.remove(name);
        self.news.member_changed(name);
        self.recount(name);
    }

    pub(super) fn member_names(&self) -> Vec<Arc<str>> {
        self.members.keys().cloned().collect()
    }

    pub(super) fn set_standing(&mut self, name: &Arc<str>, standing: Standing) {
        for (set, kind) in [
            (&mut self.doubts.silent, Standing::Silent),
            (&mut self.doubts.presumed, Standing::Presumed),
        ] {
            if set.contains(name) != (standing == kind) {
                let set = Arc::make_mut(set);
                if !set.remove(name) {
                    set.insert(Arc::clone(name));
                }
                self.news.member_changed(name);
            }
        }
    }

    pub(super) fn forget_records(&mut self, name: &Arc<str>) {
        if *name == self.own_name {
            return;
        }
        self.all_changed(name);
        if let Some(owner) = self.owners.remove(name) {
            self.bytes -= owner.bytes();
        }
        self.recount(name);
    }

    /// Records that this member has caught up with another member.
    pub(super) fn compared(&mut self) {
        if !mem::replace(&mut self.is_compared, true) {
            self.notify_reader();
        }
    }

    /// Wakes the reader, although no record has changed.
    pub(super) fn notify_reader(&mut self) {
        self.news.member_changed(&self.own_name);
    }

    // ---- changes for the reader ----

    /// Adopts the member list of another state, and forgets owners that are not in it.
    pub(super) fn take_members_of(&mut self, other: &Self) {
        let gone: Vec<_> = self
            .members
            .keys()
            .filter(|name| !other.is_member(name))
            .cloned()
            .collect();
        for name in gone {
            self.member_gone(&name);
        }
        for member in other.members.values() {
            self.upsert_member(member.clone());
        }
    }

    pub(super) fn forget_reader(&mut self) {
        self.news = News::default();
    }

    pub(super) fn record_changed(&mut self, owner: &Arc<str>, id: &Arc<str>) {
        if self.news.has_reader {
            self.news
                .records
                .insert((Arc::clone(owner), Arc::clone(id)));
        }
        self.news.wake();
    }

    /// Marks all of an owner's records as changed.
    fn all_changed(&mut self, owner: &Arc<str>) {
        let own = self.own.keys().filter(|_| *owner == self.own_name);
        let others = self.owners.get(owner).into_iter().flat_map(Owner::ids);
        let ids: Vec<_> = own.chain(others).cloned().collect();
        for id in ids {
            self.record_changed(owner, &id);
        }
    }

    /// Returns a record as this member's application should see it.
    fn get(&self, owner: &str, id: &str) -> Option<&Bytes> {
        if *owner == *self.own_name {
            self.own.get(id).map(|own| &own.record)
        } else {
            self.owners.get(owner)?.get(id)
        }
    }

    pub(super) fn has_news(&self) -> bool {
        let News {
            has_reader,
            members,
            records,
            ..
        } = &self.news;
        if *has_reader {
            !members.is_empty() || !records.is_empty()
        } else {
            !self.members.is_empty()
        }
    }

    /// Wakes the reader at the next change.
    pub(super) fn wake_later(&mut self, waker: &Waker) {
        self.news.waker = Some(waker.clone());
    }

    pub(super) fn wake(&mut self) {
        self.news.wake();
    }

    /// Returns the unread changes. Records whose owner is not a member are omitted until it joins.
    pub(super) fn take_news(&mut self) -> Vec<view::Change> {
        if !mem::replace(&mut self.news.has_reader, true) {
            let members = self.member_names();
            for member in &members {
                self.all_changed(member);
            }
            self.news.members = members.into_iter().collect_set();
        }
        let members = mem::take(&mut self.news.members).into_iter();
        let members = members.map(|name| match self.members.get(&name) {
            Some(member) => view::Change::Member(member.clone()),
            None => view::Change::MemberGone(name),
        });
        let records = mem::take(&mut self.news.records).into_iter();
        let records = records.filter(|(owner, _)| self.members.contains_key(owner));
        let records = records.map(|(owner, id)| match self.get(&owner, &id) {
            Some(record) => view::Change::Written {
                record: record.clone(),
                owner,
                id,
            },
            None => view::Change::Removed { owner, id },
        });
        members.chain(records).collect()
    }
}

impl News {
    fn member_changed(&mut self, name: &Arc<str>) {
        if self.has_reader {
            self.members.insert(Arc::clone(name));
        }
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}
