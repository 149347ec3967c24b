//! The operator's records about members, indexed for checking credentials.

use std::collections::{BTreeMap, BTreeSet};

use thane_wire::CollectExt;
use thane_wire::secure::Refusal;

use super::checkpoint::Checkpoint;
use super::credential::{AdmissionGrant, TokenRecord};
use super::grant::{Admitted, Role, member_hash, spares};
use super::record::{Record, kind};
use super::signature::PublicKey;

/// The kinds of records that a [`Directory`] holds.
#[cfg(feature = "layers")]
pub(crate) const KINDS: [&str; 3] = [kind::REVOKED_MEMBER, kind::CLOSED_TOKEN, kind::JOIN_TOKEN];

/// The join tokens and revocations that are in effect. Their signatures have been verified.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    operators: BTreeSet<PublicKey>,
    /// Only the tokens that a trusted key has signed.
    tokens: BTreeMap<PublicKey, TokenRecord>,
    /// The names of the `tokens` with the role `voter`, in lowercase, because DNS ignores case.
    voters: BTreeSet<String>,
    /// Revocations stay in effect even if their operator key is removed.
    revoked: BTreeMap<PublicKey, Record>,
    /// By token, and by part if the token was closed in parts.
    closed: BTreeMap<PublicKey, BTreeMap<Option<u8>, Record>>,
    /// The checkpoints about identities.
    checkpoints: Vec<Checkpoint>,
    digest: u64,
    revision: u64,
}

/// The members that a set of verified records shuts out.
#[derive(Debug)]
pub struct Bans(Directory);

impl Bans {
    /// Indexes the revoked members and closed tokens among these records.
    pub fn of(records: &[Record]) -> Self {
        let mut directory = Directory::default();
        for record in records {
            directory.store(record);
        }
        Self(directory)
    }

    /// Returns whether the member is revoked, or its token was closed without it.
    pub fn exclude(&self, member: &Admitted) -> bool {
        let admission = AdmissionGrant {
            key: member.key,
            token: member.token,
            signature: [0; 64],
        };
        self.0.ban(&member.name, &admission).is_some()
    }
}

impl Directory {
    /// Returns the role of a member whose admission has a valid signature.
    pub(crate) fn role(&self, name: &str, admission: &AdmissionGrant) -> Result<Role, Refusal> {
        if let Some(reason) = self.ban(name, admission) {
            return Err(reason);
        }
        let grant = &self
            .tokens
            .get(&admission.token)
            .ok_or(Refusal::UnknownToken)?
            .grant;
        let is_reserved =
            grant.excludes_voters() && self.voters.contains(&name.to_ascii_lowercase());
        if grant.covers(name) && !is_reserved {
            Ok(grant.role())
        } else {
            Err(Refusal::NameNotCovered)
        }
    }

    /// Returns whether the messages of a member whose admission has a valid signature still count.
    /// A closed token must list its former members, because a thief can still use it to create any
    /// number of new identities.
    #[cfg(feature = "layers")]
    pub(crate) fn accepts_messages_of(&self, name: &str, admission: &AdmissionGrant) -> bool {
        let AdmissionGrant { key, token, .. } = admission;
        match self.role(name, admission) {
            Err(Refusal::TokenClosed) => {
                self.is_closed(token)
                    && self
                        .tokens
                        .get(token)
                        .is_some_and(|token| token.grant.covers(name))
                    && self.is_spared(token, &super::grant::publisher_hash(name, key))
            }
            verdict => verdict.is_ok(),
        }
    }

    /// Returns the reason if the operator has banned this member.
    pub(crate) fn ban(
        &self,
        name: &str,
        AdmissionGrant { key, token, .. }: &AdmissionGrant,
    ) -> Option<Refusal> {
        if self.revoked.contains_key(key) {
            return Some(Refusal::Revoked);
        }
        let is_closed =
            self.closed.contains_key(token) && !self.is_spared(token, &member_hash(name, key));
        is_closed.then_some(Refusal::TokenClosed)
    }

    fn is_spared(&self, token: &PublicKey, hash: &[u8; 32]) -> bool {
        let Some(parts) = self.closed.get(token) else {
            return true;
        };
        [None, Some(hash[0])]
            .iter()
            .filter_map(|part| parts.get(part))
            .all(|closed| spares(closed, hash))
    }

    /// Returns whether a token is closed, in one record or in all of its parts.
    pub(crate) fn is_closed(&self, token: &PublicKey) -> bool {
        self.closed
            .get(token)
            .is_some_and(|parts| parts.contains_key(&None) || parts.len() > u8::MAX.into())
    }

