//! The changes to identities that an operator can sign.

use std::time::SystemTime;

use thane_core::identity::{self, Grant, PublicKey};
use thane_core::operator::checkpoint::Checkpoint;
use thane_core::operator::{Record, kind};
use thane_wire::wire;

use super::JoinToken;
use crate::Error;
use crate::access::{OperatorKey, Snapshot};
use crate::system::{random, unix_ms};

/// Returns whether a record is about member identities, rather than about the API's policies and
/// tokens.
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

    /// Permanently bans a member's key. A machine that has the member's join token can rejoin with
    /// a new key, unless the token is [closed](Self::close_token) too. `name` must be the member's
    /// name, or empty if that is unknown: a [checkpoint](crate::access::checkpoint) about
    /// identities forgets the ban once no join token admits the name.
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
        // Checkpoints rely on a revocation being later than the member's join token, whatever the
        // clocks were.
        let tokens = known
            .records()
            .iter()
            .filter(|token| Grant::of(token).is_some_and(|grant| grant.covers(name)))
            .filter(|token| known.trusts(token));
        let serial = self.next_serial(known, kind::REVOKED_MEMBER, key, now)?;
        identity::revoke_member(
            &self.signing,
            key,
            name,
            tokens.map(Record::serial).fold(serial, u64::max),
        )
    }

    /// Permanently closes a join token. Of the members that joined with it, only those with these
    /// names and keys stay valid, so the list must cover all cells.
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

    /// Like [`Self::close_token`], but the signed messages of these former members stay valid,
    /// although the members cannot return.
    /// [`Identities::publishers`](super::Identities::publishers) lists them for one cell.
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

    /// Like [`Self::close_token_keeping_messages`], for any number of members. Above 8,000, the
    /// result is several records.
    ///
    /// # Errors
    /// If `known` does not trust this key.
    pub fn close_token_in_parts<'a>(
        &self,
        known: &Snapshot,
        token: &PublicKey,
        members: impl IntoIterator<Item = (&'a str, &'a PublicKey)>,
        publishers: impl IntoIterator<Item = (&'a str, &'a PublicKey)>,
        now: SystemTime,
    ) -> Result<Vec<Record>, Error> {
        // An interrupted attempt may have left parts behind.
        let parts = known
            .records()
            .iter()
            .filter(|it| it.kind() == kind::CLOSED_TOKEN && it.id().starts_with(token));
        let first = self.next_serial(known, kind::CLOSED_TOKEN, token, now)?;
        let serial = parts
            .map(|part| part.serial().saturating_add(1))
            .fold(first, u64::max);
        identity::close_token_in_parts(&self.signing, token, members, publishers, serial)
    }

    /// Declares whether the members of a join token are [short-lived](Grant::is_short_lived).
    ///
    /// # Errors
    /// If no member has used the token, or `known` does not trust this key.
    pub fn set_short_lived(
        &self,
        known: &Snapshot,
        token: &PublicKey,
        is_short_lived: bool,
    ) -> Result<Record, Error> {
        let found = known
            .records()
            .iter()
            .find(|it| it.kind() == kind::JOIN_TOKEN && it.id()[..] == *token);
        // A compromised agent could otherwise have any grant signed.
        let found =
            found.filter(|it| *it.signer() == self.public_key().0 && it.has_valid_signature());
        let Some((record, grant)) = found.and_then(|record| Some((record, Grant::of(record)?)))
        else {
            return Err(Error::not_found(
                "no member has joined with this token, or another operator key has signed it",
            ));
        };
        // Checkpoints compare this serial with those of revocations, so it must stay close to the
        // token's creation.
        let serial = record.serial().saturating_add(1);
        self.signing.sign(
            kind::JOIN_TOKEN,
            token,
            serial,
            &wire::encode(&grant.short_lived(is_short_lived)),
        )
    }
}
