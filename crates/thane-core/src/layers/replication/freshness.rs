//! The freshness of a replica: whether it is loading, current or stale.
//!
//! A replica has caught up once it has completed a comparison with a replica that is current. A
//! comparison with a replica that is behind proves nothing, because two new members are equally
//! empty. When a whole cluster starts, every replica is behind, so a replica also counts as caught
//! up once it has compared with all of them.
//!
//! A replica that has never caught up knows nothing, so it keeps loading for as long as it expects a
//! cluster and reaches none. Neither a member without that replica, nor other empty replicas, can
//! stand in for seeds or voters that it has not reached. It says that it is waiting for them, so that
//! those replicas wait too.
//!
//! A node that has not run for a while has missed changes, although it has seen no member fail. Its
//! replicas are stale until they have caught up again.
//!
//! A replica cannot tell whether failed members were switched off or are on the other side of a
//! partition. If the cluster has voters, the side with a quorum of them is current, however small
//! it is. Otherwise, the larger side is current. A node that has restarted has seen no failure, so it
//! counts the members of its previous run that it has not found.
//!
//! Topics, the store, the service catalog and the operator records each have a [`Judge`], which
//! decides their freshness. Each layer reports its comparisons to its judge, and contacts the peers
//! that the judge selects.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use thane_wire::wire::wire;

use super::majority::{
    Quorum, has_majority_with, lost_together, misses_former_members, misses_former_voter, voters,
};
use super::{HANDOVER_LAYER, SAVE_TIMER};
use crate::api::event::Event;
use crate::api::freshness::Freshness;
use crate::api::notice::Level;
use crate::context::search::{Absence, Attempt, Placing};
use crate::layer::LayerContext;
use crate::util::time::Time;

/// Maximum number of peers to compare with if all of them are behind.
const PEERS_MAX: usize = 64;
/// The number of peers that are queried concurrently. Some may have failed without being detected
/// yet.
const PEERS_PER_ROUND: usize = 3;
/// The interval between rounds of comparisons while this replica is behind.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// The same on a slow line, where each round can cause a handshake.
const SPARING_ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// The delay before the next round when a comparison was inconclusive.
const NEXT_PEER_DELAY: Duration = Duration::from_millis(10);
/// How long comparisons are disregarded after an absence. The messages that have waited in the
/// sockets describe the past, and are read within milliseconds.
const WAKING: Duration = Duration::from_millis(200);
/// Live peers count as unreachable if no copy has begun after this long.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// How often a replica that is cut off checks whether the set of voters has changed.
const VOTERS_INTERVAL: Duration = Duration::from_secs(5);

/// The replica that a [`Judge`] is responsible for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Judged {
    /// Its name in the log.
    pub(crate) name: &'static str,
    /// The notice kinds for becoming stale and for becoming current again.
    pub(crate) stale_notice: &'static str,
    pub(crate) current_notice: &'static str,
    /// The layer's timer for [`Judge::begin_round`].
    pub(crate) timer: u64,
    /// Whether its data may have to come from other cells.
    pub(crate) spans_cells: bool,
}

/// [`Freshness`] in a form that does not change as time passes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Verdict {
    Loading,
    #[default]
    Current,
    StaleSince(Time),
}

/// The latest verdict, which any thread can read without a lock.
#[derive(Debug, Clone, Default)]
pub(crate) struct Published {
    verdict: Arc<AtomicU64>,
    loads: Arc<AtomicU64>,
}

impl Published {
    const CURRENT: u64 = 0;
    const LOADING: u64 = 1;
    /// Values from this one up mean stale, and also encode a time in microseconds.
    const STALE: u64 = 2;

    /// Publishes a verdict, and returns whether the replica has just finished loading.
    pub(crate) fn set(&self, verdict: Verdict) -> bool {
        let has_loaded = verdict != Verdict::Loading && !self.at(Time::ZERO).is_loaded();
        if has_loaded {
            self.loads.fetch_add(1, Ordering::Release);
        }
        let encoded = match verdict {
            Verdict::Current => Self::CURRENT,
            Verdict::Loading => Self::LOADING,
            Verdict::StaleSince(since) => Self::STALE + since.since_start().as_micros() as u64,
        };
        self.verdict.store(encoded, Ordering::Release);
        has_loaded
    }

