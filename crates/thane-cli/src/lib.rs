//! The commands that talk to an agent, and how any command parses its arguments and directs its
//! output.
//!
//! This crate is internal to the `thane` binary, and has no stable interface. It must not depend on
//! `thane-daemon`.
//!
//! Commands that Serf also has parse their arguments and print their results as Serf does. Error
//! messages go to standard output, because that is where Serf's users capture them. Only the
//! command list, `-h` output, flag parser errors and hints go to standard error.
//!
//! [All other commands](Command::is_serfs) print only data on standard output, so that
//! `$(thane kv get ...)` never mistakes an error for a value. They parse all their arguments
//! themselves, since an argument may be data too: `-h` requests help only in a position where a
//! flag is allowed.

#![allow(
    missing_docs,
    missing_debug_implementations,
    unnameable_types,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    reason = "an internal crate"
)]

pub mod acl;
pub mod backup;
pub mod cells;
pub mod checks;
pub mod connection;
pub mod doctor;
pub mod encoding;
pub mod event;
pub mod explain;
mod fan_out;
pub mod force_leave;
pub mod gossip_keys;
pub mod history;
pub mod identity;
pub mod info;
pub mod init_directory;
pub mod interrupt;
mod job;
pub mod join;
pub mod keygen;
pub mod kv;
pub mod leave;
pub mod lock;
pub mod members;
pub mod monitor;
pub mod operator;
pub mod progress;
pub mod publish;
pub mod query;
pub mod reachability;
pub mod ready;
pub mod reload;
mod remedy;
pub mod rtt;
pub mod services;
pub mod signed_change;
mod signing_keys;
pub mod subscribe;
pub mod tags;
pub mod template;
pub mod topics;
pub mod ui;
pub mod version;
pub mod voters;

use std::ffi::OsString;

use encoding::{Format, error_line};
use thane_term::consul;
use thane_term::exit::Exit;
use thane_term::format::for_terminal;
use thane_term::goflags::{FlagError, FlagSet, Parsed, Width, nearest};
use thane_term::output::{CommandResult, Failure, Output, complain};

/// A CLI command.
pub struct Command {
    /// Builds the command's declaration: its name, synopsis, help and flags.
    pub flags: fn() -> FlagSet,
    pub run: Run,
}

/// The function that does the work of a command.
pub type Action = fn(&Parsed, &mut Output) -> CommandResult;

/// How a command is run.
pub enum Run {
    /// The flags are parsed, and errors are printed, by this module.
    Parsed(Action),
    /// Like `Parsed`, but once for each cell selected by `-cell` or `-all-cells`.
    PerCell(Action),
    /// Like `Parsed`, but if any argument is invalid, all arguments are ignored.
    Lenient(Action),
    /// The command receives its arguments unparsed, and prints everything itself.
    Raw(fn(&[String]) -> Exit),
    /// The first argument selects a subcommand. Without one, the command itself runs like
    /// [`Run::Parsed`].
    Group(Action, &'static [Command]),
}

/// The commands that Serf also has, sorted by name. Their arguments and output match Serf's.
pub const SERFS: [&str; 15] = [
    "agent",
    "event",
    "force-leave",
    "info",
    "join",
    "keygen",
    "keys",
    "leave",
    "members",
    "monitor",
    "query",
    "reachability",
    "rtt",
    "tags",
    "version",
];

impl Command {
    /// Declares a [`Run::Parsed`] command.
    pub const fn new(flags: fn() -> FlagSet, run: Action) -> Self {
        Self {
            flags,
            run: Run::Parsed(run),
        }
    }

    /// Declares a [`Run::PerCell`] command.
    pub const fn per_cell(flags: fn() -> FlagSet, run: Action) -> Self {
        Self {
            flags,
            run: Run::PerCell(run),
        }
    }

    /// Declares a [`Run::Group`] command.
    pub const fn group(flags: fn() -> FlagSet, run: Action, commands: &'static [Self]) -> Self {
        Self {
            flags,
            run: Run::Group(run, commands),
        }
    }

    /// The word that selects the command: `put` for `kv put`.
    pub fn name(&self) -> &'static str {
        (self.flags)()
            .command()
            .rsplit(' ')
            .next()
            .unwrap_or_default()
    }

