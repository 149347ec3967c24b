//! Cluster membership to embed: find the other members of a service, hear when one joins, leaves or fails, and tell all
//! of them something. It lives in a [Serf](https://github.com/hashicorp/serf) cluster as an equal, beside Serf's agents.
//!
//! ```no_run
//! use thane::{Event, Node};
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let builder = Node::builder().name("web-1").tag("role", "web").seeds(["10.0.0.7", "seed.example:7946"]);
//! let (node, mut events) = builder.start_with_events().await?;
//! while let Some(event) = events.next().await {
//!     match event {
//!         Event::Joined(change) => println!("{} is at {}", change.member.name, change.member.addr),
//!         Event::Failed(change) => println!("{} failed: {}", change.member.name, change.cause),
//!         other => println!("{other:?}"),
//!     }
//! }
//! node.leave().await?;
//! # Ok(())
//! # }
//! ```
//!
//! * [`Node::builder`] has the settings; [`Config`] has all of them.
//! * [`Builder::seeds`] finds the cluster, whoever starts first, and [`Node::joined`] waits for it. [`Node::join`] tries once, and says what
//!   went wrong.
//! * [`Node`] is a handle: [`Node::join`], [`Node::members`], [`Node::user_event`], [`Node::set_tags`], [`Node::leave`].
//! * [`Node::query`] asks some or all members and gives their answers as they come; [`Event::Query`] is to be answered.
//! * [`Node::install_key`] and its neighbours change the keys of the whole cluster.
//! * [`Builder::delegate`] gives the application a say in who is admitted and how long the gone are remembered.
//! * [`Builder::layer`] has a state machine of the application's own ride on membership: see [`layer`].
//! * [`Builder::topics`] has the node take part in named streams of messages, with an order and a history: see [`topics`].
//! * [`Builder::kv`] gives the node a store of keys and values that all members have: see [`kv`].
//! * [`consistent`] has locks, leaders and keys with one truth for all members, which voters decide.
//! * [`Builder::services`] has the node list its services, and find those of all members: see [`services`].
//! * [`Node::call`] asks the application of one other member: see [`calls`].
//! * [`Builder::snapshot_path`] has a restarted node find its cluster by itself; [`Builder::seeds`] has any node find it by
//!   DNS names, looked up anew whenever nobody else is left.
//! * [`Events`] is a subscription. Its queue is bounded: who does not read misses events and is told so, and never slows
//!   the node.
//!
//! # Leaving, stopping, dropping
//!
//! [`Node::leave`] tells the cluster that the node goes on purpose; it stays up to answer the others. [`Node::shutdown`]
//! stops it and frees its ports. Without a leave before it, the others see the node fail after some seconds, which is
//! right for a crash and wrong for a deployment. Dropping the last handle is a shutdown that nobody waits for.
//!
//! A service should leave when it is asked to end: Docker and systemd send TERM, which a process 1 ignores unless it has a handler.
//! [`tokio::signal`](https://docs.rs/tokio/latest/tokio/signal/unix/index.html) gives it one; the example `embedded` of this crate shows it. A leave takes two or
//! three seconds until everybody has heard. Who has less time drops its future before that: by then most have.
//!
//! # Without async
//!
//! A program without async gives the node a runtime of its own, with a worker thread, and calls everything through `block_on`:
//!
//! ```
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use thane::Node;
//!
//! let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
//! let node = runtime.block_on(Node::builder().name("plain").bind("127.0.0.1:0").start())?;
//! assert_eq!(runtime.block_on(node.members()).len(), 1);
//! # Ok(())
//! # }
//! ```
//!
//! Any thread may do so; one that loops over [`Events::next`] hears of events. The node runs as long as the runtime lives. One made by
//! `new_current_thread` has no worker: nothing runs there while nobody is in its `block_on`, and the others take the node for failed. The example `blocking` is a whole program.
//!
//! Only [`Builder::start`] needs to be called in a tokio runtime. The node's other futures can be awaited in any executor.
//!
//! # What runs
//!
//! One tokio task owns the protocol's state machine ([`thane_core`], which does no I/O) and both sockets; each TCP stream
//! has a task of its own, and all of them end with the node. Current-thread and multi-thread runtimes both work, and
//! several nodes may run in one process: there is no global state. Log lines go to [`tracing`] under the targets
//! `thane::memberlist`, `thane::serf` and `thane::driver`, with the fields `kind`, `member` and `suppressed`.
//!
//! [`Builder::own_thread`] gives a node a thread and a runtime of its own, which ends with it. Then nothing that the application does on its
//! runtime holds the protocol up, and the node starts and runs also where there is no runtime.
//!
//! A bug of ours never takes the process down: the node stops, says why in one error line, and [`Node::stopped`] returns
//! [`Stopped::Failed`].
//!
//! # Cargo features
//!
//! `dns` (default) compiles in a DNS client, which resolves SRV records and serves [`Builder::dns_servers`]. Disable it with
//! `default-features = false` to drop the `domain` crate and its dependencies. The API stays the same, and the operating
//! system still resolves host names. Joining a service name or configuring DNS servers then returns an error.

