//! Recordings of every input to a node during one run, so that its decisions can be replayed and
//! inspected.
//!
//! A recording holds everything that determines what a [`crate::Node`] does: the settings, the
//! seed, and every [`Input`] with its time. After each input that produced outputs, it also holds a
//! hash of those outputs, so that [`Replay`] can confirm that the decisions are the same or report
//! where they first differ. Finally, it holds the outcomes and their causes, which a [`Story`] can
//! show even if this release would decide differently.
//!
//! This module only encodes and decodes bytes; the caller writes and reads the file. The format is
//! described in `docs/reference/recording-format.md`.
//!
//! ```
//! use thane_core::recording::{Header, Recorder, Replay, Step};
//! use thane_core::{Config, Input, Node, Seed, Time};
//!
//! let config = Config::lan("a", "127.0.0.1:7946".parse().unwrap());
//! let header = Header::new(config.clone(), Seed::from(7), 1_790_000_000_000_000_000);
//! let mut file = Vec::new();
//! let mut recorder = Recorder::new(&header, &mut file);
//! let mut node = Node::new(config, Seed::from(7), Time::ZERO).unwrap();
//! for input in [Input::Timeout, Input::Leave] {
//!     recorder.input(node.poll_timeout(), &input, &mut file);
//!     node.handle(node.poll_timeout(), input);
//!     while let Some(output) = node.poll_output() {
//!         recorder.output(&output);
//!     }
//! }
//! recorder.settle(&mut file);
//!
//! let mut replay = Replay::new(&file).unwrap();
//! while let Some(Step { outputs, .. }) = replay.step().unwrap() {
//!     println!("{outputs:?}");
//! }
//! assert!(replay.checked() > 0);
//! ```

mod config;
mod frames;
mod happenings;
mod identity;
mod input;
mod replay;
mod story;
#[cfg(test)]
mod tests;
mod values;

use thiserror::Error;

pub use self::frames::{Entry, Recorder, Recording};
pub use self::happenings::{Happening, MemberChange};
pub use self::replay::{Difference, Replay, ReplayError, Step};
pub use self::story::{Passage, Story};
use crate::config::Config;
#[cfg(doc)]
use crate::input::Input;
use crate::util::rng::Seed;

/// The first bytes of every recording. The number is the version of the format.
pub const MAGIC: &[u8; 10] = b"THANEREC\x02\x00";

/// The initial state of a recorded run.
#[derive(Debug, Clone)]
pub struct Header {
    /// The release that made the recording. A different release may make different decisions.
    pub version: String,
    /// The wall-clock time of [`crate::Time::ZERO`], in nanoseconds since the Unix epoch.
    pub started_unix_ns: u64,
    /// The node's random seed. It reveals all nonces of the run.
    pub seed: Seed,
    /// The node's settings, including the keyring. A delegate cannot be recorded, so it is omitted.
    pub config: Config,
}

impl Header {
    /// Creates the header for a run that starts now under this release.
    pub fn new(config: Config, seed: Seed, started_unix_ns: u64) -> Self {
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            started_unix_ns,
            seed,
            config,
        }
    }
}

/// The reason a recording ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The node stopped.
    Stopped,
    /// The file reached its size limit.
    SizeLimit,
    /// The disk was too slow to keep up with the recording.
    Behind,
}

/// The reason a recording cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RecordingError {
    /// The file does not begin like a recording.
    #[error("this is not a recording: it does not begin with THANEREC")]
    NotARecording,
    /// The recording has an unsupported format version.
    #[error(
        "the recording has format {0}, and this version of Thane reads formats 1 and 2; use the \
         version that recorded it"
    )]
    Format(u16),
    /// The recording ends before the node's start.
    #[error("the recording is empty: nothing was written after its header")]
    Empty,
    /// A checksum does not match: data was changed, removed or corrupted.
    #[error(
        "the recording is damaged at byte {at}: the checksum of entry {entry} does not match; \
         earlier entries are intact"
    )]
    Damaged {
        /// The byte offset in the file.
        at: usize,
        /// The entry's index, counted from 0.
        entry: u64,
    },
    /// The checksum matches but the entry cannot be decoded. It was written by a newer release, or
    /// forged.
    #[error(
        "cannot decode entry {entry} of the recording, at byte {at}: {what}; was it recorded by a \
         newer version of Thane?"
    )]
    Malformed {
        /// The byte offset in the file.
        at: usize,
        /// The entry's index, counted from 0.
        entry: u64,
        /// A description of what could not be decoded.
        what: String,
    },
}
