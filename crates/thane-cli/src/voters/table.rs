//! The table of `thane voters status`, in Raft's usual terms.

use std::io;

use thane::voters::quorum::{Outlook, is_unreached_leader};
use thane_api::documents::order;
use thane_term::output::Output;
use thane_wire::rpc::{OrderVoter, VoterState};

const HEAD: [&str; 6] = ["voter", "role", "index", "lag", "disk latency", "disk free"];

pub(super) fn print(
    voters: &[OrderVoter],
    outlook: &Outlook,
    output: &mut Output,
) -> io::Result<()> {
    let has_groups = voters.iter().any(|voter| voter.group > 0);
    let name = |it: &OrderVoter| {
        if has_groups {
            format!("{} (group {})", it.member, it.group)
        } else {
            it.member.clone()
        }
    };
    let rows = voters.iter().map(|voter| row(name(voter), voter));
    let rows: Vec<_> = [HEAD.map(str::to_owned)].into_iter().chain(rows).collect();
    output.plain_table(&rows, 0)?;
    // During an outage, the list of missing voters has their problems.
    let is_missing = |voter: &OrderVoter| outlook.missing(voters).any(|missing| missing == voter);
    for voter in voters
        .iter()
        .filter(|voter| !voter.problem.is_empty() && !is_missing(voter))
    {
        output.line(&format!("{}: {}", name(voter), voter.problem))?;
    }
    for leader in voters.iter().filter(|voter| is_unreached_leader(voter)) {
        output.line(&format!(
            "{}: this agent cannot reach it, but the followers can",
            name(leader)
        ))?;
    }
    output.line(&summary(outlook))
}

fn row(name: String, voter: &OrderVoter) -> [String; 6] {
    let role = order::role(voter);
    let known = |is_known: bool, text: String| if is_known { text } else { "-".to_owned() };
    let millis = |micros: u64| micros as f64 / 1000.0;
    [
        name,
        role.to_owned(),
        known(voter.decided > 0, voter.decided.to_string()),
        // The lag of an unreachable voter was measured before contact was lost.
        known(
            voter.behind >= 0 && voter.state != VoterState::Unreachable,
            voter.behind.to_string(),
        ),
        known(
            voter.sync > 0,
            format!("{:.1}/{:.1} ms", millis(voter.sync), millis(voter.slowest)),
        ),
        known(
            order::free_space(voter).is_some(),
            format!("{:.1} GiB", voter.free as f64 / f64::from(1 << 30)),
        ),
    ]
}

fn summary(outlook: &Outlook) -> String {
    match *outlook {
        Outlook {
            works: false,
            needed,
            there,
            voters,
            ..
        } if there < needed => {
            format!(
                "This agent sees no quorum: {there} of {voters} voters are available, and {needed} \
                 are required."
            )
        }
        Outlook { works: false, .. } => "There is no leader.".to_owned(),
        Outlook { needed, there, .. } if there == needed => {
            "The cluster cannot tolerate a voter failure.".to_owned()
        }
        _ => order::sentence(outlook),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(voters: &[(&str, &str, i64, &str)]) -> String {
        let voter = |&(member, state, behind, problem): &(&str, &str, i64, &str)| OrderVoter {
            member: member.to_owned(),
            state: state.to_owned(),
            decided: if state == "unreachable" { 0 } else { 40 },
            behind,
            problem: problem.to_owned(),
            ..OrderVoter::default()
        };
        let voters: Vec<_> = voters.iter().map(voter).collect();
        let (result, bytes) =
            Output::capture(|output| print(&voters, &Outlook::of(&voters), output));
        result.unwrap();
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn each_voter_has_a_role_and_a_lag_unless_it_is_unknown() {
        let voters = [
            ("a", "leads", 0, ""),
            ("b", "follows", 3, ""),
            ("c", "rests", -1, "disk full"),
            ("d", "learns", 9, ""),
        ];
        assert_eq!(
            printed(&voters),
            "voter  role        index  lag  disk latency  disk free\n\
             a      leader      40     0    -             -\n\
             b      follower    40     3    -             -\n\
             c      recovering  40     -    -             -\n\
             d      learner     40     9    -             -\n\
             c: disk full\n\
             The cluster cannot tolerate a voter failure.\n"
        );
    }

    #[test]
    fn a_lost_quorum_is_called_that() {
        let text = printed(&[
            ("a", "follows", -1, ""),
            ("b", "unreachable", 0, ""),
            ("c", "unreachable", 3, ""),
        ]);
        assert!(text.contains("\nc      unreachable  -      -  "), "{text}");
        assert!(
            text.ends_with(
                "This agent sees no quorum: 1 of 3 voters are available, and 2 are required.\n"
            ),
            "{text}"
        );
    }
}
