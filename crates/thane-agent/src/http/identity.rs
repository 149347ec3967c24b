//! The identities of the members.

use thane_wire::rpc::{ListIdentities, ListIdentityRecords};

use super::operator::page_document;
use super::request::Request;
use super::response::{Reply, document};
use crate::api::Caller;
use crate::api::identity::IdentityDocument;

pub(super) async fn list(mut caller: Caller, request: Request) -> Reply {
    request.allow(&["member", "token_id"])?;
    let (member, token) = (request.text("member").to_owned(), request.text("token_id").to_owned());
    document(&IdentityDocument::of(&caller.call(ListIdentities { member, token }).await?))
}

pub(super) async fn records(mut caller: Caller, request: Request) -> Reply {
    request.allow(&["from"])?;
    let from = request.number("from")?.unwrap_or_default();
    page_document(caller.call(ListIdentityRecords { from }).await?)
}
