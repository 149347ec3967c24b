//! The table of pairs: a B+ tree whose copies share their nodes.
//!
//! Each subtree knows its size and its latest revision. Copying the table, and selecting or deleting
//! a prefix, therefore take microseconds for any number of keys.

use std::cmp::Ordering;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::{fmt, mem};

use super::Pair;

/// Maximum number of pairs or subtrees in a node.
const WIDTH_MAX: usize = if cfg!(test) { 6 } else { 32 };

/// Maximum length of a common prefix that a node copies. It covers the directories of most keys.
const PREFIX_MAX: usize = if cfg!(test) { 2 } else { 32 };

/// Pairs in key order. Clones are cheap, and later changes do not affect them.
#[derive(Clone, Default)]
pub struct Pairs {
    /// The highest key.
    last: Option<Arc<str>>,
    summary: Summary,
    node: Arc<Node>,
}

#[derive(Clone, Copy, Default)]
struct Summary {
    len: usize,
    bytes: usize,
    modified: u64,
}

/// A leaf has only pairs, and any other node only subtrees, none of which is empty.
#[derive(Clone, Default)]
struct Node {
    pairs: Vec<Pair>,
    children: Vec<Pairs>,
    /// For each [bound](Node::bound), the bytes after the `common` ones that all share. A search
    /// compares these, because each key is a cache miss. They are rebuilt if their number is wrong.
    heads: Vec<u64>,
    common: usize,
    /// A copy of those common bytes, if they fit, which saves a search another cache miss.
    prefix: [u8; PREFIX_MAX],
}

fn head(key: &[u8], common: usize) -> u64 {
    let rest = key.get(common..).unwrap_or_default();
    if let Some(bytes) = rest.first_chunk() {
        return u64::from_be_bytes(*bytes);
    }
    let bytes = rest.iter().zip((0..u64::BITS).step_by(8).rev());
    bytes.fold(0, |head, (byte, shift)| head | u64::from(*byte) << shift)
}

impl Node {
    fn width(&self) -> usize {
        self.pairs.len() + self.children.len()
    }

    /// The key of a pair, or the highest key of a subtree.
    fn bound(&self, at: usize) -> &[u8] {
        match self.children.get(at) {
            Some(child) => child.last.as_deref().unwrap_or_default().as_bytes(),
            None => self.pairs[at].key.as_bytes(),
        }
    }

    fn index(&mut self) {
        // The last subtree takes all higher keys, so it needs no bound.
        let count = self.pairs.len() + self.children.len().saturating_sub(1);
        if self.heads.len() == count {
            return;
        }
        if count > 0 {
            let ends = self.bound(0).iter().zip(self.bound(count - 1));
            self.common = ends.take_while(|(first, last)| first == last).count();
            let copied = self.common.min(PREFIX_MAX);
            let mut prefix = [0; PREFIX_MAX];
            prefix[..copied].copy_from_slice(&self.bound(0)[..copied]);
            self.prefix = prefix;
        }
        self.heads = (0..count)
            .map(|at| head(self.bound(at), self.common))
            .collect();
    }

    /// Like a binary search among the bounds.
    fn find(&self, key: &str) -> Result<usize, usize> {
        if self.heads.is_empty() {
            return Err(0);
        }
        let key = key.as_bytes();
        let wanted = head(key, self.common);
        let mut at = self.heads.iter().filter(|head| **head < wanted).count();
        let common = match self.prefix.get(..self.common) {
            Some(copy) => copy,
            None => &self.bound(at.min(self.heads.len() - 1))[..self.common],
        };
        if !key.starts_with(common) {
            return Err(if key < common { 0 } else { self.heads.len() });
        }
        while self.heads.get(at) == Some(&wanted) {
            match self.bound(at).cmp(key) {
                Ordering::Less => at += 1,
                Ordering::Equal => return Ok(at),
                Ordering::Greater => break,
            }
        }
        Err(at)
    }

    /// The index of the subtree in which a key belongs, or `None` in a leaf.
    fn child_for(&self, key: &str) -> Option<usize> {
        (!self.children.is_empty()).then(|| self.find(key).unwrap_or_else(|at| at))
    }

    /// Removes empty subtrees, and merges small neighbors.
    fn compact(&mut self) {
        self.children.retain(|child| !child.is_empty());
        self.children.dedup_by(|next, child| {
            let fits = child.node.width() + next.node.width() <= WIDTH_MAX * 3 / 4;
            if fits {
                child.update(|node| {
                    node.pairs.extend_from_slice(&next.node.pairs);
                    node.children.extend_from_slice(&next.node.children);
                });
            }
            fits
        });
    }
}

