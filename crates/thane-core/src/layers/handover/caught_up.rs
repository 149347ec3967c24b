//! The record of the replicas that have ever caught up in this data directory. Only those may serve
//! their contents after a restart that reaches no other member.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use thane_wire::wire::{self, Most, wire};

use super::{LAYERS, with_replica};
use crate::context::search::Attempt;
use crate::layer::LayerContext;
use crate::layer::rows::Changes;
use crate::layers::replication::Durability;
use crate::layers::services;

/// The key of the row. It ends in the version of the format.
const ROW: &[u8] = b"loaded1";

#[derive(Debug, Clone, PartialEq, Eq)]
struct Row {
    layers: Vec<u32>,
}

wire! {
    struct Row { layers: Most<64> }
}

#[derive(Debug, Default)]
pub(super) struct CaughtUp {
    /// The layers in the row, or `None` if the directory has no row yet.
    saved: Option<BTreeSet<u8>>,
    /// The replicas that are still writing what they have loaded, each with its barrier.
    writing: BTreeMap<u8, u64>,
    is_changed: bool,
    /// Whether the storage had replicas at the start.
    has_replicas: bool,
}

impl CaughtUp {
    pub(super) fn restore(
        cx: &mut LayerContext<'_>,
        rows: &[(Bytes, Bytes)],
        has_replicas: bool,
    ) -> Self {
        let row = rows.iter().find(|(key, _)| key == ROW);
        // A damaged row counts as an empty one, which assumes the least.
        let layers = row.map(|(_, row)| wire::decode(row).map_or_default(|it: Row| it.layers));
        let saved: Option<BTreeSet<u8>> = layers.map(|layers| {
            let layers = layers.into_iter();
            layers.filter_map(|it| it.try_into().ok()).collect()
        });
        cx.cx.search.caught_up.extend(saved.iter().flatten());
        Self {
            saved,
            has_replicas,
            ..Self::default()
        }
    }

    /// Adds the replicas that have caught up and written their contents. Returns whether any is still
    /// writing. The last step of a stop writes all contents, so it does not wait for them.
    pub(super) fn update(&mut self, cx: &mut LayerContext<'_>, is_last_step: bool) -> bool {
        if self.saved.is_none() {
            // A snapshot may have outlived the storage.
            if self.has_replicas {
                migrate(cx);
            }
            self.is_changed = true;
        }
        let saved = self.saved.get_or_insert_default();
        let unsaved: Vec<u8> = cx.cx.search.caught_up.difference(saved).copied().collect();
        for layer in unsaved {
            let durability = with_replica(cx, layer, |replica, cx| {
                let barrier = self.writing.entry(layer);
                let barrier = *barrier.or_insert_with(|| replica.raise_barrier(cx));
                replica.durability(barrier)
            });
            let is_stored = match durability {
                // The catalog has no contents on disk.
                None | Some(Durability::Stored) => true,
                Some(Durability::Writing(_)) => is_last_step,
                Some(Durability::Failing) => false,
            };
            if is_stored {
                self.writing.remove(&layer);
                self.is_changed |= saved.insert(layer);
            }
        }
        !self.writing.is_empty()
    }

    /// Adds the row to a record, if it has changed.
    pub(super) fn write(&mut self, changes: &mut Changes) {
        if std::mem::take(&mut self.is_changed) {
            let layers = self.saved.iter().flatten().copied().map(u32::from);
            let layers = layers.collect();
            changes.put(ROW, &wire::encode(&Row { layers }));
        }
    }

    pub(super) fn write_failed(&mut self) {
        self.is_changed = true;
    }
}

/// Records that no replica has caught up.
pub(super) fn reset(changes: &mut Changes) {
    changes.put(ROW, &wire::encode(&Row { layers: Vec::new() }));
}

/// Version 0.1.4 wrote no row. Its directories count as caught up if they remember members.
fn migrate(cx: &mut LayerContext<'_>) {
    let search = &mut cx.cx.search;
    if search.rejoin != Attempt::NotConfigured {
        search.caught_up.extend(LAYERS);
        search.caught_up.insert(services::NUMBER);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_format_is_read() {
        let row = Bytes::from_static(&[0x92, 16, 18]);
        let layers = vec![16, 18];
        assert_eq!(wire::decode(&row), Ok(Row { layers }));
        assert_eq!(ROW, b"loaded1");
    }
}
