//! Anti-entropy of the shared store between cells.
//!
//! A cell's contacts share the work. When idle, they compare with one other cell per minute. That
//! includes silent cells, which is how a partitioned fleet heals. After a change, they compare
//! three times a second until enough cells have reported matching contents. Cells with
//! [subscriptions](super::subscriptions) need none of that.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use thane_wire::wire;

use super::directory::Summary;
use super::messages::{Intent, Message, Opener};
use super::placement::heal;
use super::subscriptions::{is_subscriber, wants_subscriptions};
use super::{Cells, STREAMS_MAX, directory, jitter, set_timer, store, timer};
use crate::api::notice::Level;
use crate::api::output::StreamId;
use crate::layer::LayerContext;
use crate::layers::kv::{self, Digests};
use crate::snapshot::Peer;
use crate::util::time::Time;

/// Time between comparisons across a whole cell, after a change and when idle.
pub(super) const HOT_PERIOD: Duration = Duration::from_millis(333);
const REST_PERIOD: Duration = Duration::from_secs(60);
/// Number of matching digests, across a whole cell, that ends the comparisons. Idle cells do not
/// pull, so an update misses a cell with a probability of about `exp(-SAME_MIN)`.
const SAME_MIN: usize = 16;
/// Maximum number of comparisons across a whole cell after the last change.
const ATTEMPTS_MAX: usize = 8 * SAME_MIN;
/// Maximum number of greetings awaiting a reply.
const GREETINGS_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Federation {
    /// The number of contacts in the cell if this member is one of them, otherwise 0.
    contacts: usize,
    greetings: BTreeMap<StreamId, Intent>,
    /// The digest of the contents at the last tick.
    contents: Option<u64>,
    /// The number of matching digests still needed, and the number of comparisons left in which to
    /// get them.
    wanted: usize,
    attempts: usize,
    /// Walks the directory from a random position (quasirandom rumor spreading), so a small fleet
    /// is fully covered.
    cursor: usize,
    /// The contacts of the only cells that need a change from this root, if others are subscribers.
    targets: Option<Vec<Vec<Peer>>>,
    /// Whether the local cell was a subscriber at the last change.
    is_subscriber: bool,
    rests_until: Time,
    /// The digest of the contents that another cell last reported.
    reported: Option<u64>,
}

impl Federation {
    pub(super) fn owns(&self, stream: StreamId) -> bool {
        self.greetings.contains_key(&stream)
    }

    pub(super) fn streams(&self) -> usize {
        self.greetings.len()
    }

    /// Records that a subscription has passed the latest change on.
    pub(super) fn spread_by_subscription(&mut self, contents: u64) {
        self.reported = Some(contents);
        if self.is_subscriber && self.contents == Some(contents) {
            self.wanted = 0;
        }
    }

    /// Whether the cell that responded last has the same contents.
    pub(super) fn is_shared(&self, cx: &mut LayerContext<'_>) -> bool {
        self.reported == Some(store(cx, |kv, _| kv.digests()).contents)
    }

    /// Sets the number of the cell's contacts if this member is one of them, and 0 otherwise.
    pub(super) fn represent(&mut self, cx: &mut LayerContext<'_>, contacts: usize) {
        match (std::mem::replace(&mut self.contacts, contacts), contacts) {
            (_, 0) => cx.cancel_timer(timer::FEDERATE),
            (0, _) => set_timer(cx, timer::FEDERATE, Duration::ZERO),
            _ => {}
        }
    }
}

impl Cells {
    pub(super) fn federate(&mut self, cx: &mut LayerContext<'_>) {
        let contacts = self.federation.contacts.max(1);
        let period = jitter(cx, HOT_PERIOD * contacts as u32);
        set_timer(cx, timer::FEDERATE, period);
        let digests = store(cx, |kv, _| kv.digests());
        if self.federation.contents.replace(digests.contents) != Some(digests.contents) {
            self.begin_spreading(cx, contacts);
            self.placement.store_changed(cx);
        }
        let it = &mut self.federation;
        let is_stranded = self.placement.is_writer() && !self.subscriptions.is_served(cx.now());
        if it.is_subscriber && !is_stranded {
            // The attempts are kept, in case the subscription fails before it has passed a change on.
            return;
        }
        let is_hot = it.wanted > 0 && it.attempts > 0;
        if is_hot {
            it.attempts -= 1;
        } else if cx.now() < it.rests_until {
            return;
        }
        // Pick the delay uniformly from a range that starts at zero, so that contacts that go idle
        // together do not leave a long gap.
        let rest = REST_PERIOD * contacts as u32;
        it.rests_until = cx.now() + jitter(cx, rest * 2).saturating_sub(rest);
        let peer = match it.targets.as_ref().filter(|_| is_hot) {
            Some(targets) => {
                it.cursor = it.cursor.wrapping_add(1);
                any_of(cx, &targets[it.cursor % targets.len()])
            }
            None => self.next_peer(cx),
        };
        if let Some(addr) = peer {
            self.greet(cx, addr, Intent::Compare(digests, None));
        }
    }

    /// Starts the comparisons that follow a change.
    fn begin_spreading(&mut self, cx: &mut LayerContext<'_>, contacts: usize) {
        let directory = directory(cx);
        let now = cx.now();
        let is_root = !cx.fleet().has_met_other_cell;
        let it = &mut self.federation;
        it.is_subscriber = is_subscriber(cx, &self.own.name);
        it.targets = (is_root && directory.has_subscribers()).then(|| {
            let others = directory
                .unsubscribed(now)
                .filter(|it| it.name != self.own.name);
            others.map(|listing| listing.summary.contacts).collect()
        });
        let cells = it
            .targets
            .as_ref()
            .map_or_else(|| directory.len().saturating_sub(1), Vec::len);
        // Only one contact of a subscriber ever compares.
        let sharing = if it.is_subscriber { 1 } else { contacts };
        it.wanted = SAME_MIN.div_ceil(sharing).min(cells);
        it.attempts = ATTEMPTS_MAX.div_ceil(sharing);
        it.cursor = cx.random() as usize;
    }

