//! Consul's HTTP API.
//!
//! A handler takes a `params::ApiRequest` (the [`Api`], the principal, the end of the path and the
//! query parameters) or only the parts that it needs, and `params::Content` (the body). It returns
//! `Result<Response, ApiError>`, which comes from `blocking::respond` if it supports blocking
//! queries, and otherwise from `blocking::json`. The server handles the [`CommonParams`],
//! unsupported methods, compression and `pretty` for all routes.
//!
//! Only the root token can use a route until the route has a row in [`access::DECLARATIONS`]. The
//! handler then uses the request's `Principal` to check permissions or to filter results.

mod absent;
pub(crate) mod access;
mod agent;
mod blocking;
mod cache;
mod catalog;
mod common_params;
mod consistent;
mod coordinates;
mod datacenters;
mod discovery;
mod events;
mod external;
mod filter;
mod fingerprint;
mod health;
mod index;
mod kv;
pub(crate) mod openapi;
mod operator;
mod parts;
mod payload;
pub(crate) mod prepared;
mod reads;
mod records;
mod relays;
mod selection;
mod snapshot;

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::get;

pub(crate) use self::common_params::CommonParams;
pub use self::events::event_for;
pub use self::external::answer_members;
pub use self::kv::flags::{FLAGS_PREFIX, flags_entry, stored_flags};
pub use self::operator::{RaftServer, RaftStatus};
pub use self::prepared::parse_prepared_query;
pub use self::snapshot::Snapshot;
use crate::{Api, KeysFrom};
use thane::task::boxed;

/// The state that requests share.
#[derive(Debug)]
pub(crate) struct Shared {
    answers: reads::Answers,
    service_names: parts::PartCache<catalog::Names>,
    node_checks: parts::PartCache<health::NodeChecks>,
    relays: relays::Relays,
    keys: kv::Keys,
    events: events::Recent,
}

impl Shared {
    /// Creates the state, and starts recording the node's events.
    pub(crate) fn new(node: &thane::Node) -> Self {
        let events = events::Recent::follow(node);
        Self {
            answers: reads::Answers::default(),
            service_names: parts::PartCache::default(),
            node_checks: parts::PartCache::default(),
            relays: relays::Relays::default(),
            keys: kv::Keys::default(),
            events,
        }
    }
}

impl Api {
    fn service_names(&self) -> &parts::PartCache<catalog::Names> {
        &self.0.consul.service_names
    }

    fn node_checks(&self) -> &parts::PartCache<health::NodeChecks> {
        &self.0.consul.node_checks
    }

    fn answers(&self) -> &reads::Answers {
        &self.0.consul.answers
    }

    fn relays(&self) -> &relays::Relays {
        &self.0.consul.relays
    }

    fn keys(&self) -> &kv::Keys {
        &self.0.consul.keys
    }

    fn events(&self) -> &events::Recent {
        &self.0.consul.events
    }
}

/// Starts the background task that invalidates sessions, if the API has sessions.
pub(crate) fn start(api: &Api) {
    if api.settings().keys == KeysFrom::Order {
        tokio::spawn(boxed(consistent::watch_checks(Arc::downgrade(&api.0))));
    }
}

/// Returns all routes, with `/v1/kv` backed by `keys`.
pub(crate) fn routes(keys: KeysFrom) -> Router<Api> {
    Router::new()
        .route("/", get(root))
        .merge(absent::routes())
        .merge(access::routes())
        .merge(agent::routes())
        .merge(catalog::routes())
        .merge(coordinates::routes())
        .merge(discovery::routes())
        .merge(events::routes())
        .merge(external::routes())
        .merge(health::routes())
        .merge(operator::routes())
        .merge(prepared::routes())
        .merge(snapshot::routes())
        .merge(match keys {
            KeysFrom::Store => kv::routes(),
            KeysFrom::Order => consistent::routes(),
        })
}

async fn root(State(api): State<Api>, headers: HeaderMap) -> Response {
    let accepted = headers
        .get(header::ACCEPT)
        .and_then(|value| value.to_str().ok());
    match api.settings().page {
        Some(page) if accepted.is_some_and(|types| types.contains("text/html")) => {
            Redirect::temporary(page).into_response()
        }
        _ => "Consul Agent".into_response(),
    }
}
