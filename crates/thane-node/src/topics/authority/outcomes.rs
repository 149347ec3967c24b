//! The outcomes of commands, which follow the leader's response to a partial replica's writes.

use bytes::Bytes;
use thane_core::consistent::Outcome;
use thane_core::topics::limits::BATCH_MESSAGES_MAX;
use thane_wire::wire::{self, Most, wire};

use super::{Answer, WriteMark};

/// The outcome of each command in a request, unless it is too large for the response.
#[derive(Debug, Default)]
pub(crate) struct Outcomes {
    pub(crate) first: u64,
    pub(crate) all: Vec<Option<Outcome>>,
}

wire! {
    struct Outcomes { first, all: Most<BATCH_MESSAGES_MAX> }
}

impl Outcomes {
    /// Returns the outcomes that follow a response.
    pub(crate) fn in_response(response: &Bytes) -> Option<Self> {
        let (_, outcomes) = wire::decode::<((Answer, WriteMark), Self)>(response).ok()?;
        Some(outcomes)
    }

    /// Removes and returns the outcome of the command with this revision.
    pub(crate) fn take(&mut self, revision: u64) -> Option<Outcome> {
        let index = usize::try_from(revision.checked_sub(self.first)?).ok()?;
        self.all.get_mut(index)?.take()
    }
}
