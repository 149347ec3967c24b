//! The harness for tests that run the binary: agents, their clients, and recorded commands.

#![allow(dead_code, reason = "each test binary uses a different part")]
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod agent;
pub(crate) mod commands;
pub(crate) mod fake_agent;
pub(crate) mod http;
pub(crate) mod manual;
pub(crate) mod operator;
pub(crate) mod rpc;
pub(crate) mod terminal;

#[allow(unused_imports, reason = "each test binary uses a different part")]
pub(crate) use self::{
    agent::{Agent, DEADLINE, agent},
    http::get,
};
pub(crate) use thane_test_support::{loopback, wait_for};

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Child, Command, Stdio};

use serde::Deserialize;

/// A recorded run of Serf's CLI.
#[derive(Debug, Deserialize)]
pub(crate) struct Golden {
    pub(crate) name: String,
    pub(crate) argv: Vec<String>,
    pub(crate) env: BTreeMap<String, String>,
    pub(crate) exit_code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

pub(crate) fn goldens(json: &str) -> Vec<Golden> {
    serde_json::from_str(json).unwrap()
}

/// A command's output and exit code.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) exit_code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// Builds a command for the binary, isolated from the environment of the test run.
/// `THANE_PROGRAM` selects another build, so that benchmarks can measure the released binary.
pub(crate) fn program() -> Command {
    let path = std::env::var_os("THANE_PROGRAM");
    let mut command = Command::new(path.unwrap_or_else(|| env!("CARGO_BIN_EXE_thane").into()));
    for variable in [
        "SERF_RPC_ADDR",
        "SERF_RPC_AUTH",
        "THANE_RPC_ADDR",
        "THANE_TOKEN",
        "THANE_OPERATOR_KEY",
    ] {
        command.env_remove(variable);
    }
    command.stdin(Stdio::null());
    command
}

/// Returns the commands in `cli_states.json` by name. They were recorded while the cluster was
/// changing.
pub(crate) fn state_goldens() -> BTreeMap<String, Golden> {
    let all = goldens(include_str!("../goldens/cli_states.json"));
    all.into_iter()
        .map(|golden| (golden.name.clone(), golden))
        .collect()
}

/// Prints the number of matching recordings, for the table of `cargo xtask compat`.
pub(crate) fn tell_compat(what: &str, same: usize, listed: usize) {
    eprintln!(
        "compat: command line: {what} | cases={} same={same} listed={listed}",
        same + listed
    );
}

/// Runs the binary to completion.
pub(crate) fn thane<A: AsRef<str>>(arguments: &[A], env: &BTreeMap<String, String>) -> Answer {
    let output = program()
        .envs(env)
        .args(arguments.iter().map(AsRef::as_ref))
        .output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Answer {
        exit_code: output.status.code(),
        stdout: text(output.stdout),
        stderr: text(output.stderr),
    }
}

/// Compares a stream with the recording. Help text is compared only by the names that it mentions.
pub(crate) fn check_stream(what: &str, found: &str, recorded: &str) {
    let Some(start) = recorded.find("<usage text") else {
        return assert_eq!(found, recorded, "{what}");
    };
    let (before, usage) = recorded.split_at(start);
    let help = found
        .strip_prefix(before)
        .unwrap_or_else(|| panic!("{what} should begin with {before:?}: {found:?}"));
    assert!(
        help.starts_with("Usage: thane "),
        "{what} should have a help text: {found:?}"
    );
    let words = usage
        .trim_end()
        .trim_end_matches('>')
        .split_whitespace()
        .skip(2);
    for word in words.filter(|word| !["flags", "commands"].contains(word)) {
        let is_listed = |line: &str| {
            let first = line.split_whitespace().next().unwrap_or_default();
            first == word || first.split_once('=').is_some_and(|(flag, _)| flag == word)
        };
        assert!(
            help.lines().any(is_listed),
            "{what}: {word} is not in the help: {help}"
        );
    }
}

/// Compares standard error with the recording. A failing command may add one line with a hint, and
/// must do so unless it prints the help. A successful command may add a line only if it did less
/// than requested.
pub(crate) fn check_stderr(answer: &Answer, golden: &Golden) {
    let name = &golden.name;
    let recorded = golden.stderr.as_str();
    if recorded.contains("<usage text") {
        return check_stream(
            &format!("standard error of {name}"),
            &answer.stderr,
            recorded,
        );
    }
    let hint = answer.stderr.strip_prefix(recorded).unwrap_or_else(|| {
        panic!("standard error of {name} should begin with {recorded:?}: {answer:?}")
    });
    let is_hint = hint.lines().count() == 1 && hint.ends_with(".\n") || hint.ends_with("?\n");
    if golden.exit_code == 0 {
        let note = match name.as_str() {
            "force_leave" | "force_leave_prune" | "force_leave_unknown"
                if golden.argv.ends_with(&["nosuch".to_owned()]) =>
            {
                "The agent has no member named \"nosuch\"; 'thane members' lists the names. If the \
                 agent knew that member before a restart, it has stopped looking for it.\n"
            }
            "join_partial" => {
                "Could not reach 1 of the 2 addresses. Run 'thane join' with each address \
                 separately to see why.\n"
            }
            // A warning about unused arguments, with a suggestion.
            _ if hint.starts_with("Not used: ") && hint.lines().count() == 1 => {
                let (words, _) = hint["Not used: ".len()..]
                    .split_once("; ")
                    .unwrap_or_default();
                assert!(
                    !words.is_empty() && golden.argv.join(" ").ends_with(words),
                    "{name}: {hint}"
                );
                hint
            }
            _ => "",
        };
        assert_eq!(hint, note, "standard error of {name}");
    } else if golden.stdout.contains("<usage text") {
        assert!(hint.is_empty() || is_hint, "the hint of {name}: {answer:?}");
    } else {
        assert!(is_hint, "{name} should suggest a fix: {answer:?}");
    }
}

/// Returns `count` four-digit ports that are free for UDP and TCP, so that columns have the same
/// width as in the recordings.
pub(crate) fn short_ports(count: usize) -> Vec<u16> {
    (0..count).map(|_| loopback::short_port()).collect()
}

/// A process that is killed when the test is over.
#[derive(Debug)]
pub(crate) struct Reaped(pub(crate) Child);

impl Reaped {
    /// Waits for the process to exit, and returns its exit code.
    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        wait_for("the process to exit", || match self.0.try_wait().unwrap() {
            Some(status) => Ok(status.code()),
            None => Err("the process is still running".to_owned()),
        })
    }
}

