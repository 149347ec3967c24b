//! Consistent keys: a linearizable key-value store with sessions and locks, as a replicated state
//! machine.
//!
//! The voters apply the same [commands](Command) in the same total order, so all replicas have the
//! same contents. The state machine has no clock and no randomness. Sessions and lock delays are
//! ended by commands, which the leader submits when their time is up.
//!
//! Each command has a revision, and revisions only increase. The revision at which a session
//! acquired a lock is its fencing token.
//!
//! This module belongs with the layers, but does not implement [`Layer`](crate::layer::Layer): its
//! input is the Raft log rather than gossip, so nothing else in the core uses it. It lives here
//! because both voters and ordinary members run it, and it must be deterministic.
//!
//! # How locks span four crates
//!
//! | crate | module | role |
//! | --- | --- | --- |
//! | `thane-core` | `consistent` | Defines the rules: which session holds a key, its fencing token, and what happens when a session ends. |
//! | `thane-order` | `raft_group::consistent_keys`, `leases` | Runs on voters. Commits commands with Raft and applies them. The leader times leases and lock delays. |
//! | `thane` | `consistent` | Runs on any member. Submits commands, renews leases, and keeps a replica that follows a voter. Provides `Lock`, `Election` and `ConsistentKv`. |
//! | `thane-http` | `consul::consistent` | Translates Consul's `/v1/kv`, `/v1/session` and `/v1/txn` into calls to `ConsistentKv`. |
//!
//! The agent's RPC and `thane lock` are clients of `ConsistentKv` too, and add no further rules.
//!
//! To acquire a lock, a member opens a session and then submits a [`Step::Acquire`]. Each command
//! travels to the leader as a message on a reserved topic, so it is numbered and retried like any
//! totally ordered message. Once a majority has persisted the command, every voter applies it with
//! [`ConsistentStore::apply`], and the member receives the [`Outcome`]. If the member stops
//! renewing its lease, the leader commits a command that ends the session, which releases the lock
//! on every replica at the same revision.
//!
//! # Example
//!
//! ```
//! use thane_core::consistent::{Command, ConsistentStore, OnEnd, Outcome, Session, SessionId, Step};
//!
//! let mut store = ConsistentStore::default();
//! let id = SessionId::from_bytes([7; 16]);
//! let session = Session { name: "backup".into(), lease_ms: 10_000, on_end: OnEnd::Release, ..Session::default() };
//! store.apply(1, 0, &Command::Open { id, session });
//! let step = Step::Acquire { key: "lock".into(), value: "web-1".into(), flags: 0, session: id };
//! let Outcome::Done(pairs) = store.apply(2, 0, &Command::Transact(vec![step])).outcome else { panic!("the lock is free") };
//! assert_eq!(pairs[0].holder.unwrap().fence, 2);
//! ```

mod backup;
mod capacity;
mod command;
mod coverage;
mod epochs;
#[cfg(test)]
mod golden;
pub mod limits;
mod pair;
mod pairs;
mod partial;
mod session;
mod snapshot;
#[cfg(test)]
mod tests;
mod transaction;
mod unchanged;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

pub use self::backup::KeysBackup;
pub use self::command::{Check, Command, Outcome, Refusal, Step, Why};
#[doc(hidden)]
pub use self::coverage::{Coverage, Part};
use self::epochs::Epochs;
pub use self::epochs::{Epoch, Position};
pub use self::pair::{Holder, Pair};
#[doc(hidden)]
pub use self::pairs::{Comparison, Pairs};
#[doc(hidden)]
pub use self::partial::Summary;
use self::partial::Totals;
pub use self::session::{LockDelay, NoSessionId, OnEnd, Session, SessionId};
#[doc(hidden)]
pub use self::snapshot::SnapshotDecoder;
pub use self::snapshot::{SnapshotError, VERSION};
#[doc(hidden)]
pub use self::unchanged::{IdenticalCas, Skipped};

