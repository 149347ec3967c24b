//! `/v1/session`: leases that hold locks, and are invalidated when their member becomes unhealthy.

mod checks;

use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::{get, put};
use serde::Serialize;
use serde_json::{Map, Value, json};
use thane::access::{Kind, Need, Principal};
use thane::consistent::limits::{CHECKS_MAX, LEASE_MS_MAX, NAME_BYTES_MAX, SESSIONS_MAX};
use thane::consistent::{
    ConsistentError, ConsistentStore, OnEnd, Part, Scope, Session, SessionId, Why,
};
use thane_config::duration;

pub(in crate::consul) use self::checks::watch_checks;
use self::checks::{failed_check, tell_member};
use super::{Payload, keys_to_write, respond, undecided};
use crate::consul::blocking::{self, parse_duration};
use crate::error::Reply;
use crate::params::{ApiRequest, Content, Place};
use crate::{Api, ApiError};

const CREATE: &str = "/v1/session/create";
/// The check that represents the member's health.
const MEMBER_CHECK: &str = "serfHealth";
/// Consul expires a session after twice its TTL, and clients rely on that.
const LEASE: u64 = 2;
/// The minimum and maximum TTL.
const TTLS: [Duration; 2] = [Duration::from_secs(10), Duration::from_hours(24)];
const LOCK_DELAY: Duration = Duration::from_secs(15);

pub(super) fn routes() -> Router<Api> {
    Router::new()
        .route(CREATE, put(create))
        .route("/v1/session/destroy/{*id}", put(destroy))
        .route("/v1/session/renew/{*id}", put(renew))
        .route("/v1/session/info/{*id}", get(info))
        .route("/v1/session/list", get(list))
        .route("/v1/session/node/{*name}", get(of_node))
}

/// A session in Consul's format.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct SessionDocument<'a> {
    #[serde(rename = "ID")]
    id: String,
    name: &'a str,
    node: &'a str,
    lock_delay: u64,
    behavior: &'static str,
    #[serde(rename = "TTL")]
    ttl: String,
    node_checks: &'a [String],
    service_checks: Option<()>,
    create_index: u64,
    modify_index: u64,
}

impl<'a> SessionDocument<'a> {
    fn of((id, session): (SessionId, &'a Session)) -> Self {
        Self {
            id: id.to_string(),
            name: &session.name,
            node: &session.member,
            lock_delay: session.lock_delay_ms.saturating_mul(1_000_000),
            behavior: if session.on_end == OnEnd::Delete {
                "delete"
            } else {
                "release"
            },
            ttl: go_duration(session.lease_ms / LEASE),
            node_checks: &session.checks,
            service_checks: None,
            create_index: session.created,
            modify_index: session.created,
        }
    }
}

/// Formats a TTL, always down to seconds: `1h0m0s`, `1m30s`, `0.5s`. A session without a TTL has an
/// empty string.
fn go_duration(millis: u64) -> String {
    match millis {
        0 => String::new(),
        1..1000 => format!("{}s", millis as f64 / 1000.0),
        _ => duration::format(i64::try_from(millis.saturating_mul(1_000_000)).unwrap_or(i64::MAX)),
    }
}

/// The fields of a request. Case and underscores in their names are ignored.
struct Fields(Map<String, Value>);

impl Fields {
    fn read(body: &[u8]) -> Result<Self, ApiError> {
        if body.iter().all(u8::is_ascii_whitespace) {
            return Ok(Self(Map::new()));
        }
        let fields: Map<String, Value> = serde_json::from_slice(body)
            .map_err(|error| ApiError::bad_request(format!("Request decode failed: {error}")))?;
        let plain = |name: String| name.replace('_', "").to_lowercase();
        let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
        Ok(Self(
            fields.map(|(name, value)| (plain(name), value)).collect(),
        ))
    }

    fn text(&self, name: &str) -> Result<&str, ApiError> {
        match self.0.get(&name.to_lowercase()) {
            None => Ok(""),
            Some(Value::String(text)) => Ok(text),
            Some(_) => Err(ApiError::bad_request(format!(
                "Request decode failed: {name} must be a string"
            ))),
        }
    }

    /// Returns the IDs in a list of strings, or of objects with an ID. `None` if the list is
    /// missing.
    fn ids(&self, name: &str) -> Result<Option<Vec<String>>, ApiError> {
        let malformed = || {
            ApiError::bad_request(format!(
                "Request decode failed: {name} must be a list of checks"
            ))
        };
        let id = |value: &Value| {
            let id = value.as_str().or_else(|| value.get("ID")?.as_str());
            id.map(str::to_owned).ok_or_else(malformed)
        };
        match self.0.get(&name.to_lowercase()) {
            None => Ok(None),
            Some(Value::Array(all)) => all.iter().map(id).collect::<Result<_, _>>().map(Some),
            Some(_) => Err(malformed()),
        }
    }

