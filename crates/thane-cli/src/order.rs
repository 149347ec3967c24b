//! `thane order`: the older name of `thane voters`. Scripts parse its output, which therefore stays
//! as it is.

use std::io;

use thane_api::quorum::Outlook;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::{OrderVoter, VoterState};

use super::Command;
use super::voters::{self, Layout};

/// The subcommands, sorted by name.
pub const COMMANDS: &[Command] = &[
    Command::new(
        || {
            voters::add_flags()
                .under_older_name("order add [flags] MEMBER", "Older name of 'voters add'.")
        },
        voters::add,
    ),
    Command::new(
        || {
            voters::recover_flags().under_older_name(
                "order recover [flags] DIRECTORY",
                "Older name of 'voters recover'.",
            )
        },
        voters::recover,
    ),
    Command::new(
        || {
            voters::remove_flags().under_older_name(
                "order remove [flags] MEMBER",
                "Older name of 'voters remove'.",
            )
        },
        voters::remove,
    ),
    Command::new(
        || {
            voters::status_flags()
                .under_older_name("order status [flags]", "Older form of 'voters status'.")
        },
        status,
    ),
    Command::new(
        || {
            voters::transfer_flags().under_older_name(
                "order transfer [flags] MEMBER",
                "Older name of 'voters transfer'.",
            )
        },
        |parsed, output| voters::change(parsed, output, "lead", "'{}' leads."),
    ),
];

pub fn flags() -> FlagSet {
    voters::flags().under_older_name("order [flags] [COMMAND]", "Older name of 'voters'.")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    if parsed.args().is_empty() {
        status(parsed, output)
    } else {
        Err(Failure::NothingToDo)
    }
}

fn status(parsed: &Parsed, output: &mut Output) -> CommandResult {
    voters::status_in(
        &Layout {
            print,
            outage: "Nothing can be ordered at the moment.",
        },
        parsed,
        output,
    )
}

fn print(voters: &[OrderVoter], outlook: &Outlook, output: &mut Output) -> io::Result<()> {
    let has_groups = voters.iter().any(|voter| voter.group > 0);
    let rows: Vec<_> = voters.iter().map(|voter| row(voter, has_groups)).collect();
    output.plain_table(&rows, 1)?;
    output.line(&outlook.sentence())
}

fn row(voter: &OrderVoter, has_groups: bool) -> [String; 5] {
    let OrderVoter {
        group,
        member,
        state,
        behind,
        sync,
        slowest,
        free,
        problem,
        ..
    } = voter;
    let member = if has_groups {
        format!("{member} (group {group})")
    } else {
        member.clone()
    };
    let behind = match behind {
        // The lag of an unreachable voter is stale: it was measured before contact was lost.
        lag if *lag < 0 || voter.state == VoterState::Unreachable => String::new(),
        0 => "has all".to_owned(),
        behind => format!("{behind} behind"),
    };
    let millis = |micros: u64| format!("{:.1}", micros as f64 / 1000.0);
    let disk = if *sync == 0 {
        String::new()
    } else {
        format!("disk {}/{} ms", millis(*sync), millis(*slowest))
    };
    let free = if *free == 0 {
        String::new()
    } else {
        format!("{:.1} GiB free", *free as f64 / (1_u64 << 30) as f64)
    };
    let state = if problem.is_empty() {
        state.clone()
    } else {
        format!("{state}: {problem}")
    };
    [member, state, behind, disk, free]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_shown_only_for_reachable_voters() {
        for (state, behind, shown) in [
            ("follows", 0, "has all"),
            ("follows", 3, "3 behind"),
            ("follows", -1, ""),
            ("unreachable", 0, ""),
            ("unreachable", 3, ""),
        ] {
            let voter = OrderVoter {
                state: state.to_owned(),
                behind,
                ..OrderVoter::default()
            };
            assert_eq!(row(&voter, false)[2], shown, "{state}, {behind}");
        }
    }
}
