//! The checks of this agent.

use axum::Router;
use axum::routing::{get, put};
use thane::CollectExt;
use thane::access::{Kind, Level, Need, Principal};
use thane::services::Health;
use thane_services::definition::request;
use thane_services::{RegistryError, Source};

use super::by_id;
use crate::consul::filter::fields;
use crate::consul::reads;
use crate::consul::records::CheckEntry;
use crate::error::Reply;
use crate::params::{ApiRequest, Content};
use crate::{Api, ApiError};

pub(super) fn routes() -> Router<Api> {
    let set = |health: Health| {
        put(
            async move |ApiRequest {
                            api,
                            principal,
                            name: id,
                            params,
                        }| {
                let note = params.get("note").unwrap_or_default().to_owned();
                report(&api, &principal, &id, health, note).await
            },
        )
    };
    Router::new()
        .route("/v1/agent/checks", get(checks))
        .route("/v1/agent/check/register", put(register))
        .route("/v1/agent/check/deregister/", put(deregister))
        .route("/v1/agent/check/deregister/{*id}", put(deregister))
        .route("/v1/agent/check/pass/{*id}", set(Health::Passing))
        .route("/v1/agent/check/warn/{*id}", set(Health::Warning))
        .route("/v1/agent/check/fail/{*id}", set(Health::Critical))
        .route("/v1/agent/check/update/{*id}", put(update))
}

async fn checks(
    ApiRequest {
        api,
        principal,
        params,
        ..
    }: ApiRequest,
) -> Reply {
    let filter = reads::filter(&params, &fields::CHECK)?;
    let mut checks = api.registry().checks();
    let node = api.node().name();
    checks.retain(|own| match &own.service {
        Some(service) => principal.sees(Kind::Service, &service.name),
        None => principal.sees(Kind::Node, node),
    });
    let entries = checks.iter().map(|it| {
        let entry = CheckEntry::new(&it.check, node, it.service.as_deref(), 0, 0);
        (&*it.check.id, entry)
    });
    by_id(&entries.collect_map(), filter.as_ref())
}

async fn register(
    ApiRequest { api, principal, .. }: ApiRequest,
    Content(body): Content,
) -> Result<(), ApiError> {
    let definition = request::check(&body)?;
    if principal.is_checked() {
        principal.require_all(
            &api.registry()
                .needs_to_register(&[], std::slice::from_ref(&definition)),
        )?;
    }
    let registered = api
        .registry()
        .register_check(definition, Source::Program)
        .await;
    registered.map_err(|error| match error {
        // The path is valid, so this is not a 404.
        RegistryError::UnknownService(id) => {
            ApiError::internal(format!("ServiceID {id:?} does not exist"))
        }
        error => error.into(),
    })
}

async fn deregister(
    ApiRequest {
        api,
        principal,
        name: id,
        ..
    }: ApiRequest,
) -> Result<(), ApiError> {
    if id.is_empty() {
        return Err(ApiError::internal("CheckID missing"));
    }
    principal.require(need_to_change(&api, &principal, &id))?;
    Ok(api.registry().deregister_check(&id).await?)
}

async fn update(
    ApiRequest {
        api,
        principal,
        name: id,
        ..
    }: ApiRequest,
    Content(body): Content,
) -> Result<(), ApiError> {
    let request::Report { health, output } = request::report(&body)?;
    report(&api, &principal, &id, health, output).await
}

async fn report(
    api: &Api,
    principal: &Principal,
    id: &str,
    health: Health,
    output: String,
) -> Result<(), ApiError> {
    if principal.is_checked() {
        principal.require(need_to_change(api, principal, id).routine())?;
    }
    Ok(api.registry().report(id, health, output).await?)
}

/// Returns the permission needed to change a check. If the check is unknown, write access to any
/// service is enough, because clients must see the "unknown check" error in order to register the
/// check again.
fn need_to_change(api: &Api, principal: &Principal, id: &str) -> Need<'static> {
    api.registry().need_to_change_check(id).unwrap_or_else(|| {
        if principal.may_some(Kind::Service, Level::Write) {
            Need::list(Kind::Service, id.to_owned())
        } else {
            api.registry().need_to_change_service("")
        }
    })
}
