//! Checks the store's guarantees against the full history of writes.
//!
//! The history records every write, and the values that its writer had seen. This determines the
//! final state: it consists of the values that no write replaced. Every written value must be
//! unique.

use std::collections::{BTreeMap, BTreeSet};

use thane_core::Time;
use thane_core::kv::{Entry, View};
use thane_wire::CollectExt;

/// The history of operations on a store's registers.
#[derive(Debug, Default)]
pub struct StoreHistory {
    values: BTreeMap<String, Done>,
    /// Values that were overwritten or deleted, and the operations that overwrote or deleted them.
    replaced: BTreeMap<String, Vec<Done>>,
}

/// An operation on a member.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Done {
    key: String,
    member: String,
    at: Time,
    /// The member stopped before its write was certain to be replicated.
    may_be_lost: bool,
}

/// All values under a key: the one that wins, and its concurrent siblings.
pub fn values(entry: &Entry) -> BTreeSet<String> {
    entry
        .all_values()
        .filter_map(|value| {
            value
                .bytes()
                .map(|bytes| String::from_utf8_lossy(bytes).into_owned())
        })
        .collect_set()
}

/// The contents of a store: the values under each key.
pub fn contents(view: &View) -> BTreeMap<String, BTreeSet<String>> {
    view.all("")
        .map(|entry| (entry.key.to_string(), values(&entry)))
        .collect_map()
}

impl StoreHistory {
    /// Records that a member wrote `value`, or deleted the key, while it could see the values in
    /// `saw`.
    ///
    /// # Panics
    /// If a value is written twice, since the checker could not tell the two writes apart.
    pub fn wrote(
        &mut self,
        member: &str,
        at: Time,
        key: &str,
        value: Option<&str>,
        saw: BTreeSet<String>,
    ) {
        let done = Done {
            key: key.to_owned(),
            member: member.to_owned(),
            at,
            may_be_lost: false,
        };
        for value in saw {
            self.replaced.entry(value).or_default().push(done.clone());
        }
        if let Some(value) = value {
            let before = self.values.insert(value.to_owned(), done);
            assert!(
                before.is_none(),
                "{value} was written twice; the checker requires unique values"
            );
        }
    }

    /// Records that a member stopped. Its operations from `since` onward may be lost.
    pub fn ended(&mut self, member: &str, since: Time) {
        let all = self
            .values
            .values_mut()
            .chain(self.replaced.values_mut().flatten());
        for done in all.filter(|done| done.member == member && done.at >= since) {
            done.may_be_lost = true;
        }
    }

    /// Compares the members' final contents with the history, and returns the violations.
    pub fn judge(
        &self,
        members: &BTreeMap<String, BTreeMap<String, BTreeSet<String>>>,
    ) -> Vec<String> {
        let mut wrong = Vec::new();
        let Some((first, expected)) = members.first_key_value() else {
            return wrong;
        };
        for (member, found) in members {
            if found != expected {
                wrong.push(format!("{member} has different contents from {first}"));
            }
            for (key, value) in found
                .iter()
                .flat_map(|(key, values)| values.iter().map(move |value| (key, value)))
            {
                let done = self.values.get(value).filter(|done| done.key == *key);
                if done.is_none() {
                    wrong.push(format!(
                        "{member} has {value:?} under {key:?}, which was never written"
                    ));
                }
                if let Some(by) = self
                    .replaced
                    .get(value)
                    .into_iter()
                    .flatten()
                    .find(|by| !by.may_be_lost)
                {
                    wrong.push(format!(
                        "{value:?} is back at {member}, although {} had replaced it under {key:?}",
                        by.member
                    ));
                }
            }
            let lost = self.values.iter().filter(|(value, done)| {
                let is_there = found
                    .get(&done.key)
                    .is_some_and(|values| values.contains(*value));
                !is_there && !done.may_be_lost && !self.replaced.contains_key(*value)
            });
            for (value, done) in lost {
                wrong.push(format!(
                    "{value:?} is lost at {member}: {} wrote it under {:?}, and it was never \
                     replaced",
                    done.member, done.key
                ));
            }
        }
        wrong
    }
}

/// The values that one process has exposed so far. An overwritten value must not reappear.
#[derive(Debug, Default)]
pub struct Seen {
    there: BTreeSet<String>,
    gone: BTreeSet<String>,
}

impl Seen {
    /// Records the current contents, and returns a value that has reappeared, if any.
    pub fn look(&mut self, view: &View) -> Option<String> {
        let now = contents(view).into_values().flatten().collect_set();
        self.gone.extend(self.there.difference(&now).cloned());
        self.there = now;
        self.there.intersection(&self.gone).next().cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(values: &[&str]) -> BTreeSet<String> {
        values
            .iter()
            .map(|value: &&str| (*value).to_owned())
            .collect()
    }

    #[test]
    fn reappearing_and_lost_values_are_reported() {
        let mut history: StoreHistory = StoreHistory::default();
        history.wrote("a", Time::ZERO, "key", Some("1"), set(&[]));
        history.wrote("b", Time::ZERO, "key", Some("2"), set(&["1"]));
        history.wrote("c", Time::ZERO, "key", Some("3"), set(&["1"]));
        let judge = |history: &StoreHistory, values: &[&str]| {
            let found: BTreeMap<String, BTreeSet<String>> =
                [("key".to_owned(), set(values))].into();
            history.judge(&[("a".to_owned(), found)].into())
        };
        assert_eq!(judge(&history, &["2", "3"]), [""; 0]);
        assert!(judge(&history, &["1", "2", "3"])[0].contains("\"1\" is back"));
        assert!(judge(&history, &["2"])[0].contains("\"3\" is lost"));
        assert!(judge(&history, &["2", "3", "4"])[0].contains("was never written"));
        history.ended("c", Time::ZERO);
        assert!(judge(&history, &["2"]).is_empty() && judge(&history, &["2", "3"]).is_empty());
    }
}
