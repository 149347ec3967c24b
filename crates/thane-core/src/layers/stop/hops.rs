//! `hops`: a member forwards the message once, unless it has reached a hop limit.

use super::{Progress, Rule, TARGETS, Turn};

/// Number of hops allowed beyond the minimum needed to reach every member.
const SPARE_HOPS: u32 = 4;

/// Sends once, up to a hop limit.
#[derive(Debug)]
pub(super) struct Hops;

impl Rule for Hops {
    fn name(&self) -> &'static str {
        "hops"
    }

    fn turn(&self, progress: Progress, members: usize, _chance: f64) -> Turn {
        if progress.rounds == 0 && progress.hops < limit(members) {
            Turn::Send(TARGETS)
        } else {
            Turn::End
        }
    }
}

/// Returns the hop limit for a cluster of this size.
fn limit(members: usize) -> u32 {
    // The logarithm, rounded up: the smallest power that covers all members.
    let beyond_first = members.saturating_sub(1);
    beyond_first
        .checked_ilog(TARGETS as usize)
        .map_or(0, |power| power + 1)
        + SPARE_HOPS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_sends_once_unless_the_hop_limit_is_reached() {
        for (rounds, hops, wanted) in [
            (0, 0, Turn::Send(3)),
            (0, 10, Turn::Send(3)),
            (0, 11, Turn::End),
            (1, 0, Turn::End),
            (1, 10, Turn::End),
        ] {
            let progress = Progress {
                rounds,
                hops,
                ..Progress::default()
            };
            assert_eq!(Hops.turn(progress, 1000, 0.5), wanted, "{progress:?}");
        }
    }

    #[test]
    fn the_limit_grows_with_the_cluster() {
        for (members, wanted) in [
            (0, 4),
            (1, 4),
            (2, 5),
            (3, 5),
            (4, 6),
            (9, 6),
            (10, 7),
            (1000, 11),
            (10_000, 13),
        ] {
            assert_eq!(limit(members), wanted, "{members} members");
        }
    }
}
