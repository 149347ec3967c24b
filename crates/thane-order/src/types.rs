//! Raft's types, and the messages between voters.
//!
//! Appending fields to a list and adding new kinds are both compatible changes.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use openraft::BasicNode;
use openraft::entry::EntryPayload;
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use openraft::type_config::alias;
use thane::consistent::{Command, RestoreStep, SessionId};
use thane::topics::Sender;
use thane::topics::authority::{Item, KEYS_TOPIC, WriteMark};
use thane_wire::DecodeError;
use thane_wire::wire::{self, Last, Unbounded, Wire as _, Writer, wire};

use crate::forms::{RaftForm, Unchecked};
use crate::leases::Mark;
use crate::sequencer::Outcome;

/// Raft's node ID. It identifies the disk rather than the member: a voter that has lost its disk
/// has forgotten its votes, so it must return as a new node.
pub(crate) type DiskId = u64;
/// The seed of an Ed25519 key that a group signs with.
pub(crate) type KeySeed = [u8; 32];

openraft::declare_raft_types!(
    /// Openraft's type configuration.
    pub(crate) TypeConfig:
        D = Arc<LogCommand>,
        R = Vec<Outcome>,
        NodeId = DiskId,
        Node = BasicNode,
);

pub(crate) type Entry = alias::EntryOf<TypeConfig>;
pub(crate) type LeaderId = alias::LeaderIdOf<TypeConfig>;
pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<DiskId, BasicNode>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;

/// The ID of a term's leader or candidate.
pub(crate) const fn leader_id(term: u64, node_id: DiskId) -> LeaderId {
    LeaderId { term, node_id }
}

/// The position of a snapshot in the log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SnapshotMeta {
    pub(crate) last_log_id: Option<LogId>,
    pub(crate) last_membership: StoredMembership,
    /// Identifies the snapshot that a part belongs to.
    pub(crate) snapshot_id: String,
}

impl From<alias::SnapshotMetaOf<TypeConfig>> for SnapshotMeta {
    fn from(meta: alias::SnapshotMetaOf<TypeConfig>) -> Self {
        let snapshot_id = meta
            .last_log_id
            .map_or_else(String::new, |log_id| log_id.to_string());
        Self {
            last_log_id: meta.last_log_id,
            last_membership: meta.last_membership,
            snapshot_id,
        }
    }
}

impl From<SnapshotMeta> for alias::SnapshotMetaOf<TypeConfig> {
    fn from(
        SnapshotMeta {
            last_log_id,
            last_membership,
            ..
        }: SnapshotMeta,
    ) -> Self {
        Self {
            last_log_id,
            last_membership,
        }
    }
}

/// A command of the replicated state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LogCommand {
    /// Assign sequence numbers to these messages.
    Order {
        /// The leader's Unix time in milliseconds.
        time: u64,
        proposals: Vec<Proposal>,
    },
    /// Sign with this key from now on.
    Key { seed: KeySeed, made: u64 },
    /// Like [`LogCommand::Order`], but with commands for the consistent keys. Voters on earlier
    /// versions cannot read it, which is intended because they would not apply the commands.
    Decide {
        time: u64,
        proposals: Vec<Proposal>,
        /// The leader's own commands, which are applied first.
        own: Vec<Bytes>,
        /// Revisions continue above this one.
        above: u64,
    },
    /// A step in restoring the consistent keys from a backup.
    Restore { time: u64, step: RestoreStep },
    /// Like [`LogCommand::Decide`], but with a large transaction.
    DecideLarge { time: u64, proposals: Vec<Proposal> },
    /// The leader's command that starts an epoch with a new capacity.
    Resize { time: u64, own: Bytes, above: u64 },
    /// Makes all topics continue above this number and their own, because a recovery may have lost
    /// some. Voters before
    /// [`LOG_VERSION`] 6 cannot read it.
    Jump { above: u64 },
    /// Like [`LogCommand::Decide`], but with a transaction that [skips](Command::allow_skipping)
    /// unchanged values. Voters before [`LOG_VERSION`] 7 cannot read it.
    DecideSkipping { time: u64, proposals: Vec<Proposal> },
}

