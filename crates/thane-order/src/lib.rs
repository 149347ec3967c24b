//! Total order broadcast with Raft. A subset of the cluster's members, the voters, sequences the
//! messages of topics with `order=total`, so that every member sees the same order.
//!
//! This is state machine replication with [`openraft`], typically with one, three or five voters.
//! The cluster can publish as long as a quorum of them is reachable, and losing a minority loses no
//! acknowledged message. Message numbers are the same on every member, so they can serve as fencing
//! tokens.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use thane::topics::{Delivery, Order, Settings, StartAt};
//! use thane_order::Raft;
//!
//! # let temporary = tempfile::tempdir()?;
//! # let dir = temporary.path().to_owned();
//! let builder = thane::Node::builder().name("web").bind("127.0.0.1:0");
//! let node = builder.consensus(Raft::voters(["web"]).data_dir(&dir)).start().await?;
//! node.create_topic("ledger", Settings::new(Order::Total)).await?;
//! let ledger = node.topic("ledger");
//! let published = ledger.publish("first").await?;
//! assert_eq!(published.first, 1);
//! let Delivery::Message { number, payload, .. } = ledger.subscribe(StartAt::Oldest).next().await? else { panic!("nothing is missing") };
//! assert_eq!((number, &payload[..]), (1, &b"first"[..]));
//! node.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! # Memory
//!
//! Every task that is spawned per request has its future boxed, for the reasons that
//! `thane::task::boxed` gives.
//!
//! # Modules
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `sequencer` | the replicated state machine: numbers messages, and detects retries |
//! | `group_state`, `leases`, `extensions` | the consistent keys, which are replicated alongside it, and session expiry |
//! | `state_machine`, `log`, `disk` | Raft's storage: snapshots, the log, and one writer for all groups |
//! | `network`, `member` | Raft's requests, as calls between members |
//! | `raft_group` | one group: elections with pre-vote, proposals, membership changes, log compaction |
//! | `types`, `forms`, `validation` | messages between voters, their encoding, and their rules |
//! | `service` | the lifecycle of a voter: bootstrap, and restarts when the disk fails |
//! | `recovery`, `disaster_recovery` | recovery from the loss of a quorum, or of all disks |
//! | `stepping_aside`, `client_writes` | giving up a log for another, if that loses no write |

mod client_writes;
mod disaster_recovery;
mod disk;
mod disk_error;
mod distance;
mod forms;
#[cfg(test)]
mod golden;
mod group_state;
#[doc(hidden)]
pub mod internal;
mod last_contact;
mod leases;
mod log;
mod member;
mod network;
mod predecessor;
mod raft_group;
mod recovery;
mod replaced;
mod restore;
mod revisions;
mod roles;
mod sequencer;
mod service;
mod settings;
#[cfg(test)]
mod simulation;
mod state_machine;
mod stepping_aside;
mod types;
mod validation;

pub use self::recovery::request::Recovery;
pub use self::settings::Raft;

/// The examples of the last release, which must keep working.
#[cfg(doctest)]
#[doc = include_str!("../tests/last_release/snippets.md")]
struct LastRelease;
