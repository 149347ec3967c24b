//! The conditions of a container: running as process 1, without `/proc`, or with only an IPv6
//! address.

use std::fs;
use std::io::{BufRead as _, BufReader, read_to_string};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use thane_test_support::skip;

use crate::own_host::OwnHost;
use crate::support::commands::{output_of, thane};
use crate::support::{Agent, agent};
use crate::voters::Folders;

const THANE: &str = env!("CARGO_BIN_EXE_thane");

/// Builds a command that runs in new namespaces. Returns `None` if this machine cannot create them.
fn unshare(flags: &[&str], agent: &Agent) -> Option<Command> {
    let command = || {
        let mut command = Command::new("unshare");
        command
            .arg("--map-root-user")
            .args(flags)
            .env("SERF_RPC_ADDR", agent.address("RPC addr"));
        command
    };
    let works = command()
        .arg("true")
        .status()
        .is_ok_and(|status| status.success());
    if !works {
        skip("this machine cannot create namespaces");
    }
    works.then(command)
}

#[test]
fn commands_that_wait_stop_on_sigterm_as_process_1() {
    let folders = Folders::new();
    fs::write(folders.of("in"), "hello").unwrap();
    let files = format!("{}:{}", folders.of("in"), folders.of("out"));
    let a = agent("a", None, &[]);
    for words in [
        &["topics", "create", "t"][..],
        &["publish", "t", "hello"],
        &["kv", "put", "k", "hello"],
    ] {
        assert!(thane(&a, words).0, "{words:?}");
    }
    for words in [
        &["template", &files][..],
        &["subscribe", "t", "-from=oldest"],
        &["kv", "watch", "k"],
        &["monitor"],
    ] {
        let Some(mut command) = unshare(&["--pid", "--kill-child"], &a) else {
            return;
        };
        command.arg(THANE).args(words);
        let container = Agent::run(command);
        container.wait_until("any output", |output| !output.is_empty());
        let child =
            fs::read_to_string(format!("/proc/{0}/task/{0}/children", container.id())).unwrap();
        kill_process(
            Pid::from_raw(child.trim().parse().unwrap()).unwrap(),
            Signal::TERM,
        )
        .unwrap();
        assert_eq!(container.wait().0.code(), Some(128 + 15), "{words:?}");
    }
}

#[test]
fn without_proc_no_process_of_a_job_outlives_its_lock() {
    let folders = Folders::new();
    let a = agent(
        "a",
        None,
        &["-voters=a", &format!("-data-dir={}", folders.of("a"))],
    );
    let hold = |name: &str, script: &str| -> Option<Child> {
        let mut command = unshare(&["--mount"], &a)?;
        command.args(["sh", "-c", "mount -t tmpfs none /proc && exec \"$@\"", "sh"]);
        command
            .args([THANE, "lock", name, "sh", "-c", script])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut holder = command.spawn().unwrap();
        BufReader::new(holder.stdout.as_mut().unwrap())
            .lines()
            .next()
            .unwrap()
            .unwrap();
        Some(holder)
    };
    let is_held = |name| {
        output_of(&a, &["lock", "-wait=200ms", name, "true"])
            .status
            .code()
            == Some(75)
    };
    for (name, signal) in [("terminated", Signal::TERM), ("killed", Signal::KILL)] {
        let Some(mut holder) = hold(name, "(echo held; sleep 30; echo survived); :") else {
            return;
        };
        // By the time another client has been refused the lock, the watchdog knows the job.
        assert!(is_held(name));
        kill_process(Pid::from_child(&holder), signal).unwrap();
        assert_eq!(
            read_to_string(holder.stdout.take().unwrap()).unwrap(),
            "",
            "{name}"
        );
        holder.wait().unwrap();
    }
    let mut holder = hold(
        "escaped",
        "exec 3<&0; setsid sh -c 'echo held; read line <&3' &",
    )
    .unwrap();
    assert!(
        is_held("escaped"),
        "a process that has left the group keeps the lock"
    );
    assert!(holder.wait().unwrap().success());
}

#[test]
fn an_agent_with_only_ipv6_listens_at_the_address_that_it_advertises() {
    let Some(host) = OwnHost::possible() else {
        skip("this machine cannot create network namespaces with interfaces");
        return;
    };
    for flag in [
        "-profile=lan",
        "-bind=::",
        "-bind=fd00::5",
        "-advertise=fd00::5",
        "-advertise=v0",
    ] {
        let agent = Agent::run(host.start(
            "fe80::5/64 fd00::5/64",
            THANE,
            &["agent", flag].map(String::from),
        ));
        agent.wait_for("EventMemberJoin: serfhost fd00::5");
        let joined = host
            .beside(agent.id(), THANE)
            .args(["join", "fd00::5"])
            .output()
            .unwrap();
        assert!(joined.status.success(), "{flag}: {joined:?}");
    }
}
