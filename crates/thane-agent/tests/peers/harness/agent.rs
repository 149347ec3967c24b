//! An agent process.

use super::{
    Answer, Kind, logs,
    program::wait_until,
    recorder::{self, Recorded},
};
use std::{
    cell::{Cell, RefCell},
    ffi::{OsStr, OsString},
    fs::{self, OpenOptions},
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus},
    rc::Rc,
    thread,
    time::{Duration, Instant},
};

/// Maximum time for an agent to start or exit. An unreachable seed delays startup by 10 s.
const PROCESS_DEADLINE: Duration = Duration::from_secs(60);

/// The line that an agent prints once it is running and, with `-join`, has joined.
const RUNNING_LINE: &str = "Log data will now stream in as it occurs";

/// An agent that has been started at least once. Clones refer to the same process.
#[derive(Clone, Debug)]
pub(crate) struct Agent(Rc<Process>);

#[derive(Debug)]
struct Process {
    kind: Cell<Kind>,
    name: String,
    ip: Ipv4Addr,
    /// The base path of the agent's files, which have the extensions `log` (standard output), `err`
    /// and `events`.
    files: PathBuf,
    arguments: Vec<OsString>,
    /// A command prefix for running the agent and its CLI commands. Empty if they run directly.
    prefix: Vec<OsString>,
    child: RefCell<Option<Child>>,
}

impl Agent {
    pub(crate) fn new(
        kind: Kind,
        name: String,
        ip: Ipv4Addr,
        files: PathBuf,
        arguments: Vec<OsString>,
    ) -> Self {
        Self::within(Vec::new(), kind, name, ip, files, arguments)
    }

    /// Runs the agent and its CLI commands under `prefix`.
    pub(crate) fn within(
        prefix: Vec<OsString>,
        kind: Kind,
        name: String,
        ip: Ipv4Addr,
        files: PathBuf,
        arguments: Vec<OsString>,
    ) -> Self {
        let kind = Cell::new(kind);
        let child = RefCell::new(None);
        Self(Rc::new(Process {
            kind,
            name,
            ip,
            files,
            arguments,
            prefix,
            child,
        }))
    }

    /// Whether the agent runs Thane or Serf.
    pub(crate) fn kind(&self) -> Kind {
        self.0.kind.get()
    }

    /// Switches to a different binary for the next start, with the same flags, files and address.
    #[track_caller]
    pub(crate) fn hand_over_to(&self, kind: Kind) {
        assert!(
            self.0.child.borrow().is_none(),
            "{} still runs",
            self.name()
        );
        self.0.kind.set(kind);
    }

    pub(crate) fn name(&self) -> &str {
        &self.0.name
    }

    pub(crate) fn ip(&self) -> Ipv4Addr {
        self.0.ip
    }

    /// `IP:7946`.
    pub(crate) fn gossip_address(&self) -> String {
        format!("{}:7946", self.0.ip)
    }

    /// `IP:7373`.
    pub(crate) fn rpc_address(&self) -> String {
        format!("{}:7373", self.0.ip)
    }

    /// Starts the process, on the same address and with the same flags as before, and waits until
    /// it runs.
    ///
    /// The fastest profile allows one second for a join. If a busy machine stalls either side for
    /// that long, the agent exits and is restarted, as a service manager would do.
    #[track_caller]
    pub(crate) fn start(&self) {
        assert!(
            self.0.child.borrow().is_none(),
            "{} runs already",
            self.name()
        );
        let deadline = Instant::now() + PROCESS_DEADLINE;
        while !self.comes_up(deadline) {
            self.0.child.take();
        }
    }

