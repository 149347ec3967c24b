//! Leases: measures by its own elapsed time when sessions and lock delays are over.
//!
//! No clock of a machine counts, and no time of an earlier leader. So a lease may last longer after an election, but never ends early.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thane::consistent::{Command, ConsistentStore, SessionId};
use tokio::time::Instant;

/// If nobody has looked for so long, this process stood still. Renewals may wait in its sockets, so all leases begin anew.
const STOOD_STILL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// The last renewal of each session, and when it was seen.
    sessions: BTreeMap<SessionId, (u64, Instant)>,
    /// The beginning of each lock delay, and when it was seen.
    delays: BTreeMap<Arc<str>, (u64, Instant)>,
    looked: Option<Instant>,
}

impl Leases {
    /// The commands that end what is over. It has to be called several times a second.
    pub(crate) fn due(&mut self, store: &ConsistentStore, now: Instant) -> Vec<Command> {
        if self.looked.replace(now).is_some_and(|before| now - before > STOOD_STILL) {
            (self.sessions, self.delays) = Default::default();
        }
        let mut due = Vec::new();
        let mut sessions = BTreeMap::new();
        for (id, session) in store.sessions().filter(|(_, it)| it.lease_ms > 0) {
            let known = self.sessions.get(&id).filter(|(renewed, _)| *renewed == session.renewed);
            let (renewed, since) = known.copied().unwrap_or((session.renewed, now));
            sessions.insert(id, (renewed, since));
            if now - since > Duration::from_millis(session.lease_ms) {
                due.push(Command::Expire { session: id, renewed });
            }
        }
        let mut delays = BTreeMap::new();
        for (key, delay) in store.delays() {
            let known = self.delays.get(key).filter(|(since, _)| *since == delay.since);
            let (revision, since) = known.copied().unwrap_or((delay.since, now));
            delays.insert(Arc::clone(key), (revision, since));
            if now - since > Duration::from_millis(delay.lasts_ms) {
                due.push(Command::EndDelay { key: Arc::clone(key), since: revision });
            }
        }
        (self.sessions, self.delays) = (sessions, delays);
        due
    }
}

#[cfg(test)]
mod tests {
    use thane::consistent::{Session, Step};

    use super::*;

    const LEASE: Duration = Duration::from_secs(10);

    fn store(id: SessionId) -> ConsistentStore {
        let mut store = ConsistentStore::default();
        let session = Session {
            lease_ms: LEASE.as_millis() as u64,
            lock_delay_ms: 2 * LEASE.as_millis() as u64,
            ..Session::default()
        };
        store.apply(1, 0, &Command::Open { id, session });
        let acquire = Step::Acquire { key: "lock".into(), value: "".into(), flags: 0, session: id };
        store.apply(2, 0, &Command::Transact(vec![acquire]));
        store
    }

    /// Looks often until `until`, and returns what was due, and when.
    fn look(
        leases: &mut Leases,
        store: &ConsistentStore,
        from: Instant,
        lasts: Duration,
    ) -> Option<(Duration, Vec<Command>)> {
        (0..u32::MAX)
            .map(|it| it * Duration::from_millis(100))
            .take_while(|it| *it <= lasts)
            .map(|at| (at, leases.due(store, from + at)))
            .find(|(_, due)| !due.is_empty())
    }

    #[test]
    fn a_session_is_over_if_it_was_not_renewed_and_then_its_delay_begins() {
        let (id, begun) = (SessionId::from_bytes([1; 16]), Instant::now());
        let (mut store, mut leases) = (store(id), Leases::default());
        assert_eq!(look(&mut leases, &store, begun, LEASE), None);
        store.apply(3, 0, &Command::Renew(id));
        let (after, due) = look(&mut leases, &store, begun + LEASE, 2 * LEASE).unwrap();
        assert!(after > LEASE, "{after:?}");
        assert_eq!(due, [Command::Expire { session: id, renewed: 3 }]);
        store.apply(4, 0, &due[0]);
        let (after, due) = look(&mut leases, &store, begun + LEASE + after, 3 * LEASE).unwrap();
        assert!(after > 2 * LEASE, "{after:?}");
        assert_eq!(due, [Command::EndDelay { key: "lock".into(), since: 4 }]);
    }

    #[test]
    fn a_leader_that_stood_still_begins_to_measure_anew() {
        let (id, begun) = (SessionId::from_bytes([1; 16]), Instant::now());
        let (store, mut leases) = (store(id), Leases::default());
        assert_eq!(look(&mut leases, &store, begun, LEASE), None);
        // The holder has tried to renew it meanwhile.
        assert_eq!(leases.due(&store, begun + 3 * LEASE), []);
        assert!(look(&mut leases, &store, begun + 3 * LEASE, 2 * LEASE).unwrap().0 > LEASE);
    }
}
