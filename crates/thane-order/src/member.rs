//! The interface between a voter and the member that it runs on. The simulation has its own
//! implementation.

use std::collections::{BTreeMap, BTreeSet};
use std::future;
use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use thane::calls::{Call, CallError, out_of_band_line};
use thane::consistent::Replica;
use thane::identity::Role;
use thane::task::boxed;
use thane::topics::authority::{Answer, Card, Question, Reply, Request, VoterStatus};
use thane::topics::cluster_log::{ClusterLog, LogCommand, LogView};
use thane::{CommandError, Error, Host, Node, Status};
use tokio::sync::{mpsc, watch};

use crate::roles;
use crate::types::VoterResponse;

/// An incoming call that is waiting for a response.
pub(crate) struct IncomingCall {
    /// The caller. Its signature has been verified, unless its version cannot sign.
    pub(crate) by: String,
    /// The caller's role, or `None` if roles are not enforced.
    pub(crate) role: Option<Role>,
    pub(crate) body: Bytes,
    pub(crate) answer: Box<dyn FnOnce(Bytes) + Send>,
}

/// Maximum number of calls queued for one service.
const QUEUE_MAX: usize = 64;
/// Requests larger than this use a separate connection, so that heartbeats do not queue behind
/// them.
const LONG_BYTES: usize = 64 << 10;

pub(crate) trait Member: Clone + Send + Sync + std::fmt::Debug + 'static {
    fn name(&self) -> String;

    /// Calls a service of a member, which may be this one. A slow line extends the timeout.
    fn call(
        &self,
        member: &str,
        service: u8,
        question: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Result<Bytes, CallError>> + Send;

    /// Registers a service, and returns its calls.
    fn serve(&self, service: u8) -> mpsc::Receiver<IncomingCall>;

    /// Sends a request to this member's topics layer. Returns `Err(None)` if the member has
    /// stopped.
    fn tell_topics(
        &self,
        request: Request,
    ) -> impl Future<Output = Result<Reply, Option<String>>> + Send;

    /// Whether the member has no memory for more ordered messages.
    fn is_overfull(&self) -> bool {
        false
    }

    /// Whether the member has begun to leave or to shut down.
    fn is_stopping(&self) -> bool {
        false
    }

    /// The machine that the member runs on.
    fn host(&self) -> Host {
        Host::default()
    }

    /// The Unix time in milliseconds.
    fn clock(&self) -> u64 {
        self.host().unix_ms()
    }

    /// Starts this member's view of the consistent keys, which mirrors this voter's replica.
    fn mirror_consistent_keys(&self, replica: &Replica);

    /// Reports a new leader, for the agent's history.
    fn report_leader(&self, _name: &str) {}

    /// Returns the given members that are not alive, each with the reason.
    fn lost(
        &self,
        members: BTreeSet<String>,
    ) -> impl Future<Output = BTreeMap<String, Absence>> + Send;

    /// Rejects all proposals with this reason, until an operator intervenes. Pass `None` to resume.
    fn suspend_publishing(&self, why: Option<String>);

    /// Whether other members remember a log that preceded this group's current log.
    fn lineage(&self, _group: u32) -> impl Future<Output = Lineage> + Send {
        future::ready(Lineage::First)
    }

    /// Trusts the messages signed by the earlier log's key, as all other members do.
    fn trust_predecessor(&self, _group: u32) -> impl Future<Output = ()> + Send {
        future::ready(())
    }

    /// Checks that a member's role allows it to be a voter.
    fn ensure_may_vote(&self, _member: &str) -> impl Future<Output = Result<(), Error>> + Send {
        future::ready(Ok(()))
    }

    /// The live members whose release is too old to exchange data with.
    fn outdated_members(&self) -> impl Future<Output = BTreeSet<String>> + Send {
        future::ready(BTreeSet::new())
    }

    /// The log that the member belongs to.
    fn cluster_log(&self) -> impl Future<Output = Option<ClusterLog>> + Send {
        future::ready(None)
    }

    fn log_view(&self) -> impl Future<Output = Option<LogView>> + Send {
        future::ready(None)
    }

    /// Changes whenever [`Member::log_view`] does.
    fn log_changes(&self) -> Option<watch::Receiver<()>> {
        None
    }

    fn command_log(&self, _command: LogCommand) -> impl Future<Output = ()> + Send {
        future::ready(())
    }

    /// The names of the live members.
    fn peers(&self) -> impl Future<Output = Vec<String>> + Send {
        future::ready(Vec::new())
    }

    /// The number of joins that failed because the peer belongs to another cluster.
    fn refused_joins(&self) -> impl Future<Output = u64> + Send {
        future::ready(0)
    }

    /// Runs slow or blocking work away from the member's thread, which also runs gossip.
    fn offload<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send {
        future::ready(work())
    }

    /// Whether a simulation has planted this bug. Real members have none.
    fn has_bug(&self, _bug: PlantedBug) -> bool {
        false
    }
}

