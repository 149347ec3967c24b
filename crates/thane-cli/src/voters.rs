//! `thane voters`: manages the members that run Raft.

mod adopt;
mod directory;
mod resize;
mod table;

use thane::ErrorKind;
use thane::voters::quorum::Outlook;
use thane_api::client::RpcError;
use thane_api::documents::order::{MissingVoter, OrderDocument};
use thane_order::Recovery;
use thane_order::internal::RecoveryRefusal;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output, advise};
use thane_wire::rpc::{ChangeOrder, Explain, ListSessions, OrderStatus, SessionEntry};

use self::directory::Change;
use super::Command;
use super::connection::{OrFailed as _, call, connect_to_diagnose, with_connection};
use super::encoding::{Format, with_format};
use super::fan_out::with_cell;
use super::signed_change::with_key_file;

thane_term::flags! {
    KEEP_TOKEN: bool = "keep-token",
    NODE: str = "node",
    RENAME: bool = "rename",
    FORCE: bool = "force",
    LOOK: bool = "look",
    ABOVE: i64 = "above",
}

/// The lowest number with as many digits as a revision.
const REVISION_MIN: u64 = 10_u64.pow(13);

/// The subcommands, sorted by name.
pub const COMMANDS: &[Command] = &[
    Command::new(add_flags, add),
    Command::new(adopt::flags, adopt::run),
    Command::new(recover_flags, recover),
    Command::new(remove_flags, remove),
    Command::new(resize::flags, resize::run),
    Command::new(status_flags, status),
    Command::new(transfer_flags, transfer),
];

pub fn flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "voters [flags] [COMMAND]",
        "Inspect and manage the Raft voters",
        "Manages the voters: the members that run Raft for locks, consistent keys and totally \
         ordered topics. Agents are given the initial voters with -voters. Without a command, \
         shows the voters' status.",
    )))
    .example("thane voters")
    .example("thane voters add d")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    if parsed.args().is_empty() {
        status(parsed, output)
    } else {
        Err(Failure::NothingToDo)
    }
}

fn status_flags() -> FlagSet {
    with_format(with_cell(with_connection(FlagSet::new(
        "voters status [flags]",
        "Show the leader, each voter's lag, and the failure tolerance",
        "Shows each voter's role, commit index and lag in entries, its disk write latency (median \
         and maximum over the last minute) and its free disk space. A summary says what would \
         happen if one more voter failed. The locks and their holders follow.\n\
         \n\
         Exits with status 1 if there is no leader with a quorum. The last lines then say which \
         voters are needed, and what to do.",
    ))))
}

fn status(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let format = Format::of(parsed)?;
    let mut client = connect_to_diagnose(parsed)?;
    let voters = client
        .call(&OrderStatus)
        .or_failed("getting the voters' status")?;
    let outlook = Outlook::of(&voters);
    let mut missing = Vec::new();
    for voter in outlook.missing(&voters) {
        // An agent that has forgotten the member cannot explain it.
        let why = client
            .call(&Explain {
                node: voter.member.clone(),
            })
            .ok();
        missing.push(MissingVoter::of(voter, why.as_ref()));
    }
    let sessions = match client.call(&ListSessions) {
        Err(RpcError::Agent(error)) if error.kind() == ErrorKind::Disabled => Ok(Vec::new()),
        Err(RpcError::Agent(error)) => Err(error),
        Err(error) => Err(thane::Error::unavailable(error.to_string())),
        Ok(sessions) => Ok(sessions),
    };
    match format {
        Format::Json => {
            output.json(&OrderDocument::of(&voters, &outlook, &missing, &sessions))?;
        }
        Format::Text => {
            table::print(&voters, &outlook, output)?;
            for it in &missing {
                output.line(&it.sentence())?;
            }
            if let Err(error) = &sessions {
                output.line(&format!("Cannot list the lock holders: {error}."))?;
            }
            let sessions: Vec<_> = sessions.iter().flatten().flat_map(locks).collect();
            if !sessions.is_empty() {
                output.line("")?;
                output.plain_table(&sessions, 1)?;
            }
        }
    }
    if outlook.works {
        Ok(())
    } else {
        Err(Failure::Aside(format!(
            "Locks, consistent keys and ordered topics are unavailable on this agent. {}",
            thane_api::documents::order::remedy(&outlook, &missing)
        )))
    }
}

