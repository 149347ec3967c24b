//! Runs a scenario.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use bytes::Bytes;
use thane_core::{
    Config, Key, KeyReport, Keyring, LifeState, Member, Node, OpId, Outcome, Prune, Replay, Status,
    Tags, Time,
};
use thane_wire::CollectExt;

use super::deeds::Rotation;
use super::{Action, Failure, FailureCause, Prepare, Profile, Report, Scenario};
use crate::bounds::{convergence_bound, event_spread_bound, typical_healing};
use crate::check::agreement::{Truth, disagreements, events_agree};
use crate::check::{Observation, Published, Watch};
use crate::network::Quality;
use crate::rng::SimRng;
use crate::world::{Ending, HostId, ProcessId, World};

/// How often the run checks on joins.
const TICK: Duration = Duration::from_millis(250);
/// How often the run checks for convergence.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The delay before a process retries a join, as `retry-join` does.
const JOIN_RETRY: Duration = Duration::from_secs(5);
/// Maximum duration of the last vote on a name conflict.
const VOTE_TIME: Duration = Duration::from_secs(15);
/// How long views must stay in agreement to count as converged.
const STEADY: Duration = Duration::from_secs(10);

pub(super) fn run(scenario: &Scenario, prepare: &Prepare<'_>) -> Result<Report, Box<Failure>> {
    let mut run = Run::new(scenario);
    prepare(&mut run.world);
    let result = catch_unwind(AssertUnwindSafe(|| run.all_of_it())).unwrap_or_else(|panic| {
        let message = panic.downcast_ref::<String>().cloned();
        let message = message.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
        Err(FailureCause::Panic(
            message.unwrap_or_else(|| "without a message".into()),
        ))
    });
    result.map_err(|cause| {
        let history = run.world.observer().history().map(str::to_owned).collect();
        Box::new(Failure {
            scenario: scenario.clone(),
            at: run.world.now(),
            tally: *run.world.tally(),
            cause,
            history,
        })
    })
}

/// The state of a process's join.
#[derive(Debug, Clone, Copy)]
pub(super) enum Joining {
    /// It has joined, or is the first member.
    Done,
    /// A join is in progress.
    Trying(OpId),
    /// It tries again at this time.
    RetryAt(Time),
}

/// The state of the simulated application around a node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Program {
    pub(super) process: ProcessId,
    pub(super) joining: Joining,
    /// The first Lamport time from which it must deliver all user events.
    pub(super) listens_from: u64,
    /// Events before this Lamport time were handled by an earlier process of this host.
    pub(super) dealt_with: u64,
}

pub(super) struct Run<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) world: World<Watch>,
    hosts: Vec<HostId>,
    pub(super) rng: SimRng,
    programs: BTreeMap<HostId, Program>,
    /// How the last process of each host ended.
    endings: BTreeMap<HostId, Ending>,
    /// Hosts that were ever started.
    started: BTreeSet<HostId>,
    /// Members that ever left, or were forced to leave.
    ever_left: BTreeSet<HostId>,
    /// Hosts whose last leave must have reached all members.
    pub(super) heard_leaving: BTreeSet<HostId>,
    /// Finished key commands, with the members' responses.
    pub(super) key_reports: BTreeMap<(ProcessId, OpId), KeyReport>,
    pub(super) sent: u64,
    /// The keys that new processes start with.
    pub(super) keys: Keyring,
    /// The number of keys generated so far.
    pub(super) keys_made: u8,
    pub(super) rotation: Option<Rotation>,
    pub(super) keys_rotated: u64,
    pub(super) asked: u64,
    /// Messages to the topic.
    pub(super) published: Vec<Published>,
    /// The number of byzantine peers.
    pub(super) liars: u32,
    /// Whether members accept the messages of a byzantine peer, so that forged data may be
    /// anywhere.
    pub(super) forged: bool,
    /// Events before this Lamport time are not checked, since they may be forged.
    events_from: u64,
    operator_joins: u64,
    pub(super) operator_restarts: u64,
}

