//! Drives a [`Proposer`] for one Raft group, and checks that this member will deliver the messages
//! that it committed.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use thane_core::topics::limits::BATCH_MESSAGES_MAX;
use thane_core::topics::settings::Authority;
use thane_core::{CommandError, Error};
use thane_wire::CollectExt;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::batching::Batching;
use super::exchange::Callers;
use super::proposer::{OUTAGE_TIMEOUT, Proposal, Proposer};
use super::{BATCH_BYTES_MAX, POLL_INTERVAL, SWEEP_INTERVAL, WAITING_MAX, Waiting};
use crate::calls::CallError;
use crate::node::{Inner, Node};
use crate::topics::authority::{Card, KEYS_TOPIC, Outcomes, Past, Reply, Request, name};
use crate::topics::{Published, Sender};

/// How long the result of a check for a distrusted key or for reused numbers is valid.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A proposal, with the publisher identity and the voters at the time of its submission.
pub(super) type Routed = (Sender, Arc<Card>, Proposal<Waiting>);

/// Sends batches to one group, one at a time.
pub(super) async fn order_all(node: Weak<Inner>, group: u32, mut waiting: mpsc::Receiver<Routed>) {
    let size =
        |proposal: &Proposal<Waiting>| proposal.item.payloads.iter().map(Bytes::len).sum::<usize>();
    let is_command = |proposal: &Proposal<Waiting>| proposal.item.topic == KEYS_TOPIC;
    let mut proposer = None;
    let mut client = Client::new(group);
    let mut backlog = VecDeque::new();
    let mut batching = Batching::default();
    loop {
        if backlog.is_empty() {
            backlog.extend(waiting.recv().await);
        }
        let Some((sender, card, first)) = backlog.pop_front() else {
            return;
        };
        let mut bytes = size(&first);
        let mut messages = first.item.payloads.len();
        let send_by = |proposal: &Proposal<Waiting>| proposal.since + proposal.caller.slack;
        let mut due = send_by(&first);
        let mut batch = Vec::with_capacity(BATCH_MESSAGES_MAX.min(1 + waiting.len()));
        batch.push(first);
        while let Some((sender, card, proposal)) = match backlog.pop_front() {
            None => batching.next(&mut waiting, batch.len(), Some(due)).await,
            next => next,
        } {
            due = due.min(send_by(&proposal));
            bytes += size(&proposal);
            messages += proposal.item.payloads.len();
            // A leader may refuse commands while it accepts messages, so they travel apart.
            let differs = is_command(&proposal) != is_command(&batch[0]);
            if bytes > BATCH_BYTES_MAX || messages > BATCH_MESSAGES_MAX || differs {
                backlog.push_front((sender, card, proposal));
                break;
            }
            batch.push(proposal);
        }
        let Some(node) = Node::upgrade(&node) else {
            return;
        };
        let batch: Vec<_> = batch
            .into_iter()
            .filter_map(unless_obsolete(&node))
            .collect();
        if batch.is_empty() {
            continue;
        }
        let proposer = proposer.get_or_insert_with(|| Proposer::new(sender.clone()));
        // A caller with slack is about to wait for a lock.
        let callers = batch
            .iter()
            .filter(|proposal| proposal.caller.slack.is_zero())
            .count();
        batching.sent(batch.len());
        tokio::select! {
            biased;
            () = client.order(&node, proposer, sender, &card, batch) => {}
            () = sweep(&node, &mut waiting, &mut backlog) => {}
        }
        batching.responded(callers, waiting.len() + backlog.len(), Instant::now());
    }
}

/// Keeps refusing the obsolete calls in the queue, which frees their callers and their memory.
async fn sweep(node: &Node, waiting: &mut mpsc::Receiver<Routed>, backlog: &mut VecDeque<Routed>) {
    loop {
        node.pause(SWEEP_INTERVAL).await;
        let room = (4 * WAITING_MAX).saturating_sub(backlog.len());
        let arrived = std::iter::from_fn(|| waiting.try_recv().ok()).take(room);
        let keep = unless_obsolete(node);
        *backlog = backlog
            .drain(..)
            .chain(arrived)
            .filter_map(|(sender, card, it)| Some((sender, card, keep(it)?)))
            .collect();
        // The pause returns immediately once the node has stopped.
        tokio::task::yield_now().await;
    }
}

