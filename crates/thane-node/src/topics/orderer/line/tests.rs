//! Runs the line with requests that are held back, stall, give up and need a second attempt.

use std::collections::VecDeque;

use proptest::prelude::*;

use super::*;

/// The request that has submitted a write, and how.
type Write = (usize, Turn);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Arriving,
    Submitted,
    Succeeded,
    Failed,
}

struct Request {
    claim: Claim,
    /// Whether the voters refuse its first attempt.
    needs_retry: bool,
    state: State,
}

/// A member with its voters. It drives the line as `ConsistentKv` does.
struct World {
    line: Line<Write>,
    now: Instant,
    requests: Vec<Request>,
    /// The writes that have left the line.
    sent: VecDeque<Write>,
    /// The request of each write that has taken effect, in the order of the log.
    applied: Vec<usize>,
    /// Plants a bug: a first attempt frees its place.
    forgets_place: bool,
}

impl World {
    fn new() -> Self {
        Self {
            line: Line::default(),
            now: Instant::now(),
            requests: Vec::new(),
            sent: VecDeque::new(),
            applied: Vec::new(),
            forgets_place: false,
        }
    }

    fn arrive(&mut self, needs_retry: bool) -> usize {
        self.requests.push(Request {
            claim: self.line.claim(self.now),
            needs_retry,
            state: State::Arriving,
        });
        self.requests.len() - 1
    }

    fn submit(&mut self, id: usize) {
        self.requests[id].state = State::Submitted;
        if !self.requests[id].needs_retry {
            return self.fill(id, Turn::Last);
        }
        self.fill(id, Turn::More);
        if self.forgets_place {
            self.line.give_up(&mut self.requests[id].claim);
        }
    }

    fn fill(&mut self, id: usize, turn: Turn) {
        let claim = &mut self.requests[id].claim;
        if self.line.fill(claim, (id, turn), turn, self.now).is_err() {
            self.fail(id);
        }
    }

    fn fail(&mut self, id: usize) {
        self.requests[id].state = State::Failed;
        self.line.give_up(&mut self.requests[id].claim);
    }

    fn send(&mut self) {
        self.sent
            .extend(std::iter::from_fn(|| self.line.pop(self.now)));
    }

    /// Commits everything that was sent, as one round trip does.
    fn commit(&mut self) {
        for (id, turn) in std::mem::take(&mut self.sent) {
            if turn == Turn::More {
                self.fill(id, Turn::Last);
            } else {
                self.applied.push(id);
                self.requests[id].state = State::Succeeded;
            }
        }
    }

    fn finish(&mut self) {
        for id in 0..self.requests.len() {
            if self.requests[id].state == State::Arriving {
                self.submit(id);
            }
        }
        self.send();
        while !self.sent.is_empty() {
            self.commit();
            self.send();
        }
    }

    fn play(&mut self, event: Event) {
        let arriving = |nth: usize| {
            let mut ids = (0..self.requests.len()).rev();
            let is_arriving = |id: &usize| self.requests[*id].state == State::Arriving;
            ids.by_ref().filter(is_arriving).nth(nth)
        };
        match event {
            Event::Arrive(needs_retry) => _ = self.arrive(needs_retry),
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
            Event::Wait => {
                self.now += EMPTY_MAX / 2;
                self.line.expire(self.now);
            }
        }
    }

    /// Returns what differs from a member that applies its successful requests one by one.
    fn check(mut self) -> Vec<String> {
        self.finish();
        let mut problems = Vec::new();
        if !self.applied.is_sorted() {
            problems.push(format!("the log is {:?}", self.applied));
        }
        if !self.line.places.is_empty() || self.line.has_writes() {
            problems.push("the line is stuck".to_owned());
        }
        problems
    }
}

/// A number selects among the requests that are still arriving, starting with the newest.
#[derive(Debug, Clone, Copy)]
enum Event {
    Arrive(bool),
    Submit(usize),
    GiveUp(usize),
    Stall(usize),
    Send,
    Commit,
    Wait,
}

fn any_event() -> impl Strategy<Value = Event> {
    prop_oneof![
        8 => any::<bool>().prop_map(Event::Arrive),
        10 => (0..2_usize).prop_map(Event::Submit),
        1 => (0..3_usize).prop_map(Event::GiveUp),
        1 => (0..3_usize).prop_map(Event::Stall),
        5 => Just(Event::Send),
        3 => Just(Event::Commit),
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

#[test]
fn the_checks_catch_a_second_attempt_that_has_lost_its_place() {
    let mut world = World::new();
    world.forgets_place = true;
    world.arrive(true);
    world.arrive(false);
    assert_ne!(world.check(), Vec::<String>::new());
}

#[test]
fn only_a_write_that_was_held_back_is_refused_for_being_overtaken() {
    for (if_overtaken, state) in [
        (IfOvertaken::Send, State::Succeeded),
        (IfOvertaken::Refuse, State::Failed),
    ] {
        let mut world = World::new();
        let slow = world.arrive(false);
        let later = world.arrive(false);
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
    let held = world.arrive(false);
    for _ in 0..4 {
        let id = world.arrive(false);
        world.submit(id);
    }
    let last = world.arrive(false);
    assert!(!world.line.is_crowded(&world.requests[held].claim, 4));
    assert!(world.line.is_crowded(&world.requests[last].claim, 4));
}
