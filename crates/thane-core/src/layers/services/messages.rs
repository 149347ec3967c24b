//! The wire format of the catalog: messages in packets, in state exchanges, and in anti-entropy
//! sessions.

use std::sync::Arc;

use thane_wire::wire::{Flat, Last, Most, wire};

use super::contents::GROUPS;
use super::owner::{Change, Dot};
use crate::layers::replication::{self, Behind, MessagePart, Wait};

pub(crate) type Message = replication::Message<Part>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Part {
    // ---- in packets ----
    /// A change, and the number of hops that it has traveled.
    Update {
        hops: u32,
        owner: Arc<str>,
        change: Change,
    },
    /// The sender has this change.
    Offer {
        hops: u32,
        owner: Arc<str>,
        dot: Dot,
    },
    /// Requests a change that was offered.
    Ask { owner: Arc<str>, dot: Dot },
    /// The sender has seen a change that does not fit in a packet, or a new life of the owner. The
    /// receiver fetches it in a session.
    Notice {
        hops: u32,
        owner: Arc<str>,
        dot: Dot,
    },
    /// The sender's digest, for comparison.
    Compare(u64),
    /// The digests are equal.
    Same,
    /// The digests differ, and this is the sender's.
    Differ(u64),
    /// The sender's copy of the receiver's records: the last change that it has seen, and the
    /// records' digest.
    Known { seen: Dot, digest: u64 },
    // ---- in sessions ----
    /// The hashes of all owner groups. The reply summarizes each owner that sorts after this name
    /// in a group that differs.
    Groups { after: Arc<str>, sums: Vec<u64> },
    /// Requests the summary of one owner.
    Show(Arc<str>),
    /// The sender's state for an owner: the change up to which it has seen every change, the
    /// digest, and the dots of all records.
    Summary {
        owner: Arc<str>,
        seen: Dot,
        digest: u64,
        dots: Vec<Dot>,
    },
    /// The summaries of owners that sort after this name did not fit.
    Later(Arc<str>),
    /// Requests the records with these dots.
    Want { owner: Arc<str>, dots: Vec<Dot> },
    /// A record.
    Record { owner: Arc<str>, change: Change },
    // ---- in comparisons of any kind ----
    /// The sender is loading or stale, so a matching digest proves nothing.
    Behind { has_own_data: bool, wait: Wait },
}

wire! {
    enum Part {
        1 Update { hops, owner, change },
        2 Offer { hops, owner, dot },
        3 Ask { owner, dot },
        4 Notice { hops, owner, dot },
        5 Compare(digest),
        6 Same,
        7 Differ(digest),
        8 Known { seen, digest },
        9 Groups { after, sums: Most<GROUPS> },
        10 Show(owner),
        11 Summary { owner, seen, digest, dots: Flat<2> },
        12 Later(owner),
        13 Want { owner, dots: Flat<2> },
        14 Record { owner, change },
        15 Behind { has_own_data, wait: Last }
    }
}

impl From<Behind> for Part {
    fn from(Behind { has_own_data, wait }: Behind) -> Self {
        Self::Behind { has_own_data, wait }
    }
}

impl MessagePart for Part {
    const MALFORMED: (&'static str, &'static str) = (
        "services_turn",
        "dropped a malformed services message from a member",
    );

    fn as_behind(&self) -> Option<Behind> {
        if let Self::Behind { has_own_data, wait } = *self {
            Some(Behind { has_own_data, wait })
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use thane_wire::wire::Writer;

    use super::*;

    #[test]
    fn messages_are_read_as_they_are_written() {
        let dot = Dot {
            life: 1 << 41,
            number: 7,
        };
        let owner = Arc::<str>::from("web-1");
        let change = |record| Change {
            id: "web".into(),
            dot,
            record,
        };
        let parts = vec![
            Part::Update {
                hops: 1,
                owner: Arc::clone(&owner),
                change: change(Some("blue".into())),
            },
            Part::Update {
                hops: 0,
                owner: Arc::clone(&owner),
                change: change(None),
            },
            Part::Offer {
                hops: 2,
                owner: Arc::clone(&owner),
                dot,
            },
            Part::Ask {
                owner: Arc::clone(&owner),
                dot,
            },
            Part::Notice {
                hops: 3,
                owner: Arc::clone(&owner),
                dot,
            },
            Part::Compare(u64::MAX),
            Part::Same,
            Part::Differ(0),
            Part::Known {
                seen: dot,
                digest: 5,
            },
            Part::Groups {
                after: "".into(),
                sums: vec![9; GROUPS],
            },
            Part::Show(Arc::clone(&owner)),
            Part::Summary {
                owner: Arc::clone(&owner),
                seen: dot,
                digest: 6,
                dots: vec![dot, dot],
            },
            Part::Later(Arc::clone(&owner)),
            Part::Want {
                owner: Arc::clone(&owner),
                dots: vec![dot],
            },
            Part::Record {
                owner,
                change: change(Some("blue".into())),
            },
            Part::Behind {
                has_own_data: true,
                wait: Wait::None,
            },
        ];
        let mut message = Message::by("ada");
        assert!(message.is_empty());
        for part in &parts {
            message.push(part);
        }
        let mut bytes = message.into_bytes();
        // A part from a later release.
        Writer::rpc(&mut bytes).array(2).uint(200_u8).str("news");
        assert_eq!(Message::read(&bytes), Ok(("ada", parts)));
    }
}
