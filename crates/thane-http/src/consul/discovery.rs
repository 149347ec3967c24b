//! Service discovery in the native formats of Prometheus and Envoy, which then need no local agent.

mod envoy;
mod prometheus;
#[cfg(test)]
mod tests;

use axum::Router;
use axum::routing::{get, post};

use crate::Api;

pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/v1/sd/prometheus", get(prometheus::targets))
        .route("/v3/discovery:endpoints", post(envoy::endpoints))
}