impl<'a> Run<'a> {
    fn new(scenario: &'a Scenario) -> Self {
        let parameters = &scenario.parameters;
        let mut world = World::observed(parameters.seed, Quality::good(), Watch::default());
        let hosts = world.add_hosts(parameters.hosts, |number, addr| Config {
            detector: parameters.rules.of(number),
            ..config(scenario, format!("n{number}"), addr)
        });
        Self {
            scenario,
            world,
            hosts,
            rng: SimRng::new(parameters.seed, "run", 0),
            programs: BTreeMap::new(),
            endings: BTreeMap::new(),
            started: BTreeSet::new(),
            ever_left: BTreeSet::new(),
            heard_leaving: BTreeSet::new(),
            key_reports: BTreeMap::new(),
            sent: 0,
            keys: config(scenario, "keys".into(), ([10, 0, 0, 1], 1).into()).keyring,
            keys_made: 0,
            rotation: None,
            keys_rotated: 0,
            asked: 0,
            published: Vec::new(),
            liars: 0,
            forged: false,
            events_from: 0,
            operator_joins: 0,
            operator_restarts: 0,
        }
    }

    fn all_of_it(&mut self) -> Result<Report, FailureCause> {
        self.faults()?;
        let healed_at = self.world.now();
        self.peace()?;
        let healing = self.agree("members")?.since(healed_at);
        if self.forged {
            let times = self.world.nodes_on(self.running());
            self.events_from = times.map(|node| node.stats().event_time).max().unwrap_or(0);
        }
        self.calm(true);
        if !self.forged {
            self.topics_agree()?;
        }
        self.good_order()?;
        let config = self.config();
        Ok(Report {
            seed: self.scenario.parameters.seed,
            hosts: self.hosts.len(),
            tally: *self.world.tally(),
            healing,
            healing_typical: typical_healing(config, self.hosts.len()),
            operator_joins: self.operator_joins,
            operator_restarts: self.operator_restarts,
            queries_asked: self.asked,
            keys_rotated: self.keys_rotated,
            events_sent: self.sent,
            virtual_time: self.world.now().since_start(),
            trace: self.world.trace_hash(),
        })
    }

    /// Executes the plan under the scenario's network quality.
    fn faults(&mut self) -> Result<(), FailureCause> {
        let parameters = &self.scenario.parameters;
        let mut bad = false;
        self.calm(true);
        for planned in &self.scenario.plan {
            if !bad && planned.at >= parameters.faults_from {
                self.worsen()?;
                bad = true;
            }
            self.run_to(planned.at)?;
            self.act(&planned.action);
            self.still_fine()?;
        }
        if !bad {
            self.worsen()?;
        }
        self.run_to(parameters.faults_until)
    }

    /// Degrades the network to the scenario's quality.
    fn worsen(&mut self) -> Result<(), FailureCause> {
        self.run_to(self.scenario.parameters.faults_from)?;
        self.calm(false);
        self.world.network_mut().quality = self.scenario.parameters.quality.clone();
        Ok(())
    }

    /// Ends all faults, waits for pending operations, and ensures that all parts of the cluster are
    /// able to find each other. From then on, the cluster must heal on its own.
    fn peace(&mut self) -> Result<(), FailureCause> {
        let network = self.world.network_mut();
        network.quality = Quality::good();
        network.heal();
        self.world.end_byzantine();
        if self.forged {
            // Wait for the last votes on name conflicts.
            self.run_for(VOTE_TIME)?;
        }
        while self.hosts.iter().any(|host| self.is_in_progress(*host)) {
            self.run_for(TICK)?;
        }
        self.rekey_the_locked_out()?;
        self.restart_the_impersonated();
        if self.programs.is_empty() {
            // No process is left, so start a new one.
            self.start(self.hosts[0]);
        }
        while self.hosts.iter().any(|host| self.is_joining(*host)) {
            self.run_for(TICK)?;
        }
        self.join_strangers()
    }

