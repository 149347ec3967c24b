//! Detection of and recovery from reused dots.
//!
//! A virtual machine that is restored to a memory snapshot reuses sequence numbers, and so does a
//! clone that runs alongside the original. Other replicas have already seen these dots, and would
//! ignore the new writes.
//!
//! * Replicas remember a [fingerprint](fingerprint_of) of each recent write. In a comparison, each
//!   replica sends a sample of its own fingerprints, and the peer reports any dot for which it has
//!   a different fingerprint.
//! * A writer that learns of a conflicting dot, or of a sequence number that it has not used yet,
//!   switches to a new writer ID. It requests the fingerprints that other members have for the old
//!   ID, which show where its history diverges from the history of the other process that used the
//!   ID.
//! * It then repeats the writes that it made after that point, and forgets the old dots. It can
//!   then receive the writes that other replicas hold under those dots.

mod recovery;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use thane_wire::CollectExt;

use super::contents::Contents;
use super::counters::RESETS_PREFIX;
use super::key_table::hash_of;
use super::lineage::ancestors;
use super::messages::{Change, Part};
use super::replica::{PlantedBug, Replica};
use super::write::{Dot, Write};
use crate::layer::LayerContext;
use crate::util::digest::mix;
use crate::util::time::Time;

/// Maximum number of local writes that are retained so that they can be repeated if their dots were
/// reused.
const OWN_WRITES_MAX: usize = 8192;
/// The number of old local writes that are retained, so that a reuse of their dots is still
/// detected.
const OWN_WRITES_MIN: u64 = 64;
/// Maximum total size of the retained values, in bytes.
const OWN_BYTES_MAX: usize = 16 << 20;
/// Maximum number of recent writes, from all members, whose fingerprints are kept.
const FINGERPRINTS_MAX: usize = 1 << 15;
/// Maximum number of daily [trims](Identity::trim) that a fingerprint survives.
const FINGERPRINT_TRIMS_MAX: u32 = 14;
/// Minimum time between two trims.
const TRIM_INTERVAL: Duration = Duration::from_hours(24);
/// The number of local fingerprints in each comparison.
const SAMPLE: usize = 6;
/// The number of replicas that must match before the correction of counters is complete.
const MATCHES_MIN: u32 = 3;

/// Placeholder for a write that was seen, but whose fingerprint is unknown.
const UNKNOWN: u64 = 0;
/// The bits of a fingerprint that come from the key.
const KEY_MASK: u64 = 0xffff_ffff_0000_0000;

/// Computes a fingerprint that distinguishes writes with the same dot. `hash` is the hash of the
/// key.
fn fingerprint_of(hash: u64, write: &Write) -> u64 {
    let payload = write.payload.bytes();
    let beginning = thane_wire::gossip::digest(&payload[..payload.len().min(64)]);
    hash & KEY_MASK | mix(mix(write.time) ^ beginning ^ payload.len() as u64) & !KEY_MASK
}

/// The bits of a fingerprint that come from the value and its time.
pub(super) fn short(fingerprint: u64) -> u32 {
    (fingerprint & !KEY_MASK) as u32
}

pub(super) fn short_fingerprint(key: &str, write: &Write) -> u32 {
    short(fingerprint_of(hash_of(key), write))
}

/// Fingerprints of recent writes of all members.
#[derive(Debug, Clone, Default)]
struct Fingerprints {
    all: BTreeMap<Dot, u64>,
    /// The dots, oldest first, each with the value of `trims` when it was added.
    order: VecDeque<(Dot, u32)>,
    trims: u32,
}

impl Fingerprints {
    fn add(&mut self, dot: Dot, fingerprint: u64) {
        if self.all.insert(dot, fingerprint).is_none() {
            self.order.push_back((dot, self.trims));
        }
        self.drop_oldest();
    }

    fn drop_oldest(&mut self) {
        while let Some(&(oldest, trims)) = self.order.front()
            && (self.order.len() > FINGERPRINTS_MAX || self.trims - trims > FINGERPRINT_TRIMS_MAX)
        {
            self.order.pop_front();
            self.all.remove(&oldest);
        }
    }

