//! The choice between rumors and feeds, and the announcements by which members find a source.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::serve::FOLLOWERS_MAX;
use super::{Candidate, Feeds, FlowId, Head, Offerer, TICK, log_of};
use crate::layer::LayerContext;
use crate::layers::topics::batch::MessageBatch;
use crate::layers::topics::gossip::rumor;
use crate::layers::topics::log::{Log, cost};
use crate::layers::topics::messages::{DO_NOT_FORWARD, MessageRange, Part};
use crate::layers::topics::settings::Start;
use crate::layers::topics::{OFFER_THRESHOLD_BYTES, Topics, anti_entropy, send_parts};
use crate::util::time::Time;

/// This many batches make a topic busy, if no pause between them is longer than [`BURST_GAP`]. At a
/// lower rate, gossip costs less than the connections of a feed.
const BURST_BATCHES: u32 = 3;
const BURST_GAP: Duration = Duration::from_secs(1);
/// After this pause, some followers may have left. It is shorter than their own limit, because their
/// pause began later.
const RESTART_GAP: Duration = Duration::from_secs(3);
/// The number of rounds after the last batch, and of members in each. A member is missed with a
/// probability of about `exp(-12)`.
const ROUNDS: u32 = 4;
const TARGETS: usize = 3;
/// The time between the first rounds of a flow, during which its tree forms.
const QUICK_GAP: Duration = Duration::from_millis(20);
/// The time between the announcements that a member on a slow line sends, or gets from its sponsor.
/// They then take about a hundredth of the slowest line.
const SLOW_GAP: Duration = Duration::from_secs(1);
/// How long the count of peers is reused. Capabilities can change without an event.
const PEERS_AGE_MAX: Duration = Duration::from_secs(1);

/// This member's latest batches in a topic.
#[derive(Debug, Default)]
pub(crate) struct Burst {
    batches: u32,
    last: Time,
}

impl Burst {
    /// Counts a batch, and returns whether the topic is busy.
    fn add(&mut self, now: Time) -> bool {
        if now.since(self.last) >= BURST_GAP {
            self.batches = 0;
        }
        self.last = now;
        self.batches = self.batches.saturating_add(1);
        self.batches >= BURST_BATCHES
    }
}

#[derive(Debug, Default)]
pub(super) struct Announcements {
    rounds: u32,
    rounds_left: u32,
    next_round: Time,
    extended_at: Option<Time>,
    next_for_wards: Time,
}

impl Announcements {
    /// Notes that the publisher is active, and returns whether that follows a long pause.
    pub(super) fn extend(&mut self, now: Time) -> bool {
        let is_first = self
            .extended_at
            .replace(now)
            .is_none_or(|last| now.since(last) >= RESTART_GAP);
        if is_first {
            self.rounds = 0;
        }
        self.rounds_left = ROUNDS;
        is_first
    }

    /// Announces the flow again immediately, as if it had just begun.
    pub(super) fn restart(&mut self) {
        self.rounds = 0;
        self.rounds_left = ROUNDS;
        self.next_round = Time::ZERO;
    }
}

/// The other live members that have topics.
#[derive(Debug, Clone, Copy)]
pub(super) struct Peers {
    count: usize,
    counted_at: Time,
}

impl Feeds {
    pub(crate) fn members_changed(&mut self) {
        self.peers = None;
    }

    pub(super) fn count_peers(&mut self, cx: &LayerContext<'_>) -> usize {
        self.peers
            .take_if(|peers| cx.now().since(peers.counted_at) >= PEERS_AGE_MAX);
        let peers = self.peers.get_or_insert_with(|| Peers {
            count: cx.peers().count(),
            counted_at: cx.now(),
        });
        peers.count
    }

    /// Whether feeds alone carry a flow's batches from this member to all peers.
    /// Until a publisher has a follower, nothing shows that its peers can connect to it.
    pub(crate) fn replace_rumors(&self, id: &FlowId) -> bool {
        self.flows.get(id).is_some_and(|flow| {
            flow.is_live && (!flow.followers.is_empty() || flow.upstream.stream().is_some())
        })
    }
}

impl Head {
    /// Announces all messages of a flow that a log retains.
    pub(crate) fn of(flow: FlowId, log: &Log) -> Self {
        Self {
            numbers: log.retained(&flow.sender),
            complete: log.known_of(&flow.sender).first_missing(),
            offerer: Offerer::Holder,
            flow,
        }
    }
}

impl Topics {
    /// Passes on a batch that the log has just accepted.
    pub(in crate::layers::topics) fn spread(
        &mut self,
        cx: &mut LayerContext<'_>,
        batch: &Arc<MessageBatch>,
        by: Option<&str>,
        hops: u32,
    ) -> Option<()> {
        let now = cx.now();
        let id = batch.id.flow();
        let topic = self.by_id.get_mut(&id.topic)?;
        let is_own = hops == 0;
        let is_large = batch.whole.len() > OFFER_THRESHOLD_BYTES;
        let is_automatic =
            topic.settings.stop.is_none() && topic.settings.start != Start::Optimistic;
        let is_in_burst = if is_own { topic.burst.add(now) } else { false };
        let is_busy = is_in_burst && is_automatic;
        let outgrows_gossip = is_own && (is_busy || is_large);
        let needs_feed = outgrows_gossip && self.feeds.count_peers(cx) > 0;

        if (needs_feed || self.feeds.flows.contains_key(&id))
            && let Some(flow) = self.feeds.activate(&id, now)
        {
            flow.is_own = is_own;
            flow.is_live |= needs_feed && is_automatic;
            flow.pace.last_bytes = cost(batch);
            let has_begun = flow.announcements.extend(now);
            if has_begun && is_own {
                flow.pace.expect_followers(batch.id.first, now);
            } else if has_begun && cx.requires_identities() && cx.live() <= FOLLOWERS_MAX {
                // A publisher on a fast line invites the other members itself in this time.
                flow.announcements.next_round = now + TICK;
            }
        }

        let is_fed = by.is_none() && batch.age == 0 && self.feeds.source_of(&id).is_some();
        let hops = if is_fed && hops == DO_NOT_FORWARD {
            1
        } else {
            hops
        };
        // The offers of a large batch would invite every member at once.
        let is_invited = is_large && needs_feed && is_automatic && cx.requires_identities();
        if by.is_none() && (is_invited || self.feeds.replace_rumors(&id)) {
            return None;
        }
        if hops != DO_NOT_FORWARD {
            self.rumors
                .begin(cx, rumor(batch), topic.rule(batch.whole.len()), by, hops);
        }
        Some(())
    }

