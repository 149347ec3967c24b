//! Sending queries to members, and responding to theirs.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use thane_core::{Answer, Input, QueryEnd, QueryEvent, QueryParams, QueryReply, QueryToken, Time};
use tokio::sync::{Notify, mpsc, oneshot};

use super::{Command, Response};
use crate::error::RespondError;

/// Maximum number of replies queued for one query. Additional replies are dropped and counted
/// ([`QueryReplies::dropped`]).
pub const REPLY_QUEUE_MAX: usize = 4096;

/// A query to some or all members of the cluster.
///
/// ```
/// use std::time::Duration;
///
/// let query = thane::Query::new("load")
///     .payload("1m")
///     .to_tag("role", "^web")
///     .acks()
///     .timeout(Duration::from_secs(5));
/// # _ = query;
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "a query does nothing until it is given to Node::query"]
pub struct Query {
    pub(crate) name: String,
    pub(crate) payload: Bytes,
    pub(crate) params: QueryParams,
}

impl Query {
    /// Creates a query with this name, addressed to all members and without a payload. It ends as
    /// soon as all live members have responded, or after a timeout that scales with the cluster
    /// size. Names that start with `_serf_` are reserved for internal use.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            payload: Bytes::new(),
            params: QueryParams::default(),
        }
    }

    /// Sets the payload. The whole encoded query is limited to 1024 bytes.
    pub fn payload(mut self, payload: impl Into<Bytes>) -> Self {
        self.payload = payload.into();
        self
    }

    /// Restricts the query to members with these names. Repeated calls add to the list. An empty
    /// list selects no member.
    pub fn to_nodes<I>(mut self, names: I) -> Self
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        let selected = &mut self.params.filter_nodes;
        selected.extend(names.into_iter().map(Into::into));
        // On the wire, an empty list selects everyone. No member has an empty name.
        if selected.is_empty() {
            selected.push(String::new());
        }
        self
    }

    /// Restricts the query to members whose tag matches this regular expression (RE2 syntax,
    /// unanchored). If called several times, all expressions must match. A missing tag is treated
    /// as empty.
    ///
    /// As in Serf, an invalid expression matches no member. To reject one instead, check it with
    /// [`Pattern::new`](crate::Pattern::new).
    pub fn to_tag(mut self, key: impl Into<String>, expression: impl Into<String>) -> Self {
        self.params
            .filter_tags
            .push((key.into(), expression.into()));
        self
    }

    /// Requests that each member acknowledge the query on arrival, before it responds.
    pub fn acks(mut self) -> Self {
        self.params.request_ack = true;
        self
    }

    /// Relays a copy of each reply through up to this many other members, to guard against packet
    /// loss. Default: none.
    pub fn relay_factor(mut self, copies: u8) -> Self {
        self.params.relay_factor = copies;
        self
    }

    /// Sets how long replies are accepted. Zero selects the default,
    /// `gossip_interval × query_timeout_mult × ceil(log10(n + 1))`, which is 3.2 s for up to 9
    /// members with the LAN profile.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.params.timeout = Some(timeout);
        self
    }

    /// Accepts replies until the timeout, as Serf does, even after all known members have
    /// responded.
    pub fn until_deadline(mut self) -> Self {
        self.params.end = QueryEnd::AtDeadline;
        self
    }
}

/// One reply to a query. Each member sends at most one of each kind.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reply {
    /// A member received the query.
    Ack {
        /// The member's name.
        from: Arc<str>,
    },
    /// A member's response.
    Response {
        /// The member's name.
        from: Arc<str>,
        /// The response payload.
        payload: Bytes,
    },
}

/// The replies to a query, as they arrive. Dropping this stops collecting replies, but cannot
/// recall the query.
pub struct QueryReplies {
    replies: mpsc::Receiver<Reply>,
    dropped: Arc<AtomicU64>,
    /// Notifies the driver when the replies are dropped.
    abandoned: Arc<Notify>,
}

impl Stream for QueryReplies {
    type Item = Reply;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Reply>> {
        self.replies.poll_recv(cx)
    }
}

impl QueryReplies {
    /// Waits for the next reply, in arrival order. Returns `None` once all members have responded,
    /// the query has timed out, or the node has stopped.
    ///
    /// Cancel-safe: dropping the future loses no reply.
    pub async fn next(&mut self) -> Option<Reply> {
        self.replies.recv().await
    }

