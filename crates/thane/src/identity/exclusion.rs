//! The effects of being revoked or refused: writes fail, and reads are stale.
//!
//! A partitioned member accepts writes, because they spread when the partition heals. An excluded member's never do.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use thane_core::CommandError;
use thane_core::identity::Exclusion;

use crate::{Error, Freshness, Node, Time};

/// A copy of the core's verdict, which the driver keeps current. Reading it takes no lock while the node is admitted.
#[derive(Debug, Default)]
pub(crate) struct Excluded {
    /// When the exclusion began, in microseconds on the node's clock. It is 0 while the node is admitted.
    since: AtomicU64,
    latest: Mutex<Option<Exclusion>>,
}

impl Excluded {
    pub(crate) fn set(&self, exclusion: Option<Exclusion>, now: impl FnOnce() -> Time) {
        if exclusion.is_none() {
            return self.since.store(0, Ordering::Release);
        }
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = exclusion;
        if self.since().is_none() {
            self.since.store((now().since_start().as_micros() as u64).max(1), Ordering::Release);
        }
    }

    fn since(&self) -> Option<Time> {
        let micros = self.since.load(Ordering::Acquire);
        (micros > 0).then(|| Time::from_start(Duration::from_micros(micros)))
    }

    fn get(&self) -> Option<Exclusion> {
        self.since().and_then(|_| *self.latest.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Corrects the verdict of a replica, which notices only when its peers have failed, and never if it has none.
    pub(crate) fn limit(&self, freshness: Freshness, now: Time) -> Freshness {
        match (freshness, self.since()) {
            (Freshness::Current, Some(since)) => Freshness::Stale { age: now.since(since) },
            _ => freshness,
        }
    }
}

impl Node {
    /// Checks that this member's changes can reach its cluster. Methods that publish, write or send do this first.
    ///
    /// # Errors
    /// An error of the kind `Denied` if this member is revoked, or other members refuse its identity.
    pub fn ensure_admitted(&self) -> Result<(), CommandError> {
        let Some(Exclusion { reason, by, .. }) = self.inner.excluded.get() else { return Ok(()) };
        let source = by.map(|peer| format!(", according to {peer}")).unwrap_or_default();
        Err(CommandError::Typed(Error::denied(format!(
            "{} is shut out of its cluster{source}, so the request would reach no other member: {reason}",
            self.name()
        ))))
    }
}