/// The voters' latest announcement that a member knows.
pub(crate) async fn known_card(member: &impl Member) -> Option<Card> {
    match member.tell_topics(Request::Routes(Vec::new())).await {
        Ok(Reply::Routes { card, .. }) => card,
        _ => None,
    }
}

/// Why a member is not considered alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Absence {
    Left,
    Failed,
    /// The member is not in the member list. It vanished while this voter was down, or has not
    /// rejoined yet.
    Unknown,
}

/// The relation of a group's log to what the cluster remembers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lineage {
    /// No member that has called this voter remembers a different log.
    First,
    /// A comparison with a member is still in progress.
    Unknown,
    HasPredecessor,
}

/// Bugs that simulations plant to prove that they would detect them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PlantedBug {
    /// Voters accept requests from any member.
    AnswersAnyone,
    /// A new leader does not complete joint consensus.
    LeavesChangesHalfDone,
    /// A former leader serves linearizable reads without contacting the other voters.
    ReadsWithoutQuorum,
    /// The leader expires sessions by the wall clock instead of the time since their renewal.
    EndsSessionsByClock,
    /// Revisions do not jump above the leader's clock after a backup is restored.
    FencesFall,
    /// A leader that stops rejects the proposals that it has appended.
    RejectsAppended,
    /// A voter counts its copy of an entry before it has synced it.
    CountsUnsynced,
    /// A voter votes without asking the others whether its disk is an older copy.
    TrustsItsDisk,
}

/// Rejects a member's request before it reaches the voter, if the caller uses another member's name
/// or proposals are suspended.
fn refusal(held: Option<String>, by: &str, question: &Bytes) -> Option<Answer> {
    if Question::author(question).is_some_and(|author| author != by) {
        return Some(Answer::Refused(format!(
            "{by} cannot publish on behalf of another member"
        )));
    }
    let problem = held?;
    Some(match Question::decode(question) {
        Ok(Question::Status) => Answer::Status(Box::new(VoterStatus {
            problem: Some(problem),
            ..VoterStatus::default()
        })),
        _ => Answer::Refused(problem),
    })
}

impl Member for Node {
    fn name(&self) -> String {
        Self::name(self).to_owned()
    }

    fn is_overfull(&self) -> bool {
        self.are_topics_overfull()
    }

    fn is_stopping(&self) -> bool {
        Self::is_stopping(self)
    }

    async fn call(
        &self,
        member: &str,
        service: u8,
        question: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let line = if question.len() > LONG_BYTES {
            out_of_band_line(service)
        } else {
            service
        };
        self.call_patiently(line, member, service, question, timeout)
            .await
    }

    fn serve(&self, service: u8) -> mpsc::Receiver<IncomingCall> {
        let (asked, questions) = mpsc::channel(QUEUE_MAX);
        let mut calls = self.answer_calls(service);
        let node = self.clone();
        let is_for_members = service < crate::network::service(0);
        tokio::spawn(boxed(async move {
            while let Some(call) = calls.next().await {
                if is_for_members
                    && let Some(refused) = refusal(node.held_authority(), &call.by, &call.body)
                {
                    call.answer(refused.encode());
                    continue;
                }
                if !is_for_members
                    && let Err(denied) = roles::require(&call.by, call.role(), Role::Voter)
                {
                    call.answer(VoterResponse::Failed(denied.to_string()).encode());
                    continue;
                }
                let by = call.by.clone();
                let role = call.role();
                let body = call.body.clone();
                let answer = Box::new(move |answer| Call::answer(call, answer));
                if asked
                    .send(IncomingCall {
                        by,
                        role,
                        body,
                        answer,
                    })
                    .await
                    .is_err()
                {
                    return;
                }
            }
        }));
        questions
    }

