//! Turns the secret of a request into a [`Principal`].

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use thane_wire::rpc::error_text;
use tokio::sync::watch;

use super::audit::{Reason, Refusals};
use super::keys::key_of_login;
use super::principal::Identity;
use super::{
    Access, Audit, AuditEntry, Grant, Kind, Origin, Principal, RefusalCounts, Rule, Rules, Scope,
    Token, TokenId,
};
use crate::{Error, ErrorCode, Freshness};

/// Consul's response to an unknown, expired or revoked token. Its clients match on this text.
pub const UNKNOWN_TOKEN: &str = "ACL not found";
/// The policy for DNS, unless another one is configured.
const DNS_POLICY: &str = "discovery";
/// A token with a TTL is refused while the time of its signing is more than this far in the future.
const SIGNED_AHEAD_MAX: Duration = Duration::from_hours(24);

/// The settings of an [`Authorizer`], which can change while it runs. `Debug` redacts the token.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct AuthorizerSettings {
    /// The root token, which may do everything. If it is not set and ACLs are not enforced, every
    /// client may do everything.
    pub root_token: Option<String>,
    /// The policy for requests without a token, if ACLs are enforced. By default they may do
    /// nothing.
    pub anonymous_policy: Option<String>,
    /// The policy for DNS, if ACLs are enforced. The default is `discovery`.
    pub dns_policy: Option<String>,
    /// The audit log.
    pub audit: Option<Arc<dyn Audit>>,
}

impl AuthorizerSettings {
    /// Settings with only a root token. An empty token counts as none.
    pub fn with_root_token(token: Option<&str>) -> Self {
        Self {
            root_token: token.filter(|token| !token.is_empty()).map(str::to_owned),
            ..Self::default()
        }
    }

    /// The name of the policy that applies to DNS.
    pub fn dns_policy(&self) -> &str {
        self.dns_policy.as_deref().unwrap_or(DNS_POLICY)
    }

    fn is_root_token(&self, secret: &str) -> bool {
        let secret = secret.trim();
        !secret.is_empty()
            && self
                .root_token
                .as_ref()
                .is_some_and(|token| is_same_secret(token.trim(), secret))
    }
}

/// The comparison time does not reveal how much of `given` is correct.
pub(super) fn is_same_secret(known: &str, given: &str) -> bool {
    let pairs = known.as_bytes().iter().zip(given.as_bytes());
    let difference = pairs.fold(0, |difference, (known, given)| difference | (known ^ given));
    known.len() == given.len() && std::hint::black_box(difference) == 0
}

impl fmt::Debug for AuthorizerSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuthorizerSettings")
            .field("has_root_token", &self.root_token.is_some())
            .field("anonymous_policy", &self.anonymous_policy)
            .field("dns_policy", &self.dns_policy)
            .finish_non_exhaustive()
    }
}

/// Authenticates the clients of all of a member's interfaces. Clones are cheap, and share their
/// settings.
///
/// It decides from the member's own copy of the tokens, so it works without voters and in a
/// partition. The default lets every client do everything.
#[derive(Debug, Clone, Default)]
pub struct Authorizer(pub(super) Arc<Shared>);

#[derive(Debug, Default)]
pub(super) struct Shared {
    /// `None` unless ACLs are enforced.
    pub(super) access: Option<Access>,
    pub(super) settings: watch::Sender<Arc<AuthorizerSettings>>,
    pub(super) refusals: Refusals,
}

/// The claim that a request makes about its sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Credential {
    Root,
    Anonymous,
    Dns,
    Token(TokenId),
}

impl Authorizer {
    /// Creates an authorizer. With `access`, it enforces those policies and tokens. Without
    /// `access`, it accepts only the root token.
    pub fn new(access: Option<Access>, settings: AuthorizerSettings) -> Self {
        let settings = watch::Sender::new(Arc::new(settings));
        Self(Arc::new(Shared {
            access,
            settings,
            refusals: Refusals::default(),
        }))
    }

    /// The current settings.
    pub fn settings(&self) -> Arc<AuthorizerSettings> {
        Arc::clone(&self.0.settings.borrow())
    }

    /// Replaces the settings. Existing principals [change](Principal::changed) accordingly.
    pub fn reconfigure(&self, settings: AuthorizerSettings) {
        self.0.settings.send_replace(Arc::new(settings));
    }

