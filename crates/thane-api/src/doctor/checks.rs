//! Cluster-wide checks of members, keys, versions and views.

use std::collections::BTreeMap;
use std::time::Duration;

use thane::CollectExt;
use thane_term::format::span;
use thane_wire::rpc::{Explanation, Member, MemberStatus};

use super::finding::{Finding, Severity, some_of};
use super::view::View;
use super::{SilentPeer, exposure, identity, operator, own, places, replicas, sealed, services};
use crate::documents::members::ip_of;

/// Maximum duration of a leave. One normally takes a few seconds, so a member that is still leaving
/// after this is stuck.
const LEAVE_MAX: Duration = Duration::from_secs(60);

/// Advice for when many members have failed.
pub(super) const ONE_CAUSE: &str = "Simultaneous failures usually share a cause. Check the network, switches, power and recent \
     deployments.";

/// The number of characters of a key that are shown.
pub const KEY_CHARS: usize = 4;

/// Maximum clock skew. More than this makes it hard to correlate logs.
const CLOCKS_APART_MS: i64 = 2000;

/// All findings about the agent, its cluster, and its peers' views.
pub(super) fn all(own: &View, troubled: &[Explanation], peers: &[View]) -> Vec<Finding> {
    // To an agent that is shut out, the network and all other members look broken.
    if peers.is_empty() && identity::is_refused(own) {
        return identity::of_agent(own);
    }
    let mut findings = members(own, troubled);
    findings.extend(unreachable_members(own));
    findings.extend(places::checks(own));
    findings.extend(services::of_cluster(own));
    findings.extend(super::cells::of_fleet(own));
    findings.extend(
        std::iter::once(own)
            .chain(peers)
            .filter_map(super::reach::check),
    );
    findings.extend(former_members(own).or_else(|| alone(own)));
    findings.extend(tcp_only(own));
    findings.extend(relayed_only(own));
    findings.extend(versions(own));
    findings.extend(releases(own, peers));
    findings.extend(outdated(own));
    findings.extend(keys(own));
    findings.extend(sealed::check(own));
    findings.extend(replicas::capacity(own));
    findings.extend(replicas::watched_keys(own));
    findings.extend(replicas::incomplete_restore(own));
    findings.extend(replicas::http_kv(own, peers));
    findings.extend(super::hidden_keys::check(own));
    findings.extend(replicas::freshness(own));
    findings.extend(super::acl::checks(own));
    findings.extend(identity::of_cluster(own));
    findings.extend([own].into_iter().chain(peers).flat_map(identity::of_agent));
    findings.extend(own::checks(own));
    findings.extend([own].into_iter().chain(peers).flat_map(operator::checks));
    findings.extend([own].into_iter().chain(peers).flat_map(exposure::checks));
    for peer in peers {
        findings.extend(differences(own, peer));
        findings.extend(clocks(own, peer));
        findings.extend(replicas::freshness(peer));
        findings.extend(own::checks(peer));
    }
    findings
}

/// Lists the checks that were skipped, and how to enable them.
pub(super) fn unchecked(own: &View, peers: &[View]) -> Vec<String> {
    let mut unchecked = Vec::new();
    if peers.is_empty() && own.members.len() > 1 {
        unchecked.push(
            "other members' views: run this command on their hosts, or with a token, add -member=NAME".to_owned(),
        );
    }
    unchecked.extend(replicas::unchecked(own));
    if !own.diagnosis.health.encrypted && !identity::is_required(own) {
        unchecked.push(format!("keys: encryption is off at {}", own.name()));
    }
    let size = own.diagnosis.settings.udp_buffer_size;
    if size > 0 && own.members.len() > 1 {
        unchecked.push(format!(
            "the path MTU to other members: run 'ping -M do -s {size} ADDRESS' to test whether the \
             largest gossip packets pass without fragmentation"
        ));
    }
    unchecked
}

/// Reports an agent given with `-peer-rpc` that could not be queried.
pub(super) fn unreachable_peer(SilentPeer { rpc_addr, reason }: &SilentPeer) -> Finding {
    let remedy = "This agent's view was not compared. Check that it is a Thane agent, that its RPC \
                  listens on this address, and that it uses the same token.";
    Finding::warning("peer-unreachable", rpc_addr, reason, remedy)
}