/// Returns a filter that refuses the calls that have waited too long, or whose caller has gone.
fn unless_obsolete(node: &Node) -> impl Fn(Proposal<Waiting>) -> Option<Proposal<Waiting>> {
    let now = Instant::now();
    move |it| {
        let is_late = it.caller.is_late(now) && it.authority != Authority::Preferred;
        // Optimistic subscribers already have the messages that were sent ahead.
        if it.item.ahead > 0 || !it.caller.is_obsolete(node, is_late) {
            return Some(it);
        }
        it.caller.refuse(node);
        None
    }
}

/// This member's publishing state for one group.
#[derive(Debug)]
struct Client {
    group: u32,
    /// When this member last checked whether it distrusts the group's key, and the result.
    distrust: Option<(Instant, bool)>,
    /// The topics whose sequence numbers were recently checked for reuse, and when.
    checked: BTreeMap<u64, Instant>,
}

impl Client {
    const fn new(group: u32) -> Self {
        Self {
            group,
            distrust: None,
            checked: BTreeMap::new(),
        }
    }

    /// Gets messages sequenced, and responds to their publishers.
    async fn order(
        &mut self,
        node: &Node,
        proposer: &mut Proposer<Waiting>,
        sender: Sender,
        card: &Card,
        batch: Vec<Proposal<Waiting>>,
    ) {
        let known_ends = if self.is_reuse_check_due(&batch) || self.distrusts_key(node).await {
            self.ends(node, batch.iter().map(|it| it.item.topic).collect())
                .await
        } else {
            BTreeMap::new()
        };
        proposer.want_outcomes(batch.iter().any(|it| it.caller.command_outcome.is_some()));
        proposer.propose(sender, card.voters.clone(), batch);
        let group = self.group;
        let mut publishers = Publishers {
            node,
            client: self,
            known_ends,
            outcomes: Outcomes::default(),
        };
        node.finish_batch(proposer, group, &card.voters, &mut publishers)
            .await;
    }

    /// Responds to publishers with the sequence numbers of their messages, unless subscribers will
    /// not receive them.
    async fn acknowledge(
        &mut self,
        node: &Node,
        sender: &Sender,
        known_ends: &BTreeMap<u64, u64>,
        numbered: Vec<(Proposal<Waiting>, u64)>,
    ) {
        let distrusts_key = self.distrusts_key(node).await;
        let until = Instant::now() + OUTAGE_TIMEOUT;
        for (Proposal { item, caller, .. }, first) in numbered {
            let end = first + item.payloads.len() as u64;
            let problem = if known_ends.get(&item.topic).is_some_and(|end| first < *end) {
                // A voter was recovered without the last messages, or reinstalled voters used a new
                // log before meeting any member that remembers the old one.
                self.checked.clear();
                format!(
                    "the voters assigned number {first}, which an earlier message already has: \
                     their log has lost messages that this member has, so subscribers will not \
                     receive this one; publish it again, and if this repeats, save the topic's \
                     messages, and delete and re-create it"
                )
            } else if distrusts_key
                && item.topic != KEYS_TOPIC
                && !self.delivers(node, item.topic, end, until).await
            {
                format!(
                    "the voters ordered the message, but this member does not trust their new key \
                     and rejects their messages; if the voters were re-created, run 'thane topics \
                     trust \"{}\"' on each member",
                    name(self.group)
                )
            } else {
                caller.end(Ok(Published {
                    sender: sender.clone(),
                    first,
                    group: Some(self.group),
                }));
                continue;
            };
            caller.end(Err(CommandError::Typed(Error::in_doubt(problem))));
        }
    }

