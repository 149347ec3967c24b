//! A partial replica and a voter, without a network. `thane-order` simulates both with Raft.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use thane_core::consistent::{
    Command, ConsistentStore, Epoch, OnEnd, Outcome, Pair, Part, Session, SessionId, Step,
};
use tokio::time::Instant;

use super::*;
use crate::consistent::{Replica, Scope};
use crate::topics::authority::wanted::PARTS_MAX;
use crate::topics::authority::{Assurance, Decided, Hints, Question};

struct Pairing {
    voter: Replica,
    /// The name under which the member knows the voter.
    voter_name: &'static str,
    /// Whether the voter ignores amendments, as in 0.1.4.
    is_old: bool,
    member: Replica,
    subscriptions: Subscriptions,
    now: Instant,
    /// The size of the responses so far, and of the requests.
    received: usize,
    sent: usize,
    /// A request that has not reached the voter yet.
    delayed: Option<Bytes>,
}

impl Pairing {
    fn new() -> Self {
        let pairing = Self {
            voter: Replica::default(),
            voter_name: "a",
            is_old: false,
            member: Replica::partial(),
            subscriptions: Subscriptions::default(),
            now: Instant::now(),
            received: 0,
            sent: 0,
            delayed: None,
        };
        pairing.commit(&Command::Lead { epoch: 7 });
        pairing
    }

    fn commit(&self, command: &Command) -> u64 {
        let revision = self.voter.revision() + 1;
        self.voter.apply([Decided {
            revision,
            time: 0,
            command: command.encode(),
        }]);
        revision
    }

    fn transact(&self, step: Step) -> u64 {
        self.commit(&Command::Transact(vec![step]))
    }

    fn put(&self, key: &str, bytes: usize) -> u64 {
        self.transact(Step::Put {
            key: key.into(),
            value: vec![self.voter.revision() as u8; bytes].into(),
            flags: 0,
            expects: None,
        })
    }

    fn hold(&mut self, part: &Part) -> Hold {
        let parts = std::slice::from_ref(part);
        self.subscriptions.hold(parts, Linger::Long, self.now)
    }

    fn request(&mut self, bytes_max: u64) -> Bytes {
        self.subscriptions.cancel();
        self.subscriptions.evict(self.now, true);
        let mut hints = Hints::default();
        self.subscriptions
            .request(self.voter_name, &mut hints, self.now);
        hints.wanted.as_mut().unwrap().bytes_max = bytes_max;
        let position = self.subscriptions.position();
        let request = hints.after(&Question::Follow {
            position,
            wait_ms: 0,
        });
        self.sent += request.len();
        request
    }

    fn respond(&mut self, bytes_max: u64) -> Bytes {
        let request = self.request(bytes_max);
        self.serve(&request)
    }

    fn serve(&self, request: &Bytes) -> Bytes {
        let (Question::Follow { position, .. }, hints) = Hints::split(request).unwrap() else {
            panic!("not a poll");
        };
        let reader = super::Reader {
            member: "member".to_owned(),
            replica: 0,
        };
        let wanted = hints.wanted.unwrap();
        let amendment = hints.amendment.as_ref().filter(|_| !self.is_old);
        let poll = self
            .voter
            .begin_poll(&reader, position, &wanted, amendment, self.now);
        let assurance = Assurance {
            leader: "a".to_owned(),
            revision: 0,
            age_ms: 0,
            is_diverged: false,
        };
        poll.excerpt().encode(&assurance)
    }

    /// Returns whether readers got a new store.
    fn receive(&mut self, response: &Bytes) -> bool {
        self.received += response.len();
        let (_, excerpt) = Excerpt::in_response(response).unwrap().unwrap();
        self.subscriptions.receive(excerpt, &self.member, self.now) == Some(true)
    }

    fn poll(&mut self, bytes_max: u64) -> bool {
        let response = self.respond(bytes_max);
        self.receive(&response)
    }

