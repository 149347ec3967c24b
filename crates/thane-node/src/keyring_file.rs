//! The keyring file, which is read at startup and rewritten after each change.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thane_core::{Error, Input, Keyring};
use thane_wire::keyring_file;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::Backoff;
use crate::error::{StartError, file_error};
use crate::files::{self, Claim};
use crate::task::boxed;

/// Maximum number of keyrings waiting to be written. The core never has more changes pending.
const WAITING_MAX: usize = 64;
/// The backoff before retrying a failed write.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// Reads the file, which must exist and have at least one key.
pub(crate) fn load(path: &Path) -> Result<Keyring, StartError> {
    let failed = |problem: String| StartError::KeyringFile {
        path: path.to_owned(),
        problem,
    };
    let content = fs::read(path).map_err(|error| {
        let action = if error.kind() == std::io::ErrorKind::NotFound {
            "stat"
        } else {
            "open"
        };
        failed(format!(
            "{action} {}: {}",
            path.display(),
            file_error(&error)
        ))
    })?;
    keyring_file::parse(&content).map_err(|error| failed(error.to_string()))
}

/// A background task that writes keyrings to the file in order, without blocking the driver.
///
/// The node adopts the cluster's keys even if it cannot persist them, because a member that kept
/// its old keys would be locked out. A failed write is therefore retried until it succeeds or a
/// newer keyring supersedes it.
#[derive(Debug)]
pub(crate) struct KeyringWriter {
    to_write: mpsc::Sender<(u64, Keyring)>,
    written: mpsc::Receiver<Input>,
    task: tokio::task::JoinHandle<()>,
}

impl KeyringWriter {
    pub(crate) fn start(path: PathBuf) -> Self {
        // All members of a cluster have the same keys, so several members on one machine can share
        // a file, but only until keys are rotated.
        let claim = Claim::take_at_once(&path)
            .inspect_err(|taken| {
                tracing::warn!(target: "thane::serf", kind = "keyring_file_shared", "the keyring file {taken}: key changes may fail or be lost while the file is \
                     shared");
            })
            .ok();
        let (to_write, waiting) = mpsc::channel(WAITING_MAX);
        let (done, written) = mpsc::channel(WAITING_MAX);
        let writer = Writer {
            path,
            unwritten: None,
            retry: RETRY,
            _claim: claim,
        };
        Self {
            to_write,
            written,
            task: tokio::spawn(boxed(writer.run(waiting, done))),
        }
    }

    /// Queues a keyring for writing. Fails immediately if the queue is full, which the core
    /// prevents.
    pub(crate) fn write(&self, token: u64, ring: Keyring) -> Result<(), Error> {
        self.to_write
            .try_send((token, ring))
            .map_err(|_full| Error::overloaded("too many keyring writes are pending"))
    }

    /// Waits for the result of the next write.
    pub(crate) async fn written(&mut self) -> Option<Input> {
        self.written.recv().await
    }

    /// Waits until all queued keyrings are written, retrying a failed write one last time.
    pub(crate) async fn finish(self) {
        drop(self.to_write);
        drop(self.written);
        // The task exits on its own. A panic would be a bug, and has already been reported.
        _ = self.task.await;
    }
}

/// The input that reports the result of a write to the core.
pub(crate) fn persisted(token: u64, result: Result<(), Error>) -> Input {
    Input::KeyringPersisted {
        token,
        result: result.map_err(|error| error.to_string()),
    }
}

/// The state of the writer task.
struct Writer {
    path: PathBuf,
    /// The latest keyring, if writing it failed.
    unwritten: Option<Keyring>,
    retry: Backoff,
    _claim: Option<Claim>,
}

