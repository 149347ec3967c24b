//! Proximity-aware gossip: most messages go to nearby members.
//!
//! Targets are drawn from all members, but a target that is known to be far away is usually
//! replaced by a nearby member. Only a few copies of an update cross between regions, and it
//! spreads within each region at the speed of the local network.
//!
//! * **Near** members have a much shorter round trip than the rest, with the threshold derived from
//!   recent round trips. If all members are about equally far away, distance is ignored.
//! * **Far** members with similar coordinates form a region. Regardless of its size, each region
//!   gets about as many copies as two individual members would ([`COPIES`]). A member that is alone
//!   in its region gets all of its messages.
//! * **Unmeasured** members also get all of their messages. In a new cluster, that is every member.
//! * **Probes** are not redirected, since SWIM probes members in turn. Only one relay of each
//!   indirect ping is chosen by location.
//!
//! Sources: A. Demers et al., "Epidemic Algorithms for Replicated Database Maintenance" (1987),
//! section 3, for choosing by distance; D. Kempe, J. Kleinberg, A. Demers, "Spatial Gossip and
//! Resource Location Protocols" (2001), for doing so at every scale.

use std::collections::VecDeque;
use std::time::Duration;

use thane_wire::coordinate::Coordinate;

use crate::api::member::State;
use crate::context::Context;
use crate::membership::entry::{Answered, Entry};
use crate::util::member_id::MemberId;
use crate::vivaldi;

/// Number of copies of a message that a region gets from all other regions, as a multiple of the
/// number that a single member sends. With fewer, the last member waits longer if there are two
/// regions or an isolated member. More copies are no faster.
const COPIES: f32 = 2.0;
/// Minimum number of copies that a region gets from each other region, since the update may have
/// originated there.
const COPIES_MIN: f32 = 0.5;
/// Number of recent acks used to classify members as near or far. Each pass through the probe ring
/// pings every member once, so the acks are a fair sample.
const SAMPLE: usize = 64;
/// Minimum number of acks before any member is considered near.
const SAMPLE_MIN: usize = 16;
/// Number of acks between recomputations of which members are near.
const RECOMPUTE_INTERVAL: u32 = 8;
/// Minimum ratio between consecutive round-trip times that separates near from far members.
const GAP: u32 = 3;
/// If there is no such gap, members count as near only if the median round trip is this many times
/// the round trip of the nearest eighth.
const MEDIAN_RATIO_MIN: u32 = 4;
/// Minimum round trip of a far member, in microseconds. Within a datacenter, differences are noise.
const FAR_MIN: u32 = 2000;
/// Maximum number of nearby members remembered. More would not change how updates spread.
const NEAR_MAX: usize = 64;
/// Minimum number of nearby members needed to spread updates locally.
const NEAR_MIN: usize = 3;
/// Number of attempts to draw a nearby member, since some may be gone or already chosen.
const DRAWS: usize = 4;
/// Members are in the same region if the distance between them is within this fraction of their
/// distance from this node.
const SAME_REGION_SHARE: f32 = 0.25;
/// Number of members sampled to find a relay near the probe target.
const RELAYS_DRAWN: usize = 16;
/// Number of dimensions considered, which is all that Serf's coordinates have.
const AXES: usize = 8;

/// A member's position, in seconds.
#[derive(Debug, Clone, Copy)]
struct Position {
    axes: [f32; AXES],
    height: f32,
}

impl Position {
    fn of(coordinate: &Coordinate) -> Self {
        let mut axes: [f32; AXES] = [0.0; AXES];
        axes.iter_mut()
            .zip(&coordinate.vec)
            .for_each(|(axis, value)| *axis = *value as f32);
        Self {
            axes,
            height: coordinate.height as f32,
        }
    }

    /// The approximate round trip between two members, in seconds.
    fn apart(&self, other: &Self) -> f32 {
        let squares = self
            .axes
            .iter()
            .zip(&other.axes)
            .map(|(a, b)| (a - b) * (a - b));
        squares.sum::<f32>().sqrt() + self.height + other.height
    }
}

