//! Definitions in request bodies, in the format that clients send to a Consul agent.

mod catalog;

use thane::SortExt;
use thane::services::Health;
use thiserror::Error;

pub use self::catalog::{CatalogChange, External, ExternalCheck, catalog_change, external};
use super::check::{self, Owner, health};
use super::decoder::{Decoder, Field, Source, field};
use super::{CheckDefinition, ServiceDefinition, service};
use crate::document::{self, Format, Tree, Value};

/// The reason that a request body was rejected, as a human-readable sentence.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The body is invalid. The HTTP status is 400.
    #[error("{0}")]
    Invalid(String),
    /// The body is valid, but the agent refuses the request. The HTTP status is 500, as in Consul.
    #[error("{0}")]
    Refused(String),
}

impl RequestError {
    /// Returns the HTTP status of the response.
    pub const fn status(&self) -> u16 {
        match self {
            Self::Invalid(_) => 400,
            Self::Refused(_) => 500,
        }
    }
}

/// A client's status update for a TTL check.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Report {
    /// The new status.
    pub health: Health,
    /// A human-readable explanation.
    pub output: String,
}

/// Reads the body of `agent/service/register`.
///
/// ```
/// use thane_services::definition::request;
///
/// let web = request::service(br#"{"Name": "web", "Port": 80, "Check": {"TTL": "10s"}}"#)?;
/// assert_eq!((&*web.service.id, web.checks.len()), ("web", 1));
/// let refused = request::service(br#"{"Name": "web", "Prot": 80}"#).unwrap_err();
/// assert_eq!((refused.status(), &*refused.to_string()), (400, "Prot: unknown key; did you mean Port?"));
/// # Ok::<(), request::RequestError>(())
/// ```
///
/// # Errors
/// The first problem found in the body.
pub fn service(body: &[u8]) -> Result<ServiceDefinition, RequestError> {
    read(body, service::read)
}

/// Reads the body of `agent/check/register`.
///
/// # Errors
/// The first problem found in the body.
pub fn check(body: &[u8]) -> Result<CheckDefinition, RequestError> {
    read(body, |from, tree| check::read(from, tree, Owner::Named))
}

/// Reads the body of `agent/check/update`.
///
/// # Errors
/// The first problem found in the body.
pub fn report(body: &[u8]) -> Result<Report, RequestError> {
    read(body, |from, tree| {
        let mut draft = (None, String::new());
        from.fields(&[REPORT], tree, &mut draft);
        if draft.0.is_none() {
            from.fault(
                tree.at,
                "Status is missing: write passing, warning or critical",
            );
        }
        Some(Report {
            health: draft.0?,
            output: draft.1,
        })
    })
}

const REPORT: &[Field<(Option<Health>, String)>] = &[
    field("status", "Status", |report, tree, from| {
        // An empty string counts as a missing status.
        if tree.value != Value::Text(String::new()) {
            health(tree, from, report.0.get_or_insert_default());
        }
    }),
    field("output", "Output", |report, tree, from| {
        from.text(tree, &mut report.1);
    }),
];

/// Reads a body that is one JSON object.
fn read<T>(
    body: &[u8],
    read: impl FnOnce(&mut Decoder, &Tree) -> Option<T>,
) -> Result<T, RequestError> {
    let invalid =
        |reason: String| RequestError::Invalid(format!("the body is not valid JSON: {reason}"));
    let text = str::from_utf8(body).map_err(|_not_utf8| invalid("it is not UTF-8".to_owned()))?;
    if text.trim().is_empty() {
        return Err(RequestError::Invalid(
            "the body is empty: send a JSON object".to_owned(),
        ));
    }
    let tree = document::parse(text, Format::Json).map_err(|error| {
        let place = error.at.map(|at| document::position(body, at));
        let place =
            place.map_or_default(|(line, column)| format!(", line {line}, column {column}"));
        invalid(format!("{error}{place}"))
    })?;
    let mut from = Decoder::new(Source::Request);
    let found = read(&mut from, &tree);
    for (_, note) in &from.notes {
        tracing::debug!(target: "services", "{note}");
    }
    // Report a forbidden request only if it is otherwise valid.
    from.faults.sort_indirect_by_key(|fault| fault.is_forbidden);
    match (from.faults.into_iter().next(), found) {
        (None, Some(found)) => Ok(found),
        (Some(fault), _) if fault.is_forbidden => Err(RequestError::Refused(fault.text)),
        (Some(fault), _) => Err(RequestError::Invalid(fault.text)),
        (None, None) => Err(RequestError::Invalid(
            "the body has no definition".to_owned(),
        )),
    }
}
