//! Runs a setup once: builds the world, schedules faults and load, and produces the report.

mod begin;
mod finish;
mod spectate;

use std::collections::BTreeMap;
use std::time::Duration;

use thane_core::topics::command::TopicCommand;
use thane_core::{QueryParams, Tags, Time};

use self::spectate::Spectator;
pub use self::spectate::{Scene, watch};
use super::fault::{FaultKind, Target};
use super::meter::{Doubtful, Meter, Seat, event_name};
use super::report::{Alarms, FaultMark, Report, Sample};
use super::setup::{End, Setup, SetupError, Start};
use crate::check::Observation;
use crate::network::FaultId;
use crate::rng::SimRng;
use crate::world::{Crash, HostId, Observer as _, World};

/// How long an application waits before it retries a join.
const RETRY_JOIN: Duration = Duration::from_secs(5);
/// How long reports of a member's failure may keep circulating after it has restarted or
/// reconnected.
const NEWS_LASTS: Duration = Duration::from_secs(60);
/// How long a member still counts as impaired after a pause or a link fault.
const TROUBLE_HANGS_OVER: Duration = Duration::from_secs(10);
/// How often a run classifies alarms and checks for a request to stop.
const SLICE: Duration = Duration::from_millis(100);
/// Maximum number of samples. Beyond this, adjacent samples are merged.
const SAMPLES_MAX: usize = 600;
/// Maximum number of faults in a report.
const MARKS_MAX: usize = 500;

/// The progress of a run.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    /// Whether the cluster is still forming. The run's clock starts only afterwards.
    pub is_forming: bool,
    /// Virtual time since the clock started, or since formation began.
    pub now: Duration,
    /// Maximum duration of the run, excluding formation.
    pub of: Duration,
    /// The number of members that are up.
    pub up: usize,
    /// The number of members with an incorrect list.
    pub differing: usize,
}

/// Runs a setup once. `progress` is called frequently; if it returns false, the run stops and
/// reports its measurements so far.
///
/// # Errors
/// If the setup is incomplete or inconsistent.
pub fn run(
    setup: &Setup,
    seed: u64,
    progress: &mut dyn FnMut(&Progress) -> bool,
) -> Result<Report, SetupError> {
    setup.complete()?;
    let mut play = Play::new(setup, seed);
    play.form(progress);
    play.go_on(progress);
    Ok(play.finish())
}

/// The topic of the run's messages.
const TOPIC: &str = "lab";

/// A scheduled action.
#[derive(Debug)]
enum Step {
    /// A fault begins.
    Fault(usize),
    /// A fault that affects some members or their links ends.
    Repair {
        fault: usize,
        hosts: Vec<HostId>,
        link: Option<FaultId>,
    },
    /// A process starts or restarts, and joins.
    Start {
        host: HostId,
        is_return: bool,
    },
    /// A process retries a failed join.
    Retry(HostId),
    /// A fault that needs no cleanup ends.
    Over,
    /// The next member in a rolling restart goes down.
    Turn {
        fault: usize,
        left: Vec<HostId>,
    },
    Event,
    Message,
    Tags,
    Query,
    /// A member leaves or crashes.
    Churn {
        graceful: bool,
    },
}

struct Play<'a> {
    setup: &'a Setup,
    spectator: Option<Spectator<'a>>,
    world: World<Meter>,
    rng: SimRng,
    /// The random stream for clock drift.
    clocks: SimRng,
    /// Planned steps, by time and then by the order of planning.
    agenda: BTreeMap<(Time, u64), Step>,
    planned: u64,
    /// When the clock started.
    zero: Time,
    formed_before: Option<Duration>,
    interrupted: bool,
    alarms: Alarms,
    marks: Vec<FaultMark>,
    samples: Vec<Sample>,
    /// The number of members added after the initial members.
    joined: usize,
    /// The hosts of byzantine peers.
    liars: Vec<HostId>,
    /// The virtual time between samples.
    sample_interval: Duration,
    next_sample: Time,
    next_second: Time,
    /// Bytes sent before the current second.
    bytes_before: u64,
    peak_bytes: f64,
    sizes: std::collections::BTreeSet<u32>,
    /// Whether a fault is permanent, in which case the run never settles.
    has_permanent_fault: bool,
    tags_set: u64,
    /// The total uptime of all members in seconds, for computing rates.
    member_seconds: f64,
    payload: Vec<u8>,
}

