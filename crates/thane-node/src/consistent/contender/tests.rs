use thane_core::consistent::limits::VALUE_BYTES_MAX;
use thane_core::consistent::{Command, OnEnd, Outcome, Session};

use super::*;
use crate::consistent::queue::{locks, waiters};

const LOCK: &str = "locks/job";

/// The replicated store, and a virtual clock.
struct World {
    store: ConsistentStore,
    now: Instant,
    /// The leader's clock, in milliseconds.
    time: u64,
    /// The timestamp of the next command.
    timestamp: u64,
}

fn id(number: u8) -> SessionId {
    SessionId::from_bytes([number; 16])
}

impl World {
    fn new() -> Self {
        Self {
            store: ConsistentStore::default(),
            now: Instant::now(),
            time: 60_000,
            timestamp: 0,
        }
    }

    fn apply(&mut self, command: &Command) -> Outcome {
        self.store
            .apply(self.store.revision() + 1, self.timestamp, command)
            .outcome
    }

    fn open(&mut self, number: u8, on_end: OnEnd) {
        self.apply(&Command::Open {
            id: id(number),
            session: Session {
                on_end,
                ..Session::default()
            },
        });
    }

    fn request(&self, number: u8, wait: Option<Duration>) -> Contender {
        Contender::new(
            LOCK.into(),
            id(number),
            Bytes::new(),
            wait.map(|wait| self.now + wait),
        )
    }

    /// Creates a contender in a new session and runs it until it waits or is done.
    fn arrive(&mut self, number: u8) -> Contender {
        self.open(number, OnEnd::Delete);
        let mut contender = self.request(number, None);
        self.run(&mut contender);
        contender
    }

    fn submit(&mut self, contender: &mut Contender, purpose: Purpose, steps: Vec<Step>) {
        match self.apply(&Command::Transact(steps)) {
            Outcome::Done(written) => contender.committed(purpose, written),
            Outcome::Refused(_) => contender.refused(),
        }
    }

    /// Runs a contender until it waits or is done.
    fn run(&mut self, contender: &mut Contender) -> Action {
        loop {
            match contender.next(&self.store, self.time, self.now) {
                Action::Submit(purpose, steps) => self.submit(contender, purpose, steps),
                Action::CatchUp => contender.caught_up(self.now),
                action => return action,
            }
        }
    }

    /// Runs a contender to completion, and returns how long that took.
    fn finish(&mut self, contender: &mut Contender) -> (Action, Duration) {
        let start = self.now;
        loop {
            match self.run(contender) {
                Action::Watch(_, pause) => self.now += pause,
                action => return (action, self.now - start),
            }
            assert!(
                self.now - start < Duration::from_secs(60),
                "{contender:?} is stuck"
            );
        }
    }

    fn queue(&self) -> Vec<SessionId> {
        waiters(&self.store, LOCK)
            .iter()
            .map(|waiter| waiter.session)
            .collect()
    }
}

#[test]
fn a_free_lock_takes_one_command() {
    let mut world = World::new();
    world.arrive(1);
    assert_eq!((world.store.revision(), world.store.len()), (2, 1));
}

#[test]
fn a_hundred_waiters_are_served_in_order_with_four_commands_each() {
    let mut world = World::new();
    world.arrive(200);
    let before = world.store.revision();
    let mut queue: Vec<Contender> = (1..=100).rev().map(|number| world.arrive(number)).collect();
    assert_eq!(world.queue(), (1..=100).rev().map(id).collect::<Vec<_>>());
    let mut holder = id(200);
    while !queue.is_empty() {
        let watches_lock =
            |action: &Action| matches!(action, Action::Watch(key, _) if &**key == LOCK);
        let woken = queue
            .iter_mut()
            .take(3)
            .map(|contender| world.run(contender))
            .filter(watches_lock)
            .count();
        assert_eq!(woken, 1, "a release wakes one waiter");
        world.apply(&Command::End(holder));
        let mut first = queue.remove(0);
        assert!(
            queue
                .iter_mut()
                .take(3)
                .all(|later| matches!(world.run(later), Action::Watch(..)))
        );
        assert!(matches!(world.run(&mut first), Action::Acquired(_)));
        holder = first.session;
    }
    assert_eq!(
        (world.store.revision() - before, world.store.len()),
        (400, 1)
    );
}

