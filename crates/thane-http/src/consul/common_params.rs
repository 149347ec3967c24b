//! The query parameters that Consul accepts on every route: the datacenter, the namespace and the
//! consistency mode.

use axum::http::HeaderValue;
use axum::response::Response;

use super::consistent::CONSISTENCY;
use crate::{Api, ApiError, Params};

/// The validated common parameters of a request.
#[derive(Debug)]
pub(crate) struct CommonParams {
    /// The cell to forward the request to, if this agent is not meant to handle it.
    pub(crate) other_cell: Option<String>,
    is_consistent: bool,
    is_cached: bool,
}

impl CommonParams {
    /// Reads the parameters of a request for `path`.
    ///
    /// # Errors
    /// If the datacenter, namespace or partition does not exist, or the consistency modes conflict.
    pub(crate) fn read(api: &Api, path: &str, params: &Params) -> Result<Self, ApiError> {
        let other_cell = api.other_datacenter(path, params)?;
        for name in ["ns", "partition"] {
            if params
                .get(name)
                .is_some_and(|value| !matches!(value, "" | "default"))
            {
                return Err(ApiError::bad_request(format!(
                    "Invalid query parameter: {name:?} - only \"default\" is supported"
                )));
            }
        }
        let is_consistent = params.has("consistent");
        if is_consistent && params.has("stale") {
            return Err(ApiError::bad_request(
                "Cannot specify ?stale with ?consistent, conflicting semantics.",
            ));
        }
        Ok(Self {
            other_cell,
            is_consistent,
            is_cached: params.has("cached"),
        })
    }

    /// Adds the headers that Consul clients expect in response to these parameters.
    pub(crate) fn add_headers(&self, response: &mut Response) {
        if self.is_consistent {
            let level = response.headers_mut().entry(CONSISTENCY);
            level.or_insert(HeaderValue::from_static("stale"));
        }
        if self.is_cached && response.status().is_success() {
            response
                .headers_mut()
                .insert("x-cache", HeaderValue::from_static("MISS"));
        }
    }
}
