//! Schedules when each check runs, when it expires, and when its service is deregistered.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use thane::Time;
use thane::services::Health;
use tokio::task::AbortHandle;

use super::output::shortened;
use super::probe::{Outcome, STARVED};
use super::slots::Pace;
use super::state::{CheckState, Due, NotRun};
use crate::definition::check::INTERVAL_MIN;
use crate::definition::{CheckDefinition, Probe};
use crate::registry::Defined;

/// A new check first runs within this time, so that a service becomes discoverable soon after it is
/// registered or the agent restarts.
const SOON: Duration = Duration::from_secs(1);
/// The delay before a probe that could not run is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum time between scheduler turns while there are TTL checks, so that a process pause is
/// detected.
const PULSE: Duration = Duration::from_secs(1);
/// A turn that is this late indicates that the process was paused or starved of CPU time.
const LATE: Duration = Duration::from_secs(1);

/// All checks of this member that have a definition.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    checks: BTreeMap<String, Scheduled>,
    /// The next deadline of each check.
    due: BTreeSet<(Time, String)>,
    /// How many checks have a TTL.
    with_ttl: usize,
    /// The scheduled time of the next turn.
    next_turn: Option<Time>,
    /// The generation number of the most recent definition.
    generation: u64,
}

#[derive(Debug)]
struct Scheduled {
    spec: Arc<CheckDefinition>,
    state: CheckState,
    /// Distinguishes results that belong to an earlier definition.
    generation: u64,
    /// When the next probe begins.
    probe_at: Option<Time>,
    /// When the second probe begins. The time is random, which spreads the probes of all checks
    /// over their interval.
    second_at: Option<Time>,
    probing: Option<AbortHandle>,
    pace: Pace,
    /// The check's key in [`Schedule::due`].
    due_at: Option<Time>,
}

/// A probe to start.
#[derive(Debug, Clone)]
pub(super) struct Start {
    pub(super) check: String,
    pub(super) generation: u64,
    pub(super) spec: Arc<CheckDefinition>,
    pub(super) pace: Pace,
}

/// The events of a turn, other than the probes that it starts.
#[derive(Debug, Default)]
pub(super) struct Turn {
    /// Checks whose TTL has expired.
    pub(super) expired: Vec<String>,
    /// Services that were critical for too long.
    pub(super) deregistered: Vec<String>,
    /// Returns the time of the next turn.
    pub(super) next: Option<Time>,
}

impl Schedule {
    /// Adds or updates a check. It restarts if its definition has changed.
    pub(crate) fn set(&mut self, defined: &Defined, health: Health, now: Time) {
        let definition = &defined.spec;
        let Some(id) = &definition.id else { return };
        if let Some(check) = self
            .checks
            .get_mut(id)
            .filter(|check| check.spec == defined.spec)
        {
            if defined.has_result {
                check.state.follow(health, now);
                self.plan(id);
            }
            return;
        }
        self.remove(id);
        let interval = definition.interval.max(INTERVAL_MIN);
        let is_probed = !matches!(definition.probe, Probe::Ttl(_) | Probe::Alias { .. });
        self.generation += 1;
        self.with_ttl += usize::from(matches!(definition.probe, Probe::Ttl(_)));
        let mut state = CheckState::new(definition, health, defined.has_result, now);
        if let Some(remaining) = defined.remaining_ttl() {
            state.expire_by(now + remaining);
        }
        let check = Scheduled {
            spec: Arc::clone(&defined.spec),
            state,
            generation: self.generation,
            probe_at: is_probed.then(|| now + random_part(SOON)),
            second_at: Some(now + SOON + random_part(interval)),
            probing: None,
            pace: Pace::Unknown,
            due_at: None,
        };
        self.checks.insert(id.clone(), check);
        self.plan(id);
    }

    /// Removes a check, and cancels its running probe.
    pub(crate) fn remove(&mut self, id: &str) {
        let Some(check) = self.checks.remove(id) else {
            return;
        };
        if let Some(at) = check.due_at {
            self.due.remove(&(at, id.to_owned()));
        }
        if let Some(probing) = check.probing {
            probing.abort();
        }
        self.with_ttl -= usize::from(matches!(check.spec.probe, Probe::Ttl(_)));
    }

    /// Records an application's report for a TTL check.
    pub(crate) fn reported(&mut self, id: &str, health: Health, now: Time) {
        let check = self.checks.get_mut(id);
        if let Some(check) = check.filter(|check| matches!(check.spec.probe, Probe::Ttl(_))) {
            check.state.reported(&check.spec, health, now);
            self.plan(id);
        }
    }

    /// Whether a check's TTL has expired with no report since.
    pub(super) fn is_expired(&self, id: &str) -> bool {
        self.checks
            .get(id)
            .is_some_and(|check| check.state.is_expired())
    }

