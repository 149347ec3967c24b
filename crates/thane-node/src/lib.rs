//! Cluster membership, failure detection, events and queries, with few dependencies. A node joins
//! [Serf](https://github.com/hashicorp/serf) and Thane clusters as a full member.
//!
//! ```no_run
//! # async fn run() -> Result<(), thane_node::Error> {
//! let builder = thane_node::Node::builder().name("web-1").seeds(["10.0.0.7"]);
//! let node = builder.start().await?;
//! let mut watch = node.watch_members(&[]);
//! while let Ok(members) = watch.changed().await {
//!     println!("{} members are alive", members.len());
//! }
//! # Ok(())
//! # }
//! ```
//!
//! [`Builder`] configures and starts a node, and [`Node`] is the handle to it.
//!
//! The `thane` crate re-exports this one with the built-in layers enabled. Its front page explains
//! the runtime model and how to leave a cluster. Most examples here use that crate's name; every
//! path is the same in both crates.
//!
//! # Cargo features
//!
//! No feature is on by default.
//!
//! | Feature | Adds | Without it |
//! | --- | --- | --- |
//! | `encryption` | gossip keys, with AWS-LC | Creating a [`Key`] or reading a keyring file is an error, so a node never falls back to plaintext. |
//! | `dns` | a DNS client for SRV records and [`Builder::dns_servers`] | The operating system resolves host names. |
//! | `layers` | topics, calls, locks, the store, services, cells and access control | Their methods do not exist, and enabling one of them in [`Config`] is an error. Your own [layers](layer) work. |
//! | `identity` | TLS between members | A node cannot join a cluster that requires identities. |
//! | `testing` | an in-memory network | |

#[cfg(feature = "layers")]
pub mod access;
mod addr;
mod address_watch;
pub mod addresses;
mod advertise;
mod backoff;
#[doc(hidden)]
pub mod blocking;
mod builder;
#[cfg(feature = "layers")]
pub mod calls;
#[cfg(feature = "layers")]
pub mod cells;
#[cfg(feature = "layers")]
mod consensus;
#[cfg(feature = "layers")]
pub mod consistent;
mod disk_writer;
mod driver;
mod error;
#[doc(hidden)]
pub mod files;
mod host;
#[cfg(feature = "layers")]
pub mod identity;
mod in_flight;
#[doc(hidden)]
pub mod keepalive;
mod keyring_file;
mod keys;
#[cfg(test)]
#[cfg(unix)]
mod killed;
#[cfg(feature = "layers")]
pub mod kv;
pub mod layer;
#[cfg(feature = "layers")]
mod loading;
mod log;
mod member_filter;
mod member_watch;
#[doc(hidden)]
pub mod memory;
mod node;
#[doc(hidden)]
pub mod notice_limit;
#[cfg(feature = "layers")]
#[doc(hidden)]
pub mod presence;
mod recorded_node;
mod recorder;
mod resolve;
mod secure;
#[cfg(feature = "layers")]
pub mod services;
mod snapshot;
mod sockets;
#[doc(hidden)]
pub mod steps;
mod stop;
#[cfg_attr(
    not(feature = "layers"),
    expect(dead_code, reason = "only the layers have calls and locks")
)]
mod stop_gate;
pub mod storage;
mod streams;
#[doc(hidden)]
pub mod suspension;
mod system;
#[doc(hidden)]
pub mod task;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(feature = "layers")]
pub mod topics;
mod unshared;
#[cfg(feature = "layers")]
pub mod voters;
#[cfg_attr(
    not(feature = "layers"),
    expect(dead_code, reason = "only topics are paced")
)]
mod write_pacer;

pub use addr::DEFAULT_PORT;
pub use builder::{Builder, Profile};
pub use bytes::Bytes;
#[cfg(feature = "layers")]
pub use consensus::Consensus;
pub use driver::events::{EVENT_QUEUE_MAX, Event, Events, Missed};
pub use driver::query::{IncomingQuery, Query, QueryReplies, REPLY_QUEUE_MAX, Reply};
pub use driver::{IoCounters, Stopped};
pub use error::{
    ForceLeaveError, JoinError, KeysError, LeaveError, QueryError, RespondError, SetTagsError,
    StartError,
};
#[doc(hidden)]
pub use host::Host;
pub use member_watch::{MemberWatch, Members};
pub use node::{Coalesce, JoinReport, Node};
pub use thane_core::{
    AnswerWay, BroadcastTimeout, Candidate, Cause, Change, CommandError, Config, ConfigError,
    Coordinate, Counters, Delegate, Detector, Error, ErrorCode, ErrorKind, Evidence, Freshness,
    Key, KeyCommand, KeyError, KeyReport, KeyUse, Keyring, LastAnswer, LifeState, LineReport,
    Measure, Measurement, Measurements, Member, NAME_BYTES_MAX, NETWORKS_MAX, NETWORKS_TAG,
    Network, Path, Pattern, PatternError, ProbeFailure, Prune, Relay, Replay, State, Stats, Status,
    Tags, TcpProbe, Time, USER_EVENT_BYTES_MAX, UserEvent, Versions, Veto,
};
pub use unshared::Unshared;

// These items exist for the agent.
#[doc(hidden)]
pub use advertise::{machine_ip, machine_private_ip, machine_public_ip};
#[doc(hidden)]
pub use backoff::Backoff;
#[doc(hidden)]
pub use driver::events::{CoalescedEvent, Coalescer};
#[doc(hidden)]
pub use member_filter::MemberFilter;
#[doc(hidden)]
pub use resolve::{look_up, parse_ip};
#[doc(hidden)]
pub use secure::fuzz_datagram;
#[doc(hidden)]
pub use stop_gate::{Requests, exempt_current_call, is_refusal_by_stop};
#[doc(hidden)]
pub use thane_core::{
    CoalesceConfig, Comparison, DroppedPacket, ExchangeError, JoinFailure, Level, MemberEventKind,
    Notice, Periods, StopReason, Subsystem, UnknownDetector, announced_tags, shared_network,
};
#[doc(hidden)]
pub use thane_core::{milliseconds, nanoseconds, signed_nanoseconds, sync};
#[doc(hidden)]
pub use thane_wire::{CollectExt, SortExt};

#[cfg(feature = "layers")]
#[doc(hidden)]
pub use thane_core::failures;

/// Human-readable descriptions of the causes of events.
#[doc(hidden)]
pub mod describe {
    #[doc(hidden)]
    pub use thane_core::describe::is_printable;
    pub use thane_core::describe::{Telling, span};
}

/// Reading and replaying node recordings ([`Builder::record`]). Recordings use the core's types.
pub mod recording {
    #[cfg(feature = "layers")]
    pub use thane_core::kv::command::KvCommand;
    pub use thane_core::recording::*;
    #[cfg(feature = "layers")]
    pub use thane_core::topics::command::TopicCommand;
    pub use thane_core::{Answer, Event, Input, Node, Outcome, Output};
}
