//! A voter's record of the parts that each member holds. It lets the voter respond to a poll from
//! what has changed, however many parts the member has.

mod interests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thane_core::consistent::{ConsistentStore, Part};
use tokio::sync::watch;
use tokio::time::Instant;

pub(in crate::consistent) use self::interests::Touched;
use self::interests::{Interests, Watcher};
use crate::memory;
use crate::topics::authority::wanted::{Amendment, PARTS_MAX, Wanted, digest_of};

/// How long a set outlives its member's last poll. A member polls every 2 s, and needs longer only
/// while a page crosses a slow line.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The time between two searches for idle sets, each of which visits all members.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// The memory that a member or a part takes, besides its name.
const ENTRY_BYTES: usize = 256;
/// Maximum memory for all sets. It is enough for 5,000 members with 150 parts each on one voter.
const BYTES_MAX: usize = 256 << 20;
/// The sets take at most this share (1/n) of the memory limit, because the keys need the rest.
const MEMORY_SHARE: u64 = 8;

/// A member, and the number of one of its replicas.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reader {
    /// The member's name.
    pub member: String,
    /// See [`Wanted::reader`].
    pub replica: u64,
}

#[derive(Debug)]
struct Subscriber {
    parts: BTreeMap<u64, Part>,
    digest: u64,
    bytes: usize,
    /// The parts that may have changed after `since`.
    suspects: BTreeSet<u64>,
    since: u64,
    wake: watch::Sender<()>,
}

#[derive(Debug, Clone, Copy)]
struct Lease {
    subscriber: u64,
    polled: Instant,
}

/// The result of a poll's amendment.
#[derive(Debug)]
pub(in crate::consistent) struct Admission {
    subscriber: u64,
    /// Whether the set outlives the poll.
    pub(in crate::consistent) is_kept: bool,
    /// Reports a change to any part.
    pub(in crate::consistent) changes: watch::Receiver<()>,
}

#[derive(Debug)]
pub(in crate::consistent) struct Subscribers {
    all: BTreeMap<u64, Subscriber>,
    /// The subscribers that outlive their polls.
    kept: BTreeMap<Reader, Lease>,
    interests: Interests,
    issued: u64,
    bytes: usize,
    pub(super) bytes_max: usize,
    swept: Option<Instant>,
}

impl Default for Subscribers {
    fn default() -> Self {
        Self {
            all: BTreeMap::new(),
            kept: BTreeMap::new(),
            interests: Interests::default(),
            issued: 0,
            bytes: 0,
            bytes_max: BYTES_MAX.min(memory::share(MEMORY_SHARE)),
            swept: None,
        }
    }
}

impl Subscribers {
    /// The memory in use, and its limit.
    pub(in crate::consistent) const fn usage(&self) -> (usize, usize) {
        (self.bytes, self.bytes_max)
    }

    /// Applies a poll from a replica at the revision `since`. Returns `None` if the poll amends a set
    /// that this voter does not have.
    pub(in crate::consistent) fn admit(
        &mut self,
        store: &ConsistentStore,
        reader: &Reader,
        since: u64,
        wanted: &Wanted,
        amendment: Option<&Amendment>,
        now: Instant,
    ) -> Option<Admission> {
        self.sweep(now);
        let previous = self.kept.remove(reader).map(|lease| lease.subscriber);
        let is_whole = amendment.is_none_or(|it| it.is_whole);
        let id = if is_whole {
            previous.inspect(|id| self.remove(*id));
            self.create(since)
        } else {
            previous?
        };
        if let Some(amendment) = amendment {
            for number in &amendment.removed {
                self.remove_part(id, *number);
            }
            for (number, part) in amendment.additions(wanted) {
                self.add_part(store, id, number, part);
            }
        } else {
            for (part, number) in wanted.parts().zip(0..) {
                self.add_part(store, id, number, part.clone());
            }
        }

        let subscriber = self.all.get_mut(&id)?;
        let is_same = amendment.is_some_and(|it| it.digest == subscriber.digest);
        let fits = self.bytes <= self.bytes_max && subscriber.parts.len() <= 2 * PARTS_MAX;
        let is_kept = is_same && fits && since >= subscriber.since;
        if !is_kept && !is_whole {
            self.remove(id);
            return None;
        }
        subscriber.since = since;
        subscriber.suspects.retain(|number| {
            let watcher = Watcher::new(id, *number);
            self.interests.arm(&subscriber.parts[number], watcher) > since
        });
        if is_kept {
            let lease = Lease {
                subscriber: id,
                polled: now,
            };
            self.kept.insert(reader.clone(), lease);
        }
        Some(Admission {
            subscriber: id,
            is_kept,
            changes: subscriber.wake.subscribe(),
        })
    }

