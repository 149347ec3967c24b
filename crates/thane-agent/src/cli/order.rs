//! `thane order`: manages the voters, which provide total order.

use std::path::Path;

use thane::ErrorKind;

use super::across::with_cell;
use super::connection::{call, connect, failed, with_connection};
use super::encoding::{Format, as_json, with_format};
use super::{Command, Failure, Output, Run};
use crate::api::order::{MissingVoter, OrderDocument, Outlook};
use crate::client::{
    ChangeOrder, Explain, ListSessions, LockEntry, OrderStatus, OrderVoter, RpcError, SessionEntry,
};
use crate::goflags::{FlagSet, Parsed};

/// The subcommands, sorted by name.
pub(super) const COMMANDS: &[Command] = &[
    Command { name: "add", synopsis: "Give a member a vote", flags: add_flags, run: Run::Parsed(add) },
    Command {
        name: "recover",
        synopsis: "Have one voter go on alone, when most others are lost for good",
        flags: recover_flags,
        run: Run::Parsed(recover),
    },
    Command {
        name: "remove",
        synopsis: "Take a member's vote away",
        flags: remove_flags,
        run: Run::Parsed(remove),
    },
    Command {
        name: "status",
        synopsis: "Show who leads, who is behind, and what one more failure would do",
        flags: status_flags,
        run: Run::Parsed(status),
    },
    Command {
        name: "transfer",
        synopsis: "Have another voter lead",
        flags: transfer_flags,
        run: Run::Parsed(transfer),
    },
];

pub(super) fn flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "order",
        "order [flags] [COMMAND]",
        "Some members, the voters, give the messages to topics with order=total one order for everybody. Agents are told\n\
         who they are with -order-voters. Without a command it shows how they are.",
    )))
    .example("thane order status")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    if parsed.args().is_empty() { status(parsed, output) } else { Err(Failure::NothingToDo) }
}

fn status_flags() -> FlagSet {
    with_format(with_cell(with_connection(FlagSet::new(
        "order status",
        "order status [flags]",
        "Shows the voters: who leads, how many entries each lacks, what its disk takes for one write (the median and the\n\
         slowest of the last minute), and what is free on it. The line below says what happens if one more fails. Then come\n\
         the locks, with their holders.\n\n\
         Exit code 1: nothing can be ordered at the moment. The last lines say whom it takes, and what to do.",
    ))))
}

fn status(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let format = Format::of(parsed)?;
    let mut client = connect(parsed)?;
    let voters = client.call(&OrderStatus).map_err(|error| failed("asking for the voters", &error))?;
    let outlook = Outlook::of(&voters);
    let mut missing = Vec::new();
    for voter in outlook.missing(&voters) {
        // An agent that has forgotten the member cannot explain it.
        let why = client.call(&Explain { node: voter.member.clone() }).ok();
        missing.push(MissingVoter::of(voter, why.as_ref()));
    }
    let sessions = match client.call(&ListSessions) {
        // Agents and voters of an earlier release have no sessions.
        Err(RpcError::Agent(error))
            if error.kind() == ErrorKind::Disabled
                || error.code() == Some(thane::ErrorCode::UnsupportedCommand) =>
        {
            Ok(Vec::new())
        }
        Err(RpcError::Agent(error)) => Err(error),
        Err(error) => Err(thane::Error::unavailable(error.to_string())),
        Ok(sessions) => Ok(sessions),
    };
    match format {
        Format::Json => {
            output.line(&as_json(&OrderDocument::of(&voters, &outlook, &missing, &sessions))?)?;
        }
        Format::Text => {
            let has_groups = voters.iter().any(|it| it.group > 0);
            let rows: Vec<[String; 5]> = voters.iter().map(|it| row(it, has_groups)).collect();
            output.table(&rows, 1, |_column, _cell| None)?;
            output.line(&outlook.sentence())?;
            for it in &missing {
                output.line(&it.sentence())?;
            }
            if let Err(error) = &sessions {
                output.line(&format!("The holders of locks are unknown: {error}."))?;
            }
            let sessions: Vec<[String; 3]> = sessions.iter().flatten().flat_map(locks).collect();
            if !sessions.is_empty() {
                output.line("")?;
                output.table(&sessions, 1, |_column, _cell| None)?;
            }
        }
    }
    if outlook.works {
        Ok(())
    } else {
        Err(Failure::Aside(format!("Nothing can be ordered at the moment. {}", outlook.remedy(&missing))))
    }
}

/// Returns one row for each of a session's locks, or a single row if it has none.
fn locks(session: &SessionEntry) -> Vec<[String; 3]> {
    let holder = format!(
        "{} on {}",
        if session.name.is_empty() { &session.id } else { &session.name },
        session.member
    );
    let row = |lock: &LockEntry| [lock.key.clone(), holder.clone(), format!("fence {}", lock.fence)];
    if session.locks.is_empty() {
        return vec![["no lock".to_owned(), holder, String::new()]];
    }
    session.locks.iter().map(row).collect()
}

