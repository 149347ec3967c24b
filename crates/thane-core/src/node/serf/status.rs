//! Serf's view of members: what the detector's changes mean, intents, forgetting, reconnecting.
//!
//! Source: Serf `serf.go` (handleNodeJoin, handleNodeLeave, handleNodeUpdate, handleNodeLeaveIntent, handleNodeJoinIntent,
//! handlePrune, reap, reconnect).

use std::sync::Arc;
use std::time::Duration;

use thane_wire::serf::{Join, Leave, SerfMessage};

use crate::context::Context;
use crate::context::LifeState;
use crate::context::queues::Queue;
use crate::context::recent_intents::{IntentKind, Upsert};
use crate::context::streams::Purpose;
use crate::event::{Cause, Event, Path};
use crate::formulas::reconnect_chance;
use crate::lamport::LamportJump;
use crate::layer::Heard;
use crate::member::Status;
use crate::member_id::MemberId;
use crate::node::Node;
use crate::node::detector::FailureDetector;
use crate::node::detector::probe::TCP_PING_PROTOCOL_MIN;
use crate::node::serf::Serf;
use crate::notice::{Level, Subsystem};
use crate::timers::Timer;

/// The most members that are told in one pass of the reaper that they are leaving.
const ASKED_AT_ONCE_MAX: usize = 64;

impl Node {
    // ---- messages ----

