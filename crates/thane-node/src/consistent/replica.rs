//! A replica of the consistent keys on this member.

mod outcomes;
mod serving;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, RwLock, Weak};
use std::time::Duration;

use thane_core::consistent::limits::LARGE_STEPS_MAX;
use thane_core::consistent::{
    Applied, Command, ConsistentStore, Coverage, DeletedTree, Outcome, Part, Position, SessionId,
    Skipped,
};
use tokio::sync::watch;
use tokio::time::Instant;

pub use self::serving::{PartialPoll, PrefixSnapshot};
use super::deletions::Deletions;
use super::ended::{ENDED_MAX, EndedSession, ended_by};
use super::partial::{Subscribers, Touched, Update};
use super::scopes::{Changes, Scope, Scopes};
use crate::steps;
use crate::sync::{lock, read_lock, write_lock};
use crate::topics::authority::Decided;

/// Maximum number of recent commands retained for followers, along with their outcomes for waiting
/// writers.
const RECENT_MAX: usize = 1 << 14;
/// Maximum total size of those commands. The next constant limits the number of pairs in their
/// outcomes.
const RECENT_BYTES_MAX: usize = 8 << 20;
const RECENT_PAIRS_MAX: usize = 1 << 17;
/// Maximum age of those commands in milliseconds. A follower that is further behind loads a
/// snapshot.
const RECENT_AGE_MS_MAX: u64 = 300_000;
/// This many commands are retained regardless of their age, which a jump of the leader's clock can
/// overstate.
const RECENT_MIN: usize = 1024;
/// How long after the last request of a download the commands that follow its snapshot are
/// retained.
const DOWNLOAD_TTL: Duration = Duration::from_secs(30);
/// The approximate memory that each retained command and each pair in its outcome takes, besides
/// the command's bytes.
const RECENT_OVERHEAD: usize = 128;
/// Maximum number of expired sessions that are remembered, so that the partial replicas that have
/// them learn why they ended.
const EXPIRED_MAX: usize = 1024;
/// Maximum number of keys that are freed on the calling thread.
const FREED_INLINE_MAX: usize = 10_000;

/// The consistent keys on this member. A voter applies its Raft log to one replica. Applications
/// read a second replica, which outlives the voter. That replica either mirrors the local voter's,
/// so that each command is applied and stored once, or applies the commands that it receives from
/// another voter, or is partial.
///
/// This type is for code that runs voters. Applications use [`ConsistentKv`](super::ConsistentKv).
#[derive(Debug, Clone, Default)]
pub struct Replica(Arc<Shared>);

/// A reference that does not keep the keys of a stopped voter in memory.
#[derive(Debug, Default)]
pub(super) struct WeakReplica(Weak<Shared>);

impl WeakReplica {
    pub(super) fn upgrade(&self) -> Option<Replica> {
        self.0.upgrade().map(Replica)
    }
}

#[derive(Debug, Default)]
struct Shared {
    /// A mirror shares the inner lock with its source.
    contents: RwLock<Arc<RwLock<Contents>>>,
    revision: watch::Sender<u64>,
    scopes: Scopes,
    /// The partial replicas that follow this one. It changes only while the contents are locked, so that
    /// an excerpt never misses a change.
    subscribers: Mutex<Subscribers>,
}

impl Shared {
    fn notify(&self, change: &Change, last: u64) {
        if !change.trees.is_empty() {
            self.scopes.all_changed();
        }
        self.scopes.changed(&change.keys, &change.sessions);
        self.revision
            .send_if_modified(|revision| std::mem::replace(revision, last.max(*revision)) < last);
    }
}

/// The effect of consecutive commands on watchers.
#[derive(Default)]
struct Change {
    keys: Vec<Arc<str>>,
    trees: Vec<DeletedTree>,
    /// The sessions that were opened or have ended.
    sessions: Vec<SessionId>,
    renewed: Vec<SessionId>,
}

