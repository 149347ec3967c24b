//! The inputs that have no variant in [`Input`].

use bytes::Bytes;
use thane_wire::wire::{self, wire};

use super::Input;

/// An input that has no variant in [`Input`], because applications match on that enum exhaustively.
///
/// It converts into an [`Input::Layer`] for [`ExtendedInput::LAYER`], and is handled, recorded and
/// replayed in that form. A release that does not know the input rejects it, and can still open the
/// recording.
///
/// ```
/// use thane_core::{ExtendedInput, Input};
///
/// let expect_join = ExtendedInput::ExpectJoin { timeout_ms: 15_000 };
/// let input = Input::from(expect_join.clone());
/// assert_eq!(input.extended(), Some(expect_join));
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExtendedInput {
    /// The application is about to join a cluster. The replicated layers are loading until that
    /// join has ended, as if the node had seeds.
    ExpectJoin {
        /// Maximum time to wait for the join, in milliseconds.
        timeout_ms: u64,
    },
    /// A long write is still moving, so the stream should not time out yet. A driver reports this
    /// up to five times a second.
    StreamProgress {
        /// The number in the [`StreamId`](crate::StreamId).
        stream: u64,
    },
    /// Limits the memory of the messages that all topics retain together. There is no limit by
    /// default.
    LimitTopicMemory {
        /// The limit.
        bytes: u64,
    },
    /// Changes what the node knows about its [log](crate::cluster_log).
    Log(crate::cluster_log::LogCommand),
    /// Lets other members keep this many connections open for their calls, in addition to the 256
    /// that every node allows. A voter needs up to two for each member. If the number is lowered,
    /// the excess connections are closed after their next response.
    AllowCallers {
        /// The number of additional connections.
        connections: u32,
    },
    /// The node's first join will skip earlier user events. They are then skipped even if another
    /// member starts the first state exchange. A join with [`Replay::Old`](crate::Replay::Old) cancels this.
    SkipEarlierEvents,
    /// Restores which user events the previous run has received. It follows [`Input::Restore`].
    RestoreEventLedger {
        /// The result of [`SnapshotLog::ledger_text`](crate::snapshot::SnapshotLog::ledger_text).
        text: String,
    },
}

// Recordings contain these numbers, so they must never change.
wire! {
    enum ExtendedInput { 64 ExpectJoin { timeout_ms }, 65 StreamProgress { stream }, 66 LimitTopicMemory { bytes }, 67 Log(command), 68 AllowCallers { connections },
        69 SkipEarlierEvents, 75 RestoreEventLedger { text } }
}

impl ExtendedInput {
    /// The layer number that addresses the node itself.
    pub const LAYER: u8 = 0;

    /// Encodes the input for [`Node::command_layer`](crate::Node::command_layer).
    pub fn encode(&self) -> Bytes {
        wire::encode(self).into()
    }

    /// Describes the input in a few words, without any secret.
    pub fn describe(&self) -> String {
        match self {
            Self::ExpectJoin { timeout_ms } => format!("expect a join within {timeout_ms} ms"),
            Self::StreamProgress { stream } => format!("stream {stream} is still sending"),
            Self::AllowCallers { connections } => format!("allow {connections} more callers"),
            Self::SkipEarlierEvents => "skip the events from before the first join".to_owned(),
            Self::RestoreEventLedger { .. } => "restore the ledger of user events".to_owned(),
            Self::Log(command) => format!("Raft log: {command:?}"),
            Self::LimitTopicMemory { bytes } => format!("limit topics to {bytes} bytes"),
        }
    }
}

impl From<ExtendedInput> for Input {
    fn from(input: ExtendedInput) -> Self {
        Self::Layer {
            layer: ExtendedInput::LAYER,
            command: input.encode(),
        }
    }
}

impl Input {
    /// Returns the [`ExtendedInput`] that this input carries, if this release knows it.
    pub fn extended(&self) -> Option<ExtendedInput> {
        match self {
            Self::Layer {
                layer: ExtendedInput::LAYER,
                command,
            } => wire::decode(command).ok(),
            _ => None,
        }
    }
}
