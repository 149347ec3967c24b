//! Who may use the API.
//!
//! A page in somebody's browser can reach loopback, under a name that leads there. So `Host` must be a name or an address of this agent,
//! and pages of other origins may not write.

use std::net::{IpAddr, SocketAddr};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};

use crate::{Api, ApiError, Params};

/// A header of Consul's clients.
const TOKEN: &str = "x-consul-token";

impl Api {
    /// Whether a request that came to this address of the agent may be answered.
    pub(super) fn admit(&self, request: &Parts, local: SocketAddr) -> Result<(), ApiError> {
        let host = request.uri.authority().map(Authority::as_str);
        let host = host.or_else(|| text(&request.headers, header::HOST.as_str()));
        if let Some(host) = host.filter(|host| !self.is_own_name(host, local.ip())) {
            return Err(forbidden(format!(
                "{host:?} is not a name of this agent. If it should be one, add it to http_hosts in the configuration"
            )));
        }
        if !matches!(request.method, Method::GET | Method::HEAD | Method::OPTIONS)
            && request.headers.get_all(header::ORIGIN).iter().any(|origin| !is_origin_of(origin, host))
        {
            return Err(forbidden("Pages of another origin may not change anything here"));
        }
        let path = request.uri.path();
        let is_open = self
            .settings()
            .page
            .is_some_and(|page| path == "/" || path.starts_with(page) || path == page.trim_end_matches('/'));
        match &self.settings().token {
            Some(token) if !is_open && !has_token(request, token) => Err(forbidden(
                "Permission denied: this agent wants its token in X-Consul-Token, or as Bearer in Authorization",
            )),
            _ => Ok(()),
        }
    }

    /// Whether this value of `Host` is an address or a name of this agent. The port does not matter.
    fn is_own_name(&self, host: &str, local: IpAddr) -> bool {
        let name = without_port(host);
        let address = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
        if let Ok(address) = address.map(|it| it.to_canonical()) {
            return address.is_loopback()
                || address == local.to_canonical()
                || address == self.node().advertise_addr().ip()
                || self.node().networks().iter().any(|it| it.addr.ip() == address)
                || self.settings().hosts.iter().any(|it| it.parse() == Ok(address));
        }
        let name = name.trim_end_matches('.').to_lowercase();
        let (domain, datacenter) = (&self.settings().domain, &self.settings().datacenter);
        let node = self.node().name();
        let own = [
            "localhost".to_owned(),
            node.to_owned(),
            format!("{node}.node.{domain}"),
            format!("{node}.node.{datacenter}.{domain}"),
        ];
        own.iter().chain(&self.settings().hosts).any(|it| it.trim_end_matches('.').to_lowercase() == name)
    }
}

fn forbidden(text: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, text)
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    // A value that is no text is nobody's name.
    headers.get(name).map(|it| it.to_str().unwrap_or("\u{fffd}"))
}

/// `[::1]:8500` is `[::1]`.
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
    // The time that a comparison takes must not say how much of the token was right.
    given.into_iter().any(|given| verify_slices_are_equal(given, token.as_bytes()).is_ok())
}
