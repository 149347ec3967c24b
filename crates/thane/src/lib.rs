//! Embeddable cluster membership: discover the other members of a service, get notified when one joins, leaves or
//! fails, and broadcast messages to all of them. A node can join a [Serf](https://github.com/hashicorp/serf) cluster as
//! a full member, alongside Serf agents.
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
//! * [`Node::builder`] offers the common settings; [`Config`] has all of them.
//! * [`Builder::seeds`] finds the cluster regardless of startup order, and [`Node::joined`] waits until it has.
//!   [`Node::join`] tries once and reports any errors.
//! * [`Node`] is the handle to a running node: [`Node::join`], [`Node::members`], [`Node::user_event`],
//!   [`Node::set_tags`], [`Node::leave`].
//! * [`Node::query`] queries some or all members and streams their responses. Incoming queries arrive as
//!   [`Event::Query`].
//! * [`Node::install_key`] and related methods rotate the gossip keys of the whole cluster.
//! * [`Builder::delegate`] lets the application decide which members are admitted, and how long departed members are
//!   remembered.
//! * [`Builder::layer`] runs an application-defined state machine on top of membership: see [`layer`].
//! * [`Builder::topics`] enables named message streams with ordering and history: see [`topics`].
//! * [`Builder::kv`] enables a key-value store that is replicated to all members: see [`kv`].
//! * [`consistent`] provides locks, leader election and strongly consistent keys, replicated by voters.
//! * [`Builder::services`] lets the node register its services and discover those of other members: see [`services`].
//! * [`Builder::operator_keys`] replicates the policies and tokens that an operator has signed: see [`access`].
//! * [`Builder::identity`] gives each member its own key, so that one can be revoked: see [`identity`].
//! * [`Node::call`] sends a request to the application on one other member: see [`calls`].
//! * [`Builder::snapshot_path`] lets a restarted node rejoin its cluster automatically. [`Builder::seeds`] lets any
//!   node find it through DNS names, which are re-resolved whenever the node is alone.
//! * [`Events`] is a subscription with a bounded queue. A subscriber that falls behind misses events and is notified of
//!   the gap, but never slows the node.
//!
//! # Leaving and shutting down
//!
//! [`Node::leave`] announces a graceful departure, after which the node stays up to respond to other members.
//! [`Node::shutdown`] stops the node and frees its ports. Without a prior leave, the other members see the node fail
//! after a few seconds, which is right for a crash but wrong for a deployment. Dropping the last handle starts a
//! shutdown without waiting for it.
//!
//! A service should leave when it is asked to stop. Docker and systemd send SIGTERM, which PID 1 ignores unless it has
//! a handler. [`tokio::signal`](https://docs.rs/tokio/latest/tokio/signal/unix/index.html) installs one, as this
//! crate's `embedded` example shows. A leave takes two or three seconds to reach every member. If you have less time,
//! drop the future early: most members will have been notified by then.
//!
//! # Without async
//!
//! A synchronous application gives the node a dedicated runtime with a worker thread, and makes every call through
//! `block_on`:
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
//! Any thread may do this. To receive events, loop over [`Events::next`]. The node runs for as long as the runtime
//! exists. Do not use `new_current_thread`: that runtime has no worker, so the node stalls outside `block_on` and other
//! members declare it failed. The `blocking` example is a complete program.
//!
//! Only [`Builder::start`] must be called in a tokio runtime. The node's other futures can be awaited in any executor.
//!
//! # Runtime model
//!
//! One tokio task owns the protocol state machine ([`thane_core`], which does no I/O) and both sockets. Each TCP stream
//! has a separate task, and all tasks exit with the node. Both current-thread and multi-thread runtimes work. There is
//! no global state, so several nodes can run in one process. Logs go to [`tracing`] under the targets
//! `thane::memberlist`, `thane::serf` and `thane::driver`, with the fields `kind`, `member` and `suppressed`.
//!
//! [`Builder::own_thread`] gives a node a dedicated thread and runtime, which exit with the node. Work on the
//! application's runtime then cannot delay the protocol, and the node can start and run without an existing runtime.
//!
//! A bug in Thane never takes the process down: the node stops and logs one error, and [`Node::stopped`] returns
//! [`Stopped::Failed`].
//!
//! # Cargo features
//!
//! `dns` (default) compiles in a DNS client, which resolves SRV records and serves [`Builder::dns_servers`]. Disable it
//! with `default-features = false` to drop the `domain` crate and its dependencies. The API stays the same, and the
//! operating system still resolves host names. Joining a service name or configuring DNS servers then returns an error.
//!
//! `identity` (default) compiles in TLS, which [`Builder::identity`] requires. Disable it to drop `rustls`. The API stays the
//! same, and starting a node with an identity then returns an error.
//!
//! `testing` adds the `testing` module, an in-memory network. Enable it in `[dev-dependencies]`.

pub mod access;
mod addr;
mod address_watch;
pub mod addresses;
mod advertise;
mod backoff;
mod builder;
pub mod calls;
pub mod cells;
pub mod consistent;
mod disk_writer;
mod driver;
mod error;
pub mod files;
mod host;
pub mod identity;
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
mod recorded_node;
mod recorder;
mod resolve;
mod secure;
pub mod services;
mod snapshot;
mod sockets;
pub mod storage;
mod streams;
#[doc(hidden)]
pub mod sync;
mod system;
#[cfg(feature = "testing")]
pub mod testing;
pub mod topics;

pub use addr::DEFAULT_PORT;
pub use advertise::{machine_ip, machine_private_ip, machine_public_ip};
#[doc(hidden)]
pub use backoff::Backoff;
pub use builder::{Builder, Profile};
pub use driver::events::{CoalescedEvent, Coalescer, EVENT_QUEUE_MAX, Event, Events, Missed};
pub use driver::query::{IncomingQuery, Query, QueryReplies, REPLY_QUEUE_MAX, Reply};
pub use driver::{IoCounters, Stopped};
pub use error::{
    ForceLeaveError, JoinError, KeysError, LeaveError, QueryError, RespondError, SetTagsError, StartError,
};
#[doc(hidden)]
pub use host::Host;
pub use member_filter::MemberFilter;
pub use node::{Coalesce, JoinReport, Node};
pub use resolve::{look_up, parse_ip};
#[doc(hidden)]
pub use secure::fuzz_datagram;
#[allow(deprecated, reason = "code that uses the former names must still compile")]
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

/// Human-readable descriptions of the causes of events.
pub mod describe {
    pub use thane_core::describe::{Telling, span};
}

/// The former name of [`describe`].
#[deprecated(note = "renamed to `describe`")]
pub mod words {
    pub use crate::describe::*;
}

/// Reading and replaying node recordings ([`Builder::record`]). Recordings use the core's types.
pub mod recording {
    pub use thane_core::kv::command::KvCommand;
    pub use thane_core::recording::*;
    pub use thane_core::topics::command::TopicCommand;
    pub use thane_core::{Answer, Event, Input, Node, Outcome, Output};
}

/// The code samples in the manual. Each is compiled, and run unless marked otherwise.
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
