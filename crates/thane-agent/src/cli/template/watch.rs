//! Detects changes to the data that templates can use.

use std::fs;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use super::data::is_unavailable;
use crate::cli::Failure;
use crate::cli::connection::connect;
use crate::client::{Client, RpcError, WaitForServices, WatchKeys};
use crate::goflags::Parsed;

/// How long one request waits for a change.
const WAIT: Duration = Duration::from_secs(30);
/// Delay before retrying an agent that is unreachable or cannot provide the data.
const RETRY: Duration = Duration::from_secs(5);
/// The retry delay while the data is still loading. It is short because the agent has already held the request for several seconds.
const RETRY_WHILE_LOADING: Duration = Duration::from_millis(250);
/// The interval at which templates are checked for edits.
const LOOK: Duration = Duration::from_secs(1);
/// The event filter for membership changes.
const MEMBER_EVENTS: &str = "member-join,member-leave,member-failed,member-update,member-reap";

/// One thread each for watching members, services, keys and the templates. The threads run until the process exits.
#[derive(Debug)]
pub(super) struct Watch {
    changes: Receiver<()>,
    tell: SyncSender<()>,
}

impl Watch {
    pub(super) fn start(parsed: &Parsed, templates: Vec<PathBuf>) -> Result<Self, Failure> {
        // A single pending notification covers all later changes.
        let (tell, changes) = sync_channel(1);
        for follow in [follow_members, follow_services, follow_keys] {
            let (parsed, tell) = (parsed.clone(), tell.clone());
            let watching = move || {
                loop {
                    if let Ok(client) = connect(&parsed) {
                        // Anything may have changed while we were disconnected.
                        told(&tell);
                        // Any other error means that the agent is gone, or has this feature turned off.
                        if follow(client, &tell).is_err_and(|error| is_unavailable(&error)) {
                            thread::sleep(RETRY_WHILE_LOADING);
                            continue;
                        }
                    }
                    thread::sleep(RETRY);
                }
            };
            let started = thread::Builder::new().spawn(watching);
            started.map_err(|error| Failure::told(format!("cannot start a thread: {error}")))?;
        }
        let edited = tell.clone();
        let watching = move || {
            let written = |path: &PathBuf| fs::metadata(path).and_then(|it| it.modified()).ok();
            let look = || templates.iter().map(written).collect::<Vec<_>>();
            let mut before = look();
            loop {
                thread::sleep(LOOK);
                let now = look();
                if now != before {
                    before = now;
                    told(&edited);
                }
            }
        };
        let started = thread::Builder::new().spawn(watching);
        started.map_err(|error| Failure::told(format!("cannot start a thread: {error}")))?;
        Ok(Self { changes, tell })
    }

    /// Returns a function that wakes [`Watch::wait`] as if something had changed.
    pub(super) fn waker(&self) -> impl FnOnce() + Send + use<> {
        let tell = self.tell.clone();
        move || told(&tell)
    }

    /// Waits for a change. Returns false on timeout.
    pub(super) fn wait(&mut self, limit: Option<Duration>) -> bool {
        match limit {
            None => self.changes.recv().is_ok(),
            Some(limit) => !matches!(self.changes.recv_timeout(limit), Err(RecvTimeoutError::Timeout)),
        }
    }
}

fn told(tell: &SyncSender<()>) {
    // If the channel is full, a notification is already pending.
    _ = tell.try_send(());
}

fn follow_members(mut client: Client, tell: &SyncSender<()>) -> Result<(), RpcError> {
    client.stream(MEMBER_EVENTS)?;
    loop {
        client.next_record(None)?;
        told(tell);
    }
}

fn follow_services(mut client: Client, tell: &SyncSender<()>) -> Result<(), RpcError> {
    let mut after = 0;
    loop {
        let changed = client.call(&WaitForServices { after, wait_ns: WAIT.as_nanos() as u64 })?.changed;
        if changed > after {
            after = changed;
            told(tell);
        }
    }
}

fn follow_keys(mut client: Client, tell: &SyncSender<()>) -> Result<(), RpcError> {
    let mut watch = 0;
    loop {
        let request = WatchKeys { watch, wait_ns: WAIT.as_nanos() as u64, ..WatchKeys::default() };
        let changes = client.call(&request)?;
        watch = changes.watch;
        if !changes.updates.is_empty() {
            told(tell);
        }
    }
}
