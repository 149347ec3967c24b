//! A replicated key-value store, built on CRDTs: always writable, eventually consistent.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use thane::kv::KvEvent;
//!
//! let node = thane::Node::builder().name("web").bind("127.0.0.1:0").kv(true).start().await?;
//! let kv = node.kv();
//! kv.put("config/color", "blue").await?;
//! assert_eq!(kv.get("config/color").expect("the key exists").value.bytes().unwrap(), "blue");
//! assert_eq!(kv.count("visits", 2).await?, 2);
//!
//! // Yields the current entries, and then each change.
//! let mut watch = kv.watch("config/")?;
//! assert!(matches!(watch.next().await, Some(KvEvent::Put(entry)) if &*entry.key == "config/color"));
//! assert_eq!(watch.next().await, Some(KvEvent::Synced));
//! kv.delete("config/color").await?;
//! assert!(matches!(watch.next().await, Some(KvEvent::Deleted(key)) if &*key == "config/color"));
//! # Ok(())
//! # }
//! ```
//!
//! Every member that enables [`Builder::kv`](crate::Builder::kv) has a replica, and writes reach
//! all replicas within moments. Serf members and members without a store are not affected.
//!
//! Every member can still read and write during a partition. Concurrent writes are merged
//! afterward: the last writer wins, and [`Entry::others`] holds the other values. If all members
//! must agree on the order of writes, use [topics](crate::topics) with `order=total` instead.

#[doc(hidden)]
pub mod backup;

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use thane_core::Config;
#[doc(hidden)]
pub use thane_core::kv::Update;
pub use thane_core::kv::command::{Action, Edit, Status};
use thane_core::kv::command::{KvAnswer, KvCommand, OnDisk};
pub use thane_core::kv::{Entry, Kind, SET_ASIDE_PREFIX, Value, limits};
use thane_core::kv::{NUMBER, SHARED_NUMBER, SYSTEM_NUMBER, View};
use thane_core::{Answer, CommandError, Input};
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::driver::{Registry, Response};
use crate::loading;
pub use crate::loading::LOADING_WAIT_MAX;
use crate::node::Node;
use crate::{Error, Freshness};

/// The number of edits in each write of a larger job, which keeps its steps short.
#[doc(hidden)]
pub const EDITS_PER_STEP: usize = 1024;
/// Maximum time that a write waits for the disk.
const DISK_MAX: Duration = Duration::from_secs(10);
/// Maximum time that a write waits for this member's peers. It then proceeds, before its client gives
/// up.
const PACE_MAX: Duration = Duration::from_secs(15);
/// How often such a write checks on them.
const PACE_CHECK: Duration = Duration::from_millis(5);

/// The state that a node's handles share to access its stores, in the order of [`Which`].
struct Stores([Store; 3]);

struct Store {
    view: View,
    is_enabled: bool,
    /// The progress of persisting writes.
    persisted: watch::Receiver<OnDisk>,
    /// Held by [`Kv::write_and_report`] from its read until its write is in memory.
    reporting: tokio::sync::Mutex<()>,
    /// The queue of the writers that wait for this member's peers.
    pacing: tokio::sync::Mutex<()>,
}

/// Takes the views of the node's own store, the shared store and the system store.
pub(crate) fn register(registry: &mut Registry, config: &Config, [own, shared, system]: [View; 3]) {
    let stores = [
        (NUMBER, own, config.kv),
        (SHARED_NUMBER, shared, config.cell.is_some()),
        (SYSTEM_NUMBER, system, config.services),
    ]
    .map(|(layer, view, is_enabled)| Store {
        is_enabled,
        persisted: registry.replica(layer, view.clone(), View::close),
        view,
        reporting: tokio::sync::Mutex::default(),
        pacing: tokio::sync::Mutex::default(),
    });
    registry.state(Stores(stores));
}

