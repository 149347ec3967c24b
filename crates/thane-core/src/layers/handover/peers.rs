//! Which members can take a stopping member's data, and whether any is left that could.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::api::event::{Cause, Event};
use crate::api::member::Status;
use crate::context::Context;
use crate::context::slow_lines::is_slow;
use crate::layers::replication::HANDOVER_LAYER;
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::util::time::Time;

/// Announced by a member that persists its replicas. No layer has this number.
pub(super) const HAS_DISK: Capabilities = Capabilities::layer(26);
/// Announced by a member that responds to [requests](super::messages::Request).
pub(super) const RESPONDS: Capabilities = Capabilities::layer(HANDOVER_LAYER);

/// Whether a member has a disk, and has not left.
pub(super) fn keeps_disk(cx: &Context, name: &str) -> bool {
    cx.table.find(name).is_some_and(|id| {
        let entry = &cx.table[id];
        entry.abilities.has(HAS_DISK)
            && matches!(entry.status, Some(Status::Alive | Status::Failed))
    })
}

/// What the member list does not show about the members that are gone.
#[derive(Debug, Default)]
pub(super) struct Peers {
    /// The listed members that announced their shutdown, and have not returned.
    stopped: BTreeSet<Arc<str>>,
    has_met_any: bool,
    /// Whether a member that may still be running was reaped, and no member has joined since.
    has_forgotten_any: bool,
}

impl Peers {
    /// Returns whether another member has joined or returned.
    pub(super) fn member_changed(&mut self, cx: &Context, event: &Event) -> bool {
        match event {
            Event::Unreachable(change) if change.cause == Cause::Stopping => {
                self.stopped.insert(Arc::clone(&change.member.name));
            }
            Event::Joined(change) | Event::Reachable(change) | Event::Refuted(change)
                if *change.member.name != *cx.config.name =>
            {
                self.stopped.remove(&change.member.name);
                self.has_met_any = true;
                self.has_forgotten_any = false;
                return true;
            }
            Event::Reaped(change) => {
                let has_stopped = self.stopped.remove(&change.member.name);
                self.has_forgotten_any |= change.member.status == Status::Failed && !has_stopped;
            }
            _ => {}
        }
        false
    }

    /// Adds the members that have reported a stop directly.
    pub(super) fn except<'a>(&'a self, stopping: &'a BTreeSet<Arc<str>>) -> Remaining<'a> {
        Remaining {
            peers: self,
            stopping,
        }
    }
}

/// The other members that have neither left nor announced a stop.
#[derive(Debug, Clone, Copy)]
pub(super) struct Remaining<'a> {
    peers: &'a Peers,
    stopping: &'a BTreeSet<Arc<str>>,
}

impl Remaining<'_> {
    pub(super) fn has(self, entry: &Entry) -> bool {
        matches!(entry.status, Some(Status::Alive | Status::Failed))
            && !self.peers.stopped.contains(&entry.name)
            && !self.stopping.contains(&entry.name)
    }

    /// Whether this member is the last with a capability. Silence is no evidence of that: a failed
    /// member may be running, and so may a seed that has never responded.
    pub(super) fn are_all_gone(self, cx: &Context, capability: Capabilities) -> bool {
        let search = cx.search_progress();
        let is_searching = search.has_failed || search.deadline.is_some();
        let misses_members =
            self.peers.has_forgotten_any || is_searching && !self.peers.has_met_any;
        let mut others = cx.table.iter().filter(|(id, _)| *id != cx.own);
        !misses_members && !others.any(|(_, it)| it.abilities.has(capability) && self.has(it))
    }

    /// When the last of these members failed, if there are any and all have failed.
    pub(super) fn alone_since(self, cx: &Context) -> Option<Time> {
        let others = cx
            .table
            .iter()
            .filter(|(id, it)| *id != cx.own && self.has(it));
        let mut latest = None;
        for (_, entry) in others {
            if entry.status != Some(Status::Failed) {
                return None;
            }
            latest = latest.max(Some(entry.gone_since()));
        }
        latest
    }

    /// Chooses up to `count` members that may take a layer's data, among the best that there are.
    /// The members that are `unable` to keep data do not count, and those that were `tried` come last.
    pub(super) fn choose(
        self,
        cx: &mut Context,
        layer: u8,
        count: usize,
        unable: &BTreeSet<Arc<str>>,
        tried: &BTreeSet<Arc<str>>,
    ) -> Vec<Arc<str>> {
        let own = cx.own;
        let marks = &cx.marks;
        let rank = |id, entry: &Entry| {
            let abilities = entry.abilities;
            let is_candidate = id != own
                && entry.is_live()
                && abilities.shares_layer(layer)
                && self.has(entry)
                && !unable.contains(&entry.name);
            // A member that does not respond to requests does not say whether it has a disk.
            let has_no_disk = abilities.has(RESPONDS) && !abilities.has(HAS_DISK);
            is_candidate.then(|| {
                [
                    has_no_disk,
                    marks.contains_key(&id),
                    tried.contains(&entry.name),
                    !abilities.has(RESPONDS),
                    is_slow(entry),
                ]
            })
        };
        let Some(best) = cx.table.iter().filter_map(|(id, it)| rank(id, it)).min() else {
            return Vec::new();
        };
        let is_best = |id, entry: &Entry| rank(id, entry) == Some(best);
        let chosen = cx.table.choose(&mut cx.rng, count, is_best);
        let names = chosen.into_iter().map(|id| cx.table[id].name.clone());
        names.collect()
    }
}
