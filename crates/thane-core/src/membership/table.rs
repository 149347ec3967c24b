//! The membership table: one entry per member, shared by the failure detector and Serf's layer.
//!
//! The two forget members at different times: the detector after `gossip_to_the_dead_time`, and
//! Serf after a day, or immediately on a prune. An entry exists as long as either remembers the
//! member. [`State::Forgotten`] means that the detector has forgotten it, and an empty
//! [`Entry::status`] means that Serf has.

use std::ops::{Index, IndexMut};
use std::sync::Arc;
use std::time::Duration;

use crate::api::member::{State, Status};
use crate::membership::entry::Entry;
use crate::membership::identity::Announced;
use crate::membership::interner::{Interner, identify};
use crate::util::member_id::{MEMBERS_MAX, MemberId};
use crate::util::name_index::NameIndex;
use crate::util::rng::{Rng, Seed};
use crate::util::time::Time;

/// Number of entries per allocation. A single vector could be twice as large as needed, and would
/// be copied as it grew.
const CHUNK_ENTRIES: usize = 256;

/// Minimum table size for prefetching. Smaller tables fit in the CPU's inner caches.
const FETCH_MEMBERS_MIN: usize = 512;

/// The membership table, which includes this node.
#[derive(Debug)]
pub(crate) struct Table {
    by_name: NameIndex,
    /// Storage for announcements, shared with other nodes in this process.
    interner: Option<Interner>,
    /// Slots indexed by member ID, in chunks of [`CHUNK_ENTRIES`]. Every chunk except the last is
    /// full.
    chunks: Vec<Vec<Option<Entry>>>,
    free: Vec<MemberId>,
    /// Members the detector remembers, in the order in which they are probed.
    ring: Vec<MemberId>,
    live: usize,
    suspect: usize,
    /// Members with status failed, in the order in which they failed.
    failed: Vec<MemberId>,
    /// Members with status left, in the order in which they left.
    left: Vec<MemberId>,
    /// The members that have announced an outdated release, and whether that was reported. They
    /// may have been removed since.
    outdated: Vec<(MemberId, bool)>,
    /// The number of members with status alive.
    status_alive: usize,
    /// The number of members with any status.
    with_status: usize,
    /// Counts changes that are visible in state exchanges.
    version: u64,
}

impl Table {
    /// Creates an empty table. `seed` keys the name hash.
    pub(crate) fn new(seed: Seed, interner: Option<Interner>) -> Self {
        Self {
            by_name: NameIndex::new(seed),
            interner,
            chunks: Vec::new(),
            free: Vec::new(),
            ring: Vec::new(),
            live: 0,
            suspect: 0,
            failed: Vec::new(),
            left: Vec::new(),
            outdated: Vec::new(),
            status_alive: 0,
            with_status: 0,
            version: 0,
        }
    }

    /// Returns a counter of the changes that are visible in state exchanges.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Returns an entry without bumping the version, for changing fields that state exchanges do
    /// not carry.
    pub(crate) fn aside(&mut self, id: MemberId) -> &mut Entry {
        self.place_mut(id)
            .as_mut()
            .expect("invariant: a member id in use refers to an entry")
    }

    /// Adds a member. As in memberlist, the detector considers it dead until its announcement has
    /// been accepted.
    pub(crate) fn add(&mut self, heard: &Announced<'_>, now: Time, rng: &mut Rng) -> MemberId {
        debug_assert!(
            self.find(heard.name).is_none(),
            "{} is already in the table",
            heard.name
        );
        let identity = identify(self.interner.as_ref(), None, heard);
        let id = self.place(Entry::new(identity, now));
        let chunks = &self.chunks;
        self.by_name
            .insert(heard.name, id, |id| name_in(chunks, id));
        self.enter_ring(id, rng);
        self.note_release(id);
        id
    }

    fn note_release(&mut self, id: MemberId) {
        let place = self.outdated.iter().position(|(other, _)| *other == id);
        match (place, self[id].abilities.is_outdated()) {
            (None, true) => self.outdated.push((id, false)),
            (Some(at), false) => _ = self.outdated.remove(at),
            (None, false) | (Some(_), true) => {}
        }
    }

