//! The state machine of one check: which results change its state, and what happens when no result
//! arrives.

use std::time::Duration;

use thane::Time;
use thane::services::Health;

use crate::definition::check::DEREGISTER_AFTER_MIN;
use crate::definition::{CheckDefinition, Probe};

/// Maximum number of consecutive probes that may fail to run without counting as failures. A brief
/// shortage in the agent should not take every service out of rotation, but an unconfirmed state
/// must not last.
const NOT_RUN_MAX: u32 = 2;

/// An event triggered by a timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Due {
    /// The application has not reported within the TTL.
    Expired,
    /// The check has been critical for so long that its service must be deregistered.
    Deregister,
}

/// The consequence of a probe that could not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NotRun {
    /// The state is unchanged, and the probe should be retried without waiting for the interval.
    Retry,
    /// The attempt counts as a failure. Contains the result of [`CheckState::probed`].
    Failed(Option<Health>),
}

/// The state of a check, without its output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CheckState {
    health: Health,
    /// Whether `health` is a result rather than the initial state. The first result ignores the
    /// thresholds.
    has_result: bool,
    /// The current streak of consecutive failures or successes.
    streak: Streak,
    /// Whether the warning state was caused by failed probes, in which case recovery takes
    /// `success_before_passing` successes.
    is_degraded: bool,
    /// The number of consecutive probes that could not run.
    not_run: u32,
    /// When the service was first observed to be critical, in the current critical period.
    critical_since: Option<Time>,
    ttl: Ttl,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Streak {
    Successes(u32),
    Failures(u32),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ttl {
    None,
    Until(Time),
    Expired,
}

impl Ttl {
    fn starting(check: &CheckDefinition, now: Time) -> Self {
        match check.probe {
            Probe::Ttl(ttl) => Self::Until(now + ttl),
            _ => Self::None,
        }
    }

    fn expires(self) -> Option<Time> {
        match self {
            Self::Until(at) => Some(at),
            Self::None | Self::Expired => None,
        }
    }
}

impl CheckState {
    pub(super) fn new(
        check: &CheckDefinition,
        health: Health,
        has_result: bool,
        now: Time,
    ) -> Self {
        Self {
            health,
            has_result,
            streak: Streak::Successes(0),
            is_degraded: false,
            not_run: 0,
            critical_since: (has_result && health == Health::Critical).then_some(now),
            ttl: Ttl::starting(check, now),
        }
    }

    /// Records the result of a probe. Returns the state to publish with the probe's output, or
    /// `None` if a threshold is not yet reached.
    pub(super) fn probed(
        &mut self,
        check: &CheckDefinition,
        result: Health,
        now: Time,
    ) -> Option<Health> {
        self.not_run = 0;
        self.count(check, result, now)
    }

    /// Records that the agent could not run a probe.
    pub(super) fn not_run(&mut self, check: &CheckDefinition, now: Time) -> NotRun {
        self.not_run = self.not_run.saturating_add(1);
        if self.not_run <= NOT_RUN_MAX {
            return NotRun::Retry;
        }
        NotRun::Failed(self.count(check, Health::Critical, now))
    }

    /// Records that a probe timed out waiting for a slot. The state has been unconfirmed for a long
    /// time, so this counts as an immediate failure.
    pub(super) fn starved(&mut self, check: &CheckDefinition, now: Time) -> Option<Health> {
        self.not_run = NOT_RUN_MAX + 1;
        self.count(check, Health::Critical, now)
    }

    fn count(&mut self, check: &CheckDefinition, result: Health, now: Time) -> Option<Health> {
        self.streak = match (self.streak, result) {
            (Streak::Failures(count), Health::Critical) => {
                Streak::Failures(count.saturating_add(1))
            }
            (Streak::Successes(_), Health::Critical) => Streak::Failures(1),
            (Streak::Successes(count), _) => Streak::Successes(count.saturating_add(1)),
            (Streak::Failures(_), _) => Streak::Successes(1),
        };
        let options = &check.options;
        let is_critical = self.health == Health::Critical;
        let health = match self.streak {
            _ if !self.has_result => result,
            Streak::Failures(count) if is_critical || count >= check.failures_before_critical => {
                result
            }
            Streak::Failures(count) => options
                .failures_before_warning
                .filter(|threshold| count >= *threshold)
                .map(|_| Health::Warning)?,
            Streak::Successes(count) => {
                let is_recovering = is_critical || self.is_degraded;
                (!is_recovering || count >= check.success_before_passing).then_some(result)?
            }
        };
        self.is_degraded = health != result;
        self.set(health, now);
        Some(health)
    }

    /// Records an application's report, which takes effect immediately.
    pub(super) fn reported(&mut self, check: &CheckDefinition, health: Health, now: Time) {
        self.set(health, now);
        self.ttl = Ttl::starting(check, now);
    }

    /// Adopts a state that was determined elsewhere, such as the health of an aliased service.
    pub(super) fn follow(&mut self, health: Health, now: Time) {
        if !self.has_result || self.health != health {
            self.set(health, now);
        }
    }

    fn set(&mut self, health: Health, now: Time) {
        self.health = health;
        self.has_result = true;
        let since = self.critical_since.unwrap_or(now);
        // A service that cannot be probed may be healthy, and would stay deregistered after the
        // agent's problem is fixed.
        let is_seen_critical = health == Health::Critical && self.not_run <= NOT_RUN_MAX;
        self.critical_since = is_seen_critical.then_some(since);
    }

    /// Records that the process was paused until now. Applications could not report during the
    /// pause, so they get a full TTL.
    pub(super) fn resumed(&mut self, check: &CheckDefinition, paused: Duration, now: Time) {
        if self.ttl.expires().is_some() {
            self.ttl = Ttl::starting(check, now);
        }
        if let Some(since) = &mut self.critical_since {
            *since = (*since + paused).min(now);
        }
    }

    /// Shortens the first TTL to the time that remained from the previous run.
    pub(super) fn expire_by(&mut self, latest: Time) {
        if let Ttl::Until(at) = &mut self.ttl {
            *at = latest.min(*at);
        }
    }

    pub(super) fn is_expired(&self) -> bool {
        self.ttl == Ttl::Expired
    }

    /// The next time at which [`CheckState::poll`] returns an event.
    pub(super) fn deadline(&self, check: &CheckDefinition) -> Option<Time> {
        self.ttl
            .expires()
            .into_iter()
            .chain(self.deregister_at(check))
            .min()
    }

    /// Returns an event that has become due. If the service still exists, its deregistration is
    /// requested again after the same delay.
    pub(super) fn poll(&mut self, check: &CheckDefinition, now: Time) -> Option<Due> {
        if self.ttl.expires().is_some_and(|at| at <= now) {
            self.ttl = Ttl::Expired;
            self.set(Health::Critical, now);
            return Some(Due::Expired);
        }
        if self.deregister_at(check).is_some_and(|at| at <= now) {
            self.critical_since = Some(now);
            return Some(Due::Deregister);
        }
        None
    }

    fn deregister_at(&self, check: &CheckDefinition) -> Option<Time> {
        let after = check
            .deregister_after
            .filter(|after| !after.is_zero() && check.service_id.is_some())?;
        Some(self.critical_since? + after.max(DEREGISTER_AFTER_MIN))
    }
}

#[cfg(test)]
mod tests;
