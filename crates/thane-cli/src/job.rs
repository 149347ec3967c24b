//! The command that `thane lock` or `thane services run` runs, and all its descendant processes.
//!
//! On Linux this process adopts orphaned descendants, so the job has ended exactly when none of
//! them is a child of this process.

pub(crate) mod exit;
mod process_tree;
pub(crate) mod signals;
pub(crate) mod watchdog;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{self, IsTerminal as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{RawPid, Signal, WaitOptions, getpid, wait};
use thane::suspension;
use thane_term::goflags::Parsed;
use thane_term::output::complain;

use self::process_tree::{ProcessTree, is_live_group, send};
use self::signals::Received;
use self::watchdog::Watchdog;

/// The time between SIGTERM and SIGKILL for processes that outlive an interrupted command. The lock
/// is held meanwhile.
const LEFTOVER_GRACE: Duration = Duration::from_secs(10);
/// How long background processes may outlive the command before we print a message that explains
/// the delay.
const NOTICE_AFTER: Duration = Duration::from_secs(1);
/// How often SIGKILL is repeated, for processes that were forked at the last moment.
const KILL_INTERVAL: Duration = Duration::from_millis(50);

/// What to do about processes that are still running when the command exits by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Background {
    /// The job lasts until they have exited too.
    Awaited,
    Ignored,
    /// After a success, they take the command's place, as when a server daemonizes or replaces itself.
    /// After a failure, they are ignored.
    Successors,
}

impl Background {
    fn is_awaited_after(self, status: ExitStatus) -> bool {
        match self {
            Self::Awaited => true,
            Self::Ignored => false,
            // Without `/proc`, they are known only as a group.
            Self::Successors => status.success(),
        }
    }
}

/// Who gets a request to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    /// Every process, as it would from a terminal.
    All,
    /// The command, so that a server can drain its workers. The rest get SIGTERM once it has exited.
    CommandFirst,
}

pub(crate) struct Job {
    /// The command or its [successors](Background::Successors), until they are reaped.
    leaders: BTreeSet<RawPid>,
    /// Without `/proc`, the negated ID of the job's process group.
    group: Option<RawPid>,
    /// Whether this process had children before the job.
    has_inherited_children: bool,
    /// The exit status of the last leader, once it has been reaped.
    status: Option<ExitStatus>,
    background: Background,
    /// Children that are not part of the job: the watchdog, and any children inherited from a shell
    /// that started this process with `exec`.
    unrelated: BTreeSet<RawPid>,
    watchdog: Option<Watchdog>,
    /// Whether the job was asked to stop, so that nothing may outlive the command.
    is_interrupted: bool,
    /// Processes that have received SIGTERM. Many programs treat a second SIGTERM as a request to
    /// skip their cleanup.
    terminated: BTreeSet<RawPid>,
    kill_at: Option<Instant>,
    is_killed: bool,
    notice: Notice,
}

/// The message about background processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Notice {
    NotNeeded,
    DueAt(Instant),
    Shown,
}

impl Job {
    /// Starts the command. If this process is killed, the job gets SIGTERM, and SIGKILL after
    /// `kill_grace`. See [`Job::limit`] for `limit`. Together, the environment `variables` must
    /// identify this job.
    pub(crate) fn start(
        mut command: Command,
        variables: &[(&str, String)],
        background: Background,
        kill_grace: Duration,
        limit: Instant,
    ) -> io::Result<Self> {
        // If this fails, descendants are still found for as long as their parents live.
        #[cfg(target_os = "linux")]
        let _subreaper = rustix::process::set_child_subreaper(Some(getpid()));
        let has_inherited_children = has_children();
        let mut unrelated = BTreeSet::new();
        if has_inherited_children {
            let tree = ProcessTree::read();
            unrelated.extend(tree.with_descendants(tree.children(getpid().as_raw_pid())));
        }
        // Start the watchdog first, so that the job never runs without it.
        let mut watchdog = Watchdog::start(variables, kill_grace, &unrelated);
        if let Some(watchdog) = &mut watchdog {
            watchdog.allow(limit, None);
            unrelated.insert(watchdog.pid());
        }
        let needs_group = !ProcessTree::is_available();
        if needs_group {
            command.process_group(0);
            // Reading the terminal would stop the job while it holds the lock.
            if io::stdin().is_terminal() {
                command.stdin(Stdio::null());
            }
        }
        let child = command
            .envs(variables.iter().cloned())
            .spawn()
            .inspect_err(|_| watchdog.take().into_iter().for_each(Watchdog::dismiss))?;
        let command = child.id() as RawPid;
        Ok(Self {
            leaders: BTreeSet::from([command]),
            group: needs_group.then_some(-command),
            has_inherited_children,
            status: None,
            background,
            unrelated,
            watchdog,
            is_interrupted: false,
            terminated: BTreeSet::new(),
            kill_at: None,
            is_killed: false,
            notice: Notice::NotNeeded,
        })
    }

