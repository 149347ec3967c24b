//! `thane lock` and `thane kv -consistent`, with a real voter.

use std::io::{BufRead as _, BufReader, read_to_string};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use thane_test_support::{ensure, wait_for, wait_until};

use crate::handlers::Scratch;
use crate::support::commands::{output_of, try_command};
use crate::support::{Agent, agent};
use crate::voters::Folders;

fn voter(folders: &Folders) -> Agent {
    agent(
        "a",
        None,
        &["-voters=a", &format!("-data-dir={}", folders.of("a"))],
    )
}

/// Starts `thane lock` with a script.
fn lock(agent: &Agent, flags: &[&str], script: &str) -> Child {
    let mut command = Command::new(env!("CARGO_BIN_EXE_thane"));
    command
        .arg("lock")
        .args(flags)
        .args(["backup", "sh", "-c", script]);
    command.env("SERF_RPC_ADDR", agent.address("RPC addr"));
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

fn signal(process: &Child, signal: Signal) {
    kill_process(Pid::from_child(process), signal).unwrap();
}

/// Reads the job's output to its end, which comes when its last process has exited.
fn rest_of_output(holder: &mut Child) -> String {
    read_to_string(holder.stdout.take().unwrap()).unwrap()
}

fn wait_for_waiters(agent: &Agent, count: usize) {
    wait_for(&format!("{count} waiters"), || {
        let (_, keys) = try_command(agent, &["kv", "-consistent", "list", "waiters/"]);
        ensure!(
            keys.matches("waiters/locks/backup@").count() == count,
            "{keys}"
        );
        Ok(())
    });
}

/// Starts a lock holder, and returns it with its fencing token. Its command exits when its standard
/// input closes at the end of the test.
fn hold(agent: &Agent, prelude: &str) -> (Child, u64) {
    let script = format!("{prelude}; echo $THANE_FENCE; read line || read line");
    let mut holder = lock(agent, &["-lease=4s"], &script);
    let fence = BufReader::new(holder.stdout.as_mut().unwrap())
        .lines()
        .next()
        .unwrap()
        .unwrap();
    (holder, fence.parse().unwrap())
}

#[test]
fn a_lock_passes_on_with_a_higher_fencing_token_when_its_holder_is_killed() {
    let folders = Folders::new();
    let a = voter(&folders);
    let code = |words: &[&str]| output_of(&a, words).status.code();
    assert_eq!(code(&["lock", "backup", "sh", "-c", "exit 7"]), Some(7));
    assert_eq!(code(&["lock", "backup", "./no-such-program"]), Some(127));
    let (mut first, before) = hold(&a, ":");
    assert_eq!(code(&["lock", "-wait=200ms", "backup", "true"]), Some(75));
    assert!(try_command(&a, &["voters", "status"]).1.contains("backup"));
    first.kill().unwrap();
    first.wait().unwrap();
    let (mut second, after) = hold(&a, ":");
    second.wait().unwrap();
    assert!(after > before, "{after} after {before}");
}

#[test]
fn a_command_that_loses_its_lock_is_terminated_and_then_killed() {
    let folders = Folders::new();
    let mut a = voter(&folders);
    let (mut holder, _) = hold(&a, "trap 'echo terminated' TERM");
    a.kill();
    assert_eq!(
        read_to_string(holder.stdout.take().unwrap()).unwrap(),
        "terminated\n"
    );
    assert_eq!(holder.wait().unwrap().code(), Some(128 + 9));
}

#[test]
fn a_lost_lock_is_a_failure_even_if_the_command_succeeds() {
    let folders = Folders::new();
    let mut a = voter(&folders);
    let (mut holder, _) = hold(&a, "trap 'exit 0' TERM");
    let _input = holder.stdin.take();
    a.kill();
    assert_eq!(holder.wait().unwrap().code(), Some(1));
}

#[test]
fn a_lock_that_is_deleted_just_before_its_command_ends_counts_as_lost() {
    let folders = Folders::new();
    let a = voter(&folders);
    let (binary, address) = (env!("CARGO_BIN_EXE_thane"), a.address("RPC addr"));
    let script = format!("{binary} kv -consistent delete -rpc-addr={address} locks/backup");
    let output = output_of(&a, &["lock", "backup", "sh", "-c", &script]);
    let is_reported = String::from_utf8_lossy(&output.stderr).contains("It was deleted");
    assert!(is_reported && !output.status.success(), "{output:?}");
}

#[test]
fn the_children_of_a_script_end_with_its_lock() {
    let folders = Folders::new();
    let mut a = voter(&folders);
    let (mut holder, _) = hold(&a, "(trap '' TERM; sleep 30; echo survived) & :");
    a.kill();
    assert_eq!(read_to_string(holder.stdout.take().unwrap()).unwrap(), "");
    assert_eq!(holder.wait().unwrap().code(), Some(128 + 15));
}

#[test]
fn a_job_is_killed_in_time_even_if_thane_lock_is_suspended() {
    let folders = Folders::new();
    let a = voter(&folders);
    let alive = Scratch::new();
    let (mut holder, _) = hold(&a, &format!("echo $$ > {}", alive.path()));
    signal(&holder, Signal::STOP);
    // A killed job stays a zombie while its parent is suspended.
    let script = format!("grep -c '^State:.Z' /proc/$(cat {})/status", alive.path());
    assert_eq!(
        output_of(&a, &["lock", "backup", "sh", "-c", &script]).stdout,
        b"1\n"
    );
    signal(&holder, Signal::CONT);
    assert_eq!(holder.wait().unwrap().code(), Some(128 + 9));
}

#[test]
fn a_full_cluster_still_grants_locks_and_accepts_deletions() {
    let folders = Folders::new();
    let a = voter(&folders);
    assert_eq!(
        output_of(&a, &["lock", "backup", "true"]).status.code(),
        Some(0)
    );
    assert_eq!(
        output_of(&a, &["voters", "resize", "1MiB"]).status.code(),
        Some(0)
    );
    for size in [100_000, 17_000] {
        let value = "x".repeat(size);
        let put = |number| {
            output_of(
                &a,
                &[
                    "kv",
                    "-consistent",
                    "put",
                    &format!("f/{size}/{number}"),
                    &value,
                ],
            )
        };
        let refused = (0..20)
            .map(put)
            .find(|output| !output.status.success())
            .expect("the keys fill up");
        let error = String::from_utf8_lossy(&refused.stderr);
        assert!(error.contains("voters resize"), "{error}");
    }
    assert_eq!(
        output_of(&a, &["lock", "-wait=20s", "backup", "echo", "ran"]).stdout,
        b"ran\n"
    );
    assert!(
        output_of(&a, &["kv", "-consistent", "delete", "f/100000/0"])
            .status
            .success()
    );
    assert!(
        output_of(
            &a,
            &["kv", "-consistent", "put", "f/again", &"x".repeat(50_000)]
        )
        .status
        .success()
    );
}

#[test]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn a_lease_runs_out_while_the_machine_is_suspended() {
    const LEASE: Duration = Duration::from_secs(9);
    let folders = Folders::new();
    let a = voter(&folders);
    let library = Scratch::new();
    let faults = Scratch::new();
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/faults.c");
    assert!(
        Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .arg(library.path())
            .arg(source)
            .status()
            .unwrap()
            .success()
    );
    let mut command = Command::new(env!("CARGO_BIN_EXE_thane"));
    command.args([
        "lock",
        "-lease=9s",
        "backup",
        "sh",
        "-c",
        "echo $PPID; exec sleep 600",
    ]);
    command
        .env("SERF_RPC_ADDR", a.address("RPC addr"))
        .env("LD_PRELOAD", library.path());
    let mut holder = command
        .env("THANE_FAULTS", faults.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    BufReader::new(holder.stdout.as_mut().unwrap())
        .lines()
        .next()
        .unwrap()
        .unwrap();

    let tell_all = |signal: &str| {
        let script = format!(
            "kill -{signal} $(cat /proc/{0}/task/{0}/children) {0}",
            holder.id()
        );
        assert!(
            Command::new("sh")
                .args(["-c", &script])
                .status()
                .unwrap()
                .success()
        );
    };
    tell_all("STOP");
    let began = Instant::now();
    assert!(output_of(&a, &["lock", "backup", "true"]).status.success());
    // The machine wakes up without a network, so only its clock can tell it that the lock has
    // passed on.
    a.signal("STOP");
    let mut control = std::fs::File::options()
        .write(true)
        .open(faults.path())
        .unwrap();
    std::io::Write::write_all(&mut control, &began.elapsed().as_secs().to_le_bytes()).unwrap();
    tell_all("CONT");
    let resumed = Instant::now();
    rest_of_output(&mut holder);
    assert!(
        resumed.elapsed() < LEASE / 3,
        "the job ran on for {:?}",
        resumed.elapsed()
    );
    a.signal("CONT");
    holder.wait().unwrap();
}

#[test]
fn a_full_standard_error_does_not_delay_the_end_of_a_job() {
    let folders = Folders::new();
    let mut a = voter(&folders);
    let script =
        "trap 'echo terminated; exit' TERM; head -c 1000000 /dev/zero >&2 & echo held; wait";
    let mut command = Command::new(env!("CARGO_BIN_EXE_thane"));
    command
        .args(["lock", "-lease=4s", "backup", "sh", "-c", script])
        .env("SERF_RPC_ADDR", a.address("RPC addr"));
    let mut holder = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(holder.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "held");
    a.kill();
    assert_eq!(lines.next().unwrap(), "terminated");
    holder.wait().unwrap();
}

#[test]
fn an_orphan_without_the_environment_ends_when_thane_lock_is_killed() {
    let folders = Folders::new();
    let a = voter(&folders);
    // The watchdog samples the job five times per second.
    let (mut holder, _) = hold(
        &a,
        "(env -i /bin/sh -c 'sleep 30; echo survived' &); sleep 2",
    );
    holder.kill().unwrap();
    assert_eq!(rest_of_output(&mut holder), "");
    holder.wait().unwrap();
}

#[test]
fn a_watchdog_that_starts_after_thane_lock_has_died_leaves_its_new_siblings_alone() {
    // The shell stands for the process that adopts the watchdog. No process has the ID of the
    // original parent.
    let settings = r#"{"parent": 2147483647, "markers": ["THANE_LOCK=none"],
                       "kill_grace": {"secs": 0, "nanos": 100000000}, "unrelated": []}"#;
    let script = "sleep 1 & \"$0\" lock watchdog </dev/null && wait $!";
    assert!(
        Command::new("sh")
            .env("THANE_LOCK_WATCHDOG", settings)
            .args(["-c", script, env!("CARGO_BIN_EXE_thane")])
            .status()
            .unwrap()
            .success()
    );
}

