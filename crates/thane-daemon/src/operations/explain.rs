//! The response to `explain`: what the node knows about a member, with wall-clock times and
//! readable sentences.

mod advice;
mod describe;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{SystemTime, UNIX_EPOCH};

use thane::access::{Kind, Level};
use thane::{
    AnswerWay, Cause, CollectExt, Error, ErrorCode, Evidence, LastAnswer, Member, Path, State,
    TcpProbe, Time, signed_nanoseconds,
};
use thane_term::format::go_quote;
use thane_term::goflags::nearest;
use thane_wire::rpc::{Answered, EvidenceRecord, Explain, Explanation};

use super::{Context, Operation, View};

impl Operation for Explain {
    type Output = Explanation;
    const VIEW: View = View::Cluster;
    const IS_FOR_HOST: bool = true;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<Explanation, Error> {
        explain(cx.node(), &self.node).await
    }
}

/// Explains the state of the named member.
///
/// # Errors
/// If there is no such member. The error suggests a similar name.
pub(super) async fn explain(node: &thane::Node, name: &str) -> Result<Explanation, Error> {
    let members = node.members().await;
    let known = Known {
        agent: node.name().to_owned(),
        clock: Clock::now(node.now()),
        members,
        evidence: node.evidence(name).await,
        health: node.stats().await.health_score,
        answered: node.last_answer(name).await,
        suspicion_ends: node.suspicion_ends(name).await,
        joined_from: node.joined_from_elsewhere(name).await,
    };
    known.explain(name)
}

/// A snapshot of a node's view of all members, with details of the requested member.
#[derive(Debug)]
pub(crate) struct Known {
    /// The node's name.
    pub(crate) agent: String,
    pub(crate) clock: Clock,
    pub(crate) members: Vec<Member>,
    /// The evidence about the requested member.
    pub(crate) evidence: Vec<Evidence>,
    /// The node's own health score.
    pub(crate) health: u32,
    pub(crate) answered: Option<LastAnswer>,
    pub(crate) suspicion_ends: Option<Time>,
    /// The source of the member's join, if the member has never responded at the different address
    /// that it advertises.
    pub(crate) joined_from: Option<IpAddr>,
}

impl Known {
    /// Explains the state of the named member.
    ///
    /// # Errors
    /// If there is no such member. The error suggests a similar name.
    pub(crate) fn explain(&self, name: &str) -> Result<Explanation, Error> {
        let Self {
            agent,
            clock,
            members,
            evidence,
            health,
            answered,
            suspicion_ends,
            joined_from,
        } = self;
        let Some(member) = members.iter().find(|member| &*member.name == name) else {
            return Err(unknown(name, members));
        };
        let member_names = MemberNames::new(agent, members);
        let own_tags = members
            .iter()
            .find(|member| member.name.as_ref() == agent.as_str())
            .map(|own| &own.meta[..]);
        let network = own_tags
            .filter(|_| name != agent)
            .and_then(|own| thane::shared_network(own, &member.meta));
        let answered = answered.as_ref().map(|answer| Answered {
            at_ns: clock.unix_ns(answer.at),
            rtt_ns: answer.rtt.map(signed_nanoseconds),
            way: way_name(answer.way).to_owned(),
        });
        let mut explanation = Explanation {
            agent: agent.clone(),
            health: *health,
            now_ns: clock.unix_now_ns,
            name: name.to_owned(),
            addr: member.addr.to_string(),
            reached_at: member.reached_at().to_string(),
            // Report the network only if it is in use, since its tag may have been set by hand.
            network: network
                .filter(|(_, at)| *at == member.reached_at())
                .map_or_default(|it| it.0),
            status: member.status.to_string(),
            state: member.state.to_string(),
            since_ns: clock.unix_ns(member.state_since),
            incarnation: member.incarnation,
            verdict_ns: suspicion_ends.map(|end| clock.unix_ns(end)),
            answered,
            evidence: Vec::new(),
            advice: Vec::new(),
        };
        let mut before = None;
        for piece in evidence {
            explanation
                .evidence
                .push(record(piece, before, &member_names, clock));
            before = Some(piece.state);
        }
        if let [
            Evidence {
                cause: Cause::FailedEarlier { before, .. },
                ..
            },
        ] = &evidence[..]
        {
            explanation.evidence[0].at_ns -= signed_nanoseconds(*before);
            explanation.since_ns = explanation.evidence[0].at_ns;
        }
        let is_marked = explanation.unreachable_since_ns().is_some();
        explanation.advice = advice::behind_nat(member, evidence, *joined_from)
            .unwrap_or_else(|| advice::advice(member, evidence, *health, agent));
        if is_marked {
            explanation.advice.push(advice::WHILE_MARKED.to_owned());
        }
        Ok(explanation)
    }
}

