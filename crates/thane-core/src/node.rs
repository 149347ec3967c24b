//! The node: one member of the cluster, and everything it knows.
//!
//! This file holds the entry points, which route each input and timer to one of the parts below.
//! Each part owns its state. Shared state is in the [`Context`], which the parts' methods take as
//! an argument.
//!
//! | Part | Purpose |
//! | --- | --- |
//! | [`detector`] | failure detection (SWIM) |
//! | [`dissemination`] | spreading updates by gossip |
//! | [`anti_entropy`] | state exchanges between two members |
//! | [`serf`] | Serf's view of members, its events and queries, and asynchronous commands |
//! | [`packets`] | decoding and dispatching incoming packets |
//! | [`cell_guard`] | keeping out members of other cells |
//! | [`reconnect_guard`] | keeping automatic reconnections out of other clusters |
//! | [`arrival`] | changes of this node's own address |
//! | [`identities`] | admitting only members with a valid identity |
//! | [`streams`] | TCP exchanges from dial to close |
//! | [`tunnels`] | packets over TCP, where UDP is blocked |
//! | [`own_line`] | announcing that this node's line is slow |
//! | [`held`] | periods in which packets cannot be sent |
//! | [`layers`] | commands to the layers on top of the node |
//! | [`occupancy`] | sizes and limits of internal tables |
//! | [`evidence`] | the reasons for members' states, and dropped packets |

mod anti_entropy;
mod arrival;
mod cell_guard;
mod detector;
mod dissemination;
mod evidence;
mod held;
pub(crate) mod identities;
mod layers;
mod occupancy;
mod own_line;
mod packets;
mod reconnect_guard;
mod serf;
pub(crate) mod side;
mod streams;
mod tunnels;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::Keyring;
use thane_wire::packet::{Codec, CodecConfig};
use thane_wire::tags::Tags;

use self::anti_entropy::AntiEntropy;
use self::arrival::Arrival;
use self::detector::FailureDetector;
use self::dissemination::Dissemination;
use self::identities::Gatekeeper;
pub use self::occupancy::Occupancy;
pub use self::own_line::LineReport;
use self::own_line::OwnLine;
use self::serf::Serf;
use self::serf::commands::Op;
use self::serf::rejoin::Rejoin;
use self::serf::seeds::Seeds;
use crate::api::event::Cause;
use crate::api::freshness::ABSENCE_MIN;
use crate::api::measure::Measurements;
use crate::api::member::{Member, State};
use crate::api::notice::{self, Level};
use crate::api::output::{CommandError, OpId, Output, StreamId};
use crate::api::query::{KeyCommand, QueryId, QueryParams, QueryToken, RespondError};
use crate::api::stats::{Counters, Stats};
use crate::config::{Config, ConfigError};
use crate::context::search::Absence;
use crate::context::{Context, LifeState};
use crate::gossip::nonces::{Entropy, KeyUse};
use crate::layer::Layer;
use crate::layer::registry::Layers;
use crate::membership::entry::Entry;
use crate::node::anti_entropy::raft_log;
use crate::timers::Timer;
use crate::util::rng::Seed;
use crate::util::time::Time;
use crate::vivaldi::VivaldiClient;

/// Whether to deliver user events that were sent before a join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replay {
    /// Deliver the earlier events that the peers still remember.
    Old,
    /// Deliver only new events.
    Ignore,
}

/// Whether a force-leave also erases the member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Prune {
    /// Remove the member from the list immediately.
    Erase,
    /// List the member as left until the tombstone timeout.
    Keep,
}

/// The reason the operating system could not open a stream or keep it open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StreamFailure {
    /// The connection was refused: the machine is up, but the port is closed.
    Refused(String),
    /// The operation timed out.
    TimedOut(String),
    /// Any other error, with the operating system's message.
    Other(String),
}

/// One member of the cluster, as a state machine. See the crate's documentation for how to drive
/// it.
#[derive(Debug)]
pub struct Node {
    cx: Context,
    detector: FailureDetector,
    dissemination: Dissemination,
    anti_entropy: AntiEntropy,
    serf: Serf,
    layers: Layers,
    /// Commands in progress.
    ops: BTreeMap<OpId, Op>,
    next_op: u64,
    rejoin: Rejoin,
    seeds: Seeds,
    arrival: Arrival,
    gatekeeper: Gatekeeper,
    own_line: OwnLine,
}

