//! Member identities.

use thane_http::openapi::Document;
use thane_http::openapi::schema::{boolean, integer, list, named, object, one_of, string};

use super::common;
use super::operator::page;

pub(super) fn describe(api: &mut Document) {
    api.group(
        "thane-identity",
        "The identities of the members, their join tokens, and revocations.",
        |operation| {
            operation.with(common).errors("disabled");
        },
    );
    let role = || one_of("member locks voter").nullable();
    let member = object()
        .field("name", string(), "")
        .field("status", string(), "`alive`, `leaving`, `left` or `failed`.")
        .field(
            "identity",
            one_of("valid refused missing unsigned"),
            "`unsigned`: its signature has not arrived yet.",
        )
        .field("role", role(), "Null unless the identity is valid.")
        .field("key", string().nullable(), "Its public key, in hexadecimal.")
        .field("token", string().nullable(), "The ID of its join token.");
    api.schema("MemberIdentity", member);
    let token = object()
        .field("id", string(), "")
        .field("names", string().nullable(), "A name, or a prefix and `*`. Null if the token was never used.")
        .field("role", role(), "")
        .field("closed", boolean(), "");
    let revoked = object().field("name", string().nullable(), "").field("key", string(), "");
    api.get("/v1/thane/identities", "List the identities of this cell's members")
        .query("member", string(), "Only the member with this name or key.")
        .query("token_id", string(), "Only the members that may have joined with this token.")
        .returns(
            object()
                .field("mode", one_of("optional required"), "This agent's `identity` setting.")
                .field("stale", boolean(), "Whether this agent is cut off from the other members.")
                .field("members", list(named("MemberIdentity")), "")
                .field("tokens", list(token), "")
                .field("revoked", list(revoked), ""),
        );
    api.get("/v1/thane/identities/records", "Read a page of the operator records about identities")
        .query("from", integer(), "The `next` of the previous page.")
        .returns(page());
}
