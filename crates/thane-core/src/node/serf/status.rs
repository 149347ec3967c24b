//! Serf's view of members: applying the detector's changes, intents, reaping and reconnecting.
//!
//! Source: Serf `serf.go` (handleNodeJoin, handleNodeLeave, handleNodeUpdate,
//! handleNodeLeaveIntent, handleNodeJoinIntent, handlePrune, reap, reconnect).

use std::sync::Arc;
use std::time::Duration;

use thane_wire::serf::{Join, Leave, SerfMessage};

use crate::api::event::{Cause, Event, Path};
use crate::api::member::Status;
use crate::api::notice::{Level, Subsystem};
use crate::context::packets::Receiver;
use crate::context::queues::Queue;
use crate::context::recent_intents::{IntentKind, Upsert};
use crate::context::streams::Purpose;
use crate::context::{Context, LifeState};
use crate::gossip::lamport::LamportJump;
use crate::layer::Heard;
use crate::node::Node;
use crate::node::detector::FailureDetector;
use crate::node::detector::probe::TCP_PING_PROTOCOL_MIN;
use crate::node::serf::Serf;
use crate::timers::Timer;
use crate::util::encoded;
use crate::util::formulas::reconnect_chance;
use crate::util::member_id::MemberId;

/// Maximum number of members notified per reaper pass that they are listed as leaving.
const QUERIED_MAX: usize = 64;

impl Node {
    // ---- messages ----

    /// Handles a Serf message that was gossiped or sent directly.
    pub(in crate::node) fn serf_message(&mut self, payload: &[u8], via: Path) {
        if payload.is_empty() {
            return;
        }
        let message = match SerfMessage::decode(payload) {
            Ok(message) => message,
            Err(error) => {
                self.cx
                    .drop_message(Subsystem::Serf, "serf_message_dropped", || {
                        format!("dropped a message of type {}: {error}", payload[0])
                    });
                return;
            }
        };
        let news = match &message {
            SerfMessage::Leave(leave) => {
                let news = self.serf.leave_intent(&mut self.cx, leave, via);
                news.then_some(Queue::Intents)
            }
            SerfMessage::Join(join) => {
                // In a crowd, state exchanges carry the intents of new members, but a refuted leave
                // is still urgent.
                let status = self
                    .cx
                    .table
                    .find(join.node)
                    .and_then(|id| self.cx.table[id].status);
                let can_wait =
                    self.cx.is_in_crowd() && matches!(status, None | Some(Status::Alive));
                let news = self
                    .serf
                    .join_intent(&mut self.cx, join.ltime, join.node, via);
                (news && !can_wait).then_some(Queue::Intents)
            }
            SerfMessage::UserEvent(_) if self.awaits_history() => {
                self.serf.first_join.hold(&mut self.cx, payload, via);
                None
            }
            SerfMessage::UserEvent(event) => {
                let heard = self
                    .serf
                    .user_events
                    .receive_message(&mut self.cx, event, payload);
                (heard == Heard::News).then_some(Queue::Events)
            }
            SerfMessage::Query(query) => self
                .serf
                .query_arrived(&mut self.cx, query)
                .then_some(Queue::Queries),
            SerfMessage::QueryResponse(response) => {
                self.serf.queries.response(&mut self.cx, response);
                None
            }
            SerfMessage::Relay(relay) => {
                Serf::relay_arrived(&mut self.cx, relay);
                None
            }
            _ => {
                self.cx
                    .drop_message(Subsystem::Serf, "serf_message_dropped", || {
                        format!(
                            "dropped a message of type {}, which is not valid on its own",
                            payload[0]
                        )
                    });
                None
            }
        };
        // Forward the original bytes, so that unknown keys survive.
        if let Some(queue) = news {
            self.cx.queue_serf(queue, payload, None);
        }
    }
}

