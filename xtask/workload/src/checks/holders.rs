//! The checks that a holder learns the truth from its renewals.
//!
//! Holders act on timers, so a stalled machine can make any of them late. The strict limits
//! therefore apply only while another session's renewals at the same agent get through.

use crate::{
    history::{History, Hold},
    name,
};
use std::time::Duration;

/// Renewals get through if no gap between two successes exceeds this fraction of a lease. That
/// leaves every holder time for two attempts before it must stop.
const GAPS_PER_LEASE: u32 = 6;

/// Finds holders that kept working after an operator had deleted their lock or session.
pub(super) fn unaware_holders(history: &History) -> Vec<String> {
    let describe = |hold: &Hold| {
        let deletion = hold.deletion?;
        let deleted = deletion.returned;
        let subject = format!(
            "{} at {}, whose {} was deleted at {deleted:.2?},",
            hold.holder,
            name(hold.agent),
            deletion.removed
        );
        if let Some(sent) = hold.confirmed.filter(|sent| *sent > deleted) {
            return Some(format!("{subject} still renewed its lock at {sent:.2?}"));
        }

        // The next renewal is due within a third of the lease, and takes at most a sixth. The rest
        // is the time to report the loss.
        let next_renewal = hold.lease * 3 / 5;
        let limit = if renewals_get_through(history, hold, deleted, deleted + next_renewal) {
            next_renewal
        } else {
            hold.lease
        };
        let worked = hold.worked_until()?.saturating_sub(deleted);
        let end = if hold.stopped.is_some() {
            ""
        } else {
            " or more"
        };
        (worked > limit).then(|| format!("{subject} kept working for {worked:.2?}{end}"))
    };
    history.holds.iter().filter_map(describe).collect()
}

/// Finds holders that lost their lock although renewals got through, and agents at which none did.
pub(super) fn lost_locks(history: &History, patience: Duration) -> Vec<String> {
    let mut violations = Vec::new();
    for hold in &history.holds {
        violations.extend(needless_loss(history, hold));
    }

    // Otherwise an agent that blocks all renewals would pass.
    let mut stalls = Vec::new();
    for hold in &history.holds {
        let (Some(acquired), Some(dismissed)) = (hold.acquired, hold.dismissed) else {
            continue;
        };
        let has_stalled = longest_gap(history, hold.agent, acquired, dismissed) > patience;
        if has_stalled {
            stalls.push(format!(
                "before {dismissed:.0?}, no renewal at {} succeeded for {patience:?}",
                name(hold.agent)
            ));
        }
    }
    stalls.dedup();
    [violations, stalls].concat()
}

/// The number of holders that lost their lock because renewals could not get through in time.
pub fn excused_losses(history: &History) -> usize {
    let losses = history
        .holds
        .iter()
        .filter_map(|hold| Loss::of(history, hold));
    losses.filter(|loss| loss.is_excused).count()
}

/// The loss of a lock that no operator had taken away.
struct Loss {
    at: Duration,
    is_excused: bool,
}

impl Loss {
    fn of(history: &History, hold: &Hold) -> Option<Self> {
        let at = hold.stopped?;
        if hold.deletion.is_some_and(|deletion| deletion.called <= at) {
            return None;
        }
        // Anything that happened more than a lease earlier cannot be the cause.
        let since = at.saturating_sub(hold.lease).max(hold.started);
        // A lease counts from the request that opens the session. That is a write, so it can use up
        // the time for the first renewal even while renewals get through.
        let acquired = hold.acquired?;
        let was_opened_slowly = acquired > hold.started + hold.lease / 3;
        let is_first_lease = at < acquired + hold.lease * 2 / 3;
        let is_excused =
            was_opened_slowly && is_first_lease || !renewals_get_through(history, hold, since, at);
        Some(Self { at, is_excused })
    }
}

fn needless_loss(history: &History, hold: &Hold) -> Option<String> {
    let loss = Loss::of(history, hold).filter(|loss| !loss.is_excused)?;
    Some(format!(
        "at {:.2?}, {} at {} lost its lock, although renewals got through",
        loss.at,
        hold.holder,
        name(hold.agent)
    ))
}

fn renewals_get_through(history: &History, hold: &Hold, from: Duration, to: Duration) -> bool {
    longest_gap(history, hold.agent, from, to) <= hold.lease / GAPS_PER_LEASE
}

/// The longest time without a successful renewal at this agent.
fn longest_gap(history: &History, agent: usize, from: Duration, to: Duration) -> Duration {
    let successes = history
        .renewals
        .iter()
        .filter(|renewal| renewal.agent == agent)
        .map(|renewal| renewal.returned);
    super::longest_gap(successes, from, to)
}
