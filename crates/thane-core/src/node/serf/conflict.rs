//! The vote on this node's name. When another node claims it, each member reports the address it
//! has for that name.
//!
//! Source: Serf `serf.go` (`resolveNodeConflict`), `internal_query.go` (`handleConflict`).

use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};

use thane_wire::gossip::{ip_bytes, ip_from_bytes};
use thane_wire::serf::{MemberRecord, Query, SerfMessage};
use thane_wire::tags;

use crate::api::member::Status;
use crate::api::notice::{Level, Subsystem};
use crate::api::output::{Output, StopReason};
use crate::api::query::{QueryEnd, QueryParams};
use crate::context::Context;
use crate::context::packets::Receiver;
use crate::context::streams::{Purpose, Requirement};
use crate::node::Node;
use crate::node::detector::claims::Holder;
use crate::node::serf::Serf;
use crate::node::serf::queries::{Question, ReplyTo};
use crate::node::serf::questions::Subject;

const CONFLICT_QUERY: &str = "_serf_conflict";

/// A vote in progress on which node keeps this name.
#[derive(Debug)]
pub(in crate::node) struct Vote {
    responses: usize,
    matching: usize,
    /// The address and incarnation of the other claimant.
    rival: (SocketAddr, u32),
}

impl Vote {
    /// Counts one member's ballot, unless it cannot be decoded.
    pub(in crate::node) fn count(&mut self, ballot: &[u8], own_ip: IpAddr, own_port: u16) {
        let Ok(SerfMessage::ConflictResponse(record)) = SerfMessage::decode(ballot) else {
            return;
        };
        self.responses += 1;
        let names_us = record.is_some_and(|record| {
            let ip = ip_from_bytes(record.addr);
            ip.is_some_and(|ip| ip.to_canonical() == own_ip.to_canonical())
                && record.port == own_port
        });
        self.matching += usize::from(names_us);
    }
}

impl Node {
    /// Starts a vote if the detector has found another node with this node's name.
    pub(in crate::node) fn contest_name(&mut self) {
        let Some((rival, incarnation)) = self.detector.take_rival() else {
            return;
        };
        self.start_vote(rival, incarnation);
        if !self.detector.is_voting() {
            self.detector.send_deferred_announcement(&mut self.cx);
        }
    }

    /// Queries all members for the address they have for this node's name. Only one vote runs at a
    /// time.
    fn start_vote(&mut self, rival: SocketAddr, rival_incarnation: u32) {
        if !self.cx.config.name_conflict_resolution
            || self.detector.sent_leave
            || self.detector.is_voting()
        {
            return;
        }
        let name = self.cx.own_name();
        if self.cx.log.own.is_some() {
            let purpose = Purpose::Inspect {
                required: Requirement::Rival,
                op: None,
            };
            self.cx.dial(rival, Receiver::Anyone, purpose);
        }
        let params = QueryParams {
            end: QueryEnd::AtDeadline,
            ..QueryParams::default()
        };
        let question = Question {
            name: CONFLICT_QUERY,
            payload: Some(name.as_bytes()),
            params,
        };
        let vote = Vote {
            responses: 0,
            matching: 0,
            rival: (rival, rival_incarnation),
        };
        if let Err(error) = self.ask(&question, Subject::Vote(vote)) {
            self.cx
                .notice(Level::Error, Subsystem::Serf, "vote_failed", None, || {
                    format!("cannot query the cluster for the owner of this node's name: {error}")
                });
        }
    }

    /// Applies the result of a vote: the node with the majority keeps the name. Differs from Serf:
    /// there, a node gives up if it gets no ballots, so two nodes with the same name and no other
    /// members both stop. Here, the node with the higher incarnation survives, with ties going to
    /// the lower address.
    pub(in crate::node) fn vote_finished(&mut self, vote: &Vote) {
        if self.cx.log.refusals.contains_key(&vote.rival.0) {
            // A member of another cluster has no claim to the name, whoever has voted for it.
            if self.cx.log.withholds_data {
                self.detector
                    .take_name(&mut self.cx, Holder::new(vote.rival.0, vote.rival.1, None));
            }
            return self.detector.send_deferred_announcement(&mut self.cx);
        }
        let own = &self.cx.table[self.cx.own];
        let survives = if vote.responses == 0 {
            let (rival, incarnation) = vote.rival;
            (own.incarnation, Reverse(own.addr())) > (incarnation, Reverse(rival))
        } else {
            vote.matching > vote.responses / 2
        };
        let matching = vote.matching;
        let responses = vote.responses;
        if survives {
            self.cx
                .notice(Level::Info, Subsystem::Serf, "vote_won", None, || {
                    format!("majority in name conflict resolution [{matching} / {responses}]")
                });
            self.detector.send_deferred_announcement(&mut self.cx);
        } else {
            let name = self.cx.own_name();
            let rival = vote.rival.0;
            self.cx.notice(
                Level::Error,
                Subsystem::Serf,
                "name_lost",
                Some(name.clone()),
                || format!("the name {name} belongs to {rival}; stopping this node"),
            );
            self.cx
                .outputs
                .push_back(Output::Stop(StopReason::NameConflict {
                    matching,
                    responses,
                }));
        }
    }
}

impl Serf {
    /// Responds to a query about the holder of a name. This node abstains if the name is its own.
    pub(in crate::node) fn answer_conflict(&mut self, cx: &mut Context, query: &Query<'_>) {
        let Ok(name) = std::str::from_utf8(query.payload.unwrap_or_default()) else {
            return;
        };
        if *name == *cx.own_name() {
            return;
        }
        let found = cx
            .table
            .find(name)
            .map(|id| &cx.table[id])
            .filter(|entry| entry.status.is_some());
        let mut payload = Vec::new();
        match found {
            Some(entry) => {
                let (addr, addr_len) = ip_bytes(entry.ip);
                let tags = tags::decode(&entry.meta);
                let record = MemberRecord {
                    name,
                    addr: &addr[..addr_len],
                    port: entry.port,
                    tags: Some(
                        tags.iter()
                            .map(|(key, value)| (key.as_str(), value.as_str()))
                            .collect(),
                    ),
                    status: match entry.status {
                        None => 0,
                        Some(Status::Alive) => 1,
                        Some(Status::Leaving) => 2,
                        Some(Status::Left) => 3,
                        Some(Status::Failed) => 4,
                    },
                    versions: entry.versions,
                };
                SerfMessage::ConflictResponse(Some(record)).encode(&mut payload);
            }
            None => SerfMessage::ConflictResponse(None).encode(&mut payload),
        }
        self.queries
            .reply(cx, &ReplyTo::new(query), 0, Some(&payload));
    }
}