    pub fn synopsis(&self) -> &'static str {
        (self.flags)().synopsis()
    }

    /// Whether Serf has this command.
    pub fn is_serfs(&self) -> bool {
        // `topics keys` is not `keys`.
        SERFS.contains(&(self.flags)().command())
    }

    /// Returns the subcommands. Most commands have none.
    pub fn subcommands(&self) -> &'static [Command] {
        match self.run {
            Run::Group(_, commands) => commands,
            Run::Parsed(_) | Run::PerCell(_) | Run::Lenient(_) | Run::Raw(_) => &[],
        }
    }

    /// Returns the subcommand that `arguments` selects, and its index. Its name is the first
    /// argument that is neither a flag nor a flag's value.
    pub fn subcommand(&self, arguments: &[String]) -> Option<(usize, &'static Command)> {
        let subcommands = self.subcommands();
        if subcommands.is_empty() {
            return None;
        }
        let flags: Vec<_> = std::iter::once(self)
            .chain(subcommands)
            .map(|command| (command.flags)())
            .collect();
        let mut place = 0;
        while let Some(argument) = arguments.get(place) {
            match argument.strip_prefix('-') {
                None => {
                    let named = subcommands
                        .iter()
                        .find(|command| command.name() == argument);
                    return named.map(|command| (place, command));
                }
                Some("-") => return None,
                Some(_flag) => {
                    let has_value = flags.iter().find_map(|flags| flags.continues(argument));
                    place += 1 + usize::from(has_value.unwrap_or(false));
                }
            }
        }
        None
    }

    /// Returns the help for the flags, followed by the list of subcommands.
    pub fn help(&self, width: Width) -> String {
        let help = (self.flags)().help(width);
        if self.subcommands().is_empty() {
            return help;
        }
        let commands = listed(self.subcommands(), |_| true, width);
        format!(
            "{help}\nCommands:\n\n{commands}\n  Run 'thane help {} COMMAND' for details.\n",
            self.name()
        )
    }

    /// Returns the help, wrapped for the stream that [`Self::fail`] writes to and without the final
    /// newline.
    fn help_after_error(&self) -> String {
        let width = if self.is_serfs() {
            Width::of_stdout()
        } else {
            Width::of_stderr()
        };
        self.help(width).trim_end().to_owned()
    }

    /// Runs the command. `arguments` and `raw_arguments` are the same arguments, as strings and as
    /// raw bytes.
    pub fn run(&self, arguments: &[String], raw_arguments: &[OsString]) -> Exit {
        let flags = if self.is_serfs() {
            (self.flags)()
        } else {
            (self.flags)().mixed()
        };
        let (run, parsed) = match self.run {
            Run::Parsed(run) | Run::PerCell(run) | Run::Group(run, _) => {
                (run, flags.parse(arguments))
            }
            Run::Lenient(run) => {
                let parsed = flags.parse(arguments).or_else(|_misunderstood| {
                    complain(&unused(&flags, arguments));
                    flags.parse(&[])
                });
                (run, parsed)
            }
            Run::Raw(run) => return run(arguments),
        };
        let parsed = match parsed {
            Ok(parsed) => parsed.with_raw(raw_arguments),
            Err(FlagError::Help) => {
                complain(&self.help(Width::of_stderr()));
                return Exit::Success;
            }
            Err(FlagError::Version) => return print_version(),
            Err(error) => {
                complain(&format!("{error}\n"));
                let exit = self.fail(&self.help_after_error());
                complain(&flags.last_line(&error, None));
                return exit;
            }
        };
        // `leave` and the subcommands of `sim` reject extra arguments themselves.
        let refuses = flags.command().starts_with("sim ") || self.name() == "leave";
        if !flags.takes_words() && !refuses && !parsed.args().is_empty() {
            complain(&unused(&flags, parsed.args()));
        }
        let result = match self.run {
            Run::PerCell(_) => fan_out::each(&parsed, &mut Output::stdout(), run),
            _ => run(&parsed, &mut Output::stdout()),
        };
        if Format::wants_json(&parsed)
            && let Err(failure) = &result
            && let Some(line) = self.failure_as_json(failure)
        {
            print_failure(&line);
            return if let Failure::Message { exit, .. } = failure {
                *exit
            } else {
                Exit::Failure
            };
        }
        match result {
            Ok(()) => Exit::Success,
            Err(Failure::Message {
                message,
                hint,
                exit,
            }) => {
                self.fail(&message);
                if let Some(hint) = hint {
                    complain(&format!("{hint}\n"));
                }
                exit
            }
            Err(Failure::Usage(message)) => {
                self.fail(&format!("{message}\n\n{}", self.help_after_error()))
            }
            Err(Failure::NothingToDo) => {
                let exit = self.fail(&self.help_after_error());
                if let (Run::Group(_, commands), Some(word)) = (&self.run, parsed.args().first()) {
                    complain(&no_such_command(
                        &format!("{} {word}", self.name()),
                        word,
                        commands,
                    ));
                }
                exit
            }
            Err(Failure::Aside(text)) => {
                complain(&format!("{text}\n"));
                Exit::Failure
            }
            Err(Failure::OutputClosed) => Exit::Failure,
        }
    }

    /// Prints an error message.
    fn fail(&self, text: &str) -> Exit {
        if self.is_serfs() {
            return print_failure(text);
        }
        complain(&format!("{text}\n"));
        Exit::Failure
    }

    /// Formats a failure for `-format=json`. Returns `None` if the failure does not belong on
    /// standard output.
    fn failure_as_json(&self, failure: &Failure) -> Option<String> {
        let usage = (self.flags)();
        let help = format!("Run 'thane {} -h' for usage.", usage.command());
        match failure {
            Failure::Message { message, hint, .. } => Some(error_line(message, hint.as_deref())),
            Failure::Usage(message) => Some(error_line(message, Some(&help))),
            Failure::NothingToDo => Some(error_line("No action was specified.", Some(&help))),
            Failure::Aside(_) | Failure::OutputClosed => None,
        }
    }
}

