//! Carries out a verdict on another log, once the evidence that it needs has arrived.
//!
//! * A member whose voter has a Raft log moves only after that voter has **released** it. The voter
//!   does so only if the other log has all its clients' writes, or if an operator has given them up.
//! * A verdict that rests on a quorum waits for a **check** of the voters, because a member list is
//!   wrong just after a pause, and lists voters that run but do not work. A working cluster then
//!   stores its refusal in the log's history, which spreads to all members.

use std::net::SocketAddr;

use super::REFUSALS_MAX;
use crate::api::delegate::Veto;
use crate::api::notice::{Level, Subsystem};
use crate::cluster_log::meeting::{Meeting, NewerWrites};
use crate::cluster_log::rules::{Refusal, Succession, Verdict};
use crate::cluster_log::{LogId, LogRefusal, LogView, Release, VoterCheck};
use crate::context::log::PendingMove;
use crate::context::packets::Receiver;
use crate::node::Node;
use crate::node::anti_entropy::raft_log::TWO_CLUSTERS;

/// Maximum number of logs whose refusal awaits the voters' responses. Any other log is checked at its
/// next meeting.
const UNCONFIRMED_MAX: usize = 8;

impl Node {
    /// Returns what this member's voter must know about the member's log, once there is one.
    #[doc(hidden)]
    pub fn log_view(&self) -> Option<LogView> {
        let state = &self.cx.log;
        let log = state.own.clone()?;
        let is_open = |id: &LogId| !log.lists(*id) && !state.history.has_refused(*id);
        Some(LogView {
            awaited: state.awaited.filter(is_open),
            release: state.pending_move.as_ref().map(PendingMove::release),
            history: state.history.clone(),
            newer_writes: state.newer_writes,
            log,
        })
    }

    /// Whether a verdict on another log is waiting for this member's voter, or for the other voters.
    #[doc(hidden)]
    pub fn is_judging_log(&self) -> bool {
        self.cx.log.pending_move.is_some() || !self.cx.log.unconfirmed.is_empty()
    }

    /// Moves to the peer's log, or asks the voter to release this one. Returns whether the node has moved.
    pub(super) fn follow(&mut self, meeting: Meeting, why: Succession, addr: SocketAddr) -> bool {
        // A log is marked as used before its first write. If this member has missed the mark, its voter
        // still keeps that write.
        if !meeting.lacks_raft_log && why != Succession::Unused {
            let state = &mut self.cx.log;
            state.has_changed |= state.pending_move.is_none();
            state
                .pending_move
                .get_or_insert(PendingMove { meeting, why, addr });
            return false;
        }
        self.move_to(&meeting, why);
        true
    }

    /// Ends an exchange with a peer while the voter decides. It will probably decide as it did before.
    pub(super) fn veto_for_now(&self, addr: SocketAddr) -> Veto {
        let name = &self.cx.config.name;
        Veto::new(match self.cx.log.refusals.get(&addr) {
            Some((_, refusal)) => refusal.reason.clone(),
            None => format!(
                "{name} has another Raft log, and its voter has yet to give that up; if that lasts, \
                 run 'thane doctor' on {name}"
            ),
        })
    }

    fn move_to(&mut self, Meeting { own, peer, .. }: &Meeting, why: Succession) {
        let mut log = peer.log.clone();
        let mut history = peer.history.clone();
        let reason = match why {
            Succession::Recovered => "the voters were recovered",
            Succession::Replaced => "an operator has replaced it",
            Succession::Surrendered => {
                // This brings along the members that have missed the operator's command.
                log.add_replaced(&[own.log.id]);
                history.choices.adopt(own.log.id, log.id);
                "an operator has given it up"
            }
            Succession::Unused => {
                log.add_replaced(&[own.log.id]);
                "it was never used"
            }
        };
        self.cx
            .notice(Level::Warn, Subsystem::Serf, "log_changed", None, || {
                format!(
                    "leaving Raft log {} for {}'s log {}, because {reason}",
                    own.log.id, peer.name, log.id
                )
            });
        self.update_log_and_history(log, &history);
    }

    fn take_pending_move(&mut self, to: LogId) -> Option<PendingMove> {
        let pending = &mut self.cx.log.pending_move;
        pending.take_if(|it| it.meeting.peer.log.id == to)
    }

    pub(super) fn voter_released(&mut self, to: LogId) {
        self.cx.log.voter_has_log = Some(false);
        if let Some(PendingMove { meeting, why, addr }) = self.take_pending_move(to) {
            self.move_to(&meeting, why);
            self.meet_again(addr);
        }
    }

    pub(super) fn voter_kept_log(&mut self, to: LogId, count: u64) {
        let Some(PendingMove {
            mut meeting, addr, ..
        }) = self.take_pending_move(to)
        else {
            return;
        };
        let writes = NewerWrites { than: to, count };
        meeting.own.newer_writes = Some(writes);
        let reported = self.cx.log.newer_writes.replace(writes);
        let veto = self.refuse(meeting, Refusal::NewerWrites, addr);
        if reported.is_none_or(|it| it.than != to) {
            self.cx
                .notice(Level::Error, Subsystem::Serf, "log_kept", None, || {
                    veto.to_string()
                });
            // The other side's operator must see what an adoption would cost.
            self.meet_again(addr);
        }
    }