    fn of(&self, writer: u64) -> Vec<(u64, u64)> {
        let all = self.all.range(
            Dot { writer, number: 0 }..=Dot {
                writer,
                number: u64::MAX,
            },
        );
        all.map(|(dot, fingerprint)| (dot.number, *fingerprint))
            .collect()
    }
}

/// A recent write by this member.
#[derive(Debug, Clone)]
struct OwnWrite {
    key: Arc<str>,
    fingerprint: u64,
    /// `None` once the write has been replaced.
    write: Option<Write>,
    /// For a counter, the sequence number and the subtotal of the previous write, which this write
    /// builds on.
    before: Option<(u64, i64)>,
}

/// A writer ID, and the writes made under it.
#[derive(Debug, Clone, Default)]
pub(super) struct Author {
    /// The writer id; 0 before the first write.
    pub(super) writer: u64,
    /// The sequence number of the last write.
    pub(super) last: u64,
    recent: BTreeMap<u64, OwnWrite>,
    bytes: usize,
    /// Other replicas are known to have all writes up to this sequence number.
    shared: u64,
    /// The number of the last write when digests were last sent.
    compared: u64,
    /// Live writes that another replica has reported as deleted. The report may refer to a
    /// different write with the same dot.
    reported_deleted: BTreeSet<u64>,
    /// The value of `shared` at the last [trim](Identity::trim).
    shared_at_trim: u64,
}

impl Author {
    /// Records that these writes were replaced or deleted.
    fn replaced(&mut self, dots: &[Dot]) {
        for dot in dots.iter().filter(|dot| dot.writer == self.writer) {
            let replaced = self
                .recent
                .get_mut(&dot.number)
                .and_then(|own| own.write.take());
            self.bytes -= replaced.map_or(0, |write| write.payload.len());
        }
    }

    fn wrote(
        &mut self,
        replaced: &[Write],
        Change {
            key,
            write,
            replaces,
            ..
        }: &Change,
    ) {
        self.replaced(replaces);
        let Some(write) = write else { return };
        let continued = replaced
            .iter()
            .find(|earlier| earlier.is_subtotal() && earlier.dot.writer == self.writer);
        let own = OwnWrite {
            key: Arc::clone(key),
            fingerprint: fingerprint_of(hash_of(key), write),
            write: Some(write.clone()),
            before: continued.map(|earlier| (earlier.dot.number, earlier.payload.count())),
        };
        self.bytes += write.payload.len();
        self.recent.insert(write.dot.number, own);
        self.drop_before(0);
    }

    /// Drops the retained writes before this sequence number, and any that exceed the limits.
    fn drop_before(&mut self, number: u64) {
        while (self.recent.len() > OWN_WRITES_MAX
            || self.bytes > OWN_BYTES_MAX
            || self
                .recent
                .first_key_value()
                .is_some_and(|(first, _)| *first < number))
            && let Some((_, oldest)) = self.recent.pop_first()
        {
            self.bytes -= oldest.write.map_or(0, |write| write.payload.len());
        }
    }

    /// Whether a dot has this writer's ID but is not one of its writes. `fingerprint` is the known
    /// fingerprint, with a mask of the bits to compare.
    fn is_foreign(&self, dot: Dot, fingerprint: Option<(u64, u64)>) -> bool {
        let differs = |(fingerprint, known)| {
            self.recent
                .get(&dot.number)
                .is_some_and(|own| (own.fingerprint ^ fingerprint) & known != 0)
        };
        dot.writer == self.writer && (dot.number > self.last || fingerprint.is_some_and(differs))
    }

    /// Returns the sequence number of a write, or of one of its ancestors, if another process has
    /// used it under this writer ID.
    fn foreign_write(&self, key: &str, write: &Write) -> Option<u64> {
        let is_ours = write.dot.writer == self.writer;
        let fingerprint = is_ours.then(|| (fingerprint_of(hash_of(key), write), u64::MAX));
        if self.is_foreign(write.dot, fingerprint) {
            return Some(write.dot.number);
        }
        let mut ancestors = write.lineage.ancestors.iter().map(|ancestor| ancestor.dot);
        ancestors
            .find(|dot| self.is_foreign(*dot, None))
            .map(|dot| dot.number)
    }

    /// Returns the retained write with this dot, unless other replicas are known to have it.
    fn unshared(&self, dot: Dot) -> Option<&OwnWrite> {
        self.recent
            .get(&dot.number)
            .filter(|_| dot.writer == self.writer && dot.number > self.shared)
    }