/// Minimum wake-up delay that counts as a pause (the process was stopped, swapped out or starved).
/// The delay must also exceed the probe interval.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Minimum wake-up delay at which this node's measurements of its line are worthless.
const STALL_MIN: Duration = Duration::from_millis(100);
/// Maximum capacity of the output queue that is retained between inputs.
const OUTPUTS_RETAINED: usize = 64;
/// Maximum cluster size at which debug builds check the invariants after every input. The check
/// visits every member.
const CHECKED_MEMBERS_MAX: usize = 48;

/// Creates the codec that encodes and decodes this node's packets.
pub(crate) fn codec(config: &Config) -> Result<Codec, Vec<ConfigError>> {
    Codec::new(CodecConfig {
        label: config.label.clone(),
        keyring: config.keyring.clone(),
        verify_incoming: config.verify_incoming,
        verify_outgoing: config.verify_outgoing,
        compression: config.compression,
        padded_envelopes: false,
        skip_inbound_label_check: config.skip_inbound_label_check,
    })
    .map_err(|_too_long| {
        let value = format!("{} bytes", config.label.len());
        vec![ConfigError {
            field: "label",
            value,
            rule: "must have at most 255 bytes",
        }]
    })
}

impl Node {
    /// Creates a node with exactly these layers. The settings must already be validated.
    pub(crate) fn assemble(
        config: Config,
        seed: Seed,
        now: Time,
        layers: Vec<Box<dyn Layer>>,
    ) -> Result<Self, Vec<ConfigError>> {
        let codec = codec(&config)?;
        let own_meta = Bytes::from(config.encode_meta(&config.tags));
        let serf = Serf::new(&config);
        let mut node = Self {
            cx: Context::new(config, codec, &own_meta, (seed, now), !layers.is_empty()),
            detector: FailureDetector::new(own_meta),
            dissemination: Dissemination::default(),
            anti_entropy: AntiEntropy::default(),
            serf,
            layers: Layers::new(layers, seed),
            ops: BTreeMap::new(),
            next_op: 0,
            rejoin: Rejoin::default(),
            seeds: Seeds::default(),
            arrival: Arrival::new(now),
            gatekeeper: Gatekeeper::default(),
            own_line: OwnLine::default(),
        };
        node.detector
            .announce_self(&mut node.cx, Cause::Started, None);
        node.start_ticking();
        node.cx.quarantine();
        node.settle();
        Ok(node)
    }

    /// Starts each periodic task at a random offset within its interval, so that nodes started
    /// together do not run in lockstep.
    fn start_ticking(&mut self) {
        let ticks = [
            (self.cx.config.probe_interval, Timer::ProbeTick),
            (self.cx.config.gossip_interval, Timer::GossipTick),
            (self.cx.config.push_pull_interval, Timer::PushPullTick),
        ];
        for (interval, timer) in ticks {
            if interval > Duration::ZERO {
                let first = self.cx.now + interval.mul_f64(self.cx.rng.unit());
                if timer == Timer::GossipTick {
                    self.dissemination.clock.start(first);
                } else {
                    self.cx.timers.set(first, timer);
                }
            }
        }
        self.cx
            .timers
            .set(self.cx.now + self.cx.config.reap_interval, Timer::ReapTick);
        self.cx.timers.set(
            self.cx.now + self.cx.config.reconnect_interval,
            Timer::ReconnectTick,
        );
        self.cx.timers.set(
            self.cx.now + self.cx.config.queue_check_interval,
            Timer::QueueTick,
        );
    }

    // ---- polling ----

    /// Returns the driver's next task, or `None` if there is nothing to do for now.
    pub fn poll_output(&mut self) -> Option<Output> {
        let output = self.cx.outputs.pop_front();
        if output.is_none() && self.cx.outputs.capacity() > OUTPUTS_RETAINED {
            // Joining a large cluster emits a burst of one event per member. That capacity will not
            // be needed again.
            self.cx.outputs = VecDeque::new();
        }
        output
    }

    /// Returns the deadline for calling [`Node::handle_timeout`]. If it has already passed, call
    /// the method immediately.
    pub fn poll_timeout(&self) -> Time {
        self.cx.timers.next_at()
    }

    /// Returns when this node is expected to run next, for [`Freshness::unless_absent`](crate::Freshness::unless_absent). A node that
    /// is alone can miss nothing, so it is never expected.
    #[doc(hidden)]
    pub fn expected_at(&self) -> Time {
        if self.cx.detector_has_peers() {
            self.poll_timeout().max(self.cx.now)
        } else {
            Time::NEVER
        }
    }