/// A probe's round-trip time and the position of its target.
#[derive(Debug, Clone, Copy)]
struct Answer {
    /// In microseconds.
    rtt: u32,
    from: Position,
}

/// Round-trip statistics that distinguish near members from far members.
#[derive(Debug, Default)]
pub(crate) struct Near {
    /// The most recent acks.
    answers: VecDeque<Answer>,
    answered: u32,
    /// The longest round trip to a near member, in microseconds. `None` if no members are much
    /// nearer than the rest.
    reach: Option<u32>,
    /// The most recently measured nearby members.
    members: VecDeque<MemberId>,
}

impl Near {
    fn measured(&mut self, id: MemberId, answer: Answer) {
        if self.answers.len() == SAMPLE {
            self.answers.pop_front();
        }
        self.answers.push_back(answer);
        self.answered = self.answered.wrapping_add(1);
        if self.answers.len() >= SAMPLE_MIN && self.answered.is_multiple_of(RECOMPUTE_INTERVAL) {
            self.reach = reach(self.answers.iter().map(|answer| answer.rtt).collect());
        }
        self.members.retain(|member| *member != id);
        if self.reach.is_some_and(|reach| answer.rtt <= reach) {
            if self.members.len() == NEAR_MAX {
                self.members.pop_front();
            }
            self.members.push_back(id);
        }
    }

    /// Returns whether some members are far away and enough members are nearby.
    fn has_regions(&self) -> bool {
        self.reach.is_some() && self.members.len() >= NEAR_MIN
    }

    /// Returns the fraction of the messages drawn for this member that are actually sent to it. The
    /// rest go to a nearby member.
    fn share_of(&self, entry: &Entry, ours: &Position, members: usize) -> f32 {
        let rtt = entry.answered().and_then(Answered::usual_rtt);
        let (Some(reach), Some(rtt), Some(measured)) = (self.reach, rtt, entry.measured()) else {
            return 1.0;
        };
        if rtt <= Duration::from_micros(reach.into()) {
            return 1.0;
        }
        let rtt = rtt.as_secs_f32();
        let there = Position::of(&measured.coordinate);
        // If the coordinates mispredict the round trip to this member, they cannot be trusted for
        // other distances.
        if !(rtt / 2.0..=rtt * 2.0).contains(&there.apart(ours)) {
            return 1.0;
        }
        let here = self.part(|answer| answer.rtt <= reach);
        let together = self.part(|answer| answer.from.apart(&there) <= rtt * SAME_REGION_SHARE);
        let wanted = COPIES_MIN.max(COPIES * here);
        // The number of messages that this region would send to the other region if distance were
        // ignored.
        let drawn = here * together * members as f32;
        wanted / drawn.max(wanted)
    }

    /// The fraction of recent acks that satisfy the predicate.
    fn part(&self, holds: impl Fn(&Answer) -> bool) -> f32 {
        let count = self.answers.iter().filter(|answer| holds(answer)).count();
        count as f32 / self.answers.len() as f32
    }
}

/// Returns the maximum round trip of a near member, if some members are much nearer than the rest.
fn reach(mut rtts: Vec<u32>) -> Option<u32> {
    rtts.sort_unstable();
    let few = (rtts.len() / 16).max(2);
    let is_far = |rtt: u32, times: u32, near: u32| rtt >= FAR_MIN && rtt / times > near;
    // Look for a gap between round trips within the region and round trips that leave it.
    let gap = (few..=rtts.len() - few).find(|at| is_far(rtts[*at], GAP, rtts[at - 1]));
    let nearest = rtts[rtts.len() / 8];
    let is_steep = is_far(rtts[rtts.len() / 2], MEDIAN_RATIO_MIN, nearest);
    gap.map(|at| rtts[at - 1]).or(is_steep.then_some(nearest))
}