/// Why a write failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum WriteError {
    /// Compare-and-set failed because the key has a different version. Nothing was written.
    #[error("the key {key:?} has changed since it was read; read it again")]
    Differs {
        /// The first key whose version differs.
        key: String,
    },
    /// The value was written in memory and is being replicated, but is not durable on this member.
    #[error("the write was applied in memory, but not saved to this member's disk: {reason}")]
    NotKept {
        /// The disk error.
        reason: String,
    },
    /// The write was rejected, and nothing was written.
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
/// Reads are local and take about a microsecond. Writes wait until the value is durable on this
/// member, if it has storage ([`Builder::storage`](crate::Builder::storage)). Replication does not
/// wait for the disk.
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
    /// Returns the key-value store. On a node without [`Builder::kv`](crate::Builder::kv), it is
    /// empty and rejects writes.
    pub fn kv(&self) -> Kv {
        Kv {
            node: self.clone(),
            which: Which::Own,
        }
    }

    /// Returns the small store shared by all [cells](crate::cells) of the fleet. On a node without
    /// a cell, it is empty and rejects writes.
    pub fn shared(&self) -> Kv {
        Kv {
            node: self.clone(),
            which: Which::Shared,
        }
    }

    /// The records that Thane keeps for the whole cluster, such as [external
    /// services](crate::services::external). Only nodes with
    /// [`Builder::services`](crate::Builder::services) have them.
    ///
    /// This handle is for backups. Each prefix belongs to one feature, which defines the format of
    /// its values.
    #[doc(hidden)]
    pub fn system(&self) -> Kv {
        Kv {
            node: self.clone(),
            which: Which::System,
        }
    }
}

impl Kv {
    /// Returns whether the local replica is loading, current or stale. This takes no lock.
    ///
    /// * `Loading` lasts from startup until the first copy from another member is complete. A node
    ///   without [seeds](crate::Builder::seeds) is `Current` until it meets another replica.
    /// * `Stale` means that the seeds were unreachable, or that this member is cut off: it has lost
    ///   a majority of the voters or, if no side has such a majority, more than half of the
    ///   replicas in one outage. It ends once the partition has healed and this member has compared
    ///   its replica with another member's.
    ///
    /// Reads and writes work in every state. Call [`Kv::loaded`] first if a missing key would be
    /// misleading. Removals and compare-and-set act only on values that this replica has, so on
    /// [`Node::kv`] they first wait up to [`LOADING_WAIT_MAX`] for it to load.
    pub fn freshness(&self) -> Freshness {
        if !self.store().is_enabled {
            return Freshness::Disabled;
        }
        let now = self.node.now();
        self.node
            .inner
            .admission
            .freshness(now, |now| self.view().freshness(now))
    }

    /// Waits up to [`LOADING_WAIT_MAX`] for the local replica to finish loading.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if it is still loading, or the
    /// node has stopped. [`ErrorKind::Disabled`](crate::ErrorKind::Disabled) if the node does not have
    /// this store.
    pub async fn loaded(&self) -> Result<(), Error> {
        self.node.ensure_running()?;
        self.ensure_enabled()?;
        loading::wait(
            LOADING_WAIT_MAX,
            || self.ensure_loaded(),
            |until| self.node.pause_until(until),
        )
        .await
    }

    /// Like [`Kv::loaded`], but does not wait.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) while the local replica is
    /// loading.
    pub fn ensure_loaded(&self) -> Result<(), Error> {
        self.ensure_enabled()?;
        if self.freshness().is_loaded() {
            Ok(())
        } else {
            Err(self.still_loading())
        }
    }

    fn ensure_enabled(&self) -> Result<(), Error> {
        let setting = match self.which {
            _ if self.store().is_enabled => return Ok(()),
            Which::Own => "kv",
            Which::Shared => "cell",
            Which::System => "services",
        };
        Err(Error::disabled(format!(
            "this store is disabled on {}; enable it with Builder::{setting}",
            self.node.name()
        )))
    }

    fn still_loading(&self) -> Error {
        // A member that is shut out never finishes loading.
        if let Err(exclusion) = self.node.ensure_admitted() {
            return exclusion.into();
        }
        let member = self.node.name();
        let store = match self.which {
            Which::Own => "store",
            Which::Shared => "shared store",
            Which::System => "system store",
        };
        Error::unavailable(format!(
            "the {store} is still loading on {member}, so its keys may be incomplete; retry \
             shortly, or use another agent"
        ))
    }

    /// Returns the entry for a key.
    pub fn get(&self, key: &str) -> Option<Entry> {
        self.view().get(key)
    }

    /// Lists all entries with this prefix, ordered by key. Entries are read in batches, so
    /// concurrent changes may or may not be included.
    pub fn list(&self, prefix: &str) -> impl Iterator<Item = Entry> + use<> {
        self.view().all(prefix)
    }

    /// Lists up to `most` entries with this prefix, starting after the key `after`.
    pub fn list_after(&self, prefix: &str, after: Option<&str>, most: usize) -> Vec<Entry> {
        self.view().list(prefix, after, most)
    }

    /// Watches a prefix: yields the current entries and then every change, with no gap in between.
    /// A slow reader gets the latest value of each key rather than every change.
    ///
    /// # Errors
    /// If this member already has [`limits::WATCHES_MAX`] watches.
    pub fn watch(&self, prefix: &str) -> Result<Watch, CommandError> {
        begun(self.view().watch(prefix))
    }

