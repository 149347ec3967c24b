//! Checks of the agent itself, based on its counters.

use std::time::Duration;

use thane::SortExt;
use thane::kv::SET_ASIDE_PREFIX;
use thane::topics::authority;
use thane_term::format::span;
use thane_wire::rpc::MemberStatus;

use super::counters::{Counter, Counters};
use super::diagnosis::{DroppedPacket, HandlerFailure, Health};
use super::finding::{Finding, Severity};
use super::services;
use super::view::View;

/// The queue depth at which we warn, the same as Serf's agent. (Serf: `config.go`,
/// `QueueDepthWarning`.)
const QUEUE_MAX: u64 = 128;

/// The packet size that crosses almost every network without fragmentation.
const PACKET_BYTES: u64 = 1400;

/// Minimum number of failed streams that suggests a blocked port. Occasional failures have many
/// causes, such as a restart or a port scan.
const STREAMS_FAILED_MIN: u64 = 3;

/// How long topics or the store may differ between members. Members compare them every second until
/// they match, so a difference that lasts this long will not resolve itself.
const DIFFERS: Duration = Duration::from_secs(60);

/// A counter that should not increase.
struct Watched {
    counter: Counter,
    severity: Severity,
    kind: &'static str,
    /// Describes what is counted.
    what: &'static str,
    remedy: &'static str,
}

