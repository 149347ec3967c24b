//! A leader's side of [`Outcomes`]: selects those that fit into its response.

use bytes::Bytes;
use thane_core::consistent::Outcome;
use thane_core::topics::limits::BATCH_MESSAGES_MAX;
use thane_wire::wire::{self, Wire as _, Writer};

use super::Replica;
use crate::topics::authority::{Answer, Outcomes, WriteMark};

/// Maximum size of the outcomes in one response, besides [`COMMAND_BYTES`] each. Renewals share its
/// connection, and a line of 64 kbit/s carries this much in a second.
const SHARED_BYTES: usize = 8 << 10;
/// The size that each command adds to that. It covers a write to a key of usual length.
const COMMAND_BYTES: usize = 128;
/// The approximate size of a pair without its key and value.
const PAIR_BYTES: usize = 32;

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

impl Replica {
    /// Appends the outcomes of this many commands to a response, if it says that they were committed.
    pub fn append_outcomes(&self, response: Bytes, commands: usize) -> Bytes {
        let decoded = wire::decode::<(Answer, WriteMark)>(&response);
        let Ok((Answer::Published { firsts, .. }, _)) = decoded else {
            return response;
        };
        let first = firsts.first().copied().unwrap_or_default();
        let count = commands.min(BATCH_MESSAGES_MAX);
        let mut room = SHARED_BYTES + COMMAND_BYTES * count;
        let all = (first..)
            .take(count)
            .map(|revision| self.outcome_if(revision, |outcome| fits(outcome, &mut room)));
        let mut bytes = Vec::from(response);
        let all = all.collect();
        Outcomes { first, all }.write(&mut Writer::rpc(&mut bytes));
        bytes.into()
    }
}
