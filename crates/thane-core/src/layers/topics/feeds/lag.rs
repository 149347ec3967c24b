//! Which members are behind, for `doctor` and the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::{FLOWS_MAX, FlowId, log_of};
use crate::layer::LayerContext;
use crate::layers::topics::Topics;
use crate::util::time::Time;

/// A member counts as behind once it is missing a message of this age. A member that only changes its
/// source catches up sooner.
const DELAY_MIN: Duration = Duration::from_secs(2);
/// How long a reported position is believed. A member that has stopped reporting is not listed forever.
const POSITION_AGE_MAX: Duration = Duration::from_secs(10);

/// How far a member is behind in a topic.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Lag {
    /// The member's name.
    pub member: Arc<str>,
    /// The topic's name.
    pub topic: Arc<str>,
    /// The number of messages that the member has not received.
    pub messages: u64,
    /// The age of the oldest one that is still retained.
    pub delay: Duration,
}

/// For members that are behind, the first missing message, and when they reported it.
pub(super) type Positions = BTreeMap<(FlowId, Arc<str>), (u64, Time)>;

impl Topics {
    /// Notes that a member has received a flow's messages before the number `complete`.
    pub(in crate::layers::topics) fn note_position(
        &mut self,
        cx: &LayerContext<'_>,
        id: &FlowId,
        member: &str,
        complete: u64,
    ) {
        let now = cx.now();
        let is_voter = id.sender.is_group()
            && self
                .card()
                .is_some_and(|card| card.voters.iter().any(|it| it == member));
        let Some(log) = self.by_id.get_mut(&id.topic).map(|topic| &mut topic.log) else {
            return;
        };
        log.confirm_until(&id.sender, complete);
        if is_voter {
            log.confirm_by_voter(&id.sender, member, complete);
        }
        let positions = &mut self.feeds.positions;
        let key = (id.clone(), Arc::from(member));
        if !log
            .backlog(&id.sender, complete, now)
            .is_older_than(DELAY_MIN)
        {
            positions.remove(&key);
        } else if positions.len() < FLOWS_MAX {
            positions.insert(key, (complete, now));
        } else {
            positions.clear();
        }
    }

    /// Returns the members that this member knows to be behind, which may include itself.
    pub(crate) fn lags(&self, own: &str, now: Time) -> Vec<Lag> {
        let feeds = &self.feeds;
        let recent = feeds
            .positions
            .iter()
            .filter(|(_, (_, at))| now.since(*at) < POSITION_AGE_MAX);
        let mut positions: BTreeMap<_, _> = recent
            .map(|((id, member), (number, _))| ((id, &**member), *number))
            .collect();
        for (id, flow) in &feeds.flows {
            for (stream, follower) in &flow.followers {
                positions.extend(
                    feeds
                        .connections
                        .get(stream)
                        .map(|it| ((id, &*it.peer), follower.own)),
                );
            }
        }
        let of_peers = positions.into_iter().filter_map(|((id, member), number)| {
            let log = log_of(&self.by_id, id.topic)?;
            let backlog = log.backlog(&id.sender, number, now);
            let messages = log.end_of(&id.sender).saturating_sub(number);
            backlog
                .is_older_than(DELAY_MIN)
                .then_some((member, id.topic, messages, backlog.age))
        });
        let of_own = feeds.flows.iter().filter_map(|(id, flow)| {
            let upstream = &flow.upstream;
            let messages = upstream
                .announced
                .saturating_sub(log_of(&self.by_id, id.topic)?.delivered_until(&id.sender));
            let delay = Duration::from_millis(upstream.delay.unwrap_or(0))
                .max(upstream.waited(now))
                .max(now.since(upstream.announced_at));
            (messages > 0 && delay >= DELAY_MIN).then_some((own, id.topic, messages, delay))
        });

        let mut lags = BTreeMap::new();
        for (member, topic, messages, delay) in of_peers.chain(of_own) {
            let lag = lags.entry((member, topic)).or_insert_with(|| Lag {
                member: member.into(),
                topic: Arc::clone(&self.by_id[&topic].name),
                messages: 0,
                delay,
            });
            lag.messages = lag.messages.saturating_add(messages);
            lag.delay = lag.delay.max(delay);
        }
        lags.into_values().collect()
    }
}