    /// Ends a poll.
    pub(in crate::consistent) fn release(&mut self, admission: &Admission) {
        if !admission.is_kept {
            self.remove(admission.subscriber);
        }
    }

    /// Returns the parts that may have changed since a poll's revision, with their numbers. Returns
    /// `None` if the set has been dropped or amended since that poll.
    pub(in crate::consistent) fn suspects(
        &self,
        admission: &Admission,
        since: u64,
        amendment: &Amendment,
    ) -> Option<impl Iterator<Item = (u64, &Part)>> {
        let subscriber = self.all.get(&admission.subscriber)?;
        let is_same = subscriber.digest == amendment.digest && subscriber.since <= since;
        let suspects = subscriber.suspects.iter();
        is_same.then(|| suspects.map(|number| (*number, &subscriber.parts[number])))
    }

    /// Records the commands that have led to this store, and wakes the polls that they affect.
    pub(in crate::consistent) fn record(&mut self, store: &ConsistentStore, touched: Touched<'_>) {
        if self.all.is_empty() {
            return;
        }
        for Watcher { subscriber, number } in self.interests.record(store, touched) {
            if let Some(subscriber) = self.all.get_mut(&subscriber) {
                subscriber.suspects.insert(number);
                subscriber.wake.send_replace(());
            }
        }
    }

    /// Drops all sets, because a snapshot may have changed anything.
    pub(in crate::consistent) fn clear(&mut self) {
        self.all.clear();
        self.kept.clear();
        self.interests = Interests::default();
        self.bytes = 0;
    }

    /// Drops the sets of members that have stopped polling.
    pub(in crate::consistent) fn sweep(&mut self, now: Instant) {
        if self.swept.is_some_and(|at| now < at + SWEEP_INTERVAL) {
            return;
        }
        self.swept = Some(now);
        let is_idle = |_: &Reader, lease: &mut Lease| now > lease.polled + IDLE_MAX;
        let idle: Vec<_> = self.kept.extract_if(.., is_idle).collect();
        for (_, lease) in idle {
            self.remove(lease.subscriber);
        }
    }

    fn create(&mut self, since: u64) -> u64 {
        let subscriber = Subscriber {
            parts: BTreeMap::new(),
            digest: 0,
            bytes: ENTRY_BYTES,
            suspects: BTreeSet::new(),
            since,
            wake: watch::Sender::default(),
        };
        self.issued += 1;
        self.bytes += subscriber.bytes;
        self.all.insert(self.issued, subscriber);
        self.issued
    }

    fn remove(&mut self, id: u64) {
        let Some(subscriber) = self.all.remove(&id) else {
            return;
        };
        self.bytes -= subscriber.bytes;
        for (number, part) in &subscriber.parts {
            self.interests.remove(part, Watcher::new(id, *number));
        }
    }

    fn add_part(&mut self, store: &ConsistentStore, id: u64, number: u64, part: Part) {
        let Some(subscriber) = self.all.get_mut(&id) else {
            return;
        };
        if subscriber.parts.contains_key(&number) {
            return;
        }
        self.interests.insert(store, &part);
        let bytes = ENTRY_BYTES + part.text_bytes();
        self.bytes += bytes;
        subscriber.bytes += bytes;
        subscriber.digest ^= digest_of(number, &part);
        subscriber.suspects.insert(number);
        subscriber.parts.insert(number, part);
    }

    fn remove_part(&mut self, id: u64, number: u64) {
        let Some(subscriber) = self.all.get_mut(&id) else {
            return;
        };
        let Some(part) = subscriber.parts.remove(&number) else {
            return;
        };
        self.interests.remove(&part, Watcher::new(id, number));
        let bytes = ENTRY_BYTES + part.text_bytes();
        self.bytes -= bytes;
        subscriber.bytes -= bytes;
        subscriber.digest ^= digest_of(number, &part);
        subscriber.suspects.remove(&number);
    }
}
