//! `/v1/kv`, `/v1/session` and `/v1/txn` if the voters decide all keys: with locks, compare-and-set and transactions.
//!
//! Reads are answered from this member's replica, and with `consistent` once it has all that was decided before.

mod keys;
mod sessions;
mod transactions;

use std::sync::Weak;
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use thane::consistent::{ConsistentError, ConsistentKv, ConsistentStore, Scope, Why};
use tokio::time::{Instant, timeout_at};

use super::blocking;
use crate::{Api, ApiError, Params, Parts};

/// The header that says how current an answer is.
pub(crate) const CONSISTENCY: HeaderName = HeaderName::from_static("x-consul-effective-consistency");

pub(crate) fn routes() -> Router<Api> {
    Router::new().merge(keys::routes()).merge(sessions::routes()).merge(transactions::routes())
}

/// Has the sessions of this agent end when one of their checks is critical.
pub(crate) async fn watch_checks(api: Weak<Parts>) {
    sessions::watch_checks(api).await;
}

async fn keys_of(api: &Api) -> Result<ConsistentKv, ApiError> {
    api.node().consistent_kv().await.map_err(undecided)
}

/// The answer if the voters have not decided. Clients of Consul know its beginning, and try again.
#[expect(clippy::needless_pass_by_value, reason = "it is given to `map_err`")]
fn undecided(error: ConsistentError) -> ApiError {
    match error.refusal() {
        Some(Why::NoSession(id)) => ApiError::internal(format!("invalid session \"{id}\"")),
        Some(Why::Full) => {
            ApiError::new(StatusCode::INSUFFICIENT_STORAGE, "There is no room: consistent keys take 64 MiB")
        }
        Some(why) => ApiError::bad_request(why.to_string()),
        None => ApiError::internal(format!("No cluster leader: {error}")),
    }
}

/// An answer, and what it depends on.
struct Answer {
    status: StatusCode,
    content_type: &'static str,
    body: Bytes,
}

impl Answer {
    fn json(value: &impl serde::Serialize) -> Result<Self, ApiError> {
        let body = serde_json::to_vec(value).map_err(ApiError::internal)?.into();
        Ok(Self { status: StatusCode::OK, content_type: crate::JSON, body })
    }

    const fn nothing() -> Self {
        Self { status: StatusCode::NOT_FOUND, content_type: "", body: Bytes::new() }
    }
}

/// Answers a read at once, or when something in its scope has changed after the client's index. The index of an answer is the revision of the last change there, as
/// Patroni expects it.
async fn respond(
    api: &Api,
    params: &Params,
    scope: Scope,
    read: impl Fn(&ConsistentStore) -> Result<Answer, ApiError> + Send,
) -> Result<Response, ApiError> {
    let kv = keys_of(api).await?;
    let is_consistent = params.has("consistent");
    if is_consistent {
        kv.catch_up().await.map_err(undecided)?;
    }
    let known: u64 = match params.get("index").filter(|it| !it.is_empty()).map(str::parse) {
        None => 0,
        Some(Ok(index)) => index,
        Some(Err(_)) => return Err(ApiError::bad_request("Invalid index")),
    };
    let until = Instant::now() + with_spread(blocking::wait(params)?);
    let mut changes = kv.changes(scope.clone());
    loop {
        let (answer, changed) = kv.read_scope(&scope, &read);
        let is_new = known == 0 || changed > known;
        if is_new || timeout_at(until, changes.next()).await.is_err() {
            return Ok(with_index(answer?, if is_new { changed } else { known }, is_consistent));
        }
    }
}

/// Clients that have begun together should not all return at once.
fn with_spread(wait: Duration) -> Duration {
    wait + wait / 16 * blocking::spread() / 64
}

fn with_index(Answer { status, content_type, body }: Answer, index: u64, is_consistent: bool) -> Response {
    let mut response = (status, body).into_response();
    let headers = response.headers_mut();
    headers.remove(header::CONTENT_TYPE);
    if !content_type.is_empty() {
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    }
    blocking::add_index(headers, index.max(1));
    if is_consistent {
        headers.insert(CONSISTENCY, HeaderValue::from_static("consistent"));
    }
    response
}
