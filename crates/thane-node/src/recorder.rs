//! Writes every input of the core to a file, for replay.
//!
//! As with the snapshot, a dedicated thread does the writing. The core's task encodes entries and
//! hands them over in chunks, without ever blocking. If the disk is too slow, the buffer grows up
//! to a limit and the recording then ends cleanly. A recording never has gaps, because everything
//! after a gap would be useless.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use thane_core::recording::{self, End, Header, MAGIC};
use thane_core::{Config, Input, Output, Seed, Time, nanoseconds};
use tokio::sync::oneshot;

use crate::Error;
use crate::error::{StartError, file_error};
use crate::files::{self, Claim, foreign};

/// Default maximum size of a recording, in bytes.
pub(crate) const LIMIT_DEFAULT: u64 = 256 << 20;
/// Maximum number of chunks queued for the disk.
const PIECES_MAX: usize = 64;
/// A chunk is handed over when it reaches this size or this age.
const PIECE_BYTES: usize = 16 << 10;
const PIECE_AGE: Duration = Duration::from_millis(200);
/// Maximum number of bytes buffered on the core's side of the queue while the disk is slow.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// The number of leading bytes read to identify a file's kind.
const BEGINNING_BYTES: u64 = 4096;
/// Maximum time that shutdown waits for the disk.
const FINISH_MAX: Duration = Duration::from_secs(5);

/// A file that has been opened for a recording.
#[derive(Debug)]
pub(crate) struct Opened {
    path: PathBuf,
    file: File,
    limit: u64,
    claim: Claim,
}

/// Returns an error if a node with this configuration cannot be recorded. Called before an earlier
/// recording is renamed.
pub(crate) fn check(path: &Path, config: &Config) -> Result<(), StartError> {
    if config.delegate.is_none() {
        return Ok(());
    }
    let problem =
        "this node has a delegate, whose decisions about members cannot be recorded; remove either \
         Builder::record or Builder::delegate"
            .to_owned();
    Err(StartError::Recording {
        path: path.to_owned(),
        problem,
    })
}

/// Creates the file, readable only by its owner because a recording contains the keys. An earlier
/// recording is renamed with the suffix `.1`, unless another node is writing to it.
pub(crate) fn open(path: PathBuf, limit: u64) -> Result<Opened, StartError> {
    // Follow links, which may point to a disk with enough space for the recording.
    let target = files::target(&path);
    let claimed = Claim::take(&path).map_err(|taken| Error::conflict(taken.to_string()));
    match claimed.and_then(|claim| Ok((make(&target)?, claim))) {
        Ok((file, claim)) => Ok(Opened {
            path: target,
            file,
            limit,
            claim,
        }),
        Err(error) => Err(StartError::Recording {
            path,
            problem: error.to_string(),
        }),
    }
}

fn make(path: &Path) -> Result<File, Error> {
    let failed =
        |error: io::Error| Error::internal(format!("{}: {}", path.display(), file_error(&error)));
    if path.try_exists().map_err(failed)? {
        let earlier = files::with_suffix(path, ".1");
        for taken in [path, &earlier] {
            if taken.try_exists().map_err(failed)?
                && let Some(other) = other_kind(taken).map_err(failed)?
            {
                return Err(Error::conflict(format!(
                    "{} exists and is not a recording but {other}; choose a different file, or \
                     remove it",
                    taken.display()
                )));
            }
        }
        files::rename(path, &earlier).map_err(failed)?;
        tracing::info!(target: "thane::driver", kind = "recording_kept", "the earlier recording is kept as {}", earlier.display());
    }
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    files::set_mode(&mut options, 0o600);
    options.open(path).map_err(failed)
}

/// Identifies a file that is not a recording. An empty file is treated as a recording.
fn other_kind(path: &Path) -> io::Result<Option<&'static str>> {
    let found = path.metadata()?;
    if !found.is_file() {
        return Ok(Some(if found.is_dir() {
            "a directory"
        } else {
            "a device or a pipe"
        }));
    }
    let mut begin = Vec::new();
    File::open(path)?
        .take(BEGINNING_BYTES)
        .read_to_end(&mut begin)?;
    let magic = &MAGIC[..8];
    Ok((!begin.starts_with(magic) && !magic.starts_with(&begin)).then(|| foreign::kind_of(&begin)))
}

impl Opened {
    /// Starts the thread and the recording. `Time::ZERO` is now.
    pub(crate) fn start(self, config: &Config, seed: Seed) -> Result<Recorder, StartError> {
        let Self {
            path,
            file,
            limit,
            claim,
        } = self;
        let (pieces, received) = sync_channel(PIECES_MAX);
        let (done, finished) = oneshot::channel();
        let failed = Arc::new(AtomicBool::new(false));
        let writer = Writer {
            path: path.clone(),
            file,
            failed: Arc::clone(&failed),
            _claim: claim,
        };
        let body = move || {
            writer.run(&received);
            // The receiver is gone if the runtime has shut down.
            _ = done.send(());
        };
        std::thread::Builder::new()
            .name("thane-recorder".to_owned())
            .spawn(body)
            .map_err(|error| StartError::Recording {
                path: path.clone(),
                problem: format!("cannot start the writer thread: {error}"),
            })?;
        let unix = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let header = Header::new(config.clone(), seed, nanoseconds(unix));
        let mut piece = Vec::new();
        let entries = recording::Recorder::new(&header, &mut piece);
        tracing::info!(target: "thane::driver", kind = "recording", "recording to {}; the file contains this node's keys and all its messages, so keep it \
             private", path.display());
        let state = State {
            path,
            entries,
            piece,
            piece_since: Time::ZERO,
            bytes: 0,
            limit,
            pieces,
            failed,
        };
        Ok(Recorder {
            state: Some(state),
            ending: None,
            finished,
            unrecorded: 0,
        })
    }
}