impl Play<'_> {
    fn plan(&mut self, at: Time, step: Step) {
        self.agenda.insert((at, self.planned), step);
        self.planned += 1;
    }

    fn meter(&mut self) -> &mut Meter {
        self.world.observer_mut()
    }

    /// Runs until the end, or until the caller stops it.
    fn go_on(&mut self, progress: &mut dyn FnMut(&Progress) -> bool) {
        let end = self.zero + self.setup.duration;
        while self.world.now() < end && !self.interrupted && !self.world.observer().halted() {
            let step_at = self
                .agenda
                .first_key_value()
                .map_or(Time::NEVER, |((at, _), _)| *at);
            let until = step_at
                .min(self.next_sample)
                .min(self.next_second)
                .min(self.world.now() + SLICE)
                .min(end);
            let before = self.world.now();
            self.world.run_to(until);
            self.member_seconds += until.since(before).as_secs_f64() * self.meter().up() as f64;
            self.judge();
            self.take_samples();
            while self
                .agenda
                .first_key_value()
                .is_some_and(|((at, _), _)| *at <= until)
            {
                if let Some((_, step)) = self.agenda.pop_first() {
                    self.act(step);
                }
            }
            self.interrupted = !(progress(&self.progress(false)) && self.show());
            if self.setup.end == End::Agreed && self.is_settled() {
                return;
            }
        }
    }

    fn progress(&self, is_forming: bool) -> Progress {
        let meter = self.world.observer();
        let now = self.world.now().since(self.zero);
        let up = meter.up();
        let differing = meter.differing();
        Progress {
            is_forming,
            now,
            of: self.setup.duration,
            up,
            differing,
        }
    }

    /// Whether no more faults are scheduled and all views are correct.
    fn is_settled(&self) -> bool {
        let is_load = |step: &Step| {
            matches!(
                step,
                Step::Event | Step::Message | Step::Tags | Step::Query | Step::Retry(_)
            )
        };
        // Check the agenda last, because it may be long.
        !self.has_permanent_fault
            && self.world.observer().all_agreed()
            && self.world.observer().agrees()
            && self.agenda.values().all(is_load)
    }

    // ---- measuring ----

    fn take_samples(&mut self) {
        let now = self.world.now();
        if now >= self.next_second {
            let sizes: Vec<_> = self.meter().sizes().collect();
            self.sizes.extend(sizes);
            let total = self.meter().bytes;
            let up = self.meter().up().max(1);
            let span = 1.0 + now.since(self.next_second).as_secs_f64();
            self.peak_bytes = self
                .peak_bytes
                .max((total - self.bytes_before) as f64 / up as f64 / span);
            self.bytes_before = total;
            self.next_second = now + Duration::from_secs(1);
        }
        if now < self.next_sample {
            return;
        }
        let zero = self.zero;
        let sample = self.meter().sample(now, zero);
        self.samples.push(sample);
        if self.samples.len() >= SAMPLES_MAX {
            self.samples = Sample::merged(&self.samples, SAMPLES_MAX / 2);
            self.sample_interval *= 2;
        }
        self.next_sample = now + self.sample_interval;
    }

    /// Separates false positives from expected failure declarations.
    fn judge(&mut self) {
        for doubtful in std::mem::take(&mut self.meter().doubtful) {
            let Doubtful { at, by, about } = doubtful;
            let connected = self.world.network_mut().connects(HostId(by), HostId(about));
            let recently =
                |time: Option<Time>, span| time.is_some_and(|time| at.since(time) < span);
            let meter = self.world.observer();
            let seat = &meter.seats[about as usize];
            let judge = &meter.seats[by as usize];
            if seat.paused_until.is_some_and(|until| at < until) {
                self.alarms.paused += 1;
            } else if !connected {
                self.alarms.cut_off += 1;
            } else if (seat.was_down && at.since(seat.up_since) < NEWS_LASTS)
                || recently(seat.cut_until, NEWS_LASTS)
            {
                self.alarms.outdated += 1;
            } else if is_impaired(seat, at) {
                self.alarms.impaired += 1;
            } else {
                let is_healthy = !is_impaired(judge, at);
                self.alarms.wrong += 1;
                self.alarms.wrong_at_healthy += u64::from(is_healthy);
                self.meter().was_wrong(doubtful);
            }
        }
    }

    // ---- actions ----

    fn act(&mut self, step: Step) {
        let now = self.world.now();
        match step {
            Step::Fault(fault) => self.begin(fault),
            Step::Repair { fault, hosts, link } => {
                if let Some(link) = link {
                    self.world.end_fault(link);
                }
                for host in hosts.iter().filter(|host| self.liars.contains(host)) {
                    self.world.end_byzantine_on(*host);
                }
                self.repaired(self.setup.faults[fault].kind, &hosts, now);
                let title = self.setup.faults[fault].title();
                self.meter().changed(format!("end of {title}"), now);
            }
            Step::Start { host, is_return } => self.start(host, is_return),
            Step::Retry(host) => {
                if self
                    .world
                    .node(host)
                    .is_some_and(|node| node.stats().live == 1)
                {
                    self.join(host);
                }
            }
            // This step exists only to keep the run from ending early.
            Step::Over => {}
            Step::Turn { fault, left } => self.turn(fault, left),
            Step::Event => {
                self.send_event();
                self.again(self.setup.load.events, Step::Event);
            }
            Step::Message => {
                self.publish();
                self.again(self.setup.load.messages, Step::Message);
            }
            Step::Tags => {
                self.update_tags();
                self.again(self.setup.load.tags, Step::Tags);
            }
            Step::Query => {
                self.ask();
                self.again(self.setup.load.queries, Step::Query);
            }
            Step::Churn { graceful } => {
                if let Some(host) = self.pick_one() {
                    self.stop_host(host, graceful, Crash::Process, Some(self.setup.load.away));
                    self.meter().changed("churn".to_owned(), now);
                }
                self.again(
                    self.setup.load.churn,
                    Step::Churn {
                        graceful: !graceful,
                    },
                );
            }
        }
    }

    /// Updates the members' link state when a fault on `hosts` ends.
    fn repaired(&mut self, kind: FaultKind, hosts: &[HostId], now: Time) {
        if matches!(kind, FaultKind::Byzantine { .. }) {
            // The members and their links were not affected.
            return;
        }
        for host in hosts {
            let seat = &mut self.meter().seats[host.index()];
            seat.impairments = seat.impairments.saturating_sub(1);
            match kind {
                FaultKind::Flapping | FaultKind::Deaf | FaultKind::Mute => {
                    seat.cut_until = Some(now);
                }
                _ => seat.impaired_until = Some(now),
            }
        }
        if kind == FaultKind::Partition {
            // Each side has declared the other failed.
            self.meter()
                .seats
                .iter_mut()
                .for_each(|seat| seat.cut_until = Some(now));
        }
    }

    /// Schedules the next occurrence of a step at this mean rate, with jitter.
    fn again(&mut self, rate: f64, step: Step) {
        if rate > 0.0 {
            let span = Duration::from_secs_f64((0.5 + self.rng.unit()) / rate);
            let at = self.world.now() + span;
            self.plan(at, step);
        }
    }

    /// Picks random members that are up and not paused, in the order drawn.
    fn pick(&mut self, target: &Target) -> Vec<HostId> {
        if let Target::Node(number) = target {
            let host = HostId(*number as u32 - 1);
            let is_up = self
                .meter()
                .seats
                .get(host.index())
                .is_some_and(|seat| seat.is_up);
            return if is_up { vec![host] } else { Vec::new() };
        }
        let world = &self.world;
        let seats = world.observer().seats.iter().zip(0..);
        let available = seats
            .filter(|(seat, _)| seat.is_up)
            .map(|(_, number)| HostId(number))
            .filter(|host| !world.is_paused(*host))
            .collect();
        self.rng.sample(available, target.count(self.setup.nodes))
    }

    fn pick_one(&mut self) -> Option<HostId> {
        self.pick(&Target::Count(1)).pop()
    }

    fn start(&mut self, host: HostId, is_return: bool) {
        let now = self.world.now();
        if self.world.is_running(host) {
            // The member is still leaving.
            self.plan(
                now + Duration::from_secs(1),
                Step::Start { host, is_return },
            );
            return;
        }
        if is_return {
            self.meter().changed("return of members".to_owned(), now);
        }
        if is_return && self.setup.snapshots {
            // The node rejoins by itself, as long as its snapshot has addresses.
            self.world.restart(host);
            self.plan(now + RETRY_JOIN, Step::Retry(host));
        } else {
            self.world.start(host);
            self.join(host);
        }
    }

    /// Joins through members that are up: the first member during formation, and otherwise up to
    /// three random members.
    fn join(&mut self, host: HostId) {
        let now = self.world.now();
        let is_founder = self.setup.start != Start::Formed
            && host.index() < self.setup.nodes
            && self
                .world
                .process(host)
                .is_some_and(|process| process.life == 1);
        if is_founder && host == HostId(0) {
            return;
        }
        let through = if is_founder && self.meter().seats.first().is_some_and(|first| first.is_up) {
            vec![HostId(0)]
        } else {
            let mut some = self.pick(&Target::Count(4));
            some.retain(|other| *other != host);
            some.truncate(3);
            some
        };
        if !through.is_empty() {
            let addrs: Vec<_> = through
                .iter()
                .map(|other| self.world.addr(*other))
                .collect();
            // A node that is leaving or has stopped correctly refuses to join.
            self.world.join_through(host, &addrs);
        }
        self.plan(now + RETRY_JOIN, Step::Retry(host));
    }

    /// Makes a member leave or crash, and restarts it after `back` if that is given.
    fn stop_host(&mut self, host: HostId, graceful: bool, crash: Crash, back: Option<Duration>) {
        let now = self.world.now();
        if graceful {
            let process = self.world.process(host);
            let name = self.world.name(host).to_owned();
            self.meter()
                .show(now, process, || Observation::Dismissing { name });
            self.meter().leaving(host.0, now);
            // If the node is already leaving, that leave continues.
            let _refused = self.world.leave(host);
        } else {
            self.meter().crashing(host.0, now, crash == Crash::Machine);
            self.world.crash(host, crash);
        }
        if let Some(back) = back {
            self.plan(
                now + back,
                Step::Start {
                    host,
                    is_return: true,
                },
            );
        }
    }

    fn send_event(&mut self) {
        let now = self.world.now();
        if let Some(host) = self.pick_one() {
            let number = self.meter().sending(now);
            let name = event_name(number);
            let payload = self.payload.clone();
            let process = self.world.process(host);
            let sent = (name.clone(), payload.clone());
            self.meter().show(now, process, || Observation::Sending {
                name: sent.0,
                payload: sent.1.into(),
            });
            // An event over the size limit is not sent, and the report shows that it reached no
            // member.
            let _refused = self.world.command(host, |node, now| {
                node.user_event(now, &name, &payload, false)
            });
        }
    }

    fn publish(&mut self) {
        if let Some(host) = self.pick_one() {
            self.define_topic(host);
            let now = self.world.now();
            let number = self.meter().publishing(now) as u64;
            let mut payload = number.to_be_bytes().to_vec();
            payload.resize(self.setup.load.message_bytes, b'.');
            let topic = TOPIC.to_owned();
            let time = now.since_start().as_millis() as u64;
            self.ask_topics(
                host,
                TopicCommand::Publish {
                    topic,
                    time,
                    payloads: vec![payload.into()],
                },
            );
        }
    }

    /// Creates the topic on a member that does not have it yet. Every member uses the same
    /// definition.
    fn define_topic(&mut self, host: HostId) {
        let settings = [("order", "none"), ("stop", self.setup.load.stop)];
        let settings = settings
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        self.ask_topics(
            host,
            TopicCommand::Create {
                name: TOPIC.to_owned(),
                settings,
            },
        );
    }

    fn ask_topics(&mut self, host: HostId, command: TopicCommand) {
        // A member with too many undelivered messages sends nothing, and the report shows that the
        // message reached no member.
        let _answer = self
            .world
            .command(host, |node, now| node.command_topics(now, command));
    }

    fn update_tags(&mut self) {
        if let Some(host) = self.pick_one() {
            self.tags_set += 1;
            let tags = Tags::from([("version".to_owned(), self.tags_set.to_string())]);
            let _refused = self
                .world
                .command(host, |node, now| node.set_tags(now, tags));
        }
    }

    fn ask(&mut self) {
        let now = self.world.now();
        if let Some(host) = self.pick_one() {
            let params = QueryParams {
                request_ack: true,
                ..QueryParams::default()
            };
            let asked = self
                .world
                .command(host, |node, now| node.query(now, "lab", b"", &params));
            if let Some(Ok(query)) = asked {
                self.meter().asked(host.0, query, now);
            }
        }
    }
}

