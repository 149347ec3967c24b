//! Replicas of members without a vote: they follow one of the voters.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use thane_core::consistent::{ConsistentStore, limits};
use thane_core::{Error, ErrorKind};
use thane_wire::legacy_errors::voter_refusal;
use tokio::sync::watch;

use super::{ConsistentError, PATIENCE, Replica};
use crate::calls::CallError;
use crate::node::{Inner, Node};
use crate::topics::authority::{Answer, Question, service};

/// How long a voter may wait for the next command before it answers.
const WAIT: Duration = Duration::from_secs(10);
/// For an answer that comes at once.
const ANSWER: Duration = Duration::from_secs(2);
/// The first and the longest pause before another voter is asked.
const PAUSES: [Duration; 2] = [Duration::from_millis(25), Duration::from_secs(1)];
/// The size of a snapshot that is accepted: more than a full store has.
const SNAPSHOT_BYTES_MAX: u64 = 2 * limits::BYTES_MAX as u64;

/// The replicas of one node.
#[derive(Debug, Default)]
pub(crate) struct Replicas {
    /// That of the voter on this member.
    of_voter: watch::Sender<Option<Replica>>,
    followed: Mutex<Option<Followed>>,
}

/// A replica that follows the voters.
#[derive(Debug, Clone)]
struct Followed {
    replica: Replica,
    /// The state of the replica: an error until it has everything for the first time.
    state: watch::Receiver<Result<(), String>>,
}

impl Replicas {
    pub(super) fn is_there(&self) -> bool {
        let followed = self.followed.lock().unwrap_or_else(PoisonError::into_inner);
        self.of_voter.borrow().is_some() || followed.as_ref().is_some_and(|it| it.state.borrow().is_ok())
    }

    /// The replica to read from. Before [`Node::replica`] has returned, it may be empty.
    pub(super) fn current(&self) -> Replica {
        let of_voter = self.of_voter.borrow().clone();
        of_voter.unwrap_or_else(|| {
            let followed = self.followed.lock().unwrap_or_else(PoisonError::into_inner);
            followed.as_ref().map(|it| it.replica.clone()).unwrap_or_default()
        })
    }
}

impl Node {
    /// Has applications of this node read the consistent keys of its own voter, or with `None` follow the others again.
    pub fn provide_replica(&self, replica: Option<Replica>) {
        self.inner.replicas.of_voter.send_replace(replica);
    }

    /// Waits until this node has a replica with all keys.
    pub(super) async fn replica(&self) -> Result<Replica, ConsistentError> {
        let mut of_voter = self.inner.replicas.of_voter.subscribe();
        if let Some(replica) = of_voter.borrow_and_update().clone() {
            return Ok(replica);
        }
        let Followed { replica, mut state } = self.follow();
        let is_there = async {
            tokio::select! {
                Ok(found) = of_voter.wait_for(Option::is_some) => found.clone(),
                Ok(_) = state.wait_for(Result::is_ok) => Some(replica),
                else => None,
            }
        };
        if let Some(Some(replica)) = self.within(PATIENCE, is_there).await {
            return Ok(replica);
        }
        let problem = state.borrow().clone().err().unwrap_or_default();
        let problem = self.missing_authority().await.unwrap_or(problem);
        let is_voter_too_old = voter_refusal(&problem).kind() == ErrorKind::Disabled;
        let kind = if is_voter_too_old { ErrorKind::Disabled } else { ErrorKind::Unavailable };
        Err(self.layer_error(Error::new(kind, format!("there are no consistent keys yet: {problem}"))).into())
    }

    /// Begins to follow the voters, unless this node does so already.
    fn follow(&self) -> Followed {
        let mut followed = self.inner.replicas.followed.lock().unwrap_or_else(PoisonError::into_inner);
        followed
            .get_or_insert_with(|| {
                let replica = Replica::default();
                let (tell, state) = watch::channel(Err("no voter has been asked yet".to_owned()));
                self.inner.runtime.spawn(follow(Arc::downgrade(&self.inner), replica.clone(), tell));
                Followed { replica, state }
            })
            .clone()
    }
}