    /// Records that the job was asked to stop, so that nothing may outlive the command.
    pub(crate) const fn interrupt(&mut self) {
        self.is_interrupted = true;
    }

    /// Undoes [`Job::interrupt`], for a command that has not taken its signal for a request to stop.
    pub(crate) const fn resume(&mut self) {
        self.is_interrupted = false;
    }

    /// Forwards a signal. Any but a request to stop goes only to the command.
    pub(crate) fn forward(&mut self, received: Received, stop: Stop) {
        if received.is_from_terminal && self.group.is_none() {
            return;
        }
        let signal = received.signal;
        let stops_all = stop == Stop::All && received.as_stop().is_some();
        let processes = if stops_all || self.leaders.is_empty() {
            self.processes()
        } else {
            self.leaders.iter().copied().collect()
        };
        if signal == Signal::TERM {
            self.terminated.extend(&processes);
        }
        send(signal, processes);
    }

    /// Makes the watchdog kill the job at this time, in case this process is suspended and cannot
    /// kill the job itself.
    pub(crate) fn limit(&mut self, until: Instant) {
        if let Some(watchdog) = &mut self.watchdog {
            watchdog.allow(until, self.group.or(self.leaders.first().copied()));
        }
    }

    /// Sends SIGTERM to every process, and schedules SIGKILL.
    pub(crate) fn terminate(&mut self, kill_at: Instant) {
        let processes = self.processes();
        send(
            Signal::TERM,
            processes
                .into_iter()
                .filter(|pid| self.terminated.insert(*pid)),
        );
        self.is_interrupted = true;
        self.kill_at = earliest([self.kill_at, Some(kill_at)]);
    }

    /// Returns the command's exit status once the whole job has ended. Call this after every event.
    pub(crate) fn poll(&mut self, now: Instant) -> Option<ExitStatus> {
        self.reap();
        if let Some(status) = self.status {
            let is_interrupted = self.is_interrupted || status.signal().is_some();
            let is_abandoned = !is_interrupted && !self.background.is_awaited_after(status);
            if is_abandoned || self.processes().is_empty() {
                if let Some(watchdog) = self.watchdog.take() {
                    watchdog.dismiss();
                }
                // An orphan that has left the process group cannot be signaled, but the lock can be
                // held until it exits.
                if is_abandoned
                    || self.group.is_none()
                    || self.has_inherited_children
                    || !has_children()
                {
                    return Some(status);
                }
            }
            if is_interrupted && self.kill_at.is_none() {
                self.notice = Notice::NotNeeded;
                self.terminate(now + LEFTOVER_GRACE);
            } else if !is_interrupted && self.background == Background::Awaited {
                self.explain_delay(now);
            }
        }
        if self.kill_at.is_some_and(|at| now >= at) {
            send(Signal::KILL, self.processes());
            if !std::mem::replace(&mut self.is_killed, true) {
                report("The command or its child processes did not stop in time; killing them.\n");
            }
        }
        None
    }

    /// The command's exit status, even if other processes of the job are still running.
    pub(crate) const fn status(&self) -> Option<ExitStatus> {
        self.status
    }