/// Reports members that have failed, are suspect, or are stuck leaving.
fn members(own: &View, troubled: &[Explanation]) -> Vec<Finding> {
    let mut findings: Vec<_> = troubled.iter().filter_map(troubled_member).collect();
    let explained = troubled.iter().map(|why| why.name.as_str()).collect_set();
    let more: Vec<_> = own
        .members
        .iter()
        .filter(|member| {
            member.status == MemberStatus::Failed && !explained.contains(member.name.as_str())
        })
        .filter(|member| !own.failed_with_its_location(&member.name))
        .map(|member| member.name.as_str())
        .collect();
    if !more.is_empty() {
        let what = format!("{} more members have failed", more.len());
        findings.push(Finding::error(
            "member-failed",
            some_of(&more),
            what,
            ONE_CAUSE,
        ));
    }
    findings
}

/// Reports all unreachable members in one finding, since a partition marks many at once.
fn unreachable_members(own: &View) -> Option<Finding> {
    let names: Vec<_> = own
        .diagnosis
        .unreachable
        .iter()
        .map(String::as_str)
        .collect();
    let first = *names.first()?;
    let what = "marked as unreachable: the observers get no response over UDP or TCP, so discovery \
                prefers other members";
    let advice = "Check the power and the network. The mark ends when the member responds again or \
                  is declared failed.";
    let remedy = format!("{advice} Run 'thane explain {first}' for details.");
    let headline = match names.len() {
        1 => format!("{first} is unreachable"),
        count => format!("{count} members are unreachable"),
    };
    let finding = Finding::warning("member-unreachable", some_of(&names), what, remedy);
    Some(finding.in_short(first, headline, advice, None))
}

fn troubled_member(why: &Explanation) -> Option<Finding> {
    let for_ns = why.now_ns.saturating_sub(why.since_ns);
    let ago = Duration::from_nanos(u64::try_from(for_ns).unwrap_or(0));
    let subject = format!("{} ({})", why.name, why.addr);
    let advice = why.advice.first().cloned().unwrap_or_default();
    let remedy = format!("{advice} Run 'thane explain {}' for details.", why.name);
    let cause = why
        .evidence
        .iter()
        .rev()
        .take_while(|record| record.state != "alive")
        .find(|record| record.kind == "probe-failed")
        .or(why.evidence.last())
        .map_or_default(|record| format!(": {}", record.text));
    match (MemberStatus::from_name(&why.status), why.state.as_str()) {
        (Some(MemberStatus::Failed), _) => {
            let what = format!("failed {} ago{cause}", span(ago));
            let headline = format!("{} has failed{}", why.name, in_short(why));
            let since = u64::try_from(why.since_ns / 1_000_000).ok();
            let finding = Finding::error("member-failed", subject, what, remedy.trim());
            Some(finding.in_short(&why.name, headline, advice, since))
        }
        (Some(MemberStatus::Leaving), _) => {
            let since = why
                .evidence
                .iter()
                .rev()
                .find(|record| record.kind == "leave-intent");
            let since = since.map_or(for_ns, |record| why.now_ns.saturating_sub(record.at_ns));
            let since = Duration::from_nanos(u64::try_from(since).unwrap_or(0));
            let (severity, kind) = if since > LEAVE_MAX {
                (Severity::Warning, "member-stuck-leaving")
            } else {
                (Severity::Note, "member-leaving")
            };
            let what = format!("leaving for {}", span(since));
            Some(Finding::new(severity, kind, subject, what, remedy.trim()))
        }
        (_, "suspect") => {
            let what = format!("suspected for {}{cause}", span(ago));
            let headline = format!("{} is not responding", why.name);
            let finding = Finding::warning("member-suspect", subject, what, remedy.trim());
            Some(finding.in_short(
                &why.name,
                headline,
                advice,
                u64::try_from(why.since_ns / 1_000_000).ok(),
            ))
        }
        _ => None,
    }
}

