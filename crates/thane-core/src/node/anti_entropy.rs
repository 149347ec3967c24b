//! Anti-entropy: two members exchange what they know.
//!
//! | part | what |
//! | --- | --- |
//! | `push_pull` | full state: writing it and merging it |
//! | `digests` | exchanges that begin with a digest |
//! | `newcomers` | exchanges out of turn, while many are new to each other |
//! | `own_roll` | full state that nodes of one process write and read once for all |

pub(in crate::node) mod digests;
mod newcomers;
mod own_roll;
mod push_pull;

use self::newcomers::Newcomers;
use self::own_roll::OwnRoll;
pub(in crate::node) use self::push_pull::encode_record;
use crate::event::Comparison;

/// The state of anti-entropy. Merging a peer's state concerns all parts, so the node does that itself.
#[derive(Debug, Default)]
pub(in crate::node) struct AntiEntropy {
    newcomers: Newcomers,
    /// Size of our state as it was last sent.
    pub(in crate::node) local_state_bytes: usize,
    own_roll: OwnRoll,
    pub(in crate::node) last_comparison: Option<Comparison>,
}
