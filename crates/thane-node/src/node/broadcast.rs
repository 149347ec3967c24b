//! Sending user events and queries, no faster than the cluster can absorb them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use thane_core::{Answer, CommandError, Input, Node as Core};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::Node;
use crate::driver::Response;
use crate::driver::query::{Query, QueryReplies};
use crate::error::QueryError;

/// Maximum time that a user event or query waits until the cluster can absorb it.
pub(super) const TURN_MAX: Duration = Duration::from_secs(10);
/// How often a stopping node checks whether its user events have been sent. It is the time between
/// two packets of a backlog.
const FINISH_CHECK: Duration = Duration::from_millis(20);
/// How often the sender of an event checks whether it is on disk. A fast disk takes about this long.
const SAVE_CHECK: Duration = Duration::from_millis(1);

/// Whether receivers may merge a user event with other pending events of the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coalesce {
    /// Only the latest event with this name matters.
    Yes,
    /// Every event matters.
    No,
}

impl Node {
    /// Sends a user event to every member, including this one. Returns its Lamport time.
    ///
    /// Members forget events quickly when many arrive. This method therefore waits while the
    /// cluster is sending more than members can absorb, and concurrent callers take turns. Once
    /// sent, an event reaches every live member, unless this node crashes first. While a node with
    /// storage is cut off, this method returns once the event is on disk.
    ///
    /// A node that has just started waits up to 10 s for its first attempt to reach its
    /// [seeds](crate::Builder::seeds). If that fails, it is the only member that it knows of. To
    /// require a cluster, await [`Node::joined`] first.
    ///
    /// If the future is dropped, the event may or may not be sent.
    ///
    /// # Errors
    /// If the event is too large, it could not be sent within 10 s ([`CommandError::NotYet`]), or
    /// the node has stopped. Nothing is sent in these cases. If the node is cut off and its disk fails,
    /// the error is in doubt: the event is held in memory only.
    pub async fn user_event(
        &self,
        name: &str,
        payload: impl Into<Bytes>,
        coalesce: Coalesce,
    ) -> Result<u64, CommandError> {
        let gate = self.stop_gate();
        let is_announcing = || gate.is_announcing.load(Ordering::Relaxed);
        let _running = if is_announcing() {
            self.ensure_admitted()?;
            None
        } else {
            Some(self.admit_write()?)
        };
        let payload: Bytes = payload.into();
        let coalesce = coalesce == Coalesce::Yes;
        let send = async || {
            if self.inner.rejects_user_events.load(Ordering::Relaxed) {
                return None;
            }
            if !is_announcing()
                && let Err(refused) = gate.ensure_open()
            {
                return Some(Err(refused));
            }
            let event = Input::UserEvent {
                name: name.to_owned(),
                payload: payload.clone(),
                coalesce,
            };
            Some(match self.submit(event).await? {
                Response::Answer(Answer::UserEvent(sent)) => sent,
                other => Err(other.unexpected()),
            })
        };
        let sent = self.in_turn(&self.inner.user_event_turn, send).await;
        let ltime = sent.ok_or(CommandError::Stopped)??;
        if self.wait_until_saved(ltime).await.is_none() {
            return Err(CommandError::Typed(thane_wire::Error::in_doubt(
                "this member is cut off and could not save the event, so the others will receive it \
                 only if this member keeps running; check its disk",
            )));
        }
        Ok(ltime)
    }

    /// Waits until an event that is held for the end of an outage is on disk. Returns `None` if the
    /// disk fails or hangs, or the node stops.
    async fn wait_until_saved(&self, ltime: u64) -> Option<()> {
        let deadline = Instant::now() + TURN_MAX;
        let is_saving = move |core: &Core| core.is_saving_user_event(ltime);
        let has_failed = move |core: &Core| core.fails_to_save_user_event(ltime);
        while self.read(is_saving).await? {
            if self.read(has_failed).await? || Instant::now() >= deadline {
                return None;
            }
            self.pause_until(Instant::now() + SAVE_CHECK).await?;
        }
        Some(())
    }