/// Summarizes what a member's failure reveals about its machine.
fn in_short(why: &Explanation) -> &'static str {
    let recent = || {
        why.evidence
            .iter()
            .rev()
            .take_while(|record| record.state != "alive")
    };
    let has_tcp = |tcp: &str| recent().any(|record| record.tcp == tcp);
    if recent().any(|record| record.kind == "connections-refused") || has_tcp("refused") {
        ": the host is up, but the agent is not running"
    } else if has_tcp("no-answer") {
        ": no response from its address"
    } else {
        ""
    }
}

fn former_members(own: &View) -> Option<Finding> {
    let names: Vec<_> = own
        .diagnosis
        .former_members
        .iter()
        .map(String::as_str)
        .collect();
    if names.is_empty() {
        return None;
    }
    let what = format!(
        "has not reached most of its former members since it restarted, including {}; lookups of \
         their services fail",
        names.join(", ")
    );
    let remedy = "Check the network and firewall between this host and those members. If they are \
                  gone permanently, run 'thane force-leave NAME' on this agent for each of them.";
    Some(Finding::error("alone", own.name(), what, remedy))
}

fn alone(own: &View) -> Option<Finding> {
    let others: Vec<_> = own
        .members
        .iter()
        .filter(|member| member.name != own.name())
        .collect();
    if others
        .iter()
        .any(|member| member.status == MemberStatus::Alive)
    {
        return None;
    }
    if !others.is_empty()
        && others
            .iter()
            .all(|member| member.status == MemberStatus::Left)
    {
        let what = "all other members have left";
        return Some(Finding::note(
            "alone",
            own.name(),
            what,
            "No action is needed if this was intended.",
        ));
    }
    // Check outgoing streams too. Otherwise the cause could be other agents that try to join with
    // the wrong key.
    if others.is_empty() && own.recent.streams_undecryptable > 0 && own.recent.streams_dialed > 0 {
        let what =
            "cannot join the cluster, because the members it contacts use a different gossip key";
        let remedy = "Find their key in the keyring file or the encrypt_key setting of one of those \
                      members. Put it first in this agent's keyring file, or pass it with -encrypt, \
                      and restart the agent. If they do not use encryption, start the agent without \
                      a key.";
        return Some(Finding::error("alone", own.name(), what, remedy));
    }
    let (severity, what) = match own.members.len() {
        1 if own.diagnosis.cells_live.len() > 1 => return None,
        0 | 1 => (
            Severity::Note,
            "has not joined a cluster, and is running as its only member",
        ),
        _ => (
            Severity::Error,
            "no other member is alive: either they all failed together, or this host is cut off",
        ),
    };
    let remedy = "Run 'thane join ADDRESS' to join a cluster, or set -retry-join to join at every \
                  start. If the agent should already have peers, check that their names resolve \
                  here, and check the network and firewall.";
    Some(Finding::new(severity, "alone", own.name(), what, remedy))
}

fn tcp_only(own: &View) -> Vec<Finding> {
    own.diagnosis
        .tcp_only
        .iter()
        .map(|(name, addr)| {
            let port = addr.rsplit(':').next().unwrap_or_default();
            Finding::warning(
                "udp-blocked",
                format!("{name} ({addr})"),
                format!("responds to {} over TCP but not over UDP", own.name()),
                format!(
                    "Open UDP port {port} between the two hosts, in both directions. Until then, \
                 gossip uses TCP, which costs more. Serf members and Thane 0.1.1 cannot do that, \
                 and learn of changes late."
                ),
            )
        })
        .collect()
}

fn relayed_only(own: &View) -> Vec<Finding> {
    own.diagnosis
        .relayed_only
        .iter()
        .map(|(name, addr)| {
            Finding::warning(
                "link-broken",
                format!("{name} ({addr})"),
                format!(
                    "responds to probes from {} only through other members, or too late",
                    own.name()
                ),
                "Packets between these two hosts are lost in at least one direction. Check their \
             firewalls and routes for the gossip port, over both UDP and TCP. If the hosts are far \
             apart, use -profile=wan instead.",
            )
        })
        .collect()
}

