//! Reads of the catalog. Clients with the same request and the same access rules share one response
//! until the parts of the catalog that it depends on (its subjects) change.

use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;
use thane::access::Principal;
use thane::services::{Index, Instance, Subject};
use thane::{Error, Freshness};

use super::blocking::{self, Answer, Changes};
use super::cache::Cache;
use super::filter::Filter;
use super::filter::fields::Kind;
use super::fingerprint::Fingerprint;
use super::payload::LAST_CONTACT;
use crate::error::Reply;
use crate::server::size;
use crate::{Api, ApiError, Params};

/// Parameters that do not affect the response body.
const WITHOUT_EFFECT: [&str; 10] = [
    "index",
    "wait",
    "stale",
    "consistent",
    "cached",
    "pretty",
    "token",
    "dc",
    "ns",
    "partition",
];

/// Enough bytes for most cache keys, including the digest of the access rules.
const KEY_CAPACITY: usize = 160;

/// A request for something in the catalog.
#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) params: Params,
    pub(crate) principal: Principal,
    pub(crate) is_strict: bool,
    /// The cache key. It is equal for all requests with the same response, and `None` if the
    /// response cannot be shared.
    key: Option<String>,
}

impl FromRequestParts<Api> for Read {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, ApiError> {
        let principal = Principal::from_request_parts(parts, api).await?;
        let query = parts.uri.query().unwrap_or_default();
        let mut key = String::with_capacity(KEY_CAPACITY);
        key.push_str(parts.uri.path());
        for pair in query.split('&') {
            let name = pair.split('=').next().unwrap_or_default();
            if !WITHOUT_EFFECT.contains(&name) {
                key.push('&');
                key.push_str(pair);
            }
        }
        Ok(Self {
            params: Params::parse(query),
            is_strict: principal.is_restricted()
                && parts.headers.contains_key(super::access::STRICT),
            key: Some(principal.cache_key(key)),
            principal,
        })
    }
}

/// The body of a response.
#[derive(Debug)]
pub(crate) struct Found {
    body: Bytes,
    /// A hash that does not depend on the order of the elements, so that reordering wakes no
    /// client.
    hash: u64,
    /// Whether the response says that nothing matches.
    is_empty: bool,
}

/// Returns a term for a response's hash, so that blocking queries return when one of these instances
/// changes, even if the body does not. Gateways wait for that before they read the instances again.
pub(crate) fn tracking<'a>(instances: impl Iterator<Item = &'a Instance>) -> u64 {
    let digests = instances.map(|it| {
        Fingerprint::new()
            .text(&it.node.name)
            .text(it.address())
            .number(it.digest)
            .finish()
    });
    digests.fold(0, u64::wrapping_add)
}

/// Some elements of a JSON list.
#[derive(Debug, Default)]
pub(crate) struct Elements {
    /// The elements, each preceded by a comma.
    json: Vec<u8>,
    /// The sum of their hashes.
    pub(crate) hash: u64,
}

impl Elements {
    /// Adds the elements that match the filter. Each comes with a hash of its contents.
    pub(crate) fn extend<T: Serialize>(
        &mut self,
        elements: impl Iterator<Item = (u64, T)>,
        filter: Option<&Filter>,
    ) -> Result<(), ApiError> {
        for (digest, element) in elements {
            if !fits(filter, || &element)? {
                continue;
            }
            self.hash = self.hash.wrapping_add(digest);
            self.json.push(b',');
            serde_json::to_writer(&mut self.json, &element).map_err(ApiError::internal)?;
            size::check(self.json.len())?;
        }
        Ok(())
    }

    pub(crate) fn concat(parts: &[&Self]) -> Self {
        // The list needs up to two more bytes, for its brackets.
        let mut json = Vec::with_capacity(parts.iter().map(|part| part.bytes()).sum::<usize>() + 2);
        let mut hash = 0_u64;
        for part in parts {
            json.extend_from_slice(&part.json);
            hash = hash.wrapping_add(part.hash);
        }
        Self { json, hash }
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.json.len()
    }
}

impl From<Elements> for Found {
    fn from(Elements { mut json, hash }: Elements) -> Self {
        let is_empty = json.is_empty();
        match json.first_mut() {
            Some(comma) => *comma = b'[',
            None => json.push(b'['),
        }
        json.push(b']');
        Self {
            body: json.into(),
            hash,
            is_empty,
        }
    }
}

impl Found {
    /// Encodes a single value.
    pub(crate) fn one(value: &impl Serialize, hash: u64) -> Result<Self, ApiError> {
        Ok(Self {
            body: size::json(value)?,
            hash,
            is_empty: false,
        })
    }

    /// Encodes the elements that match the filter. Each comes with a hash of its contents.
    pub(crate) fn list<T: Serialize>(
        elements: impl Iterator<Item = (u64, T)>,
        filter: Option<&Filter>,
    ) -> Result<Self, ApiError> {
        let mut list = Elements::default();
        list.extend(elements, filter)?;
        Ok(list.into())
    }
}

