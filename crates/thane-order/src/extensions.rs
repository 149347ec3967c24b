//! Leases that the leader has extended without a log entry.
//!
//! Only a leader expires sessions, and a new leader restarts all leases. A leader with a quorum can
//! therefore promise not to expire a session, unless it has already proposed to.

use std::collections::BTreeMap;
use std::time::Duration;

use thane::consistent::{Command, ConsistentStore, SessionId};
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct Extensions {
    until: BTreeMap<SessionId, Instant>,
    /// The sessions whose expiry may be in the log, each with the renewal that it expects.
    expiring: BTreeMap<SessionId, u64>,
}

impl Extensions {
    /// Restarts a lease. Returns false if the session has ended, or may be about to.
    pub(crate) fn extend(&mut self, store: &ConsistentStore, id: SessionId, now: Instant) -> bool {
        let Some(session) = store
            .session(id)
            .filter(|it| self.expiring.get(&id) != Some(&it.renewed))
        else {
            return false;
        };

        let lease = Duration::from_millis(session.lease_ms);
        self.until.insert(id, now + lease);
        true
    }

    /// Removes the expiry of extended sessions from the commands that the leader is about to propose.
    pub(crate) fn filter(&mut self, store: &ConsistentStore, due: &mut Vec<Command>, now: Instant) {
        self.until
            .retain(|id, until| now < *until && store.session(*id).is_some());
        self.expiring.retain(|id, _| store.session(*id).is_some());
        due.retain(|command| match command {
            Command::Expire { session, .. } if self.until.contains_key(session) => false,
            Command::Expire { session, renewed } => {
                self.expiring.insert(*session, *renewed);
                true
            }
            _ => true,
        });
    }
}

#[cfg(test)]
mod tests {
    use thane::consistent::Session;

    use super::*;

    #[test]
    fn a_lease_is_either_extended_or_expired() {
        let id = SessionId::default();
        let mut store = ConsistentStore::default();
        let mut extensions = Extensions::default();
        let now = Instant::now();
        assert!(!extensions.extend(&store, id, now));

        store.apply(
            1,
            0,
            &Command::Open {
                id,
                session: Session {
                    lease_ms: 1000,
                    ..Session::default()
                },
            },
        );
        assert!(extensions.extend(&store, id, now));
        for (seconds, proposed) in [(0, 0), (1, 1)] {
            let mut due = vec![Command::Expire {
                session: id,
                renewed: 1,
            }];
            extensions.filter(&store, &mut due, now + Duration::from_secs(seconds));
            assert_eq!(due.len(), proposed);
        }
        assert!(!extensions.extend(&store, id, now));

        store.apply(2, 0, &Command::Renew(id));
        assert!(
            extensions.extend(&store, id, now),
            "the proposed expiry can no longer take effect"
        );
    }
}