impl Serf {
    /// Handles a leave intent. Returns whether to gossip it further.
    pub(in crate::node) fn leave_intent(
        &mut self,
        cx: &mut Context,
        leave: &Leave<'_>,
        via: Path,
    ) -> bool {
        if self.clock.witness(leave.ltime) == Err(LamportJump) {
            cx.refuse_jump(leave.ltime);
            return false;
        }
        let Some(id) = Self::serf_knows(cx, leave.node) else {
            self.lost.forget(cx, leave.node);
            cx.inherited.remove_now(leave.node, leave.ltime, cx.now);
            return Self::remember_intent(cx, leave.node, IntentKind::Leave, leave.ltime);
        };
        let held = cx.table[id].status_ltime;
        if id == cx.own && cx.life == LifeState::Alive {
            // This node is not leaving, so it refutes the intent instead of forwarding it. Differs
            // from Serf: it ignores a force-leave with exactly the time of its own join intent, so
            // members that received the leave first keep showing it as leaving.
            if leave.ltime >= held && leave.ltime > 0 {
                self.send_join_intent(cx);
            }
            return false;
        }
        if leave.ltime <= held {
            return false;
        }
        cx.counters.intents_accepted += 1;
        // Update the time even if nothing else changes, or the intent would circulate forever.
        cx.table[id].status_ltime = leave.ltime;
        let cause = Cause::LeaveIntent {
            ltime: leave.ltime,
            via,
        };
        match cx.table[id].status {
            Some(Status::Alive) => {
                cx.set_status(id, Some(Status::Leaving));
                cx.record(id, &cause);
            }
            Some(Status::Failed) => cx.member_left(id, cause),
            Some(Status::Leaving | Status::Left) => {}
            None => return false,
        }
        if !leave.prune
            && cx.table[id].status == Some(Status::Left)
            && let Some(intent) = cx.leave_intent_held(id)
        {
            // The leave message or death notice arrived first, and may still be queued.
            cx.statements.escort(&cx.table[id].name, intent);
        }
        if leave.prune {
            Self::prune(cx, id);
        }
        true
    }

    /// Handles a join intent, which means that the member is back or never left. Returns whether to
    /// gossip it further.
    pub(in crate::node) fn join_intent(
        &mut self,
        cx: &mut Context,
        ltime: u64,
        node: &str,
        via: Path,
    ) -> bool {
        if self.clock.witness(ltime) == Err(LamportJump) {
            cx.refuse_jump(ltime);
            return false;
        }
        let Some(id) = Self::serf_knows(cx, node) else {
            return Self::remember_intent(cx, node, IntentKind::Join, ltime);
        };
        if ltime <= cx.table[id].status_ltime {
            return false;
        }
        cx.counters.intents_accepted += 1;
        cx.table[id].status_ltime = ltime;
        let cause = Cause::JoinIntent { ltime, via };
        match cx.table[id].status {
            Some(Status::Leaving) => {
                cx.set_status(id, Some(Status::Alive));
                cx.record(id, &cause);
            }
            // A live member was marked as failed (see `steady`) and then force-left, and is now
            // refuting that.
            Some(Status::Left) if cx.table[id].is_live() => cx.member_joined(id, cause),
            _ => {}
        }
        true
    }

    /// Handles a member that a peer lists as left with the status time `listed`. The real time of
    /// the leave is unknown, so it is applied at `listed + 1` to take effect.
    ///
    /// Differs from Serf: if the member is live here, a list that is no newer than this node's
    /// state is ignored, since the peer does not yet know that the member has returned. And if the
    /// member is already leaving or left here, the time is not incremented. In Serf, it grows by
    /// one with every exchange and overtakes real intents.
    pub(in crate::node) fn listed_as_left(
        &mut self,
        cx: &mut Context,
        name: &str,
        listed: u64,
        via: Path,
    ) {
        let mut ltime = listed.saturating_add(1);
        if let Some(id) = Self::serf_knows(cx, name)
            && id != cx.own
        {
            let entry = &cx.table[id];
            if entry.is_live() && listed <= entry.status_ltime {
                return;
            }
            if matches!(entry.status, Some(Status::Leaving | Status::Left)) {
                ltime = listed;
            }
        }
        self.leave_intent(
            cx,
            &Leave {
                ltime,
                node: name,
                prune: false,
            },
            via,
        );
    }

