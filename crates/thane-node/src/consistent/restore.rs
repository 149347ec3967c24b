//! Restoring a backup of the consistent keys into a running cluster.
//!
//! A backup is too large for one log entry. A member uploads it to the leader in parts, which the
//! voters replicate but keep aside. A final entry then replaces all keys in one step, so no client
//! ever sees a partial restore, and an upload that is abandoned changes nothing.

use std::time::Duration;

use bytes::Bytes;
use thane_core::consistent::KeysBackup;
use thane_core::{Error, ErrorKind};
use thane_wire::wire::{self, wire};
use tokio::time::Instant;

use super::ConsistentKv;
use crate::node::Node;
use crate::topics::authority::{Answer, service};

/// Maximum size of one part of an upload.
const PART_BYTES: usize = 512 << 10;
/// The timeout for one call. The last call waits until the leader has built the new set of keys.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one step is retried.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(100);
/// When a backup is restored into a different cluster, revisions continue this far above the
/// backup's revision. The original cluster kept issuing fencing tokens after the backup. If its
/// revisions were ahead of the clock, only this margin keeps those tokens from being reissued.
#[doc(hidden)]
pub const REVISION_MARGIN: u64 = 1_000_000_000;

/// A request to the leader during a restore. Repeating one is harmless.
///
/// This is for the crate that runs voters. Applications use [`ConsistentKv::restore`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RestoreStep {
    /// Appends to the upload. The first part replaces any other upload.
    Part {
        /// A random number that identifies the restore.
        id: u64,
        /// The number of bytes before this part.
        offset: u64,
        /// A part of the encoded [`KeysBackup`].
        bytes: Bytes,
    },
    /// Replaces the keys with the upload.
    Commit {
        /// The same ID as in the parts.
        id: u64,
        /// The size of the whole upload.
        size: u64,
        /// Revisions continue above this number.
        above: u64,
    },
}

/// The response to a [`RestoreStep`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RestoreReply {
    /// The part is replicated.
    Accepted,
    /// The keys were replaced at this revision.
    Restored(u64),
    /// The restore has failed, and no key has changed.
    Rejected {
        /// The [name](ErrorKind::name) of the error's kind.
        kind: String,
        /// The reason.
        message: String,
    },
    /// A response that any request can get, such as a redirect to the leader.
    General(Answer),
}

// These share a service with `Question` and `Answer`, whose numbers are below 20.
wire! {
    enum RestoreStep { 20 Part { id, offset, bytes }, 21 Commit { id, size, above } }
    enum RestoreReply { 20 Accepted, 21 Restored(revision), 22 Rejected { kind, message }, else General }
}

impl From<Error> for RestoreReply {
    fn from(error: Error) -> Self {
        Self::Rejected {
            kind: error.kind().name().to_owned(),
            message: error.to_string(),
        }
    }
}

/// The number of pairs that are copied before other tasks get a turn.
const PAIRS_PER_TURN: usize = 8192;

impl ConsistentKv {
    /// Copies all keys of this member's replica at one revision, without sessions and locks. Call
    /// [`ConsistentKv::catch_up`] first to include every acknowledged write.
    pub fn backup(&self) -> KeysBackup {
        self.read(Clone::clone).backup()
    }

