//! Backpressure: when a publisher waits, and for which members.
//!
//! A publisher waits for every follower whose speed is similar to that of the fastest one, once the
//! follower is half of the retention behind. Relays apply the same rule to their own followers, and
//! report the slowest position. Only publishers wait; a relay never holds anything back.
//!
//! A publisher also stays within a few seconds of the follower that is furthest ahead, so that a stop
//! can hand its messages over in time.

use std::time::Duration;

use super::messages::Item;
use super::{Feeds, FlowId, TICK, log_of};
use crate::api::output::StreamId;
use crate::layer::LayerContext;
use crate::layers::topics::Topics;
use crate::layers::topics::command::HAS_ROOM;
use crate::layers::topics::log::{Backlog, LINGER};
use crate::layers::topics::settings::Keep;
use crate::util::time::Time;

/// A follower is left behind if the fastest one is this many times as fast. Similar hosts differ by
/// less under load, whereas a slow line differs by far more.
const SLOW_FACTOR: f64 = 4.0;
/// How long a follower must have been busy before its rate counts. Shorter pauses cost no message.
const EVIDENCE: Duration = Duration::from_secs(1);
/// Time without progress after which a follower is left behind while others are moving. It outlasts a
/// few of TCP's retransmissions.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The same if no follower is moving. The cause is then more likely on this side, so it waits longer.
const STALL_MAX: Duration = Duration::from_secs(5);
/// How long members get to find a source: an announcement by gossip, and then a handshake.
const GRACE: Duration = Duration::from_secs(1);
/// How long a publisher waits for its first follower. Until then, no other member has its messages.
const LONE_GRACE: Duration = Duration::from_secs(3);
/// How far a publisher may be ahead of all followers. A stop has to send this much, and has 20 s
/// under systemd.
const LEAD: Duration = Duration::from_secs(4);
/// The smallest lead. An idle follower's rate is too low to go by.
const LEAD_BYTES_MIN: u64 = 1 << 20;
/// The rate in bytes per second that is assumed until a higher one has been measured, so that a new
/// follower is allowed some backlog.
const RATE_MIN: f64 = 32_768.0;
/// A waiting publisher resumes once the followers have made this much progress. It then sends a
/// burst, which shows how much faster the other followers are.
const RESUME_AFTER: Duration = Duration::from_millis(500);
/// How long followers report every step after the publisher has waited. A publisher that is being held
/// back waits again within this time, so the reports continue without a gap.
const URGENCY: Duration = Duration::from_secs(2);

/// Measures how fast a follower takes a topic's batches while it has any to take.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Meter {
    bytes: f64,
    busy: Duration,
    updated_at: Time,
    /// The number of flows in which the follower has not confirmed everything.
    flows_behind: i32,
    /// When the follower last took or confirmed a part of a batch.
    pub(super) moved_at: Time,
}

impl Meter {
    /// Smaller chunks may carry only reports, which a stalled follower's kernel still accepts.
    const PROGRESS_BYTES_MIN: usize = 1024;

    fn at(mut self, now: Time) -> Self {
        if self.flows_behind == 0 {
            self.moved_at = now;
        } else {
            self.busy += now.since(self.updated_at).min(4 * STALL_MAX);
        }
        self.updated_at = now;
        // Forgets the oldest fifth of the time, and of the bytes, so that the rate is a recent one.
        while self.busy > EVIDENCE + EVIDENCE / 4 {
            self.busy -= EVIDENCE / 4;
            self.bytes *= 0.8;
        }
        self
    }

    pub(super) fn count_flows_behind(&mut self, now: Time, change: i32) {
        *self = self.at(now);
        self.flows_behind += change;
    }

    pub(super) fn sent(&mut self, now: Time, bytes: usize) {
        *self = self.at(now);
        self.bytes += bytes as f64;
        // The rest of its window does not bring a stalled follower back. Only a confirmation does.
        if bytes >= Self::PROGRESS_BYTES_MIN && now.since(self.moved_at) < STALL_MAX {
            self.moved_at = now;
        }
    }

    /// Bytes per second. The first window of a link leaves immediately, and proves little.
    fn rate(&self) -> f64 {
        self.bytes / self.busy.max(TICK / 2).as_secs_f64()
    }
}

/// A follower that the publisher may have to wait for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Awaited {
    pub(super) stream: StreamId,
    number: u64,
    rate: f64,
    is_measured: bool,
    /// Whether it has paused, or began far behind and has not shown its rate yet.
    is_doubtful: bool,
}

