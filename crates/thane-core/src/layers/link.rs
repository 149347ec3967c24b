//! A link: one lasting stream that carries many calls. Both ends use this type to frame and pace
//! what they send. Links connect cells, and carry the feeds of topics.
//!
//! A request or response travels in chunks, and calls take turns, so a large body does not hold up
//! a small one. Two limits apply to a sender. The receiver grants each call credit, so a slow
//! consumer stalls only its own call. The link's [`Window`] keeps the queue in the network short,
//! because a chunk cannot overtake what is already queued.

mod frames;
mod rotation;
#[cfg(test)]
mod tests;
mod window;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

pub use self::frames::CallError;
pub(crate) use self::frames::{FRAMES_MAX, Frame, Frames, Microseconds, Outcome};
pub(crate) use self::rotation::Rotation;
use self::window::Window;
use crate::util::time::Time;

/// Maximum number of body bytes in one frame. A message takes no further frames once it has this
/// size.
const CHUNK_BYTES: usize = 16 << 10;
/// On a link for bulk data, chunks grow with the window from the first size to the second.
const BULK_CHUNK_BYTES: [usize; 2] = [4 << 10, 128 << 10];

/// One end of a link.
#[derive(Debug, Default)]
pub(crate) struct Link {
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
    is_for_bulk: bool,
    window: Window,
    /// The total weight of the frames received, and how much of it has been acknowledged.
    received: u64,
    acknowledged: u64,
    /// When the last message arrived, and when the last one was sent. Both begin at the link's start.
    heard_at: Time,
    sent_at: Time,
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
pub(crate) enum Sent {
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
pub(crate) struct Violation(pub(crate) &'static str);

impl Body {
    fn is_ready(&self) -> bool {
        if self.parts.is_empty() {
            self.outcome.is_some()
        } else {
            self.credit > 0
        }
    }

    fn take_chunk(&mut self, bytes_max: usize) -> Bytes {
        let Some(part) = self.parts.front_mut() else {
            return Bytes::new();
        };
        let chunk = part.split_to(self.credit.min(part.len().min(bytes_max) as u64) as usize);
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
    pub(crate) fn new(now: Time, first_sent: u64, first_received: u64) -> Self {
        Self {
            next_sent: first_sent,
            next_received: first_received,
            heard_at: now,
            sent_at: now,
            ..Self::default()
        }
    }

    /// A link that may be full for hours, and share a slow line with other such links. Its window
    /// shrinks further, and all its calls are equal.
    pub(crate) fn for_bulk(now: Time, first_sequence: u64) -> Self {
        Self {
            is_for_bulk: true,
            window: Window::at_least(2 * BULK_CHUNK_BYTES[0] as u64),
            ..Self::new(now, first_sequence, first_sequence)
        }
    }

    pub(crate) const fn heard_at(&self) -> Time {
        self.heard_at
    }

    pub(crate) const fn sent_at(&self) -> Time {
        self.sent_at
    }

    /// Whether the window has room for another chunk.
    pub(crate) fn is_open(&self) -> bool {
        self.window.is_open()
    }

    pub(crate) fn chunk_bytes(&self) -> usize {
        let [least, most] = BULK_CHUNK_BYTES;
        if self.is_for_bulk {
            (self.window.size() as usize / 4).clamp(least, most)
        } else {
            CHUNK_BYTES
        }
    }

    /// Queues a frame ahead of all bodies.
    pub(crate) fn send(&mut self, frame: Frame) {
        self.urgent.push_back(frame);
    }

    /// Starts a body, of which the receiver initially accepts `credit` bytes.
    pub(crate) fn begin(&mut self, call: u64, credit: u64) {
        self.bodies.insert(
            call,
            Body {
                parts: VecDeque::new(),
                outcome: None,
                credit,
            },
        );
    }

    pub(crate) fn write(&mut self, call: u64, part: Bytes) {
        if !part.is_empty() {
            self.update(call, |body| body.parts.push_back(part));
        }
    }

    /// Ends a body with its last part, or with an error that replaces the unsent parts.
    pub(crate) fn finish(&mut self, call: u64, outcome: Result<Bytes, CallError>) {
        let outcome = outcome.map(|last| self.write(call, last));
        self.update(call, |body| {
            if outcome.is_err() {
                body.parts.clear();
            }
            body.outcome = Some(outcome);
        });
    }

    /// Drops the unsent part of a body.
    pub(crate) fn discard(&mut self, call: u64) {
        self.bodies.remove(&call);
        self.ready.remove(call);
    }

    /// Whether the last frame of this call's body is still unsent.
    pub(crate) fn is_sending(&self, call: u64) -> bool {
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

    /// Checks a message's sequence number, applies its flow control, and responds to pings. Returns
    /// the remaining frames.
    pub(crate) fn receive(
        &mut self,
        now: Time,
        sequence: u64,
        mut frames: Vec<Frame>,
    ) -> Result<Vec<Frame>, Violation> {
        if sequence != self.next_received {
            return Err(Violation("a message is out of sequence"));
        }
        self.next_received = sequence.wrapping_add(1);
        self.heard_at = now;
        self.received += frames.iter().map(Frame::weight).sum::<u64>();
        let smallest_chunk = if self.is_for_bulk {
            BULK_CHUNK_BYTES[0]
        } else {
            CHUNK_BYTES
        };
        if self.received - self.acknowledged >= smallest_chunk as u64 {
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
                Frame::Ping => self.send(Frame::Pong),
                _ => return true,
            }
            false
        });
        Ok(frames)
    }

    /// Returns the next message to send, if any, and appends the progress of its calls to `sent`.
    pub(crate) fn poll(&mut self, now: Time, sent: &mut Vec<Sent>) -> Option<Frames> {
        let mut frames = Vec::new();
        let mut weight = 0;
        while frames.len() < FRAMES_MAX
            && weight < self.chunk_bytes() as u64
            && let Some(frame) = self.urgent.pop_front().or_else(|| self.next_chunk(sent))
        {
            weight += frame.weight();
            frames.push(frame);
        }
        if frames.is_empty() {
            return None;
        }
        self.window.spend(now, weight);
        self.sent_at = now;
        let sequence = self.next_sent;
        self.next_sent = sequence.wrapping_add(1);
        Some(Frames { sequence, frames })
    }

    fn next_chunk(&mut self, sent: &mut Vec<Sent>) -> Option<Frame> {
        if !self.window.is_open() {
            return None;
        }
        // Every other turn goes to the newest call, so a lookup overtakes thousands of blocking
        // queries that woke up.
        self.is_turn_of_newest = !self.is_turn_of_newest && !self.is_for_bulk;
        let call = if self.is_turn_of_newest {
            self.ready.pop_last()
        } else {
            self.ready.pop_next()
        }?;
        let bytes_max = self.chunk_bytes();
        let body = self.bodies.get_mut(&call)?;
        let bytes = body.take_chunk(bytes_max);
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
