//! Runs the line against real consistent keys, with requests that are held back, stall, give up and
//! write unchanged values.

use std::collections::VecDeque;

use proptest::prelude::*;
use thane_core::consistent::{Check, ConsistentStore, Outcome};

use super::*;

const KEYS: [&str; 3] = ["a", "b", "c"];

fn put(key: &str, value: u8) -> Command {
    Command::Transact(vec![Step::Put {
        key: key.into(),
        value: vec![value].into(),
        flags: 0,
        expects: None,
    }])
}

/// The request that has submitted a command, and how.
type Write = (usize, Turn, Command);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Arriving,
    Submitted,
    Succeeded,
    Failed,
}

struct Request {
    claim: Claim,
    key: &'static str,
    value: u8,
    state: State,
}

/// A member with its voters. It drives the line as `ConsistentKv` does.
struct World {
    line: Line<Write>,
    now: Instant,
    requests: Vec<Request>,
    /// The writes that have left the line.
    sent: VecDeque<Write>,
    store: ConsistentStore,
    replica: ConsistentStore,
    /// The request of each write that has changed a key, in the order of the log.
    applied: Vec<usize>,
    /// Plants a bug: a probe frees its place.
    forgets_place: bool,
    problems: Vec<String>,
}

impl World {
    fn new() -> Self {
        Self {
            line: Line::default(),
            now: Instant::now(),
            requests: Vec::new(),
            sent: VecDeque::new(),
            store: ConsistentStore::default(),
            replica: ConsistentStore::default(),
            applied: Vec::new(),
            forgets_place: false,
            problems: Vec::new(),
        }
    }

    fn arrive(&mut self, key: &'static str, value: u8) -> usize {
        self.requests.push(Request {
            claim: self.line.claim(self.now),
            key,
            value,
            state: State::Arriving,
        });
        self.requests.len() - 1
    }

    fn submit(&mut self, id: usize) {
        let Request { key, value, .. } = self.requests[id];
        self.requests[id].state = State::Submitted;
        let Some(pair) = self.replica.get(key).filter(|it| it.value[..] == [value]) else {
            return self.fill(id, Turn::Last, put(key, value));
        };
        let probe = Command::Transact(vec![Step::Check {
            key: key.into(),
            is: Check::Modified(pair.modified),
        }]);
        self.fill(id, Turn::Probe, probe);
        if self.forgets_place {
            self.line.give_up(&mut self.requests[id].claim);
        }
    }

    fn fill(&mut self, id: usize, turn: Turn, command: Command) {
        let request = &mut self.requests[id];
        let effect = Some(Arc::new(put(request.key, request.value)));
        let write = ((id, turn, command), turn);
        let filled = self.line.fill(&mut request.claim, write, effect, self.now);
        if filled.is_err() {
            self.fail(id);
        }
    }

    fn fail(&mut self, id: usize) {
        self.requests[id].state = State::Failed;
        self.line.give_up(&mut self.requests[id].claim);
    }

    fn send(&mut self) {
        while let Some(departure) = self.line.pop(self.now) {
            match departure {
                Departure::Send(write) => self.sent.push_back(write),
                Departure::Skip((id, ..)) => self.requests[id].state = State::Succeeded,
            }
        }
    }

    /// Commits everything that was sent, as one round trip does.
    fn commit(&mut self) {
        for (id, turn, command) in std::mem::take(&mut self.sent) {
            let revision = self.store.revision() + 1;
            let outcome = self.store.apply(revision, 0, &command).outcome;
            let Request { key, value, .. } = self.requests[id];
            match (turn, outcome) {
                (Turn::Probe, Outcome::Done(_)) => self.fill(id, Turn::Confirm, command),
                (Turn::Probe, Outcome::Refused(_)) => self.fill(id, Turn::Last, put(key, value)),
                (Turn::Confirm, _) => self.requests[id].state = State::Succeeded,
                _ => self.record_write(id),
            }
        }
    }

    fn record_write(&mut self, id: usize) {
        let mut later = self.requests.iter().enumerate().skip(id + 1);
        if let Some((later, _)) = later.find(|(_, it)| it.state == State::Succeeded) {
            self.problems
                .push(format!("{id} was applied after {later} had succeeded"));
        }
        self.applied.push(id);
        self.requests[id].state = State::Succeeded;
    }

    /// Returns the number of round trips that the remaining requests take.
    fn finish(&mut self) -> usize {
        for id in 0..self.requests.len() {
            if self.requests[id].state == State::Arriving {
                self.submit(id);
            }
        }
        self.send();
        let mut rounds = 0;
        while !self.sent.is_empty() {
            self.commit();
            self.send();
            rounds += 1;
        }
        rounds
    }

