//! Acquires a lock in a session by executing the decisions of a [`Contender`].

use std::sync::Arc;
use std::time::Duration;

use crate::task::boxed;
use bytes::Bytes;
use thane_core::consistent::{Command, Holder, Part, SessionId, Step, Why};
use thane_core::{Error, ErrorCode, ErrorKind};
use tokio::time::Instant;

use super::contender::{Action, Contender, Purpose};
use super::renewal::no_session;
use super::{Changes, ConsistentError, ConsistentKv, Scope, Usage, lock_parts};

/// The delay before retrying a request that the voters did not decide.
pub(super) const RETRY: Duration = Duration::from_millis(250);
/// How long a session keeps its place in the queue after its wait has timed out, so that a client
/// can wait in several requests.
const LINGER: Duration = Duration::from_secs(2);

impl ConsistentKv {
    /// Acquires the lock with this key for an existing session, which the caller must renew. Most
    /// applications use [`Lock`](super::Lock) instead.
    ///
    /// Sessions get the lock in the order in which they requested it. Acquiring a free lock without
    /// waiters takes one round trip, and the holder may repeat the call. The call waits for up to
    /// `wait`, even while the voters are unavailable. If the lock is free at that point but it is
    /// another waiter's turn, the call takes up to 3 s longer.
    ///
    /// After a timeout, the session keeps its place if it calls again within 2 s. Dropping the
    /// future gives up the place immediately.
    ///
    /// # Errors
    /// [`ConsistentError::TimedOut`] if the lock is still held, [`Why::NoSession`] as a refusal if
    /// the session has ended, and the last failure if the voters could not decide in time.
    pub async fn acquire(
        &self,
        key: Arc<str>,
        session: SessionId,
        value: Bytes,
        wait: Option<Duration>,
    ) -> Result<Holder, ConsistentError> {
        let deadline = wait.and_then(deadline_after);
        let kv = self.covering_lock(&key, session, deadline).await?;
        let contender = Contender::new(key, session, value, deadline);
        let mut attempt = Attempt {
            kv: &kv,
            contender,
            watched: None,
            removal: None,
        };
        let mut failure = None;
        loop {
            self.node().ensure_running()?;
            let action = self
                .replica()
                .read_with_time(|store, time| attempt.contender.next(store, time, Instant::now()));
            if !matches!(action, Action::Submit(..)) {
                // Later writes must not wait while this call waits for the lock.
                self.give_up_place();
            }
            let result = match action {
                Action::Submit(purpose, steps) => attempt.submit(purpose, steps).await,
                Action::CatchUp => self
                    .catch_up()
                    .await
                    .map(|()| attempt.contender.caught_up(Instant::now())),
                Action::Watch(key, pause) => {
                    attempt.watch(key, pause).await;
                    continue;
                }
                Action::Acquired(holder) => {
                    attempt.removal = None;
                    return Ok(holder);
                }
                Action::TimedOut => {
                    attempt.linger();
                    return Err(
                        failure.unwrap_or(ConsistentError::TimedOut(wait.unwrap_or_default()))
                    );
                }
                Action::SessionEnded => return Err(no_session(session)),
            };
            match result {
                Ok(()) => failure = None,
                Err(error) if !is_transient(&error) => return Err(error),
                Err(error) => {
                    // If an earlier attempt may have succeeded, a later failure does not remove
                    // that doubt.
                    let error = failure.take().filter(is_in_doubt).unwrap_or(error);
                    if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                        attempt.linger();
                        return Err(error);
                    }
                    failure = Some(error);
                    attempt.contender.failed();
                    self.node().pause(RETRY).await;
                }
            }
        }
    }

    /// Returns a handle that may read a lock, its queue and a session. It waits through outages until
    /// the deadline.
    async fn covering_lock(
        &self,
        key: &Arc<str>,
        session: SessionId,
        deadline: Option<Instant>,
    ) -> Result<Self, ConsistentError> {
        let [lock, queue] = lock_parts(key);
        let parts = [lock, queue, Part::Session(session)];
        loop {
            let has_time = || deadline.is_none_or(|deadline| Instant::now() < deadline);
            match self.covering(&parts, Usage::Client).await {
                Err(error) if is_transient(&error) && has_time() => {
                    self.give_up_place();
                    self.node().pause(RETRY).await;
                }
                result => return result,
            }
        }
    }
}

