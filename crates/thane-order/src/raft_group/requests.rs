//! Dispatches members' requests, and relays them for members that cannot reach the leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane::ErrorKind;
use thane::consistent::{NamesRequest, RestoreStep};
use thane::identity::Role;
use thane::task::boxed;
use thane::topics::authority::{
    Answer, Hints, KEYS_TOPIC, Question, WriteMark, relay, relayed, service,
};
use thane_wire::wire;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::consistent_keys::REPORTED_MAX;
use super::proposals::IsFor;
use super::{RaftGroup, Respond};
use crate::member::{IncomingCall, Member, PlantedBug};
use crate::roles;
use crate::types::Proposal;

/// The timeout of a linearizable read, which needs a round of heartbeats.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a relayed request, which exceeds the member's own timeout.
const RELAY_TIMEOUT: Duration = Duration::from_secs(5);

/// A caller whose write may be in the log.
struct Undecided(Option<Respond>);

impl Undecided {
    fn respond(&mut self, response: Bytes) {
        if let Some(respond) = self.0.take() {
            respond(response);
        }
    }
}

impl Drop for Undecided {
    fn drop(&mut self) {
        self.respond(Answer::UNKNOWN);
    }
}

/// Collects the revisions that members report while the voter loads its log, so that the time for
/// those reports overlaps with loading.
pub(super) struct Loading {
    pub(super) calls: mpsc::Receiver<IncomingCall>,
    pub(super) reported: u64,
    pub(super) last_write: Option<WriteMark>,
}

impl Loading {
    pub(super) const fn new(calls: mpsc::Receiver<IncomingCall>) -> Self {
        Self {
            calls,
            reported: 0,
            last_write: None,
        }
    }

    pub(super) async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = Box::pin(work);
        loop {
            let call = tokio::select! {
                biased;
                result = &mut work => return result,
                Some(call) = self.calls.recv() => call,
            };
            if let Ok((_, hints)) = Hints::split(&call.body)
                && hints.highest_revision <= REPORTED_MAX
                && roles::require(&call.by, call.role, Role::Locks).is_ok()
            {
                self.reported = self.reported.max(hints.highest_revision);
                self.last_write = self.last_write.max(hints.last_write);
            }
            (call.answer)(Answer::Led(None).encode());
        }
    }
}

impl<M: Member> RaftGroup<M> {
    /// Makes a caller learn that the outcome is unknown if it gets no other response, for example
    /// because this voter's disk has failed. A dropped call would otherwise get a busy response,
    /// which promises that nothing was accepted.
    pub(super) fn in_doubt_if_dropped(&self, respond: Respond) -> Respond {
        if self.member.has_bug(PlantedBug::RejectsAppended) {
            return respond;
        }
        let mut caller = Undecided(Some(respond));
        Box::new(move |response| caller.respond(response))
    }

    pub(super) async fn serve_members(self: Arc<Self>, mut calls: mpsc::Receiver<IncomingCall>) {
        let mut tasks = JoinSet::new();
        while let Some(IncomingCall {
            by,
            role,
            body,
            answer,
        }) = calls.recv().await
        {
            while tasks.try_join_next().is_some() {}
            let original = relayed(&body);
            if original.is_some() && !self.is_in_group(&by) {
                answer(
                    Answer::Refused(format!("{by} is not a voter, and cannot relay requests"))
                        .encode(),
                );
                continue;
            }
            let request = Hints::split(original.as_ref().unwrap_or(&body));
            let needed = roles::needed(
                request.as_ref().ok().map(|(question, _)| question),
                original.is_some(),
            );
            if let Err(denied) = roles::require(&by, role, needed) {
                answer(Answer::encode_refusal(&denied));
                continue;
            }
            let (question, mut hints) = match request {
                Ok(request) => request,
                Err(error) => {
                    if let Ok(step) = wire::decode::<RestoreStep>(&body) {
                        tasks.spawn(boxed(Arc::clone(&self).serve_restore(step, answer)));
                    } else if let Ok(request) = wire::decode::<NamesRequest>(&body) {
                        tasks.spawn(boxed(Arc::clone(&self).serve_names(request, answer)));
                    } else {
                        answer(Answer::Refused(error.to_string()).encode());
                    }
                    continue;
                }
            };
            // A report can raise the fencing tokens or make the voters wait, so it is dropped unless
            // the caller's role permits locks.
            let has_report = hints.highest_revision > 0 || hints.last_write.is_some();
            let body = if has_report && roles::require(&by, role, Role::Locks).is_err() {
                hints.highest_revision = 0;
                hints.last_write = None;
                hints.after(&question)
            } else {
                body
            };
            self.note_reported(hints.highest_revision);
            self.note_write(hints.last_write);
            if matches!(question, Question::Follow { .. }) && by == self.member.name() {
                self.network.last_contact.polled_by_own_replica();
            }
            if let Some(response) = self.check_first_use(&question).await {
                answer(response.encode());
                continue;
            }
            if let Some(leader) = self
                .relay_target(&question, &hints)
                .filter(|_| original.is_none())
            {
                tasks.spawn(boxed(Arc::clone(&self).relay(
                    leader,
                    body,
                    self.in_doubt_if_dropped(answer),
                )));
                continue;
            }
            match question {
                Question::Publish {
                    sender,
                    number,
                    is_again,
                    items,
                } => {
                    self.offer(
                        Proposal {
                            sender,
                            number,
                            is_again,
                            items,
                        },
                        IsFor::Topics,
                        answer,
                    );
                }
                Question::Decide {
                    sender,
                    number,
                    is_again,
                    items,
                } => {
                    let proposal = Proposal {
                        sender,
                        number,
                        is_again,
                        items,
                    };
                    let renewed = proposal.renewed_sessions();
                    if let Some(sessions) =
                        renewed.filter(|it| !it.is_empty() && *it == hints.sessions)
                    {
                        tasks.spawn(boxed(Arc::clone(&self).renew(proposal, sessions, answer)));
                        continue;
                    }
                    let answer = self.with_outcomes(&proposal, &hints, answer);
                    if let Some(version) = self.common_version() {
                        self.offer_commands(proposal, version, answer);
                    } else {
                        tasks.spawn(boxed(Arc::clone(&self).offer_after_check(proposal, answer)));
                    }
                }
                question => {
                    let is_write = matches!(question, Question::Change(_));
                    let answer = if is_write {
                        self.in_doubt_if_dropped(answer)
                    } else {
                        answer
                    };
                    let raft_group = Arc::clone(&self);
                    tasks.spawn(boxed(async move {
                        answer(
                            raft_group
                                .respond(by, question, &hints)
                                .await
                                .unwrap_or_else(|it| it.encode()),
                        );
                    }));
                }
            }
        }
    }

