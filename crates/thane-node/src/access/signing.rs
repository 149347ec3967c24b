//! The changes that an operator can make. Each is checked against a [`Snapshot`], and results in
//! signed records.

use std::fmt;
use std::time::{Duration, SystemTime};

use thane_core::milliseconds;
use thane_core::operator::bodies::{
    POLICIES_MAX, PolicyBody, RevocationBody, TokenBody, last_expiry,
};
use thane_core::operator::checkpoint::{Checkpoint, Plan};
use thane_core::operator::{Record, kind};
use thane_wire::CollectExt;
use thane_wire::wire::{self, Wire};

use super::keys::OperatorKey;
use super::rules::{BUILT_IN_POLICIES, Rules};
use super::snapshot::{Snapshot, TokenId, hex};
use crate::Error;
use crate::system::{random, unix_ms};

/// Minimum length of a token's secret. Its hash is replicated, so it must be too long to guess.
pub const SECRET_CHARS_MIN: usize = 32;
const SECRET_CHARS_MAX: usize = 512;
const NAME_CHARS_MAX: usize = 128;
/// The audit log uses these names for callers without a named token.
const RESERVED_TOKEN_NAMES: [&str; 3] = ["root", "anonymous", "dns"];

/// A token to create.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewToken {
    /// Its name, which is unique among the valid tokens.
    pub name: String,
    /// The names of its policies.
    pub policies: Vec<String>,
    /// The secret that clients present.
    pub secret: String,
    /// How long it is valid. With `None` it never expires.
    pub ttl: Option<Duration>,
}

impl NewToken {
    /// Describes a token that never expires, with a secret of 256 random bits.
    ///
    /// # Errors
    /// If the operating system provides no randomness.
    pub fn generate(
        name: impl Into<String>,
        policies: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, Error> {
        let policies = policies.into_iter().map(Into::into).collect();
        Ok(Self {
            name: name.into(),
            policies,
            secret: hex(&random::<32>()?),
            ttl: None,
        })
    }

    fn validate(&self) -> Result<(), Error> {
        validate_name("token", &self.name)?;
        self.policies
            .iter()
            .try_for_each(|policy| validate_name("policy", policy))?;
        let name = &self.name;
        let policies = self.policies.len();
        let length = self.secret.len();
        let problem = if RESERVED_TOKEN_NAMES.contains(&name.as_str()) {
            format!("the token name {name:?} is reserved; choose another name")
        } else if policies > POLICIES_MAX {
            format!("the token has {policies} policies, but the maximum is {POLICIES_MAX}")
        } else if !self.secret.bytes().all(|byte| byte.is_ascii_graphic()) {
            "the secret must consist of printable ASCII characters, without spaces".to_owned()
        } else if !(SECRET_CHARS_MIN..=SECRET_CHARS_MAX).contains(&length) {
            format!(
                "the secret has {length} characters, but must have {SECRET_CHARS_MIN} to \
                 {SECRET_CHARS_MAX}"
            )
        } else if self.ttl.is_some_and(|ttl| ttl.is_zero()) {
            "the TTL of a token must be positive".to_owned()
        } else {
            return Ok(());
        };
        Err(Error::invalid(problem))
    }
}

/// Hides the secret from logs.
impl fmt::Debug for NewToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            name,
            policies,
            ttl,
            ..
        } = self;
        f.debug_struct("NewToken")
            .field("name", name)
            .field("policies", policies)
            .field("ttl", ttl)
            .finish_non_exhaustive()
    }
}

impl OperatorKey {
    /// Creates or replaces a policy.
    ///
    /// # Errors
    /// If the name is invalid or that of a built-in policy, or the rules are too large. Like every
    /// change, it also fails if `known` does not trust this key.
    pub fn set_policy(
        &self,
        known: &Snapshot,
        name: &str,
        rules: &Rules,
        now: SystemTime,
    ) -> Result<Record, Error> {
        validate_own_policy(name)?;
        self.sign(
            known,
            kind::POLICY,
            name.as_bytes(),
            &PolicyBody {
                rules: Some(rules.encode().into()),
            },
            now,
        )
    }

