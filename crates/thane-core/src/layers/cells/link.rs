//! A link: one lasting stream that carries many calls. Both ends use this type to frame and pace
//! what they send.
//!
//! A request or response travels in chunks, and calls take turns, so a large body does not hold up
//! a small one. Two limits apply to a sender. The receiver grants each call credit, so a slow
//! consumer stalls only its own call. The link's [`Window`] keeps the queue in the network short,
//! because a chunk cannot overtake what is already queued.

mod frames;
mod rotation;
mod round_trip;
#[cfg(test)]
mod tests;
mod window;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use thane_wire::wire;

pub(super) use self::frames::{FRAMES_MAX, Frame, Opening};
pub(super) use self::rotation::Rotation;
pub(super) use self::round_trip::RoundTrip;
use self::window::Window;
use super::messages::{CallError, Message};
use super::{Cells, set_timer, timer};
use crate::layer::LayerContext;
use crate::util::time::Time;

/// Time without calls after which the caller closes a link.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(60);
/// Time without any message after which either end drops a link. It covers a caller that vanished
/// without closing.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(90);
/// Maximum number of body bytes in one frame. A message takes no further frames once it has this
/// size.
const CHUNK_BYTES: usize = 16 << 10;
/// Maximum number of bytes that all links together compress and encrypt during one input, and the
/// pause after such a burst. Failure detection probes run during the pause.
const BURST_BYTES_MAX: usize = 128 << 10;
const BURST_PAUSE: Duration = Duration::from_millis(1);

/// One end of a link.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// The sequence numbers of the next message in each direction. Messages are encrypted one by
    /// one, so these numbers are the only way to detect a message that was dropped, reordered or
    /// replayed.
    next_sent: u64,
    next_received: u64,
    /// Frames that are sent ahead of all bodies.
    urgent: VecDeque<Frame>,
    /// The unsent part of each call's body.
    bodies: BTreeMap<u64, Body>,
    /// The calls that can send a frame now.
    ready: Rotation<u64>,
    is_turn_of_newest: bool,
    window: Window,
    /// The total weight of the frames received, and how much of it has been acknowledged.
    received: u64,
    acknowledged: u64,
}

#[derive(Debug)]
struct Body {
    parts: VecDeque<Bytes>,
    /// Set once no more parts will follow.
    outcome: Option<Result<(), CallError>>,
    credit: u64,
}

/// The progress that a call has made with one frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sent {
    Chunk {
        call: u64,
        bytes: usize,
        is_drained: bool,
    },
    End {
        call: u64,
    },
}

/// A message that the peer must not send. The link is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Violation(pub(super) &'static str);

impl Body {
    fn is_ready(&self) -> bool {
        if self.parts.is_empty() {
            self.outcome.is_some()
        } else {
            self.credit > 0
        }
    }

    fn take_chunk(&mut self) -> Bytes {
        let Some(part) = self.parts.front_mut() else {
            return Bytes::new();
        };
        let chunk = part.split_to(self.credit.min(part.len().min(CHUNK_BYTES) as u64) as usize);
        if part.is_empty() {
            self.parts.pop_front();
        }
        self.credit -= chunk.len() as u64;
        chunk
    }
}

impl Link {
    /// Each end chooses the first sequence number that it expects, so messages from an earlier link
    /// are useless.
    pub(super) fn new(first_sent: u64, first_received: u64) -> Self {
        Self {
            next_sent: first_sent,
            next_received: first_received,
            ..Self::default()
        }
    }

    /// Queues a frame ahead of all bodies.
    pub(super) fn send(&mut self, frame: Frame) {
        self.urgent.push_back(frame);
    }

    /// Starts a body, of which the receiver initially accepts `credit` bytes.
    pub(super) fn begin(&mut self, call: u64, credit: u64) {
        self.bodies.insert(
            call,
            Body {
                parts: VecDeque::new(),
                outcome: None,
                credit,
            },
        );
    }