#[derive(Debug, Clone, Default)]
struct Contents {
    store: ConsistentStore,
    recent: VecDeque<Recent>,
    /// The outcomes of large writes before those. A burst of them can displace a command within
    /// milliseconds, before its writer has looked.
    displaced: VecDeque<(u64, Outcome)>,
    /// The position before the first recent command.
    before: Position,
    recent_bytes: usize,
    recent_pairs: usize,
    /// Until when more commands are retained, for a follower that is loading a snapshot or catching
    /// up after one.
    retains_until: Option<Instant>,
    deleted: Deletions,
    /// The revision of the last snapshot.
    installed: u64,
    ended: Vec<EndedSession>,
    expired: VecDeque<SessionId>,
    /// The revision at which a session was last created or ended.
    sessions_changed: u64,
    /// The timestamp of the last command, and when it was applied.
    time: Option<(u64, Instant)>,
    /// The replica that shares these contents without changing them.
    mirror: Weak<Shared>,
}

#[derive(Debug, Clone)]
struct Recent {
    decided: Decided,
    outcome: Outcome,
    skipped: Skipped,
    /// The position after this command.
    position: Position,
}

/// Drops a value with this many keys, on another thread if that would take long.
fn free(keys: usize, value: impl Send + 'static) {
    if keys > FREED_INLINE_MAX {
        // If the thread cannot start, the value is dropped here.
        _ = std::thread::Builder::new().spawn(move || drop(value));
    }
}

fn free_contents(contents: Arc<RwLock<Contents>>) {
    let keys = read_lock(&contents).store.cached_pairs().len();
    free(keys, contents);
}

/// The session that a command opens or ends.
fn session_of(command: &bytes::Bytes) -> Option<SessionId> {
    match Command::decode(command).ok()? {
        Command::Open { id, .. } | Command::End(id) | Command::Expire { session: id, .. } => {
            Some(id)
        }
        _ => None,
    }
}

fn pairs_of(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Done(pairs) => pairs.len(),
        Outcome::Refused(_) => 0,
    }
}

impl Contents {
    fn has_too_many_recent(&self) -> bool {
        self.recent.len() > RECENT_MAX
            || self.recent_bytes > RECENT_BYTES_MAX
            || self.recent_pairs > RECENT_PAIRS_MAX
    }

    fn has_recent_before(&self, time: u64) -> bool {
        self.recent.len() > RECENT_MIN && self.recent[0].decided.time < time
    }

    fn apply(&mut self, decided: Decided, change: &mut Change) {
        let Decided {
            revision,
            time,
            command,
        } = &decided;
        let earlier_trees = change.trees.len();
        if let Some((id, has_expired)) = ended_by(command, &self.store) {
            self.record_end(id, has_expired);
        }
        let Applied {
            outcome,
            changed,
            has_new_sessions,
            skipped,
        } = self
            .store
            .apply_in_bulk(*revision, *time, command, &mut change.trees);
        for tree in &change.trees[earlier_trees..] {
            self.deleted.record_tree(&tree.prefix, *revision);
        }
        // Most commands write one key. Its revision shows that it exists, which saves a lookup.
        let is_single_write = changed.len() == 1 && self.store.pairs().modified() == *revision;
        if !is_single_write {
            for key in changed.iter().filter(|key| self.store.get(key).is_none()) {
                self.deleted.record(key, *revision);
            }
        }
        if has_new_sessions {
            self.sessions_changed = *revision;
            change.sessions.extend(session_of(command));
        }
        change.renewed.extend(Command::renewal_in(command));
        self.recent_bytes += decided.command.len();
        self.recent_pairs += pairs_of(&outcome);
        let position = self.store.position();
        let expired_before = time.saturating_sub(RECENT_AGE_MS_MAX);
        self.recent.push_back(Recent {
            decided,
            outcome,
            skipped,
            position,
        });
        self.retains_until.take_if(|until| *until < Instant::now());
        while self.has_too_many_recent() || self.has_recent_before(expired_before) {
            // Always keep the newest command, however large it is.
            if self.recent.len() == 1 || self.is_retained_for_download() {
                break;
            }
            let Some(oldest) = self.recent.pop_front() else {
                break;
            };
            self.recent_bytes -= oldest.decided.command.len();
            self.recent_pairs -= pairs_of(&oldest.outcome);
            self.before = oldest.position;
            let has_values = matches!(&oldest.outcome, Outcome::Done(pairs) if pairs.len() > LARGE_STEPS_MAX || pairs.iter().any(|pair| !pair.value.is_empty()));
            if self.recent.len() < RECENT_MIN && !has_values {
                self.displaced.truncate(RECENT_MIN);
                self.displaced
                    .push_front((oldest.decided.revision, oldest.outcome));
            }
        }
        change.keys.extend(changed);
    }

