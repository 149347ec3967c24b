//! The part of a backup that makes it a replica: the dots of its values, and its version vector.
//!
//! A restore merges the backup like a peer's replica before it writes anything. A member that was
//! away then finds the writes that it knows, so it neither doubles a counter nor revives a deleted
//! key. This module is for Thane's own crates.

mod corrections;

use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::wire::{self, Flat, Unbounded, wire};
use thane_wire::{CollectExt, DecodeError, Error};

pub(super) use self::corrections::CORRECTION_DAY;
pub use self::corrections::CounterTotal;
use super::View;
use super::command::KvAnswer;
use super::contents::Contents;
use super::counters::Reset;
use super::entry::{Value, version_of};
use super::key_table::Key;
use super::lineage::Lineage;
use super::messages::is_key;
use super::overflow::Overflow;
use super::replica::Replica;
use super::shared::{DIRECTORY_PREFIX, Scope};
use super::write::{Dot, Kind, Payload, Write};
use crate::layer::LayerContext;
use crate::migrate::v0_1_1::Branches;
use crate::util::interval_set::{IntervalSet, NUMBER_MAX};

/// Maximum number of parts that one [`KvCommand::Absorb`](super::command::KvCommand::Absorb) removes.
pub const ABSORBED_MAX: usize = 1024;

/// A key in a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedKey {
    /// The key.
    pub key: String,
    /// The bytes of the value that was passed to [`View::saved_writes`].
    pub value: Bytes,
    /// The result of that call.
    pub writes: Bytes,
}

#[derive(Debug)]
struct SavedWrites {
    writes: Vec<SavedWrite>,
}

#[derive(Debug)]
struct SavedWrite {
    write: Write,
    lineage: Lineage,
    /// When the lease expires, in milliseconds since 1970 by the clock of the member that saved it,
    /// or 0.
    expires: u64,
    /// Whether the write has the key's value, which the backup stores only once.
    has_value: bool,
}

#[derive(Debug)]
struct History {
    seen: Vec<DotRange>,
    resets: Vec<SavedKey>,
    branches: Branches,
}

#[derive(Debug)]
struct DotRange {
    first: Dot,
    end: u64,
}

impl DotRange {
    fn is_valid(&self) -> bool {
        self.first.number < self.end && self.end <= NUMBER_MAX
    }
}

wire! {
    struct SavedKey[3] { key, value, writes }
    struct SavedWrites { writes: Unbounded }
    struct SavedWrite[4] { write, lineage, expires, has_value }
    struct History { seen: Unbounded, resets: Unbounded, branches: Flat<2> }
    struct DotRange[3] { first, end } => is_valid
}

/// What a restore in progress needs until it finishes.
#[derive(Debug, Default)]
pub(super) struct Restoring {
    seen: Overflow,
    branches: Branches,
    /// Whether the store was too full for a write, which the version vector then must not claim.
    is_incomplete: bool,
}

/// Returns the [version](super::Entry::version) of a key that has exactly these saved writes.
pub fn version(writes: &Bytes) -> Option<u64> {
    let SavedWrites { writes } = wire::decode(writes).ok()?;
    Some(version_of(writes.iter().map(|saved| saved.write.dot)))
}

/// Checks a result of [`KvCommand::SaveHistory`](super::command::KvCommand::SaveHistory).
///
/// # Errors
/// If it is malformed.
pub fn check_history(history: &Bytes) -> Result<(), Error> {
    wire::decode::<History>(history).map(drop).map_err(damaged)
}

/// An element of a set, a field of a map, or a part of a counter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedPart {
    /// The element, or the name of the field.
    pub name: String,
    /// The subtotal of a counter's part.
    pub amount: i64,
    /// The time until it expires, if it has a lease.
    pub left: Option<Duration>,
}

/// Returns the parts in these saved writes. `now` is the wall-clock time, in milliseconds since 1970.
pub fn parts(writes: &Bytes, now: u64) -> Vec<SavedPart> {
    let writes = wire::decode(writes).map_or(Vec::new(), |SavedWrites { writes }| writes);
    writes
        .into_iter()
        .map(|SavedWrite { write, expires, .. }| {
            // The backup may come from a clock that was ahead.
            let lease = write.until.saturating_sub(write.time / 1000);
            let left = Duration::from_millis(expires.saturating_sub(now).min(lease));
            SavedPart {
                name: write.payload.name().to_owned(),
                amount: write.payload.count(),
                left: (write.until > 0).then_some(left),
            }
        })
        .collect()
}

fn save_writes(contents: &Contents, key: Key<'_>, value: Option<&Bytes>) -> Bytes {
    let mut writes = Vec::new();
    for write in key.writes().iter() {
        let has_value =
            write.payload.kind() == Some(Kind::Register) && value == Some(&write.payload.value());
        let payload = if has_value {
            Payload::register(&[])
        } else {
            write.payload.clone()
        };
        writes.push(SavedWrite {
            write: Write::new(write.dot, write.time, write.until, payload),
            lineage: write.lineage.clone(),
            expires: contents
                .local_expiry(key.name, write.dot)
                .unwrap_or_default(),
            has_value,
        });
    }
    wire::encode(&SavedWrites { writes }).into()
}

