//! Stores the member's [log](crate::cluster_log), and keeps out the voters of other logs.

use std::time::Duration;

use bytes::Bytes;
use thane_wire::wire;

use super::Topics;
use super::authority::{Card, NAME, raft_identity};
use super::persistence::{key, row};
use super::registry::Definition;
use crate::cluster_log::history::Removal;
use crate::cluster_log::{
    ClusterLog, HistoryRow, LogHistory, LogId, LogRow, VoterCheck, VoterList,
};
use crate::layer::LayerContext;
use crate::util::time::Time;

/// Minimum time between two corrections, because a member without a log ID may connect two clusters.
const CORRECTION_INTERVAL: Duration = Duration::from_secs(5);
/// The setting of the card that lists the latest removals of voters, as `NAME@VERSION,...`.
const REMOVED: &str = "removed";

#[derive(Debug, Default)]
pub(super) struct LogGuard {
    pub(super) row: Option<LogRow>,
    history: LogHistory,
    next_correction: Time,
}

impl LogGuard {
    /// Returns `None` for an empty history, which needs no row.
    pub(super) fn history_row(&self) -> Option<HistoryRow> {
        let row = self.row.as_ref().filter(|_| wire::is_set(&self.history))?;
        Some(HistoryRow::new(row.log.id, self.history.clone()))
    }
}

/// Returns the key of the row that [`stored_voter_list`] reads.
pub fn voter_list_key() -> Vec<u8> {
    key(row::DEFINITION, NAME)
}

/// Reads the list of voters of a stopped member, if that list belongs to this log.
pub fn stored_voter_list(row: &Bytes, log: &ClusterLog) -> Option<VoterList> {
    voter_list(&wire::decode(row).ok()?, log)
}

/// Returns the list of voters in a card, unless the card names another log. The versions of
/// different logs cannot be compared.
pub(super) fn voter_list(card: &Definition, log: &ClusterLog) -> Option<VoterList> {
    let is_other = |id: LogId| id.origin != log.birth || id.recoveries != log.id.recoveries;
    if raft_identity(card)
        .map(LogId::of_raft)
        .is_some_and(is_other)
    {
        return None;
    }
    list_in(card)
}

fn list_in(card: &Definition) -> Option<VoterList> {
    let removed = card.settings.get(REMOVED).map_or("", String::as_str);
    let removals = removed.split(',').filter_map(|removal| {
        let (voter, version) = removal.rsplit_once('@')?;
        Some(Removal {
            voter: voter.to_owned(),
            version: version.parse().ok()?,
        })
    });
    Some(VoterList {
        version: card.version,
        voters: Card::from_words(&card.settings)?.voters,
        removals: removals.collect(),
    })
}

/// Adds the latest removals to a new card with these voters, as far as they fit.
pub(super) fn note_removals(card: &mut Definition, voters: &[String], previous: &Definition) {
    let list = list_in(previous)
        .unwrap_or_default()
        .changed_to(voters.to_vec());
    let removals = list.removals.iter();
    let words: Vec<_> = removals
        .map(|it| format!("{}@{}", it.voter, it.version))
        .collect();
    for oldest in 0..words.len() {
        card.settings
            .insert(REMOVED.to_owned(), words[oldest..].join(","));
        if card.fits_size_limit() {
            return;
        }
    }
    card.settings.remove(REMOVED);
}

/// Wakes this member's voter, and passes the node's checks to the driver, because only the driver can
/// call the voters.
pub(super) fn request_voter_checks(cx: &mut LayerContext<'_>) {
    cx.tell_owned(VoterCheck::PREFIX.to_vec());
    for check in std::mem::take(&mut cx.cx.log.new_checks) {
        cx.tell_owned([VoterCheck::PREFIX, &wire::encode(&check)].concat());
    }
}

fn is_foreign(card: &Definition, own: &ClusterLog) -> bool {
    let Some(id) = raft_identity(card).map(LogId::of_raft) else {
        return false;
    };
    // A later recovery is normally this log's successor, but not if this log has adopted it.
    let is_adopted = own.has_adopted_recovery(id.recoveries);
    id.origin != own.birth || id.recoveries < own.id.recoveries || is_adopted
}

