//! The gossip keys, and the members' signing keys.

use axum::extract::Path;
use serde::Deserialize;
use thane::{Error, Status};
use thane_wire::rpc::{DistrustMemberKey, MemberKey, MemberKeys, RenewMemberKey, TrustMemberKey};

use super::request::Request;
use super::response::{Reply, document};
use crate::api::Caller;
use crate::api::keyring::{KeyOutcome, KeyRequest, KeyringReport};
use crate::api::members::ListMembers;
use crate::api::topics::MemberKeyEntry;

/// Lists the gossip keys. If some members did not respond, the document reports that.
pub(super) async fn list(mut caller: Caller, request: Request) -> Reply {
    request.allow(&[])?;
    let KeyOutcome { reply, error } = caller.call(KeyRequest::List).await?;
    document(&KeyringReport::of(&reply, &[], error.as_ref().map(Error::message)))
}

pub(super) async fn install(mut caller: Caller, request: Request) -> Reply {
    change(&mut caller, &request, KeyRequest::Install(&the_key(&request)?)).await
}

pub(super) async fn make_primary(mut caller: Caller, request: Request) -> Reply {
    change(&mut caller, &request, KeyRequest::Use(&the_key(&request)?)).await
}

pub(super) async fn remove(mut caller: Caller, request: Request) -> Reply {
    change(&mut caller, &request, KeyRequest::Remove(&the_key(&request)?)).await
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
    if key.is_empty() { Err(Error::invalid("The body must be a key in base64.")) } else { Ok(key) }
}

async fn change(caller: &mut Caller, request: &Request, change: KeyRequest<'_>) -> Reply {
    request.allow(&[])?;
    let KeyOutcome { reply, error } = caller.call(change).await?;
    if let Some(error) = error {
        let details = reply.messages.iter().map(|(member, message)| format!("; {member}: {message}"));
        let message = format!("{error}{}", details.collect::<String>());
        return Err(error.with_message(message).into());
    }
    let listed = caller.call(ListMembers).await?;
    let failed = listed.members.iter().filter(|member| member.status == Status::Failed);
    let mut failed: Vec<String> = failed.map(|member| member.name.to_string()).collect();
    failed.sort();
    document(&KeyringReport::of(&reply, &failed, None))
}

pub(super) async fn member_keys(mut caller: Caller, request: Request) -> Reply {
    request.allow(&[])?;
    show(&caller.call(MemberKeys).await?)
}

pub(super) async fn renew_member_key(mut caller: Caller, request: Request) -> Reply {
    request.allow(&[])?;
    show(&caller.call(RenewMemberKey).await?)
}

/// Trusts the key in the body, or the member's newest key if the body is empty.
pub(super) async fn trust(mut caller: Caller, Path(member): Path<String>, request: Request) -> Reply {
    request.allow(&[])?;
    let key = if request.body().is_empty() { String::new() } else { the_key(&request)? };
    show(&caller.call(TrustMemberKey { member, key }).await?)
}

pub(super) async fn distrust(mut caller: Caller, Path(member): Path<String>, request: Request) -> Reply {
    request.allow(&[])?;
    let key = the_key(&request)?;
    show(&caller.call(DistrustMemberKey { member, key }).await?)
}

fn show(keys: &[MemberKey]) -> Reply {
    document(&keys.iter().map(MemberKeyEntry::of).collect::<Vec<_>>())
}