    /// Polls until nothing is missing, and returns the number of polls.
    fn settle(&mut self, bytes_max: u64) -> usize {
        for polls in 1..10_000 {
            if self.poll(bytes_max) && !self.subscriptions.is_urgent() {
                return polls;
            }
        }
        panic!("the replica never settles");
    }
}

/// Everything that a reader may see of a part.
fn contents(store: &ConsistentStore, part: &Part) -> String {
    let session = |id| {
        let without_value = |key: &Arc<str>| Pair {
            value: Bytes::new(),
            ..store.get(key).unwrap().clone()
        };
        let session = store.session(id)?;
        let locks: Vec<_> = store.locks_of(id).map(without_value).collect();
        Some(format!("{id} {session:?} {locks:?}"))
    };
    let found: Vec<_> = match part {
        Part::Summary | Part::Changes(_) => Vec::new(),
        Part::Key(key) => Vec::from_iter(store.get(key).map(|pair| format!("{pair:?}"))),
        Part::Prefix(prefix) => store
            .list(prefix, None)
            .map(|it| format!("{it:?}"))
            .collect(),
        Part::Session(id) => Vec::from_iter(session(*id)),
        Part::SessionsOf(member) => store
            .sessions_of(member)
            .filter_map(|it| session(it.0))
            .collect(),
        Part::Sessions => store.sessions().filter_map(|it| session(it.0)).collect(),
    };
    let delays: Vec<_> = store.delays_in(part).collect();
    let totals = (store.len(), store.bytes(), store.session_count());
    format!("{:?} {totals:?} {found:?} {delays:?}", store.position())
}

fn scope_of(part: &Part) -> Option<Scope> {
    match part {
        Part::Key(key) => Some(Scope::Key(key.to_string())),
        Part::Prefix(prefix) => Some(Scope::Prefix(prefix.to_string())),
        _ => None,
    }
}

#[derive(Debug, Clone)]
enum Event {
    Commit(Command),
    EndDelays,
    /// Enough keys that deleting their tree leaves no record of each.
    Fill(Arc<str>),
    Backup,
    Restore,
    /// The voters lose the commands since the backup.
    RollBack,
    Hold(Part),
    Release(usize),
    Wait,
    Poll(u64),
    /// The member changes its holds while the response is in flight.
    PollAndHold(u64, Part),
    LosePoll,
    /// A request stays in the network, and the one that was there arrives.
    DelayPoll,
    /// The member moves to a voter with the same keys, which may run 0.1.4.
    Switch {
        is_old: bool,
        is_noticed: bool,
    },
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let key = || "[ab](/[ab]){0,2}".prop_map(Arc::<str>::from);
    let prefix = || "([ab](/([ab]/?)?)?)?".prop_map(Arc::<str>::from);
    let id = || (0..4_u8).prop_map(|byte| SessionId::from_bytes([byte; 16]));
    let value = || any::<u8>().prop_map(|byte| Bytes::from(vec![byte; 20]));
    let part = || {
        prop_oneof![
            3 => key().prop_map(Part::Key),
            3 => prefix().prop_map(Part::Prefix),
            2 => id().prop_map(Part::Session),
            1 => "[mn]".prop_map(|member| Part::SessionsOf(member.into())),
            1 => Just(Part::Sessions),
            1 => prefix().prop_map(Part::Changes),
        ]
    };
    let step = prop_oneof![
        4 => (key(), value()).prop_map(|(key, value)| Step::Put { key, value, flags: 0, expects: None }),
        4 => (key(), value(), id()).prop_map(|(key, value, session)| Step::Acquire { key, value, flags: 0, session }),
        2 => (key(), value(), id()).prop_map(|(key, value, session)| Step::Release { key, value, flags: 0, session }),
        2 => key().prop_map(|key| Step::Delete { key, expects: None }),
        1 => prefix().prop_map(Step::DeleteTree),
    ];
    let open = (id(), "[mn]", any::<bool>()).prop_map(|(id, member, deletes)| {
        let session = Session {
            member,
            lock_delay_ms: 1000,
            on_end: if deletes {
                OnEnd::Delete
            } else {
                OnEnd::Release
            },
            ..Session::default()
        };
        Command::Open { id, session }
    });
    let bytes_max = || prop_oneof![Just(1), Just(150), Just(1 << 20)];
    let event = prop_oneof![
        30 => step.prop_map(|step| Event::Commit(Command::Transact(vec![step]))),
        8 => open.prop_map(Event::Commit),
        3 => id().prop_map(|id| Event::Commit(Command::End(id))),
        1 => id().prop_map(|id| Event::Commit(Command::Renew(id))),
        3 => Just(Event::EndDelays),
        1 => key().prop_map(Event::Fill),
        2 => Just(Event::Backup),
        1 => Just(Event::Restore),
        1 => Just(Event::RollBack),
        8 => part().prop_map(Event::Hold),
        6 => any::<usize>().prop_map(Event::Release),
        4 => Just(Event::Wait),
        25 => bytes_max().prop_map(Event::Poll),
        4 => (bytes_max(), part()).prop_map(|(bytes, part)| Event::PollAndHold(bytes, part)),
        2 => Just(Event::LosePoll),
        3 => Just(Event::DelayPoll),
        2 => (0..4, any::<bool>()).prop_map(|(age, is_noticed)| Event::Switch { is_old: age == 0, is_noticed }),
    ];
    proptest::collection::vec(event, 1..150)
}