/// The position that a publisher has to stay close to.
#[derive(Debug, Clone, Copy)]
pub(super) struct Slowest {
    pub(super) number: u64,
    rate: f64,
    best_rate: f64,
}

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The position of members that are probably looking for a source, and since when.
    expected: Option<(u64, Time)>,
    /// When the publisher last waited, and the rate of its fastest follower.
    announced: Option<(Time, u64)>,
    /// The cost of the latest batch.
    pub(super) last_bytes: u64,
    /// While the publisher waits, the backlog at which it resumes.
    resume_at: Option<u64>,
    /// The backlog that is tolerated beyond the limit. It falls by half of the followers' progress,
    /// so a member that is far behind slows the publisher down instead of stopping it.
    ceiling: u64,
}

impl Pace {
    pub(super) fn expect_followers(&mut self, number: u64, now: Time) {
        let earlier = self
            .expected
            .filter(|(first, since)| *first <= number && now.since(*since) < GRACE);
        self.expected = earlier.or(Some((number, now)));
    }

    pub(super) fn is_limiting(&self, now: Time) -> bool {
        self.announced
            .is_some_and(|(at, _)| now.since(at) < URGENCY)
    }

    fn must_wait(&mut self, backlog: u64, limit: u64, rate: f64) -> bool {
        let step = bytes_in(RESUME_AFTER, rate).min(limit / 2);
        let has_drained = self
            .resume_at
            .is_some_and(|at| backlog <= at.max(limit - step));
        if has_drained {
            self.resume_at = None;
            self.ceiling = backlog + step / 2;
        } else if backlog <= limit {
            self.ceiling = 0;
        } else if backlog > self.ceiling {
            self.resume_at
                .get_or_insert(backlog.saturating_sub(step.max(self.last_bytes)));
        }
        self.resume_at.is_some()
    }
}

fn bytes_in(time: Duration, rate: f64) -> u64 {
    (rate.max(RATE_MIN) * time.as_secs_f64()) as u64
}

/// The largest backlog, in bytes, that a follower at this rate gets before it is trimmed.
fn backlog_limit(keep: Keep, backlog: Backlog, rate: f64) -> u64 {
    // Messages beyond the count still linger for a while.
    let lifetime = if backlog.messages > keep.messages / 2 {
        keep.age.min(LINGER)
    } else {
        keep.age
    };
    bytes_in(lifetime / 4, rate).min(keep.bytes / 2)
}

impl Feeds {
    /// Returns the followers that are neither stalled nor much slower than the others.
    pub(super) fn awaited_followers(&self, cx: &LayerContext<'_>, id: &FlowId) -> Vec<Awaited> {
        let now = cx.now();
        let Some(flow) = self.flows.get(id) else {
            return Vec::new();
        };
        let responsive = flow.followers.iter().filter_map(|(&stream, follower)| {
            let connection = self.connections.get(&stream)?;
            let meter = connection.lanes.get(&id.topic)?.meter.at(now);
            // The followers of a relay that has stalled go elsewhere.
            let is_silent = now.since(connection.heard_at()) >= URGENCY;
            let pause = now.since(meter.moved_at);
            let is_measured = meter.busy >= EVIDENCE;
            let is_unproven = follower.is_late && !is_measured;
            (pause < STALL_MAX).then(|| Awaited {
                stream,
                number: if is_silent {
                    follower.own
                } else {
                    follower.slowest
                },
                rate: meter.rate(),
                is_measured,
                is_doubtful: is_unproven || pause >= PAUSE_MAX,
            })
        });
        let mut followers: Vec<_> = responsive.collect();
        if !flow.is_own || followers.iter().any(|it| !it.is_doubtful) {
            followers.retain(|it| !it.is_doubtful);
        }

        let rates = followers.iter().map(|it| it.rate);
        let best = rates.clone().fold(0.0, f64::max);
        // A relay's followers share its line, so only their sum compares with the publisher's rate.
        let upstream_rate = flow
            .pace
            .announced
            .filter(|_| !flow.is_own)
            .map_or(0, |(_, rate)| rate);
        let are_all_slow = rates.sum::<f64>() * SLOW_FACTOR < upstream_rate as f64;
        let is_slow = |it: &Awaited| are_all_slow || it.rate * SLOW_FACTOR < best;
        followers.retain(|it| !(it.is_measured && is_slow(it)));
        followers
    }

    /// Whether a flow has several followers, and all take its backlog at a trickle. They then probably share
    /// a slow line, which can only be this member's.
    pub(super) fn are_all_held_up(&self, id: &FlowId, now: Time) -> bool {
        let Some(flow) = self.flows.get(id).filter(|flow| flow.followers.len() > 1) else {
            return false;
        };
        flow.followers.iter().all(|(stream, follower)| {
            let connection = self.connections.get(stream);
            let lane = connection.and_then(|it| it.lanes.get(&id.topic));
            let meter = lane.map(|lane| lane.meter.at(now));
            let is_slow = meter.is_some_and(|it| it.busy >= EVIDENCE && it.rate() < RATE_MIN);
            is_slow && follower.has_backlog()
        })
    }

