//! Compares this agent's wall clock with the other members', because tokens expire by it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use thane::{CollectExt, Node};
use thane_api::doctor::diagnosis::Texts;
use thane_term::format::span;
use thane_term::local_time::unix_ms;
use tokio::time::sleep;
use tracing::warn;

use super::survey::{SURVEYED_MAX, clocks_elsewhere, some_peers};

/// Maximum difference between two clocks that are considered to agree.
const SKEW_MAX: Duration = Duration::from_secs(300);
/// The number of members whose clocks are read for the expiry of tokens.
const SAMPLED: usize = 5;
/// The time until the next reading: if the clocks agree, if they do not or no member responds, and
/// without members.
const INTERVAL: Duration = Duration::from_secs(3600);
const RETRY_INTERVAL: Duration = Duration::from_secs(20);
const ALONE_INTERVAL: Duration = Duration::from_secs(2);

/// Of the two values in the middle, the lower one counts.
fn median<T: Ord + Copy>(mut values: Vec<T>) -> Option<T> {
    values.sort_unstable();
    values.get(values.len().checked_sub(1)? / 2).copied()
}

/// Returns the median of this agent's clock and other agents' clocks, in milliseconds since 1970.
/// Of two clocks, the earlier one counts, so this is the time by which to forget things.
pub(crate) async fn cluster_clock_ms(node: &Node) -> u64 {
    let mut clocks = clocks_elsewhere(node, SURVEYED_MAX).await;
    clocks.push(unix_ms());
    median(clocks).unwrap_or_default()
}

/// Updates the [time by which tokens expire](thane::access::Access::now). Returns how far this
/// agent's clock is from the other members', unless none has responded.
async fn read_clocks(node: &Node) -> Option<Duration> {
    let peer_ms = median(clocks_elsewhere(node, SAMPLED).await)?;
    node.access()?
        .set_peer_time(SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(peer_ms))?);
    Some(Duration::from_millis(peer_ms.abs_diff(unix_ms())))
}

/// Returns how far a time is ahead of the cluster's, if that is more than clocks may differ. Of two
/// clocks, the later one counts.
pub(crate) async fn excessive_lead(node: &Node, time: SystemTime) -> Option<Duration> {
    let lead_over = |now| {
        time.duration_since(now)
            .ok()
            .filter(|lead| *lead > SKEW_MAX)
    };
    let known = node.access()?.peer_time();
    if known.is_some_and(|peer_time| lead_over(peer_time).is_none()) {
        return None;
    }
    let clocks = clocks_elsewhere(node, SAMPLED)
        .await
        .into_iter()
        .chain([unix_ms()]);
    let Reverse(now_ms) = median(clocks.map(Reverse).collect())?;
    lead_over(SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(now_ms))?)
}

/// Keeps reading the other members' clocks while any token has a TTL.
pub(crate) async fn follow_clocks(node: Node) {
    let Some(access) = node.access() else { return };
    let mut changes = access.changes();
    let mut was_skewed = false;
    loop {
        while access
            .snapshot()
            .tokens()
            .all(|token| token.expires.is_none())
        {
            if changes.changed().await.is_err() {
                return;
            }
        }
        let Some(skew) = read_clocks(&node).await else {
            sleep(if some_peers(&node, 1).await.is_empty() {
                ALONE_INTERVAL
            } else {
                RETRY_INTERVAL
            })
            .await;
            continue;
        };
        let is_skewed = skew > SKEW_MAX;
        if is_skewed && !was_skewed {
            warn!(target: "agent", "this agent's clock is {} away from the other members' clocks, and tokens expire \
                 by the later time; check NTP", span(skew));
        }
        was_skewed = is_skewed;
        sleep(if is_skewed { RETRY_INTERVAL } else { INTERVAL }).await;
    }
}

/// Describes the clocks that are far from the median. `offsets` are relative to the clock of the
/// member named `own`.
pub(super) fn far_off(own: &str, offsets: &BTreeMap<String, i64>) -> Texts {
    let all = offsets
        .iter()
        .map(|(name, ms)| (name.as_str(), i128::from(*ms)))
        .chain([(own, 0)]);
    // Of two clocks, the earlier one is more likely to be wrong, as after a start in 1970.
    let middle = -median(all.clone().map(|(_, ms)| -ms).collect()).unwrap_or_default();
    let described = all.filter_map(|(name, ms)| {
        let distance =
            Duration::from_millis(u64::try_from(ms.abs_diff(middle)).unwrap_or(u64::MAX));
        let direction = if ms > middle { "ahead" } else { "behind" };
        (distance > SKEW_MAX).then(|| (name.to_owned(), format!("{} {direction}", span(distance))))
    });
    described.collect_map()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_member_that_disagrees_with_the_majority_is_named() {
        const HOUR: i64 = 3_600_000;
        for (offsets, expected) in [
            (&[][..], &[][..]),
            (&[("b", 900), ("c", HOUR)], &["c"]),
            (&[("b", HOUR), ("c", HOUR)], &["own"]),
            (&[("b", -HOUR)], &["b"]),
            (&[("b", i64::MIN), ("c", i64::MAX)], &["b", "c"]),
        ] {
            let offsets = offsets
                .iter()
                .map(|(name, ms)| ((*name).to_owned(), *ms))
                .collect();
            assert_eq!(
                far_off("own", &offsets).into_keys().collect::<Vec<_>>(),
                expected,
                "{offsets:?}"
            );
        }
    }
}
