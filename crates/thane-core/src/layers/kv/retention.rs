//! The rule for forgetting writers.
//!
//! The version vector keeps a writer while it has live writes, and for [`RETENTION`] after its last change. After that,
//! stamps take over: every write carries the moment on the [timeline](super::timeline) at which it first reached a second
//! replica. A replica that has followed the timeline far past that moment has seen the write. If the replica no longer
//! has the write, the write was deleted, and a member that returns with it is told so.
//!
//! A write that never left its author has no such stamp, so it is accepted however late it arrives.

use std::time::Duration;

use thane_wire::stream::CALLS_LAYER;

use super::contents::Contents;
use super::limits::RETENTION;
use super::messages::{Message, Part};
use super::replica::Replica;
use super::shared::Scope;
use super::timeline::{Branch, Branches, DAY, Period, Stamp};
use super::write::Dot;
use crate::api::event::Event;
use crate::api::notice::Level;
use crate::layer::LayerContext;
use crate::layers::replication::Quorum;
use crate::membership::capabilities::Capabilities;

/// Members that fail within this time may have been lost to one partition.
const OUTAGE_WINDOW: Duration = Duration::from_secs(600);
/// Maximum number of receipts for one message, so that they fit in a packet.
const RECEIPTS_MAX: usize = 32;
/// Maximum number of pending writes that one comparison confirms, less the changes that still wait for the disk.
const CONFIRMED_MAX: usize = 2048;

/// Whether a replica forgets writers and folds counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Retention {
    /// The replica ignores stamps. The shared store always does, because a member cannot tell whether other cells are
    /// cut off, or which release they run.
    #[default]
    Off,
    /// Another member ignores stamps.
    Postponed,
    On,
}

/// Returns the branches that the sender of a message reports.
pub(super) fn reported_branches(parts: &[Part]) -> Branches {
    let reported = parts.iter().find_map(|part| match part {
        Part::Timeline { branches, .. } => Some(branches.clone()),
        _ => None,
    });
    reported.unwrap_or_default()
}

/// Whether this member may be on the side of a partition that must not continue the branch. The side with a quorum of the
/// voters continues it, so that a cluster can lose most of its workers. Without voters, the larger side does.
fn is_cut_off(cx: &mut LayerContext<'_>) -> bool {
    match Quorum::find(cx) {
        Quorum::Failed => true,
        // A member that cannot call the voters does not know them, and would continue on the larger side.
        Quorum::Alive if cx.failed_peers_have_layer(CALLS_LAYER) => false,
        Quorum::Alive | Quorum::Nowhere => {
            let lost =
                cx.peer_failures().into_iter().filter(|at| cx.now().since(*at) < OUTAGE_WINDOW).count();
            cx.peers().take(lost).count() < lost
        }
    }
}

impl Replica {
    /// Prepares the timeline for an input.
    pub(super) fn begin_input(&mut self, cx: &LayerContext<'_>) {
        self.timeline.input_at = cx.now();
        let is_capable = self.scope != Scope::Fleet && cx.config().abilities.has(Capabilities::FORGETS);
        if is_capable && self.retention == Retention::Off {
            self.retention = Retention::On;
        }
    }

    /// The stamp for a change that happens now.
    pub(super) fn stamp(&self) -> Stamp {
        if self.retention == Retention::On { self.timeline.now() } else { Stamp::PINNED }
    }

    pub(super) fn report_timeline(&self, message: &mut Message) {
        if self.retention != Retention::Off {
            message.push(&Part::Timeline { now: self.timeline.now(), branches: self.timeline.branches() });
        }
    }

    /// Leaves the branch if this member is cut off, or if a member that ignores stamps has joined.
    pub(super) fn review_membership(&mut self, cx: &mut LayerContext<'_>, event: &Event) {
        match event {
            Event::Failed(_) if self.timeline.now().is_dated() && is_cut_off(cx) => self.timeline.leave(),
            Event::Joined(change) if cx.runs_without(&change.member.name, Capabilities::FORGETS) => {
                self.postpone();
            }
            _ => {}
        }
    }

    /// Pins every writer, because a member that ignores stamps may copy any write and return with it much later.
    fn postpone(&mut self) {
        if self.retention == Retention::On {
            self.retention = Retention::Postponed;
            self.timeline.leave();
            for (writer, _) in self.seen.stamps() {
                self.touch(writer, Stamp::PINNED);
            }
        }
    }

    /// Handles the timeline and the receipts in a message, and stamps the writes that come straight from their author.
    pub(super) fn read_stamps(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        by: &str,
        parts: &mut [Part],
    ) {
        if self.retention == Retention::Off {
            parts
                .iter_mut()
                .flat_map(Part::writes_mut)
                .for_each(|write| (write.stamp, write.period) = (Stamp::PINNED, Period::NONE));
            return;
        }
        for part in parts.iter() {
            match part {
                Part::Timeline { now, branches } => {
                    if self.retention == Retention::On && self.timeline.prefers(*now) && !is_cut_off(cx) {
                        self.timeline.join(*now);
                    }
                    self.timeline.observe(*now);
                    self.split_pending_counts(cx, contents, *now, branches);
                }
                Part::Receipts(receipts) => {
                    for (dot, stamp) in receipts.iter().filter(|(_, stamp)| stamp.is_dated()) {
                        self.confirm(cx, contents, *dot, *stamp);
                    }
                }
                _ => {}
            }
        }
        let (now, mut receipts) = (self.timeline.now(), Vec::new());
        for part in parts {
            // An author proposes a stamp when it gossips a write, so that all of its receivers agree on one.
            let is_proposal = matches!(part, Part::Change { hops: 0, .. });
            let writes = part.writes_mut().iter_mut();
            for write in writes.filter(|it| it.stamp == Stamp::PENDING || is_proposal && it.stamp.is_dated())
            {
                if now.is_dated() && !self.timeline.is_recent(write.stamp) {
                    write.stamp = now;
                }
                if write.stamp.is_dated() && receipts.len() < RECEIPTS_MAX {
                    receipts.push((write.dot, write.stamp));
                }
            }
        }
        if !receipts.is_empty() {
            Message::of(cx, &Part::Receipts(receipts)).send(cx, by);
        }
    }

