//! Translates Consul's tokens into tokens that have only policies, and that grant the same access.
//!
//! The names of generated policies contain a colon. Consul does not allow colons in names, so
//! generated policies cannot collide with copied policies.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use anyhow::{anyhow, bail};
use jiff::Timestamp;
use thane::access::{
    BUILT_IN_POLICIES, Grant, Kind, Rule, Rules, SECRET_CHARS_MIN, Scope, TokenId,
};
use thane_api::policy_file::{self, PolicyFile};

use super::{ANONYMOUS_SECRET, ConsulAcl, ConsulToken, Identity, MANAGEMENT_POLICY};
use crate::migrate::consul_data::copier::{Source, Unusable};
use crate::migrate::consul_data::report::note_about;

/// Thane's counterpart of `global-management`.
const ADMIN: &str = "admin";
/// The policy with the rules of the anonymous token.
const ANONYMOUS_POLICY: &str = "consul:anonymous";
/// Maximum number of characters that a token's name takes from its description.
const DESCRIPTION_MAX: usize = 60;
/// The kinds that Consul's default policy `allow` covers. It never covers `acl`.
const ALLOWED_BY_DEFAULT: [Kind; 9] = [
    Kind::Key,
    Kind::Service,
    Kind::Node,
    Kind::Session,
    Kind::Event,
    Kind::Query,
    Kind::Agent,
    Kind::Operator,
    Kind::Keyring,
];

pub(super) struct Token {
    pub(super) name: String,
    pub(super) policies: BTreeSet<String>,
    pub(super) expires: Option<SystemTime>,
    /// Empty for a token that was read from Thane.
    pub(super) secret: String,
}

pub(super) struct Translation<'a> {
    acl: &'a ConsulAcl,
    policies: Source<Rules>,
    /// The policies and identities that Consul limits to some datacenters, including this one.
    limited: BTreeSet<String>,
    /// The policies and identities that apply only in other datacenters.
    elsewhere: BTreeSet<String>,
}

impl<'a> Translation<'a> {
    pub(super) fn new(acl: &'a ConsulAcl) -> Self {
        let mut translation = Self {
            acl,
            policies: Source::new(),
            limited: BTreeSet::new(),
            elsewhere: BTreeSet::new(),
        };
        let mut with_tenancies = Vec::new();
        for policy in acl.policies.values() {
            let name = policy_name(&policy.name);
            if translation.applies(&name, &policy.datacenters) {
                let file = parse(&policy.rules);
                with_tenancies.extend(
                    file.as_ref()
                        .is_ok_and(|file| file.has_tenancies)
                        .then(|| name.clone()),
                );
                translation.policies.add(name, file.map(|file| file.rules));
            }
        }
        translation.policies.notes.extend(note_about(
            "These policies keep only their rules for the default namespace and partition",
            &with_tenancies,
        ));
        translation
    }

    /// Returns the policies and the tokens. `root_token` is not copied: the agent already accepts
    /// it, and it may be too short for a Thane token.
    pub(super) fn finish(
        mut self,
        now: SystemTime,
        root_token: &str,
    ) -> (Source<Rules>, Source<Token>) {
        let mut tokens = Source::new();
        let mut from_logins = Vec::new();
        for token in &self.acl.tokens {
            if token.secret == ANONYMOUS_SECRET {
                self.add_anonymous(token);
                continue;
            }
            let id = TokenId::of(&token.secret).accessor_id();
            let name = token_name(token);
            match self.token(token, name.clone()) {
                Ok(Token {
                    expires: Some(expires),
                    ..
                }) if expires <= now => {}
                Ok(translated) => {
                    from_logins.extend((!token.auth_method.is_empty()).then(|| name.clone()));
                    self.limited.extend(token.local.then_some(name));
                    tokens.items.insert(id, translated);
                }
                Err(_) if !root_token.is_empty() && token.secret == root_token => {
                    tokens.notes.push(format!(
                        "The token {name} is not copied. It keeps working on agents that have it \
                         as rpc_auth."
                    ));
                }
                Err(reason) => {
                    _ = tokens.unusable.insert(
                        id,
                        Unusable {
                            label: name,
                            reason: reason.to_string(),
                        },
                    );
                }
            }
        }
        let renamed = self
            .acl
            .policies
            .values()
            .filter(|policy| BUILT_IN_POLICIES.contains(&&*policy.name));
        tokens.notes.extend(note_about(
            "These policies are renamed, because Thane has built-in policies with their names",
            &renamed
                .map(|policy| policy_name(&policy.name))
                .collect::<Vec<_>>(),
        ));
        tokens.notes.extend(note_about(
            "Consul limits these policies and tokens to some datacenters, but in Thane they apply \
             in every cell",
            &Vec::from_iter(self.limited),
        ));
        tokens.notes.extend(note_about(
            "These policies apply only in other datacenters, so they are left out and their tokens \
             do not get their rules",
            &Vec::from_iter(self.elsewhere),
        ));
        tokens.notes.extend(note_about(
            "Thane has no auth methods, so the clients of these tokens cannot log in again",
            &from_logins,
        ));
        (self.policies, tokens)
    }