/// Inserts an item. If the node is full, returns the items of its new right neighbor.
fn insert_or_split<T>(items: &mut Vec<T>, at: usize, item: T) -> Vec<T> {
    if items.len() < WIDTH_MAX {
        items.insert(at, item);
        return Vec::new();
    }
    // Keys that arrive in order leave their nodes nearly full.
    let middle = at.clamp(WIDTH_MAX / 2, WIDTH_MAX - 2);
    let mut upper = Vec::with_capacity(WIDTH_MAX);
    upper.extend(items.drain(middle..));
    if at <= middle {
        items.insert(at, item);
    } else {
        upper.insert(at - middle, item);
    }
    upper
}

/// Whether a key is before, among or after the keys with a prefix.
fn place(key: &str, prefix: &str) -> Ordering {
    if key.starts_with(prefix) {
        Ordering::Equal
    } else {
        key.cmp(prefix)
    }
}

impl Pairs {
    /// The number of pairs.
    pub const fn len(&self) -> usize {
        self.summary.len
    }

    /// Whether there are no pairs.
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The size that counts toward the capacity.
    pub const fn bytes(&self) -> usize {
        self.summary.bytes
    }

    /// The highest [`Pair::modified`], or 0.
    pub const fn modified(&self) -> u64 {
        self.summary.modified
    }

    /// Returns the pair with this key.
    pub fn get(&self, key: &str) -> Option<&Pair> {
        match self.node.child_for(key) {
            Some(at) => self.node.children[at].get(key),
            None => Some(&self.node.pairs[self.node.find(key).ok()?]),
        }
    }

    /// Iterates in key order.
    pub fn iter(&self) -> impl Iterator<Item = &Pair> {
        self.starting_at(Bound::Unbounded)
    }

    /// Like [`Pairs::iter`], but owns the pairs.
    pub fn into_pairs(self) -> impl Iterator<Item = Pair> {
        self.compared_with(Self::default())
            .filter_map(|(_, pair)| pair)
    }

