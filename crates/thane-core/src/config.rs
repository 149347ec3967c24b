//! Node settings, with their presets and limits.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use thane_wire::keyring::Keyring;
use thane_wire::limits;
use thane_wire::tags::{self, Tags};
use thiserror::Error;

use crate::api::delegate::Delegate;
use crate::membership::capabilities::Capabilities;
use crate::membership::cell::{self, Cell};
use crate::membership::detector_rules::Detector;
use crate::membership::interner::Interner;
use crate::membership::networks::{NETWORKS_MAX, Network, announced_tags, is_reachable};

/// The settings of a [`crate::Node`]. Start from a preset ([`Config::lan`], [`Config::wan`],
/// [`Config::local`]) and override what you need. [`crate::Node::new`] validates the settings and
/// reports all problems together.
///
/// The presets match memberlist's and Serf's. Where they differ, a field's defaults are listed as
/// LAN / WAN / local.
#[derive(Debug, Clone)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "each flag is a separate setting in Serf's configuration too"
)]
pub struct Config {
    /// The member's name, which identifies it in the cluster. Must have 1 to [`NAME_BYTES_MAX`]
    /// bytes.
    pub name: String,
    /// The address that this node announces to other members. Its IP must not be unspecified.
    pub advertise: SocketAddr,
    /// The networks that this node is on and its address on each, in order of preference; at most
    /// [`NETWORKS_MAX`]. A member that announces one of these networks is reached at its address on
    /// that network. Any other member is reached at its announced address. Empty by default.
    pub networks: Vec<Network>,
    /// The port that the sockets are bound to. It replaces the port in messages from peers that
    /// speak protocol 1.
    pub bind_port: u16,
    /// This node's tags. At most 512 bytes when encoded.
    pub tags: Tags,
    /// The Serf protocol version to speak, from 2 to 5. Version 2 carries only the `role` tag.
    pub protocol: u8,

    /// The cluster's label, at most 255 bytes, or empty for no label. Peers with a different label
    /// are rejected.
    pub label: String,
    /// Whether to skip the label check on incoming traffic, for proxies that strip labels. Default
    /// false.
    pub skip_inbound_label_check: bool,
    /// The gossip keys. An empty keyring disables encryption.
    pub keyring: Keyring,
    /// Whether to reject plaintext when keys are installed. Default true; set it to false while
    /// rolling out encryption.
    pub verify_incoming: bool,
    /// Whether to encrypt when keys are installed. Default true; set it to false in the first stage
    /// of rolling out encryption.
    pub verify_outgoing: bool,
    /// Whether to compress outgoing messages. Default true.
    pub compression: bool,

    /// Timeout for a stream to connect, to deliver its request, and to deliver its reply. Default
    /// 10 s / 30 s / 1 s.
    pub tcp_timeout: Duration,
    /// Number of relays asked for indirect pings when a direct ping gets no ack. Default 3 / 3 / 1.
    pub indirect_checks: usize,
    /// A broadcast is sent `retransmit_mult × ceil(log10(n + 1))` times. Higher values make
    /// delivery more reliable but use more bandwidth. Default 4 / 4 / 2.
    pub retransmit_mult: u32,
    /// The minimum suspicion timeout is `suspicion_mult × log10(n) × probe_interval`. Higher values
    /// give an accused member more time to refute, but delay the detection of failures. Default 4 /
    /// 6 / 3.
    pub suspicion_mult: u32,
    /// Maximum suspicion timeout, as a multiple of the minimum. The timeout shrinks as other
    /// members confirm the suspicion (Lifeguard). Default 6.
    pub suspicion_max_timeout_mult: u32,
    /// Time between full state exchanges with a random member, scaled up in clusters of more than
    /// 32 members. Zero disables them. Default 30 s / 60 s / 15 s.
    pub push_pull_interval: Duration,
    /// Time between probes. Zero disables failure detection. Default 1 s / 5 s / 1 s.
    pub probe_interval: Duration,
    /// How long to wait for the ack to a direct ping before trying relays. Must be less than the
    /// probe interval. Default 500 ms / 3 s / 200 ms.
    pub probe_timeout: Duration,
    /// Whether to fall back to a TCP ping when a probe fails, for networks that drop only UDP.
    /// Default true.
    pub tcp_pings: bool,
    /// The rules that decide when a member is declared failed. Default [`Detector::thane`].
    pub detector: Detector,
    /// Maximum of Lifeguard's local health multiplier, which is the worst health score plus one.
    /// Default 8.
    pub awareness_max_multiplier: u32,
    /// The fan-out of a gossip round. Default 3 / 4 / 3.
    pub gossip_nodes: usize,
    /// Time between gossip rounds. Zero disables gossip. Default 200 ms / 500 ms / 100 ms.
    pub gossip_interval: Duration,
    /// How long the detector remembers a dead member and keeps gossiping to it, so that it can
    /// refute. Default 30 s / 60 s / 15 s.
    pub gossip_to_the_dead_time: Duration,
    /// How long a member must be dead before its name can be reclaimed from a different address.
    /// With zero, the name stays reserved for as long as the member is remembered.
    pub dead_node_reclaim_time: Duration,
    /// Maximum packet size in bytes, chosen so that the operating system does not fragment packets.
    /// Default 1400.
    pub udp_buffer_size: usize,

