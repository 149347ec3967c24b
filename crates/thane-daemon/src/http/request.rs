//! The parameters and the body of a request.

use std::str::FromStr;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::FromRequest;
use axum::http::HeaderMap;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use thane::{Error, MemberFilter, Tags};
use thane_http::{Direct, Params, Silence};
use thane_term::goflags::{GoDuration, nearest, parse_duration};

use super::response::HttpError;
use crate::operations::Consistency;

/// Maximum body size. The largest value is 1 MiB, which base64 makes a third longer, and the rest
/// allows for batches of messages.
const BODY_BYTES_MAX: usize = 8 << 20;

/// Parameters that every request accepts. The server handles them.
const COMMON: [&str; 2] = ["pretty", "token"];

/// Parameters, headers and body.
#[derive(Debug)]
pub(crate) struct Request {
    params: Params,
    headers: HeaderMap,
    body: Bytes,
    pub(super) silence: Option<Silence>,
    /// Whether the end of the connection is the end of the client. See [`Direct`].
    pub(super) is_direct: bool,
}

impl<S: Sync> FromRequest<S> for Request {
    type Rejection = HttpError;

    async fn from_request(request: axum::extract::Request, _state: &S) -> Result<Self, HttpError> {
        let (mut parts, body) = request.into_parts();
        let query = parts.uri.query().unwrap_or_default();
        let body = read_body(body).await?;
        Ok(Self {
            params: Params::parse(query),
            headers: parts.headers,
            body,
            silence: parts.extensions.remove(),
            is_direct: parts.extensions.get::<Direct>().is_some(),
        })
    }
}

pub(super) async fn read_body(body: Body) -> Result<Bytes, HttpError> {
    to_bytes(body, BODY_BYTES_MAX)
        .await
        .map_err(|_too_long_or_broken| {
            HttpError::body_too_large(format!(
                "The body is incomplete, or larger than {BODY_BYTES_MAX} bytes."
            ))
        })
}

/// Whether the client wants an event stream.
pub(super) fn wants_stream(headers: &HeaderMap) -> bool {
    let accept = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok());
    accept.is_some_and(|accept| accept.contains("text/event-stream"))
}

/// Checks that a query string has only `known` and common parameters.
pub(super) fn check_parameters(query: &str, known: &[&str]) -> Result<(), Error> {
    let is_known = |name: &str| known.contains(&name) || COMMON.contains(&name);
    let mut names = query
        .split('&')
        .filter(|pair| !pair.is_empty())
        .filter_map(|pair| pair.split('=').next());
    let Some(unknown) = names.find(|name| !is_known(name)) else {
        return Ok(());
    };
    Err(Error::invalid(
        match nearest(unknown, known.iter().copied()) {
            Some(near) => format!("Unknown parameter '{unknown}'; did you mean '{near}'?"),
            None if known.is_empty() => {
                format!("Unknown parameter '{unknown}': this route takes no parameters.")
            }
            None => format!(
                "Unknown parameter '{unknown}': this route accepts {}.",
                known.join(", ")
            ),
        },
    ))
}

impl Request {
    /// Returns a parameter, or an empty string if it is missing.
    pub(super) fn text(&self, name: &str) -> &str {
        self.params.get(name).unwrap_or_default()
    }

    /// Returns a parameter, unless it is missing or empty.
    pub(super) fn optional(&self, name: &str) -> Option<&str> {
        self.params.get(name).filter(|value| !value.is_empty())
    }

    /// Returns all values of a parameter.
    pub(super) fn all(&self, name: &str) -> Vec<String> {
        self.params.all(name).map(str::to_owned).collect()
    }

    /// Parses the parameters of the form `tag=KEY=VALUE`.
    pub(super) fn tags(&self) -> Result<Tags, Error> {
        self.params
            .all("tag")
            .map(|tag| match tag.split_once('=') {
                Some((key, value)) => Ok((key.to_owned(), value.to_owned())),
                None => Err(Error::invalid(format!(
                    "Invalid tag '{tag}': expected tag=KEY=VALUE."
                ))),
            })
            .collect()
    }

