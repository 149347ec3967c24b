//! Sends a joining member the remembered user events once, instead of with every join.
//!
//! A member that starts joins several peers at the same time, and each response would carry the same
//! events: up to 250 kB, or half a minute of a slow line. A peer therefore leaves a long history out
//! of its response, and the member fetches it with one ordinary exchange once its joins have ended.

use std::net::SocketAddr;
use std::time::Duration;

use thane_wire::gossip::{NodeState, NodeStateKind};
use thane_wire::serf::SerfMessage;
use thane_wire::stream::PushPull;

use crate::api::member::State;
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::node::Node;
use crate::timers::Timer;

/// Maximum size of a history that is sent with a join. A separate exchange would save little, because
/// the slowest supported line carries this much in half a second.
const INCLUDED_BYTES_MAX: usize = 4 << 10;
/// How often a waiting fetch checks whether the other exchanges have ended. It is below the usual
/// gossip interval, so that missed events arrive no later than new ones.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Whether a full state includes the remembered user events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) enum EventHistory {
    Included,
    Omitted,
}

impl Node {
    /// Decides whether the response to this exchange includes the remembered events.
    pub(in crate::node) fn history_for(&self, request: &PushPull) -> EventHistory {
        let (_, bytes) = self.serf.user_events.buffer().held();
        if request.header.join && bytes > INCLUDED_BYTES_MAX && self.will_fetch_history(request) {
            EventHistory::Omitted
        } else {
            EventHistory::Included
        }
    }

    /// An exchange does not name its sender. Without an identity, it could be any member that the
    /// exchange lists as alive.
    fn will_fetch_history(&self, request: &PushPull) -> bool {
        let may_be_sender = |record: &NodeState<'_>| match self.cx.sender() {
            Some(sender) => *record.name == *sender.name,
            None => record.state == NodeStateKind::Alive,
        };
        let mut senders = request.nodes().flatten().filter(may_be_sender).peekable();
        senders.peek().is_some() && senders.all(|record| knows_omission(&record))
    }

    /// Arranges to fetch the events that the response to a join may have left out.
    pub(in crate::node) fn expect_history(&mut self, peer: SocketAddr, response: &PushPull) {
        let own_name = self.cx.own_name();
        let may_omit = |record: NodeState<'_>| *record.name != *own_name && knows_omission(&record);
        if !has_clock_without_events(response) || !response.nodes().flatten().any(may_omit) {
            return;
        }
        let is_scheduled = self.anti_entropy.history_source.replace(peer).is_some();
        if !is_scheduled {
            self.cx.timers.set(self.cx.now, Timer::FetchEventHistory);
        }
    }

    /// Starts the exchange for the missing events. If it fails, the next periodic exchange has the
    /// same effect.
    pub(in crate::node) fn fetch_history(&mut self) {
        // Another exchange may be fetching them already, or be a join that must not time out.
        if self.cx.is_exchanging_state() {
            let retry = self.cx.now + CHECK_INTERVAL;
            self.cx.timers.set(retry, Timer::FetchEventHistory);
            return;
        }
        let Some(source) = self.anti_entropy.history_source.take() else {
            return;
        };
        let is_source = |entry: &Entry| entry.state == State::Alive && entry.reached_at() == source;
        let member = self.cx.table.iter().find(|(_, entry)| is_source(entry));
        match member.map(|(id, _)| id) {
            Some(id) => self.exchange_state_with(id),
            None => self.push_pull_with_random_peer(),
        }
    }
}

fn knows_omission(record: &NodeState<'_>) -> bool {
    Capabilities::announced(record.versions).has(Capabilities::FETCHES_EVENTS)
}

/// Whether a state has no user events, although its clock shows that some were sent.
fn has_clock_without_events(remote: &PushPull) -> bool {
    let Ok(SerfMessage::PushPull(state)) = SerfMessage::decode(&remote.user_state) else {
        return false;
    };
    // The clock starts at 1.
    state.event_ltime > 1 && state.events.is_none_or(|slots| slots.is_empty())
}
