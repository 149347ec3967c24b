//! Checks that every `thane ...` command quoted by the agent or the web UI exists.

use std::path::{Path, PathBuf};

use super::COMMANDS;

const QUOTES: [char; 3] = ['\'', '"', '`'];

/// The characters that end a quoted command: a quote, an escape, or shell syntax.
const ENDS: [char; 11] = ['\'', '"', '`', '\n', '\\', '|', ';', '&', '>', '(', '#'];

/// Lists the Rust and JavaScript files under `directory`, except for tests.
fn sources(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let is_test = path.ends_with("tests.rs") || path.ends_with("quoted_commands.rs");
        if path.is_dir() {
            files.extend(sources(&path));
        } else if !is_test
            && path
                .extension()
                .is_some_and(|extension| extension == "rs" || extension == "js")
        {
            files.push(path);
        }
    }
    files
}

/// Returns the arguments of each `thane` command that follows a quote. Comments and test modules
/// are skipped.
fn quoted(source: &str) -> Vec<String> {
    let code = source
        .split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap_or_default();
    let mut text = String::new();
    for line in code.lines().map(str::trim) {
        if ["//", "/*", "* "]
            .into_iter()
            .any(|comment| line.starts_with(comment))
        {
            continue;
        }
        if let Some(continued) = line.strip_suffix('\\') {
            text.push_str(continued);
        } else {
            text.push_str(line);
            text.push('\n');
        }
    }
    text.match_indices("thane ")
        .filter(|(at, _)| text[..*at].ends_with(QUOTES))
        .map(|(at, name)| {
            text[at + name.len()..]
                .split(ENDS)
                .next()
                .unwrap_or_default()
                .to_owned()
        })
        .collect()
}

/// Whether `word` is a literal name, as opposed to a placeholder or a format argument.
fn is_literal(word: &str) -> bool {
    word.starts_with(|first: char| first.is_ascii_lowercase())
        && word
            .chars()
            .all(|character| character.is_ascii_lowercase() || character == '-')
}

/// Describes what the command line would reject in these arguments, if anything.
fn problem(arguments: &str) -> Option<String> {
    let words: Vec<String> = arguments.split_whitespace().map(String::from).collect();
    let (name, rest) = words.split_first()?;
    if !is_literal(name) || name == "help" {
        return None;
    }
    let Some(group) = COMMANDS
        .iter()
        .find(|command| command.name() == name.as_str())
    else {
        return Some(format!("unknown command {name}"));
    };
    let subcommand = group.subcommand(rest).map(|(_, command)| command);
    // `sim` also accepts a scenario in place of a subcommand.
    let needs_subcommand = !group.subcommands().is_empty() && group.name() != "sim";
    let word = rest
        .first()
        .filter(|word| !word.starts_with('-') && word.as_str() != "COMMAND");
    if let Some(word) = word.filter(|_| needs_subcommand && subcommand.is_none()) {
        return Some(format!("unknown subcommand {word}"));
    }
    let flags = (subcommand.unwrap_or(group).flags)();
    let known: Vec<_> = flags
        .infos()
        .map(|flag| flag.name)
        .chain(["h", "help"])
        .collect();
    rest.iter()
        .take_while(|word| word.as_str() != "--")
        .filter(|word| word.starts_with('-'))
        .filter_map(|word| word.trim_start_matches('-').split('=').next())
        .find(|flag| is_literal(flag) && !known.contains(flag))
        .map(|flag| format!("unknown flag -{flag}"))
}

#[test]
fn every_quoted_command_exists() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let directories = [
        "agent/src",
        "api/src",
        "cli/src",
        "daemon/page",
        "daemon/src",
        "term/src",
        "tools/src",
    ];
    let mut count = 0;
    let mut problems = Vec::new();
    for path in directories
        .iter()
        .flat_map(|directory| sources(&crates.join(format!("thane-{directory}"))))
    {
        for arguments in quoted(&std::fs::read_to_string(&path).unwrap()) {
            count += 1;
            if let Some(problem) = problem(&arguments) {
                problems.push(format!(
                    "{}: 'thane {arguments}': {problem}",
                    path.display()
                ));
            }
        }
    }
    assert!(count > 100, "found only {count} commands");
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn unknown_commands_subcommands_and_flags_are_detected() {
    let source = "// 'thane no'\n\"Run 'thane keys \\\n    -list' or `thane ui`.\"";
    assert_eq!(quoted(source), ["keys -list", "ui"]);
    for (arguments, expected) in [
        ("services show {service}", None),
        ("kv -shared delete cells/{cell}", None),
        ("service", Some("unknown command service")),
        ("services {service}", Some("unknown subcommand {service}")),
        ("keys -rotate=now", Some("unknown flag -rotate")),
    ] {
        assert_eq!(problem(arguments).as_deref(), expected, "{arguments}");
    }
}