    /// The live members whose release is too old to exchange data with.
    pub(crate) fn outdated(&self) -> impl Iterator<Item = &Entry> {
        let entries = self.outdated.iter().filter_map(|(id, _)| self.get(*id));
        entries.filter(|entry| entry.is_live())
    }

    /// Returns the names of those [members](Table::outdated) that no earlier call has returned.
    pub(crate) fn take_newly_outdated(&mut self) -> Vec<Arc<str>> {
        let mut outdated = std::mem::take(&mut self.outdated);
        outdated.retain(|(id, _)| self.get(*id).is_some());
        let mut names = Vec::new();
        for (id, is_reported) in &mut outdated {
            if self[*id].is_live() && !std::mem::replace(is_reported, true) {
                names.push(self[*id].name.clone());
            }
        }
        self.outdated = outdated;
        names
    }

    /// Reserves capacity for `members` in total.
    pub(crate) fn expect(&mut self, members: usize) {
        if let [only] = &mut self.chunks[..] {
            only.reserve_exact(members.min(CHUNK_ENTRIES).saturating_sub(only.len()));
        }
        let chunks = &self.chunks;
        self.by_name
            .expect(members.min(MEMBERS_MAX), |id| name_in(chunks, id));
    }

    /// Updates a member's identity from an announcement.
    pub(crate) fn identify(&mut self, id: MemberId, heard: &Announced<'_>) {
        let known = self[id].identity();
        if !known.is(heard) {
            let identity = identify(self.interner.as_ref(), Some(known), heard);
            self[id].set_identity(identity);
            self.note_release(id);
        }
    }

    /// Stores an entry in a free slot, or appends it.
    fn place(&mut self, entry: Entry) -> MemberId {
        if let Some(id) = self.free.pop() {
            *self.slot_mut(id) = Some(entry);
            return id;
        }
        if self
            .chunks
            .last()
            .is_none_or(|chunk| chunk.len() == CHUNK_ENTRIES)
        {
            self.chunks.push(Vec::new());
        }
        let last = self.chunks.len() - 1;
        let chunk = &mut self.chunks[last];
        self.version += 1;
        if chunk.len() == chunk.capacity() {
            // If `expect` left an odd capacity, doubling it could exceed the chunk size.
            chunk.reserve_exact(chunk.len().max(4).min(CHUNK_ENTRIES - chunk.len()));
        }
        chunk.push(Some(entry));
        MemberId((last * CHUNK_ENTRIES + chunk.len() - 1) as u32)
    }

    fn slot_mut(&mut self, id: MemberId) -> &mut Option<Entry> {
        self.version += 1;
        self.place_mut(id)
    }

    fn place_mut(&mut self, id: MemberId) -> &mut Option<Entry> {
        &mut self.chunks[id.0 as usize / CHUNK_ENTRIES][id.0 as usize % CHUNK_ENTRIES]
    }

    /// Adds a member to the detector, as dead, at a random position in the ring.
    pub(crate) fn enter_ring(&mut self, id: MemberId, rng: &mut Rng) {
        assert_eq!(
            self[id].state,
            State::Forgotten,
            "only a forgotten member enters the ring"
        );
        let last = self.ring.len();
        self.ring.push(id);
        let at = rng.below(last);
        self.ring.swap(at, last);
        self[id].state = State::Dead;
    }

    pub(crate) fn find(&self, name: &str) -> Option<MemberId> {
        self.by_name.find(name, |id| name_in(&self.chunks, id))
    }

    /// The keyed hash of a name.
    pub(crate) fn hash_of(&self, name: &str) -> u64 {
        self.by_name.hash(name.as_bytes())
    }

