//! Transactions, which apply either all of their steps or none.

use std::sync::Arc;

use bytes::Bytes;

use super::capacity::Purpose;
use super::limits::{LARGE_STEPS_MAX, PAIR_COST, VALUE_BYTES_MAX};
use super::{Applied, Check, ConsistentStore, Holder, Outcome, Pair, Refusal, Step, Why};

/// A transaction in progress.
struct Transaction<'a> {
    store: &'a mut ConsistentStore,
    revision: u64,
    time: u64,
    /// The keys changed so far, in order.
    changed: Vec<Arc<str>>,
    /// The previous pair for each of those changes.
    undo: Vec<Option<Pair>>,
    results: Vec<Pair>,
    exceeds_fixed_limits: bool,
}

impl ConsistentStore {
    /// Evaluates the condition of a [`Step::Check`].
    ///
    /// # Errors
    /// The reason why the condition does not hold.
    pub fn check(&self, key: &str, is: Check) -> Result<(), Why> {
        match (is, self.pairs.get(key)) {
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

    pub(super) fn transact(&mut self, revision: u64, time: u64, steps: Vec<Step>) -> Applied {
        if steps.len() > LARGE_STEPS_MAX {
            return Applied::refused(Why::Invalid);
        }
        // Most transactions have one result, and replicas retain thousands of them.
        let results = Vec::with_capacity(1);
        let changed = Vec::with_capacity(steps.len());
        let undo = Vec::with_capacity(steps.len());
        let mut transaction = Transaction {
            store: self,
            revision,
            time,
            changed,
            undo,
            results,
            exceeds_fixed_limits: false,
        };
        let mut refusals = Vec::new();
        for (at, step) in steps.into_iter().enumerate() {
            if let Err(why) = transaction.run(step) {
                refusals.push(Refusal { step: at, why });
            }
        }
        let Transaction {
            mut changed,
            undo,
            results,
            exceeds_fixed_limits,
            ..
        } = transaction;
        if refusals.is_empty() {
            self.has_outgrown_fixed_limits |= exceeds_fixed_limits;
            changed.sort_unstable();
            changed.dedup();
            return Applied {
                changed,
                ..Applied::with(Outcome::Done(results))
            };
        }
        for (key, former) in changed.iter().zip(undo).rev() {
            self.replace(key, former);
        }
        Applied::with(Outcome::Refused(refusals))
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
            Step::DeleteTree(prefix) => {
                let keys: Vec<_> = self
                    .store
                    .list(&prefix, None)
                    .map(|pair| Arc::clone(&pair.key))
                    .collect();
                for key in keys {
                    self.replace(key, None);
                }
            }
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
                .has_room(&key, added, self.store.bytes - freed + added, purpose)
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
        self.results.push(Pair {
            key: Arc::clone(&pair.key),
            value: Bytes::new(),
            ..pair
        });
        let key = Arc::clone(&pair.key);
        self.replace(Arc::clone(&key), Some(pair));
        self.exceeds_fixed_limits |= self.store.exceeds_fixed_limits(&key);
    }

    fn replace(&mut self, key: Arc<str>, pair: Option<Pair>) {
        self.undo.push(self.store.replace(&key, pair));
        self.changed.push(key);
    }
}
