//! A replicated key-value store, built on CRDTs: always writable, eventually consistent.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use thane::kv::{Update, Value};
//!
//! let node = thane::Node::builder().name("web").bind("127.0.0.1:0").kv(true).start().await?;
//! let kv = node.kv();
//! kv.put("config/color", "blue").await?;
//! assert_eq!(kv.get("config/color").expect("it is there").value.bytes().unwrap(), "blue");
//! assert_eq!(kv.count("visits", 2).await?, 2);
//!
//! // What is there, and then each change.
//! let mut watch = kv.watch("config/")?;
//! assert!(matches!(watch.next().await, Some(Update::Is(entry)) if &*entry.key == "config/color"));
//! assert_eq!(watch.next().await, Some(Update::Complete));
//! kv.delete("config/color").await?;
//! assert!(matches!(watch.next().await, Some(Update::Gone(key)) if &*key == "config/color"));
//! # Ok(())
//! # }
//! ```
//!
//! All members with [`Builder::kv`](crate::Builder::kv) have a replica, and a write reaches them within
//! moments. Serf's members and those without a store are not affected.
//!
//! During a partition every member reads and writes on. Concurrent writes are merged afterwards: the last
//! writer wins, and [`Entry::others`] has the other values. If all members must agree on one order, use
//! [topics](crate::topics) with `order=total` instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
pub use thane_core::kv::command::{Action, Edit, Status};
use thane_core::kv::command::{KvAnswer, KvCommand, OnDisk};
pub use thane_core::kv::{Entry, Kind, Update, Value, limits};
use thane_core::kv::{SHARED_NUMBER, SYSTEM_NUMBER, View};
use thane_core::{Answer, CommandError, Input};
use thiserror::Error;
use tokio::sync::watch;

use crate::driver::Told;
use crate::loading;
pub use crate::loading::LOADING_WAIT_MAX;
use crate::node::Node;
use crate::topics::now;
use crate::{Error, Freshness};

/// How long a write waits for a disk that does not answer.
const DISK_MAX: Duration = Duration::from_secs(10);

/// What the handles of a node share to reach its store.
#[derive(Debug, Clone)]
pub(crate) struct Store {
    pub(crate) view: View,
    /// What is durable.
    pub(crate) kept: watch::Receiver<OnDisk>,
    /// Whether the disk has refused a write, of the store or of topics.
    pub(crate) is_behind: Arc<AtomicBool>,
}

/// Why a write has failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum WriteError {
    /// Compare-and-set failed: the key has another version. Nothing was written.
    #[error("the key {key:?} has changed meanwhile; read it again")]
    Differs {
        /// The first such key.
        key: String,
    },
    /// The value is written in memory, and is replicated, but it is not durable on this member.
    #[error("it is written in memory, but not on this member's disk: {reason}")]
    NotKept {
        /// The error of the disk.
        reason: String,
    },
    /// It was refused: nothing was written.
    #[error(transparent)]
    Refused(#[from] CommandError),
}

impl From<WriteError> for Error {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Differs { .. } => Self::conflict(error.to_string()),
            WriteError::NotKept { .. } => Self::internal(error.to_string()),
            WriteError::Refused(error) => error.into(),
        }
    }
}

/// A handle to the key-value store. Clones are cheap.
///
/// Reads are local and take about a microsecond. Writes wait until the value is durable on this member, if it
/// has a disk ([`Builder::storage`](crate::Builder::storage)). Replication does not wait for that.
#[derive(Debug, Clone)]
pub struct Kv {
    node: Node,
    which: Which,
}

/// One of a node's stores.
#[derive(Debug, Clone, Copy)]
enum Which {
    Own,
    Shared,
    System,
}

impl Node {
    /// The key-value store. On a node without [`Builder::kv`](crate::Builder::kv) it is empty, and refuses
    /// writes.
    pub fn kv(&self) -> Kv {
        Kv { node: self.clone(), which: Which::Own }
    }

