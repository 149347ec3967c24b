//! The policies and tokens that a set of records defines.

use std::collections::{BTreeMap, HashMap};
use std::fmt::{self, Write as _};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use thane_core::identity::Grant;
use thane_core::operator::bodies::{PolicyBody, RevocationBody, TokenBody};
use thane_core::operator::checkpoint::{Checkpoint, Plan, Scope};
use thane_core::operator::{Record, kind};
use thane_wire::wire;

use super::keys::OperatorPublicKey;
use super::rules::{BUILT_IN_POLICIES, Rules};
use crate::system::unix_ms;

/// The SHA-256 of a token's secret. The secret itself is stored nowhere.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenId(pub [u8; 32]);

impl TokenId {
    /// Returns the ID of the token with this secret. Surrounding whitespace, such as a file's last
    /// newline, is ignored.
    pub fn of(secret: &str) -> Self {
        Self(sha256(secret.trim().as_bytes()))
    }

    /// Returns a public identifier in the form of a UUID, like Consul's accessor IDs.
    pub fn accessor_id(&self) -> String {
        let hash = sha256(&self.0);
        [0..4, 4..6, 6..8, 8..10, 10..16]
            .map(|group| hex(&hash[group]))
            .join("-")
    }

    fn of_record(record: &Record) -> Option<Self> {
        record.id()[..].try_into().ok().map(Self)
    }
}

impl fmt::Debug for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenId({})", self.accessor_id())
    }
}

/// A token that has not been revoked.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Token {
    /// The hash of its secret.
    pub id: TokenId,
    /// The name that the operator gave it.
    pub name: String,
    /// The names of its policies. A policy that does not exist grants nothing.
    pub policies: Vec<String>,
    /// When it stops being valid.
    pub expires: Option<SystemTime>,
    /// When it was signed, according to the signer's clock.
    pub signed: SystemTime,
    /// The merged rules of its policies.
    pub rules: Arc<Rules>,
}

impl Token {
    /// Returns whether the token has expired at this time.
    pub fn is_expired(&self, now: SystemTime) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }
}

/// An immutable view of all policies and tokens.
#[derive(Debug)]
pub struct Snapshot {
    keys: Vec<OperatorPublicKey>,
    records: Vec<Record>,
    policies: BTreeMap<String, Arc<Rules>>,
    tokens: HashMap<TokenId, Arc<Token>>,
    /// The name of each revoked token.
    revoked: HashMap<TokenId, String>,
    checkpoints: Vec<Checkpoint>,
    pub(super) removals: u64,
}

impl Snapshot {
    /// Interprets the [keys](Snapshot::keys) and [records](Snapshot::records) of a member, for
    /// example in a client that has fetched them. It does not verify signatures.
    pub fn new(keys: Vec<OperatorPublicKey>, records: Vec<Record>) -> Self {
        let mut snapshot = Self {
            checkpoints: records.iter().filter_map(Checkpoint::of).collect(),
            removals: 0,
            keys,
            records,
            policies: BTreeMap::new(),
            tokens: HashMap::new(),
            revoked: HashMap::new(),
        };
        let (policies, unusable) = snapshot.read_policies();
        snapshot.policies = policies;
        snapshot.revoked = snapshot
            .in_effect(kind::REVOKED_TOKEN)
            .filter_map(read_revocation)
            .collect();
        snapshot.tokens = snapshot.read_tokens(&unusable);
        snapshot
    }

    /// Returns the token with this secret, unless it is unknown, expired or revoked.
    pub fn token(&self, secret: &str, now: SystemTime) -> Option<&Arc<Token>> {
        self.token_by_id(&TokenId::of(secret), now)
    }

    /// Like [`Snapshot::token`], for a secret that has been hashed already.
    pub fn token_by_id(&self, id: &TokenId, now: SystemTime) -> Option<&Arc<Token>> {
        self.tokens.get(id).filter(|token| !token.is_expired(now))
    }

    /// Returns whether this token exists, even if it is expired or revoked.
    pub fn knows(&self, id: &TokenId) -> bool {
        self.tokens.contains_key(id) || self.revoked.contains_key(id)
    }

    /// Returns the rules of a policy, which may be a built-in one.
    pub fn policy(&self, name: &str) -> Option<&Arc<Rules>> {
        self.policies.get(name)
    }

    /// Returns all policies, including the built-in ones, sorted by name.
    pub fn policies(&self) -> impl Iterator<Item = (&str, &Arc<Rules>)> {
        self.policies
            .iter()
            .map(|(name, rules)| (name.as_str(), rules))
    }

    /// Returns the tokens that have not been revoked, including expired ones, in no particular
    /// order.
    pub fn tokens(&self) -> impl Iterator<Item = &Arc<Token>> {
        self.tokens.values()
    }

    /// Returns the ID and name of each revoked token, in no particular order.
    pub fn revoked(&self) -> impl Iterator<Item = (TokenId, &str)> {
        self.revoked.iter().map(|(id, name)| (*id, name.as_str()))
    }

    /// Returns the operator keys that the member trusts.
    pub fn keys(&self) -> &[OperatorPublicKey] {
        &self.keys
    }

    /// Returns every stored record, including those of unknown kinds and of keys that are no longer
    /// trusted.
    pub fn records(&self) -> &[Record] {
        &self.records
    }

    /// Returns a number that increases whenever a checkpoint removes some of the member's
    /// [records](Self::records), and so moves the others to earlier positions.
    pub fn removals(&self) -> u64 {
        self.removals
    }

