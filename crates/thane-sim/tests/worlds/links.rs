//! Links between cells: on slow, lossy and broken paths, and under load.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use thane_core::cells::{self, CallError, Command, Links, Notification, Request};
use thane_core::{Config, Key, KeyCommand, Keyring, Output, Time};
use thane_sim::fleet::{Fleet, Shape};
use thane_sim::{Crash, Effect, HostId, Hosts, Latency, LinkFault, Loss, ProcessId, Saboteur};

const SECOND: Duration = Duration::from_secs(1);
/// The contact responds with as many bytes as the request names, or not until it is told to.
const LOOKUP: u8 = 32;
const BLOCK: u8 = 33;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Read,
    Write,
    Event,
}

#[derive(Debug, Default)]
struct Wiretap {
    notifications: Vec<(HostId, Notification)>,
    /// The bytes that each host has written to streams, and the most that one host wrote at one
    /// instant.
    written: BTreeMap<HostId, usize>,
    burst: Option<(Time, HostId, usize)>,
    burst_max: usize,
}

/// Takes the place of the fleet's application.
#[derive(Debug, Clone)]
struct Tap(Arc<Mutex<Wiretap>>);

impl Saboteur for Tap {
    fn puts_out(
        &mut self,
        at: Time,
        ProcessId { host, .. }: ProcessId,
        output: Output,
    ) -> Vec<Output> {
        let mut tap = self.0.lock().unwrap();
        match &output {
            Output::Told {
                layer: cells::NUMBER,
                what,
            } => {
                tap.notifications
                    .push((host, Notification::decode(what).unwrap()));
                return Vec::new();
            }
            Output::Write { bytes, .. } => {
                *tap.written.entry(host).or_default() += bytes.len();
                let before = tap
                    .burst
                    .filter(|(then, writer, _)| (*then, *writer) == (at, host));
                let burst = before.map_or(0, |(.., bytes)| bytes) + bytes.len();
                tap.burst = Some((at, host, burst));
                tap.burst_max = tap.burst_max.max(burst);
            }
            _ => {}
        }
        vec![output]
    }
}

/// Two cells. Calls go from the last member of the first cell to the second cell.
struct Lab {
    fleet: Fleet,
    tap: Tap,
    caller: HostId,
    calls: u64,
    ended: BTreeMap<u64, (Time, Result<Bytes, CallError>)>,
    /// How often each call was executed.
    executed: BTreeMap<u64, usize>,
    blocked: BTreeSet<(HostId, u64)>,
}

fn pattern(size: usize) -> Bytes {
    (0..size).map(|index| (index % 251) as u8).collect()
}

fn with_gateways(config: &mut Config, place: usize) {
    config.cell.as_mut().unwrap().is_gateway = place == 0;
}

fn key(byte: u8) -> Key {
    Key::new(&[byte; 32]).unwrap()
}

impl Lab {
    fn new(seed: u64, members: usize, configure: impl Fn(&mut Config, usize)) -> Self {
        let mut fleet = Fleet::new(seed, Shape { cells: 2, members }, |config, place| {
            config.compression = false;
            configure(config, place);
        });
        fleet.start_warm(|_| ());
        fleet.run_for(20 * SECOND);
        let tap = Tap(Arc::default());
        for host in fleet.world.hosts() {
            fleet.world.sabotage(host, tap.clone());
        }
        let caller = HostId::numbered(members - 1);
        let ended = BTreeMap::new();
        let executed = BTreeMap::new();
        Self {
            fleet,
            tap,
            caller,
            calls: 0,
            ended,
            executed,
            blocked: BTreeSet::new(),
        }
    }

