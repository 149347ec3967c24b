//! A replica of the store: its version vector, the merging of changes, and gossip.
//!
//! A write is applied unless the version vector contains its dot. A write that was seen but is no
//! longer present was replaced or deleted, and is never applied again.

use std::time::Duration;

use super::anti_entropy::AntiEntropy;
use super::backup::Restoring;
use super::contents::Contents;
use super::counters::{OwnParts, Reset};
use super::identity::{Identity, short_fingerprint};
use super::key_table::hash_of;
use super::limits::WRITERS_MAX;
use super::messages::{Change, ChangeId, Digests, Message, Part, WriteRef};
use super::persistence::Persistence;
use super::session::Session;
use super::shared::{DIRECTORY_PREFIX, Imports, Parameters, Scope};
use super::steps::find;
use super::timer;
use super::version_vector::VersionVector;
use super::write::{Dot, TIME_MAX, Write};
use crate::api::notice::Level;
use crate::layer::{Heard, LayerContext};
use crate::layers::replication::{
    Comparisons, Encoded, HOT_MAX, Judge, MessagePart, REQUEST_TIMEOUT, Rumor, Rumors,
};
use crate::layers::stop::{PushOffer, Turn};
use crate::migrate::v0_1_1::{Legacy, RETENTION};
use crate::util::interval_set::{GAPS_MAX, IntervalSet};
use crate::util::time::{Time, milliseconds};

/// Maximum size of a change that is gossiped in full. Larger changes are announced, and then
/// fetched.
const INLINE_BYTES_MAX: usize = 1024;
/// A packet's overhead in addition to the change, in bytes.
const PACKET_OVERHEAD: usize = 24 + crate::config::NAME_BYTES_MAX;
/// Timestamps that are further ahead than this do not advance the clock. In microseconds.
const CLOCK_SKEW_MAX: u64 = 3600 * 1_000_000;
/// A burst lasts while its changes are at most this far apart, on average.
const BURST_SPACING: Duration = Duration::from_millis(1);
/// Maximum time from the last change of a burst until gossip resumes.
const BURST_LINGER: Duration = Duration::from_millis(100);
/// Maximum number of leases that expire in one input.
const EXPIRED_MAX: usize = 1024;
/// The pause before more leases expire. A timer without a delay would fire within the same input.
const EXPIRY_PAUSE: Duration = Duration::from_micros(1);

/// A change that is being gossiped.
#[derive(Debug)]
pub(super) enum RumorBody {
    Whole(Change),
    /// The change is too large for gossip, so only the hash of its key is announced.
    Announced(u64),
}

/// A deliberate fault, with which tests prove that their checker works.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlantedBug {
    /// An unseen write counts as deleted after 14 days.
    Retention,
    /// Deleting a counter leaves no resets.
    NoResets,
    /// A writer removes the reset of a part that it still has.
    EarlyCleanup,
    /// Writes name no ancestors.
    NoLineage,
    /// Comparisons remove writes before they add their successors.
    RemoveFirst,
    /// Comparisons merge the version vector before they end.
    VectorFirst,
}

#[derive(Debug, Default)]
pub(crate) struct Replica {
    pub(crate) scope: Scope,
    pub(super) imports: Imports,
    pub(crate) seen: VersionVector,
    pub(super) identity: Identity,
    /// The latest timestamp that was seen, in microseconds since 1970.
    pub(super) latest: u64,
    /// The wall-clock time of time zero, in milliseconds since 1970.
    pub(super) epoch: u64,
    pub(super) rumors: Rumors<ChangeId, RumorBody>,
    pub(super) burst_ends: Time,
    pub(super) comparisons: Comparisons<Session>,
    pub(super) anti_entropy: AntiEntropy,
    pub(super) judge: Judge,
    pub(crate) persistence: Persistence,
    pub(super) own_parts: OwnParts,
    pub(super) restoring: Restoring,
    pub(crate) legacy: Legacy,
    /// Some writes were rejected because the store is full.
    pub(super) has_rejected_writes: bool,
    pub(super) planted_bug: Option<PlantedBug>,
}