    /// Whether to check that these messages get unused numbers. A busy topic is checked only
    /// periodically, because reuse starts after an outage.
    fn is_reuse_check_due(&mut self, batch: &[Proposal<Waiting>]) -> bool {
        let now = Instant::now();
        self.checked.retain(|_, at| now - *at < CHECK_INTERVAL);
        let before = self.checked.len();
        for topic in batch
            .iter()
            .map(|it| it.item.topic)
            .filter(|topic| *topic != KEYS_TOPIC)
        {
            self.checked.entry(topic).or_insert(now);
        }
        self.checked.len() > before
    }

    /// Whether this member drops messages signed by the group. Reinstalled voters have a new key,
    /// which an operator has to confirm.
    async fn distrusts_key(&mut self, node: &Node) -> bool {
        match self.distrust {
            Some((at, distrusts)) if at.elapsed() < CHECK_INTERVAL => distrusts,
            _ => {
                let past = node.tell_from_authority(Request::Past(self.group)).await;
                let distrusts = matches!(
                    past,
                    Ok(Reply::Past(Past {
                        is_doubted: true,
                        ..
                    }))
                );
                self.distrust = Some((Instant::now(), distrusts));
                distrusts
            }
        }
    }

    /// For each of these topics, returns the sequence number that follows the last message that
    /// this member has.
    async fn ends(&self, node: &Node, topics: Vec<u64>) -> BTreeMap<u64, u64> {
        let request = Request::Progress(topics.iter().map(|topic| (self.group, *topic)).collect());
        match node.tell_from_authority(request).await {
            Ok(Reply::Progress(progress)) => topics
                .into_iter()
                .zip(progress.iter().map(|it| it.told))
                .collect_map(),
            _ => BTreeMap::new(),
        }
    }

    /// Waits until this member has all of the topic's messages before this number. Returns false on
    /// timeout.
    async fn delivers(&self, node: &Node, topic: u64, end: u64, until: Instant) -> bool {
        while self
            .ends(node, vec![topic])
            .await
            .get(&topic)
            .is_some_and(|known| *known < end)
        {
            if Instant::now() > until {
                return false;
            }
            node.pause(POLL_INTERVAL).await;
        }
        true
    }
}

/// The callers of one batch.
struct Publishers<'a> {
    node: &'a Node,
    client: &'a mut Client,
    /// See [`Client::ends`].
    known_ends: BTreeMap<u64, u64>,
    outcomes: Outcomes,
}

impl Callers<Waiting> for Publishers<'_> {
    fn inspect(&mut self, _proposer: &mut Proposer<Waiting>, response: &Result<Bytes, CallError>) {
        let outcomes = response.as_ref().ok().and_then(Outcomes::in_response);
        self.outcomes = outcomes.unwrap_or_default();
    }

    async fn replace_sender(&mut self, before: Sender) -> Result<Sender, CommandError> {
        let renew = Request::Renew {
            before: before.life,
            // 0 means that there is no publisher yet.
            life: self.node.entropy().max(1),
        };
        self.node.tell_from_authority(renew).await?;
        Ok(self.node.routes(Vec::new()).await?.0)
    }

    async fn commit(&mut self, sender: Sender, mut numbered: Vec<(Proposal<Waiting>, u64)>) {
        for (proposal, revision) in &mut numbered {
            let receiver = proposal.caller.command_outcome.take();
            if let Some((receiver, outcome)) = receiver.zip(self.outcomes.take(*revision)) {
                // The caller may have given up.
                _ = receiver.send(outcome);
            }
        }
        self.client
            .acknowledge(self.node, &sender, &self.known_ends, numbered)
            .await;
    }

    async fn publish_unordered(&mut self, proposals: Vec<Proposal<Waiting>>) {
        for Proposal { item, caller, .. } in proposals {
            let waiting = Waiting {
                payloads: item.payloads,
                ..caller
            };
            waiting.publish_unordered(self.node).await;
        }
    }

    fn fail(&mut self, proposals: Vec<Proposal<Waiting>>, error: &CommandError) {
        for proposal in proposals {
            proposal.caller.end(Err(error.clone()));
        }
    }
}