/// The last index of each listing, which outlasts its readers.
type Indexes = BTreeMap<Scope, u64>;

/// A client that holds a part, and what it saw last.
struct Reader {
    part: Part,
    _hold: Hold,
    seen: Option<(Vec<Pair>, u64)>,
}

impl Reader {
    /// Compares the part with the voter's at the same revision. A change must raise the index.
    fn check(&mut self, pairing: &Pairing, full: &ConsistentStore, indexes: &mut Indexes) {
        if !pairing.subscriptions.covers(&self.part) {
            assert!(
                self.seen.is_none(),
                "{:?} was evicted while in use",
                self.part
            );
            return;
        }
        let held = pairing.member.read(|store| contents(store, &self.part));
        assert_eq!(held, contents(full, &self.part), "{:?}", self.part);

        let (Some(scope), Some(text)) = (scope_of(&self.part), self.part.text()) else {
            return;
        };
        let pairs = full
            .list(text, None)
            .filter(|it| self.part.has_key(&it.key));
        let pairs: Vec<_> = pairs.cloned().collect();
        let ((), index) = pairing.member.read_scope(&scope, |_| ());
        if matches!(scope, Scope::Prefix(_)) {
            let earlier = indexes.insert(scope.clone(), index);
            assert!(
                Some(index) >= earlier,
                "{scope:?}: {index} after {earlier:?}"
            );
        }
        if let Some((before, known)) = self.seen.replace((pairs.clone(), index)) {
            assert!(
                before == pairs || index > known,
                "{scope:?}: {index} after {known}"
            );
        }
    }
}

