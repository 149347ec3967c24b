//! Access control for Consul's API: the permission that each route requires, and `/v1/acl`.

use axum::Router;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use axum::routing::{any, get};
use serde_json::json;
use thane::access::Kind::{Agent, Event, Node, Operator, Query, Service, Session};
use thane::access::Level::{Read, Write};
use thane::access::{Principal, TokenId, UNKNOWN_TOKEN};

use super::blocking;
use super::records::node_id;
use crate::admission::Class;
use crate::error::Reply;
use crate::params::ApiRequest;
use crate::server::Declaration::{Checked, Constant, Lists, Needs, Open, Writes};
use crate::server::DeclaredRoute;
use crate::{Api, ApiError};

/// The header that tells a client with a token that a list is incomplete.
pub(crate) const FILTERED: HeaderName =
    HeaderName::from_static("x-consul-results-filtered-by-acls");

/// The request header with which Thane's clients ask to be told about hidden instances.
pub(crate) const STRICT: HeaderName = HeaderName::from_static("x-thane-strict-access");

/// The first matching row applies. The rows for the most frequent requests come first.
pub(crate) const DECLARATIONS: &[DeclaredRoute] = &[
    ("GET", "/v1/health/service/*", Lists(Service)),
    ("*", "/v1/kv/*", Writes(Class::ConsulKey)),
    ("GET", "/v1/catalog/service/*", Lists(Service)),
    ("GET", "/v1/catalog/services", Lists(Service)),
    ("GET", "/v1/catalog/nodes", Lists(Node)),
    ("GET", "/v1/catalog/node/*", Lists(Node)),
    ("GET", "/v1/catalog/node-services/*", Lists(Node)),
    ("GET", "/v1/catalog/datacenters", Open),
    ("PUT", "/v1/catalog/register", Checked),
    ("PUT", "/v1/catalog/deregister", Checked),
    ("GET", "/v1/health/checks/*", Lists(Service)),
    ("GET", "/v1/health/state/*", Lists(Node)),
    ("GET", "/v1/health/node/*", Lists(Node)),
    ("GET", "/v1/status/leader", Open),
    ("GET", "/v1/status/peers", Open),
    ("PUT", "/v1/txn", Writes(Class::Voters)),
    ("PUT", "/v1/session/create", Writes(Class::Session)),
    ("PUT", "/v1/session/renew/*", Checked),
    ("PUT", "/v1/session/destroy/*", Writes(Class::Session)),
    ("GET", "/v1/session/info/*", Lists(Session)),
    ("GET", "/v1/session/list", Lists(Session)),
    ("GET", "/v1/session/node/*", Lists(Session)),
    ("GET", "/v1/agent/checks", Lists(Service)),
    ("PUT", "/v1/agent/check/register", Checked),
    ("PUT", "/v1/agent/check/deregister/*", Checked),
    ("PUT", "/v1/agent/check/pass/*", Checked),
    ("PUT", "/v1/agent/check/warn/*", Checked),
    ("PUT", "/v1/agent/check/fail/*", Checked),
    ("PUT", "/v1/agent/check/update/*", Checked),
    ("GET", "/v1/agent/services", Lists(Service)),
    ("GET", "/v1/agent/service/*", Checked),
    ("PUT", "/v1/agent/service/register", Checked),
    ("PUT", "/v1/agent/service/deregister/*", Checked),
    ("PUT", "/v1/agent/service/maintenance/*", Checked),
    ("GET", "/v1/agent/health/service/id/*", Checked),
    ("GET", "/v1/agent/health/service/name/*", Checked),
    ("PUT", "/v1/agent/maintenance", Needs(Node, Write)),
    ("GET", "/v1/agent/members", Lists(Node)),
    ("GET", "/v1/agent/self", Needs(Agent, Read)),
    ("GET", "/v1/agent/version", Needs(Agent, Read)),
    ("GET", "/v1/agent/metrics", Needs(Agent, Read)),
    ("PUT", "/v1/agent/join/*", Needs(Agent, Write)),
    ("PUT", "/v1/agent/leave", Needs(Agent, Write)),
    ("PUT", "/v1/agent/reload", Needs(Agent, Write)),
    ("PUT", "/v1/agent/force-leave/*", Needs(Operator, Write)),
    (
        "GET",
        "/v1/operator/raft/configuration",
        Needs(Operator, Read),
    ),
    (
        "GET",
        "/v1/operator/autopilot/health",
        Needs(Operator, Read),
    ),
    ("GET", "/v1/coordinate/datacenters", Lists(Node)),
    ("GET", "/v1/coordinate/nodes", Lists(Node)),
    ("GET", "/v1/coordinate/node/*", Checked),
    ("PUT", "/v1/event/fire/*", Checked),
    ("GET", "/v1/event/list", Lists(Event)),
    ("GET", "/v1/query", Lists(Query)),
    ("POST", "/v1/query", Checked),
    ("*", "/v1/query/*", Checked),
    ("GET", "/v1/sd/prometheus", Lists(Service)),
    ("POST", "/v3/discovery:endpoints", Lists(Service)),
    ("*", "/v1/snapshot", Writes(Class::Restore)),
    ("GET", "/v1/acl/token/self", Checked),
    ("GET", "/openapi.json", Needs(Agent, Read)),
    ("GET", "/v1/catalog/connect/*", Constant),
    ("GET", "/v1/catalog/gateway-services/*", Constant),
    ("GET", "/v1/health/connect/*", Constant),
    ("GET", "/v1/health/ingress/*", Constant),
    ("*", "/v1/acl/*", Constant),
    ("*", "/v1/agent/token/*", Constant),
    ("*", "/v1/agent/monitor", Constant),
    ("*", "/v1/agent/connect/*", Constant),
    ("*", "/v1/connect/*", Constant),
    ("*", "/v1/config", Constant),
    ("*", "/v1/config/*", Constant),
    ("*", "/v1/discovery-chain/*", Constant),
    ("*", "/v1/operator/*", Constant),
];

