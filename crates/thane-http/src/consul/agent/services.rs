//! The services of this agent.

use std::collections::BTreeMap;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::{get, put};
use serde::Serialize;
use thane::CollectExt;
use thane::access::{Kind, Need};
use thane::services::{Health, Service};
use thane_services::definition::request;
use thane_services::{ExistingChecks, OwnCheck, Source};
use tokio::time::Instant;

use super::{by_id, wants_text};
use crate::consul::filter::fields;
use crate::consul::fingerprint::Fingerprint;
use crate::consul::records::{CheckEntry, ServiceEntry};
use crate::consul::{blocking, reads};
use crate::error::Reply;
use crate::params::{ApiRequest, Content, ensure_given};
use crate::{Api, ApiError, Params};

pub(super) fn routes() -> Router<Api> {
    Router::new()
        .route("/v1/agent/services", get(services))
        .route("/v1/agent/service/{*id}", get(service))
        .route("/v1/agent/service/register", put(register))
        .route("/v1/agent/service/deregister/", put(deregister))
        .route("/v1/agent/service/deregister/{*id}", put(deregister))
        .route("/v1/agent/service/maintenance/", put(maintain_service))
        .route("/v1/agent/service/maintenance/{*id}", put(maintain_service))
        .route("/v1/agent/maintenance", put(maintain_node))
        .route("/v1/agent/health/service/id/{*id}", get(health_by_id))
        .route("/v1/agent/health/service/name/{*name}", get(health_by_name))
}

async fn services(
    ApiRequest {
        api,
        principal,
        params,
        ..
    }: ApiRequest,
) -> Reply {
    let filter = reads::filter(&params, &fields::SERVICE)?;
    let mut services = api.registry().services();
    services.retain(|service| principal.sees(Kind::Service, &service.name));
    by_id(
        &services
            .iter()
            .map(|it| (&*it.id, ServiceEntry::own(it)))
            .collect_map(),
        filter.as_ref(),
    )
}

async fn register(
    ApiRequest {
        api,
        principal,
        params,
        ..
    }: ApiRequest,
    Content(body): Content,
) -> Result<(), ApiError> {
    let definition = request::service(&body)?;
    if principal.is_checked() {
        principal.require_all(
            &api.registry()
                .needs_to_register(std::slice::from_ref(&definition), &[]),
        )?;
    }
    let replaces = params.flag("replace-existing-checks")?.unwrap_or(false);
    let existing = if replaces {
        ExistingChecks::Replace
    } else {
        ExistingChecks::Keep
    };
    Ok(api
        .registry()
        .register_service(definition, existing, Source::Program)
        .await?)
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
        return Err(ApiError::internal("ServiceID missing"));
    }
    principal.require(api.registry().need_to_change_service(&id))?;
    Ok(api.registry().deregister_service(&id).await?)
}

/// Returns the maintenance reason. The `enable` parameter turns maintenance on or off.
fn maintenance(params: &Params) -> Result<Option<String>, ApiError> {
    if params.get("enable").unwrap_or_default().is_empty() {
        return Err(ApiError::bad_request("Missing value for enable"));
    }
    let is_on = params.flag("enable")?.unwrap_or(false);
    Ok(is_on.then(|| params.get("reason").unwrap_or_default().to_owned()))
}

async fn maintain_service(
    ApiRequest {
        api,
        principal,
        name: id,
        params,
    }: ApiRequest,
) -> Result<(), ApiError> {
    ensure_given(&id, "service ID")?;
    principal.require(api.registry().need_to_change_service(&id))?;
    Ok(api
        .registry()
        .maintain_service(&id, maintenance(&params)?)
        .await?)
}

async fn maintain_node(State(api): State<Api>, params: Params) -> Result<(), ApiError> {
    Ok(api.registry().maintain_node(maintenance(&params)?).await?)
}

/// A service with its content hash, on which clients can block.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Hashed<'a> {
    #[serde(flatten)]
    service: ServiceEntry<'a>,
    content_hash: &'a str,
}

/// An unknown ID is treated as a service name, as in
/// [`Registry::need_to_change_service`](thane_services::Registry).
fn need_to_read<'a>(service: Option<&'a Service>, id: &'a str) -> Need<'a> {
    Need::read(Kind::Service, service.map_or(id, |service| &service.name))
}

async fn service(
    ApiRequest {
        api,
        principal,
        name: id,
        params,
    }: ApiRequest,
) -> Reply {
    let known = params.nonempty("hash");
    let until = Instant::now() + blocking::wait(&params)?;
    // Watch the registry, because the catalog reports a change before the registry has applied it.
    let mut changes = api.registry().changes();
    let mut has_time = true;
    loop {
        let found = api.registry().service(&id);
        principal.require(need_to_read(found.as_deref(), &id))?;
        let service =
            found.ok_or_else(|| ApiError::not_found(format!("unknown service ID: {id}")))?;
        let entry = ServiceEntry::own(&service);
        let text = serde_json::to_string(&entry).map_err(ApiError::internal)?;
        let hash = format!("{:016x}", Fingerprint::new().text(&text).finish());
        if known != Some(&*hash) || !has_time {
            let mut response = blocking::json(&Hashed {
                service: entry,
                content_hash: &hash,
            })?;
            let hash = HeaderValue::from_str(&hash).map_err(ApiError::internal)?;
            response.headers_mut().insert("x-consul-contenthash", hash);
            return Ok(response);
        }
        has_time = tokio::time::timeout_at(until, blocking::Changes::changed(&mut changes))
            .await
            .is_ok();
    }
}