    /// The number of times that the replica has finished loading.
    pub(crate) fn loads(&self) -> u64 {
        self.loads.load(Ordering::Acquire)
    }

    pub(crate) fn at(&self, now: Time) -> Freshness {
        match self.verdict.load(Ordering::Acquire) {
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
pub(crate) enum PeerState {
    Current,
    Behind,
}

/// The report that a replica adds to its messages while it is not current.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Behind {
    /// Whether it may have data that no other replica has.
    pub(crate) has_own_data: bool,
    pub(crate) wait: Wait,
}

/// Whether a replica knows that the data is with members that it cannot reach. One that has never
/// caught up must not conclude from a waiting replica that nothing is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Wait {
    #[default]
    None,
    /// It is on the losing side of what may be a partition.
    CutOff,
    /// It has never caught up.
    Empty,
}

wire! {
    enum Wait { 0 None, 1 CutOff, 2 Empty }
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
    /// There are live peers, but this node is on the losing side of what may be a partition.
    Minority,
    /// The other replicas have failed, but a quorum of the voters is alive.
    LastWithQuorum,
    Connected,
}

#[derive(Debug, Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each flag is a separate piece of evidence"
)]
pub(crate) struct Judge {
    verdict: Verdict,
    /// This replica has caught up at least once since the process started.
    has_loaded: bool,
    /// This replica has never caught up, even in an earlier run, although there should be others.
    is_newcomer: bool,
    /// This replica has caught up at least once, possibly in an earlier run.
    has_ever_loaded: bool,
    /// A comparison with a current replica has completed since the last decision.
    has_matched: bool,
    /// Such a comparison has completed at least once since the process started.
    pub(crate) has_ever_matched: bool,
    /// This replica misses members of its previous run, so no peer may conclude from it that
    /// nothing is missing.
    pub(crate) is_incomplete: bool,
    /// This replica is stale only because of members that are known to be gone, so a restarted peer
    /// may rely on it.
    pub(crate) has_settled_losses: bool,
    /// The peers that were behind, and had nothing that this replica is missing.
    exhausted: BTreeSet<Arc<str>>,
    /// See [`Wait`].
    is_waiting: bool,
    /// The peers that have last reported the same, if this replica has never caught up.
    waiting_peers: BTreeSet<Arc<str>>,
    /// The peers that have reported [`Wait::Empty`] since the last decision.
    empty_peers: BTreeSet<Arc<str>>,
    /// The time since which this replica has had live peers but has received no data from them.
    waiting_since: Option<Time>,
    is_copying: bool,
    /// This replica has writes that did not come from a peer during this run.
    pub(crate) has_own_data: bool,
    /// Set by the layer that holds the list of voters, because a layer cannot call itself.
    pub(crate) voters: Option<Vec<String>>,
    next_round: Option<Time>,
    /// The input in which the last decision was made, unless a comparison has completed since.
    decided_in: Option<u64>,
    has_comparison: bool,
    /// The node's last absence that this judge has taken into account.
    absence: Option<Absence>,
}

impl Judge {
    pub(crate) fn verdict(&self) -> Verdict {
        self.verdict
    }

    /// Whether this replica has caught up, and has not been cut off since.
    pub(crate) fn is_settled(&self) -> bool {
        self.has_loaded && self.verdict == Verdict::Current
    }

    /// Records that this replica has everything that `peer` had.
    pub(crate) fn compared(&mut self, peer: &str, state: PeerState) {
        self.has_ever_matched |= state == PeerState::Current;
        if self.is_settled() {
            return;
        }
        self.has_comparison |= match state {
            PeerState::Current => !mem::replace(&mut self.has_matched, true),
            PeerState::Behind if self.may_be_waiting(peer) => false,
            PeerState::Behind => {
                self.exhausted.len() < PEERS_MAX && self.exhausted.insert(peer.into())
            }
        };
    }

    /// Once the list of waiting peers is full, any peer may be among them.
    fn may_be_waiting(&self, peer: &str) -> bool {
        self.waiting_peers.contains(peer) || self.waiting_peers.len() == PEERS_MAX
    }

