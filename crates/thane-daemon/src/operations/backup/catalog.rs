//! Keeps an agent without services from saving a backup that omits the cluster's external services and
//! prepared queries, which only members with services have.

use std::time::Duration;

use bytes::Bytes;
use thane::calls::CATALOG_RECORDS_SERVICE;
use thane::services::{external, prepared};
use thane::{Error, Node, Status, presence};

/// The response of a current replica that has no such records. After any other response, they may exist.
const NO_RECORDS: &[u8] = b"none";
/// Maximum number of members to query. All have the same records, so one response is enough.
const ASKED_MAX: usize = 3;
/// It allows for a handshake on a slow line.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Responds to [`ensure_nothing_is_omitted`] on other members, until the node stops.
pub(crate) async fn report_catalog_records(node: Node) {
    let mut calls = node.answer_calls(CATALOG_RECORDS_SERVICE);
    while let Some(call) = calls.next().await {
        let system = node.system();
        let has_records = [external::PREFIX, prepared::PREFIX]
            .iter()
            .any(|prefix| !system.list_after(prefix, None, 1).is_empty());
        let is_empty = system.freshness() == thane::Freshness::Current && !has_records;
        call.answer(if is_empty { NO_RECORDS } else { &[] });
    }
}

/// Fails unless the other members have no such records either.
pub(super) async fn ensure_nothing_is_omitted(node: &Node) -> Result<(), Error> {
    let mut members = presence::members_with_catalog(node).await;
    members.sort_by_key(|member| member.status != Status::Alive);
    let Some(first) = members.first() else {
        return Ok(());
    };
    for member in members.iter().take(ASKED_MAX) {
        let name = &member.name;
        let call = node.call_service(name, CATALOG_RECORDS_SERVICE, Bytes::new(), CALL_TIMEOUT);
        if call.await.is_ok_and(|response| response == NO_RECORDS) {
            return Ok(());
        }
    }
    Err(Error::disabled(format!(
        "services are disabled on this agent, so its backup would omit the cluster's external \
         services and prepared queries; use an agent with services, such as '{}', or save the rest \
         with -stale",
        first.name
    )))
}
