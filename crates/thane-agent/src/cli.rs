//! The table of all commands, and the selection of one from the arguments.
//!
//! [`Invocation::of`] implements the rules of the CLI package that Serf uses. The submodules are
//! the commands that describe the table, or that need both the command line and the daemon.

mod completion;
mod help;
mod man;
#[cfg(test)]
mod quoted_commands;
mod validate;

use std::ffi::OsString;

use thane_cli::{
    Command, Run, SERFS, acl, backup, cells, checks, doctor, event, explain, force_leave,
    gossip_keys, history, identity, info, join, keygen, kv, leave, listed, lock, members, monitor,
    no_such_command, operator, print_version, publish, query, reachability, ready, reload, rtt,
    services, show_help, subscribe, tags, template, topics, ui, version, voters,
};
use thane_daemon::agent;
use thane_term::exit::Exit;
use thane_term::goflags::{Width, asks_for_help, asks_for_version};
use thane_term::output::complain;
use thane_tools::{demo, init, migrate, sim};

const COMMIT: &str = env!("THANE_BUILD_COMMIT");

/// The commands, sorted by name.
const COMMANDS: &[Command] = &[
    Command::group(acl::flags, show_help, acl::COMMANDS),
    Command {
        flags: agent::flags,
        run: Run::Raw(agent::run),
    },
    Command::group(backup::flags, show_help, backup::COMMANDS),
    Command::group(cells::flags, cells::run, cells::COMMANDS),
    Command::new(checks::flags, checks::run),
    Command::new(completion::flags, completion::run),
    Command::group(
        demo::flags,
        demo::run,
        &[
            Command::new(demo::cells::flags, demo::cells::run),
            Command::new(demo::kv::flags, demo::kv::run),
            Command::new(demo::locks::flags, demo::locks::run),
            Command::new(demo::services::flags, demo::services::run),
        ],
    ),
    Command::per_cell(doctor::flags, doctor::run),
    Command::new(event::flags, event::run),
    Command::new(explain::flags, explain::run),
    Command::new(force_leave::flags, force_leave::run),
    Command::new(help::flags, help::run),
    Command::new(history::flags, history::run),
    Command::group(identity::flags, show_help, identity::COMMANDS),
    Command::per_cell(info::flags, info::run),
    Command::new(init::flags, init::run),
    Command::new(join::flags, join::run),
    Command {
        flags: keygen::flags,
        run: Run::Lenient(keygen::run),
    },
    Command::new(gossip_keys::flags, gossip_keys::run),
    Command::group(kv::flags, kv::run, kv::COMMANDS),
    Command::new(leave::flags, leave::run),
    Command::new(lock::flags, lock::run),
    Command::new(man::flags, man::run),
    Command::new(members::flags, members::run),
    Command::group(migrate::flags, show_help, migrate::COMMANDS),
    Command::new(monitor::flags, monitor::run),
    Command::group(operator::flags, show_help, operator::COMMANDS),
    Command::per_cell(publish::flags, publish::run),
    Command::new(query::flags, query::run),
    Command::new(reachability::flags, reachability::run),
    Command::new(ready::flags, ready::run),
    Command::new(reload::flags, reload::run),
    Command::new(rtt::flags, rtt::run),
    Command::group(services::flags, services::run, SERVICES),
    Command::group(sim::flags, sim::run, sim::COMMANDS),
    Command::new(subscribe::flags, subscribe::run),
    Command::new(tags::flags, tags::run),
    Command::new(template::flags, template::run),
    Command::group(topics::flags, topics::run, topics::COMMANDS),
    Command::new(ui::flags, ui::run),
    Command::new(validate::flags, validate::run),
    Command {
        flags: version::flags,
        run: Run::Lenient(|parsed, output| version::run(COMMIT, parsed, output)),
    },
    Command::group(voters::flags, voters::run, voters::COMMANDS),
];

