//! The data of the Locks view: locks with their holders and waiters, and one directory of the
//! consistent keys.

use serde::Serialize;
use thane::access::{Kind, Principal};
use thane::consistent::{ConsistentStore, Pair, SessionId};

use super::store::{Editing, KeyList, text};
use crate::operations::consistent::Inspected;
use crate::replicas::ConsistentUsage;

/// Maximum number of locks, and of waiters per lock, that a page receives.
const LOCKS_MAX: usize = 500;
const WAITERS_MAX: usize = 20;

/// The replica of the consistent keys.
#[derive(Debug, Serialize)]
pub(crate) struct ConsistentView {
    freshness: &'static str,
    /// The time since a stale replica was last current.
    age_ms: u128,
    /// Absent while the replica is loading, so that a client cannot mistake it for an empty
    /// replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    contents: Option<Contents>,
}

#[derive(Debug, Serialize)]
pub(super) struct Contents {
    usage: ConsistentUsage,
    bytes_max: usize,
    locks: Vec<LockEntry>,
    /// The number of locks beyond [`LOCKS_MAX`].
    more_locks: usize,
    list: KeyList,
}

#[derive(Debug, Serialize)]
struct LockEntry {
    key: String,
    holder: Option<HolderEntry>,
    /// In the order in which they will acquire the lock.
    waiters: Vec<SessionEntry>,
    /// The number of waiters beyond [`WAITERS_MAX`].
    more_waiters: usize,
}

#[derive(Debug, Serialize)]
struct HolderEntry {
    #[serde(flatten)]
    session: SessionEntry,
    /// When the lock was acquired, as Unix time in milliseconds.
    since: u64,
    /// A string, because JavaScript rounds large integers.
    fence: String,
}

#[derive(Debug, Serialize)]
struct SessionEntry {
    session: String,
    name: String,
    member: String,
}

/// A consistent key with its value as text.
#[derive(Debug, Serialize)]
pub(crate) struct ConsistentValue {
    key: String,
    value: String,
    #[serde(flatten)]
    editing: Editing,
    /// The session that holds the key as a lock.
    #[serde(skip_serializing_if = "String::is_empty")]
    session: String,
}

impl From<Inspected<Contents>> for ConsistentView {
    fn from(
        Inspected {
            freshness,
            contents,
        }: Inspected<Contents>,
    ) -> Self {
        Self {
            freshness: freshness.name(),
            age_ms: freshness.age().as_millis(),
            contents,
        }
    }
}

impl Contents {
    pub(super) fn of(store: &ConsistentStore, viewer: &Principal, prefix: &str) -> Self {
        let mut locks = thane::consistent::locks(store);
        locks.retain(|lock| viewer.sees(Kind::Key, &lock.key));
        let entries = locks.iter().take(LOCKS_MAX).map(|lock| LockEntry {
            key: lock.key.to_string(),
            holder: lock.holder.map(|holder| HolderEntry {
                session: SessionEntry::of(store, holder.session),
                since: holder.since,
                fence: holder.fence.to_string(),
            }),
            waiters: lock
                .waiters
                .iter()
                .take(WAITERS_MAX)
                .map(|waiter| SessionEntry::of(store, waiter.session))
                .collect(),
            more_waiters: lock.waiters.len().saturating_sub(WAITERS_MAX),
        });
        Self {
            usage: ConsistentUsage::of(store),
            bytes_max: store.bytes_max(),
            locks: entries.collect(),
            more_locks: locks.len().saturating_sub(LOCKS_MAX),
            list: KeyList::of_consistent(store, viewer, prefix),
        }
    }
}

impl SessionEntry {
    fn of(store: &ConsistentStore, id: SessionId) -> Self {
        let (name, member) = store
            .session(id)
            .map_or_default(|session| (session.name.clone(), session.member.clone()));
        Self {
            session: id.to_string(),
            name,
            member,
        }
    }
}

impl ConsistentValue {
    pub(super) fn of(pair: &Pair, viewer: &Principal) -> Self {
        let obstacle = pair.holder.map(|_| "it is held as a lock");
        Self {
            key: pair.key.to_string(),
            value: text(&pair.value),
            editing: Editing::new(
                viewer,
                &pair.key,
                (pair.modified, pair.flags),
                &pair.value,
                obstacle,
            ),
            session: pair
                .holder
                .map_or_default(|holder| holder.session.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use thane::Freshness;
    use thane::consistent::{Command, Session, Step};

    use super::*;

    #[test]
    fn a_replica_that_is_loading_has_no_lists() {
        let view = ConsistentView::from(Inspected {
            freshness: Freshness::Loading,
            contents: None,
        });
        assert_eq!(
            serde_json::to_value(view).unwrap(),
            json!({"freshness": "loading", "age_ms": 0})
        );
    }

    #[test]
    fn a_key_that_a_consul_client_holds_is_listed_as_a_lock_without_its_value() {
        let mut store = ConsistentStore::default();
        let id = SessionId::from_bytes([7; 16]);
        let session = Session {
            name: "patroni".into(),
            member: "pg1".into(),
            ..Session::default()
        };
        store.apply(1, 10, &Command::Open { id, session });
        let steps = vec![
            Step::Acquire {
                key: "db/leader".into(),
                value: "secret".into(),
                flags: 0,
                session: id,
            },
            Step::Put {
                key: "db/members/pg1".into(),
                value: "secret".into(),
                flags: 0,
                expects: None,
            },
        ];
        store.apply(2, 20, &Command::Transact(steps));
        let contents =
            serde_json::to_value(Contents::of(&store, &Principal::internal(), "db/")).unwrap();
        let holder = json!({"session": id.to_string(), "name": "patroni", "member": "pg1", "since": 20, "fence": "2"});
        assert_eq!(
            contents["locks"],
            json!([{"key": "db/leader", "holder": holder, "waiters": [], "more_waiters": 0}])
        );
        assert_eq!(
            contents["list"],
            json!({"folders": [{"name": "db/members/", "keys": 1}], "keys": [{"key": "db/leader", "bytes": 6}], "more": false, "may_write": true})
        );
        assert!(!contents.to_string().contains("secret"));
    }
}
