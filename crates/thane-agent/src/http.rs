//! The agent's full RPC functionality over HTTP, under `/v1/thane/`. It serves shells, browsers, and languages without an
//! RPC client. See `docs/reference/http-api.md`.
//!
//! [`routes`] goes into the server of the crate `thane-http`, whose guard authenticates the client. Each handler translates its
//! request into an operation of the [API layer](crate::api), and the result into that operation's JSON form.

mod backup;
mod cells;
mod consistent;
mod control;
mod events;
mod identity;
mod keyring;
mod locks;
mod members;
pub(crate) mod openapi;
mod operator;
mod order;
mod queries;
mod request;
mod response;
mod store;
mod stream;
#[cfg(test)]
mod tests;
mod topics;

use std::sync::Arc;

use axum::Router;
use axum::extract::{DefaultBodyLimit, FromRequestParts};
use axum::http::request::Parts;
use axum::middleware::map_response;
use axum::routing::{delete, get, post, put};
use thane::Error;
use thane::access::{Kind, Level, Principal};
use thane_http::{Declaration, DeclaredRoute};
use tokio::sync::Semaphore;

pub(crate) use self::control::ConsulControl;
use self::response::HttpError;
pub(crate) use self::response::Reply;
use crate::api::queries::PendingQueries;
use crate::api::{Backend, Caller};
use crate::events::kv::Store;
use crate::metrics;

/// Maximum number of streams across all clients.
const STREAMS_MAX: usize = 1024;

/// The permissions that the agent's own routes require. The web UI's data is computed once for all viewers, so a single
/// rule covers all of it. Every other route calls operations, which declare their own permissions.
pub(crate) const DECLARATIONS: &[DeclaredRoute] = &[
    ("GET", "/v1/thane/ui/*", Declaration::Needs(Kind::Operator, Level::Read)),
    ("*", "/v1/thane/*", Declaration::Checked),
    ("GET", "/metrics", Declaration::Needs(Kind::Agent, Level::Read)),
];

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
}

impl FromRequestParts<Context> for Caller {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, context: &Context) -> Result<Self, HttpError> {
        let principal = parts.extensions.get::<Principal>().cloned();
        let principal =
            principal.ok_or_else(|| Error::internal("This route is not behind the server's guard."))?;
        Ok(Self::new(&context.backend, principal))
    }
}

/// Returns all of the agent's routes: `/v1/thane/...`, and `/metrics` if metrics are enabled.
pub(crate) fn routes(backend: &Arc<Backend>) -> Router {
    let context = Context {
        backend: Arc::clone(backend),
        store: Store::Own,
        pending: Arc::default(),
        streams: Arc::new(Semaphore::new(STREAMS_MAX)),
    };
    let routes = Router::new()
        .route("/members", get(members::list))
        .route("/members/{*member}", delete(members::force_leave))
        .route("/explain/{*member}", get(members::explain))
        .route("/coordinates/{*member}", get(members::coordinate))
        .route("/rtt/{*member}", get(members::round_trip))
        .route("/doctor", get(members::doctor))
        .route("/info", get(members::info))
        .route("/tags", get(members::tags).put(members::change_tags))
        .route("/join", post(members::join))
        .route("/leave", post(members::leave))
        .route("/reload", post(members::reload))
        .route("/events", get(events::stream))
        .route("/events/{*name}", post(events::send))
        .route("/queries/{*name}", post(queries::ask))
        .route("/responses/{id}", post(queries::respond))
        .route("/topics", get(topics::list))
        .route("/topics/{name}", get(topics::show).put(topics::create).delete(topics::remove))
        .route("/topics/{name}/messages", get(topics::read).post(topics::publish))
        .route("/member-keys", get(keyring::member_keys).post(keyring::renew_member_key))
        .route("/member-keys/{*member}", put(keyring::trust).delete(keyring::distrust))
        .merge(store_routes(&context, Store::Own))
        .merge(store_routes(&context, Store::Shared))
        .route("/replace-keys", post(store::replace))
        .route("/backup", get(backup::save).put(backup::restore))
        .route("/cells", get(cells::list).delete(cells::remove))
        .route("/cells/members", get(cells::members))
        .route("/cells/events/{*name}", post(cells::send_event))
        .route("/acl", get(operator::acl))
        .route("/operator/records", get(operator::records).post(operator::submit))
        .route("/identities", get(identity::list))
        .route("/identities/records", get(identity::records))
        .route("/order", get(order::status))
        .route("/order/voters/{*member}", put(order::add).delete(order::remove))
        .route("/order/leader/{*member}", put(order::lead))
        .route("/consistent", get(consistent::list).post(consistent::transact))
        .route("/consistent/{*key}", get(consistent::read).put(consistent::write).delete(consistent::remove))
        .route("/sessions", get(locks::sessions).post(locks::open_session))
        .route("/sessions/{id}", get(locks::session).put(locks::renew_session).delete(locks::end_session))
        .route("/locks", get(locks::list))
        .route("/locks/{*name}", get(locks::show).put(locks::acquire).delete(locks::release))
        .route(
            "/keyring",
            get(keyring::list).post(keyring::install).put(keyring::make_primary).delete(keyring::remove),
        )
        .layer(map_response(response::classify_rejection))
        // Request bodies have a separate size limit.
        .layer(DefaultBodyLimit::disable())
        .with_state(context);
    let routes = Router::new().nest("/v1/thane", routes);
    match backend.metrics() {
        Some(metrics) => routes.merge(metrics::page(metrics)),
        None => routes,
    }
}

/// `/kv` or `/shared`.
fn store_routes(context: &Context, store: Store) -> Router<Context> {
    let word = store.word();
    Router::new()
        .route(&format!("/{word}"), get(store::list).post(store::edit_all))
        .route(
            &format!("/{word}/{{*key}}"),
            get(store::read).put(store::write).post(store::count).delete(store::remove),
        )
        .route(&format!("/{word}-status"), get(store::status))
        .with_state(Context { store, ..context.clone() })
}