    /// Parses a string such as `15s`, or a number. A small number is in seconds, and a large number
    /// in nanoseconds.
    fn lock_delay(&self) -> Result<Duration, ApiError> {
        let malformed = || {
            ApiError::bad_request("Request decode failed: LockDelay must be a duration such as 15s")
        };
        match self.0.get("lockdelay") {
            None => Ok(LOCK_DELAY),
            Some(Value::String(text)) => parse_duration(text).ok_or_else(malformed),
            Some(number) => match number.as_u64().ok_or_else(malformed)? {
                seconds @ ..1000 => Ok(Duration::from_secs(seconds)),
                nanos => Ok(Duration::from_nanos(nanos)),
            },
        }
    }
}

/// Rejects a request between datacenters that creates a session without a `Node`. The default is
/// the caller's node, whose health the other datacenter cannot observe. Consul rejects this too.
pub(in crate::consul) fn ensure_session_names_node(
    path: &str,
    body: &[u8],
) -> Result<(), ApiError> {
    if path == CREATE && Fields::read(body)?.text("Node")?.is_empty() {
        return Err(ApiError::internal(
            "Missing node registration: a session in another datacenter cannot depend on this \
             agent's health; set Node to a member of that datacenter, and set a TTL",
        ));
    }
    Ok(())
}

async fn create(
    ApiRequest { api, principal, .. }: ApiRequest,
    place: Place,
    Content(body): Content,
) -> Reply {
    let session = requested(&api, &principal, &Fields::read(&body)?).await?;
    let mark = *api.registry().failures().borrow();
    let verify = || match failed_check(&api, &session, mark) {
        Some(check) => Err(ApiError::internal(format!(
            "Check '{check}' is missing, or in critical state"
        ))),
        None => Ok(()),
    };
    verify()?;
    ensure_within_limits(&session)?;
    let kv = keys_to_write(&api, place).await?;
    let id = kv.open_session(session.clone()).await.map_err(not_opened)?;
    // Verify again: a check may have failed before the session existed, when the watcher had no
    // session to invalidate.
    let watched = tell_member(api.node(), &session).await;
    if let Err(error) = watched.and_then(|()| verify()) {
        // A failure here is harmless: no client knows the session's ID, so the session never holds
        // a lock.
        _ = kv.end_session(id).await;
        return Err(error);
    }
    blocking::json(&json!({ "ID": id.to_string() }))
}

async fn requested(api: &Api, principal: &Principal, fields: &Fields) -> Result<Session, ApiError> {
    let behavior = fields.text("Behavior")?;
    let on_end = match behavior {
        "" | "release" => OnEnd::Release,
        "delete" => OnEnd::Delete,
        _ => {
            return Err(ApiError::internal(format!(
                "Invalid Behavior setting '{behavior}'"
            )));
        }
    };
    let ttl = match fields.text("TTL")? {
        "" => Duration::ZERO,
        text => {
            let ttl = parse_duration(text);
            let [shortest, longest] = TTLS;
            ttl.filter(|ttl| ttl.is_zero() || (shortest..=longest).contains(ttl))
                .ok_or_else(|| {
                    ApiError::internal(format!(
                        "Invalid Session TTL '{text}', must be between [10s=24h0m0s]"
                    ))
                })?
        }
    };
    let own = api.node().name();
    let member = Some(fields.text("Node")?)
        .filter(|name| !name.is_empty())
        .unwrap_or(own);
    principal.require(Need::write(Kind::Session, member))?;
    if member != own && api.node().member(member).await.is_none() {
        return Err(ApiError::internal("Missing node registration"));
    }
    let node_checks = match fields.ids("NodeChecks")? {
        Some(checks) => Some(checks),
        None => fields.ids("Checks")?,
    };
    let mut checks = node_checks.unwrap_or_else(|| vec![MEMBER_CHECK.to_owned()]);
    checks.extend(fields.ids("ServiceChecks")?.unwrap_or_default());
    Ok(Session {
        name: fields.text("Name")?.to_owned(),
        member: member.to_owned(),
        lease_ms: LEASE * ttl.as_millis() as u64,
        lock_delay_ms: fields.lock_delay()?.as_millis() as u64,
        on_end,
        checks,
        ..Session::default()
    })
}

/// Names the limit that a session exceeds. The voters would only report that it is invalid.
fn ensure_within_limits(session: &Session) -> Result<(), ApiError> {
    let Session { name, checks, .. } = session;
    let problem = if session.lock_delay_ms > LEASE_MS_MAX {
        format!("LockDelay must be at most {}h", LEASE_MS_MAX / 3_600_000)
    } else if checks.len() > CHECKS_MAX {
        format!(
            "it has {} checks, but the maximum is {CHECKS_MAX}",
            checks.len()
        )
    } else if name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        format!("Name must have at most {NAME_BYTES_MAX} bytes, and no control characters")
    } else {
        return Ok(());
    };
    Err(ApiError::bad_request(format!("Invalid session: {problem}")))
}