impl Drop for Reaped {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

/// Normalizes a table's rows and tags, whose order is random in Serf's output.
pub(crate) fn rows(table: &str) -> BTreeSet<String> {
    let sorted_tags = |cell: &str| {
        let (padding, cell) = cell.split_at(cell.len() - cell.trim_start().len());
        let mut tags: Vec<&str> = cell.split(',').collect();
        tags.sort_unstable();
        format!("{padding}{}", tags.join(","))
    };
    let row = |line: &str| {
        line.split("  ")
            .map(sorted_tags)
            .collect::<Vec<_>>()
            .join("  ")
            .trim_end()
            .to_owned()
    };
    table.lines().map(row).collect()
}

/// Sorts the lines, because members respond in any order, and removes the elapsed time.
pub(crate) fn told(text: &str) -> Vec<String> {
    let steady = |line: &str| match line.split_once("Query time: ") {
        Some(_) => "Query time".to_owned(),
        None => line.trim_end_matches(',').to_owned(),
    };
    let mut lines: Vec<String> = text.lines().map(steady).collect();
    lines.sort_unstable();
    lines
}

/// Returns the stable part of `info`, which describes the agent itself. The rest is counters and
/// machine details.
pub(crate) fn stable_info(text: &str) -> Vec<String> {
    let is_volatile = |line: &str| {
        [
            "arch",
            "cpu_count",
            "goroutines",
            "max_procs",
            "os",
            "version",
        ]
        .map(|key| format!("\t{key} = "))
        .iter()
        .any(|key| line.starts_with(key))
            || [
                "_time = ",
                "_queue = ",
                "coordinate_resets = ",
                "health_score = ",
            ]
            .iter()
            .any(|key| line.contains(key))
    };
    // For volatile lines, compare only the key.
    let stable = |line: &str| {
        if is_volatile(line) {
            line.split(" = ").next().unwrap().to_owned()
        } else {
            line.to_owned()
        }
    };
    text.lines().map(stable).collect()
}
