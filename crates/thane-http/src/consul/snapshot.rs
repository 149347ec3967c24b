//! `/v1/snapshot`, which `consul snapshot save` and `restore` use. The application that hosts the
//! node provides the backups.

use axum::Router;
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use axum::routing::get;
use thane::access::{Level, Need};

use super::blocking;
use crate::error::Reply;
use crate::params::ApiRequest;
use crate::{Api, ApiError, Params};

/// A backup of the cluster, for `GET /v1/snapshot`.
#[derive(Debug)]
pub struct Snapshot {
    /// The revision of its consistent keys.
    pub index: u64,
    /// The file, in Consul's archive format.
    pub file: Body,
}

pub(crate) fn routes() -> Router<Api> {
    Router::new().route("/v1/snapshot", get(save).put(restore))
}

async fn save(
    ApiRequest {
        api,
        principal,
        params,
        ..
    }: ApiRequest,
) -> Reply {
    require_own_datacenter(&api, &params)?;
    principal.require_all(&Need::backup(Level::Read))?;
    let Snapshot { index, file } = api.control().save_snapshot(params.has("stale")).await?;
    let mut response = ([(CONTENT_TYPE, "application/x-gzip")], file).into_response();
    blocking::add_index(response.headers_mut(), index.max(1));
    Ok(response)
}

async fn restore(
    ApiRequest {
        api,
        principal,
        params,
        ..
    }: ApiRequest,
    file: Body,
) -> Result<(), ApiError> {
    require_own_datacenter(&api, &params)?;
    principal.require_all(&Need::backup(Level::Write))?;
    api.control().restore_snapshot(file).await
}

/// Backups are too large to forward to another cell, and ignoring `dc` would overwrite the wrong
/// cluster.
fn require_own_datacenter(api: &Api, params: &Params) -> Result<(), ApiError> {
    match api.named_datacenter(params) {
        Some(name) => Err(ApiError::bad_request(format!(
            "Snapshots are not forwarded to datacenter {name:?}; send the request to one of its \
             agents"
        ))),
        None => Ok(()),
    }
}
