//! Cluster-wide checks of members, keys, versions and views.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thane_wire::rpc::{Explanation, Member};

use super::SilentPeer;
use super::finding::{Finding, Severity, some_of};
use super::own;
use super::places;
use super::replicas;
use super::sealed;
use super::services;
use super::view::View;
use crate::events::event::ip_of;
use crate::format::span;

/// Maximum duration of a leave. One normally takes a few seconds, so a member that is still leaving after this is
/// stuck.
const LEAVE_MAX: Duration = Duration::from_secs(60);

/// Advice for when many members have failed.
pub(super) const ONE_CAUSE: &str =
    "So many at once have one cause: a network, a switch, a power line, a deployment.";

/// The number of characters of a key that are shown.
const KEY_CHARS: usize = 4;

/// Maximum clock skew. More than this makes it hard to correlate logs.
const CLOCKS_APART_MS: i64 = 2000;

/// All findings about the agent, its cluster, and its peers' views.
pub(super) fn all(own: &View, troubled: &[Explanation], peers: &[View]) -> Vec<Finding> {
    let mut findings = members(own, troubled);
    findings.extend(places::checks(own));
    findings.extend(services::of_cluster(own));
    findings.extend(super::cells::of_fleet(own));
    findings.extend(alone(own));
    findings.extend(tcp_only(own));
    findings.extend(versions(own));
    findings.extend(keys(own));
    findings.extend(sealed::check(own));
    findings.extend(replicas::capacity(own));
    findings.extend(replicas::incomplete_restore(own));
    findings.extend(replicas::http_kv(own, peers));
    findings.extend(replicas::freshness(own));
    findings.extend(own::checks(own));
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
            "whether other members see the same: name the RPC addresses of their agents with -peer-rpc"
                .to_owned(),
        );
    }
    unchecked.extend(replicas::unchecked(own));
    if !own.is_encrypted() {
        unchecked.push(format!("keys: encryption is off at {}", own.name()));
    }
    let size = own.number("settings", "udp_buffer_size");
    if size > 0 && own.members.len() > 1 {
        unchecked.push(format!(
            "the MTU of the paths to the members: 'ping -M do -s {size} ADDRESS' shows whether packets of udp_buffer_size pass unsplit"
        ));
    }
    unchecked
}

/// Reports an agent given with `-peer-rpc` that could not be queried.
pub(super) fn unreachable_peer(SilentPeer { rpc_addr, reason }: &SilentPeer) -> Finding {
    let remedy = "Its view was not compared. Is it Thane's agent, is its RPC listening there, and is the token the same?";
    Finding::new(Severity::Warning, "peer-unreachable", rpc_addr, reason, remedy)
}

/// Reports members that have failed, are suspect, or are stuck leaving.
fn members(own: &View, troubled: &[Explanation]) -> Vec<Finding> {
    let mut findings: Vec<Finding> = troubled.iter().filter_map(troubled_member).collect();
    let explained: BTreeSet<&str> = troubled.iter().map(|why| why.name.as_str()).collect();
    let more: Vec<&str> = own
        .members
        .iter()
        .filter(|member| member.status == "failed" && !explained.contains(member.name.as_str()))
        .filter(|member| !own.fell_with_its_place(&member.name))
        .map(|member| member.name.as_str())
        .collect();
    if !more.is_empty() {
        let what = format!("{} more members are failed", more.len());
        findings.push(Finding::new(Severity::Error, "member-failed", some_of(&more), what, ONE_CAUSE));
    }
    findings
}

fn troubled_member(why: &Explanation) -> Option<Finding> {
    let for_ns = why.now_ns.saturating_sub(why.since_ns);
    let ago = Duration::from_nanos(u64::try_from(for_ns).unwrap_or(0));
    let subject = format!("{} ({})", why.name, why.addr);
    let advice = why.advice.first().cloned().unwrap_or_default();
    let remedy = format!("{advice} 'thane explain {}' tells all.", why.name);
    let cause = why
        .evidence
        .iter()
        .rev()
        .take_while(|record| record.state != "alive")
        .find(|record| record.kind == "probe-failed")
        .or(why.evidence.last())
        .map(|record| format!(": {}", record.text))
        .unwrap_or_default();
    match (why.status.as_str(), why.state.as_str()) {
        ("failed", _) => {
            let what = format!("failed {} ago{cause}", span(ago));
            let headline = format!("{} has failed{}", why.name, in_short(why));
            let since = u64::try_from(why.since_ns / 1_000_000).ok();
            let finding = Finding::new(Severity::Error, "member-failed", subject, what, remedy.trim());
            Some(finding.in_short(&why.name, headline, advice, since))
        }
        ("leaving", _) => {
            let since = why.evidence.iter().rev().find(|record| record.kind == "leave-intent");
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
            let headline = format!("{} does not answer", why.name);
            let finding = Finding::new(Severity::Warning, "member-suspect", subject, what, remedy.trim());
            Some(finding.in_short(&why.name, headline, advice, u64::try_from(why.since_ns / 1_000_000).ok()))
        }
        _ => None,
    }
}

