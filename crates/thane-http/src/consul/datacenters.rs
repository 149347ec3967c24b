//! Consul clients see each cell as a datacenter: a request with `?dc=NAME` is served by a contact
//! in that cell.

use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use thane::Error;
use thane::access::{Attempt, ClientService, Principal};
use thane::cells::{BODY_BYTES_MAX, CallError, RESPONSE_BYTES_MAX, Serving};
use tower_service::Service as _;

use super::access;
use super::consistent::ensure_session_names_node;
use crate::error::Reply;
use crate::server::{Declaration, declarations};
use crate::{Api, ApiError, KeysFrom, Params};

/// The timeout of a forwarded request, which is longer than any blocking query. An unresponsive
/// cell is still detected within seconds.
const FORWARD_TIMEOUT: Duration = Duration::from_mins(11);
/// The paths on which Consul ignores `dc`, even if the datacenter does not exist.
const AGENT_LOCAL: [&str; 4] = [
    "/v1/agent/",
    "/v1/catalog/datacenters",
    "/v1/coordinate/datacenters",
    "/v1/event/list",
];
/// The paths that apply to a whole datacenter.
const FORWARDED: [&str; 12] = [
    "/v1/catalog/",
    "/v1/coordinate/node",
    "/v1/event/fire/",
    "/v1/health/",
    "/v1/kv",
    "/v1/operator/autopilot/health",
    "/v1/operator/raft/configuration",
    "/v1/query",
    "/v1/sd/",
    "/v1/session/",
    "/v1/status/",
    "/v1/txn",
];
/// The paths that serve consistent keys, sessions and locks, if keys are replicated with Raft.
const CONSISTENT: [&str; 3] = ["/v1/kv", "/v1/session/", "/v1/txn"];
/// The paths that list the instances of a service.
const INSTANCE_LISTS: [&str; 3] = ["/v1/catalog/service/", "/v1/health/service/", "/v1/sd/"];

#[derive(Serialize, Deserialize)]
struct RequestHead {
    method: String,
    uri: String,
    /// Marks an [`Attempt::Fallback`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_fallback: bool,
}

#[derive(Serialize, Deserialize)]
struct ResponseHead {
    status: u16,
    headers: Vec<(String, String)>,
}

/// Encodes a line of JSON, followed by the unmodified body.
fn encode(head: &impl Serialize, body: &[u8]) -> Bytes {
    // A head consists of strings and numbers, which always have a JSON form.
    [
        &serde_json::to_vec(head).unwrap_or_default()[..],
        b"\n",
        body,
    ]
    .concat()
    .into()
}

fn decode<H: DeserializeOwned>(message: &Bytes) -> Result<(H, Body), Error> {
    let end = message.iter().position(|byte| *byte == b'\n');
    let end = end.ok_or_else(|| Error::internal("a forwarded message has no header"))?;
    let head = serde_json::from_slice(&message[..end])
        .map_err(|error| Error::internal(error.to_string()))?;
    Ok((head, message.slice(end + 1..).into()))
}

fn is_forwarded(path: &str) -> bool {
    FORWARDED.iter().any(|prefix| path.starts_with(prefix))
}

/// Whether a response says that a service has no instances.
fn reports_no_instances(path: &str, body: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Executed {
        #[serde(rename = "Nodes")]
        nodes: Vec<IgnoredAny>,
    }
    if path.starts_with("/v1/query/") && path.ends_with("/execute") {
        return serde_json::from_slice(body).is_ok_and(|Executed { nodes }| nodes.is_empty());
    }
    INSTANCE_LISTS.iter().any(|prefix| path.starts_with(prefix)) && body.trim_ascii() == b"[]"
}

impl Api {
    /// Lists the datacenters with the local one first, because Consul lists the nearest first.
    pub(crate) async fn datacenters(&self) -> Result<Vec<String>, ApiError> {
        self.node()
            .cells()
            .loaded()
            .await
            .map_err(|loading| ApiError::internal(loading.to_string()))?;
        let own = &self.settings().datacenter;
        let others = self
            .node()
            .cells()
            .list()
            .into_iter()
            .map(|it| it.name)
            .filter(|name| name != own);
        Ok([own.clone()].into_iter().chain(others).collect())
    }

