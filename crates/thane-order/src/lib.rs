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
//! use thane::topics::{Delivery, StartAt};
//! use thane_order::Order;
//!
//! # let temporary = tempfile::tempdir()?;
//! # let dir = temporary.path().to_owned();
//! let builder = thane::Node::builder().name("web").bind("127.0.0.1:0");
//! let (node, order) = Order::voters(["web"]).data_dir(&dir).start_node(builder).await?;
//! node.create_topic("ledger", [("order", "total")]).await?;
//! let ledger = node.topic("ledger");
//! let published = ledger.publish("first").await?;
//! assert_eq!(published.first, 1);
//! let Delivery::Message { number, payload, .. } = ledger.subscribe(StartAt::Oldest).next().await? else { panic!("nothing is missing") };
//! assert_eq!((number, &payload[..]), (1, &b"first"[..]));
//! order.stop().await;
//! # node.shutdown().await;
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
#[cfg(test)]
mod simulation;
mod start;
mod state_machine;
mod stepping_aside;
mod types;
mod validation;

use std::path::PathBuf;

use bytes::Bytes;
use thane::Node;
use thane::task::boxed;
use thane::topics::authority::{GROUPS_MAX, VOTERS_MAX};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};

pub use self::disaster_recovery::begin_anew;
use self::group_state::GroupState;
pub use self::raft_group::superseded::has_obsolete_log;
pub use self::recovery::{Recovered, mark_replaced, recover, seems_replaced, voter_name};
pub use self::replaced::REPLACED_DIRECTORY;
use self::types::{Setup, VoterRequest, VoterResponse};

/// Decodes arbitrary bytes as each type that voters exchange, for fuzzing. Anything that decodes
/// must survive a round trip.
#[doc(hidden)]
pub fn try_bytes(bytes: &Bytes) {
    if let Ok((to, request)) = VoterRequest::decode(bytes) {
        let again = VoterRequest::decode(&request.encode(to)).map(|decoded| format!("{decoded:?}"));
        assert_eq!(again, Ok(format!("{:?}", (to, request))));
    }
    if let Ok(response) = VoterResponse::decode(bytes) {
        assert_eq!(
            VoterResponse::decode(&response.encode()).as_ref(),
            Ok(&response)
        );
    }
    if let Ok(state) = GroupState::decode(bytes) {
        assert_eq!(GroupState::decode(&state.encode()).as_ref(), Ok(&state));
    }
}

/// The configuration of a member's role in the total order.
#[derive(Debug, Clone)]
pub struct Settings {
    setup: Setup,
    folder: Option<PathBuf>,
}

/// Why [`Settings::start`] failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The member is a voter but has no data directory.
    #[error("{name} is one of the voters, but has no data directory; set data_dir")]
    NoFolder {
        /// The member's name.
        name: String,
    },
    /// The settings contradict each other, or exceed a limit.
    #[error("{0}")]
    Setup(String),
    /// The data directory cannot be used.
    #[error("{0}")]
    Disk(String),
}

impl Settings {
    /// Sets the number of Raft groups over which topics are spread. The default is 1. It cannot be
    /// changed once the voters have started.
    #[must_use]
    pub fn groups(mut self, groups: u32) -> Self {
        self.setup.groups = groups;
        self
    }

    /// Sets the voter's data directory. Any member that has a data directory can become a voter
    /// later.
    #[must_use]
    pub fn data_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.folder = Some(path.into());
        self
    }

    /// Validates the settings for the member with this name.
    ///
    /// # Errors
    /// If the settings are invalid.
    pub fn check(&self, name: &str) -> Result<(), StartError> {
        let Setup { voters, groups } = &self.setup;
        if let Some((twice, _)) = voters
            .iter()
            .zip(voters.iter().skip(1))
            .find(|(a, b)| a == b)
        {
            return Err(StartError::Setup(format!(
                "{twice:?} appears twice in the list of voters"
            )));
        }
        if voters.len() > VOTERS_MAX {
            let given = voters.len();
            return Err(StartError::Setup(format!(
                "{given} voters are too many; three or five are recommended"
            )));
        }
        if voters
            .iter()
            .any(|voter| voter.is_empty() || voter.contains(','))
        {
            return Err(StartError::Setup(
                "a voter's name is empty or contains a comma".to_owned(),
            ));
        }
        if !(1..=GROUPS_MAX).contains(groups) {
            return Err(StartError::Setup(format!(
                "invalid number of groups: {groups}; it must be 1 to {GROUPS_MAX}"
            )));
        }
        if self.folder.is_none() && voters.iter().any(|voter| voter == name) {
            return Err(StartError::NoFolder {
                name: name.to_owned(),
            });
        }
        Ok(())
    }

    /// Starts this node's voter on the node's runtime. The data directory must exist.
    ///
    /// # Errors
    /// If the settings are invalid or the directory cannot be used.
    pub fn start(self, node: &Node) -> Result<Order, StartError> {
        self.check(node.name())?;
        let Self { setup, folder } = self;
        // A member without a data directory can only publish, which the `thane` crate handles.
        let Some(folder) = folder else {
            return Ok(Order {
                stop: None,
                closed: None,
            });
        };
        let is_voter = setup.voters.iter().any(|voter| voter == node.name());
        let (token, closed) = mpsc::channel(1);
        let has_disk = is_voter || folder.join(disk::FILE).exists();
        let disk = has_disk
            .then(|| service::open(node.host(), &folder, &setup, &token))
            .transpose();
        let disk = disk.map_err(|error| StartError::Disk(error.to_string()))?;
        let (stop, stopping) = oneshot::channel();
        let member = node.clone();
        node.runtime().spawn(boxed(async move {
            tokio::select! {
                biased;
                _ = stopping => {}
                _ = member.stopped() => {}
                () = Box::pin(service::run(member.clone(), &folder, setup, disk, token)) => {}
            }
        }));
        Ok(Order {
            stop: Some(stop),
            closed: Some(closed),
        })
    }
}

/// A running voter, or a member that can become one. Dropping it stops the voter.
#[derive(Debug)]
pub struct Order {
    stop: Option<oneshot::Sender<()>>,
    /// No value is ever sent: the channel closes with the last file.
    closed: Option<mpsc::Receiver<()>>,
}

impl Order {
    /// Creates settings with the names of the initial voters, which must be the same on all
    /// members. If the list is empty, this member can still become a voter later.
    pub fn voters<Name: Into<String>>(names: impl IntoIterator<Item = Name>) -> Settings {
        let mut voters: Vec<String> = names.into_iter().map(Into::into).collect();
        voters.sort_unstable();
        Settings {
            setup: Setup { voters, groups: 1 },
            folder: None,
        }
    }

    /// Stops the voter, and waits until it has closed its files.
    pub async fn stop(mut self) {
        drop(self.stop.take());
        if let Some(closed) = &mut self.closed {
            closed.recv().await;
        }
    }
}

/// The examples of the last release, which must keep working.
#[cfg(doctest)]
#[doc = include_str!("../tests/last_release/snippets.md")]
struct LastRelease;
