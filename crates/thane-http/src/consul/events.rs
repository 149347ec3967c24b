//! `/v1/event/…`: the cluster's user events, including those sent with `thane event`.

mod id;
mod recent;
mod target;
#[cfg(test)]
mod tests;

use std::time::Duration;

use axum::Router;
use axum::routing::{get, put};
use serde::Serialize;
use thane::access::{Kind, Need};
use thane::{Coalesce, CommandError};
use tokio::time::{Instant, timeout_at};

use self::id::EventId;
use self::recent::Progress;
pub(crate) use self::recent::Recent;
pub use self::target::event_for;
use self::target::{Target, fired};
use super::blocking::{self, Changes};
use crate::error::Reply;
use crate::params::{ApiRequest, Content, ensure_given};
use crate::{Api, ApiError};

/// How long a query waits for the event that its index refers to, if that event has not reached
/// this member. The delay also keeps a client that alternates between members from spinning.
const CATCH_UP: Duration = Duration::from_secs(1);
/// The event with which `consul exec` starts a job. That command reports success if no agent
/// responds to the event.
const REMOTE_EXEC: &str = "_rexec";

pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/v1/event/fire/", put(fire))
        .route("/v1/event/fire/{*name}", put(fire))
        .route("/v1/event/list", get(list))
}

/// An event in Consul's format.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Fired {
    #[serde(rename = "ID")]
    id: EventId,
    name: String,
    payload: Option<String>,
    #[serde(flatten)]
    target: Target,
    version: u8,
    #[serde(rename = "LTime")]
    ltime: u64,
}

async fn fire(
    ApiRequest {
        api,
        principal,
        name,
        params,
    }: ApiRequest,
    Content(payload): Content,
) -> Reply {
    ensure_given(&name, "name")?;
    principal.require(Need::send_event(&name))?;
    if name == REMOTE_EXEC {
        let text = "Thane has no remote execution: to run a command on other members, use thane \
                    query with an event handler";
        return Err(ApiError::not_implemented(text));
    }
    let target = Target::read(&params)?;
    let (sent_name, sent) = target.enclose(&name, payload.clone())?;
    let sending = api
        .node()
        .user_event(&sent_name, sent.clone(), Coalesce::No);
    let ltime = sending.await.map_err(|refused| match refused {
        CommandError::UserEventTooLarge { .. }
        | CommandError::EncodedUserEventTooLarge { .. }
        | CommandError::NeverFits { .. } => ApiError::too_large(refused.to_string()),
        other => ApiError::internal(other),
    })?;
    blocking::json(&fired(&sent_name, &sent, ltime))
}

/// Unlike other indexes, an event's index is fixed by its [ID](id), so this query does not use
/// [`blocking::respond`].
async fn list(
    ApiRequest {
        api,
        principal,
        params,
        ..
    }: ApiRequest,
) -> Reply {
    let name = params.get("name").unwrap_or_default();
    let known = blocking::known_index(&params)?;
    let start = Instant::now();
    let wait = blocking::wait(&params)?;
    let is_wanted =
        |event: &str| (name.is_empty() || event == name) && principal.sees(Kind::Event, event);
    let mut changes = api.events().watch();
    loop {
        let listing = api.events().list(is_wanted, known);
        let deadline = match listing.progress {
            Progress::Advanced => start,
            Progress::Unchanged => start + wait,
            Progress::Unknown => start + wait.min(CATCH_UP),
        };
        if Instant::now() >= deadline {
            let mut response = blocking::json(&listing.events)?;
            blocking::add_index(response.headers_mut(), listing.index);
            return Ok(response);
        }
        drop(listing);
        _ = timeout_at(deadline, Changes::changed(&mut changes)).await;
    }
}