    /// The small store that all [cells](crate::cells) of the fleet share. Without a cell it is empty, and refuses writes.
    pub fn shared(&self) -> Kv {
        Kv { node: self.clone(), which: Which::Shared }
    }

    /// The records that Thane keeps for the whole cluster, such as [external services](crate::services::external).
    /// Only nodes with [`Builder::services`](crate::Builder::services) have them.
    ///
    /// This handle is for backups. Each prefix belongs to one feature, which defines the format of its values.
    pub fn system(&self) -> Kv {
        Kv { node: self.clone(), which: Which::System }
    }
}

impl Kv {
    /// Returns whether the local replica is loading, current or stale. This takes no lock.
    ///
    /// * `Loading` lasts from the start until the first copy from another member is complete. A node without
    ///   [seeds](crate::Builder::seeds) is `Current` until it meets another replica.
    /// * `Stale` means that the seeds were unreachable, or that this member has lost at least half of the replicas
    ///   in one outage. It ends with the next completed comparison after the partition has healed.
    ///
    /// Reads and writes work in every state. Call [`Kv::loaded`] first if a missing key would be misleading.
    pub fn freshness(&self) -> Freshness {
        self.store().view.freshness(self.node.now())
    }

    /// Waits until the local replica is no longer loading, for at most [`LOADING_WAIT_MAX`].
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if it is still loading, or the node has stopped.
    pub async fn loaded(&self) -> Result<(), Error> {
        loading::wait(LOADING_WAIT_MAX, || self.ensure_loaded(), |until| self.node.pause_until(until)).await
    }

    /// Like [`Kv::loaded`], but does not wait.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) while the local replica is loading.
    pub fn ensure_loaded(&self) -> Result<(), Error> {
        if self.freshness().is_loaded() { Ok(()) } else { Err(self.still_loading()) }
    }

    fn still_loading(&self) -> Error {
        let member = self.node.name();
        let store = match self.which {
            Which::Own => "store",
            Which::Shared => "shared store",
            Which::System => "system store",
        };
        Error::unavailable(format!(
            "the {store} is still loading on {member}, so its keys may be incomplete; retry shortly, or use another agent"
        ))
    }

    /// The value of a key.
    pub fn get(&self, key: &str) -> Option<Entry> {
        self.store().view.get(key)
    }

    /// All entries with this prefix, ordered by key. They are read in batches, so concurrent changes may be
    /// included or not.
    pub fn list(&self, prefix: &str) -> impl Iterator<Item = Entry> + use<> {
        self.store().view.all(prefix)
    }

    /// At most `most` entries with this prefix, from behind the key `after`.
    pub fn list_after(&self, prefix: &str, after: Option<&str>, most: usize) -> Vec<Entry> {
        self.store().view.list(prefix, after, most)
    }

    /// The present entries with this prefix, and then each change, without a gap. A slow reader gets the
    /// latest value of each key, not each change.
    ///
    /// # Errors
    /// When this member has [`limits::WATCHES_MAX`] watches.
    pub fn watch(&self, prefix: &str) -> Result<Watch, CommandError> {
        begun(&self.node, self.store().view.watch(prefix))
    }

    /// Only the changes of keys with this prefix, for actions that must run only on a change. It leaves out
    /// the present entries, and those that this member copies when it joins.
    ///
    /// # Errors
    /// As [`Kv::watch`].
    pub fn watch_changes(&self, prefix: &str) -> Result<Watch, CommandError> {
        begun(&self.node, self.store().view.watch_changes(prefix))
    }

    /// Sets a value, whatever the key was.
    ///
    /// # Errors
    /// [`WriteError`]. If the future is dropped, the value may be written or not, here and in the methods
    /// below.
    pub async fn put(&self, key: &str, value: impl Into<Bytes>) -> Result<(), WriteError> {
        self.edit(key, Action::Put(value.into())).await.map(drop)
    }

