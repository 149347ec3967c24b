//! Anti-entropy of the shared store between cells.
//!
//! A cell's contacts share the work. When idle, they compare with one other cell per minute. That
//! includes silent cells, which is how a partitioned fleet heals. After a change, they compare
//! three times a second until enough cells have reported matching contents.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use thane_wire::wire;

use super::directory::Summary;
use super::messages::{Intent, Message};
use super::placement::heal;
use super::{Cells, STREAMS_MAX, directory, jitter, set_timer, store, timer};
use crate::api::notice::Level;
use crate::api::output::StreamId;
use crate::layer::LayerContext;
use crate::layers::kv::{self, Digests};
use crate::util::time::Time;

/// Time between comparisons across a whole cell, after a change and when idle.
const HOT_PERIOD: Duration = Duration::from_millis(333);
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
        let it = &mut self.federation;
        let contacts = it.contacts.max(1);
        let period = jitter(cx, HOT_PERIOD * contacts as u32);
        set_timer(cx, timer::FEDERATE, period);
        let digests = store(cx, |kv, _| kv.digests());
        if it.contents.replace(digests.contents) != Some(digests.contents) {
            it.wanted = SAME_MIN
                .div_ceil(contacts)
                .min(directory(cx).len().saturating_sub(1));
            it.attempts = ATTEMPTS_MAX.div_ceil(contacts);
            it.cursor = cx.random() as usize;
            self.placement.store_changed(cx);
        }
        if it.wanted > 0 && it.attempts > 0 {
            it.attempts -= 1;
        } else if cx.now() < it.rests_until {
            return;
        }
        // Pick the delay uniformly from a range that starts at zero, so that contacts that go idle
        // together do not leave a long gap.
        let rest = REST_PERIOD * contacts as u32;
        it.rests_until = cx.now() + jitter(cx, rest * 2).saturating_sub(rest);
        if let Some(addr) = self.next_peer(cx) {
            self.greet(cx, addr, Intent::Compare(digests));
        }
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
        let contacts = listing.summary.contacts;
        Some(contacts[(cx.random() as usize).checked_rem(contacts.len())?].addr)
    }

    pub(super) fn compare_with_seed(&mut self, cx: &mut LayerContext<'_>, seed: SocketAddr) {
        if !cx.is_behind_gateways() {
            self.compare_with(cx, seed);
        }
    }

    pub(super) fn compare_with(&mut self, cx: &mut LayerContext<'_>, addr: SocketAddr) {
        let digests = store(cx, |kv, _| kv.digests());
        self.greet(cx, addr, Intent::Compare(digests));
    }

    pub(super) fn greet(&mut self, cx: &mut LayerContext<'_>, addr: SocketAddr, intent: Intent) {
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
        let is_look_up = matches!(intent, Some(Intent::LookUp)) && reply.is_some();
        match (intent, reply) {
            (Some(Intent::LookUp), Some(Message::Summary(text))) => {
                let summary = Summary::parse(text.as_bytes()).unwrap_or_default();
                self.expect_members(cx, &summary);
                heal(cx, &summary);
            }
            (Some(Intent::Compare(ours)), Some(Message::Compared { cell, digests })) => {
                cx.counters().cell_comparisons += 1;
                self.federation.reported = Some(digests.contents);
                if Some(digests.contents) == self.federation.contents {
                    self.federation.wanted = self.federation.wanted.saturating_sub(1);
                }
                if digests != ours {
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
        stream: StreamId,
        theirs: Digests,
    ) {
        self.expect_fleet(cx);
        let digests = store(cx, |kv, _| kv.digests());
        _ = cx.answer(
            stream,
            &wire::encode(&Message::Compared {
                cell: self.own.name.clone(),
                digests,
            }),
        );
        if digests == theirs {
            return cx.close(stream);
        }
        cx.hand_over(stream, kv::SHARED_NUMBER);
        store(cx, |kv, cx| kv.accept_session(cx, stream));
    }
}