    /// When to call [`Job::poll`] if no event arrives.
    pub(crate) fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        match (self.kill_at, self.notice) {
            // Only Linux reports the exit of an orphan to this process.
            _ if self.group.is_some() && self.status.is_some() => Some(now + KILL_INTERVAL),
            (Some(_), _) if self.is_killed => Some(now + KILL_INTERVAL),
            (Some(at), _) | (None, Notice::DueAt(at)) => Some(at),
            (None, Notice::NotNeeded | Notice::Shown) => None,
        }
    }

    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            let pid = pid.as_raw_pid();
            // The PID may be reused from now on.
            self.unrelated.remove(&pid);
            self.terminated.remove(&pid);
            self.watchdog.take_if(|watchdog| watchdog.pid() == pid);
            if self.leaders.remove(&pid) {
                self.leader_exited(ExitStatus::from_raw(status.as_raw()));
            }
        }
    }

    fn leader_exited(&mut self, status: ExitStatus) {
        if self.background == Background::Successors && status.success() && !self.is_interrupted {
            // The kernel has made the leader's children ours before it reported the exit. Their own
            // children are a server's workers, which must not get the signals for the server.
            let successors: Vec<_> = self.children(&ProcessTree::read()).collect();
            self.leaders.extend(successors);
        }
        // One of several successors may be only a helper.
        if self.leaders.is_empty() {
            self.status = Some(status);
        }
    }

    /// The children of this process that belong to the job.
    fn children(&self, tree: &ProcessTree) -> impl Iterator<Item = RawPid> {
        tree.children(getpid().as_raw_pid())
            .filter(|pid| !self.unrelated.contains(pid))
    }

    /// All processes of the job. Zombies count, because one that exits during the scan may have
    /// forked a child that the scan missed.
    fn processes(&self) -> Vec<RawPid> {
        if let Some(group) = self.group {
            let command = self.leaders.first().copied();
            return is_live_group(group)
                .then_some(group)
                .or(command)
                .into_iter()
                .collect();
        }
        let tree = ProcessTree::read();
        tree.with_descendants(self.children(&tree).chain(self.leaders.iter().copied()))
    }

    fn explain_delay(&mut self, now: Instant) {
        match self.notice {
            Notice::NotNeeded => self.notice = Notice::DueAt(now + NOTICE_AFTER),
            Notice::DueAt(at) if now >= at => {
                report(
                    "The command has exited, but its background processes are still running. The \
                     lock is held until they exit; -ignore-background turns this off.\n",
                );
                self.notice = Notice::Shown;
            }
            Notice::DueAt(_) | Notice::Shown => {}
        }
    }
}

/// Whether this process has children. One that has exited is reaped.
fn has_children() -> bool {
    !matches!(wait(WaitOptions::NOHANG), Err(Errno::CHILD))
}

/// Builds the command from the arguments that start at this position.
pub(crate) fn command(parsed: &Parsed, first: usize) -> Command {
    let mut command = Command::new(OsStr::from_bytes(parsed.arg_bytes(first)));
    command
        .args((first + 1..parsed.args().len()).map(|at| OsStr::from_bytes(parsed.arg_bytes(at))));
    command
}

/// Prints to standard error without blocking. The caller has to stop the job in time even if
/// standard error is a full pipe or a paused terminal.
pub(crate) fn report(text: &str) {
    // Long enough for a stream that works, and negligible next to a lease.
    const WAIT_MAX: Duration = Duration::from_millis(50);
    let text = text.to_owned();
    let (done, printed) = mpsc::channel();
    let print = move || {
        complain(&text);
        _ = done.send(());
    };
    if thread::Builder::new().spawn(print).is_ok() {
        _ = printed.recv_timeout(WAIT_MAX);
    }
}

/// The time by which leases run out. It counts the suspension of this machine.
pub(crate) fn lease_time() -> Instant {
    Instant::now() + suspension::total()
}

pub(crate) fn earliest<const N: usize>(moments: [Option<Instant>; N]) -> Option<Instant> {
    moments.into_iter().flatten().min()
}
