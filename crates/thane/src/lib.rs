//! Embeddable cluster membership: discover the other members of a service, get notified when one
//! joins, leaves or fails, and broadcast messages to all of them. A node can join a
//! [Serf](https://github.com/hashicorp/serf) cluster as a full member, alongside Serf agents.
//!
//! ```no_run
//! # async fn run() -> Result<(), thane::Error> {
//! let builder = thane::Node::builder().name("web-1").tag("role", "web").seeds(["10.0.0.7", "seed.example:7946"]);
//! let node = builder.start().await?;
//! let mut databases = node.watch_members(&[("role", "db")]);
//! while let Ok(members) = databases.changed().await {
//!     println!("{} databases are alive", members.len());
//! }
//! # Ok(())
//! # }
//! ```
//!
//! [`Builder`] configures and starts a node, and [`Node`] is the handle to it. The errors of both
//! convert into [`Error`], whose [kind](ErrorKind) tells you whether to retry.
//!
//! | Task | Enable with | Start at |
//! | --- | --- | --- |
//! | Find the cluster | [`Builder::seeds`] | [`Node::joined`] |
//! | Follow the members | | [`Node::watch_members`], [`Node::events`] |
//! | Broadcast to all members | | [`Node::user_event`], [`Node::query`] |
//! | Call one member | [`Builder::calls`] | [`Node::serve`], [`Node::call`] |
//! | Take locks and elect a leader | [`Builder::locks`], or [`Builder::consensus`] for a voter | [`consistent`], [`voters`] |
//! | Share keys and values | [`Builder::kv`] | [`kv`] |
//! | Publish and subscribe | [`Builder::topics`] | [`topics`] |
//! | Register and discover services | [`Builder::services`] | [`services`] |
//! | Persist state across restarts | [`Builder::storage`] with a `thane_storage::DataDir` | [`storage`] |
//! | Encrypt traffic and control access | [`Builder::key`] | [`Node::install_key`], [`identity`], [`access`] |
//! | Test without sockets or real time | the Cargo feature `testing` | `testing::Network` |
//! | Extend the protocol | [`Builder::layer`], [`Builder::delegate`] | [`layer`], [`Config`] |
//!
//! # Leaving and shutting down
//!
//! [`Node::leave`] announces a graceful departure, after which the node stays up to respond to
//! other members. [`Node::shutdown`] stops the node and frees its ports. Without a prior leave, the
//! other members see the node fail after a few seconds, which is right for a crash but wrong for a
//! deployment. Dropping the last handle stops the node as a crash would, and logs the data that no
//! other member has taken. Give handlers and background tasks a [weak handle](Node::downgrade).
//!
//! A service should leave when it is asked to stop. Docker and systemd send SIGTERM, which PID 1
//! ignores unless it has a handler.
//! [`tokio::signal`](https://docs.rs/tokio/latest/tokio/signal/unix/index.html) installs one, as
//! this crate's `embedded` example shows. A leave takes two or three seconds to reach every member.
//! If you have less time, drop the future early: most members will have been notified by then.
//!
//! # Without async
//!
//! A synchronous application gives the node a dedicated runtime with a worker thread, and makes
//! every call through `block_on`:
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
//! Any thread may do this. To receive events, loop over [`Events::next`]. The node runs for as long
//! as the runtime exists. Do not use `new_current_thread`: that runtime has no worker, so the node
//! stalls outside `block_on` and other members declare it failed. The `blocking` example is a
//! complete program.
//!
//! Only [`Builder::start`] must be called in a tokio runtime. The node's other futures can be
//! awaited in any executor.
//!
//! # Runtime model
//!
//! One tokio task owns the protocol state machine ([`thane_core`], which does no I/O) and both
//! sockets. Each TCP stream has a separate task, and all tasks exit with the node. Both
//! current-thread and multi-thread runtimes work. There is no global state, so several nodes can
//! run in one process. Logs go to `tracing` under the targets `thane::memberlist`, `thane::serf`
//! and `thane::driver`, with the fields `kind`, `member` and `suppressed`.
//!
//! [`Builder::own_thread`] gives a node a dedicated thread and runtime, which exit with the node.
//! Work on the application's runtime then cannot delay the protocol, and the node can start and run
//! without an existing runtime.
//!
//! A bug in Thane never takes the process down: the node stops and logs one error, and
//! [`Node::stopped`] returns [`Stopped::Failed`].
//!
//! # Cargo features
//!
//! `dns` (default) compiles in a DNS client, which resolves SRV records and serves
//! [`Builder::dns_servers`]. Disable it with `default-features = false` to drop the `domain` crate
//! and its dependencies. The API stays the same, and the operating system still resolves host
//! names. Joining a service name or configuring DNS servers then returns an error.
//!
//! `identity` (default) compiles in TLS, which [`Builder::identity`] requires. Disable it to drop
//! `rustls`. The API stays the same, and starting a node with an identity then returns an error.
//!
//! `testing` adds the `testing` module, an in-memory network. Enable it in `[dev-dependencies]`.
//!
//! An application that needs only membership, events and queries can depend on [`thane_node`]
//! instead. It has the same API for those, and compiles less than half as many crates.

pub use thane_node::*;

/// The code samples in the manual. Each is compiled, and run unless marked otherwise.
#[cfg(doctest)]
mod manual {
    #[doc = include_str!("../../../README.md")]
    struct Readme;
    #[doc = include_str!("../../../docs/tutorials/embedding.md")]
    struct Embedding;
    #[doc = include_str!("../../../docs/how-to/cells.md")]
    struct Cells;
}
