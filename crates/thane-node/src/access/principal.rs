//! The sender of a request, and the only code that checks its rules.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use thane_core::identity::Role;
use thane_wire::rpc::error_text;

use super::audit::Reason;
use super::authorizer::{Credential, authentication_required};
use super::{
    Access, AuditEntry, Authorizer, AuthorizerSettings, Kind, Level, Need, OperatorPublicKey,
    Origin, Rules, Token, TokenId,
};
use crate::Error;

/// Maximum time between two checks of the wall clock while waiting for a token to expire. Timers do
/// not follow a clock that is set forward.
const EXPIRY_CHECK_MAX: Duration = Duration::from_secs(10);

/// The authenticated sender of a request: root, a token, or an anonymous client. Clones are cheap.
///
/// A principal has the rules that applied when it was created. Work that lasts longer than a moment
/// must call [`Principal::refresh`], or end when [`Principal::changed`] completes.
#[derive(Debug, Clone)]
pub struct Principal {
    /// `None` for the application itself.
    client: Option<Arc<Authenticated>>,
    /// The lowest role among the members that have forwarded the request from another cell, if
    /// roles are enforced.
    role: Option<Role>,
}

#[derive(Debug)]
struct Authenticated {
    authorizer: Authorizer,
    settings: Arc<AuthorizerSettings>,
    identity: Identity,
    /// `None` if there are no restrictions.
    rules: Option<Arc<Rules>>,
    origin: Origin,
    has_hidden: AtomicBool,
}

#[derive(Debug)]
pub(super) enum Identity {
    Root,
    Anonymous,
    Dns,
    Token(Arc<Token>),
    Operator(OperatorPublicKey),
    Host,
}

impl Principal {
    /// Names the sender of a request for an operator, by its address and the name of its token.
    #[doc(hidden)]
    pub fn describe(&self) -> String {
        match &self.client {
            Some(client) => format!("{} (token {:?})", client.origin.client, self.name()),
            None => "the application".to_owned(),
        }
    }

    /// The application itself. It may do everything, never changes, and is not audited.
    pub const fn internal() -> Self {
        Self {
            client: None,
            role: None,
        }
    }

    /// Returns a principal for executing a request whose permissions have already been checked. It
    /// is [internal](Self::internal), but keeps the limits of a forwarding member's role.
    #[must_use]
    pub const fn for_steps(&self) -> Self {
        Self {
            client: None,
            role: self.role,
        }
    }

    pub(super) fn forwarded_by(self, role: Option<Role>) -> Self {
        Self { role, ..self }
    }

    /// Checks that the members which have forwarded this request from another cell may use
    /// consistent keys, sessions and locks.
    ///
    /// # Errors
    /// `Denied` if one of them has the role `member`.
    pub fn require_locks_role(&self) -> Result<(), Error> {
        let Some(role) = self.role.filter(|role| *role < Role::Locks) else {
            return Ok(());
        };
        let error = Error::denied(format!(
            "Permission denied: the request came through a member with the role {role}, but \
             consistent keys, sessions and locks in another cell require the role locks on the \
             agent and on the gateways"
        ));
        if let Some(this) = &self.client {
            this.authorizer
                .0
                .refusals
                .add(Reason::Denied, &this.origin, &format_args!("{error}"));
        }
        Err(error)
    }

    pub(super) fn new(
        authorizer: Authorizer,
        settings: Arc<AuthorizerSettings>,
        identity: Identity,
        rules: Option<Arc<Rules>>,
        origin: Origin,
    ) -> Self {
        let has_hidden = AtomicBool::new(false);
        let client = Authenticated {
            authorizer,
            settings,
            identity,
            rules,
            origin,
            has_hidden,
        };
        Self {
            client: Some(Arc::new(client)),
            role: None,
        }
    }

    /// Returns this principal for another request, unless the settings have changed or the token
    /// has expired. The previous request must have released it, because the two would share the
    /// record of what was hidden.
    pub(super) fn for_next_request(&mut self) -> Option<Self> {
        if self
            .token()
            .and_then(|token| token.expires)
            .is_some_and(|expires| expires <= self.now())
        {
            return None;
        }
        let this = Arc::get_mut(self.client.as_mut()?)?;
        *this.has_hidden.get_mut() = false;
        let is_current = Arc::ptr_eq(&this.authorizer.0.settings.borrow(), &this.settings);
        is_current.then(|| self.clone())
    }

    fn now(&self) -> SystemTime {
        let access = self
            .client
            .as_ref()
            .and_then(|this| this.authorizer.0.access.as_ref());
        access.map_or_else(SystemTime::now, Access::now)
    }

    fn identity(&self) -> &Identity {
        self.client
            .as_ref()
            .map_or(&Identity::Root, |this| &this.identity)
    }

    pub(super) fn rules(&self) -> Option<&Rules> {
        self.client.as_ref()?.rules.as_deref()
    }