    /// Records that another replica has a pending write.
    fn confirm(&mut self, cx: &mut LayerContext<'_>, contents: &mut Contents, dot: Dot, stamp: Stamp) {
        let changed = match contents.confirm(dot, stamp) {
            Some(key) => {
                self.touch(dot.writer, stamp);
                Some((key, dot))
            }
            None => self.confirm_replaced_count(contents, dot, stamp),
        };
        if let Some((key, dot)) = changed {
            self.persistence.write_confirmed(cx, key, dot);
        }
    }

    /// Confirms pending writes after another replica has reported the same digests, in case their receipts were lost.
    pub(super) fn confirm_shared(&mut self, cx: &mut LayerContext<'_>, contents: &mut Contents) {
        let now = self.timeline.now();
        if now.is_dated() {
            let shared = contents.pending().filter(|dot| !self.identity.is_unshared(*dot));
            let count = CONFIRMED_MAX.saturating_sub(self.persistence.waiting());
            for dot in shared.take(count).collect::<Vec<_>>() {
                self.confirm(cx, contents, dot, now);
            }
        }
    }

    /// Moves the timeline forward once this replica has seen every write of a peer that reported `theirs`.
    pub(super) fn advance(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        theirs: &[(u64, Branch)],
    ) {
        if self.retention == Retention::Off {
            return;
        }
        if cx.peers().any(|peer| !peer.abilities.has(Capabilities::FORGETS)) {
            self.postpone();
        } else {
            self.retention = Retention::On;
        }
        self.log_absence(cx, theirs);
        let hour = self.timeline.hour_mark();
        self.timeline.advance();
        self.timeline.merge(theirs);
        if self.timeline.hour_mark() != hour {
            self.save_timeline();
        }
        if self.retention == Retention::Postponed {
            return;
        }
        // A single founder keeps a cluster that starts up from creating many branches.
        let own = cx.own_name();
        if !self.timeline.now().is_dated() && cx.peers().all(|peer| peer.name > own) && !is_cut_off(cx) {
            self.timeline.found_branch(cx.random());
        }
        let mark = self.timeline.expiry_mark();
        if self.timeline.now().is_dated() && std::mem::replace(&mut self.swept_at, mark) != mark {
            self.sweep(cx, contents);
        }
        self.fold_if_due(cx, contents);
    }

    /// Persists the timeline, unless the store is unused.
    fn save_timeline(&mut self) {
        if self.seen.writers() > 0 {
            self.persistence.timeline_changed();
        }
    }

    fn log_absence(&self, cx: &mut LayerContext<'_>, theirs: &[(u64, Branch)]) {
        let Some((id, ours)) = self.timeline.branches().pop() else { return };
        let age = theirs.iter().find(|(other, _)| *other == id).map_or(0, |(_, branch)| branch.age);
        let (missed, store) = (age.saturating_sub(ours.age), self.scope.terms().name);
        if ours.complete > 0 && Duration::from_millis(missed) > RETENTION {
            cx.notice(Level::Warn, "kv_returned", || {
                format!(
                    "this replica of {store} was {} days behind, so it has dropped the old values that other members no \
                     longer have; writes that never left this member were kept",
                    missed / DAY
                )
            });
        }
    }

    /// Drops the records that have expired. This runs about once a day.
    fn sweep(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        self.save_timeline();
        for (writer, stamp) in self.seen.stamps() {
            if stamp == Stamp::PENDING {
                self.touch(writer, self.stamp());
            } else if self.timeline.is_stranded(stamp) {
                self.touch(writer, Stamp::PINNED);
            }
            self.forget_if_expired(cx, contents, writer);
        }
        self.identity.trim();
        self.folding.schedule();
    }

    /// Whether the version vector no longer needs an entry with this stamp.
    pub(super) fn is_obsolete(&self, contents: &Contents, writer: u64, stamp: Stamp) -> bool {
        self.retention == Retention::On && self.timeline.has_expired(stamp) && !contents.has_writer(writer)
    }

    pub(super) fn forget_if_expired(&mut self, cx: &mut LayerContext<'_>, contents: &Contents, writer: u64) {
        if self.seen.stamp(writer).is_some_and(|stamp| self.is_obsolete(contents, writer, stamp)) {
            self.seen.remove(writer);
            self.persistence.writer_changed(writer);
            cx.counters().kv_writers_forgotten += 1;
        }
    }

    /// Keeps a writer in the version vector at least until `stamp` has expired.
    pub(super) fn touch(&mut self, writer: u64, stamp: Stamp) {
        let Some(before) = self.seen.stamp(writer) else { return };
        let stamp = if self.retention == Retention::On { stamp } else { Stamp::PINNED };
        // A pending entry receives its stamp in the next sweep, which is later than any stamp that it has now.
        let after = if stamp == Stamp::PENDING && before != Stamp::PINNED {
            self.stamp()
        } else {
            self.timeline.later(before, stamp)
        };
        if after != before {
            self.seen.set_stamp(writer, after);
            self.persistence.writer_changed(writer);
        }
    }
}