impl Context {
    /// Records the round trip to a member whose coordinate is known.
    pub(crate) fn note_distance(&mut self, id: MemberId, rtt: Duration) {
        let Some(measured) = self.table[id].measured() else {
            return;
        };
        let rtt = u32::try_from(rtt.as_micros()).unwrap_or(u32::MAX);
        self.near.measured(
            id,
            Answer {
                rtt,
                from: Position::of(&measured.coordinate),
            },
        );
    }

    /// Whether some members are much nearer than others.
    pub(super) fn prefers_near(&self) -> bool {
        self.config.near_first && self.near.has_regions()
    }

    /// Like [`crate::membership::table::Table::choose`], but prefers nearby members.
    pub(crate) fn choose_near(
        &mut self,
        k: usize,
        wanted: impl Fn(MemberId, &Entry) -> bool,
    ) -> Vec<MemberId> {
        let mut chosen = self.choose_with_keys(k, &wanted);
        let Some(vivaldi) = self.vivaldi.as_ref().filter(|_| self.prefers_near()) else {
            return chosen;
        };
        let ours = Position::of(vivaldi.coordinate());
        let live = self.table.live();
        for at in 0..chosen.len() {
            let entry = &self.table[chosen[at]];
            if !entry.is_live()
                || self.rng.unit() < f64::from(self.near.share_of(entry, &ours, live))
            {
                continue;
            }
            for _ in 0..DRAWS {
                let near = self.near.members[self.rng.below(self.near.members.len())];
                let fits = |entry: &Entry| {
                    entry.is_live() && entry.measured().is_some() && wanted(near, entry)
                };
                if !chosen.contains(&near) && self.table.get(near).is_some_and(fits) {
                    chosen[at] = near;
                    break;
                }
            }
        }
        chosen
    }

    /// Chooses relays for an indirect ping. They are drawn from all members, so that they use
    /// different paths than this node. One is near the target, so that its ack arrives in time even
    /// from the other side of the world.
    pub(crate) fn choose_relays(&mut self, target: MemberId) -> Vec<MemberId> {
        let own = self.own;
        let fits =
            |id: MemberId, entry: &Entry| id != own && id != target && entry.state == State::Alive;
        let mut relays = self.choose_with_keys(self.config.indirect_checks, fits);
        if !self.prefers_near() || relays.is_empty() {
            return relays;
        }
        let drawn = self.table.choose(&mut self.rng, RELAYS_DRAWN, fits);
        let Some(there) = self.table[target].measured() else {
            return relays;
        };
        let apart = |id: MemberId| {
            let at = &self.table[id].measured()?.coordinate;
            Some((vivaldi::distance(at, &there.coordinate)?, id))
        };
        if let Some((_, nearest)) = drawn.into_iter().filter_map(apart).min()
            && !relays.contains(&nearest)
        {
            relays[0] = nearest;
        }
        relays
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each group is a count and a round-trip time in milliseconds.
    fn reach_of(groups: &[(u32, u32)]) -> Option<u32> {
        let each = groups
            .iter()
            .flat_map(|(count, millis)| (0..*count).map(move |nth| millis * 1000 + nth * 10));
        reach(each.collect()).map(|reach| reach / 1000)
    }

    #[test]
    fn members_are_near_only_if_much_closer_than_the_rest() {
        for (what, groups, near) in [
            ("one region", &[(64, 1)][..], None),
            ("one region, and one slow ack", &[(63, 1), (1, 400)], None),
            (
                "one region, in which half are busy",
                &[(32, 0), (32, 1)],
                None,
            ),
            ("two regions", &[(32, 1), (32, 80)], Some(1)),
            (
                "five regions",
                &[(12, 1), (13, 20), (13, 90), (13, 150), (13, 240)],
                Some(1),
            ),
            (
                "almost all members far away",
                &[(2, 1), (30, 100), (32, 200)],
                None,
            ),
            ("few members far away", &[(60, 1), (4, 100)], Some(1)),
            (
                "every member at a different distance",
                &[(4, 10), (6, 20), (14, 50), (20, 100), (20, 200)],
                Some(20),
            ),
        ] {
            assert_eq!(reach_of(groups), near, "{what}");
        }
    }
}
