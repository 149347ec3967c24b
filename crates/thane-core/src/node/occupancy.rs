//! The current size and limit of every data structure that peers can cause to grow.

use super::Node;
use crate::context::identities::transport::{HANDSHAKES_MAX, HINTS_MAX};
use crate::context::queues::QUEUE_SURGE;
use crate::context::recent_intents::RECENT_INTENTS_MAX;
use crate::context::tunnels::TUNNELS_MAX;
use crate::layer::limits::{KEEPING_MAX, SPREADING_MAX, TIMERS_MAX};
use crate::node::detector::check::{CHECK_STREAMS_MAX, CHECKS_MAX};
use crate::node::detector::observers::{OBSERVERS, OBSERVERS_MAX};
use crate::node::detector::pings::RELAYED_PINGS_MAX;
use crate::node::detector::reminders::REMINDED_MAX;
use crate::node::detector::routes::{ALTERNATE_PINGS_MAX, UNRELIABLE_ROUTES_MAX};
use crate::node::detector::steady::{TRIALS_MAX, WATCHED_MAX};
use crate::node::detector::verification::VERIFICATIONS_MAX;
use crate::node::identities::{HELD_MAX, KEYS_MAX};
use crate::node::serf::keys::PERSISTING_MAX;
use crate::node::serf::lost::LOST_PER_ROUND_MAX;
use crate::node::serf::queries::{ASKED_MAX, QUERIES_REMEMBERED_MAX, UNANSWERED_MAX};
use crate::node::serf::user_events::EVENT_BUFFER_BYTES_MAX;
use crate::snapshot::LOST_MAX;
use crate::util::member_id::MEMBERS_MAX;

/// The size and the limit of a queue, table or buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Occupancy {
    /// The name of the counted items, as a plural noun.
    pub what: &'static str,
    /// The current count.
    pub held: usize,
    /// The maximum count.
    pub limit: usize,
}

impl Node {
    /// Returns the size and limit of every data structure that grows with peers' traffic. Each call
    /// scans the open streams.
    pub fn occupancy(&self) -> impl Iterator<Item = Occupancy> + use<> {
        let surge = self.cx.queue_depth_max().saturating_mul(QUEUE_SURGE);
        let (event_times, event_bytes) = self.serf.user_events.buffer().held();
        let [remembered, asked, unanswered] = self.serf.queries.held();
        let [spreading, timers, keeping] = self.layers.held();
        let [
            relayed,
            checks,
            watched,
            trials,
            elsewhere,
            doubted,
            reminded,
        ] = self.detector.held();
        let (lost, lost_asked) = self.serf.lost.held();
        let of_identities = self.cx.identities.as_ref().map(|identities| {
            [
                ("datagram keys", identities.keys.len(), KEYS_MAX),
                (
                    "handshakes for keys",
                    identities.waiting.len(),
                    HANDSHAKES_MAX,
                ),
                (
                    "addresses with a known transport",
                    identities.hints.len(),
                    HINTS_MAX,
                ),
                (
                    "announcements without their token",
                    self.gatekeeper.held(),
                    HELD_MAX,
                ),
            ]
        });
        [
            ("members", self.cx.table.len(), MEMBERS_MAX),
            ("queued statements", self.cx.statements.len(), MEMBERS_MAX),
            ("queued intents", self.cx.intents.len(), surge),
            ("queued user events", self.cx.events.len(), surge),
            ("queued queries", self.cx.queries.len(), surge),
            (
                "inbound streams",
                self.cx.inbound_streams,
                self.inbound_streams_max(),
            ),
            ("tunnels", self.cx.tunnels.open.len(), TUNNELS_MAX),
            ("pings relayed for others", relayed, RELAYED_PINGS_MAX),
            ("looks", checks, CHECKS_MAX),
            ("observers", self.observers().len(), OBSERVERS_MAX),
            (
                "verifications",
                self.detector.verifications.len(),
                VERIFICATIONS_MAX + OBSERVERS,
            ),
            ("unreachable marks", self.cx.marks.len(), MEMBERS_MAX),
            ("members watched", watched, WATCHED_MAX),
            ("trials", trials, TRIALS_MAX),
            (
                "members asked at another address",
                elsewhere,
                ALTERNATE_PINGS_MAX,
            ),
            (
                "members whose address is doubted",
                doubted,
                UNRELIABLE_ROUTES_MAX,
            ),
            (
                "connections of looks",
                self.cx.check_streams(),
                CHECK_STREAMS_MAX,
            ),
            (
                "members to be pruned",
                self.cx.awaiting_prune.len(),
                MEMBERS_MAX,
            ),
            ("members reminded", reminded, REMINDED_MAX),
            (
                "remembered intents",
                self.cx.recent_intents.len(),
                RECENT_INTENTS_MAX,
            ),
            (
                "remembered times of user events",
                event_times,
                self.serf.user_events.buffer().times_max() as usize,
            ),
            (
                "bytes of remembered user events",
                event_bytes,
                EVENT_BUFFER_BYTES_MAX,
            ),
            ("remembered queries", remembered, QUERIES_REMEMBERED_MAX),
            ("queries under way", asked, ASKED_MAX),
            ("unanswered queries", unanswered, UNANSWERED_MAX),
            (
                "key rings to be written",
                self.serf.persisting.len(),
                PERSISTING_MAX,
            ),
            ("messages of one layer", spreading, SPREADING_MAX),
            ("timers of one layer", timers, TIMERS_MAX),
            ("records of one layer to be written", keeping, KEEPING_MAX),
            ("lost members", lost, LOST_MAX),
            ("lost members asked", lost_asked, LOST_PER_ROUND_MAX),
        ]
        .into_iter()
        .chain(of_identities.into_iter().flatten())
        .map(|(what, held, limit)| Occupancy { what, held, limit })
    }
}
