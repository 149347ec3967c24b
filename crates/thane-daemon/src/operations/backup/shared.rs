//! The shared keys in a backup.
//!
//! A backup is of one cell, but all cells write the shared keys. Restoring a cell therefore only
//! merges them, which brings back what the fleet has lost and undoes no later write. They are rolled
//! back if the operator names the section, or if there is no other cell.

use thane::Error;
use thane::cells::DIRECTORY_PREFIX;
use thane::kv::{Entry, Kv};
use thane_api::backup::StoreKey;
use thane_term::local_time::unix_ms;

use super::store::{self, Section, Tally};
use crate::operations::export::ReadAtOneMoment;

/// The shared keys to restore.
pub(super) struct SharedSection {
    pub(super) section: Section,
    /// Whether later changes are undone.
    pub(super) rolls_back: bool,
}

/// Whether a key belongs in a backup. Running cells maintain the directory, and a saved one would
/// lead a rebuilt fleet or a drill to the original cells.
fn is_saved(key: &str) -> bool {
    !key.starts_with(DIRECTORY_PREFIX)
}

pub(super) async fn saved(kv: &Kv) -> Result<Vec<StoreKey>, Error> {
    let mut entries = ReadAtOneMoment(vec![String::new()]).read(kv).await?;
    entries.retain(|key, _| is_saved(key));
    store::saved(kv, entries).await
}

impl SharedSection {
    /// Returns the current keys that a rollback may delete.
    pub(super) fn present(&self) -> impl Iterator<Item = Entry> + use<> {
        let entries = self.section.kv.list("");
        entries.filter(|entry| is_saved(&entry.key))
    }

    /// Also returns the number of saved keys that have changed since, and were left as they are.
    pub(super) async fn restore(&self, progress: impl Fn(usize)) -> Result<(Tally, u64), Error> {
        let section = &self.section;
        store::merge(section).await?;
        if self.rolls_back {
            let tally = store::roll_back(section, self.present(), progress).await?;
            return Ok((tally, 0));
        }
        let now = unix_ms();
        let mut tally = Tally::default();
        let mut kept = 0;
        for key in &section.keys {
            match section.kv.get(&key.key) {
                Some(entry) if entry.value == key.value => tally.restored += 1,
                None if key.expires.is_some_and(|at| at <= now) => tally.expired += 1,
                _ => kept += 1,
            }
        }
        Ok((tally, kept))
    }
}
