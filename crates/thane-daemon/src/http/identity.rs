//! The identities of the members.

use thane_api::documents::identity::IdentityDocument;
use thane_http::openapi::Document;
use thane_http::openapi::schema::{Schema, boolean, integer, list, named, object, one_of, string};
use thane_wire::rpc::{ListIdentities, ListIdentityRecords};

use super::openapi::optional_feature;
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
    api.schemas(schemas);
    let token = object()
        .field("id", string(), "")
        .field(
            "names",
            string().nullable(),
            "A name, or a prefix and `*`. Null if the token was never used.",
        )
        .field("role", role(), "")
        .field("closed", boolean(), "");
    let revoked = object()
        .field("name", string().nullable(), "")
        .field("key", string(), "");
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
    .returns(
        object()
            .field(
                "mode",
                one_of("optional required"),
                "This agent's `identity` setting.",
            )
            .field(
                "stale",
                boolean(),
                "Whether this agent is cut off from the other members.",
            )
            .field("members", list(named("MemberIdentity")), "")
            .field("tokens", list(token), "")
            .field("revoked", list(revoked), ""),
    );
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

fn schemas(api: &mut Document) {
    let member = object()
        .field("name", string(), "")
        .field(
            "status",
            string(),
            "`alive`, `leaving`, `left` or `failed`.",
        )
        .field(
            "identity",
            one_of("valid refused missing unsigned"),
            "`unsigned`: its signature has not arrived yet.",
        )
        .field("role", role(), "Null unless the identity is valid.")
        .field(
            "key",
            string().nullable(),
            "Its public key, in hexadecimal.",
        )
        .field("token", string().nullable(), "The ID of its join token.");
    api.schema("MemberIdentity", member);
}

fn role() -> Schema {
    one_of("member locks voter").nullable()
}