const WATCHED: &[Watched] = &[
    Watched {
        counter: |count| count.agent_audit_lines_dropped,
        severity: Severity::Warning,
        kind: "audit-lines-dropped",
        what: "lines are missing from the audit log",
        remedy: "Check that the disk of audit_log has free space and keeps up. The agent's log has \
                 the error of a failed write.",
    },
    Watched {
        counter: |count| count.packets_undecryptable,
        severity: Severity::Error,
        kind: "undecryptable",
        what: "packets were unencrypted or could not be decrypted with this agent's keys",
        remedy: "The sender uses a different gossip key, or none. Compare this agent's keyring file \
                 or encrypt_key with the sender's. If the sender was down during a key rotation, add \
                 the new key to its keyring file.",
    },
    Watched {
        counter: |count| count.streams_undecryptable,
        severity: Severity::Error,
        kind: "undecryptable",
        what: "connections with members failed because there was no common key",
        remedy: "On the agent that cannot join, put the cluster's primary key first in the keyring \
                 file and restart. That agent was probably down during a key rotation. A few \
                 failures are expected right after this agent has turned its identity off.",
    },
    Watched {
        counter: |count| count.packets_mislabeled,
        severity: Severity::Warning,
        kind: "wrong-label",
        what: "packets had a missing or different cluster label",
        remedy: "Either the sender belongs to another cluster, or one side has the wrong label. \
                 Remove this agent's address from the sender's join list, or give both the same \
                 label.",
    },
    Watched {
        counter: |count| count.reconnects_refused,
        severity: Severity::Warning,
        kind: "other-cluster",
        what: "reconnections were abandoned, because another cluster now has the address of a \
               former member or a seed",
        remedy: "The clusters have stayed separate, and the agent's log has the address. Give each \
                 cluster its own gossip key or -label. If they should be one cluster, run 'thane \
                 join' with that address.",
    },
    Watched {
        counter: |count| count.merges_refused,
        severity: Severity::Warning,
        kind: "merge-refused",
        what: "joins with another cluster's voters or restored data were refused",
        remedy: "The agent's log names the member and the fix. If the refusals have stopped and \
                 all members are back, do nothing. Otherwise, resolve this before other findings.",
    },
    Watched {
        counter: Counters::packets_unreadable,
        severity: Severity::Warning,
        kind: "unreadable",
        what: "packets could not be decoded",
        remedy: "Either something other than an agent is sending to the gossip port, or the sender \
                 uses encryption and this agent has no key.",
    },
    Watched {
        counter: |count| count.streams_http,
        severity: Severity::Warning,
        kind: "http-on-gossip-port",
        what: "HTTP requests were sent to the gossip port",
        remedy: "A scraper or a health check has the wrong port. Point it at -http-addr or \
                 -metrics-addr.",
    },
    Watched {
        counter: |count| count.name_conflicts,
        severity: Severity::Error,
        kind: "name-conflict",
        what: "announcements claimed a name already in use at another address",
        remedy: "Two agents have the same name; the agent's log shows both addresses. Give one of \
                 them a different -node name. If a member has only moved to a new address, the \
                 conflict resolves itself.",
    },
    Watched {
        counter: |count| count.pauses,
        severity: Severity::Warning,
        kind: "paused",
        what: "times this agent stalled for longer than its probe interval",
        remedy: "The process was stopped, swapped out or starved of CPU, or its virtual machine \
                 was paused. Other members suspect it during a stall. Give it more CPU and memory.",
    },
    Watched {
        counter: |count| count.refutations,
        severity: Severity::Warning,
        kind: "accused",
        what: "times this agent had to refute an accusation",
        remedy: "Its probe responses are late or lost. Check this host's load and network. Run \
                 'thane explain' with this agent's name to see which members accused it.",
    },
    Watched {
        counter: |count| count.lamport_jumps_refused,
        severity: Severity::Warning,
        kind: "clock-jump",
        what: "messages were rejected because their Lamport time was implausibly far ahead",
        remedy: "A member is sending corrupt or forged Lamport times. The agent's log names the \
                 sender.",
    },
    Watched {
        counter: |count| count.members_refused,
        severity: Severity::Warning,
        kind: "members-refused",
        what: "members were rejected for an unusable address or incompatible protocol versions",
        remedy: "The agent's log names each rejected member and the reason.",
    },
    Watched {
        counter: |count| count.broadcasts_pruned,
        severity: Severity::Warning,
        kind: "broadcasts-lost",
        what: "messages were dropped because a queue was full",
        remedy: "Messages are being sent faster than gossip can spread them. Send fewer or smaller \
                 events, or raise the queue limits.",
    },
    Watched {
        counter: |count| count.topic_posts_refused,
        severity: Severity::Error,
        kind: "topic-token",
        what: "topic messages were dropped because their token was invalid",
        remedy: "Either a member without the cluster's keys published them, or they were altered \
                 in transit. The agent's log names the publisher.",
    },
    Watched {
        counter: |count| count.topic_messages_evicted,
        severity: Severity::Warning,
        kind: "topic-evicted",
        what: "topic messages were evicted here to stay within topic_memory",
        remedy: "Other members keep their copies, but subscribers of this agent get a gap. Raise \
                 topic_memory or the container's limit, or use topics with a smaller -keep-bytes.",
    },
    Watched {
        counter: |count| count.topic_gaps,
        severity: Severity::Warning,
        kind: "topic-messages-lost",
        what: "times topic messages were skipped because they were lost or could not be verified",
        remedy: "The publisher stopped before any other member received them, or its identity is \
                 no longer valid. The agent's log names the topic and the cause.",
    },
    Watched {
        counter: |count| count.topic_posts_undelivered,
        severity: Severity::Error,
        kind: "topic-undelivered",
        what: "times this agent could not accept a topic or its messages, so its subscribers are \
               missing messages",
        remedy: "The agent's log names the topic and the cause. If a signing key is missing, \
                 restart the publisher, or a voter for a topic with order=total. If the key is not \
                 trusted, see 'thane topics keys'. If the topic requires a newer version, upgrade \
                 this agent.",
    },
    Watched {
        counter: |count| count.topic_restarts,
        severity: Severity::Warning,
        kind: "topic-started-over",
        what: "times this agent started a topic over from other members after a long absence",
        remedy: "No action is needed, but subscribers on this agent have missed messages that \
                 expired in the meantime. The agent's log names the topic.",
    },
    Watched {
        counter: |count| count.topic_writes_failed,
        severity: Severity::Error,
        kind: "topic-disk",
        what: "times topics could not be written to disk",
        remedy: "Free space in -data-dir, or make it writable by the agent; the agent's log shows \
                 the error. Until then, publishing reports an error, and a restart loses the \
                 unwritten messages.",
    },
    Watched {
        counter: |count| count.kv_refused,
        severity: Severity::Error,
        kind: "kv-full",
        what: "keys from other members were rejected because the store is at twice its size limit",
        remedy: "Delete unused keys. Run 'thane kv -store status' to see how full the store is.",
    },
    Watched {
        counter: |count| count.kv_disk_failures,
        severity: Severity::Error,
        kind: "kv-disk",
        what: "times the store could not be written to disk",
        remedy: "Free space in -data-dir, or make it writable by the agent; the agent's log shows \
                 the error. Until then, writes fail, and after a restart the agent fetches the \
                 unwritten changes from other members.",
    },
    Watched {
        counter: |count| count.streams_refused,
        severity: Severity::Warning,
        kind: "streams-refused",
        what: "incoming TCP connections were rejected because too many were open",
        remedy: "A voter needs two connections for each member, so raise its open file limit to \
                 32768 (ulimit -Hn, LimitNOFILE). On any other agent, check what is holding \
                 connections to the gossip port open.",
    },
    Watched {
        counter: |count| count.agent_http_clients_refused,
        severity: Severity::Warning,
        kind: "http-clients-refused",
        what: "HTTP connections were rejected because too many were open",
        remedy: "Look for a client that leaves connections open. If the agent's log says that the \
                 open file limit lowers this limit, raise it (ulimit -Hn, LimitNOFILE).",
    },
    Watched {
        counter: |count| count.agent_rpc_clients_refused,
        severity: Severity::Warning,
        kind: "rpc-clients-refused",
        what: "RPC connections were rejected because too many were open",
        remedy: "Each running 'thane lock' or 'thane services run' has one or two connections. Run \
                 fewer on this agent, use the HTTP API, or raise the open file limit to 36000 \
                 (ulimit -Hn, LimitNOFILE).",
    },
    Watched {
        counter: |count| count.io_packets_unsent,
        severity: Severity::Warning,
        kind: "packets-unsent",
        what: "packets were dropped because the send buffer was full",
        remedy: "The network interface or socket buffer is overloaded. Check this host's traffic \
                 and net.core.wmem_max.",
    },
    Watched {
        counter: |count| count.io_send_errors,
        severity: Severity::Warning,
        kind: "send-errors",
        what: "outgoing packets were rejected by the operating system",
        remedy: "Check this host's firewall and routes. The agent's log shows the destination address.",
    },
    Watched {
        counter: |count| count.io_accept_errors,
        severity: Severity::Warning,
        kind: "accept-errors",
        what: "connections could not be accepted",
        remedy: "The usual cause is running out of file descriptors. Raise the limit (ulimit -n, \
                 LimitNOFILE).",
    },
    Watched {
        counter: |count| count.agent_handler_events_dropped,
        severity: Severity::Warning,
        kind: "handler-drops",
        what: "events were dropped because an event handler was too slow",
        remedy: "Speed up the handler, or have it run slow work in the background. The agent's log \
                 names the handler.",
    },
    Watched {
        counter: |count| count.agent_rpc_records_dropped,
        severity: Severity::Warning,
        kind: "rpc-drops",
        what: "records were dropped because an RPC client was not reading them",
        remedy: "The client is reading too slowly, or is hung. Search the agent's log for \
                 'Dropping' to identify it.",
    },
];