    /// Iterates over the pairs from this key on.
    pub fn starting_at<'a>(
        &'a self,
        begin: Bound<&str>,
    ) -> impl Iterator<Item = &'a Pair> + use<'a> {
        let (key, skipped) = match begin {
            Bound::Included(key) => (key, 0),
            Bound::Excluded(key) => (key, 1),
            Bound::Unbounded => ("", 0),
        };
        let mut path = Vec::new();
        let mut node = &*self.node;
        while let Some(at) = node.child_for(key) {
            path.push(node.children[at + 1..].iter());
            node = &node.children[at].node;
        }
        let first = node.find(key).map_or_else(|at| at, |at| at + skipped);
        let later = std::iter::from_fn(move || {
            loop {
                match path.last_mut()?.next() {
                    Some(tree) if tree.node.children.is_empty() => return Some(&tree.node.pairs),
                    Some(tree) => path.push(tree.node.children.iter()),
                    None => _ = path.pop(),
                }
            }
        });
        node.pairs[first..].iter().chain(later.flatten())
    }

    /// Visits the pairs from the key `first` on that were modified after a revision, in key order,
    /// until the visitor breaks. It skips whole subtrees that have none.
    pub fn visit_modified(
        &self,
        first: &str,
        since: u64,
        visit: &mut dyn FnMut(&Pair) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        if self.modified() <= since {
            return ControlFlow::Continue(());
        }
        let at = self.node.find(first).unwrap_or_else(|at| at);
        for child in self.node.children.iter().skip(at) {
            child.visit_modified(first, since, visit)?;
        }
        let pairs = self.node.pairs.iter().skip(at);
        pairs
            .filter(|pair| pair.modified > since)
            .try_for_each(visit)
    }

    /// Returns the pairs with this prefix.
    #[must_use]
    pub fn with_prefix(&self, prefix: &str) -> Self {
        self.select(prefix, Ordering::is_eq).without_stem()
    }

    pub(super) fn without_prefix(&self, prefix: &str) -> Self {
        self.select(prefix, Ordering::is_ne).without_stem()
    }

    fn select(&self, prefix: &str, keeps: fn(Ordering) -> bool) -> Self {
        let pairs = self
            .node
            .pairs
            .iter()
            .filter(|pair| keeps(place(&pair.key, prefix)));
        let mut node = Node {
            pairs: pairs.cloned().collect(),
            ..Node::default()
        };
        for child in &self.node.children {
            let end = place(child.last.as_deref().unwrap_or_default(), prefix);
            if end.is_ge() && place(child.first(), prefix) != end {
                node.children.push(child.select(prefix, keeps));
            } else if keeps(end) {
                node.children.push(child.clone());
            }
            if end.is_gt() && !keeps(end) {
                break;
            }
        }
        node.compact();
        Self::of(node)
    }

    fn first(&self) -> &str {
        match self.node.children.first() {
            Some(child) => child.first(),
            None => self.node.pairs.first().map_or("", |pair| &pair.key),
        }
    }

    /// Removes roots that have a single subtree.
    fn without_stem(mut self) -> Self {
        while let [only] = &self.node.children[..] {
            self = only.clone();
        }
        self
    }

    fn of(node: Node) -> Self {
        let mut tree = Self::default();
        tree.update(|empty| *empty = node);
        tree
    }

    /// Changes the root node, after copying it if it is shared.
    fn update<T>(&mut self, change: impl FnOnce(&mut Node) -> T) -> T {
        let node = Arc::make_mut(&mut self.node);
        let result = change(node);
        node.index();
        let pairs = node.pairs.iter().map(|pair| Summary {
            len: 1,
            bytes: pair.bytes(),
            modified: pair.modified,
        });
        let parts = pairs.chain(node.children.iter().map(|child| child.summary));
        self.summary = parts.fold(Summary::default(), |sum, part| Summary {
            len: sum.len + part.len,
            bytes: sum.bytes + part.bytes,
            modified: sum.modified.max(part.modified),
        });
        self.last = match node.children.last() {
            Some(child) => child.last.clone(),
            None => node.pairs.last().map(|pair| Arc::clone(&pair.key)),
        };
        result
    }

    /// Stores a pair, and returns the previous pair with its key.
    pub fn insert(&mut self, pair: Pair) -> Option<Pair> {
        let mut former = None;
        if let Some(neighbor) = self.insert_below(pair, &mut former) {
            let children = vec![mem::take(self), neighbor];
            self.update(|root| root.children = children);
        }
        former
    }

    /// Returns the new neighbor if this subtree was split.
    fn insert_below(&mut self, pair: Pair, former: &mut Option<Pair>) -> Option<Self> {
        let modified = pair.modified;
        let bytes = pair.bytes();
        let node = Arc::make_mut(&mut self.node);
        let found = node.find(&pair.key);
        let is_at_end = found == Err(node.heads.len());
        let mut upper = Node::default();
        match found {
            Ok(at) | Err(at) if !node.children.is_empty() => {
                if let Some(neighbor) = node.children[at].insert_below(pair, former) {
                    upper.children = insert_or_split(&mut node.children, at + 1, neighbor);
                }
            }
            Ok(at) => *former = Some(mem::replace(&mut node.pairs[at], pair)),
            Err(at) => {
                if at > 0 && !is_at_end {
                    node.heads
                        .insert(at, head(pair.key.as_bytes(), node.common));
                }
                upper.pairs = insert_or_split(&mut node.pairs, at, pair);
            }
        }
        node.index();

        let is_split = upper.width() > 0;
        let is_new_last = is_at_end && former.is_none();
        let lowers_revision = former.as_ref().is_some_and(|it| it.modified > modified);
        if is_split || is_new_last || lowers_revision {
            self.update(|_| ());
        } else {
            self.summary.len += usize::from(former.is_none());
            self.summary.bytes += bytes;
            self.summary.bytes -= former.as_ref().map_or(0, Pair::bytes);
            self.summary.modified = self.summary.modified.max(modified);
        }
        is_split.then(|| Self::of(upper))
    }

    pub(super) fn remove(&mut self, key: &str) -> Option<Pair> {
        let removed = self.remove_below(key);
        *self = self.clone().without_stem();
        removed
    }

    fn remove_below(&mut self, key: &str) -> Option<Pair> {
        self.update(|node| {
            let Some(at) = node.child_for(key) else {
                let at = node.find(key).ok()?;
                node.heads.remove(at);
                return Some(node.pairs.remove(at));
            };
            if node.bound(at) == key.as_bytes() {
                node.heads.clear();
            }
            let removed = node.children[at].remove_below(key);
            if node.children[at].node.width() < WIDTH_MAX / 2 {
                node.compact();
            }
            removed
        })
    }

    /// Compares this table with an earlier version, without visiting the nodes that they share.
    pub fn compared_with(self, earlier: Self) -> Comparison {
        Comparison {
            old: vec![Item::Tree(earlier)],
            new: vec![Item::Tree(self)],
        }
    }
}

/// Yields the old and the new pair of each key that may have changed, in key order.
#[derive(Debug, Default)]
pub struct Comparison {
    /// Both sides have their next item last.
    old: Vec<Item>,
    new: Vec<Item>,
}

#[derive(Debug)]
enum Item {
    Pair(Pair),
    Tree(Pairs),
}

impl Item {
    fn first(&self) -> &str {
        match self {
            Self::Pair(pair) => &pair.key,
            Self::Tree(tree) => tree.first(),
        }
    }
}

