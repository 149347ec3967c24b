//! SWIM's failure detector, with Lifeguard's and Thane's additions.
//!
//! | Part | Purpose |
//! | --- | --- |
//! | `membership` | alive and dead members: the core of the detector's state machine |
//! | `suspects` | starting, confirming and ending a suspicion |
//! | `refutation` | this node's own announcements and refutations |
//! | `reminders` | telling members directly that they are accused |
//! | `probe` | scheduling probes and acting on their results |
//! | `tls_budget` | limiting the probes that need a handshake |
//! | `pings` | acknowledging pings, and relaying them for other members |
//! | `reach` | withholding accusations until another member has reached this node |
//! | `check` | direct checks of members that are accused or refuse connections |
//! | `observers` | the ring of observers, their idle connections and heartbeats |
//! | `verification` | telling a crash from a pause and from silence |
//! | `marks` | members that are marked unreachable |
//! | `steady` | members that respond only intermittently |
//! | `claims` | names that move to another address |
//! | `coordinates` | network coordinates carried in acks |
//! | `routes` | choosing which of a member's addresses to use |

pub(super) mod check;
pub(super) mod claims;
pub(super) mod coordinates;
mod marks;
pub(super) mod membership;
pub(super) mod observers;
pub(super) mod pings;
pub(super) mod probe;
pub(super) mod reach;
mod refutation;
pub(super) mod reminders;
pub(super) mod routes;
pub(super) mod steady;
mod suspects;
mod tls_budget;
pub(super) mod verification;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use self::check::{Check, Checks};
use self::claims::Claims;
use self::observers::Observation;
use self::pings::RelayedPing;
use self::probe::Prober;
use self::reach::Reach;
use self::routes::Routes;
use self::steady::Steadiness;
use self::verification::Verifications;
use crate::api::member::State;
use crate::membership::entry::Entry;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// How long a cluster may keep gossiping to the previous owner of an address: until the owner is
/// declared dead, plus the time for which dead members still receive gossip.
const FORMER_OWNER_WINDOW: Duration = Duration::from_secs(60);

/// The failure detector's private state. Shared state is in the
/// [`Context`](super::context::Context).
#[derive(Debug, Default)]
pub(super) struct FailureDetector {
    prober: Prober,
    checks: Checks,
    pub(super) observation: Observation,
    pub(super) verifications: Verifications,
    /// When the latest proven crashes became known, for the guard against mass refusals.
    recent_crashes: VecDeque<Time>,
    /// The marked member that was last reminded of its mark.
    last_reminded: Option<MemberId>,
    steadiness: Steadiness,
    routes: Routes,
    claims: Claims,
    pub(super) reach: Reach,
    relayed_pings: BTreeMap<u32, RelayedPing>,
    next_suspicion: u64,
    /// When each member was last notified that this node considers it suspect or dead (see
    /// `membership`). Limits these reminders to one per interval.
    reminded: BTreeMap<MemberId, Time>,
    /// The last incarnation that this node announced. It never decreases.
    pub(super) own_incarnation: u32,
    /// The highest incarnation that a valid identity has announced for this node's name, in this
    /// run or any other run.
    pub(super) signed_incarnation: u32,
    /// The encoded tags of this node.
    pub(super) own_meta: Bytes,
    /// When an unknown member last pinged this address under a different name.
    pub(super) last_misdirected_ping: Option<Time>,
    /// Whether this node has sent its leave message, after which it refutes nothing.
    pub(super) sent_leave: bool,
    /// Whether the state being merged is this node's first and is already known to all other
    /// members (see `push_pull`).
    pub(super) catching_up: bool,
}

impl FailureDetector {
    pub(super) fn new(own_meta: Bytes) -> Self {
        Self {
            own_meta,
            ..Self::default()
        }
    }

    /// Returns the sizes of the tables that peers can fill: relayed pings, checks, watched members,
    /// trials, pings to alternate addresses, members with an unreliable address, and reminded
    /// members.
    pub(super) fn held(&self) -> [usize; 7] {
        let (watched, trials) = self.steadiness.held();
        let (alternate_pings, unreliable) = self.routes.held();
        let relayed = self.relayed_pings.len();
        let checks = self.checks.len();
        let reminded = self.reminded.len();
        [
            relayed,
            checks,
            watched,
            trials,
            alternate_pings,
            unreliable,
            reminded,
        ]
    }

    /// Returns whether this node took over its address so recently that members of another cluster
    /// may still gossip to the previous owner.
    pub(super) fn has_reused_address(&self, now: Time) -> bool {
        self.last_misdirected_ping
            .is_some_and(|last| now.since(last) < FORMER_OWNER_WINDOW)
    }

    /// Checks that the detector's state is consistent, and that it matches this node's entry.
    pub(super) fn check_invariants(&self, own: &Entry) {
        assert_eq!(
            own.state == State::Left,
            self.sent_leave,
            "the local node is left if and only if it has sent its leave message"
        );
        assert_eq!(
            own.incarnation, self.own_incarnation,
            "the table holds the last incarnation issued"
        );
        if let Some(probe) = &self.prober.current {
            probe.check_invariants();
        }
        self.checks.values().for_each(Check::check_invariants);
    }
}