    /// Starts the process. Returns false if it exited because a join timed out.
    #[track_caller]
    fn comes_up(&self, deadline: Instant) -> bool {
        let before = self.log().len();
        self.spawn();
        loop {
            // Check for an exit before reading the log, so that the log is complete if the process
            // has exited.
            let ended = self.ended();
            let printed = self.log().split_off(before);
            if printed.contains(RUNNING_LINE) {
                return true;
            }
            if let Some(status) = ended {
                if logs::tells_of_a_timeout(&printed) && Instant::now() < deadline {
                    return false;
                }
                panic!(
                    "{} exited with {status} during startup:\n{}{}",
                    self.name(),
                    self.log(),
                    self.errors()
                );
            }
            assert!(
                Instant::now() < deadline,
                "{} did not start:\n{}",
                self.name(),
                self.log()
            );
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// Joins another agent, using this agent's own CLI.
    #[track_caller]
    pub(crate) fn join(&self, other: &Self) -> Answer {
        self.join_by(self.kind(), &[&other.gossip_address()])
    }

    /// Runs `join` with these arguments using the CLI of `kind`. Retries if either side stalled for
    /// longer than the fastest profile's one-second timeout.
    #[track_caller]
    pub(crate) fn join_by(&self, kind: Kind, arguments: &[&str]) -> Answer {
        let deadline = Instant::now() + PROCESS_DEADLINE;
        loop {
            let answer = self.cli(kind, &[&["join"], arguments].concat());
            let is_slow = answer.code != Some(0) && logs::tells_of_a_timeout(&answer.stdout);
            if !is_slow || Instant::now() >= deadline {
                return answer.succeeded();
            }
        }
    }

    /// Starts the process and waits for it to exit. Use this for startups that must fail.
    #[track_caller]
    pub(crate) fn start_to_its_end(&self) -> Answer {
        self.spawn();
        let code = self.wait_for_end();
        Answer {
            command: format!("{:?}", self.0.arguments),
            code,
            stdout: self.log(),
            stderr: self.errors(),
        }
    }

    #[track_caller]
    pub(crate) fn spawn(&self) {
        let file = |suffix| {
            let path = self.file(suffix);
            OpenOptions::new()
                .create(true)
                .append(true)
                .open(&path)
                .expect("the log can be opened")
        };
        let mut command = self.kind().command_within(&self.0.prefix);
        command
            .arg("agent")
            .args(&self.0.arguments)
            .stdout(file("log"))
            .stderr(file("err"));
        let child = command
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        *self.0.child.borrow_mut() = Some(child);
    }

    /// Runs a command against this agent, using the CLI of `kind`. The first argument is the
    /// command's name.
    pub(crate) fn cli<A: AsRef<OsStr>>(&self, kind: Kind, arguments: &[A]) -> Answer {
        let (command, rest) = arguments.split_first().expect("a command has a name");
        let address = OsString::from(format!("-rpc-addr={}", self.rpc_address()));
        let line = [command.as_ref(), &address]
            .into_iter()
            .chain(rest.iter().map(AsRef::as_ref));
        kind.run_within(&self.0.prefix, line)
    }

    /// Runs a command against this agent, using its own CLI.
    pub(crate) fn own_cli<A: AsRef<OsStr>>(&self, arguments: &[A]) -> Answer {
        self.cli(self.kind(), arguments)
    }

    /// Sends a signal by its name without `SIG`.
    #[track_caller]
    pub(crate) fn signal(&self, signal: &str) {
        let child = self.0.child.borrow();
        let id = child
            .as_ref()
            .unwrap_or_else(|| panic!("{} is not running", self.name()))
            .id();
        let status = Command::new("sh")
            .args(["-c", &format!("kill -{signal} {id}")])
            .status();
        assert!(
            status.is_ok_and(|status| status.success()),
            "cannot send {signal} to {}",
            self.name()
        );
    }

    /// Kills the process, to simulate a crash.
    #[track_caller]
    pub(crate) fn kill(&self) {
        self.signal("KILL");
        assert_eq!(
            self.wait_for_end(),
            None,
            "{} exited unexpectedly",
            self.name()
        );
    }

    /// Waits for the process to exit. Returns its exit code, or `None` if a signal killed it.
    #[track_caller]
    pub(crate) fn wait_for_end(&self) -> Option<i32> {
        let mut child = self
            .0
            .child
            .take()
            .unwrap_or_else(|| panic!("{} is not running", self.name()));
        wait_until(&mut child, Instant::now() + PROCESS_DEADLINE)
            .unwrap_or_else(|| {
                panic!(
                    "{} did not exit:\n{}{}",
                    self.name(),
                    self.log(),
                    self.errors()
                )
            })
            .code()
    }

    /// Returns the exit status, if the process has exited.
    pub(crate) fn ended(&self) -> Option<ExitStatus> {
        let mut child = self.0.child.borrow_mut();
        child.as_mut()?.try_wait().ok()?
    }

    /// Returns the standard output of all runs.
    pub(crate) fn log(&self) -> String {
        read(&self.file("log"))
    }

    /// Returns the standard error of all runs.
    pub(crate) fn errors(&self) -> String {
        read(&self.file("err"))
    }

    /// Returns the events that the agent's recording handler received, in order. The agent must
    /// have been built with that handler.
    #[track_caller]
    pub(crate) fn recorded(&self) -> Vec<Recorded> {
        recorder::records_in(&self.file("events"))
    }

    /// The base path of the agent's files.
    pub(super) fn files(&self) -> &Path {
        &self.0.files
    }

    fn file(&self, suffix: &str) -> PathBuf {
        self.0.files.with_extension(suffix)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(child) = self.child.get_mut() {
            child.kill().ok();
            child.wait().ok();
        }
    }
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}