    /// Records that a peer is sending its data. From then on the contents are partial, however long
    /// the copy takes.
    pub(crate) fn copy_began(&mut self) {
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
            self.is_waiting = reach == Reach::Minority;
            self.exhausted.clear();
            self.waiting_peers.clear();
        }
        self.waiting_since = has_peers.then(|| self.waiting_since.unwrap_or(now));
        let is_ignored = !self.is_copying
            && self
                .waiting_since
                .is_some_and(|at| now.since(at) >= SILENCE_MAX);
        self.verdict = match (reach, self.verdict) {
            (Reach::Alone, _) if !self.has_loaded && !self.is_waiting => Verdict::Current,
            _ if !self.has_loaded && self.is_newcomer => Verdict::Loading,
            (Reach::LastWithQuorum, _) => Verdict::Current,
            (Reach::Isolated, _) if !self.has_loaded => Verdict::StaleSince(Time::ZERO),
            _ if !self.has_loaded && is_ignored => Verdict::StaleSince(Time::ZERO),
            _ if !self.has_loaded => Verdict::Loading,
            (Reach::Minority, Verdict::Loading) if !self.has_ever_matched => {
                Verdict::StaleSince(Time::ZERO)
            }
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
            Reach::Alone | Reach::Searching | Reach::Isolated | Reach::LastWithQuorum => false,
        }
    }
}

/// The methods that connect the decisions to the node.
impl Judge {
    /// Returns what to tell other replicas while this one is not current.
    pub(crate) fn report(&self) -> Option<Behind> {
        let has_own_data = self.has_own_data || self.has_loaded;
        let is_current =
            self.verdict == Verdict::Current || self.has_loaded && self.has_settled_losses;
        let wait = match (self.is_waiting, self.has_ever_loaded) {
            (false, _) => Wait::None,
            (true, true) => Wait::CutOff,
            (true, false) => Wait::Empty,
        };
        (!is_current || self.is_incomplete).then_some(Behind { has_own_data, wait })
    }

    /// Returns the state of a peer whose message carried `report`.
    pub(crate) fn peer_state(&mut self, peer: &str, report: Option<Behind>) -> PeerState {
        let Some(Behind { has_own_data, wait }) = report else {
            return PeerState::Current;
        };
        self.note_wait(peer, wait);
        if !has_own_data {
            // The peer has no data that other replicas lack. A seed must not wait for a newcomer to
            // finish its copy.
            self.compared(peer, PeerState::Behind);
        }
        PeerState::Behind
    }

    /// Records whether a peer that is behind waits for other members.
    pub(crate) fn note_wait(&mut self, peer: &str, wait: Wait) {
        if wait == Wait::Empty && self.empty_peers.len() < PEERS_MAX {
            self.empty_peers.insert(peer.into());
        }
        if wait == Wait::None || self.has_ever_loaded {
            self.waiting_peers.remove(peer);
        } else if self.waiting_peers.len() < PEERS_MAX {
            self.waiting_peers.insert(peer.into());
            self.exhausted.remove(peer);
        }
    }

    /// Reviews the freshness if a comparison has completed.
    pub(crate) fn review_comparisons(&mut self, cx: &mut LayerContext<'_>, judged: Judged) {
        if mem::take(&mut self.has_comparison) {
            self.next_round = Some(cx.now() + NEXT_PEER_DELAY);
            self.review(cx, judged);
        }
    }

    /// Reviews the freshness after a change of the membership.
    pub(crate) fn member_changed(
        &mut self,
        cx: &mut LayerContext<'_>,
        judged: Judged,
        event: &Event,
    ) {
        match event {
            // One state exchange can add thousands of members.
            Event::Joined(_) | Event::Updated(_)
                if self.is_settled() && cx.outdated_peers() == 0
                    || self.decided_in == Some(cx.cx.inputs) =>
            {
                return;
            }
            Event::Left(_) if !self.is_settled() && self.reach(cx, judged) == Reach::Alone => {
                self.peers_removed();
            }
            _ => {}
        }
        self.review(cx, judged);
    }

