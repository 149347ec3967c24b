//! Invalidates this agent's sessions when their health checks fail. The Raft leader watches the
//! health of the member itself.
//!
//! Any agent can bind a session to these checks, and a session outlives a restart. An agent without
//! a full replica therefore asks the voters for its sessions whenever one of them may be invalid.

use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use thane::Node;
use thane::calls::{BOUND_SESSION_SERVICE, CallError};
use thane::consistent::{ConsistentError, ConsistentKv, Part, Session, SessionId, Usage, Why};
use thane::task::boxed;
use thane_services::FailureMark;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::MEMBER_CHECK;
use crate::{Api, ApiError, Parts};

/// The time between two scans of a full replica, and before a failed scan is repeated.
const SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum time between two scans that ask the voters, so that a burst of failures shares one.
const LOOKUP_GAP: Duration = Duration::from_millis(100);
/// Maximum time between two such scans. It only matters if a session's creator has not
/// [reported](tell_member) it, and each costs an idle agent two handshakes.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(600);
/// On an agent without checks, that time doubles up to this limit. A session can then only be bound to
/// a check that was removed, which becomes less likely as the news of the removal spreads.
const LOOKUP_INTERVAL_MAX: Duration = Duration::from_hours(24);
const TELL_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a check of the session that has been critical or missing since `mark`. Only the
/// session's own member has this information.
pub(super) fn failed_check<'a>(
    api: &Api,
    session: &'a Session,
    mark: FailureMark,
) -> Option<&'a str> {
    if session.member != api.node().name() {
        return None;
    }
    let mut checks = session
        .checks
        .iter()
        .map(String::as_str)
        .filter(|check| *check != MEMBER_CHECK);
    checks.find(|check| api.registry().has_failed_since(check, mark))
}

/// Tells a new session's member to scan, because one of the session's checks may already be critical.
/// Fails if that member would never end the session.
pub(super) async fn tell_member(node: &Node, session: &Session) -> Result<(), ApiError> {
    let member = &session.member;
    if member == node.name() || session.checks.iter().all(|check| check == MEMBER_CHECK) {
        return Ok(());
    }
    let call = node.call_service(member, BOUND_SESSION_SERVICE, Bytes::new(), TELL_TIMEOUT);
    match call.await {
        Err(CallError::NoService(_)) => Err(ApiError::internal(format!(
            "The agent '{member}' does not watch the checks of sessions; give it an HTTP address \
             and kv = \"consistent\", or bind the session only to {MEMBER_CHECK}"
        ))),
        // A member that has missed the call scans again later.
        _ => Ok(()),
    }
}

/// Runs until the API is dropped.
pub(in crate::consul) async fn watch_checks(api: Weak<Parts>) {
    let Some(first) = api.upgrade().map(Api) else {
        return;
    };
    let mut failures = first.registry().failures();
    let mut reports = first.node().answer_calls(BOUND_SESSION_SERVICE);
    // Dropping this stops the task.
    let mut upkeep = JoinSet::new();
    let queries = first.node().services().prepared_queries();
    upkeep.spawn(boxed(queries.run_upkeep_with_full_replica()));
    drop(first);

    let mut scanned = FailureMark::default();
    let mut lookup_due = Instant::now();
    let mut interval = Duration::ZERO;
    while let Some(node) = api.upgrade().map(|api| api.node.clone()) {
        let mark = *failures.borrow_and_update();
        let replica = node.consistent_kv_if_there();
        let asks_voters = replica.is_none() && Instant::now() >= lookup_due;
        if replica.is_some() || asks_voters {
            // After an error, the next scan covers these failures too. A check may recover while the
            // voters are unavailable.
            if Box::pin(scan(&api, &node, replica, scanned)).await.is_ok() {
                if asks_voters {
                    interval = next_interval(interval, mark != scanned || has_checks(&api));
                    lookup_due = Instant::now() + interval;
                }
                scanned = mark;
            } else {
                sleep(SCAN_INTERVAL).await;
            }
        }
        drop(node);
        if asks_voters {
            sleep(LOOKUP_GAP).await;
        }
        tokio::select! {
            biased;
            Ok(()) = failures.changed() => lookup_due = Instant::now(),
            Some(report) = reports.next() => {
                report.answer(Bytes::new());
                lookup_due = Instant::now();
            }
            () = sleep(SCAN_INTERVAL) => {}
        }
    }
}

/// Returns the time until the next lookup. `uses_checks` is whether the agent has checks, or has just
/// removed its last one.
fn next_interval(last: Duration, uses_checks: bool) -> Duration {
    if uses_checks {
        LOOKUP_INTERVAL
    } else {
        (2 * last).clamp(LOOKUP_INTERVAL, LOOKUP_INTERVAL_MAX)
    }
}

fn has_checks(api: &Weak<Parts>) -> bool {
    api.upgrade()
        .is_some_and(|api| !Api(api).registry().checks().is_empty())
}

/// Ends the sessions that have a check that has failed since `mark`.
async fn scan(
    api: &Weak<Parts>,
    node: &Node,
    replica: Option<ConsistentKv>,
    mark: FailureMark,
) -> Result<(), ConsistentError> {
    let kv = match replica {
        Some(kv) => kv,
        None => look_up(node).await?,
    };
    let invalid = api
        .upgrade()
        .map(|api| invalid_sessions(&Api(api), &kv, mark));
    let mut requests = JoinSet::new();
    for (id, check) in invalid.unwrap_or_default() {
        let kv = kv.clone();
        requests.spawn(async move { end(&kv, id, &check).await });
    }
    requests.join_all().await.into_iter().collect()
}

async fn look_up(node: &Node) -> Result<ConsistentKv, ConsistentError> {
    let parts = [Part::SessionsOf(node.name().into())];
    let kv = node.consistent_parts(&parts, Usage::Internal).await?;
    kv.catch_up().await?;
    Ok(kv)
}

/// Returns this member's sessions that must end, each with the check that has failed.
fn invalid_sessions(api: &Api, kv: &ConsistentKv, mark: FailureMark) -> Vec<(SessionId, String)> {
    let bound: Vec<_> = kv.read(|store| {
        let own = store.sessions_of(api.node().name());
        let bound = own.filter(|(_, it)| it.checks.iter().any(|check| check != MEMBER_CHECK));
        bound.map(|(id, session)| (id, session.clone())).collect()
    });
    let with_check = |(id, session): &(SessionId, Session)| {
        Some((*id, failed_check(api, session, mark)?.to_owned()))
    };
    bound.iter().filter_map(with_check).collect()
}

async fn end(kv: &ConsistentKv, id: SessionId, check: &str) -> Result<(), ConsistentError> {
    match kv.end_session(id).await {
        Ok(()) => {
            tracing::info!(target: "thane::http", kind = "session_ended", "Invalidating session {id}: its check {check} turned critical or was removed");
            Ok(())
        }
        Err(error) if matches!(error.refusal(), Some(Why::NoSession(_))) => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::iter::successors;

    use super::*;

    #[test]
    fn lookups_become_rare_only_while_the_agent_has_no_checks() {
        let without_checks = |last: &Duration| Some(next_interval(*last, false));
        let intervals = successors(Some(Duration::ZERO), without_checks).skip(1);
        let minutes: Vec<_> = intervals.map(|it| it.as_secs() / 60).take(10).collect();
        assert_eq!(minutes, [10, 20, 40, 80, 160, 320, 640, 1280, 1440, 1440]);

        assert_eq!(next_interval(LOOKUP_INTERVAL_MAX, true), LOOKUP_INTERVAL);
    }
}