    /// Builds a filter from the `name`, `status` and `tag` parameters.
    pub(super) fn member_filter(&self) -> Result<MemberFilter, Error> {
        Ok(MemberFilter {
            name: self.text("name").into(),
            status: self.text("status").into(),
            tags: self.tags()?,
        })
    }

    /// Returns the consistency that the `stale` parameter selects.
    pub(super) fn consistency(&self) -> Result<Consistency, Error> {
        self.flag("stale").map(Consistency::unless_stale)
    }

    /// Parses the version in the `cas` parameter. An empty value is an error, so that an unset
    /// variable in a script cannot turn a conditional write into an unconditional one.
    pub(super) fn expected_version(&self) -> Result<Option<u64>, Error> {
        if self.params.has("local_cas") {
            return Err(Error::invalid("Only the store has 'local_cas'; use 'cas'."));
        }
        self.version("cas")
    }

    /// Like [`Request::expected_version`], for any parameter.
    pub(super) fn version(&self, name: &str) -> Result<Option<u64>, Error> {
        if self.params.get(name) == Some("") {
            return Err(Error::invalid(format!(
                "The parameter '{name}' is empty; give the key's version, or 0 for a new key."
            )));
        }
        self.number(name)
    }

    /// Parses a boolean parameter, which defaults to false.
    pub(super) fn flag(&self, name: &str) -> Result<bool, Error> {
        let flag = self.params.flag(name).map_err(|_other| {
            Error::invalid(format!("The parameter '{name}' must be true or false."))
        })?;
        Ok(flag.unwrap_or_default())
    }

    /// Parses an optional numeric parameter.
    pub(super) fn number<N: FromStr>(&self, name: &str) -> Result<Option<N>, Error> {
        let parsed = self.optional(name).map(|text| {
            text.parse().map_err(|_error| {
                Error::invalid(format!("'{text}' is not a valid number for '{name}'."))
            })
        });
        parsed.transpose()
    }

    /// Parses an optional duration parameter in Go's syntax.
    pub(super) fn duration(&self, name: &str) -> Result<Option<Duration>, Error> {
        let parsed = self.optional(name).map(|text| {
            let parsed = parse_duration(text).ok().and_then(GoDuration::to_std);
            parsed.ok_or_else(|| {
                Error::invalid(format!(
                    "Invalid duration '{text}': expected a value such as {name}=1m30s."
                ))
            })
        });
        parsed.transpose()
    }

    /// Whether the client wants an event stream.
    pub(super) fn wants_stream(&self) -> bool {
        wants_stream(&self.headers)
    }

    /// Returns a header, if it is valid text.
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub(super) fn is_json(&self) -> bool {
        self.header(CONTENT_TYPE.as_str()).is_some_and(|kind| {
            let kind = kind.split(';').next().unwrap_or_default();
            kind.trim().eq_ignore_ascii_case("application/json")
        })
    }

    /// Returns the raw body.
    pub(super) fn body(&self) -> &Bytes {
        &self.body
    }

    /// Parses the body as JSON, regardless of its content type. `form` describes the expected shape
    /// for error messages.
    pub(super) fn json<T: DeserializeOwned>(&self, form: &str) -> Result<T, Error> {
        serde_json::from_slice(&self.body)
            .map_err(|error| Error::invalid(format!("The body is not {form}: {error}.")))
    }

    /// Returns the payload, which is either the raw body or JSON with `text` or `base64`.
    pub(super) fn payload(&self) -> Result<Vec<u8>, Error> {
        if self.is_json() {
            self.json::<JsonPayload>(PAYLOAD)?.bytes()
        } else {
            Ok(self.body.to_vec())
        }
    }

