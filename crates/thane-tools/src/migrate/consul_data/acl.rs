//! Policies and tokens: reading them from Consul, and signing them for Thane.

#[cfg(test)]
mod tests;
mod translate;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use thane::access::{BUILT_IN_POLICIES, NewToken, Record, Rules};
use thane::{CollectExt, Error};
use thane_api::client::Client;
use thane_cli::signed_change::{SignedChange, fetch};
use thane_term::goflags::Parsed;
use thane_term::output::{CommandResult, Failure};

use self::translate::{Token, Translation};
use super::consul::{Consul, or_default};
use super::copier::{Change, Copier, Item, Refusals, Target};
use super::http::escaped;
use super::merge::Digest;

const WHAT: &str = "copying policies and tokens";
/// The ID of the policy `global-management`.
const MANAGEMENT_POLICY: &str = "00000000-0000-0000-0000-000000000001";
/// The secret of Consul's anonymous token, which applies to requests that carry no token.
pub(super) const ANONYMOUS_SECRET: &str = "anonymous";

#[derive(Debug, Clone, Default, Deserialize)]
struct Link {
    #[serde(rename = "ID")]
    id: String,
}

/// A service identity, a node identity or a templated policy.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Identity {
    service_name: String,
    node_name: String,
    template_name: String,
    #[serde(deserialize_with = "or_default")]
    template_variables: BTreeMap<String, String>,
    /// The datacenters in which it applies. A node identity has exactly one.
    #[serde(deserialize_with = "or_default")]
    datacenters: Vec<String>,
    datacenter: String,
}

/// The sources of rules that a token and a role have in common.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Grants {
    #[serde(deserialize_with = "or_default")]
    policies: Vec<Link>,
    #[serde(deserialize_with = "or_default")]
    service_identities: Vec<Identity>,
    #[serde(deserialize_with = "or_default")]
    node_identities: Vec<Identity>,
    #[serde(deserialize_with = "or_default")]
    templated_policies: Vec<Identity>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ConsulToken {
    #[serde(rename = "AccessorID")]
    accessor: String,
    /// The aliases are the fields of a token before Consul 1.4.
    #[serde(rename = "SecretID", alias = "ID")]
    secret: String,
    #[serde(alias = "Name")]
    description: String,
    #[serde(flatten)]
    grants: Grants,
    #[serde(deserialize_with = "or_default")]
    roles: Vec<Link>,
    expiration_time: Option<String>,
    auth_method: String,
    local: bool,
    /// For a legacy token, `client` or `management`.
    r#type: String,
    /// The rules of a legacy token.
    rules: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Policy {
    name: String,
    rules: String,
    #[serde(deserialize_with = "or_default")]
    datacenters: Vec<String>,
}

/// Consul's tokens, with the policies and roles by their IDs.
#[derive(Default)]
pub(super) struct ConsulAcl {
    datacenter: String,
    allows_by_default: bool,
    policies: BTreeMap<String, Policy>,
    roles: BTreeMap<String, Grants>,
    tokens: Vec<ConsulToken>,
}

impl ConsulAcl {
    pub(super) fn fetch(consul: &mut Consul) -> Result<Self, Failure> {
        let mut acl = Self {
            datacenter: consul.datacenter.clone(),
            ..Self::default()
        };
        if consul.has_legacy_acls() {
            acl.tokens = consul.get("acl/list?consistent")?;
        } else {
            let policies: Vec<Link> = consul.get("acl/policies?consistent")?;
            acl.fetch_policies(consul, &policies)?;
            for listed in consul.get::<Vec<ConsulToken>>("acl/tokens?consistent")? {
                let token = acl.fetch_token(consul, listed)?;
                acl.tokens.extend(token);
            }
        }
        let anonymous = acl
            .tokens
            .iter()
            .find(|token| token.secret == ANONYMOUS_SECRET);
        let anonymous = anonymous.and_then(|token| Translation::new(&acl).merged_rules(token).ok());
        acl.allows_by_default = consul.allows_by_default(anonymous.as_ref())?;
        Ok(acl)
    }

    /// Completes a token from the list, and fetches its roles and policies. Returns `None` if the
    /// token has ended.
    fn fetch_token(
        &mut self,
        consul: &mut Consul,
        listed: ConsulToken,
    ) -> Result<Option<ConsulToken>, Failure> {
        // Only some Consul releases include secrets in the token list, and no release includes the
        // rules of legacy tokens. A legacy token has no accessor ID until it is upgraded.
        let is_complete = !listed.secret.is_empty() && !listed.grants.policies.is_empty();
        let path = format!("acl/token/{}?consistent", escaped(&listed.accessor));
        let token = if is_complete || listed.accessor.is_empty() {
            Some(listed)
        } else {
            consul.get_unless_deleted(&path)?
        };
        let Some(token) = token else { return Ok(None) };
        if self.fetch_links(consul, &token)? {
            return Ok(Some(token));
        }
        // A token is often deleted together with its policy. Without that policy, a copy could
        // grant more than the token ever did.
        let token: Option<ConsulToken> = consul.get_unless_deleted(&path)?;
        if let Some(token) = &token {
            self.fetch_links(consul, token)?;
        }
        Ok(token)
    }

    /// Returns the rules that a token has in Consul, apart from the default policy.
    pub(super) fn rules_of(token: &ConsulToken, consul: &mut Consul) -> Result<Rules, Failure> {
        let mut acl = Self {
            datacenter: consul.datacenter.clone(),
            ..Self::default()
        };
        acl.fetch_links(consul, token)?;
        Translation::new(&acl).merged_rules(token).map_err(|reason| {
            Failure::with_hint(
                format!("Nothing was copied, because it is unknown what this token may read: {reason}."),
                "Pass a token that has only the policy global-management.",
            )
        })
    }

    /// Fetches a token's roles and policies, and returns whether all of them still exist.
    fn fetch_links(&mut self, consul: &mut Consul, token: &ConsulToken) -> Result<bool, Failure> {
        let has_roles = fetch_missing(consul, "role", &token.roles, &mut self.roles)?;
        let policies: Vec<_> = self
            .grants_of(token)
            .flat_map(|grants| grants.policies.clone())
            .collect();
        Ok(self.fetch_policies(consul, &policies)? && has_roles)
    }

    fn fetch_policies(&mut self, consul: &mut Consul, links: &[Link]) -> Result<bool, Failure> {
        fetch_missing(
            consul,
            "policy",
            links.iter().filter(|link| link.id != MANAGEMENT_POLICY),
            &mut self.policies,
        )
    }

    fn grants_of<'a>(&'a self, token: &'a ConsulToken) -> impl Iterator<Item = &'a Grants> {
        [&token.grants].into_iter().chain(
            token
                .roles
                .iter()
                .filter_map(|role| self.roles.get(&role.id)),
        )
    }
}

/// Adds the linked roles or policies to `known`, and returns whether all of them still exist.
fn fetch_missing<'a, T: DeserializeOwned>(
    consul: &mut Consul,
    kind: &str,
    links: impl IntoIterator<Item = &'a Link>,
    known: &mut BTreeMap<String, T>,
) -> Result<bool, Failure> {
    let mut all_exist = true;
    for Link { id } in links {
        if !known.contains_key(id) {
            let item =
                consul.get_unless_deleted(&format!("acl/{kind}/{}?consistent", escaped(id)))?;
            all_exist &= item.is_some();
            known.extend(item.map(|item| (id.clone(), item)));
        }
    }
    Ok(all_exist)
}

