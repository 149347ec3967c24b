//! Finding or creating the local cell, and keeping its summary current.
//!
//! A newcomer requests its cell's summary from a seed in any cell, and joins the contacts listed
//! there. If there is no summary, it waits, tries again, and then creates the cell. One rule heals
//! everything else: **join any contact of the local cell that is not a live member.** That merges
//! the two halves of a partitioned cell, or two cells that were created concurrently.

use std::net::SocketAddr;
use std::time::Duration;

use super::directory::{CONTACTS_MAX, Directory, LEASE, Listing, RENEW_AFTER, Summary};
use super::messages::Intent;
use super::roster::Roster;
use super::{CELLS_MAX, Cells, directory, jitter, set_timer, store, timer};
use crate::api::notice::Level;
use crate::context::fleet::History;
use crate::layer::LayerContext;
use crate::util::formulas::backoff;
use crate::util::time::Time;

/// Membership changes within this time are reviewed together.
const REVIEW_DELAY: Duration = Duration::from_millis(400);
/// Mean time that a newcomer waits for another member to create the cell.
const FOUNDING_WAIT: Duration = Duration::from_secs(2);
/// Maximum time that a newcomer waits for the directory, and for unresponsive contacts.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(12);
/// Interval at which a newcomer that is still alone requests its cell's summary again.
const LOOK_UP_PERIOD: Duration = Duration::from_secs(1);
/// Backoff between summaries, since each summary is replicated to every member of the fleet.
const GAP_MIN: Duration = Duration::from_secs(1);
const GAP_MAX: Duration = Duration::from_secs(16);
/// How long the smaller part of a partitioned cell lets the larger part write the summary.
const YIELD: Duration = Duration::from_secs(300);
/// Time between attempts to join the same contacts.
const HEAL_PERIOD: Duration = Duration::from_secs(30);
/// Time between attempts to join the gateways of a cell that has lost all of them.
const GATEWAY_PERIOD: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Placement {
    stage: Stage,
    /// When the review timer fires.
    next_review: Option<Time>,
    /// A member of another cell.
    seed: Option<SocketAddr>,
    next_look_up: Time,
    next_gateway_join: Time,
    /// The version of the summary whose contacts were last joined, and when.
    healed: Option<(u64, Time)>,
    /// When this member last wrote the summary.
    written: Option<Time>,
    gap: Duration,
    is_writer: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Starting,
    /// Waiting for other members until the given time.
    Waiting(Time),
    /// Waiting for outstanding responses until the given time.
    Settling(Time),
    Placed,
}

impl Placement {
    pub(super) fn is_placed(&self) -> bool {
        self.stage == Stage::Placed
    }

    /// Whether this member writes the cell's summary.
    pub(super) fn is_writer(&self) -> bool {
        self.is_writer
    }

    /// The member of another cell that was most recently found through a seed or a join.
    pub(super) fn seed(&self) -> Option<SocketAddr> {
        self.seed
    }

    pub(super) fn review_soon(&mut self, cx: &mut LayerContext<'_>) {
        self.review_in(cx, REVIEW_DELAY);
    }

    /// Handles a change to the shared store, which may affect the local cell's summary.
    pub(super) fn store_changed(&mut self, cx: &mut LayerContext<'_>) {
        if self.is_writer {
            self.review_soon(cx);
        }
    }

    fn review_in(&mut self, cx: &mut LayerContext<'_>, delay: Duration) {
        if self.next_review.is_none_or(|next| cx.now() + delay < next) {
            self.next_review = Some(cx.now() + delay);
            set_timer(cx, timer::REVIEW, delay);
        }
    }
}

/// Joins the contacts in a summary that are not live members.
///
/// A newcomer skips the events that the cell had before it arrived. A part of the cell that is
/// found later may have accepted events while the newcomer was running, so that part's events are
/// delivered.
pub(super) fn heal(cx: &mut LayerContext<'_>, summary: &Summary) {
    let missing = summary
        .contacts
        .iter()
        .filter(|contact| !cx.is_live(&contact.name));
    let missing = missing.cloned().collect();
    let history = if cx.fleet().has_looked_up_cell {
        History::Deliver
    } else {
        History::Skip
    };
    cx.join(missing, history);
}

