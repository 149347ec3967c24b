//! Consul features that Thane will not support. A list endpoint returns an empty list where that is
//! accurate. All other requests get an error that suggests an alternative.

use axum::Router;
use axum::http::Method;
use axum::routing::{any, get};

use super::blocking;
use crate::error::Reply;
use crate::params::Name;
use crate::{Api, ApiError};

const NO_MESH: &str = "there is no service mesh: use TLS between your services";
const NO_ENTRIES: &str = "there are no configuration entries, which only a service mesh needs";
const NO_LOG: &str = "the log is not served over HTTP: see thane monitor";

/// The unsupported parts of Consul's API, each with an explanation.
const ABSENT: [(&str, &str); 4] = [
    ("connect", NO_MESH),
    ("agent/connect", NO_MESH),
    (
        "discovery-chain",
        "there is no service mesh: use health/service",
    ),
    (
        "operator",
        "only the Raft configuration and its health can be read here: see thane voters and thane \
         keys",
    ),
];

pub(crate) fn routes() -> Router<Api> {
    let routes = Router::new()
        .route(
            "/v1/agent/monitor",
            any(async || ApiError::not_implemented(NO_LOG)),
        )
        .route(
            "/v1/connect/intentions",
            get(empty).fallback(async || ApiError::not_implemented(NO_MESH)),
        )
        .route(
            "/v1/config",
            any(async || ApiError::not_implemented(NO_ENTRIES)),
        )
        .route("/v1/config/{*name}", any(entries));
    ABSENT.into_iter().fold(routes, |routes, (path, reason)| {
        routes.route(
            &format!("/v1/{path}/{{*rest}}"),
            any(async move || ApiError::not_implemented(reason)),
        )
    })
}

async fn empty() -> Reply {
    blocking::json(&[(); 0])
}

/// Thane has no configuration entries of any kind.
async fn entries(method: Method, Name(name): Name) -> Reply {
    let is_list = method == Method::GET && !name.contains('/');
    if is_list {
        empty().await
    } else {
        Err(ApiError::not_implemented(NO_ENTRIES))
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Agent;

    #[tokio::test]
    async fn unsupported_features_return_an_explanation() {
        let agent = Agent::start().await;
        let cases = [
            ("GET", "/v1/acl/tokens", 401, "ACL support disabled"),
            ("PUT", "/v1/acl/bootstrap", 401, "ACL support disabled"),
            (
                "PUT",
                "/v1/agent/token/default",
                401,
                "ACL support disabled",
            ),
            (
                "GET",
                "/v1/agent/monitor?loglevel=INFO",
                501,
                "thane monitor",
            ),
            ("GET", "/v1/connect/intentions", 200, "[]"),
            ("POST", "/v1/connect/intentions", 501, "TLS"),
            ("GET", "/v1/connect/ca/roots", 501, "TLS"),
            ("GET", "/v1/agent/connect/ca/leaf/web", 501, "TLS"),
            ("GET", "/v1/config/service-defaults", 200, "[]"),
            (
                "GET",
                "/v1/config/service-defaults/web",
                501,
                "configuration entries",
            ),
            ("PUT", "/v1/config", 501, "configuration entries"),
            ("DELETE", "/v1/operator/raft/peer?id=a", 501, "thane voters"),
            ("GET", "/v1/operator/raft/configuration", 501, "voters"),
            ("PUT", "/v1/event/fire/_rexec", 501, "thane query"),
            ("GET", "/v1/snapshot", 501, "backups"),
            ("PUT", "/v1/snapshot", 501, "backups"),
        ];
        for (method, target, status, says) in cases {
            let answer = agent.ask(method, target, "").await;
            assert_eq!(answer.status, status, "{method} {target}");
            assert!(
                answer.text.contains(says),
                "{method} {target}: {}",
                answer.text
            );
        }
    }
}
