//! `thane man`: manual pages, generated from the same definitions as the help.

#[cfg(test)]
mod reference;

use std::fmt::Write as _;

use thane_cli::Command;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Output};

use super::COMMANDS;
use super::help::Subject;

/// The end of the overview.
const ENVIRONMENT: &str = r".SH ENVIRONMENT
.TP
.B SERF_RPC_ADDR, THANE_RPC_ADDR
RPC address of the agent, unless \-rpc\-addr is given.
.TP
.B SERF_RPC_AUTH, THANE_TOKEN
Token for the agent, unless \-rpc\-auth is given.
.TP
.B THANE_OPERATOR_KEY
File with the operator key, unless \-operator\-key is given.
.SH EXIT STATUS
0 on success, 1 on failure, and 127 for an unknown command.
";

pub(super) fn flags() -> FlagSet {
    FlagSet::new(
        "man [COMMAND [SUBCOMMAND]]",
        "Print a manual page",
        "Prints the manual page for thane or one of its commands, in the format that man reads.",
    )
    .example("thane man query | man -l -")
    .example("thane man > /usr/local/share/man/man1/thane.1")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let page = match Subject::named(parsed.args())? {
        Some(Subject { group, command }) => page(group, command),
        None => overview(),
    };
    output.line(page.trim_end())?;
    Ok(())
}

pub(super) fn push(page: &mut String, line: &str) {
    writeln!(page, "{line}").expect("invariant: writing to a String cannot fail");
}

fn push_entry(page: &mut String, term: &str, description: &str) {
    push(
        page,
        &format!(".TP\n.B {}\n{}", plain(term), plain(description)),
    );
}

fn push_commands(page: &mut String, commands: &[Command]) {
    for command in commands {
        push_entry(page, command.name(), command.synopsis());
    }
}

/// Escapes text for troff.
fn plain(text: &str) -> String {
    let text = text.replace('\\', r"\e").replace('-', r"\-");
    // At the start of a line, these characters introduce a troff request.
    if text.starts_with(['.', '\'']) {
        format!(r"\&{text}")
    } else {
        text
    }
}

fn heading(page: &mut String, title: &str, synopsis: &str) {
    push(
        page,
        &format!(
            ".TH {} 1 \"\" \"Thane {}\"",
            title.to_uppercase(),
            env!("CARGO_PKG_VERSION")
        ),
    );
    push(page, ".SH NAME");
    push(page, &format!(r"{} \- {}", plain(title), plain(synopsis)));
}

fn overview() -> String {
    let mut page = String::new();
    heading(
        &mut page,
        "thane",
        "cluster membership and gossip, compatible with Serf",
    );
    push(
        &mut page,
        ".SH SYNOPSIS\n.B thane\n.I command\n[flags] [arguments]\n.SH COMMANDS",
    );
    push_commands(&mut page, COMMANDS);
    page + ENVIRONMENT
}

fn page(group: Option<&Command>, command: &Command) -> String {
    let flags = (command.flags)();
    let mut page = String::new();
    let above = group.map_or("thane".to_owned(), |group| {
        format!("thane-{}", group.name())
    });
    heading(
        &mut page,
        &format!("{above}-{}", command.name()),
        command.synopsis(),
    );
    push(
        &mut page,
        &format!(".SH SYNOPSIS\n.B thane {}", plain(flags.usage_line())),
    );
    push(&mut page, ".SH DESCRIPTION");
    for line in flags.about().lines() {
        // troff also treats an empty line as a paragraph break.
        push(&mut page, &plain(line.trim()));
    }
    if flags.infos().next().is_some() {
        push(&mut page, ".SH OPTIONS");
    }
    for section in flags.sections() {
        if let Some(heading) = section.heading {
            push(&mut page, &format!(".SS {}", plain(heading)));
        }
        for flag in section.flags {
            push_entry(&mut page, &flag.title, &flag.help_and_default);
        }
    }
    if !command.subcommands().is_empty() {
        push(&mut page, ".SH COMMANDS");
    }
    push_commands(&mut page, command.subcommands());
    if !flags.examples().is_empty() {
        push(&mut page, ".SH EXAMPLES\n.nf");
        for example in flags.examples() {
            push(&mut page, &plain(example));
        }
        push(&mut page, ".fi");
    }
    push(
        &mut page,
        &format!(".SH SEE ALSO\n.BR {} (1)", plain(&above)),
    );
    page
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;
    use std::path::Path;

    use super::*;

    #[test]
    fn every_command_has_a_page_with_all_its_flags() {
        let alone = COMMANDS.iter().map(|command| (None, command));
        let grouped = COMMANDS.iter().flat_map(|group| {
            group
                .subcommands()
                .iter()
                .map(move |sub| (Some(group), sub))
        });
        for (group, command) in alone.chain(grouped) {
            let above = group.map_or_else(overview, |group| page(None, group));
            assert!(
                above.contains(&plain(command.synopsis())),
                "{}",
                command.name()
            );
            let text = page(group, command);
            let name = (command.flags)().command().replace(' ', "-").to_uppercase();
            assert!(text.starts_with(&format!(".TH THANE-{name} 1")), "{text}");
            for flag in (command.flags)().infos() {
                assert!(
                    text.contains(&format!("\n.B {}\n", plain(&flag.title))),
                    "{text}"
                );
            }
            let is_request = |line: &&str| line.starts_with('.') || line.starts_with('\'');
            for line in text.lines().filter(is_request) {
                let request = line[1..].split(' ').next().unwrap();
                assert!(
                    ["TH", "SH", "SS", "TP", "B", "BR", "nf", "fi"].contains(&request),
                    "{line}"
                );
            }
        }
    }

    /// The Debian package is built without running the binary, so it uses checked-in pages.
    /// `THANE_BLESS=1` regenerates them.
    #[test]
    fn packaged_pages_match_the_binary() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/man");
        let mut pages = BTreeMap::from([("thane.1".to_owned(), overview())]);
        for command in COMMANDS {
            pages.insert(format!("thane-{}.1", command.name()), page(None, command));
            for sub in command.subcommands() {
                pages.insert(
                    format!("thane-{}-{}.1", command.name(), sub.name()),
                    page(Some(command), sub),
                );
            }
        }
        if std::env::var_os("THANE_BLESS").is_some() {
            _ = fs::remove_dir_all(&folder);
            fs::create_dir_all(&folder).unwrap();
            for (name, page) in &pages {
                fs::write(folder.join(name), page).unwrap();
            }
        }
        let files = fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap());
        let committed: BTreeMap<String, String> = files
            .map(|file| {
                (
                    file.file_name().into_string().unwrap(),
                    fs::read_to_string(file.path()).unwrap(),
                )
            })
            .collect();
        let differing: Vec<&String> = pages
            .keys()
            .chain(committed.keys())
            .filter(|name| pages.get(*name) != committed.get(*name))
            .collect();
        assert!(
            differing.is_empty(),
            "{differing:?} in {} differ; regenerate them: THANE_BLESS=1 cargo test -p thane-agent \
             --lib cli::man",
            folder.display()
        );
    }

    #[test]
    fn text_is_escaped_for_troff() {
        assert_eq!(plain(r".a\-b"), r"\&.a\e\-b");
        assert_eq!(plain("'a'"), r"\&'a'");
    }
}