/// Summarizes what a member's failure reveals about its machine.
fn in_short(why: &Explanation) -> &'static str {
    let recent = || why.evidence.iter().rev().take_while(|record| record.state != "alive");
    let has_tcp = |tcp: &str| recent().any(|record| record.tcp == tcp);
    if recent().any(|record| record.kind == "connections-refused") || has_tcp("refused") {
        ": its process has ended, its machine lives"
    } else if has_tcp("no-answer") {
        ": nothing there answers"
    } else {
        ""
    }
}

fn alone(own: &View) -> Option<Finding> {
    let others: Vec<_> = own.members.iter().filter(|member| member.name != own.name()).collect();
    if others.iter().any(|member| member.status == "alive") {
        return None;
    }
    if !others.is_empty() && others.iter().all(|member| member.status == "left") {
        let what = "all other members have left";
        return Some(Finding::new(
            Severity::Note,
            "alone",
            own.name(),
            what,
            "Nothing, if that was intended.",
        ));
    }
    // Check for outgoing streams too, or this could be other agents trying to join with the wrong key.
    if others.is_empty()
        && own.number("recent", "streams_undecryptable") > 0
        && own.number("recent", "streams_dialed") > 0
    {
        let what = "it is alone, since those it tries to join use another key";
        let remedy = "Put the key that they use first into its key ring file, or into -encrypt, and start it again: 'thane keys -list' on one of them shows it. If they do not encrypt, start it without a key.";
        return Some(Finding::new(Severity::Error, "alone", own.name(), what, remedy));
    }
    let (severity, what) = match own.members.len() {
        1 if own.section("cells_live").len() > 1 => return None,
        0 | 1 => (Severity::Note, "it has joined nobody: it is a cluster of its own"),
        _ => {
            (Severity::Error, "no other member is alive: all others fell at once, or this machine is cut off")
        }
    };
    let remedy = "'thane join ADDRESS' makes it join; -retry-join does so at every start. If it should have company, look at this machine's network and firewall.";
    Some(Finding::new(severity, "alone", own.name(), what, remedy))
}

fn tcp_only(own: &View) -> Vec<Finding> {
    let finding = |(name, addr): (&String, &String)| {
        let port = addr.rsplit(':').next().unwrap_or_default();
        Finding::new(
            Severity::Warning,
            "udp-blocked",
            format!("{name} ({addr})"),
            format!("it answers {} over TCP but not over UDP", own.name()),
            format!(
                "Open UDP port {port} between the two machines, both ways. Gossip and probes need it; TCP alone keeps a member only just alive."
            ),
        )
    };
    own.section("tcp_only").iter().map(finding).collect()
}

/// Reports members with different versions. They are all compatible, or they would not be in the same cluster.
fn versions(own: &View) -> Option<Finding> {
    let mut speakers: BTreeMap<(u8, u8), Vec<&str>> = BTreeMap::new();
    for member in own.members.iter().filter(|member| member.status == "alive") {
        let [_, _, protocol, _, _, serf] = member.versions;
        speakers.entry((protocol, serf)).or_default().push(&member.name);
    }
    if speakers.len() < 2 {
        return None;
    }
    let groups = speakers.iter().map(|((protocol, serf), names)| {
        format!("memberlist {protocol} with Serf {serf}: {} ({})", names.len(), some_of(names))
    });
    let what = format!(
        "members speak different versions of the protocols; {}",
        groups.collect::<Vec<_>>().join("; ")
    );
    let remedy = "That works during an upgrade. Afterwards raise -protocol where it is low, so that all can use what the newest offers.";
    Some(Finding::new(Severity::Note, "versions-differ", "cluster", what, remedy))
}

/// Returns a prefix that identifies a key. Reports get pasted into tickets and chats, so they must not contain whole
/// keys.
fn abbreviated(key: &str) -> String {
    format!("{}...", key.chars().take(KEY_CHARS).collect::<String>())
}

