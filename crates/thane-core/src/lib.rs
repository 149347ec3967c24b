//! Cluster membership as one deterministic state machine: SWIM with Lifeguard, and Serf's layer above it.
//!
//! A [`Node`] owns no socket, thread, clock, file or global randomness. Given the same configuration, [`Seed`] and
//! inputs it gives the same outputs, bit for bit: the driver in the crate `thane` and the simulator run the very same code.
//!
//! # The contract
//!
//! There are four kinds of methods:
//!
//! * **`handle_…`**: what the world did. A packet arrived, a stream connected, time passed.
//! * **commands** ([`Node::join`], [`Node::leave`], [`Node::user_event`], ...): what the application wants.
//! * **`poll_…`**: what the driver must do now ([`Node::poll_output`]) and when it must come back at the latest
//!   ([`Node::poll_timeout`]).
//! * **getters**, which change nothing.
//!
//! All of the first two kinds can be given as a value as well, an [`Input`] to [`Node::handle`]: for drivers that are recorded, and
//! for whoever draws inputs at random.
//!
//! The rule: **after every `handle_…` and every command, take outputs until there are none**, then wait for input or for
//! [`Node::poll_timeout`], whichever comes first. Outputs of one stream are in order; everything is in the order in which
//! it was decided. Time never goes back: a moment earlier than the last one is taken as the last one.
//!
//! A driver of real nodes gives fresh [`Entropy`] before each input for which [`Node::wants_entropy`]. Without it, two copies of one virtual
//! machine would encrypt different packets with the same nonces. A simulation may leave it out.
//!
//! ```
//! use thane_core::{Config, Node, Output, Seed, Time};
//!
//! let config = Config::lan("a", "127.0.0.1:7946".parse().unwrap());
//! let mut now = Time::ZERO;
//! let mut node = Node::new(config, Seed::from(7), now).unwrap();
//! // Our own join is the first thing we hear of.
//! assert!(matches!(node.poll_output(), Some(Output::Event(_))));
//! while let Some(output) = node.poll_output() {
//!     println!("the driver does {output:?}");
//! }
//! // One deadline, not many timers.
//! now = node.poll_timeout();
//! node.handle_timeout(now);
//! assert_eq!(node.members().count(), 1);
//! ```
//!
//! # The parts
//!
//! | part | what |
//! | --- | --- |
//! | `node` | membership, failure detection, gossip and state exchanges, in parts that own their state; `node.rs` lists them |
//! | `context` | the state and services that all parts use: time, randomness, settings, members, queues, streams |
//! | `table`, `entry`, `identity` | one entry for each member, for the detector *and* for Serf's layer, which forget at different times |
//! | `broadcast_queue` | messages that wait to be gossiped, in four queues: statements about members, intents, queries, events |
//! | `suspicion`, `awareness`, `lamport`, `formulas`, `vivaldi` | the arithmetic of the papers and protocols, without state of the node |
//! | `query`, `pattern`, `filter` | queries, and the regular expressions that select their receivers, in Go's syntax |
//! | `coalesce` | a stage that delays events and merges them, for the agent and other applications |
//! | `snapshot` | the state that survives a restart, in Serf's format |
//! | `networks` | members with an address on each of several networks |
//! | `interner`, `shared_state` | data that large simulations keep once for all nodes |
//! | `timers` | all future events in one ordered table, with one earliest deadline |
//! | `event`, `output`, `notice`, `stats`, `measure` | the outputs: events, tasks for the driver, log lines, counters, measurements |
//! | `input`, `dispatch`, `recording` | inputs as values, and recordings of them for a replay |
//! | `start` | a new node, with the layers that its settings request |
//! | `delegate` | the application's decisions about members |
//!
//! # The layers
//!
//! These are optional, replicated state machines on top of membership. `node` and `context` depend on none of them.
//!
//! | part | what |
//! | --- | --- |
//! | `layer`, `capabilities` | the interface between a layer and the node, and how members announce their layers |
//! | `topics` | pub/sub |
//! | `kv` | an eventually consistent key-value store of CRDTs |
//! | `services` | a directory in which each member lists its services |
//! | `cell`, `cells` | the cell of a member, and the layer that links cells to a fleet |
//! | `calls` | remote procedure calls between applications |
//! | [`consistent`] | consistent keys, sessions and locks; driven by the Raft log of the voters, not by the node |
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