    fn tap(&self) -> MutexGuard<'_, Wiretap> {
        self.tap.0.lock().unwrap()
    }

    fn between_cells(&self, effect: Effect) -> LinkFault {
        let [from, to] = [0, 1].map(|cell| Hosts::Only(self.fleet.hosts_of(cell)));
        LinkFault {
            from,
            to,
            both_ways: true,
            effect,
            flapping: None,
        }
    }

    fn afflict(&mut self, effect: Effect) {
        self.fleet.world.begin_fault(self.between_cells(effect));
    }

    fn command(&mut self, host: HostId, command: &Command) {
        self.fleet.world.command(host, |node, now| {
            node.command_layer(now, cells::NUMBER, &command.encode())
        });
    }

    fn links(&self, host: HostId) -> Links {
        Links::of(self.fleet.world.node(host).unwrap())
    }

    /// The contact to which the caller has a link.
    fn contact(&self) -> HostId {
        self.fleet
            .hosts_of(1)
            .into_iter()
            .find(|host| self.links(*host).incoming > 0)
            .unwrap()
    }

    fn start(&mut self, kind: Kind, service: u8, size: usize) -> u64 {
        self.calls += 1;
        let id = self.calls;
        let retry_for = 30 * SECOND * u32::from(kind == Kind::Event);
        let request = Request {
            cell: "cell-2".into(),
            service,
            body: format!("{id} {size}").into(),
            retry_for,
        };
        let command = match kind {
            Kind::Read => Command::Stream {
                id,
                request,
                is_repeatable: true,
            },
            Kind::Write | Kind::Event => Command::Call { id, request },
        };
        self.command(self.caller, &command);
        id
    }

    fn serve(&mut self) {
        let notifications = std::mem::take(&mut self.tap().notifications);
        for (host, notification) in notifications {
            match notification {
                Notification::Called {
                    stream,
                    service,
                    body,
                } => {
                    let mut words = str::from_utf8(&body)
                        .unwrap()
                        .split(' ')
                        .map(|word| word.parse().unwrap());
                    *self.executed.entry(words.next().unwrap()).or_default() += 1;
                    if service == BLOCK {
                        self.blocked.insert((host, stream));
                    } else {
                        let answer = Ok(pattern(words.next().unwrap() as usize));
                        self.command(host, &Command::Answer { stream, answer });
                    }
                }
                Notification::Abandoned { stream } => _ = self.blocked.remove(&(host, stream)),
                Notification::Ended { id, answer, .. } => {
                    assert!(
                        self.ended
                            .insert(id, (self.fleet.world.now(), answer))
                            .is_none(),
                        "{id} ends twice"
                    );
                }
            }
        }
    }

    fn run_until(&mut self, within: Duration, is_done: impl Fn(&Self) -> bool) -> bool {
        let end = self.fleet.world.now() + within;
        loop {
            self.serve();
            if is_done(self) || self.fleet.world.now() >= end {
                return is_done(self);
            }
            assert!(self.fleet.world.step(), "{:?}", self.fleet.verdict());
        }
    }

    fn run_for(&mut self, span: Duration) {
        self.run_until(span, |_| false);
    }

    fn finish(&mut self, id: u64) -> Result<Bytes, CallError> {
        assert!(
            self.run_until(120 * SECOND, |lab| lab.ended.contains_key(&id)),
            "call {id} never ends"
        );
        self.ended[&id].1.clone()
    }

    /// Makes a small call that must succeed, and returns its duration.
    fn time(&mut self, kind: Kind) -> Duration {
        let begun = self.fleet.world.now();
        let id = self.start(kind, LOOKUP, 100);
        assert_eq!(self.finish(id), Ok(pattern(100)));
        self.ended[&id].0.since(begun)
    }

    fn failure(&mut self) -> String {
        let id = self.start(Kind::Write, LOOKUP, 0);
        match self.finish(id) {
            Err(CallError::Unreached(reason)) => reason,
            other => panic!("{other:?}"),
        }
    }

    fn wake(&mut self, size: usize) {
        for (host, stream) in std::mem::take(&mut self.blocked) {
            self.command(
                host,
                &Command::Answer {
                    stream,
                    answer: Ok(pattern(size)),
                },
            );
        }
    }
}

