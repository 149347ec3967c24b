//! Outgoing queries: sending them, collecting replies, and detecting when all recipients have
//! responded.
//!
//! Source: Serf `serf.go` (`Query`, `handleQueryResponse`), `query.go`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::filter::Filter;
use thane_wire::gossip::ip_bytes;
use thane_wire::serf::{QUERY_FLAG_ACK, Query, QueryResponse, RESPONSE_FLAG_ACK, SerfMessage};

use super::Queries;
use crate::api::output::{CommandError, Output};
use crate::api::query::{QueryEnd, QueryId, QueryParams, QueryReply};
use crate::context::Context;
use crate::context::queues::Queue;
use crate::gossip::broadcast_queue::PART_BYTES;
use crate::timers::{Timer, TimerKey};
use crate::util::encoded;
use crate::util::formulas::query_timeout;
use crate::util::time::signed_nanoseconds;

/// Maximum number of concurrent outgoing queries.
pub(crate) const ASKED_MAX: usize = 1024;
/// Once a query has this many acks or responses plus two per member, further replies from
/// non-members are dropped.
const STRANGERS_MAX: usize = 64;

/// Identifies a query on the wire.
pub(crate) type WireId = (u64, u32);

/// Outgoing queries in progress, by wire ID.
#[derive(Debug, Default)]
pub(super) struct Asking {
    asked: BTreeMap<WireId, OpenQuery>,
    next: u64,
}

#[derive(Debug)]
struct OpenQuery {
    asker: Asker,
    wants_acks: bool,
    /// Whether replies may come through relays, which must then be trusted not to invent them.
    is_relayed: bool,
    acks: BTreeSet<Arc<str>>,
    responses: BTreeSet<Arc<str>>,
    /// Members that have yet to respond, if the query ends with the last response. A member that
    /// fails or leaves is removed. A member that joins later may respond, but the query does not
    /// wait for it.
    awaited: Option<BTreeSet<Arc<str>>>,
    deadline: TimerKey,
}

/// The origin of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Asker {
    Application(QueryId),
    /// The node itself, for an internal query.
    Core,
}

/// A query to be sent.
#[derive(Debug, Default)]
pub(crate) struct Question<'a> {
    pub(crate) name: &'a str,
    pub(crate) payload: Option<&'a [u8]>,
    pub(crate) params: QueryParams,
}

impl Asking {
    pub(super) fn len(&self) -> usize {
        self.asked.len()
    }
}

impl Queries {
    /// Starts an application query. Returns the message for all members, including this node.
    pub(crate) fn ask_for_application(
        &mut self,
        cx: &mut Context,
        question: &Question<'_>,
    ) -> Result<(QueryId, Vec<u8>), CommandError> {
        let id = QueryId(self.asking.next);
        let (_, message) = self.ask(cx, question, Asker::Application(id))?;
        self.asking.next += 1;
        Ok((id, message))
    }

    /// Starts a query. Returns its wire ID and the message for all members, including this node.
    pub(crate) fn ask(
        &mut self,
        cx: &mut Context,
        question: &Question<'_>,
        asker: Asker,
    ) -> Result<(WireId, Vec<u8>), CommandError> {
        if self.asking.asked.len() >= ASKED_MAX {
            return Err(CommandError::TooManyQueries { limit: ASKED_MAX });
        }
        let params = &question.params;
        let timeout = params
            .timeout
            .filter(|t| !t.is_zero())
            .unwrap_or_else(|| default_timeout(cx));
        let filters = encode_filters(params);
        let source_node = cx.own_name();
        let at = cx.own_addr();
        let (addr, addr_len) = ip_bytes(at.ip());
        // Members drop a query whose ID they have seen, so the ID must differ between clones of
        // this node.
        let drawn = cx.rng.u32();
        let wire = (self.clock.time(), cx.sealing.freshen(drawn));
        let query = Query {
            ltime: wire.0,
            id: wire.1,
            addr: &addr[..addr_len],
            port: at.port(),
            source_node: &source_node,
            filters: (!filters.is_empty()).then(|| filters.iter().map(Vec::as_slice).collect()),
            flags: if params.request_ack {
                QUERY_FLAG_ACK
            } else {
                0
            },
            relay_factor: params.relay_factor,
            timeout_ns: signed_nanoseconds(timeout),
            name: question.name,
            payload: question.payload,
        };
        let message = encoded(|out| SerfMessage::Query(query.clone()).encode(out));
        let limit = cx.config.query_size_limit;
        if message.len() > limit {
            return Err(CommandError::QueryTooLarge { limit });
        }
        let room = cx.packet_room().saturating_sub(PART_BYTES + 1);
        if message.len() > room {
            return Err(CommandError::NeverFits {
                size: message.len(),
                room,
            });
        }
        if matches!(asker, Asker::Application(_)) {
            cx.may_send(Queue::Queries)?;
        }
        let awaited =
            (params.end == QueryEnd::WhenAnswered).then(|| self.matching_names(cx, &query));
        let asked = OpenQuery {
            asker,
            wants_acks: params.request_ack,
            is_relayed: params.relay_factor > 0,
            acks: BTreeSet::new(),
            responses: BTreeSet::new(),
            awaited,
            deadline: cx.timers.set(
                cx.now + timeout,
                Timer::QueryEnd {
                    ltime: wire.0,
                    id: wire.1,
                },
            ),
        };
        self.asking.asked.insert(wire, asked);
        Ok((wire, message))
    }