    pub(crate) fn review(&mut self, cx: &mut LayerContext<'_>, judged: Judged) {
        let now = cx.now();
        let missed_former = cx.cx.search.missing_former.contains(&cx.number);
        self.review_former_members(cx);
        let reach = self.reach(cx, judged);
        let before = self.verdict;
        if missed_former && reach == Reach::Alone {
            // Members that were never listed in this run are removed without an event.
            self.peers_removed();
        }
        self.note_absence(cx, reach);
        self.has_ever_loaded = cx.cx.search.caught_up.contains(&cx.number);
        self.is_newcomer = !self.has_ever_loaded && self.expects_cluster(cx);
        self.waiting_peers.retain(|peer| cx.is_live(peer));
        let awaits_others = self.is_newcomer && self.awaits_others(cx, reach);
        self.is_waiting = awaits_others || reach == Reach::Minority;
        let has_caught_up = mem::take(&mut self.has_matched)
            || self.has_exhausted_peers(cx, judged, reach) && !awaits_others;
        if self.verdict == Verdict::Loading && cx.slow_streams().next().is_some() {
            // On a slow line, even the first message of a copy can take minutes.
            self.waiting_since = None;
        }
        self.decide(now, reach, has_caught_up);
        if has_caught_up {
            self.review_former_members(cx);
        }
        if before == Verdict::Current && self.verdict == Verdict::StaleSince(now) {
            // Noticing a partition takes seconds, which count toward the age.
            self.verdict = Verdict::StaleSince(cx.cx.silent_since());
        }
        // Seeds that lead to no other replica show that this one is the whole cluster.
        let is_whole_cluster =
            reach == Reach::Alone && cx.cx.search.seeds == Attempt::Succeeded && !awaits_others;
        if self.has_loaded || is_whole_cluster {
            self.has_ever_loaded = true;
            remember_catching_up(cx);
        }
        self.decided_in = Some(cx.cx.inputs);
        self.log_change(cx, judged, before);

        self.next_round = self.needs_comparison(reach).then(|| {
            let interval = if cx.sends_sparingly() {
                SPARING_ROUND_INTERVAL
            } else {
                ROUND_INTERVAL
            };
            self.next_round.unwrap_or(now + interval)
        });
        let deadline = cx
            .cx
            .search_progress()
            .deadline
            .filter(|at| *at > now && !self.has_loaded);
        let recheck =
            matches!(reach, Reach::Isolated | Reach::Minority).then(|| now + VOTERS_INTERVAL);
        match self.next_round.or(deadline).or(recheck) {
            // The layer has far fewer timers than the limit.
            Some(at) => _ = cx.set_timer(judged.timer, at.since(now)),
            None => cx.cancel_timer(judged.timer),
        }
    }

    /// Handles the timer, and returns the peers to compare with: none if no round is due, or if the
    /// replica `is_comparing` already. Call [`Judge::review`] afterwards.
    pub(crate) fn begin_round(
        &mut self,
        cx: &mut LayerContext<'_>,
        is_comparing: bool,
    ) -> Vec<Arc<str>> {
        if self.next_round.take().is_none() || is_comparing || cx.is_line_occupied() {
            return Vec::new();
        }
        let count = if cx.sends_sparingly() {
            1
        } else {
            PEERS_PER_ROUND
        };
        let candidates = cx.choose(self.exhausted.len() + count);
        candidates
            .into_iter()
            .filter(|peer| !self.exhausted.contains(peer))
            .take(count)
            .collect()
    }

    /// Withdraws what this replica had concluded before the node's last absence.
    fn note_absence(&mut self, cx: &LayerContext<'_>, reach: Reach) {
        let Some(absence) = cx.cx.search.absence else {
            return;
        };
        let is_news = self.absence.replace(absence) != Some(absence);
        if is_news && self.is_settled() && reach != Reach::Alone {
            self.verdict = Verdict::StaleSince(absence.from);
        }
        if cx.now() < absence.until + WAKING {
            self.has_matched = false;
            self.exhausted.clear();
        }
    }

