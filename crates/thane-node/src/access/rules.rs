//! The rules of a policy, and how they are merged and evaluated.

use std::fmt;
use std::sync::OnceLock;

use thane_wire::DecodeError;
use thane_wire::wire::{Reader, Writer};

use crate::Error;

/// The names of the policies that always exist, and cannot be replaced.
pub const BUILT_IN_POLICIES: [&str; 3] = ["admin", "dashboard", "discovery"];

/// The version of the encoding.
const VERSION: u8 = 1;

/// The kind of resource that a rule is about. The numbers are part of the encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Kind {
    /// Keys in the store, the shared store and the consistent keys.
    Key = 1,
    /// Services, by name.
    Service = 2,
    /// Members and external nodes, by name.
    Node = 3,
    /// Sessions, by the name of their node.
    Session = 4,
    /// User events, by name.
    Event = 5,
    /// Topics, by name.
    Topic = 6,
    /// Serf's queries, which run handlers on members.
    MemberQuery = 7,
    /// Consul's prepared queries. This kind never covers Serf's queries.
    Query = 8,
    /// The agent itself, by the name of its node.
    Agent = 9,
    /// Diagnostics and operations that concern the whole cluster.
    Operator = 10,
    /// The gossip keys.
    Keyring = 11,
    /// Policies and tokens.
    Acl = 12,
}

impl Kind {
    /// Every kind.
    pub const ALL: [Self; 12] = [
        Self::Key,
        Self::Service,
        Self::Node,
        Self::Session,
        Self::Event,
        Self::Topic,
        Self::MemberQuery,
        Self::Query,
        Self::Agent,
        Self::Operator,
        Self::Keyring,
        Self::Acl,
    ];

    /// Returns the word for this kind in a policy file.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Service => "service",
            Self::Node => "node",
            Self::Session => "session",
            Self::Event => "event",
            Self::Topic => "topic",
            Self::MemberQuery => "member_query",
            Self::Query => "query",
            Self::Agent => "agent",
            Self::Operator => "operator",
            Self::Keyring => "keyring",
            Self::Acl => "acl",
        }
    }

    /// The inverse of [`Kind::word`].
    pub fn from_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.word() == word)
    }

    /// Returns whether resources of this kind have names. The other kinds are a single resource
    /// each.
    pub const fn is_named(self) -> bool {
        !matches!(self, Self::Operator | Self::Keyring | Self::Acl)
    }
}

/// The access that a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Level {
    /// Reading, listing and watching.
    Read,
    /// Changing.
    Write,
}

/// The access that a rule grants. Among rules for the same name, `Deny` wins over `Write`, and
/// `Write` over `Read`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Grant {
    /// [`Level::Read`] only.
    Read = 1,
    /// Both levels.
    Write = 2,
    /// Nothing.
    Deny = 3,
}

impl Grant {
    const ALL: [Self; 3] = [Self::Read, Self::Write, Self::Deny];

    /// Returns the word for this grant in a policy file.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Deny => "deny",
        }
    }

    /// Returns whether this grant is enough for a request.
    pub const fn allows(self, level: Level) -> bool {
        matches!((self, level), (Self::Write, _) | (Self::Read, Level::Read))
    }
}

/// How a rule's name is matched.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scope {
    /// Only that name.
    Exact,
    /// Every name that starts with it.
    Prefix,
}

/// One rule. For a kind without names, it has the empty prefix.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    /// The kind of resource.
    pub kind: Kind,
    /// How `name` is matched.
    pub scope: Scope,
    /// The name or prefix.
    pub name: String,
    /// The access that it grants.
    pub grant: Grant,
}

impl Rule {
    /// Creates a rule. A kind without names ignores `scope` and `name`.
    pub fn new(kind: Kind, scope: Scope, name: &str, grant: Grant) -> Self {
        let (scope, name) = if kind.is_named() {
            (scope, name)
        } else {
            (Scope::Prefix, "")
        };
        Self {
            kind,
            scope,
            name: name.to_owned(),
            grant,
        }
    }

    fn target(&self) -> (Kind, Scope, &[u8]) {
        (self.kind, self.scope, self.name.as_bytes())
    }
}

/// The rules of one policy, or the merged rules of several.
///
/// As in Consul, an exact rule wins, then the rule with the longest prefix. Whatever no rule covers
/// is denied, so the default value denies everything.
///
/// ```
/// use thane::access::{Grant, Kind, Level, Rules, Scope};
///
/// let rules = Rules::default()
///     .with(Kind::Key, Scope::Prefix, "app/", Grant::Write)
///     .with(Kind::Key, Scope::Exact, "app/secret", Grant::Deny);
/// assert!(rules.allows(Kind::Key, "app/color", Level::Write));
/// assert!(!rules.allows(Kind::Key, "app/secret", Level::Read));
/// assert!(!rules.allows_prefix(Kind::Key, "app/", Level::Read));
/// ```
#[derive(Clone, Default)]
pub struct Rules {
    /// Sorted, with one rule for each target.
    sorted: Vec<Rule>,
    digest: OnceLock<[u8; 32]>,
    digest_text: OnceLock<String>,
}