    /// Deletes a policy. Its tokens stay valid, and keep what their other policies grant.
    ///
    /// # Errors
    /// If the policy is built in, or unknown.
    pub fn delete_policy(
        &self,
        known: &Snapshot,
        name: &str,
        now: SystemTime,
    ) -> Result<Record, Error> {
        validate_own_policy(name)?;
        if find(known, kind::POLICY, name.as_bytes()).is_none() {
            return Err(Error::not_found(format!(
                "there is no policy named {name:?}"
            )));
        }
        self.sign(
            known,
            kind::POLICY,
            name.as_bytes(),
            &PolicyBody { rules: None },
            now,
        )
    }

    /// Creates a token. If one with the same name and secret exists, this replaces its policies and
    /// expiry.
    ///
    /// # Errors
    /// If the token is invalid, its secret was revoked, or another valid token has its name or
    /// secret.
    pub fn create_token(
        &self,
        known: &Snapshot,
        token: &NewToken,
        now: SystemTime,
    ) -> Result<Record, Error> {
        token.validate()?;
        let id = TokenId::of(&token.secret);
        let name = &token.name;
        if known.revoked().any(|(revoked, _)| revoked == id) {
            return Err(Error::conflict(
                "this secret has been revoked, which is permanent; use a new secret",
            ));
        }
        for other in known.tokens().filter(|other| !other.is_expired(now)) {
            if other.id == id && other.name != *name {
                return Err(Error::conflict(format!(
                    "the token {:?} already has this secret",
                    other.name
                )));
            }
            if other.id != id && other.name == *name {
                return Err(Error::conflict(format!(
                    "a token named {name:?} already exists with another secret; revoke it first, \
                     or choose another name"
                )));
            }
        }
        let mut policies = token.policies.clone();
        policies.sort_unstable();
        policies.dedup();
        let expires = token
            .ttl
            .map(|ttl| unix_ms(now).saturating_add(milliseconds(ttl)));
        let body = TokenBody {
            name: name.clone(),
            policies,
            expires,
        };
        // If this version were forgotten before an earlier one expires, a member that returns would
        // revive that one.
        match find(known, kind::TOKEN, &id.0)
            .map(last_expiry)
            .filter(|earlier| *earlier > expires.unwrap_or(u64::MAX))
        {
            Some(earlier) => self.sign(known, kind::TOKEN, &id.0, &(body, earlier), now),
            None => self.sign(known, kind::TOKEN, &id.0, &body, now),
        }
    }

    /// Permanently revokes every token with this name. There can be several: expired ones, and ones
    /// that were created on both sides of a partition. Repeating a revocation is harmless.
    ///
    /// # Errors
    /// If no known token has this name.
    pub fn revoke_token(
        &self,
        known: &Snapshot,
        name: &str,
        now: SystemTime,
    ) -> Result<Vec<Record>, Error> {
        let named = |kind| {
            known
                .records()
                .iter()
                .filter(move |record| record.kind() == kind && Snapshot::name_in(record) == name)
        };
        let mut targets: Vec<_> = named(kind::TOKEN).collect();
        if targets.is_empty() {
            targets.extend(named(kind::REVOKED_TOKEN));
        }
        if targets.is_empty() {
            return Err(Error::not_found(format!(
                "there is no token named {name:?}"
            )));
        }
        targets
            .into_iter()
            .map(|token| self.revoke(known, token, now))
            .collect()
    }

    /// Replaces every token with this name by a token with a new secret. Returns the new token's
    /// record first.
    ///
    /// # Errors
    /// If the token is invalid.
    pub fn rotate_token(
        &self,
        known: &Snapshot,
        token: &NewToken,
        now: SystemTime,
    ) -> Result<Vec<Record>, Error> {
        let (replaced, others): (Vec<_>, _) = known
            .records()
            .iter()
            .cloned()
            .partition(|it| it.kind() == kind::TOKEN && Snapshot::name_in(it) == token.name);
        let created = self.create_token(&Snapshot::new(known.keys().to_vec(), others), token, now);
        [created]
            .into_iter()
            .chain(replaced.iter().map(|it| self.revoke(known, it, now)))
            .collect()
    }

    /// The revocation never expires, because a site that is cut off may have extended the token.
    fn revoke(&self, known: &Snapshot, token: &Record, now: SystemTime) -> Result<Record, Error> {
        let body = RevocationBody {
            name: Snapshot::name_in(token),
        };
        self.sign(known, kind::REVOKED_TOKEN, token.id(), &body, now)
    }

