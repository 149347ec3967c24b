//! What the handles of the built-in layers need from their node.

use std::any::{Any, type_name};
use std::sync::Arc;
use std::time::Duration;

use thane_core::identity::Role;
use thane_core::{CommandError, Error};
use tokio::time::Instant;

use super::Node;
use crate::stop_gate::Requests;

impl Node {
    pub(crate) fn ensure_running(&self) -> Result<(), CommandError> {
        if self.inner.stopped.borrow().is_some() {
            Err(CommandError::Stopped)
        } else {
            Ok(())
        }
    }

    /// The state of a feature that every node [registers](crate::driver::Registry::state).
    pub(crate) fn feature<T: Any>(&self) -> &T {
        let state = self
            .inner
            .features
            .get::<T>()
            .and_then(|state| state.downcast_ref());
        state.unwrap_or_else(|| unreachable!("the builder has not registered {}", type_name::<T>()))
    }

    /// Like [`Node::feature`], but for a feature that may be turned off.
    pub(crate) fn optional_feature<T: Any + Send + Sync>(&self) -> Option<Arc<T>> {
        Arc::clone(self.inner.features.get::<T>()?).downcast().ok()
    }

    /// Returns the handle with which a server makes a stop wait for its requests.
    #[doc(hidden)]
    pub fn requests(&self) -> Requests {
        Requests(self.optional_feature().unwrap_or_default())
    }

    /// Checks that this member may use consistent keys. The voters enforce this too, but the local
    /// error is immediate and clearer.
    pub(crate) fn ensure_may_lock(&self) -> Result<(), Error> {
        match self.enforced_role() {
            Some(role) if role < Role::Locks => Err(Error::denied(format!(
                "{} has the role {role}, but consistent keys, sessions and locks require a join \
                 token with the role locks",
                self.name()
            ))),
            _ => Ok(()),
        }
    }

    /// Awaits a future with a timeout, which runs on the node's runtime.
    pub(crate) async fn within<T>(
        &self,
        timeout: Duration,
        what: impl Future<Output = T>,
    ) -> Option<T> {
        let Some(deadline) = Instant::now().checked_add(timeout) else {
            return Some(what.await);
        };
        tokio::pin!(what);
        tokio::select! {
            // Poll the future first, because the timer may have to spawn a task.
            biased;
            done = &mut what => Some(done),
            _ = self.pause_until(deadline) => None,
        }
    }
}
