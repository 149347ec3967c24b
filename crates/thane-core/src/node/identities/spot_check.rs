//! Routine state exchanges that begin with one packet in each direction.
//!
//! A TLS handshake is several times the size of an exchange that finds no difference, and in an
//! idle cluster no exchange finds one. So members that share datagram keys compare their digests by
//! packet first. Anything but a prompt confirmation leads to the usual exchange on a stream.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::exchange::{Body, Turn};
use thane_wire::gossip::LayerMessage;
use thane_wire::packet::Checksum;
use thane_wire::secure::{SPOT_CHECK_LAYER, SpotCheck};
use thane_wire::wire;

use crate::api::measure::Measure;
use crate::api::notice::Subsystem;
use crate::context::Context;
use crate::context::packets::Receiver;
use crate::context::streams::Purpose;
use crate::node::anti_entropy::digests::Move;
use crate::node::identities::Gatekeeper;
use crate::node::{Node, cell_guard};
use crate::timers::{Timer, TimerKey};
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// The spot checks that this node starts, one at a time.
#[derive(Debug, Default)]
pub(super) struct SpotChecks {
    last_seq: u32,
    pending: Option<Pending>,
}

#[derive(Debug)]
struct Pending {
    member: Arc<str>,
    begun: Time,
    deadline: TimerKey,
}

impl Node {
    /// Sends this node's digests to a member. Returns false if the exchange needs a stream from the
    /// start.
    pub(in crate::node) fn begin_spot_check(&mut self, id: MemberId) -> bool {
        let Some(identities) = &self.cx.identities else {
            return false;
        };
        let Purpose::Compare { target, events } = self.cx.exchange_with(id, self.may_compare())
        else {
            return false;
        };
        let has_keys = self.cx.uses_datagram_keys(id) && !self.cx.lacks_keys(id);
        if !has_keys || self.gatekeeper.spot_checks.pending.is_some() {
            return false;
        }
        let records = identities.directory.digest();
        let seq = self.gatekeeper.spot_checks.last_seq.wrapping_add(1);
        let addr = self.cx.table[id].reached_at();
        let turn = Turn {
            body: self.digest_request(events),
            sections: self.layers.open_sections(&mut self.cx, addr),
        };
        let ask = SpotCheck::Ask { seq, records, turn };
        if !send_spot_check(&mut self.cx, addr, Receiver::Member(id), &ask) {
            return false;
        }
        let begun = self.cx.now;
        let deadline = self
            .cx
            .timers
            .set(begun + self.cx.config.probe_interval, Timer::SpotCheck);
        self.gatekeeper.spot_checks = SpotChecks {
            last_seq: seq,
            pending: Some(Pending {
                member: target,
                begun,
                deadline,
            }),
        };
        true
    }

    /// Handles a message from an authenticated packet.
    pub(in crate::node) fn spot_check_arrived(&mut self, from: SocketAddr, message: &[u8]) {
        match wire::decode(&Bytes::copy_from_slice(message)) {
            Ok(SpotCheck::Ask { seq, records, turn }) => {
                let same = self
                    .confirm_digests(from, records, turn)
                    .map(|turn| SpotCheck::Same { seq, turn });
                if !same.is_some_and(|same| {
                    send_spot_check(&mut self.cx, from, Receiver::Sender, &same)
                }) {
                    send_spot_check(
                        &mut self.cx,
                        from,
                        Receiver::Sender,
                        &SpotCheck::Differs { seq },
                    );
                }
            }
            Ok(SpotCheck::Same { seq, turn })
                if self.gatekeeper.awaits_spot_check(&self.cx, seq) =>
            {
                self.digests_confirmed(from, turn);
            }
            Ok(SpotCheck::Differs { seq }) if self.gatekeeper.awaits_spot_check(&self.cx, seq) => {
                self.abandon_spot_check();
            }
            // The response is late, and a stream has taken over.
            Ok(_) => {}
            Err(error) => self
                .cx
                .drop_message(Subsystem::Memberlist, "message_dropped", || {
                    format!("dropped a message from {from}: {error}")
                }),
        }
    }

    /// Returns the response if the sender has the same members, user events and operator records.
    fn confirm_digests(&mut self, from: SocketAddr, records: u64, turn: Turn) -> Option<Turn> {
        let has_same_records = self.cx.identities.as_ref()?.directory.digest() == records;
        if !has_same_records
            || !matches!(turn.body, Body::Ask(_))
            || cell_guard::is_from_other_cell(&self.cx, &turn)
        {
            return None;
        }
        let Ok(Move::Last(body @ Body::Same(_))) = self.respond_to_turn(from, turn.body) else {
            return None;
        };
        Some(Turn {
            body,
            sections: self
                .layers
                .answer_sections(&mut self.cx, from, &turn.sections),
        })
    }

    fn digests_confirmed(&mut self, from: SocketAddr, Turn { body, sections }: Turn) {
        let is_over = matches!(body, Body::Same(_))
            && self.continue_comparison(None, from, body).is_ok()
            // A layer that has more to say starts over on the stream, as it would after a broken
            // connection.
            && self.layers.answer_sections(&mut self.cx, from, &sections).is_empty();
        if !is_over {
            self.abandon_spot_check();
        } else if let Some(Pending {
            begun, deadline, ..
        }) = self.gatekeeper.spot_checks.pending.take()
        {
            self.cx.timers.cancel(deadline);
            self.cx.measure(
                Measure::StateExchange,
                self.cx.now.since(begun).as_secs_f64(),
            );
            self.seeds.layers_compared();
        }
    }

    /// Repeats the exchange on a stream, after a difference or a timeout.
    pub(in crate::node) fn abandon_spot_check(&mut self) {
        let Some(Pending {
            member, deadline, ..
        }) = self.gatekeeper.spot_checks.pending.take()
        else {
            return;
        };
        self.cx.timers.cancel(deadline);
        if let Some(id) = self
            .cx
            .table
            .find(&member)
            .filter(|id| self.cx.table[*id].is_live())
        {
            self.exchange_state_with(id);
        }
    }
}

impl Gatekeeper {
    fn awaits_spot_check(&self, cx: &Context, seq: u32) -> bool {
        let SpotChecks { last_seq, pending } = &self.spot_checks;
        seq == *last_seq
            && pending
                .as_ref()
                .zip(cx.sender())
                .is_some_and(|(pending, sender)| pending.member == sender.name)
    }
}

/// Returns false if the message does not fit into a packet.
fn send_spot_check(
    cx: &mut Context,
    to: SocketAddr,
    receiver: Receiver<'_>,
    check: &SpotCheck,
) -> bool {
    let mut message = Vec::new();
    LayerMessage {
        layer: SPOT_CHECK_LAYER,
        message: &wire::encode(check),
    }
    .encode(&mut message);
    let fits = message.len() <= cx.packet_room();
    if fits {
        cx.send(to, receiver, Checksum::Omit, &[message]);
    }
    fits
}