    /// See [`ConsulAcl::limited`].
    pub(super) fn limited(mut self) -> Vec<String> {
        for token in &self.acl.tokens {
            if self.policies_of(token).is_ok() && token.local {
                self.limited.insert(token_name(token));
            }
        }
        Vec::from_iter(self.limited)
    }

    /// Returns the rules of all policies of a token.
    pub(super) fn merged_rules(&mut self, token: &ConsulToken) -> anyhow::Result<Rules> {
        let names = self.policies_of(token)?;
        self.merge(&names)
    }

    fn token(&mut self, token: &ConsulToken, name: String) -> anyhow::Result<Token> {
        if token.secret.len() < SECRET_CHARS_MIN {
            bail!(
                "its secret has {} characters, and Thane requires {SECRET_CHARS_MIN}; give its \
                 clients a new token",
                token.secret.len()
            );
        }
        let expires = token
            .expiration_time
            .as_deref()
            .map(str::parse::<Timestamp>)
            .transpose();
        let expires =
            expires.map_err(|error| anyhow!("its expiration time is invalid: {error}"))?;
        // Some releases write Go's zero time for a token that never expires.
        let expires = expires.filter(|time| *time > Timestamp::UNIX_EPOCH);
        let expires = expires.map(|time| {
            SystemTime::UNIX_EPOCH + Duration::from_millis(time.as_millisecond().unsigned_abs())
        });
        Ok(Token {
            name,
            policies: self.policies_of(token)?,
            expires,
            secret: token.secret.clone(),
        })
    }

    /// Thane has no anonymous token. A setting of each agent names the policy for requests without
    /// a token.
    fn add_anonymous(&mut self, token: &ConsulToken) {
        let rules = self.merged_rules(token);
        if rules.as_ref().is_ok_and(|rules| rules.iter().len() == 0) {
            return;
        }
        self.policies.add(ANONYMOUS_POLICY.to_owned(), rules);
        self.policies.notes.push(format!(
            "To give clients without a token the access that they have in Consul, set \
             acl_anonymous_policy = \"{ANONYMOUS_POLICY}\" on every agent, except where Consul's \
             HTTPS required client certificates."
        ));
    }

    /// Returns the names of a token's policies, and generates the policies that are only implicit
    /// in Consul.
    fn policies_of(&mut self, token: &ConsulToken) -> anyhow::Result<BTreeSet<String>> {
        let acl = self.acl;
        let mut names = BTreeSet::new();
        for grants in acl.grants_of(token) {
            for link in &grants.policies {
                if link.id == MANAGEMENT_POLICY {
                    names.insert(ADMIN.to_owned());
                } else if let Some(policy) = acl.policies.get(&link.id) {
                    let name = policy_name(&policy.name);
                    names.extend(self.applies(&name, &policy.datacenters).then_some(name));
                }
            }
            for identity in [
                &grants.service_identities,
                &grants.node_identities,
                &grants.templated_policies,
            ]
            .into_iter()
            .flatten()
            {
                let (name, rules) = identity_policy(identity)?;
                let own =
                    Some(identity.datacenter.clone()).filter(|datacenter| !datacenter.is_empty());
                if self.applies(
                    &name,
                    &identity
                        .datacenters
                        .iter()
                        .cloned()
                        .chain(own)
                        .collect::<Vec<_>>(),
                ) {
                    names.insert(self.generate(name, rules));
                }
            }
        }
        if token.r#type == "management" {
            names.insert(ADMIN.to_owned());
        } else if !token.rules.trim().is_empty() {
            // In the legacy syntax, every name is a prefix.
            let rules = parse(&token.rules)?
                .rules
                .iter()
                .map(|rule| Rule::new(rule.kind, Scope::Prefix, &rule.name, rule.grant))
                .collect();
            names.insert(self.generate(format!("legacy:{}", short_id(token)), rules));
        }
        let rules = self.merge(&names)?;
        if acl.allows_by_default {
            // A default-allow rule would override the token's own weaker rule for the empty prefix.
            // Each kind of resource therefore gets a separate policy, which is added only if the
            // token has no such rule.
            let has_default = |kind| {
                rules.iter().any(|rule| {
                    rule.kind == kind
                        && rule.name.is_empty()
                        && (rule.scope == Scope::Prefix || !kind.is_named())
                })
            };
            for kind in ALLOWED_BY_DEFAULT
                .into_iter()
                .filter(|kind| !has_default(*kind))
            {
                let rules = Rules::default().with(kind, Scope::Prefix, "", Grant::Write);
                names.insert(self.generate(format!("default-allow:{kind}"), rules));
            }
        }
        Ok(names)
    }

    fn generate(&mut self, name: String, rules: Rules) -> String {
        self.policies.add(name.clone(), Ok(rules));
        name
    }

    fn merge(&self, names: &BTreeSet<String>) -> anyhow::Result<Rules> {
        let mut merged = Rules::default();
        for name in names {
            let built_in = Rules::built_in(name);
            merged.merge(
                built_in
                    .as_ref()
                    .or_else(|| self.policies.items.get(name))
                    .ok_or_else(|| anyhow!(missing_policy(name)))?,
            );
        }
        Ok(merged)
    }

    /// Whether a policy or identity that Consul limits to these datacenters applies in the
    /// datacenter being copied.
    fn applies(&mut self, name: &str, datacenters: &[String]) -> bool {
        if datacenters.is_empty() {
            return true;
        }
        let applies = datacenters.contains(&self.acl.datacenter);
        if applies {
            &mut self.limited
        } else {
            &mut self.elsewhere
        }
        .insert(name.to_owned());
        applies
    }
}

