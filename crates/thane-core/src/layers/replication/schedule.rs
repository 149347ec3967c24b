//! The anti-entropy schedule: when a replica compares its digest with a random member's.
//!
//! After a change, a replica compares once a second until three members have reported a matching
//! digest. Regular state exchanges do the rest.

use std::sync::Arc;
use std::time::Duration;

use super::timer;
use crate::layer::LayerContext;
use crate::util::time::Time;

/// Time from a change to the first comparison, and between comparisons.
const PERIOD: Duration = Duration::from_secs(1);
/// The same with the `wan` profile, whose gossip is slower too.
const WIDE_AREA_PERIOD: Duration = Duration::from_secs(2);
/// The same on a slow line, where each comparison that finds a difference costs a handshake.
const SPARED_PERIOD: Duration = Duration::from_secs(3);
/// Rumors younger than this may still be in flight, so the comparison is deferred.
const QUIET_TIME: Duration = Duration::from_millis(400);
/// Maximum number of times a comparison is deferred, since some replicas change constantly.
const DEFERRALS_MAX: u32 = 2;
/// Number of matching digests that ends the comparisons. If one match were enough, a member that
/// missed the update would too often not be contacted.
const MATCHES_MIN: u32 = 3;
/// Maximum number of comparisons after the last change.
const COMPARISONS_MAX: u32 = 32;
/// Time between comparisons after a burst of changes that gossip could not carry.
const QUICK_PERIOD: Duration = Duration::from_millis(50);
/// This many changes that gossip missed earn one quick comparison, so the cost follows the rate of
/// changes.
const MISSED_PER_QUICK: u32 = 1024;
/// Maximum number of quick comparisons after a burst has ended.
const QUICK_MAX: u32 = 16;

#[derive(Debug, Default)]
pub(crate) struct AntiEntropySchedule {
    last_change: Option<Time>,
    /// The number of matching digests still needed.
    wanted: u32,
    is_set: bool,
    deferrals: u32,
    /// The number of comparisons since the last change.
    comparisons: u32,
    /// The number of changes that gossip missed, and that have not led to a quick comparison yet.
    missed: u32,
    last_missed: Time,
    /// When quick comparisons became due, or the last one was made.
    last_quick: Time,
    /// Whether the wards have had no comparison since the last change.
    owes_wards: bool,
}

impl AntiEntropySchedule {
    /// Restarts the comparisons after this replica has changed.
    pub(crate) fn restart(&mut self, cx: &mut LayerContext<'_>) {
        self.last_change = Some(cx.now());
        self.wanted = MATCHES_MIN;
        self.comparisons = 0;
        self.owes_wards = true;
        self.schedule(cx);
    }

    /// Ensures at least one more comparison, because this replica is missing something.
    pub(crate) fn extend(&mut self, cx: &mut LayerContext<'_>) {
        self.wanted = self.wanted.max(1);
        self.schedule(cx);
    }

    /// Counts changes that gossip dropped or did not deliver. Other members probably miss them too.
    pub(crate) fn missed_by_gossip(&mut self, cx: &mut LayerContext<'_>, changes: u32) {
        let was_quick = self.missed >= MISSED_PER_QUICK;
        self.missed = (self.missed + changes).min(QUICK_MAX * MISSED_PER_QUICK);
        self.last_missed = cx.now();
        self.owes_wards = true;
        if !was_quick && self.missed >= MISSED_PER_QUICK {
            self.is_set = false;
            self.last_quick = cx.now();
            self.extend(cx);
        }
    }

    /// Sets the layer's timer for the next comparison, if one is wanted.
    pub(crate) fn schedule(&mut self, cx: &mut LayerContext<'_>) {
        if self.wanted > 0 && !self.is_set {
            // Add jitter, so that members do not compare in lockstep.
            let share = 0.75 + cx.random_fraction() / 2.0;
            let period = if cx.sends_sparingly() {
                SPARED_PERIOD
            } else if self.missed >= MISSED_PER_QUICK {
                QUICK_PERIOD
            } else if cx.config().is_wide_area() {
                WIDE_AREA_PERIOD
            } else {
                PERIOD
            };
            self.is_set = cx.set_timer(timer::COMPARE, period.mul_f64(share)).is_ok();
        }
    }

    /// Handles the timer. Returns whether to compare now.
    pub(crate) fn is_due(&mut self, now: Time) -> bool {
        self.is_set = false;
        if self.missed >= MISSED_PER_QUICK {
            // One comparison after a burst costs much less than many during it.
            let is_over = now.since(self.last_missed) >= QUICK_PERIOD / 2;
            if !is_over && now.since(self.last_quick) < PERIOD {
                return false;
            }
            self.missed -= MISSED_PER_QUICK;
            self.last_quick = now;
            return true;
        }
        let is_calm = self
            .last_change
            .is_none_or(|last| now.since(last) >= QUIET_TIME);
        if !is_calm && self.deferrals < DEFERRALS_MAX {
            self.deferrals += 1;
            return false;
        }
        self.deferrals = 0;
        self.comparisons += 1;
        // Some differences are permanent: peers may hold messages whose signature this member does
        // not trust.
        if self.comparisons >= COMPARISONS_MAX {
            self.wanted = 0;
        }
        true
    }

    /// Returns the members for a comparison that is due, and stops if there are none.
    ///
    /// No other member compares with this member's [wards](crate::context::slow_lines), so they are
    /// included once the changes have ended.
    pub(crate) fn choose_peers(&mut self, cx: &mut LayerContext<'_>) -> Vec<Arc<str>> {
        let mut peers = cx.choose_fast(1);
        if peers.is_empty() {
            self.stop();
        }
        let is_last = self.wanted <= 1 && self.missed < MISSED_PER_QUICK;
        if is_last
            && std::mem::take(&mut self.owes_wards)
            && let Some(wards) = cx.wards()
        {
            peers.extend(wards.all().cloned());
        }
        peers
    }

    /// Handles the timer without comparing.
    pub(crate) fn skip(&mut self) {
        self.is_set = false;
    }

    /// Stops comparing, because there is no other replica.
    pub(crate) fn stop(&mut self) {
        self.wanted = 0;
        self.missed = 0;
    }

    /// Records that another replica had the same digest.
    pub(crate) fn matched(&mut self) {
        // Gossip has not announced a burst, so a member that no comparison reaches would wait for a
        // state exchange.
        let minimum = u32::from(self.missed >= MISSED_PER_QUICK);
        self.wanted = self.wanted.saturating_sub(1).max(minimum);
        if self.wanted == 0 {
            self.missed = 0;
        }
    }
}
