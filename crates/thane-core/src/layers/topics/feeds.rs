//! Feeds: how large batches, busy topics and backlogs travel between members.
//!
//! A *flow* is the messages of one publisher in one topic. A member that is missing some of them
//! *follows* the flow at one *source*, which is a member that has announced more (`heads`). The
//! source sends what the follower is missing, and then each new batch as it arrives (`serve`).
//! Members of a small cluster follow the publisher. In a large one, they form a tree.
//!
//! A member has one source for each flow, so it receives each batch once. It moves to another
//! source if it stays behind (`follow`). A source queues nothing: each follower is a position in
//! its log. Followers report their progress toward the publisher, which waits before they would
//! fall beyond the retention (`pace`).

mod connection;
mod follow;
mod heads;
mod invitations;
mod lag;
mod messages;
mod pace;
mod search;
mod serve;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use self::connection::Connection;
pub(super) use self::follow::Candidate;
use self::follow::Upstream;
pub(super) use self::heads::Burst;
use self::heads::{Announcements, Peers};
use self::invitations::Invitations;
pub use self::lag::Lag;
use self::lag::Positions;
pub(super) use self::messages::{FlowId, Head, Offerer};
use self::pace::Pace;
use self::serve::Follower;
use super::log::Log;
use super::{Topic, Topics, timer};
use crate::api::output::StreamId;
use crate::layer::LayerContext;
use crate::layers::link::Rotation;
use crate::util::time::Time;

/// The interval of announcements, progress reports and timeouts while any flow is active. A gossip
/// round of the `lan` profile takes twice as long, so a feed recovers sooner than gossip would.
const TICK: Duration = Duration::from_millis(100);
/// Time without a message after which a member stops following a flow. It outlasts the pauses of a busy
/// topic, and spares a quiet one the pings of its connection.
const IDLE_MAX: Duration = Duration::from_secs(5);
/// Maximum number of active flows. Each tick visits all of them. Later comparisons fetch the others.
pub(super) const FLOWS_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Feeds {
    flows: BTreeMap<FlowId, Flow>,
    /// The flows that may have something to send or to report at the end of this input.
    changed: BTreeSet<FlowId>,
    connections: BTreeMap<StreamId, Connection>,
    unsent: Rotation<StreamId>,
    /// Members that did not accept a connection, and when to dial them again.
    undialable: BTreeMap<Arc<str>, Time>,
    invitations: Invitations,
    /// The number of the last request to follow a flow.
    ticket: u64,
    next_tick: Option<Time>,
    peers: Option<Peers>,
    positions: Positions,
}

#[derive(Debug, Default)]
struct Flow {
    active_at: Time,
    /// Whether this member published the latest batch.
    is_own: bool,
    /// Whether the publisher is sending new batches through feeds, instead of rumors.
    is_live: bool,
    upstream: Upstream,
    followers: BTreeMap<StreamId, Follower>,
    announcements: Announcements,
    pace: Pace,
}

impl Feeds {
    /// Returns a flow and marks it as active, unless there are too many.
    fn activate(&mut self, id: &FlowId, now: Time) -> Option<&mut Flow> {
        if self.flows.len() >= FLOWS_MAX && !self.flows.contains_key(id) {
            return None;
        }
        self.changed.insert(id.clone());
        let flow = self.flows.entry(id.clone()).or_default();
        flow.active_at = now;
        Some(flow)
    }

    /// Notes that any publisher's messages may have been delivered or persisted.
    pub(super) fn topic_changed(&mut self, topic: u64) {
        let flows = self.flows.keys().filter(|id| id.topic == topic);
        self.changed.extend(flows.cloned());
    }

    pub(super) fn is_live(&self, id: &FlowId) -> bool {
        self.flows.get(id).is_some_and(|flow| flow.is_live)
    }

    fn wake_within(&mut self, cx: &mut LayerContext<'_>, delay: Duration) {
        let at = cx.now() + delay;
        if self.next_tick.is_none_or(|set| at < set) && cx.set_timer(timer::FEEDS, delay).is_ok() {
            self.next_tick = Some(at);
        }
    }
}

/// Returns the log of a topic that members share.
fn log_of(topics: &BTreeMap<u64, Topic>, topic: u64) -> Option<&Log> {
    let topic = topics.get(&topic).filter(|topic| !topic.is_archived)?;
    Some(&topic.log)
}

impl Topics {
    /// Sends what this input has made ready.
    pub(super) fn run_feeds(&mut self, cx: &mut LayerContext<'_>) {
        if self.feeds.flows.is_empty() && self.feeds.connections.is_empty() {
            return;
        }
        let changed = mem::take(&mut self.feeds.changed);
        for id in &changed {
            if let Some(log) = log_of(&self.by_id, id.topic) {
                self.feeds
                    .wake_followers(id, log.delivered_until(&id.sender), cx.now());
                self.feeds.report_progress(cx, id, log);
            }
            self.resume_publisher(cx, id);
        }
        self.flush_connections(cx);
        self.announce_heads(cx, &changed);
        self.feeds.wake_within(cx, TICK);
    }

    pub(super) fn tick_feeds(&mut self, cx: &mut LayerContext<'_>) {
        let now = cx.now();
        self.feeds.next_tick = None;
        self.feeds.undialable.retain(|_, until| now < *until);
        self.check_connections(cx);
        self.continue_searches(cx);

        for id in self.feeds.flows.keys().cloned().collect::<Vec<_>>() {
            let log = log_of(&self.by_id, id.topic);
            if let Some(log) = log {
                self.feeds.choose_source(cx, &id, log);
            }
            self.feeds.keep_one_follower_if_slow(cx, &id);
            if log.is_none() || self.feeds.is_idle(&id, now) {
                self.retire_flow(&id);
            }
            self.feeds.changed.insert(id);
        }
    }

    /// Stops following a flow, and forgets it once its own followers have done the same.
    fn retire_flow(&mut self, id: &FlowId) {
        self.feeds.leave_source(id);
        let Some(flow) = self.feeds.flows.get_mut(id) else {
            return;
        };
        flow.upstream = Upstream::default();
        if flow.followers.is_empty() {
            // The followers' confirmations were not worth a disk write each.
            if flow.is_own {
                self.persistence.topic_changed(id.topic);
            }
            self.feeds.flows.remove(id);
        }
    }
}
