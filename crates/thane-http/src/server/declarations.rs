//! The permission that each route requires. Only the root token can use a route that has no
//! declaration.

use axum::http::Method;
use thane::access::{Kind, Level, Need, Principal};

use crate::{Api, ApiError};

/// The access rule of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Declaration {
    /// The route needs no token even if ACLs are enforced, and an invalid token is ignored.
    Open,
    /// The route needs this permission. If the permission applies to a name, it is checked for this
    /// member's name.
    Needs(Kind, Level),
    /// The route returns a list of resources of this kind, which the handler filters.
    Lists(Kind),
    /// The permission depends on the request, so the handler checks it with its [`Principal`].
    Checked,
    /// The response is constant, as for a feature that Thane does not have.
    Constant,
    /// Like [`Open`](Self::Open), but the route also needs no token if the agent has only a root
    /// token.
    Public,
}

/// A method, a path and their access rule. The method `*` matches every method, and a final `*` in
/// the path matches any remainder.
pub type DeclaredRoute = (&'static str, &'static str, Declaration);

/// Returns the first declaration that matches a request.
pub(crate) fn find(routes: &[DeclaredRoute], method: &Method, path: &str) -> Option<Declaration> {
    routes
        .iter()
        .find(|(declared_method, pattern, _)| {
            let has_path = pattern
                .strip_suffix('*')
                .map_or_else(|| path == *pattern, |prefix| path.starts_with(prefix));
            has_path
                && (*declared_method == "*"
                    || declared_method.eq_ignore_ascii_case(method.as_str()))
        })
        .map(|(.., declaration)| *declaration)
}

impl Api {
    /// Checks a request against the declaration of its route.
    pub(crate) fn authorize(
        &self,
        principal: &Principal,
        declaration: Option<Declaration>,
        method: &Method,
        path: &str,
    ) -> Result<(), ApiError> {
        let need = match declaration {
            Some(
                Declaration::Open
                | Declaration::Public
                | Declaration::Checked
                | Declaration::Constant,
            ) => return Ok(()),
            Some(Declaration::Needs(kind, level)) => Need::new(
                kind,
                if kind.is_named() {
                    self.node().name()
                } else {
                    ""
                },
                level,
            ),
            // A list is never refused, so the check only matters for the audit log, which records
            // anonymous reads.
            Some(Declaration::Lists(_)) if !principal.is_anonymous() => return Ok(()),
            Some(Declaration::Lists(kind)) => Need::list(kind, path),
            None if method.is_safe() => Need::root(path).routine(),
            None => Need::root(path),
        };
        Ok(principal.require(need)?)
    }
}
