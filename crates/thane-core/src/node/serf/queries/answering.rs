//! Responses and acks to incoming queries.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::gossip::ip_from_bytes;
use thane_wire::serf::{Query, QueryResponse, Relay, SerfMessage};

use super::Queries;
use crate::api::event::Event;
use crate::api::member::Status;
use crate::api::notice::{Level, Subsystem};
use crate::api::output::Output;
use crate::api::query::{QueryEvent, QueryToken, RespondError};
use crate::context::Context;
use crate::util::encoded;
use crate::util::time::Time;

/// Maximum number of delivered queries awaiting the application's response. The oldest is evicted
/// first.
pub(crate) const UNANSWERED_MAX: usize = 1024;

/// Minimum memberlist protocol version that supports relaying responses.
const RELAY_PROTOCOL_MIN: u8 = 5;

/// The destination of a response.
#[derive(Debug, Clone)]
pub(crate) struct ReplyTo {
    ltime: u64,
    id: u32,
    addr: Option<SocketAddr>,
    pub(crate) name: String,
    /// The number of copies of the response to send through relays.
    pub(crate) relay_factor: u8,
}

impl ReplyTo {
    pub(crate) fn new(query: &Query<'_>) -> Self {
        Self {
            ltime: query.ltime,
            id: query.id,
            addr: ip_from_bytes(query.addr)
                .map(|ip| SocketAddr::new(ip.to_canonical(), query.port)),
            name: query.source_node.to_owned(),
            relay_factor: query.relay_factor,
        }
    }
}

/// Delivered queries that can still be responded to.
#[derive(Debug, Default)]
pub(super) struct Delivered {
    waiting: BTreeMap<QueryToken, Unanswered>,
    next: u64,
}

impl Delivered {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }
}

#[derive(Debug)]
struct Unanswered {
    reply_to: ReplyTo,
    deadline: Time,
    answered: bool,
}

impl Queries {
    pub(super) fn deliver(&mut self, cx: &mut Context, query: &Query<'_>) {
        let now = cx.now;
        self.delivered
            .waiting
            .retain(|_, unanswered| unanswered.deadline >= now);
        if self.delivered.waiting.len() >= UNANSWERED_MAX {
            self.delivered.waiting.pop_first();
            cx.counters.queries_given_up += 1;
        }
        let token = QueryToken(self.delivered.next);
        self.delivered.next += 1;
        let timeout = Duration::from_nanos(u64::try_from(query.timeout_ns).unwrap_or(0));
        let deadline = now + timeout;
        let unanswered = Unanswered {
            reply_to: ReplyTo::new(query),
            deadline,
            answered: false,
        };
        self.delivered.waiting.insert(token, unanswered);
        let source = cx.table.intern(query.source_node);
        cx.outputs.push_back(Output::Event(Event::Query(QueryEvent {
            token,
            ltime: query.ltime,
            name: query.name.into(),
            payload: Bytes::copy_from_slice(query.payload.unwrap_or_default()),
            source,
            deadline,
        })));
    }

    /// Sends the application's response.
    pub(crate) fn respond(
        &mut self,
        cx: &mut Context,
        token: QueryToken,
        payload: &[u8],
    ) -> Result<(), RespondError> {
        let unanswered = self
            .delivered
            .waiting
            .get_mut(&token)
            .ok_or(RespondError::Unknown)?;
        if unanswered.answered {
            return Err(RespondError::AlreadySent);
        }
        if cx.now > unanswered.deadline {
            return Err(RespondError::Late);
        }
        let limit = cx.config.query_response_size_limit;
        let payload = (!payload.is_empty()).then_some(payload);
        if encode(&unanswered.reply_to, &cx.own_name(), 0, payload).len() > limit {
            return Err(RespondError::TooLarge { limit });
        }
        unanswered.answered = true;
        let reply_to = unanswered.reply_to.clone();
        self.reply(cx, &reply_to, 0, payload);
        Ok(())
    }

    /// Sends a response or ack directly to the requester, and the requested number of copies
    /// through relays.
    pub(crate) fn reply(
        &mut self,
        cx: &mut Context,
        reply_to: &ReplyTo,
        flags: u32,
        payload: Option<&[u8]>,
    ) {
        let own = cx.own_name();
        let message = encode(reply_to, &own, flags, payload);
        let limit = cx.config.query_response_size_limit;
        if message.len() > limit {
            let name = &reply_to.name;
            cx.notice(
                Level::Warn,
                Subsystem::Serf,
                "response_too_large",
                None,
                || {
                    format!(
                        "a response to {name} exceeds the limit of {limit} bytes and was not sent"
                    )
                },
            );
            return;
        }
        cx.counters.query_responses_sent += 1;
        let Some(to) = reply_to.addr else { return };
        if reply_to.name == *own && to == cx.own_addr() {
            // A reply to this node's own query bypasses the network.
            if let Ok(SerfMessage::QueryResponse(response)) = SerfMessage::decode(&message) {
                self.response(cx, &response);
            }
            return;
        }
        send_answer(cx, reply_to, to, &message);
    }
}

/// Sends an encoded response to the requester, directly and through the requested number of relays.
fn send_answer(cx: &mut Context, reply_to: &ReplyTo, to: SocketAddr, message: &[u8]) {
    let way = cx.address_of(&reply_to.name, to);
    cx.send_serf_directly(way, &reply_to.name, message);
    let copies = usize::from(reply_to.relay_factor);
    if copies == 0 || cx.table.with_status() < copies + 1 {
        return;
    }
    let relay = Relay {
        dest: Some(to),
        dest_name: &reply_to.name,
        inner: message,
    };
    let message = encoded(|out| SerfMessage::Relay(relay).encode(out));
    if message.len() > cx.config.query_response_size_limit {
        return;
    }
    let own = cx.own;
    let chosen = cx.table.choose(&mut cx.rng, copies, |id, entry| {
        id != own
            && entry.status == Some(Status::Alive)
            && entry.protocol_max() >= RELAY_PROTOCOL_MIN
            && *entry.name != *reply_to.name
    });
    for id in chosen {
        let to = cx.table[id].reached_at();
        let name = cx.table[id].name.clone();
        cx.send_serf_directly(to, &name, &message);
    }
}

fn encode(reply_to: &ReplyTo, own: &str, flags: u32, payload: Option<&[u8]>) -> Vec<u8> {
    let response = QueryResponse {
        ltime: reply_to.ltime,
        id: reply_to.id,
        from: own,
        flags,
        payload,
    };
    encoded(|out| SerfMessage::QueryResponse(response).encode(out))
}