    /// Watches a prefix for changes only, for actions that must run only when a key changes. Skips
    /// the current entries, and the entries that this member copies when it joins.
    ///
    /// # Errors
    /// See [`Kv::watch`].
    pub fn watch_changes(&self, prefix: &str) -> Result<Watch, CommandError> {
        begun(self.view().watch_changes(prefix))
    }

    /// Like [`Kv::watch_changes`] for all keys, but the changes may reach the disk later than the watch.
    #[doc(hidden)]
    pub fn watch_for_display(&self) -> Result<Watch, CommandError> {
        begun(self.view().watch_for_display())
    }

    /// Sets a value unconditionally.
    ///
    /// # Errors
    /// See [`WriteError`]. If the future is dropped, the value may or may not be written. The same
    /// applies to the methods below.
    pub async fn put(&self, key: &str, value: impl Into<Bytes>) -> Result<(), WriteError> {
        self.edit(key, Action::Put(value.into())).await.map(drop)
    }

    /// Sets a value with a lease. It expires after this time on all members, even if their clocks
    /// disagree.
    ///
    /// # Errors
    /// If the lease is shorter than a millisecond. See also [`Kv::put`].
    pub async fn put_for(
        &self,
        key: &str,
        value: impl Into<Bytes>,
        lasts: Duration,
    ) -> Result<(), WriteError> {
        let action = Action::Put(value.into());
        self.write(vec![Edit {
            key: key.to_owned(),
            action,
            expects: None,
            lasts: Some(lasts),
        }])
        .await
        .map(drop)
    }

    /// Compare-and-set: sets the value only if the key still has this [version](Entry::version).
    /// Pass 0 to require that the key does not exist. Only the local replica is checked: if another
    /// member writes at the same time, both values are kept as concurrent values.
    ///
    /// # Errors
    /// [`WriteError::Differs`] if the version differs. See also [`Kv::put`].
    pub async fn put_if_local(
        &self,
        key: &str,
        value: impl Into<Bytes>,
        version: u64,
    ) -> Result<(), WriteError> {
        let action = Action::Put(value.into());
        self.write(vec![Edit {
            key: key.to_owned(),
            action,
            expects: Some(version),
            lasts: None,
        }])
        .await
        .map(drop)
    }

    /// Deletes a key. Deleting a key that does not exist is not an error.
    ///
    /// # Errors
    /// See [`Kv::put`].
    pub async fn delete(&self, key: &str) -> Result<(), WriteError> {
        self.edit(key, Action::Delete).await.map(drop)
    }

    /// Adds to a counter, and returns its total on this replica. Concurrent additions are all
    /// counted.
    ///
    /// # Errors
    /// If the key has a different type. See also [`Kv::put`].
    pub async fn count(&self, key: &str, by: i64) -> Result<i64, WriteError> {
        let sums = self.edit(key, Action::Count(by)).await?;
        Ok(sums.first().copied().unwrap_or_default())
    }

    /// Adds an element to a set. If another member removes it at the same time, the addition wins.
    ///
    /// # Errors
    /// See [`Kv::count`].
    pub async fn insert(&self, key: &str, element: &str) -> Result<(), WriteError> {
        self.edit(key, Action::Insert(element.to_owned()))
            .await
            .map(drop)
    }

    /// Removes an element from a set.
    ///
    /// # Errors
    /// See [`Kv::count`].
    pub async fn remove(&self, key: &str, element: &str) -> Result<(), WriteError> {
        self.edit(key, Action::Remove(element.to_owned()))
            .await
            .map(drop)
    }

    /// Sets a field of a map. Members can write different fields at the same time.
    ///
    /// # Errors
    /// See [`Kv::count`].
    pub async fn put_field(
        &self,
        key: &str,
        field: &str,
        value: impl Into<Bytes>,
    ) -> Result<(), WriteError> {
        self.edit(key, Action::PutField(field.to_owned(), value.into()))
            .await
            .map(drop)
    }

    /// Removes a field from a map.
    ///
    /// # Errors
    /// See [`Kv::count`].
    pub async fn remove_field(&self, key: &str, field: &str) -> Result<(), WriteError> {
        self.edit(key, Action::RemoveField(field.to_owned()))
            .await
            .map(drop)
    }

