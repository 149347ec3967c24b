//! A member's record of the parts that its voter remembers.
//!
//! Polls get lost and overtake each other, so each repeats the changes that no response has
//! acknowledged, and carries a digest of the whole set. A voter whose set differs says so.

use std::collections::BTreeMap;

use thane_core::consistent::Part;

use crate::topics::authority::wanted::{Amendment, digest_of};

#[derive(Debug, Default)]
pub(super) struct Registration {
    numbers: BTreeMap<Part, u64>,
    parts: BTreeMap<u64, Part>,
    /// The latest number. None is used twice.
    issued: u64,
    digest: u64,
    text_bytes: usize,
    /// The removals that no response has acknowledged, and how many of them the last poll had.
    removed: Vec<u64>,
    reported: usize,
    /// The receiver of the last poll.
    voter: String,
    /// Whether that voter has acknowledged the set.
    is_kept: bool,
}

impl Registration {
    pub(super) fn len(&self) -> usize {
        self.parts.len()
    }

    /// The total length of the keys and prefixes.
    pub(super) const fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    pub(super) fn contains(&self, part: &Part) -> bool {
        self.numbers.contains_key(part)
    }

    pub(super) fn part(&self, number: u64) -> Option<&Part> {
        self.parts.get(&number)
    }

    /// Adds a part unless it is there, and returns its number.
    pub(super) fn insert(&mut self, part: &Part) -> u64 {
        if let Some(number) = self.numbers.get(part) {
            return *number;
        }
        self.issued += 1;
        self.numbers.insert(part.clone(), self.issued);
        self.parts.insert(self.issued, part.clone());
        self.digest ^= digest_of(self.issued, part);
        self.text_bytes += part.text_bytes();
        self.issued
    }

    pub(super) fn remove(&mut self, part: &Part) {
        let Some(number) = self.numbers.remove(part) else {
            return;
        };
        self.parts.remove(&number);
        self.digest ^= digest_of(number, part);
        self.text_bytes -= part.text_bytes();
        if self.is_kept {
            self.removed.push(number);
        }
    }

    /// Starts a poll to this voter.
    pub(super) fn address(&mut self, voter: &str) {
        if self.voter != voter {
            voter.clone_into(&mut self.voter);
            self.reset();
        }
    }

    /// Whether polls must name all parts.
    pub(super) const fn is_whole(&self) -> bool {
        !self.is_kept
    }

    /// Completes the amendment of a poll, whose additions have been inserted.
    pub(super) fn seal(&mut self, amendment: &mut Amendment) {
        self.reported = self.removed.len();
        amendment.digest = self.digest;
        amendment.is_whole = self.is_whole();
        amendment.removed.clone_from(&self.removed);
    }

    /// Records that the voter has the set of the last poll.
    pub(super) fn acknowledge(&mut self) {
        self.removed.drain(..std::mem::take(&mut self.reported));
        self.is_kept = true;
    }

    /// Records that the voter does not have the set.
    pub(super) fn reset(&mut self) {
        self.is_kept = false;
        self.removed.clear();
        self.reported = 0;
    }
}
