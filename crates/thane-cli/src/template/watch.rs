//! Detects changes to the data that templates can use.

use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, thread};

use thane::sync::lock;
use thane_api::client::RpcError;
use thane_term::goflags::Parsed;
use thane_term::output::Failure;
use thane_wire::rpc::{KeyUpdate, SelectKeys, WaitForServices};

use super::data::{KeysRead, connect_to_keys, is_unavailable};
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
    read: Arc<Mutex<KeysRead>>,
}

type Follow = Box<dyn Fn(Keys, &SyncSender<()>) -> Result<(), RpcError> + Send>;

impl Watch {
    pub(super) fn start(parsed: &Parsed, templates: Vec<PathBuf>) -> Result<Self, Failure> {
        // A single pending notification covers all later changes.
        let (sender, changes) = sync_channel(1);
        let read = Arc::<Mutex<KeysRead>>::default();
        let selected = Arc::clone(&read);
        let keys = move |keys, sender: &SyncSender<()>| follow_keys(keys, &selected, sender);
        for follow in [
            Box::new(follow_members) as Follow,
            Box::new(follow_services),
            Box::new(keys),
        ] {
            let parsed = parsed.clone();
            let sender = sender.clone();
            let watching = move || {
                loop {
                    if let Ok(keys) = connect_to_keys(&parsed) {
                        // Anything may have changed while we were disconnected.
                        notify(&sender);
                        // Any other error means that the agent is gone, or has this feature turned
                        // off.
                        match follow(keys, &sender) {
                            Ok(()) => continue,
                            Err(error) if is_unavailable(&error) => {
                                thread::sleep(RETRY_WHILE_LOADING);
                                continue;
                            }
                            Err(_) => {}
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
        Ok(Self {
            changes,
            sender,
            read,
        })
    }

    /// Replaces the keys that are watched.
    pub(super) fn select(&self, read: KeysRead) {
        *lock(&self.read) = read;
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

/// Returns when the selection has changed. Only closing the connection ends a watch.
fn follow_keys(
    mut keys: Keys,
    read: &Mutex<KeysRead>,
    sender: &SyncSender<()>,
) -> Result<(), RpcError> {
    while *lock(read) == KeysRead::default() {
        thread::sleep(RETRY_WHILE_LOADING);
    }
    let selected = lock(read).clone();
    let mut request = SelectKeys::default();
    keys.space_name().clone_into(&mut request.space);
    request.keys.extend(selected.keys.iter().cloned());
    request.prefixes.extend(selected.prefixes.iter().cloned());
    let prefix = request.common_prefix().to_owned();
    if request.keys.len() + request.prefixes.len() > SelectKeys::SELECTED_MAX {
        request.keys.clear();
        request.prefixes = vec![prefix.clone()];
    }
    let mut watch = keys.client.call(&request)?.watch;
    // A key may have changed since it was read.
    notify(sender);
    while *lock(read) == selected {
        let changes = keys.watch_for(POLL_INTERVAL, &prefix, watch)?;
        watch = changes.watch;
        if changes.updates.contains(&KeyUpdate::Again) {
            break;
        }
        if !changes.updates.is_empty() {
            notify(sender);
        }
    }
    Ok(())
}
