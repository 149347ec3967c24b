//! Decides whether a member that failed by silence is really gone, or this node is the one that is
//! cut off.
//!
//! A silent failure counts only once this node has evidence that it still reaches the majority.
//! Until then, the member is *lost*, and lookups may fall back on its last known services. While
//! the [partition check](crate::context::partition_check) or the first [port test](super::service_ports) is
//! running, lookups stay as they are, so that they change in one step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::service_ports::{PortTestResult, PortTests};
use crate::api::event::{Cause, Event};
use crate::api::member::State;
use crate::layer::LayerContext;
use crate::layers::replication::{
    Quorum, has_majority, misses_former_members, missing_former_members, voters,
};
use crate::util::formulas::suspicion_timeout;
use crate::util::time::Time;

/// Probe intervals that lost members get to return after a sign that the partition is healing.
const HEALING_INTERVALS: u32 = 10;
/// Probe intervals within which two failures count as simultaneous. The `eager` detector fails the
/// first members of a partition before there is any other sign of it.
const SIMULTANEOUS_INTERVALS: u32 = 2;

/// Probe intervals that Serf needs, on average, before it suspects a crashed member.
const DETECTION_INTERVALS: u32 = 2;
/// Maximum number of missing members that an error message names.
const NAMED_MEMBERS_MAX: usize = 10;

/// How lookups treat a member's instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// According to the member's status.
    Certain,
    /// They are returned only if there are no others.
    Silent,
    /// They are returned although the member does not respond.
    Presumed,
}

/// This node's contact with the rest of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Contact {
    #[default]
    Majority,
    /// Packets arrive, but possibly only from a minority.
    Uncertain,
    /// No packets arrive, or no member responds.
    Isolated,
}

