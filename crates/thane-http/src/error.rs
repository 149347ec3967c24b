//! Error responses.

use std::fmt;

use axum::http::{HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use thane_services::RegistryError;
use thane_services::definition::request::RequestError;

/// The header that names the [kind](thane::ErrorKind) of an error. Clients use it to decide whether
/// a retry is safe.
pub const ERROR_KIND: HeaderName = HeaderName::from_static("x-thane-error");

/// The result of a handler.
pub(crate) type Reply = Result<Response, ApiError>;

/// An HTTP status with a plain-text message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiError {
    /// The status.
    pub status: StatusCode,
    /// The message.
    pub text: String,
}

impl ApiError {
    /// An error with this status.
    pub fn new(status: StatusCode, text: impl Into<String>) -> Self {
        Self {
            status,
            text: text.into(),
        }
    }

    /// Creates a 400 error, for an invalid request.
    pub fn bad_request(text: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, text)
    }

    /// Creates a 404 error.
    pub fn not_found(text: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, text)
    }

    pub(crate) fn body_timeout() -> Self {
        Self::new(
            StatusCode::REQUEST_TIMEOUT,
            "The request body took too long",
        )
    }

    /// Creates a 413 error, for a request or a response that exceeds a limit.
    pub(crate) fn too_large(text: impl Into<String>) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, text)
    }

    /// Creates a 501 error, for a feature that this agent lacks.
    pub(crate) fn not_implemented(text: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, text)
    }

    /// Creates a 500 error, for a failure that is not the client's fault.
    pub fn internal(why: impl fmt::Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, why.to_string())
    }
}

/// Converts the failure of an access check.
impl From<thane::Error> for ApiError {
    fn from(error: thane::Error) -> Self {
        let status = match error.kind() {
            thane::ErrorKind::Denied => StatusCode::FORBIDDEN,
            thane::ErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.message())
    }
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        let status = StatusCode::from_u16(error.status()).unwrap_or(StatusCode::BAD_REQUEST);
        Self::new(status, error.to_string())
    }
}

impl From<RegistryError> for ApiError {
    fn from(error: RegistryError) -> Self {
        let status = match error {
            RegistryError::UnknownService(_) | RegistryError::UnknownCheck(_) => {
                StatusCode::NOT_FOUND
            }
            RegistryError::Invalid(_) | RegistryError::NotReported(_) => StatusCode::BAD_REQUEST,
            RegistryError::TagsAreFixed(_) => StatusCode::FORBIDDEN,
            RegistryError::NotWritten(_)
                if thane::Error::from(error.clone()).kind() == thane::ErrorKind::Invalid =>
            {
                StatusCode::BAD_REQUEST
            }
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.to_string())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, self.text).into_response()
    }
}