    /// Whether a host is still paused, or its process is about to leave.
    fn is_in_progress(&self, host: HostId) -> bool {
        let leaves = self
            .world
            .node(host)
            .is_some_and(|node| node.life_state() != LifeState::Alive);
        leaves || self.world.is_paused(host) || self.world.is_blocked(host)
    }

    // ---- time ----

    pub(super) fn run_to(&mut self, until: Time) -> Result<(), FailureCause> {
        while self.world.now() < until {
            let next = (self.world.now() + TICK).min(until);
            self.world.run_to(next);
            self.still_fine()?;
            self.drive_applications();
        }
        self.still_fine()
    }

    pub(super) fn run_for(&mut self, span: Duration) -> Result<(), FailureCause> {
        self.run_to(self.world.now() + span)
    }

    pub(super) fn still_fine(&self) -> Result<(), FailureCause> {
        match self.world.observer().violation() {
            Some(violation) => Err(FailureCause::Violation(violation.clone())),
            None => Ok(()),
        }
    }

    /// Waits until all views converge and stay converged, and returns the time of convergence.
    pub(super) fn agree(&mut self, about: &'static str) -> Result<Time, FailureCause> {
        // With mixed rules, the first host has the slowest detector.
        let detector = self.scenario.parameters.rules.of(0);
        let config = Config {
            detector,
            ..self.config().clone()
        };
        let bound = convergence_bound(&config, self.hosts.len());
        let mut deadline = self.world.now() + bound;
        // Extend the deadline after an operator's join, but at most once per host. A cluster that
        // keeps splitting has not converged.
        let joins_max = self.operator_joins + self.hosts.len() as u64;
        let mut since = None;
        loop {
            // Members that are retrying a failed member may learn that it left, and stop retrying.
            // The two sides have then lost track of each other.
            let joins = self.operator_joins;
            self.join_strangers()?;
            if (joins + 1..=joins_max).contains(&self.operator_joins) {
                deadline = self.world.now() + bound;
            }
            let differences = self.differences();
            let now = self.world.now();
            if differences.is_empty() {
                let since = *since.get_or_insert(now);
                if now.since(since) >= STEADY {
                    return Ok(since);
                }
            } else {
                since = None;
                if now >= deadline {
                    return Err(FailureCause::Disagreement {
                        bound,
                        about,
                        differences,
                    });
                }
            }
            self.run_to(now + POLL_INTERVAL)?;
        }
    }

    /// Waits until each delivered user event has reached all processes that must deliver it.
    pub(super) fn events_spread(&mut self) -> Result<(), FailureCause> {
        let bound = event_spread_bound(self.config(), self.hosts.len());
        let deadline = self.world.now() + bound;
        loop {
            let listening = self
                .running()
                .into_iter()
                .filter_map(|host| self.programs.get(&host))
                .map(|program| (program.process, program.listens_from.max(self.events_from)))
                .collect_map();
            let differences = events_agree(self.world.observer().delivered(), &listening);
            if differences.is_empty() {
                return Ok(());
            }
            if self.world.now() >= deadline {
                return Err(FailureCause::Disagreement {
                    bound,
                    about: "user events",
                    differences,
                });
            }
            self.run_for(POLL_INTERVAL)?;
        }
    }

    // ---- views and the true state ----

    pub(super) fn config(&self) -> &Config {
        self.world
            .node(self.running()[0])
            .map(Node::config)
            .expect("invariant: the process is running")
    }

    pub(super) fn running(&self) -> Vec<HostId> {
        self.hosts
            .iter()
            .copied()
            .filter(|host| self.world.is_running(*host))
            .collect()
    }