impl fmt::Display for LogCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} proposals", self.proposals().len())
    }
}

impl LogCommand {
    /// Builds the log entry for these proposals, in the oldest format that can represent them.
    pub(crate) fn of_proposals(time: u64, proposals: Vec<Proposal>) -> Self {
        let has_command = |is_meant: fn(&Bytes) -> bool| {
            proposals.iter().flat_map(Proposal::commands).any(is_meant)
        };
        if has_command(|it| Command::skipping_in(it).is_some()) {
            Self::DecideSkipping { time, proposals }
        } else if has_command(|it| Command::is_admitted(it)) {
            Self::DecideLarge { time, proposals }
        } else if proposals.iter().any(Proposal::has_commands) {
            Self::Decide {
                time,
                proposals,
                own: Vec::new(),
                above: 0,
            }
        } else {
            Self::Order { time, proposals }
        }
    }

    /// The first [`LOG_VERSION`] that can read this command, or 0 if 0.1.4 can.
    pub(crate) const fn version(&self) -> u32 {
        match self {
            Self::Order { .. }
            | Self::Key { .. }
            | Self::Decide { .. }
            | Self::Restore { .. }
            | Self::DecideLarge { .. }
            | Self::Resize { .. } => 0,
            Self::Jump { .. } => JUMPS,
            Self::DecideSkipping { .. } => SKIPPING,
        }
    }

    /// The proposals of members.
    pub(crate) fn proposals(&self) -> &[Proposal] {
        match self {
            Self::Order { proposals, .. }
            | Self::Decide { proposals, .. }
            | Self::DecideLarge { proposals, .. }
            | Self::DecideSkipping { proposals, .. } => proposals,
            Self::Key { .. } | Self::Restore { .. } | Self::Resize { .. } | Self::Jump { .. } => {
                &[]
            }
        }
    }
}

/// Messages that a member wants to publish. The sender and the number identify retries, so that
/// each proposal is applied exactly once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Proposal {
    pub(crate) sender: Sender,
    /// Increases with each proposal from this sender.
    pub(crate) number: u64,
    pub(crate) is_again: bool,
    pub(crate) items: Vec<Item>,
}

impl Proposal {
    /// Whether it has commands for the consistent keys.
    pub(crate) fn has_commands(&self) -> bool {
        self.items.iter().any(|item| item.topic == KEYS_TOPIC)
    }

    /// The encoded commands for the consistent keys.
    pub(crate) fn commands(&self) -> impl Iterator<Item = &Bytes> {
        self.items
            .iter()
            .filter(|item| item.topic == KEYS_TOPIC)
            .flat_map(|item| &item.payloads)
    }

    /// Returns the sessions, if the proposal does nothing except renew them.
    pub(crate) fn renewed_sessions(&self) -> Option<Vec<SessionId>> {
        if self.items.iter().any(|item| item.topic != KEYS_TOPIC) {
            return None;
        }
        self.commands().map(Command::renewal_in).collect()
    }

    pub(crate) fn commands_mut(&mut self) -> impl Iterator<Item = &mut Bytes> {
        self.items
            .iter_mut()
            .filter(|item| item.topic == KEYS_TOPIC)
            .flat_map(|item| &mut item.payloads)
    }

    pub(crate) fn messages(&self) -> usize {
        self.items.iter().map(|it| it.payloads.len()).sum()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.items
            .iter()
            .flat_map(|it| &it.payloads)
            .map(Bytes::len)
            .sum()
    }
}