/// The sections of the usage text. The first is exactly Serf's list, which scripts may read.
const SECTIONS: [(&str, &[&str]); 6] = [
    ("Available commands are", &SERFS),
    (
        "Services and data",
        &[
            "checks",
            "kv",
            "lock",
            "publish",
            "services",
            "subscribe",
            "template",
            "topics",
        ],
    ),
    (
        "Troubleshooting",
        &["doctor", "explain", "history", "ready", "ui"],
    ),
    (
        "Setup and maintenance",
        &[
            "backup", "cells", "init", "migrate", "reload", "validate", "voters",
        ],
    ),
    ("Security", &["acl", "identity", "operator"]),
    (
        "Help and experiments",
        &["completion", "demo", "help", "man", "sim"],
    ),
];

/// The subcommands of `services`, sorted by name.
const SERVICES: &[Command] = &[
    Command::new(services::deregister_flags, services::deregister),
    Command::new(services::list_flags, services::list),
    Command::new(services::maint_flags, services::maint),
    Command::new(services::register_flags, services::register),
    Command::new(services::run::flags, services::run::run),
    Command::new(services::show_flags, services::show),
    Command::new(validate::services_flags, validate::run_services),
];

/// The commands that handle SIGTERM themselves, because they must clean up.
const HANDLE_SIGTERM: [&str; 4] = ["agent", "demo", "lock", "services"];

/// Serf's message for flags before the command.
const MISPLACED_FLAGS: &str = "Invalid flags before the subcommand. If these flags are for\n\
                               the subcommand, please put them after the subcommand.\n\n";

/// Runs the command given by `raw_arguments`, which excludes the name of the binary.
pub(crate) fn run(raw_arguments: &[OsString]) -> Exit {
    // Commands, flags, names and tags are strings, so invalid UTF-8 becomes U+FFFD. Payloads keep
    // their raw bytes.
    let arguments: Vec<_> = raw_arguments
        .iter()
        .map(|argument| argument.to_string_lossy().into_owned())
        .collect();
    let invocation = Invocation::of(&arguments);
    if invocation.wants_version {
        return print_version();
    }
    let Some(name) = invocation.command else {
        complain(&usage(Width::of_stderr()));
        return if invocation.wants_help {
            Exit::Success
        } else {
            Exit::NoSuchCommand
        };
    };
    let Some(command) = COMMANDS.iter().find(|command| command.name() == name) else {
        complain(&usage(Width::of_stderr()));
        complain(&no_such_command(name, name, COMMANDS));
        return Exit::NoSuchCommand;
    };
    if !HANDLE_SIGTERM.contains(&name) {
        thane_cli::interrupt::exit_on_sigterm_as_process_1();
    }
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
        complain(&format!(
            "{MISPLACED_FLAGS}{}",
            command.help(Width::of_stderr())
        ));
        return Exit::Failure;
    }
    command.run(&rest, &raw_rest)
}

/// Returns the top-level usage text.
fn usage(width: Width) -> String {
    let sections = SECTIONS.map(|(heading, names)| {
        let lines = listed(COMMANDS, |name| names.contains(&name), width);
        format!("{heading}:\n{lines}\n")
    });
    format!(
        "Usage: thane [--version] [--help] <command> [<args>]\n\n{}\
         Run 'thane help COMMAND' for details.\n",
        sections.concat()
    )
}