    /// Sets a value with a lease: it expires after this time on all members, whatever their clocks show.
    ///
    /// # Errors
    /// As [`Kv::put`], and when the lease is shorter than a millisecond.
    pub async fn put_for(
        &self,
        key: &str,
        value: impl Into<Bytes>,
        lasts: Duration,
    ) -> Result<(), WriteError> {
        let action = Action::Put(value.into());
        self.write(vec![Edit { key: key.to_owned(), action, expects: None, lasts: Some(lasts) }])
            .await
            .map(drop)
    }

    /// Compare-and-set: sets the value only if the key still has this [version](Entry::version); 0: only if
    /// it does not exist. Only this replica is checked. If another member writes at the same time, both
    /// values are kept as concurrent ones.
    ///
    /// # Errors
    /// [`WriteError::Differs`] if the version differs, and as [`Kv::put`].
    pub async fn put_if(&self, key: &str, value: impl Into<Bytes>, version: u64) -> Result<(), WriteError> {
        let action = Action::Put(value.into());
        self.write(vec![Edit { key: key.to_owned(), action, expects: Some(version), lasts: None }])
            .await
            .map(drop)
    }

    /// Deletes a key. It need not exist.
    ///
    /// # Errors
    /// As [`Kv::put`].
    pub async fn delete(&self, key: &str) -> Result<(), WriteError> {
        self.edit(key, Action::Delete).await.map(drop)
    }

    /// Adds to a counter, and returns its sum on this replica. Concurrent additions are all counted.
    ///
    /// # Errors
    /// As [`Kv::put`], and when the key has another type.
    pub async fn count(&self, key: &str, by: i64) -> Result<i64, WriteError> {
        let sums = self.edit(key, Action::Count(by)).await?;
        Ok(sums.first().copied().unwrap_or_default())
    }

    /// Adds an element to a set. If another member removes it at the same time, the addition wins.
    ///
    /// # Errors
    /// As [`Kv::count`].
    pub async fn insert(&self, key: &str, element: &str) -> Result<(), WriteError> {
        self.edit(key, Action::Insert(element.to_owned())).await.map(drop)
    }

    /// Removes an element from a set.
    ///
    /// # Errors
    /// As [`Kv::count`].
    pub async fn remove(&self, key: &str, element: &str) -> Result<(), WriteError> {
        self.edit(key, Action::Remove(element.to_owned())).await.map(drop)
    }

    /// Sets a field of a map. Members can write different fields at the same time.
    ///
    /// # Errors
    /// As [`Kv::count`].
    pub async fn put_field(&self, key: &str, field: &str, value: impl Into<Bytes>) -> Result<(), WriteError> {
        self.edit(key, Action::PutField(field.to_owned(), value.into())).await.map(drop)
    }

    /// Removes a field from a map.
    ///
    /// # Errors
    /// As [`Kv::count`].
    pub async fn remove_field(&self, key: &str, field: &str) -> Result<(), WriteError> {
        self.edit(key, Action::RemoveField(field.to_owned())).await.map(drop)
    }

    /// Applies up to [`limits::EDITS_MAX`] edits, atomically on this replica. Other replicas may apply them
    /// one by one. Returns the sums of the counters.
    ///
    /// # Errors
    /// As [`Kv::put`].
    pub async fn write(&self, edits: Vec<Edit>) -> Result<Vec<i64>, WriteError> {
        let (number, sums) = self.write_to_memory(edits).await?;
        self.persisted(number).await?;
        Ok(sums)
    }

    /// Like [`Kv::write`], but does not wait for the disk. Also returns the number to pass to [`Kv::persisted`].
    pub(crate) async fn write_to_memory(&self, edits: Vec<Edit>) -> Result<(u64, Vec<i64>), WriteError> {
        let keys: Vec<String> = edits.iter().map(|edit: &Edit| edit.key.clone()).collect();
        match self.ask(KvCommand::Write { now: now(), edits }).await? {
            KvAnswer::Written { number, sums } => Ok((number, sums)),
            KvAnswer::Differs { edit } => {
                Err(WriteError::Differs { key: keys.into_iter().nth(edit as usize).unwrap_or_default() })
            }
            other => Err(unexpected(&other).into()),
        }
    }

