//! The Thane-only commands `explain` and `diagnose`, which report what an agent knows about a
//! member and about itself.
//!
//! Timestamps are nanoseconds since 1970 on the agent's clock, and durations are nanoseconds.

use crate::wire::wire;

/// Requests an explanation of a member's current state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Explain {
    /// The member's name.
    pub node: String,
}

/// Requests the agent's counters and settings, beyond what `stats` reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Diagnose;

/// An explanation of a member's current state, from one agent's point of view.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Explanation {
    /// The name of the agent.
    pub agent: String,
    /// The agent's current health score. 0 is healthy.
    pub health: u32,
    /// The time of the explanation.
    pub now_ns: i64,
    /// The member's name.
    pub name: String,
    /// The member's address, as `ip:port`.
    pub addr: String,
    /// The address that the agent uses to reach the member, as `ip:port`. Empty if the agent does
    /// not report it.
    pub reached_at: String,
    /// The shared network over which the agent reaches the member, or empty if there is none.
    pub network: String,
    /// The member's Serf status: `alive`, `leaving`, `left` or `failed`.
    pub status: String,
    /// The member's state in the failure detector: `alive`, `suspect`, `dead`, `left` or
    /// `forgotten`.
    pub state: String,
    /// When the member entered that state.
    pub since_ns: i64,
    /// The member's incarnation.
    pub incarnation: u32,
    /// When a suspect will be declared dead.
    pub verdict_ns: Option<i64>,
    /// The member's last response to a probe from this agent.
    pub answered: Option<Answered>,
    /// The most recent state changes, oldest first.
    pub evidence: Vec<EvidenceRecord>,
    /// Advice for the operator, as full sentences.
    pub advice: Vec<String>,
}

impl Explanation {
    /// Returns when the member was marked as unreachable, if it still has the mark.
    pub fn unreachable_since_ns(&self) -> Option<i64> {
        let mark = self
            .evidence
            .iter()
            .rev()
            .take_while(|record| {
                matches!(record.state.as_str(), "alive" | "suspect")
                    && record.incarnation == self.incarnation
                    && record.kind != "mark-expired"
            })
            .find(|record| matches!(record.kind.as_str(), "silent" | "stopping"));
        mark.map(|record| record.at_ns)
    }
}

/// A member's last response to a probe.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Answered {
    /// When the response arrived.
    pub at_ns: i64,
    /// The round-trip time, if the probe was direct.
    pub rtt_ns: Option<i64>,
    /// `direct`, `relayed`, `tcp` or `tcp-only`.
    pub way: String,
}

/// One change of a member's state. String fields that do not apply are empty.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EvidenceRecord {
    /// When the change happened.
    pub at_ns: i64,
    /// The member's resulting state in the failure detector.
    pub state: String,
    /// The incarnation that the change applied to.
    pub incarnation: u32,
    /// The agent's own health score at the time.
    pub health: u32,
    /// The kind of the cause, one of a fixed set: `announced`, `refuted`, `probe-failed`,
    /// `accused`, `suspicion-expired`, ...
    pub kind: String,
    /// A sentence that describes the cause.
    pub text: String,
    /// The accusers.
    pub by: Vec<String>,
    /// How the update arrived: `packet`, `push-pull` or `local`.
    pub path: String,
    /// The address that the update came from.
    pub from: String,
    /// The last round-trip time measured before the change.
    pub rtt_ns: Option<i64>,
    /// For `suspicion-expired`: the suspicion timeout.
    pub timeout_ns: Option<i64>,
    /// For `probe-failed`: the relays used for indirect probes.
    pub relays: Vec<String>,
    /// The relays that sent a nack.
    pub nacked: Vec<String>,
    /// The result of a ping over TCP: `refused`, `no-answer`, `not-tried`.
    pub tcp: String,
    /// For intents: their Lamport time.
    pub ltime: u64,
}

/// Asks another member for the findings of `thane doctor` from its own view.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExamineMember {
    /// The member's name.
    pub member: String,
    /// The number of columns to wrap the text at.
    pub width: u64,
}

/// The response to [`ExamineMember`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberFindings {
    /// The report as text.
    pub text: String,
    /// The report as a JSON document.
    pub json: String,
    /// The numbers of errors and warnings in words. Empty if there are none.
    pub problems: String,
}

wire! {
    map ExamineMember { member: "Member", width: "Width" }
    map MemberFindings { json: "JSON", problems: "Problems", text: "Text" }
    map Explain { node: "Node" }
    map Explanation {
        addr: "Addr", advice: "Advice", agent: "Agent", answered: "Answered", evidence: "Evidence", health: "Health",
        incarnation: "Incarnation", name: "Name", network: "Network", now_ns: "Now", reached_at: "Reached", since_ns: "Since",
        state: "State", status: "Status", verdict_ns: "Verdict",
    }
    map Answered { at_ns: "At", rtt_ns: "Rtt", way: "Way" }
    map EvidenceRecord {
        at_ns: "At", by: "By", from: "From", health: "Health", incarnation: "Incarnation", kind: "Kind", ltime: "LTime",
        nacked: "Nacked", path: "Path", relays: "Relays", rtt_ns: "Rtt", state: "State", tcp: "Tcp", text: "Text",
        timeout_ns: "Timeout",
    }
}
