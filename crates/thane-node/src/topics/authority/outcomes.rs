//! The outcomes of commands, which follow the leader's response to a partial replica's writes.

use bytes::Bytes;
use thane_core::consistent::Outcome;
use thane_core::topics::limits::BATCH_MESSAGES_MAX;
use thane_wire::wire::{self, Most, Wire as _, Writer, wire};

use super::{Answer, WriteMark};
use crate::consistent::Replica;

/// Maximum size of the outcomes in one response, besides [`COMMAND_BYTES`] each. Renewals share its
/// connection, and a line of 64 kbit/s carries this much in a second.
const SHARED_BYTES: usize = 8 << 10;
/// The size that each command adds to that. It covers a write to a key of usual length.
const COMMAND_BYTES: usize = 128;
/// The approximate size of a pair without its key and value.
const PAIR_BYTES: usize = 32;

/// The outcome of each command in a request, unless it is too large for the response.
#[derive(Debug, Default)]
pub struct Outcomes {
    pub(crate) first: u64,
    pub(crate) all: Vec<Option<Outcome>>,
}

wire! {
    struct Outcomes { first, all: Most<BATCH_MESSAGES_MAX> }
}

/// Subtracts the size of an outcome from `room`, if it fits.
fn fits(outcome: &Outcome, room: &mut usize) -> bool {
    let Outcome::Done(pairs) = outcome else {
        return true;
    };
    let mut sizes = pairs
        .iter()
        .map(|it| it.key.len() + it.value.len() + PAIR_BYTES);
    let rest = sizes.try_fold(*room, usize::checked_sub);
    rest.inspect(|rest| *room = *rest).is_some()
}

impl Outcomes {
    /// Appends the outcomes of this many commands to a response, if it says that they were committed.
    pub fn append(response: Bytes, commands: usize, replica: &Replica) -> Bytes {
        let decoded = wire::decode::<(Answer, WriteMark)>(&response);
        let Ok((Answer::Published { firsts, .. }, _)) = decoded else {
            return response;
        };
        let first = firsts.first().copied().unwrap_or_default();
        let count = commands.min(BATCH_MESSAGES_MAX);
        let mut room = SHARED_BYTES + COMMAND_BYTES * count;
        let all = (first..)
            .take(count)
            .map(|revision| replica.outcome_if(revision, |outcome| fits(outcome, &mut room)));
        let mut bytes = Vec::from(response);
        let all = all.collect();
        Self { first, all }.write(&mut Writer::rpc(&mut bytes));
        bytes.into()
    }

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
