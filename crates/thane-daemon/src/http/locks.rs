//! Sessions and locks.

mod holding;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use axum::response::sse::Event;
use serde_json::json;
use thane::consistent::limits::LEASE_MS_MAX;
use thane::consistent::{LockOptions, lock_key};
use thane::{Error, ErrorCode, ErrorKind};
use thane_api::documents::locks::{
    AcquiredLock, LEASE_DEFAULT, LEASE_MIN, LockDocument, OpenedSession, SessionDocument, WAIT_MAX,
};
use thane_http::admission::Class;
use thane_http::openapi::Document;
use thane_http::openapi::schema::{boolean, duration, list, named, object, string};
use thane_wire::rpc::{LockTaken, TakeLock};

use self::holding::Holding;
use super::Context;
use super::consistent::{defaults, gone, reads};
use super::openapi::output;
use super::request::Request;
use super::response::{Reply, document, done};
use super::routes::{Route, Routes};
use super::stream::event;
use super::watch::{self, Markers};
use crate::events::kv::PairUpdate;
use crate::operations::Caller;
use crate::operations::consistent::session_id;
use crate::operations::locks::{
    EndSession, HoldLock, OpenSession, ReadLocks, ReadSessions, ReleaseLock, RenewHolder, lock_held,
};

/// The header of a renewal whose locks were checked against the leader's state. Without it, a client
/// has to read its lock separately.
const LOCKS_CHECKED: &str = "x-thane-locks-checked";

pub(super) fn routes(api: &mut Routes) {
    api.group(
        "thane-locks",
        "Locks, and the sessions that hold them.",
        defaults,
    );
    let session = "/sessions/{id}";
    api.get("/sessions", "List sessions", sessions)
        .rpc("list-sessions")
        .with(reads)
        .returns(list(named("LockSession")));
    api.post("/sessions", "Open a session", open_session)
        .class(Class::Session)
        .rpc("change-session")
        .query("name", string(), "A label for operators.")
        .query(
            "lease",
            duration(),
            "The session ends unless it is renewed within this time: 2s to 48h. Defaults to 15s.",
        )
        .returns(output::<OpenedSession<'_>>())
        .errors("in-doubt");
    api.get(session, "Get a session", show_session)
        .with(reads)
        .returns(named("LockSession"))
        .errors("not-found");
    api.put(session, "Renew a session's lease", renew_session)
        .rpc("change-session renew-session")
        .details(
            "The leader checks the locks, however far this agent's replica is behind. The header \
             `X-Thane-Locks-Checked` confirms that.",
        )
        .query(
            "lock",
            list(string()),
            "Fail unless the session holds these locks. Defaults to those acquired through this \
             agent.",
        )
        .no_content()
        .errors("not-found conflict in-doubt");
    api.delete(
        session,
        "End a session, and delete the keys that it holds",
        end_session,
    )
    .class(Class::Session)
    .rpc("change-session")
    .no_content()
    .errors("not-found in-doubt");

    let lock = "/locks/{*name}";
    api.get(
        "/locks",
        "List or watch the locks that are held",
        list_locks,
    )
    .with(reads)
    .returns(list(named("Lock")))
    .with(can_watch);
    api.get(lock, "Get or watch a lock's holder", show)
        .with(reads)
        .returns(named("Lock"))
        .with(can_watch)
        .errors("not-found");
    api.put(lock, "Acquire a lock", acquire)
        .class(Class::Session)
        .rpc("take-lock")
        .details(
            "The body is stored with the lock, to describe the holder. The holder may repeat the \
             request. Waiters get the lock in order of arrival, and keep their place if they \
             repeat a request within 2s of its timeout.",
        )
        .can_stream()
        .details(
            "A stream without `session` holds the lock until the client disconnects. Treat \
                  any end of the stream as a loss.",
        )
        .query(
            "session",
            string(),
            "The session that will hold the lock. Required, except for a stream.",
        )
        .query(
            "wait",
            duration(),
            "How long to wait if the lock is held, up to 30s with `session`. Defaults to no wait.",
        )
        .stream_query(
            "lease",
            duration(),
            "The lease of the stream's session. Defaults to 15s.",
        )
        .takes_payload()
        .returns(output::<AcquiredLock<'_>>())
        .streams(
            output::<AcquiredLock<'_>>().or(object().field("lost", boolean(), "").field(
                "error",
                string(),
                "The reason.",
            )),
        )
        .errors("not-found conflict in-doubt");
    api.delete(lock, "Release a lock", release)
        .class(Class::Session)
        .required_query("session", string(), "The session that holds the lock.")
        .no_content()
        .errors("conflict in-doubt");
    api.schemas(schemas);
}

