//! What the two directions of a [paced](thane_wire::paced) stream share.

use std::io;
use std::sync::Mutex;

use thane_wire::paced::{Header, Received};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::window::{Allowance, UnknownChunk, Window};
use crate::sync::lock;

/// The reader of a stream reports the peer's frames here, and the writer asks what to send.
#[derive(Debug)]
pub(super) struct Pacer {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug)]
struct State {
    /// `None` once the peer has stopped sending, because it can no longer acknowledge anything.
    window: Option<Window>,
    acks_owed: usize,
}

impl Pacer {
    pub(super) fn new() -> Self {
        let state = State {
            window: Some(Window::new(Instant::now())),
            acks_owed: 0,
        };
        Self {
            state: Mutex::new(state),
            changed: Notify::new(),
        }
    }

    /// Returns the header of the next frame, given that this many bytes are waiting. Returns `None`
    /// if nothing may be sent until the pacer has [changed](Pacer::changed).
    pub(super) fn next_frame(&self, waiting: usize) -> Option<Header> {
        let mut state = lock(&self.state);
        let allowance = match &mut state.window {
            _ if waiting == 0 => Allowance::default(),
            Some(window) => window.take(waiting, Instant::now()),
            None => Allowance {
                bytes: waiting.min(Header::LENGTH_MAX),
                ends_chunk: false,
            },
        };
        let acks = state.acks_owed.min(Header::ACKS_MAX.into());
        state.acks_owed -= acks;
        (allowance.bytes > 0 || acks > 0).then_some(Header {
            acks: acks as u8,
            wants_ack: allowance.ends_chunk,
            length: allowance.bytes,
        })
    }

    /// Whether the peer has yet to acknowledge a frame.
    pub(super) fn is_waiting(&self) -> bool {
        let state = lock(&self.state);
        state.window.as_ref().is_some_and(Window::is_waiting)
    }

    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    pub(super) fn receive(&self, received: &Received) -> io::Result<()> {
        if received.acks == 0 && received.acks_wanted == 0 {
            return Ok(());
        }
        let mut state = lock(&self.state);
        state.acks_owed = state.acks_owed.saturating_add(received.acks_wanted);
        if let Some(window) = &mut state.window {
            let now = Instant::now();
            for _ in 0..received.acks {
                window.acknowledge(now).map_err(|UnknownChunk| {
                    io::Error::other("the peer acknowledged data that was never sent")
                })?;
            }
        }
        self.changed.notify_one();
        Ok(())
    }

    pub(super) fn peer_ended(&self) {
        let mut state = lock(&self.state);
        state.window = None;
        // The peer may have closed its socket, and would respond with a reset.
        state.acks_owed = 0;
        self.changed.notify_one();
    }
}
