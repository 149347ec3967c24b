//! State and services that all parts of the node share: time, randomness, settings, the member
//! table, queues and streams.
//!
//! A part's methods take a `cx: &mut Context` alongside the part's own state. The context makes no
//! decisions and never calls a part. Work for another part is returned to the
//! [`Node`](crate::Node), which owns them all.

mod confirmers;
pub(crate) mod coordinates;
mod evidence;
#[cfg_attr(
    not(feature = "layers"),
    expect(dead_code, reason = "only the cells layer makes these requests")
)]
pub(crate) mod fleet;
pub(crate) mod held;
pub(crate) mod identities;
pub(crate) mod inherited;
pub(crate) mod line;
pub(crate) mod log;
mod members;
pub(crate) mod near;
pub(crate) mod observers;
mod outdated;
pub(crate) mod packets;
pub(crate) mod partition_check;
pub(crate) mod queues;
pub(crate) mod receipts;
pub(crate) mod recent_intents;
pub(crate) mod ring;
pub(crate) mod saved_events;
pub(crate) mod search;
pub(crate) mod send_rate;
pub(crate) mod send_window;
#[cfg_attr(
    not(feature = "layers"),
    expect(dead_code, reason = "only the built-in layers have sponsors")
)]
pub(crate) mod slow_lines;
pub(crate) mod spread;
pub(crate) mod streams;
pub(crate) mod tunnels;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use thane_wire::coordinate::Coordinate;
use thane_wire::packet::Codec;

use self::fleet::Fleet;
use self::near::Near;
use self::observers::Mark;
use crate::api::event::{Cause, Change, DroppedPacket, Event};
use crate::api::measure::{Measure, Measurements};
use crate::api::member::Status;
use crate::api::notice::{self, Level, Notice};
use crate::api::notice_limit::NoticeLimit;
use crate::api::output::{Output, StreamId};
use crate::api::stats::Counters;
use crate::config::Config;
use crate::context::held::Held;
use crate::context::identities::Identities;
use crate::context::recent_intents::RecentIntents;
use crate::context::send_rate::SendRate;
use crate::context::spread::Spread;
use crate::context::streams::Stream;
use crate::gossip::broadcast_queue::BroadcastQueue;
use crate::gossip::nonces::Sealing;
use crate::membership::awareness::Awareness;
use crate::membership::identity::Announced;
use crate::membership::table::Table;
use crate::timers::Timers;
use crate::util::member_id::MemberId;
use crate::util::rng::{Rng, Seed};
use crate::util::time::Time;
use crate::vivaldi::VivaldiClient;

/// The lifecycle state of the local node. (Serf: `serf.go`, `SerfState`.)
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LifeState {
    /// Running.
    Alive,
    /// A graceful leave is in progress.
    Leaving,
    /// The leave is complete. The node still acknowledges probes until it is dropped.
    Left,
}