/// Returns all findings about the agent with this view.
pub(super) fn checks(view: &View) -> Vec<Finding> {
    let mut findings: Vec<_> = WATCHED
        .iter()
        .filter_map(|watched| counted(view, watched))
        .collect();
    if !view.diagnosis.foreign_seeds.is_empty() {
        findings.retain(|finding| finding.kind != "other-cluster");
        findings.extend(foreign_seeds(view));
    }
    findings.extend(health(view));
    findings.extend(queues(view));
    findings.extend(packet_size(view));
    findings.extend(streams(view));
    findings.extend(topics(view));
    findings.extend(super::pressure::members_behind(view));
    findings.extend(super::pressure::slow_line(view));
    findings.extend(super::pressure::foreign_queue(view));
    findings.extend(super::pressure::full_budget(view));
    findings.extend(super::pressure::memory(view));
    findings.extend(super::pressure::waiting_jobs(view));
    findings.extend(super::pressure::overload(view));
    findings.extend(super::pressure::long_step(view));
    findings.extend(store(view));
    findings.extend(set_aside(view));
    findings.extend(store_history(view));
    findings.extend(services::checks(view));
    findings.extend(restart(view));
    findings.extend(flapping(view));
    findings.extend(files(view));
    findings.extend(other_logs(view));
    findings.extend(slow_disk(view));
    findings.extend(handlers(view));
    findings
}

