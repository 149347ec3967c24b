//! Batches members' proposals and appends them to the replicated log.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use thane::CollectExt;
use thane::consistent::has_waiters;
use thane::sync::lock;
use thane::task::boxed;
use thane::topics::Sender;
use thane::topics::authority::{Answer, WriteMark};
use thane::topics::batching::Batching;
use thane::topics::limits::{BATCH_MESSAGES_MAX, MESSAGE_BYTES_MAX};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout};

use super::client_write::NotCommitted;
use super::{ELECTION_TIMEOUT, REACHABLE_FOR, RaftGroup, Respond};
use crate::member::Member;
use crate::sequencer::{Outcome, PROPOSAL_TOPICS_MAX};
use crate::types::{LogCommand, Proposal};

/// Maximum number of batches replicated concurrently (pipelining). Later proposals accumulate in
/// the next batch.
const BATCHES_MAX: usize = 2;
/// Maximum time that a small batch delays the next batch.
const OVERLAP_AFTER: Duration = Duration::from_millis(10);
/// Maximum total size of the messages in one batch. A single proposal may exceed it.
const ENTRY_BYTES: usize = MESSAGE_BYTES_MAX / 2;
/// Maximum number of callers waiting for one proposal. Members retry when a response is late.
const RETRIES_MAX: usize = 8;
/// Once the log is this much larger than it should be, it accepts no proposals until this member's
/// topics layer has persisted messages and the log can be compacted.
const LOG_BYTES_FULL: usize = 256 << 20;

/// The purpose of a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IsFor {
    Topics,
    Keys,
}

impl<M: Member> RaftGroup<M> {
    pub(super) fn offer(self: &Arc<Self>, proposal: Proposal, is_for: IsFor, back: Respond) {
        let refused = if proposal.has_commands() == (is_for == IsFor::Keys) {
            self.refuses(&proposal)
        } else {
            Some(Answer::Refused(
                "consistent keys accept only commands".to_owned(),
            ))
        };
        match refused {
            Some(refused) => back(refused.encode()),
            None => self.accept(proposal, back),
        }
    }

