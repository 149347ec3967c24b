//! Dissemination: spreading updates to all members by gossip.
//!
//! | Part | Purpose |
//! | --- | --- |
//! | `gossip` | gossip rounds, piggybacking and filling packets |
//! | `waves` | urgent updates that are forwarded as soon as they arrive |
//! | `rush` | bursts of user events and queries |

mod gossip;
mod rush;
mod waves;

use self::gossip::GossipClock;
use self::rush::Rush;

/// Gossip scheduling. The messages themselves are queued in the
/// [`Context`](crate::context::Context) and in the layers.
#[derive(Debug, Default)]
pub(super) struct Dissemination {
    pub(super) clock: GossipClock,
    rush: Rush,
}
