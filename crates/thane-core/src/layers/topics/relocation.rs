//! Changes to the persisted topics of a member that moves to another cell. See
//! [`crate::relocation`].

use std::collections::BTreeSet;

use bytes::Bytes;
use thane_wire::CollectExt;
use thane_wire::wire::{Reader, Wire as _};

use super::authority::{self, Card, GROUPS_MAX};
use super::log::disk;
use super::persistence::{key, row};
use super::registry::Definition;
use super::settings::{Order, Settings};
use crate::layer::rows::Changes;
use crate::layers::replication::VERSION_ROW;

/// Removes all topics. The member keeps its signing key, so that a cell that already knows the key
/// still trusts the member.
pub(crate) fn remove_all_but_own_key() -> Changes {
    let mut changes = Changes::default();
    changes.remove(&[VERSION_ROW + 1], &[row::OWN_KEY]);
    changes.remove(&[row::OWN_KEY + 1], &[u8::MAX]);
    changes
}

/// Returns the voters that are recorded in these rows, or `None` if the cluster has never had any.
pub(crate) fn persisted_voters(rows: &[(Bytes, Bytes)]) -> Option<Vec<String>> {
    let card = definitions(rows).find(|definition| definition.name == authority::NAME)?;
    Some(Card::from_words(&card.settings)?.voters)
}

/// Returns the members whose signing keys are stored in these rows.
pub(crate) fn persisted_members(rows: &[(Bytes, Bytes)]) -> BTreeSet<&str> {
    rows.iter()
        .filter_map(|(key, _)| str::from_utf8(key.strip_prefix(&[row::MEMBER])?).ok())
        .collect_set()
}

/// Removes the voters' names, their keys and the messages that they ordered. The topics themselves
/// remain.
pub(crate) fn remove_authority(rows: &[(Bytes, Bytes)]) -> Changes {
    let mut changes = Changes::default();
    changes.remove_one(crate::cluster_log::LogRow::KEY);
    changes.remove_one(crate::cluster_log::HistoryRow::KEY);
    for kind in [row::DEFINITION, row::DRAFT] {
        changes.remove_one(&key(kind, authority::NAME));
    }
    for group in 0..GROUPS_MAX {
        changes.remove_one(&key(row::MEMBER, &authority::name(group)));
    }
    let is_ordered = |topic: &Definition| {
        Settings::from_words(&topic.normalized_settings())
            .is_ok_and(|settings| settings.order == Order::Total)
    };
    for topic in definitions(rows).filter(is_ordered) {
        disk::clear(topic.id(), rows, &mut changes);
    }
    changes
}

fn definitions(rows: &[(Bytes, Bytes)]) -> impl Iterator<Item = Definition> {
    let rows = rows
        .iter()
        .filter(|(key, _)| key.first() == Some(&row::DEFINITION));
    rows.filter_map(|(_, value)| Definition::read(&mut Reader::new(value), "definition").ok())
}
