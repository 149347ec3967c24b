//! Request extractors for handlers: [`Params`], the [`Principal`], the [`Name`] at the end of the
//! path, and the [`Content`].

use std::convert::Infallible;
use std::time::Duration;

use axum::extract::{FromRequest, FromRequestParts, RawPathParams, Request};
use axum::http::request::Parts;
use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde::de::DeserializeOwned;
use serde_json::Value;
use thane::access::Principal;
use thane::topics::Ticket;

use super::{Api, ApiError};

/// Maximum size of a request body. This is twice the maximum size of a value.
const BODY_BYTES_MAX: usize = 1 << 20;
/// Maximum time for a client to send a body.
const BODY_TIME_MAX: Duration = Duration::from_secs(30);

/// Decoded query parameters, in order. A name may appear several times.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Params(Vec<(String, String)>);

impl Params {
    /// Reads a query string.
    pub fn parse(query: &str) -> Self {
        let pairs = query.split('&').filter(|pair| !pair.is_empty());
        let decoded = pairs.map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (decode(name, true), decode(value, true))
        });
        Self(decoded.collect())
    }

    /// Whether a parameter is present, regardless of its value.
    pub fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(key, _)| key == name)
    }

    /// The first value of a parameter.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    /// Like [`Params::get`], but an empty value counts as missing.
    pub(crate) fn nonempty(&self, name: &str) -> Option<&str> {
        self.get(name).filter(|value| !value.is_empty())
    }

    /// All values of a parameter.
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0
            .iter()
            .filter(move |(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    /// Reads a Boolean parameter. A parameter without a value is true.
    ///
    /// # Errors
    /// If the value is not a Boolean.
    pub fn flag(&self, name: &str) -> Result<Option<bool>, ApiError> {
        match self.get(name) {
            None => Ok(None),
            Some("" | "1" | "t" | "T" | "true" | "True" | "TRUE") => Ok(Some(true)),
            Some("0" | "f" | "F" | "false" | "False" | "FALSE") => Ok(Some(false)),
            Some(_) => Err(ApiError::bad_request(format!("Invalid value for ?{name}"))),
        }
    }
}

impl<S: Sync> FromRequestParts<S> for Params {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Infallible> {
        Ok(Self::parse(parts.uri.query().unwrap_or_default()))
    }
}

/// The sender of a request, as the guard has authenticated it.
impl FromRequestParts<Api> for Principal {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, ApiError> {
        match parts.extensions.get::<Self>() {
            Some(principal) => Ok(principal.clone()),
            None if api.authorizer().is_enforcing() => Err(ApiError::internal(
                "ACLs are enforced, but this route is not behind the guard",
            )),
            None => Ok(Self::internal()),
        }
    }
}

/// The decoded name, ID or key at the end of a path. It may contain slashes, and is empty if the
/// path omits it.
///
/// Each such route is registered twice: as `/v1/kv/` and as `/v1/kv/{*name}`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Name(pub(crate) String);

impl<S: Send + Sync> FromRequestParts<S> for Name {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let params = RawPathParams::from_request_parts(parts, state).await;
        let params = params.map_err(|_malformed| ApiError::bad_request("The path is not UTF-8"))?;
        Ok(Self(
            params
                .iter()
                .last()
                .map_or_default(|(_, value)| value.to_owned()),
        ))
    }
}

/// The parts of a request that most handlers need.
#[derive(Debug, Clone)]
pub(crate) struct ApiRequest {
    pub(crate) api: Api,
    pub(crate) principal: Principal,
    /// See [`Name`].
    pub(crate) name: String,
    pub(crate) params: Params,
}

impl FromRequestParts<Api> for ApiRequest {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, ApiError> {
        let principal = Principal::from_request_parts(parts, api).await?;
        let Name(name) = Name::from_request_parts(parts, api).await?;
        let Ok(params) = Params::from_request_parts(parts, api).await;
        Ok(Self {
            api: api.clone(),
            principal,
            name,
            params,
        })
    }
}

/// Rejects an empty [`Name`] with Consul's message, such as `Missing key name`.
pub(crate) fn ensure_given(name: &str, what: &str) -> Result<(), ApiError> {
    if name.is_empty() {
        Err(ApiError::bad_request(format!("Missing {what}")))
    } else {
        Ok(())
    }
}

/// Decodes a JSON body into a type with lowercase field names. The keys inside the fields named in
/// `maps` keep their case.
pub(crate) fn parse_like_go<T: DeserializeOwned>(
    body: &[u8],
    maps: &[&str],
) -> serde_json::Result<T> {
    serde_json::from_value(normalize(serde_json::from_slice(body)?, maps))
}

/// Converts field names to lowercase and drops null fields, because Go's decoder ignores both case
/// and nulls. The JSON parser has already limited the nesting depth.
fn normalize(value: Value, maps: &[&str]) -> Value {
    let field = |(name, value): (String, Value)| {
        let name = name.to_ascii_lowercase();
        let value = if maps.contains(&name.as_str()) {
            value
        } else {
            normalize(value, maps)
        };
        (name, value)
    };
    match value {
        Value::Array(elements) => elements
            .into_iter()
            .map(|element| normalize(element, maps))
            .collect(),
        Value::Object(fields) => fields
            .into_iter()
            .filter(|(_, value)| !value.is_null())
            .map(field)
            .collect(),
        scalar => scalar,
    }
}

/// A request's place among the writes to the voters, if its route has declared such a write.
#[derive(Debug, Clone)]
pub(crate) struct Place(pub(crate) Option<Ticket>);

impl<S: Sync> FromRequestParts<S> for Place {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Infallible> {
        Ok(Self(parts.extensions.remove()))
    }
}

/// The body of a request, subject to the size and time limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Content(pub(crate) Bytes);

impl<S: Sync> FromRequest<S> for Content {
    type Rejection = ApiError;

    async fn from_request(request: Request, _state: &S) -> Result<Self, ApiError> {
        let body = Limited::new(request.into_body(), BODY_BYTES_MAX).collect();
        match tokio::time::timeout(BODY_TIME_MAX, body).await {
            Ok(Ok(body)) => Ok(Self(body.to_bytes())),
            Ok(Err(error)) if error.is::<LengthLimitError>() => Err(ApiError::too_large(format!(
                "Request body too large, max size: {BODY_BYTES_MAX} bytes"
            ))),
            Ok(Err(_)) => Err(ApiError::bad_request("The request body ended early")),
            Err(_) => Err(ApiError::body_timeout()),
        }
    }
}

/// Decodes percent escapes, and plus signs where they mean spaces. Invalid escapes are left
/// unchanged.
pub(crate) fn decode(text: &str, has_plus: bool) -> String {
    let spaced = if has_plus && text.contains('+') {
        &text.replace('+', " ")
    } else {
        text
    };
    let decoded = percent_encoding::percent_decode_str(spaced);
    decoded.decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_decoded() {
        let params = Params::parse("tag=a%2Bb&tag=c+d&passing&wait=5s&odd=%zz%4&signed=%+1");
        assert_eq!(params.all("tag").collect::<Vec<_>>(), ["a+b", "c d"]);
        assert_eq!(
            (params.get("odd"), params.flag("passing")),
            (Some("%zz%4"), Ok(Some(true)))
        );
        assert_eq!(params.get("signed"), Some("% 1"));
        assert!(params.flag("wait").is_err() && !params.has("index"));
    }
}