#[test]
fn waiters_run_in_order_and_leave_the_queue_however_they_exit() {
    let folders = Folders::new();
    let turns = Scratch::new();
    let a = voter(&folders);
    let (mut holder, _) = hold(&a, ":");
    let mut waiters = Vec::new();
    for number in 0..5 {
        waiters.push(lock(
            &a,
            &["-lease=10m"],
            &format!("echo {number} >> {}", turns.path()),
        ));
        wait_for_waiters(&a, number + 1);
    }
    for (number, fatal) in [(0, Signal::KILL), (2, Signal::TERM)] {
        signal(&waiters[number], fatal);
        assert_eq!(
            waiters[number].wait().unwrap().signal(),
            Some(fatal.as_raw())
        );
    }
    wait_for_waiters(&a, 3);
    assert!(
        !try_command(&a, &["voters", "status"])
            .1
            .contains("waiters/"),
        "a place in the queue is not a lock"
    );
    holder.wait().unwrap();
    for waiter in &mut waiters {
        waiter.wait().unwrap();
    }
    assert_eq!(std::fs::read_to_string(turns.path()).unwrap(), "1\n3\n4\n");
}

#[test]
fn a_waiter_survives_a_restart_of_its_agent_and_the_only_voter() {
    let folders = Folders::new();
    let rpc = format!("-rpc-addr={}:7373", crate::loopback::own_host(47));
    let start = || {
        agent(
            "a",
            None,
            &["-voters=a", &format!("-data-dir={}", folders.of("a")), &rpc],
        )
    };
    let mut a = start();
    let (mut holder, _) = hold(&a, ":");
    let mut waiter = lock(&a, &["-lease=2s"], "true");
    wait_for_waiters(&a, 1);
    a.kill();
    // The holder gives up only after the outage has outlasted the waiter's lease.
    assert_eq!(rest_of_output(&mut holder), "");
    holder.wait().unwrap();
    let _a = start();
    assert!(waiter.wait().unwrap().success());
}