/// Returns a busy lock that session 1 holds, and session 2 as its only waiter, which has claimed
/// it.
fn claimed() -> (World, Contender) {
    let mut world = World {
        time: 0,
        ..World::new()
    };
    world.arrive(200);
    let mut first = world.arrive(1);
    world.open(2, OnEnd::Delete);
    let mut second = Contender::new(LOCK.into(), id(2), "second".into(), Some(world.now + TURN));
    world.run(&mut second);
    world.apply(&Command::End(id(200)));
    assert!(matches!(world.run(&mut first), Action::Acquired(_)));
    (world, second)
}

#[test]
fn a_busy_lock_is_handed_over_without_a_write_by_the_waiter() {
    let (mut world, mut waiter) = claimed();
    let release = Command::End(id(1));
    assert_eq!(
        handover::after(&release, &world.store, handover::CLAIM_TTL_MS),
        None
    );
    let handover = handover::after(&release, &world.store, world.time).unwrap();
    assert!(
        matches!(world.apply(&handover), Outcome::Refused(_)),
        "the lock is still held"
    );
    world.apply(&release);
    world.apply(&handover);
    let holder = Holder {
        session: id(2),
        fence: world.store.revision(),
        since: 0,
    };
    assert_eq!(
        waiter.next(&world.store, world.time, world.now),
        Action::Acquired(holder)
    );
    assert_eq!(
        (&world.store.get(LOCK).unwrap().value[..], world.store.len()),
        (&b"second"[..], 1)
    );
}

/// Passes a lock down a queue that is several times too long for a claim to last. A waiter runs
/// only when a key that it watches changes.
#[test]
fn waiters_renew_their_claims_in_a_long_queue_and_keep_their_places() {
    let mut world = World::new();
    world.arrive(200);
    let mut queue: Vec<_> = (1..=150)
        .rev()
        .map(|number| (world.arrive(number), None))
        .collect();
    let mut holder = id(200);
    let mut unclaimed = 0;
    let before = world.store.revision();
    while !queue.is_empty() {
        world.time += 20;
        world.timestamp = world.time;
        let release = Command::End(holder);
        let handover = handover::after(&release, &world.store, world.time);
        world.apply(&release);
        match handover {
            Some(handover) => assert!(matches!(world.apply(&handover), Outcome::Done(_))),
            None => unclaimed += 1,
        }
        let (mut first, _) = queue.remove(0);
        assert!(matches!(world.run(&mut first), Action::Acquired(_)));
        holder = first.session;
        for (contender, watched) in &mut queue {
            let revision =
                |world: &World, key: &Arc<str>| world.store.get(key).map(|pair| pair.modified);
            if watched
                .as_ref()
                .is_none_or(|(key, seen)| revision(&world, key) != *seen)
            {
                let Action::Watch(key, _) = world.run(contender) else {
                    panic!("{contender:?} is not first")
                };
                *watched = Some((Arc::clone(&key), revision(&world, &key)));
            }
        }
    }
    assert_eq!(
        unclaimed,
        1 + RENEWAL_PLACES.start(),
        "only the waiters that were at the front had no claim"
    );
    assert!(
        world.store.revision() - before <= 3 * 150,
        "a waiter renews its claim once"
    );
}

#[test]
fn a_late_renewal_does_not_put_the_holder_back_in_the_queue() {
    let mut world = World {
        time: 0,
        ..World::new()
    };
    let mut queue: Vec<Contender> = (1..=12).map(|number| world.arrive(number)).collect();
    let mut last = queue.pop().unwrap();
    world.apply(&Command::End(id(1)));
    let later = handover::CLAIM_TTL_MS - 1;
    let Action::Submit(purpose, renewal) = last.next(&world.store, later, world.now) else {
        panic!()
    };
    assert_eq!(
        last.joined(),
        None,
        "a canceled request must remove the renewed entry too"
    );
    world.run(&mut queue[1]);
    for number in 2..=11 {
        let release = Command::End(id(number));
        let handover = handover::after(&release, &world.store, later).unwrap();
        world.apply(&release);
        world.apply(&handover);
    }
    world.submit(&mut last, purpose, renewal);
    assert!(matches!(world.run(&mut last), Action::Acquired(_)));
    assert_eq!(world.queue(), []);
}