/// A member that is left over from a drill seems to have lost its voters. The usual remedy would
/// give it a quorum, and with that the right to roll back the cluster that has refused it.
pub(super) fn point_to_refused_joins(view: &View, findings: &mut [Finding]) {
    if view.recent.merges_refused == 0 {
        return;
    }
    for finding in findings {
        if matches!(finding.kind, "alone" | "order-stopped") {
            finding.remedy.insert_str(
                0,
                "Joins were refused, so first follow the advice in this agent's log. Do not \
                 recover a voter that is left over from a drill or a rebuild. ",
            );
        }
    }
}

fn other_logs(view: &View) -> impl Iterator<Item = Finding> {
    let refused = view.diagnosis.other_logs.iter().map(|(peer, reason)| {
        let (what, remedy) = reason.split_once(". ").unwrap_or((reason, ""));
        Finding::error("other-log", peer, what, format!("{remedy}."))
    });
    let replaced = view.diagnosis.replaced_files.iter();
    refused.chain(replaced.map(|path| replaced_file(view, path)))
}

fn replaced_file(view: &View, path: &str) -> Finding {
    let remedy = if path.ends_with("backup") {
        format!(
            "To return the cluster to these keys, run 'thane backup restore -only=consistent \
             {path}'. Otherwise, delete the file."
        )
    } else {
        "Until the member votes again ('thane voters add'), you can return to the old log: stop \
         its agent, and run 'thane voters recover -force'. Delete the directory once you are sure."
            .to_owned()
    };
    let what = format!("has data from its previous Raft log in {path}");
    Finding::note("log-set-aside", view.name(), what, remedy)
}

/// Reports members that have failed without notice, and returned.
fn flapping(view: &View) -> Option<Finding> {
    let names: Vec<_> = view.diagnosis.flapping.keys().cloned().collect();
    let remedy = format!(
        "Check for crashes and for packet loss. Run 'thane history {}' for the causes.",
        names.first()?
    );
    let what = match view.diagnosis.flapping.values().sum::<u64>() {
        1 => "failed, and returned shortly afterward".to_owned(),
        times => format!("failed and returned {times} times"),
    };
    let subject = thane_term::format::some_of(&names, 3);
    let headline = format!("{subject} {what}");
    Some(
        Finding::warning("flapping", subject, what, &remedy)
            .in_short(&names[0], headline, remedy, None),
    )
}

/// Reports an agent that has recently restarted after being declared gone.
fn restart(view: &View) -> Option<Finding> {
    if view.refuted_at_start == 0 || view.uptime() > view.window() {
        return None;
    }
    let what = format!(
        "started {} ago, after other members had marked its previous run as gone or given up on a \
         slow first join",
        span(view.uptime())
    );
    let remedy = "This is normal after a restart, or after a first join on a slow line. If the agent \
                  was not meant to restart, check the previous run's log to see why it stopped.";
    Some(Finding::note("restarted", view.name(), what, remedy))
}

/// Reports files that the agent cannot write. Their unsaved contents would be lost on a restart.
fn files(view: &View) -> impl Iterator<Item = Finding> {
    view.diagnosis.files_failed.iter().map(move |(file, log)| {
        // The rest of the line describes how the node reacts.
        let what = log.split("; ").next().unwrap_or_default();
        let (severity, remedy) = match file.as_str() {
            "key ring" => (
                Severity::Error,
                "Free disk space, or make the file and its directory writable; the agent keeps \
                 retrying. If it restarts before the write succeeds, it will load its old keys and \
                 be unable to rejoin.",
            ),
            "snapshot" => (
                Severity::Error,
                "Free disk space, or make the file and its directory writable; the agent keeps \
                 retrying. If it restarts before the write succeeds, it may not find its cluster. \
                 If it could not read the file, restart it once it can.",
            ),
            "history" | "handlers" => (
                Severity::Warning,
                "Free disk space, or make the data directory writable; the agent keeps retrying. \
                 If it restarts before the write succeeds, it will lose the newest entries.",
            ),
            _ => (
                Severity::Warning,
                "Recording has stopped, because a recording cannot have gaps. Free disk space and \
                 restart the agent.",
            ),
        };
        Finding::new(severity, "file-unwritable", view.name(), what, remedy)
    })
}