    /// Returns the member's checkpoints.
    pub fn checkpoints(&self) -> &[Checkpoint] {
        &self.checkpoints
    }

    /// Plans checkpoints for the records that were signed before `cutoff`, which is usually the
    /// [`RETENTION`](super::checkpoint::RETENTION) before the present. To retire join tokens, the
    /// member must have all of those records: any that it is missing are dropped from the cluster.
    pub fn plan_checkpoint(&self, scope: Scope<'_>, cutoff: SystemTime) -> Plan {
        let keys: Vec<_> = self.keys.iter().map(|key| key.0).collect();
        Plan::new(&keys, &self.records, scope, unix_ms(cutoff))
    }

    /// Returns whether the member trusts the key that has signed this record.
    pub fn trusts(&self, record: &Record) -> bool {
        self.keys.contains(&OperatorPublicKey(*record.signer()))
    }

    /// Describes the records whose key is no longer trusted, each as `policy "web"`.
    pub fn untrusted(&self) -> impl Iterator<Item = String> {
        let untrusted = self.records.iter().filter(|record| !self.trusts(record));
        untrusted.map(|record| format!("{} {:?}", record.kind(), Self::name_in(record)))
    }

    /// Returns whether a stored record is in effect. A revocation stays in effect even if its key
    /// is no longer trusted.
    pub fn is_in_effect(&self, record: &Record) -> bool {
        record.is_revocation() || self.trusts(record)
    }

    /// Returns a display name for a record: the name of its policy or token, the member names that
    /// its join token covers, or else its ID in hexadecimal.
    pub fn name_in(record: &Record) -> String {
        let name = match record.kind() {
            kind::POLICY => String::from_utf8(record.id().to_vec()).ok(),
            kind::TOKEN => wire::decode(record.body())
                .ok()
                .map(|TokenBody { name, .. }| name),
            kind::REVOKED_TOKEN => read_revocation(record).map(|(_, name)| name),
            kind::JOIN_TOKEN => Grant::of(record).map(|grant| grant.names().to_owned()),
            _ => None,
        };
        name.unwrap_or_else(|| hex(record.id()))
    }

    fn in_effect(&self, kind: &'static str) -> impl Iterator<Item = &Record> {
        let of_kind = self
            .records
            .iter()
            .filter(move |record| record.kind() == kind);
        of_kind.filter(|record| self.is_in_effect(record))
    }

    /// Returns the policies, and the names of those that cannot be used: their key is no longer
    /// trusted, or this release cannot decode them.
    fn read_policies(&self) -> (BTreeMap<String, Arc<Rules>>, Vec<String>) {
        let mut policies = BTreeMap::new();
        let mut unusable = Vec::new();
        for record in self
            .records
            .iter()
            .filter(|record| record.kind() == kind::POLICY)
        {
            let name = Self::name_in(record);
            let body = wire::decode::<PolicyBody>(record.body());
            match body.map(|body| body.rules.map(|rules| Rules::decode(&rules))) {
                Ok(Some(Ok(rules))) if self.trusts(record) => {
                    _ = policies.insert(name, Arc::new(rules));
                }
                Ok(None) => {}
                Ok(Some(_)) | Err(_) => unusable.push(name),
            }
        }
        let built_in = |name: &str| Some((name.to_owned(), Arc::new(Rules::built_in(name)?)));
        policies.extend(BUILT_IN_POLICIES.into_iter().filter_map(built_in));
        (policies, unusable)
    }

    fn read_tokens(&self, unusable: &[String]) -> HashMap<TokenId, Arc<Token>> {
        // Many tokens have the same policies, and share their merged rules.
        let mut merged = HashMap::new();
        let read = |record: &Record| {
            let id = TokenId::of_record(record).filter(|id| !self.revoked.contains_key(id))?;
            let TokenBody {
                name,
                policies,
                expires,
            } = wire::decode(record.body()).ok()?;
            let expires = expires.and_then(time_at);
            let signed = time_at(record.serial()).unwrap_or(SystemTime::UNIX_EPOCH);
            let rules = merged
                .entry(policies.clone())
                .or_insert_with(|| self.merge(&policies, unusable));
            Some((
                id,
                Arc::new(Token {
                    id,
                    name,
                    policies,
                    expires,
                    signed,
                    rules: Arc::clone(rules),
                }),
            ))
        };
        self.in_effect(kind::TOKEN).filter_map(read).collect()
    }

    fn merge(&self, policies: &[String], unusable: &[String]) -> Arc<Rules> {
        // An unusable policy may deny what the others grant.
        if policies.iter().any(|name| unusable.contains(name)) {
            return Arc::default();
        }
        Arc::new(
            policies
                .iter()
                .filter_map(|name| self.policy(name))
                .flat_map(|rules| rules.iter().cloned())
                .collect(),
        )
    }
}

fn time_at(unix_ms: u64) -> Option<SystemTime> {
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(unix_ms))
}

/// A revocation counts even if its body is unreadable.
fn read_revocation(record: &Record) -> Option<(TokenId, String)> {
    let name = wire::decode(record.body()).map_or_default(|RevocationBody { name }| name);
    Some((TokenId::of_record(record)?, name))
}

pub(super) fn sha256(bytes: &[u8]) -> [u8; 32] {
    thane_wire::crypto::sha256(bytes)
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        _ = write!(text, "{byte:02x}");
        text
    })
}