/// Leaves out the tokens that have one of these policies. Such a token could have more access than
/// in Consul, whether it got Thane's version of the policy or lost the policy.
pub(super) fn hold_back(tokens: &mut Source<Token>, missed: &BTreeSet<String>) {
    tokens.items.retain(|id, token| {
        let Some(policy) = token.policies.intersection(missed).next() else {
            return true;
        };
        tokens.unusable.insert(
            id.clone(),
            Unusable {
                label: token.name.clone(),
                reason: missing_policy(policy),
            },
        );
        false
    });
}

fn missing_policy(name: &str) -> String {
    format!("its policy {name:?} cannot be copied")
}

fn parse(text: &str) -> anyhow::Result<PolicyFile> {
    policy_file::parse("rules", text).map_err(|errors| anyhow!(errors.join("; ")))
}

fn policy_name(name: &str) -> String {
    if BUILT_IN_POLICIES.contains(&name) {
        format!("consul:{name}")
    } else {
        name.to_owned()
    }
}

/// The start of a token's accessor ID. Before Consul 1.4, tokens had none.
fn short_id(token: &ConsulToken) -> String {
    let accessor = if token.accessor.is_empty() {
        TokenId::of(&token.secret).accessor_id()
    } else {
        token.accessor.clone()
    };
    accessor.chars().take(8).collect()
}

/// Makes a name from the description, which need not be unique, and the accessor ID.
fn token_name(token: &ConsulToken) -> String {
    let words = token
        .description
        .split(|character: char| !character.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty());
    let mut stem = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
    stem.truncate(DESCRIPTION_MAX);
    format!(
        "{}-{}",
        if stem.is_empty() {
            "consul"
        } else {
            stem.trim_end_matches('-')
        },
        short_id(token)
    )
}

/// Returns the name and the rules of the policy that Consul generates for an identity. (Consul:
/// `agent/structs/acltemplatedpolicy`.)
fn identity_policy(identity: &Identity) -> anyhow::Result<(String, Rules)> {
    let reads = |kinds: &[Kind]| {
        kinds
            .iter()
            .map(|kind| Rule::new(*kind, Scope::Prefix, "", Grant::Read))
            .collect::<Rules>()
    };
    let service = |name: &str| {
        let own = reads(&[Kind::Service, Kind::Node]).with(
            Kind::Service,
            Scope::Exact,
            name,
            Grant::Write,
        );
        (
            format!("service-identity:{name}"),
            own.with(
                Kind::Service,
                Scope::Exact,
                &format!("{name}-sidecar-proxy"),
                Grant::Write,
            ),
        )
    };
    let node = |name: &str| {
        (
            format!("node-identity:{name}"),
            reads(&[Kind::Service]).with(Kind::Node, Scope::Exact, name, Grant::Write),
        )
    };
    let variable = identity
        .template_variables
        .iter()
        .find(|(key, _)| key.eq_ignore_ascii_case("name"))
        .map_or("", |(_, name)| name);
    match identity.template_name.as_str() {
        "" if identity.node_name.is_empty() => Ok(service(&identity.service_name)),
        "" => Ok(node(&identity.node_name)),
        "builtin/service" => Ok(service(variable)),
        "builtin/node" => Ok(node(variable)),
        "builtin/dns" => Ok((
            "template:dns".to_owned(),
            reads(&[Kind::Service, Kind::Node, Kind::Query]),
        )),
        other => Err(anyhow!(
            "its templated policy {other:?} has no translation; give it an ordinary policy with \
             the same rules"
        )),
    }
}

#[cfg(test)]
mod tests;
