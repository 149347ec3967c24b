//! All pending timers in one ordered table, which yields a single deadline.

use std::collections::BTreeMap;

use crate::api::output::{OpId, StreamId};
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// The task of a timer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Timer {
    /// Begin the next probe.
    ProbeTick,
    /// The direct ping of probe `seq` is later than usual: check whether the port is open.
    ProbeOverTcp { seq: u32 },
    /// The direct ping of probe `seq` has timed out: try relays.
    ProbeTimeout { seq: u32 },
    /// Probe `seq` has reached its deadline.
    ProbeDeadline { seq: u32 },
    /// The current stage of check `seq` has ended.
    CheckStep { seq: u32 },
    /// Send the heartbeat that falls between two probes.
    Heartbeat,
    /// A heartbeat of this member has not arrived.
    HeartbeatLate { member: MemberId },
    /// The current stage of this member's verification has ended.
    Verification { member: MemberId },
    /// Measure the delay of this node's own line.
    LineTest,
    /// Send the next pings of the partition check.
    PartitionCheck,
    /// Send the next ping of a trial, or finish the trial.
    TrialStep { number: u32 },
    /// Update the state of unsteady members.
    SteadyTick,
    /// A relayed ping got no ack.
    RelayExpired { seq: u32 },
    /// Gossip to some members.
    GossipTick,
    /// Send urgent updates that were deferred because an extra round had just gone out.
    SpreadNow,
    /// Send user events and queries that have backed up in their queues.
    Rush,
    /// Send this node's user events to the member that confirms them.
    Receipts,
    /// Look for user events that did not arrive.
    MissingEvents,
    /// Offer late user events to the next member, or ask it for missing ones.
    LateEvents,
    /// Stop holding the user events that have arrived during a join.
    HeldEvents,
    /// Fetch the user events that a join has left out.
    FetchEventHistory,
    /// Exchange full state with one member.
    PushPullTick,
    /// Run an unscheduled state exchange, because many members are new to each other.
    ExtraPushPull,
    /// A suspicion expires. `serial` distinguishes it from later suspicions of the same member.
    SuspicionEnd { member: MemberId, serial: u64 },
    /// A stream has made no progress for too long.
    StreamDeadline { stream: StreamId },
    /// Forget members that are long gone.
    ReapTick,
    /// Try to reach a failed member.
    ReconnectTick,
    /// Check the queue depths.
    QueueTick,
    /// A stage of a command has timed out or finished waiting.
    OpStage { op: OpId },
    /// A query sent by this node reaches its deadline.
    QueryEnd { ltime: u64, id: u32 },
    /// A join has waited long enough for one peer.
    JoinTurn,
    /// Retry the members known from a previous run.
    RejoinTick,
    /// Check for other members, or try the seeds again.
    SeedsTick,
    /// Check whether a failed member that was reaped has come back.
    LostTick,
    /// A timer set by a layer.
    Layer { number: u8, timer: u64 },
    /// The next step in finding the holder of this node's name.
    ClaimStep,
    /// Start the next background handshake.
    Greet,
    /// A spot check got no response.
    SpotCheck,
    /// Renew old datagram keys, and drop those of members that are gone.
    IdentityUpkeep,
    /// A leaving member that is being pruned has had time to finish.
    PruneWait { name: std::sync::Arc<str> },
}

/// A handle for canceling a timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TimerKey(Time, u64);

/// Timers ordered by time, then by the order in which they were set.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    entries: BTreeMap<TimerKey, Timer>,
    next_number: u64,
}

impl Timers {
    pub(crate) fn set(&mut self, at: Time, timer: Timer) -> TimerKey {
        let key = TimerKey(at, self.next_number);
        self.next_number += 1;
        self.entries.insert(key, timer);
        key
    }

    pub(crate) fn cancel(&mut self, key: TimerKey) {
        self.entries.remove(&key);
    }

    /// The earliest deadline, or [`Time::NEVER`].
    pub(crate) fn next_at(&self) -> Time {
        self.entries
            .first_key_value()
            .map_or(Time::NEVER, |(key, _)| key.0)
    }

    /// Takes the earliest timer that is due.
    pub(crate) fn pop_due(&mut self, now: Time) -> Option<Timer> {
        let first = self.entries.first_entry()?;
        (first.key().0 <= now).then(|| first.remove())
    }
}
