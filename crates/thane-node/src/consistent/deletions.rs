//! Recently deleted keys, so that the index of a blocking query rises when a key in its scope is
//! deleted, and not for other keys.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use thane_core::consistent::Part;

/// Maximum number of deletions that are remembered individually.
const KEYS_MAX: usize = 4096;
/// Maximum number of prefixes with a separate record of other deletions. Half of them stay when the
/// limit is reached, which is more than the transactions between two polls can delete.
const PREFIXES_MAX: usize = 1024;

/// The revisions of deletions. Forgetting a deletion can only raise the revision reported for some
/// keys, which at worst wakes a watcher needlessly.
#[derive(Debug, Clone, Default)]
pub(super) struct Deletions {
    keys: BTreeMap<Arc<str>, u64>,
    oldest_first: VecDeque<(Arc<str>, u64)>,
    /// The last deletion of unknown keys under each prefix: a deleted tree, or the directory of a key
    /// that is no longer in `keys`. Without this, busy locks would wake every watcher.
    forgotten: BTreeMap<Box<str>, u64>,
}

/// Returns the key up to and including its first slash.
fn top_directory(key: &str) -> &str {
    key.find('/').map_or("", |at| &key[..=at])
}

/// Returns the key up to and including its last slash.
fn directory(key: &str) -> &str {
    key.rfind('/').map_or("", |at| &key[..=at])
}

impl Deletions {
    /// Creates an empty history, which assumes that any key may have been deleted at or before this
    /// revision.
    pub(super) fn unknown_until(revision: u64) -> Self {
        Self {
            forgotten: [("".into(), revision)].into(),
            ..Self::default()
        }
    }

    pub(super) fn record(&mut self, key: &Arc<str>, revision: u64) {
        // A partial replica records upper bounds, which may arrive in any order.
        let revision = revision.max(self.keys.get(key).copied().unwrap_or(0));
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
        self.forget(directory(&key), revision);
    }

    /// Records the deletion of all keys with a prefix.
    pub(super) fn record_tree(&mut self, prefix: &str, revision: u64) {
        let revision = self
            .under(prefix)
            .fold(revision, |last, (_, at)| last.max(*at));
        self.keys.retain(|key, _| !key.starts_with(prefix));
        self.forget(prefix, revision);
    }

    fn forget(&mut self, prefix: &str, revision: u64) {
        self.raise(prefix, revision);
        if self.forgotten.len() > PREFIXES_MAX {
            self.widen_older_half(top_directory);
            if self.forgotten.len() > PREFIXES_MAX * 3 / 4 {
                self.widen_older_half(|_| "");
            }
        }
    }

    fn raise(&mut self, prefix: &str, revision: u64) {
        match self.forgotten.get_mut(prefix) {
            Some(last) => *last = revision.max(*last),
            None => _ = self.forgotten.insert(prefix.into(), revision),
        }
    }

    /// Moves the older records to shorter prefixes. Replicas that keep up have passed their revisions.
    fn widen_older_half(&mut self, widen: fn(&str) -> &str) {
        let mut records = Vec::from_iter(std::mem::take(&mut self.forgotten));
        records.sort_by_key(|(_, revision)| *revision);
        let (older, newer) = records.split_at(records.len() / 2);
        for (prefix, revision) in older {
            self.raise(widen(prefix), *revision);
        }
        for (prefix, revision) in newer {
            self.raise(prefix, *revision);
        }
    }

    /// Returns the last forgotten deletion under any prefix of this text.
    fn forgotten_above(&self, text: &str) -> u64 {
        let mut last = 0;
        let mut end = Bound::Included(text);
        while let Some((prefix, revision)) = self
            .forgotten
            .range::<str, _>((Bound::Unbounded, end))
            .next_back()
        {
            if text.starts_with(&**prefix) {
                last = last.max(*revision);
                end = Bound::Excluded(prefix);
            } else {
                // No record lies between this one and the text, so none can share more with it.
                let shared = prefix.bytes().zip(text.bytes()).take_while(|(a, b)| a == b);
                end = Bound::Included(&text[..text.floor_char_boundary(shared.count())]);
            }
        }
        last
    }

    /// Returns a revision at or after the last deletion of this key.
    pub(super) fn of_key(&self, key: &str) -> u64 {
        let remembered = self.keys.get(key).copied();
        remembered.unwrap_or_else(|| self.forgotten_above(key))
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
        let following = self.forgotten.range::<str, _>(starting_at(prefix));
        let inner = following.take_while(|(inner, _)| inner.starts_with(prefix));
        let revisions = inner.map(|(_, revision)| *revision);
        revisions.fold(self.forgotten_above(prefix), u64::max)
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
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_deleted_tree_affects_exactly_the_prefixes_that_overlap_it(
            trees in prop::collection::vec("[aäö/]{0,4}", 0..12),
            prefix in "[aäö/]{0,4}",
        ) {
            let mut deletions = Deletions::default();
            let (mut of_key, mut of_prefix) = (0, 0);
            for (tree, revision) in trees.iter().zip(1..) {
                deletions.record_tree(tree, revision);
                if prefix.starts_with(tree) {
                    (of_key, of_prefix) = (revision, revision);
                } else if tree.starts_with(&prefix) {
                    of_prefix = revision;
                }
            }
            prop_assert_eq!(deletions.of_key(&prefix), of_key);
            prop_assert_eq!(deletions.forgotten_under(&prefix), of_prefix);
        }
    }

    #[test]
    fn only_old_deletions_spread_to_their_neighbors_and_no_revision_falls() {
        let trees: [fn(u64) -> String; 2] = [|it| format!("app/{it}/"), |it| format!("{it}/")];
        for tree in trees {
            let mut deletions = Deletions::default();
            let mut neighbor = 0;
            for revision in 1..5 * PREFIXES_MAX as u64 {
                deletions.record_tree(&tree(revision), revision);
                let before = std::mem::replace(&mut neighbor, deletions.of_prefix("app/prices/"));
                let recent = revision.saturating_sub(PREFIXES_MAX as u64 / 3);
                assert!((before..=recent).contains(&neighbor), "{revision}");
                assert!(deletions.of_prefix(&tree(revision / 2 + 1)) > revision / 2);
                assert!(deletions.forgotten.len() <= PREFIXES_MAX);
            }
        }
    }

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
