//! What this node knows about its own line to the rest of the cluster.
//!
//! One late response does not show whose line is slow, or whether the peer was merely busy. It
//! therefore starts a *line test*: pings to two voters and a random member, of which the first ack
//! counts. Only packets that arrive raise the estimate, so silence never postpones a verdict.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::Context;
use super::slow_lines::ROUND_TRIP_MAX;
#[cfg(feature = "layers")]
use crate::membership::entry::Answered;
use crate::timers::Timer;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// A response is late after this long. Four such round trips still fit into the usual timeouts.
pub(crate) const LATE: Duration = Duration::from_millis(500);
/// How long a measured delay applies, and how long a test waits for its acks. It is also the longest
/// timeout that a delay can cause.
pub(crate) const DELAY_MAX: Duration = Duration::from_secs(15);
/// The time between tests while the line is delayed, and after a test has found it clear. The second
/// keeps thousands of members from adding much to the load of a voter that is slow for other reasons.
const TEST_GAP: Duration = Duration::from_secs(1);
const CLEAR_TEST_GAP: Duration = Duration::from_secs(5);
/// The number of probes of which the fastest gives the usual round trip.
const RECENT_PROBES: usize = 3;
/// The line has a queue if its round trip exceeds the shortest ever by this much. The jitter of a
/// mobile network stays below it.
pub(crate) const QUEUEING_MIN: Duration = Duration::from_millis(400);
/// A node that starts on a slow line fills it before it has measured it. Its first tests therefore
/// assume that the shortest round trip is at most this long, which only a satellite exceeds.
const EARLY_TESTS: u32 = 10;
const EARLY_SHORTEST_MAX: Duration = Duration::from_millis(300);

#[derive(Debug, Default)]
pub(crate) struct Line {
    /// The round trips of the latest probes, newest first.
    recent: [Option<Duration>; RECENT_PROBES],
    shortest: Option<Duration>,
    /// The round trip to the nearest voter while it is [late](LATE), and when that was measured.
    delay: Option<(Duration, Time)>,
    is_test_due: bool,
    next_test: Time,
    /// The tests that may still get an ack, oldest first.
    tests: VecDeque<Test>,
    acked_tests: u32,
    /// The number of consecutive tests that have found a queue.
    pub(crate) queued_tests: u32,
    /// The queueing delay that a test last found, and when.
    pub(crate) last_queue: Option<(Duration, Time)>,
    /// When a layer last found all its receivers held up. The node cannot measure what its streams send.
    pub(crate) last_backlog: Option<Time>,
}

#[derive(Debug)]
struct Test {
    sent: Time,
    /// The sequence number of the pings to voters, and of the ping to another member.
    voters_seq: u32,
    other_seq: u32,
    has_ack: bool,
}

impl Line {
    /// Forgets the tests in flight, because this node was too busy to read their acks in time.
    pub(crate) fn distrust_tests(&mut self) {
        self.tests.clear();
    }
}

impl Context {
    /// The fastest round trip of the latest probes, or zero before the first.
    pub(crate) fn usual_round_trip(&self) -> Duration {
        let recent = self.line.recent.iter().flatten();
        recent.min().copied().unwrap_or_default()
    }

    /// The round trip of this node's line while it is unusually long, and otherwise zero.
    pub(crate) fn line_delay(&self) -> Duration {
        let delay = self.line.delay;
        let current = delay.filter(|(_, at)| self.now.since(*at) < DELAY_MAX);
        current.map_or(Duration::ZERO, |(delay, _)| delay)
    }

    pub(crate) fn is_line_delayed(&self) -> bool {
        !self.line_delay().is_zero()
    }

    /// Whether the last test has found a queue that delays responses.
    #[cfg(feature = "layers")]
    pub(crate) fn has_queue(&self) -> bool {
        self.line.queued_tests > 0 && self.is_line_delayed()
    }

    /// The round trip that a request to this member must be allowed. A member that was slow once, for
    /// example in a pause, cannot raise it by itself.
    #[cfg(feature = "layers")]
    pub(crate) fn round_trip_to(&self, name: &str) -> Duration {
        let answered = self
            .table
            .find(name)
            .and_then(|id| self.table[id].answered());
        let usual = self.usual_round_trip();
        let own = answered.and_then(Answered::usual_rtt).unwrap_or(usual);
        own.min(usual).max(self.line_delay())
    }

    /// Records the round trip of a probe that needed no relay.
    pub(crate) fn note_round_trip(&mut self, round_trip: Duration) {
        // A line that is always this slow, such as a satellite's, needs no test.
        let usual = self.usual_round_trip();
        if round_trip > usual + QUEUEING_MIN {
            self.note_response_time(round_trip);
        }
        self.confirm_window_by_probe(round_trip);
        let line = &mut self.line;
        line.recent.rotate_right(1);
        line.recent[0] = Some(round_trip);
        line.shortest = Some(line.shortest.map_or(round_trip, |it| it.min(round_trip)));
    }

