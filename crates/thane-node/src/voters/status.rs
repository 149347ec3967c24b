//! Combines the voters' reports into one list, in which a voter counts only if it could vote now.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thane_wire::CollectExt;
use thane_wire::rpc::{OrderVoter, VoterState};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::POLL_INTERVAL;
use super::quorum::{NEW_DISK, TOO_SLOW, distinct_voters};
use crate::node::Node;
use crate::topics::authority::{Card, Voter, VoterStatus};

/// Maximum time to wait for a voter's status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that voters need to notice that another voter has stopped or started.
const NOTICING: Duration = Duration::from_millis(1300);

pub(super) async fn status_of(node: &Node, card: &Card, group: u32) -> Vec<OrderVoter> {
    let began = Instant::now();
    let mut reports = Reports::collect(node, card, group).await;
    while reports.is_electing() && began.elapsed() < NOTICING {
        sleep(POLL_INTERVAL).await;
        reports = Reports::collect(node, card, group).await;
    }
    if reports.disagree() {
        sleep_until(began + NOTICING).await;
        reports = Reports::collect(node, card, group).await;
    }
    let mut voters = reports.describe(group);
    let outdated = node.outdated_members().await;
    for voter in voters.iter_mut().filter(|it| outdated.contains(&it.member)) {
        "it runs a release before 0.1.4; upgrade it".clone_into(&mut voter.problem);
    }
    voters
}

struct Reports {
    /// The status that each voter has reported, or `None` if it did not respond.
    statuses: BTreeMap<String, Option<VoterStatus>>,
    /// Whether the leader's status was reconstructed from the followers' reports.
    is_leader_inferred: bool,
}

impl Reports {
    async fn collect(node: &Node, card: &Card, group: u32) -> Self {
        let mut requests = JoinSet::new();
        for name in card.voters.clone() {
            let node = node.clone();
            requests.spawn(async move {
                let status = node.voter_status(&name, group, STATUS_TIMEOUT).await;
                (name, status)
            });
        }
        Self::new(requests.join_all().await.into_iter().collect_map())
    }

    fn new(statuses: BTreeMap<String, Option<VoterStatus>>) -> Self {
        let mut reports = Self {
            statuses,
            is_leader_inferred: false,
        };
        let inferred = reports
            .all()
            .find_map(|(_, status)| reports.infer_leader(status));
        if let Some((name, status)) = inferred.filter(|_| reports.leader().is_none()) {
            reports.statuses.insert(name, Some(status));
            reports.is_leader_inferred = true;
        }
        reports
    }

    /// Reconstructs the status of this follower's leader, if that leader has not responded but has
    /// a majority of working followers. The cluster then works, and only this agent's connection
    /// does not.
    fn infer_leader(&self, follower: &VoterStatus) -> Option<(String, VoterStatus)> {
        let leader = follower
            .leader
            .as_ref()
            .filter(|leader| self.of(leader).is_none())?;
        let follows = |status: &VoterStatus| {
            (&status.leader, status.term) == (&follower.leader, follower.term)
                && status.problem.is_none()
        };
        let voter = |voter: &Voter| {
            // A follower needs seconds to notice that another follower has stopped, so only
            // responses count.
            let is_reached = voter.name == *leader || self.of(&voter.name).is_some_and(follows);
            Voter {
                is_reached,
                behind: None,
                ..voter.clone()
            }
        };
        let leader = leader.clone();
        let term = follower.term;
        let voters = follower.voters.iter().map(voter).collect();
        let status = VoterStatus {
            leader: Some(leader.clone()),
            term,
            voters,
            ..VoterStatus::default()
        };
        (reaches(follower, &leader) && has_majority(&status)).then_some((leader, status))
    }

    fn of(&self, name: &str) -> Option<&VoterStatus> {
        self.statuses.get(name)?.as_ref()
    }