    fn differences(&mut self) -> Vec<String> {
        let mut truth = BTreeMap::new();
        let mut views = BTreeMap::new();
        for host in self.started.clone() {
            let name = self.world.name(host).to_owned();
            let Some(node) = self.world.node(host) else {
                let ending = self.endings.get(&host).copied().unwrap_or(Ending::Stopped);
                let ever_left = self.forged || self.ever_left.contains(&host);
                let leave_was_heard = self.heard_leaving.contains(&host);
                truth.insert(
                    name,
                    Truth::Ended {
                        ending,
                        ever_left,
                        leave_was_heard,
                    },
                );
                continue;
            };
            if node.life_state() != LifeState::Alive {
                return vec![format!("{name} is about to leave")];
            }
            let view: Vec<_> = node
                .members()
                .filter(|member| !self.was_made_up(member))
                .collect();
            let at = self.world.now();
            let life = self.programs[&host].process;
            truth.insert(name.clone(), Truth::Runs(life, node.local()));
            views.insert(
                name,
                self.world.observer_mut().through_tamper(at, life, view),
            );
        }
        disagreements(&truth, &views)
    }

    /// Whether a byzantine peer invented this member. Such a member may be listed as failed or left
    /// until it is reaped. Listing it as alive is still a violation, since it never responds to a
    /// probe.
    fn was_made_up(&self, member: &Member) -> bool {
        self.forged
            && matches!(member.status, Status::Failed | Status::Left)
            && !self
                .started
                .iter()
                .any(|host| self.world.name(*host) == &*member.name)
    }

    /// Acts as an operator, and joins parts of the cluster that cannot find each other. Two running
    /// processes are in the same part if one lists the other at the correct address, either as
    /// alive or as failed, since failed members are retried. The address may be wrong because it
    /// was forged, or because the member has moved. A failed member that has joined only strangers
    /// counts as another cluster.
    fn join_strangers(&mut self) -> Result<(), FailureCause> {
        loop {
            let running = self.running();
            let mut part = running
                .iter()
                .enumerate()
                .map(|(number, host)| (*host, number))
                .collect_map();
            for &a in &running {
                for member in self.world.node(a).into_iter().flat_map(Node::members) {
                    let b = running
                        .iter()
                        .copied()
                        .find(|host| self.world.name(*host) == &*member.name);
                    let is_tried = |b: &HostId| {
                        member.status == Status::Alive
                            || member.status == Status::Failed && self.recognizes(a, *b)
                    };
                    if let Some(b) = b
                        .filter(|b| self.world.addr(*b) == member.addr)
                        .filter(is_tried)
                    {
                        let keep = part[&a];
                        let lose = part[&b];
                        part.values_mut()
                            .filter(|label| **label == lose)
                            .for_each(|label| *label = keep);
                    }
                }
            }
            let Some(&first) = running.first() else {
                return Ok(());
            };
            let Some(stranger) = running
                .iter()
                .copied()
                .find(|host| part[host] != part[&first])
            else {
                return Ok(());
            };
            self.operator_joins += 1;
            let to = self.world.addr(first);
            self.join(stranger, &[to]);
            while self.is_joining(stranger) {
                self.run_for(TICK)?;
            }
        }
    }

    /// Whether `a` can tell that `b` belongs to its cluster: `b` lists `a`, or `a` lists every
    /// member that is alive at `b`.
    fn recognizes(&self, a: HostId, b: HostId) -> bool {
        let (Some(a), Some(b)) = (self.world.node(a), self.world.node(b)) else {
            return false;
        };
        let lists = |node: &Node, it: &Member| {
            node.member(&it.name)
                .is_some_and(|known| known.addr == it.addr)
        };
        // If `b` is alone and never learned that its move arrived, it ignores pings from addresses
        // that it does not know.
        let have_both_moved = [a, b]
            .iter()
            .all(|node| node.counters().address_changes > 0);
        let may_ignore = have_both_moved && b.stats().live == 1;
        lists(b, &a.local())
            || !may_ignore
                && b.members()
                    .all(|it| it.status != Status::Alive || lists(a, &it))
    }

    // ---- applications ----

    fn is_joining(&self, host: HostId) -> bool {
        self.programs
            .get(&host)
            .is_some_and(|program| !matches!(program.joining, Joining::Done))
    }

    fn start(&mut self, host: HostId) {
        let process = self.world.start(host);
        let first = self.started.is_empty();
        let joining = if first {
            Joining::Done
        } else {
            Joining::RetryAt(self.world.now())
        };
        let listens_from = if first { 0 } else { u64::MAX };
        self.begin_program(
            host,
            Program {
                process,
                joining,
                listens_from,
                dealt_with: 0,
            },
        );
    }