impl Rules {
    /// Returns the rules of one of the [`BUILT_IN_POLICIES`].
    pub fn built_in(name: &str) -> Option<Self> {
        use Kind::{Agent, Event, Node, Operator, Service, Session};
        let (kinds, grant): (&[Kind], _) = match name {
            "admin" => (&Kind::ALL, Grant::Write),
            "dashboard" => (
                &[Service, Node, Agent, Session, Event, Operator],
                Grant::Read,
            ),
            "discovery" => (&[Service, Node], Grant::Read),
            _ => return None,
        };
        Some(
            kinds
                .iter()
                .map(|kind| Rule::new(*kind, Scope::Prefix, "", grant))
                .collect(),
        )
    }

    /// Adds a rule. If there is one for the same name already, the greater [`Grant`] stays.
    pub fn insert(&mut self, kind: Kind, scope: Scope, name: &str, grant: Grant) {
        self.extend([Rule::new(kind, scope, name, grant)]);
    }

    /// Like [`Rules::insert`], for chaining.
    #[must_use]
    pub fn with(mut self, kind: Kind, scope: Scope, name: &str, grant: Grant) -> Self {
        self.insert(kind, scope, name, grant);
        self
    }

    /// Adds all rules of another policy.
    pub fn merge(&mut self, other: &Self) {
        self.extend(other.iter().cloned());
    }