    /// Rejects further user events, and waits up to `limit` until the accepted ones have been sent.
    /// Returns the number of events that may not have reached every member. [`Node::leave`] and
    /// [`Node::shutdown`] wait for them too.
    ///
    /// If the future is dropped, further events are still rejected.
    pub async fn finish_user_events(&self, limit: Duration) -> usize {
        self.inner
            .rejects_user_events
            .store(true, Ordering::Relaxed);
        let started = Instant::now();
        loop {
            let left = self.read(Core::user_events_being_sent).await.unwrap_or(0);
            if left == 0 || started.elapsed() >= limit {
                return left;
            }
            if self
                .pause_until(Instant::now() + FINISH_CHECK)
                .await
                .is_none()
            {
                return left;
            }
        }
    }

    /// Sends a query to some or all members, including this node. It reaches the others through
    /// gossip, in about a second. Drop the replies once you have enough. A node that has just
    /// started waits for its seeds, as in [`Node::user_event`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use thane::{Event, Node, Query, Reply};
    ///
    /// let (node, mut events) = Node::builder().name("web").bind("127.0.0.1:0").start_with_events().await?;
    /// let mut replies = node.query(Query::new("load").acks()).await?;
    ///
    /// // Each member responds to the queries that it recognizes.
    /// while let Some(event) = events.next().await {
    ///     if let Event::Query(query) = event {
    ///         query.respond("0.42").await?;
    ///         break;
    ///     }
    /// }
    ///
    /// assert!(matches!(replies.next().await, Some(Reply::Ack { .. })));
    /// let Some(Reply::Response { from, payload }) = replies.next().await else { panic!("expected a response") };
    /// assert_eq!((&*from, &*payload), ("web", b"0.42".as_slice()));
    /// assert_eq!(replies.next().await, None, "all members have responded");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the query is too large (over 1024 bytes encoded), or this node already has 1024 queries
    /// in progress. Also if queries are being sent faster than members can absorb them and this one
    /// could not be sent within 10 s ([`thane_core::CommandError::NotYet`]). Nothing is sent in
    /// these cases.
    pub async fn query(&self, query: Query) -> Result<QueryReplies, QueryError> {
        self.ensure_admitted()?;
        let send = async || {
            let Query {
                name,
                payload,
                params,
            } = query.clone();
            Some(
                match self
                    .submit(Input::Query {
                        name,
                        payload,
                        params,
                    })
                    .await?
                {
                    Response::Replies(replies) => Ok(replies),
                    Response::Answer(Answer::Query(Err(refused))) => Err(refused),
                    other => Err(other.unexpected()),
                },
            )
        };
        Ok(self
            .in_turn(&self.inner.query_turn, send)
            .await
            .ok_or(QueryError::Stopped)??)
    }

    /// Retries `send` until the cluster can absorb the message. Returns `None` if the node has
    /// stopped.
    pub(crate) async fn in_turn<T, F>(
        &self,
        turns: &Mutex<()>,
        send: impl Fn() -> F,
    ) -> Option<Result<T, CommandError>>
    where
        F: Future<Output = Option<Result<T, CommandError>>>,
    {
        let deadline = Instant::now() + TURN_MAX;
        self.wait_for_first_join().await?;
        self.wait_for_announced_join().await?;
        let _turn = match turns.try_lock() {
            Ok(turn) => Some(turn),
            Err(_taken) => tokio::select! {
                biased;
                turn = turns.lock() => Some(turn),
                // A caller whose turn did not come in time still gets one attempt.
                _ = self.pause_until(deadline) => None,
            },
        };
        loop {
            match send().await {
                Some(Err(CommandError::NotYet { retry_after, .. }))
                    if Instant::now() + retry_after < deadline =>
                {
                    self.pause_until(Instant::now() + retry_after).await?;
                }
                answer => return answer,
            }
        }
    }
}
