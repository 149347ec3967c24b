//! Invariant checkers.
//!
//! A [`Watch`] is the observer of a [`crate::World`]. It converts everything that happens into
//! [`Observation`]s, which are plain data, and passes each to every [`Checker`]. The first checker
//! that fails stops the world with a [`Violation`]. Properties that hold only after faults have
//! stopped are in [`agreement`].
//!
//! A *tamper* function can modify observations before they reach the checkers. Tests use this to
//! plant the bug that each checker is meant to catch, and so prove that the checker works.

pub mod agreement;
mod events;
mod kv;
mod limits;
pub mod linearizability;
mod membership;
pub mod order;
mod queries;
mod topics;

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use thane_core::{
    Event, LifeState, Member, Node, Occupancy, OpId, Outcome, Output, QueryEvent, QueryId,
    QueryReply, Stats, StopReason, Time,
};

use crate::world::{Ending, HostId, Observer, ProcessId};

pub use events::{Delivered, DeliveredAtMostOnce, EventKey, EventsAreGenuine};
pub use kv::{Seen, StoreHistory, contents, values};
pub use limits::WithinLimits;
pub use membership::{
    ClocksRise, ClustersStayApart, IncarnationsRise, LeftStaysLeft, NeverStopsItself,
    NobodyIsGivenUp, PeaceIsQuiet, SelfNeverFails,
};
pub use queries::{QueriesEnd, Replies};
pub use topics::{
    MessageId, Published, topic_kept_its_promises, topic_outlives_others_of_its_name,
};

/// An event at one process, as plain data.
#[derive(Debug, Clone, PartialEq)]
pub enum Observation {
    /// A process started with this name.
    Started {
        /// The member's name.
        name: String,
        /// The limits that its configuration sets.
        limits: Limits,
    },
    /// The process ended.
    Stopped(Ending),
    /// The application is about to send a user event.
    Sending {
        /// The event's name.
        name: String,
        /// The event's payload.
        payload: Bytes,
    },
    /// The node delivered an event to its application.
    Told(Event),
    /// The core requested that its process be stopped.
    AskedToStop(StopReason),
    /// The node's state after an input.
    State {
        /// The node's record of itself.
        local: Member,
        /// Its lifecycle state.
        life: LifeState,
        /// Its counters.
        stats: Stats,
    },
    /// The application has sent a query with this deadline.
    Asked {
        /// The query's ID.
        query: QueryId,
        /// The deadline.
        until: Time,
    },
    /// A reply was delivered to the application.
    Replied {
        /// The query that the reply belongs to.
        query: QueryId,
        /// The reply.
        reply: QueryReply,
    },
    /// The application is about to announce that a member has left. This may be the local member.
    Dismissing {
        /// The member's name.
        name: String,
    },
    /// The failed members that the node has reaped but still tries to reach. Sampled just before
    /// the node's member list.
    Seeking(Vec<String>),
    /// The node's member list. Sampled periodically, and after each of its events.
    View(Vec<Member>),
    /// The occupancy of its queues, tables and buffers. Sampled periodically.
    Sizes(Vec<Occupancy>),
    /// Whether the network, machines and processes are all free of faults from now on. Applies to
    /// the whole world.
    Calm(bool),
}

/// The configured limits that the checkers enforce for a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Depth of each of Serf's queues.
    pub queue_depth: usize,
    /// Minimum depth of each of Serf's queues if the depth scales with the number of members, and 0
    /// otherwise.
    pub min_queue_depth: usize,
    /// The health score stays below this.
    pub health_score: u32,
    /// Minimum time for which the detector remembers a dead member.
    pub remembered: Duration,
    /// Whether members gossip complaints about each other ([`thane_core::Detector::unsteady`]).
    pub complaints: bool,
}

/// A rule that every observation must satisfy.
pub trait Checker: fmt::Debug {
    /// The rule, as a sentence.
    fn rule(&self) -> &'static str;

    /// Checks one observation.
    ///
    /// # Errors
    /// Returns a description of the violation.
    fn see(&mut self, at: Time, process: ProcessId, seen: &Observation) -> Result<(), String>;

    /// Notifies the checker that a peer may send up to this many forged messages that members will
    /// accept. Returns whether the rule still applies.
    fn survives_forgery(&mut self, messages: usize) -> bool {
        let _ = messages;
        true
    }
}

/// A violation of a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// When, in virtual time.
    pub at: Time,
    /// The process that violated the rule.
    pub process: ProcessId,
    /// The rule, as a sentence.
    pub rule: &'static str,
    /// A description of the violation.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "at {}, {}: {}\n  the rule: {}",
            self.at, self.process, self.what, self.rule
        )
    }
}

