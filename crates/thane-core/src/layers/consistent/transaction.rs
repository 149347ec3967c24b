//! Transactions, which apply either all of their steps or none.

use std::sync::Arc;

use bytes::Bytes;

use super::capacity::Purpose;
use super::limits::{LARGE_STEPS_MAX, PAIR_COST, VALUE_BYTES_MAX};
use super::{
    Applied, Check, ConsistentStore, DeletedTree, Holder, IdenticalCas, Outcome, Pair, Pairs,
    Refusal, SessionId, Skipped, Step, Why,
};

/// A tree with more keys than this is cut out whole.
const SMALL_TREE_MAX: usize = if cfg!(test) { 2 } else { 256 };

/// The state before a change.
enum Undo {
    Key(Arc<str>, Option<Pair>),
    /// The whole table, and the locks in the tree.
    Tree(Pairs, Vec<(SessionId, Arc<str>)>),
}

/// A transaction in progress.
struct Transaction<'a> {
    store: &'a mut ConsistentStore,
    revision: u64,
    time: u64,
    undo: Vec<Undo>,
    trees: Vec<DeletedTree>,
    results: Vec<Pair>,
}

impl ConsistentStore {
    /// Evaluates the condition of a [`Step::Check`].
    ///
    /// # Errors
    /// The reason why the condition does not hold.
    pub fn check(&self, key: &str, is: Check) -> Result<(), Why> {
        match (is, self.get(key)) {
            (Check::Missing, None) => Ok(()),
            (Check::Missing, Some(_)) => Err(Why::Exists),
            (_, None) => Err(Why::Missing),
            (Check::Modified(revision), Some(pair)) if pair.modified == revision => Ok(()),
            (Check::Modified(_), Some(_)) => Err(Why::Changed),
            (Check::HeldBy(session), Some(pair)) => pair
                .holder
                .filter(|holder| holder.session == session)
                .map(drop)
                .ok_or(Why::NotHeld),
        }
    }

    /// Applies a transaction at the store's revision, which the caller has advanced. With `skipping`,
    /// it skips the steps that would change nothing.
    pub(super) fn transact(
        &mut self,
        time: u64,
        steps: Vec<Step>,
        skipping: Option<IdenticalCas>,
        deleted: &mut Vec<DeletedTree>,
    ) -> Applied {
        if steps.len() > LARGE_STEPS_MAX {
            return Applied::refused(Why::Invalid);
        }
        // Most transactions have one result, and replicas retain thousands of them.
        let results = Vec::with_capacity(1);

        let undo = Vec::with_capacity(steps.len());
        let mut transaction = Transaction {
            revision: self.revision,
            store: self,
            time,
            undo,
            trees: Vec::new(),
            results,
        };
        let mut refusals = Vec::new();
        let mut skipped = Skipped::default();
        for (at, step) in steps.into_iter().enumerate() {
            if let Some(pair) = skipping.and_then(|cas| transaction.store.rewritten(&step, cas)) {
                let result = without_value(pair);
                transaction.results.push(result);
                skipped.insert(at);
            } else if let Err(why) = transaction.run(step) {
                refusals.push(Refusal { step: at, why });
            }
        }
        let Transaction {
            undo,
            trees,
            results,
            ..
        } = transaction;
        if refusals.is_empty() {
            deleted.extend(trees);
            let mut changed = Vec::with_capacity(undo.len());
            for change in undo {
                if let Undo::Key(key, _) = change {
                    changed.push(key);
                }
            }
            changed.sort_unstable();
            changed.dedup();
            return Applied {
                changed,
                skipped,
                ..Applied::with(Outcome::Done(results))
            };
        }
        for change in undo.into_iter().rev() {
            match change {
                Undo::Key(key, former) => _ = self.replace(&key, former),
                Undo::Tree(pairs, locks) => {
                    self.pairs = pairs;
                    self.locks.extend(locks);
                }
            }
        }
        Applied::with(Outcome::Refused(refusals))
    }
}

fn without_value(pair: &Pair) -> Pair {
    Pair {
        key: Arc::clone(&pair.key),
        value: Bytes::new(),
        ..*pair
    }
}

