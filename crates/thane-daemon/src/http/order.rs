//! The voters.

use axum::extract::Path;
use thane::topics::authority::Change;
use thane_api::documents::order::{MissingVoter, OrderDocument};
use thane_api::quorum::Outlook;
use thane_http::openapi::Document;
use thane_http::openapi::schema::{
    boolean, integer, list, named, number, object, one_of, string, timestamp,
};
use thane_wire::rpc::{ChangeOrder, Explain, ListSessions, OrderStatus};

use super::openapi::optional_feature;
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
    .rpc("change-order")
    .with(changes_voters);
    api.schemas(schemas);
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

async fn adopt(mut caller: Caller, Path(log): Path<String>) -> Reply {
    caller
        .call(ChangeOrder {
            change: "adopt".to_owned(),
            member: log,
        })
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

fn schemas(api: &mut Document) {
    let missing = object()
        .field("member", string(), "")
        .optional(
            "seconds",
            integer(),
            "How long the voter has been unreachable.",
        )
        .optional("problem", string(), "");
    api.schema(
        "OrderStatus",
        object()
            .field(
                "works",
                boolean(),
                "Whether the voters have a leader and a quorum.",
            )
            .field(
                "may_fail",
                integer(),
                "How many more voters can fail without losing the quorum.",
            )
            .field("needed", integer(), "The size of a quorum.")
            .field(
                "missing",
                list(missing),
                "The unavailable voters, if there is no quorum.",
            )
            .field("voters", list(named("Voter")), "")
            .field("sessions", list(named("LockSession")), "")
            .optional(
                "sessions_error",
                string(),
                "The error, if the sessions could not be listed.",
            ),
    );
    api.schema(
        "Voter",
        object()
            .field("group", integer(), "The Raft group.")
            .field("member", string(), "")
            .field(
                "state",
                one_of("leads follows learns rests unreachable"),
                "`learns`: it has no vote yet. `rests`: its disk has failed.",
            )
            .field(
                "role",
                one_of("leader follower learner recovering unreachable"),
                "The same as `state`, in the terms of `thane voters status`.",
            )
            .field(
                "decided",
                integer(),
                "The number of log entries that the voter knows to be committed.",
            )
            .optional(
                "behind",
                integer(),
                "The number of log entries that it is missing, if known.",
            )
            .field(
                "write_us",
                integer(),
                "The median duration of a disk write in the last minute.",
            )
            .field(
                "slowest_write_us",
                integer(),
                "The maximum duration of a disk write in the last minute.",
            )
            .field("disk_used", integer(), "In bytes.")
            .field("disk_free", integer(), "In bytes.")
            .optional("problem", string(), ""),
    );
    let lock = object()
        .field("key", string(), "")
        .field("fence", integer(), "The fencing token.")
        .optional("since", timestamp(), "");
    api.schema(
        "LockSession",
        object()
            .field("id", string(), "")
            .field("name", string(), "")
            .field("member", string(), "")
            .optional(
                "lease_seconds",
                number(),
                "Absent if the session has no lease.",
            )
            .optional("since", timestamp(), "")
            .field("locks", list(lock), ""),
    );
}
