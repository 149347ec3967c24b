//! Runs the probes that the schedule starts, and applies their results.

use std::sync::Arc;
use std::time::Duration;

use thane::Time;
use thane::services::Health;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::probe::{Outcome, Probes};
use super::schedule::Turn;
use super::slots::Pace;
use crate::registry::expiry::UPTIME_INTERVAL;
use crate::registry::{RegistryError, Shared};

/// The interval between attempts to save services whose latest state is not on disk.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum pause between two writes of renewed expiries.
const SAVE_PAUSE_MIN: Duration = Duration::from_millis(250);
/// The pause is also at least this many times the duration of the last write, so that a slow disk
/// does not block checks and reports.
const SAVE_PAUSE_FACTOR: u32 = 10;
/// How long the driver sleeps when nothing is scheduled.
const IDLE: Duration = Duration::from_secs(3600);
/// The prefix of a check's output once its TTL has expired.
const EXPIRED: &str = "TTL expired";

/// The result of a probe.
#[derive(Debug)]
struct Ended {
    check: String,
    generation: u64,
    outcome: Outcome,
    pace: Pace,
}

/// Runs all checks until the node stops.
pub(crate) async fn run(shared: Arc<Shared>, tls: super::CheckTls) {
    let probes = Probes::with_tls(tls);
    let mut running = JoinSet::new();
    let mut caught_up = None;
    let mut save_at = Time::ZERO;
    let mut uptime_at = Time::ZERO;
    loop {
        let now = shared.now();
        let Turn {
            expired,
            deregistered,
            next,
        } = shared.state().schedule.turn(now, |start| {
            let probes = probes.clone();
            running.spawn(async move {
                let mut pace = start.pace;
                let outcome = probes.run(&start.spec, &mut pace).await;
                Ended {
                    check: start.check,
                    generation: start.generation,
                    outcome,
                    pace,
                }
            })
        });
        if !expired.is_empty() {
            log(shared.expire(&expired).await);
        }
        if !deregistered.is_empty() {
            log(shared.remove_critical(&deregistered).await);
        }
        if uptime_at <= now {
            uptime_at = now + UPTIME_INTERVAL;
            shared.state().record_uptime();
        }
        let has_renewed = || !shared.state().renewed.is_empty();
        if save_at <= now && has_renewed() {
            let began = shared.now();
            uptime_at = began + UPTIME_INTERVAL;
            shared.save_expiries().await;
            let ended = shared.now();
            save_at = ended + (ended.since(began) * SAVE_PAUSE_FACTOR).max(SAVE_PAUSE_MIN);
        }
        let next = next.into_iter().chain(has_renewed().then_some(save_at));
        let is_behind = !shared.state().behind.is_empty();
        let catch_up_at = is_behind.then(|| caught_up.map_or(now, |at| at + CATCH_UP_INTERVAL));
        if catch_up_at.is_some_and(|at| at <= now) {
            caught_up = Some(now);
            log(shared.catch_up().await);
        }
        let next = next.chain(catch_up_at.filter(|at| *at > now)).min();
        let wait = next.map_or(IDLE, |at| at.since(shared.now()));
        tokio::select! {
            () = shared.stopped() => return,
            () = sleep(wait) => {}
            () = shared.rescheduled.notified() => {}
            Some(ended) = running.join_next() => {
                // Results that arrive together are applied as one change.
                let mut all: Vec<_> = ended.into_iter().collect();
                while let Some(ended) = running.try_join_next() {
                    all.extend(ended);
                }
                log(shared.conclude(all).await);
            }
        }
    }
}

fn log(result: Result<(), RegistryError>) {
    if let Err(error) = result {
        tracing::warn!(target: "thane::services", "failed to save the state of a check, will retry: {error}");
    }
}

impl Shared {
    async fn conclude(self: &Arc<Self>, all: Vec<Ended>) -> Result<(), RegistryError> {
        let now = self.now();
        let mut counting = Vec::new();
        {
            let mut state = self.state();
            for Ended {
                check,
                generation,
                outcome,
                pace,
            } in all
            {
                state.schedule.set_pace(&check, generation, pace);
                if let Some(reason) = outcome.reason_not_run()
                    && let Some(suppressed) = state.probes_not_run.record(now)
                {
                    tracing::warn!(target: "thane::services", suppressed, "could not run the check {check:?}, which fails if this continues: \
                         {reason}");
                }
                if let Some((health, output)) =
                    state.schedule.probed(&check, generation, outcome, now)
                {
                    counting.push((check, health, output));
                }
            }
        }
        self.change_soon(|draft| {
            for (check, health, output) in counting {
                draft.set_result(&check, health, output);
            }
            Ok(())
        })
        .await
    }

    /// Marks checks as critical if their TTL expired while the agent was not running.
    pub(crate) async fn expire_overdue(self: &Arc<Self>) {
        let expired = self.state().schedule.expire_overdue(self.now());
        if !expired.is_empty() {
            log(self.expire(&expired).await);
        }
    }

    async fn expire(self: &Arc<Self>, checks: &[String]) -> Result<(), RegistryError> {
        self.change_soon(|draft| {
            // A report may have arrived in the meantime.
            for check in checks
                .iter()
                .filter(|check| draft.schedule().is_expired(check))
                .filter(|check| !draft.has_lost_owner(check))
                .collect::<Vec<_>>()
            {
                let previous = draft.output(check).unwrap_or_default();
                let output = match previous {
                    "" => EXPIRED.to_owned(),
                    previous if previous.starts_with(EXPIRED) => previous.to_owned(),
                    previous => {
                        format!("{EXPIRED} (last output before timeout follows): {previous}")
                    }
                };
                draft.set_result(check, Health::Critical, super::shortened(output));
            }
            Ok(())
        })
        .await
    }
}