fn row(voter: &OrderVoter, has_groups: bool) -> [String; 5] {
    let OrderVoter { group, member, state, behind, sync, slowest, free, problem, .. } = voter;
    let member = if has_groups { format!("{member} (group {group})") } else { member.clone() };
    let behind = match behind {
        ..0 => String::new(),
        0 => "has all".to_owned(),
        behind => format!("{behind} behind"),
    };
    let millis = |micros: u64| format!("{:.1}", micros as f64 / 1000.0);
    let disk =
        if *sync == 0 { String::new() } else { format!("disk {}/{} ms", millis(*sync), millis(*slowest)) };
    let free = if *free == 0 {
        String::new()
    } else {
        format!("{:.1} GiB free", *free as f64 / (1_u64 << 30) as f64)
    };
    let state = if problem.is_empty() { state.clone() } else { format!("{state}: {problem}") };
    [member, state, behind, disk, free]
}

fn change(parsed: &Parsed, output: &mut Output, change: &str, done: &str) -> Result<(), Failure> {
    let [member] = parsed.args() else { return Err(Failure::Usage("It takes the name of one member.")) };
    let asked = ChangeOrder { change: change.to_owned(), member: member.clone() };
    call(parsed, "changing the voters", &asked)?;
    Ok(output.line(&done.replace("{}", member))?)
}

fn add_flags() -> FlagSet {
    with_connection(FlagSet::new(
        "order add",
        "order add [flags] MEMBER",
        "Gives a member a vote. It first gets what the others have decided. It must have a -data-dir.",
    ))
    .mixed()
}

fn add(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    change(parsed, output, "add", "'{}' is a voter.")
}

fn remove_flags() -> FlagSet {
    with_connection(FlagSet::new(
        "order remove",
        "order remove [flags] MEMBER",
        "Takes a member's vote away. The others go on.",
    ))
    .mixed()
}

fn remove(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    change(parsed, output, "remove", "'{}' is no voter any more.")
}

fn transfer_flags() -> FlagSet {
    with_connection(FlagSet::new(
        "order transfer",
        "order transfer [flags] MEMBER",
        "Has another voter lead, as before the leader's machine is restarted. Publishers notice a pause of half a second.\n\n\
         Exit code 1: it does not lead within ten seconds. The message says who does.",
    ))
    .mixed()
}

fn transfer(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    change(parsed, output, "lead", "'{}' leads.")
}

fn recover_flags() -> FlagSet {
    FlagSet::new(
        "order recover",
        "order recover [flags] FOLDER",
        "Has the voter with this -data-dir go on alone, when a majority of the voters is lost for good. Its agent must not\n\
         run. What only the others had decided is lost. Before another old voter is started again, remove the file\n\
         'order.redb' from its -data-dir: otherwise two of them could decide something else.\n\n\
         With -look it changes nothing, and shows the last entry that this voter has. Choose the one with the highest.

         If all voters have lost their disks, the log of each says which -above=NUMBER it takes. One voter then begins anew
         above that number. Do it for a single voter, and add the others.",
    )
    .mixed()
    .string("node", "", "The name of the agent that uses the folder.")
    .bool("look", false, "Only show the last entry.")
    .int("above", 0, "Begin anew with numbers above this one. It is for voters that have all lost their disks.")
    .example("thane order recover -look /var/lib/thane/data")
    .example("thane order recover -node=db-1 /var/lib/thane/data")
}

fn recover(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let [folder] = parsed.args() else { return Err(Failure::Usage("It takes the -data-dir of one agent.")) };
    let (name, only_looks) = (parsed.string("node"), parsed.bool("look"));
    if name.is_empty() && !only_looks {
        return Err(Failure::Usage("It takes the name of the agent: -node."));
    }
    if parsed.is_set("above") {
        let Some(taken) = u64::try_from(parsed.int("above")).ok().filter(|it| *it > 0 && !only_looks) else {
            return Err(Failure::Usage("-above takes a number from 1 on, and no -look."));
        };
        thane_order::begin_anew(Path::new(folder), name, taken)
            .map_err(|problem| Failure::told(format!("Cannot begin anew: {problem}")))?;
        return Ok(output.line(&format!(
            "'{name}' begins anew above {taken} when its agent starts. It has a new key: on each member, run\n    thane topics trust \"(order)\"\nThen give others a vote: thane order add MEMBER"
        ))?);
    }
    let thane_order::Recovered { last, .. } = thane_order::recover(Path::new(folder), name, only_looks)
        .map_err(|problem| Failure::told(format!("Cannot recover: {problem}")))?;
    for (group, last) in last.iter().enumerate() {
        let of = if group == 0 { String::new() } else { format!(" of group {group}") };
        output.line(&format!("Last entry{of}: {last}"))?;
    }
    if !only_looks {
        output.line(&format!(
            "'{name}' goes on alone when its agent starts. Then give others a vote: thane order add MEMBER"
        ))?;
    }
    Ok(())
}
