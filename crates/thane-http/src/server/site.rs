//! The steps that every request goes through: the guard, common parameters, routing, the size limit
//! and encoding.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use thane::access::{Client, Principal};
use thane::topics::Ticket;
use tokio::sync::watch;
use tower_service::Service;

use super::drain::Drain;
use super::encoding::Encoding;
use super::guard::Caller;
use super::redirect::{Redirect, without_blocking};
use super::{Declaration, DeclaredRoute, Observer, declarations, revocation, size};
use crate::admission::Admission;
use crate::admission::body::refusal;
use crate::consul::{CommonParams, access};
use crate::{Api, ApiError, Params, openapi};

/// Methods in the order in which `Allow` lists them.
const METHODS: [&str; 5] = ["GET", "PUT", "POST", "DELETE", "PATCH"];

/// Routes behind the guard of an [`Api`]. Clones are cheap.
#[derive(Debug, Clone)]
pub struct Site {
    served: Arc<(Api, Router)>,
    /// The same routes, without their handlers.
    probe: Arc<OnceLock<Router>>,
    declarations: &'static [DeclaredRoute],
    observer: Option<Arc<dyn Observer>>,
    pub(super) drain: Drain,
    admission: Admission,
    pub(super) open_connections: watch::Sender<usize>,
}

impl Api {
    /// Puts routes behind the guard, typically [`Api::router`] merged with the application's
    /// routes.
    pub fn guard(&self, routes: Router) -> Site {
        Site {
            served: Arc::new((self.clone(), routes)),
            probe: Arc::default(),
            declarations: &[],
            observer: None,
            drain: Drain::default(),
            admission: Admission::new(self.node().clone()),
            open_connections: watch::Sender::default(),
        }
    }
}

impl Site {
    /// Reports every request that [`serve`](super::serve) passes to this site, including those that
    /// the guard rejects.
    #[must_use]
    pub fn observed_by(self, observer: Arc<dyn Observer>) -> Self {
        Self {
            observer: Some(observer),
            ..self
        }
    }

    /// Lets a [`Drain`] close the listeners of [`serve`](super::serve), and wait for this site's
    /// writes.
    #[must_use]
    pub fn drained_by(self, drain: Drain) -> Self {
        Self { drain, ..self }
    }

    /// Shares the space for requests with other servers.
    #[doc(hidden)]
    #[must_use]
    pub fn admitted_by(self, admission: Admission) -> Self {
        Self { admission, ..self }
    }

    /// Follows the number of connections that [`serve`](super::serve) has open for this site.
    #[doc(hidden)]
    pub fn open_connections(&self) -> watch::Receiver<usize> {
        self.open_connections.subscribe()
    }

    /// Declares what the application's own routes need if ACLs are enforced. Only the root token
    /// can use a route that has no declaration. Handlers find the [`Principal`] in the request's
    /// extensions.
    #[must_use]
    pub fn declaring(self, declarations: &'static [DeclaredRoute]) -> Self {
        Self {
            declarations,
            ..self
        }
    }

    pub(super) fn observer(&self) -> Option<&dyn Observer> {
        self.observer.as_deref()
    }

    /// Responds to a request. The local address of its connection does not affect the response.
    pub async fn answer(&self, request: Request, _local: SocketAddr) -> Response {
        self.respond(request, &Caller::new(Client::Unknown)).await
    }

    pub(super) async fn respond(&self, request: Request, caller: &Caller) -> Response {
        let api = &self.served.0;
        let (mut parts, mut body) = request.into_parts();
        let declaration = self.declaration(&parts);
        let principal = match api.admit(&parts, declaration, caller) {
            Ok(principal) => principal,
            Err(refused) => return refused.into_response(),
        };
        let (class, topic) = api.class_of(&parts, self.declarations);
        let class = (self.admission.resolve(class, &topic), &*topic);
        let pass = self
            .admission
            .admit_request(class, &principal, &mut parts, &mut body);
        let pass = match pass {
            Ok(pass) => pass,
            Err(error) => return refusal(&error),
        };
        let response = if api.authorizer().has_tokens()
            && let Some(plain_read) = without_blocking(&parts).map(Box::new)
        {
            Box::pin(self.block(&principal, declaration, parts, plain_read)).await
        } else {
            self.redirect_or_route(&principal, declaration, parts, body)
                .await
        };
        revocation::limit_stream(&principal, pass.finish(&principal, response))
    }

    fn declaration(&self, request: &Parts) -> Option<Declaration> {
        let find = |routes| declarations::find(routes, &request.method, request.uri.path());
        if self.served.0.authorizer().checks_requests() {
            find(access::DECLARATIONS).or_else(|| find(self.declarations))
        } else {
            find(self.declarations).filter(|found| *found == Declaration::Public)
        }
    }

