//! `/v1/agent/…` and `/v1/status/…`: this agent, and the members that it knows.

mod checks;
mod services;
mod wan;

use std::collections::BTreeMap;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse as _, Redirect};
use axum::routing::{get, put};
use serde_json::json;
use thane::access::Kind;
use thane::{Member, Status};

use super::blocking;
use super::consistent::status;
use super::records::node_id;
use crate::error::Reply;
use crate::params::{ApiRequest, Name};
use crate::{Api, ApiError, KeysFrom, Params};

pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/v1/agent/self", get(itself))
        .route("/v1/agent/version", get(version))
        .route("/v1/agent/members", get(members))
        .route("/v1/agent/metrics", get(metrics))
        .route("/v1/agent/join/{*address}", put(join))
        .route("/v1/agent/leave", put(leave))
        .route("/v1/agent/force-leave/{*name}", put(force_leave))
        .route("/v1/agent/reload", put(reload))
        .route("/v1/status/leader", get(leader))
        .route("/v1/status/peers", get(peers))
        .merge(services::routes())
        .merge(checks::routes())
}

/// Whether the client wants plain text instead of JSON.
fn wants_text(params: &Params, headers: &HeaderMap) -> bool {
    let accepts_text = || {
        headers
            .get(header::ACCEPT)
            .is_some_and(|value| value.as_bytes() == b"text/plain")
    };
    params
        .get("format")
        .map_or_else(accepts_text, |format| format == "text")
}

/// Converts a member to Consul's format. Some of Consul's tags carry settings that are cluster-wide
/// in Thane.
fn member_entry(api: &Api, member: &Member, voters: &[String]) -> serde_json::Value {
    let settings = api.settings();
    let mut tags = member.tags();
    let is_voter = voters.iter().any(|voter| **voter == *member.name);
    if is_voter {
        // Monitoring agents compare the address and this port with `status/leader`.
        tags.insert("port".to_owned(), member.addr.port().to_string());
    }
    let given = [
        ("build", format!("{}:", settings.consul_version)),
        ("dc", settings.datacenter.clone()),
        ("role", if is_voter { "consul" } else { "node" }.to_owned()),
        ("segment", String::new()),
        ("vsn", "2".to_owned()),
    ];
    for (name, value) in given {
        tags.entry(name.to_owned()).or_insert(value);
    }
    json!({
        "Name": &*member.name,
        "Addr": member.addr.ip().to_string(),
        "Port": member.addr.port(),
        "Tags": tags,
        // The value matches Serf's.
        "Status": match member.status {
            Status::Alive => 1,
            Status::Leaving => 2,
            Status::Left => 3,
            Status::Failed => 4,
        },
        "ProtocolMin": member.versions.protocol_min,
        "ProtocolMax": member.versions.protocol_max,
        "ProtocolCur": member.versions.protocol_current,
        "DelegateMin": member.versions.delegate_min,
        "DelegateMax": member.versions.delegate_max,
        "DelegateCur": member.versions.delegate_current,
    })
}

/// Returns the names of the voters, which Consul clients see as servers.
async fn voters(api: &Api) -> Vec<String> {
    api.node()
        .authority()
        .await
        .ok()
        .flatten()
        .map_or_default(|card| card.voters)
}

