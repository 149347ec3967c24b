//! Sessions, and the locks that they hold. A lock is a consistent key with a holder.

mod acquired;
pub(super) mod waiters;

use std::sync::Arc;
use std::time::Duration;

use thane::access::{Kind, Level, Need, Principal};
use thane::consistent::limits::{LEASE_MS_MAX, NAME_BYTES_MAX};
use thane::consistent::{
    Check, ConsistentError, ConsistentKv, ConsistentStore, Lock, LockOptions, OnEnd, Pair, Part,
    Session, SessionId, Step, Usage, Why, is_queue_entry, lock_key, lock_parts, parts_of_locks,
    waiters,
};
use thane::{Error, ErrorCode, ErrorKind};
use thane_api::documents::locks::{LockDocument, WAIT_MAX};
use thane_api::key_space::check_size;
use thane_http::admission::Class;
use thane_wire::rpc::{
    ChangeSession, ListSessions, LockEntry, LockTaken, RenewSession, RenewedSession, SessionChange,
    SessionEntry, TakeLock,
};

pub(crate) use self::acquired::{AcquiredLocks, RenewHolder};
use super::consistent::{session_id, transact};
use super::{Agent, Consistency, Context, Operation, View, doubtful_if_stopped};

/// Opens a session. Its locks are deleted when it ends.
#[derive(Debug)]
pub(crate) struct OpenSession {
    pub(crate) name: String,
    pub(crate) lease_ms: u64,
}

impl Operation for OpenSession {
    type Output = SessionId;
    const VIEW: View = View::ConsistentKeys;
    const CLASS: Class = Class::Session;

    fn needs(&self, agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::write(Kind::Session, agent.node.name().to_owned())]
    }

    async fn run(self, cx: Context<'_>) -> Result<SessionId, Error> {
        let Self { name, lease_ms } = self;
        let member = cx.node().name().to_owned();
        let session = Session {
            name,
            member,
            lease_ms,
            on_end: OnEnd::Delete,
            ..Session::default()
        };
        cx.consistent_kv().await?.open_session(session).await.map_err(|error| match error.refusal() {
            Some(Why::Invalid) => Error::invalid(format!(
                "invalid session: the name must be at most {NAME_BYTES_MAX} bytes with no control \
                 characters, and the lease at most {LEASE_MS_MAX} ms"
            )),
            _ => doubtful_if_stopped(error),
        })
    }
}

/// Checks that the caller may renew a session, and returns the keys. The permission depends on the
/// session.
async fn authorize_renewal(cx: &Context<'_>, session: SessionId) -> Result<ConsistentKv, Error> {
    let kv = cx.node().consistent_kv_for_renewal(session).await?;
    if cx.principal.is_checked() {
        cx.principal
            .require(Need::renew_session(&kv, session, cx.node().name()).await?)?;
    }
    Ok(kv)
}

/// Restarts the lease of a session, and lists its locks.
impl Operation for RenewSession {
    type Output = RenewedSession;
    const VIEW: View = View::ConsistentKeys;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        // The permissions depend on the session, so `run` checks them.
        Vec::new()
    }

    async fn run(self, cx: Context<'_>) -> Result<RenewedSession, Error> {
        let session = session_id(&self.id)?;
        let kv = authorize_renewal(&cx, session).await?;
        let state = kv.renew_holder(session).await?;

        let locks = state.holdings.locks.into_iter();
        let visible = locks.filter(|(key, _)| cx.principal.sees(Kind::Key, key));
        let mut renewed = RenewedSession::default();
        renewed.revision = state.revision;
        renewed.locks = visible
            .map(|(key, fence)| (key.to_string(), fence))
            .collect();
        Ok(renewed)
    }
}

/// Ends a session, and frees its locks.
#[derive(Debug)]
pub(crate) struct EndSession(pub(crate) SessionId);

impl Operation for EndSession {
    type Output = ();
    const VIEW: View = View::ConsistentKeys;
    const CLASS: Class = Class::Session;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        // The permissions depend on the session, so `run` checks them.
        Vec::new()
    }

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        let kv = cx.consistent_kv().await?;
        if cx.principal.is_checked() {
            cx.principal
                .require_all(&Need::end_session(&kv, self.0, cx.node().name()).await?)?;
        }
        kv.end_session(self.0).await.map_err(doubtful_if_stopped)
    }
}

/// A single RPC command opens, renews and ends sessions.
impl Operation for ChangeSession {
    type Output = String;
    const VIEW: View = View::ConsistentKeys;
    const CLASS: Class = Class::Session;

