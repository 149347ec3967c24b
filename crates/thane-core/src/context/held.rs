//! Gossip and state exchanges that come due while packets cannot be sent. See `node/held.rs`.

use std::time::Duration;

use super::Context;
use crate::util::time::Time;

/// When sending became blocked, and which tasks are waiting for it to resume.
#[derive(Debug)]
pub(crate) struct Held {
    pub(crate) since: Time,
    /// How much of the blocked time has already been added to suspicions, because this node was
    /// also paused during it.
    pub(crate) extension: Duration,
    /// Whether a gossip round came due.
    pub(crate) gossip: bool,
    /// Whether a state exchange came due.
    pub(crate) push_pull: bool,
}

impl Context {
    /// Returns whether a due gossip round must wait, and if so marks it to run later.
    pub(crate) fn gossip_must_wait(&mut self) -> bool {
        self.held.as_mut().map(|held| held.gossip = true).is_some()
    }

    /// Returns whether a due state exchange must wait, and if so marks it to run later.
    pub(crate) fn push_pull_must_wait(&mut self) -> bool {
        let waits = self.config.detector.pause_doubt;
        self.held
            .as_mut()
            .filter(|_| waits)
            .map(|held| held.push_pull = true)
            .is_some()
    }
}