/// The core's end of the queue.
#[derive(Debug)]
pub(crate) struct Recorder {
    /// `None` once the recording has ended.
    state: Option<State>,
    /// The final chunk, if it has yet to be handed over.
    ending: Option<(Vec<u8>, SyncSender<Vec<u8>>)>,
    finished: oneshot::Receiver<()>,
    unrecorded: u64,
}

#[derive(Debug)]
struct State {
    path: PathBuf,
    entries: recording::Recorder,
    /// Entries that have not been handed over yet.
    piece: Vec<u8>,
    piece_since: Time,
    /// The number of bytes handed over so far.
    bytes: u64,
    limit: u64,
    pieces: SyncSender<Vec<u8>>,
    /// Set when the writer has failed.
    failed: Arc<AtomicBool>,
}

impl Recorder {
    /// Records an input before the core handles it.
    pub(crate) fn input(&mut self, now: Time, input: &Input) {
        let Some(state) = &mut self.state else {
            // Entropy belongs to the input that follows.
            self.unrecorded += u64::from(!matches!(input, Input::Entropy(_)));
            self.hand_over_the_end();
            return;
        };
        state.entries.input(now, input, &mut state.piece);
        if state.failed.load(Ordering::Relaxed) {
            // The writer has logged the reason.
            self.state = None;
            self.unrecorded = 1;
        } else if state.bytes + state.piece.len() as u64 >= state.limit {
            let path = state.path.display();
            let limit = state.limit;
            tracing::warn!(target: "thane::driver", kind = "recording_full", "the recording {path} has reached its limit of {limit} bytes; recording has \
                 stopped, but the node keeps running");
            self.end(End::SizeLimit);
        } else if !state.hand_over(now) {
            let path = state.path.display();
            tracing::error!(target: "thane::driver", kind = "recording_behind", "the disk cannot keep up with the recording {path}; recording has stopped, but the \
                 node keeps running");
            self.end(End::Behind);
        }
    }

    /// Records an output of the core.
    pub(crate) fn output(&mut self, output: &Output) {
        if let Some(state) = &mut self.state {
            state.entries.output(output);
        }
    }

    /// The number of inputs after the end of the recording.
    pub(crate) fn unrecorded(&self) -> u64 {
        self.unrecorded
    }

    fn end(&mut self, why: End) {
        if let Some(mut state) = self.state.take() {
            state.entries.settle(&mut state.piece);
            state.entries.end(why, &mut state.piece);
            self.ending = Some((state.piece, state.pieces));
        }
        self.hand_over_the_end();
    }

    fn hand_over_the_end(&mut self) {
        if let Some((piece, pieces)) = self.ending.take()
            && let Err(TrySendError::Full(piece)) = pieces.try_send(piece)
        {
            self.ending = Some((piece, pieces));
        }
    }

    /// Ends the recording and waits until it is on disk, within a time limit.
    pub(crate) async fn finish(mut self) {
        self.end(End::Stopped);
        if let Some((piece, pieces)) = self.ending.take() {
            // The disk is slow, so block for the remaining time on a plain thread. A runtime task
            // would keep the runtime from shutting down.
            std::thread::spawn(move || pieces.send(piece));
        }
        let finished = std::mem::replace(&mut self.finished, oneshot::channel().1);
        if tokio::time::timeout(FINISH_MAX, finished).await.is_err() {
            tracing::error!(target: "thane::driver", kind = "recording_error", "the recording was not flushed to disk within {FINISH_MAX:?}; its end may be \
                 missing");
        }
    }
}

/// Flushes the last inputs, which are the most valuable if the core has panicked.
impl Drop for Recorder {
    fn drop(&mut self) {
        if let Some(state) = self.state.take() {
            // The queue may be full; nothing can be done about it here.
            drop(state.pieces.try_send(state.piece));
        }
    }
}

impl State {
    /// Hands over the current chunk if it is large or old enough. Returns false if too much data is
    /// buffered.
    fn hand_over(&mut self, now: Time) -> bool {
        if self.piece.len() < PIECE_BYTES && now.since(self.piece_since) < PIECE_AGE {
            return true;
        }
        let bytes = self.piece.len();
        match self.pieces.try_send(std::mem::take(&mut self.piece)) {
            Ok(()) => {
                self.bytes += bytes as u64;
                self.piece_since = now;
                true
            }
            Err(TrySendError::Full(piece)) => {
                self.piece = piece;
                self.piece.len() < WAITING_BYTES_MAX
            }
            // The writer has exited, and has logged the reason.
            Err(TrySendError::Disconnected(_)) => true,
        }
    }
}

/// The state of the writer thread.
struct Writer {
    path: PathBuf,
    file: File,
    failed: Arc<AtomicBool>,
    /// Held for as long as this thread may write.
    _claim: Claim,
}

impl Writer {
    fn run(mut self, pieces: &Receiver<Vec<u8>>) {
        let written = pieces
            .iter()
            .try_for_each(|piece| self.file.write_all(&piece));
        if let Err(error) = written.and_then(|()| self.file.sync_all()) {
            self.failed.store(true, Ordering::Relaxed);
            tracing::error!(target: "thane::driver", kind = "recording_error", "the recording {} cannot be written: {}; recording has stopped, but the node keeps \
                 running", self.path.display(), file_error(&error));
        }
    }
}

#[cfg(test)]
mod tests;