/// A request between voters.
#[derive(Debug)]
pub(crate) enum VoterRequest {
    AppendEntries(AppendEntriesRequest<TypeConfig>),
    Vote(VoteRequest<TypeConfig>),
    /// Sent to a follower that needs entries which have been compacted.
    InstallSnapshot {
        vote: Vote,
        meta: SnapshotMeta,
        state: Bytes,
    },
    /// Shows that the leader is alive. Leaders of 0.1.4 send it instead of frequent empty appends.
    Heartbeat {
        term: u64,
    },
    /// Would the receiver vote for a candidate with this last entry? (Section 9.6 of Ongaro's
    /// dissertation.)
    PreVote {
        last: Option<LogId>,
    },
    /// Requests the disk's ID, and optionally invites it to join this many groups.
    Hello {
        joins: bool,
        groups: u32,
    },
    /// Leadership transfer: campaign once the leader lease has expired, and keep trying.
    TimeoutNow,
    /// Leadership transfer: start one election immediately. (Section 3.10.)
    Campaign,
    /// Can the receiver call the sender?
    CallBack,
    /// How long is the receiver's log?
    Progress,
    /// The receiver has lost entries that it had acknowledged, so it must give up its disk ID.
    Retire,
    /// Is the receiver saving a large snapshot?
    IsSaving,
    /// Like `Progress`, but only for entries that are on disk.
    Synced,
    /// Is the receiver's log an earlier state of the sender's?
    IsPrefix {
        /// The identity of the sender's log.
        log: u64,
        /// The position before which the log must end. For a disk that was replaced, it is the
        /// sender's last membership entry.
        membership: Option<LogId>,
    },
    /// Does the receiver have this write? If not, it waits for it too.
    HasWrite(WriteMark),
    /// Does the receiver have this entry?
    HasEntry(LogId),
    /// Like `Campaign`, from a leader that is stopping. The receiver may pass the leadership on.
    StandIn,
    /// How far is the receiver from the nearest majority?
    Distance,
    /// The sessions that this leader no longer renews without the log.
    Overdue {
        leader: Vote,
        marks: Vec<Mark>,
    },
    /// A part of a snapshot that is too long for one call. The last part installs it.
    SnapshotPart {
        vote: Vote,
        meta: SnapshotMeta,
        /// The offset of this part.
        offset: u64,
        /// The size of the whole state.
        size: u64,
        part: Bytes,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AppendEntriesResponse {
    Success,
    /// No release sends this.
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

/// The response to a [`VoterRequest`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum VoterResponse {
    AppendEntries(AppendEntriesResponse),
    Vote(VoteResponse<TypeConfig>),
    InstallSnapshot(Vote),
    Yes,
    No,
    /// The response to [`VoterRequest::Hello`].
    Hello {
        disk: DiskId,
        /// Whether the disk belongs to a group, or once did.
        has_members: bool,
        setup: Setup,
        /// The voter's [`LOG_VERSION`], or 0 if it has no consistent keys.
        commands: u32,
    },
    Failed(String),
    /// The response to [`VoterRequest::Progress`].
    Progress {
        last: Option<LogId>,
        committed: Option<LogId>,
    },
    /// The response to [`VoterRequest::Distance`].
    Distance {
        millis: u64,
    },
}

/// The initial configuration of a voter.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Setup {
    /// The initial voters, ordered by name.
    pub(crate) voters: Vec<String>,
    pub(crate) groups: u32,
}

impl Setup {
    /// The request that asks another voter for its disk and setup.
    pub(crate) const fn hello(&self, joins: bool) -> VoterRequest {
        VoterRequest::Hello {
            joins,
            groups: self.groups,
        }
    }
}

/// The version of the log entries that this release can apply. All voters must know the entries
/// that are used.
pub(crate) const LOG_VERSION: u32 = 7;
/// The first [`LOG_VERSION`] in which the numbers of topics [jump](LogCommand::Jump).
pub(crate) const JUMPS: u32 = 6;
/// The first [`LOG_VERSION`] in which transactions [skip](Command::allow_skipping) unchanged values.
pub(crate) const SKIPPING: u32 = 7;

/// Addresses a voter by its name alone. Other requests name the disk, so that a new disk does not
/// respond in place of the old one.
pub(crate) const ANY_DISK: DiskId = 0;

wire! {
    enum LogCommand {
        2 Order { time, proposals: Unbounded },
        3 Key { seed, made },
        4 Decide { time, above, own: Unbounded, proposals: Unbounded },
        5 Restore { time, step },
        6 DecideLarge { time, proposals: Unbounded },
        7 Resize { time, above, own },
        8 Jump { above },
        9 DecideSkipping { time, proposals: Unbounded }
    }
    struct Proposal { sender: Unchecked, number, is_again, items: Unbounded }
    enum VoterRequest {
        0 AppendEntries(request: RaftForm),
        1 Vote(request: RaftForm),
        2 InstallSnapshot { vote: RaftForm, meta: RaftForm, state },
        3 Heartbeat { term },
        4 PreVote { last: RaftForm },
        5 Hello { joins, groups },
        6 TimeoutNow,
        7 SnapshotPart { vote: RaftForm, meta: RaftForm, offset, size, part },
        8 Campaign,
        10 CallBack,
        11 Progress,
        12 Retire,
        13 IsSaving,
        14 Synced,
        15 IsPrefix { log, membership: RaftForm },
        16 HasWrite(write),
        17 HasEntry(entry: RaftForm),
        18 StandIn,
        19 Distance,
        20 Overdue { leader: RaftForm, marks: Unbounded }
    }
    enum VoterResponse {
        4 Vote(response: RaftForm),
        5 InstallSnapshot(vote: RaftForm),
        6 Yes,
        7 No,
        8 Hello { disk, has_members, setup, commands: Last },
        9 Failed(why),
        10 Progress { last: RaftForm, committed: RaftForm },
        11 Distance { millis },
        else AppendEntries: RaftForm
    }
    struct Setup { groups, voters: Unbounded }
}

/// The approximate size of an entry in memory, which exceeds its encoded size.
pub(crate) fn entry_size(entry: &Entry) -> usize {
    const OVERHEAD: usize = 64;
    let EntryPayload::Normal(command) = &entry.payload else {
        return OVERHEAD;
    };
    let own = match &**command {
        LogCommand::Decide { own, .. } => own.iter().map(|command| command.len() + OVERHEAD).sum(),
        LogCommand::Restore {
            step: RestoreStep::Part { bytes, .. },
            ..
        } => bytes.len(),
        _ => 0,
    };
    let size = |proposal: &Proposal| proposal.bytes() + OVERHEAD * (proposal.messages() + 1);
    command.proposals().iter().map(size).sum::<usize>() + own + OVERHEAD
}

impl VoterRequest {
    /// Encodes the request for the voter with this disk.
    pub(crate) fn encode(&self, to: DiskId) -> Bytes {
        let entries = if let Self::AppendEntries(request) = self {
            &request.entries[..]
        } else {
            &[]
        };
        let mut out = Vec::with_capacity(128 + entries.iter().map(entry_size).sum::<usize>());
        self.write(Writer::rpc(&mut out).uint(to));
        out.into()
    }