    /// Notes whether this replica misses most members of the previous run. A current peer makes up for
    /// them.
    fn review_former_members(&mut self, cx: &mut LayerContext<'_>) {
        let search = &mut cx.cx.search;
        let empty = mem::take(&mut self.empty_peers).into_iter();
        let emptied = empty.filter(|name| search.former.contains(name));
        search.emptied.extend(emptied);
        let voters = if search.former.is_empty() {
            Vec::new()
        } else {
            self.known_voters(cx)
        };
        let misses_them = misses_former_members(cx, &voters);
        // Only the comparisons show whether the other voters have kept their data.
        let awaits_reports =
            !self.has_loaded && cx.peers().next().is_some() && misses_former_voter(cx, &voters);
        let search = &mut cx.cx.search;
        if misses_them && !self.has_ever_matched {
            search.missing_former.insert(cx.number);
            return;
        }
        if !misses_them && !awaits_reports {
            // From now on, this node sees its members fail.
            search.former.clear();
            search.emptied.clear();
        }
        if search.missing_former.remove(&cx.number) {
            save_soon(cx);
        }
    }

    fn known_voters(&self, cx: &mut LayerContext<'_>) -> Vec<String> {
        self.voters.clone().unwrap_or_else(|| voters(cx))
    }

    /// Whether the cluster has voters, or this node is configured with some, and one is missing. A
    /// majority is not enough, because it may have lost its disks.
    fn misses_voters(&self, cx: &mut LayerContext<'_>) -> bool {
        let mut voters = self.known_voters(cx);
        if voters.is_empty() {
            voters.clone_from(&cx.cx.log.expected_voters);
        }
        let is_present = |name: &String| cx.is_live(name) && !cx.cx.is_outdated(name);
        !voters.iter().all(is_present)
    }

    /// Whether the settings or the previous run show that there should be other members.
    fn expects_cluster(&self, cx: &mut LayerContext<'_>) -> bool {
        let search = &cx.cx.search;
        [search.seeds, search.rejoin] != [Attempt::NotConfigured; 2] || self.misses_voters(cx)
    }

    /// Whether a newcomer knows that the data is elsewhere: behind its seeds, with a majority that it
    /// cannot reach, or with a voter.
    fn awaits_others(&self, cx: &mut LayerContext<'_>, reach: Reach) -> bool {
        // One of the seeds has to begin a new cluster, even if the others start much later.
        let misses_seeds = has_unanswered_seeds(cx) && !cx.cx.search.is_seed;
        misses_seeds || self.misses_voters(cx) || reach == Reach::Minority
    }

    fn has_exhausted_peers(&self, cx: &LayerContext<'_>, judged: Judged, reach: Reach) -> bool {
        let exhausted = &self.exhausted;
        // A minority ends up stale anyway, so it need not wait until the other side has failed.
        let is_lost =
            |name| reach == Reach::Minority && cx.cx.partition_check.unreached.contains(name);
        // A slower seed may yet lead to the members that have the data.
        !exhausted.is_empty()
            && !is_searching(cx, judged)
            && (exhausted.len() >= PEERS_MAX
                || cx
                    .peers()
                    .all(|peer| exhausted.contains(&peer.name) || is_lost(&peer.name)))
    }

    fn reach(&self, cx: &mut LayerContext<'_>, judged: Judged) -> Reach {
        let lost = lost_together(&cx.peer_failures()) + cx.outdated_peers();
        let misses_former = cx.cx.search.missing_former.contains(&cx.number);
        if cx.peers().next().is_some() {
            let unreached = cx.cx.partition_check.unreached.clone();
            let has_lost_majority = (lost > 0 || !unreached.is_empty())
                && !has_majority_with(self.quorum(cx, &unreached), cx, lost, &unreached);
            return if misses_former || has_lost_majority {
                Reach::Minority
            } else {
                Reach::Connected
            };
        }
        if !self.has_loaded && is_searching(cx, judged) {
            return Reach::Searching;
        }
        let has_failed_search = !self.has_loaded && has_failed_search(cx);
        if lost == 0 && !misses_former && !has_failed_search {
            return Reach::Alone;
        }
        // A node that misses only the members in its snapshot has kept its disk. One that misses
        // its seeds may be empty.
        let has_restarted = cx.cx.search.rejoin != Attempt::NotConfigured && !cx.cx.misses_seeds();
        let has_data = self.has_loaded || lost == 0 && has_restarted;
        if has_data && self.quorum(cx, &BTreeSet::new()) == Quorum::Alive {
            Reach::LastWithQuorum
        } else {
            Reach::Isolated
        }
    }

