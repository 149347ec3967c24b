//! The frames of a link. A later release must announce new kinds of frames in the greeting before
//! it sends them.

use std::time::Duration;

use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::wire::{Form, Most, Reader, Wire, Writer, wire};
use thiserror::Error;

/// Maximum number of frames in one message.
pub(crate) const FRAMES_MAX: usize = 256;
/// The fixed weight that a frame adds to the size of its body, so that empty bodies fill the window
/// too.
const FRAME_WEIGHT: u64 = 16;

/// The end that opened a link makes the calls, and numbers them in ascending order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Frame {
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

/// One message on a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Frames {
    pub(crate) sequence: u64,
    pub(crate) frames: Vec<Frame>,
}

/// The reason a call to another cell failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CallError {
    /// The request was not executed, so it is safe to retry.
    #[error("{0}")]
    Unreached(String),
    /// The request was sent, and may have been executed.
    #[error("no response was received; the request may still have been executed")]
    Uncertain,
    /// The cell executed the request and returned this error.
    #[error("{0}")]
    Failed(String),
}

impl Frame {
    /// The frame's share of the link's window.
    pub(crate) fn weight(&self) -> u64 {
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
    struct Frames { sequence, frames: Most<FRAMES_MAX> }
    enum CallError { 1 Unreached(reason), 2 Uncertain, 3 Failed(reason) }
}

/// Encoded as a success flag, followed by the response or the error.
pub(crate) struct Outcome;

impl Form<Result<Bytes, CallError>> for Outcome {
    fn write(outcome: &Result<Bytes, CallError>, w: &mut Writer<'_>) {
        match outcome {
            Ok(body) => body.write(w.bool(true)),
            Err(error) => error.write(w.bool(false)),
        }
    }

    fn read(
        r: &mut Reader<'_>,
        field: &'static str,
    ) -> Result<Result<Bytes, CallError>, DecodeError> {
        Ok(if r.bool(field)? {
            Ok(Wire::read(r, field)?)
        } else {
            Err(Wire::read(r, field)?)
        })
    }
}

pub(crate) struct Microseconds;

impl Form<Duration> for Microseconds {
    fn write(span: &Duration, w: &mut Writer<'_>) {
        w.uint(u64::try_from(span.as_micros()).unwrap_or(u64::MAX));
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Duration, DecodeError> {
        r.u64(field).map(Duration::from_micros)
    }
}