impl ConsulAcl {
    /// The names of the policies and tokens to copy that Consul limits to some datacenters.
    pub(super) fn limited(&self) -> Vec<String> {
        Translation::new(self).limited()
    }
}

/// The operator records of the cluster.
pub(super) struct AclTarget<'a> {
    parsed: &'a Parsed,
    /// The single timestamp that decides which tokens have expired: in Consul, in Thane and during
    /// verification.
    now: SystemTime,
}

impl<'a> AclTarget<'a> {
    /// Checks that the agent trusts the operator key.
    pub(super) fn new(parsed: &'a Parsed) -> Result<Self, Failure> {
        let change = SignedChange::begin_edit(parsed, WHAT)?;
        let public_key = change.key.public_key();
        if !change.known.keys().contains(&public_key) {
            return Err(Failure::with_hint(
                "The agent does not trust this operator key.",
                format!(
                    "Add its public key {public_key} to operator_public_keys, and reload the \
                     agents."
                ),
            ));
        }
        // Records store times in milliseconds.
        let now = SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms(SystemTime::now()));
        Ok(Self { parsed, now })
    }

    /// Copies the policies, and then the tokens whose policies were copied. `root_token` is a
    /// secret that the agent already accepts.
    pub(super) fn copy(
        &self,
        copier: &mut Copier<'_>,
        acl: &ConsulAcl,
        root_token: &str,
    ) -> CommandResult {
        let (policies, mut tokens) = Translation::new(acl).finish(self.now, root_token);
        let missed = copier.copy(&Policies(self), &policies)?;
        translate::hold_back(&mut tokens, &missed);
        copier.copy(&Tokens(self), &tokens).map(drop)
    }

    /// Signs and submits the records that `sign` creates for the changes.
    fn submit<T>(
        &self,
        changes: &[Change<'_, T>],
        progress: &dyn Fn(usize),
        sign: impl Fn(&SignedChange, &Change<'_, T>) -> Result<Vec<Record>, Error>,
    ) -> Result<Refusals, Failure> {
        let mut refusals = Refusals::new();
        // Each record is checked against the records that are known, so deletions are submitted
        // before the rest is signed.
        for group in changes.chunk_by(|one, other| one.wanted.is_some() == other.wanted.is_some()) {
            let signer = SignedChange::begin(self.parsed, WHAT)?;
            let mut records = Vec::new();
            for (done, change) in group.iter().enumerate() {
                progress(done);
                match sign(&signer, change) {
                    Ok(signed) => records.extend(signed),
                    Err(error) => _ = refusals.insert(change.name.to_owned(), error.to_string()),
                }
            }
            signer.submit(Ok(records))?;
        }
        Ok(refusals)
    }
}

fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |elapsed| elapsed.as_millis() as u64)
}

