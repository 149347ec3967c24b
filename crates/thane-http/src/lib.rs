//! An HTTP server for a cluster member, and Consul's HTTP API to run on it.
//!
//! [`Api::router`] returns Consul's routes. An application merges its own routes into them, adds
//! access control (the guard) to all routes with [`Api::guard`], and passes the resulting [`Site`]
//! to [`serve`].
//!
//! | module | role |
//! | --- | --- |
//! | `server` | connections and their limits, TLS, the guard (host, origin, token and route permissions), compression |
//! | `consul` | Consul's API, with one module for each group of routes |
//! | [`openapi`] | `/openapi.json`, to which an application can add its own routes |
//! | `params`, `error` | the request parts and the error type that handlers use |

#[doc(hidden)]
pub mod admission;
#[doc(hidden)]
pub mod bulk;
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
use thane::access::{Authorizer, AuthorizerSettings};
use thane_services::Registry;

pub use self::consul::{
    FLAGS_PREFIX, RaftServer, RaftStatus, Snapshot, answer_members, event_for, flags_entry,
    parse_prepared_query, stored_flags,
};
pub use self::error::{ApiError, ERROR_KIND};
pub use self::params::Params;
#[doc(hidden)]
pub use self::server::{AnyListener, AnySocket, serve_any};
pub use self::server::{
    Attached, Declaration, DeclaredRoute, Direct, Drain, EVENT_STREAM, InFlight, Limits, Listener,
    Observer, Refusal, Responded, Silence, Site, Socket, Tls, Upgraded, serve, serve_all,
    tcp_client_name, unix_client_name, upgrade,
};

/// The media type of most responses.
const JSON: &str = "application/json";

/// The future returned by a method that the application implements.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Operations that the API delegates to the application that hosts the node.
pub trait Control: fmt::Debug + Send + Sync {
    /// Reloads the application's files.
    ///
    /// # Errors
    /// A message for the user. Nothing has changed in that case.
    fn reload(&self) -> BoxFuture<'_, Result<(), String>>;

    /// Joins a cluster.
    ///
    /// # Errors
    /// A message for the user.
    fn join(&self, address: String) -> BoxFuture<'_, Result<(), String>>;

    /// Leaves the cluster, and then shuts down the application.
    ///
    /// # Errors
    /// A message for the user.
    fn leave(&self) -> BoxFuture<'_, Result<(), String>>;

    /// Marks a failed member as left.
    ///
    /// # Errors
    /// A message for the user.
    fn force_leave(&self, name: String, prune: bool) -> BoxFuture<'_, Result<(), String>>;

    /// Sends a user event.
    ///
    /// # Errors
    /// A message for the user.
    fn user_event(&self, name: String, payload: Vec<u8>) -> BoxFuture<'_, Result<(), String>>;

    /// Returns the application's metrics in the format of `agent/metrics`.
    fn metrics(&self) -> BoxFuture<'_, serde_json::Value>;

    /// Returns the state of the voters.
    ///
    /// # Errors
    /// If the cluster has no voters, or they are not known yet. By default, their state is not
    /// available.
    fn raft_status(&self) -> BoxFuture<'_, Result<RaftStatus, ApiError>> {
        Box::pin(async {
            Err(ApiError::not_implemented(
                "this application does not report on voters",
            ))
        })
    }

    /// Takes a backup of the cluster. If `is_stale` is true, the implementation must not wait for
    /// the voters.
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
    ApiError::not_implemented("this application does not support backups")
}

/// Settings of the API.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The name of the datacenter.
    pub datacenter: String,
    /// The DNS domain, as reported by `agent/self`.
    pub domain: String,
    /// The address of the DNS server, as reported by `agent/self`.
    pub dns_addr: Option<SocketAddr>,
    /// The version that is reported to Consul clients.
    pub consul_version: String,
    /// Public DNS names to accept in the `Host` header if there is no token.
    pub hosts: Vec<String>,
    /// The token that requests must carry. [`Api::with_authorizer`] ignores it.
    pub token: Option<String>,
    /// The path of a web UI, such as `/ui/`. Browsers are redirected there from `/`. Its files are
    /// served without a token, so they must not reveal anything about the cluster.
    pub page: Option<&'static str>,
    /// The backend for `/v1/kv`.
    pub keys: KeysFrom,
}

/// The backend that stores the keys that clients read and write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum KeysFrom {
    /// The CRDT store, which is always writable but has no locks.
    #[default]
    Store,
    /// Consistent keys, which are replicated with Raft and support sessions, locks and
    /// transactions.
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
    authorizer: Authorizer,
    consul: consul::Shared,
}

impl Api {
    /// Creates the API for a node. Requires a tokio runtime, on which a background task records the
    /// node's events.
    pub fn new(
        node: thane::Node,
        registry: Registry,
        control: Arc<dyn Control>,
        settings: Settings,
    ) -> Self {
        let authorizer = Authorizer::new(
            None,
            AuthorizerSettings::with_root_token(settings.token.as_deref()),
        );
        Self::with_authorizer(node, registry, control, settings, authorizer)
    }

    /// Like [`Api::new`], but `authorizer` decides what each client may do.
    pub fn with_authorizer(
        node: thane::Node,
        registry: Registry,
        control: Arc<dyn Control>,
        settings: Settings,
        authorizer: Authorizer,
    ) -> Self {
        let consul = consul::Shared::new(&node);
        let api = Self(Arc::new(Parts {
            node,
            registry,
            control,
            settings,
            authorizer,
            consul,
        }));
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

    /// Returns the application that hosts the node.
    pub fn control(&self) -> &dyn Control {
        &*self.0.control
    }

    /// The settings.
    pub fn settings(&self) -> &Settings {
        &self.0.settings
    }

    /// The authorizer of the API's clients.
    pub fn authorizer(&self) -> &Authorizer {
        &self.0.authorizer
    }

    /// Returns Consul's routes and `/openapi.json`.
    pub fn router(&self) -> Router {
        self.router_with(|_| {})
    }

    /// Like [`Api::router`], but `describe` adds the application's own routes to `/openapi.json`
    /// when it is first requested.
    pub fn router_with(&self, describe: fn(&mut openapi::Document)) -> Router {
        consul::routes(self.settings().keys)
            .merge(openapi::routes(describe))
            .with_state(self.clone())
    }
}
