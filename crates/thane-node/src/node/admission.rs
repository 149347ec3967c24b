//! The checks of this member's admission, and of the members' roles.

use thane_core::identity::{Exclusion, Role};
use thane_core::{CommandError, Error, Node as Core};

use super::Node;
use crate::stop_gate::{Activity, StopGate};

impl Node {
    /// Checks that this member's changes can reach its cluster. Methods that publish, write or send
    /// do this first.
    ///
    /// # Errors
    /// An error of the kind `Denied` if this member is revoked, or other members refuse its
    /// identity.
    #[doc(hidden)]
    pub fn ensure_admitted(&self) -> Result<(), CommandError> {
        if self
            .inner
            .admission
            .is_duplicate
            .load(std::sync::atomic::Ordering::Relaxed)
        {
            return Err(CommandError::Typed(Error::unavailable(format!(
                "another running member has the name {}; stop one of them, or give it another name and an empty data directory",
                self.name()
            ))));
        }
        let Some(Exclusion { reason, by, .. }) = self.inner.admission.exclusion() else {
            return Ok(());
        };
        let source = by.map_or_default(|peer| format!(", according to {peer}"));
        Err(CommandError::Typed(Error::denied(format!(
            "{} is shut out of its cluster{source}, so the request would reach no other member: \
             {reason}",
            self.name()
        ))))
    }

    /// Makes later writes to the stores, and to topics without a total order, fail with this error.
    #[doc(hidden)]
    pub fn refuse_replicated_writes(&self, refusal: Error) {
        self.inner.admission.write_refusal.get_or_init(|| refusal);
    }

    /// Checks that such writes are accepted.
    ///
    /// # Errors
    /// The error that was passed to [`Node::refuse_replicated_writes`].
    #[doc(hidden)]
    pub fn ensure_accepts_replicated_writes(&self) -> Result<(), CommandError> {
        let refusal = self.inner.admission.write_refusal.get().cloned();
        refusal.map_or(Ok(()), |refusal| Err(CommandError::Typed(refusal)))
    }

    pub(crate) fn stop_gate(&self) -> &StopGate {
        self.inner.stop_gate()
    }

    /// Like [`Node::ensure_admitted`], but also fails if the node is stopping. A stop waits until the
    /// result is dropped.
    pub(crate) fn admit_write(&self) -> Result<Activity, CommandError> {
        self.ensure_admitted()?;
        if self.inner.stopped.borrow().is_some() {
            return Err(CommandError::Stopped);
        }
        self.stop_gate().admit_write()
    }

    /// This member's role, if it requires identities. Otherwise roles are not enforced.
    pub(crate) fn enforced_role(&self) -> Option<Role> {
        let admission = &self.inner.admission;
        Some(
            admission
                .credential
                .as_ref()
                .filter(|_| admission.requires_identities())?
                .grant()
                .role(),
        )
    }

    /// Checks that a member may act as a voter. Every member may, unless this node requires
    /// identities.
    ///
    /// # Errors
    /// `Denied` if the member has another role, and `Unreachable` if it is unknown or has no valid
    /// identity.
    #[doc(hidden)]
    pub async fn ensure_may_vote(&self, member: &str) -> Result<(), Error> {
        if self.enforced_role().is_none() {
            return Ok(());
        }
        match self.read_member(member, Core::role_of).await {
            Some(Role::Voter) => Ok(()),
            Some(role) => Err(Error::denied(format!(
                "{member} has the role {role}, but a voter requires a join token with the role \
                 voter"
            ))),
            None => Err(Error::unreachable(format!(
                "this member has not reached {member}, or {member} has no valid identity"
            ))),
        }
    }
}
