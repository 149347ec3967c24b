//! The permissions that sessions and locks require.

use super::queue::protected_key;
use super::{ConsistentError, ConsistentKv, SessionId, SessionState};
use crate::Error;
use crate::access::{Kind, Need, Principal};

/// The needs of requests that name a session by its ID.
impl Need<'static> {
    /// Permission to renew a session, or to acquire a lock with it: `session` write on its member.
    /// An unknown session is treated as belonging to `own_member`.
    ///
    /// # Errors
    /// If the local replica does not have the session, and the voters cannot be asked.
    pub async fn renew_session(
        kv: &ConsistentKv,
        id: SessionId,
        own_member: &str,
    ) -> Result<Self, ConsistentError> {
        let mut member = kv.read(|store| Some(store.cached_session(id)?.member.clone()));
        if member.is_none() {
            member = kv.look_up(id).await?.map(|it| it.holdings.session.member);
        }
        let member = member.unwrap_or_else(|| own_member.to_owned());
        Ok(Self::write(Kind::Session, member).routine())
    }

    /// Permission to end a session: `session` write on its member, and `key` write on every lock
    /// that it holds or waits for.
    ///
    /// # Errors
    /// If the voters cannot be asked.
    pub async fn end_session(
        kv: &ConsistentKv,
        id: SessionId,
        own_member: &str,
    ) -> Result<Vec<Self>, ConsistentError> {
        let Some(SessionState { holdings, .. }) = kv.look_up(id).await? else {
            return Ok(vec![Self::write(Kind::Session, own_member.to_owned())]);
        };
        let mut needs = vec![Self::write(Kind::Session, holdings.session.member)];
        let locks = holdings.locks.iter().map(|(key, _)| protected_key(key, id));
        needs.extend(locks.map(|key| Self::write(Kind::Key, key.to_owned())));
        Ok(needs)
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
