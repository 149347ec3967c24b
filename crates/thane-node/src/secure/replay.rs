//! A sliding window that accepts each counter once, in any order.

/// How far a datagram may fall behind the newest one.
const WINDOW: u64 = 1024;
const WORD_BITS: u64 = u64::BITS as u64;
/// One word more than the window needs, so that it can advance by clearing whole words (RFC 6479).
const WORDS: u64 = WINDOW / WORD_BITS + 1;

#[derive(Debug, Default)]
pub(super) struct ReplayWindow {
    highest: u64,
    seen: [u64; WORDS as usize],
}

impl ReplayWindow {
    /// Records a counter. Returns false if it was recorded before, or is too old to tell.
    pub(super) fn insert(&mut self, counter: u64) -> bool {
        if self.highest.saturating_sub(counter) >= WINDOW {
            return false;
        }
        let word = counter / WORD_BITS;
        for entered in (self.highest / WORD_BITS + 1..=word).take(WORDS as usize) {
            self.seen[(entered % WORDS) as usize] = 0;
        }
        self.highest = self.highest.max(counter);
        let seen = &mut self.seen[(word % WORDS) as usize];
        let bit = 1 << (counter % WORD_BITS);
        let is_new = *seen & bit == 0;
        *seen |= bit;
        is_new
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_window_has_exactly_1024_counters() {
        let mut window = ReplayWindow::default();
        assert!(window.insert(0) && !window.insert(0));
        assert!(window.insert(5000));
        assert!(window.insert(5000 - 1023) && !window.insert(5000 - 1024));
        assert!(window.insert(u64::MAX) && !window.insert(u64::MAX) && window.insert(u64::MAX - 1));
    }

    proptest! {
        #[test]
        fn it_agrees_with_a_set_of_all_counters(
            steps in proptest::collection::vec(prop_oneof![-3_i64..4, -1100_i64..1200, Just(1088)], 0..300),
        ) {
            let mut window = ReplayWindow::default();
            let mut seen = BTreeSet::new();
            let mut counter = 0_u64;
            for step in steps {
                counter = counter.saturating_add_signed(step);
                let is_recent = seen.last().is_none_or(|highest| counter + WINDOW > *highest);
                prop_assert_eq!(window.insert(counter), is_recent && seen.insert(counter));
            }
        }
    }
}
