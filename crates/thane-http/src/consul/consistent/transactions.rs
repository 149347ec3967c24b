//! `/v1/txn`: several steps on keys, of which all are done or none.

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::put;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use thane::consistent::{Check, ConsistentError, IdenticalCas, Refusal, SessionId, Step, Why, limits};

use super::keys::PairDocument;
use super::{keys_of, undecided};
use crate::consul::blocking;
use crate::params::Content;
use crate::{Api, ApiError};

/// Bytes of a request, as in Consul.
const BODY_BYTES_MAX: usize = 512 << 10;

pub(super) fn routes() -> Router<Api> {
    Router::new().route("/v1/txn", put(transact))
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Operation {
    #[serde(rename = "KV", alias = "kv")]
    kv: Option<KeyOperation>,
    node: Option<Value>,
    service: Option<Value>,
    check: Option<Value>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct KeyOperation {
    verb: String,
    #[serde(default)]
    key: String,
    value: Option<String>,
    #[serde(default)]
    flags: u64,
    #[serde(default)]
    index: u64,
    session: Option<String>,
}

impl KeyOperation {
    fn is_read(&self) -> bool {
        !["set", "cas", "lock", "unlock", "delete", "delete-cas", "delete-tree"].contains(&&*self.verb)
    }

    /// The step, or what is wrong with it.
    fn step(&self) -> Result<Step, String> {
        let key = self.key.as_str().into();
        let value = || {
            let value = STANDARD.decode(self.value.as_deref().unwrap_or_default());
            value
                .map(Bytes::from)
                .map_err(|error| format!("the value of {:?} is not base64: {error}", self.key))
        };
        let session = || {
            let id = self.session.as_deref().unwrap_or_default();
            id.parse::<SessionId>().map_err(|_malformed| format!("invalid session {id:?}"))
        };
        let (flags, index) = (self.flags, self.index);
        Ok(match self.verb.as_str() {
            "set" => Step::Put { key, value: value()?, flags, expects: None },
            "cas" => Step::Put { key, value: value()?, flags, expects: Some(index) },
            "lock" => Step::Acquire { key, value: value()?, flags, session: session()? },
            "unlock" => Step::Release { key, value: value()?, flags, session: session()? },
            "get" => Step::Get(key),
            "get-tree" => Step::GetTree(key),
            "check-index" => Step::Check { key, is: Check::Modified(index) },
            "check-session" => Step::Check { key, is: Check::HeldBy(session()?) },
            "check-not-exists" => Step::Check { key, is: Check::Missing },
            "delete" => Step::Delete { key, expects: None },
            "delete-cas" => Step::Delete { key, expects: Some(index) },
            "delete-tree" => Step::DeleteTree(key),
            verb => return Err(format!("unknown KV verb {verb:?}")),
        })
    }

    /// The reason of a refusal, as clients of Consul show it.
    fn complaint(&self, why: Why) -> String {
        let key = &self.key;
        match (self.verb.as_str(), why) {
            (_, Why::Missing) => format!("key {key:?} doesn't exist"),
            (_, Why::Exists) => format!("key {key:?} exists"),
            ("delete-cas", Why::Changed) => format!("failed to delete key {key:?}, index is stale"),
            ("check-index", Why::Changed) => format!("failed index check for key {key:?}, it has changed"),
            (_, Why::Changed) => format!("failed to set key {key:?}, index is stale"),
            (_, Why::Held) => format!("failed to lock key {key:?}, lock is already held"),
            (_, Why::Delayed) => format!("failed to lock key {key:?} due to lock delay"),
            ("check-session", Why::NotHeld) => {
                format!("failed session check for key {key:?}, another session holds it, or none")
            }
            (_, Why::NotHeld) => {
                format!("failed to unlock key {key:?}, lock isn't held, or is held by another session")
            }
            (_, Why::NoSession(id)) => format!("failed to lock key {key:?}, invalid session \"{id}\""),
            (_, why) => format!("{key:?}: {why}"),
        }
    }
}

async fn transact(State(api): State<Api>, Content(body): Content) -> Result<Response, ApiError> {
    if body.len() > BODY_BYTES_MAX {
        let text = format!("Request body({} bytes) too large, max size: {BODY_BYTES_MAX} bytes", body.len());
        return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, text));
    }
    let operations: Vec<Operation> = serde_json::from_slice(&body)
        .map_err(|error| ApiError::bad_request(format!("Failed to parse body: {error}")))?;
    if operations.len() > limits::STEPS_MAX {
        let text = format!(
            "Transaction contains too many operations ({} > {})",
            operations.len(),
            limits::STEPS_MAX
        );
        return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, text));
    }
    let (mut steps, mut asked, mut errors) = (Vec::new(), Vec::new(), Vec::new());
    for (at, operation) in operations.into_iter().enumerate() {
        let Operation { kv: Some(kv), node: None, service: None, check: None } = operation else {
            return Err(ApiError::bad_request("A transaction has steps on keys (KV) alone"));
        };
        match kv.step() {
            Ok(step) => steps.push(step),
            Err(what) => errors.push(json!({ "OpIndex": at, "What": what })),
        }
        asked.push(kv);
    }
    let is_read = asked.iter().all(KeyOperation::is_read);
    if !errors.is_empty() {
        return refused(errors, is_read);
    }
    match keys_of(&api).await?.transact_with(steps, IdenticalCas::IsSkipped).await {
        Ok(pairs) => {
            let results: Vec<_> = pairs.iter().map(|it| json!({ "KV": PairDocument::of(it) })).collect();
            blocking::json(&document(results.into(), Value::Null, is_read))
        }
        Err(ConsistentError::Refused(refusals)) => {
            let error = |Refusal { step, why }: &Refusal| {
                let what = asked.get(*step).map_or_else(|| why.to_string(), |it| it.complaint(*why));
                json!({ "OpIndex": step, "What": what })
            };
            refused(refusals.iter().map(error).collect(), is_read)
        }
        Err(error) => Err(undecided(error)),
    }
}

fn refused(errors: Vec<Value>, is_read: bool) -> Result<Response, ApiError> {
    let body =
        serde_json::to_vec(&document(Value::Null, errors.into(), is_read)).map_err(ApiError::internal)?;
    let kind = [(header::CONTENT_TYPE, HeaderValue::from_static(crate::JSON))];
    let mut response = (StatusCode::CONFLICT, kind, body).into_response();
    if is_read {
        blocking::add_index(response.headers_mut(), 1);
    }
    Ok(response)
}

/// Consul answers a transaction that only reads with some more fields.
fn document(results: Value, errors: Value, is_read: bool) -> Value {
    let mut document = Value::from_iter([("Results", results), ("Errors", errors)]);
    if is_read {
        document["Index"] = 0.into();
        document["LastContact"] = 0.into();
        document["KnownLeader"] = true.into();
        document["ConsistencyLevel"] = "".into();
    }
    document
}
