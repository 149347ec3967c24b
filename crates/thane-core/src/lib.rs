//! Cluster membership as a deterministic state machine: SWIM with Lifeguard, and Serf's layer on
//! top.
//!
//! A [`Node`] has no sockets, threads, clocks, files or global randomness. Given the same
//! configuration, [`Seed`] and inputs, it produces the same outputs, bit for bit. The driver in the
//! `thane` crate and the simulator therefore run exactly the same code.
//!
//! # The contract
//!
//! There are four kinds of methods:
//!
//! * **`handle_…`** methods report external events: a packet arrived, a stream connected, time
//!   passed.
//! * **Commands** ([`Node::join`], [`Node::leave`], [`Node::user_event`], ...) carry out the
//!   application's requests.
//! * **`poll_…`** methods return what the driver must do now ([`Node::poll_output`]) and its next
//!   deadline ([`Node::poll_timeout`]).
//! * **Getters** read state without changing it.
//!
//! Every call of the first two kinds can also be expressed as an [`Input`] and passed to
//! [`Node::handle`]. That lets a driver record its inputs, and a test generate them at random.
//!
//! **After every `handle_…` call and every command, drain all outputs.** Then wait for the next
//! input or for [`Node::poll_timeout`], whichever comes first. Outputs are returned in the order in
//! which they were produced, which preserves the order within each stream. Time never goes
//! backward: a time earlier than the previous input's is clamped to that input's time.
//!
//! A production driver must supply fresh [`Entropy`] before each input for which
//! [`Node::wants_entropy`] returns true. Otherwise, two clones of a virtual machine would encrypt
//! different packets with the same nonces. A simulation may omit the entropy.
//!
//! ```
//! use thane_core::{Config, Node, Output, Seed, Time};
//!
//! let config = Config::lan("a", "127.0.0.1:7946".parse().unwrap());
//! let mut now = Time::ZERO;
//! let mut node = Node::new(config, Seed::from(7), now).unwrap();
//! // The first output is this node's own join.
//! assert!(matches!(node.poll_output(), Some(Output::Event(_))));
//! while let Some(output) = node.poll_output() {
//!     println!("the driver does {output:?}");
//! }
//! // The driver tracks a single deadline instead of many timers.
//! now = node.poll_timeout();
//! node.handle_timeout(now);
//! assert_eq!(node.members().count(), 1);
//! ```
//!
//! # Modules
//!
//! Each module depends only on the modules above it in this table.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `util` | time, randomness, hashing, interval sets, regular expressions, and the formulas from the papers |
//! | `api` | the types that an application sees: members, events, queries, outputs, notices, statistics, the delegate |
//! | `timers` | all pending timers in one ordered table, which yields a single deadline |
//! | [`vivaldi`] | network coordinates |
//! | `gossip` | the broadcast queue, Lamport clocks, query filters, encryption nonces |
//! | `membership` | the member table, suspicions, local health, capabilities, networks |
//! | `config` | settings, with their presets and limits |
//! | `trust` | operator records, join tokens, credentials and signed announcements, with their checks |
//! | [`snapshot`] | the state that survives a restart, in Serf's format |
//! | `context` | the state and services that all components of the node share |
//! | [`layer`] | the interface between a layer and the node |
//! | `node` | failure detection, gossip and state exchanges, split into components that `node.rs` lists |
//! | `layers` | the built-in layers, listed below |
//! | [`relocation`] | the rules for a member's persisted data when it starts in a different cell |
//! | `input` | inputs as values, and the single entry point that handles them |
//! | `start` | creates a node with the layers that its settings enable, and lists its first inputs |
//! | [`identity`] | the public types of member identities, and their contract with the driver |
//! | [`recording`] | recordings of a node's inputs, for a replay |
//!
//! The exception is `migrate`, which converts the data of earlier releases.
//!
//! # Built-in layers
//!
//! Layers are optional replicated state machines on top of membership. They make up about half of
//! this crate.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | [`topics`] | pub/sub |
//! | [`kv`] | an eventually consistent key-value store of CRDTs |
//! | [`services`] | a catalog in which each member lists its services |
//! | [`cells`] | links between the cells of a fleet |
//! | [`failures`] | members that failed before this node started |
//! | [`handover`] | passes a stopping member's data on to another member |
//! | [`operator`] | policies, tokens and revocations that an operator has signed |
//! | [`calls`] | remote procedure calls between applications |
//! | [`consistent`] | consistent keys, sessions and locks; driven by the voters' Raft log, not by the node |
//! | `replication`, [`stop`] | shared by the replicated layers: rumor mongering, anti-entropy, a journal |