    /// Whether ACLs are enforced.
    pub fn is_enforcing(&self) -> bool {
        self.0.access.is_some()
    }

    /// Whether requests must be checked for permissions. They must if ACLs are enforced or requests
    /// are audited.
    pub fn checks_requests(&self) -> bool {
        self.is_enforcing() || self.0.settings.borrow().audit.is_some()
    }

    /// Whether this authorizer checks tokens at all. If not, every client may do everything.
    pub fn has_tokens(&self) -> bool {
        self.is_enforcing() || self.0.settings.borrow().root_token.is_some()
    }

    /// Whether this is the root token.
    pub fn is_root_token(&self, secret: &str) -> bool {
        self.0.settings.borrow().is_root_token(secret)
    }

    /// The number of requests that were refused.
    pub fn refusals(&self) -> RefusalCounts {
        self.0.refusals.counts()
    }

    /// Identifies a client by its secret, which is empty if it has sent none. A refusal is logged
    /// and audited.
    ///
    /// # Errors
    /// `Denied` if the secret is invalid, or if it is missing and the root token is the only way
    /// in. `Unavailable` if this member cannot tell yet, because it has not exchanged tokens with
    /// another member since it started.
    pub fn authenticate(&self, secret: &str, origin: &Origin) -> Result<Principal, Error> {
        let settings = self.settings();
        let credential = match secret {
            "" => Credential::Anonymous,
            _ if settings.is_root_token(secret) => Credential::Root,
            _ => Credential::Token(TokenId::of(secret)),
        };
        self.admit(credential, settings, origin)
    }

    /// Like [`Authorizer::authenticate`], for a connection that may also use two other secrets if
    /// ACLs are enforced. The [response](super::OperatorKey::login) of a trusted operator key to
    /// `challenge` grants the policy `admin`, whatever any clock says. `host_token` results in a
    /// [host principal](Principal::is_host).
    ///
    /// # Errors
    /// Like [`Authorizer::authenticate`].
    pub fn log_in(
        &self,
        secret: &str,
        challenge: &[u8; 32],
        host_token: Option<&str>,
        origin: &Origin,
    ) -> Result<Principal, Error> {
        let Some(access) = &self.0.access else {
            return self.authenticate(secret, origin);
        };
        let (identity, rules) = if let Some(key) =
            key_of_login(secret, challenge).filter(|key| access.snapshot().keys().contains(key))
        {
            (Identity::Operator(key), policy(access, "admin")?)
        } else if host_token.is_some_and(|token| is_same_secret(token, secret)) {
            let grants = [
                (Kind::Node, Grant::Read),
                (Kind::Service, Grant::Read),
                (Kind::Session, Grant::Read),
                (Kind::Operator, Grant::Read),
                (Kind::Agent, Grant::Write),
            ];
            let rules = grants.map(|(kind, grant)| Rule::new(kind, Scope::Prefix, "", grant));
            // The query of `thane reachability` has no payload, and runs no handler.
            let ping = Rule::new(Kind::MemberQuery, Scope::Exact, "_serf_ping", Grant::Write);
            (
                Identity::Host,
                Arc::new(rules.into_iter().chain([ping]).collect()),
            )
        } else {
            return self.authenticate(secret, origin);
        };
        Ok(Principal::new(
            self.clone(),
            self.settings(),
            identity,
            Some(rules),
            origin.clone(),
        ))
    }

    /// Returns the principal of a DNS query.
    ///
    /// # Errors
    /// `Unavailable` if this member may not have received the DNS policy yet.
    pub fn dns(&self, origin: &Origin) -> Result<Principal, Error> {
        if self.is_enforcing() {
            self.resolve(Credential::Dns, self.settings(), origin)
        } else {
            Ok(Principal::internal())
        }
    }

    /// Like [`Self::resolve`], but reports a refusal.
    pub(super) fn admit(
        &self,
        credential: Credential,
        settings: Arc<AuthorizerSettings>,
        origin: &Origin,
    ) -> Result<Principal, Error> {
        self.resolve(credential, settings, origin)
            .inspect_err(|error| {
                let token = if credential == Credential::Anonymous {
                    "anonymous"
                } else {
                    "unknown"
                };
                self.report_unauthenticated(token, origin, error);
            })
    }

