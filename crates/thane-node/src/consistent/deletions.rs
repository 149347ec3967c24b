//! Recently deleted keys, so that the index of a blocking query rises when a key in its scope is
//! deleted, and not for other keys.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use thane_core::consistent::Part;

/// Maximum number of deletions that are remembered individually.
const KEYS_MAX: usize = 4096;
/// Maximum number of top-level directories with a separate record of older deletions.
const DIRECTORIES_MAX: usize = 256;

/// The revisions of deletions. Forgetting a deletion can only raise the revision reported for some
/// keys, which at worst wakes a watcher needlessly.
#[derive(Debug, Clone, Default)]
pub(super) struct Deletions {
    keys: BTreeMap<Arc<str>, u64>,
    oldest_first: VecDeque<(Arc<str>, u64)>,
    /// The last forgotten deletion in each top-level directory. Without this, busy locks would wake
    /// every watcher.
    directories: BTreeMap<Box<str>, u64>,
    /// The last forgotten deletion anywhere else.
    elsewhere: u64,
}

/// Returns the key up to and including its first slash.
fn directory(key: &str) -> Option<&str> {
    key.find('/').map(|at| &key[..=at])
}

impl Deletions {
    /// Creates an empty history, which assumes that any key may have been deleted at or before this
    /// revision.
    pub(super) fn unknown_until(revision: u64) -> Self {
        Self {
            elsewhere: revision,
            ..Self::default()
        }
    }

    pub(super) fn record(&mut self, key: &Arc<str>, revision: u64) {
        self.keys.insert(Arc::clone(key), revision);
        self.oldest_first.push_back((Arc::clone(key), revision));
        if self.oldest_first.len() <= KEYS_MAX {
            return;
        }
        let Some((key, revision)) = self.oldest_first.pop_front() else {
            return;
        };
        if self.keys.get(&key) != Some(&revision) {
            // The key has been deleted again since.
            return;
        }
        self.keys.remove(&key);
        self.forget(&key, revision);
    }

    /// Records the deletion of all keys with a prefix.
    pub(super) fn record_tree(&mut self, prefix: &str, revision: u64) {
        self.keys.retain(|key, _| !key.starts_with(prefix));
        self.forget(prefix, revision);
    }

    fn forget(&mut self, prefix: &str, revision: u64) {
        let has_room = self.directories.len() < DIRECTORIES_MAX;
        match directory(prefix).map(|name| (name, self.directories.get_mut(name))) {
            Some((_, Some(last))) => *last = revision.max(*last),
            Some((name, None)) if has_room => _ = self.directories.insert(name.into(), revision),
            _ => self.elsewhere = revision.max(self.elsewhere),
        }
    }

    /// Returns a revision at or after the last deletion of this key.
    pub(super) fn of_key(&self, key: &str) -> u64 {
        self.keys.get(key).copied().unwrap_or_else(|| {
            let forgotten = directory(key).and_then(|name| self.directories.get(name));
            self.elsewhere.max(forgotten.copied().unwrap_or_default())
        })
    }

    /// Returns a revision at or after the last deletion of a key with this prefix.
    pub(super) fn of_prefix(&self, prefix: &str) -> u64 {
        let revisions = self.under(prefix).map(|(_, revision)| *revision);
        revisions.fold(self.forgotten_under(prefix), u64::max)
    }

    pub(super) fn of_part(&self, part: &Part) -> u64 {
        match part {
            Part::Key(key) => self.of_key(key),
            Part::Prefix(prefix) => self.of_prefix(prefix),
            _ => 0,
        }
    }

    /// Returns a revision after which every deletion of a key with this prefix is remembered.
    pub(super) fn forgotten_under(&self, prefix: &str) -> u64 {
        let start = directory(prefix).unwrap_or(prefix);
        let directories = self.directories.range::<str, _>(starting_at(start));
        let directories = directories.take_while(|(name, _)| name.starts_with(start));
        let revisions = directories.map(|(_, revision)| *revision);
        revisions.fold(self.elsewhere, u64::max)
    }

    /// Returns the keys of a part that may have been deleted after a revision, in order. For a
    /// prefix, it leaves out the [forgotten](Self::forgotten_under) ones.
    pub(super) fn since(&self, part: &Part, since: u64) -> Vec<Arc<str>> {
        match part {
            Part::Key(key) if self.of_key(key) > since => vec![Arc::clone(key)],
            Part::Prefix(prefix) => {
                let later = self.under(prefix).filter(|(_, at)| **at > since);
                later.map(|(key, _)| Arc::clone(key)).collect()
            }
            _ => Vec::new(),
        }
    }

    fn under(&self, prefix: &str) -> impl Iterator<Item = (&Arc<str>, &u64)> {
        let following = self.keys.range::<str, _>(starting_at(prefix));
        following.take_while(move |(key, _)| key.starts_with(prefix))
    }
}

const fn starting_at(start: &str) -> (Bound<&str>, Bound<&str>) {
    (Bound::Included(start), Bound::Unbounded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_deletion_is_reported_too_early_and_other_directories_are_unaffected() {
        let mut deletions = Deletions::default();
        deletions.record(&"config/old".into(), 1);
        let count = 3 * KEYS_MAX as u64;
        for revision in 2..count {
            deletions.record(&format!("locks/{}", revision % 5000).into(), revision);
        }
        assert!(deletions.keys.len() <= KEYS_MAX && deletions.oldest_first.len() <= KEYS_MAX);
        for revision in 2..count {
            assert!(deletions.of_key(&format!("locks/{}", revision % 5000)) >= revision);
        }
        assert_eq!(deletions.of_key("config/old"), 1);
        for (prefix, last) in [
            ("config/o", 1),
            ("conf", 1),
            ("db/", 0),
            ("locks/", count - 1),
            ("", count - 1),
        ] {
            assert_eq!(deletions.of_prefix(prefix), last, "{prefix:?}");
        }
    }
}
