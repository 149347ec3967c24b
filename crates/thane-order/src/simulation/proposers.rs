//! Drives the Raft client of a real member over the simulated network.

use std::sync::Arc;

use bytes::Bytes;
use thane::ErrorKind;
use thane::calls::CallError;
use thane::topics::authority::{Hints, Item, Question, service};
use thane::topics::proposer::{Action, CALL_TIMEOUT, Proposal, Proposer, RETRY_DELAY, Renewal};
use thane::topics::{Authority, Sender};
use thane_sim::SimRng;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::hosts::{Bug, World};

/// The share of batches before which a member's memory is saved, or rolled back to the saved state.
const ROLLBACKS: f64 = 0.01;

/// What a member tells the application about a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Contains the sequence number.
    Committed(u64),
    Renewed(Renewal),
    /// The write must never be committed.
    Rejected,
    InDoubt,
}

type Queued = (Item, Authority, Instant, oneshot::Sender<Verdict>);

/// The queue of one member's writes.
pub(super) struct Writes(mpsc::UnboundedSender<Queued>);

impl Writes {
    /// Starts a client with this publisher name, which sends from the host `home`.
    pub(super) fn new(world: &Arc<World>, home: &str, name: &str) -> Self {
        Self::start(world, home, name, Proposer::new)
    }

    /// Like [`Writes::new`], for a client that only renews sessions, and gets reports on them.
    pub(super) fn for_renewals(world: &Arc<World>, home: &str, name: &str) -> Self {
        Self::start(world, home, name, Proposer::for_renewals)
    }

    fn start(
        world: &Arc<World>,
        home: &str,
        name: &str,
        new_proposer: fn(Sender) -> Proposer<usize>,
    ) -> Self {
        let (queue, waiting) = mpsc::unbounded_channel();
        let sender = Sender {
            member: name.into(),
            life: 1,
        };
        let rng = SimRng::new(
            world.seed,
            "proposer",
            thane_wire::gossip::digest(name.as_bytes()),
        );
        let mut proposer = new_proposer(sender.clone());
        if world.bug == Bug::ForgetsDoubt {
            proposer.forget_doubt();
        }
        tokio::spawn(
            Driver {
                world: Arc::clone(world),
                home: home.to_owned(),
                rng,
                sender,
                proposer,
            }
            .run(waiting),
        );
        Self(queue)
    }

    /// Queues one message immediately. Messages that are queued together share a batch.
    pub(super) fn submit(
        &self,
        topic: u64,
        payload: Bytes,
        authority: Authority,
    ) -> impl Future<Output = Verdict> + use<> {
        let (reply, verdict) = oneshot::channel();
        _ = self.0.send((
            Item {
                topic,
                ahead: 0,
                payloads: vec![payload],
            },
            authority,
            Instant::now(),
            reply,
        ));
        async { verdict.await.expect("every proposal gets an outcome") }
    }
}

struct Driver {
    world: Arc<World>,
    home: String,
    rng: SimRng,
    sender: Sender,
    /// Each proposal's caller is its position in the batch.
    proposer: Proposer<usize>,
}

impl Driver {
    async fn run(mut self, mut waiting: mpsc::UnboundedReceiver<Queued>) {
        let mut queued = Vec::new();
        let mut saved = None;
        while waiting.recv_many(&mut queued, usize::MAX).await > 0 {
            while self.world.voters().is_empty() {
                sleep(RETRY_DELAY).await;
            }
            if self.rng.chance(ROLLBACKS) {
                match saved.take() {
                    Some(memory) => (self.sender, self.proposer) = memory,
                    None => saved = Some((self.sender.clone(), self.proposer.clone())),
                }
            }
            let (batch, callers) = queued
                .drain(..)
                .enumerate()
                .map(|(caller, (item, authority, since, reply))| {
                    (
                        Proposal {
                            item,
                            authority,
                            since,
                            caller,
                        },
                        Some(reply),
                    )
                })
                .unzip();
            self.proposer
                .propose(self.sender.clone(), self.world.voters(), batch);
            self.finish_batch(callers).await;
        }
    }

    async fn finish_batch(&mut self, mut callers: Vec<Option<oneshot::Sender<Verdict>>>) {
        let mut end = |proposal: Proposal<usize>, verdict| {
            _ = callers[proposal.caller]
                .take()
                .expect("a proposal has only one outcome")
                .send(verdict);
        };
        loop {
            let highest_revision = self
                .world
                .views
                .get(&self.home)
                .map_or(0, |view| view.highest_revision());
            match self
                .proposer
                .poll(Instant::now(), highest_revision, || self.rng.u64() as u32)
            {
                None => return,
                Some(Action::Call(voter, request)) => {
                    let response = self.call(&voter, request).await;
                    for (proposal, renewal) in self.proposer.take_renewed(&response) {
                        end(proposal, Verdict::Renewed(renewal));
                    }
                    self.proposer.receive(Instant::now(), voter, response);
                }
                Some(Action::ReplaceSender(_)) => {
                    self.sender.life = (self.rng.u64() as u32).max(1);
                    self.proposer
                        .continue_as(Instant::now(), Ok(self.sender.clone()));
                }
                Some(Action::Reconnect(_)) => {}
                Some(Action::Pause) => {
                    sleep(RETRY_DELAY).await;
                    self.proposer.set_voters(self.world.voters());
                }
                Some(Action::Commit(_, numbered)) => {
                    for (proposal, number) in numbered {
                        end(proposal, Verdict::Committed(number));
                    }
                }
                Some(Action::PublishUnordered(proposals)) => {
                    for proposal in proposals {
                        end(proposal, Verdict::Rejected);
                    }
                }
                Some(Action::Fail(proposals, error)) => {
                    self.world
                        .note(&|| format!("a write at {} failed: {error}", self.home));
                    let is_in_doubt = error.kind() == ErrorKind::InDoubt;
                    for proposal in proposals {
                        end(
                            proposal,
                            if is_in_doubt {
                                Verdict::InDoubt
                            } else {
                                Verdict::Rejected
                            },
                        );
                    }
                }
            }
        }
    }

    async fn call(&mut self, voter: &str, mut request: Bytes) -> Result<Bytes, CallError> {
        if !self.world.serves(voter, service(0)) {
            return Err(CallError::NoService(voter.to_owned()));
        }
        if self.world.bug == Bug::RepeatsCount
            && let Ok((
                Question::Publish {
                    mut sender,
                    number,
                    is_again: true,
                    items,
                },
                hints,
            )) = Hints::split(&request)
        {
            sender.life = (self.rng.u64() as u32).max(1);
            request = hints.after(&Question::Publish {
                sender,
                number,
                is_again: false,
                items,
            });
        }
        let response = timeout(
            CALL_TIMEOUT,
            self.world
                .ask_or_hang(&self.home, voter, service(0), request),
        );
        response
            .await
            .unwrap_or_else(|_| Err(CallError::NoAnswer(voter.to_owned())))
    }
}