/// Whether a member's own impairment could explain why it is declared failed, or declares others
/// failed.
fn is_impaired(seat: &Seat, at: Time) -> bool {
    let recently =
        |until: Option<Time>| until.is_some_and(|until| at.since(until) < TROUBLE_HANGS_OVER);
    seat.impairments > 0 || recently(seat.paused_until) || recently(seat.impaired_until)
}

#[cfg(test)]
mod tests {
    use thane_core::{Event, Output};

    use super::*;
    use crate::sabotage::Saboteur;
    use crate::world::ProcessId;

    /// Delivers each user event twice.
    #[derive(Debug)]
    struct Repeats;

    impl Saboteur for Repeats {
        fn puts_out(&mut self, _: Time, _: ProcessId, output: Output) -> Vec<Output> {
            let is_event = matches!(output, Output::Event(Event::User(_)));
            if is_event {
                vec![output.clone(), output]
            } else {
                vec![output]
            }
        }
    }

    #[test]
    fn a_violation_ends_the_run_and_is_reported() {
        for (rules, broken) in [(true, true), (false, false)] {
            let setup = format!("nodes=5, events=1, duration=30s, rules={rules}");
            let setup = Setup::parse(&setup).unwrap_or_else(|wrong| panic!("{wrong}"));
            let mut play = Play::new(&setup, 1);
            play.form(&mut |_| true);
            play.world.sabotage(HostId(2), Repeats);
            play.go_on(&mut |_| true);
            let report = play.finish();
            assert_eq!(report.seconds < 20.0, broken, "{} s", report.seconds);
            let told = report
                .broken_rule
                .map(|broken| (broken.member, broken.rule));
            let rule = "each process delivers each user event at most once".to_owned();
            assert_eq!(told, broken.then(|| ("node-3".to_owned(), rule)));
        }
    }
}
