//! Members, and the agent's own membership.

use std::sync::Arc;

use axum::Extension;
use axum::extract::Path;
use axum::response::IntoResponse;
use serde::Deserialize;
use thane::{Coordinate, Error};
use thane_api::documents::agent::{Joined, Left, ReloadDocument, TagsChange};
use thane_api::documents::explain::ExplanationDocument;
use thane_api::documents::members::{CoordinateDocument, ForcedLeave, Members, RoundTrip};
use thane_http::openapi::Document;
use thane_http::openapi::schema::{
    boolean, integer, list, map, named, number, object, one_of, string, timestamp,
};
use thane_wire::rpc::{CheckReady, Explain, Reload};
use tracing::error;

use super::openapi::common;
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
        .returns(object().field(
            "members",
            list(named("Member")).nullable(),
            "`null` if no member matches.",
        ));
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
    .returns(
        object()
            .field("member", string(), "")
            .field("vec", list(number()), "The position, in seconds.")
            .field("error", number(), "The estimated relative error.")
            .field("adjustment", number(), "In seconds.")
            .field("height", number(), "In seconds."),
    )
    .errors("not-found");
    api.get(
        "/rtt/{*member}",
        "Estimate the round-trip time between two members",
        round_trip,
    )
    .query("to", string(), "The other member. Defaults to this agent.")
    .returns(
        object()
            .field("from", string(), "")
            .field("to", string(), "")
            .field("rtt_ms", number(), ""),
    )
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
        .rpc("leave")
        .returns(object().field("left", boolean(), ""))
        .errors("conflict in-doubt");
    api.post("/reload", "Reload the configuration files", reload)
        .rpc("reload")
        .returns(
            object()
                .field(
                    "restart_required",
                    list(string()),
                    "The changed keys that take effect only after a restart.",
                )
                .field(
                    "errors",
                    list(string()),
                    "Why individual settings were rejected. The rest were applied.",
                )
                .field("warnings", list(string()), ""),
        );
    api.schemas(membership);
    api.schemas(explanation);
    api.schemas(diagnosis);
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

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JoinBody {
    addresses: Vec<String>,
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

async fn leave(mut caller: Caller) -> Reply {
    let left = caller.call(Leave).await;
    let shutdown = left.inspect_err(|reason| error!(target: "agent", "leave failed: {reason}"))?;
    // The response owns the guard, so the agent stops only once the response is being sent.
    Ok((
        Extension(Arc::new(shutdown)),
        document(&Left { left: true })?,
    )
        .into_response())
}

fn membership(api: &mut Document) {
    let protocol = object()
        .field("max", integer(), "")
        .field("min", integer(), "")
        .field("version", integer(), "");
    api.schema(
        "Member",
        object()
            .optional("cell", string(), "Present only in results that span cells.")
            .field("name", string(), "")
            .field("addr", string(), "The gossip address, as `IP:PORT`.")
            .field("port", integer(), "")
            .field("tags", map(string()), "")
            .field("status", one_of("alive leaving left failed"), "")
            .optional(
                "unreachable",
                boolean(),
                "Present, and true, only while the member is marked as unreachable.",
            )
            .field(
                "protocol",
                protocol,
                "The Serf protocol versions that the member supports and uses.",
            ),
    );
    api.schema(
        "ForcedLeave",
        object()
            .field("member", string(), "")
            .field("prune", boolean(), "")
            .field(
                "known",
                boolean(),
                "Whether the agent knew a member with this name.",
            ),
    );
    api.schema(
        "TagsChange",
        object()
            .optional("set", map(string()), "The tags to add or change.")
            .optional(
                "deleted",
                list(string()),
                "The names of the tags to remove.",
            ),
    );
    api.schema(
        "JoinRequest",
        object()
            .field(
                "addresses",
                list(string()),
                "One or more members to contact.",
            )
            .optional(
                "replay",
                boolean(),
                "Also deliver the user events that were sent before the join.",
            ),
    );
    api.schema(
        "JoinResult",
        object()
            .field(
                "asked",
                integer(),
                "The number of addresses in the request.",
            )
            .field(
                "contacted",
                integer(),
                "The number of members that responded. A host name may resolve to several.",
            ),
    );
}

fn explanation(api: &mut Document) {
    let member = object()
        .field("name", string(), "")
        .field("addr", string(), "The address that the member advertises.")
        .field(
            "reached_at",
            string(),
            "The address that this agent uses to reach it.",
        )
        .field(
            "network",
            string().nullable(),
            "The named network that the agent and the member share, if any.",
        )
        .field(
            "status",
            string(),
            "The Serf status: `alive`, `leaving`, `left` or `failed`.",
        )
        .field(
            "state",
            string(),
            "The failure detector's state: `alive`, `suspect`, `dead`, `left` or `forgotten`.",
        )
        .field("since", timestamp(), "")
        .field("incarnation", integer(), "")
        .field(
            "verdict_at",
            timestamp().nullable(),
            "When a suspect member will be declared failed.",
        )
        .field(
            "unreachable",
            boolean(),
            "Whether the member is marked as unreachable.",
        )
        .field("unreachable_since", timestamp().nullable(), "");
    let last_answer = object()
        .field("at", timestamp(), "")
        .field("way", string(), "`direct`, `relayed`, `tcp` or `tcp-only`.")
        .field(
            "rtt_ms",
            number().nullable(),
            "Measured only for a direct ack.",
        );
    api.schema(
        "Explanation",
        object()
            .field("agent", string(), "The agent whose view this is.")
            .field("agent_health_score", integer(), "0 is healthy.")
            .field("now", timestamp(), "")
            .field("member", member, "")
            .field(
                "last_answer",
                last_answer.nullable(),
                "The member's last ack to a probe from this agent.",
            )
            .field(
                "evidence",
                list(named("Evidence")),
                "The most recent changes, oldest first.",
            )
            .field("advice", list(string()), "")
            .optional(
                "identity",
                named("MemberIdentity"),
                "Only for the web UI, if this agent has an identity.",
            ),
    );
    let probe = object()
        .field(
            "relays",
            list(string()),
            "The members that were asked to probe indirectly.",
        )
        .field(
            "nacked",
            list(string()),
            "The relays that also reported no ack.",
        )
        .field("tcp", string(), "The outcome of the TCP fallback.");
    api.schema(
        "Evidence",
        object()
            .describe(
                "One change in a member's state, and its cause. Strings that do not apply \
                       are empty.",
            )
            .field("at", timestamp(), "")
            .field("seconds_ago", number(), "")
            .field(
                "kind",
                string(),
                "The cause, such as `announced`, `refuted`, `probe-failed` or `accused`.",
            )
            .field("state", string(), "The member's state after the change.")
            .field("incarnation", integer(), "")
            .field("text", string(), "A human-readable description.")
            .field("by", list(string()), "The accusers.")
            .field("path", string(), "How the update reached this agent.")
            .field("from", string(), "The peer that delivered the update.")
            .field(
                "agent_health_score",
                integer(),
                "This agent's health score at that time.",
            )
            .field("rtt_ms", number().nullable(), "")
            .optional("timeout_seconds", number(), "The suspicion timeout.")
            .optional("probe", probe, "Present for `probe-failed`.")
            .optional(
                "ltime",
                integer(),
                "The Lamport time of a join or leave intent.",
            ),
    );
}

fn diagnosis(api: &mut Document) {
    api.schema(
        "Diagnosis",
        object()
            .field("agent", string(), "")
            .field(
                "healthy",
                boolean(),
                "Whether there are no errors and no warnings.",
            )
            .field(
                "views",
                list(string()),
                "The agents whose views were examined.",
            )
            .field("findings", list(named("Finding")), "Ordered by severity.")
            .field(
                "unchecked",
                list(string()),
                "The checks that could not be run.",
            ),
    );
    api.schema(
        "Finding",
        object()
            .field("severity", one_of("error warning note"), "")
            .field(
                "kind",
                string(),
                "A stable identifier, such as `member-failed`.",
            )
            .field("subject", string(), "The member, service or key concerned.")
            .field("what", string(), "The problem.")
            .field("remedy", string(), "How to fix the problem.")
            .optional(
                "since",
                integer(),
                "Unix time in milliseconds. Present only in the web UI's stream.",
            ),
    );
}
