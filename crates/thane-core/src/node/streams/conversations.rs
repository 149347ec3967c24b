//! Streams on which two members' layers take turns to send messages.

use bytes::Bytes;
use thane_wire::exchange::{Body, Turn};
use thane_wire::secure::says_identities_required;
use thane_wire::stream::{self, Role, StreamError, TUNNEL_LAYER};

use super::completion::is_key_mismatch;
use crate::api::delegate::Veto;
use crate::api::output::{ExchangeError, StreamId};
use crate::context::fleet::StreamFault;
use crate::context::streams::{Conversation, Purpose, Stream};
use crate::layer::Talk;
use crate::layer::limits::TURNS_MAX;
use crate::node::anti_entropy::digests;
use crate::node::anti_entropy::digests::Move;
use crate::node::identities::handshake;
use crate::node::{Node, cell_guard};

impl Node {
    /// Handles one message of a conversation.
    pub(super) fn conversation_message(&mut self, id: StreamId, layer: u8, message: &Bytes) {
        if layer != TUNNEL_LAYER && !self.cx.accepts_data() {
            return self.withhold(id);
        }
        if self
            .anti_entropy
            .is_refused_leftover(&mut self.cx, &self.layers)
        {
            let reason = "the cluster has refused this member's restored data; if it comes from a \
                          drill, stop the agent, and move its data directory and configuration \
                          aside";
            return self.conversation_failed(id, Veto::new(reason).into());
        }
        self.return_to_lender(id, layer);
        let Some(stream) = self.cx.streams.get_mut(&id) else {
            return;
        };
        let begins = stream.talk.is_none();
        let is_complete = layer != 0;
        let talk = stream.talk.get_or_insert(Conversation {
            layer,
            lender: None,
            turns: 0,
            is_complete,
        });
        talk.turns = talk.turns.saturating_add(1);
        let is_theirs = talk.layer == layer;
        let turns = talk.turns;
        let peer = stream.peer;
        let is_inbound = stream.purpose == Purpose::Inbound;
        if !is_theirs || begins && !is_inbound {
            return self.conversation_failed(id, ExchangeError::Unexpected);
        }
        self.cx.rearm(id, self.cx.config.tcp_timeout);
        if layer == TUNNEL_LAYER && is_inbound {
            return self.tunneled_packet_arrived(id, message);
        }
        if layer != 0 && is_inbound && self.cx.must_be_outdated(peer) {
            return self.end_conversation(id);
        }
        if layer != 0 {
            return self
                .layers
                .talk(&mut self.cx, layer, id, Talk::Said(message));
        }
        if begins && self.cx.turns_away_comparison() {
            return self.end_conversation(id);
        }
        let turn = match Turn::decode(message) {
            Ok(turn) if turns <= TURNS_MAX => turn,
            Ok(_) => return self.conversation_failed(id, ExchangeError::Unexpected),
            Err(error) => return self.conversation_failed(id, StreamError::from(error).into()),
        };
        let is_for_another = is_inbound && !turn.is_for(&self.cx.own_name());
        let is_from_other_cell = is_inbound && cell_guard::is_from_other_cell(&self.cx, &turn);
        let next = if is_for_another {
            Ok(digests::end_misdirected_exchange(&mut self.cx, peer))
        } else if is_from_other_cell {
            // In a full exchange, the peer learns that this member has left its cell.
            Ok(Move::Last(Body::Whole))
        } else if is_inbound {
            self.respond_to_turn(peer, turn.body)
        } else {
            self.continue_comparison(Some(id), peer, turn.body)
        };
        let (body, is_complete) = match next {
            Ok(Move::Send(body)) => (Some(body), false),
            Ok(Move::Last(body)) => (Some(body), true),
            Ok(Move::Over) => (None, true),
            Err(error) => return self.conversation_failed(id, error),
        };
        let received = if is_for_another || is_from_other_cell {
            &[][..]
        } else {
            &turn.sections
        };
        let sections = self.layers.answer_sections(&mut self.cx, peer, received);
        if let Some(talk) = self
            .cx
            .streams
            .get_mut(&id)
            .and_then(|stream| stream.talk.as_mut())
        {
            talk.is_complete = is_complete;
        }
        let is_over = sections.is_empty() && is_complete;
        if body.is_some() || !sections.is_empty() {
            handshake::send_records_first(&mut self.cx, id);
            let turn = Turn {
                body: body.unwrap_or(Body::Nothing),
                sections,
            };
            self.cx
                .write_records(id, Role::Acceptor, &framed_turn(&turn));
        }
        if is_over {
            self.end_conversation(id);
        }
    }

    /// Ends the loan of a conversation, if the peer has addressed the layer that has lent it.
    fn return_to_lender(&mut self, id: StreamId, layer: u8) {
        let talk = self.cx.streams.get_mut(&id).and_then(|it| it.talk.as_mut());
        if let Some(talk) = talk.filter(|talk| talk.lender == Some(layer)) {
            talk.lender = None;
            let borrower = std::mem::replace(&mut talk.layer, layer);
            self.layers.talk(&mut self.cx, borrower, id, Talk::Over);
        }
    }

    fn conversation_failed(&mut self, id: StreamId, error: ExchangeError) {
        let Some(stream) = self.cx.take_stream(id) else {
            return;
        };
        self.cx.close(id);
        self.conversation_ended(id, &stream, Err(error));
    }

    /// Ends a conversation from this side, treating it as complete.
    fn end_conversation(&mut self, id: StreamId) {
        let Some(stream) = self.cx.take_stream(id) else {
            return;
        };
        self.cx.close(id);
        if stream.compares() {
            self.exchange_finished(&stream, None, Ok(()));
        }
    }

    /// Handles the end of a conversation that this node did not end itself.
    pub(super) fn conversation_ended(
        &mut self,
        id: StreamId,
        stream: &Stream,
        result: Result<(), ExchangeError>,
    ) {
        match (&stream.talk, result) {
            // Packets may be lost, and probes find out whether the member is gone.
            (
                Some(Conversation {
                    layer: TUNNEL_LAYER,
                    ..
                }),
                _,
            ) => {}
            (
                Some(Conversation {
                    layer: layer @ 1.., ..
                }),
                result,
            ) => {
                // A layer that dials a member that has just gone simply tries another member. That
                // is not a network failure.
                self.cx.counters.streams_failed += u64::from(result.is_err() && stream.connected);
                match &result {
                    Err(error) if is_key_mismatch(error) => {
                        self.note_fault(id, StreamFault::WrongKey);
                    }
                    Err(ExchangeError::Refused(_) | ExchangeError::Untrusted(_)) => {
                        self.note_fault(id, StreamFault::IdentityRefused);
                    }
                    Err(ExchangeError::Remote(text))
                        if says_identities_required(text.as_bytes()) =>
                    {
                        self.note_fault(id, StreamFault::IdentityRefused);
                    }
                    Err(ExchangeError::TimedOut(_)) => self.note_fault(id, StreamFault::Silent),
                    _ => {}
                }
                let what = if stream.connected {
                    Talk::Over
                } else {
                    Talk::Unreached
                };
                self.layers.talk(&mut self.cx, *layer, id, what);
            }
            (_, result) if stream.compares() => self.exchange_finished(stream, None, result),
            (_, Err(error)) => self.exchange_failed(stream.peer, &error),
            (_, Ok(())) => {}
        }
    }
}

pub(super) fn framed_turn(turn: &Turn) -> Vec<u8> {
    let mut message = Vec::new();
    let mut framed = Vec::new();
    turn.encode(&mut message);
    stream::encode_talk(0, &message, &mut framed);
    framed
}
