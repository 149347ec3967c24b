//! A replica of the consistent keys on this member.

use std::collections::VecDeque;
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use thane_core::consistent::{Applied, ConsistentStore, Outcome, Position};
use tokio::sync::watch;

use super::deletions::Deletions;
use super::scopes::{Changes, Scope, Scopes};
use crate::sync::{read_lock, write_lock};
use crate::topics::authority::Decided;

/// Maximum number of recent commands retained for followers, along with their outcomes for waiting writers.
const RECENT_MAX: usize = 1 << 14;
/// Maximum total size of those commands. The next constant limits the number of pairs in their outcomes.
const RECENT_BYTES_MAX: usize = 8 << 20;
const RECENT_PAIRS_MAX: usize = 1 << 17;
/// Maximum age of those commands in milliseconds. A follower that is further behind loads a snapshot.
const RECENT_AGE_MS_MAX: u64 = 300_000;
/// This many commands are retained regardless of their age, which a jump of the leader's clock can overstate.
const RECENT_MIN: usize = 1024;

/// The consistent keys on this member. A voter applies its Raft log to one replica. Every member also has a separate
/// replica, to which it applies the commands that it receives from a voter.
///
/// This type is for code that runs voters. Applications use [`ConsistentKv`](super::ConsistentKv).
#[derive(Debug, Clone, Default)]
pub struct Replica(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    contents: RwLock<Contents>,
    revision: watch::Sender<u64>,
    scopes: Scopes,
}

#[derive(Debug, Default)]
struct Contents {
    store: ConsistentStore,
    recent: VecDeque<Recent>,
    /// The position before the first recent command.
    before: Position,
    recent_bytes: usize,
    recent_pairs: usize,
    deleted: Deletions,
    /// The revision at which a session was last created or ended.
    sessions_changed: u64,
}

#[derive(Debug)]
struct Recent {
    decided: Decided,
    outcome: Outcome,
    /// The position after this command.
    position: Position,
}

fn pairs_of(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Done(pairs) => pairs.len(),
        Outcome::Refused(_) => 0,
    }
}

impl Contents {
    fn apply(&mut self, decided: Decided) -> Applied {
        let Decided { revision, time, command } = &decided;
        let applied = self.store.apply_encoded(*revision, *time, command);
        for key in applied.changed.iter().filter(|key| self.store.get(key).is_none()) {
            self.deleted.record(key, *revision);
        }
        if applied.has_new_sessions {
            self.sessions_changed = *revision;
        }
        self.recent_bytes += decided.command.len();
        self.recent_pairs += pairs_of(&applied.outcome);
        let (position, expired_before) = (self.store.position(), time.saturating_sub(RECENT_AGE_MS_MAX));
        self.recent.push_back(Recent { decided, outcome: applied.outcome.clone(), position });
        while self.recent.len() > RECENT_MAX
            || self.recent_bytes > RECENT_BYTES_MAX
            || self.recent_pairs > RECENT_PAIRS_MAX
            || self.recent.len() > RECENT_MIN && self.recent[0].decided.time < expired_before
        {
            // Always keep the newest command, however large it is.
            if self.recent.len() == 1 {
                break;
            }
            let Some(oldest) = self.recent.pop_front() else { break };
            self.recent_bytes -= oldest.decided.command.len();
            self.recent_pairs -= pairs_of(&oldest.outcome);
            self.before = oldest.position;
        }
        applied
    }

    /// The revision of the last change in a scope. It may be too high if a deletion has been forgotten.
    fn changed(&self, scope: &Scope) -> u64 {
        match scope {
            Scope::Key(key) => {
                self.store.get(key).map_or_else(|| self.deleted.of_key(key), |pair| pair.modified)
            }
            Scope::Prefix(prefix) => self
                .store
                .list(prefix, None)
                .map(|pair| pair.modified)
                .fold(self.deleted.of_prefix(prefix), u64::max),
            Scope::Sessions => self.sessions_changed,
        }
    }
}