    // ---- external events ----

    /// Whether this node encrypts its messages.
    pub(crate) fn encrypts(&self) -> bool {
        self.cx.codec.seals()
    }

    /// Supplies fresh randomness from the operating system for the next input, which must follow
    /// immediately. Read the entropy after that input and its time are fixed, so that two clones of
    /// this node diverge even if they receive the same input.
    ///
    /// Once you have supplied entropy, you must supply it before every input for which
    /// [`Node::wants_entropy`] is true. Debug builds assert this.
    pub fn handle_entropy(&mut self, entropy: Entropy) {
        self.cx.sealing.supply(entropy);
    }

    /// Fires all timers that are due. Calling it early or too often is harmless.
    pub fn handle_timeout(&mut self, now: Time) {
        self.advance(now);
        while let Some(timer) = self.cx.timers.pop_due(self.cx.now) {
            self.fire(timer);
        }
        self.settle();
    }

    /// Handles a UDP packet. `from` is the source address reported by the operating system.
    pub fn handle_packet(&mut self, now: Time, from: SocketAddr, packet: Bytes) {
        self.input(now, |node| node.packet_arrived(from, packet));
    }

    /// Handles a report from the operating system that a packet to this address could not be
    /// delivered, such as "unreachable".
    pub fn handle_send_failed(&mut self, now: Time, to: SocketAddr, error: &str) {
        self.input(now, |node| {
            node.detector.send_failed(&mut node.cx, to, error);
        });
    }

    /// Handles a stream opened by a peer. Returns `None` if too many streams are open, in which
    /// case the driver must close it without a reply.
    pub fn handle_stream_accepted(&mut self, now: Time, from: SocketAddr) -> Option<StreamId> {
        self.input(now, |node| node.stream_accepted(from))
    }

    /// Reports that a stream requested by [`Output::Dial`] has connected.
    pub fn handle_stream_connected(&mut self, now: Time, stream: StreamId) {
        self.stream_input(now, stream, |node, stream| {
            // A TLS stream counts as connected only once the peer's hello has arrived.
            if !node.cx.is_secure(stream) {
                node.stream_connected(stream);
            }
        });
    }

    /// Handles bytes received on a stream. They may be split into chunks of any size.
    pub fn handle_stream_data(&mut self, now: Time, stream: StreamId, bytes: &[u8]) {
        self.stream_input(now, stream, |node, stream| node.stream_data(stream, bytes));
    }

    /// See [`Input::StreamProgress`](crate::Input::StreamProgress).
    pub(crate) fn handle_stream_progress(&mut self, now: Time, stream: StreamId) {
        self.stream_input(now, stream, |node, stream| {
            node.cx.extend_transfer(stream);
            node.cx.note_movement(stream);
        });
    }

    /// See [`Input::AllowCallers`](crate::Input::AllowCallers).
    pub(crate) fn allow_callers(&mut self, now: Time, connections: u32) {
        self.input(now, |node| node.cx.extra_callers = connections as usize);
    }

    /// Reports that the peer has finished sending on a stream.
    pub fn handle_stream_ended(&mut self, now: Time, stream: StreamId) {
        self.stream_input(now, stream, Self::stream_ended);
    }

    /// Reports that a stream failed to connect or broke. The core forgets the stream, so no
    /// [`Output::Close`] follows.
    pub fn handle_stream_failed(&mut self, now: Time, stream: StreamId, failure: StreamFailure) {
        self.stream_input(now, stream, |node, stream| {
            node.stream_failed(stream, failure);
        });
    }

    // ---- commands ----

    /// Exchanges state with each address and announces this node. Completes with
    /// [`crate::Outcome::Join`]. Joining an empty list succeeds.
    ///
    /// # Errors
    /// [`CommandError::JoinAfterLeave`].
    pub fn join(
        &mut self,
        now: Time,
        addrs: &[SocketAddr],
        replay: Replay,
    ) -> Result<OpId, CommandError> {
        self.input(now, |node| node.start_join(addrs, replay))
    }

    /// Leaves the cluster gracefully by announcing the leave and waiting for it to propagate.
    /// Completes with [`crate::Outcome::Leave`], immediately if the node has already left.
    ///
    /// # Errors
    /// [`CommandError::LeaveInProgress`].
    pub fn leave(&mut self, now: Time) -> Result<OpId, CommandError> {
        self.input(now, Self::start_leave)
    }