    fn needs(&self, agent: &Agent) -> Vec<Need<'_>> {
        if self.change == SessionChange::Open {
            vec![Need::write(Kind::Session, agent.node.name().to_owned())]
        } else {
            Vec::new()
        }
    }

    async fn run(self, cx: Context<'_>) -> Result<String, Error> {
        let Self {
            change,
            id,
            name,
            lease_ms,
        } = self;
        match SessionChange::from_name(&change) {
            Some(SessionChange::Open) => OpenSession { name, lease_ms }
                .run(cx)
                .await
                .map(|id| id.to_string()),
            Some(SessionChange::Renew) => {
                cx.give_up_place();
                let session = session_id(&id)?;
                let kv = authorize_renewal(&cx, session).await?;
                kv.renew_session(session).await?;
                Ok(id)
            }
            Some(SessionChange::End) => EndSession(session_id(&id)?).run(cx).await.map(|()| id),
            None => Err(Error::invalid(format!(
                "unknown session change {change:?}: expected open, renew or end"
            ))),
        }
    }
}

/// Lists all sessions with their locks.
#[derive(Debug)]
pub(crate) struct ReadSessions(pub(crate) Consistency);

impl Operation for ReadSessions {
    type Output = Vec<SessionEntry>;
    const VIEW: View = View::ConsistentKeys;

    fn consistency(&self) -> Consistency {
        self.0
    }

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::list(Kind::Session, "")]
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let kv = cx.read_parts(&[Part::Sessions], self.0).await?;
        Ok(kv.read(|store| sessions(store, cx.principal)))
    }
}

/// Maximum time that [`ListSessions`] waits for the replica. The voters' status matters most
/// exactly when the replica cannot load.
const STATUS_WAIT: Duration = Duration::from_secs(3);

/// Reads the local replica, so that `thane voters status` can show the holders during an outage. A
/// caller with read access to `operator` sees all sessions.
impl Operation for ListSessions {
    type Output = Vec<SessionEntry>;
    const IS_FOR_HOST: bool = true;
    const VIEW: View = View::ConsistentKeys;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::list(Kind::Session, "")]
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let loading =
            || Error::unavailable("this agent has not loaded the consistent keys since it started");
        let unfiltered = Principal::internal();
        // The host token gives no access to keys, and each lock is a key.
        let principal =
            if cx.principal.may(Kind::Operator, "", Level::Read) && !cx.principal.is_host() {
                &unfiltered
            } else {
                cx.principal
            };
        let read = async {
            let kv = cx.read_parts(&[Part::Sessions], Consistency::Local).await?;
            Ok(kv.read(|store| sessions(store, principal)))
        };
        let read = tokio::time::timeout(STATUS_WAIT, read);
        read.await.unwrap_or_else(|_late| Err(loading()))
    }
}

fn sessions(store: &ConsistentStore, principal: &Principal) -> Vec<SessionEntry> {
    let lock = |key: &Arc<str>| {
        let holder = store
            .get(key)
            .filter(|pair| !is_queue_entry(pair) && principal.sees(Kind::Key, key))?
            .holder?;
        Some(LockEntry {
            key: key.to_string(),
            fence: holder.fence,
            time: holder.since,
        })
    };
    store
        .sessions()
        .filter(|(_, session)| principal.sees(Kind::Session, &session.member))
        .map(|(id, session)| SessionEntry {
            id: id.to_string(),
            name: session.name.clone(),
            member: session.member.clone(),
            lease_ms: session.lease_ms,
            time: session.since,
            locks: store.locks_of(id).filter_map(lock).collect(),
        })
        .collect()
}

/// Acquires a lock, waiting in its queue if it is held. If the wait times out, the fencing token is 0.
impl Operation for TakeLock {
    type Output = LockTaken;
    const VIEW: View = View::ConsistentKeys;
    const CLASS: Class = Class::Session;
    const WAITS: bool = true;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::write(Kind::Key, lock_key(&self.name).to_string())]
    }

    async fn run(self, cx: Context<'_>) -> Result<LockTaken, Error> {
        let Self {
            name,
            session,
            value,
            wait_ns,
        } = self;
        let session = session_id(&session)?;
        let key = lock_key(&name);
        check_size(&key, &value)?;
        let kv = cx.consistent_kv().await?;
        let [lock, queue] = lock_parts(&key);
        let parts = [lock, queue, Part::Session(session)];
        let kv = kv.covering(&parts, Usage::Client).await?;
        cx.principal
            .require_session(&kv, session, cx.node().name())
            .await??;
        let wait = Duration::from_nanos(wait_ns).min(WAIT_MAX);
        let _waiter = cx.agent().lock_waiters.enter(&name);
        // Boxed, so that the futures of all other operations stay small.
        match Box::pin(kv.acquire(Arc::clone(&key), session, value.into(), Some(wait))).await {
            Ok(holder) => Ok(LockTaken {
                fence: holder.fence,
                holder: Vec::new(),
            }),
            Err(ConsistentError::TimedOut(_)) => {
                let holder = kv
                    .get_stale(&key)
                    .map_or_default(|pair| pair.value.to_vec());
                Ok(LockTaken { fence: 0, holder })
            }
            Err(error) => Err(doubtful_if_stopped(error)),
        }
    }
}

