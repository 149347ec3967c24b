//! The command line: selects the command, parses its arguments, and directs its output.
//!
//! Commands that Serf also has parse their arguments and print their results as Serf does. [`Invocation::of`]
//! implements the rules of the CLI package that Serf uses. Error messages go to standard output, because that is where
//! Serf's users capture them. Only the command list, `-h` output, flag parser errors and hints go to standard error.
//!
//! [All other commands](Command::is_serfs) print only data on standard output, so that `$(thane kv get ...)` never
//! mistakes an error for a value. They parse all their arguments themselves, since an argument may be data too: `-h`
//! requests help only in a position where a flag is allowed.

mod acl;
mod backup;
mod cells;
mod checks;
mod completion;
mod connection;
mod doctor;
mod encoding;
mod event;
mod explain;
mod fan_out;
mod force_leave;
mod gossip_keys;
mod help;
mod identity;
mod info;
mod interrupt;
mod join;
mod keygen;
mod kv;
mod leave;
mod lock;
mod man;
mod members;
mod migrate;
mod monitor;
mod operator;
mod order;
mod progress;
mod publish;
mod query;
#[cfg(test)]
mod quoted_commands;
mod reachability;
mod reload;
mod remedy;
mod rtt;
mod services;
mod signed_change;
mod signing_keys;
mod sim;
mod subscribe;
mod tags;
mod template;
mod topics;
mod ui;
mod validate;
mod version;

use std::ffi::OsString;

use encoding::{Format, error_line};

use crate::demo;
use crate::exit::Exit;
use crate::format::for_terminal;
use crate::goflags::{FlagError, FlagSet, Parsed, Width, asks_for_help, asks_for_version, nearest};
use crate::output::{Failure, Output, complain};

/// A CLI command.
struct Command {
    name: &'static str,
    /// A one-line description.
    synopsis: &'static str,
    /// Builds the command's flags and help.
    flags: fn() -> FlagSet,
    run: Run,
}