/// Reports members with different versions. They are all compatible, or they would not be in the
/// same cluster.
fn versions(own: &View) -> Option<Finding> {
    let mut speakers: BTreeMap<(u8, u8), Vec<&str>> = BTreeMap::new();
    for member in own
        .members
        .iter()
        .filter(|member| member.status == MemberStatus::Alive)
    {
        let [_, _, protocol, _, _, serf] = member.versions;
        speakers
            .entry((protocol, serf))
            .or_default()
            .push(&member.name);
    }
    if speakers.len() < 2 {
        return None;
    }
    let groups = speakers.iter().map(|((protocol, serf), names)| {
        format!(
            "memberlist {protocol} with Serf {serf}: {} ({})",
            names.len(),
            some_of(names)
        )
    });
    let what = format!(
        "members use different protocol versions; {}",
        groups.collect::<Vec<_>>().join("; ")
    );
    let remedy = "This is normal during an upgrade. Afterward, raise -protocol on the members with \
                  the lower version, so that all members can use the newest features.";
    Some(Finding::note("versions-differ", "cluster", what, remedy))
}

/// Reports the members that are too old to exchange data with this agent.
fn outdated(own: &View) -> Option<Finding> {
    let names: Vec<_> = own.diagnosis.outdated.iter().map(String::as_str).collect();
    let what = "runs a release before 0.1.4, which exchanges no keys, messages or services with this \
                agent, and counts as unreachable";
    let remedy = "Upgrade all agents to 0.1.4 first, or stop them all and upgrade them together.";
    (!names.is_empty()).then(|| Finding::error("release-too-old", some_of(&names), what, remedy))
}

/// Reports agents that run different versions of Thane.
fn releases(own: &View, peers: &[View]) -> Option<Finding> {
    let direct = peers
        .iter()
        .chain([own])
        .map(|view| (&view.diagnosis.agent.name, &view.diagnosis.agent.version));
    let mut agents: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, version) in own.diagnosis.versions.iter().chain(direct).collect_map() {
        agents.entry(version).or_default().push(name);
    }
    let groups: Vec<_> = agents
        .iter()
        .map(|(version, names)| format!("{version} on {}", some_of(names)))
        .collect();
    let what = format!("agents run different Thane versions: {}", groups.join("; "));
    let remedy = "This is normal during an upgrade. Upgrade the remaining agents before you enable \
                  new features.";
    (groups.len() > 1).then(|| Finding::note("releases-differ", "cluster", what, remedy))
}

/// Returns a prefix that identifies a key. Reports get pasted into tickets and chats, so they must
/// not contain whole keys.
fn abbreviated(key: &str) -> String {
    format!("{}...", key.chars().take(KEY_CHARS).collect::<String>())
}

fn keys(own: &View) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !own.diagnosis.health.encrypted {
        return findings;
    }
    let health = &own.diagnosis.health;
    if let Some(failure) = &health.keys_failure {
        let remedy = "Run 'thane doctor' again to retry, and 'thane reachability' to find members \
                      that do not respond.";
        findings.push(Finding::warning("keys-unknown", "keyring", failure, remedy));
        return findings;
    }
    let asked = health.keys_asked.unwrap_or(0);
    let answered = health.keys_answered.unwrap_or(0);
    if answered < asked {
        let what = format!(
            "{} of {asked} members did not report their keys",
            asked - answered
        );
        let remedy = "Do not change keys until all members respond, or some may miss the new key. \
                      Run 'thane reachability' to find the members that do not respond.";
        findings.push(Finding::warning("keys-silent", "keyring", what, remedy));
    }
    for (name, message) in &own.diagnosis.key_messages {
        let remedy = "Check the agent's log on that member.";
        findings.push(Finding::warning(
            "keys-failure",
            name.clone(),
            message.clone(),
            remedy,
        ));
    }
    for (key, &count) in &own.diagnosis.keys {
        if count < answered {
            let what = format!("only {count} of {answered} members have this key");
            let remedy = "Finish the key rotation: as the administrator, run 'thane keys -list' to see the full key, \
                          then either 'thane keys -install KEY' to add it everywhere or 'thane \
                          keys -remove KEY' to remove it. Members without a common key cannot \
                          communicate.";
            let subject = format!("key {}", abbreviated(key));
            findings.push(Finding::error("key-coverage", subject, what, remedy));
        }
    }
    let primary = &own.diagnosis.primary_keys;
    if primary.len() > 1 {
        let groups: Vec<_> = primary
            .iter()
            .map(|(key, count)| format!("{} on {count}", abbreviated(key)))
            .collect();
        let what = format!(
            "members encrypt with different primary keys: {}",
            groups.join(", ")
        );
        let remedy = "Choose a key that every member has, and run 'thane keys -use KEY'.";
        findings.push(Finding::warning(
            "primary-keys-differ",
            "keyring",
            what,
            remedy,
        ));
    }
    findings
}

