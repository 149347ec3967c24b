//! Keeps one kind of notice from flooding the log.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::util::time::Time;

/// Maximum number of notices of one kind per [`WINDOW`].
const NOTICES_MAX: u32 = 20;
/// The period over which notices are counted.
const WINDOW: Duration = Duration::from_secs(10);

/// One counter for each kind. Kinds are constants, so the table is small.
#[derive(Debug, Default)]
pub(crate) struct NoticeLimit {
    kinds: BTreeMap<&'static str, Window>,
}

#[derive(Debug)]
struct Window {
    began: Time,
    logged: u32,
    suppressed: u64,
}

impl NoticeLimit {
    /// Returns `None` to suppress a notice, or the number of notices of its kind suppressed since
    /// the last one logged.
    pub(crate) fn admit(&mut self, kind: &'static str, now: Time) -> Option<u64> {
        let window = self.kinds.entry(kind).or_insert(Window {
            began: now,
            logged: 0,
            suppressed: 0,
        });
        if now.since(window.began) >= WINDOW {
            window.began = now;
            window.logged = 0;
        }
        if window.logged < NOTICES_MAX {
            window.logged += 1;
            Some(std::mem::take(&mut window.suppressed))
        } else {
            window.suppressed += 1;
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_cut_and_counted() {
        let mut limit = NoticeLimit::default();
        let logged = (0..100)
            .filter(|_| limit.admit("x", Time::ZERO).is_some())
            .count();
        assert_eq!(logged, NOTICES_MAX as usize);
        assert_eq!(
            limit.admit("y", Time::ZERO),
            Some(0),
            "other kinds are not affected"
        );
        assert_eq!(
            limit.admit("x", Time::ZERO + WINDOW),
            Some(80),
            "the next notice reports how many were suppressed"
        );
        assert_eq!(limit.admit("x", Time::ZERO + WINDOW), Some(0));
    }
}
