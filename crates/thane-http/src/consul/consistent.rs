//! `/v1/kv`, `/v1/session` and `/v1/txn` when keys are replicated with Raft, which enables locks,
//! compare-and-set and transactions.
//!
//! A read either sees every acknowledged write or fails. The exception is a `stale` read, which is
//! served straight from this member's replica.

mod keys;
mod sessions;
pub(super) mod status;
mod transactions;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use thane::Freshness;
use thane::access::Principal;
use thane::consistent::{
    ConsistentError, ConsistentKv, ConsistentStore, NamesQuery, Part, Scope, Usage, Why,
};
use tokio::time::{Instant, sleep_until};

pub(super) use self::sessions::{ensure_session_names_node, watch_checks};
use super::blocking::{self, Answer, with_spread};
use super::payload::{KNOWN_LEADER, LAST_CONTACT, Payload};
use crate::error::Reply;
use crate::params::Place;
use crate::{Api, ApiError, Params};

/// The header that reports how current a response is.
pub(crate) const CONSISTENCY: HeaderName =
    HeaderName::from_static("x-consul-effective-consistency");

pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .merge(keys::routes())
        .merge(sessions::routes())
        .merge(transactions::routes())
}

async fn keys_of(api: &Api, parts: &[Part], usage: Usage) -> Result<ConsistentKv, ApiError> {
    let opened = api.node().consistent_parts(parts, usage).await;
    opened.map_err(undecided)
}

/// Returns a handle whose next write takes the request's place.
async fn keys_to_write(api: &Api, Place(ticket): Place) -> Result<ConsistentKv, ApiError> {
    Ok(keys_of(api, &[], Usage::Write).await?.with_ticket(ticket))
}

/// The error for a request on which the voters did not reach a decision. Consul clients recognize
/// its prefix and retry.
fn undecided(error: ConsistentError) -> ApiError {
    match error.refusal() {
        Some(Why::NoSession(id)) => ApiError::internal(format!("invalid session \"{id}\"")),
        Some(Why::Full) => ApiError::new(
            StatusCode::INSUFFICIENT_STORAGE,
            "The consistent store is full: delete keys, or run 'thane voters resize'",
        ),
        Some(why) => ApiError::bad_request(why.to_string()),
        None if thane::Error::from(error.clone()).kind() == thane::ErrorKind::Denied => {
            thane::Error::from(error).into()
        }
        None if thane::Error::from(error.clone()).kind() == thane::ErrorKind::Overloaded => {
            ApiError::new(StatusCode::TOO_MANY_REQUESTS, error.to_string())
        }
        None => ApiError::internal(format!("No cluster leader: {error}")),
    }
}

/// How current a response has to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// The response reflects every acknowledged write. Consul has a cheaper default mode and a
    /// stricter `consistent` mode; Thane serves both with one round trip.
    Linearizable,
    /// The response comes from the local replica, unless the replica is older than `max_stale`.
    Stale { age_max: Duration },
}

impl Mode {
    fn read(params: &Params) -> Result<Self, ApiError> {
        Ok(match blocking::max_stale(params)? {
            _ if params.has("consistent") => Self::Linearizable,
            Some(age_max) => Self::Stale { age_max },
            None if params.has("stale") => Self::Stale {
                age_max: Duration::MAX,
            },
            None => Self::Linearizable,
        })
    }

    const fn usage(self) -> Usage {
        Usage::read(matches!(self, Self::Stale { .. }))
    }

    /// Returns the time since the last contact with the leader, if the replica may be read without
    /// confirmation from the leader.
    fn accepts(self, kv: &ConsistentKv) -> Option<Duration> {
        let Self::Stale { age_max } = self else {
            return None;
        };
        Some(kv.last_contact()).filter(|age| *age <= age_max && kv.freshness().is_loaded())
    }
}

/// Where a read finds its keys or sessions.
#[derive(Debug, Clone, Copy)]
enum Source<'a> {
    /// In this part of the replica, as far as the principal may read it.
    Replica(&'a Part, &'a Principal),
    /// At a voter, which lists their names.
    Voter(&'a NamesQuery, &'a Principal),
}

