//! The leader's report on sessions, which follows its response to renewals.
//!
//! A member's replica can be minutes behind on a slow link. The report tells a holder whether its
//! session exists and which locks it holds, without that replica.

use std::sync::Arc;

use bytes::Bytes;
use thane_core::consistent::{ConsistentStore, Session, SessionId};
use thane_wire::wire::{self, Most, Unbounded, Wire as _, Writer, wire};

use super::Answer;

/// Maximum size of the details of one session, which is about 100 locks. A slow link must carry the
/// response within the timeout of a call, so a larger session is [summarized](Standing::Summarized).
const SESSION_BYTES_MAX: usize = 4 << 10;
/// Maximum size of the details in one report, for the same reason.
const REPORT_BYTES_MAX: usize = 32 << 10;
/// The approximate size of a lock without its key.
const LOCK_BYTES: usize = 12;

/// The state of several sessions at one revision. The leader had applied that revision after the
/// request was sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionReport {
    /// The revision.
    pub revision: u64,
    /// The sessions, in the order of the request.
    pub sessions: Vec<Standing>,
}

/// The state of one session in a [`SessionReport`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    /// The session has ended, or never existed.
    Ended,
    /// The session exists.
    Live(Holdings),
    /// The session exists, but its details are too large. Contains their
    /// [digest](Holdings::digest), so that the member can check its own copy.
    Summarized(u64),
    /// The lease was not renewed, because the leader has already proposed its expiry.
    Expiring,
}

/// A session and its locks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holdings {
    /// The session.
    pub session: Session,
    /// The keys that it holds with their fencing tokens, ordered by key.
    pub locks: Vec<(Arc<str>, u64)>,
}

wire! {
    struct SessionReport[2..] { revision, sessions: Most<{ SessionReport::SESSIONS_MAX }> }
    enum Standing { 0 Ended, 1 Live(holdings), 2 Summarized(digest), 3 Expiring }
    struct Holdings { session, locks: Unbounded }
}

impl Holdings {
    /// Reads a session, unless it has ended.
    pub fn of(store: &ConsistentStore, id: SessionId) -> Option<Self> {
        let with_fence = |key: &Arc<str>| Some((Arc::clone(key), store.get(key)?.holder?.fence));
        Some(Self {
            session: store.session(id)?.clone(),
            locks: store.locks_of(id).filter_map(with_fence).collect(),
        })
    }

    /// Returns the fencing token with which the session holds this key.
    pub fn fence(&self, key: &str) -> Option<u64> {
        let found = self.locks.binary_search_by(|(held, _)| (**held).cmp(key));
        found.ok().map(|at| self.locks[at].1)
    }

    /// A digest of the locks. The session's settings never change, so they need none.
    pub fn digest(&self) -> u64 {
        let mut bytes = Vec::new();
        for lock in &self.locks {
            lock.write(&mut Writer::rpc(&mut bytes));
        }
        thane_wire::gossip::digest(&bytes)
    }

    fn bytes(&self) -> usize {
        let locks = self.locks.iter().map(|(key, _)| key.len() + LOCK_BYTES);
        wire::encode(&self.session).len() + locks.sum::<usize>()
    }
}

impl SessionReport {
    /// Maximum number of sessions in a report, and therefore in a batch of renewals.
    pub const SESSIONS_MAX: usize = 1024;

    /// Reports on these sessions. `is_renewed` is called for each that exists.
    pub fn of(
        store: &ConsistentStore,
        ids: &[SessionId],
        mut is_renewed: impl FnMut(SessionId) -> bool,
    ) -> Self {
        let mut room = REPORT_BYTES_MAX;
        let standing = |id: &SessionId| {
            let Some(holdings) = Holdings::of(store, *id) else {
                return Standing::Ended;
            };
            if !is_renewed(*id) {
                return Standing::Expiring;
            }
            let bytes = holdings.bytes();
            if bytes > room.min(SESSION_BYTES_MAX) {
                return Standing::Summarized(holdings.digest());
            }
            room -= bytes;
            Standing::Live(holdings)
        };
        Self {
            revision: store.revision(),
            sessions: ids.iter().map(standing).collect(),
        }
    }

    /// Whether every session exists and was renewed. Version 0.1.4 expects this before a report.
    pub fn is_all_renewed(&self) -> bool {
        let is_live = |it: &Standing| matches!(it, Standing::Live(_) | Standing::Summarized(_));
        self.sessions.iter().all(is_live)
    }

    /// Encodes an answer, [`SessionReport::is_all_renewed`] and this report.
    pub fn after(&self, answer: &Answer) -> Bytes {
        let mut bytes = wire::encode(answer);
        self.is_all_renewed().write(&mut Writer::rpc(&mut bytes));
        self.write(&mut Writer::rpc(&mut bytes));
        bytes.into()
    }

    /// Returns the report in a response, if it has one on exactly `count` sessions.
    pub fn in_response(response: &Bytes, count: usize) -> Option<Self> {
        let (_, report) = wire::decode::<((Answer, bool), Self)>(response).ok()?;
        (report.sessions.len() == count).then_some(report)
    }
}

#[cfg(test)]
mod tests {
    use thane_core::consistent::{Command, Step};

    use super::*;

    const ID: SessionId = SessionId::from_bytes([1; 16]);
    const ENDED: SessionId = SessionId::from_bytes([2; 16]);

    fn store_with_locks(count: u64) -> ConsistentStore {
        let mut store = ConsistentStore::default();
        let session = Session::default();
        store.apply(1, 0, &Command::Open { id: ID, session });
        for number in 0..count {
            let acquire = Step::Acquire {
                key: format!("k{number}").into(),
                value: Bytes::new(),
                flags: 0,
                session: ID,
            };
            store.apply(2 + number, 0, &Command::Transact(vec![acquire]));
        }
        store
    }

    /// Members of other releases depend on these bytes.
    #[test]
    fn a_report_follows_the_answer_and_whether_all_sessions_exist() {
        let report = SessionReport::of(&store_with_locks(1), &[ID, ENDED], |_| true);
        let bytes = report.after(&Answer::Busy);
        let expected = b"\x0a\xc2\x92\x02\x92\x01\x99\xa0\xa0\0\0\0\x90\x01\x01\0\x91\xa2k0\x02\0";
        assert_eq!(bytes[..], expected[..]);
        assert_eq!(wire::decode(&bytes), Ok((Answer::Busy, false)));
        assert_eq!(SessionReport::in_response(&bytes, 2), Some(report));
        assert_eq!(SessionReport::in_response(&bytes, 1), None);
        for cut in 0..bytes.len() {
            assert_eq!(SessionReport::in_response(&bytes.slice(..cut), 2), None);
        }
    }

    #[test]
    fn a_report_stays_small_however_many_locks_and_sessions_it_covers() {
        let store = store_with_locks(5000);
        let mut holdings = Holdings::of(&store, ID).unwrap();
        let report = SessionReport::of(&store, &[ID], |_| true);
        assert_eq!(report.sessions, [Standing::Summarized(holdings.digest())]);
        holdings.locks[7].1 += 1;
        assert_ne!(report.sessions, [Standing::Summarized(holdings.digest())]);

        let ids = [ID; SessionReport::SESSIONS_MAX];
        let report = SessionReport::of(&store_with_locks(50), &ids, |_| true);
        assert!(report.is_all_renewed());
        assert!(report.after(&Answer::Busy).len() < 2 * REPORT_BYTES_MAX);
    }
}