mod api;
pub mod cluster_log;
mod config;
mod context;
mod gossip;
pub mod identity;
mod input;
pub mod layer;
#[cfg(feature = "layers")]
mod layers;
mod membership;
mod migrate;
mod node;
pub mod recording;
#[cfg(feature = "layers")]
pub mod relocation;
pub mod snapshot;
mod start;
mod timers;
#[doc(hidden)]
pub mod trust;
mod util;
pub mod vivaldi;

pub use crate::membership::networks::{
    NETWORK_NAME_BYTES_MAX, NETWORKS_MAX, NETWORKS_TAG, Network, announced_tags, shared_network,
};
pub use crate::node::side::Rejoining;
pub use api::coalesce::{
    Coalescable, CoalesceConfig, CoalescedEvent, Coalescer, MemberEventKind, Periods,
};
pub use api::delegate::{Candidate, Delegate, Veto};
pub use api::describe;
pub use api::event::{
    AnswerWay, Cause, Change, Comparison, DroppedPacket, Event, Evidence, LastAnswer, Path,
    ProbeFailure, Relay, TcpProbe, UserEvent,
};
pub use api::freshness::Freshness;
pub use api::measure::{Measure, Measurement, Measurements};
pub use api::member::{Member, State, Status, Versions};
pub use api::notice::{Level, Notice, Subsystem};
pub use api::output::{
    BroadcastTimeout, CommandError, ExchangeError, JoinFailure, OpId, Outcome, Output, StopReason,
    StreamId,
};
pub use api::output_hash::OutputHash;
pub use api::query::{
    KeyCommand, KeyReport, QueryEnd, QueryEvent, QueryId, QueryParams, QueryReply, QueryToken,
    RespondError,
};
pub use api::stats::{Counters, Stats};
pub use config::{Config, ConfigError, NAME_BYTES_MAX, USER_EVENT_BYTES_MAX};
pub use context::LifeState;
pub use gossip::nonces::{Entropy, KeyUse};
pub use input::{Answer, Input};
#[cfg(feature = "layers")]
pub use layers::{
    calls, cells, consistent, failures, handover, kv, operator, presence, services, stop, topics,
};
pub use membership::capabilities::Capabilities;
#[doc(hidden)]
pub use membership::capabilities::OUTDATED_REMEDY;
#[doc(hidden)]
pub use membership::cell::{CELL_TAG, CELLS_MAX, Cell, CellError, GATEWAY_TAG};
pub use membership::detector_rules::{Detector, UnknownDetector};
pub use membership::interner::Interner;
pub use node::{LineReport, Node, Occupancy, Prune, Replay, StreamFailure};
#[cfg(feature = "layers")]
pub use start::startup::{Startup, StartupError};
pub use thane_wire::coordinate::Coordinate;
pub use thane_wire::tags::Tags;
pub use thane_wire::{Error, ErrorCode, ErrorKind, Key, KeyError, Keyring};
pub use util::pattern::{Pattern, PatternError};
pub use util::rng::Seed;
pub use util::time::Time;
#[doc(hidden)]
pub use util::{
    sync,
    time::{milliseconds, nanoseconds, signed_nanoseconds},
};