/// The action of a group that does nothing without a subcommand.
pub fn show_help(_parsed: &Parsed, _output: &mut Output) -> CommandResult {
    Err(Failure::NothingToDo)
}

/// Formats a warning about arguments that the command does not use. Serf ignores them silently.
fn unused(flags: &FlagSet, words: &[String]) -> String {
    let first = &words[0];
    let name = flags.command();
    let (list, hint) = (
        words.join(" "),
        match name {
            "tags" if first.contains('=') => {
                format!("each tag needs a separate flag, as in -set {first}")
            }
            "tags" => format!("each tag needs a separate flag, as in -delete {first}"),
            "members" => format!("to list one member, write -name={first}"),
            "info" | "monitor" => "use -rpc-addr to select the agent".to_owned(),
            _ if words.iter().any(|word| word.starts_with('-')) => {
                "flags must come before other arguments".to_owned()
            }
            _ => "this command takes no arguments".to_owned(),
        },
    );
    format!(
        "Not used: {}; {}.\n",
        for_terminal(&list),
        for_terminal(&hint)
    )
}

/// Prints an error message on standard output.
fn print_failure(text: &str) -> Exit {
    match Output::stdout().line(text) {
        // The command has already failed, so a closed output changes nothing.
        Ok(()) | Err(_) => Exit::Failure,
    }
}

pub fn print_version() -> Exit {
    match Output::stdout().line(&version::text()) {
        Ok(()) => Exit::Success,
        Err(_closed) => Exit::Failure,
    }
}

/// Returns the entry of `commands` that has replaced `word`, or that is closest to it.
pub fn meant_command(word: &str, commands: &[Command]) -> Option<&'static str> {
    let word = if word == "order" { "voters" } else { word };
    nearest(word, commands.iter().map(Command::name))
}

/// Formats the error for an unknown command, suggesting the entry of `commands` that is closest to
/// `word`.
pub fn no_such_command(name: &str, word: &str, commands: &[Command]) -> String {
    if let Some(advice) = consul::command_advice(name) {
        return format!("Unknown command '{name}', which is Consul's. {advice}\n");
    }
    let meant =
        meant_command(word, commands).map_or_default(|near| format!("; did you mean '{near}'?"));
    format!("Unknown command '{}'{meant}\n", for_terminal(name))
}

/// Lists commands and their descriptions in two columns.
pub fn listed(commands: &[Command], is_wanted: impl Fn(&str) -> bool, width: Width) -> String {
    let name_columns = commands
        .iter()
        .map(|command| command.name().len())
        .max()
        .unwrap_or(0);
    commands
        .iter()
        .filter(|command| is_wanted(command.name()))
        .map(|command| {
            width.entry(
                &format!("    {:<name_columns$}    ", command.name()),
                command.synopsis(),
            )
        })
        .collect()
}
