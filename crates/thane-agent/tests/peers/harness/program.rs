//! The two binaries under test, and helpers to run their commands.

use std::{
    env,
    ffi::{OsStr, OsString},
    io::Read,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError},
    thread,
    time::{Duration, Instant},
};

use thane_test_support::{poll, skip};

/// The timeout for one command. Serf's slowest command, a force-leave with pruning, takes about 6
/// s. The rest allows for a busy machine.
const COMMAND_DEADLINE: Duration = Duration::from_secs(60);

/// Thane or Serf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Thane,
    Serf,
}

/// Both kinds, for tests that apply in both directions.
pub(crate) const BOTH: [Kind; 2] = [Kind::Thane, Kind::Serf];

impl Kind {
    /// Returns the other kind.
    pub(crate) fn other(self) -> Self {
        match self {
            Self::Thane => Self::Serf,
            Self::Serf => Self::Thane,
        }
    }

    /// Returns a label for node names and messages.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Thane => "thane",
            Self::Serf => "serf",
        }
    }

    fn program(self) -> PathBuf {
        let (variable, default) = match self {
            Self::Thane => ("THANE_PROGRAM", env!("CARGO_BIN_EXE_thane")),
            Self::Serf => ("SERF_PROGRAM", "serf"),
        };
        env::var_os(variable).map_or_else(|| PathBuf::from(default), PathBuf::from)
    }

    /// Builds a command for this binary, without the environment variables that would change its
    /// behavior. If the system supports it, the process is killed when the thread that started it
    /// exits.
    pub(crate) fn command(self) -> Command {
        self.command_within(&[])
    }

    /// Like [`Self::command`], but runs under `prefix`.
    pub(crate) fn command_within(self, prefix: &[OsString]) -> Command {
        let mut words = prefix.to_vec();
        if setpriv_is_present() {
            words.extend(["setpriv", "--pdeathsig", "KILL"].map(OsString::from));
        }
        words.push(self.program().into());
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]);
        command
            .env_remove("SERF_RPC_ADDR")
            .env_remove("SERF_RPC_AUTH")
            .stdin(Stdio::null());
        command
    }

    /// Runs a command to completion.
    pub(crate) fn run<A: AsRef<OsStr>>(self, arguments: impl IntoIterator<Item = A>) -> Answer {
        self.run_with(arguments, &[])
    }

    /// Like [`Self::run`], but runs under `prefix`.
    pub(crate) fn run_within<A: AsRef<OsStr>>(
        self,
        prefix: &[OsString],
        arguments: impl IntoIterator<Item = A>,
    ) -> Answer {
        self.answer(self.command_within(prefix), arguments)
    }

    /// Like [`Self::run`], but with these environment `variables`.
    pub(crate) fn run_with<A: AsRef<OsStr>>(
        self,
        arguments: impl IntoIterator<Item = A>,
        variables: &[(&str, &str)],
    ) -> Answer {
        let mut command = self.command();
        command.envs(variables.iter().copied());
        self.answer(command, arguments)
    }

    fn answer<A: AsRef<OsStr>>(
        self,
        mut command: Command,
        arguments: impl IntoIterator<Item = A>,
    ) -> Answer {
        let arguments: Vec<OsString> = arguments
            .into_iter()
            .map(|a| a.as_ref().to_owned())
            .collect();
        command.args(&arguments);
        answer_of(
            command,
            format!(
                "{} {}",
                self.word(),
                arguments.join(OsStr::new(" ")).display()
            ),
        )
    }
}

