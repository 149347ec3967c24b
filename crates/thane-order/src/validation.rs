//! Checks on Raft's requests. Openraft trusts its peers, and panics or corrupts its log if a
//! request breaks these rules.

use openraft::LogIdOptionExt as _;
use openraft::entry::EntryPayload;

use crate::types::{LogId, Membership, Vote, VoterRequest};

/// Terms and indexes stay below this, so that no arithmetic on them overflows.
const NUMBER_MAX: u64 = 1 << 62;

pub(crate) fn is_possible_vote(vote: Vote) -> bool {
    vote.leader_id.term < NUMBER_MAX
}

/// Whether this leader can have an entry with this ID.
fn can_have(leader: Vote, log_id: LogId) -> bool {
    log_id.index < NUMBER_MAX && log_id.leader_id <= leader.leader_id
}

fn has_voters(members: &Membership) -> bool {
    let sets = members.get_joint_config();
    !sets.is_empty() && sets.iter().all(|voters| !voters.is_empty())
}

impl VoterRequest {
    /// The sender's vote, if the request claims that the sender leads.
    pub(crate) fn leader(&self) -> Option<Vote> {
        match self {
            Self::AppendEntries(request) => Some(request.vote),
            Self::InstallSnapshot { vote, .. } | Self::SnapshotPart { vote, .. } => Some(*vote),
            _ => None,
        }
    }

    /// The entries that the request shows to be in the leader's log, in order.
    pub(crate) fn log_ids(&self) -> impl Iterator<Item = LogId> {
        let (first, entries) = match self {
            Self::AppendEntries(request) => (request.prev_log_id, &request.entries[..]),
            Self::InstallSnapshot { meta, .. } | Self::SnapshotPart { meta, .. } => {
                (meta.last_log_id, &[][..])
            }
            _ => (None, &[][..]),
        };
        first
            .into_iter()
            .chain(entries.iter().map(|entry| entry.log_id))
    }

    /// Whether any correct voter could have sent this request.
    pub(crate) fn is_possible(&self) -> bool {
        if let Some(vote) = self.leader()
            && !(vote.committed
                && is_possible_vote(vote)
                && self.log_ids().all(|log_id| can_have(vote, log_id)))
        {
            return false;
        }
        match self {
            Self::AppendEntries(request) => {
                let mut entries = request
                    .entries
                    .iter()
                    .zip(request.prev_log_id.next_index()..);
                self.log_ids().is_sorted()
                    && request
                        .leader_commit
                        .is_none_or(|commit| can_have(request.vote, commit))
                    && entries.all(|(entry, index)| match &entry.payload {
                        EntryPayload::Membership(members) if !has_voters(members) => false,
                        _ => entry.log_id.index == index,
                    })
            }
            Self::InstallSnapshot { meta, .. } | Self::SnapshotPart { meta, .. } => {
                has_voters(meta.last_membership.membership())
                    && *meta.last_membership.log_id() <= meta.last_log_id
                    && meta.last_membership.log_id().index() <= meta.last_log_id.index()
            }
            Self::Vote(request) => !request.vote.committed && is_possible_vote(request.vote),
            _ => true,
        }
    }
}
