//! Reads and writes of consistent keys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_core::consistent::{
    Command, ConsistentStore, Pair, Pairs, Part, Refusal, Session, SessionId, Step, Why,
};
use thane_core::{CommandError, Freshness};

use super::partial::Hold;
use super::versioned_deletes;
use super::{Changes, ConsistentError, IdenticalCas, Replica, Scope, Usage, handover};
use crate::node::Node;
use crate::topics::Ticket;

/// A handle to the strongly consistent keys. Clones are cheap.
///
/// A node's writes take effect in the order in which they were submitted, even if their callers give
/// up. Only renewals of sessions bypass that order.
///
/// ```no_run
/// # async fn run(node: thane::Node) -> Result<(), Box<dyn std::error::Error>> {
/// let kv = node.consistent_kv().await?;
/// let written = kv.put("config/limit", "100").await?;
/// // Succeeds only if the key has not been written since.
/// kv.put_if("config/limit", "200", written.modified).await?;
/// assert_eq!(kv.get("config/limit").await?.expect("the key exists").value, "200");
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct ConsistentKv {
    node: Node,
    /// See [`ConsistentKv::with_ticket`].
    ticket: Option<Ticket>,
    /// The parts that this handle may read, if the replica is partial.
    hold: Hold,
    /// The prefixes of which it holds only these [readable](Node::readable_keys) parts.
    narrowed: Option<Arc<BTreeMap<Arc<str>, Vec<Part>>>>,
}

impl Node {
    /// Returns the consistent keys, after waiting up to 10 s if this member's replica is still
    /// loading.
    ///
    /// The replica has finished loading once it has every write that was acknowledged before this
    /// process first requested it.
    ///
    /// # Errors
    /// [`ConsistentError::Undecided`] if the replica is still loading after that, for example
    /// because the voters have no quorum.
    pub async fn consistent_kv(&self) -> Result<ConsistentKv, ConsistentError> {
        self.consistent_parts(&Part::everything(), Usage::Client)
            .await
    }

    /// Like [`Node::consistent_kv`], but only for renewing a session and checking the permissions for
    /// that. The leader answers those, so the replica may still be loading.
    #[doc(hidden)]
    pub async fn consistent_kv_for_renewal(
        &self,
        session: SessionId,
    ) -> Result<ConsistentKv, ConsistentError> {
        let parts = [Part::Session(session)];
        let is_loaded = self
            .consistent_freshness()
            .is_some_and(Freshness::is_loaded);
        let may_skip_loading = self.ensure_may_lock().is_ok()
            && (is_loaded || matches!(Box::pin(self.authority()).await, Ok(Some(_))));
        if may_skip_loading {
            self.ensure_running()?;
            return Ok(self.hold_consistent_parts(&parts, Usage::Client));
        }
        self.consistent_parts(&parts, Usage::Client).await
    }

    /// Like [`Node::consistent_kv`], but returns `None` unless this node has a full replica that is
    /// loaded.
    #[doc(hidden)]
    pub fn consistent_kv_if_there(&self) -> Option<ConsistentKv> {
        self.has_replica()
            .then(|| ConsistentKv::new(self, Hold::default()))
    }

    /// Reads whatever this node's replica has, if it is loaded. The closure must check what the store
    /// [covers](ConsistentStore::covers).
    #[doc(hidden)]
    pub fn peek_consistent_keys<T>(&self, read: impl FnOnce(&ConsistentStore) -> T) -> Option<T> {
        self.consistent_freshness().filter(|it| it.is_loaded())?;
        Some(self.view().replica().read(read))
    }
}

impl ConsistentKv {
    pub(super) fn new(node: &Node, hold: Hold) -> Self {
        Self {
            node: node.clone(),
            ticket: None,
            hold,
            narrowed: None,
        }
    }

