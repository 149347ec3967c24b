//! Rejoins members that the application has to reach, such as voters.
//!
//! A member that restarts knows only its seeds, and rejects calls from all other members. Serf's
//! reconnection would fix that after 30 s on average, which is longer than a lease.
//!
//! All members lose a quorum together, and each rejoin exchanges the whole member list. A live
//! member is therefore rejoined only if it has rejected a call.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::context::LifeState;
use crate::layer::LayerContext;
use crate::membership::capabilities::Capabilities;
use crate::util::formulas::backoff;
use crate::util::time::Time;

/// Minimum time between two attempts.
const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Attempts {
    next: Time,
    count: usize,
    /// The live members that have rejected this node as a caller.
    rejections: BTreeMap<String, Rejection>,
}

#[derive(Debug, Default)]
struct Rejection {
    retry_at: Time,
    delay: Duration,
}

impl Attempts {
    pub(super) fn rejected_by(&mut self, member: &str) {
        self.rejections.entry(member.to_owned()).or_default();
    }

    pub(super) fn retain_rejections(&mut self, keep: impl Fn(&str) -> bool) {
        self.rejections.retain(|name, _| keep(name));
    }

    pub(super) fn start(&mut self, cx: &mut LayerContext<'_>, members: &[String]) {
        let cx = &mut *cx.cx;
        if cx.now < self.next || cx.life != LifeState::Alive {
            return;
        }
        let mut wanted: Vec<_> = members
            .iter()
            .filter_map(|name| cx.table.find(name))
            .collect();
        cx.quiet_rejoins = wanted.iter().map(|id| cx.table[*id].reached_at()).collect();
        wanted.retain(|id| {
            let entry = &cx.table[*id];
            if !entry.abilities.has(Capabilities::layer(super::NUMBER)) {
                // A Serf member may have dropped its capabilities.
                self.rejected_by(&entry.name);
            }
            !entry.is_live() && !cx.has_just_refused(entry.reached_at())
                || self
                    .rejections
                    .get(&*entry.name)
                    .is_some_and(|it| cx.now >= it.retry_at)
        });
        if wanted.is_empty() {
            return;
        }

        let id = wanted[self.count % wanted.len()];
        self.next = cx.now + INTERVAL;
        self.count = self.count.wrapping_add(1);
        if let Some(rejection) = self.rejections.get_mut(&*cx.table[id].name) {
            rejection.delay = backoff(
                rejection.delay,
                INTERVAL,
                cx.config.reconnect_interval.max(INTERVAL),
            );
            rejection.retry_at = cx.now + rejection.delay;
        }
        // Older attempts would all connect together when the member returns.
        cx.rejoin(id, cx.config.tcp_timeout / 4);
    }
}