/// Reports where two agents see the cluster differently.
fn differences(own: &View, peer: &View) -> Vec<Finding> {
    let by_name = |view: &View| -> BTreeMap<String, Member> {
        view.members
            .iter()
            .map(|member| (member.name.clone(), member.clone()))
            .collect_map()
    };
    let ours = by_name(own);
    let theirs = by_name(peer);
    let names = ours.keys().chain(theirs.keys()).collect_set();
    let a = own.name();
    let b = peer.name();
    let mut findings = Vec::new();
    if !ours.contains_key(b) && !theirs.contains_key(a) {
        let what = format!("{a} and {b} do not know each other: they are in different clusters");
        let remedy = format!(
            "If they belong in one cluster, connect them with 'thane join'. Otherwise, check \
             whether {} or {} is the wrong address.",
            own.rpc_addr, peer.rpc_addr
        );
        findings.push(Finding::error(
            "views-differ",
            format!("{a} and {b}"),
            what,
            remedy,
        ));
        return findings;
    }
    for name in names {
        let what = match (ours.get(name), theirs.get(name)) {
            (Some(our), Some(their)) if our.status != their.status => {
                format!(
                    "{a} sees it as {}, but {b} sees it as {}",
                    our.status, their.status
                )
            }
            (Some(our), Some(their)) if (ip_of(our), our.port) != (ip_of(their), their.port) => {
                format!(
                    "{a} sees it at {}, but {b} sees it at {}",
                    address(our),
                    address(their)
                )
            }
            (Some(our), Some(their)) if our.tags != their.tags => {
                format!("{a} and {b} see different tags for it")
            }
            (Some(our), None) if our.status == MemberStatus::Alive => {
                format!("{a} sees it as alive, but {b} does not list it")
            }
            (None, Some(their)) if their.status == MemberStatus::Alive => {
                format!("{b} sees it as alive, but {a} does not list it")
            }
            // Agents may forget departed members at different times.
            _ => continue,
        };
        let remedy = format!(
            "Updates take a few seconds to spread, so check again. If the difference persists, run \
             'thane explain {name}' against both agents with -rpc-addr. The likely cause is a \
             partition or a one-way firewall rule."
        );
        findings.push(Finding::warning("views-differ", name.clone(), what, remedy));
    }
    findings
}

fn clocks(own: &View, peer: &View) -> Option<Finding> {
    let apart = peer.clock_ahead_ms.saturating_sub(own.clock_ahead_ms);
    if apart.abs() <= CLOCKS_APART_MS {
        return None;
    }
    let way = if apart > 0 { "ahead of" } else { "behind" };
    let by = span(Duration::from_millis(apart.unsigned_abs()));
    let what = format!("its wall clock is {by} {way} the clock on {}", own.name());
    let remedy = "Clock skew does not affect the protocol, but timestamps in the two agents' logs \
                  and 'explain' output will not line up. Check NTP on both hosts.";
    Some(Finding::note("clocks-differ", peer.name(), what, remedy))
}

fn address(member: &Member) -> String {
    ip_of(member).map_or_else(
        || "?".to_owned(),
        |ip| std::net::SocketAddr::new(ip, member.port).to_string(),
    )
}