    pub(super) fn begin_program(&mut self, host: HostId, program: Program) {
        self.started.insert(host);
        self.endings.remove(&host);
        self.heard_leaving.remove(&host);
        self.programs.insert(host, program);
        self.drive_applications();
    }

    fn join(&mut self, host: HostId, to: &[SocketAddr]) {
        let replay = self.scenario.parameters.replay;
        let joining = match self
            .world
            .command(host, |node, now| node.join(now, to, replay))
        {
            Some(Ok(op)) => Joining::Trying(op),
            // The process is leaving, and will not join again.
            Some(Err(_)) => Joining::Done,
            None => Joining::RetryAt(self.world.now() + JOIN_RETRY),
        };
        if let Some(program) = self.programs.get_mut(&host) {
            program.joining = joining;
        }
        self.joins_done();
    }

    /// Removes processes that have exited, records completed joins, and retries failed joins.
    fn drive_applications(&mut self) {
        let gone: Vec<_> = self
            .programs
            .keys()
            .copied()
            .filter(|host| self.world.process(*host).is_none())
            .collect();
        for host in gone {
            self.programs.remove(&host);
            // Crashes are recorded when they are injected, so this process exited on its own.
            let stopped = self.world.was_stopped(host);
            self.endings.entry(host).or_insert(if stopped {
                Ending::Stopped
            } else {
                Ending::Left
            });
        }
        self.answer_questions();
        self.joins_done();
        self.continue_rotation();
        let now = self.world.now();
        let due: Vec<_> = self
            .programs
            .iter()
            .filter(|(_, program)| matches!(program.joining, Joining::RetryAt(at) if at <= now))
            .map(|(host, _)| *host)
            .collect();
        for host in due {
            let found = self
                .world
                .node(host)
                .is_some_and(|node| node.stats().live > 1);
            if let (true, Some(program)) = (found, self.programs.get_mut(&host))
                && program.process.life > 1
                && self.world.snapshot(host).is_some()
            {
                // The process has rejoined by itself.
                program.joining = Joining::Done;
                program.listens_from = self
                    .world
                    .node(host)
                    .map_or(0, |node| node.stats().event_time);
                continue;
            }
            // Pick up to three random peers, since an operator would list more than one.
            let others: Vec<_> = self
                .started
                .iter()
                .copied()
                .filter(|other| *other != host)
                .collect();
            let mut to: Vec<_> = (0..3)
                .filter_map(|_| self.rng.pick(&others).map(|other| self.world.addr(*other)))
                .collect();
            to.sort_unstable();
            to.dedup();
            let alone = self.running().len() == 1;
            if alone && let Some(program) = self.programs.get_mut(&host) {
                // There is no member to join, so this process starts a new cluster. It keeps its
                // event clock even after a leave, so it will ignore early events from members whose
                // clocks start at zero.
                program.joining = Joining::Done;
                program.listens_from = program.dealt_with;
                continue;
            }
            self.join(host, &to);
        }
    }

    fn joins_done(&mut self) {
        for (process, op, outcome) in self.world.observer_mut().take_finished() {
            if let Outcome::Keys(report) = outcome {
                self.key_reports.insert((process, op), report);
                continue;
            }
            let (Some(program), Outcome::Join { contacted, .. }) =
                (self.programs.get_mut(&process.host), outcome)
            else {
                continue;
            };
            if program.process != process
                || !matches!(program.joining, Joining::Trying(own) if own == op)
            {
                continue;
            }
            if contacted == 0 {
                program.joining = Joining::RetryAt(self.world.now() + JOIN_RETRY);
                continue;
            }
            program.joining = Joining::Done;
            let heard = self
                .world
                .node(process.host)
                .map_or(0, |node| node.stats().event_time);
            program.listens_from = match self.scenario.parameters.replay {
                Replay::Old => program.dealt_with,
                Replay::Ignore => heard,
            };
        }
    }

