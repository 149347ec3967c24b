//! The permission that each route requires, and its class for admission. Only the root token can use
//! a route that has no declaration.

use axum::http::Method;
use axum::http::request::Parts;
use thane::access::{Kind, Level, Need, Principal};

use crate::admission::Class;
use crate::consul::access::DECLARATIONS;
use crate::params::decode;
use crate::{Api, ApiError, KeysFrom, Params};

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
    /// Like [`Checked`](Self::Checked), for a route whose writes have this class.
    #[doc(hidden)]
    Writes(Class),
}

/// A method, a path and their access rule. The method `*` matches every method, and a final `*` in
/// the path matches any remainder.
pub type DeclaredRoute = (&'static str, &'static str, Declaration);

/// Returns the first declaration that matches a request.
pub(crate) fn find(routes: &[DeclaredRoute], method: &Method, path: &str) -> Option<Declaration> {
    find_with_rest(routes, method, path).map(|(declaration, _)| declaration)
}

/// Like [`find`], but also returns the part of the path that a final `*` matches.
fn find_with_rest<'a>(
    routes: &[DeclaredRoute],
    method: &Method,
    path: &'a str,
) -> Option<(Declaration, &'a str)> {
    let has_method =
        |declared: &str| declared == "*" || declared.eq_ignore_ascii_case(method.as_str());
    routes.iter().find_map(|(declared, pattern, declaration)| {
        let rest = match pattern.strip_suffix('*') {
            Some(prefix) => path.strip_prefix(prefix)?,
            None => (path == *pattern).then_some("")?,
        };
        has_method(declared).then_some((*declaration, rest))
    })
}

impl Api {
    /// Returns the class of a request, and its topic if it has one. `own` declares the application's
    /// routes.
    pub(crate) fn class_of(&self, request: &Parts, own: &[DeclaredRoute]) -> (Class, String) {
        if request.method.is_safe() {
            return (Class::Other, String::new());
        }
        let find = |routes| find_with_rest(routes, &request.method, request.uri.path());
        let class = match find(DECLARATIONS).or_else(|| find(own)) {
            Some((Declaration::Writes(Class::Topic), rest)) => {
                let name = rest.split('/').next().unwrap_or_default();
                return (Class::Topic, decode(name, false));
            }
            Some((Declaration::Writes(Class::ConsulKey), _)) => self.class_of_key(request),
            Some((Declaration::Writes(class), _)) => class,
            _ => Class::Other,
        };
        (class, String::new())
    }

    /// Resolves [`Class::ConsulKey`]. A release can have a large value, and must not be refused for
    /// that.
    fn class_of_key(&self, request: &Parts) -> Class {
        let is_release = |query| Params::parse(query).has("release");
        match self.settings().keys {
            KeysFrom::Store => Class::Store,
            KeysFrom::Order if request.uri.query().is_some_and(is_release) => Class::Session,
            KeysFrom::Order => Class::Voters,
        }
    }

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
                | Declaration::Writes(_)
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