/// Sessions have their own limit, so deleting keys does not make room for one.
fn not_opened(error: ConsistentError) -> ApiError {
    match error.refusal() {
        Some(Why::Full) => ApiError::new(
            StatusCode::INSUFFICIENT_STORAGE,
            format!(
                "The cluster has reached the limit of {SESSIONS_MAX} sessions: destroy unused \
                 ones, and give new ones a TTL"
            ),
        ),
        _ => undecided(error),
    }
}

async fn destroy(
    ApiRequest {
        api,
        principal,
        name: id,
        ..
    }: ApiRequest,
    place: Place,
) -> Reply {
    let Ok(id) = id.parse() else {
        return blocking::json(&true);
    };
    let kv = keys_to_write(&api, place).await?;
    if principal.is_checked() {
        principal.require_all(
            &Need::end_session(&kv, id, api.node().name())
                .await
                .map_err(undecided)?,
        )?;
    }
    match kv.end_session(id).await {
        Err(error) if !matches!(error.refusal(), Some(Why::NoSession(_))) => Err(undecided(error)),
        _ => blocking::json(&true),
    }
}

async fn renew(
    ApiRequest {
        api,
        principal,
        name,
        ..
    }: ApiRequest,
) -> Reply {
    let not_found = || ApiError::not_found(format!("Session id '{name}' not found"));
    let id: SessionId = name.parse().map_err(|_malformed| not_found())?;
    let kv = api.node().consistent_kv_for_renewal(id).await;
    let kv = kv.map_err(undecided)?;
    if principal.is_checked() {
        principal.require(
            Need::renew_session(&kv, id, api.node().name())
                .await
                .map_err(undecided)?,
        )?;
    }
    match kv.renew_and_read(id).await {
        Ok(session) => blocking::json(&[SessionDocument::of((id, &session))]),
        Err(error) if matches!(error.refusal(), Some(Why::NoSession(_))) => Err(not_found()),
        Err(error) => Err(undecided(error)),
    }
}

async fn info(request: ApiRequest) -> Reply {
    // An ID that is not valid matches no session.
    let part = request.name.parse().map_or(Part::Summary, Part::Session);
    sessions(&request, part).await
}

async fn list(request: ApiRequest) -> Reply {
    sessions(&request, Part::Sessions).await
}

async fn of_node(request: ApiRequest) -> Reply {
    sessions(&request, Part::SessionsOf(request.name.as_str().into())).await
}

fn sessions_in<'a>(store: &'a ConsistentStore, part: &'a Part) -> Vec<(SessionId, &'a Session)> {
    match part {
        Part::Session(id) => Vec::from_iter(store.session(*id).map(|session| (*id, session))),
        Part::SessionsOf(member) => store.sessions_of(member).collect(),
        Part::Sessions => store.sessions().collect(),
        Part::Summary | Part::Key(_) | Part::Prefix(_) | Part::Changes(_) => Vec::new(),
    }
}

async fn sessions(
    ApiRequest {
        api,
        principal,
        params,
        ..
    }: &ApiRequest,
    part: Part,
) -> Reply {
    let list = |store: &ConsistentStore| {
        let all = sessions_in(store, &part).into_iter();
        let found = all.filter(|(_, session)| principal.sees(Kind::Session, &session.member));
        Payload::json(&found.map(SessionDocument::of).collect::<Vec<_>>())
    };
    respond(
        api,
        params,
        &Scope::Sessions,
        super::Source::Replica(&part, principal),
        |kv| std::future::ready(super::read_once(&kv, &Scope::Sessions, list)),
    )
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_written_as_in_go() {
        for (millis, text) in [
            (0, ""),
            (10_000, "10s"),
            (500, "0.5s"),
            (1_500, "1.5s"),
            (90_000, "1m30s"),
            (60_000, "1m0s"),
            (86_400_000, "24h0m0s"),
        ] {
            assert_eq!(go_duration(millis), text);
        }
    }

    #[test]
    fn fields_are_read_in_any_spelling() {
        for (body, delay) in [
            (r#"{"LockDelay": "0.001s"}"#, Duration::from_millis(1)),
            (r#"{"lockdelay": 30}"#, Duration::from_secs(30)),
            (r#"{"lock_delay": 5000000}"#, Duration::from_millis(5)),
            (r#"{"LockDelay": null}"#, LOCK_DELAY),
            ("", LOCK_DELAY),
        ] {
            assert_eq!(
                Fields::read(body.as_bytes()).unwrap().lock_delay(),
                Ok(delay),
                "{body}"
            );
        }
        let fields =
            Fields::read(br#"{"checks": [], "serviceChecks": [{"ID": "web"}, "db"]}"#).unwrap();
        assert_eq!(fields.ids("Checks"), Ok(Some(Vec::new())));
        assert_eq!(
            fields.ids("ServiceChecks"),
            Ok(Some(vec!["web".to_owned(), "db".to_owned()]))
        );
        assert!(
            Fields::read(b"[]").is_err()
                && Fields::read(b"{\"TTL\": 5}").unwrap().text("TTL").is_err()
        );
    }
}
