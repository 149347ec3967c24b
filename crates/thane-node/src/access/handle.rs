//! The handle to a node's operator records.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, RwLock, Weak};
use std::time::{Instant, SystemTime};

use bytes::Bytes;
use thane_core::handover;
use thane_core::identity::PublicKey;
use thane_core::operator::command::{Notification, OnDisk, OperatorAnswer, OperatorCommand, Tally};
use thane_core::operator::limits::{GRANT_BYTES_MAX, GRANTS_MAX, KEYS_MAX};
use thane_core::operator::{NUMBER, Record, Status, View};
use thane_wire::wire;
use tokio::sync::watch;

use super::keys::OperatorPublicKey;
use super::snapshot::Snapshot;
use crate::cells::Serving;
use crate::driver::{LayerHandle, Registry};
use crate::kv::wait_for_disk;
use crate::loading::{self, LOADING_WAIT_MAX};
use crate::node::{Inner, Node};
use crate::sync::{lock, read_lock, write_lock};
use crate::task::boxed;
use crate::{Error, Freshness};

/// The state that a node's handles share to access its operator records.
#[derive(Debug, Default)]
pub(super) struct Replica {
    pub(super) view: View,
    /// The latest snapshot, with a generation number of the view. The snapshot is at least as new
    /// as that generation.
    cached: RwLock<Option<(u64, Arc<Snapshot>)>>,
    /// Held while a snapshot is built, so that concurrent readers share the work.
    building: Mutex<()>,
    changes: watch::Sender<()>,
    persisted: watch::Sender<OnDisk>,
    pub(super) serving: OnceLock<Serving>,
    /// The time on the other members' clocks, and when it was read.
    peer_time: RwLock<Option<(SystemTime, Instant)>>,
}

pub(crate) fn register(registry: &mut Registry, view: View) {
    registry.layer_state(
        NUMBER,
        Replica {
            view,
            ..Replica::default()
        },
    );
}

impl Replica {
    /// Readers build snapshots on demand, so that a burst of changes never delays the driver.
    fn snapshot(&self) -> Arc<Snapshot> {
        let generation = self.view.generation();
        let current = || {
            let cached = read_lock(&self.cached);
            cached
                .as_ref()
                .filter(|(built_at, _)| *built_at >= generation)
                .map(|(_, snapshot)| Arc::clone(snapshot))
        };
        current().unwrap_or_else(|| {
            let _building = lock(&self.building);
            current().unwrap_or_else(|| self.build_snapshot())
        })
    }

    fn build_snapshot(&self) -> Arc<Snapshot> {
        let generation = self.view.generation();
        let (keys, records, removals) = self.view.listing();
        let mut snapshot =
            Snapshot::new(keys.into_iter().map(OperatorPublicKey).collect(), records);
        snapshot.removals = removals;
        let snapshot = Arc::new(snapshot);
        *write_lock(&self.cached) = Some((generation, Arc::clone(&snapshot)));
        snapshot
    }
}

impl LayerHandle for Replica {
    fn notify(&self, notification: &Bytes, node: &Weak<Inner>) {
        match Notification::decode(notification) {
            Ok(Notification::Changed) => self.changes.send_replace(()),
            Ok(Notification::Disk(progress)) => _ = self.persisted.send_replace(progress),
            Ok(Notification::Reconcile { lot }) => {
                if let Some(access) = Access::upgrade(node) {
                    tokio::spawn(boxed(async move { access.reconcile_with_fleet(lot).await }));
                }
            }
            Err(error) => {
                tracing::error!(target: "thane::driver", kind = "operator_unread", %error, "cannot decode a notification; this is a bug in thane, please report it");
            }
        }
    }
}

/// A handle to the policies and tokens of the cluster. Clones are cheap.
#[derive(Debug, Clone)]
pub struct Access {
    pub(super) node: Node,
    pub(super) replica: Arc<Replica>,
}

