//! Access control: the token, the `Host` header and the `Origin` header.
//!
//! Without a token, a web page could reach a loopback agent by DNS rebinding: its author points a
//! public name at 127.0.0.1. So `Host` must be a name that such an author cannot control. With or
//! without a token, pages of other origins may not write.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Mutex;

use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use thane::ErrorKind;
use thane::access::{Authorizer, Client, Interface, LastLogin, Origin, Principal};
use thane::sync::lock;

use super::Declaration;
use crate::{Api, ApiError, params};

/// The header in which Consul clients send the token.
static TOKEN: HeaderName = HeaderName::from_static("x-consul-token");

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

/// The other end of a connection.
#[derive(Debug)]
pub(super) struct Caller {
    origin: Origin,
    last_login: Mutex<LastLogin>,
}

impl Caller {
    pub(super) fn new(client: Client) -> Self {
        Self {
            origin: Origin {
                interface: Interface::Http,
                client,
            },
            last_login: Mutex::default(),
        }
    }

    fn authenticate(
        &self,
        authorizer: &Authorizer,
        secret: &str,
    ) -> Result<Principal, thane::Error> {
        let mut last_login = lock(&self.last_login);
        last_login.authenticate(authorizer, secret, &self.origin)
    }
}

impl Api {
    /// Checks that a request may be served, and identifies its sender.
    pub(super) fn admit(
        &self,
        request: &Parts,
        declaration: Option<Declaration>,
        caller: &Caller,
    ) -> Result<Principal, ApiError> {
        let host = request.uri.authority().map(Authority::as_str);
        let host = host.or_else(|| text(&request.headers, &header::HOST));
        if !matches!(request.method, Method::GET | Method::HEAD | Method::OPTIONS)
            && request
                .headers
                .get_all(header::ORIGIN)
                .iter()
                .any(|origin| !is_origin_of(origin, host))
        {
            return Err(forbidden("Cross-origin requests cannot make changes"));
        }
        let authorizer = self.authorizer();
        let has_tokens = authorizer.has_tokens();
        let is_open = || {
            self.is_public_file(request.uri.path())
                || declaration == Some(Declaration::Public)
                || authorizer.is_enforcing() && declaration == Some(Declaration::Open)
        };
        if has_tokens && is_open() {
            return Ok(Principal::internal());
        }
        // Consul clients send their token to every agent, whether or not it needs one.
        let secret = if has_tokens {
            self.secret(request)
        } else {
            Cow::default()
        };
        let principal = match caller.authenticate(authorizer, &secret) {
            Err(error) if error.kind() == ErrorKind::Denied && !authorizer.is_enforcing() => {
                Err(forbidden(
                    "Permission denied: send this agent's token in X-Consul-Token, or as a Bearer \
                     token in Authorization",
                ))
            }
            result => result.map_err(ApiError::from),
        }?;
        match host {
            // A page that uses DNS rebinding has no token, so the host is checked only for
            // anonymous requests.
            Some(host) if principal.is_anonymous() && !self.is_trusted_host(host) => {
                Err(forbidden(format!(
                    "{host:?} is not a name of this agent. To allow it, add it to http_hosts in \
                     the configuration"
                )))
            }
            _ => Ok(principal),
        }
    }

    /// Returns the token of a request, or an empty string. If the request has several tokens, the
    /// root token wins. Otherwise the first token in Consul's order of precedence wins.
    pub(crate) fn secret<'a>(&self, request: &'a Parts) -> Cow<'a, str> {
        let mut given = secrets(request);
        let first = given.next().unwrap_or_default();
        given
            .find(|other| self.authorizer().is_root_token(other))
            .unwrap_or(first)
    }

    /// Returns whether a path belongs to the web UI's static files, which reveal nothing about the
    /// cluster.
    fn is_public_file(&self, path: &str) -> bool {
        let page = self.settings().page;
        page.is_some_and(|page| {
            path == "/" || path.starts_with(page) || path == page.trim_end_matches('/')
        })
    }

    /// Returns whether a `Host` header cannot be the result of DNS rebinding. The port does not
    /// matter.
    fn is_trusted_host(&self, host: &str) -> bool {
        let name = without_port(host).trim_end_matches('.');
        let settings = self.settings();
        let mut domains = PRIVATE_DOMAINS
            .into_iter()
            .chain([settings.domain.trim_matches('.')]);
        let mut own_names = settings
            .hosts
            .iter()
            .map(String::as_str)
            .chain([self.node().name()]);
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
    let parts = name
        .len()
        .checked_sub(domain.len())
        .and_then(|at| name.split_at_checked(at));
    parts.is_some_and(|(labels, suffix)| {
        suffix.eq_ignore_ascii_case(domain) && (labels.is_empty() || labels.ends_with('.'))
    })
}

fn forbidden(text: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, text)
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    // The placeholder for an invalid header contains a dot, so that it is not trusted as a
    // single-label host name.
    headers
        .get(name)
        .map(|value| value.to_str().unwrap_or("\u{fffd}.\u{fffd}"))
}

/// Turns `[::1]:8500` into `[::1]`.
fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port))
            if port.bytes().all(|it| it.is_ascii_digit()) && !name.ends_with(':') =>
        {
            name
        }
        _ => host,
    }
}

fn is_origin_of(origin: &HeaderValue, host: Option<&str>) -> bool {
    let origin = origin.to_str().ok().and_then(|it| it.split_once("://"));
    origin.is_some_and(|(_, origin)| host.is_some_and(|host| origin.eq_ignore_ascii_case(host)))
}

fn secrets(request: &Parts) -> impl Iterator<Item = Cow<'_, str>> {
    let headers = &request.headers;
    let query = request.uri.query().filter(|query| query.contains("token="));
    let param = query.and_then(|query| {
        query
            .split('&')
            .find_map(|pair| pair.strip_prefix("token="))
    });
    let param = param.map(|value| Cow::Owned(params::decode(value, true)));
    let bearer = headers.get(header::AUTHORIZATION).and_then(|value| {
        let (scheme, token) = value.as_bytes().split_at_checked("Bearer ".len())?;
        scheme.eq_ignore_ascii_case(b"Bearer ").then_some(token)
    });
    let in_headers = headers
        .get(&TOKEN)
        .map(HeaderValue::as_bytes)
        .into_iter()
        .chain(bearer);
    // The lossy conversion is several times slower, even for valid input.
    let decode = |bytes| {
        str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed)
    };
    param
        .into_iter()
        .chain(in_headers.map(decode))
        .filter(|secret| !secret.is_empty())
}