/// The filter of a request, for elements with these fields.
pub(crate) fn filter(params: &Params, fields: &'static Kind) -> Result<Option<Filter>, ApiError> {
    if params.has("filter") {
        Filter::read(params, fields).map(Some)
    } else {
        Ok(None)
    }
}

/// Returns whether an element matches the filter. Without a filter, the element is not built.
pub(crate) fn fits<T: Serialize>(
    filter: Option<&Filter>,
    element: impl FnOnce() -> T,
) -> Result<bool, ApiError> {
    match filter {
        Some(filter) => {
            Ok(filter.fits(&serde_json::to_value(element()).map_err(ApiError::internal)?))
        }
        None => Ok(true),
    }
}

/// Responds with a list that is always empty. Clients can still block on it.
pub(crate) async fn nothing(State(api): State<Api>, read: Read) -> Reply {
    let nothing = |_: &Index| Found::list(std::iter::empty::<(u64, ())>(), None);
    read.respond(&api, &[Subject::Nodes], nothing).await
}

impl Read {
    /// Disables caching, for a response that depends on more than the catalog.
    pub(crate) fn disable_caching(&mut self) {
        self.key = None;
    }

    pub(crate) fn cache_key(&self) -> Option<&str> {
        self.key.as_deref()
    }

    /// Responds with the result of `find`, immediately or after a change. That result must depend
    /// only on `subjects`.
    pub(crate) async fn respond(
        &self,
        api: &Api,
        subjects: &[Subject],
        find: impl Fn(&Index) -> Result<Found, ApiError>,
    ) -> Reply {
        let services = api.node().services();
        services.loaded().await.map_err(ApiError::internal)?;
        let catalog = services.catalog();
        ensure_fresh(api, &self.params, catalog.freshness())?;
        let watched = blocking::waits(&self.params)?.then(|| api.relays().watch(catalog, subjects));
        let evaluate = || {
            // A member that started alone returns to the loading state when it meets other members.
            let index = catalog.read_loaded().map_err(ApiError::internal)?;
            let changed = subjects
                .iter()
                .map(|subject| index.changed(subject))
                .max()
                .unwrap_or_default();
            let version = Version {
                changed,
                outputs_changed: index.outputs_changed(),
            };
            if let Some(answer) = self
                .key
                .as_ref()
                .and_then(|key| api.answers().get(key, version))
            {
                return Ok(answer);
            }
            let Found {
                body,
                hash,
                is_empty,
            } = match self.params.nonempty("peer") {
                // No peered cluster exports anything to this one.
                Some(_) => find(&Index::default())?,
                None => find(&index)?,
            };
            if is_empty {
                index.ensure_complete().map_err(ApiError::internal)?;
            }
            drop(index);
            let answer = Answer::new(axum::http::StatusCode::OK, crate::JSON, body, hash, changed);
            let answer = answer.filtered_by(&self.principal);
            Ok(match &self.key {
                Some(key) => api.answers().share(key, Some(version), answer),
                None => answer,
            })
        };
        let evaluate = || std::future::ready(evaluate());
        let response = blocking::respond(&self.params, watched, evaluate).await?;
        with_age(api, &self.params, response, catalog.freshness())
    }
}

/// The time that may pass between two readings of the node's clock. No replica catches up and is cut
/// off again this soon after a start.
const CLOCK_SLACK: std::time::Duration = std::time::Duration::from_millis(500);

/// Fails if a replica is too stale for the `consistent` or `max_stale` parameter.
fn ensure_fresh(api: &Api, params: &Params, freshness: Freshness) -> Result<(), ApiError> {
    let age_max = blocking::max_stale(params)?;
    let Freshness::Stale { age } = freshness else {
        return Ok(());
    };
    // A replica that has been stale since the start may be of any age.
    let is_age_unknown = age + CLOCK_SLACK >= api.node().now().since_start();
    let is_too_old = age_max.is_some_and(|age_max| age > age_max || is_age_unknown);
    if params.has("consistent") || is_too_old {
        return Err(ApiError::internal(Error::unavailable(format!(
            "this agent has been cut off from its cluster for at least {}s; use another agent, or omit \
             ?consistent and ?max_stale to read its last known state",
            age.as_secs()
        ))));
    }
    Ok(())
}

/// Reports the age of a stale replica, or fails if the request does not accept that age.
/// `X-Consul-KnownLeader` stays true, because clients would otherwise discard reachable instances.
pub(crate) fn with_age(
    api: &Api,
    params: &Params,
    mut response: Response,
    freshness: Freshness,
) -> Reply {
    ensure_fresh(api, params, freshness)?;
    if let Freshness::Stale { age } = freshness {
        response
            .headers_mut()
            .insert(LAST_CONTACT, (age.as_millis() as u64).into());
    }
    Ok(response)
}

/// `None` means that nothing is watched.
impl<C: Changes> Changes for Option<C> {
    async fn changed(&mut self) {
        match self {
            Some(changes) => changes.changed().await,
            None => std::future::pending().await,
        }
    }
}

/// A cached response is valid as long as these times do not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Version {
    changed: u64,
    outputs_changed: u64,
}

/// The latest responses from the catalog.
pub(crate) type Answers = Cache<Version>;