async fn itself(State(api): State<Api>) -> Reply {
    let node = api.node();
    let settings = api.settings();
    let member = node.local_member().await;
    let stats = node.stats().await;
    let voters = voters(&api).await;
    let is_voter = voters.iter().any(|voter| voter == node.name());
    let checks = api.registry().checks();
    let count = |kind: &str| {
        checks
            .iter()
            .filter(|own| own.check.kind == kind)
            .count()
            .to_string()
    };
    let coordinate = node.coordinate().await;
    let coordinate = coordinate.map(
        |own| json!({ "Vec": own.vec, "Error": own.error, "Adjustment": own.adjustment, "Height": own.height }),
    );
    let dns = settings
        .dns_addr
        .map(|addr| [format!("tcp://{addr}"), format!("udp://{addr}")]);
    blocking::json(&json!({
        "Config": {
            "Datacenter": settings.datacenter,
            "PrimaryDatacenter": settings.datacenter,
            "NodeName": node.name(),
            "NodeID": node_id(node.name()),
            "Revision": "",
            "Server": is_voter,
            "Version": settings.consul_version,
        },
        "DebugConfig": {
            "ConnectEnabled": false,
            "DNSAddrs": dns.as_ref().map_or(&[][..], |it| it),
            "DNSDomain": settings.domain,
            "DNSPort": settings.dns_addr.map_or(-1, |addr| i32::from(addr.port())),
            "GRPCPort": -1,
            "GRPCTLSPort": -1,
            "ServerMode": is_voter,
        },
        "Coord": coordinate,
        "Member": member_entry(&api, &member, &voters),
        "Meta": member.tags(),
        "Stats": {
            "agent": {
                "check_monitors": count("script"),
                "check_ttls": count("ttl"),
                "checks": checks.len().to_string(),
                "services": api.registry().services().len().to_string(),
            },
            "build": { "prerelease": "", "revision": "", "version": settings.consul_version },
            "consul": { "known_servers": voters.len().to_string(), "server": is_voter.to_string() },
            "serf_lan": {
                "encrypted": (stats.encrypted || api.node().requires_identities()).to_string(),
                "event_queue": stats.event_queue.to_string(),
                "event_time": stats.event_time.to_string(),
                "failed": stats.failed.to_string(),
                "health_score": stats.health_score.to_string(),
                "intent_queue": stats.intent_queue.to_string(),
                "left": stats.left.to_string(),
                "member_time": stats.member_time.to_string(),
                "members": stats.members.to_string(),
                "query_queue": stats.query_queue.to_string(),
                "query_time": stats.query_time.to_string(),
            },
        },
    }))
}

async fn version(State(api): State<Api>) -> Reply {
    // Consul reports this date if it was built without one.
    let date = "1970-01-01T00:00:01Z";
    blocking::json(
        &json!({ "SHA": "", "BuildDate": date, "HumanVersion": api.settings().consul_version, "FIPS": "" }),
    )
}

async fn members(
    ApiRequest {
        api,
        principal,
        params,
        ..
    }: ApiRequest,
) -> Reply {
    if params.has("wan") {
        return blocking::json(&wan::members(&api, &principal).await?);
    }
    let members = api.node().members().await;
    let voters = voters(&api).await;
    let visible = members
        .iter()
        .filter(|member| principal.sees(Kind::Node, &member.name));
    blocking::json(
        &visible
            .map(|member| member_entry(&api, member, &voters))
            .collect::<Vec<_>>(),
    )
}

async fn metrics(State(api): State<Api>, params: Params) -> Reply {
    if params.get("format") == Some("prometheus") {
        return Ok(Redirect::temporary("/metrics").into_response());
    }
    blocking::json(&api.control().metrics().await)
}

async fn join(State(api): State<Api>, Name(address): Name) -> Result<(), ApiError> {
    api.control()
        .join(address)
        .await
        .map_err(ApiError::internal)
}

async fn leave(State(api): State<Api>) -> Result<(), ApiError> {
    api.control().leave().await.map_err(ApiError::internal)
}

async fn force_leave(
    State(api): State<Api>,
    Name(name): Name,
    params: Params,
) -> Result<(), ApiError> {
    if api.node().member(&name).await.is_none() {
        return Err(ApiError::internal(format!(
            "agent: No node found with name '{name}'"
        )));
    }
    api.control()
        .force_leave(name, params.has("prune"))
        .await
        .map_err(ApiError::internal)
}

async fn reload(State(api): State<Api>) -> Result<(), ApiError> {
    api.control().reload().await.map_err(ApiError::internal)
}

async fn leader(State(api): State<Api>) -> Reply {
    match api.settings().keys {
        KeysFrom::Order => status::leader(api.node()).await,
        // The eventually consistent store has no leader, but clients wait until this route reports
        // a leader.
        KeysFrom::Store => blocking::json(&api.node().advertise_addr().to_string()),
    }
}

async fn peers(State(api): State<Api>) -> Reply {
    match api.settings().keys {
        KeysFrom::Order => status::peers(api.node()).await,
        KeysFrom::Store => blocking::json(&[api.node().advertise_addr().to_string()]),
    }
}

/// Builds an object, keyed by ID, of the elements that match the request's filter.
fn by_id(
    entries: &BTreeMap<&str, impl serde::Serialize>,
    filter: Option<&super::filter::Filter>,
) -> Reply {
    let Some(filter) = filter else {
        return blocking::json(entries);
    };
    let mut answer = serde_json::to_value(entries).map_err(ApiError::internal)?;
    filter.keep(&mut answer);
    blocking::json(&answer)
}