#[test]
fn a_lookup_takes_one_round_trip_of_up_to_three_seconds() {
    for (millis, configure) in [
        (200, with_gateways as fn(&mut _, _)),
        (1200, |_, _| ()),
        (2880, with_gateways),
    ] {
        let mut lab = Lab::new(1, 3, configure);
        let added = Duration::from_millis(millis);
        lab.afflict(Effect::Delay(Latency::Constant(added / 2)));
        lab.time(Kind::Read);
        // The fleet's own round trips add up to 120 ms.
        let expected = added..added + Duration::from_millis(130);
        for _ in 0..3 {
            lab.run_for(10 * SECOND);
            let took = lab.time(Kind::Read);
            assert!(
                expected.contains(&took),
                "{took:?} for a round trip of {added:?}"
            );
        }
        let measured = lab.links(lab.caller).distances["cell-2"].round_trip;
        assert!(
            expected.contains(&measured),
            "{measured:?} for a round trip of {added:?}"
        );
        lab.time(Kind::Event);
        assert!(
            lab.executed.values().all(|count| *count == 1),
            "{:?}",
            lab.executed
        );
    }
}

#[test]
fn a_link_survives_a_path_that_suddenly_becomes_slow() {
    let mut lab = Lab::new(1, 1, |_, _| ());
    lab.time(Kind::Read);
    let blocking = lab.start(Kind::Write, BLOCK, 0);
    lab.run_for(SECOND);
    lab.afflict(Effect::Delay(Latency::Constant(SECOND * 3 / 2)));
    lab.run_for(30 * SECOND);
    lab.time(Kind::Read);
    lab.wake(1);
    assert_eq!(lab.finish(blocking), Ok(pattern(1)));
}

