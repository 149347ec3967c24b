//! Commands that connect to an agent.

use std::fs;
use std::process::{Command, Output};

use thane_test_support::ensure;

use super::{Agent, program, wait_for};

pub(crate) fn command(agent: &Agent, words: &[&str]) -> Command {
    let mut command = program();
    command
        .args(words)
        .env("SERF_RPC_ADDR", agent.address("RPC addr"));
    command
}

/// Runs a command, and returns whether it succeeded and its output. On failure, the output includes
/// standard error.
pub(crate) fn thane(agent: &Agent, words: &[&str]) -> (bool, String) {
    let Output {
        status,
        stdout,
        stderr,
    } = command(agent, words).output().unwrap();
    let printed = if status.success() {
        stdout
    } else {
        [stdout, stderr].concat()
    };
    (status.success(), String::from_utf8(printed).unwrap())
}

pub(crate) fn output_of(agent: &Agent, words: &[&str]) -> Output {
    command(agent, words).output().unwrap()
}

/// Returns a command's standard output and standard error.
pub(crate) fn try_command(agent: &Agent, words: &[&str]) -> (bool, String) {
    let output = output_of(agent, words);
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8(printed).unwrap())
}

/// Runs a command with its output in a pipe, where it must fail with this text.
pub(crate) fn refused(agent: &Agent, words: &[&str], reason: &str) {
    let (has_succeeded, text) = try_command(agent, words);
    assert!(!has_succeeded && text.contains(reason), "{words:?}: {text}");
}

/// Runs a command on a terminal, where it must fail with this text.
pub(crate) fn refused_on_terminal(agent: &Agent, words: &[&str], reason: &str) {
    use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
    let ours = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&ours).and_then(|()| unlockpt(&ours)).unwrap();
    let path = ptsname(&ours, Vec::new()).unwrap().into_string().unwrap();
    let output = command(agent, words)
        .stdout(fs::File::create(path).unwrap())
        .output()
        .unwrap();
    let mut shown = output.stderr;
    // Linux reports the end of a terminal's output as an error.
    _ = std::io::Read::read_to_end(&mut fs::File::from(ours), &mut shown);
    let text = String::from_utf8_lossy(&shown);
    assert!(
        !output.status.success() && text.contains(reason),
        "{words:?}: {text}"
    );
}

/// Reruns a command until its output contains this text, and returns the whole output.
pub(crate) fn wait_for_output(agent: &Agent, words: &[&str], wanted: &str) -> (bool, String) {
    wait_for(&format!("{words:?} to print {wanted:?}"), || {
        let all = try_command(agent, words);
        ensure!(all.1.contains(wanted), "{}", all.1);
        Ok(all)
    })
}