    // ---- actions ----

    pub(super) fn act(&mut self, action: &Action) {
        self.drive_applications();
        let now = self.world.now();
        self.world
            .observer_mut()
            .note(now, &format!("-- {action:?}"));
        match action {
            Action::Start(host) => {
                if !self.world.is_running(*host) {
                    self.start(*host);
                }
            }
            Action::Crash(host, crash) => {
                if self.world.is_running(*host) {
                    self.world.crash(*host, *crash);
                    self.programs.remove(host);
                    self.endings.insert(*host, Ending::Crashed(*crash));
                }
            }
            Action::Pause(host, span) => self.world.pause(*host, *span),
            Action::Partition(side) => self.world.partition(side),
            Action::CutOneWay(from, to) => self.world.cut_one_way(*from, *to),
            Action::Heal => self.world.network_mut().heal(),
            Action::UserEvent(host) => self.user_event(*host),
            Action::SetTags(host) => {
                let mut tags = Tags::new();
                tags.insert("version".into(), self.rng.below(1000).to_string());
                self.world
                    .command(*host, |node, now| node.set_tags(now, tags));
            }
            Action::Leave(host) => {
                self.dismissing(*host, *host);
                if matches!(self.world.leave(*host), Some(Ok(_))) {
                    self.ever_left.insert(*host);
                }
            }
            Action::ForceLeave { by, target, prune } => self.force_leave(*by, *target, *prune),
            more => self.act_on_more(more),
        }
    }

    fn user_event(&mut self, host: HostId) {
        let Some(program) = self.programs.get(&host).copied() else {
            return;
        };
        if self.world.is_paused(host) {
            return;
        }
        let name = format!("deploy-{}", self.rng.below(3));
        // Payloads are unique, so that each event can be identified.
        let mut payload = format!("{}/", self.sent).into_bytes();
        payload.resize(payload.len() + self.rng.below(200), b'x');
        let payload = Bytes::from(payload);
        let sending = Observation::Sending {
            name: name.clone(),
            payload: payload.clone(),
        };
        let now = self.world.now();
        self.world.observer_mut().see(now, program.process, sending);
        let sent = self.world.command(host, |node, now| {
            node.user_event(now, &name, &payload, false)
        });
        self.sent += u64::from(matches!(sent, Some(Ok(_))));
    }

    fn force_leave(&mut self, by: HostId, target: HostId, prune: Prune) {
        if by == target {
            return;
        }
        let name = self.world.name(target).to_owned();
        self.dismissing(by, target);
        if let Some(Ok(_)) = self
            .world
            .command(by, |node, now| node.force_leave(now, &name, prune))
        {
            self.ever_left.insert(target);
        }
    }

    /// Responds to the queries delivered since the last call. Processes that are paused or have
    /// exited do not respond.
    fn answer_questions(&mut self) {
        for (process, question) in self.world.observer_mut().take_questions() {
            if self.world.process(process.host) == Some(process) {
                self.world.command(process.host, |node, now| {
                    node.respond(now, question.token, b"here")
                });
            }
        }
    }

    /// Notifies the checkers that one member is about to announce that another has left.
    fn dismissing(&mut self, by: HostId, target: HostId) {
        if let Some(process) = self.world.process(by) {
            let now = self.world.now();
            let name = self.world.name(target).to_owned();
            self.world
                .observer_mut()
                .see(now, process, Observation::Dismissing { name });
        }
    }
}

pub(super) fn config(scenario: &Scenario, name: String, addr: SocketAddr) -> Config {
    let parameters = &scenario.parameters;
    let mut config = match parameters.profile {
        Profile::Lan => Config::lan(name, addr),
        Profile::Local => Config::local(name, addr),
    };
    config.compression = parameters.compressed;
    config.topics = scenario.has_topics();
    if parameters.labelled {
        config.label = "sim".into();
    }
    if parameters.encrypted {
        let key = Key::new(&[7; 32]).expect("invariant: 32 bytes make a key");
        config.keyring = Keyring::new([key]);
    }
    config
}