/// The requested action, determined before the command's own flags are parsed. The arguments of
/// commands that Serf does not have are not inspected here.
#[derive(Debug, PartialEq, Eq)]
struct Invocation<'a> {
    /// `-v` or `--version` appears anywhere, even as another flag's value. It takes precedence over
    /// everything else.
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
                flag if flag.starts_with('-') => {
                    found.has_misplaced_flags |= found.command.is_none();
                }
                name if found.command.is_none() && !name.is_empty() => {
                    found.command = Some(name);
                    found.rest = &arguments[index + 1..];
                    if COMMANDS.iter().any(|command| command.name() == name)
                        && !SERFS.contains(&name)
                    {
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
            (
                &["members"],
                (
                    false,
                    false,
                    false,
                    Some("members".to_owned()),
                    none.clone(),
                ),
            ),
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
                (
                    false,
                    true,
                    false,
                    Some("event".to_owned()),
                    vec!["a".to_owned(), "--help".to_owned()],
                ),
            ),
            (&["-help"], (false, true, false, None, none.clone())),
            (&["-version"], (false, false, true, None, none.clone())),
            (
                &["--", "members"],
                (false, false, false, None, none.clone()),
            ),
            (
                &["-x=1", "members"],
                (false, false, true, Some("members".to_owned()), none.clone()),
            ),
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
            (
                &["-h", "kv", "-v"],
                (
                    false,
                    true,
                    false,
                    Some("kv".to_owned()),
                    vec!["-v".to_owned()],
                ),
            ),
            (
                &["event", "--", "-v"],
                (
                    true,
                    false,
                    false,
                    Some("event".to_owned()),
                    vec!["--".to_owned(), "-v".to_owned()],
                ),
            ),
        ] {
            assert_eq!(invocation(arguments), expected, "{arguments:?}");
        }
    }

    #[test]
    fn every_command_has_help_that_names_it() {
        assert!(COMMANDS.is_sorted_by_key(Command::name));
        for command in COMMANDS {
            let help = command.help(Width::MAX);
            assert!(
                help.starts_with(&format!("Usage: thane {}", command.name())),
                "{help}"
            );
            assert_eq!(usage(Width::MAX).matches(command.synopsis()).count(), 1);
            assert!(command.subcommands().is_sorted_by_key(Command::name));
            for sub in command.subcommands() {
                let start = format!("Usage: thane {} {}", command.name(), sub.name());
                assert!(
                    sub.help(Width::MAX).starts_with(&start),
                    "{}",
                    sub.help(Width::MAX)
                );
                assert!(help.contains(sub.synopsis()), "{help}");
            }
        }
    }

    #[test]
    fn the_agents_help_is_grouped_and_fits_the_width() {
        let flags = agent::flags();
        let headings: Vec<_> = flags
            .sections()
            .map(|section| section.heading.unwrap())
            .collect();
        assert_eq!(
            headings[..3],
            ["Common flags", "Configuration files", "Node"]
        );
        assert_eq!(flags.sections().next().unwrap().flags.len(), 10);
        assert_eq!(
            headings
                .iter()
                .collect::<std::collections::BTreeSet<_>>()
                .len(),
            headings.len()
        );
        for columns in [40, 80, 100] {
            let help = flags.help(Width(columns));
            let (wrapped, _examples) = help.split_once("\nExamples:").unwrap();
            assert!(
                wrapped.lines().all(|line| line.chars().count() <= columns),
                "{columns}: {help}"
            );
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
            let command = COMMANDS
                .iter()
                .find(|command| command.name() == group)
                .unwrap();
            let words: Vec<String> = line.split(' ').map(String::from).collect();
            let meant = command
                .subcommand(&words)
                .map(|(place, command)| (place, command.name()));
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
                        group.name()
                    );
                }
            }
        }
    }

    #[test]
    fn no_help_names_a_commit() {
        let is_hash = |word: &str| {
            matches!(word.len(), 7 | 8 | 40)
                && word.bytes().all(|letter| letter.is_ascii_hexdigit())
                && !["ed25519", "16777216"].contains(&word)
        };
        for command in COMMANDS
            .iter()
            .flat_map(|group| group.subcommands().iter().chain([group]))
        {
            let help = command.help(Width::of_stderr());
            assert_eq!(
                help.split([' ', '\n', '.', ',']).find(|word| is_hash(word)),
                None,
                "{help}"
            );
        }
    }

    #[test]
    fn serfs_commands_are_here() {
        assert!(SERFS.is_sorted());
        for name in SERFS {
            assert!(
                COMMANDS
                    .iter()
                    .any(|command| command.name() == name && command.is_serfs()),
                "{name}"
            );
        }
        let topics = COMMANDS
            .iter()
            .find(|command| command.name() == "topics")
            .unwrap();
        assert!(!topics.subcommands().iter().any(Command::is_serfs));
    }
}