/// A write to the data directory that takes this long delays clients noticeably.
const DISK_SLOW: Duration = Duration::from_secs(2);
/// A write that takes this long makes clients' requests fail.
const DISK_HUNG: Duration = Duration::from_secs(10);

fn slow_disk(view: &View) -> Option<Finding> {
    let time = Duration::from_millis(*view.diagnosis.disk.get("write_ms")?);
    let severity = if time >= DISK_HUNG {
        Severity::Error
    } else {
        Severity::Warning
    };
    let what = format!("has waited {} for a write to its disk", span(time));
    let remedy = "Check the disk that holds -data-dir, and the kernel's log. Until it responds, \
                  writes to the store, to topics and to the catalog through this agent are slow or \
                  fail.";
    (time >= DISK_SLOW).then(|| Finding::new(severity, "disk-slow", view.name(), what, remedy))
}

/// A handler failure older than this is only a note, not a warning.
const LONG_AGO: Duration = Duration::from_secs(600);

/// Reports event handlers whose script fails.
fn handlers(view: &View) -> impl Iterator<Item = Finding> {
    view.diagnosis.handler_failed.iter().map(|failure| {
        let HandlerFailure {
            script,
            failures,
            seconds_ago,
            ended,
            output,
            is_over,
        } = failure;
        let ago = span(Duration::from_secs(*seconds_ago));
        let times = match failures {
            1 => "once".to_owned(),
            failures => format!("{failures} times"),
        };
        let mut what = format!("failed {times}, most recently {ago} ago: {ended}");
        if !output.is_empty() {
            what = format!("{what}; output: {output}");
        }
        let (severity, remedy) = if *is_over {
            (
                Severity::Note,
                "The handler has succeeded since. The events that it failed on are not \
                 redelivered.",
            )
        } else if *seconds_ago > LONG_AGO.as_secs() {
            // The event may be rare, so a lasting warning would break health checks that use this
            // report.
            (
                Severity::Note,
                "Test the handler by running it as the agent's user before its next event.",
            )
        } else {
            (
                Severity::Warning,
                "Test the handler by running it as the agent's user. With log_level = \"debug\", the \
                 agent's log has its full output at the next event.",
            )
        };
        Finding::new(
            severity,
            "handler-failed",
            format!("handler '{script}'"),
            what,
            remedy,
        )
    })
}

/// Reports a store that does not converge with the other members' stores.
fn store(view: &View) -> Option<Finding> {
    let since = Duration::from_secs(view.diagnosis.kv.as_ref()?.differs);
    let what = || {
        let since = span(since);
        format!("has differed from other members' stores for {since}, with no new writes")
    };
    let remedy = "Members synchronize their stores over TCP. Check for refused connections, and \
                  search the agents' logs for 'kv'.";
    (since >= DIFFERS).then(|| Finding::warning("kv-differs", "the store", what(), remedy))
}

/// Reports a store whose writers, counter parts and resets take much memory.
fn store_history(view: &View) -> Option<Finding> {
    const WRITER_BYTES: u64 = 8;
    const PART_BYTES: u64 = 14;
    const RESET_BYTES: u64 = 130;
    const REPORTED_BYTES: u64 = 16 << 20;

    let writers = view.diagnosis.kv.as_ref()?.writers;
    let resets = view
        .diagnosis
        .kv_history
        .get("resets")
        .copied()
        .unwrap_or_default();
    let mut counters: Vec<_> = view.diagnosis.kv_large_counters.iter().collect();
    let parts: u64 = counters.iter().map(|(_, parts)| **parts).sum();
    let bytes = writers * WRITER_BYTES + parts * PART_BYTES + resets * RESET_BYTES;
    if bytes <= REPORTED_BYTES {
        return None;
    }

    counters.sort_indirect_by_key(|(_, parts)| std::cmp::Reverse(**parts));
    let mut sources = vec![
        format!("{writers} writers"),
        format!("{resets} resets of deleted counters"),
    ];
    sources.extend(
        counters
            .iter()
            .take(3)
            .map(|(key, parts)| format!("{parts} parts of the counter {key:?}")),
    );
    let what = format!(
        "keeps {} MiB of history on every member: {}",
        bytes >> 20,
        sources.join(", ")
    );
    let remedy = "Each run of an agent that writes adds to the history, and deleting a counter \
                  does not shrink it. Write through long-lived agents. To start over, run 'thane \
                  kv -store export', and import the keys into a new cluster with a different \
                  gossip key.";
    Some(Finding::note("kv-history", "the store", what, remedy))
}