    pub(super) fn narrowed_to(self, parts: BTreeMap<Arc<str>, Vec<Part>>) -> Self {
        Self {
            narrowed: Some(Arc::new(parts)),
            ..self
        }
    }

    fn readable_parts(&self, prefix: &str) -> Option<&[Part]> {
        Some(self.narrowed.as_ref()?.get(prefix)?)
    }

    /// Returns a handle that also keeps the parts of another.
    pub(super) fn with_hold_of(&self, other: &Self) -> Self {
        Self {
            node: self.node.clone(),
            ticket: self.ticket.clone(),
            hold: other.hold.clone().and(&self.hold),
            narrowed: self.narrowed.clone(),
        }
    }

    /// Returns a handle whose next write takes the place of this ticket.
    #[doc(hidden)]
    #[must_use]
    pub fn with_ticket(self, ticket: Option<Ticket>) -> Self {
        Self { ticket, ..self }
    }

    pub(super) fn ticket(&self) -> Ticket {
        self.ticket.clone().unwrap_or_else(|| self.node.ticket())
    }

    /// Lets later writes pass, because this handle's request does not write soon.
    #[doc(hidden)]
    pub fn give_up_place(&self) {
        if let Some(ticket) = &self.ticket {
            ticket.give_up();
        }
    }

    /// Returns a handle whose writes all precede the later ones of other handles, until it
    /// [gives up its place](Self::give_up_place) or is dropped.
    #[doc(hidden)]
    #[must_use]
    pub fn for_retries(&self) -> Self {
        let ticket = self.ticket();
        ticket.keep_for_retries();
        self.clone().with_ticket(Some(ticket))
    }

    pub(super) const fn node(&self) -> &Node {
        &self.node
    }

    pub(super) fn replica(&self) -> Replica {
        self.node.view().replica().clone()
    }

    /// Returns how current this member's replica is. It becomes stale after 5 s without contact
    /// with a leader that has a quorum.
    pub fn freshness(&self) -> Freshness {
        self.node.view().freshness()
    }

    /// Returns the time since a leader with a quorum last confirmed this member's replica. This
    /// stays below 2.5 s in a healthy cluster.
    pub fn last_contact(&self) -> Duration {
        self.node.view().age().unwrap_or_default()
    }

    /// Returns the name of the leading voter, or `None` if no leader is known to have a quorum.
    pub fn leader(&self) -> Option<String> {
        self.node.view().leader()
    }

    /// Waits until this member's replica is no longer [current](Freshness::Current). From then on,
    /// a watcher can miss changes. Cancel-safe.
    pub async fn not_current(&self) {
        self.node.view().not_current().await;
    }

    /// Reads a key. The result reflects every write that was acknowledged before the call.
    ///
    /// # Errors
    /// See [`ConsistentKv::catch_up`].
    pub async fn get(&self, key: &str) -> Result<Option<Pair>, ConsistentError> {
        self.catch_up().await?;
        Ok(self.get_stale(key))
    }

    /// Lists all pairs with this prefix, as current as for [`get`](Self::get).
    ///
    /// # Errors
    /// See [`ConsistentKv::catch_up`].
    pub async fn list(&self, prefix: &str) -> Result<Vec<Pair>, ConsistentError> {
        self.catch_up().await?;
        Ok(self.list_stale(prefix))
    }

    /// Reads a key from this member's replica, without contacting the voters. It can miss writes.
    pub fn get_stale(&self, key: &str) -> Option<Pair> {
        self.read(|store| store.get(key).cloned())
    }

    /// Like [`get_stale`](Self::get_stale), for all pairs with this prefix.
    pub fn list_stale(&self, prefix: &str) -> Vec<Pair> {
        self.pairs(prefix).iter().cloned().collect()
    }

    /// Like [`ConsistentKv::list_stale`], but takes microseconds for any number of keys.
    #[doc(hidden)]
    pub fn pairs(&self, prefix: &str) -> Pairs {
        self.read(|store| self.pairs_in(store, prefix))
    }

