//! Optional data after a [`Question`] or an [`Answer`].
//!
//! Decoders ignore bytes after a message. A new trailer therefore needs no negotiation: a voter
//! of 0.1.4 handles the plain question, and the member notices that the answer has no trailer.

use bytes::Bytes;
use thane_core::consistent::{Position, SessionId};
use thane_wire::DecodeError;
use thane_wire::wire::{self, Form as _, Last, Most, Reader, Wire, Writer, wire};

use super::{Amendment, Answer, Question, SessionReport, Wanted, WriteMark};

/// The tag of a question that a voter relays to the leader. The member's question follows
/// unchanged.
const RELAYED: u8 = 10;

/// Information that a member adds to a question.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each flag is a separate field on the wire"
)]
pub struct Hints {
    /// The position of the member's replica. With [`Question::Ends`], this asks any voter to
    /// confirm the consistent keys with the leader.
    pub replica: Option<Position>,
    /// The highest revision that the member has seen. Voters that were restored from a backup
    /// continue above it.
    pub highest_revision: u64,
    /// A voter that the member cannot reach. If that voter is the leader, the receiver relays the
    /// question.
    pub unreachable: Option<String>,
    /// Whether the replica is empty and in the voter's own process. An empty snapshot then tells it
    /// to share the voter's keys.
    pub can_share: bool,
    /// The sessions on which the member wants a [`SessionReport`]: those that the question renews, or
    /// any with [`Question::Ends`].
    pub sessions: Vec<SessionId>,
    /// Whether a voter without a quorum may respond to this poll, because no other voter has one
    /// and a stale read is waiting.
    pub accepts_stale: bool,
    /// The parts that the member wants instead of commands, if its replica is partial.
    pub wanted: Option<Wanted>,
    /// Maximum size of the next part of a snapshot, if the member's line is slow.
    pub part_bytes: Option<u32>,
    /// The last write that the member knows in this group.
    pub last_write: Option<WriteMark>,
    /// Whether the member's replica applies transactions that
    /// [skip](crate::consistent::Command::allow_skipping) unchanged values.
    pub applies_skipping: bool,
    /// Whether the response to a write should have the outcomes of its commands.
    pub wants_outcomes: bool,
    /// Asks the voter to remember the `wanted` parts.
    pub amendment: Option<Amendment>,
}

/// A voter's evidence that its replica is current.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assurance {
    /// The leader that had a quorum.
    pub leader: String,
    /// The last revision that was committed at that time.
    pub revision: u64,
    /// The time since then, in milliseconds.
    pub age_ms: u64,
    /// Whether the member's replica has commands that the voters no longer have.
    pub is_diverged: bool,
}

wire! {
    struct Assurance { leader, revision, age_ms, is_diverged }
}

/// The encoding of [`Hints::sessions`].
type Sessions = Most<{ SessionReport::SESSIONS_MAX }>;

/// A trailing field is omitted if neither it nor a later one is set.
impl Wire for Hints {
    fn write(&self, w: &mut Writer<'_>) {
        self.replica.write(w);
        self.highest_revision.write(w);
        self.unreachable.write(w);

        // Without the first two, the last release takes this member for one that cannot apply large
        // transactions and capacities.
        let flags = [true, true, self.can_share];
        let is_longest = self.applies_skipping || self.wants_outcomes || self.amendment.is_some();
        let is_longer = self.part_bytes.is_some() || self.last_write.is_some() || is_longest;
        let is_long = self.accepts_stale || self.wanted.is_some() || is_longer;
        if self.sessions.is_empty() && !is_long {
            let count = flags.len() - usize::from(!self.can_share);
            return flags[..count].iter().for_each(|flag| flag.write(w));
        }
        for flag in flags {
            flag.write(w);
        }
        Sessions::write(&self.sessions, w);
        if is_long {
            self.accepts_stale.write(w);
            self.wanted.write(w);
        }
        if is_longer {
            self.part_bytes.write(w);
        }
        if !is_longest {
            return <Last>::write(&self.last_write, w);
        }
        self.last_write.write(w);
        self.applies_skipping.write(w);
        self.wants_outcomes.write(w);
        <Last>::write(&self.amendment, w);
    }

