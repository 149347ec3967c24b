//! Cluster membership as a deterministic state machine: SWIM with Lifeguard, and Serf's layer on top.
//!
//! A [`Node`] has no sockets, threads, clocks, files or global randomness. Given the same configuration, [`Seed`] and
//! inputs, it produces the same outputs, bit for bit. The driver in the `thane` crate and the simulator therefore run
//! exactly the same code.
//!
//! # The contract
//!
//! There are four kinds of methods:
//!
//! * **`handle_…`** methods report external events: a packet arrived, a stream connected, time passed.
//! * **Commands** ([`Node::join`], [`Node::leave`], [`Node::user_event`], ...) carry out the application's requests.
//! * **`poll_…`** methods return what the driver must do now ([`Node::poll_output`]) and its next deadline
//!   ([`Node::poll_timeout`]).
//! * **Getters** read state without changing it.
//!
//! Every call of the first two kinds can also be expressed as an [`Input`] and passed to [`Node::handle`]. That lets a
//! driver record its inputs, and a test generate them at random.
//!
//! **After every `handle_…` call and every command, drain all outputs.** Then wait for the next input or for
//! [`Node::poll_timeout`], whichever comes first. Outputs are returned in the order in which they were produced, which
//! preserves the order within each stream. Time never goes backward: a time earlier than the previous input's is
//! clamped to that input's time.
//!
//! A production driver must supply fresh [`Entropy`] before each input for which [`Node::wants_entropy`] returns true.
//! Otherwise, two clones of a virtual machine would encrypt different packets with the same nonces. A simulation may
//! omit the entropy.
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
//! # The parts
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `node` | membership, failure detection, gossip and state exchanges, split into parts that `node.rs` lists |
//! | `context` | the state and services that all parts use: time, randomness, settings, members, queues, streams |
//! | `table`, `entry`, `identity` | one entry per member, shared by the detector *and* Serf's layer, which forget members at different times |
//! | `broadcast_queue` | messages waiting to be gossiped, in four queues: membership statements, intents, queries, events |
//! | `suspicion`, `awareness`, `lamport`, `formulas`, `vivaldi` | the arithmetic from the papers and protocols, independent of node state |
//! | `query`, `pattern`, `filter` | queries, and the Go-syntax regular expressions that select their recipients |
//! | `coalesce` | a stage that delays events and merges them, for the agent and other applications |
//! | `snapshot` | the state that survives a restart, in Serf's format |
//! | `networks` | members with an address on each of several networks |
//! | `interner`, `shared_state` | data that the nodes of a large simulation share |
//! | `timers` | all pending timers in one ordered table, which yields a single deadline |
//! | `event`, `output`, `notice`, `stats`, `measure` | the outputs: events, tasks for the driver, log lines, counters, measurements |
//! | `input`, `dispatch`, `recording` | inputs as values, and recordings of them for a replay |
//! | `start` | creates a node with the layers that its settings enable |
//! | `delegate` | application hooks for decisions about members |
//!
//! # The layers
//!
//! Layers are optional replicated state machines on top of membership. `node` and `context` depend on none of them.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `layer`, `capabilities` | the interface between a layer and the node, and how members announce their layers |
//! | `topics` | pub/sub |
//! | `kv` | an eventually consistent key-value store of CRDTs |
//! | `services` | a catalog in which each member lists its services |
//! | `cell`, `cells` | a member's cell, and the layer that links cells into a fleet |
//! | `calls` | remote procedure calls between applications |
//! | [`consistent`] | consistent keys, sessions and locks; driven by the voters' Raft log, not by the node |
//! | `replication`, `stop`, `interval_set` | shared by `topics`, `kv` and `services`: rumor mongering, anti-entropy, a journal |

mod awareness;
mod broadcast_queue;
pub mod calls;
mod capabilities;
mod cell;
pub mod cells;
mod coalesce;
mod command;
mod config;
pub mod consistent;
mod context;
mod copy_on_write;
mod delegate;
mod detector;
mod digest;
mod dispatch;
#[cfg(test)]
mod drawn;
mod entry;
mod event;
mod filter;
mod formulas;
mod freshness;
mod identity;
mod input;
mod interner;
mod interval_set;
pub mod kv;
mod lamport;
pub mod layer;
mod measure;
mod member;
mod member_id;
mod name_index;
mod networks;
mod node;
mod notice;
mod notice_limit;
mod output;
mod output_hash;
mod pattern;
mod query;
pub mod recording;
mod replication;
mod rng;
mod sealing;
pub mod services;
mod shared_state;
pub mod snapshot;
mod start;
mod stats;
pub mod stop;
mod suspicion;
mod table;
mod time;
mod timers;
pub mod topics;
pub mod vivaldi;
pub mod words;

pub use capabilities::Capabilities;
pub use coalesce::{Coalescable, CoalesceConfig, CoalescedEvent, Coalescer, MemberEventKind, Periods};
pub use config::{Config, ConfigError, NAME_BYTES_MAX, USER_EVENT_BYTES_MAX};
pub use context::LifeState;
pub use delegate::{Candidate, Delegate, Veto};
pub use detector::{Detector, UnknownDetector};
pub use event::{
    AnswerWay, Cause, Change, Comparison, DroppedPacket, Event, Evidence, LastAnswer, Path, ProbeFailure,
    Relay, TcpProbe, UserEvent,
};
pub use freshness::Freshness;
pub use input::{Answer, Input};
pub use interner::Interner;
pub use measure::{Measure, Measurement, Measurements};
pub use member::{Member, State, Status, Versions};
pub use networks::{
    NETWORK_NAME_BYTES_MAX, NETWORKS_MAX, NETWORKS_TAG, Network, announced_tags, shared_network,
};
pub use node::{Node, Occupancy, Prune, Replay, StreamFailure};
pub use notice::{Level, Notice, Subsystem};
pub use output::{
    BroadcastTimeout, CommandError, ExchangeError, JoinFailure, OpId, Outcome, Output, StopReason, StreamId,
};
pub use output_hash::OutputHash;
pub use pattern::{Pattern, PatternError};
pub use query::{
    KeyCommand, KeyReport, QueryEnd, QueryEvent, QueryId, QueryParams, QueryReply, QueryToken, RespondError,
};
pub use rng::Seed;
pub use sealing::{Entropy, KeyUse};
pub use stats::{Counters, Stats};
pub use thane_wire::coordinate::Coordinate;
pub use thane_wire::tags::Tags;
pub use thane_wire::{Error, ErrorCode, ErrorKind, Key, KeyError, Keyring};
pub use time::Time;

/// The former name of [`Capabilities`].
#[deprecated(note = "renamed to `Capabilities`")]
pub type Abilities = Capabilities;

/// The former name of [`Subsystem`].
#[deprecated(note = "renamed to `Subsystem`")]
pub type Layer = Subsystem;
