//! The search for messages that a source has evicted. They are still within the retention, so a
//! member skips them only if no other member offers them.

use std::ops::Range;
use std::time::Duration;

use super::{FlowId, TICK, log_of};
use crate::layer::LayerContext;
use crate::layers::topics::limits::NUMBER_MAX;
use crate::layers::topics::messages::Part;
use crate::layers::topics::{Topics, send_parts};
use crate::util::interval_set::IntervalSet;
use crate::util::time::Time;

/// The number of rounds before a search fails, which outlasts a restart of the only holder.
const ROUNDS: u32 = 80;
/// The number of rounds for a while after a search has failed. Otherwise a member would never catch
/// up with a busy topic in a cluster where every member evicts.
const ROUNDS_AFTER_FAILURE: u32 = 2;
/// How long that lasts. It exceeds a whole search, so the member spends most of its time following.
const FAILURE_MEMORY: Duration = Duration::from_secs(10);
/// The number of members that a round asks, and the number of flows that it asks them about. A
/// whole search then asks about a thousand members, with one packet each.
const MEMBERS_PER_ROUND: usize = 12;
const FLOWS_PER_ROUND: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Search {
    /// The messages that no member has offered so far.
    missing: Range<u64>,
    rounds_left: u32,
    next_round: Time,
    failed_at: Option<Time>,
}

impl Search {
    pub(super) fn is_running(&self) -> bool {
        !self.missing.is_empty()
    }

    /// Notes that a member offers the messages from `first` on. Returns whether no other member has
    /// offered more.
    pub(super) fn found(&mut self, first: u64) -> bool {
        self.missing.end = self.missing.end.min(first);
        self.missing.end == first
    }
}

impl Topics {
    /// Looks for the missing messages before `until`, if there are any.
    pub(super) fn begin_search(
        &mut self,
        cx: &LayerContext<'_>,
        id: &FlowId,
        until: u64,
    ) -> Option<()> {
        let first = log_of(&self.by_id, id.topic)?
            .known_of(&id.sender)
            .first_missing();
        if first >= until || until > NUMBER_MAX {
            return None;
        }
        let upstream = &mut self.feeds.activate(id, cx.now())?.upstream;
        let search = Some(&mut upstream.search).filter(|search| !search.is_running())?;
        let has_just_failed = search
            .failed_at
            .is_some_and(|at| cx.now().since(at) < FAILURE_MEMORY);
        search.rounds_left = if has_just_failed {
            ROUNDS_AFTER_FAILURE
        } else {
            ROUNDS
        };
        search.missing = first..until;
        upstream.candidate = None;
        Some(())
    }

    /// Ends a search because a member that has no feeds offers a message that it is about.
    pub(in crate::layers::topics) fn cancel_search(&mut self, id: &FlowId, offered: u64) {
        if let Some(flow) = self.feeds.flows.get_mut(id) {
            flow.upstream.search.found(offered);
        }
    }

    pub(super) fn continue_searches(&mut self, cx: &mut LayerContext<'_>) {
        let now = cx.now();
        let mut questions = Vec::new();
        let mut members = Vec::new();
        let mut failed = Vec::new();
        let searches = self
            .feeds
            .flows
            .iter_mut()
            .map(|(id, flow)| (id, &mut flow.upstream.search));
        for (id, search) in searches
            .filter(|(_, it)| it.is_running() && it.next_round <= now)
            .take(FLOWS_PER_ROUND)
        {
            let first = search.missing.start..search.missing.start + 1;
            search.next_round = now + TICK;
            if log_of(&self.by_id, id.topic).is_none_or(|log| log.has(&id.sender, &first)) {
                search.missing = 0..0;
            } else if search.rounds_left == 0 {
                search.failed_at = Some(now);
                failed.push((id.clone(), std::mem::take(&mut search.missing)));
            } else {
                search.rounds_left -= 1;
                questions.push(Part::Seek(id.clone()));
                members = vec![id.sender.member.clone()];
            }
        }
        if !questions.is_empty() {
            members.extend(cx.choose(MEMBERS_PER_ROUND));
        }
        for member in members {
            send_parts(cx, &member, &questions);
        }
        for (id, numbers) in failed {
            if let Some(topic) = self.by_id.get_mut(&id.topic) {
                topic.log.inherit_eviction(now);
            }
            self.skip_missing(cx, &id, &IntervalSet::from_iter([numbers]));
            self.restart_comparisons(cx);
        }
    }

    /// Reports a gap for those of the messages that have not arrived.
    pub(super) fn skip_missing(
        &mut self,
        cx: &LayerContext<'_>,
        id: &FlowId,
        numbers: &IntervalSet,
    ) {
        if let Some(topic) = self
            .by_id
            .get_mut(&id.topic)
            .filter(|topic| !topic.is_archived)
        {
            topic.log.skip(&id.sender, numbers, cx.now());
            self.notify_subscribers(id.topic);
            self.feeds.topic_changed(id.topic);
        }
    }
}
