//! HTTP checks, which behave like Go's `net/http` client so that a service passes whenever it
//! passes in Consul.
//!
//! Every request opens a new connection: a service that no longer accepts connections must not look
//! healthy.

mod exchange;
mod response;
mod url;

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderName, HeaderValue, Method, StatusCode};
use thane::services::Health;
use tokio::time::Instant;

use self::response::Response;
use self::url::Url;
pub use self::url::without_secrets;
use super::connect::Problem;
use super::{USER_AGENT, tls};

/// Maximum number of redirects that a check follows.
const REDIRECTS_MAX: usize = 10;

/// Headers that describe the connection and the framing of the body. A check cannot set them.
const TRANSPORT_HEADERS: [&str; 4] = [
    "Connection",
    "Content-Length",
    "Trailer",
    "Transfer-Encoding",
];
/// Headers that a redirect must not pass on to another domain.
const SENSITIVE_HEADERS: [&str; 4] = ["Authorization", "Cookie", "Cookie2", "WWW-Authenticate"];
/// Headers whose values are no secrets.
const PUBLIC_HEADERS: [&str; 4] = ["Accept", "Content-Type", "Host", "User-Agent"];
/// What replaces the response to a request that may have a secret.
const WITHHELD: &str = "(not shown, because it could repeat the request's query, headers or body)";

/// The HTTP settings of a check.
#[derive(Debug, Clone, Copy)]
pub(super) struct Call<'a> {
    pub(super) url: &'a str,
    pub(super) method: &'a str,
    pub(super) header: &'a BTreeMap<String, Vec<String>>,
    pub(super) body: &'a str,
    pub(super) follows_redirects: bool,
}

impl Call<'_> {
    /// Whether the request may have a secret. Error pages and redirects repeat requests in any
    /// encoding, so no search could find it in the response.
    fn is_confidential(&self) -> bool {
        let has_credentials = Url::parse(self.url).is_ok_and(|url| url.credentials().is_some());
        let mut names = self.header.keys();
        let has_own_header = names.any(|name| !is_one_of(name, &PUBLIC_HEADERS));
        let has_secret_url = has_credentials || self.url.contains('?');
        has_secret_url || has_own_header || !self.body.is_empty()
    }
}

pub(super) async fn run(
    call: &Call<'_>,
    tls: tls::Client<'_>,
    deadline: Instant,
) -> Result<(Health, String), Problem> {
    let method = if call.method.is_empty() {
        "GET"
    } else {
        call.method
    };
    // Every member can read the output, so it must not contain credentials or a query.
    let url = without_secrets(call.url);
    let failed = |url: &str, problem: Problem| {
        problem.map(|reason| format!("{} {url}: {reason}", title_case(method)))
    };
    let mut request = Request::new(call, method).map_err(|problem| failed(&url, problem))?;
    let response = follow(&mut request, call.follows_redirects, tls, deadline).await;
    let Response {
        status,
        reason,
        body,
        ..
    } = response.map_err(|problem| {
        if call.is_confidential() {
            failed(&url, problem)
        } else {
            failed(&without_secrets(&request.url.to_string()), problem)
        }
    })?;
    let health = match status {
        200..=299 => Health::Passing,
        429 => Health::Warning,
        _ => Health::Critical,
    };
    let response = if call.is_confidential() {
        let code = StatusCode::from_u16(status).ok();
        let reason = code
            .and_then(|it| it.canonical_reason())
            .unwrap_or_default();
        format!("{reason} Output: {WITHHELD}")
    } else {
        format!("{reason} Output: {}", String::from_utf8_lossy(&body))
    };
    Ok((health, format!("HTTP {method} {url}: {status} {response}")))
}

/// Sends a request and follows its redirects. Afterwards, `request` is the last one that was sent.
async fn follow(
    request: &mut Request<'_>,
    follows_redirects: bool,
    tls: tls::Client<'_>,
    deadline: Instant,
) -> Result<Response, Problem> {
    for _ in 0..=REDIRECTS_MAX {
        let response = exchange::send(request, tls, deadline).await?;
        if !follows_redirects || !matches!(response.status, 301..=303 | 307 | 308) {
            return Ok(response);
        }
        request.redirect(&response)?;
    }
    Err(Problem::Service(format!(
        "stopped after {REDIRECTS_MAX} redirects"
    )))
}