impl Replica {
    pub(super) fn has_bug(&self, bug: PlantedBug) -> bool {
        self.planted_bug == Some(bug)
    }

    /// This process's writer ID, or 0 before its first write.
    pub(super) fn writer(&self) -> u64 {
        self.identity.author.writer
    }

    // ---- time ----

    /// The wall clock, in milliseconds since 1970.
    pub(super) fn clock(&self, now: Time) -> u64 {
        self.epoch.saturating_add(milliseconds(now.since_start()))
    }

    /// Sets the wall clock.
    pub(super) fn set_clock(&mut self, now: Time, shown: u64) {
        self.epoch = shown.saturating_sub(milliseconds(now.since_start()));
    }

    /// The latest timestamp that is plausible by this member's clock.
    fn time_max(&self, now: Time) -> u64 {
        self.clock(now)
            .saturating_mul(1000)
            .saturating_add(CLOCK_SKEW_MAX)
    }

    /// Advances the logical clock to a write's timestamp, unless that comes from a clock that is
    /// far ahead.
    pub(super) fn witness(&mut self, now: Time, write: &Write) {
        if write.written_at() < self.time_max(now) {
            self.latest = self.latest.max(write.written_at());
        }
    }

    /// Returns the timestamp for a new write: a hybrid of wall clock and logical clock, later than
    /// any plausible one so far.
    pub(super) fn next_time(&mut self, now: Time) -> u64 {
        // This member's own clock may have been ahead, and corrected since.
        let after = if self.latest < self.time_max(now) {
            self.latest
        } else {
            0
        };
        self.latest = (after + 1)
            .max(self.clock(now).saturating_mul(1000))
            .min(TIME_MAX);
        self.latest
    }

    /// The duration of a lease, from its write's timestamp to its expiry. Both come from the
    /// writer's clock, so that clock does not need to be correct.
    pub(super) fn lease_duration(&self, now: Time, write: &Write) -> Duration {
        let whole = write.until.saturating_sub(write.time / 1000);
        // In the stored leases of earlier releases, the expiry comes from the wall clock, but the
        // timestamp from the logical clock.
        Duration::from_millis(if whole > 0 {
            whole
        } else {
            write.until.saturating_sub(self.clock(now))
        })
    }

    /// Sets the timer for the next lease that expires.
    pub(super) fn schedule_expiry(cx: &mut LayerContext<'_>, contents: &Contents) {
        if let Some(at) = contents.next_expiry() {
            // The number of timers is far below the limit.
            _ = cx.set_timer(timer::EXPIRY, at.since(cx.now()).max(EXPIRY_PAUSE));
        }
    }

    /// Removes expired leases. Each replica does this independently, since time passes at the same
    /// rate for all.
    pub(super) fn end(&mut self, cx: &mut LayerContext<'_>, contents: &mut Contents) {
        let ended = contents.expired(cx.now(), EXPIRED_MAX);
        if !ended.is_empty() {
            // On other members, the same leases may have started later.
            self.comparisons.schedule.extend(cx);
        }
        for (key, dot) in ended {
            self.remove(contents, &key, dot);
        }
    }

    // ---- merging ----

    /// Whether a write was applied before.
    pub(crate) fn has_seen(&self, contents: &Contents, key: &str, dot: Dot) -> bool {
        self.seen.has(dot) || contents.has(key, dot)
    }

    /// Removes a write that was replaced or deleted. Returns true if this replica did not know that
    /// yet.
    pub(crate) fn remove(&mut self, contents: &mut Contents, key: &str, dot: Dot) -> bool {
        self.discard(contents, key, dot).is_some()
            || !self.seen.is_exhausted() && self.mark_seen(dot)
    }

    /// Like [`Self::remove`], but does nothing if the write is not present. Otherwise, returns the
    /// write.
    pub(super) fn discard(
        &mut self,
        contents: &mut Contents,
        key: &str,
        dot: Dot,
    ) -> Option<Write> {
        let write = contents.remove(key, dot)?;
        self.persistence.write_changed(key, dot);
        self.mark_seen(dot);
        self.end_ancestors(contents, key, &write.lineage.ancestors);
        self.part_removed(contents, key, &write);
        Some(write)
    }