impl Item for Rules {
    fn digest(&self) -> Digest {
        Digest::of([&self.encode()[..]])
    }
}

struct Policies<'a>(&'a AclTarget<'a>);

impl Target for Policies<'_> {
    type Item = Rules;
    const IS_ROLLED_BACK: bool = false;

    fn kind(&self) -> &'static str {
        "policies"
    }

    fn nouns(&self) -> (&'static str, &'static str) {
        ("policy", "policies")
    }

    fn read(&self, client: &mut Client) -> Result<BTreeMap<String, Rules>, Failure> {
        let known = fetch(client, WHAT)?;
        let own = known
            .policies()
            .filter(|(name, _)| !BUILT_IN_POLICIES.contains(name));
        Ok(own
            .map(|(name, rules)| (name.to_owned(), Rules::clone(rules)))
            .collect_map())
    }

    fn write(
        &self,
        _client: &mut Client,
        changes: &[Change<'_, Rules>],
        progress: &dyn Fn(usize),
    ) -> Result<Refusals, Failure> {
        let now = self.0.now;
        self.0.submit(
            changes,
            progress,
            |SignedChange { key, known, .. }, change| {
                let record = match change.wanted {
                    Some(rules) => key.set_policy(known, change.name, rules, now),
                    None => key.delete_policy(known, change.name, now),
                };
                Ok(vec![record?])
            },
        )
    }
}

/// A token's name is not part of its contents, so that the token counts as unchanged if the
/// description changes in Consul.
impl Item for Token {
    fn digest(&self) -> Digest {
        let expires = self.expires.map_or(0, unix_ms).to_be_bytes();
        Digest::of(
            [&expires[..]]
                .into_iter()
                .chain(self.policies.iter().map(String::as_bytes)),
        )
    }

    fn label(&self) -> Option<&str> {
        Some(&self.name)
    }
}

/// Tokens, by their accessor IDs in Thane. A token's accessor ID depends only on its secret.
struct Tokens<'a>(&'a AclTarget<'a>);

impl Target for Tokens<'_> {
    type Item = Token;
    const IS_ROLLED_BACK: bool = false;

    fn kind(&self) -> &'static str {
        "tokens"
    }

    fn nouns(&self) -> (&'static str, &'static str) {
        ("token", "tokens")
    }

    fn read(&self, client: &mut Client) -> Result<BTreeMap<String, Token>, Failure> {
        let known = fetch(client, WHAT)?;
        let valid = known.tokens().filter(|token| !token.is_expired(self.0.now));
        let item = |token: &thane::access::Token| Token {
            name: token.name.clone(),
            policies: token.policies.iter().cloned().collect_set(),
            expires: token.expires,
            secret: String::new(),
        };
        Ok(valid
            .map(|token| (token.id.accessor_id(), item(token)))
            .collect_map())
    }

    fn write(
        &self,
        _client: &mut Client,
        changes: &[Change<'_, Token>],
        progress: &dyn Fn(usize),
    ) -> Result<Refusals, Failure> {
        let now = self.0.now;
        self.0.submit(
            changes,
            progress,
            |SignedChange { key, known, .. }, change| {
                let name = change
                    .present
                    .or(change.wanted)
                    .map_or("", |token| &token.name);
                let Some(wanted) = change.wanted else {
                    return key.revoke_token(known, name, now);
                };
                let mut token = NewToken::generate(name, &wanted.policies)?;
                token.secret.clone_from(&wanted.secret);
                token.ttl = wanted
                    .expires
                    .and_then(|expires| expires.duration_since(now).ok());
                Ok(vec![key.create_token(known, &token, now)?])
            },
        )
    }
}
