//! `thane services run`, and how it and `thane lock` look to a service manager.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::tempdir;

use crate::support::commands::try_command;
use crate::support::{Agent, agent};
use crate::voters::Folders;

const GONE: &str = "There is no service";
/// Runs until the test ends, or until a signal without a trap arrives.
const IDLE: &str = "while read line <&3 || [ $? -gt 1 ] || [ -n \"$again\" ]; do again=; done";

/// A running wrapper. Its command has the test's end of a pipe as descriptor 3.
struct Wrapper {
    process: Child,
    output: BufReader<ChildStdout>,
}

impl Wrapper {
    /// Runs `thane WORDS -- sh -c SCRIPT` as systemd starts a unit's main process.
    fn start(address: &str, words: &str, script: &str) -> Self {
        let mut command = Command::new("env");
        command
            .args([
                // Under `nohup`, the wrapper would inherit an ignored SIGHUP, and keep ignoring it.
                "--default-signal",
                "sh",
                "-c",
                r#"SYSTEMD_EXEC_PID=$$ exec "$@" 3<&0"#,
                "sh",
                env!("CARGO_BIN_EXE_thane"),
            ])
            .args(words.split(' '))
            .args(["--", "sh", "-c", script])
            .env("SERF_RPC_ADDR", address)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        Self { process, output }
    }