impl Cells {
    /// Handles a member of another cell that was found through a seed or a join.
    pub(super) fn introduced(&mut self, cx: &mut LayerContext<'_>, seed: SocketAddr) {
        let is_first = self.placement.seed.replace(seed).is_none();
        self.expect_fleet(cx);
        if self.placement.is_placed() {
            if directory(cx).len() < 2 {
                // The seeds responded late. Until their directory arrives, "all cells" would mean
                // only this one.
                self.placement.stage = Stage::Settling(cx.now() + SETTLE_TIMEOUT);
                cx.fleet().is_placed = false;
                self.placement.review_soon(cx);
            }
            self.compare_with_seed(cx, seed);
        } else if is_first {
            self.look_up(cx, seed);
        }
    }

    fn look_up(&mut self, cx: &mut LayerContext<'_>, seed: SocketAddr) {
        self.placement.next_look_up = cx.now() + LOOK_UP_PERIOD;
        self.greet(cx, seed, Intent::LookUp);
    }

    pub(super) fn review(&mut self, cx: &mut LayerContext<'_>) {
        self.placement.next_review = None;
        if !cx.is_alive() {
            return self.federation.represent(cx, 0);
        }
        let roster = Roster::of(cx);
        let rank = roster
            .contacts()
            .iter()
            .position(|contact| contact.name == cx.own_name());
        self.placement.is_writer = rank == Some(0);
        let listing = directory(cx).get(&self.own.name, cx.now());
        if let Some(listing) = listing
            .as_ref()
            .filter(|_| self.placement.is_writer && cx.may_join())
        {
            let is_recent =
                |(version, at)| version == listing.version && cx.now().since(at) < HEAL_PERIOD;
            if !self.placement.healed.is_some_and(is_recent) {
                self.placement.healed = Some((listing.version, cx.now()));
                heal(cx, &listing.summary);
            }
        }
        if self.placement.is_writer {
            self.seek_other_parts(cx);
        }
        let is_placed = self.settle(cx);
        self.review_readiness(cx, listing.as_ref());
        if !is_placed || !self.readiness.is_settled() {
            self.placement.review_soon(cx);
        }
        if !is_placed {
            return;
        }
        self.federation.represent(
            cx,
            if rank.is_some() {
                roster.contacts().len()
            } else {
                0
            },
        );
        if self.placement.is_writer && !self.readiness.is_awaiting_members() {
            self.find_roots(cx);
            let delay = self.publish(cx, &roster, listing.as_ref());
            self.placement.review_in(cx, delay.min(HEAL_PERIOD));
        }
    }

    /// Looks for the members of the local cell that cannot be found through the cell's summary.
    fn seek_other_parts(&mut self, cx: &mut LayerContext<'_>) {
        if self.readiness.is_awaiting_members() {
            cx.join_stranger();
        }
        // While the listed contacts do not respond, another newcomer may replace them.
        let is_stalled = cx.is_joining() && cx.may_join() && !self.readiness.is_cell_whole();
        if let Some(seed) = self
            .placement
            .seed
            .filter(|_| is_stalled && cx.now() >= self.placement.next_look_up)
        {
            self.look_up(cx, seed);
        }
        // A gateway that restarts may have no other way to its cell, since the summary lists only
        // gateways.
        let mut gateways = cx.lost_gateways();
        if gateways.is_empty() {
            return;
        }
        if cx.now() >= self.placement.next_gateway_join {
            self.placement.next_gateway_join = cx.now() + GATEWAY_PERIOD;
            cx.shuffle(&mut gateways);
            gateways.truncate(CONTACTS_MAX);
            cx.join(gateways, History::Deliver);
        }
        self.placement
            .review_in(cx, self.placement.next_gateway_join.since(cx.now()));
    }