/// Modifies observations before they reach the checkers. Returning false drops the observation.
pub type Tamper = Box<dyn FnMut(Time, ProcessId, &mut Observation) -> bool + Send>;

/// Time between two samples of a node's whole view.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of recent events in a failure report.
const HISTORY_MAX: usize = 60;

/// The observer that runs all checkers. See the module's documentation.
pub struct Watch {
    checkers: Vec<Box<dyn Checker + Send>>,
    /// Deliveries of user events, for [`agreement`].
    delivered: Delivered,
    /// Replies to queries.
    replies: Replies,
    tamper: Option<Tamper>,
    violation: Option<Violation>,
    history: VecDeque<String>,
    /// For each host, when its view is next sampled, and whether an event has requested an
    /// immediate sample.
    samples: Vec<(Time, bool)>,
    /// Completed commands, kept until the caller takes them.
    finished: Vec<(ProcessId, OpId, Outcome)>,
    /// Delivered queries, kept until the responder takes them.
    questions: Vec<(ProcessId, QueryEvent)>,
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("violation", &self.violation)
            .finish_non_exhaustive()
    }
}

impl Default for Watch {
    fn default() -> Self {
        Self {
            checkers: vec![
                Box::new(SelfNeverFails),
                Box::new(IncarnationsRise::default()),
                Box::new(ClocksRise::default()),
                Box::new(LeftStaysLeft::default()),
                Box::new(NeverStopsItself),
                Box::new(NobodyIsGivenUp::default()),
                Box::new(PeaceIsQuiet::default()),
                Box::new(ClustersStayApart::default()),
                Box::new(QueriesEnd::default()),
                Box::new(DeliveredAtMostOnce::default()),
                Box::new(EventsAreGenuine::default()),
                Box::new(WithinLimits::default()),
            ],
            delivered: Delivered::default(),
            replies: Replies::default(),
            tamper: None,
            violation: None,
            history: VecDeque::new(),
            samples: Vec::new(),
            finished: Vec::new(),
            questions: Vec::new(),
        }
    }
}

impl Watch {
    /// Installs a function that modifies all further observations.
    pub fn tamper(&mut self, tamper: Tamper) {
        self.tamper = Some(tamper);
    }

    /// The first violation, if any.
    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// The last observations, one line each.
    pub fn history(&self) -> impl Iterator<Item = &str> {
        self.history.iter().map(String::as_str)
    }

    /// The user events that each process has delivered.
    pub fn delivered(&self) -> &Delivered {
        &self.delivered
    }

    /// Replies to queries, by responder.
    pub fn replies(&self) -> &Replies {
        &self.replies
    }

    /// Takes the commands that have completed since the last call.
    pub fn take_finished(&mut self) -> Vec<(ProcessId, OpId, Outcome)> {
        std::mem::take(&mut self.finished)
    }

    /// Tells the checkers whether the whole world is free of faults from now on.
    pub fn calm(&mut self, at: Time, is_calm: bool) {
        self.see(
            at,
            ProcessId {
                host: HostId(0),
                life: 0,
            },
            Observation::Calm(is_calm),
        );
    }

    /// Takes the queries that were delivered since the last call.
    pub fn take_questions(&mut self) -> Vec<(ProcessId, QueryEvent)> {
        std::mem::take(&mut self.questions)
    }

    /// Declares that a peer may send up to this many forged messages that members will accept.
    /// Disables the rules that require honest members.
    pub fn expect_forgery(&mut self, messages: usize) {
        self.checkers
            .retain_mut(|checker| checker.survives_forgery(messages));
    }

    /// Adds a line to the history, to record an action of the scenario.
    pub fn note(&mut self, at: Time, line: &str) {
        if self.history.len() == HISTORY_MAX {
            self.history.pop_front();
        }
        self.history.push_back(format!("{at} {line}"));
    }

    /// Passes one observation to all checkers.
    pub fn see(&mut self, at: Time, process: ProcessId, mut seen: Observation) {
        if let Some(tamper) = self.tamper.as_mut()
            && !tamper(at, process, &mut seen)
        {
            return;
        }
        match &seen {
            Observation::Told(event) => self.note(at, &format!("{process}: {}", in_short(event))),
            Observation::Started { name, .. } => {
                self.note(at, &format!("{process}: {name} starts"));
            }
            Observation::Stopped(ending) => self.note(at, &format!("{process}: {ending:?}")),
            _ => {}
        }
        self.delivered.see(process, &seen);
        self.replies.see(process, &seen);
        for checker in &mut self.checkers {
            if let Err(what) = checker.see(at, process, &seen)
                && self.violation.is_none()
            {
                self.violation = Some(Violation {
                    at,
                    process,
                    rule: checker.rule(),
                    what,
                });
            }
        }
    }