    /// Returns the sequence numbers in a message part that another process has used under this
    /// writer ID.
    fn foreign_in(&self, part: &Part) -> Vec<u64> {
        match part {
            Part::Change { change, .. } => {
                let replaced = change.replaced().filter(|(dot, fingerprint)| {
                    self.is_foreign(
                        *dot,
                        (*fingerprint != 0).then_some((u64::from(*fingerprint), !KEY_MASK)),
                    )
                });
                let written = change
                    .write
                    .iter()
                    .filter_map(|written| self.foreign_write(&change.key, written));
                written.chain(replaced.map(|(dot, _)| dot.number)).collect()
            }
            Part::Writes { key, writes, .. } => writes
                .iter()
                .filter_map(|written| self.foreign_write(key, written))
                .collect(),
            Part::Notice { id, .. } if self.is_foreign(id.dot, None) => vec![id.dot.number],
            Part::PackedWrites { key, subtotals } => {
                let ours = subtotals
                    .iter()
                    .filter(|subtotal| subtotal.dot.writer == self.writer);
                ours.filter_map(|subtotal| self.foreign_write(key, &subtotal.into()))
                    .collect()
            }
            Part::Dots { refs: it, .. }
            | Part::SliceDots { refs: it, .. }
            | Part::Offer(it)
            | Part::Dead(it)
            | Part::Want(it) => it
                .iter()
                .filter(|write| self.is_foreign(write.dot, Some((write.hash, KEY_MASK))))
                .map(|write| write.dot.number)
                .collect(),
            Part::PackedEntries(entries) => {
                let ours = entries.iter().filter(|entry| entry.writer == self.writer);
                ours.map(|entry| entry.end - 1)
                    .filter(|highest| *highest > self.last)
                    .collect()
            }
            Part::VersionVector(writers) => {
                let ours = writers.iter().filter(|(writer, _)| *writer == self.writer);
                ours.map(|(_, seen)| seen.end() - 1)
                    .filter(|highest| *highest > self.last)
                    .collect()
            }
            Part::Known {
                writer,
                fingerprints,
            } => {
                let dot = |number| Dot {
                    writer: *writer,
                    number,
                };
                let fingerprint =
                    |fingerprint| (fingerprint != UNKNOWN).then_some((fingerprint, u64::MAX));
                let foreign = fingerprints
                    .iter()
                    .filter(|(at, theirs)| self.is_foreign(dot(*at), fingerprint(*theirs)));
                foreign.map(|(number, _)| *number).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns the last write to a counter before the two processes diverged, and that write's
    /// subtotal.
    fn base(&self, number: u64, diverged: u64) -> Option<(u64, i64)> {
        let mut before = self.recent.get(&number)?.before;
        while let Some((number, _)) = before.filter(|(number, _)| *number > diverged) {
            before = self.recent.get(&number).and_then(|own| own.before);
        }
        before
    }
}

/// A writer id that another process has used too.
#[derive(Debug, Clone)]
struct ReusedWriter {
    author: Author,
    /// Sequence numbers that identify different writes on other replicas.
    foreign: BTreeSet<u64>,
    /// Sequence numbers and fingerprints that other members have reported.
    known: BTreeSet<(u64, u64)>,
    /// The members that have reported.
    reporters: BTreeSet<Arc<str>>,
    rounds: u32,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Identity {
    pub(super) author: Author,
    reused: Option<ReusedWriter>,
    /// Local writes whose dots were reused, with short fingerprints. In-flight deletions of these
    /// writes must not remove the other process's writes.
    abandoned: BTreeMap<Dot, u32>,
    fingerprints: Fingerprints,
    /// Counters that were rewritten in full, with the subtotal from before the two processes
    /// diverged, which is now counted twice.
    double_counted: BTreeMap<Arc<str>, (u64, i64)>,
    /// The number of replicas whose digests have matched since that rewrite.
    matches: u32,
    trimmed_at: Time,
    /// Disables the detection, as a planted bug for tests.
    pub(super) ignores_reuse: bool,
}

impl Identity {
    /// Whether a dot is ambiguous: it may identify several writes, and the reuse is not resolved
    /// yet.
    pub(super) fn is_reused(&self, dot: Dot) -> bool {
        self.reused
            .as_ref()
            .is_some_and(|ReusedWriter { author, .. }| {
                dot.writer == author.writer
                    && dot.number > author.shared
                    && dot.number <= author.last
            })
    }

    /// Whether to fetch a peer's write even though its dot was deleted here. If the dot was reused,
    /// the peer's write may be a different write.
    pub(super) fn may_be_reused(&self, dot: Dot) -> bool {
        !self.ignores_reuse
            && self
                .author
                .unshared(dot)
                .is_some_and(|own| own.write.is_none())
    }

    /// Whether to accept a report that a write was deleted. The first report is ignored for a local
    /// write that peers may have confused with a different write.
    pub(super) fn accepts_deletion_of(&mut self, dot: Dot) -> bool {
        let is_live = self
            .author
            .unshared(dot)
            .is_some_and(|own| own.write.is_some());
        self.ignores_reuse || !is_live || !self.author.reported_deleted.insert(dot.number)
    }

    /// Whether this writer id was used twice, and that is not resolved yet.
    pub(super) fn is_reused_writer(&self, writer: u64) -> bool {
        self.reused
            .as_ref()
            .is_some_and(|reused| reused.author.writer == writer)
    }

    pub(super) fn record(&mut self, hash: u64, write: &Write) {
        self.fingerprints
            .add(write.dot, fingerprint_of(hash, write));
    }

    /// Like [`Self::record`], but for a write that was replaced before it arrived. `fingerprint` is
    /// its short fingerprint.
    pub(super) fn record_replaced(&mut self, hash: u64, dot: Dot, fingerprint: u32) {
        if fingerprint != 0 && self.fingerprint(dot).is_none() {
            self.fingerprints
                .add(dot, hash & KEY_MASK | u64::from(fingerprint));
        }
    }

    /// Like [`Self::record`], but for persisted writes, and only while there is capacity.
    pub(super) fn restored(&mut self, hash: u64, write: &Write) {
        if self.fingerprints.order.len() < FINGERPRINTS_MAX {
            self.record(hash, write);
        }
    }

    /// The known fingerprint of a dot.
    pub(super) fn fingerprint(&self, dot: Dot) -> Option<u64> {
        self.fingerprints.all.get(&dot).copied()
    }

    /// Records that another member replaced local writes, which therefore need not be repeated.
    pub(super) fn replaced(&mut self, change: &Change) {
        let authors = [
            Some(&mut self.author),
            self.reused.as_mut().map(|reused| &mut reused.author),
        ];
        for author in authors.into_iter().flatten() {
            let is_ours = |(dot, fingerprint): &(Dot, u32)| {
                let own = author
                    .recent
                    .get(&dot.number)
                    .filter(|_| dot.writer == author.writer);
                *fingerprint != 0
                    && own.is_some_and(|own| {
                        own.key == change.key && short(own.fingerprint) == *fingerprint
                    })
            };
            let ours: Vec<_> = change
                .replaced()
                .filter(is_ours)
                .map(|(dot, _)| dot)
                .collect();
            author.replaced(&ours);
        }
    }

    /// Whether this dot and fingerprint identify a local write whose dot was reused.
    pub(super) fn is_abandoned(&self, dot: Dot, fingerprint: u32) -> bool {
        fingerprint != 0 && self.abandoned.get(&dot) == Some(&fingerprint)
    }

    /// Whether this write matches the known write with the same dot.
    pub(super) fn matches_known(&self, hash: u64, write: &Write) -> bool {
        self.ignores_reuse || self.fingerprint(write.dot) == Some(fingerprint_of(hash, write))
    }

    /// Returns a sample of local fingerprints for another replica to check: the latest, and some
    /// chosen at random.
    pub(super) fn sample(&self, cx: &mut LayerContext<'_>) -> Option<Part> {
        let Author {
            writer,
            recent,
            reported_deleted,
            ..
        } = &self.author;
        let first = *recent.first_key_value()?.0;
        let last = *recent.last_key_value()?.0;
        let mut numbers = recent.keys().rev().take(SAMPLE / 2).copied().collect_set();
        numbers.extend(reported_deleted.iter().take(SAMPLE));
        numbers
            .extend((0..SAMPLE / 2).map(|_| first + u64::from(cx.random()) % (last - first + 1)));
        let fingerprints = numbers
            .iter()
            .filter_map(|number| Some((*number, recent.get(number)?.fingerprint)));
        Some(Part::Fingerprints {
            writer: *writer,
            fingerprints: fingerprints.collect(),
        })
    }

    /// Returns this replica's fingerprints where they differ from `fingerprints`, plus the writer's
    /// highest known sequence number if it is beyond those in `fingerprints`.
    pub(super) fn mismatches(&self, writer: u64, fingerprints: &[(u64, u64)]) -> Option<Part> {
        let known = |number| Some((number, self.fingerprint(Dot { writer, number })?));
        let mut others: Vec<_> = fingerprints
            .iter()
            .filter_map(|theirs| known(theirs.0).filter(|known| known != theirs))
            .collect();
        let highest = fingerprints.last().map_or(0, |(number, _)| *number);
        let beyond = Dot {
            writer,
            number: highest.saturating_add(1),
        }..=Dot {
            writer,
            number: u64::MAX,
        };
        others.extend(
            self.fingerprints
                .all
                .range(beyond)
                .next_back()
                .map(|(dot, fingerprint)| (dot.number, *fingerprint)),
        );
        (!self.ignores_reuse && !others.is_empty()).then_some(Part::Known {
            writer,
            fingerprints: others,
        })
    }

    /// Returns all known fingerprints of a writer. `highest` is its highest number in the version
    /// vector.
    pub(super) fn known(&self, writer: u64, highest: u64) -> Part {
        let mut fingerprints = self.fingerprints.of(writer);
        if fingerprints
            .last()
            .is_none_or(|(number, _)| *number < highest)
        {
            fingerprints.push((highest, UNKNOWN));
        }
        Part::Known {
            writer,
            fingerprints,
        }
    }

    /// Drops old fingerprints, and the local writes that other replicas had at the last call.
    fn trim(&mut self) {
        self.fingerprints.trims += 1;
        self.fingerprints.drop_oldest();
        let shared = std::mem::replace(&mut self.author.shared_at_trim, self.author.shared);
        self.author
            .drop_before(shared.saturating_sub(OWN_WRITES_MIN));
    }

    /// Records that digests of the current state were sent.
    pub(super) fn digests_sent(&mut self) {
        self.author.compared = self.author.last;
    }

    /// Records that another replica had the same digests.
    pub(super) fn digests_matched(&mut self, now: Time) {
        if now.since(self.trimmed_at) >= TRIM_INTERVAL {
            self.trimmed_at = now;
            self.trim();
        }
        self.author.shared = self.author.shared.max(self.author.compared);
        self.author.reported_deleted.clear();
        self.matches += 1;
        if self.matches >= MATCHES_MIN {
            self.double_counted.clear();
        }
    }
}

impl Replica {
    /// Applies a local change.
    pub(super) fn write(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        mut change: Change,
    ) {
        let mut replaced = Vec::new();
        change.fingerprints.resize(change.replaces.len(), 0);
        for (dot, fingerprint) in change.replaces.iter().zip(&mut change.fingerprints) {
            if let Some(write) = contents.write(&change.key, *dot) {
                *fingerprint = short_fingerprint(&change.key, &write);
                replaced.push(write);
            }
        }
        self.count_written(cx.now(), &change, &replaced);
        self.anti_entropy.handover.has_deleted |= change.write.is_none();
        if let Some(reused) = &mut self.identity.reused {
            reused.author.replaced(&change.replaces);
        }
        self.identity.author.wrote(&replaced, &change);
        let is_count = change.write.as_ref().is_some_and(Write::is_subtotal);
        if is_count || change.key.starts_with(RESETS_PREFIX) {
            return self.apply(cx, contents, &change, None);
        }
        if let Some(write) = change
            .write
            .as_mut()
            .filter(|_| !self.has_bug(PlantedBug::NoLineage))
        {
            write.lineage.ancestors = ancestors(&change.key, &replaced);
        }
        self.apply(cx, contents, &change, None);
        for write in &replaced {
            self.delete_fold(write);
        }
        if !self.has_bug(PlantedBug::NoResets) {
            self.write_resets(cx, contents, &change.key, &replaced);
        }
    }
}