/// The contents of a replica.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConsistentStore {
    /// The revision of the last command.
    revision: u64,
    epochs: Epochs,
    pairs: Pairs,
    sessions: BTreeMap<SessionId, Session>,
    /// Locks whose holder was lost, and which cannot be acquired yet.
    delays: BTreeMap<Arc<str>, LockDelay>,
    /// The keys that each session holds as locks.
    locks: BTreeSet<(SessionId, Arc<str>)>,
    /// The capacity in bytes, or 0 if the store has the fixed limits of Thane 0.1.1.
    capacity: u64,
    /// The size of the full store, if this one is [partial].
    totals: Option<Totals>,
    /// The parts that may be read, unless all may.
    coverage: Option<Arc<Coverage>>,
}

/// The effects of applying a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The result to return to the submitter.
    pub outcome: Outcome,
    /// The keys that were changed or deleted.
    pub changed: Vec<Arc<str>>,
    /// Whether a session was opened or ended.
    pub has_new_sessions: bool,
    /// The steps that would have written what their keys already had.
    #[doc(hidden)]
    pub skipped: Skipped,
}

/// The result of a [`Step::DeleteTree`] with many keys.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct DeletedTree {
    pub prefix: Arc<str>,
    pub pairs: Pairs,
}

impl Applied {
    fn including(mut self, trees: &[DeletedTree]) -> Self {
        let pairs = trees.iter().flat_map(|tree| tree.pairs.iter());
        self.changed.extend(pairs.map(|pair| Arc::clone(&pair.key)));
        self.changed.sort_unstable();
        self.changed.dedup();
        self
    }

    fn done() -> Self {
        Self::with(Outcome::Done(Vec::new()))
    }

    fn refused(why: Why) -> Self {
        Self::with(Outcome::Refused(vec![Refusal { step: 0, why }]))
    }

    fn with(outcome: Outcome) -> Self {
        Self {
            outcome,
            changed: Vec::new(),
            has_new_sessions: false,
            skipped: Skipped::default(),
        }
    }
}

impl ConsistentStore {
    /// Applies a command. `revision` must be higher than the previous command's. `time` is the
    /// command's timestamp in the total order, in milliseconds since the Unix epoch, and is only
    /// informational.
    pub fn apply(&mut self, revision: u64, time: u64, command: &Command) -> Applied {
        let mut trees = Vec::new();
        self.execute(revision, time, command.clone(), &mut trees)
            .including(&trees)
    }

    fn execute(
        &mut self,
        revision: u64,
        time: u64,
        command: Command,
        trees: &mut Vec<DeletedTree>,
    ) -> Applied {
        debug_assert!(
            revision > self.revision,
            "revision {revision} must be higher than {}",
            self.revision
        );
        let before = std::mem::replace(&mut self.revision, revision);
        match command {
            Command::Lead { epoch } => {
                self.epochs.begin(
                    Epoch {
                        id: epoch,
                        first: revision,
                    },
                    before,
                );
                Applied::done()
            }
            Command::Open { id, session } => self.open(id, &session, time),
            Command::Renew(id) => match self.sessions.get_mut(&id) {
                Some(session) => {
                    session.renewed = revision;
                    Applied::done()
                }
                None => Applied::refused(Why::NoSession(id)),
            },
            Command::End(id) => self.end(id),
            Command::Expire { session, renewed } => match self.sessions.get(&session) {
                Some(found) if found.renewed == renewed => self.end(session),
                _ => Applied::done(),
            },
            Command::EndDelay { key, since } => {
                let is_over = self
                    .delays
                    .get(&key)
                    .is_some_and(|delay| delay.since == since);
                if is_over {
                    self.delays.remove(&key);
                }
                let changed = if is_over { vec![key] } else { Vec::new() };
                Applied {
                    changed,
                    ..Applied::done()
                }
            }
            Command::Transact(steps) => self.transact(time, steps, None, trees),
        }
    }

    /// Like [`ConsistentStore::apply`], but for an encoded command. A command that this release
    /// does not know is rejected.
    pub fn apply_encoded(&mut self, revision: u64, time: u64, command: &Bytes) -> Applied {
        let mut trees = Vec::new();
        self.apply_in_bulk(revision, time, command, &mut trees)
            .including(&trees)
    }