/// Takes the next item if it is a pair, or else replaces it with its contents.
fn advance(side: &mut Vec<Item>) -> Option<Pair> {
    let node = match side.pop()? {
        Item::Pair(pair) => return Some(pair),
        Item::Tree(tree) => Arc::unwrap_or_clone(tree.node),
    };
    side.extend(node.pairs.into_iter().rev().map(Item::Pair));
    side.extend(node.children.into_iter().rev().map(Item::Tree));
    None
}

impl Iterator for Comparison {
    type Item = (Option<Pair>, Option<Pair>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let order = match (self.old.last(), self.new.last()) {
                (None, None) => return None,
                (Some(Item::Tree(old)), Some(Item::Tree(new)))
                    if Arc::ptr_eq(&old.node, &new.node) =>
                {
                    self.old.pop();
                    self.new.pop();
                    continue;
                }
                (Some(old), Some(new)) if old.first() != new.first() => {
                    old.first().cmp(new.first())
                }
                // The larger tree may contain the smaller one.
                (Some(Item::Tree(old)), Some(Item::Tree(new))) => new.len().cmp(&old.len()),
                (Some(Item::Tree(_)), _) | (_, None) => Ordering::Less,
                (_, Some(Item::Tree(_))) | (None, _) => Ordering::Greater,
                (Some(Item::Pair(_)), Some(Item::Pair(_))) => Ordering::Equal,
            };
            let old = order.is_le().then(|| advance(&mut self.old)).flatten();
            let new = order.is_ge().then(|| advance(&mut self.new)).flatten();
            if old.is_some() || new.is_some() {
                return Some((old, new));
            }
        }
    }
}

impl PartialEq for Pairs {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Pairs {}

impl fmt::Debug for Pairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn pair(key: usize, modified: u64) -> Pair {
        Pair {
            key: key
                .to_string()
                .replace('5', "/a/long/name/")
                .replace('7', "\0")
                .into(),
            value: bytes::Bytes::new(),
            flags: 0,
            created: 0,
            modified,
            lock_index: 0,
            holder: None,
        }
    }

    fn nodes(tree: &Pairs) -> usize {
        1 + tree.node.children.iter().map(nodes).sum::<usize>()
    }

    proptest! {
        #[test]
        fn it_behaves_like_a_map_and_its_size_follows_the_live_keys(
            runs in prop::collection::vec((0..4, 0..300_usize, 0..400_usize, "[0-4]{0,2}"), 1..10),
        ) {
            let mut pairs = Pairs::default();
            let mut model = BTreeMap::new();
            for (revision, (action, first, count, prefix)) in (1..).zip(runs) {
                let before = pairs.clone();
                let mut followed = model.clone();
                for pair in (first..first + count).map(|key| pair(key, revision)) {
                    prop_assert_eq!(pairs.get(&pair.key), model.get(&pair.key));
                    if action > 0 {
                        prop_assert_eq!(pairs.insert(pair.clone()), model.insert(pair.key.clone(), pair));
                    } else {
                        prop_assert_eq!(pairs.remove(&pair.key), model.remove(&pair.key));
                    }
                }
                let part = pairs.with_prefix(&prefix);
                prop_assert!(part.iter().eq(model.values().filter(|it| it.key.starts_with(&prefix))));
                prop_assert_eq!(part.modified(), part.iter().map(|it| it.modified).max().unwrap_or(0));
                let later = model.values().filter(|it| *it.key > *prefix);
                prop_assert!(pairs.starting_at(Bound::Excluded(&prefix)).eq(later));
                if action == 1 {
                    pairs = pairs.without_prefix(&prefix);
                    model.retain(|key, _| !key.starts_with(&prefix));
                }
                prop_assert!(pairs.iter().eq(model.values()));
                prop_assert_eq!(pairs.len(), model.len());
                prop_assert_eq!(pairs.bytes(), model.values().map(Pair::bytes).sum::<usize>());
                prop_assert!(nodes(&pairs) <= model.len() + 8);

                for (old, new) in pairs.clone().compared_with(before) {
                    let key = &old.as_ref().or(new.as_ref()).unwrap().key;
                    prop_assert_eq!(&followed.remove(key), &old);
                    followed.extend(new.map(|pair| (pair.key.clone(), pair)));
                }
                prop_assert_eq!(&followed, &model);
            }
        }
    }

    #[test]
    fn a_comparison_skips_what_has_not_changed() {
        let mut pairs = Pairs::default();
        for key in 0..20_000 {
            pairs.insert(pair(key, 1));
        }
        let before = pairs.with_prefix("1");
        pairs.insert(pair(150_000, 2));
        assert!(pairs.with_prefix("1").compared_with(before).count() <= 4 * WIDTH_MAX);
    }
}
