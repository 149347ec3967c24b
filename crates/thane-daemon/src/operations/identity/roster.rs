//! The roster: every member that has been admitted and not removed, however long it has been away.
//!
//! The member list forgets absent members, but closing their join token must not shut them out.
//! Agents therefore keep the roster on disk, and copy it from each other so that it outlives any
//! one of them.

mod exchange;
mod file;
mod state;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thane::access::Snapshot;
use thane::blocking::spawn_blocking;
use thane::identity::{Admitted, IdentityReport, Standing};
use thane::sync::lock;
use thane::{CollectExt, Node, Status};
use thane_term::local_time::unix_ms;
use tokio::time::sleep;
use tracing::warn;

use self::state::{Entry, State};

/// The pause between two updates is one second, plus this much for each listed member.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(5);

/// A shared handle to the roster.
#[derive(Debug, Clone, Default)]
pub(crate) struct Roster(Arc<Mutex<State>>);

impl Roster {
    /// Returns the members that the report does not have. The roster's own copy of the member list
    /// lags behind, so it would hide a member that has just been reaped.
    pub(crate) fn unlisted(&self, report: &IdentityReport) -> Vec<Admitted> {
        let names = listed(report)
            .into_iter()
            .map(|(member, _)| member.name)
            .collect_set();
        let state = lock(&self.0);
        state
            .members()
            .filter(|member| !names.contains(&member.name))
            .cloned()
            .collect()
    }

    /// Returns the members that are not short-lived.
    pub(crate) fn lasting(&self) -> Vec<Admitted> {
        lock(&self.0).lasting(..).cloned().collect()
    }

    /// Adds the members that another agent or a backup has.
    pub(crate) fn import(&self, members: Vec<Admitted>, known: &Snapshot) {
        lock(&self.0).import(members, known.records(), hour());
    }

    /// Reads the roster from the data directory, and returns the task that keeps it current.
    pub(crate) fn open(&self, node: Node, directory: PathBuf) -> impl Future<Output = ()> + use<> {
        let entries = file::read(&directory).unwrap_or_else(|error| {
            warn!(target: "agent", "cannot read the admitted members in {}: {error}; copying them from other agents", directory.display());
            Vec::new()
        });
        *lock(&self.0) = State::restore(entries);
        let roster = self.clone();
        async move {
            tokio::select! {
                _stopped = roster.follow(&node, directory) => {}
                () = roster.serve(&node) => {}
                _stopped = roster.copy_regularly(&node) => {}
            }
        }
    }

    async fn follow(&self, node: &Node, directory: PathBuf) -> Option<()> {
        let identities = node.identities()?;
        let access = node.access()?;
        let mut applied = None;
        let mut has_failed = false;
        loop {
            let report = identities.report().await.ok()?;
            let known = access.snapshot();
            if applied
                .as_ref()
                .is_none_or(|applied| !Arc::ptr_eq(applied, &known))
            {
                lock(&self.0).apply(known.records());
                applied = Some(known);
            }
            let unsaved = lock(&self.0).update(listed(&report), hour());
            if let Some(entries) = unsaved {
                let target = directory.clone();
                let written = spawn_blocking(move || file::write(&target, &entries))
                    .await
                    .ok()?;
                if let Err(error) = &written {
                    lock(&self.0).save_failed();
                    if !has_failed {
                        warn!(target: "agent", "cannot save the admitted members in {}: {error}", directory.display());
                    }
                }
                has_failed = written.is_err();
            }
            sleep(Duration::from_secs(1) + PAUSE_PER_MEMBER * report.members.len() as u32).await;
        }
    }
}

fn listed(report: &IdentityReport) -> Vec<(Admitted, Status)> {
    let valid = report
        .members
        .iter()
        .filter_map(|member| match member.standing {
            Standing::Valid { key, token, .. } => Some((
                Admitted::new(member.name.to_string(), key, token),
                member.status,
            )),
            _ => None,
        });
    valid.collect()
}

fn hour() -> u64 {
    unix_ms() / 3_600_000
}