impl Replica {
    fn contents(&self) -> RwLockReadGuard<'_, Contents> {
        read_lock(&self.0.contents)
    }

    fn contents_mut(&self) -> RwLockWriteGuard<'_, Contents> {
        write_lock(&self.0.contents)
    }

    /// Applies commands in order, skipping those that were already applied.
    pub fn apply(&self, commands: impl IntoIterator<Item = Decided>) {
        let mut contents = self.contents_mut();
        let mut all = Vec::new();
        for decided in commands {
            if decided.revision > contents.store.revision() {
                all.push(contents.apply(decided));
            }
        }
        let last = contents.store.revision();
        drop(contents);
        for Applied { changed, has_new_sessions, .. } in all {
            self.0.scopes.changed(&changed, has_new_sessions);
        }
        self.0.revision.send_if_modified(|revision| std::mem::replace(revision, last) != last);
    }

    /// Replaces all contents with a snapshot.
    pub fn install(&self, store: ConsistentStore) {
        let revision = store.revision();
        let before = store.position();
        *self.contents_mut() = Contents {
            store,
            before,
            deleted: Deletions::unknown_until(revision),
            sessions_changed: revision,
            ..Contents::default()
        };
        self.0.scopes.all_changed();
        self.0.revision.send_replace(revision);
    }

    /// Reads the store at a single revision. The closure blocks updates, so keep it short.
    pub fn read<T>(&self, read: impl FnOnce(&ConsistentStore) -> T) -> T {
        read(&self.contents().store)
    }

    /// The revision of the last command.
    pub fn revision(&self) -> u64 {
        self.contents().store.revision()
    }

    pub(super) fn read_scope<T>(&self, scope: &Scope, read: impl FnOnce(&ConsistentStore) -> T) -> (T, u64) {
        let contents = self.contents();
        (read(&contents.store), contents.changed(scope))
    }

    /// Subscribes to future changes.
    pub fn changes(&self, scope: Scope) -> Changes {
        self.0.scopes.subscribe(scope)
    }

    /// Whether a task is waiting for a change.
    pub(super) fn is_watched(&self) -> bool {
        self.0.revision.receiver_count() > 0 || self.0.scopes.is_watched()
    }

    /// Returns the commands after a position, up to about `bytes_max` bytes. Returns `None` if the caller needs a
    /// snapshot, because some commands were discarded or the position belongs to a lost part of the history.
    pub fn commands_after(&self, position: Position, bytes_max: usize) -> Option<Vec<Decided>> {
        let contents = self.contents();
        if position.revision < contents.before.revision || !contents.store.includes(position) {
            return None;
        }
        let begin = contents.recent.partition_point(|recent| recent.decided.revision <= position.revision);
        let mut room = bytes_max;
        let next = contents.recent.range(begin..).map(|it| &it.decided).take_while(|decided| {
            let has_room = room > 0;
            room = room.saturating_sub(decided.command.len() + 32);
            has_room
        });
        Some(next.cloned().collect())
    }

    /// Waits until the replica has applied all commands up to this revision.
    pub async fn reaches(&self, revision: u64) {
        // The sender lives as long as this replica.
        _ = self.0.revision.subscribe().wait_for(|applied| *applied >= revision).await;
    }

    /// The outcome of a recent command, or `None` if the command was discarded or arrived as part of a snapshot.
    pub fn outcome(&self, revision: u64) -> Option<Outcome> {
        let contents = self.contents();
        let at = contents.recent.binary_search_by_key(&revision, |it| it.decided.revision).ok()?;
        Some(contents.recent[at].outcome.clone())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn old_commands_are_discarded_except_for_the_latest_ones() {
        let replica = Replica::default();
        let command = |revision, time| Decided { revision, time, command: Bytes::new() };
        let count = 2 * RECENT_MIN as u64;
        replica.apply((1..=count).map(|revision| command(revision, 0)));
        assert!(replica.outcome(1).is_some());
        replica.apply([command(count + 1, RECENT_AGE_MS_MAX + 1)]);
        assert_eq!(replica.contents().recent.len(), RECENT_MIN);
        assert!(replica.commands_after(Position::default(), usize::MAX).is_none());
    }
}
