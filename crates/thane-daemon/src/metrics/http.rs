//! The `/metrics` route, and a standalone server for it.
//!
//! The server handles one request per connection, which is all that Prometheus needs. A proxy in
//! front of it can add TLS and authentication.

use std::future::ready;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::middleware::map_request;
use axum::routing::get;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use thane::task::boxed;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::Metrics;
use crate::connection_limiter::{Activity, ConnectionLimiter};
use crate::drop_counters::NoticeLimit;

/// Maximum number of concurrent connections. A new connection evicts the one that has been idle
/// longest, or else the slowest, so that idle connections cannot lock out a scraper.
const CLIENTS_MAX: usize = 64;

/// Maximum size of a request in bytes, including headers.
const REQUEST_BYTES_MAX: usize = 8 * 1024;

/// Maximum total time for a request and its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The delay after `accept` fails, for example because file descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// Returns the `/metrics` route, which any server can mount.
pub(crate) fn page(metrics: &Metrics) -> Router {
    let metrics = metrics.clone();
    let text = move || async move {
        (
            [(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")],
            metrics.scrape().await,
        )
    };
    Router::new().route("/metrics", get(text))
}

/// Serves metrics until the task is aborted.
pub(super) async fn serve(listener: TcpListener, metrics: Metrics) {
    let page = page(&metrics)
        .fallback(|| ready((StatusCode::NOT_FOUND, "Metrics are at /metrics.\n")))
        .method_not_allowed_fallback(|| {
            ready((
                StatusCode::METHOD_NOT_ALLOWED,
                "Only GET and HEAD are served.\n",
            ))
        });
    let mut limiter = ConnectionLimiter::new(CLIENTS_MAX);
    let mut clients = JoinSet::new();
    let mut notices = NoticeLimit::default();
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                let page = page.clone();
                let activity = Activity::default();
                limiter.make_room_at_any_price();
                let asked = activity.clone();
                let client = clients.spawn(boxed(async move {
                    if let Ok(Err(error)) = timeout(REQUEST_TIMEOUT, respond(stream, page, asked)).await {
                        debug!(target: "agent", "A request for metrics from {from} failed: {error}");
                    }
                }));
                limiter.take(client, activity);
            }
            Err(error) => {
                if notices.is_due(Instant::now()) {
                    warn!(target: "agent", "Failed to accept a request for metrics: {error}");
                }
                sleep(ACCEPT_PAUSE).await;
            }
        }
        while clients.try_join_next().is_some() {}
    }
}

async fn respond(stream: TcpStream, page: Router, asked: Activity) -> hyper::Result<()> {
    let page = page.layer(map_request(move |request: Request| {
        asked.set();
        ready(request)
    }));
    http1::Builder::new()
        .keep_alive(false)
        .half_close(true)
        .max_buf_size(REQUEST_BYTES_MAX)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(page))
        .await
}
