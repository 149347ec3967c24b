//! Read access to the records from any thread.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::contents::{Contents, Status};
use crate::api::freshness::Freshness;
use crate::layers::replication::{Published, Verdict};
use crate::trust::record::Record;
use crate::trust::signature::PublicKey;
use crate::util::sync::{read_lock, write_lock};
use crate::util::time::Time;

/// A view of one member's operator records. Clones are cheap.
#[derive(Debug, Clone, Default)]
pub struct View(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    contents: RwLock<Contents>,
    generation: AtomicU64,
    verdict: Published,
}

impl View {
    /// Returns a number that increases whenever the records or the trusted keys change. It takes no
    /// lock.
    pub fn generation(&self) -> u64 {
        self.0.generation.load(Ordering::Acquire)
    }

    /// Returns the trusted keys and every stored record. A record is in effect if its signer is
    /// among the keys, or if it is a [revocation](Record::is_revocation).
    pub fn keys_and_records(&self) -> (Vec<PublicKey>, Vec<Record>) {
        let (keys, records, _removals) = self.listing();
        (keys, records)
    }

    /// Like [`View::keys_and_records`], followed by a number that increases whenever records are
    /// removed.
    pub fn listing(&self) -> (Vec<PublicKey>, Vec<Record>, u64) {
        let contents = self.read();
        (
            contents.keys().iter().copied().collect(),
            contents.records().cloned().collect(),
            contents.removals,
        )
    }

    /// Returns sizes and counters.
    pub fn status(&self) -> Status {
        self.read().status
    }

    /// Returns how current the records are.
    pub fn freshness(&self, now: Time) -> Freshness {
        self.0.verdict.at(now)
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, Contents> {
        read_lock(&self.0.contents)
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Contents> {
        write_lock(&self.0.contents)
    }

    /// Publishes the generation first, so that a reader that sees a loaded replica also sees its
    /// records.
    pub(super) fn publish(&self, generation: u64, verdict: Verdict) {
        self.0.generation.store(generation, Ordering::Release);
        self.0.verdict.set(verdict);
    }
}
