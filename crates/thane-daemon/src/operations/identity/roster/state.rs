//! The roster's decisions: whom to remember, what to copy, and when. No IO and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thane::access::Record;
use thane::identity::{Admitted, Bans, Grant, PublicKey};
use thane::{CollectExt, Status};
use thane_wire::wire::{Last, Most, wire};

/// Maximum number of members. Copies from other agents fill only half of that, so they cannot
/// displace a listed member.
const MEMBERS_MAX: usize = 1 << 19;
/// Maximum number of hours for which a short-lived member is remembered, not counting the hour in
/// which it was last seen.
pub(super) const HOURS_MAX: u64 = 24;
/// Maximum number of members in one response, so that a large roster is copied in short calls.
pub(super) const PAGE_MAX: usize = 1024;
/// The time between two copies. It doubles from the first value while the peers are as new as this
/// agent, and is the second once a settled roster has been copied.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// A roster counts as settled when the time between its copies has grown to this. In a new cluster,
/// none would be otherwise.
const INTERVAL_SETTLED: Duration = Duration::from_secs(64);
/// Maximum number of members that a routine copy asks.
pub(super) const PEERS: usize = 3;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) member: Admitted,
    /// When the member was last seen alive, in hours since 1970.
    pub(super) seen_hour: u64,
}

/// Asks for the members whose keys follow `after`, unless the other roster has the same digest.
pub(super) struct Request {
    digest: u64,
    after: PublicKey,
}

pub(super) struct Page {
    members: Vec<Admitted>,
    /// Whether the sender has finished its own first copy.
    is_settled: bool,
}

wire! {
    struct Request { digest, after }
    struct Page { members: Most<PAGE_MAX>, is_settled: Last }
}

/// How far the copy of a peer's roster has come.
#[derive(Clone, Copy, Default)]
pub(super) struct Cursor {
    after: PublicKey,
    pages: usize,
}

#[derive(Debug, Default)]
pub(super) struct State {
    members: BTreeMap<PublicKey, Entry>,
    /// The key of each valid member in the member list.
    listed: BTreeMap<String, PublicKey>,
    short_lived_tokens: BTreeSet<PublicKey>,
    is_unsaved: bool,
    interval: Duration,
    is_settled: bool,
}

impl State {
    pub(super) fn restore(entries: Vec<Entry>) -> Self {
        let members = entries.into_iter().map(|entry| (entry.member.key, entry));
        Self {
            members: members.collect_map(),
            ..Self::default()
        }
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &Admitted> {
        self.members.values().map(|entry| &entry.member)
    }

    pub(super) fn lasting(
        &self,
        keys: impl std::ops::RangeBounds<PublicKey>,
    ) -> impl Iterator<Item = &Admitted> {
        let members = self.members.range(keys).map(|(_, entry)| &entry.member);
        members.filter(|member| !self.short_lived_tokens.contains(&member.token))
    }

    /// Applies the operator's records.
    pub(super) fn apply(&mut self, records: &[Record]) {
        self.short_lived_tokens = tokens(records, Grant::is_short_lived);
        let bans = Bans::of(records);
        let before = self.members.len();
        self.members.retain(|_, entry| !bans.exclude(&entry.member));
        self.is_unsaved |= self.members.len() < before;
    }

    /// Applies the member list. Returns all entries if they need to be saved.
    pub(super) fn update(
        &mut self,
        listed: Vec<(Admitted, Status)>,
        hour: u64,
    ) -> Option<Vec<Entry>> {
        self.listed = listed
            .iter()
            .map(|(member, _)| (member.name.clone(), member.key))
            .collect_map();
        let before = self.members.len();
        self.members.retain(|key, Entry { member, seen_hour }| {
            match self.listed.get(&member.name) {
                Some(current) => current == key,
                None => {
                    !self.short_lived_tokens.contains(&member.token)
                        || hour.saturating_sub(*seen_hour) <= HOURS_MAX
                }
            }
        });
        self.is_unsaved |= self.members.len() < before;
        for (member, status) in listed {
            let is_outdated = |entry: &Entry| {
                entry.member != member || status == Status::Alive && entry.seen_hour != hour
            };
            if self
                .members
                .get(&member.key)
                .map_or(self.members.len() < MEMBERS_MAX, is_outdated)
            {
                self.members.insert(
                    member.key,
                    Entry {
                        member,
                        seen_hour: hour,
                    },
                );
                self.is_unsaved = true;
            }
        }
        std::mem::take(&mut self.is_unsaved).then(|| self.members.values().cloned().collect())
    }

    pub(super) fn save_failed(&mut self) {
        self.is_unsaved = true;
    }

    pub(super) fn import(&mut self, members: Vec<Admitted>, records: &[Record], hour: u64) {
        let bans = Bans::of(records);
        let lasting_tokens = tokens(records, |grant| !grant.is_short_lived());
        for member in members {
            let is_new =
                !self.members.contains_key(&member.key) && !self.listed.contains_key(&member.name);
            let is_valid = lasting_tokens.contains(&member.token) && !bans.exclude(&member);
            if is_new && is_valid && self.members.len() < MEMBERS_MAX / 2 {
                self.members.insert(
                    member.key,
                    Entry {
                        member,
                        seen_hour: hour,
                    },
                );
                self.is_unsaved = true;
            }
        }
    }

    /// Keys are random, so they need no hashing.
    fn digest(&self) -> u64 {
        let starts = self
            .lasting(..)
            .filter_map(|member| member.key.first_chunk());
        starts.fold(0, |digest, start| digest ^ u64::from_be_bytes(*start))
    }

    pub(super) fn request(&self, cursor: Cursor) -> Request {
        Request {
            digest: self.digest(),
            after: cursor.after,
        }
    }

    pub(super) fn respond(&self, &Request { digest, after }: &Request) -> Page {
        let count = if digest == self.digest() { 0 } else { PAGE_MAX };
        let following = self.lasting(after..).filter(|it| it.key != after);
        Page {
            members: following.take(count).cloned().collect(),
            is_settled: self.is_settled,
        }
    }

    pub(super) const fn is_settled(&self) -> bool {
        self.is_settled
    }

    /// Imports the page at `cursor`. Returns the next cursor, unless the copy is complete.
    pub(super) fn receive(
        &mut self,
        cursor: Cursor,
        page: Page,
        records: &[Record],
        hour: u64,
    ) -> Option<Cursor> {
        self.is_settled |= page.is_settled && page.members.is_empty();
        let after = page.members.last()?.key;
        self.import(page.members, records, hour);
        let pages = cursor.pages + 1;
        (pages < MEMBERS_MAX / PAGE_MAX).then_some(Cursor { after, pages })
    }

    /// Ends a routine copy, and returns the time until the next one.
    pub(super) fn end_round(&mut self, has_copied: bool) -> Duration {
        self.interval = match (self.is_settled, has_copied) {
            (true, _) => INTERVAL_MAX,
            (false, true) => (self.interval * 2).max(INTERVAL_MIN),
            (false, false) => self.interval.max(INTERVAL_MIN),
        };
        self.is_settled |= self.interval >= INTERVAL_SETTLED;
        self.interval
    }
}

fn tokens(records: &[Record], is_wanted: fn(&Grant) -> bool) -> BTreeSet<PublicKey> {
    let wanted = records
        .iter()
        .filter(|record| Grant::of(record).as_ref().is_some_and(is_wanted));
    wanted
        .filter_map(|record| record.id()[..].try_into().ok())
        .collect_set()
}
