//! The gossip keys, and the members' signing keys.

use axum::extract::Path;
use serde::Deserialize;
use thane::{Error, Status};
use thane_api::documents::keyring::KeyringReport;
use thane_api::documents::topics::MemberKeyEntry;
use thane_http::openapi::schema::{base64, boolean, list, named, object};
use thane_wire::rpc::CheckKeyChange;
use thane_wire::rpc::{DistrustMemberKey, MemberKey, MemberKeys, RenewMemberKey, TrustMemberKey};

use super::openapi::{BYTES, common};
use super::request::Request;
use super::response::{Reply, document};
use super::routes::{Route, Routes};
use crate::operations::Caller;
use crate::operations::keyring::{KeyOutcome, KeyRequest};
use crate::operations::members::ListMembers;

pub(super) fn routes(api: &mut Routes) {
    api.group(
        "thane-keyring",
        "The gossip encryption keys of all members.",
        |operation| {
            operation.with(common).returns(named("KeyringReport"));
        },
    );
    api.get("/keyring", "List encryption keys", list_keys)
        .rpc("list-keys")
        .details("If some members fail to respond, `error` is set.");
    api.post("/keyring", "Install an encryption key", install)
        .rpc("install-key")
        .with(keyring_change);
    api.put(
        "/keyring",
        "Make an installed key the primary key",
        make_primary,
    )
    .rpc("use-key check-key-change")
    .with(guarded_change);
    api.delete("/keyring", "Remove an encryption key", remove)
        .rpc("remove-key check-key-change")
        .with(guarded_change);

    api.group(
        "thane-member-keys",
        "The keys that members sign topic messages with.",
        |operation| {
            operation
                .with(common)
                .returns(list(named("MemberKey")))
                .errors("disabled");
        },
    );
    api.get("/member-keys", "List signing keys", member_keys)
        .rpc("member-keys");
    api.post(
        "/member-keys",
        "Generate a new signing key for this agent",
        renew_member_key,
    )
    .rpc("renew-member-key");
    api.put(
        "/member-keys/{*member}",
        "Trust a member's signing key",
        trust,
    )
    .rpc("trust-member-key")
    .details("Without a body, the member's newest key is trusted.")
    .with(takes_key)
    .errors("not-found conflict overloaded");
    api.delete(
        "/member-keys/{*member}",
        "Distrust a member's signing key",
        distrust,
    )
    .rpc("distrust-member-key")
    .with(takes_key)
    .requires_body()
    .errors("not-found conflict overloaded");
}

fn takes_key(route: &mut Route) {
    route
        .takes_as(BYTES, base64())
        .takes(object().field("key", base64(), ""))
        .errors("too-large");
}

fn keyring_change(route: &mut Route) {
    route
        .with(takes_key)
        .requires_body()
        .errors("conflict disabled");
}

fn guarded_change(route: &mut Route) {
    route.with(keyring_change).query(
        "force",
        boolean(),
        "Proceed even if members are down, which may lock them out.",
    );
}

/// Lists the gossip keys. If some members did not respond, the document reports that.
async fn list_keys(mut caller: Caller) -> Reply {
    let KeyOutcome { reply, error } = caller.call(KeyRequest::List).await?;
    document(&KeyringReport::of(
        &reply,
        &[],
        error.as_ref().map(Error::message),
    ))
}

async fn install(mut caller: Caller, request: Request) -> Reply {
    change(&mut caller, KeyRequest::Install(&the_key(&request)?)).await
}

async fn make_primary(mut caller: Caller, request: Request) -> Reply {
    let key = the_key(&request)?;
    ensure_all_are_present(&mut caller, &request).await?;
    change(&mut caller, KeyRequest::Use(&key)).await
}

async fn remove(mut caller: Caller, request: Request) -> Reply {
    let key = the_key(&request)?;
    ensure_all_are_present(&mut caller, &request).await?;
    change(&mut caller, KeyRequest::Remove(&key)).await
}

async fn ensure_all_are_present(caller: &mut Caller, request: &Request) -> Result<(), Error> {
    if request.flag("force")? {
        return Ok(());
    }
    caller.call(CheckKeyChange).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Key {
    key: String,
}

/// Reads the key from the body. Unlike the URL, the body never appears in logs.
fn the_key(request: &Request) -> Result<String, Error> {
    let key = if request.is_json() {
        request.json::<Key>(r#"{"key": "..."}"#)?.key
    } else {
        String::from_utf8_lossy(request.body()).trim().to_owned()
    };
    if key.is_empty() {
        Err(Error::invalid("The body must be a key in base64."))
    } else {
        Ok(key)
    }
}

async fn change(caller: &mut Caller, change: KeyRequest<'_>) -> Reply {
    let reply = caller.call(change).await?.into_result()?;
    let listed = caller.call(ListMembers).await?;
    let failed = listed
        .members
        .iter()
        .filter(|member| member.status == Status::Failed);
    let mut failed: Vec<_> = failed.map(|member| member.name.to_string()).collect();
    failed.sort();
    document(&KeyringReport::of(&reply, &failed, None))
}

async fn member_keys(mut caller: Caller) -> Reply {
    show(&caller.call(MemberKeys).await?)
}

async fn renew_member_key(mut caller: Caller) -> Reply {
    show(&caller.call(RenewMemberKey).await?)
}

/// Trusts the key in the body, or the member's newest key if the body is empty.
async fn trust(mut caller: Caller, Path(member): Path<String>, request: Request) -> Reply {
    let key = if request.body().is_empty() {
        String::new()
    } else {
        the_key(&request)?
    };
    show(&caller.call(TrustMemberKey { member, key }).await?)
}

async fn distrust(mut caller: Caller, Path(member): Path<String>, request: Request) -> Reply {
    let key = the_key(&request)?;
    show(&caller.call(DistrustMemberKey { member, key }).await?)
}

fn show(keys: &[MemberKey]) -> Reply {
    document(&keys.iter().map(MemberKeyEntry::of).collect::<Vec<_>>())
}
