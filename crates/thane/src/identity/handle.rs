//! The handle to a node's identity, and the checks of roles.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use thane_core::identity::{
    Admitted, Credential, IdentityCounters, IdentityInput, IdentityReport, Mode, Role,
};
use thane_core::{Answer, CommandError, Input, Node as Core};

use crate::Error;
use crate::driver::Response;
use crate::node::Node;

/// The state that a node's handles share about its identity.
#[derive(Debug)]
pub(crate) struct Own {
    credential: Credential,
    /// A copy of the core's mode, which the driver keeps current.
    is_required: AtomicBool,
}

impl Own {
    pub(crate) fn new(credential: Credential, mode: Mode) -> Self {
        Self { credential, is_required: AtomicBool::new(mode == Mode::Required) }
    }

    pub(crate) fn set_mode(&self, mode: Mode) {
        self.is_required.store(mode == Mode::Required, Ordering::Release);
    }
}

/// A handle to the identities of a node and its cluster. Clones are cheap.
#[derive(Debug, Clone)]
pub struct Identities {
    node: Node,
    own: Arc<Own>,
}

impl Identities {
    /// This member's name, key, token and role.
    pub fn credential(&self) -> &Credential {
        &self.own.credential
    }

    /// Returns [`Mode::Optional`] or [`Mode::Required`].
    pub fn mode(&self) -> Mode {
        if self.own.is_required.load(Ordering::Acquire) { Mode::Required } else { Mode::Optional }
    }

    /// Switches between [`Mode::Optional`] and [`Mode::Required`].
    ///
    /// # Errors
    /// For [`Mode::Off`], which requires a restart, or if the node has stopped.
    pub async fn set_mode(&self, mode: Mode) -> Result<(), Error> {
        match self.node.tell(Input::Identity(IdentityInput::SetMode(mode))).await {
            Some(Response::Answer(Answer::Identity(result))) => result,
            Some(other) => Err(other.unexpected().into()),
            None => Err(CommandError::Stopped.into()),
        }
    }

    /// Lists the identities of this cell's members, the join tokens and the revocations.
    ///
    /// # Errors
    /// If the node has failed.
    pub async fn report(&self) -> Result<IdentityReport, Error> {
        Ok(self.node.read(Core::identity_report).await.flatten().ok_or(CommandError::Stopped)?)
    }

    /// Lists the identities that the retained messages of signed topics depend on, including those of former members.
    ///
    /// # Errors
    /// If the node has failed.
    pub async fn publishers(&self) -> Result<Vec<Admitted>, Error> {
        Ok(self.node.read(Core::publisher_identities).await.ok_or(CommandError::Stopped)?)
    }

    /// Returns the counters of handshakes and refusals.
    pub async fn counters(&self) -> IdentityCounters {
        self.node.read(Core::identity_counters).await.unwrap_or_default()
    }

    /// Returns a member's role, or `None` unless it has a valid identity.
    pub async fn role_of(&self, member: &str) -> Option<Role> {
        let member = member.to_owned();
        self.node.read(move |core| core.role_of(&member)).await.flatten()
    }
}

impl Node {
    /// The identities of the members, or `None` without [`Builder::identity`](crate::Builder::identity).
    pub fn identities(&self) -> Option<Identities> {
        self.inner.identity.clone().map(|own| Identities { node: self.clone(), own })
    }

    /// This member's role, if it requires identities. Otherwise roles are not enforced.
    pub(crate) fn enforced_role(&self) -> Option<Role> {
        let own = self.inner.identity.as_ref().filter(|own| own.is_required.load(Ordering::Acquire))?;
        Some(own.credential.grant().role())
    }

    /// Checks that this member may use consistent keys. The voters enforce this too, but the local error is immediate
    /// and clearer.
    pub(crate) fn ensure_may_lock(&self) -> Result<(), Error> {
        match self.enforced_role() {
            Some(role) if role < Role::Locks => Err(Error::denied(format!(
                "{} has the role {role}, but consistent keys, sessions and locks require a join token with the role locks",
                self.name()
            ))),
            _ => Ok(()),
        }
    }

    /// Checks that a member may act as a voter. Every member may, unless this node requires identities.
    ///
    /// # Errors
    /// `Denied` if the member has another role, and `Unreachable` if it is unknown or has no valid identity.
    pub async fn ensure_may_vote(&self, member: &str) -> Result<(), Error> {
        let Some(identities) = self.enforced_role().and_then(|_| self.identities()) else { return Ok(()) };
        match identities.role_of(member).await {
            Some(Role::Voter) => Ok(()),
            Some(role) => Err(Error::denied(format!(
                "{member} has the role {role}, but a voter requires a join token with the role voter"
            ))),
            None => Err(Error::unreachable(format!("no member named {member} has a valid identity"))),
        }
    }
}
