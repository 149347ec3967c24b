//! Members, and the agent's own membership.

use std::sync::Arc;

use axum::Extension;
use axum::extract::Path;
use axum::response::IntoResponse;
use serde::Deserialize;
use thane::{Coordinate, Error};
use thane_wire::rpc::{Explain, Reload};
use tracing::error;

use super::request::Request;
use super::response::{Reply, document};
use crate::api::Caller;
use crate::api::agent::{
    ChangeTags, Join, Joined, Leave, Left, ReadStats, ReadTags, ReloadDocument, TagsChange,
};
use crate::api::doctor::{AskForKeys, Examine};
use crate::api::explain::ExplanationDocument;
use crate::api::members::{
    CoordinateDocument, FindMembers, ForceLeave, ForcedLeave, ListMembers, Members, ReadCoordinate,
    ReadOwnName, RoundTrip,
};

pub(super) async fn list(mut caller: Caller, request: Request) -> Reply {
    request.allow(&["name", "status", "tag"])?;
    let mut members = caller.call(FindMembers(request.member_filter()?)).await?;
    members.sort_by(|a, b| a.name.cmp(&b.name));
    document(&Members::of(&members))
}

pub(super) async fn force_leave(mut caller: Caller, Path(name): Path<String>, request: Request) -> Reply {
    request.allow(&["prune"])?;
    let prune = request.flag("prune")?;
    // Check this first, because the forced leave may remove the member from the list.
    let known = caller.call(ListMembers).await?.members.iter().any(|member| *member.name == *name);
    caller.call(ForceLeave { name: &name, prune }).await?;
    document(&ForcedLeave { member: &name, prune, known: Some(known) })
}

pub(super) async fn explain(mut caller: Caller, Path(node): Path<String>, request: Request) -> Reply {
    request.allow(&[])?;
    document(&ExplanationDocument::of(&caller.call(Explain { node }).await?))
}

pub(super) async fn coordinate(mut caller: Caller, Path(name): Path<String>, request: Request) -> Reply {
    request.allow(&[])?;
    document(&CoordinateDocument::of(&name, &known_coordinate(&mut caller, &name).await?))
}

pub(super) async fn round_trip(mut caller: Caller, Path(from): Path<String>, request: Request) -> Reply {
    request.allow(&["to"])?;
    let to = match request.optional("to") {
        Some(to) => to.to_owned(),
        None => caller.call(ReadOwnName).await?,
    };
    let [a, b] = [known_coordinate(&mut caller, &from).await?, known_coordinate(&mut caller, &to).await?];
    let round_trip = RoundTrip::between((&from, &a), (&to, &b)).ok_or_else(|| {
        Error::invalid(format!(
            "The coordinates of {from} and {to} are incompatible; run the same version on all agents."
        ))
    })?;
    document(&round_trip)
}

async fn known_coordinate(caller: &mut Caller, name: &str) -> Result<Coordinate, Error> {
    caller.call(ReadCoordinate(name)).await?.ok_or_else(|| {
        Error::not_found(format!(
            "There is no coordinate for '{name}': this agent must probe a member before it has the member's coordinate."
        ))
    })
}

/// The findings of `thane doctor`, from this agent's view alone.
pub(super) async fn doctor(mut caller: Caller, request: Request) -> Reply {
    request.allow(&[])?;
    document(&caller.call(Examine(AskForKeys::Now)).await?.report().document())
}

pub(super) async fn info(mut caller: Caller, request: Request) -> Reply {
    request.allow(&[])?;
    document(&caller.call(ReadStats).await?)
}

pub(super) async fn tags(mut caller: Caller, request: Request) -> Reply {
    request.allow(&[])?;
    document(&caller.call(ReadTags).await?)
}

pub(super) async fn change_tags(mut caller: Caller, request: Request) -> Reply {
    request.allow(&[])?;
    let change: TagsChange = request.json(r#"{"set": {"role": "db"}, "deleted": ["old"]}"#)?;
    caller.call(ChangeTags { set: change.set.clone(), delete: &change.deleted }).await?;
    document(&change)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JoinBody {
    addresses: Vec<String>,
    #[serde(default)]
    replay: bool,
}

pub(super) async fn join(mut caller: Caller, request: Request) -> Reply {
    request.allow(&[])?;
    let JoinBody { addresses, replay } = request.json(r#"{"addresses": ["10.0.0.7"]}"#)?;
    if addresses.is_empty() {
        return Err(Error::invalid("At least one member address is required.").into());
    }
    let contacted = caller.call(Join { addresses: &addresses, replay }).await?;
    document(&Joined { asked: addresses.len(), contacted: i64::try_from(contacted).unwrap_or(i64::MAX) })
}

pub(super) async fn reload(mut caller: Caller, request: Request) -> Reply {
    request.allow(&[])?;
    document(&ReloadDocument::of(&caller.call(Reload).await?))
}

pub(super) async fn leave(mut caller: Caller, request: Request) -> Reply {
    request.allow(&[])?;
    let left = caller.call(Leave).await;
    let shutdown = left.inspect_err(|reason| error!(target: "agent", "leave failed: {reason}"))?;
    // The response owns the guard, so the agent stops only once the response is being sent.
    Ok((Extension(Arc::new(shutdown)), document(&Left { left: true })?).into_response())
}
