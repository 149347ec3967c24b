//! How current a member's copy of replicated data is.

use std::fmt;
use std::time::Duration;

use crate::util::time::Time;

/// A longer pause makes a node's replicas stale. It is shorter than the time in which a node
/// notices a partition, but long enough that the replicas of a busy machine do not flap.
pub(crate) const ABSENCE_MIN: Duration = Duration::from_secs(5);

/// The state of a replicated view, such as the consistent keys or the store.
///
/// An empty result from a view that is still loading would look authoritative, so every API checks
/// this before reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Freshness {
    /// The view has not caught up since the process started. Its contents must not be served.
    #[default]
    Loading,
    /// The view is in contact with its source.
    Current,
    /// The view has lost its source, and may be missing changes.
    Stale {
        /// The time since the view was last known to be current.
        age: Duration,
    },
    /// The node does not have this view, so it is empty whatever the cluster has.
    Disabled,
}

impl Freshness {
    /// Returns the state's name in lowercase, as used in JSON and in metric labels.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Loading => "loading",
            Self::Current => "current",
            Self::Stale { .. } => "stale",
            Self::Disabled => "disabled",
        }
    }

    /// Returns whether the view may be read at all.
    pub const fn is_loaded(self) -> bool {
        !matches!(self, Self::Loading | Self::Disabled)
    }

    /// Corrects the last verdict of a node that was `expected` to run long ago. After a pause, other
    /// threads can read that verdict before the node has withdrawn it.
    #[doc(hidden)]
    #[must_use]
    pub fn unless_absent(self, expected: Time, now: Time) -> Self {
        let age = now.since(expected);
        if self == Self::Current && age > ABSENCE_MIN {
            Self::Stale { age }
        } else {
            self
        }
    }

    /// Returns the age of a stale view, or zero.
    pub const fn age(self) -> Duration {
        match self {
            Self::Stale { age } => age,
            Self::Loading | Self::Current | Self::Disabled => Duration::ZERO,
        }
    }
}

impl fmt::Display for Freshness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stale { age } => write!(f, "stale for {} s", age.as_secs()),
            Self::Loading | Self::Current | Self::Disabled => f.write_str(self.name()),
        }
    }
}