    pub(super) fn waiting_callers(&self) -> MutexGuard<'_, BTreeMap<(Sender, u64), Vec<Respond>>> {
        lock(&self.waiting_callers)
    }

    /// Queues a proposal. A retry joins the original attempt if that is still in progress, because
    /// a second copy would waste bandwidth.
    fn accept(self: &Arc<Self>, proposal: Proposal, back: Respond) {
        if let Some(outcome) = self.shared.sequencer().known_outcome(&proposal) {
            return back(self.response(outcome));
        }
        let full_voter = if proposal.has_commands() || proposal.items.is_empty() {
            None
        } else if self.member.is_overfull() {
            Some(self.member.name())
        } else {
            self.network.last_contact.full_voter(REACHABLE_FOR)
        };
        let queue = if proposal.renewed_sessions().is_some() {
            &self.renewals
        } else {
            &self.proposals
        };
        let key = (proposal.sender.clone(), proposal.number);
        let mut waiting_callers = self.waiting_callers();
        match waiting_callers.entry(key) {
            Entry::Occupied(it) if it.get().len() >= RETRIES_MAX => back(Answer::Busy.encode()),
            Entry::Occupied(mut it) => it.get_mut().push(self.in_doubt_if_dropped(back)),
            // `Busy` would make the member retry, and its other writes would wait behind that.
            Entry::Vacant(_) if full_voter.is_some() => {
                back(Answer::encode_refusal(&thane::Error::overloaded(format!(
                    "ordered messages that a voter may still need fill the topic_memory of {}; \
                     bring back or remove the missing voter, or raise that setting",
                    full_voter.unwrap_or_default()
                ))));
            }
            Entry::Vacant(it) => match queue.try_send(proposal) {
                Ok(()) => _ = it.insert(vec![self.in_doubt_if_dropped(back)]),
                Err(_full) => back(Answer::Busy.encode()),
            },
        }
    }

    /// Returns why this voter cannot accept proposals, if it is not the leader or has no quorum.
    pub(super) fn cannot_lead(&self) -> Option<Answer> {
        if self.with_metrics(|metrics| self.can_commit(metrics)) {
            let has_keys = !self.shared.sequencer().keys().is_empty();
            let is_ready = has_keys && !self.is_transferring() && self.missing_write().is_none();
            return if is_ready {
                None
            } else {
                Some(Answer::Led(None))
            };
        }
        let metrics = self.metrics();
        let (reached, voters) = self.reached(&metrics);
        let has_leader =
            !self.leads(&metrics) && self.network.last_contact.leader_silence() < ELECTION_TIMEOUT;
        let leader = self.leader(&metrics).filter(|_| has_leader);
        let leader = leader.and_then(|id| {
            Some(
                metrics
                    .membership_config
                    .membership()
                    .get_node(&id)?
                    .addr
                    .clone(),
            )
        });
        // A leader that has removed itself is no longer in the configuration.
        let is_cut_off = !has_leader && reached <= voters / 2 && self.is_voter(&metrics);
        Some(if is_cut_off {
            Answer::NoQuorum { reached, voters }
        } else {
            Answer::Led(leader)
        })
    }

    fn refuses(self: &Arc<Self>, proposal: &Proposal) -> Option<Answer> {
        let topics = proposal.items.iter().map(|it| it.topic).collect_set();
        if proposal.messages() > BATCH_MESSAGES_MAX
            || proposal.bytes() > MESSAGE_BYTES_MAX
            || topics.len() > PROPOSAL_TOPICS_MAX
        {
            return Some(Answer::Refused(format!(
                "the batch is too large: {} messages with {} bytes for {} topics",
                proposal.messages(),
                proposal.bytes(),
                topics.len()
            )));
        }
        let (_, log_bytes) = self.log.size();
        if log_bytes > LOG_BYTES_FULL
            && log_bytes - LOG_BYTES_FULL > self.held_bytes_max()
            && proposal.renewed_sessions().is_none()
        {
            return Some(Answer::Busy);
        }
        self.cannot_lead().or_else(|| {
            if self.awaits_reports() && proposal.is_write() {
                Some(Answer::Led(None))
            } else if proposal.has_commands() {
                self.cannot_decide()
            } else {
                self.awaits_jump().then_some(Answer::Busy)
            }
        })
    }

    /// Takes proposals from the queue, and writes them in batches.
    pub(super) async fn order(self: Arc<Self>, mut waiting: mpsc::Receiver<Proposal>) {
        let open = Arc::new(Semaphore::new(BATCHES_MAX));
        let mut next = None;
        let mut batching = Batching::default();
        loop {
            let Ok(permit) = Arc::clone(&open).acquire_owned().await else {
                return;
            };
            let first = match next.take() {
                Some(next) => Some(next),
                None => waiting.recv().await,
            };
            let Some(first) = first else { return };
            // Proposals that arrive during a sync share the next one, unless this voter's disk is
            // too slow to wait for.
            if self.disk.busy_for() < OVERLAP_AFTER {
                _ = timeout(OVERLAP_AFTER, self.log.synced()).await;
            }
            let mut messages = first.messages();
            let mut bytes = first.bytes();
            let mut together = vec![first];
            while let Some(another) = batching.next(&mut waiting, together.len(), None).await {
                messages += another.messages();
                bytes += another.bytes();
                if messages > BATCH_MESSAGES_MAX || bytes > ENTRY_BYTES {
                    next = Some(another);
                    break;
                }
                together.push(another);
            }
            let members = together.len();
            batching.sent(members);
            let mut write = Box::pin(Arc::clone(&self).propose(together, permit));
            // Under light load, one entry for all members is faster than overlapping entries.
            if batching.waits_for(messages) && timeout(OVERLAP_AFTER, &mut write).await.is_ok() {
                batching.responded(
                    members,
                    waiting.len() + usize::from(next.is_some()),
                    Instant::now(),
                );
            } else {
                tokio::spawn(boxed(write));
                batching.responded(0, 0, Instant::now());
            }
        }
    }

    async fn propose(self: Arc<Self>, proposals: Vec<Proposal>, _open: OwnedSemaphorePermit) {
        let keys: Vec<_> = proposals
            .iter()
            .map(|proposal| (proposal.sender.clone(), proposal.number))
            .collect();
        let command = LogCommand::of_proposals(self.member.clock(), proposals);
        let membership = self.with_metrics(|metrics| Arc::clone(&metrics.membership_config));
        self.network
            .last_contact
            .set_audience(membership, self.shared.replica.read(has_waiters));
        let written = self.write(command).await;
        let asked: Vec<Vec<Respond>> = {
            let mut waiting_callers = self.waiting_callers();
            keys.iter()
                .map(|key| waiting_callers.remove(key).unwrap_or_default())
                .collect()
        };
        match written {
            Ok(outcomes) => {
                for (asked, outcome) in asked.into_iter().zip(outcomes) {
                    answer_all(asked, &self.response(outcome));
                }
            }
            Err(NotCommitted::NotLeader(leader)) => {
                answer_all(asked.into_iter().flatten(), &Answer::Led(leader).encode());
            }
            Err(NotCommitted::Unknown) => drop(asked),
        }
    }

    fn response(&self, outcome: Outcome) -> Bytes {
        match outcome {
            Outcome::Ordered { time, firsts } => {
                let published = Answer::Published { time, firsts };
                WriteMark::append(self.last_write(), published.encode())
            }
            Outcome::Forgotten => Answer::Forgotten.encode(),
        }
    }
}

fn answer_all(asked: impl IntoIterator<Item = Respond>, answer: &Bytes) {
    for back in asked {
        back(answer.clone());
    }
}
