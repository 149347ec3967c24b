//! The rules for which side of a partition goes on: the side with a quorum of the voters, or else the
//! larger one.

use std::time::Duration;

use crate::util::time::Time;

/// Members that failed within this time of each other were probably lost to the same partition. If
/// older failures counted, a cluster whose machines are routinely replaced without leaving would
/// look partitioned.
const OUTAGE_WINDOW: Duration = Duration::from_secs(300);

/// Where a majority of the voters is, according to the member list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quorum {
    Alive,
    /// A majority has failed, and may be running on the other side of a partition.
    Failed,
    /// There are no voters, or no side can have a majority of them.
    Nowhere,
}

impl Quorum {
    pub(crate) fn count(
        voters: &[String],
        is_alive: impl Fn(&str) -> bool,
        is_failed: impl Fn(&str) -> bool,
    ) -> Self {
        let alive = voters.iter().filter(|name| is_alive(name));
        let failed = voters.iter().filter(|name| is_failed(name));
        if alive.count() > voters.len() / 2 {
            Self::Alive
        } else if failed.count() > voters.len() / 2 {
            Self::Failed
        } else {
            Self::Nowhere
        }
    }
}

/// Returns how many of these failures belong to the latest outage.
pub(crate) fn lost_together(failures: &[Time]) -> usize {
    let Some(latest) = failures.iter().max() else {
        return 0;
    };
    failures
        .iter()
        .filter(|at| latest.since(**at) <= OUTAGE_WINDOW)
        .count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_failures_are_not_part_of_an_outage() {
        let at = |seconds| Time::from_start(Duration::from_secs(seconds));
        assert_eq!(lost_together(&[]), 0);
        assert_eq!(lost_together(&[at(10), at(1000), at(20), at(990)]), 2);
    }
}