    /// The number of replies that were dropped because [`REPLY_QUEUE_MAX`] replies were already
    /// unread.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

impl Drop for QueryReplies {
    fn drop(&mut self) {
        self.replies.close();
        self.abandoned.notify_one();
    }
}

impl fmt::Debug for QueryReplies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueryReplies")
            .field("waiting", &self.replies.len())
            .field("dropped", &self.dropped())
            .finish_non_exhaustive()
    }
}

/// The driver's end of [`QueryReplies`]. Dropping it ends the query.
#[derive(Debug)]
pub(crate) struct Asker {
    replies: mpsc::Sender<Reply>,
    dropped: Arc<AtomicU64>,
}

impl Asker {
    /// Creates both ends. `abandoned` is notified when the replies are dropped.
    pub(crate) fn new(abandoned: &Arc<Notify>) -> (Self, QueryReplies) {
        let (sender, replies) = mpsc::channel(REPLY_QUEUE_MAX);
        let dropped = Arc::new(AtomicU64::new(0));
        let asker = Self {
            replies: sender,
            dropped: Arc::clone(&dropped),
        };
        (
            asker,
            QueryReplies {
                replies,
                dropped,
                abandoned: Arc::clone(abandoned),
            },
        )
    }

    /// Forwards a reply. Returns false for the final one, which only marks the end of the query.
    pub(crate) fn forward(&self, reply: QueryReply) -> bool {
        let reply = match reply {
            QueryReply::Ack { from } => Reply::Ack { from },
            QueryReply::Response { from, payload } => Reply::Response { from, payload },
            QueryReply::Done => return false,
        };
        if let Err(mpsc::error::TrySendError::Full(_)) = self.replies.try_send(reply) {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
        true
    }

    /// Whether the receiver is gone.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.replies.is_closed()
    }
}

/// A query from another member or from this node. It can be cloned and responded to later, from
/// anywhere. Only one response is accepted, and responding is optional.
#[derive(Clone)]
pub struct IncomingQuery {
    /// The name of the query.
    pub name: Arc<str>,
    /// The payload, possibly empty.
    pub payload: Bytes,
    /// The name of the member that sent the query.
    pub source: Arc<str>,
    /// Lamport time on the query clock.
    pub ltime: u64,
    /// The deadline for a response, on the clock of [`Node::now`](crate::Node::now).
    pub deadline: Time,
    token: QueryToken,
    commands: mpsc::Sender<Command>,
}

impl IncomingQuery {
    pub(crate) fn new(event: QueryEvent, commands: mpsc::Sender<Command>) -> Self {
        let QueryEvent {
            token,
            ltime,
            name,
            payload,
            source,
            deadline,
        } = event;
        Self {
            name,
            payload,
            source,
            ltime,
            deadline,
            token,
            commands,
        }
    }

    /// Sends a response to the member that sent the query. It is sent once and is not acknowledged.
    ///
    /// If the future is dropped, the response may or may not be sent.
    ///
    /// # Errors
    /// If a response was already sent, the deadline has passed, the response is too large (over
    /// 1024 bytes encoded), or the node has stopped. After [`RespondError::TooLarge`], a shorter
    /// response can be sent.
    pub async fn respond(&self, payload: impl Into<Bytes>) -> Result<(), RespondError> {
        let (reply, answer) = oneshot::channel();
        let input = Input::Respond {
            query: self.token,
            payload: payload.into(),
        };
        let sent = self.commands.send(Command::Submit { input, reply }).await;
        sent.map_err(|_gone| RespondError::Stopped)?;
        match answer.await.map_err(|_gone| RespondError::Stopped)? {
            Response::Answer(Answer::Respond(sent)) => Ok(sent?),
            other => {
                other.unexpected();
                Err(RespondError::Stopped)
            }
        }
    }
}

/// Two values are equal if they are the same query, received by the same node.
impl PartialEq for IncomingQuery {
    fn eq(&self, other: &Self) -> bool {
        self.token == other.token && self.commands.same_channel(&other.commands)
    }
}

impl fmt::Debug for IncomingQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IncomingQuery")
            .field("name", &self.name)
            .field("payload", &self.payload)
            .field("source", &self.source)
            .field("ltime", &self.ltime)
            .field("deadline", &self.deadline)
            .finish_non_exhaustive()
    }
}