    /// Applies up to [`limits::EDITS_MAX`] edits, atomically on this replica. Other replicas may
    /// apply them one by one. Returns the new totals of the edited counters.
    ///
    /// # Errors
    /// See [`Kv::put`].
    pub async fn write(&self, edits: Vec<Edit>) -> Result<Vec<i64>, WriteError> {
        let _running = self.node.admit_write()?;
        let needs_entry = |edit: &Edit| {
            edit.expects.is_some()
                || matches!(
                    edit.action,
                    Action::Delete | Action::Remove(_) | Action::RemoveField(_)
                )
        };
        let is_own = matches!(self.which, Which::Own) && self.store().is_enabled;
        if is_own && edits.iter().any(needs_entry) {
            let loaded = self.loaded().await;
            loaded.map_err(CommandError::Typed)?;
        }
        let (number, sums) = self.apply(edits).await?;
        self.persisted(number).await?;
        Ok(sums)
    }

    /// Applies an edit, and returns whether its key existed just before. Of several concurrent calls
    /// that delete a key, only one returns true. The store must have loaded.
    #[doc(hidden)]
    pub async fn write_and_report(&self, edit: Edit) -> Result<bool, WriteError> {
        let _running = self.node.admit_write()?;
        let reporting = self.store().reporting.lock().await;
        let (existed, number) = loop {
            let exists = self.get(&edit.key).is_some();
            // A key that appears meanwhile must not be deleted without any caller learning of it.
            let expects = edit.expects.or((!exists).then_some(0));
            let conditional = Edit {
                expects,
                ..edit.clone()
            };
            match self.apply(vec![conditional]).await {
                Err(WriteError::Differs { .. }) if edit.expects.is_none() => {}
                result => break (exists, result?.0),
            }
        };
        drop(reporting);

        self.persisted(number).await?;
        Ok(existed)
    }

    /// Like [`Kv::write_to_memory`], but deletes a huge counter in steps.
    async fn apply(&self, edits: Vec<Edit>) -> Result<(u64, Vec<i64>), WriteError> {
        if edits.iter().any(|edit| self.deletes_huge_counter(edit)) {
            // Only the last step removes what the others have added, so it must outlive the caller.
            let steps = self
                .node
                .inner
                .runtime
                .spawn(self.clone().write_in_steps(edits));
            steps.await.map_err(|_stopped| CommandError::Stopped)?
        } else {
            self.write_to_memory(edits).await
        }
    }

    fn deletes_huge_counter(&self, edit: &Edit) -> bool {
        matches!(edit.action, Action::Delete | Action::Put(_))
            && self.view().parts(&edit.key) > limits::PARTS_MAX
    }

    async fn write_in_steps(self, mut edits: Vec<Edit>) -> Result<(u64, Vec<i64>), WriteError> {
        for edit in edits
            .iter_mut()
            .filter(|edit| self.deletes_huge_counter(edit))
        {
            backup::shrink_counter(&self, edit)
                .await
                .map_err(CommandError::Typed)?;
        }
        self.write_to_memory(edits).await
    }