    /// Prefetches the entries for these names into the CPU caches before they are read
    /// sequentially. In a large table almost every entry is a cache miss, and waiting for each in
    /// turn would dominate the cost.
    pub(crate) fn fetch<'a>(&self, names: impl Iterator<Item = &'a str>) {
        if self.len() >= FETCH_MEMBERS_MIN {
            let entries = self
                .by_name
                .likely(names)
                .into_iter()
                .filter_map(|id| self.get(id));
            // Touch the name too: lookups compare it, and it is a separate allocation.
            let touch =
                |entry: &Entry| entry.incarnation ^ entry.name.bytes().next().map_or(0, u32::from);
            std::hint::black_box(entries.fold(0, |sum, entry| sum ^ touch(entry)));
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Returns the entry for an ID that may no longer be in use.
    pub(crate) fn get(&self, id: MemberId) -> Option<&Entry> {
        let at = id.0 as usize;
        self.chunks
            .get(at / CHUNK_ENTRIES)?
            .get(at % CHUNK_ENTRIES)?
            .as_ref()
    }

    /// Returns the table's shared copy of a name, or allocates one for an unknown name.
    pub(crate) fn intern(&self, name: &str) -> Arc<str> {
        self.find(name)
            .map_or_else(|| Arc::from(name), |id| self[id].name.clone())
    }

    /// All members, ordered by ID.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (MemberId, &Entry)> {
        let places = self.chunks.iter().flatten().enumerate();
        places.filter_map(|(at, place)| Some((MemberId(at as u32), place.as_ref()?)))
    }

    pub(crate) fn ring(&self) -> &[MemberId] {
        &self.ring
    }

    /// The number of members that the detector remembers: the "n" of its formulas.
    pub(crate) fn known(&self) -> usize {
        self.ring.len()
    }

    /// The number of members that are alive or suspect, including this node.
    pub(crate) fn live(&self) -> usize {
        self.live
    }

    /// The number of suspects.
    pub(crate) fn suspect(&self) -> usize {
        self.suspect
    }

    /// The number of members that Serf knows, in any status: the "n" of its formulas.
    pub(crate) fn with_status(&self) -> usize {
        self.with_status
    }

    pub(crate) fn status_alive(&self) -> usize {
        self.status_alive
    }

    /// The number of members with status leaving.
    pub(crate) fn leaving(&self) -> usize {
        self.with_status - self.status_alive - self.failed.len() - self.left.len()
    }

    pub(crate) fn failed(&self) -> &[MemberId] {
        &self.failed
    }

    pub(crate) fn left(&self) -> &[MemberId] {
        &self.left
    }

    /// Changes the detector's state for a member that it remembers. Only `forget_and_shuffle` sets
    /// [`State::Forgotten`].
    pub(crate) fn set_state(&mut self, id: MemberId, state: State, now: Time) {
        assert_ne!(state, State::Forgotten);
        let entry = &mut self[id];
        assert_ne!(
            entry.state,
            State::Forgotten,
            "{} is not in the ring",
            entry.name
        );
        let was_live = entry.is_live();
        let was_suspect = entry.state == State::Suspect;
        entry.set_state(state, now);
        let is_live = entry.is_live();
        self.live = self.live + usize::from(is_live) - usize::from(was_live);
        self.suspect =
            self.suspect + usize::from(state == State::Suspect) - usize::from(was_suspect);
    }

    /// Changes a member's status in Serf's view, and updates the lists.
    pub(crate) fn set_status(&mut self, id: MemberId, status: Option<Status>, now: Time) {
        let before = self[id].status;
        if before == status {
            return;
        }
        match before {
            Some(Status::Failed) => remove_swap(&mut self.failed, id),
            Some(Status::Left) => remove_swap(&mut self.left, id),
            Some(Status::Alive) => self.status_alive -= 1,
            Some(Status::Leaving) | None => {}
        }
        match status {
            Some(Status::Failed) => self.failed.push(id),
            Some(Status::Left) => self.left.push(id),
            Some(Status::Alive) => self.status_alive += 1,
            Some(Status::Leaving) | None => {}
        }
        self.with_status =
            self.with_status + usize::from(status.is_some()) - usize::from(before.is_some());
        let entry = &mut self[id];
        entry.status = status;
        if status.is_none() {
            entry.forget_measured();
        }
        // A failed member that is then reported as left keeps the time of its failure, as in Serf.
        let going = matches!(
            status,
            Some(Status::Leaving | Status::Failed | Status::Left)
        );
        if going && before != Some(Status::Failed) {
            entry.set_gone_since(now);
        }
    }

    /// The detector forgets members that have been dead or left for longer than `window`, and
    /// shuffles its ring. `own` always stays.
    pub(crate) fn forget_and_shuffle(
        &mut self,
        now: Time,
        window: Duration,
        own: MemberId,
        rng: &mut Rng,
    ) {
        let mut ring = std::mem::take(&mut self.ring);
        ring.retain(|id| {
            let entry = &self[*id];
            let gone = *id != own
                && matches!(entry.state, State::Dead | State::Left)
                && now.since(entry.state_since()) > window;
            if gone {
                self[*id].state = State::Forgotten;
                self.remove_if_unknown(*id);
            }
            !gone
        });
        rng.shuffle(&mut ring);
        self.ring = ring;
    }

    /// Removes the entry if neither memberlist nor Serf tracks the member.
    pub(crate) fn remove_if_unknown(&mut self, id: MemberId) {
        if self[id].state == State::Forgotten && self[id].status.is_none() {
            self.remove(id);
        }
    }

    fn remove(&mut self, id: MemberId) {
        let chunks = &self.chunks;
        self.by_name.remove(id, |id| name_in(chunks, id));
        *self.slot_mut(id) = None;
        self.free.push(id);
    }

    /// Chooses up to `k` distinct members of the ring that satisfy `wanted`, uniformly at random. A
    /// few draws are enough if most members qualify. Otherwise the whole ring is scanned, so that
    /// no member is missed in a small or degraded cluster.
    pub(crate) fn choose(
        &self,
        rng: &mut Rng,
        k: usize,
        wanted: impl Fn(MemberId, &Entry) -> bool,
    ) -> Vec<MemberId> {
        let mut chosen = Vec::with_capacity(k.min(self.ring.len()));
        if self.ring.len() / 8 > k {
            for _ in 0..4 * k {
                let id = self.ring[rng.below(self.ring.len())];
                if !chosen.contains(&id) && wanted(id, &self[id]) {
                    chosen.push(id);
                    if chosen.len() == k {
                        return chosen;
                    }
                }
            }
        }
        let mut all: Vec<_> = self
            .ring
            .iter()
            .copied()
            .filter(|id| wanted(*id, &self[*id]))
            .collect();
        for at in 0..k.min(all.len()) {
            let other = at + rng.below(all.len() - at);
            all.swap(at, other);
        }
        all.truncate(k);
        all
    }

    pub(crate) fn check_invariants(&self) {
        let entries = || self.iter().map(|(_, entry)| entry);
        assert_eq!(self.len(), entries().count(), "members by name");
        assert!(
            self.iter()
                .all(|(id, entry)| self.find(&entry.name) == Some(id)),
            "each name maps to its member"
        );
        assert_eq!(
            self.live,
            entries().filter(|e| e.is_live()).count(),
            "live members"
        );
        assert_eq!(
            self.suspect,
            entries().filter(|e| e.state == State::Suspect).count(),
            "suspects"
        );
        assert_eq!(
            self.ring.len(),
            entries().filter(|e| e.state != State::Forgotten).count(),
            "ring"
        );
        assert_eq!(
            self.with_status,
            entries().filter(|e| e.status.is_some()).count(),
            "with status"
        );
        for (list, status) in [(&self.failed, Status::Failed), (&self.left, Status::Left)] {
            assert_eq!(
                list.len(),
                entries().filter(|e| e.status == Some(status)).count(),
                "{status} list"
            );
            assert!(
                list.iter().all(|id| self[*id].status == Some(status)),
                "the {status} list has a member with another status"
            );
        }
        entries().for_each(Entry::check_invariants);
    }
}

/// Returns the name of a member, which must exist.
fn name_in(chunks: &[Vec<Option<Entry>>], id: MemberId) -> &str {
    let at = id.0 as usize;
    let entry = chunks[at / CHUNK_ENTRIES][at % CHUNK_ENTRIES].as_ref();
    &entry
        .expect("invariant: the index refers only to existing members")
        .name
}

/// Removes an element by moving the last element into its place, as Serf does.
fn remove_swap(list: &mut Vec<MemberId>, id: MemberId) {
    if let Some(at) = list.iter().position(|other| *other == id) {
        list.swap_remove(at);
    }
}

impl Index<MemberId> for Table {
    type Output = Entry;

    fn index(&self, id: MemberId) -> &Entry {
        self.get(id)
            .expect("invariant: a member id in use refers to an entry")
    }
}

impl IndexMut<MemberId> for Table {
    fn index_mut(&mut self, id: MemberId) -> &mut Entry {
        self.slot_mut(id)
            .as_mut()
            .expect("invariant: a member id in use refers to an entry")
    }
}