fn set_aside(view: &View) -> Option<Finding> {
    let keys: Vec<_> = view
        .diagnosis
        .kv_set_aside
        .iter()
        .map(|key| format!("{key:?}"))
        .collect();
    if keys.is_empty() {
        return None;
    }
    let what = format!(
        "has set aside values that may have been deleted, such as {}",
        keys.join(", ")
    );
    let remedy = format!(
        "A member returned with old values, and Thane 0.1.1 had not recorded whether they were \
         deleted. With a token that may write keys, review them with 'thane kv -store export {SET_ASIDE_PREFIX}', but do not import \
         them over the live keys: a set or map has only the missing elements or fields, and a \
         counter's amount may already be in the live counter. Write back what you need, and then \
         run 'thane kv -store delete -recurse {SET_ASIDE_PREFIX}'."
    );
    Some(Finding::warning("kv-set-aside", "the store", what, remedy))
}

/// Reports topics that do not converge, and members whose messages are rejected.
fn topics(view: &View) -> Vec<Finding> {
    let differ = view.diagnosis.topics_differ.iter().filter_map(|(topic, seconds)| {
        let since = Duration::from_secs(*seconds);
        (since >= DIFFERS).then(|| {
            let since = span(since);
            Finding::warning(
                "topic-differs",
                format!("topic {topic}"),
                format!("has differed from other members' copies for {since}, with no new messages"),
                "One side is rejecting the other's messages. Check the agents' logs for rejected \
                 messages, and compare 'thane topics keys' and the gossip keys on both sides.",
            )
        })
    });
    // With identities, nobody can vouch for the key of a member that is gone, so there is nothing
    // to repair.
    let can_be_repaired = |name: &&String| {
        !super::identity::is_required(view)
            || view
                .members
                .iter()
                .any(|member| member.name == **name && member.status != MemberStatus::Left)
    };
    let doubted = view.diagnosis.keys_doubted.keys().filter(can_be_repaired).map(|member| {
        Finding::warning(
            "member-key",
            member,
            "has a signing key that this agent does not trust, so the agent drops its messages on \
             topics with token=ed25519",
            if super::identity::is_required(view) {
                format!("The key is trusted once the identity of {member} has signed it, which \
                         takes a few seconds after it joins. If this persists, restart {member}.")
            } else if (0..authority::GROUPS_MAX).any(|group| authority::name(group) == *member) {
                format!(
                    "If you have started the voters over with empty disks, or adopted this \
                     member, run \"thane topics \
                     trust '{member}'\". Otherwise, do not trust this key: an agent has joined \
                     with the Raft log of another cluster. If it still has that log, stop it and \
                     move its data directory aside. Then reject the key with 'thane topics \
                     distrust'."
                )
            } else {
                format!(
                    "If {member} was reinstalled, run \"thane topics trust '{member}'\", and give \
                     it a -data-dir so that it keeps its key. Otherwise, another host may be \
                     impersonating it."
                )
            },
        )
    });
    let aside = view.diagnosis.topics_set_aside.iter().map(|(topic, was)| {
        Finding::warning(
            "topic-set-aside",
            format!("topic {topic}"),
            format!(
                "holds the messages of a conflicting topic named {was}, which was created \
                 separately from the cluster's, or before a backup was restored"
            ),
            format!(
                "With a token for the topic, read them before they expire, with 'thane subscribe {topic} -from=oldest \
                 -until-now'. After a restore, {was} may have them already, so compare the two, \
                 and republish any that other members still need. Then run 'thane topics delete \
                 {topic}' to delete them from this agent."
            ),
        )
    });
    let doubters: Vec<_> = view
        .diagnosis
        .key_doubted_by
        .iter()
        .map(String::as_str)
        .collect();
    let distrusted = (!doubters.is_empty()).then(|| {
        let name = view.name();
        let doubters = doubters.join(", ");
        Finding::error(
            "own-key",
            name,
            format!(
                "has a signing key that other members do not trust ({doubters}), so they drop its \
                 messages on topics with token=ed25519"
            ),
            format!(
                "If this member was reinstalled, run \"thane topics trust '{name}'\" on each of \
                 those members; they will then also accept its earlier messages. Give it a \
                 -data-dir so that it keeps its key."
            ),
        )
    });
    differ
        .chain(doubted)
        .chain(aside)
        .chain(distrusted)
        .collect()
}

