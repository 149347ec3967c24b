//! Messages between cells, and between the layer and its application.

use std::time::Duration;

use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::wire::{self, Byte, Last, Most, wire};

use crate::layers::kv::Digests;
pub use crate::layers::link::CallError;
use crate::layers::link::{FRAMES_MAX, Frame, Microseconds, Outcome};
use crate::trust::grant::Role;

/// The service that the layer itself provides. It responds with a [`Pong`].
pub const PING: u8 = 0;

/// A message on a stream between two cells.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Message {
    /// The first message of each stream, with the sender's fleet and cell.
    Hello {
        fleet: String,
        cell: String,
        intent: Intent,
    },
    /// Rejects the stream. The receiver of the greeting has not acted on it.
    Refused(String),
    /// The reply to [`Intent::LookUp`]. Empty if the directory has no such cell.
    Summary(String),
    /// The reply to [`Intent::Compare`]. If the digests differ, the shared store takes over the
    /// stream.
    Compared {
        cell: String,
        digests: Digests,
        /// The digest of the operator records, if the sender keeps the stream as a subscription.
        records: Option<u64>,
    },
    /// Asks a subscriber to compare.
    Changed,
    /// The reply to an [`Intent::Call`], with the first sequence
    /// number to send.
    Linked { first: u64 },
    /// Every further message on a link.
    Frames { sequence: u64, frames: Vec<Frame> },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Intent {
    /// Asks for the summary of the sender's own cell.
    LookUp,
    /// Compares the shared keys, and may request a subscription.
    Compare(Digests, Option<Opener>),
    /// Asks whether the receiver can serve calls for this cell, which has roughly `members`
    /// members.
    Call {
        cell: String,
        members: u64,
        /// The sequence number of the link's first message to the caller. It is 0 from Thane 0.1.0,
        /// which has no links and is refused.
        link: u64,
    },
}

/// The side of a [subscription](super::subscriptions) that opens a session if the digests differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Opener {
    Subscriber,
    Source,
}

/// A call to another cell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The target cell. One of its contacts executes the request.
    pub cell: String,
    /// The service to call in that contact's application.
    pub service: u8,
    /// The request body, which is opaque to the layer.
    pub body: Bytes,
    /// How long to wait for new contacts if none of the current contacts is reachable.
    pub retry_for: Duration,
}

impl CallError {
    /// The error for a response that exceeds [`RESPONSE_BYTES_MAX`](super::RESPONSE_BYTES_MAX).
    #[doc(hidden)]
    pub fn too_large() -> Self {
        Self::Failed(format!(
            "the response exceeds {} MiB; request less data",
            super::RESPONSE_BYTES_MAX >> 20
        ))
    }
}

impl From<CallError> for crate::Error {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unreached(message) => Self::unreachable(message),
            CallError::Uncertain => Self::in_doubt(error.to_string()),
            // Between cells, the services of every release report a failure as bare text.
            CallError::Failed(message) => thane_wire::serf_errors::agent_error(&message),
        }
    }
}

/// The response of the [`PING`] service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pong {
    /// The number of live members in the cell.
    pub live: u64,
    /// The number of failed members in the cell.
    pub failed: u64,
}

/// A command from the application.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Command {
    /// Calls another cell, and reports the result as [`Notification::Ended`]. The application is
    /// responsible for timing out a contact that is still working on the request.
    Call {
        /// An ID that is unique for each call.
        id: u64,
        /// The request to send.
        request: Request,
    },
    /// Cancels a call. No result is reported.
    Cancel {
        /// The call's ID.
        id: u64,
    },
    /// Responds to [`Notification::Called`]. [`CallError::Unreached`] makes the caller try another
    /// contact.
    Answer {
        /// The stream on which the request arrived.
        stream: u64,
        /// The result.
        answer: Result<Bytes, CallError>,
    },
    /// Like [`Command::Call`], but a large response arrives in [parts](Transfer::Part), and
    /// [`Notification::Ended`] carries only the last part.
    Stream {
        /// An ID that is unique for each call.
        id: u64,
        /// The request to send.
        request: Request,
        /// Whether executing the request more than once is harmless. If so, the request is resent
        /// on another link when its link fails.
        is_repeatable: bool,
    },
    /// Sends a part of a response ahead of [`Command::Answer`]. Wait for [`Transfer::Drained`]
    /// before sending the next.
    Part {
        /// The stream on which the request arrived.
        stream: u64,
        /// The next bytes of the response.
        bytes: Bytes,
    },
    /// Like [`Command::Stream`], for consistent keys, sessions and locks. If
    /// [identities](crate::identity) are required, the request is sent only to gateways and
    /// contacts with the role `locks` or `voter`.
    StreamForLocks {
        /// An ID that is unique for each call.
        id: u64,
        /// The request to send.
        request: Request,
        /// Whether executing the request more than once is harmless.
        is_repeatable: bool,
    },
}