    /// Stops delivering replies to the application. The query itself cannot be recalled.
    pub(crate) fn cancel(&mut self, cx: &mut Context, id: QueryId) {
        let found = self
            .asking
            .asked
            .iter()
            .find_map(|(wire, asked)| (asked.asker == Asker::Application(id)).then_some(*wire));
        if let Some(asked) = found.and_then(|wire| self.asking.asked.remove(&wire)) {
            cx.timers.cancel(asked.deadline);
        }
    }

    /// Stops waiting for a member that has failed or left, and ends any query that was waiting only
    /// for that member.
    pub(crate) fn no_longer_awaited(&mut self, cx: &mut Context, name: &str) {
        let mut over = Vec::new();
        for (wire, asked) in &mut self.asking.asked {
            if let Some(awaited) = &mut asked.awaited
                && awaited.remove(name)
                && awaited.is_empty()
            {
                over.push(*wire);
            }
        }
        for wire in over {
            self.over(cx, wire);
        }
    }

    // ---- replies ----

    /// Handles a response or an ack.
    pub(crate) fn response(&mut self, cx: &mut Context, response: &QueryResponse<'_>) {
        let wire = (response.ltime, response.id);
        let Some(asked) = self.asking.asked.get_mut(&wire) else {
            cx.counters.query_responses_late += 1;
            return;
        };
        if !asked.is_relayed && cx.is_impersonation(response.from, "a reply to a query") {
            return;
        }
        let is_ack = response.flags & RESPONSE_FLAG_ACK != 0;
        // Replies from members are always accepted, so that made-up names cannot crowd them out.
        let heard = if is_ack {
            &asked.acks
        } else {
            &asked.responses
        };
        let limit = STRANGERS_MAX + 2 * cx.table.with_status();
        if heard.len() >= limit && !heard.contains(response.from) && !cx.is_listed(response.from) {
            cx.counters.query_responses_over_limit += 1;
            return;
        }
        let from = cx.table.intern(response.from);
        let is_news = if is_ack {
            asked.wants_acks && asked.acks.insert(from.clone())
        } else {
            asked.responses.insert(from.clone())
        };
        let counters = &mut cx.counters;
        let count = match (is_ack, is_news) {
            (true, true) => &mut counters.query_acks,
            (false, true) => &mut counters.query_responses,
            (true, false) => &mut counters.query_acks_duplicate,
            (false, false) => &mut counters.query_responses_duplicate,
        };
        *count += 1;
        if !is_news {
            return;
        }
        let payload = response.payload.unwrap_or_default();
        match asked.asker {
            Asker::Application(query) if is_ack => {
                cx.outputs.push_back(Output::Reply {
                    query,
                    reply: QueryReply::Ack { from },
                });
            }
            Asker::Application(query) => {
                let payload = Bytes::copy_from_slice(payload);
                cx.outputs.push_back(Output::Reply {
                    query,
                    reply: QueryReply::Response { from, payload },
                });
            }
            Asker::Core if !is_ack => self.questions.answered(wire, &from, payload, cx.own_addr()),
            Asker::Core => {}
        }
        let is_done = asked.responses.contains(response.from)
            && (!asked.wants_acks || asked.acks.contains(response.from));
        if is_done
            && let Some(awaited) = &mut asked.awaited
            && awaited.remove(response.from)
            && awaited.is_empty()
        {
            self.over(cx, wire);
        }
    }

    /// Ends a query because all recipients have responded or its deadline has passed.
    pub(crate) fn over(&mut self, cx: &mut Context, wire: WireId) {
        let Some(asked) = self.asking.asked.remove(&wire) else {
            return;
        };
        cx.timers.cancel(asked.deadline);
        match asked.asker {
            Asker::Application(query) => {
                cx.outputs.push_back(Output::Reply {
                    query,
                    reply: QueryReply::Done,
                });
            }
            Asker::Core => self.questions.over(wire),
        }
    }
}

/// The default timeout of a query.
fn default_timeout(cx: &Context) -> Duration {
    query_timeout(
        cx.config.gossip_interval,
        cx.config.query_timeout_mult,
        cx.table.live(),
    )
}

/// Encodes the name filter first, followed by one filter per tag.
fn encode_filters(params: &QueryParams) -> Vec<Vec<u8>> {
    let mut filters = Vec::new();
    let mut add = |filter: &Filter<'_>| filters.push(encoded(|out| filter.encode(out)));
    if !params.filter_nodes.is_empty() {
        add(&Filter::Nodes(
            params.filter_nodes.iter().map(String::as_str).collect(),
        ));
    }
    for (tag, expr) in &params.filter_tags {
        add(&Filter::Tag { tag, expr });
    }
    filters
}