    /// Like [`Kv::write`], but does not wait for the disk. Also returns the number to pass to
    /// [`Kv::persisted`].
    pub(crate) async fn write_to_memory(
        &self,
        edits: Vec<Edit>,
    ) -> Result<(u64, Vec<i64>), WriteError> {
        let _running = self.node.admit_write()?;
        if !matches!(self.which, Which::System) {
            self.node.ensure_accepts_replicated_writes()?;
        }
        if self.view().is_ahead() || self.store().pacing.try_lock().is_err() {
            // Boxed, so that the future of every write stays small.
            Box::pin(self.node.within(PACE_MAX, self.wait_for_peers())).await;
            self.node.stop_gate().ensure_open()?;
        }
        let keys: Vec<String> = edits.iter().map(|edit| edit.key.clone()).collect();
        match self
            .ask(KvCommand::Write {
                now: self.node.host().unix_ms(),
                edits,
            })
            .await?
        {
            KvAnswer::Written { number, sums } => Ok((number, sums)),
            KvAnswer::Differs { edit } => Err(WriteError::Differs {
                key: keys.into_iter().nth(edit as usize).unwrap_or_default(),
            }),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Waits until the write with this number is durable.
    pub(crate) async fn persisted(&self, number: u64) -> Result<(), WriteError> {
        wait_for_disk(self.store().persisted.clone(), number).await
    }

    /// The state of this replica: its size, and whether it has caught up with the others.
    ///
    /// # Errors
    /// [`CommandError::NoLayer`] on a node without a store, or [`CommandError::Stopped`].
    pub async fn status(&self) -> Result<Status, CommandError> {
        match self.ask(KvCommand::Status).await? {
            KvAnswer::Status(mut status) => {
                status.is_kept &= !self.node.inner.is_disk_behind.load(Ordering::Relaxed);
                Ok(status)
            }
            other => Err(unexpected(&other)),
        }
    }

    #[doc(hidden)]
    pub fn view(&self) -> &View {
        &self.store().view
    }

    /// Waits until this member is no longer far ahead of its fastest peer. Writers keep their order.
    async fn wait_for_peers(&self) -> Option<()> {
        let _turn = self.store().pacing.lock().await;
        while self.view().is_ahead() && self.node.ensure_running().is_ok() {
            self.node.pause_until(Instant::now() + PACE_CHECK).await?;
        }
        Some(())
    }

    fn store(&self) -> &Store {
        &self.node.feature::<Stores>().0[self.which as usize]
    }

    async fn edit(&self, key: &str, action: Action) -> Result<Vec<i64>, WriteError> {
        self.write(vec![Edit {
            key: key.to_owned(),
            action,
            expects: None,
            lasts: None,
        }])
        .await
    }

    async fn ask(&self, command: KvCommand) -> Result<KvAnswer, CommandError> {
        let (layer, if_missing) = match self.which {
            Which::Shared => (
                SHARED_NUMBER,
                "this member has no cell, so it has no shared keys",
            ),
            Which::System => (
                SYSTEM_NUMBER,
                "this member runs without services, so it has no system store",
            ),
            Which::Own => {
                return match self
                    .node
                    .submit(Input::Kv(command))
                    .await
                    .ok_or(CommandError::Stopped)?
                {
                    Response::Answer(Answer::Kv(answer)) => answer,
                    other => Err(other.unexpected()),
                };
            }
        };
        let answer = self
            .node
            .command_layer(layer, command.encode())
            .await
            .map_err(|refused| match refused {
                CommandError::NoLayer { .. } => CommandError::Typed(Error::disabled(if_missing)),
                other => other,
            })?;
        KvAnswer::decode(&answer).map_err(|error| CommandError::Layer(error.to_string()))
    }
}

/// Waits until a write is durable. Concurrent writes share an fsync (group commit). While the disk
/// is failing, returns the error instead of waiting for a retry.
pub(crate) async fn wait_for_disk(
    mut progress: watch::Receiver<OnDisk>,
    number: u64,
) -> Result<(), WriteError> {
    let answered = |progress: &OnDisk| progress.number >= number || !progress.reason.is_empty();
    let Ok(progress) = tokio::time::timeout(DISK_MAX, progress.wait_for(answered)).await else {
        return Err(WriteError::NotKept {
            reason: format!("the disk did not respond within {DISK_MAX:?}"),
        });
    };
    let progress = progress.map_err(|_stopped| CommandError::Stopped)?.clone();
    if number > progress.number {
        Err(WriteError::NotKept {
            reason: progress.reason,
        })
    } else {
        Ok(())
    }
}

fn begun(watch: Option<thane_core::kv::Watch>) -> Result<Watch, CommandError> {
    let refused = || {
        CommandError::Typed(Error::overloaded(format!(
            "too many concurrent watches; the maximum is {}",
            limits::WATCHES_MAX
        )))
    };
    Ok(Watch(watch.ok_or_else(refused)?.complete_when_loaded()))
}

/// The error for a response that does not match its command. This is a bug in Thane, but must not
/// crash the application.
fn unexpected(answer: &KvAnswer) -> CommandError {
    CommandError::Layer(format!(
        "unexpected response from the store: {answer:?}; this is a bug in thane, please report it"
    ))
}

/// A stream of the current entries under a prefix, followed by each change. See [`Kv::watch`].
#[derive(Debug)]
pub struct Watch(thane_core::kv::Watch);

/// An event from a [`Watch`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KvEvent {
    /// The current value of a key.
    Put(Entry),
    /// The key was deleted, or has expired.
    Deleted(Arc<str>),
    /// The replica has loaded, and all its entries have been sent. Changes follow.
    Synced,
    /// The watch was too slow, and missed changes. All current entries follow again, up to
    /// [`KvEvent::Synced`]; any key that is not among them was deleted.
    Reset,
}

impl Watch {
    /// Omits the current entries, but not those that this member copies later.
    #[doc(hidden)]
    pub fn skip_listing(&mut self) {
        self.0.skip_listing();
    }

    /// Waits for the next event. Returns `None` once the node has stopped. Cancel-safe: dropping
    /// the future loses no event.
    pub async fn next(&mut self) -> Option<KvEvent> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for Watch {
    type Item = KvEvent;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<KvEvent>> {
        let update = ready!(self.0.poll(cx));
        Poll::Ready(update.map(|update| match update {
            Update::Is(entry) => KvEvent::Put(entry),
            Update::Gone(key) => KvEvent::Deleted(key),
            Update::Complete => KvEvent::Synced,
            Update::Again => KvEvent::Reset,
        }))
    }
}
