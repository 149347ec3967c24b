//! Metrics of the Raft voters, from this agent's point of view.

use std::time::Duration;

use futures_util::future::join_all;
use thane::topics::authority::{Voter, VoterStatus};
use thane::voters::quorum::distinct_voters;
use thane::{Node, State};

use super::text::Text;

/// Maximum time that the voter in this process may take to report its status. It normally responds
/// immediately.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// This agent's local view of the voters, which requires no requests to them.
#[derive(Debug)]
pub(super) struct Raft {
    /// The number of voters, or 0 if they have not formed a cluster yet.
    pub(super) voters: usize,
    /// The number of voters that the failure detector considers alive.
    pub(super) alive: usize,
    /// The groups of this agent's own voter. Empty on other agents.
    pub(super) groups: Vec<Group>,
}

/// One Raft group, as this agent's voter reports it.
#[derive(Debug)]
pub(super) struct Group {
    label: String,
    role: Role,
    status: VoterStatus,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// The voter is the leader, and is in contact with a quorum.
    Leader,
    /// The voter is in contact with a leader.
    Follower,
    /// The voter has no leader, or is a leader that has lost its quorum.
    Leaderless,
    /// The voter is not participating, for example because its disk is full.
    Stopped,
}

impl Group {
    /// `status` is `None` if the voter did not respond.
    pub(super) fn new(group: u32, own: &str, status: Option<VoterStatus>) -> Self {
        let label = group.to_string();
        let Some(status) = status.filter(|status| status.problem.is_none()) else {
            return Self {
                label,
                role: Role::Stopped,
                status: VoterStatus::default(),
            };
        };
        let role = match status.leader.as_deref() {
            Some(leader) if leader != own => Role::Follower,
            Some(_) if failure_tolerance(&status).is_some() => Role::Leader,
            _ => Role::Leaderless,
        };
        Self {
            label,
            role,
            status,
        }
    }
}

/// The number of additional voters that may fail, or `None` if the reachable voters are not a
/// quorum.
fn failure_tolerance(status: &VoterStatus) -> Option<usize> {
    let voters = || distinct_voters(&status.voters).filter(|voter| voter.has_vote);
    voters()
        .filter(|voter| voter.is_reached)
        .count()
        .checked_sub(voters().count() / 2 + 1)
}

impl Raft {
    /// Returns `None` if the cluster has no voters, and none are configured.
    pub(super) async fn read(node: &Node) -> Option<Self> {
        let Some(card) = node.authority().await.ok()? else {
            return node.missing_authority().await.map(|_| Self {
                voters: 0,
                alive: 0,
                groups: Vec::new(),
            });
        };
        let members = join_all(card.voters.iter().map(|name| node.member(name))).await;
        let is_alive = |state| matches!(state, State::Alive | State::Suspect);
        let alive = members
            .iter()
            .flatten()
            .filter(|member| is_alive(member.state))
            .count();
        let own_groups = node.groups_as_voter().await;
        let read = |group| async move {
            let status = node.voter_status(node.name(), group, STATUS_TIMEOUT).await;
            Group::new(group, node.name(), status)
        };
        Some(Self {
            voters: card.voters.len(),
            alive,
            groups: join_all((0..own_groups).map(read)).await,
        })
    }

    pub(super) fn write(&self, text: &mut Text) {
        let help = "Raft voters in the cluster, or 0 while the configured voters have not formed a \
                    cluster.";
        text.gauge("thane_raft_voters", help, self.voters);
        let help = "Raft voters that this agent's failure detector considers alive.";
        text.gauge("thane_raft_voters_alive", help, self.alive);
        let help = "1 if this agent is a Raft voter, otherwise 0.";
        text.gauge(
            "thane_raft_is_voter",
            help,
            u8::from(!self.groups.is_empty()),
        );
        for (name, help, value) in GROUP_GAUGES {
            let samples = self
                .groups
                .iter()
                .filter_map(|group| Some(([("group", &*group.label)], value(group)?)));
            text.family(name, "gauge", help, samples);
        }
        // Only a leader contacts every voter, so the other voters cannot report these.
        let leading = || {
            self.groups
                .iter()
                .filter(|group| group.role == Role::Leader)
        };
        for (name, help, value) in PEER_GAUGES {
            let peers = leading().flat_map(|group| {
                distinct_voters(&group.status.voters).map(move |voter| (group, voter))
            });
            let samples = peers.filter_map(|(group, voter)| {
                Some((
                    [("group", &*group.label), ("voter", &*voter.name)],
                    value(voter)?,
                ))
            });
            text.family(name, "gauge", help, samples);
        }
        // All groups share one disk.
        if let Some(group) = self.groups.iter().find(|group| group.role != Role::Stopped) {
            write_disk(text, &group.status);
        }
    }
}

fn write_disk(text: &mut Text, status: &VoterStatus) {
    let (median, slowest) = status.sync;
    let (used, free) = status.disk;
    let seconds = |micros| Duration::from_micros(micros).as_secs_f64();
    let help = "Median duration of a synced write to the Raft log in the last minute.";
    text.gauge(
        "thane_raft_disk_write_median_seconds",
        help,
        seconds(median),
    );
    let help = "Longest duration of a synced write to the Raft log in the last minute.";
    text.gauge("thane_raft_disk_write_max_seconds", help, seconds(slowest));
    text.gauge(
        "thane_raft_disk_used_bytes",
        "Size of this voter's Raft files.",
        used,
    );
    text.gauge(
        "thane_raft_disk_free_bytes",
        "Free space on the file system that holds the Raft log.",
        free,
    );
}

