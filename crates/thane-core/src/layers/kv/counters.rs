//! Counters: one *part* for each process that has counted, and *resets* for the parts that were
//! deleted.
//!
//! Each increment replaces its writer's subtotal. If another member deletes the counter at the same
//! time, the new subtotal survives, and still contains the deleted amount. A deletion therefore
//! leaves a reset for each part, which readers subtract from that part's later subtotals.
//!
//! Resets are ordinary keys that applications do not see, so they replicate like any other.
//! Only a part's writer knows that the part will never be continued, so only that writer removes
//! the part's resets.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::ops::Bound;

use super::backup::ABSORBED_MAX;
use super::command::Action;
use super::contents::Contents;
use super::key_table::{Key, hash_of};
use super::messages::Change;
use super::replica::{PlantedBug, Replica};
use super::write::{Dot, Payload, Write};
use crate::layer::LayerContext;
use crate::migrate::v0_1_1::FOLD_PREFIX;
use crate::util::digest::mix;
use crate::util::packed_table::PackedTable;

/// The keys of resets begin with this prefix. Applications can neither see nor write them.
pub const RESETS_PREFIX: &str = ".thane/resets/";
/// The first key after all resets.
pub(super) const AFTER_RESETS: &str = ".thane/resets0";
const RESET_KEY_BYTES: usize = RESETS_PREFIX.len() + 4 * 17;

/// The subtotals of a part have the same timestamp, except for this many low bits. The rest
/// identifies the part. The low bits vary, so that
/// fingerprints can detect a writer that was rolled back.
const VARYING_BITS: u32 = 10;

fn part_id(write: &Write) -> u64 {
    write.time >> VARYING_BITS
}

/// Whether a write is a subtotal that resets apply to. A lease needs an exact timestamp, so it
/// cannot identify its part.
fn is_resettable(write: &Write) -> bool {
    write.is_subtotal() && write.until == 0 && write.dot.writer < FOLD_PREFIX
}

/// The key of a reset. Its value is the subtotal that was deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Reset {
    /// The hash of the counter's key.
    pub(super) counter: u64,
    pub(super) writer: u64,
    part: u64,
    /// The sequence number of the deleted subtotal.
    number: u64,
}

/// Returns the common prefix of the resets whose first fields are these.
fn reset_prefix(fields: &[u64]) -> String {
    let mut prefix = String::with_capacity(RESET_KEY_BYTES);
    prefix.push_str(RESETS_PREFIX);
    for field in fields {
        _ = write!(prefix, "{field:016x}/");
    }
    prefix
}

impl Reset {
    pub(super) fn parse(key: &str) -> Option<Self> {
        let mut fields = key.strip_prefix(RESETS_PREFIX)?.split('/');
        let mut next = || u64::from_str_radix(fields.next()?, 16).ok();
        Some(Self {
            counter: next()?,
            writer: next()?,
            part: next()?,
            number: next()?,
        })
    }

    /// The reset that deletes this subtotal of a counter.
    pub(super) fn of(key: &str, subtotal: &Write) -> Self {
        let Dot { writer, number } = subtotal.dot;
        Self {
            counter: hash_of(key),
            writer,
            part: part_id(subtotal),
            number,
        }
    }

    pub(super) fn key(self) -> String {
        let mut key = reset_prefix(&[self.counter, self.writer, self.part, self.number]);
        key.pop();
        key
    }

    fn is_of(self, write: &Write) -> bool {
        is_resettable(write) && write.dot.writer == self.writer && part_id(write) == self.part
    }
}