    pub(super) fn slowest(&mut self, cx: &LayerContext<'_>, id: &FlowId) -> Option<Slowest> {
        let peers = self.count_peers(cx);
        let followers = self.awaited_followers(cx, id);
        let flow = self.flows.get(id)?;
        let grace = if flow.is_own && flow.followers.is_empty() {
            LONE_GRACE
        } else {
            GRACE
        };
        let expected = flow
            .pace
            .expected
            .filter(|(_, since)| cx.now().since(*since) < grace && flow.followers.len() < peers);
        let numbers = followers
            .iter()
            .map(|it| it.number)
            .chain(expected.map(|(number, _)| number));
        let rates = followers.iter().map(|it| it.rate);
        Some(Slowest {
            number: numbers.min()?,
            rate: rates.clone().reduce(f64::min).unwrap_or_default(),
            best_rate: rates.fold(0.0, f64::max),
        })
    }

    /// The position and the rate of each follower that is moving, and is not on a slow line. Until
    /// the first follower has connected, the expected ones take its place.
    fn pacesetters(&self, cx: &LayerContext<'_>, id: &FlowId) -> Vec<(u64, f64)> {
        let Some(flow) = self.flows.get(id) else {
            return Vec::new();
        };
        if let Some((number, since)) = flow.pace.expected.filter(|_| flow.followers.is_empty()) {
            let is_cut_off = cx.last_packet() <= since;
            let grace = if is_cut_off { GRACE } else { LONE_GRACE };
            return Vec::from_iter((cx.now().since(since) < grace).then_some((number, 0.0)));
        }
        let moving = flow.followers.iter().filter_map(|(stream, follower)| {
            let connection = self.connections.get(stream)?;
            let meter = connection.lanes.get(&id.topic)?.meter.at(cx.now());
            let is_moving = cx.now().since(meter.moved_at) < PAUSE_MAX;
            (is_moving && !cx.has_slow_line(&connection.peer)).then(|| (follower.own, meter.rate()))
        });
        moving.collect()
    }

    /// Tells the followers that the publisher is waiting.
    pub(super) fn announce_pace(&mut self, now: Time, id: &FlowId, rate: u64) {
        let Some(flow) = self.flows.get_mut(id) else {
            return;
        };
        let interval = if flow.is_own {
            URGENCY / 4
        } else {
            URGENCY / 8
        };
        if flow
            .pace
            .announced
            .is_some_and(|(at, _)| now.since(at) < interval)
        {
            return;
        }
        flow.pace.announced = Some((now, rate));
        flow.announcements.extend(now);
        flow.upstream.repeat_report();
        for stream in flow.followers.keys().copied().collect::<Vec<_>>() {
            self.send(
                stream,
                id.topic,
                &Item::Paced {
                    sender: id.sender.clone(),
                    rate,
                },
            );
        }
        self.activate(id, now);
    }
}

impl Topics {
    /// Whether the publisher of a flow has to wait for its followers.
    pub(in crate::layers::topics) fn must_wait(
        &mut self,
        cx: &LayerContext<'_>,
        id: &FlowId,
    ) -> bool {
        let Some(log) = log_of(&self.by_id, id.topic).filter(|_| self.feeds.flows.contains_key(id))
        else {
            return false;
        };
        let slowest = self.feeds.slowest(cx, id).unwrap_or(Slowest {
            number: u64::MAX,
            rate: 0.0,
            best_rate: 0.0,
        });
        let backlog = log.backlog(&id.sender, slowest.number, cx.now());
        let limit = backlog_limit(log.keep(), backlog, slowest.rate).min(self.budget.backlog_max());
        // The backlog at which no follower is within the lead any more.
        let pacesetters = self.feeds.pacesetters(cx, id).into_iter();
        let lead_limit = pacesetters.map(|(number, rate)| {
            let behind = log.backlog(&id.sender, number, cx.now()).bytes;
            backlog.bytes.saturating_sub(behind) + bytes_in(LEAD, rate).max(LEAD_BYTES_MIN)
        });
        let limit = limit.min(lead_limit.max().unwrap_or(u64::MAX));
        let flow = self.feeds.flows.get_mut(id);
        let must_wait =
            flow.is_some_and(|flow| flow.pace.must_wait(backlog.bytes, limit, slowest.rate));
        if must_wait {
            self.feeds
                .announce_pace(cx.now(), id, slowest.best_rate as u64);
        }
        must_wait
    }

    /// Notifies the application if a publisher has waited, and can continue.
    pub(super) fn resume_publisher(&mut self, cx: &mut LayerContext<'_>, id: &FlowId) {
        let is_waiting = self
            .feeds
            .flows
            .get(id)
            .is_some_and(|flow| flow.pace.resume_at.is_some());
        if is_waiting && !self.must_wait(cx, id) {
            cx.tell(HAS_ROOM);
        }
    }
}
