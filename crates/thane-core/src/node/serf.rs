//! Serf's view of the cluster: member status, events, queries and asynchronous commands.
//!
//! | Part | Purpose |
//! | --- | --- |
//! | `status` | intents, reaping, reconnecting |
//! | `lost` | members that failed and were reaped |
//! | `user_events` | sending events, delivering each once, and fetching missed events |
//! | `queries` | sending queries, deduplicating them, and responding |
//! | `questions` | internal queries, and relaying responses for other members |
//! | `conflict` | the vote on this node's name |
//! | `keys` | cluster-wide key management |
//! | `commands` | join, leave, force-leave, tags |
//! | `rejoin` | finding the cluster again after a restart or a long partition |
//! | `seeds` | finding the cluster by DNS names when no seed is a live member |

pub(in crate::node) mod commands;
pub(in crate::node) mod conflict;
pub(in crate::node) mod keys;
pub(in crate::node) mod lost;
pub(in crate::node) mod queries;
pub(in crate::node) mod questions;
pub(in crate::node) mod rejoin;
pub(in crate::node) mod seeds;
pub(in crate::node) mod status;
pub(in crate::node) mod user_events;

use self::keys::PersistingTable;
use self::lost::LostMembers;
use self::queries::Queries;
use self::user_events::UserEvents;
use crate::config::Config;
use crate::gossip::lamport::LamportClock;

/// Serf's layer on top of the failure detector. Its per-member state is in the table of the
/// [`Context`](crate::context::Context).
#[derive(Debug)]
pub(in crate::node) struct Serf {
    /// The Lamport clock for intents.
    pub(in crate::node) clock: LamportClock,
    pub(in crate::node) user_events: UserEvents,
    pub(in crate::node) queries: Queries,
    pub(in crate::node) lost: LostMembers,
    /// Keyring changes that have been applied, and are waiting to be persisted before the response
    /// is sent.
    pub(in crate::node) persisting: PersistingTable,
    next_persist: u64,
}

impl Serf {
    pub(in crate::node) fn new(config: &Config) -> Self {
        Self {
            clock: LamportClock::new(),
            user_events: UserEvents::new(config.event_buffer_size as u64),
            queries: Queries::new(config.query_buffer_size as u64),
            lost: LostMembers::default(),
            persisting: PersistingTable::new(),
            next_persist: 0,
        }
    }
}
