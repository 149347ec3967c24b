//! The `MessagePack` encoding of openraft's types, which is the same on the wire and on disk.
//!
//! Neither these types nor the trait [`Wire`] belong to this crate, so they share one [form](Form).

use std::sync::Arc;

use bytes::Bytes;
use openraft::BasicNode;
use openraft::entry::EntryPayload;
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use thane::CollectExt;
use thane::topics::Sender;
use thane_wire::DecodeError;
use thane_wire::wire::{
    Form, Last, Maybe, Plain, Reader, SHORT_MESSAGE_BYTES, UNKNOWN, Unbounded, Wire as _, Writer,
};

use crate::types::{
    AppendEntriesResponse, Entry, LeaderId, LogCommand, LogId, Membership, SnapshotMeta,
    StoredMembership, TypeConfig, Vote,
};

/// Encodes an openraft value for storage.
pub(crate) fn encode<T>(value: &T) -> Bytes
where
    RaftForm: Form<T>,
{
    let mut out = Vec::with_capacity(SHORT_MESSAGE_BYTES);
    RaftForm::write(value, &mut Writer::rpc(&mut out));
    out.into()
}

/// Encodes `head`, followed by `body` as a byte string. This reuses the buffer of `body`, which may
/// be a whole snapshot.
pub(crate) fn wrap(head: impl FnOnce(&mut Writer<'_>), body: Bytes) -> Vec<u8> {
    let mut prefix = Vec::new();
    let mut out = Vec::from(body);
    let w = &mut Writer::rpc(&mut prefix);
    head(w);
    w.bytes_header(out.len());
    out.reserve_exact(prefix.len());
    out.splice(..0, prefix);
    out
}

/// Decodes a stored openraft value.
pub(crate) fn decode<T>(row: &Bytes) -> Result<T, DecodeError>
where
    RaftForm: Form<T>,
{
    RaftForm::read(&mut Reader::of(row), "row")
}

/// The form of openraft's types. Their value counts are unused, because messages between voters are
/// not [parts](thane_wire::wire::write_part).
#[derive(Debug)]
pub(crate) struct RaftForm;

/// Defines the form of structs, which is their fields in the listed order.
macro_rules! structs {
    ($($name:ident $(<$of:ty>)? { $($field:ident: $form:ty),+ })+) => { $(
        impl Form<$name $(<$of>)?> for RaftForm {
            fn write(value: &$name $(<$of>)?, w: &mut Writer<'_>) {
                $(<$form as Form<_>>::write(&value.$field, w);)+
            }

            fn read(r: &mut Reader<'_>, _field: &'static str) -> Result<$name $(<$of>)?, DecodeError> {
                $(let $field = <$form as Form<_>>::read(r, stringify!($field))?;)+
                Ok($name { $($field),+ })
            }
        }
    )+ };
}

structs! {
    LeaderId { term: Plain, node_id: Plain }
    Vote { leader_id: RaftForm, committed: Plain }
    VoteRequest<TypeConfig> { vote: RaftForm, last_log_id: RaftForm, leadership_transfer_from: Last<RaftForm> }
    VoteResponse<TypeConfig> { vote: RaftForm, vote_granted: Plain, last_log_id: RaftForm }
    AppendEntriesRequest<TypeConfig> {
        vote: RaftForm, prev_log_id: RaftForm, leader_commit: RaftForm, entries: Unbounded<RaftForm>
    }
    SnapshotMeta { last_log_id: RaftForm, last_membership: RaftForm, snapshot_id: Plain }
}

impl Form<LogId> for RaftForm {
    fn write(LogId { leader_id, index }: &LogId, w: &mut Writer<'_>) {
        Self::write(leader_id, w.array(3));
        w.uint(*index);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<LogId, DecodeError> {
        match r.array(field)? {
            Some(3) => Ok(LogId::new(Self::read(r, "leader")?, r.u64("index")?)),
            _ => Err(DecodeError::Malformed(
                "a log position must have three fields",
            )),
        }
    }
}

impl Form<Option<LogId>> for RaftForm {
    fn write(log_id: &Option<LogId>, w: &mut Writer<'_>) {
        Maybe::<Self>::write(log_id, w);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Option<LogId>, DecodeError> {
        Maybe::<Self>::read(r, field)
    }
}

impl Form<Option<Vote>> for RaftForm {
    fn write(vote: &Option<Vote>, w: &mut Writer<'_>) {
        Maybe::<Self>::write(vote, w);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Option<Vote>, DecodeError> {
        Maybe::<Self>::read(r, field)
    }
}

impl Form<Membership> for RaftForm {
    fn values(_members: &Membership) -> usize {
        2
    }

    fn write(members: &Membership, w: &mut Writer<'_>) {
        w.array(members.get_joint_config().len());
        for voters in members.get_joint_config() {
            w.array(voters.len());
            for voter in voters {
                w.uint(*voter);
            }
        }
        w.array(members.nodes().count());
        for (disk, node) in members.nodes() {
            w.uint(*disk).str(&node.addr);
        }
    }

    fn read(r: &mut Reader<'_>, _field: &'static str) -> Result<Membership, DecodeError> {
        let voters = r.list(|r| Ok(r.list(|r| r.u64("voter"))?.into_iter().collect_set()))?;
        let nodes = r.list(|r| Ok((r.u64("disk")?, BasicNode::new(r.str("name")?))))?;
        let nodes = nodes.into_iter().collect_map();
        Membership::new(voters, nodes).or(Err(DecodeError::Malformed("a voter has no name")))
    }
}

impl Form<StoredMembership> for RaftForm {
    fn values(_members: &StoredMembership) -> usize {
        3
    }

    fn write(members: &StoredMembership, w: &mut Writer<'_>) {
        Self::write(members.log_id(), w);
        Self::write(members.membership(), w);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<StoredMembership, DecodeError> {
        Ok(StoredMembership::new(
            Self::read(r, field)?,
            Self::read(r, field)?,
        ))
    }
}

/// The kinds of entries other than [`LogCommand`], whose numbers follow these.
mod kind {
    pub(super) const BLANK: u8 = 0;
    pub(super) const MEMBERS: u8 = 1;
}

impl Form<Entry> for RaftForm {
    fn values(entry: &Entry) -> usize {
        1 + match &entry.payload {
            EntryPayload::Blank => 1,
            EntryPayload::Membership(members) => 1 + Self::values(members),
            EntryPayload::Normal(command) => command.values(),
        }
    }

    fn write(entry: &Entry, w: &mut Writer<'_>) {
        Self::write(&entry.log_id, w);
        match &entry.payload {
            EntryPayload::Blank => _ = w.uint(kind::BLANK),
            EntryPayload::Membership(members) => Self::write(members, w.uint(kind::MEMBERS)),
            EntryPayload::Normal(command) => command.write(w),
        }
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Entry, DecodeError> {
        let log_id = Self::read(r, field)?;
        let begin = *r;
        let payload = match r.u8("kind")? {
            kind::BLANK => EntryPayload::Blank,
            kind::MEMBERS => EntryPayload::Membership(Self::read(r, "members")?),
            _ => {
                *r = begin;
                EntryPayload::Normal(Arc::new(LogCommand::read(r, "command")?))
            }
        };
        Ok(Entry { log_id, payload })
    }
}

impl Form<AppendEntriesResponse> for RaftForm {
    fn values(response: &AppendEntriesResponse) -> usize {
        match response {
            AppendEntriesResponse::Success | AppendEntriesResponse::Conflict => 1,
            AppendEntriesResponse::PartialSuccess(_) => 2,
            AppendEntriesResponse::HigherVote(vote) => 1 + Self::values(vote),
        }
    }

    fn write(response: &AppendEntriesResponse, w: &mut Writer<'_>) {
        match response {
            AppendEntriesResponse::Success => _ = w.uint(0_u8),
            AppendEntriesResponse::PartialSuccess(log_id) => Self::write(log_id, w.uint(1_u8)),
            AppendEntriesResponse::Conflict => _ = w.uint(2_u8),
            AppendEntriesResponse::HigherVote(vote) => Self::write(vote, w.uint(3_u8)),
        }
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<AppendEntriesResponse, DecodeError> {
        Ok(match r.u8(field)? {
            0 => AppendEntriesResponse::Success,
            1 => AppendEntriesResponse::PartialSuccess(Self::read(r, "last")?),
            2 => AppendEntriesResponse::Conflict,
            3 => AppendEntriesResponse::HigherVote(Self::read(r, "vote")?),
            _ => return Err(UNKNOWN),
        })
    }
}

/// The form of a publisher whose name is not validated, because a voter must be able to read
/// whatever an earlier version logged.
#[derive(Debug)]
pub(crate) struct Unchecked;

impl Form<Sender> for Unchecked {
    fn values(_sender: &Sender) -> usize {
        2
    }

    fn write(Sender { member, life }: &Sender, w: &mut Writer<'_>) {
        w.str(member).uint(*life);
    }

    fn read(r: &mut Reader<'_>, _field: &'static str) -> Result<Sender, DecodeError> {
        Ok(Sender {
            member: r.str("sender")?.into(),
            life: r.u32("life")?,
        })
    }
}
