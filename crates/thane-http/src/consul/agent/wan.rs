//! `/v1/agent/members?wan`: lists each cell's contacts (the members that other cells call) in place
//! of Consul's servers.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use thane::access::{Kind, Principal};
use thane::{Member, Status};

use super::member_entry;
use crate::{Api, ApiError};

/// Maximum time to wait for a cell before its contacts are listed as failed.
const PING_TIMEOUT: Duration = Duration::from_secs(4);

/// Lists contacts as `NAME.CELL`. Members of other cells are not monitored, so each contact is
/// listed with the status of its cell.
pub(super) async fn members(api: &Api, principal: &Principal) -> Result<Vec<Value>, ApiError> {
    let node = api.node();
    let cells = api.node().cells();
    let Some(own) = cells.own() else {
        return Ok(Vec::new());
    };
    let others = cells
        .all()
        .await
        .map_err(ApiError::internal)?
        .into_iter()
        .filter(|cell| *cell != own.name);
    let mut pings = cells.ping(others, PING_TIMEOUT);
    let mut reachable = BTreeSet::new();
    while let Some((cell, pong)) = pings.next().await {
        reachable.extend(pong.is_ok().then_some(cell));
    }
    let local = node.local_member().await;
    let mut entries = Vec::new();
    for cell in cells.list() {
        for contact in cell
            .summary
            .contacts
            .iter()
            .filter(|contact| principal.sees(Kind::Node, &contact.name))
        {
            let status = if cell.name == own.name {
                node.member(&contact.name)
                    .await
                    .map_or(Status::Left, |member| member.status)
            } else if reachable.contains(&cell.name) {
                Status::Alive
            } else {
                Status::Failed
            };
            let name = format!("{}.{}", contact.name, cell.name).into();
            let member = Member {
                name,
                addr: contact.addr,
                status,
                meta: bytes::Bytes::new(),
                ..local.clone()
            };
            let mut entry = member_entry(api, &member, &[]);
            entry["Tags"]["dc"] = cell.name.as_str().into();
            entry["Tags"]["role"] = "consul".into();
            entries.push(entry);
        }
    }
    Ok(entries)
}