fn run(events: Vec<Event>) {
    let mut pairing = Pairing::new();
    let mut readers: Vec<Reader> = Vec::new();
    let mut backup = pairing.voter.read(Clone::clone);
    // The full store at the revision of the partial one.
    let mut full = ConsistentStore::default();
    let mut has_restored = false;
    let mut indexes = Indexes::new();
    for (event, epoch) in events.into_iter().chain([Event::Poll(0)]).zip(100..) {
        let mut is_published = false;
        match event {
            Event::Commit(command) => _ = pairing.commit(&command),
            Event::EndDelays => {
                let store = pairing.voter.read(Clone::clone);
                for (key, delay) in store.delays() {
                    let (key, since) = (Arc::clone(key), delay.since);
                    pairing.commit(&Command::EndDelay { key, since });
                }
            }
            Event::Fill(key) => (0..260).for_each(|n| _ = pairing.put(&format!("{key}/{n}"), 1)),
            Event::Backup => backup = pairing.voter.read(Clone::clone),
            Event::Restore => {
                let first = pairing.voter.revision() + 1;
                let epoch = Epoch { id: epoch, first };
                let restored = pairing.voter.read(|it| it.restored(backup.backup(), epoch));
                pairing.voter.install(restored.unwrap());
                has_restored = true;
            }
            Event::RollBack => {
                let revision = pairing.voter.revision() + 1;
                pairing.voter.install(backup.clone());
                let command = Command::Lead { epoch }.encode();
                pairing.voter.apply([Decided {
                    revision,
                    time: 0,
                    command,
                }]);
                has_restored = true;
            }
            Event::Hold(part) => readers.push(Reader {
                _hold: pairing.hold(&part),
                part,
                seen: None,
            }),
            Event::Release(at) if !readers.is_empty() => _ = readers.remove(at % readers.len()),
            Event::Release(_) => {}
            Event::Wait => pairing.now += Duration::from_secs(600),
            Event::Poll(0) => is_published = pairing.settle(300) > 0,
            Event::Poll(bytes_max) => is_published = pairing.poll(bytes_max),
            Event::PollAndHold(bytes_max, part) => {
                let response = pairing.respond(bytes_max);
                readers.push(Reader {
                    _hold: pairing.hold(&part),
                    part,
                    seen: None,
                });
                is_published = pairing.receive(&response);
            }
            Event::LosePoll => _ = pairing.respond(1),
            Event::DelayPoll => {
                let request = pairing.request(1);
                if let Some(earlier) = pairing.delayed.replace(request) {
                    pairing.serve(&earlier);
                }
            }
            Event::Switch { is_old, is_noticed } => {
                pairing.voter.subscribers().clear();
                pairing.is_old = is_old;
                if is_noticed {
                    pairing.voter_name = if pairing.voter_name == "a" { "b" } else { "a" };
                }
            }
        }
        if is_published {
            full = pairing.voter.read(Clone::clone);
            if std::mem::take(&mut has_restored) {
                // Only a restore may lower an index.
                indexes.clear();
                for reader in &mut readers {
                    reader.seen = None;
                }
            }
        }
        for reader in &mut readers {
            reader.check(&pairing, &full, &mut indexes);
        }
    }

    assert!(
        readers
            .iter()
            .all(|it| pairing.subscriptions.covers(&it.part))
    );
    drop(readers);
    pairing.now += Duration::from_secs(600);
    pairing.settle(1);
    let left = pairing.member.read(|store| store.cached_pairs().len());
    assert_eq!(left, 0, "unused keys must be freed");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn a_partial_replica_equals_the_filtered_full_one(events in events()) {
        run(events);
    }
}

#[test]
#[should_panic(expected = "does not cover it")]
fn a_key_that_is_not_covered_never_looks_absent() {
    let mut pairing = Pairing::new();
    pairing.put("other", 1);
    let _hold = pairing.hold(&Part::Key("own".into()));
    pairing.settle(1000);
    pairing.member.read(|store| store.get("other").is_none());
}

#[test]
fn other_keys_and_sessions_cost_nothing() {
    let mut pairing = Pairing::new();
    let parts = [
        Part::Prefix("own/".into()),
        Part::Session(SessionId::default()),
    ];
    let _holds = parts.each_ref().map(|part| pairing.hold(part));
    pairing.put("own/key", 10);
    pairing.settle(1000);
    for number in 1..200 {
        pairing.put(&format!("other/{number}"), 10_000);
        let (id, session) = (SessionId::from_bytes([number; 16]), Session::default());
        pairing.commit(&Command::Open { id, session });
    }

    pairing.received = 0;
    assert_eq!(pairing.settle(1000), 1);
    assert!(pairing.received < 55, "{} bytes", pairing.received);
}