#[test]
fn a_job_that_ends_while_its_agent_restarts_releases_the_lock() {
    let folders = Folders::new();
    let rpc = format!("-rpc-addr={}:7373", crate::loopback::own_host(199));
    let start = || {
        agent(
            "a",
            None,
            &["-voters=a", &format!("-data-dir={}", folders.of("a")), &rpc],
        )
    };
    let mut a = start();
    let mut holder = lock(&a, &["-lease=10m"], "echo held; cat");
    BufReader::new(holder.stdout.as_mut().unwrap())
        .lines()
        .next()
        .unwrap()
        .unwrap();
    a.kill();
    drop(holder.stdin.take());
    let a = start();
    assert!(holder.wait().unwrap().success());
    assert!(lock(&a, &["-wait=20s"], "true").wait().unwrap().success());
}

#[test]
fn a_job_is_stopped_when_its_key_is_deleted_or_thane_lock_is_killed() {
    let folders = Folders::new();
    let a = voter(&folders);
    let (mut holder, _) = hold(&a, ":");
    assert!(try_command(&a, &["kv", "-consistent", "delete", "locks/backup"]).0);
    assert_eq!(rest_of_output(&mut holder), "");
    assert_eq!(holder.wait().unwrap().code(), Some(128 + 15));

    let (mut holder, _) = hold(&a, "(setsid sh -c 'sleep 30; echo survived' &)");
    // By the time another client has been refused the lock, the watchdog has started.
    assert_eq!(
        lock(&a, &["-wait=100ms"], "true").wait().unwrap().code(),
        Some(75)
    );
    holder.kill().unwrap();
    assert_eq!(rest_of_output(&mut holder), "");
    holder.wait().unwrap();
}