    fn all(&self) -> impl Iterator<Item = (&str, &VoterStatus)> {
        self.statuses
            .iter()
            .filter_map(|(name, status)| Some((name.as_str(), status.as_ref()?)))
    }

    /// The leader that can reach a majority. A partitioned leader may not know yet that it has been
    /// replaced.
    fn leader(&self) -> Option<(&str, &VoterStatus)> {
        self.all()
            .filter(|(name, status)| {
                status.leader.as_deref() == Some(name)
                    && status.problem.is_none()
                    && has_majority(status)
            })
            .max_by_key(|(_, status)| status.term)
    }

    /// Whether there is no leader although a majority could vote. That is an outage only if it
    /// lasts.
    fn is_electing(&self) -> bool {
        let working = self
            .all()
            .filter(|(name, status)| problem(name, status).is_none());
        self.leader().is_none() && working.count() > self.statuses.len() / 2
    }

    /// Whether a voter seems to be up from one side and down from another. That is a broken
    /// connection, unless the voter has only just stopped or started.
    fn disagree(&self) -> bool {
        let Some((_, leader)) = self.leader() else {
            return false;
        };
        let is_disputed = |voter: &Voter| match self.of(&voter.name) {
            None => voter.is_reached,
            Some(status) => !voter.is_reached && problem(&voter.name, status).is_none(),
        };
        self.is_leader_inferred
            || leader
                .voters
                .iter()
                .filter(|it| it.has_vote)
                .any(is_disputed)
            || !self.cut_links().is_empty()
    }

    /// The pairs of working followers that cannot reach each other, in one direction or in both.
    fn cut_links(&self) -> BTreeSet<[&str; 2]> {
        let Some((leader, list)) = self.leader() else {
            return BTreeSet::new();
        };
        let works = |name: &str| {
            name != leader
                && reaches(list, name)
                && self
                    .of(name)
                    .is_none_or(|status| problem(name, status).is_none())
        };
        // A follower that has not even reached the leader has not begun to probe.
        let probing = self
            .all()
            .filter(|(name, status)| works(name) && reaches(status, leader));
        let links = probing.flat_map(|(name, status)| {
            let missed = status
                .voters
                .iter()
                .filter(|it| it.has_vote && !reaches(status, &it.name));
            missed.map(move |other| [name.min(&other.name), name.max(&other.name)])
        });
        links
            .filter(|pair| pair.iter().all(|name| works(name)))
            .collect_set()
    }

    /// Assigns each cut link to one of its ends, choosing few voters. The remaining voters all
    /// reach each other.
    fn cut_voters(&self) -> BTreeMap<&str, Vec<&str>> {
        let mut links = self.cut_links();
        let mut voters = BTreeMap::new();
        let count = |links: &BTreeSet<[&str; 2]>, name| {
            links.iter().filter(|it| it.contains(&name)).count()
        };
        while let Some(name) = links
            .iter()
            .flatten()
            .copied()
            .max_by_key(|name| count(&links, *name))
        {
            let others = links
                .iter()
                .filter(|pair| pair.contains(&name))
                .flatten()
                .copied();
            voters.insert(name, others.filter(|other| *other != name).collect());
            links.retain(|pair| !pair.contains(&name));
        }
        voters
    }

