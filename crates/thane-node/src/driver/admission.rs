//! The core's verdicts on this member, copied so that handles can read them without a command.
//!
//! A member that is revoked or refused is excluded: its writes fail, and its reads are stale. A
//! partitioned member accepts writes, because they spread when the partition heals. An excluded
//! member's never do.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thane_core::identity::{Credential, Exclusion, Mode};

#[cfg(feature = "layers")]
use crate::Freshness;
use crate::Time;
use crate::sync::lock;

/// The driver keeps this current. Reading it takes no lock while the node is admitted.
#[derive(Debug, Default)]
pub(crate) struct AdmissionState {
    /// `None` while identities are off.
    pub(crate) credential: Option<Arc<Credential>>,
    requires_identities: AtomicBool,
    /// Whether another running member has this name.
    pub(crate) is_duplicate: AtomicBool,
    /// Whether a live member's release is too old to exchange data with.
    pub(crate) has_outdated_members: AtomicBool,
    /// The error for writes to the stores and to topics, if the application forbids them.
    pub(crate) write_refusal: std::sync::OnceLock<thane_core::Error>,
    /// When the exclusion began, in microseconds on the node's clock. It is 0 while the node is
    /// admitted.
    since: AtomicU64,
    latest: Mutex<Option<Exclusion>>,
    /// When the core is expected to run next, in microseconds on the node's clock. It is 0 before
    /// the first run.
    expected: AtomicU64,
}

impl AdmissionState {
    #[cfg(feature = "layers")]
    pub(crate) fn new(credential: Credential, mode: Mode) -> Self {
        let requires_identities = AtomicBool::new(mode == Mode::Required);
        Self {
            credential: Some(Arc::new(credential)),
            requires_identities,
            ..Self::default()
        }
    }

    pub(super) fn set_mode(&self, mode: Mode) {
        self.requires_identities
            .store(mode == Mode::Required, Ordering::Release);
    }

    pub(crate) fn requires_identities(&self) -> bool {
        self.requires_identities.load(Ordering::Acquire)
    }

    pub(super) fn set_exclusion(&self, exclusion: Option<Exclusion>, now: impl FnOnce() -> Time) {
        if exclusion.is_none() {
            return self.since.store(0, Ordering::Release);
        }
        *lock(&self.latest) = exclusion;
        if self.since().is_none() {
            store_time(&self.since, now());
        }
    }

    pub(super) fn set_expected(&self, at: Time) {
        store_time(&self.expected, at);
    }

    fn since(&self) -> Option<Time> {
        load_time(&self.since)
    }

    pub(crate) fn exclusion(&self) -> Option<Exclusion> {
        self.since().and_then(|_| *lock(&self.latest))
    }

    /// Reads the verdict of a replica, and corrects it for what the replica cannot know: that this
    /// member is excluded, or that it is being paused.
    #[cfg(feature = "layers")]
    pub(crate) fn freshness(&self, now: Time, read: impl FnOnce(Time) -> Freshness) -> Freshness {
        // The core withdraws its verdicts before it renews this time, so it must be read first.
        let expected = load_time(&self.expected).unwrap_or(Time::NEVER);
        match (read(now), self.since()) {
            (Freshness::Current, Some(since)) => Freshness::Stale {
                age: now.since(since),
            },
            (freshness, _) => freshness.unless_absent(expected, now),
        }
    }
}

fn store_time(cell: &AtomicU64, time: Time) {
    let micros = time.since_start().as_micros() as u64;
    cell.store(micros.max(1), Ordering::Release);
}

fn load_time(cell: &AtomicU64) -> Option<Time> {
    let micros = cell.load(Ordering::Acquire);
    (micros > 0).then(|| Time::from_start(Duration::from_micros(micros)))
}