    fn quorum(&self, cx: &mut LayerContext<'_>, silent: &BTreeSet<Arc<str>>) -> Quorum {
        Quorum::among(&self.known_voters(cx), cx, |name| silent.contains(name))
    }

    fn log_change(&self, cx: &mut LayerContext<'_>, judged: Judged, before: Verdict) {
        let name = judged.name;
        match (before, self.verdict) {
            (Verdict::Loading | Verdict::Current, Verdict::StaleSince(since)) => {
                let cause = if self.absence.is_some_and(|absence| absence.from == since) {
                    "this node was paused"
                } else {
                    "the other replicas are unreachable"
                };
                cx.notice(Level::Info, judged.stale_notice, || {
                    format!("{name} is stale: {cause}; serving the local copy")
                });
            }
            (Verdict::StaleSince(_), Verdict::Current) => {
                cx.notice(Level::Info, judged.current_notice, || {
                    format!("{name} is current again")
                });
            }
            _ => {}
        }
    }
}

/// Whether an attempt to find the cluster has failed or run out of time. A member without this replica
/// ends the search only for a replica that has caught up before.
fn has_failed_search(cx: &LayerContext<'_>) -> bool {
    let progress = cx.cx.search_progress();
    let has_failed = progress.has_failed || progress.deadline.is_some();
    let awaits_seeds = !cx.cx.search.caught_up.contains(&cx.number) && has_unanswered_seeds(cx);
    has_failed && (awaits_seeds || !cx.cx.detector_has_peers())
}

fn has_unanswered_seeds(cx: &LayerContext<'_>) -> bool {
    // A seed in another cell rejects the join, but it was reached.
    let seeds = cx.cx.search.seeds;
    matches!(seeds, Attempt::Pending { .. } | Attempt::Failed) && !cx.cx.fleet.has_met_other_cell
}

fn remember_catching_up(cx: &mut LayerContext<'_>) {
    if cx.cx.search.caught_up.insert(cx.number) {
        save_soon(cx);
    }
}

fn save_soon(cx: &mut LayerContext<'_>) {
    cx.call(HANDOVER_LAYER, |_, cx| {
        cx.set_timer(SAVE_TIMER, Duration::ZERO)
    });
}

fn is_searching(cx: &LayerContext<'_>, judged: Judged) -> bool {
    let progress = cx.cx.search_progress();
    let is_placing = progress
        .placing
        .is_some_and(|step| judged.spans_cells || step == Placing::FindingCell);
    is_placing
        || progress
            .deadline
            .is_some_and(|deadline| cx.now() < deadline)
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
            (
                "a lone member joins",
                vec![(0, Alone, false, Current), (5, Connected, false, Loading)],
            ),
            (
                "the seeds come late",
                vec![
                    (0, Searching, false, Loading),
                    (1, Isolated, false, never),
                    (9, Connected, false, Loading),
                    (10, Connected, true, Current),
                ],
            ),
            (
                "peers never respond",
                vec![
                    (1, Connected, false, Loading),
                    (31, Connected, false, never),
                ],
            ),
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
                "a minority restarts",
                vec![(1, Minority, false, Loading), (2, Minority, true, never)],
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
    fn a_newcomer_keeps_loading_until_it_has_caught_up() {
        let mut judge = Judge {
            is_newcomer: true,
            ..Judge::default()
        };
        for (second, reach) in [
            (1, Reach::Isolated),
            (2, Reach::LastWithQuorum),
            (3, Reach::Connected),
            (99, Reach::Connected),
        ] {
            judge.decide(at(second), reach, false);
            assert_eq!(judge.verdict, Verdict::Loading, "{reach:?}");
        }
        judge.decide(at(100), Reach::Connected, true);
        assert_eq!(judge.verdict, Verdict::Current);
    }

    #[test]
    fn a_slow_copy_is_never_served() {
        let mut judge = Judge::default();
        judge.decide(at(0), Reach::Connected, false);
        judge.copy_began();
        judge.decide(at(600), Reach::Connected, false);
        assert_eq!(judge.verdict, Verdict::Loading);
    }
}