    fn describe(&self, group: u32) -> Vec<OrderVoter> {
        let leader = self.leader();
        // Without a leader, the voter with the longest log has the latest list of voters.
        let latest = self
            .all()
            .filter(|(_, it)| !it.voters.is_empty())
            .max_by_key(|(_, it)| it.decided);
        let unknown = |name: &String| Voter {
            name: name.clone(),
            has_vote: true,
            ..Voter::default()
        };
        let disks = match leader.or(latest) {
            Some((_, status)) => status.voters.clone(),
            None => self.statuses.keys().map(unknown).collect(),
        };
        let committed = leader.map_or(0, |(_, status)| status.decided);
        let leader = leader.map(|(name, _)| name);
        let cut = self.cut_voters();
        let row = |Voter {
                       name,
                       has_vote,
                       is_reached,
                       behind,
                   }: &Voter| {
            let status = self.of(name);
            let (state, problem) = match (status.and_then(|status| problem(name, status)), leader) {
                _ if leader == Some(name) => (
                    VoterState::Leads,
                    (!has_vote).then(|| "it is being removed".to_owned()),
                ),
                // Without a leader, the list may come from a follower, which needs seconds to
                // notice a failure.
                _ if status.is_none() && (!is_reached || leader.is_none()) => {
                    (VoterState::Unreachable, None)
                }
                (Some(NEW_DISK), _) if !has_vote => (VoterState::Learns, None),
                (Some(problem), _) => (VoterState::Rests, Some(problem.to_owned())),
                _ if !has_vote => (VoterState::Learns, None),
                (None, Some(leader)) if !is_reached => {
                    (VoterState::Unreachable, Some(why_unreached(status, leader)))
                }
                _ => {
                    let others = cut.get(name.as_str());
                    (
                        VoterState::Follows,
                        others.map(|names| {
                            format!("it has no working connection to {}", names.join(", "))
                        }),
                    )
                }
            };
            // A new leader counts its whole log as lag until the voter's first acknowledgment.
            let behind = match *behind {
                Some(lag) if (1..=lag).contains(&committed) => {
                    status.map(|it| committed.saturating_sub(it.decided))
                }
                lag => lag,
            };
            // The leader's figure is that of the lost disk, or from before the voter stopped.
            let has_stopped = status.is_some_and(|it| it.problem.is_some() && it.decided == 0);
            let behind = behind.filter(|_| !has_stopped && problem.as_deref() != Some(NEW_DISK));
            let of = |number: fn(&VoterStatus) -> u64| status.map_or_default(number);
            OrderVoter {
                group: group.into(),
                member: name.clone(),
                state: state.into(),
                decided: of(|it| it.decided),
                behind: behind.map_or(-1, |entries| i64::try_from(entries).unwrap_or(i64::MAX)),
                sync: of(|it| it.sync.0),
                slowest: of(|it| it.sync.1),
                used: of(|it| it.disk.0),
                free: of(|it| it.disk.1),
                problem: problem.unwrap_or_default(),
            }
        };
        distinct_voters(&disks).map(row).collect()
    }
}

/// Whether a majority of the voters is reachable, according to this status.
fn has_majority(status: &VoterStatus) -> bool {
    let votes = || status.voters.iter().filter(|it| it.has_vote);
    votes().filter(|it| it.is_reached).count() > votes().count() / 2
}

/// Whether a voter has a vote and is reachable, according to this status.
fn reaches(status: &VoterStatus, name: &str) -> bool {
    distinct_voters(&status.voters).any(|it| it.name == name && it.has_vote && it.is_reached)
}

/// Why the leader cannot count on a voter that is running.
fn why_unreached(status: Option<&VoterStatus>, leader: &str) -> String {
    let is_connected =
        |status: &VoterStatus| status.leader.as_deref() == Some(leader) && reaches(status, leader);
    if status.is_some_and(is_connected) {
        TOO_SLOW.to_owned()
    } else {
        format!("it is running, but has no working connection to the leader {leader}")
    }
}

/// Why a voter could not vote now, according to its own status. Of the disks with its name, it
/// reaches only its own.
fn problem<'a>(name: &str, status: &'a VoterStatus) -> Option<&'a str> {
    let own = distinct_voters(&status.voters).find(|it| it.name == name);
    status
        .problem
        .as_deref()
        .or(own.is_none_or(|disk| !disk.is_reached).then_some(NEW_DISK))
}

#[cfg(test)]
mod tests {
    use crate::voters::quorum::{Outlook, is_unreached_leader};

    use super::*;

