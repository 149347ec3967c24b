//! Internal queries: sending them, responding to them, and relaying responses.
//!
//! Source: Serf `internal_query.go`, `query.go` (`relayResponse`).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use thane_wire::serf::{self, Query, Relay, SerfMessage};

use crate::api::member::State;
use crate::api::notice::{Level, Subsystem};
use crate::api::output::CommandError;
use crate::api::query::{QueryId, QueryParams};
use crate::context::Context;
use crate::context::queues::Queue;
use crate::node::Node;
use crate::node::serf::Serf;
use crate::node::serf::conflict::Vote;
use crate::node::serf::keys::KeyRound;
use crate::node::serf::queries::{Asker, Question, WireId, internal_query};

/// Minimum Serf protocol version that supports queries.
pub(in crate::node) const QUERY_PROTOCOL_MIN: u8 = 4;

/// The purpose of an internal query, with the responses so far.
#[derive(Debug)]
pub(in crate::node) enum Subject {
    Vote(Vote),
    Keys(KeyRound),
}

/// Internal queries that this node has sent.
#[derive(Debug, Default)]
pub(in crate::node) struct Questions {
    subjects: BTreeMap<WireId, Subject>,
    /// Finished queries. The node evaluates them at the end of the input.
    over: Vec<WireId>,
}

impl Questions {
    /// Records a member's response.
    pub(in crate::node) fn answered(
        &mut self,
        wire: WireId,
        from: &Arc<str>,
        payload: &[u8],
        own: SocketAddr,
    ) {
        match self.subjects.get_mut(&wire) {
            Some(Subject::Vote(vote)) => vote.count(payload, own.ip(), own.port()),
            Some(Subject::Keys(round)) => round.count(from, payload),
            None => {}
        }
    }

    /// Returns whether any finished queries are waiting to be evaluated.
    pub(in crate::node) fn are_over(&self) -> bool {
        !self.over.is_empty()
    }

    /// Marks a query as finished.
    pub(in crate::node) fn over(&mut self, wire: WireId) {
        self.over.push(wire);
    }
}

impl Node {
    // ---- sending ----

    /// Sends a query on behalf of the application.
    pub(in crate::node) fn start_query(
        &mut self,
        name: &str,
        payload: &[u8],
        params: &QueryParams,
    ) -> Result<QueryId, CommandError> {
        if self.cx.config.protocol < QUERY_PROTOCOL_MIN {
            return Err(CommandError::NotSupported);
        }
        let payload = (!payload.is_empty()).then_some(payload);
        let question = Question {
            name,
            payload,
            params: params.clone(),
        };
        let (id, message) = self
            .serf
            .queries
            .ask_for_application(&mut self.cx, &question)?;
        self.notify_subject(&message, self.cx.detector_has_peers());
        Ok(id)
    }

    /// Sends an internal query.
    pub(in crate::node) fn ask(
        &mut self,
        question: &Question<'_>,
        matter: Subject,
    ) -> Result<(), CommandError> {
        let is_vote = matches!(matter, Subject::Vote(_));
        let (wire, message) = self.serf.queries.ask(&mut self.cx, question, Asker::Core)?;
        self.serf.queries.questions.subjects.insert(wire, matter);
        if is_vote {
            self.detector.set_voting(true);
        }
        self.notify_subject(&message, is_vote || self.cx.detector_has_peers());
        Ok(())
    }

    /// Delivers a query to this node, which is a member like any other, and queues it for the rest
    /// of the cluster.
    ///
    /// Differs from Serf: a query sent while this node is alone is not left queued for a member
    /// that joins after it has ended.
    fn notify_subject(&mut self, message: &[u8], others_hear: bool) {
        if let Ok(SerfMessage::Query(query)) = SerfMessage::decode(message) {
            self.serf.query_arrived(&mut self.cx, &query);
        }
        if others_hear {
            self.cx.queue_ours(Queue::Queries, message);
        }
    }

    /// Acts on the results of finished internal queries.
    pub(in crate::node) fn end_questions(&mut self) {
        for wire in std::mem::take(&mut self.serf.queries.questions.over) {
            match self.serf.queries.questions.subjects.remove(&wire) {
                Some(Subject::Vote(vote)) => {
                    self.detector.set_voting(false);
                    self.vote_finished(&vote);
                }
                Some(Subject::Keys(round)) => self.key_round_finished(round),
                None => {}
            }
        }
    }
}

impl Serf {
    /// Handles an incoming query. Returns whether to forward it.
    pub(in crate::node) fn query_arrived(&mut self, cx: &mut Context, query: &Query<'_>) -> bool {
        let verdict = self.queries.receive(cx, query);
        if verdict.is_internal {
            self.answer_internal(cx, query);
        }
        verdict.is_forwarded
    }

    fn answer_internal(&mut self, cx: &mut Context, query: &Query<'_>) {
        match internal_query(query) {
            Some("ping") => {}
            Some("conflict") => self.answer_conflict(cx, query),
            Some(what @ ("install-key" | "use-key" | "remove-key" | "list-keys")) => {
                self.answer_keys(cx, query, what);
            }
            _ => {
                let name = query.name;
                cx.notice(Level::Warn, Subsystem::Serf, "internal_query_unknown", None, || {
                    format!(
                        "ignored the internal query {name:?}, which this version does not support; \
                         compare versions with 'thane members -detailed'"
                    )
                });
            }
        }
    }

    /// Relays a response for another member.
    ///
    /// Differs from Serf: it relays any message to any address. Here, the message must be a
    /// response addressed to a member.
    pub(in crate::node) fn relay_arrived(cx: &mut Context, relay: &Relay<'_>) {
        // If this node relayed a response that bears its own name, the receiver would accept the
        // response as authentic and count it as this node's ballot.
        if cx.requires_identities() {
            let Ok(SerfMessage::QueryResponse(response)) = SerfMessage::decode(relay.inner) else {
                return cx.drop_message(Subsystem::Serf, "relay_refused", || {
                    "refused to relay a malformed response".to_owned()
                });
            };
            if cx.is_impersonation(response.from, "a reply to relay") {
                return;
            }
        }
        let is_answer = relay.inner.first() == Some(&serf::kind::QUERY_RESPONSE);
        let known = relay.dest.filter(|dest| {
            cx.table.find(relay.dest_name).is_some_and(|id| {
                cx.table[id].addr() == *dest && cx.table[id].state != State::Forgotten
            })
        });
        match known {
            Some(dest) if is_answer => {
                cx.counters.relayed += 1;
                let way = cx.address_of(relay.dest_name, dest);
                cx.send_serf_directly(way, relay.dest_name, relay.inner);
            }
            _ => {
                cx.counters.relays_refused += 1;
                let name: Arc<str> = relay.dest_name.into();
                cx.notice(Level::Warn, Subsystem::Serf, "relay_refused", None, || {
                    format!(
                        "refused to relay a message to {name:?}: it is not a response to a \
                         member's query"
                    )
                });
            }
        }
    }
}