    fn web(agent: &Agent, flags: &str, script: &str) -> Self {
        let words = format!("services run -name=web{flags}");
        Self::start(&agent.address("RPC addr"), &words, script)
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    /// Reads a line in which the command has printed a process ID.
    fn pid(&mut self) -> Pid {
        Pid::from_raw(self.line().parse().unwrap()).unwrap()
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }

    /// Waits without closing the command's input.
    fn wait(mut self) -> ExitStatus {
        let _input = self.process.stdin.take();
        self.process.wait().unwrap()
    }
}

fn with_services() -> Agent {
    agent("a", None, &["-services"])
}

fn until_web_is(agent: &Agent, state: &str) {
    agent.until_shown(&["services", "show", "web"], state);
}

#[test]
fn a_server_that_survives_sigquit_is_listed_again() {
    let a = with_services();
    let script = format!("trap 'echo dump; again=1' QUIT; echo started; {IDLE}");
    let mut web = Wrapper::web(&a, "", &script);
    assert_eq!(web.line(), "started");
    for _ in 0..2 {
        until_web_is(&a, "passing");
        web.signal(Signal::QUIT);
        assert_eq!(web.line(), "dump");
    }
    until_web_is(&a, "passing");
    web.signal(Signal::TERM);
    assert_eq!(web.wait().signal(), Some(Signal::TERM.as_raw()));
    until_web_is(&a, GONE);
}

#[test]
fn the_command_starts_before_its_agent_and_is_registered_later() {
    let directory = tempdir().unwrap();
    let address = format!("unix://{}/rpc", directory.path().display());
    let mut web = Wrapper::start(&address, "services run -name=web", "echo started; cat");
    assert_eq!(web.line(), "started");

    let a = agent("a", None, &["-services", &format!("-rpc-addr={address}")]);
    until_web_is(&a, "passing");
    web.signal(Signal::KILL);
    a.until_shown(&["checks"], "without deregistering");
    web.wait();
}

#[test]
fn a_definite_refusal_fails_before_the_command_starts() {
    let directory = tempdir().unwrap();
    let config = directory.path().join("thane.toml");
    std::fs::write(&config, "rpc_auth = 'sesame'").unwrap();
    let config_flag = format!("-config-file={}", config.display());
    let locked = agent("a", None, &["-services", &config_flag]);
    let without_services = agent("b", None, &[]);
    for (address, flags) in [
        (&*locked.address("RPC addr"), "-rpc-auth=wrong"),
        (&locked.address("RPC addr"), "-port=80"),
        (&without_services.address("RPC addr"), "-port=80"),
        ("127.0.0.1", "-port=80"),
        ("unix:///no/such/socket", "-address=a;b"),
        (
            "unix:///no/such/socket",
            "-check-tcp=:80 -check-interval=soon",
        ),
    ] {
        let mut web = Wrapper::start(
            address,
            &format!("services run -name=web {flags}"),
            "echo started",
        );
        assert_ne!(web.line(), "started", "{address} {flags}");
        assert_eq!(web.wait().code(), Some(1), "{address} {flags}");
    }
}

#[test]
fn every_signal_is_forwarded() {
    let a = with_services();
    let numbers = [1, 6, 10, 12, 13, 14, 16, 18, 20, 21, 22, 28, 30, 34, 37, 64];
    let traps = numbers
        .map(|number| format!("trap 'echo {number}; again=1' {number}; "))
        .concat();
    let mut web = Wrapper::web(&a, "", &format!("{traps} echo started; {IDLE}"));
    assert_eq!(web.line(), "started");
    for number in numbers {
        let kill = format!("kill -{number} {}", web.process.id());
        assert!(
            Command::new("sh")
                .args(["-c", &kill])
                .status()
                .unwrap()
                .success()
        );
        assert_eq!(web.line(), number.to_string());
    }
    until_web_is(&a, "passing");
    web.signal(Signal::TERM);
    web.wait();
}

#[test]
fn a_successor_keeps_the_service_listed_and_gets_its_signals() {
    let a = with_services();
    let successor = format!("trap \"echo reloaded; again=1\" HUP; cat <&3 & echo $$; {IDLE}");
    let mut web = Wrapper::web(&a, "", &format!("sh -c '{successor}' & echo $$"));
    let mut pids = [web.pid(), web.pid()];
    pids.sort_by_key(|pid| pid.as_raw_pid());
    thane_test_support::wait_until("the first process has exited", || {
        rustix::process::test_kill_process(pids[0]).is_err()
    });

    // The successor's worker would die of this signal.
    web.signal(Signal::HUP);
    assert_eq!(web.line(), "reloaded");
    until_web_is(&a, "passing");

    kill_process(pids[1], Signal::KILL).unwrap();
    until_web_is(&a, "critical");
    assert_eq!(web.wait().code(), Some(137));
}

#[test]
fn background_processes_count_only_after_a_success_and_without_the_flag() {
    let a = with_services();
    for (flags, code, state) in [(" -ignore-background", 0, GONE), ("", 3, "critical")] {
        let web = Wrapper::web(&a, flags, &format!("cat <&3 & exit {code}"));
        assert_eq!(web.wait().code(), Some(code));
        until_web_is(&a, state);
    }
}

#[test]
fn systemd_sees_a_clean_stop_whichever_process_gets_its_signal_first() {
    let folders = Folders::new();
    let a = agent(
        "a",
        None,
        &[
            "-services",
            "-voters=a",
            &format!("-data-dir={}", folders.of("a")),
        ],
    );
    for words in ["services run -name=web", "lock job"] {
        for is_command_first in [false, true] {
            let mut wrapper = Wrapper::start(&a.address("RPC addr"), words, "echo $$; exec cat");
            let command = wrapper.pid();
            // The wrapper can then handle neither signal before both are pending.
            wrapper.signal(Signal::STOP);
            if is_command_first {
                kill_process(command, Signal::TERM).unwrap();
            }
            wrapper.signal(Signal::TERM);
            wrapper.signal(Signal::CONT);
            assert_eq!(wrapper.wait().signal(), Some(15), "{words}");
            until_web_is(&a, GONE);
        }

        // Without a signal for the wrapper, this is a failure, which `Restart=on-failure` must see.
        let wrapper = Wrapper::start(&a.address("RPC addr"), words, "kill $$");
        assert_eq!(wrapper.wait().code(), Some(143), "{words}");
        try_command(&a, &["services", "deregister", "web:0"]);
    }
}

#[test]
fn a_lost_lock_is_a_failure_for_systemd() {
    let folders = Folders::new();
    let a = agent(
        "a",
        None,
        &["-voters=a", &format!("-data-dir={}", folders.of("a"))],
    );
    let mut job = Wrapper::start(&a.address("RPC addr"), "lock job", "echo started; exec cat");
    assert_eq!(job.line(), "started");
    assert!(try_command(&a, &["kv", "-consistent", "delete", "locks/job"]).0);
    assert_eq!(job.wait().code(), Some(143));
}

#[test]
fn the_command_keeps_serving_during_the_shutdown_delay() {
    let a = with_services();
    let mut web = Wrapper::web(&a, " -shutdown-delay=1h", "exec cat");
    until_web_is(&a, "passing");
    web.signal(Signal::TERM);
    until_web_is(&a, GONE);
    writeln!(web.process.stdin.as_ref().unwrap(), "still here").unwrap();
    assert_eq!(web.line(), "still here");

    web.signal(Signal::TERM);
    assert_eq!(web.wait().signal(), Some(15));

    let web = Wrapper::web(&a, " -shutdown-delay=100ms", "exec cat");
    until_web_is(&a, "passing");
    web.signal(Signal::TERM);
    assert_eq!(web.wait().signal(), Some(15));
}

/// Relays connections to an address. Returns its own address, and the agent's end of each connection.
fn proxy(to: String) -> (String, mpsc::Receiver<TcpStream>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (opened, connections) = mpsc::channel();
    thread::spawn(move || {
        for outer in listener.incoming().map(Result::unwrap) {
            let inner = TcpStream::connect(&to).unwrap();
            for (from, to) in [(&outer, &inner), (&inner, &outer)] {
                let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                thread::spawn(move || {
                    io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Both))
                });
            }
            _ = opened.send(inner);
        }
    });
    (address, connections)
}

#[test]
fn the_restart_of_a_proxy_is_no_crash_but_the_end_of_the_command_is() {
    let a = with_services();
    let (address, connections) = proxy(a.address("RPC addr").clone());
    let mut web = Wrapper::start(&address, "services run -name=web", "echo $$; exec cat");
    let command = web.pid();
    for _restart in 0..2 {
        connections
            .recv()
            .unwrap()
            .shutdown(Shutdown::Both)
            .unwrap();
    }
    let _current = connections.recv().unwrap();
    assert!(
        !a.output().contains("without deregistering"),
        "{}",
        a.output()
    );

    kill_process(command, Signal::KILL).unwrap();
    assert_eq!(web.wait().code(), Some(137));
    until_web_is(&a, "critical");
}
