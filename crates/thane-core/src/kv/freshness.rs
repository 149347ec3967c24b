//! The freshness of a replica: whether it is loading, current or stale.
//!
//! A replica has caught up once it has completed a comparison with a replica that is current. A comparison with
//! one that is behind proves nothing, because two new members are equally empty. When a whole cluster starts, every
//! replica is behind, so a replica has also caught up once it has compared with all of them.
//!
//! [`Judge`] makes the decisions, and the methods of [`Replica`] below connect it to the node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::contents::Contents;
use super::messages::{Message, Part};
use super::replica::Replica;
use super::shared::Scope;
use super::timer;
use crate::context::search::Placing;
use crate::freshness::Freshness;
use crate::layer::LayerContext;
use crate::notice::{Level, Subsystem};
use crate::time::Time;

/// Maximum number of peers to compare with if all of them are behind.
const PEERS_MAX: usize = 64;
/// The number of peers that are asked concurrently. Some may have failed without being detected yet.
const PEERS_PER_ROUND: usize = 3;
/// The interval between rounds of comparisons while this replica is behind.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// The delay before the next round when a comparison was inconclusive.
const NEXT_PEER_DELAY: Duration = Duration::from_millis(10);
/// Live peers count as unreachable if no copy has begun after this long.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Members that failed within this time of each other were probably lost to the same partition. Counting older
/// failures would make a cluster look partitioned whose machines are routinely replaced without leaving.
const OUTAGE_WINDOW: Duration = Duration::from_secs(300);

/// [`Freshness`] in a form that does not change as time passes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Verdict {
    Loading,
    #[default]
    Current,
    StaleSince(Time),
}

/// The latest verdict, which any thread can read without a lock.
#[derive(Debug, Clone, Default)]
pub(super) struct Published(Arc<AtomicU64>);

impl Published {
    const CURRENT: u64 = 0;
    const LOADING: u64 = 1;
    /// Higher values add the time in microseconds.
    const STALE: u64 = 2;

    pub(super) fn set(&self, verdict: Verdict) {
        let encoded = match verdict {
            Verdict::Current => Self::CURRENT,
            Verdict::Loading => Self::LOADING,
            Verdict::StaleSince(since) => Self::STALE + since.since_start().as_micros() as u64,
        };
        self.0.store(encoded, Ordering::Release);
    }

    pub(super) fn at(&self, now: Time) -> Freshness {
        match self.0.load(Ordering::Acquire) {
            Self::CURRENT => Freshness::Current,
            Self::LOADING => Freshness::Loading,
            stale => Freshness::Stale {
                age: now.since(Time::from_start(Duration::from_micros(stale - Self::STALE))),
            },
        }
    }
}

/// The state of the other replica in a comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerState {
    /// Earlier releases do not report their state, and count as current.
    Current,
    Behind,
}

/// The node's connection to the other replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// No other replica is known or expected.
    Alone,
    /// The first attempt to find the cluster is in progress.
    Searching,
    /// The other replicas have failed, or were never reached.
    Isolated,
    /// There are live peers, but at least half of the replicas were lost.
    Minority,
    Connected,
}

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each flag is a separate piece of evidence")]
pub(super) struct Judge {
    verdict: Verdict,
    /// This replica has caught up at least once since the process started.
    has_loaded: bool,
    /// A comparison with a current replica has completed since the last decision.
    has_matched: bool,
    /// The peers that were behind, and had nothing that this replica is missing.
    exhausted: BTreeSet<Arc<str>>,
    /// Since when this replica has had live peers without receiving anything from them.
    waiting_since: Option<Time>,
    is_copying: bool,
    /// This replica has writes that did not come from a peer during this run.
    pub(super) has_own_data: bool,
    next_round: Option<Time>,
    /// The input in which the last decision was made, unless a comparison has completed since.
    decided_in: Option<u64>,
    has_comparison: bool,
}

impl Judge {
    pub(super) fn verdict(&self) -> Verdict {
        self.verdict
    }

    fn is_settled(&self) -> bool {
        self.has_loaded && self.verdict == Verdict::Current
    }

    /// Records that this replica has everything that `peer` had.
    pub(super) fn compared(&mut self, peer: &str, state: PeerState) {
        if self.is_settled() {
            return;
        }
        self.has_comparison |= match state {
            PeerState::Current => !std::mem::replace(&mut self.has_matched, true),
            PeerState::Behind => self.exhausted.len() < PEERS_MAX && self.exhausted.insert(peer.into()),
        };
    }

    /// Records that a peer is sending its keys. From then on the contents are partial, however long it takes.
    pub(super) fn copy_began(&mut self) {
        self.is_copying = true;
    }

    /// Records that the last failed peer was removed on purpose, so that no replica is missing.
    fn peers_removed(&mut self) {
        if self.has_loaded {
            self.verdict = Verdict::Current;
        }
    }

