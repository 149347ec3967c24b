//! The JSON form of an explanation of a member's state.

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::Serialize;
use thane_wire::rpc::{EvidenceRecord, Explanation};

/// An explanation. Times are RFC 3339 in UTC. Durations are numbers, with the unit in the key.
#[derive(Serialize, JsonSchema)]
pub struct ExplanationDocument<'a> {
    /// The agent whose view this is.
    agent: &'a str,
    /// 0 is healthy.
    agent_health_score: u32,
    #[schemars(extend("format" = "date-time"))]
    now: String,
    member: MemberEntry<'a>,
    /// The member's last ack to a probe from this agent.
    last_answer: Option<AnswerEntry<'a>>,
    /// The most recent changes, oldest first.
    evidence: Vec<RecordEntry<'a>>,
    advice: &'a [String],
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct MemberEntry<'a> {
    name: &'a str,
    /// The address that the member advertises.
    addr: &'a str,
    /// The address that this agent uses to reach it.
    reached_at: &'a str,
    /// The named network that the agent and the member share, if any.
    network: Option<&'a str>,
    /// The Serf status: `alive`, `leaving`, `left` or `failed`.
    status: &'a str,
    /// The failure detector's state: `alive`, `suspect`, `dead`, `left` or `forgotten`.
    state: &'a str,
    #[schemars(extend("format" = "date-time"))]
    since: String,
    incarnation: u32,
    /// When a suspect member will be declared failed.
    #[schemars(extend("format" = "date-time"))]
    verdict_at: Option<String>,
    /// Whether the member is marked as unreachable.
    unreachable: bool,
    #[schemars(extend("format" = "date-time"))]
    unreachable_since: Option<String>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct AnswerEntry<'a> {
    #[schemars(extend("format" = "date-time"))]
    at: String,
    /// `direct`, `relayed`, `tcp` or `tcp-only`.
    way: &'a str,
    /// Measured only for a direct ack.
    rtt_ms: Option<f64>,
}

/// One change in a member's state, and its cause. Strings that do not apply are empty.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Evidence")]
struct RecordEntry<'a> {
    #[schemars(extend("format" = "date-time"))]
    at: String,
    seconds_ago: f64,
    /// The cause, such as `announced`, `refuted`, `probe-failed` or `accused`.
    kind: &'a str,
    /// The member's state after the change.
    state: &'a str,
    incarnation: u32,
    /// A human-readable description.
    text: &'a str,
    /// The accusers.
    by: &'a [String],
    /// How the update reached this agent.
    path: &'a str,
    /// The peer that delivered the update.
    from: &'a str,
    /// This agent's health score at that time.
    agent_health_score: u32,
    rtt_ms: Option<f64>,
    /// The suspicion timeout.
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout_seconds: Option<f64>,
    /// Present for `probe-failed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    probe: Option<ProbeEntry<'a>>,
    /// The Lamport time of a join or leave intent.
    #[serde(skip_serializing_if = "Option::is_none")]
    ltime: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct ProbeEntry<'a> {
    /// The members that were asked to probe indirectly.
    relays: &'a [String],
    /// The relays that also reported no ack.
    nacked: &'a [String],
    /// The outcome of the TCP fallback.
    tcp: &'a str,
}

impl<'a> ExplanationDocument<'a> {
    pub fn of(why: &'a Explanation) -> Self {
        let unreachable_since = why.unreachable_since_ns().map(utc);
        Self {
            agent: &why.agent,
            agent_health_score: why.health,
            now: utc(why.now_ns),
            member: MemberEntry {
                name: &why.name,
                addr: &why.addr,
                reached_at: if why.reached_at.is_empty() {
                    &why.addr
                } else {
                    &why.reached_at
                },
                network: (!why.network.is_empty()).then_some(&why.network),
                status: &why.status,
                state: &why.state,
                since: utc(why.since_ns),
                incarnation: why.incarnation,
                verdict_at: why.verdict_ns.map(utc),
                unreachable: unreachable_since.is_some(),
                unreachable_since,
            },
            last_answer: why.answered.as_ref().map(|answered| AnswerEntry {
                at: utc(answered.at_ns),
                way: &answered.way,
                rtt_ms: answered.rtt_ns.map(millis),
            }),
            evidence: why
                .evidence
                .iter()
                .map(|record| RecordEntry::of(record, why.now_ns))
                .collect(),
            advice: &why.advice,
        }
    }
}

impl<'a> RecordEntry<'a> {
    fn of(record: &'a EvidenceRecord, now_ns: i64) -> Self {
        let probe = || ProbeEntry {
            relays: &record.relays,
            nacked: &record.nacked,
            tcp: &record.tcp,
        };
        Self {
            at: utc(record.at_ns),
            seconds_ago: millis(now_ns.saturating_sub(record.at_ns)) / 1e3,
            kind: &record.kind,
            state: &record.state,
            incarnation: record.incarnation,
            text: &record.text,
            by: &record.by,
            path: &record.path,
            from: &record.from,
            agent_health_score: record.health,
            rtt_ms: record.rtt_ns.map(millis),
            timeout_seconds: record.timeout_ns.map(|ns| millis(ns) / 1e3),
            probe: (record.kind == "probe-failed").then(probe),
            ltime: record.kind.ends_with("-intent").then_some(record.ltime),
        }
    }
}

/// Converts to milliseconds, with microsecond precision.
fn millis(ns: i64) -> f64 {
    (ns / 1000) as f64 / 1e3
}

pub fn utc(at_ns: i64) -> String {
    Timestamp::from_nanosecond(at_ns.into())
        .map_or_else(|_out_of_range| String::new(), |at| format!("{at:.3}"))
}