/// Returns the deadline of a wait that begins now. A wait of many years is treated as unlimited,
/// which keeps later additions from overflowing.
pub(super) fn deadline_after(wait: Duration) -> Option<Instant> {
    (wait.as_secs() < u64::from(u32::MAX)).then(|| Instant::now() + wait)
}

/// Whether the request may succeed once the voters are available again.
pub(super) fn is_transient(error: &ConsistentError) -> bool {
    let classified = Error::from(error.clone());
    let is_permanent = matches!(
        classified.kind(),
        ErrorKind::Invalid | ErrorKind::Denied | ErrorKind::Disabled
    );
    error.refusal().is_none() && !is_permanent && classified.code() != Some(ErrorCode::Stopped)
}

fn is_in_doubt(error: &ConsistentError) -> bool {
    Error::from(error.clone()).kind() == ErrorKind::InDoubt
}

/// One call to [`ConsistentKv::acquire`]. It leaves the queue when it is dropped.
struct Attempt<'a> {
    kv: &'a ConsistentKv,
    contender: Contender,
    watched: Option<Watched>,
    /// The delay before the queue entry is removed, or `None` if there is no entry.
    removal: Option<Duration>,
}

struct Watched {
    key: Arc<str>,
    changes: Changes,
    own_entry: Changes,
}

impl Attempt<'_> {
    async fn submit(&mut self, purpose: Purpose, steps: Vec<Step>) -> Result<(), ConsistentError> {
        let result = if purpose == Purpose::Join {
            self.removal = Some(Duration::ZERO);
            // `transact` would skip an identical entry, but only a new revision cancels its pending
            // removal.
            let slack = self.contender.slack();
            self.kv
                .decide_with_slack(Command::Transact(steps), slack)
                .await
        } else {
            self.kv.transact(steps).await
        };
        match result {
            Ok(written) => self.contender.committed(purpose, written),
            Err(error) => match (error.refusal(), purpose) {
                (None | Some(Why::Invalid), _) | (Some(Why::Full), Purpose::Acquire) => {
                    return Err(error);
                }
                (Some(_), _) => self.contender.refused(),
            },
        }
        Ok(())
    }

    async fn watch(&mut self, key: Arc<str>, pause: Duration) {
        let Some(watched) = self.watched.as_mut().filter(|watched| watched.key == key) else {
            // The caller reads the replica again, so a change before this subscription is not
            // missed.
            let subscribe = |key: &str| self.kv.changes(Scope::Key(key.to_owned()));
            let changes = subscribe(&key);
            let own_entry = subscribe(self.contender.entry());
            self.watched = Some(Watched {
                key,
                changes,
                own_entry,
            });
            return;
        };
        let change = async {
            tokio::select! {
                biased;
                () = watched.changes.next() => {}
                () = watched.own_entry.next() => {}
            }
        };
        _ = self.kv.node().within(pause, change).await;
    }

    fn linger(&mut self) {
        self.removal = self.removal.and(Some(LINGER));
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let Some(delay) = self.removal else { return };
        let kv = self.kv.clone().with_ticket(None);
        let key = Arc::clone(self.contender.entry());
        let joined = self.contender.joined();
        self.kv.node().inner.runtime.spawn(boxed(async move {
            tokio::time::sleep(delay).await;
            // An entry that has changed belongs to a later request of the same session. A write
            // that is still in flight is ordered before this deletion.
            let is_in_flight = joined.is_none() && delay.is_zero();
            if is_in_flight
                || joined.is_some() && kv.get_stale(&key).map(|entry| entry.modified) == joined
            {
                // If this fails, the entry expires with its session, or the next waiter removes it.
                _ = kv
                    .transact(vec![Step::Delete {
                        key,
                        expects: joined,
                    }])
                    .await;
            }
        }));
    }
}