/// Reports a watched counter: with its full severity if it grew recently, and otherwise as a note.
fn counted(view: &View, watched: &Watched) -> Option<Finding> {
    let mut recent = (watched.counter)(&view.recent);
    let total = (watched.counter)(&view.total);
    if watched.kind == "accused" {
        // Refutations that concern the previous run have a separate finding.
        recent = recent.saturating_sub(view.refuted_at_start);
        if total <= view.refuted_at_start {
            return None;
        }
    }
    // Only "times" needs a singular. The other phrases read well enough with any number.
    let counted = |count: u64| match watched.what.strip_prefix("times ") {
        Some(rest) if count == 1 => format!("1 time {rest}"),
        _ => format!("{count} {}", watched.what),
    };
    let is_repaired = matches!(watched.kind, "kv-disk" | "topic-disk")
        && view.diagnosis.disk.get("failing") == Some(&0);
    let (severity, mut what) = match (recent, total) {
        (_, 0) => return None,
        _ if is_repaired => {
            let what = format!("{}, but the disk works again", counted(total));
            return Some(Finding::note(
                watched.kind,
                view.name(),
                what,
                "Run 'thane history' for the time and the cause.",
            ));
        }
        (0, total) => {
            let uptime = span(view.uptime());
            (
                Severity::Note,
                format!(
                    "{} since it started {uptime} ago, but none recently",
                    counted(total)
                ),
            )
        }
        (recent, _) => (
            watched.severity,
            format!("{} in the last {}", counted(recent), span(view.window())),
        ),
    };
    if matches!(watched.kind, "undecryptable" | "wrong-label" | "unreadable")
        && watched.what.starts_with("packets")
        && let Some(DroppedPacket {
            from,
            seconds_ago,
            error,
        }) = &view.diagnosis.dropped
    {
        let ago = span(Duration::from_secs(*seconds_ago));
        what = format!("{what}; the last dropped packet arrived {ago} ago from {from}: {error}");
    }
    if watched.kind == "http-on-gossip-port"
        && let Some(client) = &view.diagnosis.agent.http_client
    {
        what = format!("{what}; the last one came from {client}");
    }
    Some(Finding::new(
        severity,
        watched.kind,
        view.name(),
        what,
        watched.remedy,
    ))
}

fn foreign_seeds(view: &View) -> impl Iterator<Item = Finding> {
    view.diagnosis.foreign_seeds.iter().map(|(addr, reason)| {
        let what = format!("is a seed of {}, but not a member: {reason}", view.name());
        let remedy = format!(
            "If the address now belongs to another cluster, remove it from -retry-join. If the two \
             should be one cluster, give them the same seeds, gossip key, label and voters, and \
             run 'thane join {addr}'. If both already have a Raft log, that command explains how \
             to combine them."
        );
        Finding::warning("other-cluster", addr, what, remedy)
    })
}

fn health(view: &View) -> Option<Finding> {
    let score = view.diagnosis.health.health_score;
    // Each refutation raises the health score for a while, and a restarted node usually has
    // accusations to refute.
    let is_explained = restart(view).is_some() && score <= view.refuted_at_start;
    if score == 0 || is_explained {
        return None;
    }
    let what = format!(
        "its health score is {score} (0 is healthy): it is missing expected probe responses"
    );
    let remedy = "The agent now waits longer for responses, so it detects failures more slowly. If \
                  the score stays high, check this host's load and network: the problem may be \
                  here even though no member has declared it failed.";
    Some(Finding::warning("unhealthy", view.name(), what, remedy))
}