    fn record_end(&mut self, id: SessionId, has_expired: bool) {
        if self.ended.len() < ENDED_MAX {
            self.ended
                .extend(EndedSession::of(&self.store, id, has_expired));
        }
        if has_expired {
            self.expired.truncate(EXPIRED_MAX - 1);
            self.expired.push_front(id);
        }
    }

    /// Estimates the timestamp that a command would get now, without relying on this member's wall
    /// clock. If there is no recent command, the estimate makes everything in the store look old.
    fn leader_time(&self) -> u64 {
        self.time.map_or(u64::MAX, |(time, at)| {
            time.saturating_add(at.elapsed().as_millis() as u64)
        })
    }

    fn outcome(&self, revision: u64) -> Option<&Outcome> {
        let recent = &self.recent;
        // Revisions rarely jump, and a search would touch memory that is no longer cached.
        let behind = usize::try_from(self.store.revision().checked_sub(revision)?).ok();
        let guess = behind.and_then(|behind| recent.iter().nth_back(behind));
        let search = || {
            let found = recent.binary_search_by_key(&revision, |it| it.decided.revision);
            recent.get(found.ok()?)
        };
        guess
            .filter(|it| it.decided.revision == revision)
            .or_else(search)
            .map(|it| &it.outcome)
            .or_else(|| Some(&self.displaced.iter().find(|(at, _)| *at == revision)?.1))
    }

    /// A follower whose link can carry the writes receives a snapshot before about as much again
    /// has been written.
    fn is_retained_for_download(&self) -> bool {
        let size = self.recent_bytes + RECENT_OVERHEAD * (self.recent.len() + self.recent_pairs);
        self.retains_until.is_some() && size <= RECENT_BYTES_MAX + 2 * self.store.bytes()
    }

    /// The revision of the last change in a scope. It may be too high if a deletion has been
    /// forgotten.
    fn changed(&self, scope: &Scope) -> u64 {
        match scope {
            Scope::Key(key) => self.changed_key(key),
            Scope::Prefix(prefix) => self.changed_prefix(prefix),
            Scope::Sessions => self.sessions_changed,
        }
    }

    fn changed_key(&self, key: &str) -> u64 {
        if let Some(pair) = self.store.get(key) {
            return pair.modified;
        }
        let before_loading = self.store.coverage().and_then(|it| it.of_key(key));
        self.deleted.of_key(key).max(before_loading.unwrap_or(0))
    }

    fn changed_prefix(&self, prefix: &str) -> u64 {
        let before_loading = self.store.coverage().and_then(|it| it.of_prefix(prefix));
        let deleted = self.deleted.of_prefix(prefix);
        let modified = self.store.pairs_with(prefix).modified();
        modified.max(deleted).max(before_loading.unwrap_or(0))
    }
}

impl Replica {
    fn contents<T>(&self, read: impl FnOnce(&Contents) -> T) -> T {
        read(&read_lock(&read_lock(&self.0.contents)))
    }

    /// Gives this replica separate contents, which ends any mirroring.
    fn replace(&self, replacement: impl FnOnce(&Contents) -> Contents) {
        let mut current = write_lock(&self.0.contents);
        let replacement = {
            let mut contents = write_lock(&current);
            contents.mirror = Weak::new();
            lock(&self.0.subscribers).clear();
            replacement(&contents)
        };
        free_contents(std::mem::replace(
            &mut *current,
            Arc::new(RwLock::new(replacement)),
        ));
    }

    /// Shares the contents of `source` if both replicas are at the same position. This lasts until
    /// either replica installs a snapshot, or this one applies a command that `source` does not
    /// have.
    pub(super) fn mirror(&self, source: &Self) {
        if self.is_mirror() {
            return;
        }
        let mut current = write_lock(&self.0.contents);
        let shared = read_lock(&source.0.contents);
        let mut own = write_lock(&current);
        let mut theirs = write_lock(&shared);
        if own.store.position() == theirs.store.position() {
            // The indexes of blocking queries derive from these two, and must not go backward.
            theirs.deleted = std::mem::take(&mut own.deleted);
            theirs.sessions_changed = own.sessions_changed;
            theirs.ended = std::mem::take(&mut own.ended);
            theirs.mirror = Arc::downgrade(&self.0);
            drop((own, theirs));
            free_contents(std::mem::replace(&mut *current, Arc::clone(&shared)));
        }
    }