fn unknown(name: &str, members: &[Member]) -> Error {
    let meant = nearest(name, members.iter().map(|member| &*member.name));
    let meant = meant.map_or_default(|near| format!("; did you mean {}?", go_quote(near)));
    Error::coded(
        ErrorCode::UnknownMember,
        format!("no member is named {}{meant}", go_quote(name)),
    )
}

/// Builds the record of a transition out of the state `before`.
pub fn record(
    evidence: &Evidence,
    before: Option<State>,
    member_names: &MemberNames,
    clock: &Clock,
) -> EvidenceRecord {
    let (path, from) = match via(&evidence.cause) {
        Some(Path::Packet(from)) => ("packet", from.to_string()),
        Some(Path::PushPull(with)) => ("push-pull", with.to_string()),
        Some(Path::Local) => ("local", String::new()),
        None => ("", String::new()),
    };
    let mut record = EvidenceRecord {
        at_ns: clock.unix_ns(evidence.at),
        state: evidence.state.to_string(),
        incarnation: evidence.incarnation,
        health: evidence.health,
        kind: kind(&evidence.cause, before).to_owned(),
        text: describe::sentence(evidence, before, member_names),
        path: path.to_owned(),
        from,
        rtt_ns: evidence.rtt.map(signed_nanoseconds),
        ..EvidenceRecord::default()
    };
    match &evidence.cause {
        Cause::Refuted { by, .. } => record.by = by.iter().map(ToString::to_string).collect(),
        Cause::ProbeFailed(failure) => {
            record.by = vec![member_names.own.clone()];
            for relay in &failure.relays {
                record.relays.push(relay.name.to_string());
                if relay.nacked {
                    record.nacked.push(relay.name.to_string());
                }
            }
            tcp_name(failure.tcp).clone_into(&mut record.tcp);
        }
        Cause::Accused { by, .. } | Cause::DeclaredDead { by, .. } => {
            record.by = vec![by.to_string()];
        }
        Cause::SuspicionExpired {
            accusers, timeout, ..
        } => {
            record.by = accusers.iter().map(ToString::to_string).collect();
            record.timeout_ns = Some(signed_nanoseconds(*timeout));
        }
        Cause::Refused { accusers, .. } => {
            record.by = accusers.iter().map(ToString::to_string).collect();
        }
        Cause::Crashed { by, .. } => {
            record.by = vec![by.to_string()];
            tcp_name(TcpProbe::Refused).clone_into(&mut record.tcp);
        }
        Cause::Unsteady { by } | Cause::Silent { observers: by, .. } => {
            record.by = by.iter().map(ToString::to_string).collect();
        }
        Cause::LeaveIntent { ltime, .. } | Cause::JoinIntent { ltime, .. } => record.ltime = *ltime,
        _ => {}
    }
    record
}

/// The kind of cause, one of a fixed set that scripts may rely on.
fn kind(cause: &Cause, before: Option<State>) -> &'static str {
    match cause {
        Cause::Started => "started",
        Cause::Announced { .. } => match before {
            None => "joined",
            Some(State::Suspect) => "refuted",
            Some(State::Alive) => "announced",
            Some(State::Dead | State::Left | State::Forgotten) => "came-back",
        },
        Cause::Refuted { .. } => "refuted",
        Cause::ProbeFailed(_) => "probe-failed",
        Cause::Accused { .. } => "accused",
        Cause::SuspicionExpired { .. } => "suspicion-expired",
        Cause::Refused { .. } => "connections-refused",
        Cause::Unsteady { .. } => "unsteady",
        Cause::Steady { .. } => "steady-again",
        Cause::Rerouted { .. } => "rerouted",
        Cause::FailedEarlier { .. } | Cause::DeclaredDead { .. } | Cause::Crashed { .. } => {
            "declared-dead"
        }
        Cause::Silent { .. } => "silent",
        Cause::Stopping => "stopping",
        Cause::MarkExpired => "mark-expired",
        Cause::SaidGoodbye { .. } => "said-goodbye",
        Cause::LeaveIntent { .. } => "leave-intent",
        Cause::JoinIntent { .. } => "join-intent",
        Cause::Pruned => "pruned",
        Cause::TimedOut { .. } => "timed-out",
        Cause::Revoked => "revoked",
        _ => "other",
    }
}