/// Returns one row for each of a session's locks, or a single row if it has none.
fn locks(session: &SessionEntry) -> Vec<[String; 3]> {
    let holder = format!(
        "{} on {}",
        if session.name.is_empty() {
            &session.id
        } else {
            &session.name
        },
        session.member
    );
    if session.locks.is_empty() {
        return vec![["no lock".to_owned(), holder, String::new()]];
    }
    session
        .locks
        .iter()
        .map(|lock| {
            [
                lock.key.clone(),
                holder.clone(),
                format!("fence {}", lock.fence),
            ]
        })
        .collect()
}

fn change(parsed: &Parsed, output: &mut Output, change: &str, done: &str) -> CommandResult {
    let [member] = parsed.args() else {
        return Err(Failure::Usage("Expected one member name."));
    };
    let asked = ChangeOrder {
        change: change.to_owned(),
        member: member.clone(),
    };
    call(parsed, "changing the voters", &asked)?;
    Ok(output.line(&done.replace("{}", member))?)
}

fn add_flags() -> FlagSet {
    with_key_file(with_connection(FlagSet::new(
        "voters add [flags] MEMBER",
        "Add a voter",
        "Adds a member as a voter. The member must have a -data-dir, and catches up with the log \
         before it votes. If the\n\
         operator key is in a directory from 'thane init', the command updates the voters in that \
         directory.",
    )))
    .mixed()
}

fn add(parsed: &Parsed, output: &mut Output) -> CommandResult {
    directory::check(parsed, Change::Added)?;
    change(parsed, output, "add", "Added voter '{}'.")?;
    directory::update(parsed, Change::Added)
}

fn remove_flags() -> FlagSet {
    with_key_file(with_connection(FlagSet::new(
        "voters remove [flags] MEMBER",
        "Remove a voter",
        "Removes a member from the voters. The remaining voters continue without it. If the \
         operator key is in a directory\n\
         from 'thane init', the command updates the voters in that directory, and closes the \
         voter's join token.",
    )))
    .flag(
        KEEP_TOKEN,
        "Leave the join token open, so that a machine with the same file can become the voter \
         again.",
    )
    .mixed()
}

fn remove(parsed: &Parsed, output: &mut Output) -> CommandResult {
    directory::check(parsed, Change::Removed)?;
    change(parsed, output, "remove", "Removed voter '{}'.")?;
    directory::update(parsed, Change::Removed)?;
    if let Ok(mut voters) = call(parsed, "getting the voters' status", &OrderStatus) {
        // This agent may not have seen the change yet.
        voters.retain(|voter| !parsed.args().contains(&voter.member));
        if Outlook::of(&voters).voters < 3 {
            advise(
                "with fewer than three voters, the cluster cannot tolerate a voter failure. To add \
                 one, run: thane voters add MEMBER",
            );
        }
    }
    Ok(())
}

fn transfer_flags() -> FlagSet {
    with_connection(FlagSet::new(
        "voters transfer [flags] MEMBER",
        "Transfer leadership to another voter",
        "Transfers leadership to the given voter, for example before you restart the leader's \
         machine. Publishers see a pause of about half a second.\n\
         \n\
         Exits with status 1, and names the current leader, if the transfer does not complete \
         within 10 seconds.",
    ))
    .mixed()
}

fn transfer(parsed: &Parsed, output: &mut Output) -> CommandResult {
    change(parsed, output, "lead", "Transferred leadership to '{}'.")
}

