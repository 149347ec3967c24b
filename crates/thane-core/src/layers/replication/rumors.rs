//! Rumor mongering with push and pull (Demers et al., 1987). Each round sends an update to a few
//! random members, until a [rule](crate::stop) stops it. A large update is only announced, and
//! members that do not have it request it.
//!
//! A round packs all rumors into as few packets as possible. Members that a rumor misses catch up
//! by anti-entropy. Members on [slow lines](crate::context::slow_lines) get each rumor once, from their
//! sponsor, and spread only their own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::outbox::Outbox;
use super::timer;
use crate::layer::LayerContext;
use crate::layers::stop::{Progress, Rule, Turn};
use crate::util::time::Time;

/// Maximum number of rumors that a member spreads concurrently. Beyond that, the oldest are left to
/// anti-entropy.
pub(crate) const HOT_MAX: usize = 4096;
/// Fan-out: the number of members that one round reaches.
const TARGETS: usize = 3;
/// Time between rounds, as a fraction of the gossip interval.
const GAP: f64 = 0.1;
/// The number of rounds in which a member on a slow line sends its own rumor, each to one member. The
/// second round covers the loss of the first.
const SPARED_ROUNDS: u32 = 2;
/// Minimum time before an [expedited](Rumors::expedite) round, as a fraction of the usual time
/// between rounds.
const EXPEDITED_SHARE: f64 = 0.1;
/// Maximum number of rumors in an expedited round.
const EXPEDITED_MAX: usize = 4;
/// Maximum number of packets to one member per round. The rest wait for the next round.
pub(crate) const ROUND_PACKETS_MAX: usize = 16;
/// Maximum number of members tracked as already having the newest rumor.
const INFORMED_MAX: usize = 32;
/// Maximum number of outstanding requests.
const REQUESTS_MAX: usize = 4096;
/// How long to wait for a requested rumor before requesting it from another member.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// An update that members forward to each other.
#[derive(Debug)]
pub(crate) struct Rumor<Id, Body> {
    pub(crate) id: Id,
    pub(crate) body: Body,
    /// The rumor's size in bytes.
    pub(crate) size: usize,
}

#[derive(Debug)]
pub(crate) struct Rumors<Id, Body> {
    /// The rumors that this member is spreading, oldest first.
    hot: BTreeMap<u64, Hot<Id, Body>>,
    by_id: BTreeMap<Id, u64>,
    next: u64,
    /// The count and total bytes of the rumors that originated at this member.
    ours: (usize, usize),
    /// Members that have the newest rumor, because they sent it to this member or received it from
    /// this member.
    aware: Vec<Arc<str>>,
    last_round: Option<Time>,
    round_is_set: bool,
    /// Announced rumors that this member has requested, with the time of the request and the hop
    /// count.
    requests: BTreeMap<Id, (Time, u32)>,
    outbox: Outbox,
    /// The member to which a spared node sends its current rumors.
    relay: Option<Arc<str>>,
    /// The number of the first rumor that has not been considered for the outbox.
    next_for_wards: u64,
}

#[derive(Debug)]
struct Hot<Id, Body> {
    rumor: Rumor<Id, Body>,
    rule: &'static dyn Rule,
    progress: Progress,
    is_ours: bool,
}

/// A rumor encoded as a packet part.
#[derive(Debug)]
pub(crate) struct Encoded<'a> {
    pub(crate) bytes: Vec<u8>,
    /// Whether this is the rumor itself, not its announcement.
    pub(crate) is_whole: bool,
    /// Members that already have the rumor.
    pub(crate) known_by: &'a [String],
}

impl<Id, Body> Default for Rumors<Id, Body> {
    fn default() -> Self {
        Self {
            hot: BTreeMap::new(),
            by_id: BTreeMap::new(),
            next: 0,
            ours: (0, 0),
            aware: Vec::new(),
            last_round: None,
            round_is_set: false,
            requests: BTreeMap::new(),
            outbox: Outbox::default(),
            relay: None,
            next_for_wards: 0,
        }
    }
}

impl<Id: Ord + Clone, Body> Rumors<Id, Body> {
    pub(crate) fn len(&self) -> usize {
        self.hot.len()
    }

    /// The count and total bytes of the rumors that originated at this member.
    pub(crate) fn ours(&self) -> (usize, usize) {
        self.ours
    }

    /// The IDs of the rumors that are still spreading, in order, starting at `first`.
    pub(crate) fn ids_from(&self, first: Id) -> impl Iterator<Item = &Id> {
        self.by_id.range(first..).map(|(id, _)| id)
    }