    /// Refutes with a join intent if a peer has a later status time for this node than the node
    /// itself has. That time comes from a previous run or from a leave intent that this node
    /// missed, so the peer may show it as leaving.
    ///
    /// Differs from Serf: it silently adopts the time, and then has no way to refute.
    pub(in crate::node) fn refute_peer_status(&mut self, cx: &mut Context, ltime: u64) {
        if ltime > cx.table[cx.own].status_ltime && cx.life == LifeState::Alive {
            self.send_join_intent(cx);
        }
    }

    fn serf_knows(cx: &Context, name: &str) -> Option<MemberId> {
        cx.table
            .find(name)
            .filter(|id| cx.table[*id].status.is_some())
    }

    fn remember_intent(cx: &mut Context, name: &str, kind: IntentKind, ltime: u64) -> bool {
        let interner = cx.config.interner.as_ref();
        let named = |name: &str| {
            interner
                .and_then(|interner| interner.name(name))
                .unwrap_or_else(|| name.into())
        };
        match cx.recent_intents.upsert(name, kind, ltime, cx.now, named) {
            Upsert::News => true,
            Upsert::Old => false,
            Upsert::Refused => {
                cx.counters.recent_intents_dropped += 1;
                false
            }
        }
    }

    /// Sends a join intent, after a join or to refute a leave. A node that really is leaving sends
    /// none, since it would override the leave.
    pub(in crate::node) fn send_join_intent(&mut self, cx: &mut Context) {
        if cx.life != LifeState::Alive {
            return;
        }
        let ltime = self.clock.time();
        let own = cx.own_name();
        self.join_intent(cx, ltime, &own, Path::Local);
        let message = encoded(|out| SerfMessage::Join(Join { ltime, node: &own }).encode(out));
        cx.queue_serf(Queue::Intents, &message, None);
    }

    /// Prunes a member after a force-leave. A member that is still leaving gets time to finish
    /// first.
    ///
    /// Differs from Serf: it holds its membership lock while it waits, and then erases the member
    /// even if it has refuted.
    fn prune(cx: &mut Context, id: MemberId) {
        if cx.table[id].status == Some(Status::Leaving) {
            let wait = cx.config.broadcast_timeout + cx.config.leave_propagate_delay;
            let name = cx.table[id].name.clone();
            if cx.awaiting_prune.insert(name.clone()) {
                cx.timers.set(cx.now + wait, Timer::PruneWait { name });
            }
        } else {
            Self::erase_unless_live(cx, id);
        }
    }

    pub(in crate::node) fn prune_wait_ended(cx: &mut Context, name: &Arc<str>) {
        cx.awaiting_prune.remove(name);
        if let Some(id) = Self::serf_knows(cx, name) {
            Self::erase_unless_live(cx, id);
        }
    }

    pub(in crate::node) fn erase_unless_live(cx: &mut Context, id: MemberId) {
        if id != cx.own && !cx.table[id].is_live() {
            Self::erase(cx, id, Cause::Pruned);
        }
    }

    fn erase(cx: &mut Context, id: MemberId, cause: Cause) {
        cx.emit(id, Event::Reaped, cause);
        cx.set_status(id, None);
        cx.table.remove_if_unknown(id);
    }