    /// Returns the rules, sorted by kind, scope and name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Rule> {
        self.sorted.iter()
    }

    /// Returns whether these rules allow access to one resource. A kind without names ignores
    /// `name`.
    ///
    /// Service lookups ignore case, so a rule that forbids writing `db` also forbids writing `DB`,
    /// unless a rule that is at least as specific allows exactly that spelling.
    pub fn allows(&self, kind: Kind, name: impl AsRef<[u8]>, level: Level) -> bool {
        let name = name.as_ref();
        let exact = self
            .at_or_before(kind, Scope::Exact, name)
            .filter(|rule| rule.name.as_bytes() == name);
        exact
            .or_else(|| self.longest_prefix(kind, name))
            .is_some_and(|rule| rule.grant.allows(level))
            && ((kind, level) != (Kind::Service, Level::Write)
                || self.may_write_service_in_any_case(name))
    }

    /// Evaluates the most specific rule that matches a service's name if case is ignored.
    fn may_write_service_in_any_case(&self, name: &[u8]) -> bool {
        let matching = self.iter().filter(|rule| {
            let compared = match rule.scope {
                Scope::Exact => Some(name),
                Scope::Prefix => name.get(..rule.name.len()),
            };
            rule.kind == Kind::Service
                && compared.is_some_and(|it| it.eq_ignore_ascii_case(rule.name.as_bytes()))
        });
        let deciding = matching.max_by_key(|rule| {
            let has_same_case = name.starts_with(rule.name.as_bytes());
            (
                rule.scope == Scope::Exact,
                rule.name.len(),
                has_same_case,
                rule.grant != Grant::Write,
            )
        });
        deciding.is_some_and(|rule| rule.grant == Grant::Write)
    }

    /// Returns whether these rules allow access to every possible name that starts with `prefix`.
    pub fn allows_prefix(&self, kind: Kind, prefix: impl AsRef<[u8]>, level: Level) -> bool {
        let prefix = prefix.as_ref();
        let mut narrower = [Scope::Exact, Scope::Prefix]
            .into_iter()
            .flat_map(|scope| self.below(kind, scope, prefix));
        self.longest_prefix(kind, prefix)
            .is_some_and(|rule| rule.grant.allows(level))
            && narrower.all(|rule| rule.grant.allows(level))
    }

    /// Returns the rules that forbid something which `other` allows. Replacing these rules with
    /// `other` lifts them.
    pub fn lifted_by<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Rule> {
        self.iter().filter(|rule| {
            // No rule's name contains this byte, so it stands for the names that no narrower rule
            // covers.
            let rest: &[u8] = if rule.scope == Scope::Prefix {
                &[0xff]
            } else {
                &[]
            };
            let name = [rule.name.as_bytes(), rest].concat();
            let is_gained =
                |level| other.allows(rule.kind, &name, level) && !rule.grant.allows(level);
            is_gained(Level::Read) || is_gained(Level::Write)
        })
    }

    /// Returns whether these rules allow access to at least one resource of a kind.
    pub fn allows_any(&self, kind: Kind, level: Level) -> bool {
        self.iter()
            .any(|rule| rule.kind == kind && rule.grant.allows(level))
    }

    /// Returns a hash that two sets of rules share if and only if they are equal. It is computed
    /// only once.
    pub fn digest(&self) -> [u8; 32] {
        *self
            .digest
            .get_or_init(|| super::snapshot::sha256(&self.encode()))
    }

    /// The digest in hexadecimal, which every cached read appends to its key.
    pub(super) fn digest_text(&self) -> &str {
        self.digest_text
            .get_or_init(|| super::snapshot::hex(&self.digest()))
    }

    /// Returns the canonical encoding: a version, and then the kind, scope, grant and name of each
    /// rule.
    pub fn encode(&self) -> Vec<u8> {
        let mut encoded = Vec::new();
        let mut writer = Writer::rpc(&mut encoded);
        writer.uint(VERSION);
        for Rule {
            kind,
            scope,
            name,
            grant,
        } in self.iter()
        {
            writer
                .uint(*kind as u8)
                .bool(*scope == Scope::Prefix)
                .uint(*grant as u8)
                .str(name);
        }
        encoded
    }

    /// Decodes the result of [`Rules::encode`]. Rules for kinds that a later release has added are
    /// skipped, because no request to this release needs them.
    ///
    /// # Errors
    /// If the bytes are malformed, or have a later version.
    pub fn decode(encoded: &[u8]) -> Result<Self, Error> {
        Self::read(&mut Reader::new(encoded)).map_err(|error| {
            Error::invalid(format!("cannot decode the rules of a policy: {error}"))
        })
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        if reader.u8("version")? != VERSION {
            return Err(DecodeError::Malformed(
                "they were written by a later release",
            ));
        }
        let mut rules = Vec::new();
        while !reader.is_empty() {
            let kind = reader.u8("kind")?;
            let scope = if reader.bool("scope")? {
                Scope::Prefix
            } else {
                Scope::Exact
            };
            let grant = reader.u8("grant")?;
            let name = reader.str("name")?;
            let Some(kind) = Kind::ALL.into_iter().find(|known| *known as u8 == kind) else {
                continue;
            };
            let grant = Grant::ALL.into_iter().find(|known| *known as u8 == grant);
            let grant = grant.ok_or(DecodeError::Malformed("a rule has an unknown grant"))?;
            rules.push(Rule::new(kind, scope, name, grant));
        }
        Ok(rules.into_iter().collect())
    }

    /// Returns the last rule of this kind and scope whose name does not sort after `name`.
    fn at_or_before(&self, kind: Kind, scope: Scope, name: &[u8]) -> Option<&Rule> {
        let end = self
            .sorted
            .partition_point(|rule| rule.target() <= (kind, scope, name));
        self.sorted[..end]
            .last()
            .filter(|rule| (rule.kind, rule.scope) == (kind, scope))
    }

    fn longest_prefix(&self, kind: Kind, mut name: &[u8]) -> Option<&Rule> {
        loop {
            let nearest = self.at_or_before(kind, Scope::Prefix, name)?;
            let shared = nearest
                .name
                .bytes()
                .zip(name)
                .take_while(|(left, right)| left == *right)
                .count();
            if shared == nearest.name.len() {
                return Some(nearest);
            }
            // A longer prefix of `name` would have sorted between `nearest` and `name`.
            name = &name[..shared];
        }
    }

    /// Returns the rules of this kind and scope whose names start with `prefix`.
    fn below(&self, kind: Kind, scope: Scope, prefix: &[u8]) -> impl Iterator<Item = &Rule> {
        let start = self
            .sorted
            .partition_point(|rule| rule.target() < (kind, scope, prefix));
        self.sorted[start..].iter().take_while(move |rule| {
            (rule.kind, rule.scope) == (kind, scope) && rule.name.as_bytes().starts_with(prefix)
        })
    }
}

impl Extend<Rule> for Rules {
    fn extend<I: IntoIterator<Item = Rule>>(&mut self, rules: I) {
        self.sorted.extend(rules);
        self.sorted.sort();
        self.sorted.dedup_by(|greater, retained| {
            let is_same = greater.target() == retained.target();
            if is_same {
                retained.grant = greater.grant;
            }
            is_same
        });
        (self.digest, self.digest_text) = Default::default();
    }
}

impl FromIterator<Rule> for Rules {
    fn from_iter<I: IntoIterator<Item = Rule>>(rules: I) -> Self {
        let mut all = Self::default();
        all.extend(rules);
        all
    }
}

impl PartialEq for Rules {
    fn eq(&self, other: &Self) -> bool {
        self.sorted == other.sorted
    }
}

impl Eq for Rules {}

impl fmt::Debug for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Read => "read",
            Self::Write => "write",
        })
    }
}

#[cfg(test)]
mod tests;
