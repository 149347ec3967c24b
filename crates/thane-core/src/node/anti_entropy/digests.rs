//! State exchanges that begin with a digest, between members that both support them.
//!
//! Two members usually have the same state, in which case they send only a sixty-byte digest.
//! Otherwise each side sends only the records that the other is missing or has in a different
//! version. The result is the same as for a full exchange, because merging a known record changes
//! nothing. The exception is an accusation, which counts even if it is already known, so the
//! records of suspects are always sent.
//!
//! The messages are defined in [`thane_wire::exchange`]. A node that needs every record (for a
//! delegate, or for a join in progress) requests a full exchange, as it would with a Serf member.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::CollectExt;
use thane_wire::exchange::{Body, Digest, MemberDigest};
use thane_wire::gossip::short_name;
use thane_wire::serf::{PushPullState, SerfMessage};
use thane_wire::stream::PushPull;

use crate::api::event::Comparison;
use crate::api::member::{State, Status};
use crate::api::notice::Subsystem;
use crate::api::output::{ExchangeError, StreamId};
use crate::context::packets::Receiver;
use crate::context::streams::Purpose;
use crate::context::{Context, LifeState};
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::node::anti_entropy::AntiEntropy;
use crate::node::anti_entropy::push_pull::encode_record;
use crate::node::serf::user_events::{Summary, VISIT_TIMES};
use crate::node::{Node, cell_guard};
use crate::util::digest::mix;
use crate::util::encoded;
use crate::util::member_id::MemberId;

/// A slow member that is sending events leaves the newest fraction (1/n) of the recent ones out of a
/// comparison. That covers its backlog, even of the smallest events.
const UNSETTLED_SHARE: u64 = 4;

/// The core's next step in an exchange.
#[derive(Debug)]
pub(in crate::node) enum Move {
    /// Send this, and expect a reply.
    Send(Body),
    /// Send this as the last message.
    Last(Body),
    /// Send nothing more.
    Over,
}

impl Move {
    /// Replies with an empty state, because an error reply would show up in the peer's log.
    fn nothing() -> Self {
        Self::Last(Body::State(PushPull::new(
            false,
            0,
            Bytes::new(),
            Bytes::new(),
        )))
    }
}

/// A part of this node's state, to which a summary of the user events can still be added.
struct Part {
    count: usize,
    records: Vec<u8>,
    user_state: Vec<u8>,
}

impl Part {
    fn with(mut self, summary: Option<Summary>) -> PushPull {
        if let Some(summary) = summary {
            summary.add_to(&mut self.user_state);
        }
        PushPull::new(
            false,
            self.count,
            self.records.into(),
            self.user_state.into(),
        )
    }
}

impl Node {
    /// Returns whether an exchange may begin with a digest. A full exchange is needed for a
    /// delegate, which must see all members; for a command, which may need to know which members
    /// were found; and for a leave, which has special rules.
    pub(in crate::node) fn may_compare(&self) -> bool {
        self.cx.config.abilities.has(Capabilities::DIGESTS) && self.is_merge_idempotent()
    }

    /// Whether merging a record that this node already holds has no effect.
    pub(super) fn is_merge_idempotent(&self) -> bool {
        self.cx.config.delegate.is_none()
            && self.ops.is_empty()
            && self.cx.life == LifeState::Alive
            && self.cx.table[self.cx.own].status == Some(Status::Alive)
    }

    pub(in crate::node) fn digest_request(&self, events: Range<u64>) -> Body {
        let mut digest = self.digest(events);
        // A visit needs the later turns even if the states are equal, so its digest must never match.
        digest.events ^= u64::from(digest.event_times == VISIT_TIMES);
        Body::Ask(digest)
    }

    /// Returns a digest of this node's whole state, including the remembered user events in the
    /// given range of Lamport times. A range without an end covers only the recent events.
    fn digest(&self, events: Range<u64>) -> Digest {
        let buffer = self.serf.user_events.buffer();
        let clock = self.serf.user_events.time();
        let first = match events.end {
            u64::MAX => buffer.first_recent(clock),
            _ => buffer.first_retained(clock),
        };
        let mut event_times: Range<u64> = events.start.max(first)..events.end;
        // Events on their way would make the digests differ, and all recent events would fill the line.
        if self.cx.is_own_line_slow() && self.cx.events_being_sent() > 0 {
            let unsettled = self.cx.config.event_buffer_size as u64 / UNSETTLED_SHARE;
            let settled = clock.saturating_sub(unsettled).max(event_times.start);
            event_times.end = event_times.end.min(settled);
        }
        let members = self
            .cx
            .table
            .iter()
            .map(|(_, entry)| digest_of(&self.cx, entry));
        Digest {
            members: members.fold(0, u64::wrapping_add),
            clocks: [
                self.serf.clock.time(),
                self.serf.user_events.time(),
                self.serf.queries.time(),
            ],
            events: buffer.digest(&event_times),
            event_times,
        }
    }

