//! The parts of the consistent keys that a partial replica can hold.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thane_wire::wire::wire;

use super::SessionId;

/// A part of the consistent keys. A part with keys includes their lock delays. A part with sessions
/// includes the keys that they hold, but not the values of those keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// Only the revision and the totals, which every replica has.
    Summary,
    /// One key.
    Key(Arc<str>),
    /// One session.
    Session(SessionId),
    /// The sessions of one member.
    SessionsOf(Arc<str>),
    /// All sessions.
    Sessions,
    /// All keys with this prefix.
    Prefix(Arc<str>),
    /// No keys, but a notification whenever a key with this prefix changes.
    Changes(Arc<str>),
}

wire! {
    enum Part {
        0 Summary,
        1 Key(key),
        2 Prefix(prefix),
        3 Session(id),
        4 SessionsOf(member),
        5 Sessions,
        6 Changes(prefix)
    }
}

impl Part {
    /// The parts that make up a full replica.
    pub fn everything() -> Vec<Self> {
        vec![Self::Prefix("".into()), Self::Sessions]
    }

    /// The key or the prefix, unless this part has no keys.
    pub const fn text(&self) -> Option<&Arc<str>> {
        match self {
            Self::Key(text) | Self::Prefix(text) => Some(text),
            _ => None,
        }
    }

    /// The length of the part's name in a request.
    pub fn text_bytes(&self) -> usize {
        match self {
            Self::Key(text) | Self::Prefix(text) | Self::Changes(text) | Self::SessionsOf(text) => {
                text.len()
            }
            Self::Summary | Self::Session(_) | Self::Sessions => 0,
        }
    }

    /// Whether this part has the key, if it exists.
    pub fn has_key(&self, key: &str) -> bool {
        match self {
            Self::Key(own) => **own == *key,
            Self::Prefix(prefix) => key.starts_with(&**prefix),
            _ => false,
        }
    }
}

/// A set of [parts](Part).
///
/// Each key and prefix comes with a revision at or after its last deletion before it was loaded. The
/// replica has not seen those deletions, but the index of a blocking query must reflect them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Coverage {
    keys: BTreeMap<Arc<str>, u64>,
    prefixes: BTreeMap<Arc<str>, u64>,
    others: BTreeSet<Part>,
}

impl Coverage {
    /// Adds a part.
    pub fn insert(&mut self, part: &Part, deleted_until: u64) {
        match part {
            Part::Summary => {}
            Part::Key(key) => _ = self.keys.insert(Arc::clone(key), deleted_until),
            Part::Prefix(prefix) => _ = self.prefixes.insert(Arc::clone(prefix), deleted_until),
            _ => _ = self.others.insert(part.clone()),
        }
    }

    /// Removes a part, but not those inside it.
    pub fn remove(&mut self, part: &Part) {
        match part {
            Part::Key(key) => _ = self.keys.remove(key),
            Part::Prefix(prefix) => _ = self.prefixes.remove(prefix),
            _ => _ = self.others.remove(part),
        }
    }

    /// Whether this part is in the set, or inside a part that is.
    pub fn contains(&self, part: &Part) -> bool {
        self.deleted_until(part).is_some()
    }

    /// Whether this part is inside a larger one.
    pub fn encloses(&self, part: &Part) -> bool {
        match part {
            Part::Summary | Part::Sessions | Part::Changes(_) => false,
            Part::Key(key) => self.prefixes_of(key).next().is_some(),
            Part::Prefix(prefix) => self
                .prefixes_of(prefix)
                .any(|(length, _)| length < prefix.len()),
            Part::Session(_) | Part::SessionsOf(_) => self.others.contains(&Part::Sessions),
        }
    }

    /// Returns the revision that came with a part, or `None` if the part is not covered.
    pub fn deleted_until(&self, part: &Part) -> Option<u64> {
        match part {
            Part::Summary => Some(0),
            Part::Key(key) => self.of_key(key),
            Part::Prefix(prefix) => self.of_prefix(prefix),
            _ => (self.others.contains(part) || self.encloses(part)).then_some(0),
        }
    }

    /// Like [`Coverage::deleted_until`], for a key.
    pub fn of_key(&self, key: &str) -> Option<u64> {
        let own = self.keys.get(key).copied();
        own.or_else(|| self.of_prefix(key))
    }

    /// Like [`Coverage::deleted_until`], for a prefix.
    pub fn of_prefix(&self, prefix: &str) -> Option<u64> {
        Some(self.prefixes_of(prefix).next()?.1)
    }

    /// Returns the length and the revision of each prefix in the set that a text has, longest first.
    fn prefixes_of(&self, text: &str) -> impl Iterator<Item = (usize, u64)> {
        let count = if self.prefixes.is_empty() {
            0
        } else {
            text.len() + 1
        };
        let lengths = (0..count).rev();
        lengths.filter_map(move |length| Some((length, *self.prefixes.get(text.get(..length)?)?)))
    }
}