/// The result of [`Access::submit`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Submitted {
    /// What this member did with the records.
    pub tally: Tally,
    /// Whether the accepted records are on this member's disk. They are not if it has no storage.
    pub is_durable: bool,
    /// The failed members of this cell. They receive the records when they return.
    pub failed_members: Vec<String>,
    /// The cells that did not accept the records, each with the reason. Contacts deliver the
    /// records later.
    pub missed_cells: BTreeMap<String, String>,
}

impl Submitted {
    /// Turns rejected records into an error.
    ///
    /// # Errors
    /// If this member rejected any of the records.
    pub fn ensure_accepted(self) -> Result<Self, Error> {
        let Tally {
            untrusted,
            forged,
            full,
            ..
        } = self.tally;
        if forged > 0 {
            Err(Error::invalid(format!(
                "{forged} of the records have an invalid signature"
            )))
        } else if untrusted > 0 {
            Err(Error::invalid(format!(
                "{untrusted} of the records are signed by a key that is not in this member's \
                 operator_public_keys"
            )))
        } else if full > 0 {
            Err(Error::conflict(format!(
                "no room for {full} of the records: the maximum is {GRANTS_MAX} policies and \
                 tokens, and {} MiB; forget expired tokens with 'thane operator checkpoint'",
                GRANT_BYTES_MAX >> 20
            )))
        } else {
            Ok(self)
        }
    }
}

impl Node {
    /// The policies and tokens of the cluster, or `None` without
    /// [`Builder::operator_keys`](crate::Builder::operator_keys).
    pub fn access(&self) -> Option<Access> {
        self.optional_feature().map(|replica| Access {
            node: self.clone(),
            replica,
        })
    }
}

impl Access {
    pub(super) fn upgrade(node: &Weak<Inner>) -> Option<Self> {
        Node::upgrade(node)?.access()
    }