impl Topics {
    fn listed_birth(&self) -> u64 {
        LogId::of_raft(self.log_id().unwrap_or(0)).origin
    }

    pub(super) fn store_log(&mut self, cx: &mut LayerContext<'_>) {
        let listed_birth = self.listed_birth();
        let row = cx
            .cx
            .log
            .own
            .clone()
            .map(|log| LogRow { log, listed_birth });
        if row
            .as_ref()
            .zip(self.log_guard.row.as_ref())
            .is_some_and(|(new, old)| new.log.id.origin != old.log.id.origin)
        {
            self.authority.clear();
        }
        if row != self.log_guard.row || cx.cx.log.history != self.log_guard.history {
            self.log_guard.row = row;
            self.log_guard.history.clone_from(&cx.cx.log.history);
            self.persistence.own_changed();
            self.persist(cx);
        }
    }

    /// The definitions sort before this row, so they have been restored.
    pub(super) fn restore_log(&mut self, cx: &mut LayerContext<'_>, row: LogRow) {
        if [row.log.birth, row.listed_birth].contains(&self.listed_birth()) {
            cx.cx.log.set(Some(row.log.clone()));
            self.log_guard.row = Some(row);
        }
    }

    /// The log sorts before this row, so it has been restored.
    pub(super) fn restore_history(&mut self, cx: &mut LayerContext<'_>, row: HistoryRow) {
        let log = self.log_guard.row.as_ref().map(|it| it.log.id);
        if let Some(history) = log.and_then(|id| row.into_history_of(id)) {
            cx.cx.log.history.clone_from(&history);
            self.log_guard.history = history;
        }
    }

    /// Returns whether a definition lists the voters of another log. If it would win against this
    /// log's list, that list gets a higher version.
    pub(super) fn rejects_card(
        &mut self,
        cx: &mut LayerContext<'_>,
        definition: &Definition,
    ) -> bool {
        let Some(own) = cx
            .cx
            .log
            .own
            .as_ref()
            .filter(|own| definition.name == NAME && is_foreign(definition, own))
        else {
            return false;
        };
        let Some(card) = self
            .registry
            .find(NAME)
            .filter(|card| !is_foreign(card, own))
        else {
            return false;
        };
        if card.version <= definition.version && cx.now() >= self.log_guard.next_correction {
            self.log_guard.next_correction = cx.now() + CORRECTION_INTERVAL;
            let corrected = Definition {
                version: definition.version.saturating_add(1),
                ..card.clone()
            };
            self.announce(cx, &corrected);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster_log::Standing;

    #[test]
    fn the_first_card_with_removals_opens() {
        const FIRST: &[u8] =
            b"\x95\xa7(order)\x07\xa1a\xc2\x83\xa6groups\xa11\xa7removed\xa7c@3,d@6\xa6voters\xa3a,c";
        let list = stored_voter_list(&Bytes::from_static(FIRST), &ClusterLog::default()).unwrap();
        let standings = ["c", "d", "e"].map(|name| list.standing_of(name));
        assert_eq!(
            standings,
            [Standing::Listed(7), Standing::Removed, Standing::Unknown]
        );
        assert!(list.has_removed_since(2, "c") && !list.has_removed_since(4, "c"));
    }

    #[test]
    fn the_oldest_removals_give_way_to_long_names() {
        let name = |number: u32| format!("{number:0>100}");
        let card = |version: u32| Definition {
            name: NAME.into(),
            version,
            by: "a".into(),
            is_deleted: false,
            settings: [
                ("voters".into(), name(version)),
                ("groups".into(), "1".into()),
            ]
            .into(),
        };
        let mut previous = card(1);
        for version in 2..=10 {
            let mut next = card(version);
            note_removals(&mut next, &[name(version)], &previous);
            assert!(next.fits_size_limit());
            previous = next;
        }

        let list = list_in(&previous).unwrap();
        assert_eq!(list.standing_of(&name(9)), Standing::Removed);
        assert_eq!(list.standing_of(&name(1)), Standing::Unknown);
        assert!(list.has_removed_since(1, &name(1)));
    }
}