    /// Each disk is a name, followed by `!` if it is unreachable and by `?` if it has no vote.
    fn status(leader: &str, term: u64, disks: &str) -> VoterStatus {
        let voter = |disk: &str| Voter {
            name: disk[..1].to_owned(),
            has_vote: !disk.contains('?'),
            is_reached: !disk.contains('!'),
            behind: Some(0),
        };
        let voters = disks.split_whitespace().map(voter).collect();
        VoterStatus {
            leader: Some(leader.to_owned()),
            term,
            voters,
            ..VoterStatus::default()
        }
    }

    /// The reports of `a`, `b` and so on, while `a` leads. A voter with `-` does not respond.
    fn reports(lists: &[&str]) -> Reports {
        let statuses = lists
            .iter()
            .map(|disks| (*disks != "-").then(|| status("a", 1, disks)));
        Reports::new(('a'..).map(String::from).zip(statuses).collect())
    }

    fn summary(reports: &Reports) -> (String, usize) {
        let voters = reports.describe(0);
        let states: Vec<_> = voters.iter().map(|it| it.state.as_str()).collect();
        (states.join(" "), Outlook::of(&voters).may_fail)
    }

    #[test]
    fn a_leader_without_a_majority_does_not_lead() {
        assert_eq!(
            summary(&reports(&["a b c"; 3])),
            ("leads follows follows".into(), 1)
        );
        assert_eq!(
            summary(&reports(&["a b! c!", "-", "-"])),
            ("follows unreachable unreachable".into(), 0)
        );
        assert_eq!(
            summary(&reports(&["a b! c!", "", ""])),
            ("follows rests rests".into(), 0)
        );
        let just_stopped = reports(&["a b c! d! e!", "a b c d e", "-", "-", "-"]);
        assert_eq!(
            summary(&just_stopped).0,
            "follows follows unreachable unreachable unreachable"
        );
        // The old leader was partitioned, and does not know about the new leader yet.
        let mut partitioned = reports(&["a b! c!"]);
        partitioned
            .statuses
            .extend(["b", "c"].map(|name| (name.to_owned(), Some(status("b", 2, "a! b c")))));
        assert_eq!(
            summary(&partitioned),
            ("unreachable leads follows".into(), 0)
        );
    }

    #[test]
    fn a_voter_with_a_new_disk_is_listed_once_and_does_not_count_until_it_has_the_vote() {
        for (step, leader, own) in [
            ("the leader has not noticed", "a b c", ""),
            ("the old disk is unreachable", "a b c!", ""),
            ("the new disk is catching up", "a b c! c?", "a! b! c!"),
            ("the new disk is a learner", "a b c! c?", "a! b! c! c?"),
            (
                "the voters are in joint consensus",
                "a b c c!",
                "a! b! c c!",
            ),
            (
                "only the leader has the final configuration",
                "a b c",
                "a! b! c c!",
            ),
        ] {
            let reports = reports(&[leader, "a b c!", own]);
            assert_eq!(
                summary(&reports),
                ("leads follows rests".into(), 0),
                "{step}"
            );
            assert_eq!(reports.describe(0)[2].behind, -1, "{step}");
            assert!(!reports.disagree(), "{step}");
        }
    }

    #[test]
    fn a_new_leader_does_not_report_its_whole_log_as_lag() {
        let mut reports = reports(&["a b c d", "a b c d", "a b c d", "-"]);
        for (status, decided) in reports
            .statuses
            .values_mut()
            .flatten()
            .zip([5000, 4990, 4998])
        {
            status.decided = decided;
            for (voter, lag) in status.voters.iter_mut().zip([0, 7, 5001, 5001]) {
                voter.behind = Some(lag);
            }
        }
        let lags: Vec<_> = reports.describe(0).iter().map(|it| it.behind).collect();
        assert_eq!(lags, [0, 7, 2, -1]);
    }

