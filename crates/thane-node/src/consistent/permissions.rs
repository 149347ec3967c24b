//! The permissions that sessions and locks require.

use super::queue::protected_key;
use super::{ConsistentError, ConsistentKv, SessionId};
use crate::Error;
use crate::access::{Kind, Need, Principal};

/// The needs of requests that name a session by its ID.
impl Need<'static> {
    /// Permission to renew a session, or to acquire a lock with it: `session` write on its member.
    /// An unknown session is treated as belonging to `own_member`.
    ///
    /// # Errors
    /// If the local replica does not have the session, and cannot catch up with the voters.
    pub async fn renew_session(
        kv: &ConsistentKv,
        id: SessionId,
        own_member: &str,
    ) -> Result<Self, ConsistentError> {
        if kv.read(|store| store.session(id).is_none()) {
            kv.catch_up().await?;
        }
        Ok(Self::session(kv, id, own_member).routine())
    }

    /// Permission to end a session: `session` write on its member, and `key` write on every lock
    /// that it holds or waits for.
    ///
    /// # Errors
    /// If the local replica cannot catch up with the voters.
    pub async fn end_session(
        kv: &ConsistentKv,
        id: SessionId,
        own_member: &str,
    ) -> Result<Vec<Self>, ConsistentError> {
        kv.catch_up().await?;
        let mut needs = vec![Self::session(kv, id, own_member)];
        kv.read(|store| {
            let held = store.locks_of(id).filter_map(|key| store.get(key));
            needs.extend(held.map(|pair| Self::write(Kind::Key, protected_key(pair).to_owned())));
        });
        Ok(needs)
    }

    fn session(kv: &ConsistentKv, id: SessionId, own_member: &str) -> Self {
        let member = kv.read(|store| store.session(id).map(|session| session.member.clone()));
        Self::write(
            Kind::Session,
            member.unwrap_or_else(|| own_member.to_owned()),
        )
    }
}

impl Principal {
    /// Checks that this principal may acquire a lock with a session. The lock restricts who can end
    /// the session, so this needs the same permission as a renewal.
    ///
    /// # Errors
    /// The outer error if the session cannot be looked up, and the inner one if the permission is
    /// missing.
    pub async fn require_session(
        &self,
        kv: &ConsistentKv,
        id: SessionId,
        own_member: &str,
    ) -> Result<Result<(), Error>, ConsistentError> {
        if !self.is_restricted() {
            return Ok(Ok(()));
        }
        Ok(self.require(Box::pin(Need::renew_session(kv, id, own_member)).await?))
    }
}
