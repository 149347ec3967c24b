//! An agent process.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use serde_json::json;
use thane_wire::rpc::Request;

use super::rpc::Client;
use super::{program, wait_for};

/// Maximum time to wait for a condition, allowing for a busy machine.
pub(crate) const DEADLINE: Duration = Duration::from_secs(90);

/// A running agent, which is killed on drop.
#[derive(Debug)]
pub(crate) struct Agent {
    child: Child,
    output: Arc<Output>,
}

#[derive(Debug, Default)]
struct Output {
    text: Mutex<(String, bool)>,
    grown: Condvar,
}

impl Agent {
    /// Builds the command that starts an agent on free ports. The default profile allows ten
    /// seconds for joins and three for queries. The local profile allows one second, which a busy
    /// machine occasionally exceeds.
    pub(crate) fn command(flags: &[&str]) -> Command {
        let mut command = program();
        command.args(["agent", "-insecure", "-ephemeral"]);
        for (flag, default) in [("-bind", "127.0.0.1:0"), ("-rpc-addr", "127.0.0.1:0")] {
            if !flags.iter().any(|given| given.starts_with(flag)) {
                command.arg(format!("{flag}={default}"));
            }
        }
        command
            .args(flags)
            .env("OUTER", "inherited")
            .env("SERF_EVENT", "outer");
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        command
    }

    /// Starts an agent without waiting for it.
    pub(crate) fn spawn(flags: &[&str]) -> Self {
        Self::run(Self::command(flags))
    }

    /// Starts a command, and captures its output.
    pub(crate) fn run(mut command: Command) -> Self {
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let output = Arc::new(Output::default());
        let stdout = child.stdout.take().unwrap();
        thread::spawn({
            let output = Arc::clone(&output);
            move || output.collect(stdout)
        });
        Self { child, output }
    }

    /// Starts an agent and waits until it is up.
    pub(crate) fn start(flags: &[&str]) -> Self {
        let agent = Self::spawn(flags);
        agent.wait_for("==> Log data will now stream in as it occurs:");
        agent
    }

    /// Waits until the output contains `text`, and returns the whole output.
    pub(crate) fn wait_for(&self, text: &str) -> String {
        self.wait_until(&format!("{text:?}"), |output| output.contains(text))
    }

    /// Waits until the output satisfies a condition, and returns the whole output.
    pub(crate) fn wait_until(&self, what: &str, wanted: impl Fn(&str) -> bool) -> String {
        let (text, _) = self.output.until(&wanted);
        assert!(wanted(&text), "{what} never appeared in:\n{text}");
        text
    }

    /// Whether the agent prints `text` before it exits.
    pub(crate) fn prints(&self, text: &str) -> bool {
        let (output, has_ended) = self.output.until(|output| output.contains(text));
        assert!(
            has_ended || output.contains(text),
            "the agent neither printed {text:?} nor exited:\n{output}"
        );
        output.contains(text)
    }

    /// Waits for the process to exit, and returns its status and output.
    pub(crate) fn wait(mut self) -> (ExitStatus, String) {
        (self.exit_status(), self.output.until(|_| false).0)
    }

    /// Waits for the process to exit.
    pub(crate) fn exit_status(&mut self) -> ExitStatus {
        wait_for("the agent to exit", || {
            self.child.try_wait().unwrap().ok_or_else(|| self.output())
        })
    }

    /// Returns the output so far.
    pub(crate) fn output(&self) -> String {
        self.output.until(|_| true).0
    }

    /// Returns the process ID.
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Kills the process, as if its machine had lost power.
    pub(crate) fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Sends a signal by name: `INT`, `TERM`, `HUP`, `STOP`, `CONT`.
    pub(crate) fn signal(&self, name: &str) {
        let status = Command::new("kill")
            .arg(format!("-{name}"))
            .arg(self.child.id().to_string())
            .status();
        assert!(status.unwrap().success(), "could not send signal {name}");
    }

    /// Returns the address with this label in the banner.
    pub(crate) fn address(&self, label: &str) -> String {
        let output = self.wait_for("Message Compression Enabled");
        let line = output
            .lines()
            .find(|line| line.contains(label))
            .unwrap_or_else(|| panic!("{label} in {output}"));
        line.split('\'').nth(1).unwrap().to_owned()
    }

    /// Connects a client, and completes the handshake.
    pub(crate) fn client(&self) -> Client {
        let mut client = self.connect();
        assert_eq!(
            client.ask(1, &Request::Handshake { version: 1 }, 1),
            [json!({"Error": "", "Seq": 1})]
        );
        client
    }

    /// Connects a client without sending anything.
    pub(crate) fn connect(&self) -> Client {
        Client::connect(&self.address("RPC addr"))
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        // The process may have exited already.
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

impl Output {
    /// Waits for a condition, the end of the output or the deadline. Returns the output, and whether
    /// it has ended.
    fn until(&self, wanted: impl Fn(&str) -> bool) -> (String, bool) {
        let state = self.text.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self
            .grown
            .wait_timeout_while(state, DEADLINE, |(text, has_ended)| {
                !*has_ended && !wanted(text)
            });
        waited.unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    fn collect(&self, stdout: impl Read) {
        let mut lines = BufReader::new(stdout);
        let mut line = Vec::new();
        loop {
            line.clear();
            let ended = matches!(lines.read_until(b'\n', &mut line), Ok(0) | Err(_));
            let mut held = self.text.lock().unwrap_or_else(PoisonError::into_inner);
            held.0.push_str(&String::from_utf8_lossy(&line));
            held.1 = ended;
            drop(held);
            self.grown.notify_all();
            if ended {
                return;
            }
        }
    }
}

/// Starts an agent with this name, which joins `seed`.
pub(crate) fn agent(name: &str, seed: Option<&Agent>, flags: &[&str]) -> Agent {
    let node = format!("-node={name}");
    let join = seed.map(|seed| format!("-join={}", seed.address("Bind addr")));
    let all: Vec<&str> = [node.as_str()]
        .into_iter()
        .chain(join.as_deref())
        .chain(flags.iter().copied())
        .collect();
    Agent::start(&all)
}