fn via(cause: &Cause) -> Option<Path> {
    match cause {
        Cause::Announced { via, .. }
        | Cause::Refuted { via, .. }
        | Cause::Accused { via, .. }
        | Cause::DeclaredDead { via, .. }
        | Cause::Crashed { via, .. }
        | Cause::Silent { via, .. }
        | Cause::SaidGoodbye { via }
        | Cause::LeaveIntent { via, .. }
        | Cause::JoinIntent { via, .. } => Some(*via),
        Cause::Started
        | Cause::MarkExpired
        | Cause::ProbeFailed(_)
        | Cause::SuspicionExpired { .. }
        | Cause::Refused { .. }
        | Cause::Unsteady { .. }
        | Cause::Steady { .. }
        | Cause::Rerouted { .. } => Some(Path::Local),
        _ => None,
    }
}

fn tcp_name(tcp: TcpProbe) -> &'static str {
    match tcp {
        TcpProbe::NotTried => "not-tried",
        TcpProbe::Refused => "refused",
        TcpProbe::NoAnswer => "no-answer",
    }
}

fn way_name(way: AnswerWay) -> &'static str {
    match way {
        AnswerWay::Direct => "direct",
        AnswerWay::Relayed => "relayed",
        AnswerWay::Tcp => "tcp",
        AnswerWay::TcpOnly => "tcp-only",
    }
}

/// Simultaneous readings of the node's clock and the wall clock.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    node_now: Time,
    /// Nanoseconds since the Unix epoch.
    pub unix_now_ns: i64,
}

impl Clock {
    /// Pairs `node_now`, the current time on the node's clock, with the wall clock.
    pub fn now(node_now: Time) -> Self {
        let unix = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        Self {
            node_now,
            unix_now_ns: signed_nanoseconds(unix),
        }
    }

    /// Pairs `node_now` with the given Unix time.
    pub fn at(node_now: Time, unix_now_ns: i64) -> Self {
        Self {
            node_now,
            unix_now_ns,
        }
    }

    /// Converts a past or future time on the node's clock to Unix nanoseconds. The result uses the
    /// current wall clock, even if that has been adjusted since.
    pub fn unix_ns(&self, at: Time) -> i64 {
        let ahead = signed_nanoseconds(at.since(self.node_now));
        let ago = signed_nanoseconds(self.node_now.since(at));
        self.unix_now_ns.saturating_add(ahead).saturating_sub(ago)
    }
}

/// Maps addresses to member names.
#[derive(Debug)]
pub struct MemberNames {
    /// The agent's own name.
    own: String,
    by_addr: BTreeMap<SocketAddr, String>,
    /// Streams come from arbitrary ports, so they are matched by IP address. `None` if several
    /// members share the address.
    by_ip: BTreeMap<IpAddr, Option<String>>,
}

impl MemberNames {
    pub fn new(own: &str, members: &[Member]) -> Self {
        let mut by_ip = BTreeMap::new();
        for member in members {
            by_ip
                .entry(member.addr.ip())
                .and_modify(|name| *name = None)
                .or_insert_with(|| Some(member.name.to_string()));
        }
        let by_addr = members
            .iter()
            .map(|member| (member.addr, member.name.to_string()))
            .collect_map();
        Self {
            own: own.to_owned(),
            by_addr,
            by_ip,
        }
    }

    /// Formats an address as `web-2 (10.0.0.2:7946)`, or without the name if the member is unknown.
    fn describe(&self, addr: SocketAddr) -> String {
        let by_ip = || self.by_ip.get(&addr.ip()).and_then(Option::as_ref);
        match self.by_addr.get(&addr).or_else(by_ip) {
            Some(name) => format!("{name} ({addr})"),
            None => addr.to_string(),
        }
    }
}

#[cfg(test)]
mod tests;