#[test]
fn a_late_handover_does_not_reach_a_waiter_that_has_timed_out() {
    let (mut world, mut waiter) = claimed();
    let release = Command::End(id(1));
    let handover = handover::after(&release, &world.store, world.time).unwrap();
    assert_eq!(world.finish(&mut waiter).0, Action::TimedOut);
    world.apply(&release);
    assert!(matches!(world.apply(&handover), Outcome::Refused(_)));
    assert_eq!((world.store.get(LOCK), world.queue()), (None, vec![id(2)]));
}

#[test]
fn clients_cannot_write_a_claim_themselves() {
    let mut world = World::new();
    world.arrive(1);
    let key = Arc::clone(world.arrive(2).entry());
    let claim = handover::claim(b"x").unwrap();
    assert_eq!(claim, "\0claim\x01x");
    let join = |value| Step::Acquire {
        key: Arc::clone(&key),
        value,
        flags: 0,
        session: id(2),
    };
    let put = Step::Put {
        key: Arc::clone(&key),
        value: claim.clone(),
        flags: 0,
        expects: None,
    };
    assert!(
        handover::forges_claim(&[join(claim)])
            && handover::forges_claim(&[join(Bytes::new()), put.clone()])
    );
    world.apply(&Command::Transact(vec![put]));
    assert_eq!(handover::after(&Command::End(id(1)), &world.store, 0), None);
}

#[test]
fn joining_is_delayed_only_while_the_lock_changes_hands() {
    let mut world = World::new();
    world.arrive(200);
    assert!((1..=120).all(|number| world.arrive(number).slack().is_zero()));
    world.apply(&Command::End(id(200)));
    assert_eq!(world.arrive(121).slack(), SLACK_MAX);
    for number in 3..=121 {
        world.apply(&Command::End(id(number)));
    }
    assert_eq!(world.arrive(122).slack(), 2 * SLACK);
}

#[test]
fn a_newcomer_with_a_stale_replica_gives_the_lock_back() {
    let mut world = World::new();
    world.open(3, OnEnd::Delete);
    let stale = world.store.clone();
    world.arrive(1);
    let mut waiter = world.arrive(2);
    world.apply(&Command::End(id(1)));
    let mut newcomer = world.request(3, None);
    let Action::Submit(Purpose::Acquire, steps) = newcomer.next(&stale, world.time, world.now)
    else {
        panic!()
    };
    world.submit(&mut newcomer, Purpose::Acquire, steps);
    assert!(matches!(world.run(&mut newcomer), Action::Watch(..)));
    assert_eq!(world.queue(), [id(2), id(3)]);
    assert!(matches!(world.run(&mut waiter), Action::Acquired(_)));
}

#[test]
fn the_holder_may_repeat_its_request_while_others_wait() {
    let mut world = World::new();
    world.arrive(1);
    world.arrive(2);
    let holder = world.store.get(LOCK).unwrap().holder.unwrap();
    assert_eq!(
        world.run(&mut world.request(1, Some(Duration::ZERO))),
        Action::Acquired(holder)
    );
}

#[test]
fn a_waiter_keeps_its_place_across_requests_and_when_its_entry_is_deleted() {
    let mut world = World::new();
    world.arrive(1);
    world.arrive(2);
    let mut last = world.arrive(3);
    let mut resumed = world.request(2, None);
    world.run(&mut resumed);
    assert_eq!(world.queue(), [id(2), id(3)]);
    world.apply(&Command::Transact(vec![Step::DeleteTree(
        "waiters/".into(),
    )]));
    world.run(&mut last);
    world.run(&mut resumed);
    assert_eq!(world.queue(), [id(2), id(3)]);
}

