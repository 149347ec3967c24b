//! The identities of the members.

use thane_api::documents::identity::IdentityDocument;
use thane_http::openapi::schema::{integer, string};
use thane_wire::rpc::{ListIdentities, ListIdentityRecords};

use super::openapi::{optional_feature, output};
use super::operator::{page, page_document};
use super::request::Request;
use super::response::{Reply, document};
use super::routes::Routes;
use crate::operations::Caller;

pub(super) fn routes(api: &mut Routes) {
    api.group(
        "thane-identity",
        "The identities of the members, their join tokens, and revocations.",
        optional_feature,
    );

    api.get(
        "/identities",
        "List the identities of this cell's members",
        list_identities,
    )
    .rpc("list-identities")
    .query("member", string(), "Only the member with this name or key.")
    .query(
        "token_id",
        string(),
        "Only the members that may have joined with this token.",
    )
    .returns(output::<IdentityDocument<'_>>());
    api.get(
        "/identities/records",
        "Read a page of the operator records about identities",
        records,
    )
    .rpc("identity-records")
    .query("from", integer(), "The `next` of the previous page.")
    .returns(page());
}

async fn list_identities(mut caller: Caller, request: Request) -> Reply {
    let member = request.text("member").to_owned();
    let token = request.text("token_id").to_owned();
    document(&IdentityDocument::of(
        &caller.call(ListIdentities { member, token }).await?,
    ))
}

async fn records(mut caller: Caller, request: Request) -> Reply {
    let from = request.number("from")?.unwrap_or_default();
    page_document(caller.call(ListIdentityRecords { from }).await?)
}