pub(super) fn routes() -> Router<Api> {
    Router::new()
        .route("/v1/acl/token/self", get(own_token).fallback(unsupported))
        .route("/v1/acl/{*rest}", any(unsupported))
        .route("/v1/agent/token/{*rest}", any(unsupported))
}

fn disabled() -> ApiError {
    ApiError::new(StatusCode::UNAUTHORIZED, "ACL support disabled")
}

async fn unsupported(State(api): State<Api>) -> ApiError {
    if !api.authorizer().is_enforcing() {
        return disabled();
    }
    let text = "policies and tokens are signed with the operator's key: manage them with thane acl";
    ApiError::not_implemented(text)
}

async fn own_token(ApiRequest { api, principal, .. }: ApiRequest, request: Parts) -> Reply {
    if !api.authorizer().is_enforcing() {
        return Err(disabled());
    }
    if principal.is_anonymous() {
        return Err(ApiError::new(StatusCode::FORBIDDEN, UNKNOWN_TOKEN));
    }
    let secret = api.secret(&request);
    let admin = ["admin".to_owned()];
    let policies = principal
        .token()
        .map_or(&admin[..], |token| &token.policies);
    let policies: Vec<_> = policies
        .iter()
        .map(|name| json!({ "ID": node_id(name), "Name": name }))
        .collect();
    blocking::json(&json!({
        "AccessorID": TokenId::of(&secret).accessor_id(),
        "SecretID": secret,
        "Description": principal.name(),
        "Policies": policies,
        "Local": false,
    }))
}

/// Sets [`FILTERED`] if the handler has filtered out any results. As in Consul, a client without a
/// token gets this header only if its request was [`STRICT`].
pub(crate) fn report_filtering(principal: &Principal, is_strict: bool, response: &mut Response) {
    if principal.is_anonymous() && !is_strict {
        response.headers_mut().remove(FILTERED);
    } else if principal.take_hidden() {
        response
            .headers_mut()
            .insert(FILTERED, HeaderValue::from_static("true"));
    }
}
