//! The agent's full RPC functionality over HTTP, under `/v1/thane/`. It serves shells, browsers,
//! and languages without an RPC client. See `docs/reference/http-api.md`.
//!
//! [`routes`] goes into the server of the crate `thane-http`, whose guard authenticates the client.
//! Each handler translates its request into an operation of the [API layer](crate::operations), and
//! the result into that operation's JSON form.

mod backup;
mod cells;
mod consistent;
mod control;
mod events;
mod history;
mod identity;
mod keyring;
mod locks;
mod members;
pub(crate) mod openapi;
mod operator;
mod order;
mod queries;
mod registrations;
mod request;
mod response;
mod routes;
mod store;
mod stream;
#[cfg(test)]
mod tests;
mod topic_stream;
mod topics;
mod watch;

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::extract::{DefaultBodyLimit, FromRequestParts};
use axum::http::request::Parts;
use axum::middleware::map_response;
use thane::Error;
use thane::access::{Kind, Level, Principal};
use thane_http::admission::Class;
use thane_http::{Declaration, DeclaredRoute};
use thane_wire::rpc::Command;
use tokio::sync::Semaphore;

pub(crate) use self::control::ConsulControl;
pub(crate) use self::request::Request;
use self::response::HttpError;
pub(crate) use self::response::Reply;
use self::routes::{PREFIX, Routes};
use crate::events::kv::Store;
use crate::metrics;
use crate::operations::queries::PendingQueries;
use crate::operations::{Backend, Caller};

/// Maximum number of streams across all clients.
const STREAMS_MAX: usize = 1024;

/// The permissions that the agent's own routes require. The web UI's data is computed once for all
/// viewers, so a single rule covers all of it. Every other route calls operations, which declare
/// their own permissions.
const PERMISSIONS: &[DeclaredRoute] = &[
    (
        "GET",
        "/v1/thane/ui/*",
        Declaration::Needs(Kind::Operator, Level::Read),
    ),
    ("*", "/v1/thane/*", Declaration::Checked),
    (
        "GET",
        "/metrics",
        Declaration::Needs(Kind::Agent, Level::Read),
    ),
];

/// The routes of public commands and those with a class, followed by [`PERMISSIONS`].
pub(crate) static DECLARATIONS: LazyLock<Vec<DeclaredRoute>> = LazyLock::new(|| {
    let mut declarations = Vec::new();
    for route in declared().groups.iter().flat_map(|group| &group.routes) {
        let declaration = if Command::from_name(&route.commands).is_public() {
            Declaration::Public
        } else if route.class == Class::Other {
            continue;
        } else {
            Declaration::Writes(route.class)
        };
        let pattern = match route.path.split_once('{') {
            Some((fixed, _)) => format!("{PREFIX}{fixed}*"),
            None => format!("{PREFIX}{}", route.path),
        };
        declarations.push((route.method, &*pattern.leak(), declaration));
    }
    declarations.extend(PERMISSIONS);
    declarations
});

/// The state shared by all requests.
#[derive(Debug, Clone)]
struct Context {
    backend: Arc<Backend>,
    /// The store that the key routes operate on.
    store: Store,
    /// Queries from other members that clients may respond to.
    pending: Arc<PendingQueries>,
    /// A permit for each stream.
    streams: Arc<Semaphore>,
    topic_streams: Arc<metrics::TopicStreams>,
    topic_stream_seats: topic_stream::Seats,
}

impl FromRequestParts<Context> for Caller {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, context: &Context) -> Result<Self, HttpError> {
        let principal = parts.extensions.get::<Principal>().cloned();
        let principal = principal
            .ok_or_else(|| Error::internal("This route is not behind the server's guard."))?;
        let mut caller = Self::new(&context.backend, principal);
        caller.set_ticket(parts.extensions.remove());
        Ok(caller)
    }
}

/// Returns all of the agent's routes: `/v1/thane/...`, and `/metrics` if metrics are enabled.
pub(crate) fn routes(backend: &Arc<Backend>) -> Router {
    let context = Context {
        backend: Arc::clone(backend),
        store: Store::Own,
        pending: Arc::default(),
        streams: Arc::new(Semaphore::new(STREAMS_MAX)),
        topic_stream_seats: topic_stream::Seats::default(),
        topic_streams: backend
            .metrics()
            .map_or_default(metrics::Metrics::topic_streams),
    };
    let routes = declared()
        .router(&context)
        .layer(map_response(response::classify_rejection))
        // Request bodies have a separate size limit.
        .layer(DefaultBodyLimit::disable());
    let routes = Router::new().nest(PREFIX, routes);
    match backend.metrics() {
        Some(metrics) => routes.merge(metrics::page(metrics)),
        None => routes,
    }
}

/// Declares the routes of every feature.
fn declared() -> Routes {
    let mut api = Routes::default();
    members::routes(&mut api);
    history::routes(&mut api);
    registrations::routes(&mut api);
    events::routes(&mut api);
    topics::routes(&mut api);
    store::routes(&mut api);
    order::routes(&mut api);
    consistent::routes(&mut api);
    locks::routes(&mut api);
    backup::routes(&mut api);
    operator::routes(&mut api);
    identity::routes(&mut api);
    cells::routes(&mut api);
    keyring::routes(&mut api);
    api
}
