//! Catching up after much of a cell has failed at the same time.
//!
//! During such a failure, most gossip goes to dead members and dies out. The survivors therefore
//! run extra state exchanges while failures are being detected, and once more afterward.

use std::collections::VecDeque;
use std::time::Duration;

use super::{jitter, set_timer, timer};
use crate::layer::LayerContext;
use crate::util::time::Time;

/// A mass failure is the failure of this fraction (1/n) of the cell within the window.
const SHARE: usize = 4;
const WINDOW: Duration = Duration::from_secs(10);
/// Mean time between exchanges during a mass failure.
const PERIOD: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct MassFailure {
    /// The times of recent failures.
    failures: VecDeque<Time>,
    is_catching_up: bool,
}

impl MassFailure {
    pub(super) fn member_failed(&mut self, cx: &mut LayerContext<'_>) {
        let now = cx.now();
        while self
            .failures
            .front()
            .is_some_and(|at| now.since(*at) > WINDOW || self.failures.len() > cx.listed())
        {
            self.failures.pop_front();
        }
        self.failures.push_back(now);
        if !self.is_catching_up && self.failures.len() * SHARE >= self.failures.len() + cx.live() {
            self.is_catching_up = true;
            cx.counters().cell_mass_failures += 1;
            self.tick(cx);
        }
    }

    pub(super) fn tick(&mut self, cx: &mut LayerContext<'_>) {
        cx.exchange_state();
        if self.is_catching_up {
            self.is_catching_up = self
                .failures
                .back()
                .is_some_and(|last| cx.now().since(*last) < PERIOD * 2);
            let pause = if self.is_catching_up {
                jitter(cx, PERIOD)
            } else {
                WINDOW
            };
            set_timer(cx, timer::MASS_FAILURE, pause);
        }
    }
}
