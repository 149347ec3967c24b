//! The voters.

use axum::extract::Path;
use thane::topics::authority::Change;
use thane::voters::quorum::Outlook;
use thane_api::documents::order::{MissingVoter, OrderDocument};
use thane_http::openapi::schema::{boolean, named};
use thane_wire::rpc::{AdoptLog, Explain, ListSessions, OrderStatus};

use super::openapi::optional_feature;
use super::request::Request;
use super::response::{Reply, document, done};
use super::routes::{Route, Routes};
use crate::operations::Caller;
use crate::operations::order::ChangeVoters;

pub(super) fn routes(api: &mut Routes) {
    api.group(
        "thane-order",
        "The Raft voters, which order messages and consistent keys.",
        optional_feature,
    );
    api.get(
        "/order",
        "Get the status of the voters and sessions",
        status,
    )
    .rpc("order-status")
    .returns(named("OrderStatus"));
    api.put("/order/voters/{*member}", "Add a voter", add)
        .rpc("change-order")
        .with(changes_voters);
    api.delete("/order/voters/{*member}", "Remove a voter", remove)
        .rpc("change-order")
        .with(changes_voters);
    api.put(
        "/order/leader/{*member}",
        "Transfer leadership to a voter",
        lead,
    )
    .rpc("change-order")
    .with(changes_voters);
    api.put(
        "/order/adopted/{log}",
        "Admit the members of another Raft log",
        adopt,
    )
    .rpc("adopt-log")
    .query(
        "force",
        boolean(),
        "Give up this cluster's log for that one instead, with all writes that it lacks.",
    )
    .with(changes_voters);
}

fn changes_voters(route: &mut Route) {
    route
        .no_content()
        .errors("not-found conflict overloaded unreachable in-doubt");
}

async fn status(mut caller: Caller) -> Reply {
    let voters = caller.call(OrderStatus).await?;
    let outlook = Outlook::of(&voters);
    let mut missing = Vec::new();
    for voter in outlook.missing(&voters) {
        // An agent that has forgotten the member cannot explain it.
        let why = caller
            .call(Explain {
                node: voter.member.clone(),
            })
            .await
            .ok();
        missing.push(MissingVoter::of(voter, why.as_ref()));
    }
    // Without a majority, these are the sessions that this agent last knew.
    let sessions = caller.call(ListSessions).await;
    document(&OrderDocument::of(&voters, &outlook, &missing, &sessions))
}

async fn add(caller: Caller, Path(member): Path<String>) -> Reply {
    change(caller, Change::Add(member)).await
}

async fn adopt(mut caller: Caller, Path(log): Path<String>, request: Request) -> Reply {
    caller
        .call(AdoptLog::new(&log, request.flag("force")?))
        .await?;
    done()
}

async fn remove(caller: Caller, Path(member): Path<String>) -> Reply {
    change(caller, Change::Remove(member)).await
}

async fn lead(caller: Caller, Path(member): Path<String>) -> Reply {
    change(caller, Change::Lead(member)).await
}

async fn change(mut caller: Caller, change: Change) -> Reply {
    caller.call(ChangeVoters(change)).await?;
    done()
}
