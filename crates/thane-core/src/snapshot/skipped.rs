//! The user events at declined Lamport times.
//!
//! A sender whose clock is behind reuses those times. A restarted node can tell its events from the
//! history only if the snapshot says what that history was.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use super::seen::{SEEN_MAX, SeenEvent};

/// The digests of all events that were skipped or delivered at some of the declined times.
///
/// A time is recorded completely or not at all, because an event that is missing from it counts as
/// new. Each time therefore takes one line, which survives a crash as a whole or not at all.
#[derive(Debug, Default)]
pub(super) struct Skipped {
    digests: BTreeMap<u64, BTreeSet<u64>>,
    /// The number of digests, at most [`SEEN_MAX`].
    count: usize,
    /// The times whose current line is not in the file yet.
    unwritten: BTreeSet<u64>,
}

impl Skipped {
    /// Adds events, which must include all others of their times that are not recorded yet.
    pub(super) fn extend(&mut self, events: impl IntoIterator<Item = SeenEvent>) {
        for SeenEvent { ltime, digest } in events {
            if self.digests.entry(ltime).or_default().insert(digest) {
                self.count += 1;
                self.unwritten.insert(ltime);
            }
        }
        while self.count > SEEN_MAX
            && let Some((ltime, digests)) = self.digests.pop_first()
        {
            self.count -= digests.len();
            self.unwritten.remove(&ltime);
        }
    }

    pub(super) fn has_time(&self, ltime: u64) -> bool {
        self.digests.contains_key(&ltime)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = SeenEvent> {
        self.digests.iter().flat_map(|(&ltime, digests)| {
            digests
                .iter()
                .map(move |&digest| SeenEvent { ltime, digest })
        })
    }

    pub(super) fn has_unwritten(&self) -> bool {
        !self.unwritten.is_empty()
    }

    /// Takes the comments that are not in the file yet.
    pub(super) fn take_unwritten(&mut self) -> Vec<String> {
        let times = std::mem::take(&mut self.unwritten);
        times.into_iter().map(|ltime| self.remark(ltime)).collect()
    }

    /// The comments for all times.
    pub(super) fn remarks(&self) -> impl Iterator<Item = String> {
        self.digests.keys().map(|ltime| self.remark(*ltime))
    }

    /// The prefix is one that Thane 0.1.3 knows, because it refuses a file whose lines are mostly
    /// unknown. It ignores this form.
    fn remark(&self, ltime: u64) -> String {
        let mut text = format!(" declined: {ltime}");
        for digest in self.digests.get(&ltime).into_iter().flatten() {
            _ = write!(text, " {digest:016x}");
        }
        text
    }

    /// Parses the format of the comment: `12 9f86d081884c7d65 2c26b46b68ffc68f`.
    pub(super) fn parse(text: &str) -> Option<Vec<SeenEvent>> {
        let (ltime, digests) = text.split_once(' ')?;
        let ltime = ltime.parse().ok()?;
        let event = |digest| {
            let digest = u64::from_str_radix(digest, 16).ok()?;
            Some(SeenEvent { ltime, digest })
        };
        digests.split(' ').map(event).collect()
    }
}