    async fn tell_topics(&self, request: Request) -> Result<Reply, Option<String>> {
        self.tell_from_authority(request)
            .await
            .map_err(|error| match error {
                CommandError::Stopped => None,
                other => Some(other.to_string()),
            })
    }

    fn host(&self) -> Host {
        Self::host(self).clone()
    }

    async fn offload<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        Self::host(self).offload(work).await
    }

    fn mirror_consistent_keys(&self, replica: &Replica) {
        Self::mirror_consistent_keys(self, replica);
    }

    fn report_leader(&self, name: &str) {
        Self::report_leader(self, name);
    }

    async fn lost(&self, members: BTreeSet<String>) -> BTreeMap<String, Absence> {
        let mut lost = BTreeMap::new();
        let inherited = self.inherited_failures().await;
        let statuses = self.statuses(members).await;
        for (name, status) in statuses {
            let absence = match status {
                Some(Status::Left) => Absence::Left,
                // Hearsay must not end a session early.
                Some(_) if inherited.contains_key(&*name) => Absence::Unknown,
                Some(Status::Failed) => Absence::Failed,
                Some(_) => continue,
                None => Absence::Unknown,
            };
            lost.insert(name, absence);
        }
        lost
    }

    async fn ensure_may_vote(&self, member: &str) -> Result<(), Error> {
        Self::ensure_may_vote(self, member).await
    }

    async fn outdated_members(&self) -> BTreeSet<String> {
        Self::outdated_members(self).await
    }

    async fn cluster_log(&self) -> Option<ClusterLog> {
        Self::cluster_log(self).await
    }

    async fn log_view(&self) -> Option<LogView> {
        Self::log_view(self).await
    }

    fn log_changes(&self) -> Option<watch::Receiver<()>> {
        Some(Self::log_changes(self))
    }

    async fn command_log(&self, command: LogCommand) {
        Self::command_log(self, command).await;
    }

    async fn peers(&self) -> Vec<String> {
        self.members()
            .await
            .iter()
            .filter(|it| it.status == Status::Alive)
            .map(|it| it.name.to_string())
            .collect()
    }

    async fn refused_joins(&self) -> u64 {
        self.counters().await.merges_refused
    }

    fn suspend_publishing(&self, why: Option<String>) {
        self.hold_authority(why);
    }

    async fn lineage(&self, group: u32) -> Lineage {
        match self.tell_from_authority(Request::Past(group)).await {
            Ok(Reply::Past(past)) if past.has_begun => Lineage::HasPredecessor,
            Ok(Reply::Past(past)) if past.is_certain => Lineage::First,
            _ => Lineage::Unknown,
        }
    }

    async fn trust_predecessor(&self, group: u32) {
        // This fails if the key is already trusted.
        _ = self
            .trust_member_key(&thane::topics::authority::name(group), None)
            .await;
    }
}

#[cfg(test)]
mod tests {
    use thane::topics::Sender;

    use super::*;

    #[test]
    fn nobody_publishes_in_the_name_of_another_member() {
        let sender = Sender {
            member: "ada".into(),
            life: 1,
        };
        let question = Question::Publish {
            sender,
            number: 1,
            is_again: false,
            items: Vec::new(),
        }
        .encode();
        assert!(matches!(
            refusal(None, "ben", &question),
            Some(Answer::Refused(_))
        ));
        assert_eq!(refusal(None, "ada", &question), None);
        let held = || Some("lost".to_owned());
        assert_eq!(
            refusal(held(), "ada", &question),
            Some(Answer::Refused("lost".into()))
        );
        assert!(matches!(
            refusal(held(), "ada", &Question::Status.encode()),
            Some(Answer::Status(_))
        ));
    }
}
