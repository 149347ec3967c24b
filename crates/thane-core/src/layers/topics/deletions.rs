//! Keeps a deleted topic from returning with a member that was away until its tombstone was evicted.
//!
//! Each member keeps a fingerprint of every definition that it has seen deleted, and responds to such a
//! definition with a new tombstone. A topic that is created while tombstones are being evicted has a
//! random mark, so that it never has the fingerprint of an earlier one.

use std::collections::BTreeSet;

use thane_wire::gossip::digest;
use thane_wire::wire;

use super::Topics;
use super::limits::TOPICS_MAX;
use super::messages::Packet;
use super::registry::Definition;
use super::settings::{MARK, Words};
use crate::layer::LayerContext;
use crate::layers::replication::HANDOVER_LAYER;
use crate::membership::capabilities::Capabilities;

/// The fingerprints of the deleted definitions.
pub(super) type Deletions = BTreeSet<u64>;

/// It is part of the stored format. Members can encode the same settings differently.
fn fingerprint(definition: &Definition) -> u64 {
    let mut settings = definition.settings.clone();
    for value in settings.values_mut() {
        *value = value.trim_start_matches('0').to_owned();
    }
    digest(&wire::encode(&Definition {
        settings,
        ..definition.clone()
    }))
}

/// Version 0.1.4 neither understands nor sets marks.
fn are_marks_in_use(cx: &LayerContext<'_>) -> bool {
    let current = Capabilities::layer(HANDOVER_LAYER);
    cx.peers().all(|peer| peer.abilities.has(current))
}

impl Topics {
    pub(super) fn remember_deletion(&mut self, definition: &Definition) {
        let fingerprint = fingerprint(definition);
        if self.deletions.insert(fingerprint) {
            self.persistence.deletion_added(fingerprint);
        }
    }

    /// Adds a mark to the settings of a new topic, if its name may have had a tombstone.
    pub(super) fn mark_as_new(&self, cx: &mut LayerContext<'_>, settings: &mut Words) {
        if self.registry.all().count() >= TOPICS_MAX && are_marks_in_use(cx) {
            settings.insert(MARK.to_owned(), cx.random().to_string());
        }
    }

    /// Deletes a received definition again if its tombstone was evicted. Returns whether it did.
    pub(super) fn repeat_deletion(
        &mut self,
        cx: &mut LayerContext<'_>,
        definition: &Definition,
    ) -> bool {
        let is_forgotten = self.registry.find(&definition.name).is_none()
            && self.deletions.contains(&fingerprint(definition));
        if !is_forgotten || !are_marks_in_use(cx) {
            return false;
        }
        let tombstone = definition.deleted(cx.own_name().to_string(), self.clock(cx.now()));
        if self.define(cx, &tombstone, false) {
            _ = cx.spread(&Packet::definition(&tombstone));
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_is_stable_and_ignores_the_encoding_of_numbers() {
        let of = |count: &str| {
            fingerprint(&Definition {
                name: "log".to_owned(),
                version: 1,
                by: "a".to_owned(),
                is_deleted: false,
                settings: [("keep".to_owned(), count.to_owned())].into(),
            })
        };
        assert_eq!([of("10"), of("0010")], [13_811_094_577_533_016_855; 2]);
        assert_ne!(of("10"), of("100"));
    }
}
