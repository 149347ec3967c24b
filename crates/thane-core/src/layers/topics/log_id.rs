//! Stores the member's [log](crate::cluster_log), and keeps out the voters of other logs.

use std::time::Duration;

use super::Topics;
use super::authority::{NAME, raft_identity};
use super::registry::Definition;
use crate::cluster_log::{ClusterLog, LogId, LogRow};
use crate::layer::LayerContext;
use crate::util::time::Time;

/// Minimum time between two corrections, because an older agent may connect two clusters.
const CORRECTION_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct LogGuard {
    pub(super) row: Option<LogRow>,
    next_correction: Time,
}

fn is_foreign(card: &Definition, own: &ClusterLog) -> bool {
    let listed = raft_identity(card).map(LogId::of_raft);
    listed.is_some_and(|id| id.origin != own.birth || id.recoveries < own.id.recoveries)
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
        if row != self.log_guard.row {
            self.log_guard.row = row;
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