    /// Adds the record that a member has presented, unless its token is known. A known record wins,
    /// because the operator may have signed it again with a new key.
    pub(crate) fn offer(&mut self, token: &TokenRecord) -> Result<(), Refusal> {
        if self.tokens.contains_key(&token.id) {
            Ok(())
        } else if !self.operators.contains(token.record.signer()) {
            Err(Refusal::UntrustedOperator)
        } else if !token.record.has_valid_signature() {
            Err(Refusal::Forged)
        } else if self.is_retired(token) {
            Err(Refusal::TokenClosed)
        } else {
            self.tokens.insert(token.id, token.clone());
            self.changed();
            Ok(())
        }
    }

    /// Returns whether a checkpoint has retired this join token.
    pub(crate) fn is_retired(&self, token: &TokenRecord) -> bool {
        self.checkpoints
            .iter()
            .any(|checkpoint| checkpoint.forgets(&token.record, &self.operators))
    }

    /// Catches up with the replicated records, whose signatures have been verified.
    #[cfg(feature = "layers")]
    pub(crate) fn update<'a>(
        &mut self,
        operators: &BTreeSet<PublicKey>,
        checkpoints: &[Checkpoint],
        records: impl Iterator<Item = &'a Record>,
    ) {
        let checkpoints: Vec<_> = checkpoints
            .iter()
            .filter(|it| it.is_about_identities())
            .cloned()
            .collect();
        let mut is_changed = self.operators != *operators || self.checkpoints != checkpoints;
        if is_changed {
            self.operators.clone_from(operators);
            let stays =
                |record: &Record| !checkpoints.iter().any(|it| it.forgets(record, operators));
            self.tokens.retain(|_, token| {
                operators.contains(token.record.signer()) && stays(&token.record)
            });
            self.revoked.retain(|_, record| stays(record));
            self.closed.retain(|_, parts| {
                parts.retain(|_, record| stays(record));
                !parts.is_empty()
            });
            self.checkpoints = checkpoints;
        }
        for record in records {
            is_changed |= self.store(record);
        }
        if is_changed {
            self.changed();
        }
    }

    /// Returns whether the record is new.
    fn store(&mut self, record: &Record) -> bool {
        let Some((&id, part)) = record.id().split_first_chunk() else {
            return false;
        };
        let replaced = match (record.kind(), part) {
            (kind::REVOKED_MEMBER, []) => self.revoked.insert(id, record.clone()),
            (kind::CLOSED_TOKEN, [] | [_]) => self
                .closed
                .entry(id)
                .or_default()
                .insert(part.first().copied(), record.clone()),
            (kind::JOIN_TOKEN, []) if self.operators.contains(record.signer()) => {
                if self
                    .tokens
                    .get(&id)
                    .is_some_and(|known| known.record == *record)
                {
                    return false;
                }
                let Some(token) = TokenRecord::of(record) else {
                    return self.tokens.remove(&id).is_some();
                };
                self.tokens.insert(id, token);
                return true;
            }
            _ => return false,
        };
        replaced.as_ref() != Some(record)
    }

    fn changed(&mut self) {
        self.revision += 1;
        let voters = self
            .tokens()
            .map(|token| &token.grant)
            .filter(|grant| grant.role() == Role::Voter);
        self.voters = voters
            .map(|grant| grant.names().to_ascii_lowercase())
            .collect_set();
        self.digest = self
            .records()
            .map(|record| u128::from_be_bytes(record.fingerprint()) as u64)
            .fold(0, u64::wrapping_add);
    }

    /// The records that other members would accept, with the checkpoints and revocations first.
    pub(crate) fn records(&self) -> impl Iterator<Item = &Record> {
        self.bans().chain(self.tokens().map(|token| &token.record))
    }

    /// The subset of [`Directory::records`] that shuts members out.
    pub(crate) fn bans(&self) -> impl Iterator<Item = &Record> {
        let checkpoints = self.checkpoints.iter().map(|checkpoint| &checkpoint.record);
        let closings = self.closed.values().flat_map(BTreeMap::values);
        let bans = checkpoints.chain(self.revoked.values()).chain(closings);
        bans.filter(|record| self.operators.contains(record.signer()))
    }

    /// A hash of [`Directory::records`].
    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    /// A number that increases with every change.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    pub(crate) fn token(&self, id: &PublicKey) -> Option<&TokenRecord> {
        self.tokens.get(id)
    }

    pub(crate) fn tokens(&self) -> impl Iterator<Item = &TokenRecord> {
        self.tokens.values()
    }

    pub(crate) fn revoked(&self) -> &BTreeMap<PublicKey, Record> {
        &self.revoked
    }

    pub(crate) fn closed(&self) -> impl Iterator<Item = &PublicKey> {
        self.closed.keys()
    }
}
