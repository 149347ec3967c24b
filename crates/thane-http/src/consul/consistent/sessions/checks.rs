//! Invalidates this agent's sessions when their health checks fail. The Raft leader watches the
//! health of the member itself.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;

use thane::consistent::{ConsistentKv, Session, SessionId};
use thane_services::FailureMark;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::MEMBER_CHECK;
use crate::{Api, Parts};

/// Maximum time between two scans. A scan also finds sessions that another agent created for a
/// check that was already critical.
const SCAN: Duration = Duration::from_millis(500);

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

/// Runs until the API is dropped.
pub(in crate::consul) async fn watch_checks(api: Weak<Parts>) {
    let Some(mut failures) = api.upgrade().map(|api| Api(api).registry().failures()) else {
        return;
    };
    let Some(kv) = replica(&api).await else {
        return;
    };
    // Dropping this stops the task.
    let mut upkeep = JoinSet::new();
    if let Some(api) = api.upgrade() {
        upkeep.spawn(
            api.node
                .services()
                .prepared_queries()
                .run_upkeep(kv.clone()),
        );
    }
    let mut scanned = FailureMark::default();
    // Keep each session in this set until it is gone, because its check may recover while the
    // voters are unavailable.
    let mut invalid = BTreeSet::new();
    let mut requests = JoinSet::new();
    while let Some(api) = api.upgrade().map(Api) {
        let mark = std::mem::replace(&mut scanned, *failures.borrow_and_update());
        let bound: Vec<(SessionId, Session)> = kv.read(|store| {
            invalid.retain(|id| store.session(*id).is_some());
            let own = store
                .sessions()
                .filter(|(_, session)| session.member == api.node().name());
            let bound =
                own.filter(|(_, session)| session.checks.iter().any(|check| check != MEMBER_CHECK));
            bound.map(|(id, session)| (id, session.clone())).collect()
        });
        while requests.try_join_next().is_some() {}
        let mut due = if requests.is_empty() {
            invalid.clone()
        } else {
            BTreeSet::new()
        };
        for (id, session) in bound {
            if let Some(check) = failed_check(&api, &session, mark)
                && invalid.insert(id)
            {
                tracing::info!(target: "thane::http", kind = "session_ended", "Invalidating session {id}: its check {check} turned critical or was removed");
                due.insert(id);
            }
        }
        for id in due {
            let kv = kv.clone();
            requests.spawn(async move { kv.end_session(id).await });
        }
        drop(api);
        _ = timeout(SCAN, failures.changed()).await;
    }
}

/// Loads the consistent keys without waiting for a client to use them: sessions from before a
/// restart depend on this agent's checks too.
async fn replica(api: &Weak<Parts>) -> Option<ConsistentKv> {
    loop {
        let node = api.upgrade()?.node.clone();
        if let Ok(kv) = node.consistent_kv().await {
            return Some(kv);
        }
        tokio::time::sleep(SCAN).await;
    }
}