#[test]
fn a_large_prefix_loads_in_pages_while_a_watched_key_stays_current() {
    let mut pairing = Pairing::new();
    (0..500).for_each(|n| _ = pairing.put(&format!("bulk/{n:03}"), 1000));
    let _watched = pairing.hold(&Part::Key("watched".into()));
    pairing.settle(10_000);

    let bulk = Part::Prefix("bulk/".into());
    let _bulk = pairing.hold(&bulk);
    pairing.received = 0;
    let mut pages = 0;
    while !pairing.subscriptions.covers(&bulk) {
        pairing.put(&format!("bulk/{:03}", pages * 7), 1000);
        let revision = pairing.put("watched", 1);
        assert!(pairing.poll(10_000));
        let seen = pairing
            .member
            .read(|store| store.get("watched").unwrap().modified);
        assert_eq!(seen, revision);
        pages += 1;
    }
    assert!((50..70).contains(&pages), "{pages} pages");
    assert!(pairing.received < 650_000, "{} bytes", pairing.received);
    let [held, full] =
        [&pairing.member, &pairing.voter].map(|it| it.read(|it| contents(it, &bulk)));
    assert_eq!(held, full);
}

#[test]
fn a_new_part_takes_the_index_of_an_earlier_deletion_from_the_voter() {
    let mut pairing = Pairing::new();
    pairing.put("app/a", 1);
    pairing.put("app/b", 1);
    let (key, expects) = ("app/b".into(), None);
    let deleted = pairing.transact(Step::Delete { key, expects });
    pairing.put("other", 1);

    let _hold = pairing.hold(&Part::Prefix("app/".into()));
    pairing.settle(1000);
    for scope in [Scope::Prefix("app/".into()), Scope::Key("app/b".into())] {
        assert_eq!(pairing.member.read_scope(&scope, |_| ()).1, deleted);
    }
}

#[test]
fn a_large_outcome_arrives_in_pages() {
    let mut pairing = Pairing::new();
    (0..50).for_each(|n| _ = pairing.put(&format!("tree/{n}"), 1000));
    let revision = pairing.transact(Step::GetTree("tree/".into()));
    let mut outcome = pairing.subscriptions.await_outcome(revision, pairing.now);
    assert!(pairing.settle(5000) >= 10);
    let outcome = outcome.try_recv().unwrap();
    assert!(matches!(&outcome, Some(Outcome::Done(pairs)) if pairs.len() == 50));
    assert_eq!(outcome, pairing.voter.outcome(revision));
}

#[test]
fn unused_parts_are_bounded_and_outlast_an_outage() {
    let mut pairing = Pairing::new();
    for number in 0..1000 {
        pairing.now += Duration::from_millis(1);
        let _hold = pairing.hold(&Part::Key(number.to_string().into()));
        pairing.settle(1000);
    }
    pairing.now += Duration::from_secs(1);
    pairing.settle(1000);
    assert_eq!(pairing.subscriptions.parts().count(), 128);
    assert!(pairing.subscriptions.covers(&Part::Key("999".into())));

    pairing.now += Duration::from_secs(3600);
    pairing.subscriptions.evict(pairing.now, false);
    assert_eq!(pairing.subscriptions.parts().count(), 128);
    pairing.now += Duration::from_secs(1);
    pairing.subscriptions.evict(pairing.now, true);
    assert!(pairing.subscriptions.is_idle());
}