    /// Makes an empty replica a [mirror](Replica::mirror), which takes the place of loading a
    /// snapshot.
    pub(super) fn adopt(&self, source: &Self) {
        let shared = Arc::clone(&read_lock(&source.0.contents));
        write_lock(&shared).mirror = Arc::downgrade(&self.0);
        *write_lock(&self.0.contents) = shared;
        self.0.scopes.all_changed();
        self.0.notify(&Change::default(), self.revision());
    }

    pub(super) fn is_mirror(&self) -> bool {
        self.contents(|contents| std::ptr::eq(contents.mirror.as_ptr(), Arc::as_ptr(&self.0)))
    }

    pub(super) fn downgrade(&self) -> WeakReplica {
        WeakReplica(Arc::downgrade(&self.0))
    }

    /// Applies commands in order, skipping those that were already applied.
    pub fn apply(&self, commands: impl IntoIterator<Item = Decided>) {
        let known = self.revision();
        let mut commands = commands
            .into_iter()
            .skip_while(|decided| decided.revision <= known)
            .peekable();
        if commands.peek().is_none() {
            return;
        }
        let _step = steps::begin("applying writes to the consistent keys");
        if self.is_mirror() {
            self.replace(Contents::clone);
        }
        let current = read_lock(&self.0.contents);
        let mut contents = write_lock(&current);
        let mut change = Change::default();
        for decided in commands {
            if decided.revision > contents.store.revision() {
                contents.apply(decided, &mut change);
            }
        }
        let time = contents.recent.back().map(|last| last.decided.time);
        contents.time = time.map(|time| (time, Instant::now()));
        let last = contents.store.revision();
        let mirror = contents.mirror.upgrade();
        let touched = Touched {
            keys: &change.keys,
            trees: &change.trees,
            sessions: &change.sessions,
            renewed: &change.renewed,
        };
        lock(&self.0.subscribers).record(&contents.store, touched);
        drop(contents);
        for replica in mirror.iter().chain([&self.0]) {
            replica.notify(&change, last);
        }
        free(
            change.trees.iter().map(|tree| tree.pairs.len()).sum(),
            change,
        );
    }

    /// Replaces all contents with a snapshot.
    pub fn install(&self, store: ConsistentStore) {
        let revision = store.revision();
        self.replace(|_| Contents {
            before: store.position(),
            store,
            deleted: Deletions::unknown_until(revision),
            installed: revision,
            sessions_changed: revision,
            ..Contents::default()
        });
        self.0.scopes.all_changed();
        self.0.revision.send_replace(revision);
    }

    /// Creates a partial replica that covers nothing.
    pub(super) fn partial() -> Self {
        let mut store = ConsistentStore::default();
        store.set_coverage(Arc::<Coverage>::default());
        let replica = Self::default();
        replica.install(store);
        replica
    }

    /// Replaces the store of a partial replica.
    pub(super) fn publish(&self, mut store: ConsistentStore, update: Update, now: Instant) {
        let revision = store.revision();
        let current = read_lock(&self.0.contents);
        let mut contents = write_lock(&current);
        if !store.includes(contents.store.position()) {
            // These revisions belong to the lost history.
            contents.deleted = Deletions::default();
        }
        let mut coverage = contents.store.take_coverage();
        for (part, deleted_until) in &update.coverage {
            match deleted_until {
                Some(revision) => Arc::make_mut(&mut coverage).insert(part, *revision),
                None => Arc::make_mut(&mut coverage).remove(part),
            }
        }
        store.set_coverage(coverage);
        let former = std::mem::replace(&mut contents.store, store);
        for (key, revision) in &update.deleted {
            contents.deleted.record(key, *revision);
        }
        for (prefix, revision) in &update.replaced {
            contents.deleted.record_tree(prefix, *revision);
        }
        let room = ENDED_MAX.saturating_sub(contents.ended.len());
        contents.ended.extend(update.ended.into_iter().take(room));
        contents.sessions_changed = update.sessions_changed;
        contents.time = Some((update.time, now));
        let remaining = contents.store.cached_pairs().len();
        drop(contents);

        if !update.replaced.is_empty() {
            self.0.scopes.all_changed();
        }
        self.0.scopes.changed(&update.keys, &update.sessions);
        self.0
            .revision
            .send_if_modified(|current| std::mem::replace(current, revision) != revision);
        free(
            former.cached_pairs().len().saturating_sub(remaining),
            former,
        );
    }