#[test]
fn signals_reach_the_job_and_nothing_outlives_it() {
    let folders = Folders::new();
    let a = voter(&folders);
    for sent in [Signal::TERM, Signal::USR1, Signal::USR2] {
        let (mut holder, _) = hold(&a, "(setsid sh -c 'sleep 30; echo survived' &)");
        signal(&holder, sent);
        assert_eq!(rest_of_output(&mut holder), "");
        assert_eq!(holder.wait().unwrap().code(), Some(128 + sent.as_raw()));
    }
}

#[test]
fn the_lock_is_held_until_background_processes_have_exited() {
    let folders = Folders::new();
    let a = voter(&folders);
    let script = "exec 3<&0; read line <&3 & echo started";
    for (flags, expected) in [(&[][..], 75), (&["-ignore-background"], 0)] {
        let mut holder = lock(&a, flags, script);
        BufReader::new(holder.stdout.as_mut().unwrap())
            .lines()
            .next()
            .unwrap()
            .unwrap();
        let wait = if expected == 0 {
            "-wait=1m"
        } else {
            "-wait=300ms"
        };
        assert_eq!(
            lock(&a, &[wait], "true").wait().unwrap().code(),
            Some(expected),
            "{flags:?}"
        );
        assert!(holder.wait().unwrap().success());
    }
}

#[test]
fn keys_move_from_the_store_to_the_voters_and_outlive_them() {
    let folders = Folders::new();
    let file = Scratch::new();
    let mut a = voter(&folders);
    assert!(try_command(&a, &["kv", "put", "limit", "100"]).0);
    std::fs::write(file.path(), try_command(&a, &["kv", "export"]).1).unwrap();
    assert!(try_command(&a, &["kv", "-consistent", "import", &file.path()]).0);
    assert!(!try_command(&a, &["kv", "-consistent", "put", "-cas=0", "limit", "200"]).0);
    a.kill();
    assert_eq!(
        try_command(&voter(&folders), &["kv", "-consistent", "get", "limit"]),
        (true, "100\n".to_owned())
    );
}

#[test]
fn a_job_runs_once_per_interval_and_can_try_its_lock() {
    let folders = Folders::new();
    let a = voter(&folders);
    let code = |flag| {
        output_of(&a, &["lock", flag, "backup", "sh", "-c", "exit 7"])
            .status
            .code()
    };
    assert_eq!(
        [
            "-min-interval=23h",
            "-min-interval=23h",
            "-min-interval=1ms",
            "-try"
        ]
        .map(code),
        [7, 0, 7, 7].map(Some)
    );

    let (mut holder, _) = hold(&a, ":");
    assert_eq!(code("-try"), Some(75));
    // A waiter holds only its place in the queue, which is not a lock.
    let mut waiter = lock(&a, &["-lease=4s"], ":");
    wait_for_waiters(&a, 1);
    waiter.kill().unwrap();
    waiter.wait().unwrap();
    wait_until("the waiter's lost session", || {
        try_command(&a, &["history"])
            .1
            .contains("a lost a session: its lease")
    });

    holder.kill().unwrap();
    holder.wait().unwrap();
    wait_for("the lost session", || {
        let (_, history) = try_command(&a, &["history"]);
        ensure!(
            history.contains("the lock locks/backup: its lease of 4.0s was not renewed"),
            "{history}"
        );
        Ok(())
    });
}
