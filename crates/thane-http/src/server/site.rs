//! The steps that every request goes through: the guard, common parameters, routing, the size limit and encoding.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use tower_service::Service;

use super::encoding::Encoding;
use super::redirect::Redirect;
use super::{Observer, size};
use crate::consul::CommonParams;
use crate::{Api, Params, openapi};

/// Methods in the order in which `Allow` lists them.
const METHODS: [&str; 5] = ["GET", "PUT", "POST", "DELETE", "PATCH"];

/// Routes behind the guard of an [`Api`]. Clones are cheap.
#[derive(Debug, Clone)]
pub struct Site(Arc<(Api, Router)>, Option<Arc<dyn Observer>>);

impl Api {
    /// Puts routes behind the guard, typically [`Api::router`] merged with the application's routes.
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
        self.respond(request).await
    }

    pub(super) async fn respond(&self, request: Request) -> Response {
        let (parts, body) = request.into_parts();
        if let Err(refused) = self.0.0.admit(&parts) {
            return refused.into_response();
        }
        match Redirect::of(&parts) {
            None => self.route(parts, body).await,
            Some(redirect) => {
                Box::pin(redirect.unless_found(parts, body, |parts, body| self.route(parts, body))).await
            }
        }
    }

    async fn route(&self, mut parts: Parts, body: Body) -> Response {
        let (api, routes) = &*self.0;
        let method = parts.method.clone();
        let is_api = parts.uri.path().starts_with("/v1/");
        let params = Params::parse(parts.uri.query().filter(|_| is_api).unwrap_or_default());
        if let Err(loading) = api.find_datacenter(&params).await {
            return loading.into_response();
        }
        let common = match CommonParams::read(api, parts.uri.path(), &params) {
            Ok(common) => common,
            Err(refused) => return refused.into_response(),
        };
        let encoding = Encoding::read(&parts.headers, &params);
        // A blocking query can wait for minutes.
        drop(params);
        if is_api && method == Method::HEAD {
            // No route has this method, so the response lists the allowed ones. axum would treat HEAD like GET.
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
        let length = response.body().size_hint().exact().unwrap_or_default();
        match size::check(usize::try_from(length).unwrap_or(usize::MAX)) {
            Ok(()) => encoding.apply(response).await,
            Err(too_large) => too_large.into_response(),
        }
    }
}

/// Consul's response to a method that a path does not support.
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