/// The error for a lock that did not become free in time.
pub(crate) fn lock_held(name: &str) -> Error {
    Error::coded(
        ErrorCode::LockHeld,
        format!("The lock '{name}' is held by another session, or is in its lock delay."),
    )
}

/// Acquires a lock in a new session, which this agent renews until the output is dropped.
#[derive(Debug)]
pub(crate) struct HoldLock<'a> {
    pub(crate) name: &'a str,
    pub(crate) options: LockOptions,
}

impl Operation for HoldLock<'_> {
    type Output = (Lock, SessionId);
    const VIEW: View = View::ConsistentKeys;
    const WAITS: bool = true;

    /// Without this, a short wait would end as if the lock were held when there is no quorum.
    fn consistency(&self) -> Consistency {
        Consistency::Linearizable
    }

    fn needs(&self, agent: &Agent) -> Vec<Need<'_>> {
        vec![
            Need::write(Kind::Session, agent.node.name().to_owned()),
            Need::write(Kind::Key, lock_key(self.name).to_string()),
        ]
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let key = lock_key(self.name);
        let kv = cx.read_parts(&lock_parts(&key), self.consistency()).await?;
        check_size(&key, &self.options.value)?;
        let _waiter = cx.agent().lock_waiters.enter(self.name);
        let options = self.options.for_client();
        let lock = match Box::pin(Lock::acquire_with(cx.node(), self.name, options)).await {
            Err(ConsistentError::TimedOut(_)) => return Err(lock_held(self.name)),
            result => result?,
        };
        let holder = kv
            .get_stale(&key)
            .and_then(|pair| pair.holder)
            .filter(|holder| holder.fence == lock.fence());
        Ok((lock, holder.ok_or_else(|| lock_held(self.name))?.session))
    }
}

/// Frees a lock that the session holds. The session stays open.
#[derive(Debug)]
pub(crate) struct ReleaseLock<'a> {
    pub(crate) name: &'a str,
    pub(crate) session: SessionId,
}

impl Operation for ReleaseLock<'_> {
    type Output = ();
    const VIEW: View = View::ConsistentKeys;
    const CLASS: Class = Class::Session;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::write(Kind::Key, lock_key(self.name).to_string())]
    }

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        let key = lock_key(self.name);
        let session = self.session;
        // Delete the key, as when a session ends, so that free locks take no space.
        let steps = vec![
            Step::Check {
                key: key.clone(),
                is: Check::HeldBy(session),
            },
            Step::Delete { key, expects: None },
        ];
        match transact(&cx, steps).await {
            Ok(_) => Ok(()),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Err(Error::conflict(Why::NotHeld.to_string()))
            }
            Err(error) => Err(error),
        }
    }
}

/// Lists the locks that are held, or only the one with this name.
#[derive(Debug)]
pub(crate) struct ReadLocks<'a> {
    pub(crate) name: Option<&'a str>,
    pub(crate) consistency: Consistency,
}

impl Operation for ReadLocks<'_> {
    type Output = Vec<LockDocument>;
    const VIEW: View = View::ConsistentKeys;

    fn consistency(&self) -> Consistency {
        self.consistency
    }

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        let key = lock_key(self.name.unwrap_or_default()).to_string();
        vec![if self.name.is_some() {
            Need::read(Kind::Key, key)
        } else {
            Need::list(Kind::Key, key)
        }]
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let prefix = lock_key("");
        let parts = match self.name {
            Some(name) => lock_parts(&lock_key(name)),
            None => parts_of_locks(&prefix),
        };
        let kv = cx.read_parts(&parts, self.consistency).await?;
        Ok(kv.read(|store| {
            let lock = |pair: &Pair| {
                let name = pair.key.strip_prefix(&*prefix)?;
                let holder = pair.holder?;
                Some(LockDocument::of(
                    name,
                    holder,
                    &pair.value,
                    &waiters(store, &pair.key),
                ))
            };
            match self.name {
                Some(name) => Vec::from_iter(store.get(&lock_key(name)).and_then(lock)),
                None => store
                    .list(&prefix, None)
                    .filter(|pair| cx.principal.sees(Kind::Key, &pair.key))
                    .filter_map(lock)
                    .collect(),
            }
        }))
    }
}
