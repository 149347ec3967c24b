//! Access control: the token, the `Host` header and the `Origin` header.
//!
//! Without a token, a web page could reach a loopback agent by DNS rebinding: its author points a public name at 127.0.0.1. So `Host` must
//! be a name that such an author cannot control. With or without a token, pages of other origins may not write.

use std::net::IpAddr;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};

use crate::{Api, ApiError, Params};

/// The header in which Consul clients send the token.
const TOKEN: &str = "x-consul-token";

/// Domains that are reserved or widely used for private networks, and do not exist in public DNS.
const PRIVATE_DOMAINS: [&str; 12] = [
    "consul",
    "corp",
    "home",
    "home.arpa",
    "internal",
    "invalid",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "svc",
    "test",
];

impl Api {
    /// Checks that a request may be served.
    pub(super) fn admit(&self, request: &Parts) -> Result<(), ApiError> {
        let host = request.uri.authority().map(Authority::as_str);
        let host = host.or_else(|| text(&request.headers, header::HOST.as_str()));
        if !matches!(request.method, Method::GET | Method::HEAD | Method::OPTIONS)
            && request.headers.get_all(header::ORIGIN).iter().any(|origin| !is_origin_of(origin, host))
        {
            return Err(forbidden("Cross-origin requests cannot make changes"));
        }
        match (&self.settings().token, host) {
            // A rebinding page does not know the token, so the host does not matter.
            (Some(token), _) if !self.is_public_file(request.uri.path()) && !has_token(request, token) => {
                Err(forbidden(
                    "Permission denied: send this agent's token in X-Consul-Token, or as a Bearer token in Authorization",
                ))
            }
            (None, Some(host)) if !self.is_trusted_host(host) => Err(forbidden(format!(
                "{host:?} is not a name of this agent. To allow it, add it to http_hosts in the configuration"
            ))),
            _ => Ok(()),
        }
    }

    /// Returns whether a path belongs to the web UI's static files, which reveal nothing about the cluster.
    fn is_public_file(&self, path: &str) -> bool {
        let page = self.settings().page;
        page.is_some_and(|page| path == "/" || path.starts_with(page) || path == page.trim_end_matches('/'))
    }

    /// Returns whether a `Host` header cannot be the result of DNS rebinding. The port does not matter.
    fn is_trusted_host(&self, host: &str) -> bool {
        let name = without_port(host).trim_end_matches('.');
        let settings = self.settings();
        let mut domains = PRIVATE_DOMAINS.into_iter().chain([settings.domain.trim_matches('.')]);
        let mut own_names = settings.hosts.iter().map(String::as_str).chain([self.node().name()]);
        is_address(name)
            || !name.contains('.')
            || domains.any(|domain| is_within(name, domain))
            || own_names.any(|own| own.trim_end_matches('.').eq_ignore_ascii_case(name))
    }
}

fn is_address(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// Returns whether `name` is `domain` or one of its subdomains.
fn is_within(name: &str, domain: &str) -> bool {
    let parts = name.len().checked_sub(domain.len()).and_then(|at| name.split_at_checked(at));
    parts.is_some_and(|(labels, suffix)| {
        suffix.eq_ignore_ascii_case(domain) && (labels.is_empty() || labels.ends_with('.'))
    })
}

fn forbidden(text: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, text)
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    // The replacement has a dot, so that it is not trusted as a single label.
    headers.get(name).map(|value| value.to_str().unwrap_or("\u{fffd}.\u{fffd}"))
}

/// Turns `[::1]:8500` into `[::1]`.
fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|it| it.is_ascii_digit()) && !name.ends_with(':') => name,
        _ => host,
    }
}

fn is_origin_of(origin: &HeaderValue, host: Option<&str>) -> bool {
    let origin = origin.to_str().ok().and_then(|it| it.split_once("://"));
    origin.is_some_and(|(_, origin)| host.is_some_and(|host| origin.eq_ignore_ascii_case(host)))
}

fn has_token(request: &Parts, token: &str) -> bool {
    let headers = &request.headers;
    let params = Params::parse(request.uri.query().unwrap_or_default());
    let param = params.get("token").map(str::as_bytes);
    let bearer = headers.get(header::AUTHORIZATION).map(HeaderValue::as_bytes).and_then(|it| {
        let (scheme, token) = it.split_at_checked("Bearer ".len())?;
        scheme.eq_ignore_ascii_case(b"Bearer ").then_some(token)
    });
    let given = headers.get(TOKEN).map(HeaderValue::as_bytes).into_iter().chain(bearer).chain(param);
    // The duration of the comparison must not reveal how much of the token was right.
    given.into_iter().any(|given| verify_slices_are_equal(given, token.as_bytes()).is_ok())
}