    /// Takes the contents of a full replica that was loaded to replace this partial one.
    pub(super) fn take_over(&self, full: &Self) {
        let is_mirror = full.is_mirror();
        let shared = Arc::clone(&read_lock(&full.0.contents));
        let ended = self.take_ended_sessions();
        {
            let mut contents = write_lock(&shared);
            contents.ended = ended;
            if is_mirror {
                contents.mirror = Arc::downgrade(&self.0);
            }
        }
        free_contents(std::mem::replace(
            &mut *write_lock(&self.0.contents),
            shared,
        ));
        self.0.scopes.all_changed();
        self.0.revision.send_replace(self.revision());
    }

    /// Reads the store at a single revision. The closure blocks updates, so keep it short.
    pub fn read<T>(&self, read: impl FnOnce(&ConsistentStore) -> T) -> T {
        self.contents(|contents| read(&contents.store))
    }

    /// The revision of the last command.
    pub fn revision(&self) -> u64 {
        self.read(ConsistentStore::revision)
    }

    /// Like [`Replica::read`], but also estimates the timestamp that a command would get now.
    pub(super) fn read_with_time<T>(&self, read: impl FnOnce(&ConsistentStore, u64) -> T) -> T {
        self.contents(|contents| read(&contents.store, contents.leader_time()))
    }

    pub(super) fn read_scope<T>(
        &self,
        scope: &Scope,
        read: impl FnOnce(&ConsistentStore) -> T,
    ) -> (T, u64) {
        self.contents(|contents| (read(&contents.store), contents.changed(scope)))
    }

    /// Like [`Replica::read_scope`], for the keys of these parts.
    pub(super) fn read_parts<T>(
        &self,
        parts: &[Part],
        read: impl FnOnce(&ConsistentStore) -> T,
    ) -> (T, u64) {
        self.contents(|contents| {
            let changed = parts.iter().map(|part| match part {
                Part::Key(key) => contents.changed_key(key),
                Part::Prefix(prefix) => contents.changed_prefix(prefix),
                _ => 0,
            });
            (read(&contents.store), changed.max().unwrap_or(0))
        })
    }

    /// A revision at or after the last deletion under a prefix that this replica has seen.
    pub(super) fn deleted_until(&self, prefix: &str) -> u64 {
        self.contents(|contents| contents.deleted.of_prefix(prefix))
    }

    pub(super) fn take_ended_sessions(&self) -> Vec<EndedSession> {
        std::mem::take(&mut write_lock(&read_lock(&self.0.contents)).ended)
    }

    /// Subscribes to future changes.
    pub fn changes(&self, scope: Scope) -> Changes {
        self.0.scopes.subscribe(scope)
    }

    /// Whether a task is waiting for a change.
    pub(super) fn is_watched(&self) -> bool {
        self.0.revision.receiver_count() > 0 || self.0.scopes.is_watched()
    }

    /// Returns the commands after a position, up to about `bytes_max` bytes. Returns `None` if the
    /// caller needs a snapshot, because some commands were discarded or the position belongs to a
    /// lost part of the history.
    pub fn commands_after(&self, position: Position, bytes_max: usize) -> Option<Vec<Decided>> {
        self.recent_after(position, bytes_max, |recent| recent.decided.clone())
    }

    /// Like [`Replica::commands_after`], for a replica of 0.1.4, which cannot skip unchanged values.
    pub fn plain_commands_after(
        &self,
        position: Position,
        bytes_max: usize,
    ) -> Option<Vec<Decided>> {
        self.recent_after(position, bytes_max, |it| Decided {
            command: Command::without_skipping(&it.decided.command, &it.outcome, it.skipped),
            ..it.decided
        })
    }

