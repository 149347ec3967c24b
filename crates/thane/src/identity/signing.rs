//! The changes to identities that an operator can sign.

use std::time::SystemTime;

use thane_core::identity::{self, Grant, PublicKey};
use thane_core::operator::{Record, kind};

use super::JoinToken;
use crate::Error;
use crate::access::{OperatorKey, Snapshot, random, unix_ms};

/// Returns whether a record is about member identities, rather than about the API's policies and tokens.
pub fn is_identity_record(record: &Record) -> bool {
    [kind::JOIN_TOKEN, kind::REVOKED_MEMBER, kind::CLOSED_TOKEN].contains(&record.kind())
}

impl OperatorKey {
    /// Creates a join token. No member needs to know of it in advance.
    ///
    /// # Errors
    /// If the operating system provides no randomness.
    pub fn join_token(&self, grant: &Grant, now: SystemTime) -> Result<JoinToken, Error> {
        identity::JoinToken::new(&self.signing, random()?, grant, unix_ms(now)).map(JoinToken)
    }

    /// Permanently bans a member's key. `name` is only for display. A machine that has the member's join token can
    /// rejoin with a new key, unless the token is [closed](Self::close_token) too.
    ///
    /// # Errors
    /// If `known` does not trust this key.
    pub fn revoke_member(
        &self,
        known: &Snapshot,
        key: &PublicKey,
        name: &str,
        now: SystemTime,
    ) -> Result<Record, Error> {
        identity::revoke_member(
            &self.signing,
            key,
            name,
            self.next_serial(known, kind::REVOKED_MEMBER, key, now)?,
        )
    }

    /// Permanently closes a join token. Of the members that joined with it, only those with these names and keys stay
    /// valid, so the list must cover all cells.
    ///
    /// # Errors
    /// If `known` does not trust this key, or the members do not fit in one record.
    pub fn close_token<'a>(
        &self,
        known: &Snapshot,
        token: &PublicKey,
        members: impl IntoIterator<Item = (&'a str, &'a PublicKey)>,
        now: SystemTime,
    ) -> Result<Record, Error> {
        identity::close_token(
            &self.signing,
            token,
            members,
            self.next_serial(known, kind::CLOSED_TOKEN, token, now)?,
        )
    }
}