fn can_watch(route: &mut Route) {
    watch::declare(route, "LockChange");
}

/// Describes a lock's new holder. Waiters are left out, because their changes produce no event.
fn lock_event(markers: &Markers, update: &PairUpdate) -> Option<Event> {
    let (key, held) = match update {
        PairUpdate::Put(pair) => (&pair.key, pair.holder.map(|holder| (holder, &pair.value))),
        PairUpdate::Gone(key) => (key, None),
        PairUpdate::Complete => return None,
    };
    let name = key.strip_prefix(&*lock_key(""))?;
    match held {
        Some((holder, value)) => markers.entry(&LockDocument::of(name, holder, value, &[])),
        None => markers.entry(&json!({ "name": name, "gone": true })),
    }
}

async fn sessions(mut caller: Caller, request: Request) -> Reply {
    let sessions = caller.call(ReadSessions(request.consistency()?)).await?;
    document(&sessions.iter().map(SessionDocument::of).collect::<Vec<_>>())
}

async fn show_session(mut caller: Caller, Path(id): Path<String>, request: Request) -> Reply {
    let id = session_id(&id)?.to_string();
    let sessions = caller.call(ReadSessions(request.consistency()?)).await?;
    let found = sessions.iter().find(|session| session.id == id);
    let missing = || {
        Error::coded(
            ErrorCode::UnknownSession,
            format!("There is no session {id}; it may have ended."),
        )
    };
    document(&SessionDocument::of(found.ok_or_else(missing)?))
}

async fn open_session(mut caller: Caller, request: Request) -> Reply {
    // Reject a body: it most likely holds settings, as in Consul's API, which the client would
    // expect to take effect.
    if !request.body().is_empty() {
        return Err(Error::invalid("This route takes no body; use ?name=NAME&lease=15s.").into());
    }
    let name = request.text("name");
    let lease = lease(&request)?;
    let id = caller
        .call(OpenSession {
            name: name.to_owned(),
            lease_ms: lease.as_millis() as u64,
        })
        .await?;
    document(&OpenedSession {
        id: id.to_string(),
        name,
        lease_seconds: lease.as_secs_f64(),
    })
}

fn lease(request: &Request) -> Result<Duration, Error> {
    let lease = request.duration("lease")?.unwrap_or(LEASE_DEFAULT);
    let lease_max = Duration::from_millis(LEASE_MS_MAX);
    if !(LEASE_MIN..=lease_max).contains(&lease) {
        let given = request.text("lease");
        let hours = lease_max.as_secs() / 3600;
        return Err(Error::invalid(format!(
            "Invalid lease '{given}': it must be between {LEASE_MIN:?} and {hours}h."
        )));
    }
    Ok(lease)
}

async fn renew_session(mut caller: Caller, Path(id): Path<String>, request: Request) -> Reply {
    caller
        .call(RenewHolder {
            session: session_id(&id)?,
            locks: request.all("lock"),
        })
        .await?;
    Ok((StatusCode::NO_CONTENT, [(LOCKS_CHECKED, "true")]).into_response())
}

async fn end_session(mut caller: Caller, Path(id): Path<String>) -> Reply {
    caller.call(EndSession(session_id(&id)?)).await?;
    done()
}

async fn list_locks(State(context): State<Context>, mut caller: Caller, request: Request) -> Reply {
    if request.wants_stream() {
        return context
            .watch_pairs(caller, &request, (&lock_key(""), false), lock_event)
            .await;
    }
    document(
        &caller
            .call(ReadLocks {
                name: None,
                consistency: request.consistency()?,
            })
            .await?,
    )
}