/// A name, a help text, and the value if it is known.
type Gauge<T> = (&'static str, &'static str, fn(&T) -> Option<u64>);

const GROUP_GAUGES: [Gauge<Group>; 6] = [
    (
        "thane_raft_participating",
        "1 if this voter takes part in the group, or 0 if it has stopped, for example because its \
         disk is full.",
        |group| Some((group.role != Role::Stopped).into()),
    ),
    (
        "thane_raft_has_leader",
        "1 if this voter is in contact with a leader, or is itself a leader with a quorum, \
         otherwise 0.",
        |group| Some(matches!(group.role, Role::Leader | Role::Follower).into()),
    ),
    (
        "thane_raft_is_leader",
        "1 if this voter is the leader and is in contact with a quorum, otherwise 0.",
        |group| Some((group.role == Role::Leader).into()),
    ),
    (
        "thane_raft_failure_tolerance",
        "Additional voters that can fail without loss of the quorum. Only the leader reports it.",
        |group| {
            failure_tolerance(&group.status)
                .filter(|_| group.role == Role::Leader)
                .map(|count| count as u64)
        },
    ),
    (
        "thane_raft_term",
        "Current Raft term. It rises with every election.",
        |group| (group.role != Role::Stopped).then_some(group.status.term),
    ),
    (
        "thane_raft_applied_index",
        "Index of the last Raft log entry that this voter has applied.",
        |group| (group.role != Role::Stopped).then_some(group.status.decided),
    ),
];

const PEER_GAUGES: [Gauge<Voter>; 2] = [
    (
        "thane_raft_voter_reachable",
        "1 if the voter has recently responded to the leader, otherwise 0. Only the leader reports \
         it.",
        |voter| Some(voter.is_reached.into()),
    ),
    (
        "thane_raft_replication_lag_entries",
        "Log entries that the leader has and the voter has not acknowledged. Only the leader \
         reports it.",
        |voter| voter.behind,
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn status(leader: Option<&str>, reached: &[&str]) -> VoterStatus {
        let voter = |name: &str| Voter {
            name: name.to_owned(),
            has_vote: name != "learner",
            is_reached: reached.contains(&name),
            behind: Some(7),
        };
        let voters = ["a", "b", "c", "learner"].map(voter).to_vec();
        VoterStatus {
            leader: leader.map(str::to_owned),
            voters,
            ..VoterStatus::default()
        }
    }

    fn scrape(status: Option<VoterStatus>) -> String {
        let mut text = Text::default();
        Raft {
            voters: 3,
            alive: 3,
            groups: vec![Group::new(0, "a", status)],
        }
        .write(&mut text);
        text.into_string()
    }

    #[test]
    fn only_a_leader_with_a_quorum_counts_as_a_leader() {
        let full_disk = VoterStatus {
            problem: Some("the disk is full".to_owned()),
            ..VoterStatus::default()
        };
        for (case, status, expected) in [
            (
                "healthy",
                Some(status(Some("a"), &["a", "b", "c"])),
                [Some(1), Some(1), Some(1), Some(1)],
            ),
            (
                "degraded",
                Some(status(Some("a"), &["a", "b"])),
                [Some(1), Some(1), Some(1), Some(0)],
            ),
            (
                "cut off",
                Some(status(Some("a"), &["a", "learner"])),
                [Some(1), Some(0), Some(0), None],
            ),
            (
                "follower",
                Some(status(Some("b"), &["a"])),
                [Some(1), Some(1), Some(0), None],
            ),
            (
                "candidate",
                Some(status(None, &["a", "b"])),
                [Some(1), Some(0), Some(0), None],
            ),
            (
                "full disk",
                Some(full_disk),
                [Some(0), Some(0), Some(0), None],
            ),
            ("hung", None, [Some(0), Some(0), Some(0), None]),
        ] {
            let text = scrape(status);
            let values = [
                "participating",
                "has_leader",
                "is_leader",
                "failure_tolerance",
            ]
            .map(|name| {
                let series = format!("thane_raft_{name}{{group=\"0\"}} ");
                text.lines()
                    .find_map(|line| line.strip_prefix(&series)?.parse::<u64>().ok())
            });
            assert_eq!(values, expected, "{case}:\n{text}");
            assert_eq!(
                text.contains("replication_lag"),
                expected[2] == Some(1),
                "{case}:\n{text}"
            );
        }
    }

    #[test]
    fn a_voter_with_two_disks_has_one_series() {
        let mut status = status(Some("a"), &["a", "b"]);
        status.voters.insert(
            3,
            Voter {
                name: "c".to_owned(),
                has_vote: false,
                is_reached: true,
                behind: Some(9),
            },
        );
        let text = scrape(Some(status));
        let series: Vec<_> = text
            .lines()
            .filter(|line| line.contains("voter=\"c\""))
            .collect();
        assert_eq!(
            series,
            [
                "thane_raft_voter_reachable{group=\"0\",voter=\"c\"} 0",
                "thane_raft_replication_lag_entries{group=\"0\",voter=\"c\"} 7"
            ]
        );
    }
}