    /// Handles the next turn of an exchange that a peer started.
    pub(in crate::node) fn respond_to_turn(
        &mut self,
        peer: SocketAddr,
        body: Body,
    ) -> Result<Move, ExchangeError> {
        match body {
            Body::Ask(theirs) if theirs.event_times != VISIT_TIMES && !self.may_compare() => {
                Ok(Move::Last(Body::Whole))
            }
            Body::Ask(theirs) => {
                let ours = self.digest(theirs.event_times.clone());
                if ours.members == theirs.members && same_events(&ours, &theirs) {
                    self.merge_clocks(peer, &theirs)?;
                    return Ok(Move::Last(Body::Same(ours)));
                }
                let members = self
                    .cx
                    .table
                    .iter()
                    .map(|(_, entry)| short_digest_of(&self.cx, entry))
                    .collect();
                Ok(Move::Send(Body::List {
                    digest: ours,
                    members,
                }))
            }
            Body::Differ { state, .. } if self.is_meant_for_another(peer, &state) => {
                Ok(Move::nothing())
            }
            // A partial list does not show whether the peer belongs to another cell.
            Body::Differ { state, .. } if cell_guard::veto_for(&self.cx, &state).is_some() => {
                Ok(Move::Last(Body::Whole))
            }
            Body::Differ {
                state,
                wanted,
                events,
            } => {
                // Build the reply first, so that it shows the table as it was before the merge, as
                // in memberlist.
                let wanted = wanted.into_iter().collect_set();
                let entries = self
                    .cx
                    .table
                    .iter()
                    .filter(|(_, entry)| wanted.contains(&short_name(&entry.name)));
                let members: Vec<_> = entries.map(|(id, _)| id).collect();
                let answer = self.part_of_state(&members, &events);
                self.merge(peer, &state, None)?;
                // The summary follows the merge, because it confirms the late events in the request.
                let user_events = &self.serf.user_events;
                let summary = match Summary::read_from(&state.user_state) {
                    Some(request) if events == VISIT_TIMES => {
                        Some(user_events.visit_response(&self.cx, &request))
                    }
                    Some(_) => user_events.summary(),
                    None => None,
                };
                Ok(Move::Last(Body::State(answer.with(summary))))
            }
            Body::Nothing => Ok(Move::Over),
            Body::Same(_) | Body::List { .. } | Body::State(_) | Body::Whole => {
                Err(ExchangeError::Unexpected)
            }
        }
    }

    /// Handles the next turn of an exchange that this node started. A spot check has no stream.
    pub(in crate::node) fn continue_comparison(
        &mut self,
        stream: Option<StreamId>,
        peer: SocketAddr,
        body: Body,
    ) -> Result<Move, ExchangeError> {
        match body {
            Body::Same(theirs) => {
                self.cx.counters.push_pulls_same += 1;
                self.cx.note_same_state();
                self.anti_entropy.compared(&mut self.cx, peer, 0);
                self.merge_clocks(peer, &theirs)?;
                Ok(Move::Over)
            }
            Body::List {
                digest: theirs,
                members,
            } => {
                let theirs_by_name = members.into_iter().collect_set();
                let mut differ = Vec::new();
                let mut same = BTreeSet::new();
                for (id, entry) in self.cx.table.iter() {
                    let held = short_digest_of(&self.cx, entry);
                    if theirs_by_name.contains(&held) {
                        same.insert(held);
                    } else {
                        differ.push(id);
                    }
                }
                let wanted: Vec<_> = theirs_by_name
                    .difference(&same)
                    .map(|member| member.name)
                    .collect();
                self.anti_entropy
                    .compared(&mut self.cx, peer, differ.len().max(wanted.len()));
                let ours = self.digest(theirs.event_times.clone());
                let user_events = &self.serf.user_events;
                let (events, summary) = match user_events.visit_request(&self.cx, stream) {
                    Some(request) => (VISIT_TIMES, Some(request)),
                    None if same_events(&ours, &theirs) => (0..0, None),
                    None => (theirs.event_times, user_events.summary()),
                };
                let state = self.part_of_state(&differ, &events).with(summary);
                Ok(Move::Send(Body::Differ {
                    state,
                    wanted,
                    events,
                }))
            }
            Body::State(state) => {
                self.merge(peer, &state, None)?;
                let events = &mut self.serf.user_events;
                events.visit_answered(&mut self.cx, stream, &state.user_state);
                Ok(Move::Over)
            }
            Body::Whole => {
                let events = &mut self.serf.user_events;
                events.visit_answered(&mut self.cx, stream, &[]);
                self.cx.dial(
                    peer,
                    Receiver::Sender,
                    Purpose::PushPull {
                        join: false,
                        op: None,
                    },
                );
                Ok(Move::Over)
            }
            Body::Nothing => Ok(Move::Over),
            Body::Ask(_) | Body::Differ { .. } => Err(ExchangeError::Unexpected),
        }
    }

