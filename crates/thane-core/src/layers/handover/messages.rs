//! The packets between a stopping member and its receivers. The receiver keeps no state, and the
//! stopping member repeats its request until it has the response that it needs.

use std::sync::Arc;

use thane_wire::wire::{Byte, wire};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Message {
    Request(Request),
    Response(Response),
}

/// Asks whether a member can take a layer's data, or whether it has stored that data. It also
/// reports that the sender is stopping.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) by: Arc<str>,
    pub(super) layer: u8,
    /// 0 before the data has been delivered, and a random number afterward.
    pub(super) round: u32,
    /// The barrier from an earlier response in this round, or 0.
    pub(super) barrier: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Response {
    pub(super) by: Arc<str>,
    pub(super) layer: u8,
    pub(super) round: u32,
    /// Changes when the sender restarts, and so loses what it had not stored.
    pub(super) run: u32,
    pub(super) state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// The member has stored everything that it had at the round's first request.
    Ready,
    /// It is writing that data to its disk, and has `backlog` items left.
    Writing {
        barrier: u64,
        backlog: u64,
    },
    Stopping,
    /// Its disk is failing, or its replica is full.
    Unable,
}

wire! {
    enum Message { 1 Request(request), 2 Response(response) }
    struct Request { by, layer: Byte, round, barrier }
    struct Response { by, layer: Byte, round, run, state }
    enum State { 1 Ready, 2 Writing { barrier, backlog }, 3 Stopping, 4 Unable }
}
