//! Anti-entropy: state exchanges between two members.
//!
//! | Part | Purpose |
//! | --- | --- |
//! | `push_pull` | encoding and merging full state |
//! | `digests` | exchanges that begin with a digest |
//! | `event_history` | sending a joining member the recent user events only once |
//! | `log_guard` | refusing members of other logs, and moving to a successor |
//! | `raft_log` | the same refusal, if either side has no log ID |
//! | `leftovers` | refusing a member that is left over from a restore elsewhere |
//! | `newcomers` | unscheduled exchanges while many members are joining |
//! | `own_member_list` | full state that is encoded and decoded once for all nodes in a process |

pub(super) mod digests;
pub(super) mod event_history;
mod join_queue;
mod leftovers;
pub(super) mod log_guard;
mod newcomers;
mod own_member_list;
pub(super) mod push_pull;
pub(super) mod raft_log;
pub(super) mod trailer;

use std::net::SocketAddr;

use self::newcomers::Newcomers;
use self::own_member_list::OwnMemberList;
pub(super) use self::push_pull::encode_record;
use crate::api::event::Comparison;
use crate::layer::RaftLog;

/// Anti-entropy state. Merging a peer's state touches every part, so it is implemented on the node
/// itself.
#[derive(Debug, Default)]
pub(super) struct AntiEntropy {
    newcomers: Newcomers,
    /// The size of the local state when it was last sent.
    pub(super) local_state_bytes: usize,
    own_member_list: OwnMemberList,
    /// The Raft log that the last admitted exchange named.
    heard_log: Option<RaftLog>,
    /// Whether a working cluster has refused this node's restored data.
    was_refused: bool,
    join_queue: join_queue::JoinQueue,
    /// A peer from each cluster that has left its user events out of a join, until this node asks for
    /// them.
    history_sources: Vec<SocketAddr>,
    pub(super) last_comparison: Option<Comparison>,
}