    /// Ends an exchange between equal states: only the Lamport clocks are merged.
    fn merge_clocks(&mut self, peer: SocketAddr, theirs: &Digest) -> Result<(), ExchangeError> {
        let [ltime, event_ltime, query_ltime] = theirs.clocks;
        let state = PushPullState {
            ltime,
            event_ltime,
            query_ltime,
            ..PushPullState::default()
        };
        let user_state = encoded(|out| SerfMessage::PushPull(state).encode(out));
        self.merge(
            peer,
            &PushPull::new(false, 0, Bytes::new(), user_state.into()),
            None,
        )
    }

    /// Encodes the state of the given members and the user events in the given range of Lamport
    /// times.
    fn part_of_state(&self, members: &[MemberId], events: &Range<u64>) -> Part {
        let entries = || members.iter().map(|id| &self.cx.table[*id]);
        let mut records = Vec::new();
        for entry in entries() {
            let proof = self.cx.proof_of(&entry.name);
            encode_record(
                entry.identity(),
                proof,
                entry.incarnation,
                entry.state,
                &mut records,
            );
        }
        let known = entries().filter(|entry| entry.status.is_some());
        let status_ltimes = known
            .map(|entry| (&*entry.name, entry.status_ltime))
            .collect();
        let left = entries().filter(|entry| entry.status == Some(Status::Left));
        let user_state = self.user_state_of(
            status_ltimes,
            left.map(|entry| &*entry.name).collect(),
            events,
        );
        let count = entries()
            .filter(|entry| entry.state != State::Forgotten)
            .count();
        Part {
            count,
            records,
            user_state,
        }
    }
}

impl AntiEntropy {
    fn compared(&mut self, cx: &mut Context, with: SocketAddr, differing: usize) {
        self.last_comparison = Some(Comparison {
            at: cx.now,
            with,
            differing,
        });
    }
}

/// Handles a member that has closed the stream instead of responding to a digest, as Serf does.
/// If Serf has replaced Thane on that host before any member noticed, only a full exchange
/// makes it refute the capabilities of its predecessor.
pub(in crate::node) fn rejoin_without_digest(cx: &mut Context, name: &Arc<str>, addr: SocketAddr) {
    // A member on a slow line turns a second comparison away like this. A full exchange would send it
    // all recent events.
    if cx.table.find(name).is_some_and(|id| cx.has_slow_line(id)) {
        return;
    }
    let purpose = Purpose::Ask {
        seq: cx.next_seq(),
        target: name.clone(),
        op: None,
    };
    cx.dial(addr, Receiver::Named(name), purpose);
}

/// Hashes everything that an exchange carries about a member. A suspect's hash differs on every
/// node.
fn digest_of(cx: &Context, entry: &Entry) -> u64 {
    let status = entry.status.map_or(7, |status| status as u64);
    let states = u64::from(entry.incarnation) << 8 | (entry.state as u64) << 4 | status;
    let accuser = match entry.state {
        State::Suspect => cx.table[cx.own].identity().digest(),
        _ => 0,
    };
    [states, entry.status_ltime, accuser]
        .iter()
        .fold(entry.identity().digest(), |sum, part| mix(sum ^ part))
}

fn short_digest_of(cx: &Context, entry: &Entry) -> MemberDigest {
    let state = digest_of(cx, entry);
    MemberDigest {
        name: short_name(&entry.name),
        state: (state ^ state >> 32) as u32,
    }
}

/// Ends an exchange that was meant for the previous owner of this node's address. The peer may
/// be in another cluster.
pub(in crate::node) fn end_misdirected_exchange(cx: &mut Context, peer: SocketAddr) -> Move {
    cx.drop_message(Subsystem::Memberlist, "state_for_another", || {
        format!(
            "{peer} tried to exchange state with a member that previously had this node's \
                 address; no state was sent"
        )
    });
    Move::nothing()
}

/// Returns whether both digests cover the same user events.
fn same_events(ours: &Digest, theirs: &Digest) -> bool {
    ours.event_times == theirs.event_times && ours.events == theirs.events
}