    /// Signs every record that is in effect and has another signer, so that the other signers' keys
    /// can be removed.
    ///
    /// Each record's serial number increases by just one. A later change that `known` is still
    /// missing therefore wins over the re-signed record.
    ///
    /// # Errors
    /// If a record's present signature is invalid.
    pub fn resign(&self, known: &Snapshot) -> Result<Vec<Record>, Error> {
        self.ensure_trusted(known)?;
        let in_effect = known
            .records()
            .iter()
            .filter(|record| known.is_in_effect(record));
        let resign = |record: &Record| {
            if !record.has_valid_signature() {
                return Err(Error::invalid(format!(
                    "the {} {:?} has an invalid signature; do not trust the member that it came \
                     from",
                    record.kind(),
                    Snapshot::name_in(record)
                )));
            }
            self.signing.sign(
                record.kind(),
                record.id(),
                record.serial().saturating_add(1),
                record.body(),
            )
        };
        in_effect
            .filter(|record| *record.signer() != self.public_key().0)
            .map(resign)
            .collect()
    }

    /// Signs the checkpoints of a [plan](Snapshot::plan_checkpoint). There are none if the plan
    /// forgets nothing.
    ///
    /// # Errors
    /// If so many records stay that their list does not fit, or a record to forget is forged.
    pub fn sign_checkpoint(&self, known: &Snapshot, plan: &Plan) -> Result<Vec<Record>, Error> {
        self.ensure_trusted(known)?;
        plan.sign(&self.signing)
    }

    fn sign(
        &self,
        known: &Snapshot,
        kind: &str,
        id: &[u8],
        body: &impl Wire,
        now: SystemTime,
    ) -> Result<Record, Error> {
        self.signing.sign(
            kind,
            id,
            self.next_serial(known, kind, id, now)?,
            &wire::encode(body),
        )
    }

    /// Returns the serial number that a new version of a record needs in order to replace the known
    /// version. Even with a slow clock, it is after every checkpoint's horizon, and a revocation is
    /// later than its token. A checkpoint that forgets the revocation therefore also keeps the
    /// token out.
    pub(crate) fn next_serial(
        &self,
        known: &Snapshot,
        kind: &str,
        id: &[u8],
        now: SystemTime,
    ) -> Result<u64, Error> {
        self.ensure_trusted(known)?;
        let token = (kind == kind::REVOKED_TOKEN)
            .then(|| find(known, kind::TOKEN, id))
            .flatten();
        let replaced = find(known, kind, id).or(token);
        let replaced =
            replaced.filter(|record| known.trusts(record) || record.has_plausible_serial());
        let own = self.public_key().0;
        let trusted = known.keys().iter().map(|key| key.0).collect_set();
        let horizons = known
            .checkpoints()
            .iter()
            .filter(|it| it.binds(&own, &trusted))
            .map(Checkpoint::horizon);
        let latest = horizons.chain(replaced.map(Record::serial)).max();
        Ok(unix_ms(now).max(latest.map_or(0, |serial| serial.saturating_add(1))))
    }

    fn ensure_trusted(&self, known: &Snapshot) -> Result<(), Error> {
        let public = self.public_key();
        if known.keys().contains(&public) {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "the agent does not trust this operator key; add its public key {public} to \
             operator_public_keys, and reload"
        )))
    }
}

fn find<'a>(known: &'a Snapshot, kind: &str, id: &[u8]) -> Option<&'a Record> {
    known
        .records()
        .iter()
        .find(|record| record.kind() == kind && record.id() == id)
}

fn validate_own_policy(name: &str) -> Result<(), Error> {
    if BUILT_IN_POLICIES.contains(&name) {
        return Err(Error::invalid(format!(
            "the policy {name:?} is built in, and cannot be changed"
        )));
    }
    validate_name("policy", name)
}

fn validate_name(what: &str, name: &str) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:@/".contains(&byte);
    if (1..=NAME_CHARS_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "invalid {what} name {name:?}: use 1 to {NAME_CHARS_MAX} letters, digits and the \
         characters - _ . : @ /"
    )))
}

#[cfg(test)]
mod tests;