/// How a command is run.
enum Run {
    /// The flags are parsed, and errors are printed, by this module.
    Parsed(fn(&Parsed, &mut Output) -> Result<(), Failure>),
    /// Like `Parsed`, but once for each cell selected by `-cell` or `-all-cells`.
    PerCell(fn(&Parsed, &mut Output) -> Result<(), Failure>),
    /// Like `Parsed`, but if any argument is invalid, all arguments are ignored.
    Lenient(fn(&Parsed, &mut Output) -> Result<(), Failure>),
    /// The command receives its arguments unparsed, and prints everything itself.
    Raw(fn(&[String]) -> Exit),
    /// The first argument selects a subcommand. Without one, the command itself runs like [`Run::Parsed`].
    Group(fn(&Parsed, &mut Output) -> Result<(), Failure>, &'static [Command]),
}

/// The commands, sorted by name.
const COMMANDS: &[Command] = &[
    Command {
        name: "acl",
        synopsis: "Manage access policies and tokens",
        flags: acl::flags,
        run: Run::Group(acl::run, acl::COMMANDS),
    },
    Command {
        name: "agent",
        synopsis: "Run an agent as a member of a cluster",
        flags: crate::agent::flags,
        run: Run::Raw(crate::agent::run),
    },
    Command {
        name: "backup",
        synopsis: "Save, inspect and restore backups of a cluster",
        flags: backup::flags,
        run: Run::Group(backup::run, backup::COMMANDS),
    },
    Command {
        name: "cells",
        synopsis: "List the cells of the fleet, or remove one",
        flags: cells::flags,
        run: Run::Group(cells::run, cells::COMMANDS),
    },
    Command {
        name: "checks",
        synopsis: "List health checks and their failures",
        flags: checks::flags,
        run: Run::Parsed(checks::run),
    },
    Command {
        name: "completion",
        synopsis: "Print a shell completion script",
        flags: completion::flags,
        run: Run::Parsed(completion::run),
    },
    Command {
        name: "demo",
        synopsis: "Run a guided demo with three local agents",
        flags: demo::flags,
        run: Run::Group(
            demo::run,
            &[
                Command {
                    name: "cells",
                    synopsis: "Show how separate clusters work together as cells",
                    flags: demo::cells::flags,
                    run: Run::Parsed(demo::cells::run),
                },
                Command {
                    name: "kv",
                    synopsis: "Show how the key-value store merges after a partition",
                    flags: demo::kv::flags,
                    run: Run::Parsed(demo::kv::run),
                },
                Command {
                    name: "locks",
                    synopsis: "Show how a lock is released when its holder fails",
                    flags: demo::locks::flags,
                    run: Run::Parsed(demo::locks::run),
                },
                Command {
                    name: "services",
                    synopsis: "Show service discovery while instances fail",
                    flags: demo::services::flags,
                    run: Run::Parsed(demo::services::run),
                },
            ],
        ),
    },
    Command {
        name: "doctor",
        synopsis: "Diagnose problems with an agent or its cluster",
        flags: doctor::flags,
        run: Run::PerCell(doctor::run),
    },
    Command {
        name: "event",
        synopsis: "Send a user event to every member",
        flags: event::flags,
        run: Run::Parsed(event::run),
    },
    Command {
        name: "explain",
        synopsis: "Explain a member's current status",
        flags: explain::flags,
        run: Run::Parsed(explain::run),
    },
    Command {
        name: "force-leave",
        synopsis: "Mark a failed member as left",
        flags: force_leave::flags,
        run: Run::Parsed(force_leave::run),
    },
    Command {
        name: "help",
        synopsis: "Show help for a command",
        flags: help::flags,
        run: Run::Parsed(help::run),
    },
    Command {
        name: "identity",
        synopsis: "Create join tokens, and list or revoke the members' identities",
        flags: identity::flags,
        run: Run::Group(identity::run, identity::COMMANDS),
    },
    Command {
        name: "info",
        synopsis: "Show an agent's counters and settings",
        flags: info::flags,
        run: Run::PerCell(info::run),
    },
    Command {
        name: "join",
        synopsis: "Make an agent join a cluster",
        flags: join::flags,
        run: Run::Parsed(join::run),
    },
    Command {
        name: "keygen",
        synopsis: "Generate an encryption key",
        flags: keygen::flags,
        run: Run::Lenient(keygen::run),
    },
    Command {
        name: "keys",
        synopsis: "Manage the encryption keys of all members",
        flags: gossip_keys::flags,
        run: Run::Parsed(gossip_keys::run),
    },
    Command {
        name: "kv",
        synopsis: "Read and write the key-value store",
        flags: kv::flags,
        run: Run::Group(kv::run, kv::COMMANDS),
    },
    Command {
        name: "leave",
        synopsis: "Make an agent leave its cluster and stop",
        flags: leave::flags,
        run: Run::Parsed(leave::run),
    },
    Command {
        name: "lock",
        synopsis: "Run a command while holding a cluster-wide lock",
        flags: lock::flags,
        run: Run::Parsed(lock::run),
    },
    Command { name: "man", synopsis: "Print a manual page", flags: man::flags, run: Run::Parsed(man::run) },
    Command {
        name: "members",
        synopsis: "List the members of the cluster",
        flags: members::flags,
        run: Run::Parsed(members::run),
    },
    Command {
        name: "migrate",
        synopsis: "Move configuration and data from Consul",
        flags: migrate::flags,
        run: Run::Group(migrate::run, migrate::COMMANDS),
    },
    Command {
        name: "monitor",
        synopsis: "Follow an agent's log and events",
        flags: monitor::flags,
        run: Run::Parsed(monitor::run),
    },
    Command {
        name: "operator",
        synopsis: "Manage the key that signs policies and tokens",
        flags: operator::flags,
        run: Run::Group(operator::run, operator::COMMANDS),
    },
    Command {
        name: "order",
        synopsis: "Inspect and manage the Raft voters",
        flags: order::flags,
        run: Run::Group(order::run, order::COMMANDS),
    },
    Command {
        name: "publish",
        synopsis: "Publish a message to a topic",
        flags: publish::flags,
        run: Run::PerCell(publish::run),
    },
    Command {
        name: "query",
        synopsis: "Send a query to members and print their responses",
        flags: query::flags,
        run: Run::Parsed(query::run),
    },
    Command {
        name: "reachability",
        synopsis: "Test whether every member can be reached",
        flags: reachability::flags,
        run: Run::Parsed(reachability::run),
    },
    Command {
        name: "reload",
        synopsis: "Make an agent reload its configuration",
        flags: reload::flags,
        run: Run::Parsed(reload::run),
    },
    Command {
        name: "rtt",
        synopsis: "Estimate the round-trip time between two members",
        flags: rtt::flags,
        run: Run::Parsed(rtt::run),
    },
    Command {
        name: "services",
        synopsis: "List, register and deregister services",
        flags: services::flags,
        run: Run::Group(services::run, services::COMMANDS),
    },
    Command {
        name: "sim",
        synopsis: "Simulate a cluster in virtual time",
        flags: sim::flags,
        run: Run::Group(sim::run, sim::COMMANDS),
    },
    Command {
        name: "subscribe",
        synopsis: "Print a topic's messages as they arrive",
        flags: subscribe::flags,
        run: Run::Parsed(subscribe::run),
    },
    Command {
        name: "tags",
        synopsis: "Change an agent's tags",
        flags: tags::flags,
        run: Run::Parsed(tags::run),
    },
    Command {
        name: "template",
        synopsis: "Render files from members, services and keys",
        flags: template::flags,
        run: Run::Parsed(template::run),
    },
    Command {
        name: "topics",
        synopsis: "Manage topics and signing keys",
        flags: topics::flags,
        run: Run::Group(topics::run, topics::COMMANDS),
    },
    Command { name: "ui", synopsis: "Open the web UI", flags: ui::flags, run: Run::Parsed(ui::run) },
    Command {
        name: "validate",
        synopsis: "Check an agent's configuration files",
        flags: validate::flags,
        run: Run::Parsed(validate::run),
    },
    Command {
        name: "version",
        synopsis: "Show the Thane version",
        flags: version::flags,
        run: Run::Lenient(version::run),
    },
];

/// The commands that Serf also has, sorted by name. Their arguments and output match Serf's.
const SERFS: [&str; 15] = [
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

/// Serf's message for flags before the command.
const MISPLACED_FLAGS: &str = "Invalid flags before the subcommand. If these flags are for\n\
                               the subcommand, please put them after the subcommand.\n\n";

/// Runs the command given by `raw_arguments`, which excludes the name of the binary.
pub(crate) fn run(raw_arguments: &[OsString]) -> Exit {
    // Commands, flags, names and tags are strings, so invalid UTF-8 becomes U+FFFD. Payloads keep their raw bytes.
    let arguments: Vec<String> =
        raw_arguments.iter().map(|argument| argument.to_string_lossy().into_owned()).collect();
    let invocation = Invocation::of(&arguments);
    if invocation.wants_version {
        return print_version();
    }
    let Some(name) = invocation.command else {
        complain(&usage(Width::of_stderr()));
        return if invocation.wants_help { Exit::Success } else { Exit::NoSuchCommand };
    };
    let Some(command) = COMMANDS.iter().find(|command| command.name == name) else {
        complain(&usage(Width::of_stderr()));
        complain(&no_such_command(name, name, COMMANDS));
        return Exit::NoSuchCommand;
    };
    let mut rest = invocation.rest.to_vec();
    let mut raw_rest = raw_arguments[raw_arguments.len() - rest.len()..].to_vec();
    let command = match command.subcommand(&rest) {
        Some((place, subcommand)) => {
            // Flags have the same meaning before and after the subcommand's name.
            rest.remove(place);
            raw_rest.remove(place);
            subcommand
        }
        None => command,
    };
    if invocation.wants_help {
        complain(&command.help(Width::of_stderr()));
        return Exit::Success;
    }
    if invocation.has_misplaced_flags {
        complain(&format!("{MISPLACED_FLAGS}{}", command.help(Width::of_stderr())));
        return Exit::Failure;
    }
    command.run(&rest, &raw_rest)
}

impl Command {
    /// Whether Serf has this command.
    fn is_serfs(&self) -> bool {
        // `topics keys` is not `keys`.
        SERFS.contains(&(self.flags)().command())
    }

    /// Returns the subcommands. Most commands have none.
    fn subcommands(&self) -> &'static [Command] {
        match self.run {
            Run::Group(_, commands) => commands,
            Run::Parsed(_) | Run::PerCell(_) | Run::Lenient(_) | Run::Raw(_) => &[],
        }
    }

    /// Returns the subcommand that `arguments` selects, and its index. Its name is the first argument that is neither a
    /// flag nor a flag's value.
    fn subcommand(&self, arguments: &[String]) -> Option<(usize, &'static Command)> {
        let subcommands = self.subcommands();
        if subcommands.is_empty() {
            return None;
        }
        let flags: Vec<FlagSet> =
            std::iter::once(self).chain(subcommands).map(|command| (command.flags)()).collect();
        let mut place = 0;
        while let Some(argument) = arguments.get(place) {
            match argument.strip_prefix('-') {
                None => {
                    let named = subcommands.iter().find(|command| command.name == argument);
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
    fn help(&self, width: Width) -> String {
        let help = (self.flags)().help(width);
        if self.subcommands().is_empty() {
            return help;
        }
        let commands = listed(self.subcommands(), width);
        format!("{help}\nCommands:\n\n{commands}\n  Run 'thane help {} COMMAND' for details.\n", self.name)
    }

    /// Returns the help, wrapped for the stream that [`Self::fail`] writes to and without the final newline.
    fn help_after_error(&self) -> String {
        let width = if self.is_serfs() { Width::of_stdout() } else { Width::of_stderr() };
        self.help(width).trim_end().to_owned()
    }

    /// Runs the command. `arguments` and `raw_arguments` are the same arguments, as strings and as raw bytes.
    fn run(&self, arguments: &[String], raw_arguments: &[OsString]) -> Exit {
        let flags = if self.is_serfs() { (self.flags)() } else { (self.flags)().mixed() };
        let (run, parsed) = match self.run {
            Run::Parsed(run) | Run::PerCell(run) | Run::Group(run, _) => (run, flags.parse(arguments)),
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
                if let Some(hint) = flags.hint(&error) {
                    complain(&format!("{hint}\n"));
                }
                return exit;
            }
        };
        // `leave` and the subcommands of `sim` reject extra arguments themselves.
        let refuses = flags.command().starts_with("sim ") || self.name == "leave";
        if !flags.takes_words() && !refuses && !parsed.args().is_empty() {
            complain(&unused(&flags, parsed.args()));
        }
        if let Some(payload) = parsed.doubtful_payload() {
            complain(&format!(
                "'{}' is treated as data because it follows '{}'. Put flags before that argument, or after the data.\n",
                for_terminal(payload),
                for_terminal(&parsed.args()[0])
            ));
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
            return if let Failure::Message { exit, .. } = failure { *exit } else { Exit::Failure };
        }
        match result {
            Ok(()) => Exit::Success,
            Err(Failure::Message { message, hint, exit }) => {
                self.fail(&message);
                if let Some(hint) = hint {
                    complain(&format!("{hint}\n"));
                }
                exit
            }
            Err(Failure::Usage(message)) => self.fail(&format!("{message}\n\n{}", self.help_after_error())),
            Err(Failure::NothingToDo) => {
                let exit = self.fail(&self.help_after_error());
                if let (Run::Group(_, commands), Some(word)) = (&self.run, parsed.args().first()) {
                    complain(&no_such_command(&format!("{} {word}", self.name), word, commands));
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

    /// Formats a failure for `-format=json`. Returns `None` if the failure does not belong on standard output.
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

/// Formats a warning about arguments that the command does not use. Serf ignores them silently.
fn unused(flags: &FlagSet, words: &[String]) -> String {
    let (first, name) = (&words[0], flags.command());
    let (list, hint) = (
        words.join(" "),
        match name {
            "tags" if first.contains('=') => format!("each tag needs a separate flag, as in -set {first}"),
            "tags" => format!("each tag needs a separate flag, as in -delete {first}"),
            "members" => format!("to list one member, write -name={first}"),
            "info" | "monitor" => "use -rpc-addr to select the agent".to_owned(),
            _ if words.iter().any(|word| word.starts_with('-')) => {
                "flags must come before other arguments".to_owned()
            }
            _ => "this command takes no arguments".to_owned(),
        },
    );
    format!("Not used: {}; {}.\n", for_terminal(&list), for_terminal(&hint))
}

/// Prints an error message on standard output.
fn print_failure(text: &str) -> Exit {
    match Output::stdout().line(text) {
        // The command has already failed, so a closed output changes nothing.
        Ok(()) | Err(_) => Exit::Failure,
    }
}

fn print_version() -> Exit {
    match Output::stdout().line(&version::text()) {
        Ok(()) => Exit::Success,
        Err(_closed) => Exit::Failure,
    }
}

/// Formats the error for an unknown command, suggesting the entry of `commands` that is closest to `word`.
fn no_such_command(name: &str, word: &str, commands: &[Command]) -> String {
    let meant = nearest(word, commands.iter().map(|command| command.name));
    let meant = meant.map(|near| format!("; did you mean '{near}'?")).unwrap_or_default();
    format!("Unknown command '{}'{meant}\n", for_terminal(name))
}

/// Returns the top-level usage text.
fn usage(width: Width) -> String {
    let lines = listed(COMMANDS, width);
    format!(
        "Usage: thane [--version] [--help] <command> [<args>]\n\nAvailable commands are:\n{lines}\n\
         Run 'thane help COMMAND' for details.\n"
    )
}

/// Lists commands and their descriptions in two columns.
fn listed(commands: &[Command], width: Width) -> String {
    let name_columns = commands.iter().map(|command| command.name.len()).max().unwrap_or(0);
    let entry = |command: &Command| {
        width.entry(&format!("    {:<name_columns$}    ", command.name), command.synopsis)
    };
    commands.iter().map(entry).collect()
}

/// The requested action, determined before the command's own flags are parsed. The arguments of commands that Serf does
/// not have are not inspected here.
#[derive(Debug, PartialEq, Eq)]
struct Invocation<'a> {
    /// `-v` or `--version` appears anywhere, even as another flag's value. It takes precedence over everything else.
    wants_version: bool,
    /// `-h`, `-help` or `--help` appears anywhere before a `--`.
    wants_help: bool,
    /// A flag appears before the command.
    has_misplaced_flags: bool,
    /// The first argument that is not a flag, unless it follows a `--`.
    command: Option<&'a str>,
    /// The arguments after the command.
    rest: &'a [String],
}

impl<'a> Invocation<'a> {
    fn of(arguments: &'a [String]) -> Self {
        let mut found = Self {
            wants_version: false,
            wants_help: false,
            has_misplaced_flags: false,
            command: None,
            rest: &[],
        };
        let mut is_over = false;
        for (index, argument) in arguments.iter().enumerate() {
            found.wants_version |= asks_for_version(argument);
            if is_over {
                continue;
            }
            match argument.as_str() {
                "--" => is_over = true,
                help if asks_for_help(help) => found.wants_help = true,
                flag if flag.starts_with('-') => found.has_misplaced_flags |= found.command.is_none(),
                name if found.command.is_none() && !name.is_empty() => {
                    found.command = Some(name);
                    found.rest = &arguments[index + 1..];
                    if COMMANDS.iter().any(|command| command.name == name) && !SERFS.contains(&name) {
                        break;
                    }
                }
                _ => {}
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn invocation(arguments: &[&str]) -> (bool, bool, bool, Option<String>, Vec<String>) {
        let arguments: Vec<String> = arguments.iter().copied().map(String::from).collect();
        let found = Invocation::of(&arguments);
        (
            found.wants_version,
            found.wants_help,
            found.has_misplaced_flags,
            found.command.map(String::from),
            found.rest.to_vec(),
        )
    }

    #[test]
    fn the_first_word_is_the_command() {
        let none: Vec<String> = Vec::new();
        for (arguments, expected) in [
            (&[][..], (false, false, false, None, none.clone())),
            (&[""], (false, false, false, None, none.clone())),
            (&["members"], (false, false, false, Some("members".to_owned()), none.clone())),
            (
                &["event", "a", "-x", "--", "-h"],
                (
                    false,
                    false,
                    false,
                    Some("event".to_owned()),
                    ["a", "-x", "--", "-h"].map(String::from).to_vec(),
                ),
            ),
            (
                &["event", "a", "--help"],
                (false, true, false, Some("event".to_owned()), vec!["a".to_owned(), "--help".to_owned()]),
            ),
            (&["-help"], (false, true, false, None, none.clone())),
            (&["-version"], (false, false, true, None, none.clone())),
            (&["--", "members"], (false, false, false, None, none.clone())),
            (&["-x=1", "members"], (false, false, true, Some("members".to_owned()), none.clone())),
            // Thane's own commands parse their own arguments.
            (
                &["publish", "t", "--version"],
                (
                    false,
                    false,
                    false,
                    Some("publish".to_owned()),
                    ["t", "--version"].map(String::from).to_vec(),
                ),
            ),
            (&["-h", "kv", "-v"], (false, true, false, Some("kv".to_owned()), vec!["-v".to_owned()])),
            (
                &["event", "--", "-v"],
                (true, false, false, Some("event".to_owned()), vec!["--".to_owned(), "-v".to_owned()]),
            ),
        ] {
            assert_eq!(invocation(arguments), expected, "{arguments:?}");
        }
    }

    #[test]
    fn every_command_has_help_that_names_it() {
        assert!(COMMANDS.is_sorted_by_key(|command| command.name));
        for command in COMMANDS {
            let help = command.help(Width::MAX);
            assert!(help.starts_with(&format!("Usage: thane {}", command.name)), "{help}");
            assert!(usage(Width::MAX).contains(command.synopsis));
            assert!(command.subcommands().is_sorted_by_key(|command| command.name));
            for sub in command.subcommands() {
                let start = format!("Usage: thane {} {}", command.name, sub.name);
                assert!(sub.help(Width::MAX).starts_with(&start), "{}", sub.help(Width::MAX));
                assert!(help.contains(sub.synopsis), "{help}");
            }
        }
    }

    #[test]
    fn the_agents_help_is_grouped_and_fits_the_width() {
        let flags = crate::agent::flags();
        let headings: Vec<_> = flags.sections().map(|section| section.heading.unwrap()).collect();
        assert_eq!(headings[..3], ["Configuration files", "Node", "Network"]);
        assert_eq!(headings.iter().collect::<std::collections::BTreeSet<_>>().len(), headings.len());
        for columns in [40, 80, 100] {
            let help = flags.help(Width(columns));
            let (wrapped, _examples) = help.split_once("\nExamples:").unwrap();
            assert!(wrapped.lines().all(|line| line.chars().count() <= columns), "{columns}: {help}");
        }
    }

    #[test]
    fn a_command_of_a_group_may_follow_flags() {
        for (group, line, found) in [
            ("sim", "sweep -seeds 5", Some((0, "sweep"))),
            ("sim", "-seeds 5 sweep", Some((2, "sweep"))),
            ("sim", "nothing", None),
            ("kv", "-rpc-addr=x put k v", Some((1, "put"))),
            ("kv", "-rpc-addr put get k", Some((2, "get"))),
            ("kv", "-ttl 5s put k v", Some((2, "put"))),
            ("kv", "-h put", Some((1, "put"))),
            ("kv", "-- put", None),
            ("kv", "k put", None),
            ("publish", "kv put", None),
        ] {
            let command = COMMANDS.iter().find(|command| command.name == group).unwrap();
            let words: Vec<String> = line.split(' ').map(String::from).collect();
            let meant = command.subcommand(&words).map(|(place, command)| (place, command.name));
            assert_eq!(meant, found, "{group} {line}");
        }
    }

    /// Otherwise `thane kv -x 5 put` would be ambiguous.
    #[test]
    fn a_flag_takes_a_value_in_all_commands_of_a_group_or_in_none() {
        for group in COMMANDS {
            let mut switches = std::collections::BTreeMap::new();
            for command in std::iter::once(group).chain(group.subcommands()) {
                for flag in (command.flags)().infos() {
                    let before = switches.insert(flag.name, flag.is_switch);
                    assert!(
                        before.is_none_or(|was_switch| was_switch == flag.is_switch),
                        "-{} of {}",
                        flag.name,
                        group.name
                    );
                }
            }
        }
    }

    #[test]
    fn serfs_commands_are_here() {
        assert!(SERFS.is_sorted());
        for name in SERFS {
            assert!(COMMANDS.iter().any(|command| command.name == name && command.is_serfs()), "{name}");
        }
        let topics = COMMANDS.iter().find(|command| command.name == "topics").unwrap();
        assert!(!topics.subcommands().iter().any(Command::is_serfs));
    }
}