    /// Adds a dot to the version vector. Returns true if it is new.
    pub(super) fn mark_seen(&mut self, dot: Dot) -> bool {
        let is_new = self.seen.add(dot);
        if is_new {
            self.persistence.writer_changed(dot.writer);
        }
        is_new
    }

    /// Adds a set of a writer's numbers to the version vector.
    pub(crate) fn mark_all_seen(&mut self, writer: u64, numbers: &IntervalSet) {
        let had_row = self.has_own_row(writer);
        if !self.seen.is_exhausted()
            && self.seen.add_all(writer, numbers)
            && (had_row || self.has_own_row(writer))
        {
            self.persistence.writer_changed(writer);
        }
    }

    /// Applies a write unless it was seen before, and returns true if it is new. `is_covered` means
    /// that a version vector containing its dot is merged later. `remaining` is the remaining time
    /// of a lease, if the sender provided it.
    pub(crate) fn add(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        key: &str,
        write: Write,
        is_covered: bool,
        remaining: Option<Duration>,
    ) -> bool {
        let dot = write.dot;
        if self.has_seen(contents, key, dot) {
            return false;
        }
        let Parameters {
            keys_max,
            bytes_max,
            ..
        } = self.scope.parameters();
        let is_full = contents.bytes > 2 * bytes_max || contents.visible_len() > 2 * keys_max;
        let is_own = dot.writer == self.writer();
        if (is_full || self.seen.is_exhausted()) && !is_own {
            self.refuse(cx);
            return false;
        }
        let duration = (write.until > 0).then(|| {
            let whole = self.lease_duration(cx.now(), &write);
            remaining.map_or(whole, |remaining| remaining.min(whole))
        });
        let has_expired = duration.is_some_and(|duration| duration.is_zero())
            || self.has_bug(PlantedBug::Retention)
                && write.written_at() / 1000 + RETENTION < self.clock(cx.now());
        if has_expired || contents.has_descendant(key, &write) || contents.is_reset(key, &write) {
            self.mark_seen(dot);
            self.end_ancestors(contents, key, &write.lineage.ancestors);
            return has_expired;
        }
        if self.legacy.is_ambiguous(&write) || !self.admit_fold(contents, key, &write) {
            return false;
        }

        self.witness(cx.now(), &write);
        self.identity.record(hash_of(key), &write);
        let payload = write.payload.clone();
        let ancestors = write.lineage.ancestors.clone();
        contents.add(key, write);
        self.persistence.write_changed(key, dot);
        // A live write needs no entry in the overflow: its dot is recorded when it is removed.
        if !is_covered && !self.seen.is_full(dot.writer) {
            self.mark_seen(dot);
        }
        if let Some(duration) = duration {
            contents.set_expiry(key, dot, cx.now() + duration);
            Self::schedule_expiry(cx, contents);
        }

        self.remove_ancestors(contents, key, &ancestors);
        self.keep_latest_correction(contents, key, dot);
        if let Some(reset) = Reset::parse(key) {
            self.apply_reset(contents, reset);
        }
        if let Some(oldest) = contents.surplus(key, &payload) {
            cx.counters().kv_conflicts_dropped += 1;
            self.remove(contents, key, oldest);
        }
        true
    }

    fn refuse(&mut self, cx: &mut LayerContext<'_>) {
        cx.counters().kv_refused += 1;
        let Parameters {
            name,
            keys_max,
            bytes_max,
            ..
        } = self.scope.parameters();
        if !std::mem::replace(&mut self.has_rejected_writes, true) {
            cx.notice(Level::Error, "kv_full", || {
                format!(
                    "{name} has reached twice its capacity ({keys_max} keys, {} MiB, {WRITERS_MAX} \
                     writers), so writes from other members are dropped here; delete some keys",
                    bytes_max >> 20
                )
            });
        }
    }