    fn read(r: &mut Reader<'_>, _field: &'static str) -> Result<Self, DecodeError> {
        let replica = Wire::read(r, "replica")?;
        let highest_revision = Wire::read(r, "highest_revision")?;
        let unreachable = Wire::read(r, "unreachable")?;
        let _always_set: [bool; 2] = [<Last>::read(r, "flags")?, <Last>::read(r, "flags")?];
        Ok(Self {
            replica,
            highest_revision,
            unreachable,
            can_share: <Last>::read(r, "can_share")?,
            sessions: <Last<Sessions>>::read(r, "sessions")?,
            accepts_stale: <Last>::read(r, "accepts_stale")?,
            wanted: <Last>::read(r, "wanted")?,
            part_bytes: <Last>::read(r, "part_bytes")?,
            last_write: <Last>::read(r, "last_write")?,
            applies_skipping: <Last>::read(r, "applies_skipping")?,
            wants_outcomes: <Last>::read(r, "wants_outcomes")?,
            amendment: <Last>::read(r, "amendment")?,
        })
    }
}

fn encode_with(message: &impl Wire, trailer: &impl Wire) -> Bytes {
    let mut bytes = wire::encode(message);
    trailer.write(&mut Writer::rpc(&mut bytes));
    bytes.into()
}

fn decode_with<M: Wire, T: Wire>(bytes: &Bytes) -> Result<(M, Option<T>), DecodeError> {
    let r = &mut Reader::of(bytes);
    let message = M::read(r, "message")?;
    // A refusal has a different trailer, which affects only the caller's error kind.
    Ok((
        message,
        if r.is_empty() {
            None
        } else {
            T::read(r, "trailer").ok()
        },
    ))
}

impl Hints {
    /// Encodes a question followed by these hints.
    pub fn after(&self, question: &Question) -> Bytes {
        encode_with(question, self)
    }

    /// Decodes a question and its hints, which may be absent.
    ///
    /// # Errors
    /// If the bytes are not a question.
    pub fn split(bytes: &Bytes) -> Result<(Question, Self), DecodeError> {
        decode_with(bytes).map(|(question, hints)| (question, hints.unwrap_or_default()))
    }
}

impl Assurance {
    /// Encodes an answer followed by this assurance.
    pub fn after(&self, answer: &Answer) -> Bytes {
        encode_with(answer, self)
    }

    /// Decodes an answer and its assurance, if it has one.
    ///
    /// # Errors
    /// If the bytes are not an answer.
    pub fn split(bytes: &Bytes) -> Result<(Answer, Option<Self>), DecodeError> {
        decode_with(bytes)
    }
}

/// Wraps a member's encoded question, so that the leader accepts it from a voter.
pub fn relay(question: &[u8]) -> Bytes {
    [&[RELAYED], question].concat().into()
}

/// Returns the member's question if [`relay`] produced these bytes.
pub fn relayed(bytes: &Bytes) -> Option<Bytes> {
    (bytes.first() == Some(&RELAYED)).then(|| bytes.slice(1..))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decoder_without_trailers_reads_the_plain_message() {
        let position = Position {
            epoch: 3,
            revision: 9,
        };
        let hints = Hints {
            replica: Some(position),
            highest_revision: 12,
            unreachable: Some("a".into()),
            ..Hints::default()
        };
        let question = Question::Follow {
            position,
            wait_ms: 5,
        };
        let bytes = hints.after(&question);
        assert_eq!(bytes[..], [8, 3, 9, 5, 3, 9, 12, 0xa1, b'a', 0xc3, 0xc3]);
        assert_eq!(Question::decode(&bytes).as_ref(), Ok(&question));
        assert_eq!(Hints::split(&bytes), Ok((question.clone(), hints.clone())));
        let hints = Hints {
            can_share: true,
            ..hints
        };
        assert_eq!(
            Hints::split(&hints.after(&question)),
            Ok((question.clone(), hints))
        );
        let hints = Hints {
            sessions: vec![SessionId::default()],
            ..Hints::default()
        };
        assert_eq!(
            Hints::split(&hints.after(&question)),
            Ok((question.clone(), hints))
        );
        assert_eq!(
            Hints::split(&question.encode()),
            Ok((question, Hints::default()))
        );
        assert_eq!(relayed(&relay(&bytes)).as_ref(), Some(&bytes));
        assert_eq!(relayed(&bytes), None);
        assert!(
            Question::decode(&relay(&bytes)).is_err(),
            "a relayed question must differ from a direct one"
        );

        let assurance = Assurance {
            leader: "b".into(),
            revision: 9,
            age_ms: 40,
            is_diverged: false,
        };
        let answer = Answer::Ends(vec![10]);
        let bytes = assurance.after(&answer);
        assert_eq!(bytes[..], [2, 0x91, 10, 0xa1, b'b', 9, 40, 0xc2]);
        assert_eq!(Answer::decode(&bytes).as_ref(), Ok(&answer));
        assert_eq!(
            Assurance::split(&bytes),
            Ok((answer.clone(), Some(assurance)))
        );
        assert_eq!(Assurance::split(&answer.encode()), Ok((answer, None)));
    }
}