#[test]
fn an_idle_link_is_silent_and_then_closes() {
    let mut lab = Lab::new(1, 1, |_, _| ());
    lab.time(Kind::Read);
    let contact = lab.contact();
    lab.run_for(50 * SECOND);
    assert_eq!(
        (lab.links(lab.caller).outgoing, lab.links(contact).incoming),
        (1, 1)
    );
    assert!(
        lab.tap().written[&lab.caller] < 300,
        "{:?}",
        lab.tap().written
    );
    lab.run_for(15 * SECOND);
    assert_eq!(
        (lab.links(lab.caller).outgoing, lab.links(contact).incoming),
        (0, 0)
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn ten_thousand_blocking_queries_through_a_gateway_delay_no_other_call() {
    let mut lab = Lab::new(1, 2, with_gateways);
    lab.time(Kind::Read);
    let alone = lab.time(Kind::Read);
    let queries: Vec<_> = (0..10_000)
        .map(|_| lab.start(Kind::Read, BLOCK, 0))
        .collect();
    lab.run_for(100 * SECOND);
    assert_eq!((lab.blocked.len(), lab.ended.len()), (10_000, 2));
    assert!(lab.time(Kind::Read) < alone * 3 / 2 && lab.time(Kind::Event) < alone * 3);
    lab.wake(500);
    lab.time(Kind::Read);
    assert!(
        lab.ended.len() < 1000,
        "{} responses arrived before the lookup's",
        lab.ended.len()
    );
    assert!(
        queries
            .into_iter()
            .all(|id| lab.finish(id) == Ok(pattern(500)))
    );
    assert_eq!(lab.links(lab.contact()).calls_incoming, 0);
}

#[test]
fn a_large_response_streams_in_small_bursts_and_lets_other_calls_pass() {
    let mut lab = Lab::new(1, 2, with_gateways);
    let size = 12 << 20;
    lab.time(Kind::Read);
    let alone = lab.time(Kind::Read);
    let large = lab.start(Kind::Write, LOOKUP, size);
    lab.run_for(alone);
    assert!(lab.time(Kind::Read) < alone * 3 && !lab.ended.contains_key(&large));
    assert!(lab.finish(large) == Ok(pattern(size)));
    assert!(
        lab.tap().burst_max < 512 << 10,
        "{} bytes at one instant",
        lab.tap().burst_max
    );
}

#[test]
fn a_gateway_fetches_no_more_than_its_member_takes() {
    let mut lab = Lab::new(1, 3, with_gateways);
    let size = 12 << 20;
    // The auditor permits suspicions only in a cell that has had a failure.
    lab.fleet.world.crash(HostId::numbered(1), Crash::Process);
    let large = lab.start(Kind::Write, BLOCK, 0);
    assert!(lab.run_until(SECOND, |lab| !lab.blocked.is_empty()));
    let contact = lab.contact();
    lab.fleet.world.pause(lab.caller, 5 * SECOND);
    lab.wake(size);
    lab.run_for(4 * SECOND);
    assert!(
        lab.tap().written[&contact] < 5 << 20,
        "{:?}",
        lab.tap().written
    );
    assert!(lab.finish(large) == Ok(pattern(size)));
}

#[test]
fn a_large_request_arrives_whole() {
    let mut lab = Lab::new(1, 2, with_gateways);
    let body = format!("1 {:01$}", 7, 60_000) + &" 0".repeat(500_000);
    let request = Request {
        cell: "cell-2".into(),
        service: LOOKUP,
        body: body.into(),
        retry_for: Duration::ZERO,
    };
    lab.command(lab.caller, &Command::Call { id: 1, request });
    assert_eq!(lab.finish(1), Ok(pattern(7)));
}

#[test]
fn calls_avoid_a_contact_whose_machine_died_silently() {
    for kind in [Kind::Read, Kind::Write, Kind::Event] {
        let mut lab = Lab::new(1, 4, |_, _| ());
        lab.time(Kind::Read);
        lab.run_for(2 * SECOND * u32::from(kind == Kind::Write));
        lab.fleet.world.crash(lab.contact(), Crash::Machine);
        let took = lab.time(kind);
        assert!(took < 3 * SECOND / 2, "{kind:?} took {took:?}");
    }
}

#[test]
fn a_cut_link_leaves_sent_writes_uncertain_and_later_ones_unreached() {
    let mut lab = Lab::new(1, 2, |_, _| ());
    let write = lab.start(Kind::Write, BLOCK, 0);
    lab.run_for(2 * SECOND);
    let begun = lab.fleet.world.now();
    lab.afflict(Effect::Cut);
    assert_eq!(lab.finish(write), Err(CallError::Uncertain));
    assert!(lab.fleet.world.now().since(begun) < 13 * SECOND);
    assert!(lab.failure().contains("timed out"));
    assert!(
        lab.run_until(100 * SECOND, |lab| lab.blocked.is_empty()),
        "the contact keeps working on it"
    );
    assert_eq!(lab.executed, [(write, 1)].into());
}

#[test]
fn a_blocking_query_moves_to_another_contact() {
    let mut lab = Lab::new(1, 4, |_, _| ());
    let query = lab.start(Kind::Read, BLOCK, 0);
    lab.run_for(10 * SECOND);
    let (contact, _) = lab.blocked.pop_first().unwrap();
    lab.fleet.world.crash(contact, Crash::Machine);
    assert!(lab.run_until(15 * SECOND, |lab| !lab.blocked.is_empty()));
    lab.wake(1);
    assert_eq!(lab.finish(query), Ok(pattern(1)));
}

#[test]
fn canceling_a_call_stops_the_work_behind_two_gateways() {
    let mut lab = Lab::new(1, 2, with_gateways);
    let id = lab.start(Kind::Read, BLOCK, 0);
    assert!(lab.run_until(SECOND, |lab| !lab.blocked.is_empty()));
    lab.command(lab.caller, &Command::Cancel { id });
    assert!(lab.run_until(SECOND, |lab| lab.blocked.is_empty()) && lab.ended.is_empty());
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn no_write_is_executed_twice_or_reported_wrongly_on_a_bad_network() {
    let mut outcomes = [0; 3];
    for seed in 0..12 {
        let mut lab = Lab::new(
            seed,
            3,
            if seed % 2 == 0 {
                with_gateways
            } else {
                |_: &mut _, _| ()
            },
        );
        lab.afflict(Effect::Loss(Loss::Uniform(0.1)));
        lab.fleet.world.network_mut().quality.stream_breaks = 0.03;
        for step in 0..120 {
            if step % 40 == 15 {
                lab.fleet
                    .world
                    .fault_for(lab.between_cells(Effect::Cut), SECOND * (1 + seed as u32));
            }
            lab.start([Kind::Write, Kind::Event][step % 2], LOOKUP, step * 300);
            lab.run_for(Duration::from_millis(150 * (step as u64 % 7)));
        }
        lab.run_for(100 * SECOND);
        for id in 1..=lab.calls {
            let (outcome, expected) = match lab.finish(id) {
                Ok(body) if body == pattern((id as usize - 1) * 300) => (0, 1..=1),
                Err(CallError::Unreached(_)) => (1, 0..=0),
                Err(CallError::Uncertain) => (2, 0..=1),
                other => panic!("seed {seed}, call {id}: {other:?}"),
            };
            let executed = lab.executed.get(&id).copied().unwrap_or_default();
            assert!(
                expected.contains(&executed),
                "seed {seed}: outcome {outcome}, executed {executed} times"
            );
            outcomes[outcome] += 1;
        }
        lab.run_for(200 * SECOND);
        for host in lab.fleet.world.hosts() {
            let Links {
                outgoing,
                incoming,
                calls_outgoing,
                calls_incoming,
                ..
            } = lab.links(host);
            assert_eq!(
                [outgoing, incoming, calls_outgoing, calls_incoming],
                [0; 4],
                "seed {seed}, {host:?}"
            );
        }
    }
    assert!(
        outcomes[0] > 700 && outcomes[1] > 0 && outcomes[2] > 0,
        "{outcomes:?}"
    );
}

#[test]
fn a_link_outlives_the_key_with_which_it_was_opened() {
    let mut lab = Lab::new(1, 1, |config, _| config.keyring = Keyring::new([key(1)]));
    let blocking = lab.start(Kind::Write, BLOCK, 0);
    for step in [
        KeyCommand::Install(key(2)),
        KeyCommand::Use(key(2)),
        KeyCommand::Remove(key(1)),
    ] {
        for host in lab.fleet.world.hosts() {
            lab.fleet
                .world
                .command(host, |node, now| node.keys(now, &step, 0).unwrap());
            lab.run_for(10 * SECOND);
        }
    }
    assert_eq!(
        lab.fleet
            .world
            .node(lab.contact())
            .unwrap()
            .keyring()
            .keys(),
        [key(2)]
    );
    lab.wake(1);
    assert_eq!(lab.finish(blocking), Ok(pattern(1)));
}

#[test]
fn an_error_tells_a_wrong_key_from_a_closed_port() {
    let mut lab = Lab::new(1, 1, |config, _| config.keyring = Keyring::new([key(1)]));
    let contact = HostId::numbered(1);
    lab.fleet.world.crash(contact, Crash::Process);
    let closed = lab.failure();
    assert!(
        closed.contains("refused the connection") && !closed.contains("key"),
        "{closed}"
    );
    for keys in [vec![key(2)], vec![]] {
        lab.fleet.world.crash(contact, Crash::Process);
        lab.fleet.world.set_keyring(contact, Keyring::new(keys));
        lab.fleet.world.start(contact);
        let reason = lab.failure();
        assert!(reason.contains("different gossip key"), "{reason}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_contact_closes_idle_links_to_make_room() {
    let mut fleet = Fleet::new(
        1,
        Shape {
            cells: 420,
            members: 1,
        },
        |_, _| (),
    );
    fleet.start_warm(|_| ());
    let tap = Tap(Arc::default());
    let contact = HostId::numbered(1);
    for host in fleet.world.hosts() {
        fleet.world.sabotage(host, tap.clone());
    }
    let ended = BTreeMap::new();
    let executed = BTreeMap::new();
    let mut lab = Lab {
        fleet,
        tap,
        caller: contact,
        calls: 0,
        ended,
        executed,
        blocked: BTreeSet::new(),
    };
    let callers: Vec<_> = lab
        .fleet
        .world
        .hosts()
        .filter(|host| *host != contact)
        .collect();
    for batch in callers.chunks(50).chain(callers.chunks(50)) {
        for caller in batch {
            lab.caller = *caller;
            lab.start(Kind::Write, LOOKUP, 1);
        }
        lab.run_for(SECOND);
    }
    assert!((1..=lab.calls).all(|id| lab.finish(id).is_ok() && lab.executed[&id] == 1));
    assert!(lab.links(contact).incoming < callers.len());
}