    /// How long a leave, force-leave or tag update waits for its broadcast to finish. Default 5 s.
    pub broadcast_timeout: Duration,
    /// How long a leaving member keeps running so that its leave can propagate. Default 1 s.
    pub leave_propagate_delay: Duration,
    /// Time between passes of the reaper. Default 15 s.
    pub reap_interval: Duration,
    /// Time between attempts to reach a failed member. Default 30 s.
    pub reconnect_interval: Duration,
    /// How long a failed member is remembered and retried. Default 24 h.
    pub reconnect_timeout: Duration,
    /// How long a member is remembered after it has left. Default 24 h.
    pub tombstone_timeout: Duration,
    /// A member that comes back within this time counts as flapping. Default 60 s.
    pub flap_timeout: Duration,
    /// How long an intent about an unknown member is kept. Default 5 min.
    pub recent_intent_timeout: Duration,
    /// Number of Lamport times for which user events are remembered, to detect duplicates. Default 512.
    /// During a burst, older events are remembered for a few seconds too.
    pub event_buffer_size: usize,
    /// Number of Lamport times for which queries are remembered, to detect duplicates. Default 512.
    pub query_buffer_size: usize,
    /// The default query timeout is `gossip_interval × query_timeout_mult × ceil(log10(n + 1))`.
    /// Default 16.
    pub query_timeout_mult: u32,
    /// Maximum size of an encoded query, in bytes. Default 1024.
    pub query_size_limit: usize,
    /// Maximum size of an encoded query response, in bytes. Default 1024.
    pub query_response_size_limit: usize,
    /// Maximum size of an encoded user event, in bytes; at most [`USER_EVENT_BYTES_MAX`]. Default 512.
    pub user_event_size_limit: usize,
    /// Time between queue depth checks. Default 30 s.
    pub queue_check_interval: Duration,
    /// Depth at which a Serf queue triggers a notice. Default 128.
    pub queue_depth_warning: usize,
    /// Maximum depth of a Serf queue. Beyond it, the most transmitted messages are dropped. Default 4096.
    pub max_queue_depth: usize,
    /// If nonzero, the maximum queue depth is `max(min_queue_depth, 2 × members)` instead. Default 0.
    pub min_queue_depth: usize,
    /// Whether to persist the keyring after each requested change, before responding to the
    /// request. Default false.
    pub persist_keyring: bool,
    /// The ID of this run, which the node announces as [`Member::run`](crate::Member::run). Default
    /// 0, which announces none. The library's builder chooses it at random.
    pub run: u64,
    /// Whether the cluster votes when another node claims this node's name. This node stops if it
    /// loses. Default true.
    pub name_conflict_resolution: bool,
    /// Whether to compute a network coordinate from probes and send it in acks, at 130 bytes each.
    /// Default true.
    pub coordinates: bool,
    /// Whether to prefer nearby members whenever doing so does not delay updates. This keeps most
    /// gossip within a region. Requires `coordinates`. Default true.
    pub near_first: bool,
    /// Whether to take part in [topics](crate::topics). Default false.
    pub topics: bool,
    /// Whether this node runs the key-value store ([`crate::kv`]).
    pub kv: bool,
    /// Whether this node runs the service catalog ([`crate::services`]). Default false.
    pub services: bool,
    /// This node's cell, if its cluster is part of a fleet ([`crate::cells`]). Default none.
    pub cell: Option<Cell>,
    /// The capabilities that this node announces beyond Serf's protocols. Defaults to all of the
    /// core's capabilities. If a capability is missing, other members treat this node like a Serf
    /// member for that feature.
    pub abilities: Capabilities,
    /// The application's rules for admitting members and for how long to remember departed members.
    /// Default none.
    pub delegate: Option<Arc<dyn Delegate>>,
    /// Storage that lets several nodes in one process share a single copy of each announcement. It
    /// affects only memory use. Default none.
    pub interner: Option<Interner>,
}

