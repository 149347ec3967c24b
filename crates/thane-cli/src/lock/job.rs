//! The command that `thane lock` or `thane services run` runs, and all its descendant processes.
//!
//! On Linux this process adopts orphaned descendants, so the job has ended exactly when none of
//! them is a child of this process.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{RawPid, Signal, WaitOptions, getpid, wait};

use super::process_tree::{ProcessTree, is_live_group, send};
use super::signals::Received;
use super::watchdog::Watchdog;
use super::{earliest, report};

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
pub(super) enum Background {
    Awaited,
    Ignored,
}

/// Who gets a request to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    /// Every process, as it would from a terminal.
    All,
    /// The command, so that a server can drain its workers. The rest get SIGTERM once it has exited.
    CommandFirst,
}

pub(super) struct Job {
    command: RawPid,
    /// Without `/proc`, the negated ID of the job's process group.
    group: Option<RawPid>,
    /// Whether this process had children before the job.
    has_inherited_children: bool,
    /// The command's exit status, once it has been reaped.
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
    pub(super) fn start(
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
            command,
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

    /// Forwards a signal. Any but a request to stop goes only to the command.
    pub(super) fn forward(
        &mut self,
        Received {
            signal,
            is_from_terminal,
        }: Received,
        stop: Stop,
    ) {
        let is_stop = matches!(signal, Signal::TERM | Signal::INT | Signal::QUIT);
        self.is_interrupted |= is_stop || signal == Signal::HUP;
        if is_from_terminal && self.group.is_none() {
            return;
        }
        let processes = if is_stop && stop == Stop::All || self.status.is_some() {
            self.processes()
        } else {
            vec![self.command]
        };
        if signal == Signal::TERM {
            self.terminated.extend(&processes);
        }
        send(signal, processes);
    }

    /// Makes the watchdog kill the job at this time, in case this process is suspended and cannot
    /// kill the job itself.
    pub(super) fn limit(&mut self, until: Instant) {
        if let Some(watchdog) = &mut self.watchdog {
            watchdog.allow(
                until,
                self.group.or(self.status.is_none().then_some(self.command)),
            );
        }
    }

    /// Sends SIGTERM to every process, and schedules SIGKILL.
    pub(super) fn terminate(&mut self, kill_at: Instant) {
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
    pub(super) fn poll(&mut self, now: Instant) -> Option<ExitStatus> {
        self.reap();
        if let Some(status) = self.status {
            let is_interrupted = self.is_interrupted || status.signal().is_some();
            let is_abandoned = !is_interrupted && self.background == Background::Ignored;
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
            if !is_interrupted {
                self.explain_delay(now);
            } else if self.kill_at.is_none() {
                self.notice = Notice::NotNeeded;
                self.terminate(now + LEFTOVER_GRACE);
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
    pub(super) const fn status(&self) -> Option<ExitStatus> {
        self.status
    }

    /// When to call [`Job::poll`] if no event arrives.
    pub(super) fn poll_timeout(&self, now: Instant) -> Option<Instant> {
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
            if pid == self.command && self.status.is_none() {
                self.status = Some(ExitStatus::from_raw(status.as_raw()));
            }
            // The PID may be reused from now on.
            self.unrelated.remove(&pid);
            self.terminated.remove(&pid);
            self.watchdog.take_if(|watchdog| watchdog.pid() == pid);
        }
    }

    /// All processes of the job. Zombies count, because one that exits during the scan may have
    /// forked a child that the scan missed.
    fn processes(&self) -> Vec<RawPid> {
        if let Some(group) = self.group {
            let command = self.status.is_none().then_some(self.command);
            return is_live_group(group)
                .then_some(group)
                .or(command)
                .into_iter()
                .collect();
        }
        let tree = ProcessTree::read();
        let children = tree
            .children(getpid().as_raw_pid())
            .filter(|pid| !self.unrelated.contains(pid));
        tree.with_descendants(children.chain(self.status.is_none().then_some(self.command)))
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