fn keys(own: &View) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !own.is_encrypted() {
        return findings;
    }
    let failure = own.text("health", "keys_failure");
    if !failure.is_empty() {
        let remedy =
            "'thane keys -list' asks again; a member that does not answer is named by 'thane reachability'.";
        findings.push(Finding::new(Severity::Warning, "keys-unknown", "key ring", failure, remedy));
        return findings;
    }
    let (asked, answered) = (own.number("health", "keys_asked"), own.number("health", "keys_answered"));
    if answered < asked {
        let what = format!("{} of {asked} members did not tell their keys", asked - answered);
        let remedy = "Change no key until all answer: a member that is silent may lack the new one. 'thane reachability' names who is silent.";
        findings.push(Finding::new(Severity::Warning, "keys-silent", "key ring", what, remedy));
    }
    for (name, message) in own.section("key_messages") {
        let remedy = "Look at the agent's log on that member.";
        findings.push(Finding::new(Severity::Warning, "keys-failure", name.clone(), message.clone(), remedy));
    }
    for (key, count) in own.section("keys") {
        let count: u64 = count.parse().unwrap_or(0);
        if count < answered {
            let what = format!("{count} of {answered} members have this key");
            let remedy = "Finish the rotation: 'thane keys -list' shows the whole key, 'thane keys -install KEY' gives it to all, 'thane keys -remove KEY' takes it from all. Members without a common key cannot talk.";
            let subject = format!("key {}", abbreviated(key));
            findings.push(Finding::new(Severity::Error, "key-coverage", subject, what, remedy));
        }
    }
    let primary = own.section("primary_keys");
    if primary.len() > 1 {
        let groups: Vec<String> =
            primary.iter().map(|(key, count)| format!("{} by {count}", abbreviated(key))).collect();
        let what = format!("members seal with different keys: {}", groups.join(", "));
        let remedy = "Choose one that all have and say 'thane keys -use KEY'.";
        findings.push(Finding::new(Severity::Warning, "primary-keys-differ", "key ring", what, remedy));
    }
    findings
}

/// Reports where two agents see the cluster differently.
fn differences(own: &View, peer: &View) -> Vec<Finding> {
    let by_name = |view: &View| -> BTreeMap<String, Member> {
        view.members.iter().map(|member| (member.name.clone(), member.clone())).collect()
    };
    let (ours, theirs) = (by_name(own), by_name(peer));
    let names: BTreeSet<&String> = ours.keys().chain(theirs.keys()).collect();
    let (a, b) = (own.name(), peer.name());
    let mut findings = Vec::new();
    if !ours.contains_key(b) && !theirs.contains_key(a) {
        let what = format!("{a} and {b} do not know each other: they are in different clusters");
        let remedy = format!(
            "'thane join' one to the other if they belong together. {} or {} may be the wrong address.",
            own.rpc_addr, peer.rpc_addr
        );
        findings.push(Finding::new(Severity::Error, "views-differ", format!("{a} and {b}"), what, remedy));
        return findings;
    }
    for name in names {
        let what = match (ours.get(name), theirs.get(name)) {
            (Some(our), Some(their)) if our.status != their.status => {
                format!("{a} holds it for {}, {b} for {}", our.status, their.status)
            }
            (Some(our), Some(their)) if (ip_of(our), our.port) != (ip_of(their), their.port) => {
                format!("{a} has it at {}, {b} at {}", address(our), address(their))
            }
            (Some(our), Some(their)) if our.tags != their.tags => {
                format!("{a} and {b} know different tags of it")
            }
            (Some(our), None) if our.status == "alive" => {
                format!("{a} holds it for alive, {b} does not know it")
            }
            (None, Some(their)) if their.status == "alive" => {
                format!("{b} holds it for alive, {a} does not know it")
            }
            // Agents may forget departed members at different times.
            _ => continue,
        };
        let remedy = format!(
            "News takes some seconds to spread: look again. If it stays, compare 'thane explain {name}' with -rpc-addr of both; a partition or a one-way firewall is likely."
        );
        findings.push(Finding::new(Severity::Warning, "views-differ", name.clone(), what, remedy));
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
    let what = format!("its wall clock is {by} {way} that of {}", own.name());
    let remedy = "The protocol does not mind, but log lines and 'explain' of the two do not fit together. Look at NTP there.";
    Some(Finding::new(Severity::Note, "clocks-differ", peer.name(), what, remedy))
}

fn address(member: &Member) -> String {
    ip_of(member).map_or_else(|| "?".to_owned(), |ip| std::net::SocketAddr::new(ip, member.port).to_string())
}