    pub(super) fn credential(&self) -> Credential {
        match self.identity() {
            Identity::Root => Credential::Root,
            // Other cells cannot verify the last two.
            Identity::Anonymous | Identity::Operator(_) | Identity::Host => Credential::Anonymous,
            Identity::Dns => Credential::Dns,
            Identity::Token(token) => Credential::Token(token.id),
        }
    }

    /// The token's name, or `root`, `anonymous`, `dns`, `(operator key)` or `(host)`.
    pub fn name(&self) -> &str {
        match self.identity() {
            Identity::Root => "root",
            Identity::Anonymous => "anonymous",
            Identity::Dns => "dns",
            Identity::Token(token) => &token.name,
            Identity::Operator(_) => "(operator key)",
            Identity::Host => "(host)",
        }
    }

    /// Whether the client has shown only that it can read this member's files. Rules cannot express
    /// what such a client may do, so the application must limit it to diagnosing and reloading this
    /// member.
    pub fn is_host(&self) -> bool {
        matches!(self.identity(), Identity::Host)
    }

    /// The token, unless this is root or a client without one.
    pub fn token(&self) -> Option<&Token> {
        match self.identity() {
            Identity::Token(token) => Some(token),
            _ => None,
        }
    }

    /// Whether the client has presented no token.
    pub fn is_anonymous(&self) -> bool {
        matches!(self.identity(), Identity::Anonymous)
    }

    /// Whether rules apply. If not, nothing needs to be filtered.
    pub fn is_restricted(&self) -> bool {
        self.rules().is_some()
    }

    /// Whether [`Principal::require`] has any effect. If not, a caller can skip working out what a
    /// request needs.
    pub fn is_checked(&self) -> bool {
        self.client
            .as_ref()
            .is_some_and(|this| this.rules.is_some() || this.settings.audit.is_some())
    }

    /// Whether the member that authenticated this principal enforces ACLs.
    pub(super) fn is_under_acl(&self) -> bool {
        self.client
            .as_ref()
            .is_some_and(|this| this.authorizer.is_enforcing())
    }

    /// Whether the rules grant the required permission. Unlike [`Principal::require`], this records
    /// nothing.
    pub fn meets(&self, need: &Need<'_>) -> bool {
        self.rules().is_none_or(|rules| need.is_met_by(rules))
    }

    /// Whether the rules allow this access to a resource.
    pub fn may(&self, kind: Kind, name: &str, level: Level) -> bool {
        self.meets(&Need::new(kind, name, level))
    }

    /// Whether the rules allow this access to at least one resource of a kind.
    pub fn may_some(&self, kind: Kind, level: Level) -> bool {
        self.rules()
            .is_none_or(|rules| rules.allows_any(kind, level))
    }

    /// Whether this principal may see an element of a list. If not, the next call to
    /// [`Principal::take_hidden`] returns true.
    pub fn sees(&self, kind: Kind, name: &str) -> bool {
        let is_visible = self.may(kind, name, Level::Read);
        if let Some(this) = self.client.as_ref().filter(|_| !is_visible) {
            this.has_hidden.store(true, Ordering::Relaxed);
        }
        is_visible
    }