    /// Announces that a failed member has left permanently. Completes with
    /// [`crate::Outcome::ForceLeave`]. If the member is still alive, it refutes the announcement.
    /// As in Serf, an intent for an unknown name is remembered for a while.
    ///
    /// # Errors
    /// [`CommandError::Stopped`] after a leave.
    pub fn force_leave(
        &mut self,
        now: Time,
        name: &str,
        prune: Prune,
    ) -> Result<OpId, CommandError> {
        self.input(now, |node| node.start_force_leave(name, prune))
    }

    /// Sends a user event to every member, and to the local application. Returns its Lamport time.
    ///
    /// # Errors
    /// Fails without sending anything if the event is too large, the cluster cannot absorb another
    /// event yet ([`CommandError::NotYet`]), or this node holds too many already
    /// ([`CommandError::CutOff`]).
    pub fn user_event(
        &mut self,
        now: Time,
        name: &str,
        payload: &[u8],
        coalesce: bool,
    ) -> Result<u64, CommandError> {
        self.input(now, |node| node.send_user_event(name, payload, coalesce))
    }

    /// Replaces this node's tags and announces them. Completes with [`crate::Outcome::SetTags`].
    ///
    /// # Errors
    /// [`CommandError::TagsTooLarge`], in which case the tags are unchanged.
    pub fn set_tags(&mut self, now: Time, tags: Tags) -> Result<OpId, CommandError> {
        self.input(now, |node| node.start_set_tags(tags))
    }

    /// Sends a query to some or all members. Replies arrive as [`Output::Reply`], ending with
    /// [`crate::QueryReply::Done`].
    ///
    /// # Errors
    /// Fails without sending anything if the query is too large, too many queries are in progress,
    /// or the cluster cannot absorb another query yet ([`CommandError::NotYet`]).
    pub fn query(
        &mut self,
        now: Time,
        name: &str,
        payload: &[u8],
        params: &QueryParams,
    ) -> Result<QueryId, CommandError> {
        self.input(now, |node| node.start_query(name, payload, params))
    }

    /// Cancels a query that this node sent. No more replies follow, not even the final `Done`.
    pub fn cancel_query(&mut self, now: Time, query: QueryId) {
        self.input(now, |node| node.serf.queries.cancel(&mut node.cx, query));
    }

    /// Responds to a query that was delivered as [`Event::Query`](crate::Event::Query). Each query
    /// accepts one response.
    ///
    /// # Errors
    /// Fails if the query is unknown, has expired or already has a response, or if the payload is
    /// too large.
    pub fn respond(
        &mut self,
        now: Time,
        query: QueryToken,
        payload: &[u8],
    ) -> Result<(), RespondError> {
        self.input(now, |node| {
            node.serf.queries.respond(&mut node.cx, query, payload)
        })
    }

    /// Changes or lists the keys of all live members. Completes with [`crate::Outcome::Keys`]. For
    /// `relay_factor`, see [`QueryParams::relay_factor`].
    ///
    /// # Errors
    /// Fails if too many queries are in progress.
    pub fn keys(
        &mut self,
        now: Time,
        command: &KeyCommand,
        relay_factor: u8,
    ) -> Result<OpId, CommandError> {
        self.input(now, |node| node.start_keys(command, relay_factor))
    }

    /// Reports the result of writing the keyring for [`Output::PersistKeyring`].
    pub fn handle_keyring_persisted(&mut self, now: Time, token: u64, result: Result<(), String>) {
        let result = result.map_err(crate::Error::internal);
        self.input(now, |node| {
            node.serf.keyring_persisted(&mut node.cx, token, result);
        });
    }

    // ---- getters ----