    pub(super) fn write(&mut self, call: u64, part: Bytes) {
        if !part.is_empty() {
            self.update(call, |body| body.parts.push_back(part));
        }
    }

    /// Ends a body with its last part, or with an error that replaces the unsent parts.
    pub(super) fn finish(&mut self, call: u64, outcome: Result<Bytes, CallError>) {
        let outcome = outcome.map(|last| self.write(call, last));
        self.update(call, |body| {
            if outcome.is_err() {
                body.parts.clear();
            }
            body.outcome = Some(outcome);
        });
    }

    /// Drops the unsent part of a body.
    pub(super) fn discard(&mut self, call: u64) {
        self.bodies.remove(&call);
        self.ready.remove(call);
    }

    /// Whether the last frame of this call's body is still unsent.
    pub(super) fn is_sending(&self, call: u64) -> bool {
        self.bodies.contains_key(&call)
    }

    fn update(&mut self, call: u64, change: impl FnOnce(&mut Body)) {
        let Some(body) = self.bodies.get_mut(&call) else {
            return;
        };
        change(body);
        if body.is_ready() {
            self.ready.insert(call);
        }
    }

    /// Checks a message's sequence number and applies its flow control. Returns the remaining
    /// frames.
    pub(super) fn receive(
        &mut self,
        now: Time,
        sequence: u64,
        mut frames: Vec<Frame>,
    ) -> Result<Vec<Frame>, Violation> {
        if sequence != self.next_received {
            return Err(Violation("a message is out of sequence"));
        }
        self.next_received = sequence.wrapping_add(1);
        self.received += frames.iter().map(Frame::weight).sum::<u64>();
        if self.received - self.acknowledged >= CHUNK_BYTES as u64 {
            self.acknowledged = self.received;
            self.send(Frame::Ack {
                total: self.received,
            });
        }
        frames.retain(|frame| {
            match *frame {
                Frame::Ack { total } => self.window.acknowledge(now, total),
                Frame::Credit { call, bytes } => {
                    self.update(call, |body| body.credit = body.credit.saturating_add(bytes));
                }
                _ => return true,
            }
            false
        });
        Ok(frames)
    }

    /// Returns the next message to send, if any, and appends the progress of its calls to `sent`.
    pub(super) fn poll(&mut self, now: Time, sent: &mut Vec<Sent>) -> Option<Vec<u8>> {
        let mut frames = Vec::new();
        let mut weight = 0;
        while frames.len() < FRAMES_MAX
            && weight < CHUNK_BYTES as u64
            && let Some(frame) = self.urgent.pop_front().or_else(|| self.next_chunk(sent))
        {
            weight += frame.weight();
            frames.push(frame);
        }
        if frames.is_empty() {
            return None;
        }
        self.window.spend(now, weight);
        let sequence = self.next_sent;
        self.next_sent = sequence.wrapping_add(1);
        Some(wire::encode(&Message::Frames { sequence, frames }))
    }

    fn next_chunk(&mut self, sent: &mut Vec<Sent>) -> Option<Frame> {
        if !self.window.is_open() {
            return None;
        }
        // Every other turn goes to the newest call, so a lookup overtakes thousands of blocking
        // queries that woke up.
        self.is_turn_of_newest = !self.is_turn_of_newest;
        let call = if self.is_turn_of_newest {
            self.ready.pop_last()
        } else {
            self.ready.pop_next()
        }?;
        let body = self.bodies.get_mut(&call)?;
        let bytes = body.take_chunk();
        let is_drained = body.parts.is_empty();
        if let Some(outcome) = body.outcome.take_if(|_| is_drained) {
            self.bodies.remove(&call);
            sent.push(Sent::End { call });
            return Some(Frame::End {
                call,
                outcome: outcome.map(|()| bytes),
            });
        }
        if body.is_ready() {
            self.ready.insert(call);
        }
        sent.push(Sent::Chunk {
            call,
            bytes: bytes.len(),
            is_drained,
        });
        Some(Frame::Data { call, bytes })
    }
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
