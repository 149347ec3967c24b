//! Tracks when each response last changed. The store does not keep deletion times, so changes are
//! detected by comparing with the previous response.

use std::collections::BTreeMap;
use std::sync::Mutex;

use thane::sync::lock;

use crate::consul::blocking;

/// Maximum number of remembered responses. When the limit is exceeded, all responses are forgotten,
/// and blocked clients repeat their request once.
const ANSWERS_MAX: usize = 1 << 14;

#[derive(Debug)]
pub(super) struct Indexes(Mutex<Known>);

#[derive(Debug)]
struct Known {
    /// The hash of each response, and when it last changed.
    answers: BTreeMap<String, (u64, u64)>,
    /// An upper bound on the last change of every forgotten response.
    forgotten: u64,
}

impl Default for Indexes {
    /// Starts at the current time, which is later than any response of a previous run.
    fn default() -> Self {
        Self::since(blocking::now())
    }
}

impl Indexes {
    fn since(forgotten: u64) -> Self {
        Self(Mutex::new(Known {
            answers: BTreeMap::new(),
            forgotten,
        }))
    }

    /// Returns the time at which the response to this request changed to this hash, in milliseconds
    /// since 1970. `written` is the time of the latest write in the response. The result never
    /// decreases, even if the written key is deleted.
    pub(super) fn changed(&self, question: String, hash: u64, written: u64) -> u64 {
        let mut known = lock(&self.0);
        let changed = match known.answers.get(&question) {
            Some((before, changed)) if *before == hash => return *changed,
            Some((_, changed)) => written.max(changed + 1),
            None => written.max(known.forgotten),
        };
        if known.answers.len() >= ANSWERS_MAX {
            let last = known
                .answers
                .values()
                .map(|(_, changed)| *changed)
                .max()
                .unwrap_or_default();
            known.forgotten = known.forgotten.max(last);
            known.answers.clear();
        }
        known.answers.insert(question, (hash, changed));
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_has_a_later_time_and_nothing_else_has() {
        let indexes = Indexes::since(100);
        let changed = |hash, written| indexes.changed("a".to_owned(), hash, written);
        // An old value, the same value again, a new value, and then a deletion.
        assert_eq!(
            [
                changed(1, 50),
                changed(1, 60),
                changed(2, 170),
                changed(0, 0)
            ],
            [100, 100, 170, 171]
        );
        for other in 0..=ANSWERS_MAX {
            indexes.changed(other.to_string(), 1, 0);
        }
        assert!(
            changed(0, 0) >= 171,
            "the index of a forgotten response does not decrease either"
        );
    }
}
