//! `/v1/query`: prepared queries.

mod document;

use std::net::IpAddr;

use axum::http::HeaderMap;
use axum::routing::get;
use axum::{Extension, Router};
use serde::Serialize;
use serde_json::json;
use thane::ErrorKind;
use thane::access::{Kind, Level, Need, Principal};
use thane::services::prepared::{Definition, Options, Origin, PreparedQueries, PreparedQuery};

use self::document::{DnsDocument, QueryDocument};
use super::blocking::{self, Answer, Changes};
use super::fingerprint::Fingerprint;
use super::reads::with_age;
use super::records::HealthEntry;
use crate::error::Reply;
use crate::params::{ApiRequest, Content};
use crate::{Api, ApiError, KeysFrom, Params};

/// Requests under this path get the [`ClientIp`] extension.
pub(crate) const PATH: &str = "/v1/query";

/// The address that a request came from. A request that another cell has forwarded has none.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClientIp(pub(crate) IpAddr);

pub(super) fn routes() -> Router<Api> {
    Router::new()
        .route(PATH, get(list).post(create))
        .route("/v1/query/{name}", get(read).put(update).delete(delete))
        .route("/v1/query/{name}/execute", get(execute))
        .route("/v1/query/{name}/explain", get(explain))
}

/// Parses a prepared query in Consul's JSON format. Its ID is ignored.
///
/// # Errors
/// If the document is malformed, or uses a feature that Thane does not have.
pub fn parse_prepared_query(document: &[u8]) -> Result<Definition, ApiError> {
    QueryDocument::parse(document)?.into_definition(KeysFrom::Order)
}

fn queries(api: &Api) -> PreparedQueries {
    api.node().services().prepared_queries()
}

/// As in Consul, every failure except a lookup of an unknown query is a 500.
fn lookup_error(error: thane::Error) -> ApiError {
    match error.kind() {
        ErrorKind::NotFound => ApiError::not_found(error.message()),
        _ => ApiError::internal(error),
    }
}

async fn create(ApiRequest { api, principal, .. }: ApiRequest, Content(body): Content) -> Reply {
    let document = QueryDocument::parse(&body)?;
    if !document.id.is_empty() {
        return Err(ApiError::internal(
            "ID must be empty when creating a new prepared query",
        ));
    }
    let definition = document.into_definition(api.settings().keys)?;
    principal.require(definition.need(Level::Write))?;
    let id = queries(&api)
        .create(definition)
        .await
        .map_err(ApiError::internal)?;
    blocking::json(&json!({ "ID": id }))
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
    let definition = QueryDocument::parse(&body)?.into_definition(api.settings().keys)?;
    require_write(&api, &principal, &id, Some(definition.need(Level::Write))).await?;
    queries(&api)
        .update(&id, definition)
        .await
        .map_err(ApiError::internal)
}

async fn delete(
    ApiRequest {
        api,
        principal,
        name: id,
        ..
    }: ApiRequest,
) -> Result<(), ApiError> {
    require_write(&api, &principal, &id, None).await?;
    queries(&api).delete(&id).await.map_err(ApiError::internal)
}

/// Checks that a client may replace or delete a query, and that it also has the permission `other`,
/// if given.
async fn require_write(
    api: &Api,
    principal: &Principal,
    id: &str,
    other: Option<Need<'_>>,
) -> Result<(), ApiError> {
    if !principal.is_checked() {
        return Ok(());
    }
    // A query that is unknown here may be replicated before the write runs, and could have any
    // name. So require write access to all queries.
    let Some(current) = queries(api).get(id).await.map_err(ApiError::internal)? else {
        return Ok(principal.require(Need::prefix(Kind::Query, "", Level::Write))?);
    };
    let mut needs = vec![current.definition.need(Level::Write)];
    needs.extend(other.filter(|other| *other != needs[0]));
    Ok(principal.require_all(&needs)?)
}

async fn list(
    ApiRequest {
        api,
        principal,
        params,
        ..
    }: ApiRequest,
) -> Reply {
    respond(&api, &params, |mut all| {
        all.retain(|query| principal.sees(Kind::Query, &query.definition.name));
        Ok(all)
    })
    .await
}

async fn read(
    ApiRequest {
        api,
        principal,
        name: id,
        params,
    }: ApiRequest,
) -> Reply {
    respond(&api, &params, |mut all| {
        all.retain(|query| query.id.eq_ignore_ascii_case(&id));
        let query = all
            .first()
            .ok_or_else(|| ApiError::not_found("Query not found"))?;
        principal.require(query.definition.need(Level::Read))?;
        Ok(all)
    })
    .await
}

