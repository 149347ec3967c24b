//! A response body that many clients can share, and the headers of a response to a blocking query.

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;
use thane::access::Principal;

use super::access::FILTERED;
use crate::server::encoding::{COMPRESSED_BYTES_MIN, Encodings};
use crate::server::size;
use crate::{ApiError, JSON};

const INDEX: HeaderName = HeaderName::from_static("x-consul-index");
pub(crate) const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
pub(crate) const LAST_CONTACT: HeaderName = HeaderName::from_static("x-consul-lastcontact");

/// The status and the body of a response. Clones share the body and its encoded forms.
#[derive(Debug, Clone)]
pub(crate) struct Payload {
    status: StatusCode,
    /// Empty if there is no body.
    content_type: &'static str,
    body: Bytes,
    /// `None` for a small body, which is cheaper to encode again.
    encodings: Option<Encodings>,
    /// Whether access rules have hidden a part of the result.
    is_filtered: bool,
}

impl Payload {
    pub(crate) fn new(status: StatusCode, content_type: &'static str, body: Bytes) -> Self {
        let encodings = (body.len() >= COMPRESSED_BYTES_MIN).then(Encodings::default);
        Self {
            status,
            content_type,
            body,
            encodings,
            is_filtered: false,
        }
    }

    /// Records whether the principal's rules have hidden anything while this payload was built.
    pub(crate) fn filtered_by(self, principal: &Principal) -> Self {
        Self {
            is_filtered: principal.take_hidden(),
            ..self
        }
    }

    pub(crate) fn json(value: &impl Serialize) -> Result<Self, ApiError> {
        Ok(Self::new(StatusCode::OK, JSON, size::json(value)?))
    }

    /// A 404 without a body.
    pub(crate) fn nothing() -> Self {
        Self::new(StatusCode::NOT_FOUND, "", Bytes::new())
    }

    pub(crate) fn size(&self) -> usize {
        self.body.len()
    }

    /// Builds the response, with the headers that a client needs for its next blocking query.
    pub(crate) fn with_index(self, index: u64) -> Response {
        let mut response = Response::new(self.body.into());
        *response.status_mut() = self.status;
        if let Some(encodings) = self.encodings {
            response.extensions_mut().insert(encodings);
        }
        let headers = response.headers_mut();
        if !self.content_type.is_empty() {
            headers.insert(
                header::CONTENT_TYPE,
                HeaderValue::from_static(self.content_type),
            );
        }
        if self.is_filtered {
            headers.insert(FILTERED, HeaderValue::from_static("true"));
        }
        add_index(headers, index);
        response
    }
}

impl PartialEq for Payload {
    fn eq(&self, other: &Self) -> bool {
        (self.status, self.content_type, self.is_filtered, &self.body)
            == (
                other.status,
                other.content_type,
                other.is_filtered,
                &other.body,
            )
    }
}

/// Adds the headers of a response that clients can wait on.
pub(crate) fn add_index(headers: &mut HeaderMap, index: u64) {
    headers.insert(INDEX, index.into());
    headers.insert(KNOWN_LEADER, HeaderValue::from_static("true"));
    headers.insert(LAST_CONTACT, HeaderValue::from_static("0"));
}