mod addr;
pub mod addresses;
mod advertise;
mod builder;
pub mod calls;
pub mod cells;
pub mod consistent;
mod driver;
mod error;
mod events;
pub mod files;
mod keyring_file;
mod keys;
#[cfg(test)]
#[cfg(unix)]
mod killed;
pub mod kv;
pub mod layer;
mod loading;
mod log;
mod member_filter;
mod node;
mod own_thread;
mod query;
mod recorded_node;
mod recorder;
mod resolve;
pub mod services;
mod snapshot;
mod sockets;
pub mod storage;
mod streams;
pub mod topics;

pub use addr::DEFAULT_PORT;
pub use advertise::machine_ip;
pub use builder::{Builder, Profile};
pub use driver::IoCounters;
pub use error::{
    ForceLeaveError, JoinError, KeysError, LeaveError, QueryError, RespondError, SetTagsError, StartError,
};
pub use events::{CoalescedEvent, Coalescer, EVENT_QUEUE_MAX, Event, Events, Missed};
pub use member_filter::MemberFilter;
pub use node::{Coalesce, JoinReport, Node, Stopped};
pub use query::{IncomingQuery, Query, QueryReplies, REPLY_QUEUE_MAX, Reply};
pub use resolve::{look_up, parse_ip};
#[allow(deprecated, reason = "programs that use the former names still compile")]
pub use thane_core::Layer;
pub use thane_core::{
    AnswerWay, BroadcastTimeout, Candidate, Cause, Change, CoalesceConfig, CommandError, Comparison, Config,
    ConfigError, Coordinate, Counters, Delegate, Detector, DroppedPacket, Error, ErrorCode, ErrorKind,
    Evidence, ExchangeError, Freshness, JoinFailure, Key, KeyCommand, KeyError, KeyReport, KeyUse, Keyring,
    LastAnswer, Level, LifeState, Measure, Measurement, Measurements, Member, MemberEventKind,
    NAME_BYTES_MAX, NETWORKS_MAX, NETWORKS_TAG, Network, Notice, Path, Pattern, PatternError, Periods,
    ProbeFailure, Prune, Relay, Replay, State, Stats, Status, StopReason, Subsystem, Tags, TcpProbe, Time,
    USER_EVENT_BYTES_MAX, UnknownDetector, UserEvent, Versions, Veto, announced_tags, shared_network,
};

/// Causes of events in words.
pub mod words {
    pub use thane_core::words::{Telling, span};
}

/// Recordings of nodes ([`Builder::record`]), to read and to replay. Their contents are in the core's terms.
pub mod recording {
    pub use thane_core::recording::*;
    pub use thane_core::{Answer, Event, Input, Node, Outcome, Output};
}

/// The programs in the manual: each compiles, and runs unless it says otherwise.
#[cfg(doctest)]
mod manual {
    #[doc = include_str!("../../../README.md")]
    struct Readme;
    #[doc = include_str!("../../../docs/how-to/cells.md")]
    struct Cells;
    #[doc = include_str!("../../../docs/tutorials/embedding.md")]
    struct Embedding;
    #[doc = include_str!("../../../docs/how-to/key-value-store.md")]
    struct Store;
    #[doc = include_str!("../../../docs/how-to/topics.md")]
    struct Topics;
}