impl Writer {
    async fn run(mut self, mut waiting: mpsc::Receiver<(u64, Keyring)>, done: mpsc::Sender<Input>) {
        loop {
            let next = match &self.unwritten {
                None => waiting.recv().await,
                Some(ring) => match timeout(self.retry.delay(), waiting.recv()).await {
                    Ok(next) => next,
                    Err(_elapsed) => {
                        let ring = ring.clone();
                        // The caller has already been notified that the first attempt failed.
                        _ = self.write(ring).await;
                        continue;
                    }
                },
            };
            let Some((token, ring)) = next else { break };
            let result = self.write(ring).await;
            // If the driver is gone, keep writing the remaining keyrings and discard the results.
            _ = done.send(persisted(token, result)).await;
        }
        if let Some(ring) = self.unwritten.take() {
            _ = self.write(ring).await;
        }
    }

    /// Writes a keyring. Logs the first failure, and the recovery.
    async fn write(&mut self, ring: Keyring) -> Result<(), Error> {
        let path = self.path.clone();
        let writing = crate::blocking::spawn_blocking(move || (write(&path, &ring), ring)).await;
        let (result, ring) = match writing {
            Ok((result, ring)) => (result, Some(ring)),
            // A bug, or runtime shutdown.
            Err(error) => (
                Err(Error::internal(error.to_string())),
                self.unwritten.clone(),
            ),
        };
        match &result {
            Ok(()) => {
                if self.unwritten.take().is_some() {
                    tracing::info!(target: "thane::serf", kind = "keyring_file_recovered", "the keyring file {} is writable again, and now contains the keys in use", self.path.display());
                }
                self.retry.reset();
            }
            Err(reason) => {
                if self.unwritten.is_none() {
                    tracing::error!(target: "thane::serf", kind = "keyring_file_error", "Failed to write keyring file: {reason}; free some disk space, or make the \
                         file and its directory writable. The node is using the new keys and will \
                         retry the write; if it stops before a write succeeds, it will restart \
                         with the old keys");
                } else {
                    self.retry.advance();
                }
                self.unwritten = ring;
            }
        }
        result
    }
}

fn write(path: &Path, ring: &Keyring) -> Result<(), Error> {
    files::replace(path, keyring_file::encode(ring).as_bytes()).map_err(|error| {
        Error::internal(format!("open {}: {}", path.display(), file_error(&error)))
    })
}

#[cfg(test)]
#[cfg(unix)]
mod tests {

    use thane_core::Key;

    use super::*;
    use crate::killed::{Victim, moments, orders, report_step};

    /// The keyring for one step. Every key encodes the step number.
    fn ring_of(step: u64) -> Keyring {
        let key = |n: u8| {
            let mut bytes = [n; 32];
            bytes[..8].copy_from_slice(&step.to_be_bytes());
            Key::new(&bytes).unwrap()
        };
        Keyring::new((0..20 + (step % 7) as u8).map(key))
    }

    /// The step of a keyring, if the keyring is complete and was written by this test.
    fn step_of(ring: &Keyring) -> Option<u64> {
        let first: [u8; 8] = ring.keys().first()?.as_bytes()[..8].try_into().ok()?;
        let step = u64::from_be_bytes(first);
        (ring_of(step).keys() == ring.keys()).then_some(step)
    }

    #[test]
    fn victim() {
        let Some((path, from)) = orders() else { return };
        for step in from.. {
            write(&path, &ring_of(step)).unwrap();
            report_step(step);
        }
    }

    /// No matter when a node is killed, its file holds a complete keyring: the last one confirmed,
    /// or the next.
    #[test]
    fn a_keyring_is_replaced_atomically_even_if_the_node_is_killed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("keyring");
        let mut last = 0;
        for wait in moments(12, Duration::from_millis(200)) {
            let victim = Victim::start("keyring_file::tests::victim", &path, last + 1);
            let (_, begun) = victim.first_step();
            while begun.elapsed() < wait {
                step_of(&load(&path).unwrap()).expect("the file always holds a complete keyring");
            }
            let (output, _) = victim.kill();
            let reported = output.steps.last().map_or(last, |(step, _)| *step);
            let found = step_of(&load(&path).unwrap()).expect("the file holds a complete keyring");
            // `first_step` consumed the first step, which is no later than any other.
            assert!(
                found == reported
                    || found == reported + 1
                    || (output.steps.is_empty() && found > last),
                "{found}, told {reported}"
            );
            last = found;
        }
    }
}