    /// Like [`ConsistentKv::pairs`], but also returns the revision of their last change.
    #[doc(hidden)]
    pub fn listing(&self, prefix: &str) -> (Pairs, u64) {
        let scope = Scope::Prefix(prefix.to_owned());
        self.read_scope(&scope, |store| self.pairs_in(store, prefix))
    }

    fn pairs_in(&self, store: &ConsistentStore, prefix: &str) -> Pairs {
        match self.readable_parts(prefix) {
            Some(_) => store.cached_pairs().with_prefix(prefix),
            None => store.pairs_with(prefix),
        }
    }

    /// Reads this member's replica at a single revision. The closure blocks updates, so keep it
    /// short.
    pub fn read<T>(&self, read: impl FnOnce(&ConsistentStore) -> T) -> T {
        self.replica().read(read)
    }

    /// Waits until this member's replica has every write that was acknowledged before the call,
    /// which makes the next read linearizable.
    ///
    /// Concurrent calls share one round trip to the leader.
    ///
    /// # Errors
    /// [`ConsistentError::Undecided`] if no leader with a quorum responds. The call waits for an
    /// election, but for no more than 10 s.
    pub async fn catch_up(&self) -> Result<(), ConsistentError> {
        self.node.ensure_admitted()?;
        self.node
            .view()
            .catch_up()
            .await
            .map_err(|problem| self.node.view_error(problem))
    }

    /// Reads at a single revision, and also returns the revision of the last change in `scope`.
    /// That revision may be too high if a deletion has been forgotten.
    pub fn read_scope<T>(
        &self,
        scope: &Scope,
        read: impl FnOnce(&ConsistentStore) -> T,
    ) -> (T, u64) {
        if let Scope::Prefix(prefix) = scope
            && let Some(parts) = self.readable_parts(prefix)
        {
            return self.replica().read_parts(parts, read);
        }
        self.replica().read_scope(scope, read)
    }

    /// Subscribes to future changes.
    pub fn changes(&self, scope: Scope) -> Changes {
        self.replica().changes(scope)
    }

    /// Sets a value, and returns the pair.
    ///
    /// # Errors
    /// See [`ConsistentError`]. If the future is dropped, the value may or may not be written. The
    /// same applies to the methods below.
    pub async fn put(&self, key: &str, value: impl Into<Bytes>) -> Result<Pair, ConsistentError> {
        self.write(key, value.into(), None).await
    }

    /// Compare-and-set: sets a value only if the key's [`Pair::modified`] still equals `modified`.
    /// Pass 0 to require that the key does not exist.
    ///
    /// # Errors
    /// A [`Why::Changed`] refusal if the revision differs. See also [`ConsistentKv::put`].
    pub async fn put_if(
        &self,
        key: &str,
        value: impl Into<Bytes>,
        modified: u64,
    ) -> Result<Pair, ConsistentError> {
        self.write(key, value.into(), Some(modified)).await
    }

    async fn write(
        &self,
        key: &str,
        value: Bytes,
        expects: Option<u64>,
    ) -> Result<Pair, ConsistentError> {
        let step = Step::Put {
            key: key.into(),
            value: value.clone(),
            flags: 0,
            expects,
        };
        let written = self
            .transact(vec![step])
            .await?
            .pop()
            .ok_or(ConsistentError::OutcomeUnknown)?;
        Ok(Pair { value, ..written })
    }

    /// Deletes a key. Deleting a key that does not exist is not an error.
    ///
    /// # Errors
    /// See [`ConsistentKv::put`].
    pub async fn delete(&self, key: &str) -> Result<(), ConsistentError> {
        self.transact(vec![Step::Delete {
            key: key.into(),
            expects: None,
        }])
        .await
        .map(drop)
    }