fn queues(view: &View) -> Vec<Finding> {
    let Health {
        membership_queue,
        intent_queue,
        event_queue,
        query_queue,
        ..
    } = view.diagnosis.health;
    let depths = [membership_queue, intent_queue, event_queue, query_queue];
    let queues = ["membership", "intent", "event", "query"]
        .into_iter()
        .zip(depths);
    queues
        .filter(|(_, depth)| *depth > QUEUE_MAX)
        .map(|(queue, depth)| {
            let what = format!("{depth} messages are waiting in its {queue} queue");
            let remedy = "A backlog after a large join or a burst of events clears in seconds. If \
                          it persists, messages are being sent faster than gossip can spread them.";
            Finding::warning("queue-depth", view.name(), what, remedy)
        })
        .collect()
}

/// Reports failing TCP streams, which state exchanges and joins need. Pings use UDP, so a blocked
/// TCP port makes no member fail and shows up only here. (Pings over TCP are counted separately,
/// because a paused member misses them even though its port is open.)
fn streams(view: &View) -> Option<Finding> {
    // Streams that fail for lack of a common key, or that are refused, have separate findings.
    let count = view
        .recent
        .streams_failed
        .saturating_sub(view.recent.streams_undecryptable)
        .saturating_sub(view.recent.merges_refused);
    // The first agent of a cluster tries its seeds before they run. Once it has found members, that
    // proves nothing.
    let count = if view.is_alone() {
        count
    } else {
        count.saturating_sub(view.recent.streams_seed_unreachable)
    };
    // An agent that is cut off from its former members has a separate finding too.
    let is_stalled = view.recent.streams_stalled * 2 > count;
    if count < STREAMS_FAILED_MIN && !(is_stalled && view.is_alone())
        || !view.diagnosis.former_members.is_empty()
        || super::pressure::is_line_full(view)
    {
        return None;
    }
    let mut what = format!(
        "{count} TCP connections with members failed in the last {}",
        span(view.window())
    );
    let failed = view
        .members
        .iter()
        .filter(|member| member.status == MemberStatus::Failed)
        .count();
    let gone = failed as u64
        + view.recent.member_flaps
        + view.recent.member_leaves
        + view.recent.member_restarts;
    if gone > 0 {
        // Connections break when a member stops, and failed members are retried repeatedly.
        what = format!("{what}; members that failed, left or restarted ({gone}) may be the cause");
        let remedy = "This is expected after a rolling restart. If connections still fail while \
                      all members are running, the gossip port is blocked for TCP.";
        return Some(Finding::note("streams-failed", view.name(), what, remedy));
    }
    if is_stalled {
        let what = format!("{what}; most of them connected, and then stalled");
        let remedy = "The port is open, so the network probably drops large TCP segments. Test the \
                      path with 'ping -M do -s 1472 ADDRESS'. If that fails, lower the interface's \
                      MTU, clamp the MSS, or let ICMP 'fragmentation needed' through. A paused or \
                      overloaded peer has the same effect.";
        return Some(Finding::warning(
            "streams-failed",
            view.name(),
            what,
            remedy,
        ));
    }
    let remedy = "Unless seeds or voters are down, or agents were just restarted, the gossip port \
                  (7946 by default) is probably blocked for TCP. Joins and state exchanges need \
                  TCP: open the port between all hosts, in both directions. The agent's log shows \
                  the address and error for each failure. An unknown address is a health check or \
                  a port scan.";
    Some(Finding::warning(
        "streams-failed",
        view.name(),
        what,
        remedy,
    ))
}

fn packet_size(view: &View) -> Option<Finding> {
    let size = view.diagnosis.settings.udp_buffer_size;
    if size <= PACKET_BYTES {
        return None;
    }
    let is_failing = view.recent.io_send_errors > 0 || view.recent.probes_answered_by_tcp_only > 0;
    let severity = if is_failing {
        Severity::Warning
    } else {
        Severity::Note
    };
    let what = format!("sends packets of up to {size} bytes, which most networks will fragment");
    let remedy = "Fragmented packets are lost more often, and some networks drop them all. Agents \
                  send at most 1400 bytes, so if healthy members suspect each other, lower \
                  Config::udp_buffer_size in the program that embeds this node.";
    Some(Finding::new(
        severity,
        "packet-size",
        view.name(),
        what,
        remedy,
    ))
}