    /// Records that something is hidden, for a response that reuses earlier results of
    /// [`Principal::sees`].
    pub fn note_hidden(&self) {
        if let Some(this) = &self.client {
            this.has_hidden.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether [`Principal::sees`] has hidden anything since the last call.
    pub fn take_hidden(&self) -> bool {
        self.client
            .as_ref()
            .is_some_and(|this| this.has_hidden.swap(false, Ordering::Relaxed))
    }

    /// Extends the key of a cached response, so that only principals with identical rules share
    /// that response.
    pub fn cache_key(&self, request: String) -> String {
        // An unrestricted principal gets a suffix too, so that no request can imitate the key of a
        // restricted one.
        request + self.rules().map_or("*", Rules::digest_text)
    }

    /// Checks a required permission, and records the decision.
    ///
    /// # Errors
    /// `Denied`, with a message that names the missing permission.
    pub fn require(&self, need: Need<'_>) -> Result<(), Error> {
        self.require_all(&[need])
    }

    /// Like [`Principal::require`], for a request with several needs. If one is not met, only that
    /// one is recorded.
    ///
    /// # Errors
    /// `Denied`, with a message that names the first missing permission.
    pub fn require_all(&self, needs: &[Need<'_>]) -> Result<(), Error> {
        let Some(this) = &self.client else {
            return Ok(());
        };
        if let Some(missing) = needs.iter().find(|need| !self.meets(need)) {
            let error = Error::denied(format!(
                "Permission denied: token {:?} lacks {missing}",
                self.name()
            ));
            // The client chooses the name, so its length must not decide the length of a log line.
            this.authorizer.0.refusals.add(
                Reason::Denied,
                &this.origin,
                &format_args!("{:.300}", error.message()),
            );
            self.audit(missing, false);
            return Err(error);
        }
        if this.settings.audit.is_some() {
            // Before the anonymous policy is removed, an operator must find every client that
            // relies on it.
            let is_migrating = self.is_anonymous() && self.is_restricted();
            let is_notable = |need: &&Need<'_>| {
                is_migrating || !need.is_routine() && (need.is_change() || self.is_anonymous())
            };
            needs
                .iter()
                .filter(is_notable)
                .for_each(|need| self.audit(need, true));
        }
        Ok(())
    }

    fn audit(&self, need: &Need<'_>, allowed: bool) {
        if let Some(this) = &self.client
            && let Some(audit) = &this.settings.audit
        {
            let token = self.name();
            let origin = &this.origin;
            let resource = need.name();
            audit.record(AuditEntry {
                token,
                origin,
                action: &need.action(),
                resource,
                allowed,
            });
        }
    }

    /// Refuses an anonymous client if no anonymous policy is configured. Use this where returning
    /// an empty list would mislead the client.
    ///
    /// # Errors
    /// An error with the code `AuthRequired`.
    pub fn require_policy(&self) -> Result<(), Error> {
        match &self.client {
            Some(this)
                if self.is_anonymous()
                    && self.is_restricted()
                    && this.settings.anonymous_policy.is_none() =>
            {
                let error = authentication_required();
                this.authorizer
                    .report_unauthenticated(self.name(), &this.origin, &error);
                Err(error)
            }
            _ => Ok(()),
        }
    }

    /// Applies the changes to tokens, policies and settings that were made since this principal was
    /// created.
    ///
    /// # Errors
    /// If the client would no longer be authenticated. The refusal is logged and audited.
    pub fn refresh(&mut self) -> Result<(), Error> {
        let Some(this) = &self.client else {
            return Ok(());
        };
        let newer = self.newer();
        let newer = newer.inspect_err(|error| {
            this.authorizer
                .report_unauthenticated(self.name(), &this.origin, error);
        });
        if let Some(newer) = newer? {
            self.client = newer.client;
        }
        Ok(())
    }

    /// Returns the client's current principal, or `None` if `self` is certain to be up to date.
    fn newer(&self) -> Result<Option<Self>, Error> {
        let Some(this) = &self.client else {
            return Ok(None);
        };
        match (&this.identity, &this.authorizer.0.access) {
            (Identity::Operator(key), Some(access)) if !access.snapshot().keys().contains(key) => {
                return Err(Error::denied("the operator key is no longer trusted"));
            }
            (Identity::Operator(_) | Identity::Host, _) => return Ok(None),
            _ => {}
        }
        let settings = this.authorizer.settings();
        let credential = self.credential();
        if this.rules.is_none() && Arc::ptr_eq(&settings, &this.settings) {
            return Ok(None);
        }
        if credential == Credential::Root && settings.root_token != this.settings.root_token {
            return Err(Error::denied(error_text::INVALID_AUTH_TOKEN));
        }
        // A call from another cell has no token to present, whatever this member requires of its
        // own clients.
        if !this.authorizer.is_enforcing() && this.origin.interface == super::Interface::Cell {
            return Ok(None);
        }
        this.authorizer
            .resolve(credential, settings, &this.origin)
            .map(Some)
    }

    /// Returns the principal of a token that was stored for use on behalf of this client, such as
    /// that of a prepared query. Without ACLs, the token is ignored.
    ///
    /// # Errors
    /// Like [`Authorizer::authenticate`].
    pub fn with_stored_token(&self, id: TokenId) -> Result<Self, Error> {
        let Some(this) = self.client.as_ref().filter(|_| self.is_under_acl()) else {
            return Ok(self.clone());
        };
        let settings = this.authorizer.settings();
        let is_root = settings.root_token.as_deref().map(TokenId::of) == Some(id);
        let credential = if is_root {
            Credential::Root
        } else {
            Credential::Token(id)
        };
        Ok(this
            .authorizer
            .admit(credential, settings, &this.origin)?
            .forwarded_by(self.role))
    }

    /// Whether two principals have the same rules.
    pub fn has_same_rules(&self, other: &Self) -> bool {
        self.rules().map(Rules::digest) == other.rules().map(Rules::digest)
    }

    /// Completes when this principal is out of date: its token has expired, was revoked or
    /// replaced, or its rules have changed.
    pub async fn changed(&self) {
        let Some(this) = &self.client else {
            return pending().await;
        };
        let mut settings = this.authorizer.0.settings.subscribe();
        let mut records = this
            .authorizer
            .0
            .access
            .as_ref()
            .filter(|_| self.is_restricted())
            .map(Access::changes);
        loop {
            let expires = match self.newer() {
                Ok(None) => None,
                Ok(Some(newer)) if newer.has_same_rules(self) => {
                    newer.token().and_then(|token| token.expires)
                }
                _ => return,
            };
            let records_changed = async { records.as_mut()?.changed().await.ok() };
            let may_have_expired = async {
                let left = expires?.duration_since(self.now()).unwrap_or_default();
                tokio::time::sleep(left.min(EXPIRY_CHECK_MAX)).await;
                Some(())
            };
            tokio::select! {
                // The authorizer owns the sender, so this cannot fail.
                _ = settings.changed() => {}
                Some(()) = records_changed => {}
                Some(()) = may_have_expired => {}
            }
        }
    }
}