async fn show(
    State(context): State<Context>,
    mut caller: Caller,
    Path(name): Path<String>,
    request: Request,
) -> Reply {
    if request.wants_stream() {
        return context
            .watch_pairs(caller, &request, (&lock_key(&name), true), lock_event)
            .await;
    }
    let held = caller
        .call(ReadLocks {
            name: Some(&name),
            consistency: request.consistency()?,
        })
        .await?
        .pop();
    document(&held.ok_or_else(|| Error::not_found(format!("No session holds the lock '{name}'.")))?)
}

async fn acquire(
    State(context): State<Context>,
    mut caller: Caller,
    Path(name): Path<String>,
    request: Request,
) -> Reply {
    // An empty `session` is more likely an unset variable than a request for a new session.
    if request.wants_stream() && request.all("session").is_empty() {
        return hold(&context, caller, &name, &request).await;
    }
    if request.optional("lease").is_some() {
        return Err(Error::invalid("Specify either 'session' or 'lease', not both.").into());
    }
    let session = holder(&request)?;
    let wait = request.duration("wait")?.unwrap_or_default();
    if wait > WAIT_MAX {
        let given = request.text("wait");
        let message = format!(
            "Invalid wait '{given}': the maximum is {WAIT_MAX:?}. To wait longer, repeat the \
             request."
        );
        return Err(Error::invalid(message).into());
    }
    let value = request.payload()?;
    let wait_ns = wait.as_nanos() as u64;
    match caller
        .call(TakeLock {
            name: name.clone(),
            session: session.to_owned(),
            value,
            wait_ns,
        })
        .await?
    {
        LockTaken { fence: 0, .. } => Err(lock_held(&name).into()),
        LockTaken { fence, .. } => {
            context.backend.lock_acquired(session_id(session)?, &name);
            document(&AcquiredLock {
                name: &name,
                session,
                fence,
            })
        }
    }
}

/// Responds only once the lock is acquired, so that the status 200 means that the client holds it.
async fn hold(context: &Context, mut caller: Caller, name: &str, request: &Request) -> Reply {
    // The lock gets a new session, so no later write can depend on this request.
    caller.give_up_place();
    let lease = lease(request)?;
    let wait = request.duration("wait")?.unwrap_or_default();
    let options = LockOptions::default()
        .lease(lease)
        .wait(wait)
        .value(request.payload()?);
    let principal = caller.principal()?;
    let backend = Arc::clone(&context.backend);
    let (lock, session) = caller.call(HoldLock { name, options }).await?;
    let acquired = event(&AcquiredLock {
        name,
        session: &session.to_string(),
        fence: lock.fence(),
    });
    context.stream(Holding {
        lock: Some(lock),
        acquired: Some(acquired),
        lease,
        principal,
        silence: request.silence.clone().unwrap_or_default(),
        backend,
    })
}

async fn release(
    State(context): State<Context>,
    mut caller: Caller,
    Path(name): Path<String>,
    request: Request,
) -> Reply {
    let session = session_id(holder(&request)?)?;
    // The client no longer relies on the lock, even if it has lost it or gives up on this request.
    let was_acquired = context.backend.acquired.remove(session, &name);
    let released = caller
        .call(ReleaseLock {
            name: &name,
            session,
        })
        .await;
    let is_denied = |error: &Error| error.kind() == ErrorKind::Denied;
    if was_acquired && released.as_ref().is_err_and(is_denied) {
        context.backend.lock_acquired(session, &name);
    }
    released?;
    done()
}

fn holder(request: &Request) -> Result<&str, Error> {
    request.optional("session").ok_or_else(|| {
        Error::invalid(
            "The parameter 'session' is required. Open a session with POST \
                        /v1/thane/sessions, or hold a lock without one by requesting a stream.",
        )
    })
}

fn schemas(api: &mut Document) {
    api.schema("LockChange", named("Lock").or(gone("name")));
}