impl Contact {
    /// Assesses the responses to this node's probes since this time. `failed` counts the members
    /// that may be on the other side. Those that crashed, or that were given up with a majority,
    /// are not among them.
    fn since(cx: &mut LayerContext<'_>, since: Time, failed: usize) -> Self {
        let mut responsive = BTreeSet::from([cx.own_name()]);
        let mut silent = BTreeSet::new();
        for (_, entry) in cx
            .cx
            .table
            .iter()
            .filter(|(id, entry)| *id != cx.cx.own && entry.is_live())
        {
            if entry.state == State::Suspect
                || cx.is_unreachable(&entry.name)
                || cx.cx.partition_check.unreached.contains(&entry.name)
            {
                silent.insert(Arc::clone(&entry.name));
            } else if entry.answered().is_some_and(|answer| answer.at > since) {
                responsive.insert(Arc::clone(&entry.name));
            }
        }

        let reaches_voters =
            Quorum::assuming(cx, |name| !responsive.contains(name)) == Quorum::Alive;
        // Most members of a large cluster have not been probed recently, so those that have serve
        // as a sample.
        let is_sample_healthy = responsive.len() - 1 > silent.len();
        // Packets still arrive if only the outgoing ones are lost, but then every peer becomes
        // suspect.
        let has_contact = cx.last_packet() > since && silent.len() + 1 < cx.live();
        if reaches_voters || is_sample_healthy && has_majority(cx, failed, &silent) {
            Self::Majority
        } else if has_contact {
            Self::Uncertain
        } else {
            Self::Isolated
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Outage {
    lost: BTreeSet<Arc<str>>,
    /// The members whose agents have crashed, and when their instances go.
    crashed: BTreeMap<Arc<str>, Time>,
    /// The live members that have announced their shutdown. Their failure is no sign of a partition.
    stopping: BTreeSet<Arc<str>>,
    /// Present while this node is cut off, and while the partition heals.
    pub(super) port_tests: Option<PortTests>,
    /// The members that were given up most recently, and when.
    dropped: Vec<(Arc<str>, Time)>,
    /// The earliest time at which the lost members may be given up.
    due: Time,
    /// The result of the last review.
    contact: Contact,
    /// When the services of the former members count as known, if no comparison shows that earlier.
    complete_at: Time,
}

impl Outage {
    /// `silent` has the members whose current standing is [`Standing::Silent`].
    pub(super) fn standing(
        &self,
        cx: &LayerContext<'_>,
        name: &str,
        silent: &BTreeSet<Arc<str>>,
    ) -> Standing {
        if self.crashed.contains_key(name) || self.stopping.contains(name) {
            return Standing::Silent;
        }
        let partition_check = &cx.cx.partition_check;
        let is_out_of_reach =
            self.contact == Contact::Isolated && cx.is_live(name) && *name != *cx.own_name();
        if !(is_out_of_reach
            || self.lost.contains(name)
            || cx.is_unreachable(name)
            || partition_check.unreached.contains(name))
        {
            return Standing::Certain;
        }
        let result = self.port_tests.as_ref().map(|tests| tests.result);
        let is_undecided = partition_check.is_running() || result == Some(None);
        if result == Some(Some(PortTestResult::Open)) || is_undecided && !silent.contains(name) {
            Standing::Presumed
        } else {
            Standing::Silent
        }
    }

    /// Keeps the instances of a crashed agent for as long as Serf would have, because they are
    /// probably still running.
    pub(super) fn agent_crashed(&mut self, cx: &LayerContext<'_>, name: &Arc<str>, ago: Duration) {
        let interval = cx.config().probe_interval;
        let suspicion =
            suspicion_timeout(cx.config().suspicion_mult, cx.cx.table.known(), interval);
        if let Some(left) = (DETECTION_INTERVALS * interval + suspicion).checked_sub(ago) {
            self.crashed.insert(Arc::clone(name), cx.now() + left);
        }
    }

    /// Whether there are failed members, but none that may merely be out of reach.
    pub(super) fn has_settled_losses(&self, cx: &LayerContext<'_>) -> bool {
        self.lost.is_empty() && !cx.cx.table.failed().is_empty()
    }

    /// Whether this node misses most of its former members, or has found them so recently that
    /// their services may still be on their way.
    pub(super) fn lacks_former_services(&mut self, cx: &mut LayerContext<'_>) -> bool {
        let voters = voters(cx);
        if misses_former_members(cx, &voters) || misses_whole_cluster(cx) {
            self.complete_at = Time::NEVER;
        } else if self.complete_at == Time::NEVER {
            self.complete_at = cx.now() + cx.config().probe_interval;
        }
        cx.now() < self.complete_at
    }

    /// Handles a change of the membership, and returns whether to call [`Outage::review`] now.
    pub(super) fn member_changed(&mut self, now: Time, interval: Duration, event: &Event) -> bool {
        self.dropped
            .retain(|(_, at)| now.since(*at) <= SIMULTANEOUS_INTERVALS * interval);
        match event {
            Event::Unreachable(change) if change.cause == Cause::Stopping => {
                self.stopping.insert(Arc::clone(&change.member.name));
                false
            }
            Event::Failed(change)
                if !self.stopping.remove(&change.member.name) && is_silence(&change.cause) =>
            {
                self.lost.insert(Arc::clone(&change.member.name));
                self.due = self.due.max(now);
                // Otherwise, a review is already scheduled.
                self.contact == Contact::Majority
            }
            Event::Joined(change) | Event::Refuted(change) | Event::Reachable(change) => {
                if self.forget(&change.member.name) || self.contact != Contact::Majority {
                    self.due = now + HEALING_INTERVALS * interval;
                }
                self.contact == Contact::Isolated
            }
            Event::Left(change) | Event::Reaped(change) => {
                self.forget(&change.member.name) && self.lost.is_empty()
            }
            _ => false,
        }
    }

    /// Returns whether the member was lost.
    pub(super) fn forget(&mut self, name: &str) -> bool {
        self.dropped.retain(|(other, _)| **other != *name);
        self.crashed.remove(name);
        self.stopping.remove(name);
        self.lost.remove(name)
    }

    /// Gives up the lost members if this node reaches the majority. Returns whether another review
    /// is needed.
    pub(super) fn review(&mut self, cx: &mut LayerContext<'_>) -> bool {
        self.crashed.retain(|_, until| cx.now() < *until);
        if cx.cx.partition_check.is_running() {
            return true;
        }

        // No suspicion is shorter, so a response within this time was sent after the latest failure
        // began.
        let window = cx.config().suspicion_mult * cx.config().probe_interval;
        let since = Time::from_start(self.due.min(cx.now()).since_start().saturating_sub(window));
        let failed = self.lost.len() + self.dropped.len();
        let contact = if self.lost.is_empty() {
            Contact::Majority
        } else {
            Contact::since(cx, since, failed)
        };
        self.decide(cx.now(), contact);
        self.review_port_tests(cx);
        !self.lost.is_empty() || !self.crashed.is_empty() || self.port_tests.is_some()
    }

    fn review_port_tests(&mut self, cx: &mut LayerContext<'_>) {
        let now = cx.now();
        let unreached = cx.cx.partition_check.unreached.clone();
        let misses_members = !self.lost.is_empty() || !unreached.is_empty();
        if misses_members && !has_majority(cx, self.lost.len(), &unreached) {
            let tests = self.port_tests.get_or_insert(PortTests::new(now));
            tests.renew(now, cx.live().saturating_sub(unreached.len()));
            return;
        }
        // Members return one at a time, and the first must not get all the traffic.
        let is_healing = misses_members || !cx.cx.marks.is_empty();
        let healing_time = HEALING_INTERVALS * cx.config().probe_interval;
        self.port_tests.take_if(|tests| {
            !is_healing
                || tests.result != Some(PortTestResult::Open)
                || now.since(tests.last_needed) > healing_time
        });
    }

    fn decide(&mut self, now: Time, contact: Contact) {
        self.contact = contact;
        if contact != Contact::Majority {
            self.lost
                .extend(self.dropped.drain(..).map(|(name, _)| name));
        } else if now >= self.due {
            self.dropped.extend(
                std::mem::take(&mut self.lost)
                    .into_iter()
                    .map(|name| (name, now)),
            );
        }
    }

    /// Contacts a lost member while the partition heals. Serf's reconnection would often come after
    /// the member was given up.
    pub(super) fn seek(&self, cx: &mut LayerContext<'_>) {
        if self.lost.is_empty() || cx.now() >= self.due {
            return;
        }
        let cx = &mut *cx.cx;
        let chosen = self.lost.iter().nth(cx.rng.below(self.lost.len()));
        if let Some(id) = chosen.and_then(|name| cx.table.find(name)) {
            cx.rejoin(id, cx.config.tcp_timeout);
        }
    }
}

fn is_silence(cause: &Cause) -> bool {
    matches!(
        cause,
        Cause::SuspicionExpired { .. } | Cause::DeclaredDead { .. } | Cause::Silent { .. }
    )
}

/// Whether this node reaches none of its seeds, and remembers no member whose services it is missing.
/// That happens after a leave, a change of its name, or the loss of its snapshot. The seeds of a cell
/// may all be in other cells, so they say nothing about its members.
pub(super) fn misses_whole_cluster(cx: &mut LayerContext<'_>) -> bool {
    cx.config().cell.is_none()
        && cx.cx.search.former.is_empty()
        && cx.cx.misses_any_seeds()
        && cx.now().since_start() < cx.config().reconnect_timeout
        && Quorum::find(cx) != Quorum::Alive
}

/// Returns some of the former members that this node misses, for an error message.
pub(super) fn missing_members(cx: &LayerContext<'_>) -> Vec<Arc<str>> {
    let missing = missing_former_members(cx);
    missing.take(NAMED_MEMBERS_MAX).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::event::{Change, Path};
    use crate::api::member::Member;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(seconds: u32) -> Time {
        Time::from_start(seconds * SECOND)
    }

    fn change(name: &str, cause: Cause) -> Change {
        let config = crate::Config::lan(name, ([10, 0, 0, 1], 7946).into());
        let member: Member = crate::Node::new(config, 7.into(), Time::ZERO)
            .unwrap()
            .local();
        Change { member, cause }
    }

    fn silence(name: &str) -> Event {
        Event::Failed(change(
            name,
            Cause::DeclaredDead {
                by: "x".into(),
                incarnation: 1,
                via: Path::Local,
            },
        ))
    }

    /// Reports an event, and returns the members that are lost after a review.
    fn lost_after(outage: &mut Outage, second: u32, event: &Event, contact: Contact) -> String {
        outage.member_changed(at(second), SECOND, event);
        outage.decide(at(second), contact);
        outage.lost.iter().map(|name| &**name).collect()
    }

    #[test]
    fn only_silent_failures_without_a_majority_are_doubted() {
        let outage = &mut Outage::default();
        let refused = Cause::Refused {
            refusals: 2,
            since: at(0),
            accusers: Vec::new(),
        };
        assert_eq!(lost_after(outage, 1, &silence("a"), Contact::Majority), "");
        assert_eq!(lost_after(outage, 6, &silence("b"), Contact::Isolated), "b");
        assert_eq!(
            lost_after(
                outage,
                7,
                &Event::Failed(change("c", refused)),
                Contact::Isolated
            ),
            "b"
        );
        assert_eq!(
            lost_after(
                outage,
                8,
                &Event::Left(change("b", Cause::Pruned)),
                Contact::Isolated
            ),
            ""
        );
    }

    #[test]
    fn simultaneous_failures_share_their_fate() {
        let outage = &mut Outage::default();
        assert_eq!(lost_after(outage, 1, &silence("a"), Contact::Majority), "");
        assert_eq!(
            lost_after(outage, 2, &silence("b"), Contact::Uncertain),
            "ab"
        );
        assert_eq!(lost_after(outage, 3, &silence("c"), Contact::Majority), "");
    }

    #[test]
    fn lost_members_get_time_to_return() {
        let outage = &mut Outage::default();
        for name in ["a", "b", "c"] {
            lost_after(outage, 1, &silence(name), Contact::Isolated);
        }
        assert_eq!(
            lost_after(
                outage,
                50,
                &Event::Joined(change("a", Cause::Missed)),
                Contact::Majority
            ),
            "bc"
        );
        assert_eq!(
            lost_after(
                outage,
                59,
                &Event::Joined(change("b", Cause::Missed)),
                Contact::Majority
            ),
            "c"
        );
        assert_eq!(
            lost_after(
                outage,
                68,
                &Event::Joined(change("new", Cause::Missed)),
                Contact::Majority
            ),
            "c"
        );
        outage.decide(at(69), Contact::Majority);
        assert!(outage.lost.is_empty());
    }
}