    /// Returns the target disk and the request.
    pub(crate) fn decode(request: &Bytes) -> Result<(DiskId, Self), DecodeError> {
        wire::decode(request)
    }
}

impl VoterResponse {
    /// A successful append, followed by a flag: ordered messages fill
    /// the voter's memory for topics.
    pub(crate) const APPENDED_BUT_FULL: Bytes = Bytes::from_static(&[0, 0xc3]);

    pub(crate) const fn yes_if(condition: bool) -> Self {
        if condition { Self::Yes } else { Self::No }
    }

    pub(crate) fn encode(&self) -> Bytes {
        wire::encode(self).into()
    }

    pub(crate) fn decode(response: &Bytes) -> Result<Self, DecodeError> {
        wire::decode(response)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn log_id(index: u64) -> LogId {
        LogId::new(leader_id(3, 7), index)
    }

    fn members() -> Membership {
        let nodes: BTreeMap<DiskId, BasicNode> =
            [(7, BasicNode::new("ada")), (8, BasicNode::new("ben"))].into();
        Membership::new(vec![[7].into(), [7, 8].into()], nodes).unwrap()
    }

    /// Requests and responses as the first version encoded them, in hexadecimal. All later versions
    /// must read and write the same bytes.
    const FIRST: [&str; 17] = [
        "09000307c3c09303070194930307010093030702019291079207089207a361646108a362656e93030703020991a36164610102c391010092c40161c4009303070403c420070707070707070707070707070707070707070707070707070707070707070701",
        "09010307c393030701",
        "09020307c393030704930307029291079207089207a361646108a362656ea173c4057374617465",
        "090303",
        "0904c0",
        "0905c302",
        "0906",
        "00",
        "0193030701",
        "02",
        "030307c3",
        "040307c3c3c0",
        "050307c3",
        "06",
        "07",
        "0807c30291a3616461",
        "09a3776879",
    ];

    fn hex(bytes: &[u8]) -> String {
        bytes
            .iter()
            .flat_map(|byte| [byte >> 4, byte & 15])
            .filter_map(|nibble| char::from_digit(nibble.into(), 16))
            .collect()
    }

    #[test]
    fn the_encoding_of_the_first_version_still_holds() {
        let written: Vec<String> = requests()
            .iter()
            .map(|request| hex(&request.encode(9)))
            .chain(responses().iter().map(|response| hex(&response.encode())))
            .collect();
        assert_eq!(written, FIRST);
    }

    #[test]
    fn requests_and_responses_survive_a_round_trip() {
        for request in requests() {
            let bytes = request.encode(9);
            assert_eq!(
                format!("{:?}", VoterRequest::decode(&bytes).unwrap()),
                format!("{:?}", (9, request))
            );
            for cut in 0..bytes.len() {
                assert!(VoterRequest::decode(&bytes.slice(..cut)).is_err());
            }
        }
        for response in responses() {
            assert_eq!(VoterResponse::decode(&response.encode()), Ok(response));
        }
    }

    fn requests() -> [VoterRequest; 7] {
        let proposal = Proposal {
            sender: Sender {
                member: "ada".into(),
                life: 1,
            },
            number: 2,
            is_again: true,
            items: vec![Item {
                topic: 1,
                ahead: 0,
                payloads: vec!["a".into(), Bytes::new()],
            }],
        };
        let payloads = [
            EntryPayload::Blank,
            EntryPayload::Membership(members()),
            EntryPayload::Normal(Arc::new(LogCommand::Order {
                time: 9,
                proposals: vec![proposal],
            })),
            EntryPayload::Normal(Arc::new(LogCommand::Key {
                seed: [7; 32],
                made: 1,
            })),
        ];
        let entries = payloads
            .into_iter()
            .zip(1..)
            .map(|(payload, index)| Entry {
                log_id: log_id(index),
                payload,
            })
            .collect();
        let vote = Vote::new_committed(3, 7);
        let meta = SnapshotMeta {
            last_log_id: Some(log_id(4)),
            last_membership: StoredMembership::new(Some(log_id(2)), members()),
            snapshot_id: "s".into(),
        };
        [
            VoterRequest::AppendEntries(AppendEntriesRequest {
                vote,
                prev_log_id: None,
                entries,
                leader_commit: Some(log_id(1)),
            }),
            VoterRequest::Vote(VoteRequest::new(vote, Some(log_id(1)))),
            VoterRequest::InstallSnapshot {
                vote,
                meta,
                state: "state".into(),
            },
            VoterRequest::Heartbeat { term: 3 },
            VoterRequest::PreVote { last: None },
            VoterRequest::Hello {
                joins: true,
                groups: 2,
            },
            VoterRequest::TimeoutNow,
        ]
    }

    fn responses() -> [VoterResponse; 10] {
        let vote = Vote::new_committed(3, 7);
        [
            VoterResponse::AppendEntries(AppendEntriesResponse::Success),
            VoterResponse::AppendEntries(AppendEntriesResponse::PartialSuccess(Some(log_id(1)))),
            VoterResponse::AppendEntries(AppendEntriesResponse::Conflict),
            VoterResponse::AppendEntries(AppendEntriesResponse::HigherVote(vote)),
            VoterResponse::Vote(VoteResponse {
                vote,
                vote_granted: true,
                last_log_id: None,
            }),
            VoterResponse::InstallSnapshot(vote),
            VoterResponse::Yes,
            VoterResponse::No,
            VoterResponse::Hello {
                disk: 7,
                has_members: true,
                setup: Setup {
                    voters: vec!["ada".into()],
                    groups: 2,
                },
                commands: 0,
            },
            VoterResponse::Failed("why".into()),
        ]
    }
}
