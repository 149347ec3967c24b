//! Sessions and locks.

use std::time::Duration;

use axum::extract::Path;
use thane::consistent::limits::LEASE_MS_MAX;
use thane::{Error, ErrorCode};
use thane_wire::rpc::{LockTaken, TakeLock};

use super::request::Request;
use super::response::{Reply, document, done};
use crate::api::Caller;
use crate::api::consistent::session_id;
use crate::api::locks::{
    AcquiredLock, EndSession, LEASE_DEFAULT, LEASE_MIN, OpenSession, OpenedSession, ReadLocks, ReadSessions,
    ReleaseLock, RenewSession, SessionDocument, WAIT_MAX,
};

pub(super) async fn sessions(mut caller: Caller, request: Request) -> Reply {
    request.allow(&["stale"])?;
    let sessions = caller.call(ReadSessions(request.consistency()?)).await?;
    document(&sessions.iter().map(SessionDocument::of).collect::<Vec<_>>())
}

pub(super) async fn session(mut caller: Caller, Path(id): Path<String>, request: Request) -> Reply {
    request.allow(&["stale"])?;
    let id = session_id(&id)?.to_string();
    let sessions = caller.call(ReadSessions(request.consistency()?)).await?;
    let found = sessions.iter().find(|session| session.id == id);
    let missing =
        || Error::coded(ErrorCode::UnknownSession, format!("There is no session {id}; it may have ended."));
    document(&SessionDocument::of(found.ok_or_else(missing)?))
}

pub(super) async fn open_session(mut caller: Caller, request: Request) -> Reply {
    request.allow(&["name", "lease"])?;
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

pub(super) async fn renew_session(mut caller: Caller, Path(id): Path<String>, request: Request) -> Reply {
    request.allow(&[])?;
    caller.call(RenewSession(session_id(&id)?)).await?;
    done()
}

pub(super) async fn end_session(mut caller: Caller, Path(id): Path<String>, request: Request) -> Reply {
    request.allow(&[])?;
    caller.call(EndSession(session_id(&id)?)).await?;
    done()
}

pub(super) async fn list(mut caller: Caller, request: Request) -> Reply {
    request.allow(&["stale"])?;
    document(&caller.call(ReadLocks { name: None, consistency: request.consistency()? }).await?)
}

pub(super) async fn show(mut caller: Caller, Path(name): Path<String>, request: Request) -> Reply {
    request.allow(&["stale"])?;
    let held = caller.call(ReadLocks { name: Some(&name), consistency: request.consistency()? }).await?.pop();
    document(&held.ok_or_else(|| Error::not_found(format!("No session holds the lock '{name}'.")))?)
}

pub(super) async fn acquire(mut caller: Caller, Path(name): Path<String>, request: Request) -> Reply {
    request.allow(&["session", "wait"])?;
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

pub(super) async fn release(mut caller: Caller, Path(name): Path<String>, request: Request) -> Reply {
    request.allow(&["session"])?;
    caller.call(ReleaseLock { name: &name, session: session_id(holder(&request)?)? }).await?;
    done()
}

fn holder(request: &Request) -> Result<&str, Error> {
    request.optional("session").ok_or_else(|| {
        Error::invalid("The parameter 'session' is required. Open a session with POST /v1/thane/sessions.")
    })
}