    /// Counts, logs and audits a request whose sender could not be authenticated.
    pub(super) fn report_unauthenticated(&self, token: &str, origin: &Origin, error: &Error) {
        self.0.refusals.add(Reason::Unauthenticated, origin, error);
        if let Some(audit) = &self.settings().audit {
            audit.record(AuditEntry {
                token,
                origin,
                action: "authenticate",
                resource: "",
                allowed: false,
            });
        }
    }

    pub(super) fn resolve(
        &self,
        credential: Credential,
        settings: Arc<AuthorizerSettings>,
        origin: &Origin,
    ) -> Result<Principal, Error> {
        let (identity, rules) = match (&self.0.access, credential) {
            (_, Credential::Root) => (Identity::Root, None),
            (None, Credential::Dns) => (Identity::Dns, None),
            (None, Credential::Anonymous) if settings.root_token.is_none() => {
                (Identity::Anonymous, None)
            }
            (None, Credential::Anonymous) => return Err(authentication_required()),
            (None, Credential::Token(_)) => {
                return Err(Error::denied(error_text::INVALID_AUTH_TOKEN));
            }
            (Some(access), Credential::Dns) => {
                (Identity::Dns, Some(policy(access, settings.dns_policy())?))
            }
            (Some(access), Credential::Anonymous) => {
                let rules = settings
                    .anonymous_policy
                    .as_deref()
                    .map(|name| policy(access, name));
                (
                    Identity::Anonymous,
                    Some(rules.transpose()?.unwrap_or_default()),
                )
            }
            (Some(access), Credential::Token(id)) => {
                let token = token(access, &id)?;
                let rules = Arc::clone(&token.rules);
                (Identity::Token(token), Some(rules))
            }
        };
        Ok(Principal::new(
            self.clone(),
            settings,
            identity,
            rules,
            origin.clone(),
        ))
    }
}

pub(super) fn authentication_required() -> Error {
    Error::coded(ErrorCode::AuthRequired, error_text::AUTH_REQUIRED)
}

fn token(access: &Access, id: &TokenId) -> Result<Arc<Token>, Error> {
    let snapshot = access.snapshot();
    let now = access.now();
    let token = match snapshot.token_by_id(id, now) {
        Some(token)
            if token
                .policies
                .iter()
                .all(|name| snapshot.policy(name).is_some()) =>
        {
            Arc::clone(token)
        }
        None if snapshot.knows(id) => return Err(Error::denied(UNKNOWN_TOKEN)),
        _ => {
            ensure_loaded(access)?;
            // The records may have arrived since the first lookup.
            access
                .snapshot()
                .token_by_id(id, now)
                .cloned()
                .ok_or_else(|| Error::denied(UNKNOWN_TOKEN))?
        }
    };
    if token.expires.is_some() && token.signed > now + SIGNED_AHEAD_MAX {
        return Err(Error::unavailable(
            "cannot tell whether the token has expired, because it was signed in the future; \
             correct this agent's clock, or create the token again on a machine with a correct \
             clock",
        ));
    }
    Ok(token)
}

/// A policy that does not exist grants nothing.
fn policy(access: &Access, name: &str) -> Result<Arc<Rules>, Error> {
    let find = || access.snapshot().policy(name).cloned();
    match find() {
        Some(rules) => Ok(rules),
        None => ensure_loaded(access).map(|()| find().unwrap_or_default()),
    }
}

fn ensure_loaded(access: &Access) -> Result<(), Error> {
    if access.freshness() == Freshness::Loading {
        return Err(Error::unavailable(
            "this agent has not received the cluster's tokens and policies yet; try again",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_root_token_matches_with_or_without_whitespace() {
        let settings = AuthorizerSettings::with_root_token(Some("sesame"));
        assert!(settings.is_root_token("sesame") && settings.is_root_token(" sesame\r\n"));
        assert!(AuthorizerSettings::with_root_token(Some("sesame\n")).is_root_token("sesame"));
        assert!(!AuthorizerSettings::with_root_token(Some(" ")).is_root_token(""));
        assert_eq!(TokenId::of("\tsecret\n"), TokenId::of("secret"));
        for wrong in ["", "sesam", "ses ame", "tesame", "sesamf"] {
            assert!(!settings.is_root_token(wrong), "{wrong:?}");
        }
        assert!(!AuthorizerSettings::with_root_token(Some("")).is_root_token(""));
        assert!(!format!("{settings:?}").contains("sesame"));
    }
}
