//! Whether the voters have a quorum, and how many more of them may fail.

use thane_wire::rpc::{OrderVoter, VoterState};

use crate::topics::authority::Voter;

/// The problem of a voter whose vote belongs to a disk that it no longer has.
pub const NEW_DISK: &str = "it started with an empty data directory and has no vote yet";

/// The problem of a voter that is in contact with the leader, which still cannot count on it.
pub const TOO_SLOW: &str =
    "it is connected to the leader, but is downloading a snapshot or responds too slowly";

/// Whether this is a leader that the agent cannot reach, and knows only from the followers'
/// reports. Only the leader knows any lag.
pub fn is_unreached_leader(voter: &OrderVoter) -> bool {
    voter.state == VoterState::Leads && voter.behind < 0
}

/// Picks one disk for each name. While a voter's disk is being replaced, Raft lists the name once
/// for each disk, and the voter is only as reliable as a lost disk that still has a vote.
pub fn distinct_voters(disks: &[Voter]) -> impl Iterator<Item = &Voter> {
    let weight = |disk: &&Voter| (disk.has_vote, disk.is_reached != disk.has_vote);
    disks
        .chunk_by(|a, b| a.name == b.name)
        .filter_map(move |disks| disks.iter().max_by_key(weight))
}

/// An assessment of the voters.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Outlook {
    /// Whether messages can be ordered.
    pub works: bool,
    /// The number of additional voter failures that can be tolerated, whichever voters they hit.
    pub may_fail: usize,
    /// The number of voters in a quorum.
    pub needed: usize,
    /// The number of voters that could vote now.
    pub there: usize,
    /// The number of voters.
    pub voters: usize,
    /// The group that these figures describe.
    pub group: u64,
}

impl Outlook {
    /// Assesses the group that is in the worst state.
    pub fn of(voters: &[OrderVoter]) -> Self {
        let groups = 0..=voters.iter().map(|it| it.group).max().unwrap_or_default();
        let outlooks = groups.map(|group| Self::of_group(voters, group));
        let worst = outlooks.min_by_key(|it| (it.works, it.there >= it.needed, it.may_fail));
        worst.unwrap_or_default()
    }

    fn of_group(voters: &[OrderVoter], group: u64) -> Self {
        let mut all = 0;
        let mut there = 0;
        let mut cut = 0;
        let mut has_leader = false;
        for voter in voters.iter().filter(|voter| voter.group == group) {
            let has_problem = !voter.problem.is_empty();
            has_leader |= voter.state == VoterState::Leads;
            match VoterState::from_name(&voter.state) {
                Some(VoterState::Learns) => continue,
                // A leader that is being removed has no vote.
                Some(VoterState::Leads) if has_problem => continue,
                Some(VoterState::Leads | VoterState::Follows) => {
                    there += 1_usize;
                    // A follower that cannot reach another voter helps this leader, but may be of
                    // no use in an election.
                    cut += usize::from(has_problem);
                }
                _ => {}
            }
            all += 1;
        }
        let needed = all / 2 + 1;
        // A partitioned leader may not have noticed the partition yet.
        let works = has_leader && there >= needed;
        Self {
            works,
            may_fail: there.saturating_sub(needed + cut),
            needed,
            there,
            voters: all,
            group,
        }
    }

    /// The voters that are missing, if nothing can be ordered.
    pub fn missing<'a>(&self, voters: &'a [OrderVoter]) -> impl Iterator<Item = &'a OrderVoter> {
        let Self { works, group, .. } = *self;
        let is_missing = move |voter: &&OrderVoter| {
            let is_needed = !works && voter.group == group;
            let is_down =
                voter.state == VoterState::Unreachable || voter.state == VoterState::Rests;
            is_needed && is_down
        };
        voters.iter().filter(is_missing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outlook_reflects_the_worst_group() {
        let outlook = |states: &[(u64, &str)]| {
            let voter = |&(group, state): &(u64, &str)| OrderVoter {
                group,
                state: state.into(),
                ..OrderVoter::default()
            };
            let Outlook {
                works, may_fail, ..
            } = Outlook::of(&states.iter().map(voter).collect::<Vec<_>>());
            (works, may_fail)
        };
        let all = [(0, "leads"), (0, "follows"), (0, "follows")];
        assert_eq!(outlook(&all), (true, 1));
        assert_eq!(
            outlook(&[all[0], all[1], (0, "unreachable"), (0, "learns")]),
            (true, 0)
        );
        assert_eq!(
            outlook(&[all[1], (0, "unreachable"), (0, "rests")]),
            (false, 0)
        );
        assert_eq!(
            outlook(&[all[0], (0, "unreachable"), (0, "unreachable")]),
            (false, 0)
        );
        assert_eq!(
            outlook(&[
                all[0],
                all[1],
                all[2],
                (1, "leads"),
                (1, "rests"),
                (1, "follows")
            ]),
            (true, 0)
        );
        assert_eq!(outlook(&[]), (false, 0));
    }
}