    /// Advances a newcomer through its stages. Returns true once it is placed.
    fn settle(&mut self, cx: &mut LayerContext<'_>) -> bool {
        let now = cx.now();
        let has_replicas = cx.entries().nth(1).is_some();
        let (has_caught_up, is_importing) =
            store(cx, |kv, cx| (kv.has_caught_up(), kv.is_importing(cx)));
        let is_busy = cx.is_joining() || is_importing || self.federation.streams() > 0;
        let lacks_fleet = self.placement.seed.is_some() && directory(cx).len() < 2;
        self.placement.stage = match self.placement.stage {
            Stage::Placed => return true,
            _ if has_replicas && has_caught_up && !lacks_fleet => Stage::Placed,
            Stage::Starting => Stage::Waiting(now + jitter(cx, FOUNDING_WAIT)),
            Stage::Waiting(until) if now >= until => {
                if let Some(seed) = self.placement.seed {
                    self.compare_with_seed(cx, seed);
                }
                Stage::Settling(now + SETTLE_TIMEOUT)
            }
            Stage::Settling(until)
                if now >= until || !is_busy && (has_caught_up || !has_replicas) =>
            {
                Stage::Placed
            }
            stage => stage,
        };
        cx.fleet().is_placed = self.placement.is_placed();
        self.placement.is_placed()
    }

    /// Writes the summary if it is due. Returns the delay until the next review.
    fn publish(
        &mut self,
        cx: &mut LayerContext<'_>,
        roster: &Roster,
        listing: Option<&Listing>,
    ) -> Duration {
        let was_subscriber = listing.map(|listing| listing.summary.is_subscriber);
        let summary = Summary {
            is_subscriber: self.subscriptions.counts_as_subscriber(cx, was_subscriber),
            is_root: !cx.fleet().has_met_other_cell,
            ..roster.summary()
        };
        let since_written = self
            .placement
            .written
            .map_or(Duration::MAX, |at| cx.now().since(at));
        if let Some(Listing {
            summary: listed,
            age,
            is_contested,
            version,
            ..
        }) = listing
        {
            // A cell is marked as a root only at its next renewal, since the writer may simply not
            // have reached its seeds yet.
            let was_root = listed.is_root && !summary.is_root;
            let is_outdated = was_root
                || listed.is_subscriber != summary.is_subscriber
                || roster.outdates(listed);
            if !is_contested && *age < RENEW_AFTER && !is_outdated {
                return RENEW_AFTER.saturating_sub(*age);
            }
            let has_strangers = listed
                .contacts
                .iter()
                .any(|contact| !cx.is_listed(&contact.name));
            let is_tried = self
                .placement
                .healed
                .is_some_and(|(healed, _)| healed == *version);
            if has_strangers && (cx.is_joining() || !is_tried) {
                // This summary may be the only trace of another part of the cell.
                return REVIEW_DELAY;
            }
            // This member's last summary was overwritten by a writer that it cannot reach.
            let is_rivals = *age < since_written
                && since_written < 2 * YIELD
                && listed
                    .contacts
                    .iter()
                    .all(|contact| !cx.is_live(&contact.name));
            if is_rivals && listed.live >= summary.live && *age < YIELD {
                return YIELD.saturating_sub(*age);
            }
        } else if directory(cx).len() >= CELLS_MAX {
            cx.notice(Level::Error, "cells_full", || {
                format!(
                    "the fleet already has {CELLS_MAX} cells, so the other cells cannot learn of \
                     this cell; remove the cells that no longer exist with 'thane cells remove'"
                )
            });
            return HEAL_PERIOD;
        }
        let Placement {
            gap, written, seed, ..
        } = &mut self.placement;
        if since_written < *gap {
            return gap.saturating_sub(since_written);
        }
        *gap = if since_written < *gap * 2 {
            backoff(*gap, GAP_MIN, GAP_MAX)
        } else {
            GAP_MIN
        };
        let is_first = written.replace(cx.now()).is_none();
        cx.counters().cell_summaries_written += 1;
        let key = Directory::key(&self.own.name);
        store(cx, |kv, cx| {
            kv.put_lease(cx, &key, summary.to_string().into(), LEASE);
        });
        if let Some(seed) = seed.filter(|_| is_first) {
            // Other newcomers query the seed, and the directory may have no other cell yet.
            self.compare_with_seed(cx, seed);
        }
        RENEW_AFTER
    }
}
