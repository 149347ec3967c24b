//! The permissions that a request needs.

use std::borrow::Cow;
use std::fmt;

use super::{Kind, Level, Rules};
use crate::kv::SET_ASIDE_PREFIX;

/// The prefix of the keys that hold Consul's flags. `.consul-flags/KEY` follows the rule for `KEY`.
pub const FLAGS_PREFIX: &str = ".consul-flags/";
/// The name of the event that wraps an event for selected members. Its payload names the real
/// event, so only root may send the wrapper directly.
pub const ENVELOPE_EVENT: &str = "consul-event-for-some";

/// One permission that a request needs. [`Principal::require`](super::Principal::require) checks
/// it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Need<'a> {
    demand: Demand,
    name: Cow<'a, str>,
    is_routine: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Demand {
    Name(Kind, Level),
    Prefix(Kind, Level),
    List(Kind),
    Root,
}

impl<'a> Need<'a> {
    fn of(demand: Demand, name: impl Into<Cow<'a, str>>) -> Self {
        Self {
            demand,
            name: name.into(),
            is_routine: false,
        }
    }

    /// Access to one resource. The name is empty for `operator`, `keyring` and `acl`.
    pub fn new(kind: Kind, name: impl Into<Cow<'a, str>>, level: Level) -> Self {
        Self::of(Demand::Name(kind, level), name)
    }

    /// Read access to one resource.
    pub fn read(kind: Kind, name: impl Into<Cow<'a, str>>) -> Self {
        Self::new(kind, name, Level::Read)
    }

    /// Write access to one resource.
    pub fn write(kind: Kind, name: impl Into<Cow<'a, str>>) -> Self {
        Self::new(kind, name, Level::Write)
    }

    /// Access to every name with this prefix, whether or not it exists.
    pub fn prefix(kind: Kind, prefix: impl Into<Cow<'a, str>>, level: Level) -> Self {
        Self::of(Demand::Prefix(kind, level), prefix)
    }

    /// A list, which every principal may request. The caller must filter it with
    /// [`Principal::sees`](super::Principal::sees).
    pub fn list(kind: Kind, prefix: impl Into<Cow<'a, str>>) -> Self {
        Self::of(Demand::List(kind), prefix)
    }

    /// A permission that only root has, because no rule grants it.
    pub fn root(resource: impl Into<Cow<'a, str>>) -> Self {
        Self::of(Demand::Root, resource)
    }

    /// Permission to send a user event.
    pub fn send_event(name: &'a str) -> Self {
        if name == ENVELOPE_EVENT {
            Self::root(name)
        } else {
            Self::write(Kind::Event, name)
        }
    }

    /// The permissions to save or restore a backup: read or write access to every kind of data that
    /// it contains.
    pub fn backup(level: Level) -> Vec<Self> {
        use Kind::{Acl, Key, Node, Operator, Query, Service, Session, Topic};
        [Operator, Key, Session, Topic, Service, Node, Query, Acl]
            .map(|kind| Self::prefix(kind, "", level))
            .into()
    }

    /// Keeps a frequent request, such as a heartbeat, out of the audit log as long as it is
    /// allowed.
    #[must_use]
    pub fn routine(self) -> Self {
        Self {
            is_routine: true,
            ..self
        }
    }

    /// Copies the name, so that the result can outlive the request.
    pub fn into_owned(self) -> Need<'static> {
        Need {
            demand: self.demand,
            name: self.name.into_owned().into(),
            is_routine: self.is_routine,
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn is_routine(&self) -> bool {
        self.is_routine
    }

    pub(super) fn is_change(&self) -> bool {
        matches!(
            self.demand,
            Demand::Name(_, Level::Write) | Demand::Prefix(_, Level::Write) | Demand::Root
        )
    }

    /// The `action` in the audit log, such as `key write`.
    pub(super) fn action(&self) -> String {
        match self.demand {
            Demand::Prefix(kind, level) if kind.is_named() => format!("{kind}_prefix {level}"),
            Demand::Name(kind, level) | Demand::Prefix(kind, level) => format!("{kind} {level}"),
            Demand::List(kind) => format!("{kind} list"),
            Demand::Root => "root access".to_owned(),
        }
    }

    pub(crate) fn is_met_by(&self, rules: &Rules) -> bool {
        let name = self.name();
        match self.demand {
            Demand::Name(Kind::Key, level) => rules.allows(Kind::Key, ruling_key(name), level),
            Demand::Name(kind, level) => rules.allows(kind, name, level),
            // A prefix such as `.` includes the flags or the set-aside values of every key.
            Demand::Prefix(Kind::Key, level)
                if FLAGS_PREFIX.starts_with(name) || SET_ASIDE_PREFIX.starts_with(name) =>
            {
                rules.allows_prefix(Kind::Key, "", level)
            }
            Demand::Prefix(Kind::Key, level) => {
                rules.allows_prefix(Kind::Key, ruling_key(name), level)
            }
            Demand::Prefix(kind, level) => rules.allows_prefix(kind, name, level),
            Demand::List(_) => true,
            Demand::Root => false,
        }
    }
}

/// Formats the need as in an error message: `key write on "db/x"`.
impl fmt::Display for Need<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.demand {
            Demand::Name(kind, _) | Demand::Prefix(kind, _) if !kind.is_named() => {
                f.write_str(&self.action())
            }
            Demand::Prefix(kind, level) => {
                write!(f, "{kind} {level} on everything below {:?}", self.name)
            }
            _ => write!(f, "{} on {:?}", self.action(), self.name),
        }
    }
}

/// Returns the key whose rule applies: flags and set-aside values are as confidential as the key
/// that they belong to.
pub(super) fn ruling_key(key: &str) -> &str {
    let key = key.strip_prefix(SET_ASIDE_PREFIX).unwrap_or(key);
    key.strip_prefix(FLAGS_PREFIX).unwrap_or(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{Grant, Scope};

    #[test]
    fn a_value_that_was_set_aside_follows_the_rule_of_its_key() {
        let rules = Rules::default().with(Kind::Key, Scope::Prefix, "", Grant::Write);
        let rules = rules.with(Kind::Key, Scope::Prefix, "secret/", Grant::Deny);
        assert!(Need::read(Kind::Key, ".thane/set-aside/color").is_met_by(&rules));
        assert!(!Need::read(Kind::Key, ".thane/set-aside/secret/password").is_met_by(&rules));
    }
}
