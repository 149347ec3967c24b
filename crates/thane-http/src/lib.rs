//! Consul's HTTP API for a member of a cluster.
//!
//! [`Api::router`] has all routes. A program can add its own, and gives them to a server with the rest.
//!
//! A handler takes [`Api`] as axum's state, [`Params`], the `params::Name` at the end of the path and the `params::Content`. It returns
//! `Result<Response, ApiError>`: from `blocking::respond` if clients can wait for a change, else from `blocking::json`. The datacenter,
//! `stale` and `consistent`, wrong methods, compression and `pretty` are dealt with for all routes.

mod absent;
mod agent;
mod blocking;
mod catalog;
mod compression;
mod consistent;
mod coordinates;
mod datacenters;
mod discovery;
mod error;
mod events;
mod external;
mod filter;
mod fingerprint;
mod guard;
mod health;
mod kv;
mod openapi;
mod params;
mod reads;
mod records;
mod rest;
mod selection;
mod server;
mod site;
#[cfg(test)]
mod testing;

use std::fmt;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::get;
use thane_services::Registry;

pub use self::error::ApiError;
pub use self::events::event_for;
pub use self::external::answer_members;
pub use self::params::Params;
pub use self::server::{Limits, Tls, serve};
pub use self::site::Site;

/// The future of a method that a program implements.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// What requests may ask of the program around the node.
pub trait Control: fmt::Debug + Send + Sync {
    /// Reads the program's files again.
    ///
    /// # Errors
    /// With a sentence; everything stays as it was.
    fn reload(&self) -> BoxFuture<'_, Result<(), String>>;

    /// Joins a cluster.
    ///
    /// # Errors
    /// With a sentence.
    fn join(&self, address: String) -> BoxFuture<'_, Result<(), String>>;

    /// Leaves the cluster, and ends the program afterwards.
    ///
    /// # Errors
    /// With a sentence.
    fn leave(&self) -> BoxFuture<'_, Result<(), String>>;

    /// Declares a failed member gone.
    ///
    /// # Errors
    /// With a sentence.
    fn force_leave(&self, name: String, prune: bool) -> BoxFuture<'_, Result<(), String>>;

    /// Sends a user event.
    ///
    /// # Errors
    /// With a sentence.
    fn user_event(&self, name: String, payload: Vec<u8>) -> BoxFuture<'_, Result<(), String>>;

    /// The program's metrics, as `agent/metrics` answers them.
    fn metrics(&self) -> BoxFuture<'_, serde_json::Value>;
}

/// Settings of the API.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The name of the datacenter.
    pub datacenter: String,
    /// The domain of DNS, which `agent/self` tells.
    pub domain: String,
    /// Where DNS is served, which `agent/self` tells too.
    pub dns_addr: Option<SocketAddr>,
    /// The version that clients of Consul see.
    pub consul_version: String,
    /// Further names under which people reach this server, for the header `Host`.
    pub hosts: Vec<String>,
    /// The token that requests must have.
    pub token: Option<String>,
    /// The folder of a page for browsers, such as `/ui/`. They are sent there from `/`, and get its files without a token. So these may say
    /// nothing about the cluster.
    pub page: Option<&'static str>,
    /// Whose keys `/v1/kv` has.
    pub keys: KeysFrom,
}

/// The keys that clients read and write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum KeysFrom {
    /// The store of CRDTs: always writable, and without locks.
    #[default]
    Store,
    /// Consistent keys, which the voters decide: with sessions, locks and transactions.
    Order,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            datacenter: "dc1".to_owned(),
            domain: "consul".to_owned(),
            dns_addr: None,
            consul_version: "1.20.0".to_owned(),
            hosts: Vec::new(),
            token: None,
            page: None,
            keys: KeysFrom::default(),
        }
    }
}

/// Everything that the routes need. Clones are cheap.
#[derive(Debug, Clone)]
pub struct Api(Arc<Parts>);

#[derive(Debug)]
struct Parts {
    node: thane::Node,
    registry: Registry,
    control: Arc<dyn Control>,
    settings: Settings,
    answers: reads::Answers,
    keys: kv::Keys,
    events: events::Recent,
}

impl Api {
    /// The API of a node. It needs a runtime of tokio, in which it follows the node's events.
    pub fn new(node: thane::Node, registry: Registry, control: Arc<dyn Control>, settings: Settings) -> Self {
        let (answers, keys) = (reads::Answers::default(), kv::Keys::default());
        let events = events::Recent::follow(&node);
        let api = Self(Arc::new(Parts { node, registry, control, settings, answers, keys, events }));
        if api.settings().keys == KeysFrom::Order {
            tokio::spawn(consistent::watch_checks(Arc::downgrade(&api.0)));
        }
        api
    }

    /// The node.
    pub fn node(&self) -> &thane::Node {
        &self.0.node
    }

    /// The services and checks of this member.
    pub fn registry(&self) -> &Registry {
        &self.0.registry
    }

    /// The program around the node.
    pub fn control(&self) -> &dyn Control {
        &*self.0.control
    }

    /// The settings.
    pub fn settings(&self) -> &Settings {
        &self.0.settings
    }

    fn answers(&self) -> &reads::Answers {
        &self.0.answers
    }

    fn keys(&self) -> &kv::Keys {
        &self.0.keys
    }

    fn events(&self) -> &events::Recent {
        &self.0.events
    }

    /// All routes.
    pub fn router(&self) -> Router {
        Router::new()
            .route("/", get(root))
            .merge(absent::routes())
            .merge(agent::routes())
            .merge(catalog::routes())
            .merge(coordinates::routes())
            .merge(discovery::routes())
            .merge(events::routes())
            .merge(external::routes())
            .merge(health::routes())
            .merge(match self.settings().keys {
                KeysFrom::Store => kv::routes(),
                KeysFrom::Order => consistent::routes(),
            })
            .merge(openapi::routes())
            .with_state(self.clone())
    }
}

async fn root(State(api): State<Api>, headers: HeaderMap) -> Response {
    let accepted = headers.get(header::ACCEPT).and_then(|it| it.to_str().ok());
    match api.settings().page {
        Some(page) if accepted.is_some_and(|it| it.contains("text/html")) => {
            Redirect::temporary(page).into_response()
        }
        _ => "Consul Agent".into_response(),
    }
}