    /// Restores a persisted write. `ends` is the expiry time of a lease on this member's clock, if
    /// the row has it.
    pub(super) fn restore_write(
        &mut self,
        now: Time,
        contents: &mut Contents,
        key: &str,
        write: Write,
        ends: Option<u64>,
    ) {
        let dot = write.dot;
        if contents.has(key, dot) {
            return;
        }
        if write.until > 0 {
            // Only the wall clock shows how much time has passed. Even if it is wrong, the lease
            // lasts no longer than its full duration.
            let remaining =
                Duration::from_millis(ends.unwrap_or(write.until).saturating_sub(self.clock(now)));
            let remaining = remaining.max(self.scope.restored_lease_min(key));
            if remaining.is_zero() {
                self.expired_while_down(key, dot);
                return;
            }
            let at = now + remaining.min(self.lease_duration(now, &write));
            self.witness(now, &write);
            contents.restore(key, write);
            contents.set_expiry(key, dot, at);
            return;
        }
        self.witness(now, &write);
        self.identity.restored(hash_of(key), &write);
        contents.restore(key, write);
    }

    /// Handles a lease that, by this member's clock, expired while the member was down. If the
    /// clock is wrong, other replicas still have the lease, so it must not be reported to them as
    /// deleted.
    fn expired_while_down(&mut self, key: &str, dot: Dot) {
        self.persistence.mark_obsolete(key, dot);
        self.legacy.awaited.insert(dot);
        // More gaps would push the first ranges into the overflow, which the digest does not cover.
        if self
            .seen
            .of(dot.writer)
            .is_some_and(|seen| seen.ranges().len() < GAPS_MAX / 2)
        {
            self.seen.forget(dot.writer, dot.number..dot.number + 1);
        }
    }

    /// Applies a change, and gossips it if it is new. `by` is the sender and the number of hops
    /// traveled.
    pub(super) fn apply(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        change: &Change,
        by: Option<(&str, u32)>,
    ) {
        let Some(id) = change.id() else { return };
        if let Some(write) = change
            .write
            .as_ref()
            .filter(|write| self.seen.has(write.dot))
            && !self.identity.matches_known(hash_of(&change.key), write)
        {
            // The dot was seen with another write, or the write was deleted before it arrived.
            let Dot { writer, number } = write.dot;
            if let (Some(fingerprint), Some((author, 1))) =
                (self.identity.fingerprint(write.dot), by)
            {
                // The author has reused a dot. Once the author learns of the reuse, it repeats the
                // change.
                Message::of(
                    cx,
                    &Part::Known {
                        writer,
                        fingerprints: vec![(number, fingerprint)],
                    },
                )
                .send(cx, author);
            }
            return;
        }
        contents.watches.is_first_copy = self.anti_entropy.is_new()
            && change
                .write
                .as_ref()
                .is_some_and(|write| self.predates_start(write));
        let mut is_new = false;
        self.identity.replaced(change);
        for (dot, fingerprint) in change.replaced() {
            let here = contents.write(&change.key, dot);
            let is_target = match &here {
                Some(here) => {
                    fingerprint == 0 || fingerprint == short_fingerprint(&change.key, here)
                }
                None => !self.identity.is_abandoned(dot, fingerprint),
            };
            if is_target {
                self.identity
                    .record_replaced(hash_of(&change.key), dot, fingerprint);
                is_new |= self.remove(contents, &change.key, dot);
            }
        }
        if let Some(write) = &change.write {
            is_new |= self.add(cx, contents, &change.key, write.clone(), false, None);
        }
        contents.watches.is_first_copy = false;
        let announced = self.rumors.arrived(&id);
        let sender = by.map(|(name, _)| name);
        if !is_new {
            self.rumors.duplicate_received(&id, sender);
            return;
        }
        cx.counters().kv_changes_taken += 1;
        let hops = announced.or(by.map(|(_, hops)| hops)).unwrap_or_default();
        self.gossip(cx, change, sender, hops);
    }

    // ---- gossip ----

