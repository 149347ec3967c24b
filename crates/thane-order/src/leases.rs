//! The leader's timers for sessions, lock delays and absent members.
//!
//! They use neither wall clocks nor times measured by an earlier leader. A lease may therefore last
//! longer after an election, but never expires early.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thane::CollectExt;
use thane::consistent::{Command, ConsistentStore, SessionId};
use tokio::time::Instant;

use crate::member::Absence;

/// A gap this long between checks means that this process stalled. Renewals may be waiting in its
/// sockets, so all leases restart.
const STOOD_STILL: Duration = Duration::from_secs(1);
/// How long a failed member keeps its sessions. Gossip declares a failure within a second or two,
/// but an agent restart or a live migration takes longer.
const FAILED_GRACE: Duration = Duration::from_secs(8);
/// How long an unknown member keeps its sessions. After a restart of the voters, live members need
/// time to find them again.
const UNKNOWN_GRACE: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// The last renewal of each session, and when this leader first saw it.
    sessions: BTreeMap<SessionId, (u64, Instant)>,
    /// The start of each lock delay, and when this leader first saw it.
    delays: BTreeMap<Arc<str>, (u64, Instant)>,
    /// When each member with a session was first seen to be absent.
    absent: BTreeMap<String, Instant>,
    looked: Option<Instant>,
}

impl Leases {
    /// Returns the commands that end expired sessions and lock delays. Must be called several times
    /// per second.
    pub(crate) fn due(&mut self, store: &ConsistentStore, now: Instant) -> Vec<Command> {
        if self
            .looked
            .replace(now)
            .is_some_and(|before| now - before > STOOD_STILL)
        {
            (self.sessions, self.delays, self.absent) = Default::default();
        }
        let mut due = Vec::new();
        let mut sessions = BTreeMap::new();
        for (id, session) in store.sessions().filter(|(_, session)| session.lease_ms > 0) {
            let known = self
                .sessions
                .get(&id)
                .filter(|(renewed, _)| *renewed == session.renewed);
            let (renewed, since) = known.copied().unwrap_or((session.renewed, now));
            sessions.insert(id, (renewed, since));
            if now - since > Duration::from_millis(session.lease_ms) {
                due.push(Command::Expire {
                    session: id,
                    renewed,
                });
            }
        }
        let mut delays = BTreeMap::new();
        for (key, delay) in store.delays() {
            let known = self
                .delays
                .get(key)
                .filter(|(since, _)| *since == delay.since);
            let (revision, since) = known.copied().unwrap_or((delay.since, now));
            delays.insert(Arc::clone(key), (revision, since));
            if now - since > Duration::from_millis(delay.lasts_ms) {
                due.push(Command::EndDelay {
                    key: Arc::clone(key),
                    since: revision,
                });
            }
        }
        self.sessions = sessions;
        self.delays = delays;
        due
    }

    /// Given the currently absent members, returns those that have been absent long enough to lose
    /// their sessions.
    pub(crate) fn gone(
        &mut self,
        absent: BTreeMap<String, Absence>,
        now: Instant,
    ) -> BTreeSet<String> {
        self.absent.retain(|member, _| absent.contains_key(member));
        let is_gone = |(member, absence): &(String, Absence)| {
            let grace = match absence {
                Absence::Left => Duration::ZERO,
                Absence::Failed => FAILED_GRACE,
                Absence::Unknown => UNKNOWN_GRACE,
            };
            now - *self.absent.entry(member.clone()).or_insert(now) >= grace
        };
        absent
            .into_iter()
            .filter(is_gone)
            .map(|(member, _)| member)
            .collect_set()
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
        let acquire = Step::Acquire {
            key: "lock".into(),
            value: "".into(),
            flags: 0,
            session: id,
        };
        store.apply(2, 0, &Command::Transact(vec![acquire]));
        store
    }

    /// Polls frequently for the duration `lasts`, and returns the first commands that were due and
    /// when.
    fn look(
        leases: &mut Leases,
        store: &ConsistentStore,
        from: Instant,
        lasts: Duration,
    ) -> Option<(Duration, Vec<Command>)> {
        (0..u32::MAX)
            .map(|step| step * Duration::from_millis(100))
            .take_while(|elapsed| *elapsed <= lasts)
            .map(|at| (at, leases.due(store, from + at)))
            .find(|(_, due)| !due.is_empty())
    }

    #[test]
    fn a_session_is_over_if_it_was_not_renewed_and_then_its_delay_begins() {
        let id = SessionId::from_bytes([1; 16]);
        let begun = Instant::now();
        let mut store = store(id);
        let mut leases = Leases::default();
        assert_eq!(look(&mut leases, &store, begun, LEASE), None);
        store.apply(3, 0, &Command::Renew(id));
        let (after, due) = look(&mut leases, &store, begun + LEASE, 2 * LEASE).unwrap();
        assert!(after > LEASE, "{after:?}");
        assert_eq!(
            due,
            [Command::Expire {
                session: id,
                renewed: 3
            }]
        );
        store.apply(4, 0, &due[0]);
        let (after, due) = look(&mut leases, &store, begun + LEASE + after, 3 * LEASE).unwrap();
        assert!(after > 2 * LEASE, "{after:?}");
        assert_eq!(
            due,
            [Command::EndDelay {
                key: "lock".into(),
                since: 4
            }]
        );
    }

    #[test]
    fn a_member_is_gone_after_the_grace_period_for_its_kind_of_absence() {
        for (absence, expected) in [
            (Absence::Left, Duration::ZERO),
            (Absence::Failed, FAILED_GRACE),
            (Absence::Unknown, UNKNOWN_GRACE),
        ] {
            let mut leases = Leases::default();
            let begun = Instant::now();
            let is_gone = |after: &Duration| {
                !leases
                    .gone([("d".into(), absence)].into(), begun + *after)
                    .is_empty()
            };
            assert_eq!(
                (0..60).map(Duration::from_secs).find(is_gone),
                Some(expected),
                "{absence:?}"
            );
        }
    }

    #[test]
    fn short_absences_do_not_add_up() {
        let mut leases = Leases::default();
        let mut now = Instant::now();
        for is_failed in [true, true, false, true, true] {
            let absent = is_failed.then(|| ("d".to_owned(), Absence::Failed));
            assert_eq!(
                leases.gone(absent.into_iter().collect(), now),
                BTreeSet::new()
            );
            now += FAILED_GRACE * 3 / 4;
        }
    }

    #[test]
    fn a_leader_restarts_its_timers_after_a_stall() {
        let id = SessionId::from_bytes([1; 16]);
        let begun = Instant::now();
        let store = store(id);
        let mut leases = Leases::default();
        assert_eq!(look(&mut leases, &store, begun, LEASE), None);
        // The holder may have tried to renew the lease in the meantime.
        assert_eq!(leases.due(&store, begun + 3 * LEASE), []);
        assert!(
            look(&mut leases, &store, begun + 3 * LEASE, 2 * LEASE)
                .unwrap()
                .0
                > LEASE
        );
    }
}
