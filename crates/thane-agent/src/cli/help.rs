//! `thane help`: the same text as `-h`, but on standard output, where a pager or `grep` can read
//! it.

use thane_cli::{Command, meant_command};
use thane_term::consul;
use thane_term::format::for_terminal;
use thane_term::goflags::{FlagSet, Parsed, Width};
use thane_term::output::{CommandResult, Failure, Output};

use super::{COMMANDS, usage};

pub(super) fn flags() -> FlagSet {
    FlagSet::new(
        "help [COMMAND [SUBCOMMAND]]",
        "Show help for a command",
        "Prints the help for a command on standard output. Without a command, lists all commands.",
    )
    .example("thane help agent | less")
    .example("thane help kv put")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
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
            _ => {
                return Err(Failure::Usage(
                    "Expected at most a command and a subcommand.",
                ));
            }
        };
        Ok(Some(Self {
            group,
            command: find(group, name)?,
        }))
    }
}

/// Looks up a subcommand of `group`, or a top-level command.
fn find(group: Option<&Command>, name: &str) -> Result<&'static Command, Failure> {
    let commands = group.map_or(COMMANDS, Command::subcommands);
    commands
        .iter()
        .find(|command| command.name() == name)
        .ok_or_else(|| {
            let prefix = group.map_or_default(|group| format!("{} ", group.name()));
            let unknown = format!("Unknown command '{prefix}{}'", for_terminal(name));
            if let Some(advice) = consul::command_advice(&format!("{prefix}{name}")) {
                return Failure::with_hint(unknown, advice);
            }
            let hint = match (meant_command(name, commands), group) {
                (Some(near), _) => format!("Did you mean '{prefix}{near}'?"),
                (None, Some(group)) => format!("Run 'thane help {}' for usage.", group.name()),
                (None, None) => "Run 'thane help' to list the commands.".to_owned(),
            };
            Failure::with_hint(unknown, hint)
        })
}
