//! `/v1/kv`, `/v1/session` and `/v1/txn` if the voters decide all keys: with locks, compare-and-set and transactions.
//!
//! A read sees every acknowledged write or fails, unless it asks for `stale` data, which comes straight from this member's replica.

mod keys;
mod sessions;
pub(super) mod status;
mod transactions;

use std::sync::Weak;
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use thane::Freshness;
use thane::consistent::{ConsistentError, ConsistentKv, ConsistentStore, Scope, Why};
use tokio::time::{Instant, sleep_until};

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

/// How current a response has to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// It reflects every acknowledged write. Consul has a cheaper default and a stricter `consistent`; one round trip serves both here.
    Linearizable,
    /// It comes from the local replica, unless that is older than `max_stale`.
    Stale { age_max: Duration },
}

impl Mode {
    fn read(params: &Params) -> Result<Self, ApiError> {
        let age_max = params.get("max_stale").filter(|it| !it.is_empty()).map(|text| {
            let invalid = || ApiError::bad_request(format!("Invalid max_stale value {text:?}"));
            if text == "0" { Ok(Duration::ZERO) } else { blocking::parse_duration(text).ok_or_else(invalid) }
        });
        Ok(match age_max.transpose()?.filter(|age| !age.is_zero()) {
            _ if params.has("consistent") => Self::Linearizable,
            Some(age_max) => Self::Stale { age_max },
            None if params.has("stale") => Self::Stale { age_max: Duration::MAX },
            None => Self::Linearizable,
        })
    }

    /// Returns the time since the last contact with the leader if the replica may be read as it is.
    fn accepts(self, kv: &ConsistentKv) -> Option<Duration> {
        let Self::Stale { age_max } = self else { return None };
        Some(kv.last_contact()).filter(|age| *age <= age_max && kv.freshness().is_loaded())
    }
}

/// Responds to a read immediately, or once something in its scope has changed after the client's index.
///
/// The index of a response is the revision of the last change in its scope, as Patroni expects. A blocking query that is not `stale` fails when
/// the agent loses the leader, because that is how Consul's clients learn that their lock may be gone.
async fn respond(
    api: &Api,
    params: &Params,
    scope: Scope,
    read: impl Fn(&ConsistentStore) -> Result<Answer, ApiError> + Send,
) -> Result<Response, ApiError> {
    let known: u64 = match params.get("index").filter(|it| !it.is_empty()).map(str::parse) {
        None => 0,
        Some(Ok(index)) => index,
        Some(Err(_)) => return Err(ApiError::bad_request("Invalid index")),
    };
    let (mode, until) = (Mode::read(params)?, Instant::now() + with_spread(blocking::wait(params)?));
    let kv = keys_of(api).await?;
    let mut changes = (known > 0).then(|| kv.changes(scope.clone()));
    let mut is_confirmed = false;
    loop {
        let last_contact = mode.accepts(&kv);
        if last_contact.is_none() && !is_confirmed {
            kv.catch_up().await.map_err(undecided)?;
        }
        let is_over = changes.is_none() || Instant::now() >= until;
        // A query that does not block needs no index yet, and finding that of a prefix means visiting every key.
        let (is_lost, changed) =
            if known > 0 { kv.read_scope(&scope, |store| store.skips(known)) } else { (false, 0) };
        // After a restore, the current data can be older than the client's. Clients start over when an index falls.
        let is_new = changed > known || is_lost && changed.max(1) != known;
        if let Some(changes) = changes.as_mut().filter(|_| !is_new && !is_over) {
            is_confirmed = tokio::select! {
                // A change that arrives during the query is more recent than the confirmation at its start.
                () = changes.next() => last_contact.is_none() && kv.freshness() == Freshness::Current,
                () = kv.not_current(), if mode == Mode::Linearizable => false,
                () = sleep_until(until) => false,
            };
            continue;
        }
        let (answer, changed) = kv.read_scope(&scope, &read);
        let index = if is_new || changed > known { changed } else { known };
        let mut response = with_index(answer?, index);
        add_freshness(response.headers_mut(), &kv, last_contact, params.has("consistent"));
        return Ok(response);
    }
}

/// Adds the headers that say how current a response is. `last_contact` is `None` if the leader has confirmed it.
fn add_freshness(
    headers: &mut HeaderMap,
    kv: &ConsistentKv,
    last_contact: Option<Duration>,
    is_consistent: bool,
) {
    let Some(last_contact) = last_contact else {
        if is_consistent {
            headers.insert(CONSISTENCY, HeaderValue::from_static("consistent"));
        }
        return;
    };
    let is_leader_known = if kv.leader().is_some() { "true" } else { "false" };
    headers.insert("x-consul-knownleader", HeaderValue::from_static(is_leader_known));
    headers.insert("x-consul-lastcontact", (last_contact.as_millis() as u64).into());
}

/// Clients that have begun together should not all return at once.
fn with_spread(wait: Duration) -> Duration {
    wait + wait / 16 * blocking::spread() / 64
}

fn with_index(Answer { status, content_type, body }: Answer, index: u64) -> Response {
    let mut response = (status, body).into_response();
    let headers = response.headers_mut();
    headers.remove(header::CONTENT_TYPE);
    if !content_type.is_empty() {
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    }
    blocking::add_index(headers, index.max(1));
    response
}
