//! `/v1/event/…`: user events of the cluster, those of `thane event` too.

mod recent;
mod target;
#[cfg(test)]
mod tests;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{get, put};
use serde::Serialize;
use thane::{Coalesce, CommandError};

pub(crate) use self::recent::Recent;
pub use self::target::event_for;
use self::target::{Target, fired};
use super::blocking::{self, Answer};
use crate::params::{Content, Name};
use crate::{Api, ApiError, Params};

pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/v1/event/fire/", put(fire))
        .route("/v1/event/fire/{*name}", put(fire))
        .route("/v1/event/list", get(list))
}

/// An event, as Consul has it.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Fired {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    payload: Option<String>,
    #[serde(flatten)]
    target: Target,
    version: u8,
    #[serde(rename = "LTime")]
    ltime: u64,
}

async fn fire(
    State(api): State<Api>,
    Name(name): Name,
    params: Params,
    Content(payload): Content,
) -> Result<Response, ApiError> {
    if name.is_empty() {
        return Err(ApiError::bad_request("Missing name"));
    }
    let target = Target::read(&params)?;
    let (sent_name, sent) = target.enclose(&name, payload.clone())?;
    let sending = api.node().user_event(&sent_name, sent.clone(), Coalesce::No);
    let ltime = sending.await.map_err(|refused| match refused {
        CommandError::UserEventTooLarge { .. }
        | CommandError::EncodedUserEventTooLarge { .. }
        | CommandError::NeverFits { .. } => ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, refused.to_string()),
        other => ApiError::internal(other),
    })?;
    blocking::json(&fired(&sent_name, &sent, ltime))
}

async fn list(State(api): State<Api>, params: Params) -> Result<Response, ApiError> {
    let name = params.get("name").unwrap_or_default();
    let recent = api.events();
    blocking::respond(&params, recent.watch(), || {
        let found = recent.read(name);
        // Only a new event is a change, and not that an old one has made room for another.
        Answer::json(&found.events, found.last, found.changed)
    })
    .await
}
