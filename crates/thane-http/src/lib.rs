//! An HTTP server for a cluster member, and Consul's HTTP API to run on it.
//!
//! [`Api::router`] returns Consul's routes. An application merges its own routes into them, puts them all behind the guard with
//! [`Api::guard`], and passes the resulting [`Site`] to [`serve`].
//!
//! | module | role |
//! | --- | --- |
//! | `server` | connections and their limits, TLS, the guard (host, origin and token), compression |
//! | `consul` | Consul's API, with one module for each group of routes |
//! | [`openapi`] | `/openapi.json`, to which an application can add its own routes |
//! | `params`, `error` | the request parts and the error type that handlers use |

mod consul;
mod error;
pub mod openapi;
mod params;
mod server;
#[cfg(test)]
mod testing;

use std::fmt;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http::StatusCode;
use thane_services::Registry;

pub use self::consul::{FLAGS_PREFIX, Snapshot, answer_members, event_for, flags_entry, stored_flags};
pub use self::error::ApiError;
pub use self::params::Params;
pub use self::server::{Limits, Observer, Refusal, Responded, Site, Tls, serve};

/// The media type of most responses.
const JSON: &str = "application/json";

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

    /// Takes a backup of the cluster. With `is_stale`, it must not wait for the voters.
    ///
    /// # Errors
    /// If the backup would be incomplete. By default, backups are not supported.
    fn save_snapshot(&self, _is_stale: bool) -> BoxFuture<'_, Result<Snapshot, ApiError>> {
        Box::pin(async { Err(no_backups()) })
    }

    /// Restores a backup that [`Control::save_snapshot`] has taken.
    ///
    /// # Errors
    /// If the file is invalid, or the restore fails. By default, backups are not supported.
    fn restore_snapshot(&self, _file: Body) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async { Err(no_backups()) })
    }
}

fn no_backups() -> ApiError {
    ApiError::new(StatusCode::NOT_IMPLEMENTED, "this application does not support backups")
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
    /// Public DNS names to accept in the `Host` header if there is no token.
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
    consul: consul::Shared,
}

impl Api {
    /// The API of a node. It needs a runtime of tokio, in which it follows the node's events.
    pub fn new(node: thane::Node, registry: Registry, control: Arc<dyn Control>, settings: Settings) -> Self {
        let consul = consul::Shared::new(&node);
        let api = Self(Arc::new(Parts { node, registry, control, settings, consul }));
        consul::start(&api);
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

    /// Returns Consul's routes and `/openapi.json`.
    pub fn router(&self) -> Router {
        self.router_with(|_| {})
    }

    /// Like [`Api::router`], but `describe` adds the application's own routes to `/openapi.json` when it is first requested.
    pub fn router_with(&self, describe: fn(&mut openapi::Document)) -> Router {
        consul::routes(self.settings().keys).merge(openapi::routes(describe)).with_state(self.clone())
    }
}
