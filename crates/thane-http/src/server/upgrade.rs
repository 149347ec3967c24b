//! Hands a connection to another protocol after `101 Switching Protocols`.
//!
//! Unlike with hyper's upgrades, the protocol runs in the connection's own task. The connection
//! therefore still counts toward the server's limits, and ends with the server.

use std::sync::{Arc, Mutex};

use axum::Extension;
use axum::http::request::Parts;
use axum::http::{HeaderName, StatusCode, Version, header};
use axum::response::{IntoResponse as _, Response};
use thane::sync::lock;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::BoxFuture;

/// A connection that has left HTTP, with or without TLS. It has no timeouts.
pub trait Upgraded: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Upgraded for T {}

type Protocol = Box<dyn FnOnce(Box<dyn Upgraded>) -> BoxFuture<'static, ()> + Send>;

/// The extension of a response that switches protocols. Extensions must be cloneable.
#[derive(Clone)]
pub(super) struct Successor(Arc<Mutex<Option<Protocol>>>);

impl Successor {
    pub(super) fn start(self, connection: Box<dyn Upgraded>) -> Option<BoxFuture<'static, ()>> {
        lock(&self.0).take().map(|serve| serve(connection))
    }
}

/// Returns the response that switches to `protocol`, or `None` if the request does not offer it.
///
/// `serve` runs once the response is sent, unless the client has sent more bytes before that. It
/// must watch the client's principal itself.
pub fn upgrade(
    request: &Parts,
    protocol: &'static str,
    serve: impl FnOnce(Box<dyn Upgraded>) -> BoxFuture<'static, ()> + Send + 'static,
) -> Option<Response> {
    let headers = [(header::CONNECTION, "Upgrade"), (header::UPGRADE, protocol)];
    let is_offered = request.version == Version::HTTP_11
        && headers
            .iter()
            .all(|(name, token)| lists(request, name, token));
    let successor = Successor(Arc::new(Mutex::new(Some(Box::new(serve)))));
    is_offered.then(|| {
        (
            StatusCode::SWITCHING_PROTOCOLS,
            headers,
            Extension(successor),
        )
            .into_response()
    })
}

fn lists(request: &Parts, name: &HeaderName, token: &str) -> bool {
    let values = request.headers.get_all(name).iter();
    values
        .flat_map(|value| value.to_str().unwrap_or_default().split(','))
        .any(|listed| listed.trim().eq_ignore_ascii_case(token))
}