#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) config: Config,
    /// The time of the last input.
    pub(crate) now: Time,
    pub(crate) life: LifeState,
    /// The number of inputs so far, used to tell which changes came from the same input.
    pub(crate) inputs: u64,
    pub(crate) rng: Rng,
    pub(crate) next_seq: u32,
    pub(crate) timers: Timers,
    pub(crate) outputs: VecDeque<Output>,
    pub(crate) counters: Counters,
    /// Measurements since the last [`take_measurements`](crate::Node::take_measurements). `None`
    /// until its first call.
    pub(crate) measurements: Option<Measurements>,
    pub(crate) notice_limit: NoticeLimit,

    // Members.
    pub(crate) table: Table,
    pub(crate) own: MemberId,
    pub(crate) awareness: Awareness,
    pub(crate) recent_intents: RecentIntents,
    /// The live members that are marked unreachable.
    pub(crate) marks: BTreeMap<MemberId, Mark>,
    pub(crate) partition_check: partition_check::PartitionCheck,
    /// The addresses of voters that all members may rejoin together, so no join intent follows.
    pub(crate) quiet_rejoins: BTreeSet<std::net::SocketAddr>,
    /// Leaving members that will be erased once they have left.
    pub(crate) awaiting_prune: BTreeSet<Arc<str>>,
    /// Whether this node has exchanged state with another member, in this run or a previous run.
    pub(crate) has_cluster: bool,
    /// Whether the driver has seed names.
    pub(crate) has_seeds: bool,
    pub(crate) search: search::Search,
    pub(crate) saved_events: saved_events::SavedEvents,
    pub(crate) inherited: inherited::Inherited,
    pub(crate) fleet: Fleet,
    pub(crate) log: log::LogState,
    /// Members that failed or left during this input, so that queries stop waiting for them.
    pub(crate) gone: Vec<Arc<str>>,
    /// Membership changes that layers receive at the end of the input. `None` without layers.
    pub(crate) changes: Option<Vec<Event>>,

    // Packets and streams.
    pub(crate) codec: Codec,
    pub(crate) sealing: Sealing,
    /// Set while packets cannot be sent.
    pub(crate) held: Option<Held>,
    /// When the last valid packet arrived.
    pub(crate) last_packet: Time,
    /// When a member last responded to a probe or a check, which shows that packets pass in both
    /// directions.
    pub(crate) last_response: Time,
    /// Lets operators see whose packets cannot be decoded.
    pub(crate) last_dropped_packet: Option<DroppedPacket>,
    pub(crate) streams: BTreeMap<StreamId, Stream>,
    pub(crate) next_stream: u64,
    /// How many of the streams are [inbound](streams::Purpose::Inbound). A voter has too many to
    /// count them for each new one.
    pub(crate) inbound_streams: usize,
    /// See [`Input::AllowCallers`](crate::Input::AllowCallers).
    pub(crate) extra_callers: usize,
    /// See [`Node::extra_streams`](crate::Node::extra_streams).
    pub(crate) extra_streams: usize,
    pub(crate) tunnels: tunnels::Tunnels,
    pub(crate) line: line::Line,
    pub(crate) slow_lines: slow_lines::SlowLines,
    pub(crate) send_window: send_window::SendWindow,
    pub(crate) receipts: receipts::Receipts,
    /// The last address that sent an HTTP request to the gossip port.
    pub(crate) last_http_client: Option<IpAddr>,
    /// `None` while identities are off.
    pub(crate) identities: Option<Box<Identities>>,

    // Gossip.
    /// Statements about members, at most one per member.
    pub(crate) statements: BroadcastQueue,
    /// Unreachable marks. They have a separate queue, because Serf members
    /// must not receive them.
    pub(crate) mark_queue: BroadcastQueue,
    /// Serf's three queues. Their messages already include memberlist's user message type byte.
    pub(crate) intents: BroadcastQueue,
    pub(crate) queries: BroadcastQueue,
    pub(crate) events: BroadcastQueue,
    /// The number of packets filled while Serf messages were queued. Every fourth such packet gives
    /// priority to Serf messages.
    pub(crate) mixed_packets: u32,
    pub(crate) spread: Spread,
    pub(crate) ring: ring::Ring,
    pub(crate) send_rate: SendRate,

    // Coordinates.
    /// This node's network coordinate; `None` if coordinates are off.
    pub(crate) vivaldi: Option<VivaldiClient>,
    pub(crate) near: Near,
    /// The coordinate that was last sent to other members.
    pub(crate) advertised: Option<Coordinate>,
}

