//! Sending queries to members, and responding to their queries.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::{Path, State};
use axum::response::sse::Event;
use serde::Serialize;
use thane::signed_nanoseconds;
use thane_api::documents::events::Payload;
use thane_api::documents::queries::QueryAnswers;
use thane_wire::rpc;

use super::Context;
use super::request::Request;
use super::response::{Reply, document, done};
use super::stream::{Source, event};
use crate::operations::Caller;
use crate::operations::queries::{Respond, VisibleReplies};

/// Sends a query. Returns all responses at the end, or each as it arrives if the client requests a
/// stream.
pub(super) async fn ask(
    State(context): State<Context>,
    mut caller: Caller,
    Path(name): Path<String>,
    request: Request,
) -> Reply {
    let nodes = request.all("node");
    let tags = request.tags()?;
    let timeout = request.duration("timeout")?.unwrap_or_default();
    let payload = request.payload()?;
    let query = rpc::Query {
        filter_nodes: (!nodes.is_empty()).then_some(nodes),
        filter_tags: (!tags.is_empty()).then_some(tags),
        request_ack: !request.flag("no-ack")?,
        relay_factor: request.number("relay-factor")?.unwrap_or_default(),
        timeout_ns: signed_nanoseconds(timeout),
        name,
        payload: Some(payload),
        end_when_answered: !request.flag("until-timeout")?,
    };
    let enough = request.number("first")?.filter(|first| *first > 0);
    let replies = caller.call(query).await?;
    let mut answers = Answers {
        replies,
        acks: BTreeSet::new(),
        responses: BTreeMap::new(),
        enough,
    };
    if request.wants_stream() {
        return context.stream(answers);
    }
    while answers.next_new().await.is_some() {}
    document(&QueryAnswers::of(&answers.acks, &answers.responses))
}

/// Responds to a query that the client received from an event stream.
pub(super) async fn respond(
    State(context): State<Context>,
    mut caller: Caller,
    Path(id): Path<u64>,
    request: Request,
) -> Reply {
    caller
        .call(Respond {
            pending: &context.pending,
            id,
            payload: request.payload()?,
        })
        .await?;
    done()
}

/// The replies so far.
struct Answers {
    /// `None` when the query is over.
    replies: Option<VisibleReplies>,
    acks: BTreeSet<String>,
    responses: BTreeMap<String, Vec<u8>>,
    /// The number of responses to wait for, or `None` for all.
    enough: Option<usize>,
}

/// One reply in a stream.
#[derive(Serialize)]
#[serde(tag = "record", rename_all = "lowercase")]
enum ReplyDocument {
    Ack { from: String },
    Response { from: String, payload: Payload },
    Done,
}

impl Answers {
    /// Returns the next new reply. A relayed reply may arrive several times, but is returned only
    /// once.
    async fn next_new(&mut self) -> Option<ReplyDocument> {
        if self
            .enough
            .is_some_and(|enough| self.responses.len() >= enough)
        {
            self.replies = None;
        }
        loop {
            match self.replies.as_mut()?.next().await {
                None => self.replies = None,
                Some(thane::Reply::Ack { from }) if self.acks.insert(from.to_string()) => {
                    return Some(ReplyDocument::Ack {
                        from: from.to_string(),
                    });
                }
                Some(thane::Reply::Response { from, payload })
                    if !self.responses.contains_key(&*from) =>
                {
                    self.responses.insert(from.to_string(), payload.to_vec());
                    let payload = Payload::of(Some(&payload));
                    return Some(ReplyDocument::Response {
                        from: from.to_string(),
                        payload,
                    });
                }
                Some(_) => {}
            }
        }
    }
}

impl Source for Answers {
    async fn next(&mut self) -> Option<Vec<Event>> {
        self.replies.as_ref()?;
        let reply = self.next_new().await.unwrap_or(ReplyDocument::Done);
        Some(vec![event(&reply)])
    }
}
