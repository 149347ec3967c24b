//! Members, and the agent's own membership.

use std::sync::Arc;

use axum::Extension;
use axum::extract::Path;
use axum::response::IntoResponse;
use schemars::JsonSchema;
use serde::Deserialize;
use thane::{Coordinate, Error};
use thane_api::documents::agent::{Joined, Left, ReloadDocument, TagsChange};
use thane_api::documents::explain::ExplanationDocument;
use thane_api::documents::members::{CoordinateDocument, ForcedLeave, Members, RoundTrip};
use thane_http::openapi::schema::{boolean, list, map, named, object, one_of, string};
use thane_wire::rpc::{CheckReady, Explain, Reload};
use tracing::error;

use super::openapi::{common, output};
use super::request::Request;
use super::response::{Reply, document};
use super::routes::{Route, Routes};
use crate::operations::Caller;
use crate::operations::agent::{ChangeTags, Join, Leave, ReadStats, ReadTags};
use crate::operations::doctor::{AskForKeys, Examine};
use crate::operations::members::{
    FindMembers, ForceLeave, ListMembers, ReadCoordinate, ReadOwnName,
};

pub(super) fn routes(api: &mut Routes) {
    api.group(
        "thane-members",
        "Cluster membership, and the agent itself.",
        common,
    );
    api.get("/members", "List members", list_members)
        .rpc("members members-filtered")
        .with(member_filters)
        .returns(output::<Members<'_>>());
    api.delete(
        "/members/{*member}",
        "Mark a failed member as left",
        force_leave,
    )
    .rpc("force-leave")
    .query(
        "prune",
        boolean(),
        "Also remove the member from the member list immediately.",
    )
    .returns(named("ForcedLeave"))
    .errors("in-doubt");
    api.get(
        "/explain/{*member}",
        "Explain why a member is in its current state",
        explain,
    )
    .rpc("explain")
    .returns(named("Explanation"))
    .errors("not-found");
    api.get(
        "/coordinates/{*member}",
        "Get a member's network coordinate",
        coordinate,
    )
    .rpc("get-coordinate")
    .returns(output::<CoordinateDocument<'_>>())
    .errors("not-found");
    api.get(
        "/rtt/{*member}",
        "Estimate the round-trip time between two members",
        round_trip,
    )
    .query("to", string(), "The other member. Defaults to this agent.")
    .returns(output::<RoundTrip<'_>>())
    .errors("not-found");
    api.get(
        "/doctor",
        "Diagnose the cluster from this agent's view",
        doctor,
    )
    .rpc("diagnose examine-member")
    .query("member", string(), "Return this member's findings instead.")
    .returns(named("Diagnosis"));
    api.get("/ready", "Check whether the agent is ready", ready)
        .rpc("ready")
        .details(
            "Needs no token. The status is 503 until the agent's views are current and, on a \
                  voter, until it has caught up.",
        )
        .returns(object().field("ready", boolean(), "Always true."));
    api.get("/info", "Get the agent's statistics, by section", info)
        .rpc("stats")
        .returns(map(map(string())));
    api.get("/key-spaces", "Get the agent's key spaces", key_spaces)
        .rpc("kv-spaces")
        .returns(
            object()
                .field(
                    "default",
                    one_of("store consistent"),
                    "The `kv` setting, which `thane kv` follows.",
                )
                .field(
                    "consul",
                    one_of("store consistent"),
                    "The key space behind `/v1/kv`.",
                ),
        );
    api.get("/tags", "Get the agent's tags", tags)
        .returns(map(string()));
    api.put("/tags", "Set or delete tags", change_tags)
        .rpc("tags")
        .takes(named("TagsChange"))
        .required_body()
        .returns(named("TagsChange"))
        .errors("in-doubt");
    api.post("/join", "Join a cluster", join)
        .rpc("join")
        .takes(named("JoinRequest"))
        .required_body()
        .returns(named("JoinResult"))
        .errors("unreachable");
    api.post("/leave", "Leave the cluster and shut down the agent", leave)
        .rpc("leave force-next-leave")
        .details("The agent first hands over the data that only it has, and fails if no member takes it.")
        .query("force", boolean(), "Leave even then, and discard that data.")
        .returns(output::<Left>())
        .errors("conflict unreachable in-doubt");
    api.post("/reload", "Reload the configuration files", reload)
        .rpc("reload")
        .returns(output::<ReloadDocument<'_>>());
}

pub(super) fn member_filters(route: &mut Route) {
    route
        .query(
            "name",
            string(),
            "A regular expression that the member's name must match.",
        )
        .query(
            "status",
            string(),
            "A regular expression that the member's status must match.",
        )
        .query(
            "tag",
            list(string()),
            "A tag that the member must have, as `KEY=REGEXP`.",
        );
}

async fn list_members(mut caller: Caller, request: Request) -> Reply {
    let mut list = caller.call(FindMembers(request.member_filter()?)).await?;
    list.members.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    document(&Members::of(&list))
}

async fn force_leave(mut caller: Caller, Path(name): Path<String>, request: Request) -> Reply {
    let prune = request.flag("prune")?;
    // Check this first, because the forced leave may remove the member from the list.
    let known = caller
        .call(ListMembers)
        .await?
        .members
        .iter()
        .any(|member| *member.name == *name);
    caller.call(ForceLeave { name: &name, prune }).await?;
    document(&ForcedLeave {
        member: &name,
        prune,
        known: Some(known),
    })
}

async fn explain(mut caller: Caller, Path(node): Path<String>) -> Reply {
    document(&ExplanationDocument::of(
        &caller.call(Explain { node }).await?,
    ))
}

async fn coordinate(mut caller: Caller, Path(name): Path<String>) -> Reply {
    document(&CoordinateDocument::of(
        &name,
        &known_coordinate(&mut caller, &name).await?,
    ))
}

async fn round_trip(mut caller: Caller, Path(from): Path<String>, request: Request) -> Reply {
    let to = match request.optional("to") {
        Some(to) => to.to_owned(),
        None => caller.call(ReadOwnName).await?,
    };
    let [a, b] = [
        known_coordinate(&mut caller, &from).await?,
        known_coordinate(&mut caller, &to).await?,
    ];
    let round_trip = RoundTrip::between((&from, &a), (&to, &b)).ok_or_else(|| {
        Error::invalid(format!(
            "The coordinates of {from} and {to} are incompatible; run the same version on all \
             agents."
        ))
    })?;
    document(&round_trip)
}

async fn known_coordinate(caller: &mut Caller, name: &str) -> Result<Coordinate, Error> {
    caller.call(ReadCoordinate(name)).await?.ok_or_else(|| {
        Error::not_found(format!(
            "There is no coordinate for '{name}': this agent must probe a member before it has the \
             member's coordinate."
        ))
    })
}

/// The findings of `thane doctor`, from one member's view alone.
async fn doctor(mut caller: Caller, request: Request) -> Reply {
    if let Some(member) = request.optional("member") {
        let findings = caller
            .call(thane_wire::rpc::ExamineMember {
                member: member.to_owned(),
                width: 0,
            })
            .await?;
        let parsed = serde_json::from_str::<serde_json::Value>(&findings.json);
        return document(&parsed.map_err(|error| Error::internal(error.to_string()))?);
    }
    document(
        &caller
            .call(Examine(AskForKeys::Now))
            .await?
            .report()
            .document(),
    )
}

async fn ready(mut caller: Caller) -> Reply {
    if !caller.call(CheckReady).await? {
        return Err(Error::unavailable("The agent is not ready.").into());
    }
    document(&serde_json::json!({ "ready": true }))
}

async fn key_spaces(mut caller: Caller) -> Reply {
    let spaces = caller.call(thane_wire::rpc::ReadKeySpaces).await?;
    document(&serde_json::json!({ "default": spaces.default, "consul": spaces.consul }))
}

async fn info(mut caller: Caller) -> Reply {
    document(&caller.call(ReadStats).await?)
}

async fn tags(mut caller: Caller) -> Reply {
    document(&caller.call(ReadTags).await?)
}

async fn change_tags(mut caller: Caller, request: Request) -> Reply {
    let change: TagsChange = request.json(r#"{"set": {"role": "db"}, "deleted": ["old"]}"#)?;
    caller
        .call(ChangeTags {
            set: change.set.clone(),
            delete: &change.deleted,
        })
        .await?;
    document(&change)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "JoinRequest")]
pub(super) struct JoinBody {
    /// One or more members to contact.
    addresses: Vec<String>,
    /// Also deliver the user events that were sent before the join.
    #[serde(default)]
    replay: bool,
}

async fn join(mut caller: Caller, request: Request) -> Reply {
    let JoinBody { addresses, replay } = request.json(r#"{"addresses": ["10.0.0.7"]}"#)?;
    if addresses.is_empty() {
        return Err(Error::invalid("At least one member address is required.").into());
    }
    let contacted = caller
        .call(Join {
            addresses: &addresses,
            replay,
        })
        .await?;
    document(&Joined {
        asked: addresses.len(),
        contacted: i64::try_from(contacted).unwrap_or(i64::MAX),
    })
}

async fn reload(mut caller: Caller) -> Reply {
    document(&ReloadDocument::of(&caller.call(Reload).await?))
}

async fn leave(mut caller: Caller, request: Request) -> Reply {
    let force = request.flag("force")?;
    let left = caller.call(Leave { force }).await;
    let shutdown = left.inspect_err(|reason| error!(target: "agent", "leave failed: {reason}"))?;
    // The response owns the guard, so the agent stops only once the response is being sent.
    Ok((
        Extension(Arc::new(shutdown)),
        document(&Left { left: true })?,
    )
        .into_response())
}