/// A message to an application that uses [`Command::Stream`] or [`Command::Part`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Transfer {
    /// A part of the response to an outgoing call.
    Part {
        /// The call's ID.
        id: u64,
        /// The next bytes of the response.
        bytes: Bytes,
    },
    /// All parts of a response that were passed to the layer have been sent.
    Drained {
        /// The stream on which the request arrived.
        stream: u64,
    },
}

/// A message to the application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notification {
    /// A request from another cell.
    Called {
        /// The stream on which to respond.
        stream: u64,
        /// The requested service.
        service: u8,
        /// The request body.
        body: Bytes,
    },
    /// The caller has stopped waiting for the response.
    Abandoned {
        /// The stream on which the request arrived.
        stream: u64,
    },
    /// An outgoing call has finished.
    Ended {
        /// The call's ID.
        id: u64,
        /// The result.
        answer: Result<Bytes, CallError>,
        /// The time from sending the request to receiving the response, excluding connection setup.
        took: Duration,
    },
}

// The messages 5 to 8 were once in use, so their numbers are taken.
wire! {
    enum Message {
        1 Hello { fleet, cell, intent },
        2 Refused(reason),
        3 Summary(summary),
        4 Compared { cell, digests, records: Last },
        20 Linked { first },
        21 Frames { sequence, frames: Most<FRAMES_MAX> },
        22 Changed
    }
    enum Intent { 1 LookUp, 2 Compare(digests, opener: Last), 3 Call { cell, members, link: Last } }
    enum Opener { 1 Subscriber, 2 Source }
    struct Request { cell, service: Byte, body, retry_for: Microseconds }
    struct Pong { live, failed }
    enum Command {
        1 Call { id, request },
        2 Cancel { id },
        3 Answer { stream, answer: Outcome },
        20 Stream { id, request, is_repeatable },
        21 Part { stream, bytes },
        22 StreamForLocks { id, request, is_repeatable }
    }
    enum Transfer { 20 Part { id, bytes }, 21 Drained { stream } }
    enum Notification {
        1 Called { stream, service: Byte, body },
        2 Abandoned { stream },
        3 Ended { id, answer: Outcome, took: Microseconds }
    }
}

impl Command {
    /// Encodes the command for [`crate::Node::command_layer`].
    pub fn encode(&self) -> Bytes {
        wire::encode(self).into()
    }
}

impl Notification {
    /// Decodes the contents of [`crate::Output::Told`].
    ///
    /// # Errors
    /// Fails if the bytes came from another layer.
    pub fn decode(encoded: &Bytes) -> Result<Self, DecodeError> {
        wire::decode(encoded)
    }

    /// Like [`Notification::decode`], but also returns the lowest role among the caller and its
    /// gateway in [`Notification::Called`]. There is a role only if [identities](crate::identity)
    /// are required.
    ///
    /// # Errors
    /// Fails if the bytes came from another layer.
    pub fn decode_with_role(encoded: &Bytes) -> Result<(Self, Option<Role>), DecodeError> {
        Role::after(encoded)
    }
}

impl Transfer {
    /// Decodes the contents of [`crate::Output::Told`].
    ///
    /// # Errors
    /// Fails if the bytes are a [`Notification`], or came from another layer.
    pub fn decode(encoded: &Bytes) -> Result<Self, DecodeError> {
        wire::decode(encoded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_between_cells_stay_as_they_are() {
        let hello = |intent| Message::Hello {
            fleet: "f".into(),
            cell: "a".into(),
            intent,
        };
        let digests = Digests {
            contents: 1,
            seen: 2,
        };
        let cases: [(_, &[u8]); 6] = [
            (hello(Intent::LookUp), b"\x01\xa1f\xa1a\x01"),
            (
                hello(Intent::Compare(digests, None)),
                b"\x01\xa1f\xa1a\x02\x01\x02",
            ),
            (
                hello(Intent::Call {
                    cell: "b".into(),
                    members: 7,
                    link: 0,
                }),
                b"\x01\xa1f\xa1a\x03\xa1b\x07",
            ),
            (Message::Refused("no".into()), b"\x02\xa2no"),
            (Message::Summary(String::new()), b"\x03\xa0"),
            (
                Message::Compared {
                    cell: "b".into(),
                    digests,
                    records: None,
                },
                b"\x04\xa1b\x01\x02",
            ),
        ];
        for (message, bytes) in cases {
            assert_eq!(wire::encode(&message), bytes, "{message:?}");
            assert_eq!(wire::decode(&bytes.into()), Ok(message));
            assert!(
                (0..bytes.len()).all(|cut| wire::decode::<Message>(&bytes[..cut].into()).is_err())
            );
        }
    }
}