    /// Announces the newest message of each of these flows, if that is due.
    pub(super) fn announce_heads(&mut self, cx: &mut LayerContext<'_>, flows: &BTreeSet<FlowId>) {
        let now = cx.now();
        let is_spared = cx.is_spared();
        let mut heads = Vec::new();
        let mut for_wards = Vec::new();
        let mut begins_flow = false;
        let mut has_own = false;
        let awaits_follower = self.feeds.awaits_first_follower();
        let mut gap = TICK;
        for id in flows {
            let Some((flow, log)) = self
                .feeds
                .flows
                .get_mut(id)
                .zip(log_of(&self.by_id, id.topic))
            else {
                continue;
            };
            let due = &mut flow.announcements;
            let is_source = flow.is_live && (flow.is_own || !is_spared);
            if !is_source || due.rounds_left == 0 || now < due.next_round {
                continue;
            }
            // Later rounds only repeat the first, and would add to a queue.
            if due.rounds > 0 && flow.is_own && cx.is_send_window_full() {
                continue;
            }
            begins_flow |= flow.is_own && due.rounds == 0;
            has_own |= flow.is_own;
            due.rounds = due.rounds.saturating_add(1);
            // The only member that was invited may be down, so the rounds last until the flow is idle.
            if !(flow.is_own && awaits_follower) {
                due.rounds_left -= 1;
            }
            let own_gap = match due.rounds {
                _ if is_spared => SLOW_GAP,
                ..ROUNDS => QUICK_GAP,
                _ => TICK,
            };
            due.next_round = now + own_gap;
            gap = gap.min(own_gap);

            let mut head = Head::of(id.clone(), log);
            head.numbers.start = head.numbers.start.max(head.numbers.end - 1);
            head.offerer = match (flow.is_own, flow.followers.is_empty()) {
                (false, _) => Offerer::Relay,
                (true, false) => Offerer::Publisher,
                (true, true) => Offerer::LonePublisher,
            };
            if now >= due.next_for_wards {
                due.next_for_wards = now + SLOW_GAP;
                for_wards.push(Part::Head(head.clone()));
            }
            heads.push(Part::Head(head));
        }
        if heads.is_empty() {
            return;
        }
        // In a small cluster, every member learns of the publisher before it learns of a relay.
        let count = if is_spared {
            1
        } else if begins_flow && cx.live() <= FOLLOWERS_MAX {
            FOLLOWERS_MAX
        } else {
            TARGETS
        };
        let targets = if has_own {
            self.feeds.choose_invitees(cx, count)
        } else {
            cx.choose_reachable(count)
        };
        for target in targets {
            send_parts(cx, &target, &heads);
        }
        for ward in cx.wards().iter().flat_map(|wards| wards.all()) {
            send_parts(cx, ward, &for_wards);
        }
        self.feeds.wake_within(cx, gap);
    }

    pub(in crate::layers::topics) fn receive_head(
        &mut self,
        cx: &mut LayerContext<'_>,
        by: &str,
        head: Head,
    ) -> Option<()> {
        let Head {
            flow: id,
            numbers,
            complete,
            offerer,
        } = head;
        if let Some(wanted) = self.detect_rollback(cx, id.topic, &id.sender, numbers.end) {
            anti_entropy::fetch(cx, by, wanted);
        }
        self.note_position(cx, &id, by, complete);
        if offerer == Offerer::Evictor {
            let is_fed = self.feeds.is_being_fed(&id, cx.now());
            return if is_fed {
                None
            } else {
                self.begin_search(cx, &id, numbers.end)
            };
        }
        let is_live = offerer != Offerer::Holder;
        // A voter gets ordered messages from Raft, unless a comparison finds that it has not.
        let is_voter = id
            .sender
            .group()
            .is_some_and(|group| self.authority.contains_key(&group));
        if numbers.is_empty() || is_voter && is_live {
            return None;
        }

        let log = log_of(&self.by_id, id.topic)?;
        let is_missing = !log.has(&id.sender, &numbers);
        let missing = log.known_of(&id.sender).first_missing()..numbers.end;
        let has_source = self.feeds.source_of(&id).is_some();
        // Only a member that is ahead cannot be a follower of this one, except for the publisher.
        if is_missing || offerer == Offerer::LonePublisher && !has_source {
            let candidate = Candidate {
                name: by.into(),
                numbers,
                offerer,
            };
            if self.consider_source(cx, &id, candidate).is_none() && is_missing && !has_source {
                send_parts(
                    cx,
                    by,
                    &[Part::Ask(MessageRange::new(id.topic, &id.sender, missing))],
                );
            }
        }
        let flow = self.feeds.flows.get_mut(&id)?;
        flow.is_live |= is_live;
        flow.upstream.note_announced(complete, cx.now());
        Some(())
    }
}
