//! The administration of the voters, from any member that has [locks](crate::Builder::locks).
//!
//! ```no_run
//! # async fn run(node: thane::Node) -> Result<(), thane::Error> {
//! // Replace the voter `c` with the member `d`.
//! node.voters().add("d").await?;
//! node.voters().remove("c").await?;
//! for voter in node.voters().list().await? {
//!     println!("{} {:?}", voter.name, voter.state);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Changes need a majority of the voters. If that is lost for good, see `thane_order::Recovery`.

pub mod administration;
pub mod quorum;
mod status;

use std::time::Duration;

use thane_core::{CommandError, Error};
use thane_wire::rpc::{self, OrderVoter};

use crate::node::Node;
use crate::topics::authority::{Change, Question};
use crate::topics::cluster_log::{LogId, LogRefusal};

/// The interval at which to poll for the current leader.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A handle to the cluster's voters. A change continues if its future is dropped.
#[derive(Debug, Clone)]
pub struct Voters(Node);

/// A voter in one Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Voter {
    /// The member's name.
    pub name: String,
    /// The group, which is 0 unless the cluster has several.
    pub group: u64,
    /// The voter's part in that group.
    pub state: VoterState,
    /// The number of log entries by which it is behind the leader, if that is known.
    pub behind: Option<u64>,
    /// What keeps it from voting, if anything does.
    pub problem: Option<String>,
}

/// The part of a [`Voter`] in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum VoterState {
    /// It leads a majority.
    Leader,
    /// It follows the leader, or waits for an election.
    Follower,
    /// It receives the log, and has no vote yet.
    Learner,
    /// It runs, but cannot vote, for example because its disk has failed.
    Inactive,
    /// It does not respond.
    Unreachable,
}

impl Voter {
    fn of(voter: OrderVoter) -> Self {
        let states = [
            (rpc::VoterState::Leads, VoterState::Leader),
            (rpc::VoterState::Follows, VoterState::Follower),
            (rpc::VoterState::Learns, VoterState::Learner),
            (rpc::VoterState::Rests, VoterState::Inactive),
        ];
        let state = states.into_iter().find(|(name, _)| voter.state == *name);
        Self {
            name: voter.member,
            group: voter.group,
            state: state.map_or(VoterState::Unreachable, |(_, state)| state),
            behind: voter.behind.try_into().ok(),
            problem: Some(voter.problem).filter(|problem| !problem.is_empty()),
        }
    }
}

impl Node {
    /// Returns a handle that lists and changes the [voters](crate::voters).
    pub fn voters(&self) -> Voters {
        Voters(self.clone())
    }
}

impl Voters {
    /// Asks each voter for its state, which also works without a quorum. The list is ordered by group and
    /// name.
    ///
    /// # Errors
    /// If the cluster has no voters, or this member does not know them yet.
    pub async fn list(&self) -> Result<Vec<Voter>, Error> {
        let node = self.0.clone();
        let voters = self.run(async move { administration::voters(&node).await });
        Ok(voters.await?.into_iter().map(Voter::of).collect())
    }

    /// Makes a member a voter, and returns once it has the log and a vote. The member must run with
    /// [`Builder::consensus`](crate::Builder::consensus) and a data directory.
    ///
    /// # Errors
    /// If the member cannot become a voter, or the voters have no quorum.
    pub async fn add(&self, member: &str) -> Result<(), Error> {
        self.change(Change::Add(member.to_owned())).await
    }

    /// Removes a voter, which may have failed. Do this before it [leaves](Node::leave), because the
    /// others keep counting it otherwise.
    ///
    /// # Errors
    /// If the remaining voters would have no quorum, or the voters have none now.
    pub async fn remove(&self, member: &str) -> Result<(), Error> {
        self.change(Change::Remove(member.to_owned())).await
    }

    /// Makes a voter the leader.
    ///
    /// # Errors
    /// If it is not elected within 10 s.
    pub async fn transfer(&self, member: &str) -> Result<(), Error> {
        self.change(Change::Lead(member.to_owned())).await
    }

    /// Returns the peers that this member refuses, because they follow another Raft log. That happens
    /// after a recovery that lacks acknowledged writes, and when two clusters meet.
    pub async fn other_logs(&self) -> Vec<LogRefusal> {
        self.0.log_refusals().await
    }

    /// Makes the members of [another log](Voters::other_logs) follow this cluster. The writes that only
    /// their log has are given up.
    ///
    /// # Errors
    /// If this member has no log yet, or that is its own log. If the other log belongs to another
    /// cluster, this one needs a quorum, so that a call on the wrong side changes nothing.
    pub async fn adopt(&self, log: LogId) -> Result<(), Error> {
        let own = self.own_log_other_than(log).await?;
        // After a recovery, the voters may be waiting for this very call.
        if own.origin != log.origin {
            self.0.ask_authority(0, &Question::Ends(Vec::new())).await?;
        }
        self.0.adopt_logs(&[log]).await
    }

    /// The opposite of [`Voters::adopt`]: makes this cluster follow a recovered log, and gives up the
    /// writes that it lacks.
    ///
    /// # Errors
    /// If this member has no log yet, or that log is not a recovery of it.
    pub async fn surrender(&self, log: LogId) -> Result<(), Error> {
        self.own_log_other_than(log).await?;
        self.0.surrender_log(log).await
    }

    async fn own_log_other_than(&self, other: LogId) -> Result<LogId, Error> {
        match self.0.log_view().await.map(|view| view.log.id) {
            None => Err(Error::unavailable(
                "this member has no Raft log yet; check 'thane voters'",
            )),
            Some(own) if own == other => Err(Error::invalid(format!(
                "{own} is this cluster's own log; give the ID of the other log, which 'thane doctor' \
                 shows"
            ))),
            Some(own) => Ok(own),
        }
    }

    async fn change(&self, change: Change) -> Result<(), Error> {
        let node = self.0.clone();
        self.run(async move { administration::change(&node, &change).await })
            .await
    }

    /// Runs an operation on the node's runtime, because the caller may have none.
    async fn run<T: Send + 'static>(
        &self,
        operation: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        self.0.ensure_admitted()?;
        self.0.topics_loaded().await?;
        let result = self.0.inner.runtime.spawn(Box::pin(operation)).await;
        result.map_err(|_runtime_ended| CommandError::Stopped)?
    }
}