fn recover_flags() -> FlagSet {
    FlagSet::new(
        "voters recover [flags] DIRECTORY",
        "Restart from a single voter after the quorum is permanently lost",
        "Makes the voter with this -data-dir the only voter, after a majority of the voters has \
         been permanently lost. Stop its agent first. Entries that only the other voters had are \
         lost. A former voter sets its log aside when it meets this one, unless it has such \
         entries. It then waits for 'thane voters adopt'.\n\
         \n\
         With -look, only shows this voter's last entry. Recover the voter whose last entry is the \
         highest.\n\
         \n\
         If all voters have lost their disks, each voter's log gives the -above=NUMBER to use. \
         This starts a new log above that number. Do this on one voter only, then add the others.",
    )
    .mixed()
    .flag(NODE, "Node name of the agent that uses the directory.")
    .flag(
        RENAME,
        "Accept a -node name that differs from the name that the voter had.",
    )
    .flag(
        FORCE,
        "Recover a voter even if another cluster seems to have replaced its own, or its log was set aside.",
    )
    .flag(LOOK, "Show the last entry, and change nothing.")
    .flag(
        ABOVE,
        "Start a new log above this number. Use it only if all voters have lost their disks.",
    )
    .example("thane voters recover -look /var/lib/thane/data")
    .example("thane voters recover -node=db-1 /var/lib/thane/data")
}

fn recover(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let [folder] = parsed.args() else {
        return Err(Failure::Usage("Expected the -data-dir of one agent."));
    };
    let name = &parsed[NODE];
    let only_looks = parsed[LOOK];
    if name.is_empty() && !only_looks {
        return Err(Failure::Usage(
            "-node is required: give the agent's node name.",
        ));
    }
    let recovery = Recovery::new(folder, name)
        .force(parsed[FORCE])
        .rename(parsed[RENAME]);
    if parsed.is_set(ABOVE) {
        let Some(taken) = u64::try_from(parsed[ABOVE])
            .ok()
            .filter(|number| *number > 0 && !only_looks)
        else {
            return Err(Failure::Usage(
                "-above must be at least 1, and cannot be combined with -look.",
            ));
        };
        recovery
            .begin_above(taken)
            .map_err(|problem| Failure::new(format!("Cannot start a new log: {problem}")))?;
        if taken < REVISION_MIN {
            advise(
                "unless a running member remembers a revision, indexes will have 16 digits, which \
                 Lua clients cannot use. To avoid that, delete order.redb now, start and stop the \
                 agent, and repeat this command with the revision from 'thane backup inspect'.",
            );
        }
        return Ok(output.line(&format!(
            "'{name}' will begin a new log above {taken} when its agent starts. It has a new \
             signing key. Unless identities are required, run this on each member:\n    thane \
             topics trust \"(order)\"\nThen add the other voters: thane voters add MEMBER"
        ))?);
    }
    let last = if only_looks {
        recovery.inspect()
    } else {
        recovery.run()
    };
    let last = last.map_err(|error| failed_recovery(&error, folder, name))?;
    for (group, last) in last.iter().enumerate() {
        let of = if group == 0 {
            String::new()
        } else {
            format!(" of group {group}")
        };
        output.line(&format!("Last entry{of}: {last}"))?;
    }
    if !only_looks {
        output.line(&format!(
            "'{name}' will be the only voter when its agent starts. Then add the other voters: \
             thane voters add MEMBER"
        ))?;
    }
    Ok(())
}

fn failed_recovery(error: &thane::Error, folder: &str, name: &str) -> Failure {
    match error.downcast_ref() {
        Some(RecoveryRefusal::OtherName(known)) => Failure::new(format!(
            "Cannot recover: {folder} belongs to voter '{known}', not '{name}'. Use -node={known}, \
             or add -rename if the agent will run as '{name}' from now on."
        )),
        Some(RecoveryRefusal::SeemsReplaced) => Failure::with_hint(
            format!(
                "Cannot recover: since it lost its quorum, '{name}' has met another cluster or a \
                 member with the same name. If it was replaced, a recovery would give locks two \
                 holders."
            ),
            "If this voter is left over from a rebuild or a drill, move its data directory and \
             configuration aside. If the other side is unrelated, permanently stopped, or a \
             recovery that this cluster has refused, add -force.",
        ),
        None => Failure::new(format!("Cannot recover: {error}")),
    }
}