    /// Returns a rumor that is still spreading, with its hop count.
    pub(crate) fn get(&self, id: &Id) -> Option<(&Body, u32)> {
        let Hot {
            rumor, progress, ..
        } = self.hot.get(self.by_id.get(id)?)?;
        Some((&rumor.body, progress.hops))
    }

    /// Starts spreading a rumor that took `hops` hops to get here, the last one from `by`. Zero
    /// hops means that it originated here.
    pub(crate) fn begin(
        &mut self,
        cx: &mut LayerContext<'_>,
        rumor: Rumor<Id, Body>,
        rule: &'static dyn Rule,
        by: Option<&str>,
        hops: u32,
    ) {
        if by.is_some() && cx.is_spared() {
            return;
        }
        if self.hot.len() >= HOT_MAX
            && let Some(oldest) = self.hot.first_key_value().map(|(number, _)| *number)
        {
            self.end(oldest);
        }
        let is_ours = hops == 0;
        if is_ours {
            self.ours = (self.ours.0 + 1, self.ours.1 + rumor.size);
        }
        self.by_id.insert(rumor.id.clone(), self.next);
        let progress = Progress {
            hops,
            ..Progress::default()
        };
        self.hot.insert(
            self.next,
            Hot {
                rumor,
                rule,
                progress,
                is_ours,
            },
        );
        self.next += 1;
        self.aware.clear();
        self.informed(by.map(Arc::from));
        self.schedule(cx);
    }

    /// Stops spreading a rumor that has been superseded.
    pub(crate) fn replaced(&mut self, id: &Id) {
        if let Some(number) = self.by_id.get(id).copied() {
            self.end(number);
        }
    }

    /// Leaves all rumors to anti-entropy. Requested rumors may still arrive.
    pub(crate) fn abandon(&mut self) {
        *self = Self {
            requests: std::mem::take(&mut self.requests),
            ..Self::default()
        };
    }

    fn end(&mut self, number: u64) {
        let Some(Hot { rumor, is_ours, .. }) = self.hot.remove(&number) else {
            return;
        };
        self.by_id.remove(&rumor.id);
        if is_ours {
            self.ours = (self.ours.0 - 1, self.ours.1 - rumor.size);
        }
    }

    /// Counts a duplicate of a rumor, which some stopping rules take into account.
    pub(crate) fn duplicate_received(&mut self, id: &Id, by: Option<&str>) {
        let Some(number) = self.by_id.get(id).copied() else {
            return;
        };
        if let Some(hot) = self.hot.get_mut(&number) {
            hot.progress.heard_again += 1;
        }
        if number + 1 == self.next {
            self.informed(by.map(Arc::from));
        }
    }

    /// Records members that have the newest rumor.
    fn informed(&mut self, members: impl IntoIterator<Item = Arc<str>>) {
        self.aware.extend(members);
        let surplus = self.aware.len().saturating_sub(INFORMED_MAX);
        self.aware.drain(..surplus);
    }

    // ---- requests ----

    /// Handles the announcement of a missing rumor. Returns true if the rumor should be requested,
    /// and false if it was already requested within `timeout`.
    pub(crate) fn request(&mut self, id: Id, hops: u32, now: Time, timeout: Duration) -> bool {
        let is_requested = self
            .requests
            .get(&id)
            .is_some_and(|(at, _)| now.since(*at) < timeout);
        if is_requested || self.requests.len() >= REQUESTS_MAX {
            self.requests
                .retain(|_, (at, _)| now.since(*at) < REQUEST_TIMEOUT);
            return false;
        }
        self.requests.insert(id, (now, hops));
        true
    }

    pub(crate) fn is_requested(&self, id: &Id) -> bool {
        self.requests.contains_key(id)
    }

    /// Notes that a rumor has arrived. If it was requested, returns the hop count of its
    /// announcement.
    pub(crate) fn arrived(&mut self, id: &Id) -> Option<u32> {
        self.requests.remove(id).map(|(_, hops)| hops)
    }

    // ---- rounds ----

    /// Schedules the next round immediately, or once the gap since the last round has passed.
    fn schedule(&mut self, cx: &mut LayerContext<'_>) {
        if self.round_is_set || self.hot.is_empty() && self.outbox.is_empty() {
            return;
        }
        // On a slow line, rumors share their packets.
        let share = if cx.sends_sparingly() { 1.0 } else { GAP };
        let gap = cx.config().gossip_interval.mul_f64(share);
        if gap.is_zero() {
            return;
        }
        let due = self.last_round.map_or(cx.now(), |last| last + gap);
        // A zero timer fires at the end of this input, so one round carries everything the input
        // produced.
        self.round_is_set = cx.set_timer(timer::ROUND, due.since(cx.now())).is_ok();
    }

