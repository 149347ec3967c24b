//! The queue of a lock: how waiters are stored in the consistent keys, and how to list them.
//!
//! A waiter is a key, `waiters/KEY@SESSION`, held by the waiter's session, so it disappears with
//! the session. The queue only decides whose turn it is. Mutual exclusion comes from the lock's own
//! key, which also excludes clients that do not queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use thane_core::consistent::{ConsistentStore, Holder, Pair, Part, SessionId};

/// The prefix of all queue entries.
const PREFIX: &str = "waiters/";

/// A lock that has a holder or waiters.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockStatus {
    /// The lock's key, such as `locks/backup`.
    pub key: Arc<str>,
    /// The holder. `None` while the lock passes to the first waiter, or is in its lock delay.
    pub holder: Option<Holder>,
    /// The value that the holder stored with the lock.
    pub value: Bytes,
    /// The waiters, in the order in which they will get the lock.
    pub waiters: Vec<Waiter>,
}

/// A session that waits for a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Waiter {
    /// The session. [`ConsistentStore::session`] has its name and member.
    pub session: SessionId,
    /// When it joined the queue, in milliseconds since 1970. Near the front of a fast-moving queue,
    /// a waiter may join again in the same place.
    pub since: u64,
}

/// Lists every lock that has a holder or waiters, ordered by key. This includes elections, and keys
/// that Consul clients have acquired.
///
/// ```no_run
/// # async fn run(node: thane::Node) -> Result<(), Box<dyn std::error::Error>> {
/// for lock in node.consistent_kv().await?.read(thane::consistent::locks) {
///     println!("{}: {} waiting", lock.key, lock.waiters.len());
/// }
/// # Ok(())
/// # }
/// ```
pub fn locks(store: &ConsistentStore) -> Vec<LockStatus> {
    let mut queues: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let held = store
        .sessions()
        .flat_map(|(session, _)| store.locks_of(session));
    for pair in held.filter_map(|key| store.get(key)) {
        match Entry::of(pair) {
            Some(entry) => queues.entry(entry.lock).or_default().push(entry),
            None => _ = queues.entry(&pair.key).or_default(),
        }
    }
    queues
        .into_iter()
        .map(|(key, mut queue)| {
            queue.sort_unstable_by_key(Entry::rank);
            let held = store.get(key).filter(|pair| pair.holder.is_some());
            LockStatus {
                key: key.into(),
                holder: held.and_then(|pair| pair.holder),
                value: held.map_or_default(|pair| pair.value.clone()),
                waiters: queue.iter().map(Entry::waiter).collect(),
            }
        })
        .collect()
}

/// Lists the waiters for the lock with this key, in order.
pub fn waiters(store: &ConsistentStore, key: &str) -> Vec<Waiter> {
    entries(store, key).iter().map(Entry::waiter).collect()
}

/// The parts that show a lock and its queue.
#[doc(hidden)]
pub fn lock_parts(key: &Arc<str>) -> [Part; 2] {
    let queue = format!("{PREFIX}{key}@");
    [Part::Key(Arc::clone(key)), Part::Prefix(queue.into())]
}

/// Like [`lock_parts`], for all locks whose keys have this prefix.
#[doc(hidden)]
pub fn parts_of_locks(prefix: &Arc<str>) -> [Part; 2] {
    let queues = format!("{PREFIX}{prefix}");
    [
        Part::Prefix(Arc::clone(prefix)),
        Part::Prefix(queues.into()),
    ]
}

/// Whether any lock has a waiter.
#[doc(hidden)]
pub fn has_waiters(store: &ConsistentStore) -> bool {
    store.list(PREFIX, None).next().is_some()
}

/// Whether this pair is an entry in a lock's queue. Sessions hold such entries like locks, but they
/// are not locks.
pub fn is_queue_entry(pair: &Pair) -> bool {
    Entry::of(pair).is_some()
}

/// Given a key that a session holds, returns the key of the lock that it waits for if it is a queue
/// entry, or else the key itself.
pub(super) fn protected_key(key: &str, holder: SessionId) -> &str {
    let entry = parse(key).filter(|(_, session)| *session == holder);
    entry.map_or(key, |(lock, _)| lock)
}

/// A waiter's place in a queue.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry<'a> {
    pub(super) pair: &'a Pair,
    pub(super) holder: Holder,
    /// The key of the lock.
    lock: &'a str,
}

impl<'a> Entry<'a> {
    pub(super) fn of(pair: &'a Pair) -> Option<Self> {
        let (lock, session) = parse(&pair.key)?;
        let holder = pair.holder.filter(|holder| holder.session == session)?;
        Some(Self { pair, holder, lock })
    }

    /// The revision at which the waiter first joined. A waiter that has to join again stores this
    /// revision in its entry's flags, and so gets its place back.
    pub(super) const fn ticket(&self) -> u64 {
        if self.pair.flags == 0 {
            self.holder.fence
        } else {
            self.pair.flags
        }
    }

    const fn rank(&self) -> (u64, SessionId) {
        (self.ticket(), self.holder.session)
    }

    const fn waiter(&self) -> Waiter {
        Waiter {
            session: self.holder.session,
            since: self.holder.since,
        }
    }
}

/// The key of a session's entry in the queue of a lock.
pub(super) fn entry_key(lock: &str, session: SessionId) -> Arc<str> {
    format!("{PREFIX}{lock}@{session}").into()
}

/// The queue of a lock, in order.
pub(super) fn entries<'a>(store: &'a ConsistentStore, lock: &str) -> Vec<Entry<'a>> {
    let mut entries: Vec<_> = pairs(store, lock)
        .into_iter()
        .filter_map(Entry::of)
        .collect();
    entries.sort_unstable_by_key(Entry::rank);
    entries
}

/// Entries without a session. A Consul session that releases its keys instead of deleting them
/// leaves these behind, and so does an import.
pub(super) fn orphans(store: &ConsistentStore, lock: &str) -> Vec<Arc<str>> {
    let orphans = pairs(store, lock)
        .into_iter()
        .filter(|pair| pair.holder.is_none() && parse(&pair.key).is_some());
    orphans.map(|pair| Arc::clone(&pair.key)).collect()
}

fn pairs<'a>(store: &'a ConsistentStore, lock: &str) -> Vec<&'a Pair> {
    let prefix = format!("{PREFIX}{lock}@");
    // The prefix also matches the queue of a lock whose name continues with an `@`.
    store
        .list(&prefix, None)
        .filter(|pair| !pair.key[prefix.len()..].contains('@'))
        .collect()
}

/// Splits the key of an entry into the key of its lock and its session.
pub(super) fn parse(key: &str) -> Option<(&str, SessionId)> {
    let (lock, session) = key.strip_prefix(PREFIX)?.rsplit_once('@')?;
    Some((lock, session.parse().ok()?))
}