impl Contents {
    /// Iterates over the resets whose first fields are these, in the order of their remaining
    /// fields.
    pub(super) fn resets(
        &self,
        fields: &[u64],
    ) -> impl Iterator<Item = (Reset, Key<'_>)> + use<'_> {
        let prefix = reset_prefix(fields);
        let keys = self
            .from(Bound::Included(&prefix))
            .take_while(move |key| key.name.starts_with(&prefix));
        keys.filter_map(|key| Some((Reset::parse(key.name)?, key)))
    }

    /// Returns the latest reset of a write's part, and the amount that it has deleted.
    fn reset_of(&self, counter: u64, write: &Write) -> Option<(Reset, i64)> {
        if !self.has_resets() || !is_resettable(write) {
            return None;
        }
        let (reset, key) = self
            .resets(&[counter, write.dot.writer, part_id(write)])
            .last()?;
        Some((reset, key.summary().first()?.payload.count()))
    }

    /// Whether a reset has deleted this subtotal or a later one.
    pub(super) fn is_reset(&self, key: &str, write: &Write) -> bool {
        self.reset_of(hash_of(key), write)
            .is_some_and(|(reset, _)| write.dot.number <= reset.number)
    }

    /// Returns the value of a key's counter.
    pub(super) fn total(&self, key: Key<'_>) -> i64 {
        let total =
            self.sum(key.name, &key.loose()) + key.counter().map_or(0, |counter| counter.total);
        total.clamp(i64::MIN.into(), i64::MAX.into()) as i64
    }

    /// Returns what these writes of a key add to its counter. The subtotals of a part must be
    /// adjacent.
    pub(super) fn sum(&self, key: &str, writes: &[Write]) -> i128 {
        let counter = hash_of(key);
        let has_resets =
            !writes.is_empty() && self.has_resets() && self.resets(&[counter]).next().is_some();
        let mut total = 0;
        for peers in writes.chunk_by(|one, next| part_id(one) == part_id(next)) {
            // A subtotal can arrive before the removal of an earlier one.
            for write in peers
                .iter()
                .filter(|write| write.is_subtotal() && !is_continued(write, peers))
            {
                let reset = has_resets.then(|| self.reset_of(counter, write)).flatten();
                let deleted = reset.map_or(0, |(_, amount)| amount);
                total += i128::from(write.payload.count()) - i128::from(deleted);
            }
        }
        total
    }
}

/// Whether one of these writes, which all have the same part ID, is a later subtotal of the same
/// writer.
fn is_continued(write: &Write, peers: &[Write]) -> bool {
    peers.iter().any(|other| {
        other.lineage.continued_at > 0
            && other.dot.writer == write.dot.writer
            && other.dot > write.dot
    })
}

#[derive(Debug, Default)]
pub(super) struct OwnParts {
    /// The highest ID of a part that this process has replaced or deleted. A new part must not
    /// reuse it.
    last_ended: u64,
    /// The counters, by hash, whose resets may have become unnecessary in this input.
    to_review: BTreeSet<u64>,
}

impl Replica {
    /// The part that this process adds to when it counts.
    pub(super) fn own_part<'a>(&self, present: &'a [Write]) -> Option<&'a Write> {
        let own = present
            .iter()
            .filter(|write| write.dot.writer == self.writer());
        own.filter(|write| write.is_subtotal())
            .max_by_key(|write| write.dot)
    }

    /// Makes the timestamp of a new subtotal identify its part. `previous` is the subtotal that it
    /// replaces.
    pub(super) fn identify_part(&self, write: &mut Write, previous: Option<&Write>) {
        if !is_resettable(write) {
            return;
        }
        if let Some(previous) = previous.filter(|previous| is_resettable(previous)) {
            write.lineage.continued_at = write.time;
            write.time = part_id(previous) << VARYING_BITS | mix(write.time) >> (64 - VARYING_BITS);
        } else {
            write.time = write
                .time
                .max((self.own_parts.last_ended + 1) << VARYING_BITS);
        }
    }

    /// Writes the resets for the parts that a local change has deleted.
    pub(super) fn write_resets(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        key: &str,
        deleted: &[Write],
    ) {
        for part in deleted.iter().filter(|write| is_resettable(write)) {
            if part.dot.writer == self.writer() {
                continue;
            }
            let reset = Reset::of(key, part);
            // Members may write the same reset concurrently, and subtotals are the only values that
            // never conflict.
            let amount = Payload::counter(part.payload.count());
            let write = Write::new(self.next_dot(cx), self.next_time(cx.now()), 0, amount);
            let change = Change {
                key: reset.key().into(),
                write: Some(write),
                replaces: Vec::new(),
                fingerprints: Vec::new(),
            };
            self.write(cx, contents, change);
        }
    }

    /// Deletes some parts of a packed counter, and adds their amounts to this process's part. Two
    /// members that do this concurrently count them twice, so the counter must be deleted next.
    pub(super) fn absorb_parts(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        key: &str,
    ) {
        let Some(counter) = contents.find(key).filter(|it| !it.is_mixed()) else {
            return;
        };
        let before = contents.total(counter);
        let subtotals = counter.subtotals().into_iter().flat_map(PackedTable::iter);
        let others = subtotals
            .map(|subtotal| subtotal.dot)
            .filter(|dot| dot.writer != self.writer());
        let change = Change {
            key: key.into(),
            write: None,
            replaces: others.take(ABSORBED_MAX).collect(),
            fingerprints: Vec::new(),
        };
        if change.replaces.is_empty() {
            return;
        }
        self.write(cx, contents, change);
        let after = contents
            .find(key)
            .map_or(0, |counter| contents.total(counter));
        self.perform(
            cx,
            contents,
            key,
            Action::Count(before.saturating_sub(after)),
            None,
        );
    }

    /// Removes the subtotals that a new reset has deleted.
    pub(super) fn apply_reset(&mut self, contents: &mut Contents, reset: Reset) {
        if reset.writer == self.writer() {
            self.own_parts.to_review.insert(reset.counter);
        }
        let Some(counter) = contents.with_hash(reset.counter) else {
            return;
        };
        let key = counter.name.to_owned();
        let writes = counter.writes_around(reset.writer);
        let deleted = writes
            .iter()
            .filter(|write| reset.is_of(write) && write.dot.number <= reset.number);
        for dot in deleted.map(|write| write.dot).collect::<Vec<_>>() {
            self.discard(contents, &key, dot);
        }
    }

    /// Handles the removal of a write, which may be the end of one of this process's parts.
    pub(super) fn part_removed(&mut self, contents: &Contents, key: &str, write: &Write) {
        if write.dot.writer == self.writer() && is_resettable(write) {
            self.own_parts.last_ended = self.own_parts.last_ended.max(part_id(write));
            if contents.has_resets() {
                self.own_parts.to_review.insert(hash_of(key));
            }
        }
    }

    /// Deletes the resets of the parts that this process no longer has.
    pub(super) fn delete_obsolete_resets(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
    ) {
        for counter in std::mem::take(&mut self.own_parts.to_review) {
            let writer = self.writer();
            let mut resets: Vec<_> = contents
                .resets(&[counter, writer])
                .map(|(reset, _)| reset)
                .collect();
            if let Some(key) = contents
                .with_hash(counter)
                .filter(|_| !self.has_bug(PlantedBug::EarlyCleanup))
            {
                let parts = key.writes_around(writer);
                resets.retain(|reset| !parts.iter().any(|part| reset.is_of(part)));
            }
            for reset in resets {
                self.perform(cx, contents, &reset.key(), Action::Delete, None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subtotal(writer: u64, number: u64, sum: i64) -> Write {
        let mut write = Write::new(
            Dot { writer, number },
            (7 << VARYING_BITS) + 9 - number,
            0,
            Payload::counter(sum),
        );
        write.lineage.continued_at = number - 1;
        write
    }

    #[test]
    fn the_key_of_a_reset_keeps_its_first_format() {
        let key =
            ".thane/resets/0000000000000001/0000000000000002/0000000000000003/000000000000001f";
        let reset = Reset {
            counter: 1,
            writer: 2,
            part: 3,
            number: 31,
        };
        assert_eq!(
            (Reset::parse(key), reset.key().as_str()),
            (Some(reset), key)
        );
        assert_eq!(Reset::parse(".thane/resets/1/2/x/4"), None);
    }

    #[test]
    fn a_counter_has_the_latest_subtotal_of_each_part_less_its_latest_reset() {
        let mut contents = Contents::default();
        for write in [subtotal(1, 1, 10), subtotal(1, 5, 50), subtotal(2, 1, 300)] {
            contents.add("hits", write);
        }
        assert_eq!(contents.total(contents.find("hits").unwrap()), 350);

        for (number, amount) in [(3, 30), (2, 20)] {
            let reset = Reset {
                counter: hash_of("hits"),
                writer: 1,
                part: 7,
                number,
            };
            contents.add(&reset.key(), subtotal(9, number, amount));
        }
        assert_eq!(contents.total(contents.find("hits").unwrap()), 320);
        assert!(
            contents.is_reset("hits", &subtotal(1, 3, 30))
                && !contents.is_reset("hits", &subtotal(1, 4, 40))
        );
        assert_eq!(
            contents
                .visible(Bound::Unbounded)
                .map(|key| key.name)
                .collect::<Vec<_>>(),
            ["hits"]
        );
        assert_eq!(contents.visible_len(), 1);
    }
}