    /// Starts a round early if there is little to spread, so that a single change does not wait for
    /// the previous change's rounds.
    pub(crate) fn expedite(&mut self, cx: &mut LayerContext<'_>) {
        let least = cx.config().gossip_interval.mul_f64(GAP * EXPEDITED_SHARE);
        let is_rested = self
            .last_round
            .is_none_or(|last| cx.now().since(last) >= least);
        if self.round_is_set
            && is_rested
            && self.hot.len() <= EXPEDITED_MAX
            && !cx.sends_sparingly()
        {
            // This replaces the pending timer.
            _ = cx.set_timer(timer::ROUND, Duration::ZERO);
        }
    }

    fn choose_targets(&mut self, cx: &mut LayerContext<'_>) -> Vec<Arc<str>> {
        // Each further member would open a connection for the large updates, and fetch them again.
        if cx.is_spared() && self.hot.len() > 1 {
            let relay = self.relay.take().filter(|relay| cx.is_live(relay));
            self.relay = relay.or_else(|| cx.choose_relay());
            return self.relay.iter().cloned().collect();
        }
        self.relay = None;

        // With several rumors, any member may be missing one.
        let aware = if self.hot.len() == 1 {
            &self.aware[..]
        } else {
            &[]
        };
        let count = if cx.sends_sparingly() { 1 } else { TARGETS };
        let drawn = cx.choose_fast(count + aware.len());
        let (mut targets, others): (Vec<_>, Vec<_>) = drawn
            .into_iter()
            .partition(|member| !aware.contains(member));
        // Informed members come last instead of being excluded, since a packet to them may have
        // been lost.
        targets.extend(others);
        targets.truncate(count);
        targets
    }

    /// Runs a round, giving each rumor a turn, oldest first, until the packets are full. `encode`
    /// receives a rumor, its turn and its hop count. Returns the number of full copies sent.
    pub(crate) fn round<'a>(
        &mut self,
        cx: &mut LayerContext<'_>,
        header: Vec<u8>,
        encode: impl FnMut(&Rumor<Id, Body>, Turn, u32) -> Encoded<'a>,
    ) -> u64 {
        self.fair_round(cx, header, |_| 0, encode)
    }

    /// Like [`Rumors::round`], but groups of rumors take turns, so that a backlog in one group does
    /// not delay another.
    pub(crate) fn fair_round<'a>(
        &mut self,
        cx: &mut LayerContext<'_>,
        header: Vec<u8>,
        group_of: impl Fn(&Id) -> u64,
        mut encode: impl FnMut(&Rumor<Id, Body>, Turn, u32) -> Encoded<'a>,
    ) -> u64 {
        self.round_is_set = false;
        self.last_round = Some(cx.now());
        let targets = self.choose_targets(cx);
        if targets.is_empty() {
            self.abandon();
            return 0;
        }
        self.serve_wards(cx, &header, &mut encode);
        let members = cx.live();
        let rounds_max = if cx.sends_sparingly() {
            SPARED_ROUNDS
        } else {
            u32::MAX
        };
        let packets_max = match cx.cx.gossip_allowance() {
            Some(0) => {
                self.schedule(cx);
                return 0;
            }
            Some(bytes) => (bytes as usize).div_ceil(targets.len() * cx.room()),
            None => ROUND_PACKETS_MAX,
        };
        let mut packets = Packets::new(targets, header, cx.room());
        packets.count_max = packets_max.min(ROUND_PACKETS_MAX);
        let mut chances: Vec<_> = self.hot.iter().map(|_| cx.random_fraction()).collect();
        let mut copies = 0;
        let mut ended = Vec::new();
        let mut counts = BTreeMap::new();
        let mut queue = Vec::with_capacity(self.hot.len());
        for (number, hot) in &mut self.hot {
            let rank = counts.entry(group_of(&hot.rumor.id)).or_insert(0);
            *rank += 1;
            queue.push((*rank, number, hot));
        }
        queue.sort_by_key(|(rank, ..)| *rank);
        for (_, number, hot) in queue {
            let Hot {
                rumor,
                rule,
                progress,
                ..
            } = hot;
            let turn = rule.turn(*progress, members, chances.pop().unwrap_or_default());
            let turn = if progress.rounds < rounds_max {
                turn
            } else {
                Turn::End
            };
            let (Turn::Send(count) | Turn::Offer(count)) = turn else {
                ended.push(*number);
                continue;
            };
            let part = encode(rumor, turn, progress.hops);
            let Some(sent) = packets.add(&part, count) else {
                break;
            };
            copies += u64::from(sent) * u64::from(part.is_whole);
            progress.rounds += 1;
            progress.sent += sent;
        }
        for number in ended {
            self.end(number);
        }
        let reached = packets.send(cx);
        self.informed(reached);
        self.schedule(cx);
        copies
    }

    /// Passes the new rumors on to the members whose sponsor this is.
    fn serve_wards<'a>(
        &mut self,
        cx: &mut LayerContext<'_>,
        header: &[u8],
        encode: &mut impl FnMut(&Rumor<Id, Body>, Turn, u32) -> Encoded<'a>,
    ) {
        let first = std::mem::replace(&mut self.next_for_wards, self.next);
        if cx.wards().is_some_and(|wards| !wards.sponsored.is_empty()) {
            for (_, hot) in self.hot.range(first..) {
                let part = encode(&hot.rumor, Turn::Send(1), hot.progress.hops);
                self.outbox.add(cx, header, &part.bytes);
            }
        }
        self.outbox.flush(cx);
    }
}

