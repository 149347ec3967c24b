//! The JSON form of an explanation of a member's state.

use jiff::Timestamp;
use serde::Serialize;
use thane_wire::rpc::{EvidenceRecord, Explanation};

/// An explanation. Times are RFC 3339 in UTC. Durations are numbers, with the unit in the key.
#[derive(Serialize)]
pub struct ExplanationDocument<'a> {
    agent: &'a str,
    agent_health_score: u32,
    now: String,
    member: MemberEntry<'a>,
    /// `null` if the member has never responded to a probe from this agent.
    last_answer: Option<AnswerEntry<'a>>,
    evidence: Vec<RecordEntry<'a>>,
    advice: &'a [String],
}

#[derive(Serialize)]
struct MemberEntry<'a> {
    name: &'a str,
    /// The address that the member advertises.
    addr: &'a str,
    /// The address that the agent uses to reach the member: its address on a shared network, or
    /// else `addr`.
    reached_at: &'a str,
    /// The name of the shared network.
    network: Option<&'a str>,
    status: &'a str,
    state: &'a str,
    since: String,
    incarnation: u32,
    /// When the member will be declared failed, if it is a suspect.
    verdict_at: Option<String>,
    unreachable: bool,
    unreachable_since: Option<String>,
}

#[derive(Serialize)]
struct AnswerEntry<'a> {
    at: String,
    way: &'a str,
    rtt_ms: Option<f64>,
}

#[derive(Serialize)]
struct RecordEntry<'a> {
    at: String,
    seconds_ago: f64,
    kind: &'a str,
    state: &'a str,
    incarnation: u32,
    text: &'a str,
    by: &'a [String],
    path: &'a str,
    from: &'a str,
    agent_health_score: u32,
    rtt_ms: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout_seconds: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    probe: Option<ProbeEntry<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ltime: Option<u64>,
}

#[derive(Serialize)]
struct ProbeEntry<'a> {
    relays: &'a [String],
    nacked: &'a [String],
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