#[test]
fn too_many_parts_are_replaced_by_everything_until_they_are_released() {
    let mut pairing = Pairing::new();
    pairing.put("unrelated", 1);
    let parts = (0..=2 * PARTS_MAX).map(|number| Part::Key(number.to_string().into()));
    let holds: BTreeMap<_, _> = parts
        .map(|part| (part.clone(), pairing.hold(&part)))
        .collect();
    pairing.settle(1 << 20);
    assert!(holds.keys().all(|part| pairing.subscriptions.covers(part)));
    assert_eq!(
        pairing.subscriptions.parts().count(),
        Part::everything().len()
    );

    drop(holds);
    for _ in 0..3 {
        pairing.now += Duration::from_secs(600);
        pairing.settle(1 << 20);
    }
    assert!(pairing.subscriptions.is_idle());
}

#[test]
fn lookups_that_fail_during_an_outage_displace_no_loaded_key() {
    let mut pairing = Pairing::new();
    let setting = Part::Key("setting".into());
    let hold = pairing.hold(&setting);
    pairing.settle(1000);
    drop(hold);
    for number in 0..500 {
        pairing.now += Duration::from_millis(10);
        drop(pairing.hold(&Part::Key(format!("customers/{number}").into())));
        pairing.subscriptions.evict(pairing.now, false);
    }
    assert!(pairing.subscriptions.covers(&setting));
}

#[test]
fn an_unused_prefix_that_outruns_the_line_is_dropped() {
    let mut pairing = Pairing::new();
    let (jobs, price) = (Part::Prefix("jobs/".into()), Part::Key("price".into()));
    let listing = pairing.hold(&jobs);
    let _watch = pairing.hold(&price);
    pairing.settle(1000);
    drop(listing);
    let is_current = |_| {
        pairing.now += Duration::from_secs(1);
        for number in 0..10 {
            pairing.put(&format!("jobs/{number}"), 1000);
        }
        pairing.poll(1000)
    };
    assert_eq!((0..10).position(is_current), Some(3));
    assert!(pairing.subscriptions.covers(&price) && !pairing.subscriptions.covers(&jobs));
}

#[test]
fn the_deletion_of_a_neighboring_tree_reloads_nothing() {
    let mut pairing = Pairing::new();
    for number in 0..300 {
        pairing.put(&format!("app/prices/{number}"), 1000);
        pairing.put(&format!("app/tmp/{number}"), 1);
    }
    let _watch = pairing.hold(&Part::Prefix("app/prices/".into()));
    pairing.settle(100_000);
    pairing.received = 0;
    pairing.transact(Step::DeleteTree("app/tmp/".into()));
    pairing.settle(100_000);
    assert!(pairing.received < 200, "{}", pairing.received);
}

fn watch_keys(pairing: &mut Pairing, count: usize) -> Vec<Hold> {
    let watch = |number| {
        let key = format!("config/service-{number}");
        pairing.put(&key, 1);
        pairing.hold(&Part::Key(key.into()))
    };
    let holds = (0..count).map(watch).collect();
    pairing.settle(1 << 20);
    holds
}

/// The bytes that an idle poll, a change and a first read take.
fn costs(pairing: &mut Pairing) -> [usize; 3] {
    let steps: [fn(&mut Pairing) -> Hold; 3] = [
        |_| Hold::default(),
        |pairing| {
            pairing.put("config/service-0", 1);
            Hold::default()
        },
        |pairing| pairing.hold(&Part::Key("new".into())),
    ];
    steps.map(|step| {
        let before = pairing.sent + pairing.received;
        let _hold = step(pairing);
        assert_eq!(pairing.settle(1 << 20), 1);
        pairing.sent + pairing.received - before
    })
}

#[test]
fn a_poll_costs_the_same_with_thousands_of_watches() {
    let [few, many] = [1, 4000].map(|count| {
        let mut pairing = Pairing::new();
        let _holds = watch_keys(&mut pairing, count);
        costs(&mut pairing)
    });
    for (few, many) in few.into_iter().zip(many) {
        assert!(many <= few + 25, "{many} bytes, and {few} with one watch");
    }
}