    /// Returns the payloads in the body, which is a single payload or a JSON list of them.
    pub(super) fn payloads(&self) -> Result<Vec<Vec<u8>>, Error> {
        if !self.is_json() || !self.body.trim_ascii_start().starts_with(b"[") {
            return Ok(vec![self.payload()?]);
        }
        let payloads: Vec<JsonPayload> = self.json(PAYLOAD)?;
        payloads.into_iter().map(JsonPayload::bytes).collect()
    }
}

const PAYLOAD: &str = r#"{"text": "..."} or {"base64": "..."}; to send JSON itself as payload, say Content-Type: text/plain"#;

/// A payload wrapped in JSON. To send JSON as the payload itself, use `Content-Type: text/plain`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "PayloadInput")]
pub(super) struct JsonPayload {
    text: Option<String>,
    /// Takes precedence over `text`.
    #[schemars(extend("contentEncoding" = "base64"))]
    base64: Option<String>,
}

impl JsonPayload {
    fn bytes(self) -> Result<Vec<u8>, Error> {
        match self {
            Self {
                base64: Some(base64),
                ..
            } => STANDARD
                .decode(base64)
                .map_err(|error| Error::invalid(format!("Invalid base64: {error}."))),
            Self {
                text: Some(text), ..
            } => Ok(text.into_bytes()),
            _ => Err(Error::invalid(format!("The body is not {PAYLOAD}."))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn request(uri: &str, kind: &str, body: &'static str) -> Request {
        let request = axum::http::Request::builder()
            .uri(uri)
            .header(CONTENT_TYPE, kind)
            .body(Body::from(body))
            .unwrap();
        Request::from_request(request, &()).await.unwrap()
    }

    #[tokio::test]
    async fn a_payload_is_taken_as_it_is_or_out_of_json() {
        for (kind, body, payloads) in [
            ("text/plain", "a", Ok(vec!["a"])),
            (
                "application/x-www-form-urlencoded",
                r#"{"a":1}"#,
                Ok(vec![r#"{"a":1}"#]),
            ),
            (
                "application/json; charset=utf-8",
                r#"{"text":"ü"}"#,
                Ok(vec!["ü"]),
            ),
            (
                "application/json",
                r#"{"text":"?","base64":"YQ=="}"#,
                Ok(vec!["a"]),
            ),
            (
                "application/json",
                r#" [{"text":"a"},{"text":"b"}]"#,
                Ok(vec!["a", "b"]),
            ),
            ("application/json", r#"{"a":1}"#, Err("unknown field `a`")),
            (
                "application/json",
                "{}",
                Err("say Content-Type: text/plain"),
            ),
            (
                "application/json",
                r#"{"base64":"?"}"#,
                Err("Invalid base64"),
            ),
        ] {
            let found = request("/", kind, body).await.payloads();
            match (found, payloads) {
                (Ok(found), Ok(wanted)) => {
                    assert_eq!(
                        found,
                        wanted
                            .iter()
                            .map(|payload| payload.as_bytes().to_vec())
                            .collect::<Vec<_>>()
                    );
                }
                (Err(error), Err(part)) => assert!(error.message().contains(part), "{error:?}"),
                (found, wanted) => panic!("{body}: {found:?}, not {wanted:?}"),
            }
        }
    }

    #[tokio::test]
    async fn mistyped_parameters_are_named() {
        let query = "form=oldest&token=x&wait=5&count=many";
        let request = request(&format!("/?{query}"), "", "").await;
        let error = check_parameters(query, &["from", "wait", "count"]).unwrap_err();
        assert_eq!(
            error.message(),
            "Unknown parameter 'form'; did you mean 'from'?"
        );
        assert!(check_parameters(query, &["form", "wait", "count"]).is_ok());
        assert_eq!(
            request.duration("wait").unwrap_err().message(),
            "Invalid duration '5': expected a value such as wait=1m30s."
        );
        assert!(request.number::<u64>("count").is_err());
    }
}