    /// Waits until the write with this number is durable.
    pub(crate) async fn persisted(&self, number: u64) -> Result<(), WriteError> {
        wait_for_disk(self.store().kept.clone(), number).await
    }

    /// The state of this replica: its size, and whether it has caught up with the others.
    ///
    /// # Errors
    /// [`CommandError::NoLayer`] on a node without a store, [`CommandError::Stopped`].
    pub async fn status(&self) -> Result<Status, CommandError> {
        match self.ask(KvCommand::Status).await? {
            KvAnswer::Status(mut status) => {
                status.is_kept &= !self.store().is_behind.load(Ordering::Relaxed);
                Ok(status)
            }
            other => Err(unexpected(&other)),
        }
    }

    fn store(&self) -> &Store {
        match self.which {
            Which::Own => &self.node.inner.store,
            Which::Shared => &self.node.inner.shared,
            Which::System => &self.node.inner.system,
        }
    }

    async fn edit(&self, key: &str, action: Action) -> Result<Vec<i64>, WriteError> {
        self.write(vec![Edit { key: key.to_owned(), action, expects: None, lasts: None }]).await
    }

    async fn ask(&self, command: KvCommand) -> Result<KvAnswer, CommandError> {
        let (layer, if_missing) = match self.which {
            Which::Shared => (SHARED_NUMBER, "this member has no cell, and so no shared keys"),
            Which::System => (SYSTEM_NUMBER, "this member runs without services, so it has no system store"),
            Which::Own => {
                return match self.node.tell(Input::Kv(command)).await.ok_or(CommandError::Stopped)? {
                    Told::Answer(Answer::Kv(answer)) => answer,
                    other => Err(other.unexpected()),
                };
            }
        };
        let answer =
            self.node.command_layer(layer, command.encode()).await.map_err(|refused| match refused {
                CommandError::NoLayer { .. } => self.node.layer_error(Error::disabled(if_missing)),
                other => other,
            })?;
        KvAnswer::decode(&answer).map_err(|error| CommandError::Layer(error.to_string()))
    }
}

/// Group commit: the writes of many callers share an fsync. While the disk fails, nobody waits for a retry.
pub(crate) async fn wait_for_disk(mut kept: watch::Receiver<OnDisk>, number: u64) -> Result<(), WriteError> {
    let answered = |kept: &OnDisk| kept.number >= number || !kept.reason.is_empty();
    let Ok(kept) = tokio::time::timeout(DISK_MAX, kept.wait_for(answered)).await else {
        return Err(WriteError::NotKept { reason: format!("it has not answered within {DISK_MAX:?}") });
    };
    let kept = kept.map_err(|_stopped| CommandError::Stopped)?.clone();
    if number > kept.number { Err(WriteError::NotKept { reason: kept.reason }) } else { Ok(()) }
}

fn begun(node: &Node, watch: Option<thane_core::kv::Watch>) -> Result<Watch, CommandError> {
    let refused = || {
        node.layer_error(Error::overloaded(format!(
            "{} watches at one time are the most",
            limits::WATCHES_MAX
        )))
    };
    watch.map(Watch).ok_or_else(refused)
}

/// An answer that does not belong to the command. That is a bug of ours, and must not stop the application.
fn unexpected(answer: &KvAnswer) -> CommandError {
    CommandError::Layer(format!("the store answered {answer:?}: a bug in thane, please report it"))
}

/// The present entries of a prefix, and then each change: [`Kv::watch`].
#[derive(Debug)]
pub struct Watch(thane_core::kv::Watch);

impl Watch {
    /// The next update; `None` when the node has stopped. Cancel-safe: a dropped future loses no update.
    pub async fn next(&mut self) -> Option<Update> {
        std::future::poll_fn(|context| self.0.poll(context)).await
    }
}
