//! Requests from node handles to the driver, and their responses.
//!
//! Any core input can be sent with [`Command::Submit`], so adding an input requires no change here.

use thane_core::{
    Answer, CommandError, Input, LifeState, Measurements, Node as Core, OpId, Outcome, Rejoining,
    Time,
};
use tokio::sync::oneshot;

use super::query::{Asker, QueryReplies};
use super::start::COMMANDS_MAX;
use super::{Driver, IoCounters, SeedSource};
use crate::addr::JoinTarget;
use crate::snapshot::SnapshotWriter;

/// A request from a node handle.
pub(crate) enum Command {
    /// Pass an input to the core, and respond when the command is complete.
    Submit {
        input: Input,
        reply: Reply<Response>,
    },
    /// Replace the seed names.
    SetSeeds {
        names: Vec<String>,
        source: Option<SeedSource>,
        reply: Reply<()>,
    },
    /// Report whether the cluster was found.
    Search {
        reply: Reply<Search>,
    },
    /// Run a closure with read access to the core.
    Read(Box<dyn FnOnce(&Core) + Send>),
    ReadIo {
        reply: Reply<IoCounters>,
    },
    TakeMeasurements {
        reply: Reply<Measurements>,
    },
}

pub(crate) type Reply<T> = oneshot::Sender<T>;

/// A node's progress in finding its cluster.
#[derive(Debug)]
pub(crate) enum Search {
    /// The node is in the cluster, or has no seeds.
    Over,
    /// Other members have responded, but their state has not arrived yet.
    Exchanging,
    /// No member has responded yet. Contains the seeds that were tried, and their errors.
    Alone {
        seeds: Vec<String>,
        failed: Vec<(String, String)>,
        is_retrying: bool,
    },
    /// No member of the previous run has responded yet.
    Rejoining(Rejoining),
    /// The node has left.
    Left,
}

/// The result of an input.
#[derive(Debug)]
pub(crate) enum Response {
    /// The core's immediate response. For a long-running command, this is a rejection.
    Answer(Answer),
    /// The outcome of a long-running command.
    Done(Outcome),
    /// The replies to a query, as they arrive.
    Replies(QueryReplies),
}

impl Response {
    /// The error for a response that does not match its command. This is a bug in Thane, but must
    /// not crash the application.
    pub(crate) fn unexpected(&self) -> CommandError {
        debug_assert!(false, "unexpected response to a command: {self:?}");
        tracing::error!(target: "thane::driver", kind = "unknown_outcome", "unexpected result of a command: {self:?}; this is a bug in thane, please report it");
        CommandError::Stopped
    }
}

impl Driver {
    pub(super) fn command(&mut self, command: Command) {
        let now = self.now();
        match command {
            Command::Submit { input, reply } => self.submit(now, input, reply),
            Command::SetSeeds {
                names,
                source,
                reply,
            } => {
                self.names.seeds = names;
                self.names.source = source;
                self.core.handle(
                    now,
                    Input::SeedsChanged {
                        count: self.names.count(),
                    },
                );
                answer(reply, ());
            }
            Command::Search { reply } => answer(reply, self.search()),
            Command::Read(read) => read(&self.core),
            Command::ReadIo { reply } => {
                self.io.snapshot_records_lost =
                    self.snapshot.as_ref().map_or(0, SnapshotWriter::lost);
                self.io.events_missed = self.hub.missed();
                self.io.inputs_unrecorded = self.core.unrecorded();
                self.io.records_lost = self.writer.lost;
                answer(reply, self.io);
            }
            Command::TakeMeasurements { reply } => answer(reply, self.take_measurements()),
        }
        self.drain();
    }

    /// Handles requests that were queued before shutdown. Even a leave that the shutdown interrupts
    /// reaches some members.
    pub(super) fn take_waiting_commands(&mut self) {
        for _ in 0..COMMANDS_MAX {
            let Ok(command) = self.commands.try_recv() else {
                return;
            };
            self.command(command);
        }
    }

    fn submit(&mut self, now: Time, input: Input, reply: Reply<Response>) {
        let leaves = matches!(input, Input::Leave);
        match self.core.handle(now, input) {
            Answer::Op(Ok(op)) => {
                // Do this before the leave's own events, so that the snapshot retains the other
                // members' current state.
                if leaves && let Some(snapshot) = &mut self.snapshot {
                    snapshot.leave();
                }
                self.pending.insert(op, reply);
            }
            Answer::Query(Ok(query)) => {
                let (asker, replies) = Asker::new(&self.abandoned);
                self.askers.insert(query, asker);
                answer(reply, Response::Replies(replies));
            }
            result @ Answer::Identity(_) => {
                self.admission.set_mode(self.core.identity_mode());
                answer(reply, Response::Answer(result));
            }
            result => answer(reply, Response::Answer(result)),
        }
    }

    fn search(&self) -> Search {
        if self.core.life_state() != LifeState::Alive {
            Search::Left
        } else if self.names.count() == 0 || self.core.has_joined() {
            self.core
                .rejoining()
                .map_or(Search::Over, Search::Rejoining)
        } else if self.core.has_met_somebody() {
            Search::Exchanging
        } else {
            let mut failed = self.found.unresolved.clone();
            failed.extend(JoinTarget::blame(
                &self.found.targets,
                self.core.seeds_not_reached(),
            ));
            Search::Alone {
                seeds: self.names.seeds.clone(),
                failed,
                is_retrying: self.core.is_retrying_seeds(),
            }
        }
    }

    /// Takes the measurements of the core and the driver. Measuring starts with the first call.
    fn take_measurements(&mut self) -> Measurements {
        let mut taken = self.core.take_measurements();
        taken.append(std::mem::take(self.measurements.get_or_insert_default()));
        if let Some(snapshot) = &self.snapshot {
            taken.append(snapshot.take_measurements());
        }
        taken
    }

    /// Reports the outcome of a command to its caller.
    pub(super) fn done(&mut self, op: OpId, outcome: Outcome) {
        if let Some(reply) = self.pending.remove(&op) {
            answer(reply, Response::Done(outcome));
        } else {
            // The core completes each command exactly once.
            debug_assert!(false, "unknown operation {op:?} completed with {outcome:?}");
            tracing::error!(target: "thane::driver", kind = "unknown_outcome", "unexpected result of {op:?}: {outcome:?}; this is a bug in thane, please report \
                 it");
        }
    }
}

/// Responds to a caller, which may have stopped waiting.
fn answer<T>(reply: Reply<T>, value: T) {
    drop(reply.send(value));
}
