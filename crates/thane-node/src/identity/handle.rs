//! The handle to a node's identity.

use std::sync::Arc;

use thane_core::identity::{
    Admitted, Credential, IdentityCounters, IdentityInput, IdentityReport, Mode, Role,
};
use thane_core::{Answer, CommandError, Input, Node as Core};

use crate::Error;
use crate::driver::Response;
use crate::node::Node;

/// A handle to the identities of a node and its cluster. Clones are cheap.
#[derive(Debug, Clone)]
pub struct Identities {
    node: Node,
    credential: Arc<Credential>,
}

impl Identities {
    /// This member's name, key, token and role.
    pub fn credential(&self) -> &Credential {
        &self.credential
    }

    /// Returns [`Mode::Optional`] or [`Mode::Required`].
    pub fn mode(&self) -> Mode {
        if self.node.inner.admission.requires_identities() {
            Mode::Required
        } else {
            Mode::Optional
        }
    }

    /// Switches between [`Mode::Optional`] and [`Mode::Required`].
    ///
    /// # Errors
    /// For [`Mode::Off`], which requires a restart, or if the node has stopped.
    pub async fn set_mode(&self, mode: Mode) -> Result<(), Error> {
        match self
            .node
            .submit(Input::Identity(IdentityInput::SetMode(mode)))
            .await
        {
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
        Ok(self
            .node
            .read(Core::identity_report)
            .await
            .flatten()
            .ok_or(CommandError::Stopped)?)
    }

    /// Lists the identities that the retained messages of signed topics depend on, including those
    /// of former members.
    ///
    /// # Errors
    /// If the node has failed.
    pub async fn publishers(&self) -> Result<Vec<Admitted>, Error> {
        Ok(self
            .node
            .read(Core::publisher_identities)
            .await
            .ok_or(CommandError::Stopped)?)
    }

    /// Returns the counters of handshakes and refusals.
    pub async fn counters(&self) -> IdentityCounters {
        self.node
            .read(Core::identity_counters)
            .await
            .unwrap_or_default()
    }

    /// Returns a member's role, or `None` unless it has a valid identity.
    pub async fn role_of(&self, member: &str) -> Option<Role> {
        self.node.read_member(member, Core::role_of).await
    }
}

impl Node {
    /// Whether this node refuses members without an identity, and therefore encrypts all of its
    /// traffic.
    pub fn requires_identities(&self) -> bool {
        self.identities()
            .is_some_and(|identities| identities.mode() == Mode::Required)
    }

    /// The identities of the members, or `None` without
    /// [`Builder::identity`](crate::Builder::identity).
    pub fn identities(&self) -> Option<Identities> {
        Some(Identities {
            credential: self.inner.admission.credential.clone()?,
            node: self.clone(),
        })
    }
}