    /// Expires the TTLs that have run out, without starting any probe. Returns their checks.
    pub(super) fn expire_overdue(&mut self, now: Time) -> Vec<String> {
        let expired = self.checks.iter_mut().filter_map(|(id, check)| {
            (check.state.poll(&check.spec, now) == Some(Due::Expired)).then(|| id.clone())
        });
        let expired: Vec<_> = expired.collect();
        for id in &expired {
            self.plan(id);
        }
        expired
    }

    /// Records how fast a check's latest probe was.
    pub(super) fn set_pace(&mut self, id: &str, generation: u64, pace: Pace) {
        if let Some(check) = self
            .checks
            .get_mut(id)
            .filter(|check| check.generation == generation)
        {
            check.pace = pace;
        }
    }

    /// Records the outcome of a probe. Returns the state and output to publish, if they should
    /// change.
    pub(super) fn probed(
        &mut self,
        id: &str,
        generation: u64,
        outcome: Outcome,
        now: Time,
    ) -> Option<(Health, String)> {
        let check = self
            .checks
            .get_mut(id)
            .filter(|check| check.generation == generation)?;
        let failure =
            |reason: &str| shortened(format!("The agent could not run this check: {reason}"));
        let (health, output) = match outcome {
            Outcome::Result(health, output) => {
                (check.state.probed(&check.spec, health, now), output)
            }
            Outcome::Starved => (check.state.starved(&check.spec, now), failure(STARVED)),
            Outcome::NotRun(reason) => match check.state.not_run(&check.spec, now) {
                NotRun::Retry => {
                    check.probe_at = check.probe_at.min(Some(now + RETRY_DELAY));
                    (None, reason)
                }
                NotRun::Failed(health) => (health, failure(&reason)),
            },
        };
        self.plan(id);
        Some((health?, output))
    }

    /// Starts the probes that are due with `begin`, and returns the other events that are due.
    pub(super) fn turn(&mut self, now: Time, mut begin: impl FnMut(Start) -> AbortHandle) -> Turn {
        let late = self
            .next_turn
            .map_or(Duration::ZERO, |planned| now.since(planned));
        if late > LATE {
            self.resumed(late, now);
        }
        let mut turn = Turn::default();
        while self.due.first().is_some_and(|(at, _)| *at <= now) {
            let Some((_, id)) = self.due.pop_first() else {
                break;
            };
            let Some(check) = self.checks.get_mut(&id) else {
                continue;
            };
            check.due_at = None;
            match check.state.poll(&check.spec, now) {
                Some(Due::Expired) => turn.expired.push(id.clone()),
                Some(Due::Deregister) => turn.deregistered.extend(check.spec.service_id.clone()),
                None => {}
            }
            if let Some(at) = check.probe_at.filter(|at| *at <= now) {
                let interval = check.spec.interval.max(INTERVAL_MIN);
                // Keep the checks spread out, unless this check is late.
                let next = check.second_at.take().unwrap_or(at + interval);
                check.probe_at = Some(if next > now { next } else { now + interval });
                if check.probing.as_ref().is_none_or(AbortHandle::is_finished) {
                    let spec = Arc::clone(&check.spec);
                    let start = Start {
                        check: id.clone(),
                        generation: check.generation,
                        spec,
                        pace: check.pace,
                    };
                    check.probing = Some(begin(start));
                }
            }
            self.plan(&id);
        }
        let pulse = (self.with_ttl > 0).then(|| now + PULSE);
        turn.next = self
            .due
            .first()
            .map(|(at, _)| *at)
            .into_iter()
            .chain(pulse)
            .min();
        self.next_turn = turn.next;
        turn
    }

    fn resumed(&mut self, stopped: Duration, now: Time) {
        tracing::debug!(target: "thane::services", "health checks resume after a pause of {stopped:?}");
        let ids: Vec<_> = self.checks.keys().cloned().collect();
        for id in ids {
            if let Some(check) = self.checks.get_mut(&id) {
                check.state.resumed(&check.spec, stopped, now);
                // Otherwise, all overdue probes would start together.
                check.probe_at = check.probe_at.map(|at| {
                    if at < now {
                        now + random_part(SOON)
                    } else {
                        at
                    }
                });
            }
            self.plan(&id);
        }
    }

    /// Updates a check's position in `due`.
    fn plan(&mut self, id: &str) {
        let Some(check) = self.checks.get_mut(id) else {
            return;
        };
        let due_at = check
            .probe_at
            .into_iter()
            .chain(check.state.deadline(&check.spec))
            .min();
        if due_at == check.due_at {
            return;
        }
        if let Some(at) = std::mem::replace(&mut check.due_at, due_at) {
            self.due.remove(&(at, id.to_owned()));
        }
        if let Some(at) = due_at {
            self.due.insert((at, id.to_owned()));
        }
    }
}

/// A random part of a span, so that checks that are registered together do not run together.
fn random_part(span: Duration) -> Duration {
    let random = RandomState::new().hash_one(0) >> 32;
    span.mul_f64(random as f64 / f64::from(u32::MAX))
}

#[cfg(test)]
mod tests;
