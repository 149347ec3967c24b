//! The checks of this agent.

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::{get, put};
use thane::services::Health;
use thane_services::definition::request;
use thane_services::{RegistryError, Source};

use super::by_id;
use crate::consul::filter::fields;
use crate::consul::reads;
use crate::consul::records::CheckEntry;
use crate::params::{Content, Name};
use crate::{Api, ApiError, Params};

pub(super) fn routes() -> Router<Api> {
    let report = |health: Health| {
        put(async move |State(api): State<Api>, Name(id): Name, params: Params| {
            let note = params.get("note").unwrap_or_default().to_owned();
            Ok::<_, ApiError>(api.registry().report(&id, health, note).await?)
        })
    };
    Router::new()
        .route("/v1/agent/checks", get(checks))
        .route("/v1/agent/check/register", put(register))
        .route("/v1/agent/check/deregister/", put(deregister))
        .route("/v1/agent/check/deregister/{*id}", put(deregister))
        .route("/v1/agent/check/pass/{*id}", report(Health::Passing))
        .route("/v1/agent/check/warn/{*id}", report(Health::Warning))
        .route("/v1/agent/check/fail/{*id}", report(Health::Critical))
        .route("/v1/agent/check/update/{*id}", put(update))
}

async fn checks(State(api): State<Api>, params: Params) -> Result<Response, ApiError> {
    let filter = reads::filter(&params, &fields::CHECK)?;
    let checks = api.registry().checks();
    let node = api.node().name();
    let entries = checks.iter().map(|it| {
        let entry = CheckEntry::new(&it.check, node, it.service.as_deref(), 0, 0);
        (&*it.check.id, entry)
    });
    by_id(&entries.collect(), filter.as_ref())
}

async fn register(State(api): State<Api>, Content(body): Content) -> Result<(), ApiError> {
    let registered = api.registry().register_check(request::check_spec(&body)?, Source::Program).await;
    registered.map_err(|error| match error {
        // The path is valid, so this is not a 404.
        RegistryError::UnknownService(id) => ApiError::internal(format!("ServiceID {id:?} does not exist")),
        error => error.into(),
    })
}

async fn deregister(State(api): State<Api>, Name(id): Name) -> Result<(), ApiError> {
    if id.is_empty() {
        return Err(ApiError::internal("CheckID missing"));
    }
    Ok(api.registry().deregister_check(&id).await?)
}

async fn update(State(api): State<Api>, Name(id): Name, Content(body): Content) -> Result<(), ApiError> {
    let request::Report { health, output } = request::report(&body)?;
    Ok(api.registry().report(&id, health, output).await?)
}
