//! Sessions and locks.

use std::time::Duration;

use axum::extract::Path;
use thane::consistent::limits::LEASE_MS_MAX;
use thane::{Error, ErrorCode};
use thane_api::documents::locks::{
    AcquiredLock, LEASE_DEFAULT, LEASE_MIN, OpenedSession, SessionDocument, WAIT_MAX,
};
use thane_http::openapi::Document;
use thane_http::openapi::schema::{
    Schema, duration, integer, list, named, number, object, string, timestamp,
};
use thane_wire::rpc::{LockTaken, TakeLock};

use super::consistent::{defaults, reads};
use super::request::Request;
use super::response::{Reply, document, done};
use super::routes::Routes;
use crate::operations::Caller;
use crate::operations::consistent::session_id;
use crate::operations::locks::{EndSession, OpenSession, ReadLocks, ReadSessions, ReleaseLock, RenewSession};

pub(super) fn routes(api: &mut Routes) {
    api.group("thane-locks", "Locks, and the sessions that hold them.", defaults);
    let session = "/sessions/{id}";
    api.get("/sessions", "List sessions", sessions)
        .rpc("list-sessions")
        .with(reads)
        .returns(list(named("LockSession")));
    api.post("/sessions", "Open a session", open_session)
        .rpc("change-session")
        .query("name", string(), "A label for operators.")
        .query(
            "lease",
            duration(),
            "The session ends unless it is renewed within this time: 2s to 48h. Defaults to 15s.",
        )
        .returns(object().field("id", string(), "").field("name", string(), "").field(
            "lease_seconds",
            number(),
            "",
        ))
        .errors("in-doubt");
    api.get(session, "Get a session", show_session)
        .with(reads)
        .returns(named("LockSession"))
        .errors("not-found");
    api.put(session, "Renew a session's lease", renew_session)
        .rpc("change-session")
        .no_content()
        .errors("not-found in-doubt");
    api.delete(session, "End a session, and delete the keys that it holds", end_session)
        .rpc("change-session")
        .no_content()
        .errors("not-found in-doubt");

    let lock = "/locks/{*name}";
    api.get("/locks", "List the locks that are held", list_locks).with(reads).returns(list(named("Lock")));
    api.get(lock, "Get a lock's holder", show).with(reads).returns(named("Lock")).errors("not-found");
    api.put(lock, "Acquire a lock", acquire).rpc("take-lock")
        .details(
            "The body is stored with the lock, to describe the holder. The holder may repeat the request. Waiters get the lock in \
             order of arrival, and keep their place if they repeat a request within 2s of its timeout.",
        )
        .required_query("session", string(), "The session that will hold the lock.")
        .query("wait", duration(), "How long to wait if the lock is held, up to 30s. Defaults to no wait.")
        .takes_payload()
        .returns(held_lock())
        .errors("not-found conflict in-doubt");
    api.delete(lock, "Release a lock", release)
        .required_query("session", string(), "The session that holds the lock.")
        .no_content()
        .errors("conflict in-doubt");
    api.schemas(schemas);
}

async fn sessions(mut caller: Caller, request: Request) -> Reply {
    let sessions = caller.call(ReadSessions(request.consistency()?)).await?;
    document(&sessions.iter().map(SessionDocument::of).collect::<Vec<_>>())
}

async fn show_session(mut caller: Caller, Path(id): Path<String>, request: Request) -> Reply {
    let id = session_id(&id)?.to_string();
    let sessions = caller.call(ReadSessions(request.consistency()?)).await?;
    let found = sessions.iter().find(|session| session.id == id);
    let missing =
        || Error::coded(ErrorCode::UnknownSession, format!("There is no session {id}; it may have ended."));
    document(&SessionDocument::of(found.ok_or_else(missing)?))
}

async fn open_session(mut caller: Caller, request: Request) -> Reply {
    // Reject a body: it most likely holds settings, as in Consul's API, which the client would expect to take effect.
    if !request.body().is_empty() {
        return Err(Error::invalid("This route takes no body; use ?name=NAME&lease=15s.").into());
    }
    let (name, lease) = (request.text("name"), request.duration("lease")?.unwrap_or(LEASE_DEFAULT));
    let lease_max = Duration::from_millis(LEASE_MS_MAX);
    if !(LEASE_MIN..=lease_max).contains(&lease) {
        let (given, hours) = (request.text("lease"), lease_max.as_secs() / 3600);
        return Err(Error::invalid(format!(
            "Invalid lease '{given}': it must be between {LEASE_MIN:?} and {hours}h."
        ))
        .into());
    }
    let id = caller.call(OpenSession { name: name.to_owned(), lease_ms: lease.as_millis() as u64 }).await?;
    document(&OpenedSession { id: id.to_string(), name, lease_seconds: lease.as_secs_f64() })
}

async fn renew_session(mut caller: Caller, Path(id): Path<String>) -> Reply {
    caller.call(RenewSession(session_id(&id)?)).await?;
    done()
}

async fn end_session(mut caller: Caller, Path(id): Path<String>) -> Reply {
    caller.call(EndSession(session_id(&id)?)).await?;
    done()
}

async fn list_locks(mut caller: Caller, request: Request) -> Reply {
    document(&caller.call(ReadLocks { name: None, consistency: request.consistency()? }).await?)
}

async fn show(mut caller: Caller, Path(name): Path<String>, request: Request) -> Reply {
    let held = caller.call(ReadLocks { name: Some(&name), consistency: request.consistency()? }).await?.pop();
    document(&held.ok_or_else(|| Error::not_found(format!("No session holds the lock '{name}'.")))?)
}

async fn acquire(mut caller: Caller, Path(name): Path<String>, request: Request) -> Reply {
    let (session, wait) = (holder(&request)?, request.duration("wait")?.unwrap_or_default());
    if wait > WAIT_MAX {
        let given = request.text("wait");
        let message = format!(
            "Invalid wait '{given}': the maximum is {WAIT_MAX:?}. To wait longer, repeat the request."
        );
        return Err(Error::invalid(message).into());
    }
    let (value, wait_ns) = (request.payload()?, wait.as_nanos() as u64);
    match caller.call(TakeLock { name: name.clone(), session: session.to_owned(), value, wait_ns }).await? {
        LockTaken { fence: 0, .. } => Err(Error::coded(
            ErrorCode::LockHeld,
            format!("The lock '{name}' is held by another session, or is in its lock delay."),
        )
        .into()),
        LockTaken { fence, .. } => document(&AcquiredLock { name: &name, session, fence }),
    }
}

async fn release(mut caller: Caller, Path(name): Path<String>, request: Request) -> Reply {
    caller.call(ReleaseLock { name: &name, session: session_id(holder(&request)?)? }).await?;
    done()
}

fn holder(request: &Request) -> Result<&str, Error> {
    request.optional("session").ok_or_else(|| {
        Error::invalid("The parameter 'session' is required. Open a session with POST /v1/thane/sessions.")
    })
}

fn schemas(api: &mut Document) {
    api.schema(
        "Lock",
        held_lock().optional("since", timestamp(), "").field("value", named("Payload"), "").optional(
            "waiters",
            list(string()),
            "The sessions that wait for the lock, in order.",
        ),
    );
}

fn held_lock() -> Schema {
    object().field("name", string(), "").field("session", string(), "").field(
        "fence",
        integer(),
        "The fencing token, which is higher for each later holder.",
    )
}
