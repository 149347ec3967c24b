//! A client's own queries: what comes back goes to the client as records.

use std::sync::Arc;
use std::time::Duration;

use thane::{Query, QueryReplies, Reply};
use thane_wire::rpc::{self, QueryRecord, QueryRecordKind, Record};

use super::outbox::{Outbox, Source};
use crate::operations::Agent;

/// Queries of one client under way at a time.
pub(super) const QUERIES_MAX: usize = 256;

/// Names that begin so are the members' own. (Serf: `internal_query.go`.)
const INTERNAL_PREFIX: &str = "_serf_";

/// The one of them that clients may ask, without a payload: all acknowledge it and none answers.
const PING: &str = "_serf_ping";

/// Converts a client's query. `None` if its timeout is over before it begins.
///
/// # Errors
/// In Serf's words, if clients may not send it.
pub(crate) fn to_ask(request: rpc::Query) -> Result<Option<Query>, String> {
    let payload = request.payload.unwrap_or_default();
    if request.name.starts_with(INTERNAL_PREFIX) && (request.name != PING || !payload.is_empty()) {
        return Err(format!("Queries cannot contain the '{INTERNAL_PREFIX}' prefix"));
    }
    let Ok(timeout) = u64::try_from(request.timeout_ns) else { return Ok(None) };
    let mut query = Query::new(request.name)
        .payload(payload)
        .to_nodes(request.filter_nodes.unwrap_or_default())
        .relay_factor(request.relay_factor)
        .timeout(Duration::from_nanos(timeout));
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

/// `None` is the query whose time is up already.
pub(super) async fn start(agent: &Agent, request: rpc::Query) -> Result<Option<QueryReplies>, String> {
    let (name, payload) = (request.name.clone(), request.payload.clone().unwrap_or_default());
    match to_ask(request)? {
        Some(query) => agent.query(query, &name, &payload).await.map(Some),
        None => Ok(None),
    }
}

/// Sends the replies to the client, and then the end. A client that does not read them delays only itself.
pub(super) async fn forward(
    mut replies: Option<QueryReplies>,
    seq: u64,
    source: Source,
    outbox: Arc<Outbox>,
) {
    if let Some(replies) = &mut replies {
        while let Some(reply) = replies.next().await {
            if let Some(record) = to_record(reply)
                && !outbox.record_when_room(source, encoded(record, seq)).await
            {
                return;
            }
        }
    }
    outbox.record_when_room(source, done(seq)).await;
}

/// The last record of a query.
pub(super) fn done(seq: u64) -> Vec<u8> {
    encoded(QueryRecord { kind: QueryRecordKind::Done, from: String::new(), payload: None }, seq)
}

pub(super) fn encoded(record: QueryRecord, seq: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    Record::Result(record).encode(seq, &mut bytes);
    bytes
}

pub(super) fn to_record(reply: Reply) -> Option<QueryRecord> {
    match reply {
        Reply::Ack { from } => {
            Some(QueryRecord { kind: QueryRecordKind::Ack, from: from.to_string(), payload: None })
        }
        Reply::Response { from, payload } => {
            let payload = (!payload.is_empty()).then(|| payload.to_vec());
            Some(QueryRecord { kind: QueryRecordKind::Response, from: from.to_string(), payload })
        }
        // Kinds that the library may have later mean nothing to Serf's clients.
        _ => None,
    }
}