    /// `has_caught_up`: whether the comparisons since the last decision are conclusive.
    fn decide(&mut self, now: Time, reach: Reach, has_caught_up: bool) {
        let has_peers = matches!(reach, Reach::Minority | Reach::Connected);
        if has_caught_up {
            self.has_loaded = true;
            self.exhausted.clear();
        }
        self.waiting_since = has_peers.then(|| self.waiting_since.unwrap_or(now));
        let is_ignored =
            !self.is_copying && self.waiting_since.is_some_and(|at| now.since(at) >= SILENCE_MAX);
        self.verdict = match (reach, self.verdict) {
            (Reach::Alone, _) if !self.has_loaded => Verdict::Current,
            (Reach::Isolated, _) if !self.has_loaded => Verdict::StaleSince(Time::ZERO),
            _ if !self.has_loaded && is_ignored => Verdict::StaleSince(Time::ZERO),
            _ if !self.has_loaded => Verdict::Loading,
            (Reach::Isolated | Reach::Minority, Verdict::Loading | Verdict::Current) => {
                Verdict::StaleSince(now)
            }
            (Reach::Isolated | Reach::Minority, stale) => {
                // Comparisons from before the partition heals say nothing about the other side.
                self.exhausted.clear();
                stale
            }
            _ if has_caught_up => Verdict::Current,
            (_, verdict) => verdict,
        };
    }

    fn needs_comparison(&self, reach: Reach) -> bool {
        match reach {
            Reach::Connected => !self.is_settled(),
            Reach::Minority => !self.has_loaded,
            Reach::Alone | Reach::Searching | Reach::Isolated => false,
        }
    }
}

/// Returns how many of these failures belong to the latest outage.
fn lost_together(failures: &[Time]) -> usize {
    let Some(latest) = failures.iter().max() else { return 0 };
    failures.iter().filter(|at| latest.since(**at) <= OUTAGE_WINDOW).count()
}

impl Replica {
    /// Tells the receiver of `message` if this replica is not current.
    pub(super) fn report_state(&self, message: &mut Message) {
        if self.judge.verdict != Verdict::Current {
            message.push(&Part::Behind { has_own_data: self.judge.has_own_data || self.judge.has_loaded });
        }
    }

    /// Returns the state that the sender of a message reports.
    pub(super) fn peer_state(&mut self, sender: &str, parts: &[Part]) -> PeerState {
        if parts.contains(&Part::Behind { has_own_data: false }) {
            // Everything that it has is also elsewhere. A seed must not wait for a newcomer to copy its keys.
            self.judge.compared(sender, PeerState::Behind);
        }
        let is_behind = parts.iter().any(|part| matches!(part, Part::Behind { .. }));
        if is_behind { PeerState::Behind } else { PeerState::Current }
    }

    /// Reviews the freshness if a comparison has completed.
    pub(super) fn review_comparisons(&mut self, cx: &mut LayerContext<'_>) {
        if std::mem::take(&mut self.judge.has_comparison) {
            self.judge.next_round = Some(cx.now() + NEXT_PEER_DELAY);
            self.review_freshness(cx);
        }
    }

    /// Reviews the freshness after a member has joined. One state exchange can add thousands.
    pub(super) fn review_arrival(&mut self, cx: &mut LayerContext<'_>) {
        if !self.judge.is_settled() && self.judge.decided_in != Some(cx.cx.inputs) {
            self.review_freshness(cx);
        }
    }

    /// Reviews the freshness after a member has left, or was removed by an operator.
    pub(super) fn review_departure(&mut self, cx: &mut LayerContext<'_>) {
        if !self.judge.is_settled() && self.reach(cx) == Reach::Alone {
            self.judge.peers_removed();
        }
        self.review_freshness(cx);
    }

    pub(super) fn review_freshness(&mut self, cx: &mut LayerContext<'_>) {
        let (now, reach, before) = (cx.now(), self.reach(cx), self.judge.verdict);
        let has_caught_up = std::mem::take(&mut self.judge.has_matched) || self.has_exhausted_peers(cx);
        self.judge.decide(now, reach, has_caught_up);
        self.judge.decided_in = Some(cx.cx.inputs);
        self.log_change(cx, before);

        let judge = &mut self.judge;
        judge.next_round =
            judge.needs_comparison(reach).then(|| judge.next_round.unwrap_or(now + ROUND_INTERVAL));
        let deadline = cx.cx.search_progress().deadline.filter(|at| *at > now && !judge.has_loaded);
        match judge.next_round.or(deadline) {
            // The layer has far fewer timers than the limit.
            Some(at) => _ = cx.set_timer(timer::FRESHNESS, at.since(now)),
            None => cx.cancel_timer(timer::FRESHNESS),
        }
    }