    /// Returns all known members in any status, including this node, ordered by name.
    pub fn members(&self) -> impl Iterator<Item = Member> + '_ {
        let known = self
            .cx
            .table
            .iter()
            .map(|(_, entry)| entry)
            .filter(|entry| entry.status.is_some());
        let mut known: Vec<_> = known.collect();
        known.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        let mut known = known.into_iter().peekable();
        let mut inherited = self.cx.inherited.members().peekable();
        std::iter::from_fn(move || {
            let next = inherited
                .next_if(|member| known.peek().is_none_or(|entry| member.name < entry.name));
            next.cloned().or_else(|| known.next().map(Entry::view))
        })
    }

    /// All known members in any status, in no particular order, each with the capabilities that it
    /// has announced.
    pub fn member_capabilities(&self) -> impl Iterator<Item = (Member, crate::Capabilities)> + '_ {
        let known = self
            .cx
            .table
            .iter()
            .map(|(_, entry)| entry)
            .filter(|entry| entry.status.is_some());
        known.map(|entry| (entry.view(), entry.abilities))
    }

    /// The names of the live members whose release is too old to exchange data with.
    #[doc(hidden)]
    pub fn outdated_members(&self) -> impl Iterator<Item = &str> {
        self.cx.table.outdated().map(|entry| &*entry.name)
    }

    /// The member of this name.
    pub fn member(&self, name: &str) -> Option<Member> {
        if let Some(failure) = self.cx.inherited.get(name) {
            return Some(failure.member.clone());
        }
        let entry = &self.cx.table[self.cx.table.find(name)?];
        entry.status.map(|_| entry.view())
    }

    /// Returns the member that represents this node.
    pub fn local(&self) -> Member {
        self.cx.table[self.cx.own].view()
    }

    /// The state that the parts share, for the getters of the built-in layers.
    #[cfg(feature = "layers")]
    pub(crate) const fn context(&self) -> &Context {
        &self.cx
    }

    /// The time of the last input.
    pub fn now(&self) -> Time {
        self.cx.now
    }

    /// Returns this node's lifecycle state.
    pub fn life_state(&self) -> LifeState {
        self.cx.life
    }

    /// Returns the node's current statistics.
    pub fn stats(&self) -> Stats {
        let inherited = self.cx.inherited.members().count();
        Stats {
            members: self.cx.table.with_status() + inherited,
            live: self.cx.table.live(),
            suspect: self.cx.table.suspect(),
            failed: self.cx.table.failed().len() + inherited,
            left: self.cx.table.left().len(),
            health_score: self.cx.awareness.score(),
            member_time: self.serf.clock.time(),
            event_time: self.serf.user_events.time(),
            query_time: self.serf.queries.time(),
            membership_queue: self.cx.statements.len(),
            intent_queue: self.cx.intents.len(),
            event_queue: self.cx.queued_events(),
            query_queue: self.cx.queries.len(),
            local_state_bytes: self.anti_entropy.local_state_bytes,
            encrypted: !self.cx.codec.config().keyring.is_empty(),
            coordinate_resets: self.cx.vivaldi.as_ref().map(VivaldiClient::resets),
        }
    }

    /// Returns whether this node knows live members, but none has reached it at its advertised
    /// address yet. That normally lasts only a moment after a join.
    pub fn is_unreached(&self) -> bool {
        !self.detector.reach.is_reached && self.cx.has_peers()
    }

    /// Returns the node's counters.
    pub fn counters(&self) -> Counters {
        let slept = self.dissemination.gossip_rounds_slept(&self.cx);
        Counters {
            gossip_rounds: self.cx.counters.gossip_rounds + slept,
            ..self.cx.counters
        }
    }

    /// Returns the measurements made since the last call. The first call enables measuring, which
    /// costs nothing until then.
    pub fn take_measurements(&mut self) -> Measurements {
        std::mem::take(self.cx.measurements.get_or_insert_default())
    }

    /// Returns the current keyring, which is empty if encryption is off. The configuration holds
    /// only the initial keys.
    pub fn keyring(&self) -> &Keyring {
        &self.cx.codec.config().keyring
    }

    /// Returns the number of packets and streams encrypted with each key since the node started,
    /// with the current key last. At most 16 keys are tracked.
    pub fn key_uses(&self) -> &[KeyUse] {
        self.cx.sealing.uses()
    }

    /// Returns the node's settings, with its current tags.
    pub fn config(&self) -> &Config {
        &self.cx.config
    }

    /// Checks this node's invariants, for tests and simulations. Debug builds also check them after
    /// every input while the cluster is small.
    ///
    /// # Panics
    /// If an invariant is violated, which is a bug in Thane.
    pub fn check_invariants(&self) {
        self.cx.table.check_invariants();
        for queue in [
            &self.cx.statements,
            &self.cx.mark_queue,
            &self.cx.intents,
            &self.cx.queries,
            &self.cx.events,
        ] {
            queue.check_invariants();
        }
        let own = &self.cx.table[self.cx.own];
        assert!(
            matches!(own.state, State::Alive | State::Left),
            "a node must never consider itself {}; it must refute",
            own.state
        );
        assert!(
            own.status.is_some(),
            "Serf's layer always lists the local node"
        );
        assert!(
            !self.dissemination.gossip_sleeps()
                || !Dissemination::gossip_is_wanted(&self.cx, &self.layers),
            "gossip is idle only while there is nothing to send"
        );
        for stream in self.cx.streams.values() {
            stream.check_invariants();
        }
        let streams = self.cx.streams.values();
        let inbound = streams.filter(|it| it.purpose == crate::context::streams::Purpose::Inbound);
        assert_eq!(inbound.count(), self.cx.inbound_streams);
        assert!(
            self.cx.marks.keys().all(|id| self.cx.table[*id].is_live()),
            "only live members are marked"
        );
        self.detector.check_invariants(own);
    }

    // ---- used by every part ----

    /// Processes one input: advances the clock, calls `handle`, and carries out what follows from
    /// it.
    pub(crate) fn input<R>(&mut self, now: Time, handle: impl FnOnce(&mut Self) -> R) -> R {
        self.advance(now);
        let result = handle(self);
        self.settle();
        result
    }

    /// Processes an input about a stream, which the driver may know under another ID.
    fn stream_input(
        &mut self,
        now: Time,
        driver_id: StreamId,
        handle: impl FnOnce(&mut Self, StreamId),
    ) {
        self.input(now, |node| {
            node.cx.stream_for(driver_id).map(|id| handle(node, id))
        });
    }

    /// Advances the clock, and treats a late wake-up as a pause of this node rather than a failure
    /// of other members.
    pub(crate) fn advance(&mut self, now: Time) {
        // The node was running when it handled the last input, even if timers are overdue.
        let expected = self.cx.timers.next_at().max(self.cx.now);
        self.cx.inputs += 1;
        self.cx.now = self.cx.now.max(now);
        let late = self.cx.now.since(expected);
        if late >= STALL_MIN {
            self.own_line.distrust_pings(&mut self.cx);
        }
        if late > ABSENCE_MIN {
            self.cx.search.absence = Some(Absence {
                from: expected,
                until: self.cx.now,
            });
        }
        if self.cx.config.detector.pause_doubt
            && late > PAUSE_MIN.max(self.cx.config.probe_interval)
        {
            self.was_paused(late);
        }
    }

    /// Recovers from a pause. Silence during the pause proves nothing, since acks and refutations
    /// may still be waiting in this node's socket. The node therefore accuses no member for that
    /// period, extends every suspicion by it, and exchanges state immediately.
    fn was_paused(&mut self, late: Duration) {
        self.cx.counters.pauses += 1;
        self.cx.notice(
            Level::Warn,
            notice::Subsystem::Memberlist,
            "paused",
            None,
            || {
                format!(
                    "this node did not run for {late:?}; it distrusts its own timeouts before \
                     suspecting other members"
                )
            },
        );
        self.cx.awareness.apply(1);
        self.detector.abandon_probe(&mut self.cx);
        self.detector.abandon_checks(&mut self.cx);
        self.detector.abandon_trials();
        self.detector.restart_holder_check(&mut self.cx);
        FailureDetector::extend_suspicions(&mut self.cx, late);
        if let Some(held) = &mut self.cx.held {
            held.extension += late;
        }
        self.push_pull_with_random_peer();
    }

    fn fire(&mut self, timer: Timer) {
        match timer {
            Timer::ProbeTick => {
                self.detector.probe_tick(&mut self.cx);
                self.detector.observation_tick(&mut self.cx);
                self.review_udp();
                self.cx.keep_in_touch();
                self.cx.report_outdated();
                self.review_line();
                self.review_event_reach();
                self.serf.user_events.probe_tick(&mut self.cx);
            }
            Timer::LineTest => {
                let voters = raft_log::active_voters(&self.cx, &self.layers);
                self.cx.run_line_test(&voters);
                self.review_line();
            }
            Timer::Heartbeat => self.detector.observation.send_next_heartbeat(&mut self.cx),
            Timer::HeartbeatLate { member } => {
                self.detector.heartbeat_is_late(&mut self.cx, member);
            }
            Timer::Verification { member } => self.detector.verification_step(&mut self.cx, member),
            Timer::ProbeOverTcp { seq } => self.detector.probe_ack_is_late(&mut self.cx, seq),
            Timer::ProbeTimeout { seq } => self.detector.probe_timeout(&mut self.cx, seq),
            Timer::ProbeDeadline { seq } => self.detector.probe_deadline(&mut self.cx, seq),
            Timer::CheckStep { seq } => self.detector.check_step(&mut self.cx, seq),
            Timer::TrialStep { number } => self.detector.trial_step(&mut self.cx, number),
            Timer::PartitionCheck => self
                .cx
                .partition_check_round(raft_log::active_voters(&self.cx, &self.layers)),
            Timer::SteadyTick => self.detector.steady_tick(&mut self.cx),
            Timer::RelayExpired { seq } => self.detector.relay_expired(&mut self.cx, seq),
            Timer::GossipTick => self
                .dissemination
                .gossip_tick(&mut self.cx, &mut self.layers),
            Timer::SpreadNow => Dissemination::spread_delayed(&mut self.cx),
            Timer::Rush => self.dissemination.rush_tick(&mut self.cx),
            Timer::Receipts => {
                self.cx.request_receipts();
                self.review_event_reach();
            }
            Timer::LateEvents => self.serf.user_events.visit_peers(&mut self.cx),
            Timer::MissingEvents => {
                let may_compare = self.may_compare();
                self.serf
                    .user_events
                    .search_missing(&mut self.cx, may_compare);
            }
            Timer::HeldEvents => self.release_held_events(),
            Timer::FetchEventHistory => self.fetch_history(),
            Timer::PushPullTick => self.push_pull_tick(),
            Timer::ExtraPushPull => self.extra_push_pull(),
            Timer::SuspicionEnd { member, serial } => {
                self.detector.suspicion_ended(&mut self.cx, member, serial);
            }
            Timer::StreamDeadline { stream } => self.stream_deadline(stream),
            Timer::ReapTick => self.serf.reap_tick(&mut self.cx),
            Timer::ReconnectTick => Serf::reconnect_tick(&mut self.cx),
            Timer::QueueTick => {
                Dissemination::queue_tick(&mut self.cx);
                self.serf.user_events.tick(&mut self.cx);
            }
            Timer::OpStage { op } => self.op_stage_ended(op),
            Timer::QueryEnd { ltime, id } => {
                self.serf.queries.over(&mut self.cx, (ltime, id));
            }
            Timer::PruneWait { name } => Serf::prune_wait_ended(&mut self.cx, &name),
            Timer::RejoinTick => self.rejoin_step(),
            Timer::JoinTurn => self.next_join_turn(),
            Timer::SeedsTick => self.seeds.advance(&mut self.cx, &self.detector),
            Timer::LostTick => self.serf.lost.tick(&mut self.cx),
            Timer::Layer { number, timer } => self.layers.timer_fired(&mut self.cx, number, timer),
            Timer::ClaimStep => self.detector.claim_step(&mut self.cx),
            Timer::Greet => self.gatekeeper.greet_next(&mut self.cx),
            Timer::SpotCheck => self.abandon_spot_check(),
            Timer::IdentityUpkeep => self.identity_upkeep(),
        }
    }

    /// Runs at the end of every input. Resumes commands whose broadcasts have finished and, in
    /// debug builds, checks the invariants.
    pub(crate) fn settle(&mut self) {
        self.settle_identities();
        self.release_held_events();
        self.finish_broadcasts_if_alone();
        loop {
            for name in std::mem::take(&mut self.cx.gone) {
                self.serf.queries.no_longer_awaited(&mut self.cx, &name);
            }
            self.end_questions();
            let mut finished = self.cx.statements.take_finished();
            finished.extend(self.cx.intents.take_finished());
            if finished.is_empty()
                && self.cx.gone.is_empty()
                && !self.serf.queries.questions.are_over()
            {
                break;
            }
            for op in finished {
                self.op_broadcast_finished(op);
            }
        }
        self.resume_saved_events();
        self.layers.tell_changes(&mut self.cx);
        self.run_layer_requests();
        Dissemination::spread_news(&mut self.cx, &mut self.layers);
        self.dissemination
            .wake_gossip(&mut self.cx, &mut self.layers);
        self.dissemination.wake_rush(&mut self.cx);
        self.cx.sealing.input_over();
        if cfg!(debug_assertions) && self.cx.table.len() <= CHECKED_MEMBERS_MAX {
            self.check_invariants();
        }
    }
}