    #[test]
    fn an_election_is_awaited_only_if_a_majority_can_vote() {
        assert!(reports(&["-", "a! b c", "a! b c"]).is_electing());
        assert!(!reports(&["-", "a b c", "a b c"]).is_electing());
        assert!(reports(&["a b! c!", "a b c", "-"]).is_electing());
        assert!(!reports(&["a b c"; 3]).is_electing());
        assert!(!reports(&["a b! c!", "-", "-"]).is_electing());
        assert!(!reports(&["a b! c!", "", ""]).is_electing());
    }

    #[test]
    fn a_leader_that_only_the_followers_reach_still_leads() {
        for lists in [["-", "a b c", "a b c"], ["-", "a! b c", "a b c"]] {
            let reports = reports(&lists);
            assert_eq!(
                summary(&reports),
                ("leads follows follows".into(), 1),
                "{lists:?}"
            );
            assert!(is_unreached_leader(&reports.describe(0)[0]));
            assert!(
                reports.disagree(),
                "the leader may have stopped a moment ago"
            );
        }
        assert_eq!(
            summary(&reports(&["-", "a b c", "-"])),
            ("leads follows unreachable".into(), 0)
        );
        let just_stopped = reports(&["-", "a b c d e", "-", "-", "-"]);
        assert!(!Outlook::of(&just_stopped.describe(0)).works);
    }

    #[test]
    fn a_leader_that_is_being_removed_does_not_count() {
        assert_eq!(
            summary(&reports(&["a? b c", "a b c", "a b c"])),
            ("leads follows follows".into(), 0)
        );
    }

    #[test]
    fn a_voter_that_only_the_leader_reaches_is_checked_again() {
        assert!(reports(&["a b c", "a b c", "-"]).disagree());
        assert!(!reports(&["a b c!", "a b c!", "-"]).disagree());
        assert!(!reports(&["a b c"; 3]).disagree());
    }

    #[test]
    fn a_voter_in_contact_with_the_leader_is_not_reported_as_cut_off() {
        let problem_of_c = |reports: &Reports| reports.describe(0).remove(2).problem;
        let mut loading = reports(&["a b c!", "a b c", "a b c"]);
        assert_eq!(problem_of_c(&loading), TOO_SLOW);
        assert_eq!(summary(&loading), ("leads follows unreachable".into(), 0));

        // A firewall drops only the leader's connections.
        let own = loading.statuses.get_mut("c").and_then(Option::as_mut);
        own.unwrap().leader = None;
        assert!(problem_of_c(&loading).contains("no working connection"));
    }

    #[test]
    fn a_cut_between_voters_names_the_pair_and_lowers_the_tolerance() {
        let problems = |reports: &Reports| {
            let voters = reports
                .describe(0)
                .into_iter()
                .filter(|it| !it.problem.is_empty());
            voters
                .map(|it| format!("{}: {}", it.member, it.problem))
                .collect::<Vec<_>>()
        };
        for lists in [
            ["a b c", "a b c!", "a b c"],
            ["a b c", "a b c!", "a b! c"],
            ["a b c", "a b c!", "-"],
        ] {
            let reports = reports(&lists);
            assert_eq!(summary(&reports), ("leads follows follows".into(), 0));
            assert_eq!(problems(&reports), ["c: it has no working connection to b"]);
        }
        let all = "a b c d e";
        let five = reports(&[all, "a b c! d! e!", all, all, all]);
        assert_eq!(
            problems(&five),
            ["b: it has no working connection to c, d, e"]
        );
        assert_eq!(summary(&five).1, 1);

        let from_leader = reports(&["a b c!", "a b c", "a! b c"]);
        assert_eq!(
            summary(&from_leader),
            ("leads follows unreachable".into(), 0)
        );
        assert!(problems(&from_leader)[0].ends_with("to the leader a"));

        let earlier_release = reports(&["a b c", "a! b c!", "a! b! c"]);
        assert_eq!(summary(&earlier_release).1, 1);
    }
}