impl Source<'_> {
    async fn open(
        self,
        api: &Api,
        is_blocking: bool,
        usage: Usage,
    ) -> Result<ConsistentKv, ApiError> {
        match self {
            Self::Replica(part, principal) => {
                let opening =
                    api.node()
                        .readable_keys(std::slice::from_ref(part), principal, usage);
                opening.await.map_err(undecided)
            }
            Self::Voter(query, _) => {
                let changes = is_blocking.then(|| Part::Changes(Arc::clone(&query.prefix)));
                keys_of(api, changes.as_slice(), usage).await
            }
        }
    }

    /// The revision of the last change in the scope.
    async fn changed(
        self,
        kv: &ConsistentKv,
        scope: &Scope,
        usage: Usage,
    ) -> Result<u64, ApiError> {
        match self {
            Self::Replica(..) => Ok(kv.read_scope(scope, |_| ()).1),
            Self::Voter(query, principal) => {
                let index = Box::pin(kv.index_of_names(query, principal, usage));
                index.await.map_err(undecided)
            }
        }
    }
}

/// Responds to a read immediately, or once something in its scope has changed after the client's
/// index.
///
/// The index of a response is the revision of the last change in its scope, as Patroni expects. A
/// blocking query that is not `stale` fails when the agent loses the leader, because that is how
/// Consul's clients learn that their lock may be gone.
async fn respond<F: Future<Output = Result<Answer, ApiError>>>(
    api: &Api,
    params: &Params,
    scope: &Scope,
    source: Source<'_>,
    read: impl FnOnce(ConsistentKv) -> F + Send,
) -> Reply {
    let known = blocking::known_index(params)?;
    let mode = Mode::read(params)?;
    let until = Instant::now() + with_spread(blocking::wait(params)?);
    let kv = source.open(api, known > 0, mode.usage()).await?;
    let mut changes = (known > 0).then(|| kv.changes(scope.clone()));
    let mut is_confirmed = false;
    loop {
        let last_contact = mode.accepts(&kv);
        if last_contact.is_none() && !is_confirmed {
            kv.catch_up().await.map_err(undecided)?;
        }
        let is_ahead = || known > kv.read(ConsistentStore::revision);
        // The index may come from a member whose replica is ahead, and only the leader can rule
        // that out.
        let is_unissued = is_ahead()
            && (last_contact.is_none()
                || kv.freshness() == Freshness::Current
                    && kv.catch_up().await.is_ok()
                    && is_ahead());
        let is_over = changes.is_none() || Instant::now() >= until;
        let is_lost = known > 0 && kv.read(|store| store.skips(known));
        let changed = if known > 0 {
            source.changed(&kv, scope, mode.usage()).await?
        } else {
            0
        };
        // After a restore, the current data can be older than the client's data. Clients start over
        // when an index decreases.
        let is_new = changed > known || (is_lost || is_unissued) && changed.max(1) != known;
        if let Some(changes) = changes.as_mut().filter(|_| !is_new && !is_over) {
            is_confirmed = tokio::select! {
                // A change that arrives during the wait is newer than the leader's confirmation at
                // the start of the query, so a current replica needs no second confirmation.
                () = changes.next() => last_contact.is_none() && kv.freshness() == Freshness::Current,
                () = kv.not_current(), if mode == Mode::Linearizable => false,
                () = sleep_until(until) => false,
            };
            continue;
        }
        let Answer {
            payload, changed, ..
        } = read(kv.clone()).await?;
        let index = if is_new || changed > known {
            changed
        } else {
            known
        };
        let mut response = payload.with_index(index.max(1));
        add_freshness(
            response.headers_mut(),
            &kv,
            last_contact,
            params.has("consistent"),
        );
        return Ok(response);
    }
}

fn read_once(
    kv: &ConsistentKv,
    scope: &Scope,
    read: impl Fn(&ConsistentStore) -> Result<Payload, ApiError>,
) -> Result<Answer, ApiError> {
    let (payload, changed) = kv.read_scope(scope, read);
    Ok(Answer {
        payload: payload?,
        hash: 0,
        changed,
    })
}

/// Adds the headers that say how current a response is. `last_contact` is `None` if the leader has
/// confirmed the response.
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
    let is_leader_known = if kv.leader().is_some() {
        "true"
    } else {
        "false"
    };
    headers.insert(KNOWN_LEADER, HeaderValue::from_static(is_leader_known));
    headers.insert(LAST_CONTACT, (last_contact.as_millis() as u64).into());
}