    /// Atomically replaces the keys of the whole cluster with the contents of a backup, and returns
    /// the revision of that change. Sessions and the locks that they hold are not affected: see
    /// [`ConsistentStore::restored`](super::ConsistentStore::restored).
    ///
    /// Revisions, and therefore fencing tokens, continue above the highest of this cluster's
    /// revision, the backup's revision and `above`. `progress` receives the percentage uploaded so
    /// far.
    ///
    /// # Errors
    /// If the voters have no quorum, or another restore has
    /// started meanwhile. No key has changed unless the kind is [`ErrorKind::InDoubt`].
    pub async fn restore(
        &self,
        backup: &KeysBackup,
        above: u64,
        mut progress: impl FnMut(u64) + Send,
    ) -> Result<u64, Error> {
        self.catch_up().await?;
        let is_own_history = self.read(|store| store.includes(backup.position));
        let margin = if is_own_history { 0 } else { REVISION_MARGIN };
        let above = above.max(backup.position.revision.saturating_add(margin));
        let id = u64::from_be_bytes(self.node().host().random()?);

        let mut copy = KeysBackup {
            position: backup.position,
            pairs: Vec::with_capacity(backup.pairs.len()),
        };
        for pairs in backup.pairs.chunks(PAIRS_PER_TURN) {
            copy.pairs.extend_from_slice(pairs);
            tokio::task::yield_now().await;
        }
        let encoded = self.node().host().offload(move || copy.encode()).await;
        let mut leader = LeaderLink {
            node: self.node(),
            hint: None,
            attempts: 0,
        };
        for offset in (0..encoded.len()).step_by(PART_BYTES) {
            progress(offset as u64 * 100 / encoded.len() as u64);
            let bytes = encoded.slice(offset..encoded.len().min(offset + PART_BYTES));
            leader
                .send(&RestoreStep::Part {
                    id,
                    offset: offset as u64,
                    bytes,
                })
                .await?;
        }
        progress(100);
        match leader
            .send(&RestoreStep::Commit {
                id,
                size: encoded.len() as u64,
                above,
            })
            .await?
        {
            RestoreReply::Restored(revision) => {
                // The restore is committed even if this replica is slow to show it.
                _ = self.catch_up().await;
                Ok(revision)
            }
            other => Err(Error::in_doubt(format!(
                "unexpected response from the leader: {other:?}"
            ))),
        }
    }
}

/// Sends steps to whichever voter is the leader.
struct LeaderLink<'a> {
    node: &'a Node,
    hint: Option<String>,
    attempts: usize,
}

impl LeaderLink<'_> {
    /// Retries until the leader has accepted or rejected the step.
    async fn send(&mut self, step: &RestoreStep) -> Result<RestoreReply, Error> {
        let request = Bytes::from(wire::encode(step));
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            let voter = self.next_voter().await?;
            let response = self
                .node
                .call_service(&voter, service(0), request.clone(), CALL_TIMEOUT)
                .await;
            let reply = response
                .map_err(|error| error.to_string())
                .and_then(|response| {
                    wire::decode(&response)
                        .map_err(|error| format!("invalid response from {voter}: {error}"))
                });
            let problem = match reply {
                Ok(reply @ (RestoreReply::Accepted | RestoreReply::Restored(_))) => {
                    self.hint = Some(voter);
                    return Ok(reply);
                }
                Ok(RestoreReply::Rejected { kind, message }) => {
                    return Err(Error::new(
                        ErrorKind::from_name(&kind).unwrap_or(ErrorKind::Internal),
                        message,
                    ));
                }
                Ok(RestoreReply::General(Answer::Refused(reason))) => {
                    return Err(Error::conflict(format!(
                        "voter {voter} has refused the restore: {reason}"
                    )));
                }
                Ok(RestoreReply::General(answer)) => {
                    if let Answer::Led(leader) = answer {
                        self.hint = leader;
                    }
                    "the voters have no leader with a quorum".to_owned()
                }
                Err(problem) => problem,
            };
            if Instant::now() >= deadline {
                let is_commit = matches!(step, RestoreStep::Commit { .. });
                return Err(if is_commit {
                    Error::in_doubt(problem)
                } else {
                    Error::unavailable(problem)
                });
            }
            self.node.pause(RETRY).await;
        }
    }

    async fn next_voter(&mut self) -> Result<String, Error> {
        if let Some(leader) = self.hint.take() {
            return Ok(leader);
        }
        let voters = self
            .node
            .authority()
            .await?
            .map_or_default(|card| card.voters);
        self.attempts += 1;
        let voter = voters.get(self.attempts % voters.len().max(1));
        voter
            .cloned()
            .ok_or_else(|| Error::unavailable("the cluster has no voters"))
    }
}
