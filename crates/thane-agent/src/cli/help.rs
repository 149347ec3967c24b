//! `thane help`: the same text as `-h`, but on standard output, where a pager or `grep` can read it.

use super::{COMMANDS, Command, Failure, Output, usage};
use crate::format::for_terminal;
use crate::goflags::{FlagSet, Parsed, Width, nearest};

pub(super) fn flags() -> FlagSet {
    FlagSet::new(
        "help",
        "help [COMMAND [SUBCOMMAND]]",
        "Prints the help for a command on standard output. Without a command, lists all commands.",
    )
    .example("thane help agent | less")
    .example("thane help kv put")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let width = Width::of_stdout();
    let help = match Subject::named(parsed.args())? {
        Some(subject) => subject.command.help(width),
        None => usage(width),
    };
    Ok(output.line(help.trim_end())?)
}

/// The command that `thane help` or `thane man` was asked to describe.
pub(super) struct Subject {
    /// The parent command, if `command` is a subcommand.
    pub(super) group: Option<&'static Command>,
    pub(super) command: &'static Command,
}

impl Subject {
    /// Looks up `COMMAND [SUBCOMMAND]`. Returns `None` if there are no arguments.
    pub(super) fn named(arguments: &[String]) -> Result<Option<Self>, Failure> {
        let (group, name) = match arguments {
            [] => return Ok(None),
            [name] => (None, name),
            [group, name] => (Some(find(None, group)?), name),
            _ => return Err(Failure::Usage("Expected at most a command and a subcommand.")),
        };
        Ok(Some(Self { group, command: find(group, name)? }))
    }
}

/// Looks up a subcommand of `group`, or a top-level command.
fn find(group: Option<&Command>, name: &str) -> Result<&'static Command, Failure> {
    let commands = group.map_or(COMMANDS, Command::subcommands);
    commands.iter().find(|command| command.name == name).ok_or_else(|| {
        let prefix = group.map(|group| format!("{} ", group.name)).unwrap_or_default();
        let hint = match (nearest(name, commands.iter().map(|command| command.name)), group) {
            (Some(near), _) => format!("Did you mean '{prefix}{near}'?"),
            (None, Some(group)) => format!("Run 'thane help {}' for usage.", group.name),
            (None, None) => "Run 'thane help' to list the commands.".to_owned(),
        };
        Failure::mendable(format!("Unknown command '{prefix}{}'", for_terminal(name)), hint)
    })
}
