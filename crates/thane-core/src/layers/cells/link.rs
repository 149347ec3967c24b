//! How calls between cells use a [`Link`].

mod round_trip;
#[cfg(test)]
mod tests;

use std::time::Duration;

use thane_wire::wire::{self, Last, wire};

pub(super) use self::round_trip::RoundTrip;
use super::messages::{Message, Request};
use super::{Cells, set_timer, timer};
use crate::layer::LayerContext;
use crate::layers::link::Frames;
pub(super) use crate::layers::link::{Frame, Link, Rotation, Sent, Violation};
use crate::trust::grant::Role;

/// Time without calls after which the caller closes a link.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(60);
/// Time without any message after which either end drops a link. It covers a caller that vanished
/// without closing.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(90);
/// Maximum number of bytes that all links together compress and encrypt during one input, and the
/// pause after such a burst. Failure detection probes run during the pause.
const BURST_BYTES_MAX: usize = 128 << 10;
const BURST_PAUSE: Duration = Duration::from_millis(1);

/// A request on a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Opening {
    pub(super) request: Request,
    /// The approximate size of the receiver's cell, according to the caller's directory.
    pub(super) members: u64,
    /// Whether a gateway may send the request more than once.
    pub(super) is_repeatable: bool,
    /// The initial credit for the response.
    pub(super) credit: u64,
    /// The role of the member for which a gateway with an identity makes the call.
    pub(super) role: Option<Role>,
    /// Whether a gateway must relay the request only to a contact with the role `locks` or `voter`.
    pub(super) needs_locks_role: bool,
}

wire! {
    struct Opening { request, members, is_repeatable, credit, role: Last, needs_locks_role: Last }
}

pub(super) fn encode_frames(Frames { sequence, frames }: Frames) -> Vec<u8> {
    wire::encode(&Message::Frames { sequence, frames })
}

/// Returns a random first sequence number. It is never 0, which stands for "no link" in a greeting.
pub(super) fn first_sequence(cx: &mut LayerContext<'_>) -> u64 {
    (u64::from(cx.random()) << 32 | u64::from(cx.random())).max(1)
}

impl Violation {
    pub(super) fn report(self, cx: &mut LayerContext<'_>) {
        cx.drop_message("cell_message", || {
            format!("closed a link with another cell: {}", self.0)
        });
    }
}

impl Cells {
    /// Sends what the links have queued, one message at a time from each. Runs at the end of every
    /// input to the layer.
    pub(super) fn flush_links(&mut self, cx: &mut LayerContext<'_>) {
        let mut budget = BURST_BYTES_MAX;
        while let Some(stream) = self.unsent.pop_next() {
            let is_outbound = self.outbound.owns(stream);
            let message = if is_outbound {
                self.outbound.poll(cx.now(), stream)
            } else {
                self.poll_inbound(cx, stream)
            };
            let Some(message) = message else { continue };
            // The node reports a broken stream separately.
            _ = cx.answer(stream, &message);
            self.unsent.insert(stream);
            budget = budget.saturating_sub(message.len());
            if budget == 0 {
                return set_timer(cx, timer::FLUSH, BURST_PAUSE);
            }
        }
    }
}
