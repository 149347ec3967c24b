//! The members that a node has left behind. A leave empties the snapshot, so that the node does not
//! rejoin them, but their data moves on. If the node restarts, its replicas miss them like any other
//! former members.

use std::sync::Arc;

use bytes::Bytes;
use thane_wire::wire::{self, Unbounded, wire};

use crate::api::member::Status;
use crate::context::LifeState;
use crate::layer::LayerContext;
use crate::layer::rows::Changes;
use crate::layers::replication::missing_former_members;
use crate::membership::capabilities::Capabilities;

/// The key of the row. It ends in the version of the format.
const ROW: &[u8] = b"left1";
/// Maximum number of names in the row. A sample of a large cluster shows where its majority is.
const NAMES_MAX: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq)]
struct Row {
    /// The node's cell, or an empty string. A node that moves to another cell misses none of them.
    cell: String,
    names: Vec<Arc<str>>,
}

wire! {
    struct Row { cell, names: Unbounded }
}

#[derive(Debug, Default)]
pub(super) struct LeftBehind {
    has_row: bool,
}

impl LeftBehind {
    pub(super) fn restore(cx: &mut LayerContext<'_>, rows: &[(Bytes, Bytes)]) -> Self {
        let row = rows.iter().find(|(key, _)| key == ROW);
        let names = row.and_then(|(_, row)| wire::decode::<Row>(row).ok());
        let names = names.filter(|row| row.cell == own_cell(cx));
        let own = cx.own_name();
        let names = names.into_iter().flat_map(|row| row.names);
        cx.cx.search.former.extend(names.filter(|it| *it != own));
        Self {
            has_row: row.is_some(),
        }
    }

    /// Removes the row once no replica misses its members.
    pub(super) fn write(&mut self, cx: &LayerContext<'_>, changes: &mut Changes) {
        if cx.cx.search.missing_former.is_empty() && std::mem::take(&mut self.has_row) {
            forget(changes);
        }
    }
}

/// Records the members that remain, if this node has left.
pub(super) fn remember(cx: &LayerContext<'_>, changes: &mut Changes) {
    if cx.cx.life == LifeState::Alive {
        return;
    }
    let layer = Capabilities::layer(cx.number);
    let remaining = cx.cx.table.iter().filter(|(id, entry)| {
        let remains = matches!(entry.status, Some(Status::Alive | Status::Failed));
        *id != cx.cx.own && remains && entry.abilities.has(layer)
    });
    let remaining = remaining.map(|(_, entry)| &entry.name);
    let is_cut_off = !cx.cx.search.missing_former.is_empty();
    let missed = missing_former_members(cx).filter(|_| is_cut_off);
    let names: Vec<_> = missed.chain(remaining).take(NAMES_MAX).cloned().collect();
    if !names.is_empty() {
        let cell = own_cell(cx);
        changes.put(ROW, &wire::encode(&Row { cell, names }));
    }
}

fn own_cell(cx: &LayerContext<'_>) -> String {
    let cell = cx.config().cell.as_ref();
    cell.map_or_default(|cell| cell.name.clone())
}

pub(super) fn forget(changes: &mut Changes) {
    changes.remove_one(ROW);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_format_is_read() {
        let row = Bytes::from_static(b"\xa2eu\x92\xa1a\xa1b");
        let names = vec!["a".into(), "b".into()];
        let cell = "eu".to_owned();
        assert_eq!(wire::decode(&row), Ok(Row { cell, names }));
        assert_eq!(ROW, b"left1");
    }
}
