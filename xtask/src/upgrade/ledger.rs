//! The results that clients received, and the checks that compare a member's data with them.

use anyhow::{Result, ensure};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Fate {
    Written,
    Deleted,
    /// The request failed, but may have taken effect.
    InDoubt,
}

/// A period during which a client certainly held the contended lock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hold {
    pub(super) from: Instant,
    pub(super) until: Instant,
    pub(super) fence: u64,
}

/// The history of one workload.
#[derive(Default)]
pub(super) struct Ledger {
    /// Messages, keys, increments or services. A name is a member's letter and a padded number.
    pub(super) items: BTreeMap<String, Fate>,
    pub(super) holds: Vec<Hold>,
}

impl Ledger {
    pub(super) fn with_fate(&self, wanted: Fate) -> impl Iterator<Item = &String> {
        let items = self.items.iter();
        items.filter_map(move |(item, fate)| (*fate == wanted).then_some(item))
    }

    pub(super) fn check_items(&self, found: &[String]) -> Result<()> {
        let mut seen = BTreeSet::new();
        for item in found {
            let fate = self.items.get(item);
            ensure!(fate.is_some(), "{item} was never written");
            ensure!(
                fate != Some(&Fate::Deleted),
                "{item} exists after its deletion"
            );
            ensure!(seen.insert(item), "{item} is duplicated");
        }
        for item in self.with_fate(Fate::Written) {
            ensure!(seen.contains(item), "{item} is lost");
        }
        Ok(())
    }

    /// Checks that acknowledged messages are in the order in which each member published them.
    pub(super) fn check_order(&self, found: &[String]) -> Result<()> {
        let mut latest = BTreeMap::new();
        for item in found {
            if self.items.get(item) == Some(&Fate::Written) {
                let previous = latest.insert(item.chars().next(), item);
                ensure!(previous < Some(item), "{item} is out of order");
            }
        }
        Ok(())
    }

    pub(super) fn check_counter(&self, found: usize) -> Result<()> {
        let expected = self.with_fate(Fate::Written).count()..=self.items.len();
        ensure!(
            expected.contains(&found),
            "the counter is {found}, outside {expected:?}"
        );
        Ok(())
    }

    pub(super) fn check_holds(&self) -> Result<()> {
        let mut holds = self.holds.clone();
        holds.sort_by_key(|hold| hold.from);
        for pair in holds.windows(2) {
            ensure!(
                pair[0].until <= pair[1].from,
                "the lock had two holders: {pair:?}"
            );
            ensure!(
                pair[0].fence < pair[1].fence,
                "the fencing token did not rise: {pair:?}"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Fate::*, *};
    use std::time::Duration;

    fn ledger(fates: &[Fate]) -> Ledger {
        let names = (0..).map(|number| format!("a{number}"));
        Ledger {
            items: names.zip(fates.iter().copied()).collect(),
            holds: Vec::new(),
        }
    }

    #[test]
    fn only_writes_in_doubt_may_be_missing_or_late() {
        let ledger = ledger(&[Written, InDoubt, Written, Deleted]);
        for (found, expected) in [
            ("a0 a2", None),
            ("a0 a2 a1", None),
            ("a0 a1", Some("a2 is lost")),
            ("a0 a2 a3", Some("a3 exists after its deletion")),
            ("a0 a2 a4", Some("a4 was never written")),
            ("a0 a1 a1 a2", Some("a1 is duplicated")),
            ("a2 a0", Some("a0 is out of order")),
        ] {
            let found: Vec<_> = found.split(' ').map(str::to_owned).collect();
            let result = ledger.check_items(&found).and(ledger.check_order(&found));
            let error = result.err().map(|error| error.to_string());
            assert_eq!(error.as_deref(), expected, "{found:?}");
        }
    }

    #[test]
    fn a_counter_may_include_increments_in_doubt() {
        let ledger = ledger(&[Written, InDoubt]);
        let accepted = [0, 1, 2, 3].map(|found| ledger.check_counter(found).is_ok());
        assert_eq!(accepted, [false, true, true, false]);
    }

    #[test]
    fn holds_must_not_overlap_and_their_tokens_must_rise() {
        let now = Instant::now();
        for (start, fence, is_valid) in [(3, 8, true), (1, 8, false), (3, 7, false)] {
            let holds = [(start, fence), (0, 7)].map(|(start, fence)| Hold {
                from: now + Duration::from_secs(start),
                until: now + Duration::from_secs(start + 2),
                fence,
            });
            let ledger = Ledger {
                holds: holds.into(),
                ..Ledger::default()
            };
            assert_eq!(ledger.check_holds().is_ok(), is_valid, "{holds:?}");
        }
    }
}