    /// Returns the response for an unknown path or method, without running any handler.
    async fn mismatch(&self, request: &Parts) -> Option<Response> {
        let probe = self.probe.get_or_init(|| {
            // A layer needs at least one route.
            let routes = self.served.1.clone().route("/.probe", any(async || ()));
            let found = from_fn(async |_: Request, _: Next| StatusCode::FORBIDDEN);
            let routes = routes
                .route_layer(found)
                .fallback(async || StatusCode::NOT_FOUND);
            routes.method_not_allowed_fallback(async || StatusCode::METHOD_NOT_ALLOWED)
        });
        let Ok(response) = probe
            .clone()
            .call(Request::from_parts(request.clone(), Body::empty()))
            .await;
        match response.status() {
            StatusCode::NOT_FOUND => Some(response),
            StatusCode::METHOD_NOT_ALLOWED => Some(wrong_method(&request.method, &response)),
            _ => None,
        }
    }

    /// Runs a blocking query. If its principal changes, responds immediately with the result of the
    /// non-blocking request `plain_read` under the new rules.
    async fn block(
        &self,
        principal: &Principal,
        declaration: Option<Declaration>,
        query: Parts,
        plain_read: Box<Parts>,
    ) -> Response {
        let blocked = self.redirect_or_route(principal, declaration, query, Body::empty());
        if let Some(response) = revocation::unless_changed(principal, blocked).await {
            return response;
        }
        let mut principal = principal.clone();
        match principal.refresh() {
            Ok(()) => {
                self.redirect_or_route(&principal, declaration, *plain_read, Body::empty())
                    .await
            }
            Err(refused) => ApiError::from(refused).into_response(),
        }
    }

    async fn redirect_or_route(
        &self,
        principal: &Principal,
        declaration: Option<Declaration>,
        parts: Parts,
        body: Body,
    ) -> Response {
        let route = |parts, body| self.route(principal, declaration, parts, body);
        match Redirect::of(&parts) {
            None => route(parts, body).await,
            Some(redirect) => Box::pin(redirect.unless_found(parts, body, route)).await,
        }
    }

    async fn route(
        &self,
        principal: &Principal,
        declaration: Option<Declaration>,
        mut parts: Parts,
        body: Body,
    ) -> Response {
        let (api, routes) = &*self.served;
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
        if declaration.is_none()
            && principal.is_restricted()
            && let Some(response) = Box::pin(self.mismatch(&parts)).await
        {
            return response;
        }
        // A forwarded request is authorized by the member that serves it in the other cell.
        if common.other_cell.is_none()
            && principal.is_checked()
            && let Err(refused) = api.authorize(principal, declaration, &method, parts.uri.path())
        {
            return refused.into_response();
        }
        parts.extensions.insert(principal.clone());
        let encoding = Encoding::read(&parts.headers, &params);
        let is_strict = principal.is_restricted() && parts.headers.contains_key(access::STRICT);
        // Free the parameters now, because a blocking query can wait for minutes.
        drop(params);
        if is_api && method == Method::HEAD {
            // Substitute a method that no route has, so that the response lists the allowed
            // methods. Otherwise axum would treat HEAD like GET.
            parts.method = Method::TRACE;
        }
        if parts.uri.path() == openapi::PATH {
            parts
                .extensions
                .insert(openapi::ServedRoutes(routes.clone()));
        }
        if common.other_cell.is_some()
            && let Some(ticket) = parts.extensions.get::<Ticket>()
        {
            // The write goes to the voters of another cell.
            ticket.give_up();
        }
        let answered = match &common.other_cell {
            Some(cell) => Ok(Box::pin(api.forward(principal, cell, &parts, body))
                .await
                .into_response()),
            None => routes.clone().call(Request::from_parts(parts, body)).await,
        };
        let mut response = answered.unwrap_or_else(|never| match never {});
        if response.status() == StatusCode::METHOD_NOT_ALLOWED {
            response = wrong_method(&method, &response);
        }
        common.add_headers(&mut response);
        if principal.is_restricted() {
            access::report_filtering(principal, is_strict, &mut response);
        }
        let length = response.body().size_hint().exact().unwrap_or_default();
        match size::check(usize::try_from(length).unwrap_or(usize::MAX)) {
            Ok(()) => encoding.apply(response).await,
            Err(too_large) => too_large.into_response(),
        }
    }
}

/// Consul's response to a method that a path does not support.
fn wrong_method(method: &Method, response: &Response) -> Response {
    let allowed = response
        .headers()
        .get(header::ALLOW)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let methods = METHODS
        .into_iter()
        .filter(|method| allowed.split(',').any(|allowed| allowed == *method));
    let allow = ["OPTIONS"]
        .into_iter()
        .chain(methods)
        .collect::<Vec<_>>()
        .join(",");
    let allow = [(header::ALLOW, allow)];
    if method == Method::OPTIONS {
        (allow, ()).into_response()
    } else {
        (
            StatusCode::METHOD_NOT_ALLOWED,
            allow,
            format!("method {method} not allowed"),
        )
            .into_response()
    }
}