    /// Applies the tamper function to a view, and returns the view as the checkers would see it.
    pub fn through_tamper(
        &mut self,
        at: Time,
        process: ProcessId,
        view: Vec<Member>,
    ) -> Vec<Member> {
        let mut seen = Observation::View(view);
        if let Some(tamper) = self.tamper.as_mut()
            && !tamper(at, process, &mut seen)
        {
            return Vec::new();
        }
        match seen {
            Observation::View(view) => view,
            _ => Vec::new(),
        }
    }

    fn sample_of(&mut self, process: ProcessId) -> &mut (Time, bool) {
        let index = process.host.index();
        if self.samples.len() <= index {
            self.samples.resize(index + 1, (Time::ZERO, false));
        }
        &mut self.samples[index]
    }
}

impl Observer for Watch {
    fn started(&mut self, at: Time, process: ProcessId, node: &Node) {
        let config = node.config();
        let limits = Limits {
            queue_depth: config.max_queue_depth,
            min_queue_depth: config.min_queue_depth,
            health_score: config.awareness_max_multiplier,
            remembered: config.gossip_to_the_dead_time,
            complaints: config.detector.unsteady,
        };
        self.see(
            at,
            process,
            Observation::Started {
                name: config.name.clone(),
                limits,
            },
        );
    }

    fn stopped(&mut self, at: Time, process: ProcessId, ending: Ending) {
        self.see(at, process, Observation::Stopped(ending));
    }

    fn output(&mut self, at: Time, process: ProcessId, output: &Output) {
        match output {
            Output::Event(event) => {
                self.sample_of(process).1 = true;
                if let Event::Query(question) = event {
                    self.questions.push((process, question.clone()));
                }
                self.see(at, process, Observation::Told(event.clone()));
            }
            Output::Done { op, outcome } => self.finished.push((process, *op, outcome.clone())),
            Output::Reply { query, reply } => {
                self.see(
                    at,
                    process,
                    Observation::Replied {
                        query: *query,
                        reply: reply.clone(),
                    },
                );
            }
            Output::Stop(reason) => self.see(at, process, Observation::AskedToStop(reason.clone())),
            _ => {}
        }
    }

    fn settled(&mut self, at: Time, process: ProcessId, node: &Node) {
        let state = Observation::State {
            local: node.local(),
            life: node.life_state(),
            stats: node.stats(),
        };
        self.see(at, process, state);
        let sample = self.sample_of(process);
        if sample.1 || sample.0 <= at {
            *sample = (at + SAMPLE_INTERVAL, false);
            node.check_invariants();
            let sought = node
                .lost_members()
                .map(|peer| peer.name.to_string())
                .collect();
            self.see(at, process, Observation::Seeking(sought));
            self.see(at, process, Observation::View(view_of(node, at)));
            self.see(at, process, Observation::Sizes(node.occupancy().collect()));
        }
    }

    fn halted(&self) -> bool {
        self.violation.is_some()
    }
}

/// A node's member list, with timestamps converted from its own clock to the world's.
fn view_of(node: &Node, at: Time) -> Vec<Member> {
    let mut members: Vec<_> = node.members().collect();
    if node.now() != at {
        for member in &mut members {
            let age = node.now().since(member.state_since);
            member.state_since = Time::from_start(at.since_start().saturating_sub(age));
        }
    }
    members
}

fn in_short(event: &Event) -> String {
    let (what, change) = match event {
        Event::Joined(it) => ("joined", it),
        Event::Left(it) => ("left", it),
        Event::Failed(it) => ("failed", it),
        Event::Updated(it) => ("updated", it),
        Event::Reaped(it) => ("reaped", it),
        Event::Suspected(it) => ("suspected", it),
        Event::Refuted(it) => ("refuted", it),
        Event::Unreachable(it) => ("unreachable", it),
        Event::Reachable(it) => ("reachable", it),
        other => return format!("{other:?}"),
    };
    let member = &change.member;
    format!(
        "{what} {} ({}, {}, incarnation {}, ltime {}): {:?}",
        member.name,
        member.status,
        member.state,
        member.incarnation,
        member.status_ltime,
        change.cause
    )
}
