//! Policies and tokens, and the signed records that define them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use thane::Error;
use thane_api::documents::operator::{AclDocument, SubmissionDocument};
use thane_http::openapi::schema::{Schema, base64, boolean, integer, list, object};
use thane_wire::rpc::{ListOperatorRecords, OperatorRecordPage, SubmitOperatorRecords};

use super::openapi::{optional_feature, output};
use super::request::Request;
use super::response::{Reply, document};
use super::routes::Routes;
use crate::operations::Caller;
use crate::operations::operator::ReadAcl;

pub(super) fn routes(api: &mut Routes) {
    api.group(
        "thane-acl",
        "Policies and tokens, and the signed records that define them.",
        optional_feature,
    );

    api.get("/acl", "List policies and tokens", acl)
        .rpc("operator-records")
        .details("The response contains no secrets.")
        .returns(output::<AclDocument<'_>>());
    api.get(
        "/operator/records",
        "Read a page of operator records",
        records,
    )
    .rpc("operator-records")
    .query("from", integer(), "The `next` of the previous page.")
    .returns(page());
    api.post(
        "/operator/records",
        "Submit signed operator records",
        submit,
    )
    .rpc("operator-submit")
    .takes(object().field("records", list(base64()), ""))
    .requires_body()
    .returns(output::<SubmissionDocument>())
    .errors("conflict too-large");
}

/// A page of signed records.
pub(super) fn page() -> Schema {
    object()
        .field(
            "keys",
            list(base64()),
            "The operator keys that this agent trusts.",
        )
        .field("records", list(base64()), "")
        .field("next", integer().nullable(), "Null on the last page.")
        .field(
            "stale",
            boolean(),
            "Whether this agent is cut off from the other members.",
        )
}

async fn acl(mut caller: Caller) -> Reply {
    let (snapshot, now) = caller.call(ReadAcl).await?;
    document(&AclDocument::of(&snapshot, now))
}

#[derive(Serialize)]
struct Page {
    keys: Vec<String>,
    records: Vec<String>,
    next: Option<u64>,
    stale: bool,
}

async fn records(mut caller: Caller, request: Request) -> Reply {
    let from = request.number("from")?.unwrap_or_default();
    page_document(caller.call(ListOperatorRecords { from }).await?)
}

pub(super) fn page_document(
    OperatorRecordPage {
        keys,
        records,
        next,
        is_stale,
    }: OperatorRecordPage,
) -> Reply {
    let records = records
        .iter()
        .map(|record| STANDARD.encode(record))
        .collect();
    document(&Page {
        keys,
        records,
        next,
        stale: is_stale,
    })
}

/// Other fields are ignored, so that a [`Page`] can be submitted as it is.
#[derive(Deserialize)]
struct Submission {
    records: Vec<String>,
}

async fn submit(mut caller: Caller, request: Request) -> Reply {
    let Submission { records } = request.json(r#"{"records": ["BASE64", ...]}"#)?;
    let records: Result<_, _> = records
        .iter()
        .map(|record| STANDARD.decode(record))
        .collect();
    let records = records
        .map_err(|error| Error::invalid(format!("A record is not valid base64: {error}")))?;
    document(&SubmissionDocument::of(
        caller.call(SubmitOperatorRecords { records }).await?,
    ))
}