async fn follow(node: Weak<Inner>, replica: Replica, state: watch::Sender<Result<(), String>>) {
    let mut next = node.upgrade().map_or(0, |it| thane_wire::gossip::digest(it.name.as_bytes()) as usize);
    let mut pause = PAUSES[0];
    loop {
        let Some(inner) = node.upgrade() else { return };
        let node = Node { inner };
        let mut of_voter = node.inner.replicas.of_voter.subscribe();
        if of_voter.borrow_and_update().is_some() {
            drop(node);
            // This member is a voter itself for now.
            if of_voter.changed().await.is_err() {
                return;
            }
            continue;
        }
        let voters = node.authority().await.ok().flatten().map(|card| card.voters).unwrap_or_default();
        let followed = match voters.get(next % voters.len().max(1)) {
            Some(voter) => {
                let wait = if state.borrow().is_ok() { WAIT } else { Duration::ZERO };
                ask(&node, voter, &replica, wait).await.map_err(|problem| format!("{voter}: {problem}"))
            }
            None => Err("there are no voters; start agents with -order-voters and a -data-dir".to_owned()),
        };
        match followed {
            Ok(()) => {
                pause = PAUSES[0];
                state.send_if_modified(|it| std::mem::replace(it, Ok(())).is_err());
            }
            Err(problem) => {
                state.send_if_modified(|it| {
                    let is_incomplete = it.is_err();
                    if is_incomplete {
                        *it = Err(problem);
                    }
                    is_incomplete
                });
                next = next.wrapping_add(1);
                node.pause(pause).await;
                pause = (2 * pause).min(PAUSES[1]);
            }
        }
    }
}

/// Asks a voter for the next commands, and applies them.
async fn ask(node: &Node, voter: &str, replica: &Replica, wait: Duration) -> Result<(), String> {
    let position = replica.read(ConsistentStore::position);
    let question = Question::Follow { position, wait_ms: wait.as_millis() as u64 };
    match call(node, voter, &question, wait + ANSWER).await? {
        Answer::Commands(commands) => {
            replica.apply(commands);
            Ok(())
        }
        Answer::Snapshot { revision, offset: 0, size, part } => {
            let store = receive_snapshot(node, voter, (revision, size, part)).await?;
            replica.install(store);
            Ok(())
        }
        Answer::Refused(why) => Err(why),
        _ => Err("it has not caught up with the other voters".to_owned()),
    }
}

async fn call(node: &Node, voter: &str, question: &Question, patience: Duration) -> Result<Answer, String> {
    let answer = node.call(voter, service(0), question.encode(), patience).await;
    let answer = answer.map_err(|error: CallError| error.to_string())?;
    Answer::decode(&answer).map_err(|error| error.to_string())
}

/// Receives the parts of a snapshot after the first one.
async fn receive_snapshot(
    node: &Node,
    voter: &str,
    (revision, size, first): (u64, u64, Bytes),
) -> Result<ConsistentStore, String> {
    if size > SNAPSHOT_BYTES_MAX {
        return Err(format!("its snapshot has {size} bytes, which is too much"));
    }
    let mut bytes = first.to_vec();
    while (bytes.len() as u64) < size {
        let question = Question::Snapshot { revision, offset: bytes.len() as u64 };
        match call(node, voter, &question, PATIENCE).await? {
            Answer::Snapshot { revision: same, offset, part, .. }
                if same == revision && offset == bytes.len() as u64 && !part.is_empty() =>
            {
                bytes.extend_from_slice(&part);
            }
            _ => return Err("it has begun another snapshot".to_owned()),
        }
    }
    ConsistentStore::decode(&bytes).map_err(|error| error.to_string())
}