    fn recent_after(
        &self,
        position: Position,
        bytes_max: usize,
        convert: fn(&Recent) -> Decided,
    ) -> Option<Vec<Decided>> {
        self.contents(|contents| {
            if position.revision < contents.before.revision || !contents.store.includes(position) {
                return None;
            }
            let begin = contents
                .recent
                .partition_point(|recent| recent.decided.revision <= position.revision);
            let mut room = bytes_max;
            let next = contents.recent.range(begin..).take_while(|recent| {
                let has_room = room > 0;
                room = room.saturating_sub(recent.decided.command.len() + 32);
                has_room
            });
            Some(next.map(convert).collect())
        })
    }

    /// Retains more commands for a while, so that a snapshot is not obsolete by the time a follower
    /// has loaded it.
    pub fn retain_for_download(&self) {
        write_lock(&read_lock(&self.0.contents)).retains_until =
            Some(Instant::now() + DOWNLOAD_TTL);
    }

    /// Continues [`Replica::retain_for_download`], unless it has ended.
    pub fn extend_retention(&self) {
        if self.contents(|contents| contents.retains_until.is_some()) {
            self.retain_for_download();
        }
    }

    /// Waits until the replica has applied all commands up to this revision.
    pub async fn reaches(&self, revision: u64) {
        // The sender lives as long as this replica.
        _ = self
            .0
            .revision
            .subscribe()
            .wait_for(|applied| *applied >= revision)
            .await;
    }

    /// The outcome of a recent command, or `None` if the command was discarded or arrived as part
    /// of a snapshot.
    pub fn outcome(&self, revision: u64) -> Option<Outcome> {
        self.outcome_if(revision, |_| true)
    }

    /// Like [`Replica::outcome`], but copies only an outcome that is wanted.
    pub(crate) fn outcome_if(
        &self,
        revision: u64,
        is_wanted: impl FnOnce(&Outcome) -> bool,
    ) -> Option<Outcome> {
        self.contents(|contents| {
            contents
                .outcome(revision)
                .filter(|it| is_wanted(it))
                .cloned()
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn old_commands_are_discarded_except_for_the_latest_ones() {
        let replica = Replica::default();
        let command = |revision, time| Decided {
            revision,
            time,
            command: Bytes::new(),
        };
        let count = 2 * RECENT_MIN as u64;
        replica.apply((1..=count).map(|revision| command(revision, 0)));
        assert!(replica.outcome(1).is_some());
        replica.apply([command(count + 1, RECENT_AGE_MS_MAX + 1)]);
        assert_eq!(
            replica.contents(|contents| contents.recent.len()),
            RECENT_MIN
        );
        assert!(
            replica
                .commands_after(Position::default(), usize::MAX)
                .is_none()
        );
    }

    fn commands(revisions: std::ops::RangeInclusive<u64>) -> impl Iterator<Item = Decided> {
        revisions.map(|revision| Decided {
            revision,
            time: 0,
            command: Bytes::new(),
        })
    }

    #[test]
    fn a_mirror_follows_its_source_and_never_changes_it() {
        let voter = Replica::default();
        let view = Replica::default();
        voter.apply(commands(1..=2));
        view.mirror(&voter);
        assert_eq!(
            view.revision(),
            0,
            "watchers would miss the commands in between"
        );
        view.apply(commands(1..=2));
        view.mirror(&voter);
        voter.apply(commands(3..=3));
        view.apply(commands(3..=3));
        assert!(view.is_mirror() && view.outcome(3).is_some());
        assert_eq!(*view.0.revision.borrow(), 3);

        view.apply(commands(3..=4));
        assert_eq!((voter.revision(), view.revision()), (3, 4));
        voter.apply(commands(4..=5));
        assert_eq!((view.revision(), *view.0.revision.borrow()), (4, 4));
    }

    #[test]
    fn a_snapshot_at_the_source_does_not_roll_back_its_mirror() {
        let voter = Replica::default();
        let view = Replica::default();
        view.mirror(&voter);
        voter.apply(commands(1..=2));
        voter.install(ConsistentStore::default());
        voter.apply(commands(1..=1));
        assert_eq!((view.revision(), view.is_mirror()), (2, false));
    }
}
