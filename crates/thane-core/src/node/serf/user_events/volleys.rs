//! Events with the same name that several members send at the same moment.
//!
//! For each name, a coalescing receiver keeps only the events with the newest Lamport time. In
//! Serf, gossip takes a few hundred milliseconds, so members that send at the same moment use the
//! same time and receivers keep all of their events. In Thane, it takes a few milliseconds. Each
//! sender would see the previous event, pick a later time, and supersede the earlier events. An
//! event that can be coalesced therefore reuses the Lamport time of same-named events that other
//! members sent within the time Serf's gossip would take. A member's own events still replace each
//! other.

use std::sync::Arc;
use std::time::Duration;

use crate::util::time::Time;

/// How long Serf's gossip takes to reach most members of a small cluster, in rounds.
const ROUNDS: u32 = 2;
/// Maximum duration of a volley, in rounds, even if each event follows the previous one within that
/// time.
const ROUNDS_MAX: u32 = 10;
/// Maximum number of names remembered. The oldest is evicted first.
const NAMES_MAX: usize = 64;

/// The newest events for each recently used name.
#[derive(Debug, Default)]
pub(super) struct Volleys {
    recent: Vec<Volley>,
    /// The time of this node's last event of any name, which keeps its own events in order.
    ours: u64,
}

#[derive(Debug)]
struct Volley {
    name: Arc<str>,
    ltime: u64,
    begun: Time,
    last: Time,
}

impl Volleys {
    /// Records that this node sent an event with this time.
    pub(super) fn sent(&mut self, ltime: u64) {
        self.ours = self.ours.max(ltime);
    }

    /// Records a received or locally sent event that can be coalesced.
    pub(super) fn heard(&mut self, name: &str, ltime: u64, now: Time) {
        if let Some(volley) = self.recent.iter_mut().find(|volley| *volley.name == *name) {
            if ltime > volley.ltime {
                volley.ltime = ltime;
                volley.begun = now;
            }
            if ltime >= volley.ltime {
                volley.last = now;
            }
            return;
        }
        if self.recent.len() == NAMES_MAX
            && let Some(oldest) = (0..NAMES_MAX).min_by_key(|at| self.recent[*at].last)
        {
            self.recent.swap_remove(oldest);
        }
        self.recent.push(Volley {
            name: name.into(),
            ltime,
            begun: now,
            last: now,
        });
    }

    /// Whether the newest event with this name is so new that gossip may have reordered it with others.
    pub(super) fn is_running(&self, name: &str, now: Time, gossip_interval: Duration) -> bool {
        let volley = self.recent.iter().find(|volley| *volley.name == *name);
        volley.is_some_and(|volley| now.since(volley.last) <= gossip_interval * ROUNDS)
    }

    /// Returns the time of the current volley with this name, unless this node has already sent an
    /// event at that time or later.
    pub(super) fn to_join(&self, name: &str, now: Time, gossip_interval: Duration) -> Option<u64> {
        let volley = self.recent.iter().find(|volley| *volley.name == *name)?;
        let is_open = now.since(volley.last) <= gossip_interval * ROUNDS
            && now.since(volley.begun) <= gossip_interval * ROUNDS_MAX;
        (is_open && volley.ltime > self.ours).then_some(volley.ltime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND: Duration = Duration::from_millis(200);

    fn at(millis: u64) -> Time {
        Time::ZERO + Duration::from_millis(millis)
    }

    #[test]
    fn an_event_shares_its_time_with_remote_events_but_never_with_local_ones() {
        let mut volleys = Volleys::default();
        assert_eq!(volleys.to_join("deploy", at(0), ROUND), None);
        volleys.heard("deploy", 7, at(0));
        assert_eq!(volleys.to_join("reload", at(0), ROUND), None);
        assert_eq!(volleys.to_join("deploy", at(400), ROUND), Some(7));
        assert_eq!(
            volleys.to_join("deploy", at(401), ROUND),
            None,
            "by now, Serf's gossip would have delivered the event"
        );
        volleys.sent(7);
        volleys.heard("deploy", 7, at(100));
        assert_eq!(
            volleys.to_join("deploy", at(110), ROUND),
            None,
            "a node's own events replace each other"
        );
        volleys.heard("deploy", 8, at(120));
        assert_eq!(volleys.to_join("deploy", at(130), ROUND), Some(8));
    }

    #[test]
    fn a_volley_has_a_maximum_duration() {
        let mut volleys = Volleys::default();
        let joined = (0..100).take_while(|round| {
            volleys.heard("tick", 3, at(round * 200));
            volleys
                .to_join("tick", at(round * 200 + 1), ROUND)
                .is_some()
        });
        assert_eq!(joined.count(), 10);
    }

    #[test]
    fn the_memory_for_names_is_bounded() {
        let mut volleys = Volleys::default();
        for number in 0..1000 {
            volleys.heard(&format!("event-{number}"), number, at(number));
        }
        assert_eq!(volleys.recent.len(), NAMES_MAX);
        assert_eq!(volleys.to_join("event-999", at(1000), ROUND), Some(999));
    }
}
