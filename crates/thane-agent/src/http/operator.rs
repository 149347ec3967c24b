//! Policies and tokens, and the signed records that define them.

use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use thane::Error;
use thane_wire::rpc::{ListOperatorRecords, OperatorRecordPage, SubmitOperatorRecords};

use super::request::Request;
use super::response::{Reply, document};
use crate::api::Caller;
use crate::api::operator::{AclDocument, ReadAcl, SubmissionDocument};

pub(super) async fn acl(mut caller: Caller, request: Request) -> Reply {
    request.allow(&[])?;
    let snapshot = caller.call(ReadAcl).await?;
    document(&AclDocument::of(&snapshot, SystemTime::now()))
}

#[derive(Serialize)]
struct Page {
    keys: Vec<String>,
    records: Vec<String>,
    next: Option<u64>,
    stale: bool,
}

pub(super) async fn records(mut caller: Caller, request: Request) -> Reply {
    request.allow(&["from"])?;
    let from = request.number("from")?.unwrap_or_default();
    page_document(caller.call(ListOperatorRecords { from }).await?)
}

pub(super) fn page_document(
    OperatorRecordPage { keys, records, next, is_stale }: OperatorRecordPage,
) -> Reply {
    let records = records.iter().map(|record| STANDARD.encode(record)).collect();
    document(&Page { keys, records, next, stale: is_stale })
}

/// Other fields are ignored, so that a [`Page`] can be submitted as it is.
#[derive(Deserialize)]
struct Submission {
    records: Vec<String>,
}

pub(super) async fn submit(mut caller: Caller, request: Request) -> Reply {
    request.allow(&[])?;
    let Submission { records } = request.json(r#"{"records": ["BASE64", ...]}"#)?;
    let records: Result<_, _> = records.iter().map(|record| STANDARD.decode(record)).collect();
    let records =
        records.map_err(|error| Error::invalid(format!("A record is not valid base64: {error}")))?;
    document(&SubmissionDocument::of(caller.call(SubmitOperatorRecords { records }).await?))
}
