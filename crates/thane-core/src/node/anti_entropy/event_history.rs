//! Sends a joining member the remembered user events once, instead of with every join.
//!
//! A member that starts joins several peers at the same time, and each response would carry the same
//! events: up to 250 kB, or half a minute of a slow line. A peer therefore leaves a long history out
//! of its response, and the member fetches it with one ordinary exchange once its joins have ended.
//!
//! A peer that has restarted knows the earlier events only by the digests in its snapshot, and if the
//! whole cluster has restarted, nobody knows more. The response carries those *bare digests*, so that
//! the member can still tell the history from the events of a sender whose clock is behind.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::time::Duration;

use thane_wire::gossip::{NodeState, NodeStateKind};
use thane_wire::serf::SerfMessage;
use thane_wire::stream::PushPull;
use thane_wire::wire::{Most, Reader, Wire, Writer, wire};

use crate::api::member::State;
use crate::api::output::OpId;
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::node::Node;
use crate::snapshot::{SEEN_MAX, SeenEvent};
use crate::timers::Timer;

/// Maximum size of a history that is sent with a join. A separate exchange would save little, because
/// the slowest supported line carries this much in half a second.
const INCLUDED_BYTES_MAX: usize = 4 << 10;
/// How often a waiting fetch checks whether the other exchanges have ended. It is below the usual
/// gossip interval, so that missed events arrive no later than new ones.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The key in Serf's state for the digests. Serf and Thane 0.1.3 ignore it.
const DIGESTS_KEY: &str = "Seen";

/// What a full state includes of the recent user events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) struct EventHistory {
    /// Whether it includes the remembered events.
    pub(in crate::node) has_events: bool,
    /// The time from which it includes the events that this node knows only by their digests.
    digests_from: Option<u64>,
}

impl EventHistory {
    /// All remembered events, as Serf sends them.
    pub(in crate::node) const EVENTS: Self = Self {
        has_events: true,
        digests_from: None,
    };
}

/// The value of [`DIGESTS_KEY`].
struct BareDigests {
    events: Vec<BareDigest>,
}

struct BareDigest {
    ltime: u64,
    digest: u64,
}

wire! {
    struct BareDigests { events: Most<SEEN_MAX> }
    struct BareDigest[2] { ltime, digest }
}

impl Node {
    /// Decides what the response to this exchange includes.
    pub(in crate::node) fn history_for(&self, request: &PushPull) -> EventHistory {
        if !request.header.join {
            return EventHistory::EVENTS;
        }
        let buffer = self.serf.user_events.buffer();
        let (_, bytes) = buffer.held();
        let is_omitted = bytes > INCLUDED_BYTES_MAX && self.will_fetch_history(request);
        // The peer has passed the times before its clock, so a restart of the whole cluster adds nothing.
        let digests_from = buffer.has_bare_digests().then(|| event_clock_of(request));
        EventHistory {
            has_events: !is_omitted,
            digests_from: digests_from.flatten(),
        }
    }

    /// Adds the digests to Serf's encoded state, which is a map with a one-byte header after its type.
    pub(super) fn add_bare_digests(&self, history: EventHistory, state: &mut Vec<u8>) {
        let Some(from) = history.digests_from else {
            return;
        };
        let mut events = self.serf.user_events.buffer().bare_digests(from);
        events.sort_unstable_by_key(|event| Reverse(*event));
        // A partial time would make the peer deliver the rest of its history.
        if let Some(first_cut) = events.get(SEEN_MAX).copied() {
            events.retain(|event| event.ltime > first_cut.ltime);
        }
        if events.is_empty() {
            return;
        }
        let bare = |SeenEvent { ltime, digest }| BareDigest { ltime, digest };
        let events = events.into_iter().map(bare).collect();
        state[1] += 1;
        let mut writer = Writer::gossip(state);
        BareDigests { events }.write(writer.str(DIGESTS_KEY));
    }

    /// Accepts the digests in a peer's state as history.
    pub(super) fn merge_bare_digests(&mut self, remote: &PushPull) {
        let user_events = &mut self.serf.user_events;
        if !remote.header.join || user_events.buffer().declined() == 0 {
            return;
        }
        let mut events = Vec::new();
        let mut state = Reader::new(remote.user_state.get(1..).unwrap_or_default());
        // Malformed digests are ignored, and the times stay unlisted.
        _ = state.fields("push/pull state", &[DIGESTS_KEY], |_, reader| {
            events = BareDigests::read(reader, DIGESTS_KEY)?.events;
            Ok(())
        });
        let seen = |BareDigest { ltime, digest }| SeenEvent { ltime, digest };
        user_events.list_history(events.into_iter().map(seen).collect());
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

    /// Arranges to fetch the events that the response to a join may have left out. `part_of` is the
    /// command that started the exchange, if any.
    pub(in crate::node) fn expect_history(
        &mut self,
        peer: SocketAddr,
        response: &PushPull,
        part_of: Option<OpId>,
    ) {
        let own_name = self.cx.own_name();
        let may_omit = |record: NodeState<'_>| *record.name != *own_name && knows_omission(&record);
        if !has_clock_without_events(response) || !response.nodes().flatten().any(may_omit) {
            return;
        }
        let is_new_cluster = self.declines_history_of(peer, response, part_of);
        let sources = &mut self.anti_entropy.history_sources;
        if sources.is_empty() {
            self.cx.timers.set(self.cx.now, Timer::FetchEventHistory);
        }
        if sources.is_empty() || (is_new_cluster && !sources.contains(&peer)) {
            sources.push(peer);
        }
    }

    /// Starts the exchange for the missing events. If it fails, the next periodic exchange has the
    /// same effect.
    pub(in crate::node) fn fetch_history(&mut self) {
        let retry = self.cx.now + CHECK_INTERVAL;
        // Another exchange may be fetching them already, or be a join that must not time out.
        if self.cx.is_exchanging_state() {
            self.cx.timers.set(retry, Timer::FetchEventHistory);
            return;
        }
        let Some(source) = self.anti_entropy.history_sources.pop() else {
            return;
        };
        if !self.anti_entropy.history_sources.is_empty() {
            self.cx.timers.set(retry, Timer::FetchEventHistory);
        }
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

fn event_clock_of(remote: &PushPull) -> Option<u64> {
    match SerfMessage::decode(&remote.user_state) {
        Ok(SerfMessage::PushPull(state)) => Some(state.event_ltime),
        _ => None,
    }
}

/// Whether a state has no user events, although its clock shows that some were sent.
fn has_clock_without_events(remote: &PushPull) -> bool {
    let Ok(SerfMessage::PushPull(state)) = SerfMessage::decode(&remote.user_state) else {
        return false;
    };
    // The clock starts at 1.
    state.event_ltime > 1 && state.events.is_none_or(|slots| slots.is_empty())
}