    /// Counts a change, and returns whether it is part of a burst that is left to anti-entropy.
    /// Gossip would deliver only a fraction of such a burst, at many times the cost.
    fn is_burst(&mut self, cx: &mut LayerContext<'_>) -> bool {
        if self.rumors.len() == HOT_MAX {
            self.rumors.abandon();
            self.comparisons
                .schedule
                .missed_by_gossip(cx, HOT_MAX as u32);
            self.burst_ends = cx.now() + BURST_LINGER;
        }
        let is_burst = cx.now() < self.burst_ends;
        if is_burst {
            self.comparisons.schedule.missed_by_gossip(cx, 1);
            self.burst_ends = (self.burst_ends + BURST_SPACING).min(cx.now() + BURST_LINGER);
        }
        is_burst
    }

    /// Spreads a change that was new to this replica.
    pub(super) fn gossip(
        &mut self,
        cx: &mut LayerContext<'_>,
        change: &Change,
        sender: Option<&str>,
        hops: u32,
    ) {
        let Some(id) = change.id() else { return };
        if self.is_burst(cx) {
            return;
        }
        let size = Part::Change {
            hops,
            change: change.clone(),
        }
        .to_bytes()
        .len();
        let is_short = size <= INLINE_BYTES_MAX.min(cx.room().saturating_sub(PACKET_OVERHEAD));
        let body = if is_short {
            RumorBody::Whole(change.clone())
        } else {
            RumorBody::Announced(hash_of(&change.key))
        };
        self.spread(cx, Rumor { id, body, size }, sender, hops);
        self.restart_comparisons(cx);
    }

    /// Drops pending gossip, which belongs to the state from before the machine was rolled back.
    pub(super) fn drop_rumors(&mut self) {
        self.rumors = Rumors::default();
    }

    fn spread(
        &mut self,
        cx: &mut LayerContext<'_>,
        rumor: Rumor<ChangeId, RumorBody>,
        by: Option<&str>,
        hops: u32,
    ) {
        // Each cell's hourly summary causes traffic on every member of the fleet, even when the
        // fleet is idle.
        let is_summary = self.scope == Scope::Fleet
            && matches!(&rumor.body, RumorBody::Whole(change) if change.key.starts_with(DIRECTORY_PREFIX));
        // On metered lines, it is worth leaving one delivery in 400 to the next comparison.
        let rule = if is_summary || cx.config().is_wide_area() {
            &PushOffer::BRIEF
        } else {
            &PushOffer::THOROUGH
        };
        self.rumors.begin(cx, rumor, rule, by, hops);
    }

    /// Whether a write was made before this member started. Gossip may still be spreading it.
    pub(super) fn predates_start(&self, write: &Write) -> bool {
        write.written_at() / 1000 < self.epoch
    }

    /// Whether a large write was announced and is being fetched.
    pub(super) fn is_requested(&self, dot: Dot) -> bool {
        self.rumors.is_requested(&ChangeId {
            dot,
            deletes: false,
        })
    }

    /// Announces a large write to other members once it has been fetched.
    pub(super) fn was_fetched(
        &mut self,
        cx: &mut LayerContext<'_>,
        hash: u64,
        dot: Dot,
        size: usize,
    ) {
        let id = ChangeId {
            dot,
            deletes: false,
        };
        if let Some(hops) = self.rumors.arrived(&id) {
            self.spread(
                cx,
                Rumor {
                    id,
                    body: RumorBody::Announced(hash),
                    size,
                },
                None,
                hops,
            );
        }
    }

    /// Runs a round of gossip to a few random members.
    pub(super) fn round(&mut self, cx: &mut LayerContext<'_>) {
        let header = Message::new(cx).into_bytes();
        let copies = self
            .rumors
            .round(cx, header, |Rumor { id, body, .. }, turn, hops| {
                let part = match body {
                    // A deletion is as short as its announcement.
                    RumorBody::Whole(change) if id.deletes || matches!(turn, Turn::Send(_)) => {
                        Part::Change {
                            hops,
                            change: change.clone(),
                        }
                    }
                    RumorBody::Whole(_) => Part::Notice {
                        hops,
                        id: *id,
                        hash: None,
                    },
                    RumorBody::Announced(hash) => Part::Notice {
                        hops,
                        id: *id,
                        hash: Some(*hash),
                    },
                };
                Encoded {
                    bytes: part.to_bytes(),
                    is_whole: matches!(part, Part::Change { .. }),
                    known_by: &[],
                }
            });
        cx.counters().kv_changes_sent += copies;
    }