/// Responds with the queries that `select` keeps, immediately or after they change.
async fn respond(
    api: &Api,
    params: &Params,
    select: impl Fn(Vec<PreparedQuery>) -> Result<Vec<PreparedQuery>, ApiError> + Send + Sync,
) -> Reply {
    let services = api.node().services();
    let queries = queries(api);
    services.loaded().await.map_err(ApiError::internal)?;
    let changes = blocking::waits(params)?
        .then(|| queries.changes())
        .transpose()
        .map_err(ApiError::internal)?;
    let evaluate = || {
        let (all, changed) = queries.snapshot().map_err(ApiError::internal)?;
        let selected = select(all)?;
        let hash = selected.iter().fold(Fingerprint::new(), |hash, query| {
            hash.text(&query.id)
                .number(query.modified)
                .number(query.is_shadowed.into())
        });
        Answer::json(
            &selected
                .into_iter()
                .map(QueryDocument::of)
                .collect::<Vec<_>>(),
            hash.finish(),
            changed,
        )
    };
    let response = blocking::respond(params, changes.map(QueryChanges), || {
        std::future::ready(evaluate())
    })
    .await?;
    with_age(api, params, response, services.catalog().freshness())
}

struct QueryChanges(thane::kv::Watch);

impl Changes for QueryChanges {
    async fn changed(&mut self) {
        if self.0.next().await.is_none() {
            // The node has stopped.
            std::future::pending::<()>().await;
        }
    }
}

async fn explain(
    ApiRequest {
        api,
        principal,
        name,
        params,
        ..
    }: ApiRequest,
) -> Reply {
    let query = queries(&api).resolve(&name).await.map_err(lookup_error)?;
    principal.require(query.definition.need(Level::Read))?;
    unblockable(&api, &params, &json!({ "Query": QueryDocument::of(query) }))
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Execution<'a> {
    service: &'a str,
    nodes: Vec<HealthEntry<'a>>,
    #[serde(rename = "DNS")]
    dns: DnsDocument,
    datacenter: &'a str,
    failovers: usize,
}

async fn execute(
    ApiRequest {
        api,
        principal,
        name,
        params,
    }: ApiRequest,
    client: Option<Extension<ClientIp>>,
    headers: HeaderMap,
) -> Reply {
    let mut options = Options::default();
    params
        .get("near")
        .unwrap_or_default()
        .clone_into(&mut options.near);
    options.limit = limit(&params)?;
    options.origin = match client {
        Some(Extension(ClientIp(ip))) => Origin::Client(forwarded_for(&headers).unwrap_or(ip)),
        None if params.has("dc") => Origin::OtherCell,
        None => Origin::Local,
    };
    let queries = queries(&api);
    let mut query = queries.resolve(&name).await.map_err(lookup_error)?;
    query.definition.service.connect |= params.flag("connect")?.unwrap_or(false);
    // As in Consul, anyone who knows the name may execute a query. The audit log still records the
    // request.
    principal.require(Need::list(Kind::Service, &query.definition.service.name))?;
    let reader = query.definition.principal_for(&principal)?;
    let outcome = queries
        .execute_resolved(&query, &options, |instance| reader.sees_instance(instance))
        .await
        .map_err(ApiError::internal)?;
    let datacenter = outcome
        .cell
        .as_deref()
        .unwrap_or(&api.settings().datacenter);
    let execution = Execution {
        service: &query.definition.service.name,
        nodes: outcome
            .matches
            .iter()
            .map(|found| HealthEntry::of_match(found, datacenter))
            .collect(),
        dns: DnsDocument::of(&query.definition),
        datacenter,
        failovers: outcome.failovers,
    };
    unblockable(&api, &params, &execution)
}

/// As in Consul, zero or less means no limit.
fn limit(params: &Params) -> Result<Option<usize>, ApiError> {
    let Some(text) = params.nonempty("limit") else {
        return Ok(None);
    };
    let limit = text
        .parse::<i64>()
        .map_err(|_malformed| ApiError::internal(format!("Bad limit: {text:?} is not a number")))?;
    Ok(usize::try_from(limit).ok().filter(|limit| *limit > 0))
}

/// Returns the address of the client behind a proxy. The address affects only the order of
/// instances, so a forged header is harmless.
fn forwarded_for(headers: &HeaderMap) -> Option<IpAddr> {
    headers
        .get("x-forwarded-for")?
        .to_str()
        .ok()?
        .split(',')
        .next()?
        .trim()
        .parse()
        .ok()
}

/// Adds the headers of a blocking query. Go's client requires them even on routes that cannot block
/// in Consul.
fn unblockable(api: &Api, params: &Params, body: &impl Serialize) -> Reply {
    let mut response = blocking::json(body)?;
    blocking::add_index(response.headers_mut(), 1);
    with_age(
        api,
        params,
        response,
        api.node().services().catalog().freshness(),
    )
}