/// This agent's checks by service ID. Node checks have an empty service ID.
#[derive(Debug)]
struct ChecksByService<'a>(BTreeMap<Option<&'a str>, Vec<&'a OwnCheck>>);

impl<'a> ChecksByService<'a> {
    fn new(checks: &'a [OwnCheck]) -> Self {
        let mut grouped = BTreeMap::<_, Vec<_>>::new();
        for own in checks {
            grouped
                .entry(own.service.as_ref().map(|service| &*service.id))
                .or_default()
                .push(own);
        }
        Self(grouped)
    }

    /// The checks of a service and of its node, ordered by ID.
    fn affecting(&self, service_id: &'a str) -> Vec<&'a OwnCheck> {
        let groups = [None, Some(service_id)]
            .into_iter()
            .filter_map(|id| self.0.get(&id));
        let mut checks: Vec<_> = groups.flatten().copied().collect();
        checks.sort_by_key(|own| &own.check.id);
        checks
    }
}

/// A service of this agent, with its health.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct HealthOfService<'a> {
    aggregated_status: &'static str,
    service: Option<ServiceEntry<'a>>,
    checks: Option<Vec<CheckEntry<'a>>>,
}

impl<'a> HealthOfService<'a> {
    fn new(service: &'a Service, checks: &ChecksByService<'a>, node: &'a str) -> (Health, Self) {
        let checks = checks.affecting(&service.id);
        let health = Health::worst(checks.iter().map(|it| &it.check));
        let checks = checks
            .iter()
            .map(|own| CheckEntry::new(&own.check, node, own.service.as_deref(), 0, 0))
            .collect();
        let service = ServiceEntry::own(service);
        (
            health,
            Self {
                aggregated_status: health.as_str(),
                service: Some(service),
                checks: Some(checks),
            },
        )
    }
}

/// Load balancers check only the HTTP status, so it must reflect the health.
fn health_response(
    health: Option<Health>,
    is_text: bool,
    not_found: String,
    json: &impl Serialize,
) -> Reply {
    let status = match health {
        Some(Health::Passing) => StatusCode::OK,
        Some(Health::Warning) => StatusCode::TOO_MANY_REQUESTS,
        Some(Health::Critical) => StatusCode::SERVICE_UNAVAILABLE,
        None => StatusCode::NOT_FOUND,
    };
    if is_text {
        let text = health.map_or(not_found, |health| health.as_str().to_owned());
        return Ok((status, [(header::CONTENT_TYPE, "text/plain")], text).into_response());
    }
    let mut response = blocking::json(json)?;
    *response.status_mut() = status;
    Ok(response)
}

async fn health_by_id(
    ApiRequest {
        api,
        principal,
        name: id,
        params,
    }: ApiRequest,
    headers: HeaderMap,
) -> Reply {
    let service = api.registry().service(&id);
    let checks = api.registry().checks();
    principal.require(need_to_read(service.as_deref(), &id))?;
    let checks = ChecksByService::new(&checks);
    let (health, json) = match service
        .as_ref()
        .map(|service| HealthOfService::new(service, &checks, api.node().name()))
    {
        Some((health, json)) => (Some(health), json),
        None => (
            None,
            HealthOfService {
                aggregated_status: "critical",
                service: None,
                checks: None,
            },
        ),
    };
    health_response(
        health,
        wants_text(&params, &headers),
        format!("ServiceId {id} not found"),
        &json,
    )
}

async fn health_by_name(
    ApiRequest {
        api,
        principal,
        name,
        params,
    }: ApiRequest,
    headers: HeaderMap,
) -> Reply {
    principal.require(Need::read(Kind::Service, &name))?;
    let services = api.registry().services();
    let checks = api.registry().checks();
    let checks = ChecksByService::new(&checks);
    let services = services.iter().filter(|service| service.name == name);
    let (health, json): (Vec<_>, Vec<_>) = services
        .map(|service| HealthOfService::new(service, &checks, api.node().name()))
        .unzip();
    let not_found = format!("ServiceName {name} Not Found");
    health_response(
        health.into_iter().max(),
        wants_text(&params, &headers),
        not_found,
        &json,
    )
}

#[cfg(test)]
mod tests {
    use crate::testing::Agent;

    #[tokio::test]
    async fn a_hash_watch_returns_when_its_service_changes_or_is_removed() {
        let agent = Agent::start().await;
        let put = async |target, body| assert_eq!(agent.put(target, body).await.status, 200);
        let watch = async || {
            let service = agent.get("/v1/agent/service/web").await.json();
            format!(
                "/v1/agent/service/web?hash={}&wait=1m",
                service["ContentHash"].as_str().unwrap()
            )
        };
        put(
            "/v1/agent/service/register",
            r#"{"Name": "web", "Port": 80}"#,
        )
        .await;
        let change = async {
            put(
                "/v1/agent/service/register",
                r#"{"Name": "db", "Port": 81}"#,
            )
            .await;
            put(
                "/v1/agent/service/register",
                r#"{"Name": "web", "Port": 82}"#,
            )
            .await;
        };
        assert_eq!(
            agent.get_after(&watch().await, change).await.json()["Port"],
            82
        );
        assert_eq!(
            agent
                .get_after(&watch().await, put("/v1/agent/service/deregister/web", ""))
                .await
                .status,
            404
        );
    }
}
