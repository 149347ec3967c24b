//! Spares a connection the work of authenticating the same secret for every request.

use std::fmt;

use super::authorizer::is_same_secret;
use super::{Authorizer, Origin, Principal};
use crate::Error;

/// The most recent successful login on one connection. `Debug` redacts the secret.
#[derive(Default)]
pub struct LastLogin(Option<Box<Login>>);

struct Login {
    secret: Box<str>,
    /// The principal reflects at least this generation of the operator records.
    generation: u64,
    principal: Principal,
}

impl LastLogin {
    /// Like [`Authorizer::authenticate`], but reuses the previous result if the secret, the
    /// settings and the operator records are unchanged. Pass the same authorizer and origin every
    /// time.
    ///
    /// # Errors
    /// Like [`Authorizer::authenticate`].
    pub fn authenticate(
        &mut self,
        authorizer: &Authorizer,
        secret: &str,
        origin: &Origin,
    ) -> Result<Principal, Error> {
        if secret.is_empty() {
            return authorizer.authenticate(secret, origin);
        }
        let generation = authorizer
            .0
            .access
            .as_ref()
            .map_or(0, |access| access.replica.view.generation());
        // A proxy may send the requests of several clients over one connection.
        if let Some(last) = &mut self.0
            && last.generation == generation
            && is_same_secret(&last.secret, secret)
            && let Some(principal) = last.principal.for_next_request()
        {
            return Ok(principal);
        }
        self.0 = None;
        let principal = authorizer.authenticate(secret, origin)?;
        self.0 = Some(Box::new(Login {
            secret: secret.into(),
            generation,
            principal: principal.clone(),
        }));
        Ok(principal)
    }
}

impl fmt::Debug for LastLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LastLogin")
            .field(&self.0.as_ref().map(|last| last.principal.name()))
            .finish()
    }
}
