//! Queries that a client has started. Their replies go to the client as records.

use std::sync::Arc;

use thane::Reply;
use thane_wire::rpc::{QueryRecord, QueryRecordKind, Record};

use super::outbox::{Outbox, Source};
use crate::operations::queries::VisibleReplies;

/// Maximum number of concurrent queries per client.
pub(super) const QUERIES_MAX: usize = 256;

/// Forwards the replies to the client, followed by the final record. A client that does not read
/// them delays only itself.
pub(super) async fn forward(
    mut replies: Option<VisibleReplies>,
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

/// Encodes the final record of a query.
pub(super) fn done(seq: u64) -> Vec<u8> {
    encoded(
        QueryRecord {
            kind: QueryRecordKind::Done,
            from: String::new(),
            payload: None,
        },
        seq,
    )
}

pub(super) fn encoded(record: QueryRecord, seq: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    Record::Result(record).encode(seq, &mut bytes);
    bytes
}

pub(super) fn to_record(reply: Reply) -> Option<QueryRecord> {
    match reply {
        Reply::Ack { from } => Some(QueryRecord {
            kind: QueryRecordKind::Ack,
            from: from.to_string(),
            payload: None,
        }),
        Reply::Response { from, payload } => {
            let payload = (!payload.is_empty()).then(|| payload.to_vec());
            Some(QueryRecord {
                kind: QueryRecordKind::Response,
                from: from.to_string(),
                payload,
            })
        }
        // Serf's clients would not understand kinds that the library may add later.
        _ => None,
    }
}