    /// Asks a few more peers to compare, unless a comparison is already in progress.
    pub(super) fn freshness_round(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        if self.judge.next_round.take().is_some() && !self.is_comparing() {
            let candidates = cx.choose(self.judge.exhausted.len() + PEERS_PER_ROUND);
            let peers = candidates.into_iter().filter(|peer| !self.judge.exhausted.contains(peer));
            for peer in peers.take(PEERS_PER_ROUND).collect::<Vec<_>>() {
                self.send_digests(cx, contents, &peer);
            }
        }
        self.review_freshness(cx);
    }

    fn is_searching(&self, cx: &LayerContext<'_>) -> bool {
        let progress = cx.cx.search_progress();
        let is_placing = match self.scope {
            Scope::Cluster => progress.placing == Some(Placing::FindingCell),
            Scope::Fleet => progress.placing.is_some(),
        };
        is_placing || progress.deadline.is_some_and(|deadline| cx.now() < deadline)
    }

    fn has_exhausted_peers(&self, cx: &LayerContext<'_>) -> bool {
        let exhausted = &self.judge.exhausted;
        // A slower seed may yet lead to the members that have the data.
        !exhausted.is_empty()
            && !self.is_searching(cx)
            && (exhausted.len() >= PEERS_MAX || cx.peers().all(|peer| exhausted.contains(&peer.name)))
    }

    fn reach(&self, cx: &LayerContext<'_>) -> Reach {
        let lost = lost_together(&cx.peer_failures());
        let peers = cx.peers().take(lost + 1).count();
        if peers > 0 {
            return if peers < lost { Reach::Minority } else { Reach::Connected };
        }
        if !self.judge.has_loaded && self.is_searching(cx) {
            return Reach::Searching;
        }
        let progress = cx.cx.search_progress();
        let found_nobody =
            (progress.has_failed || progress.deadline.is_some()) && !cx.cx.detector_has_company();
        if lost > 0 || found_nobody && !self.judge.has_loaded { Reach::Isolated } else { Reach::Alone }
    }

    fn log_change(&self, cx: &mut LayerContext<'_>, before: Verdict) {
        let store = self.scope.terms().name;
        match (before, self.judge.verdict) {
            (Verdict::Loading | Verdict::Current, Verdict::StaleSince(_)) => {
                cx.notice(Level::Info, Subsystem::Serf, "kv_stale", || {
                    format!("{store} is stale: the other replicas are unreachable; serving the local copy")
                });
            }
            (Verdict::StaleSince(_), Verdict::Current) => {
                cx.notice(Level::Info, Subsystem::Serf, "kv_current", || format!("{store} is current again"));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::from_start(Duration::from_secs(seconds))
    }

    #[test]
    fn the_verdict_follows_reach_and_comparisons() {
        use Reach::{Alone, Connected, Isolated, Minority, Searching};
        use Verdict::{Current, Loading, StaleSince};
        let never = StaleSince(Time::ZERO);
        for (name, steps) in [
            ("a lone member joins", vec![(0, Alone, false, Current), (5, Connected, false, Loading)]),
            (
                "the seeds come late",
                vec![
                    (0, Searching, false, Loading),
                    (1, Isolated, false, never),
                    (9, Connected, false, Loading),
                    (10, Connected, true, Current),
                ],
            ),
            ("peers never respond", vec![(1, Connected, false, Loading), (31, Connected, false, never)]),
            (
                "a partition heals",
                vec![
                    (0, Connected, true, Current),
                    (7, Minority, false, StaleSince(at(7))),
                    (8, Minority, true, StaleSince(at(7))),
                    (9, Connected, false, StaleSince(at(7))),
                    (10, Connected, true, Current),
                ],
            ),
            (
                "the failed members are reaped",
                vec![
                    (0, Connected, true, Current),
                    (7, Isolated, false, StaleSince(at(7))),
                    (99, Alone, false, StaleSince(at(7))),
                ],
            ),
        ] {
            let mut judge = Judge::default();
            for (second, reach, has_caught_up, expected) in steps {
                judge.decide(at(second), reach, has_caught_up);
                assert_eq!(judge.verdict, expected, "{name}, after {second} s");
            }
        }
    }

    #[test]
    fn a_slow_copy_is_never_served() {
        let mut judge = Judge::default();
        judge.decide(at(0), Reach::Connected, false);
        judge.copy_began();
        judge.decide(at(600), Reach::Connected, false);
        assert_eq!(judge.verdict, Verdict::Loading);
    }

    #[test]
    fn old_failures_are_not_part_of_an_outage() {
        assert_eq!(lost_together(&[]), 0);
        assert_eq!(lost_together(&[at(10), at(1000), at(20), at(990)]), 2);
    }
}
