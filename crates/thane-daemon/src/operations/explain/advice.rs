//! Advice on what to do next, based on the evidence.

use std::net::IpAddr;
use std::time::Duration;

use thane::{Cause, Evidence, Member, ProbeFailure, State, Status, TcpProbe};

/// For this long after startup, an agent may still receive updates about its previous run.
const START: Duration = Duration::from_secs(30);

/// The consequences of the unreachable mark.
pub(super) const WHILE_MARKED: &str = "While it is unreachable, discovery prefers other instances of its services. Its sessions and \
     locks are not affected. The mark ends when it responds again or is declared failed.";

/// Returns short sentences, most useful first. A member that is simply alive needs no advice.
pub(super) fn advice(
    member: &Member,
    evidence: &[Evidence],
    health: u32,
    own: &str,
) -> Vec<String> {
    let mut advice = match (member.status, member.state) {
        (_, State::Suspect) | (Status::Failed, _) => unreachable(member, evidence, own),
        (Status::Leaving, _) => vec![format!(
            "{} has announced that it is leaving. If this lasts for minutes, its agent stopped \
             before it finished; run 'thane force-leave {}' to complete the leave.",
            member.name, member.name
        )],
        (Status::Left, _) => left(member, evidence),
        (Status::Alive, _) => {
            silent(member, evidence).map_or_else(|| alive(member, evidence, own), |it| vec![it])
        }
    };
    if health > 0 {
        advice.push(format!(
            "{own} is itself unhealthy (health score {health}), so the problem may be on this \
             host. Compare with 'thane history -member=OTHER'."
        ));
    }
    advice
}

/// Returns advice for a member that joined from another address, and has been suspected without
/// ever responding at its own.
pub(super) fn behind_nat(
    member: &Member,
    evidence: &[Evidence],
    joined_from: Option<IpAddr>,
) -> Option<Vec<String>> {
    let was_accused = evidence
        .iter()
        .any(|piece| matches!(piece.state, State::Suspect | State::Dead));
    let source = joined_from
        .filter(|_| was_accused && matches!(member.status, Status::Alive | Status::Failed))?;
    let name = &member.name;
    let addr = member.addr;
    let port = member.addr.port();
    Some(vec![format!(
        "{name} joined from {source}, but advertises {addr} and has never responded there. It is \
         probably behind NAT, such as a container on a bridge network. Publish TCP and UDP port \
         {port} on its host, and restart it with -advertise set to the host's address. \
         Alternatively, run the container on the host's network."
    )])
}

/// Returns advice for a member that is suspect or failed.
fn unreachable(member: &Member, evidence: &[Evidence], own: &str) -> Vec<String> {
    let name = &member.name;
    // A member with two addresses was probed at both.
    let addr = match member.route {
        Some(ref route) => format!("{route} and {}", member.addr),
        None => member.addr.to_string(),
    };
    // A member is marked failed while the detector considers it alive only if it misses too many
    // pings.
    let is_there =
        member.status == Status::Failed && matches!(member.state, State::Alive | State::Suspect);
    let found = evidence.iter().rev().find_map(|piece| match &piece.cause {
        Cause::Unsteady { by } => Some(by),
        _ => None,
    });
    if let Some(by) = found.filter(|_| is_there) {
        return vec![format!(
            "{name} is running, but {} reported that most pings to {addr} are lost. Check its \
             network interface, link and firewall, in both directions.",
            by.join(", ")
        )];
    }
    // Consider only events since the member was last alive.
    let recent = evidence
        .iter()
        .rev()
        .take_while(|piece| piece.state != State::Alive);
    if recent.clone().any(|piece| piece.cause.is_proof()) {
        return vec![refused(&addr)];
    }
    let probe = recent.clone().find_map(|piece| match &piece.cause {
        Cause::ProbeFailed(failure) => Some(failure),
        _ => None,
    });
    let accuser = recent.clone().find_map(|piece| match &piece.cause {
        Cause::DeclaredDead { by, .. } | Cause::Accused { by, .. } => Some(by.clone()),
        _ => None,
    });
    if let Some(advice) = silent(member, evidence).filter(|_| probe.is_none()) {
        return vec![advice];
    }
    match (probe, accuser) {
        (Some(failure), _) => by_probe(failure, name, &addr),
        (None, Some(by)) => vec![format!(
            "{own} learned of this from {by}. For its view, run 'thane history -member={by} -all {name}'."
        )],
        (None, None) => {
            vec![format!(
                "Check that the agent on {name} is running, and that {addr} is open for UDP and \
                 TCP."
            )]
        }
    }
}

