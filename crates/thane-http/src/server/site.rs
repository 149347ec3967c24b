//! The steps that every request goes through: the guard, common parameters, routing, indentation and compression.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use tower_service::Service;

use super::{Observer, compression};
use crate::consul::CommonParams;
use crate::{Api, JSON, Params, openapi};

/// Methods in the order in which `Allow` has them.
const METHODS: [&str; 5] = ["GET", "PUT", "POST", "DELETE", "PATCH"];
/// Longer answers are not indented.
const PRETTY_BYTES_MAX: usize = 16 << 20;

/// Routes behind the guard of an [`Api`]. Clones are cheap.
#[derive(Debug, Clone)]
pub struct Site(Arc<(Api, Router)>, Option<Arc<dyn Observer>>);

impl Api {
    /// Puts routes behind the guard: those of [`Api::router`], and the program's own.
    pub fn guard(&self, routes: Router) -> Site {
        Site(Arc::new((self.clone(), routes)), None)
    }
}

impl Site {
    /// Reports every request that [`serve`](super::serve) passes to this site, including those that the guard rejects.
    #[must_use]
    pub fn observed_by(self, observer: Arc<dyn Observer>) -> Self {
        Self(self.0, Some(observer))
    }

    pub(super) fn observer(&self) -> Option<&dyn Observer> {
        self.1.as_deref()
    }

    /// Responds to a request. The local address of its connection does not affect the response.
    pub async fn answer(&self, request: Request, _local: SocketAddr) -> Response {
        let (api, routes) = &*self.0;
        let (mut parts, body) = request.into_parts();
        if let Err(refused) = api.admit(&parts) {
            return refused.into_response();
        }
        let method = parts.method.clone();
        let is_compressed = compression::is_accepted(&parts.headers);
        let is_api = parts.uri.path().starts_with("/v1/");
        let params = Params::parse(parts.uri.query().filter(|_| is_api).unwrap_or_default());
        let common = match CommonParams::read(api, parts.uri.path(), &params) {
            Ok(common) => common,
            Err(refused) => return refused.into_response(),
        };
        let is_pretty = params.has("pretty");
        // A blocking query can wait for minutes.
        drop(params);
        if is_api && method == Method::HEAD {
            // No route has this method, so the answer says which ones there are. axum would answer HEAD like GET.
            parts.method = Method::TRACE;
        }
        if parts.uri.path() == openapi::PATH {
            parts.extensions.insert(openapi::ServedRoutes(routes.clone()));
        }
        let answered = match &common.other_cell {
            Some(cell) => Ok(Box::pin(api.forward(cell, &parts, body)).await.into_response()),
            None => routes.clone().call(Request::from_parts(parts, body)).await,
        };
        let mut response = answered.unwrap_or_else(|never: Infallible| match never {});
        if response.status() == StatusCode::METHOD_NOT_ALLOWED {
            response = wrong_method(&method, &response);
        }
        common.add_headers(&mut response);
        if is_pretty {
            response = indent(response).await;
        }
        if is_compressed { compression::compress(response).await } else { response }
    }
}

/// The answer to a method that a path does not have, in the words of Consul.
fn wrong_method(method: &Method, response: &Response) -> Response {
    let allowed = response.headers().get(header::ALLOW).and_then(|it| it.to_str().ok()).unwrap_or_default();
    let methods = METHODS.into_iter().filter(|it| allowed.split(',').any(|allowed| allowed == *it));
    let allow = ["OPTIONS"].into_iter().chain(methods).collect::<Vec<_>>().join(",");
    let allow = [(header::ALLOW, allow)];
    if method == Method::OPTIONS {
        (allow, ()).into_response()
    } else {
        (StatusCode::METHOD_NOT_ALLOWED, allow, format!("method {method} not allowed")).into_response()
    }
}

async fn indent(response: Response) -> Response {
    let is_json = response.headers().get(header::CONTENT_TYPE).is_some_and(|it| it == JSON);
    let length = response.body().size_hint().exact().and_then(|it| usize::try_from(it).ok());
    if !is_json || length.is_none_or(|it| it > PRETTY_BYTES_MAX) {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    let body = axum::body::to_bytes(body, PRETTY_BYTES_MAX).await.unwrap_or_default();
    let value = serde_json::from_slice::<serde_json::Value>(&body).ok();
    let pretty = value.and_then(|it| serde_json::to_string_pretty(&it).ok());
    parts.headers.remove(header::CONTENT_LENGTH);
    parts.extensions.remove::<compression::Compressed>();
    Response::from_parts(parts, pretty.map_or_else(|| Body::from(body), |it| Body::from(it + "\n")))
}