    /// Picks a random contact of the next cell in the directory, skipping the local cell.
    pub(super) fn next_peer(&mut self, cx: &mut LayerContext<'_>) -> Option<SocketAddr> {
        let directory = directory(cx);
        let cursor = &mut self.federation.cursor;
        let cells = directory.len();
        let listing = (0..cells).find_map(|_| {
            *cursor = (*cursor % cells + 1) % cells;
            directory
                .nth(*cursor, cx.now())
                .filter(|it| it.name != self.own.name)
        })?;
        any_of(cx, &listing.summary.contacts)
    }

    pub(super) fn compare_with_seed(&mut self, cx: &mut LayerContext<'_>, seed: SocketAddr) {
        if !cx.is_behind_gateways() {
            self.compare_with(cx, seed);
        }
    }

    pub(super) fn compare_with(&mut self, cx: &mut LayerContext<'_>, addr: SocketAddr) {
        let digests = store(cx, |kv, _| kv.digests());
        self.greet(cx, addr, Intent::Compare(digests, None));
    }

    pub(super) fn greet(&mut self, cx: &mut LayerContext<'_>, addr: SocketAddr, intent: Intent) {
        if matches!(intent, Intent::Compare(..)) && is_line_taken(cx) {
            return;
        }
        if self.federation.streams() < GREETINGS_MAX && self.streams() < STREAMS_MAX {
            let stream = cx.open_to(addr, &self.hello(intent.clone()));
            self.federation.greetings.insert(stream, intent);
        }
    }

    pub(super) fn hello(&self, intent: Intent) -> Vec<u8> {
        wire::encode(&Message::Hello {
            fleet: self.own.fleet.clone(),
            cell: self.own.name.clone(),
            intent,
        })
    }

    pub(super) fn peer_replied(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        reply: Option<Message>,
    ) {
        let intent = self.federation.greetings.remove(&stream);
        self.handle_greeting_reply(cx, stream, intent, reply);
    }

    pub(super) fn handle_greeting_reply(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        intent: Option<Intent>,
        reply: Option<Message>,
    ) {
        let is_look_up = matches!(intent, Some(Intent::LookUp)) && reply.is_some();
        match (intent, reply) {
            (Some(Intent::LookUp), Some(Message::Summary(text))) => {
                let summary = Summary::parse(text.as_bytes()).unwrap_or_default();
                self.expect_members(cx, &summary);
                heal(cx, &summary);
            }
            (Some(Intent::Compare(ours, _)), Some(Message::Compared { cell, digests, .. })) => {
                cx.counters().cell_comparisons += 1;
                self.federation.reported = Some(digests.contents);
                if Some(digests.contents) == self.federation.contents {
                    self.federation.wanted = self.federation.wanted.saturating_sub(1);
                }
                if digests != ours {
                    if is_line_taken(cx) {
                        return cx.close(stream);
                    }
                    cx.hand_over(stream, kv::SHARED_NUMBER);
                    return store(cx, |kv, cx| kv.open_session(cx, stream, &cell));
                }
                store(cx, |kv, cx| kv.caught_up(cx, &cell));
            }
            (_, Some(Message::Refused(reason))) => {
                cx.notice(Level::Info, "cell_refuses", || {
                    format!(
                        "a contact in another cell refused to compare shared keys: {reason:.200}"
                    )
                });
            }
            _ => {}
        }
        cx.fleet().has_looked_up_cell |= is_look_up;
        cx.close(stream);
    }

    pub(super) fn answer_comparison(
        &mut self,
        cx: &mut LayerContext<'_>,
        (stream, cell): (StreamId, &str),
        theirs: Digests,
        opener: Option<Opener>,
    ) {
        self.expect_fleet(cx);
        let digests = store(cx, |kv, _| kv.digests());
        if digests != theirs && opener.is_none() && is_line_taken(cx) {
            return cx.close(stream);
        }
        if let Some(opener) = opener
            && self.admit_subscriber(cx, stream)
        {
            return self.serve_subscriber(cx, (stream, cell), [digests, theirs], opener);
        }
        _ = cx.answer(
            stream,
            &wire::encode(&Message::Compared {
                cell: self.own.name.clone(),
                digests,
                records: None,
            }),
        );
        if digests == theirs {
            return cx.close(stream);
        }
        cx.hand_over(stream, kv::SHARED_NUMBER);
        store(cx, |kv, cx| kv.accept_session(cx, stream));
    }
}

/// Whether a session with another cell may be filling this member's line. A second session would
/// copy the same keys, and with enough of them, each would stall until it times out.
pub(super) fn is_line_taken(cx: &mut LayerContext<'_>) -> bool {
    // A gateway that is alone in its cell has no peers with which to test its line.
    let may_be_slow = cx.is_own_line_limited() || wants_subscriptions(cx);
    may_be_slow && store(cx, |kv, cx| kv.is_importing(cx))
}

fn any_of(cx: &mut LayerContext<'_>, contacts: &[Peer]) -> Option<SocketAddr> {
    Some(contacts[(cx.random() as usize).checked_rem(contacts.len())?].addr)
}