/// Returns advice for a member that has not responded since its observers found it silent.
fn silent(member: &Member, evidence: &[Evidence]) -> Option<String> {
    let current = evidence.iter().rev();
    let mut current = current
        .take_while(|it| it.incarnation == member.incarnation && it.cause != Cause::MarkExpired);
    if current.clone().any(|piece| piece.cause == Cause::Stopping) {
        return Some("Its agent was stopped without leaving, as in a restart. If it does not return, check its log.".to_owned());
    }
    current.any(|piece| matches!(piece.cause, Cause::Silent { .. })).then(|| {
        format!(
            "Its observers got no response from {} over UDP or TCP: the host is down, frozen or \
             cut off. A process that is only paused would still accept connections. Ping the host, \
             and check its power, link and firewall.",
            member.addr
        )
    })
}

fn refused(addr: &str) -> String {
    format!(
        "TCP to {addr} was refused: the host is up, but nothing is listening on that port. Check \
         the agent's log on that host, then restart the agent. If it is running, a firewall is \
         rejecting the connections."
    )
}

fn by_probe(failure: &ProbeFailure, name: &str, addr: &str) -> Vec<String> {
    let mut advice = vec![match failure.tcp {
        TcpProbe::Refused => refused(addr),
        TcpProbe::NoAnswer => format!(
            "No response from {addr} over UDP or TCP: the host is down or cut off, its link is \
             saturated, or the agent is hung (stopped or swapped out). Ping the host. If it responds \
             promptly, check the state of the agent's process (T: stopped; D: waiting for disk)."
        ),
        TcpProbe::NotTried => {
            format!(
                "Check that the agent on {name} is running, and that {addr} is open for UDP and \
                 TCP."
            )
        }
    }];
    if failure
        .relays
        .iter()
        .any(|relay| relay.asked_to_nack && !relay.nacked)
    {
        advice.push(
            "Some relays did not respond either. The network may be losing packets, or those \
             members may also be unhealthy. Run 'thane doctor' to check the cluster."
                .to_owned(),
        );
    }
    advice
}

fn left(member: &Member, evidence: &[Evidence]) -> Vec<String> {
    let forced = evidence.windows(2).any(|pair| {
        matches!(pair[1].cause, Cause::LeaveIntent { .. })
            && matches!(pair[0].state, State::Dead | State::Forgotten)
    });
    let name = &member.name;
    vec![if evidence
        .last()
        .is_some_and(|last| matches!(last.cause, Cause::Revoked))
    {
        format!("{name} can return only with a new identity, which requires an open join token.")
    } else if forced {
        format!(
            "{name} was removed with force-leave. It will rejoin automatically if its agent is \
             restarted."
        )
    } else {
        format!(
            "{name} left gracefully, so no action is needed. Restart its agent to bring it back."
        )
    }]
}

fn alive(member: &Member, evidence: &[Evidence], own: &str) -> Vec<String> {
    let refuted = evidence.windows(2).filter(|pair| {
        pair[1].state == State::Alive
            && (pair[0].state == State::Suspect || matches!(pair[1].cause, Cause::Refuted { .. }))
    });
    let came_back = evidence
        .windows(2)
        .filter(|pair| pair[1].state == State::Alive && pair[0].state == State::Dead)
        .count();
    let name = &member.name;
    let since_start = |pair: &[Evidence]| match pair[0].cause {
        Cause::Started => Some(pair[1].at.since(pair[0].at)),
        _ => None,
    };
    let was_restarted = *own == **name
        && evidence
            .windows(2)
            .find_map(since_start)
            .is_some_and(|elapsed| elapsed <= START);
    match (refuted.count(), came_back) {
        (0, 0)
            if evidence
                .iter()
                .any(|piece| matches!(piece.cause, Cause::Silent { .. })) =>
        {
            vec![format!(
                "{name} was unreachable for a short time. If this keeps happening, check its link, \
                 and whether its virtual machine is being paused or migrated."
            )]
        }
        (0, 0) => Vec::new(),
        (1, 0) if was_restarted => {
            vec![
                "This agent refuted an accusation soon after it started, which is normal after a \
                 restart. If it was not restarted, check this host's load and network."
                    .to_owned(),
            ]
        }
        (_, 1..) => vec![format!(
            "{name} failed and came back. If it was not restarted, check for stalls on its host \
             (load, swapping, a paused virtual machine) and for packet loss."
        )],
        (_, 0) => vec![if *own == **name {
            "This agent refuted an accusation from other members: its probe responses are late or \
             lost. Check this host's load and network."
                .to_owned()
        } else {
            format!(
                "{name} refuted an accusation: its probe responses were late or lost. If this \
                 keeps happening, check its load and the network path to it."
            )
        }],
    }
}
