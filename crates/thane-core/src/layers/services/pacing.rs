//! Limits how often changes of one record are published, so that a flapping check cannot flood the
//! cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::timer;
use crate::layer::LayerContext;
use crate::util::time::Time;

/// Maximum number of consecutive changes of one record that are published without delay.
const BURST: u32 = 8;
/// Minimum time between two changes once the burst is used up.
const GAP: Duration = Duration::from_secs(1);

/// A token bucket for each record.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// When the bucket of each record is full again.
    full_at: BTreeMap<Arc<str>, Time>,
    /// Records whose last change has to wait.
    held: BTreeSet<Arc<str>>,
    /// A planted bug for tests.
    pub(super) is_off: bool,
}

impl Pacing {
    /// Whether a change of this record may be published now. If not, it is held until the timer
    /// fires.
    pub(super) fn admits(&mut self, cx: &mut LayerContext<'_>, id: &Arc<str>) -> bool {
        let now = cx.now();
        if self.full_at.is_empty() {
            Self::set_timer(cx);
        }
        let full_at = self.full_at.entry(Arc::clone(id)).or_insert(now);
        let waits = full_at.since(now) > GAP * (BURST - 1) && !self.is_off;
        if waits {
            self.held.insert(Arc::clone(id));
        } else {
            *full_at = (*full_at).max(now) + GAP;
        }
        !waits
    }

    fn set_timer(cx: &mut LayerContext<'_>) {
        // The number of timers is far below the limit.
        _ = cx.set_timer(timer::PUBLISH, GAP);
    }

    /// Handles the timer. Returns the records that may be published now, and forgets records that
    /// have not changed for a while.
    pub(super) fn take_held(&mut self, cx: &mut LayerContext<'_>) -> BTreeSet<Arc<str>> {
        let now = cx.now();
        self.full_at.retain(|_, full_at| *full_at > now);
        if !self.full_at.is_empty() {
            Self::set_timer(cx);
        }
        std::mem::take(&mut self.held)
    }
}