    /// The datacenter that a request names, unless it is this agent's own.
    pub(super) fn named_datacenter<'a>(&self, params: &'a Params) -> Option<&'a str> {
        params
            .nonempty("dc")
            .filter(|name| *name != self.settings().datacenter)
    }

    /// Waits for the directory of cells to load, if a request names a datacenter that the directory
    /// does not list yet.
    pub(crate) async fn find_datacenter(&self, params: &Params) -> Result<(), ApiError> {
        let Some(name) = self.named_datacenter(params) else {
            return Ok(());
        };
        let cells = self.node().cells();
        if cells.get(name).is_none()
            && let Err(loading) = Box::pin(cells.loaded()).await
            && cells.get(name).is_none()
        {
            return Err(ApiError::internal(format!(
                "No path to datacenter: {loading}"
            )));
        }
        Ok(())
    }

    /// The other cell that has to answer a request, if any.
    pub(crate) fn other_datacenter(
        &self,
        path: &str,
        params: &Params,
    ) -> Result<Option<String>, ApiError> {
        let Some(name) = self.named_datacenter(params) else {
            return Ok(None);
        };
        if AGENT_LOCAL.iter().any(|prefix| path.starts_with(prefix)) {
            return Ok(None);
        }
        let cell = self
            .node()
            .cells()
            .get(name)
            .ok_or_else(|| ApiError::internal("No path to datacenter"))?;
        if path == "/v1/snapshot" {
            return Err(ApiError::internal(format!(
                "Snapshots are not forwarded; use an agent in {name}"
            )));
        }
        Ok(is_forwarded(path).then_some(cell.name))
    }

    pub(crate) async fn forward(
        &self,
        principal: &Principal,
        cell: &str,
        request: &Parts,
        body: Body,
    ) -> Reply {
        // A client that this agent would refuse must not gain access through the other cell's
        // anonymous policy.
        principal.require_policy()?;
        let body = to_bytes(body, BODY_BYTES_MAX)
            .await
            .map_err(|_too_long_or_broken| {
                ApiError::too_large("A request to another datacenter is limited to 1 MiB")
            })?;
        ensure_session_names_node(request.uri.path(), &body)?;
        // Other cells receive the client's identity, but never its secret token.
        let query = request
            .uri
            .query()
            .unwrap_or_default()
            .split('&')
            .filter(|it| !it.starts_with("token="));
        let uri = format!(
            "{}?{}",
            request.uri.path(),
            query.collect::<Vec<_>>().join("&")
        );
        let message = |attempt| {
            let head = RequestHead {
                method: request.method.to_string(),
                uri: uri.clone(),
                is_fallback: attempt == Attempt::Fallback,
            };
            encode(&head, &body)
        };
        let cells = self.node().cells();
        let service = ClientService::HTTP
            .repeatable(request.method.is_safe())
            .for_locks(self.is_consistent(request.uri.path()));
        let answer = cells
            .call_as(principal, cell, service, message, FORWARD_TIMEOUT)
            .await
            .map_err(|error| match error {
                CallError::Unreached(reason) => {
                    ApiError::internal(format!("No path to datacenter: {reason}"))
                }
                other => ApiError::internal(format!("Datacenter {cell}: {other}")),
            })?;
        let (ResponseHead { status, headers }, body) =
            decode(&answer).map_err(ApiError::internal)?;
        let response = headers
            .into_iter()
            .fold(Response::builder(), |it, (name, value)| {
                it.header(name, value)
            });
        response
            .status(status)
            .body(body)
            .map_err(ApiError::internal)
    }

    /// Serves the requests that other cells forward, until the returned handle is dropped.
    pub fn answer_cells(&self) -> Serving {
        let api = self.clone();
        let routes = self.router();
        self.node().cells().serve_clients(
            self.authorizer(),
            ClientService::HTTP,
            move |principal, message| {
                let api = api.clone();
                let routes = routes.clone();
                async move {
                    let (
                        RequestHead {
                            method,
                            uri,
                            is_fallback,
                        },
                        body,
                    ) = decode(&message).map_err(|error| error.to_string())?;
                    if is_fallback && api.authorizer().is_enforcing() {
                        return Err(Attempt::FALLBACK_REFUSED.to_owned());
                    }
                    let body = to_bytes(body, BODY_BYTES_MAX)
                        .await
                        .map_err(|error| error.to_string())?;
                    // The other cell may have forwarded the request without this check.
                    ensure_session_names_node(uri.split('?').next().unwrap_or_default(), &body)
                        .map_err(|refusal| refusal.text)?;
                    let request = Request::builder()
                        .method(&*method)
                        .uri(uri)
                        .body(Body::from(body))
                        .ok();
                    let request = request
                        .filter(|it| is_forwarded(it.uri().path()))
                        .ok_or("this request cannot be forwarded between datacenters")?;
                    let read = request.method().is_safe().then(|| request.uri().clone());
                    let response = api
                        .respond_to_cell(routes, principal, request)
                        .await
                        .into_response();
                    let (parts, body) = response.into_parts();
                    let body = to_bytes(body, RESPONSE_BYTES_MAX).await;
                    let body = body.map_err(|_too_long| CallError::too_large().to_string())?;
                    if read.is_some_and(|uri| reports_no_instances(uri.path(), &body)) {
                        api.node().cells().confirm_absence().await?;
                    }
                    let headers = parts.headers.iter().filter_map(|(name, it)| {
                        Some((name.to_string(), it.to_str().ok()?.to_owned()))
                    });
                    let head = ResponseHead {
                        status: parts.status.as_u16(),
                        headers: headers.collect(),
                    };
                    // Identical requests share one cached body, so it is not copied.
                    Ok(vec![encode(&head, &[]), body])
                }
            },
        )
    }

    /// Whether this agent serves a path from the consistent keys.
    fn is_consistent(&self, path: &str) -> bool {
        self.settings().keys == KeysFrom::Order
            && CONSISTENT.iter().any(|prefix| path.starts_with(prefix))
    }

    async fn respond_to_cell(
        &self,
        mut routes: Router,
        principal: Result<Principal, Error>,
        request: Request,
    ) -> Reply {
        let method = request.method();
        let path = request.uri().path();
        let declaration = declarations::find(access::DECLARATIONS, method, path);
        let principal = if declaration == Some(Declaration::Open) {
            Principal::internal()
        } else {
            principal?
        };
        self.authorize(&principal, declaration, method, path)?;
        if self.is_consistent(path) {
            principal.require_locks_role()?;
        }
        let (mut parts, body) = request.into_parts();
        parts.extensions.insert(principal.clone());
        if self.class_of(&parts, &[]).0.is_ordered() {
            parts.extensions.insert(self.node().ticket());
        }
        let Ok(mut response) = routes.call(Request::from_parts(parts, body)).await;
        access::report_filtering(&principal, false, &mut response);
        Ok(response)
    }
}
