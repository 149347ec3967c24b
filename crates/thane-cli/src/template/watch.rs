//! Detects changes to the data that templates can use.

use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;
use std::{fs, thread};

use thane_api::client::RpcError;
use thane_term::goflags::Parsed;
use thane_term::output::Failure;
use thane_wire::rpc::WaitForServices;

use super::data::{connect_to_keys, is_unavailable};
use crate::kv::space::Keys;

/// How long one request waits for a change.
const WAIT: Duration = Duration::from_secs(30);
/// Delay before retrying an agent that is unreachable or cannot provide the data.
const RETRY: Duration = Duration::from_secs(5);
/// The retry delay while the data is still loading. It is short because the agent has already held
/// the request for several seconds.
const RETRY_WHILE_LOADING: Duration = Duration::from_millis(250);
/// The interval at which templates are checked for edits.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The event filter for membership changes.
const MEMBER_EVENTS: &str = "member-join,member-leave,member-failed,member-update,member-reap";

/// One thread each for watching members, services, keys and the templates. The threads run until
/// the process exits.
#[derive(Debug)]
pub(super) struct Watch {
    changes: Receiver<()>,
    sender: SyncSender<()>,
}

impl Watch {
    pub(super) fn start(parsed: &Parsed, templates: Vec<PathBuf>) -> Result<Self, Failure> {
        // A single pending notification covers all later changes.
        let (sender, changes) = sync_channel(1);
        for follow in [follow_members, follow_services, follow_keys] {
            let parsed = parsed.clone();
            let sender = sender.clone();
            let watching = move || {
                loop {
                    if let Ok(keys) = connect_to_keys(&parsed) {
                        // Anything may have changed while we were disconnected.
                        notify(&sender);
                        // Any other error means that the agent is gone, or has this feature turned
                        // off.
                        if follow(keys, &sender).is_err_and(|error| is_unavailable(&error)) {
                            thread::sleep(RETRY_WHILE_LOADING);
                            continue;
                        }
                    }
                    thread::sleep(RETRY);
                }
            };
            let started = thread::Builder::new().spawn(watching);
            started.map_err(|error| Failure::new(format!("cannot start a thread: {error}")))?;
        }
        let edited = sender.clone();
        let watching = move || {
            let written = |path: &PathBuf| fs::metadata(path).and_then(|it| it.modified()).ok();
            let look = || templates.iter().map(written).collect::<Vec<_>>();
            let mut before = look();
            loop {
                thread::sleep(POLL_INTERVAL);
                let now = look();
                if now != before {
                    before = now;
                    notify(&edited);
                }
            }
        };
        let started = thread::Builder::new().spawn(watching);
        started.map_err(|error| Failure::new(format!("cannot start a thread: {error}")))?;
        Ok(Self { changes, sender })
    }

    /// Returns a function that wakes [`Watch::wait`] as if something had changed.
    pub(super) fn waker(&self) -> impl FnOnce() + Send + use<> {
        let sender = self.sender.clone();
        move || notify(&sender)
    }

    /// Waits for a change. Returns false on timeout.
    pub(super) fn wait(&mut self, limit: Option<Duration>) -> bool {
        match limit {
            None => self.changes.recv().is_ok(),
            Some(limit) => !matches!(
                self.changes.recv_timeout(limit),
                Err(RecvTimeoutError::Timeout)
            ),
        }
    }
}

fn notify(sender: &SyncSender<()>) {
    // If the channel is full, a notification is already pending.
    _ = sender.try_send(());
}

fn follow_members(Keys { mut client, .. }: Keys, sender: &SyncSender<()>) -> Result<(), RpcError> {
    client.stream(MEMBER_EVENTS)?;
    loop {
        client.next_record(None)?;
        notify(sender);
    }
}

fn follow_services(Keys { mut client, .. }: Keys, sender: &SyncSender<()>) -> Result<(), RpcError> {
    let mut after = 0;
    loop {
        let changed = client
            .call(&WaitForServices {
                after,
                wait_ns: WAIT.as_nanos() as u64,
            })?
            .changed;
        if changed > after {
            after = changed;
            notify(sender);
        }
    }
}

fn follow_keys(mut keys: Keys, sender: &SyncSender<()>) -> Result<(), RpcError> {
    let mut watch = 0;
    loop {
        let changes = keys.watch("", watch)?;
        watch = changes.watch;
        if !changes.updates.is_empty() {
            notify(sender);
        }
    }
}