/// Maximum configurable user event size, in bytes. (Serf: `serf.go`, `UserEventSizeLimit`.)
pub const USER_EVENT_BYTES_MAX: usize = 9216;
/// Maximum value of a duration setting: about 292 years, as in Serf. Multiplied by any factor, it
/// stays far below the limit of a [`Duration`].
const SPAN_MAX: Duration = Duration::from_nanos(i64::MAX as u64);
/// The probe interval of memberlist's `wan` profile, by which that profile is also recognized.
const WAN_PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum value of a multiplier or fan-out setting.
const FACTOR_MAX: u64 = 10_000;
/// Maximum length of a name, in bytes. A name must fit into one packet several times.
pub const NAME_BYTES_MAX: usize = 255;

impl Config {
    /// Returns settings for a single datacenter: memberlist's LAN profile and Serf's defaults.
    pub fn lan(name: impl Into<String>, advertise: SocketAddr) -> Self {
        Self {
            name: name.into(),
            advertise,
            networks: Vec::new(),
            bind_port: advertise.port(),
            tags: Tags::new(),
            protocol: 5,
            label: String::new(),
            skip_inbound_label_check: false,
            keyring: Keyring::default(),
            verify_incoming: true,
            verify_outgoing: true,
            compression: true,
            tcp_timeout: Duration::from_secs(10),
            indirect_checks: 3,
            retransmit_mult: 4,
            suspicion_mult: 4,
            suspicion_max_timeout_mult: 6,
            push_pull_interval: Duration::from_secs(30),
            probe_interval: Duration::from_secs(1),
            probe_timeout: Duration::from_millis(500),
            tcp_pings: true,
            detector: Detector::thane(),
            awareness_max_multiplier: 8,
            gossip_nodes: 3,
            gossip_interval: Duration::from_millis(200),
            gossip_to_the_dead_time: Duration::from_secs(30),
            dead_node_reclaim_time: Duration::ZERO,
            udp_buffer_size: 1400,
            broadcast_timeout: Duration::from_secs(5),
            leave_propagate_delay: Duration::from_secs(1),
            reap_interval: Duration::from_secs(15),
            reconnect_interval: Duration::from_secs(30),
            reconnect_timeout: Duration::from_hours(24),
            tombstone_timeout: Duration::from_hours(24),
            flap_timeout: Duration::from_secs(60),
            recent_intent_timeout: Duration::from_secs(300),
            event_buffer_size: 512,
            query_buffer_size: 512,
            query_timeout_mult: 16,
            query_size_limit: 1024,
            query_response_size_limit: 1024,
            user_event_size_limit: 512,
            queue_check_interval: Duration::from_secs(30),
            queue_depth_warning: 128,
            max_queue_depth: 4096,
            min_queue_depth: 0,
            persist_keyring: false,
            run: 0,
            name_conflict_resolution: true,
            coordinates: true,
            near_first: true,
            topics: false,
            kv: false,
            services: false,
            cell: None,
            abilities: Capabilities::CORE,
            delegate: None,
            interner: None,
        }
    }

    /// Returns settings for geographically distributed members: memberlist's WAN profile.
    pub fn wan(name: impl Into<String>, advertise: SocketAddr) -> Self {
        Self {
            tcp_timeout: Duration::from_secs(30),
            suspicion_mult: 6,
            push_pull_interval: Duration::from_secs(60),
            probe_timeout: Duration::from_secs(3),
            probe_interval: WAN_PROBE_INTERVAL,
            gossip_nodes: 4,
            gossip_interval: Duration::from_millis(500),
            gossip_to_the_dead_time: Duration::from_secs(60),
            ..Self::lan(name, advertise)
        }
    }