    fn play(&mut self, event: Event) {
        let arriving = |nth: usize| {
            let mut ids = (0..self.requests.len()).rev();
            let is_arriving = |id: &usize| self.requests[*id].state == State::Arriving;
            ids.by_ref().filter(is_arriving).nth(nth)
        };
        match event {
            Event::Arrive(key, value) => _ = self.arrive(KEYS[key], value),
            Event::Submit(nth) => arriving(nth).into_iter().for_each(|id| self.submit(id)),
            Event::GiveUp(nth) => arriving(nth).into_iter().for_each(|id| self.fail(id)),
            Event::Stall(nth) => {
                if let Some(id) = arriving(nth) {
                    let claim = &mut self.requests[id].claim;
                    self.line.step_aside(claim, IfOvertaken::Refuse);
                }
            }
            Event::Send => self.send(),
            Event::Commit => self.commit(),
            Event::CatchUp => self.replica = self.store.clone(),
            Event::Wait => {
                self.now += EMPTY_MAX / 2;
                self.line.expire(self.now);
            }
        }
    }

    /// Returns what differs from a member that applies its successful requests one by one.
    fn check(mut self) -> Vec<String> {
        self.finish();
        for key in KEYS {
            let mut requests = self.requests.iter().rev();
            let last = requests.find(|it| it.key == key && it.state == State::Succeeded);
            let stored = self.store.get(key).map(|pair| pair.value[0]);
            if stored != last.map(|it| it.value) {
                self.problems.push(format!("{key} ends as {stored:?}"));
            }
        }
        if !self.applied.is_sorted() {
            self.problems.push(format!("the log is {:?}", self.applied));
        }
        if !self.line.places.is_empty() || self.line.has_writes() {
            self.problems.push("the line is stuck".to_owned());
        }
        self.problems
    }
}

/// A number selects among the requests that are still arriving, starting with the newest.
#[derive(Debug, Clone, Copy)]
enum Event {
    Arrive(usize, u8),
    Submit(usize),
    GiveUp(usize),
    Stall(usize),
    Send,
    Commit,
    CatchUp,
    Wait,
}

fn any_event() -> impl Strategy<Value = Event> {
    prop_oneof![
        8 => (0..KEYS.len(), 0..2_u8).prop_map(|(key, value)| Event::Arrive(key, value)),
        10 => (0..2_usize).prop_map(Event::Submit),
        1 => (0..3_usize).prop_map(Event::GiveUp),
        1 => (0..3_usize).prop_map(Event::Stall),
        5 => Just(Event::Send),
        3 => Just(Event::Commit),
        2 => Just(Event::CatchUp),
        1 => Just(Event::Wait),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn writes_take_effect_in_the_order_of_their_requests(
        events in proptest::collection::vec(any_event(), 0..120),
    ) {
        let mut world = World::new();
        for event in events {
            world.play(event);
        }
        prop_assert_eq!(world.check(), Vec::<String>::new());
    }
}

/// A world whose replica has these keys with the value 0.
fn with_keys(keys: &[&'static str]) -> World {
    let mut world = World::new();
    for key in keys {
        world.arrive(key, 0);
    }
    world.finish();
    world.replica = world.store.clone();
    world
}

#[test]
fn the_checks_catch_a_second_attempt_that_has_lost_its_place() {
    let mut world = with_keys(&["a"]);
    world.forgets_place = true;
    for (key, value) in [("a", 1), ("a", 0), ("b", 1)] {
        world.arrive(key, value);
    }
    assert_ne!(world.check(), Vec::<String>::new());
}

#[test]
fn unchanged_values_share_their_round_trips_and_keep_their_revision() {
    for (others, rounds) in [(0, 1), (1, 2)] {
        let mut world = with_keys(&["a", "b"]);
        for value in 1..=100 {
            world.arrive("a", 0);
            for _ in 0..others {
                world.arrive("b", value);
            }
        }
        assert_eq!(world.finish(), rounds);
        assert_eq!(world.store.get("a").unwrap().modified, 1);
        assert_eq!(world.check(), Vec::<String>::new());
    }
}

#[test]
fn only_a_write_that_was_held_back_is_refused_for_being_overtaken() {
    for (if_overtaken, state) in [
        (IfOvertaken::Send, State::Succeeded),
        (IfOvertaken::Refuse, State::Failed),
    ] {
        let mut world = World::new();
        let slow = world.arrive("a", 0);
        let later = world.arrive("b", 0);
        world.submit(later);
        world.send();
        assert!(world.sent.is_empty());

        let claim = &mut world.requests[slow].claim;
        world.line.step_aside(claim, if_overtaken);
        world.send();
        assert_eq!(world.sent.len(), 1);
        world.finish();
        assert_eq!(world.requests[slow].state, state);
    }
}

#[test]
fn the_first_places_are_never_crowded_out() {
    let mut world = World::new();
    let held = world.arrive("a", 0);
    for value in 0..4 {
        let id = world.arrive("b", value);
        world.submit(id);
    }
    let last = world.arrive("c", 0);
    assert!(!world.line.is_crowded(&world.requests[held].claim, 4));
    assert!(world.line.is_crowded(&world.requests[last].claim, 4));
}
