//! Gossip encryption keys, and the keys that members sign messages with.

use thane_http::openapi::schema::{base64, integer, list, map, named, object, one_of, string, timestamp};
use thane_http::openapi::{Document, Operation};

use super::{TEXT, common};

pub(super) fn describe(api: &mut Document) {
    api.group("thane-keyring", "The gossip encryption keys of all members.", |operation| {
        operation.with(common).returns(named("KeyringReport"));
    });
    api.get("/v1/thane/keyring", "List encryption keys")
        .details("If some members fail to respond, `error` is set.");
    api.post("/v1/thane/keyring", "Install an encryption key").with(keyring_change);
    api.put("/v1/thane/keyring", "Make an installed key the primary key").with(keyring_change);
    api.delete("/v1/thane/keyring", "Remove an encryption key").with(keyring_change);

    api.group("thane-member-keys", "The keys that members sign topic messages with.", |operation| {
        operation.with(common).returns(list(named("MemberKey"))).errors("disabled");
    });
    api.get("/v1/thane/member-keys", "List signing keys");
    api.post("/v1/thane/member-keys", "Generate a new signing key for this agent");
    api.put("/v1/thane/member-keys/{member}", "Trust a member's signing key")
        .details("Without a body, the member's newest key is trusted.")
        .with(takes_key)
        .errors("not-found conflict overloaded");
    api.delete("/v1/thane/member-keys/{member}", "Distrust a member's signing key")
        .with(takes_key)
        .requires_body()
        .errors("not-found conflict overloaded");

    schemas(api);
}

fn takes_key(operation: &mut Operation) {
    operation.takes_as(TEXT, base64()).takes(object().field("key", base64(), "")).errors("too-large");
}

fn keyring_change(operation: &mut Operation) {
    operation.with(takes_key).requires_body().errors("conflict disabled");
}

fn schemas(api: &mut Document) {
    api.schema(
        "KeyringReport",
        object()
            .field(
                "keys",
                map(integer()).nullable(),
                "The number of members that have each key. Set only when listing.",
            )
            .field("messages", map(string()), "Messages from individual members, by name.")
            .field("nodes", integer(), "The number of members that were queried.")
            .field("responses", integer(), "")
            .field("errors", integer(), "")
            .field("not_asked", list(string()), "Failed members, which did not receive the change.")
            .field("error", string().nullable(), ""),
    );
    api.schema(
        "MemberKey",
        object()
            .field("member", string(), "")
            .field("key", base64(), "The public key.")
            .field("made", timestamp().nullable(), "When the key was generated, if known.")
            .field(
                "trust",
                one_of("trusted doubted distrusted"),
                "`doubted`: rejected until an operator trusts the key.",
            ),
    );
}