    /// A message of Serf's layer, from gossip or sent directly.
    pub(in crate::node) fn serf_message(&mut self, payload: &[u8], via: Path) {
        if payload.is_empty() {
            return;
        }
        let message = match SerfMessage::decode(payload) {
            Ok(message) => message,
            Err(error) => {
                self.cx.drop_message(Subsystem::Serf, "serf_message_dropped", || {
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
                self.serf.join_intent(&mut self.cx, join.ltime, join.node, via).then_some(Queue::Intents)
            }
            SerfMessage::UserEvent(_) if self.history_may_come() => {
                self.cx.counters.user_events_unwanted += 1;
                None
            }
            SerfMessage::UserEvent(event) => {
                let heard: Heard = self.serf.user_events.hear_message(&mut self.cx, event, payload);
                (heard == Heard::News).then_some(Queue::Events)
            }
            SerfMessage::Query(query) => {
                self.serf.query_arrived(&mut self.cx, query).then_some(Queue::Queries)
            }
            SerfMessage::QueryResponse(response) => {
                self.serf.queries.response(&mut self.cx, response);
                None
            }
            SerfMessage::Relay(relay) => {
                Serf::relay_arrived(&mut self.cx, relay);
                None
            }
            _ => {
                self.cx.drop_message(Subsystem::Serf, "serf_message_dropped", || {
                    format!("dropped a message of type {}, which does not travel by itself", payload[0])
                });
                None
            }
        };
        // Gossiped on byte by byte, so that unknown keys survive.
        if let Some(queue) = news {
            self.cx.queue_serf(queue, payload, None);
        }
    }

    // ---- intents ----

    // ---- forgetting ----

    // ---- reconnecting ----
}

impl Serf {
    /// Handles a leave intent. Returns whether to gossip it on.
    pub(in crate::node) fn leave_intent(&mut self, cx: &mut Context, leave: &Leave<'_>, via: Path) -> bool {
        if self.clock.witness(leave.ltime) == Err(LamportJump) {
            cx.refuse_jump(leave.ltime);
            return false;
        }
        let Some(id) = Self::serf_knows(cx, leave.node) else {
            self.lost.forget(cx, leave.node);
            return Self::remember_intent(cx, leave.node, IntentKind::Leave, leave.ltime);
        };
        let held = cx.table[id].status_ltime;
        if id == cx.own && cx.life == LifeState::Alive {
            // This node is not leaving, so it refutes, and does not pass the intent on. Differs from Serf: it ignores
            // a forced leave with the very time of its own join intent, and members that received the leave first
            // show it as leaving from then on.
            if leave.ltime >= held && leave.ltime > 0 {
                self.send_join_intent(cx);
            }
            return false;
        }
        if leave.ltime <= held {
            return false;
        }
        cx.counters.intents_accepted += 1;
        // Always, even if nothing else changes: otherwise the intent would go round for ever.
        cx.table[id].status_ltime = leave.ltime;
        let cause = Cause::LeaveIntent { ltime: leave.ltime, via };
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
            // The goodbye or the death notice came first and may still be waiting.
            cx.statements.escort(&cx.table[id].name, intent);
        }
        if leave.prune {
            Self::prune(cx, id);
        }
        true
    }

    /// Handles a join intent: the member is back, or was never away. Returns whether to gossip it on.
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
            // The member was marked as failed although it is alive (see `steady`), and then force-left: it refutes.
            Some(Status::Left) if cx.table[id].is_live() => cx.member_joined(id, cause),
            _ => {}
        }
        true
    }

    /// A peer lists a member as left, with the status time that it has. The true time of the leave is unknown, so one
    /// past the status time makes it count.
    ///
    /// Differs from Serf: about a member that is live here, a list that is no newer than this node's state is
    /// ignored. It comes from a peer that does not know yet that the member has returned. And if the member is
    /// leaving or left here too, nothing needs to count: in Serf its status time grows by one with every exchange,
    /// and overtakes real intents.
    pub(in crate::node) fn listed_as_left(&mut self, cx: &mut Context, name: &str, listed: u64, via: Path) {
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
        self.leave_intent(cx, &Leave { ltime, node: name, prune: false }, via);
    }

    /// A peer has a later status time for this node than the node itself: from an earlier life, or from a leave
    /// intent that this node has missed, so that the peer may show it as leaving. It refutes with a join intent.
    ///
    /// Differs from Serf: it adopts the time silently, and then has nothing with which to refute.
    pub(in crate::node) fn peer_holds_of_us(&mut self, cx: &mut Context, ltime: u64) {
        if ltime > cx.table[cx.own].status_ltime && cx.life == LifeState::Alive {
            self.send_join_intent(cx);
        }
    }

    fn serf_knows(cx: &Context, name: &str) -> Option<MemberId> {
        cx.table.find(name).filter(|id| cx.table[*id].status.is_some())
    }

    fn remember_intent(cx: &mut Context, name: &str, kind: IntentKind, ltime: u64) -> bool {
        let interner = cx.config.interner.as_ref();
        let named = |name: &str| interner.and_then(|it| it.name(name)).unwrap_or_else(|| name.into());
        match cx.recent_intents.upsert(name, kind, ltime, cx.now, named) {
            Upsert::News => true,
            Upsert::Old => false,
            Upsert::Refused => {
                cx.counters.recent_intents_dropped += 1;
                false
            }
        }
    }

    /// Sends a join intent: after a join, and to refute a leave. A node that is in fact leaving sends none, since its
    /// leave must stay the last word.
    pub(in crate::node) fn send_join_intent(&mut self, cx: &mut Context) {
        if cx.life != LifeState::Alive {
            return;
        }
        let ltime = self.clock.time();
        let own = cx.own_name();
        self.join_intent(cx, ltime, &own, Path::Local);
        let mut message = Vec::new();
        SerfMessage::Join(Join { ltime, node: &own }).encode(&mut message);
        cx.queue_serf(Queue::Intents, &message, None);
    }

    /// Force-leave with prune: a member that is still leaving first gets the time to finish.
    ///
    /// Differs from Serf: it waits holding its membership lock, and then erases even a member that has refuted meanwhile.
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

    pub(in crate::node) fn prune_wait_over(cx: &mut Context, name: &Arc<str>) {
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

    /// Forgets members that have been gone for long enough, and old intents.
    pub(in crate::node) fn reap_tick(&mut self, cx: &mut Context) {
        cx.timers.set(cx.now + cx.config.reap_interval, Timer::ReapTick);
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
        cx.recent_intents.reap(cx.now, cx.config.recent_intent_timeout);
        Self::ask_the_leaving(cx);
    }

    /// How long a member that is gone is remembered: the application may know better.
    fn forget_after(cx: &Context, id: MemberId, default: Duration) -> Duration {
        match &cx.config.delegate {
            Some(delegate) => delegate.forget_after(&cx.table[id].view(), default),
            None => default,
        }
    }

    /// Members that have been leaving for longer than any leave takes, and still answer probes, have missed the
    /// intent about them, which is gossiped only so many times. They are told directly, so that they can refute.
    fn ask_the_leaving(cx: &mut Context) {
        if cx.table.leaving() == 0 {
            return;
        }
        let enough = 2 * cx.config.broadcast_timeout + cx.config.leave_propagate_delay;
        let (own, now) = (cx.own, cx.now);
        let overdue = cx.table.iter().filter(|(id, entry)| {
            *id != own
                && entry.status == Some(Status::Leaving)
                && entry.is_live()
                && now.since(entry.gone_since()) > enough
        });
        let overdue: Vec<MemberId> = overdue.map(|(id, _)| id).take(ASKED_AT_ONCE_MAX).collect();
        for id in overdue {
            let (name, ltime, to) =
                (cx.table[id].name.clone(), cx.table[id].status_ltime, cx.table[id].reached_at());
            let mut message = Vec::new();
            SerfMessage::Leave(Leave { ltime, node: &name, prune: false }).encode(&mut message);
            cx.send_serf_directly(to, &name, &message);
        }
    }

    /// Now and then, tries to reach one failed member. The whole cluster together tries each about once an interval.
    ///
    /// Differs from Serf: the member is asked for its name first. Its address may have gone to a member of some other cluster, and an
    /// exchange of state would make one of the two.
    pub(in crate::node) fn reconnect_tick(cx: &mut Context) {
        cx.timers.set(cx.now + cx.config.reconnect_interval, Timer::ReconnectTick);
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
        let (to, name, says_its_name) =
            (entry.reached_at(), entry.name.clone(), entry.protocol_max() >= TCP_PING_PROTOCOL_MIN);
        if cx.table.iter().any(|(id, other)| id != failed && other.is_live() && other.reached_at() == to) {
            // Another member has the address now, so the failed one is not there.
            return;
        }
        // A member with two addresses is tried at both in turn.
        let to = FailureDetector::other_way(cx, failed).filter(|_| cx.rng.below(2) == 0).unwrap_or(to);
        cx.notice(Level::Info, Subsystem::Serf, "reconnect", Some(name.clone()), || {
            format!("trying to reach failed member {name} at {to}")
        });
        let purpose = if says_its_name {
            Purpose::Ask { seq: cx.next_seq(), target: name, op: None }
        } else {
            cx.join_purpose(None)
        };
        cx.dial(to, purpose, cx.config.tcp_timeout);
    }
}

#[cfg(test)]
mod tests;
