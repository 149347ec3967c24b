//! A hook for counting and timing requests.

use std::fmt;

use axum::http::{Method, StatusCode, Uri};

use super::Refusal;

/// A callback that receives the status of a response before the response is sent. The callback is
/// dropped without being called if the client disconnects first.
pub type Responded = Box<dyn FnOnce(StatusCode) + Send>;

/// Observes the requests to a [`Site`](super::Site).
pub trait Observer: fmt::Debug + Send + Sync {
    /// Notes that a request has arrived. The client is not authenticated yet, so the URI can be
    /// anything.
    fn begin(&self, method: &Method, uri: &Uri) -> Responded;

    /// Notes that the server has closed a connection to enforce a limit.
    fn refused(&self, _refusal: Refusal) {}
}
