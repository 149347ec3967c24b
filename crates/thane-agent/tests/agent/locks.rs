//! `thane lock` and `thane kv -consistent`, with a real voter.

use std::io::{BufRead as _, BufReader, read_to_string};
use std::process::{Child, Command, Stdio};

use crate::handlers::Scratch;
use crate::harness::Agent;
use crate::topics::agent;
use crate::voters::{Folders, output_of, said};

fn voter(folders: &Folders) -> Agent {
    agent("a", None, &["-order-voters=a", &format!("-data-dir={}", folders.of("a"))])
}

/// A holder of the lock, and its fencing number. Its command ends with its standard input, and so with the test.
fn hold(agent: &Agent, prelude: &str) -> (Child, u64) {
    let script = format!("{prelude}; echo $THANE_FENCE; read line || read line");
    let mut command = Command::new(env!("CARGO_BIN_EXE_thane"));
    command
        .args(["lock", "-lease=4s", "backup", "sh", "-c", &script])
        .env("SERF_RPC_ADDR", agent.address("RPC addr"));
    let mut holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let fence = BufReader::new(holder.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    (holder, fence.parse().unwrap())
}

#[test]
fn a_lock_has_one_holder_and_passes_on_with_a_higher_fence_when_that_is_killed() {
    let folders = Folders::new("lock");
    let a = voter(&folders);
    let code = |words: &[&str]| output_of(&a, words).status.code();
    assert_eq!(code(&["lock", "backup", "sh", "-c", "exit 7"]), Some(7));
    assert_eq!(code(&["lock", "backup", "./no-such-program"]), Some(127));
    let (mut first, before) = hold(&a, ":");
    assert_eq!(code(&["lock", "-wait=200ms", "backup", "true"]), Some(75));
    assert!(said(&a, &["order", "status"]).1.contains("backup"));
    first.kill().unwrap();
    first.wait().unwrap();
    let (mut second, after) = hold(&a, ":");
    second.wait().unwrap();
    assert!(after > before, "{after} after {before}");
}

#[test]
fn a_command_that_loses_its_lock_is_terminated_and_then_killed() {
    let folders = Folders::new("lost-lock");
    let mut a = voter(&folders);
    let (mut holder, _) = hold(&a, "trap 'echo terminated' TERM");
    a.kill();
    assert_eq!(read_to_string(holder.stdout.take().unwrap()).unwrap(), "terminated\n");
    assert_eq!(holder.wait().unwrap().code(), Some(128 + 9));
}

#[test]
fn the_children_of_a_script_end_with_its_lock() {
    let folders = Folders::new("lock-children");
    let mut a = voter(&folders);
    let (mut holder, _) = hold(&a, "(trap '' TERM; sleep 30; echo survived) & :");
    a.kill();
    assert_eq!(read_to_string(holder.stdout.take().unwrap()).unwrap(), "");
    assert_eq!(holder.wait().unwrap().code(), Some(128 + 15));
}

#[test]
fn keys_move_from_the_store_to_the_voters_and_outlive_them() {
    let (folders, file) = (Folders::new("consistent"), Scratch::new("consistent"));
    let mut a = voter(&folders);
    assert!(said(&a, &["kv", "put", "limit", "100"]).0);
    std::fs::write(file.path(), said(&a, &["kv", "export"]).1).unwrap();
    assert!(said(&a, &["kv", "-consistent", "import", &file.path()]).0);
    assert!(!said(&a, &["kv", "-consistent", "put", "-cas=0", "limit", "200"]).0);
    a.kill();
    assert_eq!(said(&voter(&folders), &["kv", "-consistent", "get", "limit"]), (true, "100\n".to_owned()));
}