    /// Like [`ConsistentStore::apply_encoded`], but adds large deleted trees to `trees`, instead of
    /// listing and freeing each of their keys.
    #[doc(hidden)]
    pub fn apply_in_bulk(
        &mut self,
        revision: u64,
        time: u64,
        command: &Bytes,
        trees: &mut Vec<DeletedTree>,
    ) -> Applied {
        if let Some(capacity) = Command::capacity_in(command) {
            self.resize(capacity);
        }
        let skipping = Command::skipping_in(command);
        match Command::decode(command) {
            Ok(Command::Transact(steps)) => {
                self.revision = revision;
                self.transact(time, steps, skipping, trees)
            }
            Ok(command) => self.execute(revision, time, command, trees),
            Err(_unknown) => {
                self.revision = revision;
                Applied::refused(Why::Invalid)
            }
        }
    }

    /// Returns the revision of the last command, or 0 if there has been none.
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns this replica's position in the command history.
    pub fn position(&self) -> Position {
        Position {
            epoch: self.epochs.last(),
            revision: self.revision,
        }
    }

    /// Returns whether this replica has seen every command that a replica at `position` has seen.
    /// Commands can be missing after the voters were restored from a backup, or were recovered
    /// after losing their quorum.
    pub fn includes(&self, position: Position) -> bool {
        self.epochs.includes(position, self.revision)
    }

    /// Returns whether this history jumps over the revision, or will never reach it. A client that
    /// has seen such a revision read it before the voters were restored, or before the cluster was
    /// rebuilt with shorter revisions.
    pub fn skips(&self, revision: u64) -> bool {
        self.epochs.skips(revision)
            || self.revision < limits::LONG_REVISION_MIN && revision >= limits::LONG_REVISION_MIN
    }

    /// Returns a key's value and lock holder.
    pub fn get(&self, key: &str) -> Option<&Pair> {
        self.assert_key(key);
        self.pairs.get(key)
    }

    /// Returns the pairs whose key has this prefix, in key order, starting after the key `after`.
    pub fn list<'a>(&'a self, prefix: &str, after: Option<&str>) -> impl Iterator<Item = &'a Pair> {
        self.assert_prefix(prefix);
        self.cached_list(prefix, after)
    }

    /// All sessions.
    pub fn sessions(&self) -> impl Iterator<Item = (SessionId, &Session)> {
        self.assert_part(|| Part::Sessions);
        self.sessions.iter().map(|(id, session)| (*id, session))
    }

    /// Returns a session, unless it has ended.
    pub fn session(&self, id: SessionId) -> Option<&Session> {
        self.assert_session(id);
        self.sessions.get(&id)
    }

    /// Returns the locks that cannot be acquired yet because their holder was lost.
    pub fn delays(&self) -> impl Iterator<Item = (&Arc<str>, &LockDelay)> {
        self.assert_prefix("");
        self.delays.iter()
    }

    /// Returns whether a lock delay prevents this lock from being acquired.
    pub fn is_delayed(&self, key: &str) -> bool {
        self.assert_key(key);
        self.delays.contains_key(key)
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.totals
            .map_or(self.pairs.len(), |totals| totals.keys as usize)
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The size of all keys and values, each with an overhead of [`limits::PAIR_COST`].
    pub const fn bytes(&self) -> usize {
        match self.totals {
            Some(totals) => totals.bytes as usize,
            None => self.pairs.bytes(),
        }
    }

    /// All pairs. A long read clones them first, so that it does not block updates.
    #[doc(hidden)]
    pub fn pairs(&self) -> &Pairs {
        self.assert_prefix("");
        &self.pairs
    }

    /// Replaces or removes a pair, and returns the previous pair.
    fn replace(&mut self, key: &Arc<str>, pair: Option<Pair>) -> Option<Pair> {
        let holder =
            |pair: &Option<Pair>| pair.as_ref().and_then(|it| it.holder).map(|it| it.session);
        let taken = holder(&pair);

        let former = match pair {
            Some(pair) => self.pairs.insert(pair),
            None => self.pairs.remove(key),
        };

        let given_up = holder(&former);
        if taken != given_up {
            given_up.map(|session| self.locks.remove(&(session, Arc::clone(key))));
            taken.map(|session| self.locks.insert((session, Arc::clone(key))));
        }
        former
    }
}
