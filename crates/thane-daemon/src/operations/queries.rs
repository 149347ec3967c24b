//! Sending queries to members, and responding to their queries.

mod pending;
mod replies;

use std::time::Duration;

use thane::access::{Kind, Need};
use thane::{Error, ErrorCode, Query};
use thane_term::format::go_quote;
use thane_wire::rpc::{self, error_text};
use tracing::{debug, warn};

pub(crate) use self::pending::PendingQueries;
pub(crate) use self::replies::VisibleReplies;
use super::{Agent, Context, Operation, View};
use crate::events::event::respond;

/// Query names with this prefix are reserved for internal use. (Serf: `internal_query.go`.)
const INTERNAL_PREFIX: &str = "_serf_";

/// The only internal query that clients may send. It has no payload, and members acknowledge it
/// without responding.
const PING: &str = "_serf_ping";

/// Starts a query. A negative timeout has already expired, so it yields no replies.
impl Operation for rpc::Query {
    type Output = Option<VisibleReplies>;
    const IS_FOR_HOST: bool = true;
    const VIEW: View = View::Cluster;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::write(Kind::MemberQuery, &self.name)]
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let name = self.name.clone();
        let shown = go_quote(&String::from_utf8_lossy(
            self.payload.as_deref().unwrap_or_default(),
        ));
        let Some(query) = to_query(self)? else {
            return Ok(None);
        };
        debug!(target: "agent", "Requesting query send: {name}. Payload: {shown}");
        let replies = cx.node().query(query).await;
        let replies = replies
            .inspect_err(|error| warn!(target: "agent", "failed to start user query: {error}"))?;
        Ok(Some(VisibleReplies::new(replies, cx.principal.clone())))
    }
}

/// Converts a client's query. Returns `None` if the timeout is negative.
///
/// # Errors
/// Serf's message, if clients may not send this query.
fn to_query(request: rpc::Query) -> Result<Option<Query>, Error> {
    let payload = request.payload.unwrap_or_default();
    if request.name.starts_with(INTERNAL_PREFIX) && (request.name != PING || !payload.is_empty()) {
        return Err(Error::coded(
            ErrorCode::ReservedQueryName,
            format!("Queries cannot contain the '{INTERNAL_PREFIX}' prefix"),
        ));
    }
    let Ok(timeout) = u64::try_from(request.timeout_ns) else {
        return Ok(None);
    };
    let mut query = Query::new(request.name)
        .payload(payload)
        .relay_factor(request.relay_factor)
        .timeout(Duration::from_nanos(timeout));
    for name in request.filter_nodes.unwrap_or_default() {
        query = query.to_nodes([name]);
    }
    for (tag, expression) in request.filter_tags.unwrap_or_default() {
        query = query.to_tag(tag, expression);
    }
    if request.request_ack {
        query = query.acks();
    }
    if !request.end_when_answered {
        query = query.until_deadline();
    }
    Ok(Some(query))
}

/// Responds to a query that a stream has delivered to the client.
#[derive(Debug)]
pub(crate) struct Respond<'a> {
    pub(crate) pending: &'a PendingQueries,
    pub(crate) id: u64,
    pub(crate) payload: Vec<u8>,
}

impl Operation for Respond<'_> {
    type Output = ();
    const VIEW: View = View::Cluster;

    fn needs(&self, agent: &Agent) -> Vec<Need<'_>> {
        let query = self.pending.find(self.id, agent.node.now());
        vec![Need::write(
            Kind::MemberQuery,
            query.map_or_default(|query| query.name.to_string()),
        )]
    }

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        let query = self.pending.find(self.id, cx.node().now());
        respond(
            &query.ok_or_else(|| Error::not_found(error_text::INVALID_QUERY_ID))?,
            self.payload,
        )
        .await
    }
}
