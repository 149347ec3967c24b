//! Generates `docs/reference/cli.md` from the same definitions as the manual pages, and checks that
//! it is current.

use std::cmp::Reverse;
use std::fs;
use std::path::Path;

use thane::SortExt;
use thane_cli::Command;
use thane_term::format::wrap;
use thane_term::goflags::{FlagInfo, Width};

use super::push;
use crate::cli::COMMANDS;

const REGENERATE: &str = "THANE_BLESS=1 cargo test -p thane-agent --lib cli::man";

const INTRODUCTION: &str = "\
This page lists every `thane` command and its flags. `thane help COMMAND` prints the same text, and `thane man COMMAND`
prints it as a manual page. For the agent's configuration files, see [Configuration](configuration.md).

`-name=value`, `-name value`, `--name=value` and `--name value` are equivalent. A boolean flag takes a value only after
`=`, as in `-coalesce=false`. A flag that is shown with `...` can be repeated.
";

/// Minimum number of commands with an identical flag for that flag to be listed only once.
const COMMON_MIN: usize = 8;

fn reference() -> String {
    let mut page = format!(
        "# Command line\n\n<!-- Generated. To update, run: {REGENERATE} -->\n\n{INTRODUCTION}"
    );
    push_index(&mut page, COMMANDS);
    let common = common_flags();
    push(
        &mut page,
        "\n## Common flags\n\nEach command's section names the common flags that the command \
         accepts.",
    );
    push_flags(&mut page, &common);
    for command in COMMANDS {
        push_command(&mut page, "##", command, &common);
        for subcommand in command.subcommands() {
            push_command(&mut page, "###", subcommand, &common);
        }
    }
    page
}

/// Returns the flags that many commands share, the most frequent first.
fn common_flags() -> Vec<FlagInfo> {
    let commands = COMMANDS
        .iter()
        .chain(COMMANDS.iter().flat_map(Command::subcommands));
    let mut all: Vec<_> = commands
        .flat_map(|command| (command.flags)().infos().collect::<Vec<_>>())
        .collect();
    all.sort_indirect_by_key(|flag| (flag.name, flag.help_and_default.clone()));
    let mut common: Vec<_> = all
        .chunk_by(|a, b| a == b)
        .filter(|same| same.len() >= COMMON_MIN)
        .collect();
    common.sort_indirect_by_key(|same| Reverse(same.len()));
    common.into_iter().map(|same| same[0].clone()).collect()
}

fn push_flags(page: &mut String, flags: &[FlagInfo]) {
    push(page, "\n| Flag | Description |\n| --- | --- |");
    for flag in flags {
        push(
            page,
            &format!(
                "| `{}` | {} |",
                flag.title,
                escaped(&flag.help_and_default).replace('\n', " ")
            ),
        );
    }
}

/// Appends a table of commands that links to their sections.
fn push_index(page: &mut String, commands: &[Command]) {
    push(page, "\n| Command | Description |\n| --- | --- |");
    for command in commands {
        let name = (command.flags)().command();
        push(
            page,
            &format!(
                "| [`{name}`](#thane-{}) | {} |",
                name.replace(' ', "-"),
                escaped(command.synopsis())
            ),
        );
    }
}

/// Appends a command's section. `level` is the heading's Markdown prefix.
fn push_command(page: &mut String, level: &str, command: &Command, common: &[FlagInfo]) {
    let flags = (command.flags)();
    push(
        page,
        &format!(
            "\n{level} thane {}\n\n```text\nthane {}\n```\n",
            flags.command(),
            flags.usage_line()
        ),
    );
    page.push_str(&description(flags.about()));
    let shared = common
        .iter()
        .filter(|flag| flags.infos().any(|own| own == **flag));
    let shared: Vec<_> = shared.map(|flag| format!("`-{}`", flag.name)).collect();
    if !shared.is_empty() {
        push(
            page,
            &format!("\n[Common flags](#common-flags): {}", shared.join(", ")),
        );
    }
    for mut section in flags.sections() {
        section.flags.retain(|flag| !common.contains(flag));
        if section.flags.is_empty() {
            continue;
        }
        if let Some(heading) = section.heading {
            push(page, &format!("\n{level}# {heading}"));
        }
        // The configuration reference describes the agent's flags, under the same headings.
        let anchor = section
            .heading
            .unwrap_or_default()
            .to_lowercase()
            .replace(' ', "-");
        if command.name() == "agent" && !["common-flags", "configuration-files"].contains(&&*anchor)
        {
            let titles: Vec<_> = section
                .flags
                .iter()
                .map(|flag| format!("`{}`", flag.title))
                .collect();
            let list = format!(
                "See [Configuration](configuration.md#{anchor}): {}",
                titles.join(", ")
            );
            push(page, &format!("\n{}", wrap(&list, 120, 0)));
        } else {
            push_flags(page, &section.flags);
        }
    }
    if !command.subcommands().is_empty() {
        push_index(page, command.subcommands());
    }
    if !flags.examples().is_empty() {
        push(
            page,
            &format!("\nExamples:\n\n```sh\n{}\n```", flags.examples().join("\n")),
        );
    }
}

/// Converts a command's description to Markdown. Indented lines become a code block.
fn description(about: &str) -> String {
    let is_code = |line: &str| line.starts_with(' ');
    let lines: Vec<_> = about.lines().collect();
    let blocks = lines
        .chunk_by(|a, b| is_code(a) == is_code(b))
        .map(|block| {
            let text = block.join("\n");
            if is_code(&text) {
                format!("```text\n{text}\n```\n")
            } else {
                Width::MAX.prose("", &escaped(text.trim()))
            }
        });
    blocks
        .filter(|block| !block.is_empty())
        .collect::<Vec<_>>()
        .join("\n")
}

/// Escapes text for Markdown. Underscores need no escape, since help has them only inside words.
fn escaped(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if r"\`*<[|#".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    // A lone dash would start a list if it were wrapped to the start of a line.
    escaped.replace(" - ", r" \- ")
}

#[test]
fn the_cli_reference_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/cli.md");
    let page = reference();
    if std::env::var_os("THANE_BLESS").is_some() {
        fs::write(&path, &page).unwrap();
    }
    let is_current = fs::read_to_string(&path).is_ok_and(|committed| committed == page);
    assert!(
        is_current,
        "docs/reference/cli.md is out of date; regenerate it: {REGENERATE}"
    );
}

#[test]
fn help_text_is_not_read_as_markdown() {
    assert_eq!(
        escaped("*.json, a|b, <c> or - for rpc_auth"),
        r"\*.json, a\|b, \<c> or \- for rpc_auth"
    );
}

#[test]
fn indented_lines_become_a_code_block() {
    assert_eq!(
        description("For\nexample:\n\n  a | b\n\nDone."),
        "For example:\n\n```text\n  a | b\n```\n\nDone.\n"
    );
}