    /// Reaps members that have been gone long enough, and expired intents.
    pub(in crate::node) fn reap_tick(&mut self, cx: &mut Context) {
        cx.timers
            .set(cx.now + cx.config.reap_interval, Timer::ReapTick);
        let lists = [
            (cx.table.failed().to_vec(), cx.config.reconnect_timeout),
            (cx.table.left().to_vec(), cx.config.tombstone_timeout),
        ];
        for (list, timeout) in lists {
            for id in list {
                if cx.table[id].is_live() {
                    // An unsteady member is alive.
                    continue;
                }
                let after = cx.now.since(cx.table[id].gone_since());
                let timeout = Self::forget_after(cx, id, timeout);
                if after > timeout && id != cx.own {
                    self.lost.timed_out(cx, id);
                    Self::erase(cx, id, Cause::TimedOut { after });
                }
            }
        }
        cx.recent_intents
            .reap(cx.now, cx.config.recent_intent_timeout);
        Self::remind_leaving_members(cx);
    }

    /// Returns how long to remember a departed member. The delegate can override the default.
    fn forget_after(cx: &Context, id: MemberId, default: Duration) -> Duration {
        match &cx.config.delegate {
            Some(delegate) => delegate.forget_after(&cx.table[id].view(), default),
            None => default,
        }
    }

    /// Sends the leave intent directly to members that have been leaving for longer than any leave
    /// takes but still acknowledge probes, so that they can refute. They have missed the intent,
    /// which is gossiped only a limited number of times.
    fn remind_leaving_members(cx: &mut Context) {
        if cx.table.leaving() == 0 {
            return;
        }
        let enough = 2 * cx.config.broadcast_timeout + cx.config.leave_propagate_delay;
        let own = cx.own;
        let now = cx.now;
        let overdue = cx.table.iter().filter(|(id, entry)| {
            *id != own
                && entry.status == Some(Status::Leaving)
                && entry.is_live()
                && now.since(entry.gone_since()) > enough
        });
        let overdue: Vec<_> = overdue.map(|(id, _)| id).take(QUERIED_MAX).collect();
        for id in overdue {
            let name = cx.table[id].name.clone();
            let ltime = cx.table[id].status_ltime;
            let to = cx.table[id].reached_at();
            let mut message = Vec::new();
            SerfMessage::Leave(Leave {
                ltime,
                node: &name,
                prune: false,
            })
            .encode(&mut message);
            cx.send_serf_directly(to, &name, &message);
        }
    }

    /// Occasionally tries to reach one failed member. The cluster as a whole tries each about once
    /// per interval.
    ///
    /// Differs from Serf: the member's name is verified first. Its address may now belong to a
    /// member of another cluster, and a state exchange would merge the two clusters.
    pub(in crate::node) fn reconnect_tick(cx: &mut Context) {
        cx.timers
            .set(cx.now + cx.config.reconnect_interval, Timer::ReconnectTick);
        let failed = cx.table.failed();
        if failed.is_empty() || cx.life != LifeState::Alive {
            return;
        }
        let chance = reconnect_chance(cx.table.with_status(), failed.len(), cx.table.left().len());
        let at = cx.rng.below(failed.len());
        if cx.rng.unit() > f64::from(chance) {
            return;
        }
        let failed = cx.table.failed()[at];
        let entry = &cx.table[failed];
        let to = entry.reached_at();
        let name = entry.name.clone();
        let says_its_name = entry.protocol_max() >= TCP_PING_PROTOCOL_MIN;
        if cx
            .table
            .iter()
            .any(|(id, other)| id != failed && other.is_live() && other.reached_at() == to)
        {
            // Another member has the address now, so the failed member is not there.
            return;
        }
        // If the member has two addresses, pick one at random.
        let to = FailureDetector::alternate_address(cx, failed)
            .filter(|_| cx.rng.below(2) == 0)
            .unwrap_or(to);
        cx.notice(
            Level::Info,
            Subsystem::Serf,
            "reconnect",
            Some(name.clone()),
            || format!("trying to reach failed member {name} at {to}"),
        );
        let purpose = if says_its_name {
            Purpose::Ask {
                seq: cx.next_seq(),
                target: name,
                op: None,
            }
        } else {
            cx.join_purpose(None)
        };
        cx.dial(to, Receiver::Member(failed), purpose);
    }
}

#[cfg(test)]
mod tests;
