//! The frames of a link. A later release must announce new kinds of frames in the greeting before
//! it sends them.

use std::time::Duration;

use bytes::Bytes;
use thane_wire::wire::{Last, wire};

use crate::layers::cells::messages::{CallError, Microseconds, Outcome, Request};
use crate::trust::grant::Role;

/// Maximum number of frames in one message.
pub(in crate::layers::cells) const FRAMES_MAX: usize = 256;
/// The fixed weight that a frame adds to the size of its body, so that empty bodies fill the window
/// too.
const FRAME_WEIGHT: u64 = 16;

/// The end that opened a link makes the calls, and numbers them in ascending order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::layers::cells) enum Frame {
    /// A chunk of an encoded [`Opening`], or of the response.
    Data {
        call: u64,
        bytes: Bytes,
    },
    /// The last chunk, or the error that ends a call. A request is not executed before this frame
    /// arrives.
    End {
        call: u64,
        outcome: Result<Bytes, CallError>,
    },
    /// The caller no longer wants the response.
    Cancel {
        call: u64,
    },
    /// Permits this many more bytes of a response.
    Credit {
        call: u64,
        bytes: u64,
    },
    /// Reports the total [weight](Frame::weight) of the frames received so far.
    Ack {
        total: u64,
    },
    Ping,
    Pong,
    /// The contact is closing the link, and has executed none of the calls that are still open.
    Shutdown,
    /// A gateway's round-trip time to a cell.
    Distance {
        cell: String,
        round_trip: Duration,
    },
}

/// A request on a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::layers::cells) struct Opening {
    pub(in crate::layers::cells) request: Request,
    /// The approximate size of the receiver's cell, according to the caller's directory.
    pub(in crate::layers::cells) members: u64,
    /// Whether a gateway may send the request more than once.
    pub(in crate::layers::cells) is_repeatable: bool,
    /// The initial credit for the response.
    pub(in crate::layers::cells) credit: u64,
    /// The role of the member for which a gateway with an identity makes the call.
    pub(in crate::layers::cells) role: Option<Role>,
    /// Whether a gateway must relay the request only to a contact with the role `locks` or `voter`.
    pub(in crate::layers::cells) needs_locks_role: bool,
}

impl Frame {
    /// The frame's share of the link's window.
    pub(super) fn weight(&self) -> u64 {
        let bytes = match self {
            Self::Data { bytes, .. }
            | Self::End {
                outcome: Ok(bytes), ..
            } => bytes.len(),
            Self::End {
                outcome: Err(CallError::Unreached(text) | CallError::Failed(text)),
                ..
            } => text.len(),
            Self::End { .. } => 0,
            _ => return 0,
        };
        bytes as u64 + FRAME_WEIGHT
    }
}

wire! {
    enum Frame {
        1 Data { call, bytes },
        2 End { call, outcome: Outcome },
        3 Cancel { call },
        4 Credit { call, bytes },
        5 Ack { total },
        6 Ping,
        7 Pong,
        8 Shutdown,
        9 Distance { cell, round_trip: Microseconds }
    }
    struct Opening { request, members, is_repeatable, credit, role: Last, needs_locks_role: Last }
}
