//! The voters.

use axum::extract::Path;
use thane::topics::authority::Change;
use thane_wire::rpc::{Explain, ListSessions, OrderStatus};

use super::request::Request;
use super::response::{Reply, document, done};
use crate::api::Caller;
use crate::api::order::{ChangeVoters, MissingVoter, OrderDocument, Outlook};

pub(super) async fn status(mut caller: Caller, request: Request) -> Reply {
    request.allow(&[])?;
    let voters = caller.call(OrderStatus).await?;
    let outlook = Outlook::of(&voters);
    let mut missing = Vec::new();
    for voter in outlook.missing(&voters) {
        // An agent that has forgotten the member cannot explain it.
        let why = caller.call(Explain { node: voter.member.clone() }).await.ok();
        missing.push(MissingVoter::of(voter, why.as_ref()));
    }
    // Without a majority, these are the sessions that this agent last knew.
    let sessions = caller.call(ListSessions).await;
    document(&OrderDocument::of(&voters, &outlook, &missing, &sessions))
}

pub(super) async fn add(caller: Caller, Path(member): Path<String>, request: Request) -> Reply {
    change(caller, &request, Change::Add(member)).await
}

pub(super) async fn remove(caller: Caller, Path(member): Path<String>, request: Request) -> Reply {
    change(caller, &request, Change::Remove(member)).await
}

pub(super) async fn lead(caller: Caller, Path(member): Path<String>, request: Request) -> Reply {
    change(caller, &request, Change::Lead(member)).await
}

async fn change(mut caller: Caller, request: &Request, change: Change) -> Reply {
    request.allow(&[])?;
    caller.call(ChangeVoters(change)).await?;
    done()
}
