//! Recording why members are in their states, when they last responded, and whose packets were
//! dropped.

use std::net::SocketAddr;
use std::sync::Arc;

use thane_wire::packet::PacketError;

use super::Context;
use crate::api::event::{AnswerWay, Cause, DroppedPacket, Evidence};
use crate::api::notice::{Level, Subsystem};
use crate::membership::entry::Answered;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

impl Context {
    /// Records the evidence for a change that was just applied.
    pub(crate) fn record(&mut self, id: MemberId, cause: &Cause) {
        let now = self.now;
        let health = self.awareness.score();
        let entry = &mut self.table[id];
        let state = entry.state;
        let incarnation = entry.incarnation;
        let rtt = entry.answered().and_then(Answered::rtt);
        entry.add_evidence(Evidence {
            at: now,
            state,
            incarnation,
            cause: cause.clone(),
            health,
            rtt,
        });
    }

    /// Records a member's response to a probe that was sent at `sent`.
    pub(crate) fn note_answer(&mut self, target: &Arc<str>, sent: Time, way: AnswerWay) {
        self.last_response = self.now;
        match way {
            AnswerWay::TcpOnly => {
                self.tunnels.tcp_only_probes = self.tunnels.tcp_only_probes.saturating_add(1);
            }
            AnswerWay::Direct | AnswerWay::Relayed => self.tunnels.tcp_only_probes = 0,
            AnswerWay::Tcp => {}
        }
        if let Some(id) = self.table.find(target) {
            // A check that TCP answers first says nothing about UDP.
            let was_tcp_only = self.table[id]
                .answered()
                .is_some_and(|answer| answer.way == AnswerWay::TcpOnly);
            let way = if way == AnswerWay::Tcp && was_tcp_only {
                AnswerWay::TcpOnly
            } else {
                way
            };
            let rtt = match way {
                AnswerWay::Direct => Some(self.now.since(sent)),
                // The TCP ack merely beat the UDP ack, so it does not measure the round trip.
                AnswerWay::Tcp => self.table[id].answered().and_then(Answered::usual_rtt),
                AnswerWay::Relayed | AnswerWay::TcpOnly => None,
            };
            let answered = Answered::new(self.now, rtt, way, self.table[id].answered());
            self.table.aside(id).set_answered(answered);
            self.note_reached(id);
        }
    }

    pub(crate) fn packet_dropped(&mut self, from: SocketAddr, error: &PacketError) {
        use PacketError::{Decrypt, Envelope, LabelHeader, LabelMismatch, LabelUnexpected};
        self.counters.packets_dropped += 1;
        match error {
            Decrypt { .. } | Envelope(_) => self.counters.packets_undecryptable += 1,
            LabelHeader | LabelMismatch { .. } | LabelUnexpected => {
                self.counters.packets_mislabeled += 1;
            }
            _ => {}
        }
        self.last_dropped_packet = Some(DroppedPacket {
            at: self.now,
            from,
            error: error.clone(),
        });
        self.notice(
            Level::Warn,
            Subsystem::Memberlist,
            "packet_dropped",
            None,
            || format!("dropped a packet from {from}: {error}"),
        );
    }
}