    /// Adds the outcomes of a proposal's commands to its response, if the member wants them.
    fn with_outcomes(&self, proposal: &Proposal, hints: &Hints, respond: Respond) -> Respond {
        if !hints.wants_outcomes {
            return respond;
        }
        let replica = self.shared.replica.clone();
        let count = proposal.messages();
        Box::new(move |response| respond(replica.append_outcomes(response, count)))
    }

    pub(super) fn is_in_group(&self, name: &str) -> bool {
        self.with_metrics(|metrics| {
            metrics
                .membership_config
                .membership()
                .nodes()
                .any(|(_, node)| node.addr == name)
        })
    }

    /// Returns the leader to relay to, if the request needs the leader and the member has reported
    /// that it cannot reach the leader.
    fn relay_target(&self, question: &Question, hints: &Hints) -> Option<String> {
        let unreachable = hints.unreachable.as_ref()?;
        let needs_leader = matches!(
            question,
            Question::Publish { .. } | Question::Decide { .. } | Question::Ends(_)
        );
        match self.cannot_lead() {
            Some(Answer::Led(Some(leader))) if needs_leader && leader == *unreachable => {
                Some(leader)
            }
            _ => None,
        }
    }

    async fn relay(self: Arc<Self>, leader: String, question: Bytes, respond: Respond) {
        match self
            .member
            .call(
                &leader,
                service(self.group),
                relay(&question),
                RELAY_TIMEOUT,
            )
            .await
        {
            // The leader may not know this voter yet. Any other rejection recurs when the member
            // contacts the leader directly.
            Ok(response) if matches!(Answer::decode(&response), Ok(Answer::Refused(_))) => {
                respond(Answer::Led(Some(leader)).encode());
            }
            Ok(response) => respond(response),
            Err(error) if error.is_certain() => respond(Answer::Led(None).encode()),
            Err(_unknown) => respond(Answer::UNKNOWN),
        }
    }

    /// Returns the encoded response. The error is a response too, for a request that this voter
    /// cannot serve.
    async fn respond(
        self: &Arc<Self>,
        by: String,
        question: Question,
        hints: &Hints,
    ) -> Result<Bytes, Answer> {
        let require_leader = || self.cannot_lead().map_or(Ok(()), Err);
        Ok(match question {
            Question::Status => {
                let status = Answer::Status(Box::new(self.status().await));
                WriteMark::append(self.lost_write(), status.encode())
            }
            Question::Follow { position, wait_ms } => {
                let wait = Duration::from_millis(wait_ms);
                match &hints.wanted {
                    Some(wanted) => {
                        self.serve_parts(by, (position, wait), hints, wanted)
                            .await?
                    }
                    None => self.follow(position, wait, hints).await?,
                }
            }
            Question::Snapshot { revision, offset } => {
                self.snapshot_part(revision, offset, hints).await.encode()
            }
            Question::Ends(topics) if topics == [KEYS_TOPIC] && !hints.sessions.is_empty() => {
                require_leader()?;
                self.report_on(&hints.sessions).await?
            }
            Question::Ends(topics) if topics == [KEYS_TOPIC] => {
                // Voters do not send a position, so two voters that each believe the other is the
                // leader never wait for each other.
                if hints.replica.is_none() {
                    require_leader()?;
                }
                self.confirm_for(hints.replica.unwrap_or_default()).await?
            }
            Question::Ends(topics) => {
                require_leader()?;
                if !self.is_up_to_date(READ_TIMEOUT).await {
                    return Err(Answer::Led(None));
                }
                let end = |topic| match topic {
                    KEYS_TOPIC => self.shared.replica.revision() + 1,
                    topic => self.shared.sequencer().end(topic),
                };
                Answer::Ends(topics.into_iter().map(end).collect()).encode()
            }
            Question::Change(change) => {
                require_leader()?;
                match self.change(change).await {
                    Ok(()) => Answer::Done.encode(),
                    // The member repeats the request at the new leader, which continues where this
                    // voter has stopped.
                    Err(error)
                        if error.kind() == ErrorKind::Unavailable
                            && !self.leads(&self.metrics()) =>
                    {
                        return Err(Answer::Led(None));
                    }
                    Err(error) => Answer::encode_refusal(&error),
                }
            }
            Question::Publish { .. } | Question::Decide { .. } => {
                unreachable!("proposals are queued")
            }
        })
    }
}