    /// Returns this member's current policies and tokens. It only clones an [`Arc`], except after a
    /// change.
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.replica.snapshot()
    }

    /// Returns the time by which tokens expire: the later of this member's clock and the [other
    /// members'](Self::set_peer_time).
    pub fn now(&self) -> SystemTime {
        SystemTime::now().max(self.peer_time().unwrap_or(SystemTime::UNIX_EPOCH))
    }

    /// Returns the current time on the other members' clocks, if it has been set.
    pub fn peer_time(&self) -> Option<SystemTime> {
        read_lock(&self.replica.peer_time).and_then(|(time, at)| time.checked_add(at.elapsed()))
    }

    /// Records the current time on the other members' clocks, so that a slow local clock cannot
    /// prolong tokens.
    pub fn set_peer_time(&self, time: SystemTime) {
        *write_lock(&self.replica.peer_time) = Some((time, Instant::now()));
    }

    /// Returns how current the records are. While they are loading, an unknown token may yet turn
    /// out to be valid. To be sure that a token is invalid, call this first and
    /// [`Access::snapshot`] second.
    pub fn freshness(&self) -> Freshness {
        let now = self.node.now();
        self.node
            .inner
            .admission
            .freshness(now, |now| self.replica.view.freshness(now))
    }

    /// Waits until the records are no longer [loading](Access::freshness), for at most
    /// [`LOADING_WAIT_MAX`].
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if they are still loading, or the
    /// node has stopped.
    pub async fn loaded(&self) -> Result<(), Error> {
        let ensure_loaded = || {
            self.freshness().is_loaded().then_some(()).ok_or_else(|| {
                Error::unavailable("this member is still loading the operator records; try again")
            })
        };
        loading::wait(LOADING_WAIT_MAX, ensure_loaded, |until| {
            self.node.pause_until(until)
        })
        .await
    }

    /// Returns a receiver that is woken when the records, the trusted keys or the freshness change.
    /// The expiry of a token is not such a change.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.replica.changes.subscribe()
    }

    /// Returns sizes and counters.
    pub fn status(&self) -> Status {
        self.replica.view.status()
    }

    /// Replaces the trusted keys. The records that a removed key has signed no longer apply, except
    /// for revocations. They stay on disk, and apply again if the key is trusted again.
    ///
    /// # Errors
    /// If there are more than [`KEYS_MAX`] keys, or the node has stopped.
    pub async fn trust(&self, keys: &[OperatorPublicKey]) -> Result<(), Error> {
        let keys = Self::checked_keys(keys)?;
        self.command(OperatorCommand::Trust { keys })
            .await
            .map(drop)
    }

    pub(crate) fn checked_keys(keys: &[OperatorPublicKey]) -> Result<Vec<PublicKey>, Error> {
        if keys.len() > KEYS_MAX {
            let count = keys.len();
            return Err(Error::invalid(format!(
                "{count} operator keys were given, but the maximum is {KEYS_MAX}"
            )));
        }
        Ok(keys.iter().map(|key| key.0).collect())
    }

    /// Stores signed records, and spreads them to all members of all cells. Each record is accepted
    /// or rejected independently: see [`Submitted::ensure_accepted`]. On return, the accepted
    /// records are in effect on this member, and on its disk if it has one. A member's revocation
    /// goes to the other cells first, which delays it here by up to 500 ms.
    ///
    /// # Errors
    /// If the records cannot be written to the disk, this member is [shut
    /// out](Node::ensure_admitted), or the node has stopped.
    pub async fn submit(&self, records: &[Record]) -> Result<Submitted, Error> {
        let _running = self.node.admit_write()?;
        // Boxed, so that the delivery does not enlarge every caller's future.
        Box::pin(self.send_revocations_ahead(records)).await;
        let mut submitted = Submitted::default();
        let mut last_write = None;
        for page in Record::pages(records) {
            self.node.stop_gate().ensure_open()?;
            let (tally, number) = self.merge(page.to_vec()).await?;
            let records = u64::from(tally.new);
            let command = handover::Command::Submitted { records }.encode();
            self.node.command_layer(handover::NUMBER, command).await?;
            submitted.tally += tally;
            last_write = number;
        }
        if let Some(number) = last_write {
            wait_for_disk(self.replica.persisted.subscribe(), number).await?;
            submitted.is_durable = true;
        }
        if (submitted.tally.rejected() as usize) < records.len() {
            let failed = self
                .node
                .members()
                .await
                .into_iter()
                .filter(|member| member.status == crate::Status::Failed);
            submitted.failed_members = failed.map(|member| member.name.to_string()).collect();
            submitted.failed_members.sort_unstable();
            submitted.missed_cells = self.deliver_to_fleet(records).await;
        }
        Ok(submitted)
    }

    /// Adds the records that a member is configured with, such as the first administrator's token.
    /// Unlike [`Access::submit`], it waits for neither the disk nor other cells, so it suits a
    /// member that is starting. A record that has been replaced, revoked or forgotten has no
    /// effect.
    ///
    /// # Errors
    /// If the node has stopped.
    pub async fn preload(&self, records: &[Record]) -> Result<(), Error> {
        for page in Record::pages(records) {
            self.merge(page.to_vec()).await?;
        }
        Ok(())
    }

    pub(super) async fn merge(&self, records: Vec<Record>) -> Result<(Tally, Option<u64>), Error> {
        match self.command(OperatorCommand::Merge { records }).await? {
            OperatorAnswer::Merged { tally, number } => Ok((tally, number)),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn command(&self, command: OperatorCommand) -> Result<OperatorAnswer, Error> {
        let answer = self.node.command_layer(NUMBER, command.encode()).await?;
        wire::decode(&answer).map_err(|error| unexpected(&error))
    }
}

/// The error for a result that does not match the command. That is a bug in Thane, but must not
/// crash the application.
pub(super) fn unexpected(answer: &impl std::fmt::Debug) -> Error {
    Error::internal(format!(
        "unexpected result from the operator records: {answer:?}; this is a bug in Thane, please \
         report it"
    ))
}