    pub(super) fn voter_reported(&mut self, has_log: bool) {
        let state = &mut self.cx.log;
        let before = state.voter_has_log.replace(has_log);
        if has_log || before == Some(false) {
            return;
        }
        // The node starts before its voter, and may have judged a peer on its behalf.
        state.refusals.clear();
        state.newer_writes = None;
        if let Some(pending) = state.pending_move.take() {
            self.meet_again(pending.addr);
        }
    }

    pub(super) fn meet_again(&mut self, addr: SocketAddr) {
        self.cx
            .dial(addr, Receiver::Anyone, self.cx.join_purpose(None));
    }

    pub(super) fn refuse(&mut self, meeting: Meeting, refusal: Refusal, addr: SocketAddr) -> Veto {
        let Meeting { own, peer, .. } = &meeting;
        let name = &peer.name;
        let reason = format!(
            "{TWO_CLUSTERS}, each with its own voters ({}; {}): {name} has Raft log {}, and {} has {}. {}",
            peer.voters.join(", "),
            own.voters.join(", "),
            peer.log.id,
            own.name,
            own.log.id,
            refusal.remedy(&meeting, self.cx.own_addr(), addr),
        );
        self.cx.counters.merges_refused += u64::from(!meeting.awaits_peer());
        self.keep_out(LogRefusal {
            name: name.clone(),
            addr,
            reason: reason.clone(),
            log: peer.log.id,
            newer_writes: meeting.newer_writes_of_peer(),
            has_quorum: peer.lists_quorum && meeting.is_refused_by_source(),
            is_successor: meeting.is_recovery() || meeting.is_adopted_by_operator(),
        });

        let state = &mut self.cx.log;
        let before = state.awaited;
        if meeting.suspends_elections() {
            state.awaited = Some(peer.log.id);
        } else {
            state.awaited.take_if(|id| *id == peer.log.id);
        }
        state.has_changed |= state.awaited != before;

        if meeting.is_lasting_refusal() || meeting.would_follow_without_quorum() {
            self.check_voters(meeting, addr);
        }
        Veto::new(reason)
    }

    /// Remembers a refused peer, and stops listing it as a member.
    pub(super) fn keep_out(&mut self, refusal: LogRefusal) {
        let addr = refusal.addr;
        if self.cx.log.refusals.len() >= REFUSALS_MAX {
            self.cx.log.refusals.pop_first();
        }
        if self.cx.is_own_address(addr) {
            return;
        }
        let member = self.cx.table.find(&refusal.name);
        self.cx.log.refusals.insert(addr, (self.cx.now, refusal));
        if let Some(id) = member
            && self.cx.table[id].is_live()
            && self.cx.table[id].reached_at() == addr
        {
            self.detector.disown(&mut self.cx, id);
        }
    }

    /// Has the driver query the voters on which a refusal rests, unless it is doing that already.
    fn check_voters(&mut self, meeting: Meeting, addr: SocketAddr) {
        let log = &mut self.cx.log;
        let refused = meeting.peer.log.id;
        if log.unconfirmed.contains_key(&refused) || log.unconfirmed.len() >= UNCONFIRMED_MAX {
            return;
        }
        let voters = meeting.own.voters.clone();
        log.new_checks.push(VoterCheck { refused, voters });
        log.unconfirmed.insert(refused, (addr, meeting));
        log.has_changed = true;
    }

    /// Applies the rules again, as if only the voters that work were alive.
    pub(super) fn voters_responded(&mut self, refused: LogId, voters: Vec<String>) {
        let unconfirmed = self.cx.log.unconfirmed.remove(&refused);
        let Some(((addr, mut meeting), own)) = unconfirmed.zip(self.cx.log.own.clone()) else {
            return;
        };
        meeting.own.log = own;
        meeting.own.history.clone_from(&self.cx.log.history);
        let may_follow = meeting.would_follow_without_quorum();
        let meeting = meeting.with_working(voters);

        if meeting.is_lasting_refusal() {
            self.store_refusal(&meeting);
            // The refused side marks itself, which it should do before it meets a member that is away.
            self.meet_again(addr);
        } else if let Verdict::Follow(why) = meeting.verdict()
            && may_follow
            && self.follow(meeting, why, addr)
        {
            self.meet_again(addr);
        }
    }

    fn store_refusal(&mut self, meeting: &Meeting) {
        let Meeting { own, peer, .. } = meeting;
        self.cx.notice(
            Level::Warn,
            Subsystem::Serf,
            "recovery_refused",
            None,
            || {
                format!(
                    "this cluster's voters work, so it does not follow {}'s recovered Raft log {} \
                 until an operator decides otherwise; see 'thane doctor'",
                    peer.name, peer.log.id
                )
            },
        );
        self.update_log_and_history(own.log.clone(), &meeting.history_with_refusal());
    }
}

impl PendingMove {
    fn release(&self) -> Release {
        let Meeting { own, peer, .. } = &self.meeting;
        let is_ordered = self.why == Succession::Surrendered || own.newer_writes.is_some();
        Release {
            to: peer.log.id,
            cover: (!is_ordered).then(|| peer.history.cover_of(own.log.id).unwrap_or_default()),
        }
    }
}
