//! Forgetting the publishers and signing keys of members that are gone.
//!
//! Logs forget publishers by [era](super::log). Keys need no such agreement, because learning a key
//! again does no harm. Members compare only the keys that are *in use*, and each keeps a limited
//! number of the others for itself.

use std::collections::BTreeSet;
use std::time::Duration;

use thane_wire::CollectExt;

use super::Topics;
use super::authority::is_group_name;
use super::limits::{IDLE_KEYS_MAX, INHERITED_KEYS_MAX};
use super::settings::Token;
use crate::api::notice::Level;
use crate::layer::LayerContext;
use crate::util::time::Time;

/// Minimum time between two sweeps.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Forgetting {
    swept: Time,
    idle_keys_max: usize,
    /// A planted bug: the voters' key is treated like the key of an absent member.
    evicts_voters_key: bool,
}

impl Default for Forgetting {
    fn default() -> Self {
        Self {
            swept: Time::ZERO,
            idle_keys_max: IDLE_KEYS_MAX,
            evicts_voters_key: false,
        }
    }
}

impl Forgetting {
    /// A member must not inherit more keys than it keeps, or it would keep fetching those that it
    /// has forgotten.
    pub(super) fn inherited_keys_max(&self) -> usize {
        INHERITED_KEYS_MAX.min(self.idle_keys_max)
    }
}

impl Topics {
    /// Lowers the number of unused keys that this member keeps, so that a short simulation reaches
    /// it.
    #[doc(hidden)]
    pub fn keep_idle_keys(&mut self, count: usize) {
        self.forgetting.idle_keys_max = count;
    }

    /// Lets the voters' key be forgotten, to prove that a checker detects the bug.
    #[doc(hidden)]
    pub fn evict_voters_key(&mut self) {
        self.forgetting.evicts_voters_key = true;
    }

    /// Returns the members whose signed messages may be retained somewhere.
    pub(super) fn signed_publishers(&self) -> BTreeSet<&str> {
        let signed = self
            .shared()
            .filter(|(_, topic)| topic.settings.token == Token::Ed25519);
        signed
            .flat_map(|(_, topic)| topic.log.recent_members())
            .collect_set()
    }

    /// Returns a test for whether a member's keys are in use: they belong to the voters, to a live
    /// member, or to a publisher whose signed messages may be retained somewhere.
    pub(super) fn keys_in_use<'a>(
        &'a self,
        cx: &'a LayerContext<'_>,
    ) -> impl Fn(&str) -> bool + 'a {
        let publishers = self.signed_publishers();
        move |member| {
            if is_group_name(member) {
                return !self.forgetting.evicts_voters_key;
            }
            publishers.contains(member) || cx.is_live(member)
        }
    }

    /// Forgets what is no longer needed. This runs before comparisons, so it needs no timer of its
    /// own.
    pub(super) fn sweep(&mut self, cx: &mut LayerContext<'_>) {
        let now = cx.now();
        if now.since(self.forgetting.swept) < SWEEP_INTERVAL
            || self.by_id.is_empty() && self.members.len() == 0
        {
            return;
        }
        self.forgetting.swept = now;
        self.discovery.retain_callers(|member| cx.is_live(member));
        // A member that counted eras alone would make its cluster appear to have been away.
        let has_peers = cx.peers().next().is_some();
        let mut has_advanced = false;
        for (id, topic) in self
            .by_id
            .iter_mut()
            .filter(|(_, topic)| !topic.is_archived)
        {
            let is_trimmed = topic.log.limit_publishers();
            if is_trimmed {
                cx.notice(Level::Info, "topic_publishers", || {
                    format!(
                        "trimmed the oldest messages of topic {:?}: it has too many publishers",
                        topic.name
                    )
                });
            }
            let is_new_era = topic
                .log
                .advance_era(now, has_peers, |member| cx.is_live(member));
            let forgotten = topic.log.forget_publishers();
            cx.counters().topic_publishers_forgotten += forgotten as u64;
            if is_trimmed || is_new_era || forgotten > 0 {
                self.persistence.topic_changed(*id);
            }
            has_advanced |= is_new_era;
        }
        if has_advanced {
            self.restart_comparisons(cx);
        }
        self.forget_keys(cx);
    }

    fn forget_keys(&mut self, cx: &mut LayerContext<'_>) {
        let mut members = std::mem::take(&mut self.members);
        let forgotten = {
            let is_in_use = self.keys_in_use(cx);
            // A failed member may return at any time, and no other process should be able to take
            // its name meanwhile.
            let is_needed = |member: &str| is_in_use(member) || cx.is_failed(member);
            members.forget_idle(cx.now(), self.forgetting.idle_keys_max, is_needed)
        };
        self.members = members;
        cx.counters().topic_keys_forgotten += forgotten.len() as u64;
        for member in &forgotten {
            self.persistence.member_changed(member);
        }
    }
}
