//! Translates a caller's rules into the ranges and parts of the consistent keys that it may read, so
//! that a member need not load the others to find out.

use std::collections::BTreeSet;
use std::sync::Arc;

use thane_core::consistent::{Coverage, Part};

use super::need::{FLAGS_PREFIX, ruling_key};
use super::{Kind, Level, Need, Principal, Rules, Scope};
use crate::kv::SET_ASIDE_PREFIX;

/// Maximum number of parts for one listing. It leaves most of a replica's parts to other clients.
const PARTS_MAX: usize = 1024;

/// Returns the first string after all that have this prefix, if there is one.
pub(crate) fn after_prefix(prefix: &str) -> Option<String> {
    let mut text = prefix.trim_end_matches(char::MAX).to_owned();
    let last = text.pop()?;
    text.extend((last..=char::MAX).nth(1));
    Some(text)
}

impl Rules {
    fn may_read(&self, key: &str) -> bool {
        Need::read(Kind::Key, key).is_met_by(self)
    }

    /// Whether the keys with this prefix may be read, unless a narrower rule says otherwise.
    fn may_read_below(&self, prefix: &str) -> bool {
        // No rule's name contains this byte, so it stands for the keys that no narrower rule covers.
        let key = [ruling_key(prefix).as_bytes(), &[0xff]].concat();
        self.allows(Kind::Key, key, Level::Read)
    }

    /// The keys and prefixes under `prefix` that have a rule. Flags and set-aside values follow the rules
    /// of their keys.
    fn ruled_parts(&self, prefix: &str) -> BTreeSet<Part> {
        let both = format!("{SET_ASIDE_PREFIX}{FLAGS_PREFIX}");
        let mut parts = BTreeSet::from([Part::Prefix(prefix.into())]);
        for space in ["", FLAGS_PREFIX, SET_ASIDE_PREFIX, &both] {
            if !space.starts_with(prefix) && !prefix.starts_with(space) {
                continue;
            }
            let rules = self.iter().filter(|rule| rule.kind == Kind::Key);
            let ruled = rules.map(|rule| (rule.scope, &*rule.name));
            for (scope, name) in ruled.chain([(Scope::Prefix, "")]) {
                let text = format!("{space}{name}");
                if text.starts_with(prefix) {
                    parts.insert(match scope {
                        Scope::Exact => Part::Key(text.into()),
                        Scope::Prefix => Part::Prefix(text.into()),
                    });
                }
            }
        }
        parts
    }

    /// See [`Principal::readable_bounds`].
    pub(crate) fn readable_bounds(&self, prefix: &str) -> Vec<Arc<str>> {
        let mut candidates = BTreeSet::new();
        for part in self.ruled_parts(prefix) {
            candidates.extend(match &part {
                Part::Prefix(prefix) => after_prefix(prefix).map(Arc::from),
                other => other.text().map(|key| format!("{key}\0").into()),
            });
            candidates.extend(part.text().cloned());
        }
        let mut bounds = Vec::new();
        for key in candidates {
            if self.may_read(&key) == bounds.len().is_multiple_of(2) {
                bounds.push(key);
            }
        }
        bounds
    }

    /// See [`Principal::readable_parts`].
    pub(crate) fn readable_parts(&self, prefix: &str) -> Vec<Part> {
        if self.may_read_below(prefix) {
            return vec![Part::Prefix(prefix.into())];
        }
        let mut parts = Vec::from_iter(self.ruled_parts(prefix));
        parts.retain(|part| match part {
            Part::Prefix(prefix) => self.may_read_below(prefix),
            other => other.text().is_some_and(|key| self.may_read(key)),
        });
        let mut coverage = Coverage::default();
        for part in &parts {
            coverage.insert(part, 0);
        }
        parts.retain(|part| !coverage.encloses(part));
        if parts.len() > PARTS_MAX {
            return vec![Part::Prefix(prefix.into())];
        }
        parts
    }
}

impl Principal {
    /// Returns the keys under a prefix at which this principal's permission to read changes. It may read a
    /// key if an odd number of them is at or before that key.
    pub(crate) fn readable_bounds(&self, prefix: &str) -> Vec<Arc<str>> {
        let rules = self.rules();
        rules.map_or_else(|| vec![prefix.into()], |it| it.readable_bounds(prefix))
    }

    /// Returns whole prefixes and keys that include every key under a prefix that this principal may read.
    pub(crate) fn readable_parts(&self, prefix: &str) -> Vec<Part> {
        let whole = || vec![Part::Prefix(prefix.into())];
        let rules = self.rules();
        rules.map_or_else(whole, |it| it.readable_parts(prefix))
    }
}