impl Context {
    /// Creates a context in which this node is the only member. `own_meta` holds its encoded tags.
    pub(crate) fn new(
        config: Config,
        codec: Codec,
        own_meta: &[u8],
        (seed, now): (Seed, Time),
        has_layers: bool,
    ) -> Self {
        let vivaldi = config.coordinates.then(VivaldiClient::default);
        let mut rng = Rng::new(seed);
        let mut table = Table::new(seed, config.interner.clone());
        let ourselves = Announced {
            name: &config.name,
            ip: config.advertise.ip().to_canonical(),
            port: config.advertise.port(),
            meta: own_meta,
            versions: config.version_bytes(),
            abilities: config.abilities,
        };
        let own = table.add(&ourselves, now, &mut rng);
        let next_seq = rng.u32();
        // Without LHA-Probe, the only possible score is healthy.
        let worst = if config.detector.lha_probe {
            config.awareness_max_multiplier
        } else {
            1
        };
        Self {
            awareness: Awareness::new(worst),
            recent_intents: RecentIntents::new(seed),
            marks: BTreeMap::new(),
            awaiting_prune: BTreeSet::new(),
            gone: Vec::new(),
            changes: has_layers.then(Vec::new),
            config,
            codec,
            rng,
            sealing: Sealing::new(seed),
            now,
            life: LifeState::Alive,
            inputs: 0,
            timers: Timers::default(),
            outputs: VecDeque::new(),
            mixed_packets: 0,
            has_cluster: false,
            has_seeds: false,
            search: search::Search::default(),
            saved_events: saved_events::SavedEvents::default(),
            inherited: inherited::Inherited::default(),
            fleet: Fleet::default(),
            log: log::LogState::default(),
            counters: Counters::default(),
            measurements: None,
            notice_limit: NoticeLimit::default(),
            table,
            own,
            held: None,
            spread: Spread::default(),
            ring: ring::Ring::default(),
            partition_check: partition_check::PartitionCheck::default(),
            quiet_rejoins: BTreeSet::new(),
            send_rate: SendRate::default(),
            next_seq,
            last_packet: now,
            last_response: now,
            last_dropped_packet: None,
            vivaldi,
            near: Near::default(),
            advertised: None,
            streams: BTreeMap::new(),
            next_stream: 0,
            inbound_streams: 0,
            extra_callers: 0,
            extra_streams: 0,
            tunnels: tunnels::Tunnels::default(),
            line: line::Line::default(),
            slow_lines: slow_lines::SlowLines::default(),
            send_window: send_window::SendWindow::default(),
            receipts: receipts::Receipts::default(),
            last_http_client: None,
            identities: None,
            statements: BroadcastQueue::new(seed),
            mark_queue: BroadcastQueue::new(seed),
            intents: BroadcastQueue::new(seed),
            queries: BroadcastQueue::new(seed),
            events: BroadcastQueue::new(seed),
        }
    }

    /// Records a measurement, if measurements are on.
    pub(crate) fn measure(&mut self, measure: Measure, value: f64) {
        if let Some(measurements) = &mut self.measurements {
            measurements.add(measure, value);
        }
    }

    pub(crate) fn own_name(&self) -> Arc<str> {
        self.table[self.own].name.clone()
    }

    pub(crate) fn next_seq(&mut self) -> u32 {
        self.next_seq = self.next_seq.wrapping_add(1);
        self.next_seq
    }

    pub(crate) fn emit(&mut self, id: MemberId, kind: fn(Change) -> Event, cause: Cause) {
        let entry = &self.table[id];
        if entry.status.is_some() {
            let event = kind(Change {
                member: entry.view(),
                cause,
            });
            if let Some(changes) = &mut self.changes {
                changes.push(event.clone());
            }
            self.outputs.push_back(Output::Event(event));
        }
    }

    pub(crate) fn notice(
        &mut self,
        level: Level,
        layer: notice::Subsystem,
        kind: &'static str,
        member: Option<Arc<str>>,
        text: impl FnOnce() -> String,
    ) {
        match self.notice_limit.admit(kind, self.now) {
            Some(suppressed) => {
                let notice = Notice {
                    level,
                    layer,
                    kind,
                    member,
                    text: text(),
                    suppressed,
                };
                self.outputs.push_back(Output::Notice(notice));
            }
            None => self.counters.notices_suppressed += 1,
        }
    }

    /// Counts and logs an invalid message that is being dropped.
    pub(crate) fn drop_message(
        &mut self,
        layer: notice::Subsystem,
        kind: &'static str,
        text: impl FnOnce() -> String,
    ) {
        self.counters.messages_dropped += 1;
        self.notice(Level::Warn, layer, kind, None, text);
    }

    pub(crate) fn set_status(&mut self, id: MemberId, status: Option<Status>) {
        let entry = &self.table[id];
        match status {
            Some(Status::Left) | None => {
                self.inherited
                    .remove_now(&entry.name, entry.status_ltime, self.now);
            }
            Some(_) => _ = self.inherited.removals.remove(&entry.name),
        }
        self.inherited.forget(&entry.name);
        self.table.set_status(id, status, self.now);
    }

    /// Returns whether suspicions are currently prevented from expiring.
    pub(crate) fn are_suspicions_paused(&self) -> bool {
        self.held.is_some() && self.config.detector.pause_doubt
    }
}