impl Transaction<'_> {
    fn run(&mut self, step: Step) -> Result<(), Why> {
        match step {
            Step::Put {
                key,
                value,
                flags,
                expects,
            } => {
                let former = self.store.pairs.get(&key);
                if expects
                    .is_some_and(|expected| expected != former.map_or(0, |former| former.modified))
                {
                    return Err(Why::Changed);
                }
                self.write(self.updated(former, key, value, flags, Purpose::Data)?);
            }
            Step::Acquire {
                key,
                value,
                flags,
                session,
            } => {
                if self.store.delays.contains_key(&key) {
                    return Err(Why::Delayed);
                }
                if !self.store.sessions.contains_key(&session) {
                    return Err(Why::NoSession(session));
                }
                let former = self.store.pairs.get(&key);
                let (count, holder) =
                    former.map_or((0, None), |pair| (pair.lock_index, pair.holder));
                let (lock_index, holder) = match holder {
                    Some(holder) if holder.session == session => (count, holder),
                    Some(_) => return Err(Why::Held),
                    None => (
                        count + 1,
                        Holder {
                            session,
                            fence: self.revision,
                            since: self.time,
                        },
                    ),
                };
                self.write(Pair {
                    lock_index,
                    holder: Some(holder),
                    ..self.updated(former, key, value, flags, Purpose::Lock)?
                });
            }
            Step::Release {
                key,
                value,
                flags,
                session,
            } => {
                let former = self.store.pairs.get(&key);
                let held = former
                    .filter(|pair| pair.holder.is_some_and(|holder| holder.session == session));
                held.ok_or(Why::NotHeld)?;
                self.write(Pair {
                    holder: None,
                    ..self.updated(former, key, value, flags, Purpose::Lock)?
                });
            }
            Step::Delete { key, expects } => {
                let Some(former) = self.store.pairs.get(&key) else {
                    return Ok(());
                };
                if expects.is_some_and(|expected| expected != former.modified) {
                    return Err(Why::Changed);
                }
                self.replace(key, None);
            }
            Step::DeleteTree(prefix) => self.delete_tree(prefix),
            Step::Get(key) => {
                let found = self.store.pairs.get(&key).ok_or(Why::Missing)?;
                self.results.push(found.clone());
            }
            Step::GetTree(prefix) => {
                self.results.extend(self.store.list(&prefix, None).cloned());
            }
            Step::Check { key, is } => self.store.check(&key, is)?,
        }
        Ok(())
    }

    /// Returns the pair with a new value, and with its lock unchanged.
    fn updated(
        &self,
        former: Option<&Pair>,
        key: Arc<str>,
        value: Bytes,
        flags: u64,
        purpose: Purpose,
    ) -> Result<Pair, Why> {
        let is_valid =
            (1..=self.store.key_bytes_max()).contains(&key.len()) && value.len() <= VALUE_BYTES_MAX;
        if !is_valid {
            return Err(Why::Invalid);
        }
        let freed = former.map_or(0, Pair::bytes);
        let added = key.len() + value.len() + PAIR_COST;
        // A write that does not grow the store always succeeds, so that locks can be released when
        // it is full.
        if added > freed
            && !self
                .store
                .has_room(&key, added, self.store.bytes() - freed + added, purpose)
        {
            return Err(Why::Full);
        }
        Ok(Pair {
            key: former.map_or(key, |it| Arc::clone(&it.key)),
            value,
            flags,
            created: former.map_or(self.revision, |it| it.created),
            modified: self.revision,
            lock_index: former.map_or(0, |it| it.lock_index),
            holder: former.and_then(|it| it.holder),
        })
    }

    fn write(&mut self, pair: Pair) {
        self.results.push(without_value(&pair));
        let key = Arc::clone(&pair.key);
        self.replace(key, Some(pair));
    }

    fn replace(&mut self, key: Arc<str>, pair: Option<Pair>) {
        let former = self.store.replace(&key, pair);
        self.undo.push(Undo::Key(key, former));
    }

    fn delete_tree(&mut self, prefix: Arc<str>) {
        let pairs = self.store.pairs.with_prefix(&prefix);
        if pairs.len() <= SMALL_TREE_MAX {
            for pair in pairs.iter() {
                self.replace(Arc::clone(&pair.key), None);
            }
            return;
        }
        let locks = self
            .store
            .locks
            .iter()
            .filter(|(_, key)| key.starts_with(&*prefix));
        self.undo.push(Undo::Tree(
            self.store.pairs.clone(),
            locks.cloned().collect(),
        ));
        self.store
            .locks
            .retain(|(_, key)| !key.starts_with(&*prefix));
        self.store.pairs = self.store.pairs.without_prefix(&prefix);
        self.trees.push(DeletedTree { prefix, pairs });
    }
}
