//! Renews sessions, and finds out which locks they hold, however far this member's replica is
//! behind.

use std::time::Duration;

use thane_core::CommandError;
use thane_core::Error;
use thane_core::consistent::{ConsistentStore, Part, Refusal, Session, SessionId, Why};

use super::{ConsistentError, ConsistentKv, REPLICA_TIMEOUT, Usage};
use crate::topics::authority::{Holdings, SessionReport, Standing};
use crate::topics::proposer::{CALL_TIMEOUT, Renewal};

/// How long a lookup waits for the replica before it also asks the leader. Lookups through the
/// replica share one request, so they cost the leader less.
const REPLICA_WAIT: Duration = Duration::from_millis(200);

/// A session and its locks, at a revision that includes every write that was acknowledged before
/// they were requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionState {
    /// The revision.
    pub revision: u64,
    /// The session and its locks.
    pub holdings: Holdings,
}

impl SessionState {
    fn of(store: &ConsistentStore, id: SessionId) -> Option<Self> {
        Some(Self {
            revision: store.revision(),
            holdings: Holdings::of(store, id)?,
        })
    }

    /// Whether the session has lost the lock that it acquired with this fencing token. A state from
    /// before the acquisition proves nothing.
    pub fn has_lost(&self, key: &str, fence: u64) -> bool {
        self.revision >= fence && self.holdings.fence(key) != Some(fence)
    }
}

impl ConsistentKv {
    /// Renews the lease of a session. It does not wait for this member's replica, which may not show
    /// the renewal yet.
    ///
    /// # Errors
    /// A [`Why::NoSession`] refusal if the session has ended. See also [`ConsistentKv::put`].
    pub async fn renew_session(&self, id: SessionId) -> Result<(), ConsistentError> {
        self.renew_and_read(id).await.map(drop)
    }

    /// Like [`ConsistentKv::renew_session`], but returns the session.
    #[doc(hidden)]
    pub async fn renew_and_read(&self, id: SessionId) -> Result<Session, ConsistentError> {
        let renewal = self.node().renew(id).await?;
        let exists = matches!(renewal.standing, Standing::Summarized(_));
        // A session's settings never change, so an old replica has the right ones.
        if exists && let Some(session) = self.read(|store| store.cached_session(id).cloned()) {
            return Ok(session);
        }
        Ok(self.state_after(id, renewal).await?.holdings.session)
    }

    /// Like [`ConsistentKv::renew_session`], but returns the locks that the session holds. A session
    /// outlives the deletion of a lock, so a holder must check them.
    #[doc(hidden)]
    pub async fn renew_holder(&self, id: SessionId) -> Result<SessionState, ConsistentError> {
        let renewal = self.node().renew(id).await?;
        self.state_after(id, renewal).await
    }

    async fn state_after(
        &self,
        id: SessionId,
        Renewal { revision, standing }: Renewal,
    ) -> Result<SessionState, ConsistentError> {
        let state = self.reported(id, revision, standing).await?;
        state.ok_or_else(|| no_session(id))
    }

    /// Reads a session linearizably, without renewing it. Returns `None` if it has ended.
    pub(super) async fn look_up(
        &self,
        id: SessionId,
    ) -> Result<Option<SessionState>, ConsistentError> {
        let from_leader = async {
            self.node().pause(REPLICA_WAIT).await;
            let SessionReport {
                revision,
                mut sessions,
            } = Box::pin(self.node().report_on(id)).await?;
            self.reported(id, revision, sessions.pop()?).await.ok()
        };
        let mut from_leader = std::pin::pin!(from_leader);
        let failure = tokio::select! {
            biased;
            state = self.current_state(id) => match state {
                Err(failure) => failure,
                state => return state,
            },
            state = &mut from_leader => match state {
                Some(state) => return Ok(state),
                None => return self.current_state(id).await,
            },
        };
        // A replica that is far behind can fail sooner than the leader responds.
        let state = self.node().within(CALL_TIMEOUT, from_leader).await;
        state.flatten().ok_or(failure)
    }

    async fn reported(
        &self,
        id: SessionId,
        revision: u64,
        standing: Standing,
    ) -> Result<Option<SessionState>, ConsistentError> {
        let holdings = match standing {
            Standing::Ended => return Ok(None),
            Standing::Live(holdings) => holdings,
            Standing::Summarized(digest) => {
                let local = self.read(|store| {
                    store.cached_session(id)?;
                    Holdings::of(store, id)
                });
                match local.filter(|local| local.digest() == digest) {
                    Some(holdings) => holdings,
                    None => return self.state_at(id, revision).await,
                }
            }
            Standing::Expiring => {
                let problem = "the lease has run out, and the voters have not decided yet whether \
                               the session ends; retry";
                return Err(CommandError::Typed(Error::in_doubt(problem)).into());
            }
        };
        Ok(Some(SessionState { revision, holdings }))
    }

    async fn current_state(&self, id: SessionId) -> Result<Option<SessionState>, ConsistentError> {
        let kv = self.covering(&[Part::Session(id)], Usage::Client).await?;
        kv.catch_up().await?;
        Ok(kv.read(|store| SessionState::of(store, id)))
    }

    /// Reads a session once the replica has reached this revision.
    async fn state_at(
        &self,
        id: SessionId,
        revision: u64,
    ) -> Result<Option<SessionState>, ConsistentError> {
        let _covered = self.covering(&[Part::Session(id)], Usage::Client).await?;
        let view = self.node().view();
        self.node()
            .within(REPLICA_TIMEOUT, view.reaches(revision))
            .await;
        view.replica().read(|store| {
            if store.revision() < revision {
                return Err(ConsistentError::OutcomeUnknown);
            }
            Ok(SessionState::of(store, id))
        })
    }
}

pub(super) fn no_session(id: SessionId) -> ConsistentError {
    let why = Why::NoSession(id);
    ConsistentError::Refused(vec![Refusal { step: 0, why }])
}