    /// Returns settings for a single machine: memberlist's local profile.
    pub fn local(name: impl Into<String>, advertise: SocketAddr) -> Self {
        Self {
            tcp_timeout: Duration::from_secs(1),
            indirect_checks: 1,
            retransmit_mult: 2,
            suspicion_mult: 3,
            push_pull_interval: Duration::from_secs(15),
            probe_timeout: Duration::from_millis(200),
            probe_interval: Duration::from_secs(1),
            gossip_interval: Duration::from_millis(100),
            gossip_to_the_dead_time: Duration::from_secs(15),
            ..Self::lan(name, advertise)
        }
    }

    /// Whether these settings are as patient as those of [`Config::wan`], which suggests lines and
    /// disks that should be spared.
    #[doc(hidden)]
    pub fn is_wide_area(&self) -> bool {
        self.probe_interval >= WAN_PROBE_INTERVAL
    }

    /// Validates all settings.
    ///
    /// # Errors
    /// Returns one [`ConfigError`] for each problem.
    pub fn validate(&self) -> Result<(), Vec<ConfigError>> {
        let mut wrong = Vec::new();
        let mut check = |ok: bool, field: &'static str, value: String, rule: &'static str| {
            if !ok {
                wrong.push(ConfigError { field, value, rule });
            }
        };
        let name = &self.name;
        check(
            (1..=NAME_BYTES_MAX).contains(&name.len()),
            "name",
            format!("{} bytes", name.len()),
            "must have 1 to 255 bytes",
        );
        check(
            !name.chars().any(char::is_control),
            "name",
            format!("{name:?}"),
            "must not contain control characters",
        );
        let advertise = self.advertise;
        check(
            !advertise.ip().is_unspecified() && advertise.port() != 0,
            "advertise",
            advertise.to_string(),
            "must be an address and port that other members can reach",
        );
        self.check_networks(&mut check);
        self.check_cell(&mut check);
        let encoded = self.encode_meta(&self.tags).len();
        check(
            encoded <= limits::META_BYTES_MAX,
            "tags",
            format!("{encoded} bytes encoded"),
            "must have at most 512 bytes encoded",
        );
        check(
            (2..=5).contains(&self.protocol),
            "protocol",
            self.protocol.to_string(),
            "must be in the range 2 to 5",
        );
        check(
            self.label.len() <= limits::LABEL_BYTES_MAX,
            "label",
            format!("{} bytes", self.label.len()),
            "must have at most 255 bytes",
        );
        check(
            self.user_event_size_limit <= USER_EVENT_BYTES_MAX,
            "user_event_size_limit",
            self.user_event_size_limit.to_string(),
            "must be at most 9216 bytes",
        );
        let at_least_one: [(&'static str, u64); 8] = [
            ("retransmit_mult", self.retransmit_mult.into()),
            ("suspicion_mult", self.suspicion_mult.into()),
            (
                "suspicion_max_timeout_mult",
                self.suspicion_max_timeout_mult.into(),
            ),
            (
                "awareness_max_multiplier",
                self.awareness_max_multiplier.into(),
            ),
            ("event_buffer_size", self.event_buffer_size as u64),
            ("query_buffer_size", self.query_buffer_size as u64),
            ("query_timeout_mult", self.query_timeout_mult.into()),
            ("max_queue_depth", self.max_queue_depth as u64),
        ];
        for (field, value) in at_least_one {
            check(value >= 1, field, value.to_string(), "must be at least 1");
        }
        for (field, value) in self.factors() {
            check(
                value <= FACTOR_MAX,
                field,
                value.to_string(),
                "must be at most 10000",
            );
        }
        check(
            (512..=65_000).contains(&self.udp_buffer_size),
            "udp_buffer_size",
            self.udp_buffer_size.to_string(),
            "must be 512 to 65000 bytes",
        );
        check(
            self.probe_interval.is_zero() || self.probe_timeout <= self.probe_interval,
            "probe_timeout",
            format!("{:?}", self.probe_timeout),
            "must not be longer than probe_interval",
        );
        for (field, span) in [
            ("tcp_timeout", self.tcp_timeout),
            ("reap_interval", self.reap_interval),
            ("reconnect_interval", self.reconnect_interval),
            ("queue_check_interval", self.queue_check_interval),
        ] {
            check(
                !span.is_zero(),
                field,
                format!("{span:?}"),
                "must be greater than zero",
            );
        }
        for (field, span) in self.spans() {
            check(
                span <= SPAN_MAX,
                field,
                format!("{span:?}"),
                "must be at most 292 years",
            );
        }
        if wrong.is_empty() { Ok(()) } else { Err(wrong) }
    }

    /// All multiplier and fan-out settings.
    fn factors(&self) -> [(&'static str, u64); 7] {
        [
            ("retransmit_mult", self.retransmit_mult.into()),
            ("suspicion_mult", self.suspicion_mult.into()),
            (
                "suspicion_max_timeout_mult",
                self.suspicion_max_timeout_mult.into(),
            ),
            (
                "awareness_max_multiplier",
                self.awareness_max_multiplier.into(),
            ),
            ("query_timeout_mult", self.query_timeout_mult.into()),
            ("indirect_checks", self.indirect_checks as u64),
            ("gossip_nodes", self.gossip_nodes as u64),
        ]
    }

    /// All duration settings.
    fn spans(&self) -> [(&'static str, Duration); 16] {
        [
            ("tcp_timeout", self.tcp_timeout),
            ("push_pull_interval", self.push_pull_interval),
            ("probe_interval", self.probe_interval),
            ("probe_timeout", self.probe_timeout),
            ("gossip_interval", self.gossip_interval),
            ("gossip_to_the_dead_time", self.gossip_to_the_dead_time),
            ("dead_node_reclaim_time", self.dead_node_reclaim_time),
            ("broadcast_timeout", self.broadcast_timeout),
            ("leave_propagate_delay", self.leave_propagate_delay),
            ("reap_interval", self.reap_interval),
            ("reconnect_interval", self.reconnect_interval),
            ("reconnect_timeout", self.reconnect_timeout),
            ("tombstone_timeout", self.tombstone_timeout),
            ("flap_timeout", self.flap_timeout),
            ("recent_intent_timeout", self.recent_intent_timeout),
            ("queue_check_interval", self.queue_check_interval),
        ]
    }

    fn check_cell(&self, check: &mut impl FnMut(bool, &'static str, String, &'static str)) {
        let Some(Cell { fleet, name, .. }) = &self.cell else {
            return;
        };
        check(
            cell::is_name(name),
            "cell",
            format!("{name:?}"),
            cell::NAME_RULE,
        );
        check(
            fleet.is_empty() || cell::is_name(fleet),
            "fleet",
            format!("{fleet:?}"),
            cell::NAME_RULE,
        );
        check(
            self.protocol >= 3,
            "protocol",
            self.protocol.to_string(),
            "must be at least 3 in a cell",
        );
    }

    fn check_networks(&self, check: &mut impl FnMut(bool, &'static str, String, &'static str)) {
        check(
            self.networks.len() <= NETWORKS_MAX,
            "networks",
            self.networks.len().to_string(),
            "must be at most 16",
        );
        for (i, network) in self.networks.iter().enumerate() {
            let Network { name, addr } = network;
            let is_new = self.networks[..i].iter().all(|other| other.name != *name);
            check(
                Network::is_name(name) && is_new,
                "networks",
                format!("{name:?}"),
                "must have unique names of 1 to 32 letters, digits, dots, dashes and underscores",
            );
            check(
                is_reachable(*addr),
                "networks",
                format!("{name}={addr}"),
                "must be an address and port that other members on the network can reach",
            );
        }
    }

    /// Encodes tags as node metadata. Serf protocol 2 carries only the role, unframed.
    pub(crate) fn encode_meta(&self, own: &Tags) -> Vec<u8> {
        if self.protocol < 3 {
            own.get("role")
                .map_or_default(|role| role.clone().into_bytes())
        } else {
            let mut announced = announced_tags(own, &self.networks);
            if let Some(cell) = &self.cell {
                cell.announce(&mut announced);
            }
            let mut meta = tags::encode(&announced);
            if self.run != 0 {
                tags::append_run(&mut meta, self.run);
            }
            meta
        }
    }

    /// The six version bytes of this node's announcement: memberlist's minimum, maximum and
    /// current, then Serf's.
    pub fn version_bytes(&self) -> [u8; 6] {
        [1, 5, 2, 2, 5, self.protocol]
    }
}

/// An invalid setting, which the operator must correct.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{field} is {value}, but it {rule}")]
pub struct ConfigError {
    /// The name of the field in [`Config`].
    pub field: &'static str,
    /// The invalid value.
    pub value: String,
    /// The rule that the value violates, phrased as the end of a sentence.
    pub rule: &'static str,
}