    /// Applies these steps atomically: if one is rejected, none is applied. Returns the pairs that
    /// were read, and the written pairs without their values.
    ///
    /// An unconditional write of the value that a key already has leaves its revision unchanged,
    /// and wakes no watcher. A deletion that expects a revision is rejected if the key is missing.
    ///
    /// # Errors
    /// See [`ConsistentKv::put`].
    pub async fn transact(&self, steps: Vec<Step>) -> Result<Vec<Pair>, ConsistentError> {
        if !steps.iter().any(versioned_deletes::is_versioned) {
            return self.transact_with(steps, IdenticalCas::Writes).await;
        }
        let (steps, checks) = versioned_deletes::add_checks(steps);
        let result = Box::pin(self.transact_with(steps, IdenticalCas::Writes)).await;
        result.map_err(|error| checks.attribute(error))
    }

    /// Like [`ConsistentKv::transact`], but `cas` selects how to treat a compare-and-set that
    /// writes the current value. As in Consul, deleting a missing key always succeeds.
    ///
    /// # Errors
    /// See [`ConsistentKv::put`].
    pub async fn transact_with(
        &self,
        steps: Vec<Step>,
        cas: IdenticalCas,
    ) -> Result<Vec<Pair>, ConsistentError> {
        let (_revision, pairs) = self.transact_with_revision(steps, cas).await?;
        Ok(pairs)
    }

    /// Like [`ConsistentKv::transact_with`], but also returns the revision of the transaction. The
    /// pairs do not reveal it if every write was skipped.
    #[doc(hidden)]
    pub async fn transact_with_revision(
        &self,
        steps: Vec<Step>,
        cas: IdenticalCas,
    ) -> Result<(u64, Vec<Pair>), ConsistentError> {
        if handover::forges_claim(&steps) {
            return Err(ConsistentError::Refused(vec![Refusal {
                step: 0,
                why: Why::Invalid,
            }]));
        }
        self.decide_skipping(steps, cas).await
    }

    /// Like [`ConsistentKv::transact`], but the transaction takes its place in the order before
    /// this returns: it precedes later writes of this member, although its outcome has not been
    /// awaited yet. Many calls can thus share a round trip to the voters.
    ///
    /// Returns `None`, and changes nothing, if the transaction is very large or deletes a key by its
    /// revision, or if the queue is full. Await the earlier calls, and then use
    /// [`ConsistentKv::transact`].
    pub fn enqueue(
        &self,
        steps: &[Step],
    ) -> Option<impl Future<Output = Result<Vec<Pair>, ConsistentError>> + Send + use<>> {
        let needs_checks = steps.iter().any(versioned_deletes::is_versioned);
        if needs_checks || handover::forges_claim(steps) {
            return None;
        }
        self.try_decide(steps.to_vec())
    }

    /// Creates a session, which can hold locks until it ends. If it has a lease, the caller must
    /// renew it. A [`Lock`](super::Lock) does that automatically.
    ///
    /// # Errors
    /// See [`ConsistentKv::put`].
    pub async fn open_session(&self, session: Session) -> Result<SessionId, ConsistentError> {
        let id = self.node().host().random::<16>();
        let mut id = id.map_err(|error| CommandError::Layer(error.to_string()))?;
        // Set the version and variant bits of a random UUID.
        id[6] = id[6] & 0x0f | 0x40;
        id[8] = id[8] & 0x3f | 0x80;
        let id = SessionId::from_bytes(id);
        self.decide(Command::Open { id, session }).await?;
        Ok(id)
    }

    /// Ends a session and releases its locks.
    ///
    /// # Errors
    /// See [`ConsistentKv::renew_session`].
    pub async fn end_session(&self, id: SessionId) -> Result<(), ConsistentError> {
        self.decide(Command::End(id)).await.map(drop)
    }
}

/// Builds a key under one of Thane's own prefixes.
pub(super) fn key(prefix: &str, name: &str) -> Arc<str> {
    format!("{prefix}/{name}").into()
}