    /// Records how long a response took. A late one counts as the line's delay until a test knows
    /// better, which on a fast line takes one round trip.
    pub(crate) fn note_response_time(&mut self, time: Duration) {
        let usual = self.usual_round_trip();
        if time >= LATE.max(2 * usual) && self.now >= self.line.next_test && self.test_line() {
            let delay = time.min(DELAY_MAX).max(self.line_delay());
            self.line.delay = Some((delay, self.now));
        }
    }

    /// Assumes the longest queue until a test knows better, because the line drops or delays the acks
    /// that would measure it.
    pub(crate) fn note_overflow(&mut self) {
        self.line.delay = Some((ROUND_TRIP_MAX.max(self.line_delay()), self.now));
        self.line.next_test = self.now;
        self.test_line();
    }

    /// Schedules a test. Returns false if this node makes none, as with Serf's detector.
    pub(crate) fn test_line(&mut self) -> bool {
        if self.observes() && !std::mem::replace(&mut self.line.is_test_due, true) {
            self.timers
                .set(self.line.next_test.max(self.now), Timer::LineTest);
        }
        self.observes()
    }

    /// Keeps packets flowing on the small side of a partition. Probes rarely pick the few members
    /// there, and a few seconds without a packet would look like complete isolation.
    pub(crate) fn keep_in_touch(&mut self) {
        if self.partition_check.unreached.len() * 2 >= self.table.live() {
            self.line.next_test = self.line.next_test.min(self.now + TEST_GAP);
            self.test_line();
        }
    }

    /// Sends the pings of a test. Without voters, any members stand in for them.
    pub(crate) fn run_line_test(&mut self, voters: &[String]) {
        self.line.is_test_due = false;
        let voters: Vec<_> = voters
            .iter()
            .filter_map(|name| self.table.find(name))
            .collect();
        let mut references = self.choose_for_test(2, |id| voters.contains(&id));
        if references.is_empty() {
            references = self.choose_for_test(2, |_| true);
        }
        let others =
            self.choose_for_test(1, |id| !voters.contains(&id) && !references.contains(&id));
        let test = Test {
            sent: self.now,
            voters_seq: self.next_seq(),
            other_seq: self.next_seq(),
            has_ack: false,
        };
        for (members, seq) in [(references, test.voters_seq), (others, test.other_seq)] {
            for id in members {
                self.send_test_ping(seq, id);
            }
        }

        let now = self.now;
        let line = &mut self.line;
        line.tests.retain(|test| now.since(test.sent) < DELAY_MAX);
        line.tests.push_back(test);
        line.next_test = now + TEST_GAP;
    }

    /// Chooses members that can respond without a handshake, preferably on fast lines.
    pub(crate) fn choose_for_test(
        &mut self,
        count: usize,
        is_wanted: impl Fn(MemberId) -> bool,
    ) -> Vec<MemberId> {
        let unreached = self.partition_check.unreached.iter();
        let unreached: BTreeSet<_> = unreached.filter_map(|name| self.table.find(name)).collect();
        let mut chosen =
            self.choose_observers(4 * count, |id| is_wanted(id) && !unreached.contains(&id));
        chosen.retain(|id| self.can_test_with(*id));
        chosen.sort_by_key(|id| self.has_slow_line(*id));
        chosen.truncate(count);
        chosen
    }

    /// Sends a ping that carries no gossip.
    pub(crate) fn send_test_ping(&mut self, seq: u32, id: MemberId) {
        let ping = self.encode_short_ping(seq, id);
        self.send_to_member(id, self.table[id].reached_at(), &[ping]);
    }

    /// Whether a ping to this member is small, and needs no handshake.
    pub(crate) fn can_test_with(&self, id: MemberId) -> bool {
        !self.lacks_keys(id) && self.has_short_pings(id)
    }

    /// Handles an ack. Returns whether it is the result of a test.
    pub(crate) fn line_test_acked(&mut self, seq: u32) -> bool {
        let now = self.now;
        let line = &mut self.line;
        let is_its = |test: &Test| seq == test.voters_seq || seq == test.other_seq;
        let Some(position) = line.tests.iter().position(is_its) else {
            return false;
        };
        // The results of earlier tests would be outdated.
        line.tests.drain(..position);
        let test = &mut line.tests[0];
        let round_trip = now.since(test.sent);

        if !std::mem::replace(&mut test.has_ack, true) {
            let shortest = line.shortest.get_or_insert(round_trip);
            *shortest = round_trip.min(*shortest);
            line.acked_tests = line.acked_tests.saturating_add(1);
            let base = if line.acked_tests <= EARLY_TESTS {
                EARLY_SHORTEST_MAX.min(*shortest)
            } else {
                *shortest
            };
            let queueing = round_trip.saturating_sub(base);
            if queueing >= QUEUEING_MIN {
                line.queued_tests += 1;
                line.last_queue = Some((queueing, now));
            } else {
                line.queued_tests = 0;
            }
        }
        if seq == test.voters_seq {
            line.tests.pop_front();
            line.delay = (round_trip >= LATE).then_some((round_trip, now));
            if line.queued_tests > 0 {
                // A queue can grow within seconds, and probes are too rare to follow that.
                self.test_line();
            } else if line.delay.is_none() {
                line.next_test = now + CLEAR_TEST_GAP;
            }
        }
        true
    }
}