/// A command's output and exit code.
#[derive(Debug)]
pub(crate) struct Answer {
    /// The command line, for messages.
    pub(crate) command: String,
    /// `None` if a signal killed the command.
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Answer {
    /// Asserts that the command succeeded, and returns `self`.
    #[track_caller]
    pub(crate) fn succeeded(self) -> Self {
        assert_eq!(
            self.code,
            Some(0),
            "`{}` should succeed: {self:#?}",
            self.command
        );
        self
    }

    /// Asserts that the command exited with status 1 and printed `words` on standard output, and
    /// returns `self`.
    #[track_caller]
    pub(crate) fn refused(self, words: &str) -> Self {
        assert_eq!(
            self.code,
            Some(1),
            "`{}` should fail: {self:#?}",
            self.command
        );
        assert!(
            self.stdout.contains(words),
            "{words:?} should be on standard output: {self:#?}"
        );
        self
    }
}

fn answer_of(mut command: Command, line: String) -> Answer {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command
        .spawn()
        .unwrap_or_else(|error| panic!("cannot start `{line}`: {error}"));
    let stdout = reader_of(child.stdout.take());
    let stderr = reader_of(child.stderr.take());
    let code = wait_until(&mut child, Instant::now() + COMMAND_DEADLINE)
        .unwrap_or_else(|| panic!("`{line}` did not exit within {COMMAND_DEADLINE:?}"))
        .code();
    let text = |reader: thread::JoinHandle<Vec<u8>>| {
        String::from_utf8_lossy(&reader.join().expect("a reader does not panic")).into_owned()
    };
    Answer {
        command: line,
        code,
        stdout: text(stdout),
        stderr: text(stderr),
    }
}

/// Both streams are read while the command runs, so that a full pipe cannot block it.
fn reader_of(pipe: Option<impl Read + Send + 'static>) -> thread::JoinHandle<Vec<u8>> {
    let mut pipe = pipe.expect("the output is piped");
    thread::spawn(move || {
        let mut bytes = Vec::new();
        // An error here means that the process was killed. Keep the output read so far.
        pipe.read_to_end(&mut bytes).ok();
        bytes
    })
}

/// Returns the exit status of `child`, or `None` if it timed out and was killed.
pub(crate) fn wait_until(child: &mut Child, deadline: Instant) -> Option<ExitStatus> {
    let timeout = deadline.saturating_duration_since(Instant::now());
    let status = poll(timeout, || child.try_wait().ok().flatten().ok_or(())).ok();
    if status.is_none() {
        child.kill().ok();
        child.wait().ok();
    }
    status
}

/// Runs `story` if both binaries are available, once a concurrency slot is free.
///
/// Nothing is skipped silently: without `serf` the test fails, unless `THANE_WITHOUT_PEERS` is set.
#[track_caller]
pub(crate) fn with_programs(story: impl FnOnce()) {
    if env::var_os("THANE_WITHOUT_PEERS").is_some_and(|value| value != "0" && !value.is_empty()) {
        skip("`serf` is required, and THANE_WITHOUT_PEERS is set");
        return;
    }
    for kind in BOTH {
        let program = kind.program();
        assert!(
            found(&program),
            "cannot find `{}`; run `cargo xtask test`, which installs it, or set \
             THANE_WITHOUT_PEERS=1 to skip the tests against Serf",
            program.display()
        );
    }
    let _place = Place::take();
    story();
}

pub(crate) fn found(program: &Path) -> bool {
    if program.components().count() > 1 {
        return program.is_file();
    }
    env::var_os("PATH").is_some_and(|path| {
        env::split_paths(&path).any(|directory| directory.join(program).is_file())
    })
}

pub(crate) fn setpriv_is_present() -> bool {
    static PRESENT: OnceLock<bool> = OnceLock::new();
    *PRESENT.get_or_init(|| found(Path::new("setpriv")))
}

/// A slot that limits the number of concurrent clusters, so that a small machine can still meet the
/// protocol's timeouts.
struct Place;

static TAKEN: Mutex<usize> = Mutex::new(0);
static FREED: Condvar = Condvar::new();

impl Place {
    fn take() -> Self {
        let places = thread::available_parallelism().map_or(2, |cores| cores.get().clamp(2, 8));
        let mut taken = FREED
            .wait_while(taken(), |taken| *taken >= places)
            .unwrap_or_else(PoisonError::into_inner);
        *taken += 1;
        Self
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        *taken() -= 1;
        FREED.notify_one();
    }
}

fn taken() -> MutexGuard<'static, usize> {
    TAKEN.lock().unwrap_or_else(PoisonError::into_inner)
}
