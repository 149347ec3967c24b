//! Registrations that last as long as a client's process.

use axum::extract::{Path, State};
use axum::response::sse::Event;
use serde_json::json;
use thane::Error;
use thane_http::openapi::schema::{Schema, any, boolean, object, string};
use thane_services::Owner;

use super::Context;
use super::openapi::common;
use super::request::Request;
use super::response::{Reply, document, done};
use super::routes::Routes;
use super::stream::{Source, event};
use crate::operations::Caller;
use crate::operations::registrations::{self, ClaimService, Lifeline, ReleaseService};

const OWNER: &str = "The `owner` from the first response.";

pub(super) fn routes(api: &mut Routes) {
    api.group(
        "thane-registrations",
        "Service instances that belong to a process.",
        common,
    );
    api.put(
        "/registrations",
        "Register an instance, or send its heartbeat",
        claim,
    )
    .rpc("hold-service")
    .details("The body is as for `/v1/agent/service/register`, and needs a TTL check.")
    .can_stream()
    .details("The instance becomes critical when a client on this host closes the stream.")
    .query("owner", string(), OWNER)
    .takes(any())
    .required_body()
    .returns(registration())
    .streams(registration());
    api.delete(
        "/registrations/{*id}",
        "Remove an instance, unless another process owns it",
        release,
    )
    .required_query("owner", string(), OWNER)
    .no_content();
}

fn registration() -> Schema {
    object()
        .field("id", string(), "")
        .field("owner", string(), "")
        .field(
            "active",
            boolean(),
            "False while a newer process has the ID.",
        )
}

async fn claim(State(context): State<Context>, mut caller: Caller, request: Request) -> Reply {
    let spec = registrations::parse(request.body())?;
    let owner = request.optional("owner").map(parse_owner).transpose()?;
    let lifeline = caller.call(ClaimService { spec, owner }).await?;
    let claim = lifeline.claim;
    let result = json!({ "id": lifeline.spec.id(), "owner": claim.owner.0.to_string(), "active": claim.is_active });
    if !request.wants_stream() {
        return document(&result);
    }
    // A registration can fall back on its TTL, whereas a watch or a lock needs its stream.
    if context.streams.available_permits() <= super::STREAMS_MAX / 4 {
        return Err(
            Error::unavailable("This agent has too many streams; send only heartbeats.").into(),
        );
    }
    // Across a network or a proxy, a closed connection says nothing about the process.
    let lifeline = request.is_direct.then_some(lifeline);
    let mut response = context.stream(Registered {
        result: Some(event(&result)),
        lifeline,
    })?;
    response.extensions_mut().insert(thane_http::Attached);
    Ok(response)
}

async fn release(mut caller: Caller, Path(id): Path<String>, request: Request) -> Reply {
    let owner = parse_owner(request.text("owner"))?;
    caller.call(ReleaseService { id: &id, owner }).await?;
    done()
}

fn parse_owner(text: &str) -> Result<Owner, Error> {
    text.parse().map(Owner).map_err(|_malformed| {
        Error::invalid(format!(
            "Invalid owner '{text}': use the value from the registration's response."
        ))
    })
}

struct Registered {
    result: Option<Event>,
    lifeline: Option<Lifeline>,
}

impl Source for Registered {
    async fn next(&mut self) -> Option<Vec<Event>> {
        let Some(result) = self.result.take() else {
            return std::future::pending().await;
        };
        // Attach only now, so that a stream that the agent refuses does not count as closed.
        if let Some(lifeline) = &mut self.lifeline {
            lifeline.attach();
        }
        Some(vec![result])
    }
}
