use thane::consistent::Step;

use super::*;
use crate::types::leader_id;

const LEASE: Duration = Duration::from_secs(20);
const LOOK: Duration = Duration::from_millis(100);
const SECOND: Duration = Duration::from_secs(1);
const ID: SessionId = SessionId::from_bytes([1; 16]);

/// Two voters with one session, which holds a lock.
struct Voters {
    store: ConsistentStore,
    leases: [Leases; 2],
    tenure: Tenure,
    now: Instant,
}

impl Voters {
    fn new() -> Self {
        let mut store = ConsistentStore::default();
        let session = Session {
            lease_ms: LEASE.as_millis() as u64,
            lock_delay_ms: LEASE.as_millis() as u64,
            ..Session::default()
        };
        store.apply(1, 0, &Command::Open { id: ID, session });
        let acquire = Step::Acquire {
            key: "lock".into(),
            value: "".into(),
            flags: 0,
            session: ID,
        };
        store.apply(2, 0, &Command::Transact(vec![acquire]));
        Self {
            store,
            leases: Default::default(),
            tenure: Tenure {
                leader: leader_id(1, 0),
                previous: None,
            },
            now: Instant::now(),
        }
    }

    fn elect(&mut self, voter: u64) {
        let previous = self.tenure.leader;
        self.tenure = Tenure {
            leader: leader_id(previous.term + 1, voter),
            previous: Some(previous),
        };
    }

    fn leader(&self) -> usize {
        self.tenure.leader.node_id as usize
    }

    fn extend(&mut self) -> bool {
        self.leases[self.leader()].extend(&self.store, self.tenure, ID, self.now)
    }

    /// Runs for at most `lasts`, and returns the time after which the session has expired.
    fn run(&mut self, lasts: Duration) -> Option<Duration> {
        let began = self.now;
        while self.now - began < lasts {
            let leader = self.leader();
            let due = self.leases[leader].due(&self.store, self.tenure, self.now);
            let follower = &mut self.leases[1 - leader];
            follower.note_previous_leader(self.tenure.previous, self.now);
            if !due.marks.is_empty() {
                follower.note_marks(&self.store, self.tenure.leader, &due.marks, self.now);
            }
            if !due.commands.is_empty() {
                return Some(self.now - began);
            }
            self.now += LOOK;
        }
        None
    }
}

#[test]
fn a_lease_is_extended_until_it_is_marked_and_then_renewed_through_the_log() {
    let mut voters = Voters::new();
    for _ in 0..5 {
        assert_eq!(voters.run(LEASE / 2), None);
        assert!(voters.extend());
    }
    assert_eq!(voters.run(LEASE * 3 / 4), None);
    assert!(!voters.extend());
    voters.store.apply(3, 0, &Command::Renew(ID));
    assert!(voters.extend());
    assert_eq!(voters.run(2 * LEASE), Some(LEASE + LOOK));
    assert!(!voters.extend());
}

#[test]
fn a_stall_extends_a_lease_only_by_its_length_and_a_grace() {
    for (silence, stall, left) in [(5, 2, 15), (19, 1, 2), (19, 8, 8), (19, 100, 20)] {
        let mut voters = Voters::new();
        assert_eq!(voters.run(silence * SECOND), None);
        voters.now += stall * SECOND;
        let expiry = voters.run(2 * LEASE).unwrap();
        let expected = left * SECOND..left * SECOND + 3 * LOOK;
        assert!(expected.contains(&expiry), "{silence} {stall}: {expiry:?}");
    }
}

#[test]
fn a_lease_ends_although_the_leader_keeps_changing() {
    let mut voters = Voters::new();
    let began = voters.now;
    assert_eq!(voters.run(13 * SECOND), None);
    for election in 1..8 {
        voters.now += SECOND;
        voters.elect(election % 2);
        if voters.run(3 * SECOND).is_some() {
            return assert!(voters.now - began > LEASE);
        }
    }
    panic!("the session has not expired");
}

#[test]
fn a_lease_ends_although_no_leader_lasts_for_half_of_it() {
    for tenure in [4 * SECOND, 8 * SECOND] {
        let mut voters = Voters::new();
        let began = voters.now;
        let has_expired = (1..30).any(|election| {
            voters.now += SECOND;
            voters.elect(election % 2);
            voters.run(tenure).is_some()
        });
        let lasted = voters.now - began;
        assert!(has_expired, "{tenure:?}");
        assert!(
            (LEASE..3 * LEASE).contains(&lasted),
            "{tenure:?}: {lasted:?}"
        );
    }
}

#[test]
fn a_single_election_sends_no_renewal_through_the_log() {
    let mut voters = Voters::new();
    for election in 1..4 {
        for _ in 0..3 {
            assert_eq!(voters.run(LEASE * 2 / 5), None);
            assert!(voters.extend(), "{election}");
        }
        voters.elect(election % 2);
    }
}

#[test]
fn a_mark_shortens_no_lease_that_was_renewed_since() {
    type Renewal = fn(&mut Voters);
    let renewals: [(&str, Renewal); 3] = [
        ("through the log", |voters| {
            voters.store.apply(3, 0, &Command::Renew(ID));
            voters.elect(1);
        }),
        ("by the new leader", |voters| {
            voters.elect(1);
            assert!(voters.extend());
        }),
        ("by a leader in between", |voters| {
            voters.elect(0);
            assert!(voters.extend());
            voters.elect(1);
        }),
    ];
    for (name, renew) in renewals {
        let mut voters = Voters::new();
        assert_eq!(voters.run(19 * SECOND), None);
        renew(&mut voters);
        assert_eq!(voters.run(2 * LEASE), Some(LEASE + LOOK), "{name}");
    }
}

#[test]
fn a_lock_delay_counts_from_when_the_voter_first_saw_it() {
    let Voters { mut store, now, .. } = Voters::new();
    let expiry = Command::Expire {
        session: ID,
        renewed: 1,
    };
    store.apply(3, 0, &expiry);
    let mut leases = Leases::default();
    assert_eq!(leases.ended_delays(&store, now), []);
    assert_eq!(leases.ended_delays(&store, now + LEASE), []);
    let end = Command::EndDelay {
        key: "lock".into(),
        since: 3,
    };
    assert_eq!(leases.ended_delays(&store, now + LEASE + LOOK), [end]);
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
