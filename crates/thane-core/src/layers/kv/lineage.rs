//! The writes that a write has replaced.
//!
//! A replica may receive a value without ever seeing its predecessors, for example in a comparison
//! that breaks off. If it then deletes the value, the version vector alone cannot keep a
//! predecessor from returning. Each write therefore names its latest *ancestors*.

use thane_wire::wire::{Most, wire};

use super::contents::Contents;
use super::identity::short_fingerprint;
use super::replica::Replica;
use super::write::{Dot, TIME_MAX, Write};

/// Maximum number of ancestors that a write names.
const ANCESTORS_MAX: usize = 4;

/// A write that was replaced, with its short [fingerprint](super::identity).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ancestor {
    pub(super) dot: Dot,
    pub(super) fingerprint: u32,
}

/// How a write relates to earlier writes. Releases up to 0.1.1 drop it when they forward the write.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Lineage {
    /// For a subtotal that continues a [counter part](super::counters), the time of its increment.
    /// Otherwise 0.
    pub(super) continued_at: u64,
    /// Newest first.
    pub(super) ancestors: Vec<Ancestor>,
}

wire! {
    struct Ancestor[3] { dot, fingerprint }
    struct Lineage[2] { continued_at, ancestors: Most<ANCESTORS_MAX> } => is_valid
}

impl Lineage {
    pub(super) fn is_empty(&self) -> bool {
        self.continued_at == 0 && self.ancestors.is_empty()
    }

    fn is_valid(&self) -> bool {
        self.continued_at <= TIME_MAX
    }
}

/// Returns the ancestors of a write that replaces these writes of a key.
pub(super) fn ancestors(key: &str, replaced: &[Write]) -> Vec<Ancestor> {
    let parents = replaced.iter().rev().map(|write| Ancestor {
        dot: write.dot,
        fingerprint: short_fingerprint(key, write),
    });
    let earlier = replaced
        .iter()
        .rev()
        .flat_map(|write| &write.lineage.ancestors)
        .copied();
    let mut ancestors = Vec::new();
    for ancestor in parents.chain(earlier) {
        if ancestors.len() < ANCESTORS_MAX && !ancestors.contains(&ancestor) {
            ancestors.push(ancestor);
        }
    }
    ancestors
}

impl Contents {
    /// Whether a live write of this key names `write` as an ancestor.
    pub(super) fn has_descendant(&self, key: &str, write: &Write) -> bool {
        let present = self.loose(key);
        let mut ancestors = present.iter().flat_map(|other| &other.lineage.ancestors);
        ancestors.any(|ancestor| {
            ancestor.dot == write.dot && ancestor.fingerprint == short_fingerprint(key, write)
        })
    }
}

impl Replica {
    /// Removes the ancestors that are present. The others need no entry in the version vector while
    /// their descendant is live, which spares a bulk copy a gap for each key.
    pub(super) fn remove_ancestors(
        &mut self,
        contents: &mut Contents,
        key: &str,
        ancestors: &[Ancestor],
    ) {
        for &Ancestor { dot, fingerprint } in ancestors {
            if contents
                .write(key, dot)
                .is_some_and(|present| short_fingerprint(key, &present) == fingerprint)
            {
                self.discard(contents, key, dot);
            }
        }
    }

    /// Like [`Self::remove_ancestors`], but for a descendant that is gone, so absent ancestors are
    /// marked as seen.
    pub(super) fn end_ancestors(
        &mut self,
        contents: &mut Contents,
        key: &str,
        ancestors: &[Ancestor],
    ) {
        self.remove_ancestors(contents, key, ancestors);
        for &Ancestor { dot, fingerprint } in ancestors {
            if !self.identity.is_abandoned(dot, fingerprint) {
                self.mark_seen(dot);
            }
        }
    }
}