#[test]
fn a_voter_without_room_still_serves_every_change_and_idle_members_free_theirs() {
    let mut pairing = Pairing::new();
    pairing.voter.subscribers().bytes_max = 10_000;
    let mut holds = watch_keys(&mut pairing, 100);
    assert!(pairing.subscriptions.is_turned_away());
    assert_eq!(pairing.voter.subscribed_bytes().0, 0);
    let revision = pairing.put("config/service-7", 1);
    pairing.settle(1000);
    let scope = Scope::Key("config/service-7".into());
    assert_eq!(pairing.member.read_scope(&scope, |_| ()).1, revision);

    holds.truncate(10);
    pairing.now += Duration::from_secs(600);
    pairing.settle(1000);
    assert!(!pairing.subscriptions.is_turned_away());
    assert!(pairing.voter.subscribed_bytes().0 > 0);
    let later = pairing.now + Duration::from_secs(600);
    pairing.voter.forget_idle_members(later);
    assert_eq!(pairing.voter.subscribed_bytes().0, 0);
}

#[test]
fn a_load_beyond_the_memory_fails_after_one_page_and_displaces_nothing() {
    let mut pairing = Pairing::new();
    pairing.subscriptions.limit_memory(100_000);
    for (directory, count) in [("old", 60), ("new", 60), ("huge", 200)] {
        (0..count).for_each(|n| _ = pairing.put(&format!("{directory}/{n}"), 1000));
    }
    let [old, new, huge] = ["old/", "new/", "huge/"].map(|it| Part::Prefix(it.into()));
    drop(pairing.hold(&old));
    pairing.settle(10_000);

    let _huge = pairing.hold(&huge);
    assert_eq!(pairing.settle(10_000), 1);
    assert!(pairing.subscriptions.oversized(&[huge]).is_some());
    assert!(pairing.subscriptions.covers(&old));
    assert_eq!(pairing.member.read(|it| it.cached_pairs().len()), 60);

    let _new = pairing.hold(&new);
    pairing.settle(10_000);
    assert!(pairing.subscriptions.covers(&new) && !pairing.subscriptions.covers(&old));
    let _old = pairing.hold(&old);
    pairing.settle(10_000);
    assert!(pairing.subscriptions.oversized(&[old]).is_some());
}

#[test]
fn a_key_never_loads_from_before_the_members_own_write() {
    let mut pairing = Pairing::new();
    let key = Part::Key("own".into());
    // The leader has committed the write, and this voter has yet to apply it.
    let written = pairing.voter.revision() + 1;
    assert!(
        !pairing
            .subscriptions
            .note_seen(std::slice::from_ref(&key), written)
    );
    let _hold = pairing.hold(&key);
    pairing.poll(1000);
    assert!(!pairing.subscriptions.covers(&key));
    pairing.put("own", 1);
    pairing.poll(1000);
    assert!(pairing.member.read(|store| store.get("own").is_some()));
    assert!(pairing.subscriptions.note_seen(&[key], written + 1));
}

#[test]
fn parts_beyond_the_limit_fail_if_all_keys_do_not_fit_into_memory() {
    let mut pairing = Pairing::new();
    pairing.subscriptions.limit_memory(100_000);
    (0..50).for_each(|n| _ = pairing.put(&format!("bulk/{n}"), 10_000));
    let parts = (0..PARTS_MAX + 10).map(|number| Part::Key(number.to_string().into()));
    let parts: Vec<_> = parts.collect();
    let _holds: Vec<_> = parts.iter().map(|part| pairing.hold(part)).collect();
    pairing.settle(1 << 20);
    let subscriptions = &pairing.subscriptions;
    let failed = parts
        .chunks(1)
        .filter(|it| subscriptions.oversized(it).is_some());
    assert_eq!(failed.count(), 10);
    let loaded = parts.iter().filter(|part| subscriptions.covers(part));
    assert_eq!(loaded.count(), PARTS_MAX);
}
