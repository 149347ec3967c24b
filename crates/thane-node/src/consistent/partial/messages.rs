//! A voter's response to a partial replica's [request](crate::topics::authority::wanted).

use std::sync::Arc;

use bytes::Bytes;
use thane_core::consistent::limits::{DELAYS_MAX, SESSIONS_MAX};
use thane_core::consistent::{LockDelay, Outcome, Pair, Session, SessionId, Summary};
use thane_wire::wire::{self, Last, Most, Unbounded, Wire as _, Writer, wire};

use crate::topics::authority::Assurance;
use crate::topics::authority::wanted::{OUTCOMES_MAX, PARTS_MAX};

/// The first byte of a response with an excerpt. Answers and the replies of a restore have lower ones.
const EXCERPT: u8 = 30;

/// The changes to the wanted parts, up to the revision of its summary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Excerpt {
    pub(super) summary: Summary,
    /// The voter's estimate of the timestamp that a command would get now.
    pub(super) time: u64,
    /// The revision at which any session was last opened or ended.
    pub(super) sessions_changed: u64,
    /// Whether the replica has commands that the voters no longer have. The excerpt then assumes
    /// that it has no keys.
    pub(super) is_reset: bool,
    pub(super) outcomes: Vec<OutcomePage>,
    /// All lock delays in the examined parts, if they may differ from the replica's.
    pub(super) delays: Option<Delays>,
    pub(super) groups: Vec<Group>,
    pub(super) ranges: Vec<Range>,
    /// Where the response became full, if it did.
    pub(super) cut: Option<Cut>,
    /// `None` unless the poll had an amendment that the voter could read.
    pub(super) receipt: Option<Receipt>,
}

/// The response to an [`Amendment`](crate::topics::authority::Amendment).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Receipt {
    /// Whether the voter remembers the set. If not, it has examined only the parts that the poll names.
    pub(super) is_kept: bool,
    /// The numbers of the other parts that may have changed. They precede the asks, for the indexes in
    /// this excerpt.
    pub(super) changed: Vec<u64>,
    /// The size of the prefix in which the response was cut.
    pub(super) cut_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Delays {
    pub(super) all: Vec<(Arc<str>, LockDelay)>,
}

/// An outcome, or some of its pairs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct OutcomePage {
    pub(super) revision: u64,
    /// `None` if the voter no longer has it.
    pub(super) outcome: Option<Outcome>,
    pub(super) is_last: bool,
}

/// All sessions in a group whose digest differs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Group {
    /// The index of the `Ask`.
    pub(super) ask: u32,
    pub(super) number: u32,
    pub(super) sessions: Vec<HeldSession>,
    /// For a single session that has ended: whether its lease has run out.
    pub(super) has_expired: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HeldSession {
    pub(super) id: SessionId,
    pub(super) session: Session,
    /// Without their values.
    pub(super) locks: Vec<Pair>,
}

/// The changes to consecutive keys of one part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Range {
    /// The index of the `Ask`.
    pub(super) ask: u32,
    /// The key before the first, unless the range starts with the part.
    pub(super) after: Option<Arc<str>>,
    /// The last key, unless the range ends with the part.
    pub(super) until: Option<Arc<str>>,
    /// Whether `pairs` has all keys of the range, instead of those that have changed.
    pub(super) is_whole: bool,
    pub(super) pairs: Vec<Pair>,
    pub(super) deleted: Vec<Arc<str>>,
    /// A revision at or after the last deletion in the part.
    pub(super) deleted_until: u64,
}

/// The end of a full response. It has all changes before this point, and none after it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Cut {
    /// The index of the first `Ask` that is incomplete.
    pub(super) ask: u32,
    /// Its last key that is up to date, if any is.
    pub(super) reached: Option<Arc<str>>,
}

wire! {
    struct Excerpt { summary, time, sessions_changed, is_reset, outcomes: Most<OUTCOMES_MAX>, delays, groups: Unbounded, ranges: Unbounded, cut, receipt: Last }
    struct Receipt { is_kept, changed: Most<{ 2 * PARTS_MAX }>, cut_bytes }
    struct Delays { all: Most<DELAYS_MAX> }
    struct OutcomePage { revision, outcome, is_last }
    struct Group { ask, number, sessions: Most<SESSIONS_MAX>, has_expired }
    struct HeldSession { id, session, locks: Unbounded }
    struct Range { ask, after, until, is_whole, pairs: Unbounded, deleted: Unbounded, deleted_until }
    struct Cut[2] { ask, reached }
}

impl Excerpt {
    /// Whether the replica would change in more than its revision.
    pub fn has_changes(&self) -> bool {
        let has_suspects = self
            .receipt
            .as_ref()
            .is_some_and(|it| !it.changed.is_empty());
        let changes_holdings = self.is_reset || self.cut.is_some() || has_suspects;
        let changes_contents =
            self.delays.is_some() || !self.groups.is_empty() || !self.ranges.is_empty();
        changes_holdings || changes_contents || !self.outcomes.is_empty()
    }

    /// Encodes a response.
    pub fn encode(&self, assurance: &Assurance) -> Bytes {
        let mut bytes = vec![EXCERPT];
        let w = &mut Writer::rpc(&mut bytes);
        assurance.write(w);
        self.write(w);
        bytes.into()
    }

    /// Decodes a response. Returns `None` if it is of another kind.
    pub(in crate::consistent) fn in_response(
        response: &Bytes,
    ) -> Option<Result<(Assurance, Self), thane_wire::DecodeError>> {
        (response.first() == Some(&EXCERPT)).then(|| wire::decode(&response.slice(1..)))
    }
}
