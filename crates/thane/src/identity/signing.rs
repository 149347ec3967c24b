//! The changes to identities that an operator can sign.

use std::time::SystemTime;

use thane_core::identity::{self, Grant, PublicKey};
use thane_core::operator::checkpoint::Checkpoint;
use thane_core::operator::{Record, kind};

use super::JoinToken;
use crate::Error;
use crate::access::{OperatorKey, Snapshot};
use crate::system::{random, unix_ms};

/// Returns whether a record is about member identities, rather than about the API's policies and tokens.
pub fn is_identity_record(record: &Record) -> bool {
    [kind::JOIN_TOKEN, kind::REVOKED_MEMBER, kind::CLOSED_TOKEN].contains(&record.kind())
        || Checkpoint::of(record).is_some_and(|checkpoint| checkpoint.is_about_identities())
}

impl OperatorKey {
    /// Creates a join token. No member needs to know of it in advance.
    ///
    /// # Errors
    /// If the operating system provides no randomness.
    pub fn join_token(&self, grant: &Grant, now: SystemTime) -> Result<JoinToken, Error> {
        identity::JoinToken::new(&self.signing, random()?, grant, unix_ms(now)).map(JoinToken)
    }

    /// Permanently bans a member's key. A machine that has the member's join token can rejoin with a new key, unless
    /// the token is [closed](Self::close_token) too. `name` must be the member's name, or empty if that is unknown: a
    /// [checkpoint](crate::access::checkpoint) about identities forgets the ban once no join token admits the name.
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
        // Checkpoints rely on a revocation being later than the member's join token, whatever the clocks were.
        let admits = |token: &&Record| Grant::of(token).is_some_and(|grant| grant.covers(name));
        let tokens = known.records().iter().filter(admits).filter(|token| known.trusts(token));
        let serial = self.next_serial(known, kind::REVOKED_MEMBER, key, now)?;
        identity::revoke_member(&self.signing, key, name, tokens.map(Record::serial).fold(serial, u64::max))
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
        self.close_token_keeping_messages(known, token, members, [], now)
    }

    /// Like [`Self::close_token`], but the signed messages of these former members stay valid, although the members
    /// cannot return. [`Identities::publishers`](super::Identities::publishers) lists them for one cell.
    ///
    /// # Errors
    /// See [`Self::close_token`].
    pub fn close_token_keeping_messages<'a>(
        &self,
        known: &Snapshot,
        token: &PublicKey,
        members: impl IntoIterator<Item = (&'a str, &'a PublicKey)>,
        publishers: impl IntoIterator<Item = (&'a str, &'a PublicKey)>,
        now: SystemTime,
    ) -> Result<Record, Error> {
        let serial = self.next_serial(known, kind::CLOSED_TOKEN, token, now)?;
        identity::close_token_keeping_messages(&self.signing, token, members, publishers, serial)
    }
}