#[test]
fn a_first_waiter_that_does_not_take_the_lock_is_skipped() {
    for wait in [None, Some(Duration::ZERO)] {
        let mut world = World::new();
        world.arrive(1);
        world.arrive(2);
        world.apply(&Command::End(id(1)));
        world.open(3, OnEnd::Delete);
        let (action, took) = world.finish(&mut world.request(3, wait));
        assert!(matches!(action, Action::Acquired(_)), "{action:?}");
        assert!((STALL + TURN..OVERTIME).contains(&took), "{took:?}");
    }
}

#[test]
fn an_outage_does_not_count_against_the_first_waiter() {
    let mut world = World::new();
    world.arrive(1);
    world.arrive(2);
    world.apply(&Command::End(id(1)));
    let mut second = world.arrive(3);
    world.now += Duration::from_secs(60);
    assert!(matches!(world.run(&mut second), Action::Watch(..)));
    assert_eq!(world.queue(), [id(2), id(3)]);
}

#[test]
fn a_request_without_a_wait_writes_nothing_and_does_not_trust_a_stale_replica() {
    let mut world = World::new();
    world.arrive(1);
    world.open(2, OnEnd::Delete);
    let mut contender = world.request(2, Some(Duration::ZERO));
    let before = world.store.revision();
    assert_eq!(
        contender.next(&world.store, world.time, world.now),
        Action::CatchUp
    );
    assert_eq!(
        (world.run(&mut contender), world.store.revision()),
        (Action::TimedOut, before)
    );
}

#[test]
fn a_waiter_learns_that_its_session_has_ended_and_its_entry_is_cleaned_up() {
    let mut world = World::new();
    world.arrive(1);
    world.open(2, OnEnd::Release);
    let mut ended = world.request(2, None);
    world.run(&mut ended);
    let mut next = world.arrive(3);
    world.apply(&Command::End(id(2)));
    assert_eq!(world.run(&mut ended), Action::SessionEnded);
    world.apply(&Command::End(id(1)));
    assert!(matches!(world.run(&mut next), Action::Acquired(_)));
    assert_eq!(world.store.len(), 1);
}

#[test]
fn a_waiter_without_space_for_an_entry_still_gets_the_lock() {
    let mut world = World::new();
    world.arrive(1);
    let filler = Bytes::from(vec![0; VALUE_BYTES_MAX]);
    while let Some(room) =
        (world.store.bytes_max() - world.store.bytes()).checked_sub(PAIR_COST + 4)
    {
        let key = format!("{:04}", world.store.len());
        let value = filler.slice(..room.min(VALUE_BYTES_MAX));
        world.apply(&Command::Transact(vec![Step::Put {
            key: key.into(),
            value,
            flags: 0,
            expects: None,
        }]));
    }
    let mut waiter = world.arrive(2);
    assert_eq!(world.queue(), []);
    world.apply(&Command::End(id(1)));
    assert!(matches!(world.run(&mut waiter), Action::Acquired(_)));
}

#[test]
fn the_listing_keeps_queues_with_similar_names_apart() {
    let mut world = World::new();
    for number in [1, 3, 2] {
        world.arrive(number);
    }
    for number in [4, 5] {
        world.open(number, OnEnd::Delete);
        world.run(&mut Contender::new(
            "locks/job@eu".into(),
            id(number),
            "eu".into(),
            None,
        ));
    }
    assert_eq!(world.queue(), [id(3), id(2)]);
    world.apply(&Command::End(id(1)));
    let listed = locks(&world.store);
    let summary = listed.iter().map(|lock| {
        let waiters: Vec<_> = lock.waiters.iter().map(|waiter| waiter.session).collect();
        (
            &*lock.key,
            lock.holder.map(|holder| holder.session),
            &lock.value[..],
            waiters,
        )
    });
    assert_eq!(
        summary.collect::<Vec<_>>(),
        [
            (LOCK, None, &b""[..], vec![id(3), id(2)]),
            ("locks/job@eu", Some(id(4)), b"eu", vec![id(5)])
        ]
    );
}
