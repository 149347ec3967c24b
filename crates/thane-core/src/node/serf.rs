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
//! | `first_join` | user events that arrive before the first join |
//! | `rejoin` | finding the cluster again after a restart or a long partition |
//! | `seeds` | finding the cluster by DNS names when no seed is a live member |

pub(super) mod commands;
pub(super) mod conflict;
pub(super) mod first_join;
pub(super) mod keys;
pub(super) mod lost;
pub(super) mod queries;
pub(super) mod questions;
pub(super) mod rejoin;
pub(super) mod seeds;
pub(super) mod status;
pub(super) mod user_events;

use self::first_join::FirstJoin;
use self::keys::PersistingTable;
use self::lost::LostMembers;
use self::queries::Queries;
use self::user_events::UserEvents;
use crate::config::Config;
use crate::gossip::lamport::LamportClock;

/// Serf's layer on top of the failure detector. Its per-member state is in the table of the
/// [`Context`](crate::context::Context).
#[derive(Debug)]
pub(super) struct Serf {
    /// The Lamport clock for intents.
    pub(super) clock: LamportClock,
    pub(super) user_events: UserEvents,
    pub(super) first_join: FirstJoin,
    pub(super) queries: Queries,
    pub(super) lost: LostMembers,
    /// Keyring changes that have been applied, and are waiting to be persisted before the response
    /// is sent.
    pub(super) persisting: PersistingTable,
    next_persist: u64,
}

impl Serf {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            clock: LamportClock::new(),
            user_events: UserEvents::new(config.event_buffer_size as u64),
            first_join: FirstJoin::default(),
            queries: Queries::new(config.query_buffer_size as u64),
            lost: LostMembers::default(),
            persisting: PersistingTable::new(),
            next_persist: 0,
        }
    }
}