impl View {
    /// Encodes the writes of a key, for a backup that also stores `value`.
    #[doc(hidden)]
    pub fn saved_writes(&self, key: &str, value: &Value) -> Bytes {
        let contents = self.read();
        contents
            .find(key)
            .map_or_default(|key| save_writes(&contents, key, value.bytes()))
    }
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "it is an argument of `map_err`"
)]
fn damaged(error: DecodeError) -> Error {
    Error::invalid(format!("the backup's history is damaged: {error}"))
}

impl Replica {
    pub(super) fn save_history(&self, contents: &Contents, prefix: &str) -> KvAnswer {
        KvAnswer::History(wire::encode(&self.history(contents, prefix)).into())
    }

    pub(super) fn absorb(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        key: &str,
        expects: Option<u64>,
    ) -> KvAnswer {
        let version = |contents: &Contents| contents.find(key).map_or(0, Key::version);
        if expects.is_some_and(|expected| expected != version(contents)) {
            return KvAnswer::Differs { edit: 0 };
        }
        self.absorb_parts(cx, contents, key);
        KvAnswer::Absorbed {
            number: self.commit_backlog(cx),
            version: version(contents),
        }
    }

    /// Returns the result of a step of a restore.
    pub(super) fn restored(&mut self, cx: &mut LayerContext<'_>) -> KvAnswer {
        KvAnswer::Written {
            number: self.commit_backlog(cx),
            sums: Vec::new(),
        }
    }

    fn commit_backlog(&mut self, cx: &mut LayerContext<'_>) -> u64 {
        let journal = &mut self.persistence.journal;
        journal.commit_and_report(cx, journal.backlog() > 0)
    }

    fn history(&self, contents: &Contents, prefix: &str) -> History {
        let mut seen = self.seen.all();
        let mut resets = Vec::new();
        let mut branches = Vec::new();
        if prefix.is_empty() {
            resets.extend(contents.resets(&[]).map(|(_, key)| SavedKey {
                key: key.name.to_owned(),
                value: Bytes::new(),
                writes: save_writes(contents, key, None),
            }));
            branches = self.legacy.horizons.branches();
        }
        let is_shared = self.scope == Scope::Fleet;
        if is_shared || !prefix.is_empty() {
            // A restore would otherwise report the live writes of other keys as deleted.
            let others = contents.from(Bound::Unbounded).filter(|key| {
                !key.name.starts_with(prefix) || is_shared && key.name.starts_with(DIRECTORY_PREFIX)
            });
            for dot in others.flat_map(Key::dots) {
                seen.remove(dot.writer, &(dot.number..dot.number + 1));
            }
        }
        History {
            seen: seen
                .ranges()
                .map(|(first, end)| DotRange { first, end })
                .collect(),
            resets,
            branches,
        }
    }

    pub(super) fn begin_restore(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        history: &Bytes,
    ) -> Result<(), Error> {
        let History {
            seen,
            resets,
            branches,
        } = wire::decode(history).map_err(damaged)?;
        self.restoring = Restoring {
            branches,
            ..Restoring::default()
        };
        for DotRange { first, end } in seen {
            self.restoring.seen.add(first.writer, first.number..end);
        }
        let mut resets = resets
            .iter()
            .filter(|saved| Reset::parse(&saved.key).is_some());
        resets.try_for_each(|saved| self.merge_saved(cx, contents, saved))
    }

    pub(super) fn merge_saved(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        saved: &SavedKey,
    ) -> Result<(), Error> {
        if saved.writes.is_empty() || !is_key(&saved.key) {
            return Ok(());
        }
        let SavedWrites { writes } = wire::decode(&saved.writes).map_err(damaged)?;
        let saved_dots = writes.iter().map(|saved| saved.write.dot).collect_set();
        let mut replaced = contents.dots(&saved.key);
        replaced.retain(|dot| self.restoring.seen.has(*dot) && !saved_dots.contains(dot));

        for SavedWrite {
            write,
            lineage,
            expires,
            has_value,
        } in writes
        {
            let dot = write.dot;
            let left = Duration::from_millis(expires.saturating_sub(self.clock(cx.now())));
            // This process knows its own writes best, and must never find its next dots taken.
            if dot.writer == self.writer() || write.until > 0 && left.is_zero() {
                continue;
            }
            let payload = if has_value {
                Payload::register(&saved.value)
            } else {
                write.payload
            };
            let write = Write {
                payload,
                lineage,
                ..write
            };
            if self.add(
                cx,
                contents,
                &saved.key,
                write,
                self.restoring.seen.has(dot),
                Some(left),
            ) {
                self.judge.has_own_data = true;
                self.comparisons.schedule.missed_by_gossip(cx, 1);
            } else {
                self.restoring.is_incomplete |= !self.has_seen(contents, &saved.key, dot);
            }
        }
        for dot in replaced {
            self.discard(contents, &saved.key, dot);
        }
        Ok(())
    }

    pub(super) fn finish_restore(&mut self, cx: &mut LayerContext<'_>) {
        let Restoring {
            seen,
            branches,
            is_incomplete,
        } = std::mem::take(&mut self.restoring);
        self.restart_comparisons(cx);
        if is_incomplete {
            return;
        }
        let ranges: Vec<_> = seen
            .ranges()
            .filter(|(first, _)| first.writer != self.writer())
            .collect();
        for ranges in ranges.chunk_by(|(one, _), (next, _)| one.writer == next.writer) {
            let numbers: IntervalSet = ranges
                .iter()
                .map(|(first, end)| first.number..*end)
                .collect();
            self.mark_all_seen(ranges[0].0.writer, &numbers);
        }
        self.adopt_horizons(&branches);
    }
}