#[derive(Debug)]
struct Request<'a> {
    url: Url,
    method: Method,
    /// The check's `Host` header, which replaces the host of the URL.
    host: Option<&'a str>,
    /// All other headers of the check. Names keep their spelling, because some servers compare them
    /// case-sensitively.
    headers: Vec<(&'a str, &'a str)>,
    /// The URL that redirected to this request.
    referer: Option<String>,
    body: &'a str,
}

impl<'a> Request<'a> {
    fn new(call: &Call<'a>, method: &str) -> Result<Self, Problem> {
        let url = Url::parse(call.url)?;
        let method = method.parse().map_err(|_malformed| {
            Problem::service(format!("net/http: invalid method {method:?}"))
        })?;
        let mut request = Self {
            url,
            method,
            host: None,
            headers: Vec::new(),
            referer: None,
            body: call.body,
        };
        for (name, values) in call.header {
            for value in values.iter().map(|value| value.trim()) {
                if HeaderName::try_from(name).is_err() || HeaderValue::try_from(value).is_err() {
                    return Err(Problem::service(format!(
                        "net/http: invalid header field {name:?}"
                    )));
                }
                if name.eq_ignore_ascii_case("Host") {
                    request.host = request.host.or((!value.is_empty()).then_some(value));
                } else if !is_one_of(name, &TRANSPORT_HEADERS) {
                    request.headers.push((name, value));
                }
            }
        }
        Ok(request)
    }

    fn host(&self) -> String {
        self.host
            .map_or_else(|| self.url.host_header(), str::to_owned)
    }

    /// The headers to send with any version of HTTP.
    fn header_fields(&self) -> Vec<(&str, String)> {
        let mut fields: Vec<_> = self
            .headers
            .iter()
            .map(|(name, value)| (*name, (*value).to_owned()))
            .collect();
        // Servers respond with 411 if these methods have no length, even without a body.
        let has_length = !self.body.is_empty()
            || matches!(self.method, Method::POST | Method::PUT | Method::PATCH);
        let defaults = [
            ("User-Agent", Some(USER_AGENT.to_owned())),
            ("Accept", Some("text/plain, text/*, */*".to_owned())),
            (
                "Authorization",
                self.url
                    .credentials()
                    .map(|plain| format!("Basic {}", STANDARD.encode(plain))),
            ),
            ("Referer", self.referer.clone()),
            (
                "Content-Length",
                has_length.then(|| self.body.len().to_string()),
            ),
        ];
        for (name, value) in defaults {
            if !self
                .headers
                .iter()
                .any(|(given, _)| given.eq_ignore_ascii_case(name))
            {
                fields.extend(value.map(|value| (name, value)));
            }
        }
        fields
    }

    /// Updates this request to follow a redirect. (Go: `client.go`, `Client.do`.)
    fn redirect(&mut self, response: &Response) -> Result<(), Problem> {
        let Response {
            status, location, ..
        } = response;
        let location = location.as_deref().ok_or_else(|| {
            Problem::service(format!("{status} response missing Location header"))
        })?;
        // The location is not shown, because it may repeat a secret of the request.
        let unparsable = |reason| format!("failed to parse Location header: {reason}");
        let next = self
            .url
            .join(location)
            .map_err(|problem| problem.map(unparsable))?;
        if url::is_absolute(location) {
            self.host = None;
        }
        if !next.is_in_domain_of(&self.url) {
            self.headers
                .retain(|(name, _)| !is_one_of(name, &SENSITIVE_HEADERS));
        }
        if matches!(status, 301..=303) {
            self.body = "";
            if self.method != Method::HEAD {
                self.method = Method::GET;
            }
        }
        self.referer = (next.is_https() || !self.url.is_https()).then(|| self.url.to_string());
        self.url = next;
        Ok(())
    }
}

fn is_one_of(name: &str, names: &[&str]) -> bool {
    names.iter().any(|other| other.eq_ignore_ascii_case(name))
}

/// Capitalizes a method name as Go's errors do: `Get` for `GET`.
fn title_case(method: &str) -> String {
    let mut characters = method.chars();
    let first = characters.next().map(|first| first.to_ascii_uppercase());
    first
        .into_iter()
        .chain(characters.map(|c| c.to_ascii_lowercase()))
        .collect()
}