    pub(super) fn digests(&self, contents: &Contents) -> Digests {
        Digests {
            contents: contents.digest(),
            seen: self.seen.digest(),
        }
    }

    /// Handles a packet.
    pub(super) fn on_packet(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        message: &[u8],
    ) -> Heard {
        let Ok((by, parts)) = cx.check_sender(Message::read(message)) else {
            return Heard::Malformed;
        };
        self.check_identity(cx, contents, &parts);
        self.read_branches(cx, contents, &parts);
        let peer = self.peer(by, &parts);
        for part in parts {
            match part {
                Part::Change { hops, change } => {
                    self.apply(cx, contents, &change, Some((by, hops.saturating_add(1))));
                }
                Part::Notice { hops, id, hash } => {
                    self.handle_notice(cx, contents, by, (hops.saturating_add(1), id, hash));
                }
                Part::Ask(id) => {
                    if let Some((RumorBody::Whole(change), hops)) = self.rumors.get(&id) {
                        let part = Part::Change {
                            hops,
                            change: change.clone(),
                        };
                        cx.counters().kv_changes_sent += 1;
                        Message::of(cx, &part).send(cx, by);
                    }
                }
                Part::Compare(theirs) => self.handle_compare(cx, contents, &peer, theirs),
                Part::Differ(theirs) => self.begin_comparison(cx, contents, by, theirs),
                Part::Same => self.digests_matched(cx, &peer),
                Part::Fingerprints {
                    writer,
                    fingerprints,
                } => {
                    if let Some(mismatches) = self.identity.mismatches(writer, &fingerprints) {
                        Message::of(cx, &mismatches).send(cx, by);
                    }
                }
                Part::Known { .. } | Part::Behind { .. } | Part::Timeline { .. } => {}
                _ => return Heard::Malformed,
            }
        }
        Heard::ForUsAlone
    }

    /// Requests an announced change, unless it is present or was already requested.
    fn handle_notice(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        by: &str,
        (hops, id, hash): (u32, ChangeId, Option<u64>),
    ) {
        let is_present = |hash| find(contents, WriteRef { hash, dot: id.dot }).is_some();
        let is_known = if id.deletes {
            self.seen.has(id.dot) && !hash.is_some_and(is_present)
        } else {
            self.seen.has(id.dot)
        };
        if is_known {
            self.rumors.duplicate_received(&id, Some(by));
            return;
        }
        if !self.rumors.request(id, hops, cx.now(), REQUEST_TIMEOUT) {
            return;
        }
        // If the request or its response is lost, no later offer may follow.
        self.comparisons.schedule.extend(cx);
        match hash {
            None => Message::of(cx, &Part::Ask(id)).send(cx, by),
            Some(hash) => self.fetch(cx, contents, by, hash, id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layers::kv::write::Payload;

    #[test]
    fn a_lease_lasts_as_long_as_its_writer_says_whatever_clocks_show() {
        let mut replica = Replica::default();
        let now = Time::from_start(Duration::from_secs(100));
        replica.set_clock(now, 5_000_000);
        for (name, written_ms, until, lasts_ms) in [
            ("with a correct clock", 5_000_000, 5_003_000, 3_000),
            ("with a clock that is ahead", 9_000_000, 9_003_000, 3_000),
            ("with a clock that is behind", 1_000, 4_000, 3_000),
            (
                "written by an earlier release that had seen a later timestamp",
                9_000_000,
                5_002_000,
                2_000,
            ),
        ] {
            let dot = Dot {
                writer: 1,
                number: 1,
            };
            let write = Write::new(dot, written_ms * 1000, until, Payload::register(b""));
            assert_eq!(
                replica.lease_duration(now, &write),
                Duration::from_millis(lasts_ms),
                "{name}"
            );
        }
    }
}