/// Packets to the targets of one round, filled part by part.
#[derive(Debug)]
struct Packets {
    to: Vec<(Arc<str>, Vec<Vec<u8>>)>,
    header: Vec<u8>,
    room: usize,
    /// Maximum number of packets to each target.
    count_max: usize,
}

impl Packets {
    fn new(targets: Vec<Arc<str>>, header: Vec<u8>, room: usize) -> Self {
        let to = targets
            .into_iter()
            .map(|target| (target, vec![header.clone()]))
            .collect();
        Self {
            to,
            header,
            room,
            count_max: ROUND_PACKETS_MAX,
        }
    }

    /// Adds a part for up to `most` targets. Returns the number of targets that will have the part,
    /// or `None` if a target's packets are full.
    fn add(&mut self, part: &Encoded<'_>, most: u32) -> Option<u32> {
        let count = self.to.len().min(most as usize);
        for (target, packets) in &mut self.to[..count] {
            if part.known_by.iter().any(|member| **member == **target) {
                continue;
            }
            if packets
                .last()
                .is_none_or(|packet| packet.len() + part.bytes.len() > self.room)
            {
                if packets.len() == self.count_max {
                    return None;
                }
                packets.push(self.header.clone());
            }
            packets.last_mut()?.extend_from_slice(&part.bytes);
        }
        Some(count as u32)
    }

    /// Sends all packets, and returns the targets.
    fn send(self, cx: &mut LayerContext<'_>) -> Vec<Arc<str>> {
        for (target, packets) in &self.to {
            for packet in packets
                .iter()
                .filter(|packet| packet.len() > self.header.len())
            {
                cx.send_if_room(target, packet);
            }
        }
        self.to.into_iter().map(|(target, _)| target).collect()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::layer::{APPLICATIONS, Layer};
    use crate::layers::stop;
    use crate::{Config, Node, Seed};

    /// A layer that no peer runs.
    #[derive(Debug, Default)]
    struct Alone(Rumors<u8, ()>);

    impl Layer for Alone {
        fn number(&self) -> u8 {
            *APPLICATIONS.start()
        }

        fn command(&mut self, cx: &mut LayerContext<'_>, _command: &[u8]) -> Result<Bytes, String> {
            let Self(rumors) = self;
            rumors.begin(
                cx,
                Rumor {
                    id: 1,
                    body: (),
                    size: 1,
                },
                stop::RULES[0],
                None,
                0,
            );
            assert!(rumors.request(2, 5, Time::ZERO, REQUEST_TIMEOUT));
            assert!(!rumors.request(2, 4, Time::ZERO + REQUEST_TIMEOUT / 2, REQUEST_TIMEOUT));
            let copies = rumors.round(cx, Vec::new(), |_, _, _| panic!("there are no peers"));
            assert_eq!((copies, rumors.len(), rumors.ours()), (0, 0, (0, 0)));
            assert_eq!((rumors.arrived(&2), rumors.arrived(&2)), (Some(5), None));
            Ok(Bytes::new())
        }
    }

    #[test]
    fn a_lone_member_drops_its_rumors_but_keeps_its_requests() {
        let config = Config::lan("a", "127.0.0.1:7946".parse().unwrap());
        let layers: Vec<Box<dyn Layer>> = vec![Box::new(Alone::default())];
        let mut node = Node::with_layers(config, Seed::from(7), Time::ZERO, layers).unwrap();
        node.command_layer(Time::ZERO, *APPLICATIONS.start(), b"")
            .unwrap();
    }
}
