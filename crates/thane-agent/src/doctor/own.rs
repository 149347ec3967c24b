//! Checks of the agent itself, based on its counters.

use std::time::Duration;

use super::finding::{Finding, Severity};
use super::services;
use super::view::View;
use crate::format::span;

/// The queue depth at which we warn, the same as Serf's agent. (Serf: `config.go`, `QueueDepthWarning`.)
const QUEUE_MAX: u64 = 128;

/// The packet size that crosses almost every network without fragmentation.
const PACKET_BYTES: u64 = 1400;

/// Minimum number of failed streams that suggests a blocked port. Occasional failures have many causes, such as a
/// restart or a port scan.
const STREAMS_FAILED_MIN: u64 = 3;

/// How long topics or the store may differ between members. Members compare them every second until they match, so a
/// difference that lasts this long will not resolve itself.
const DIFFERS: Duration = Duration::from_secs(60);

/// A counter that should not increase.
struct Watched {
    counter: &'static str,
    severity: Severity,
    kind: &'static str,
    /// Describes what is counted.
    what: &'static str,
    remedy: &'static str,
}

const WATCHED: &[Watched] = &[
    Watched {
        counter: "packets_undecryptable",
        severity: Severity::Error,
        kind: "undecryptable",
        what: "packets could not be decrypted with our keys, or came without encryption",
        remedy: "The sender has another key, or none: compare 'thane keys -list' and the key ring file there. A member that was down during a rotation needs the new key in its key ring.",
    },
    Watched {
        counter: "streams_undecryptable",
        severity: Severity::Error,
        kind: "undecryptable",
        what: "connections with members failed for lack of a common key",
        remedy: "Put the key that the cluster uses first into the key ring file of the one that stays outside, and start it again. It was most likely down while the key was changed.",
    },
    Watched {
        counter: "packets_mislabeled",
        severity: Severity::Warning,
        kind: "wrong-label",
        what: "packets bore another cluster's label, or none",
        remedy: "The sender belongs to another cluster, or one of the two has a wrong label; take the address of this agent out of its join list, or give both the same label.",
    },
    Watched {
        counter: "packets_dropped",
        severity: Severity::Warning,
        kind: "unreadable",
        what: "packets could not be read",
        remedy: "Something else than an agent sends to this port, or a sender encrypts while this agent has no key.",
    },
    Watched {
        counter: "name_conflicts",
        severity: Severity::Error,
        kind: "name-conflict",
        what: "announcements claimed a name that another address holds",
        remedy: "Two agents use one name: its log line 'is claimed by' names both addresses. Give one of them another -node name. After a member moved to another address this ends by itself.",
    },
    Watched {
        counter: "pauses",
        severity: Severity::Warning,
        kind: "paused",
        what: "times this agent did not run for longer than its probe interval",
        remedy: "The process was stopped, swapped out or starved, or its virtual machine was paused. Give it CPU and memory; others suspect it meanwhile.",
    },
    Watched {
        counter: "refutations",
        severity: Severity::Warning,
        kind: "accused",
        what: "times others accused this agent and it had to refute",
        remedy: "Its answers come late or get lost: look at this machine's load and network. 'thane explain' with its own name says who accuses it.",
    },
    Watched {
        counter: "lamport_jumps_refused",
        severity: Severity::Warning,
        kind: "clock-jump",
        what: "messages were refused because their Lamport time was absurdly far ahead",
        remedy: "A member sends corrupt or forged times; its log line names the sender.",
    },
    Watched {
        counter: "member_flaps",
        severity: Severity::Warning,
        kind: "flapping",
        what: "members failed or left and were back at once",
        remedy: "Members that were restarted do so. If nobody did that, look for processes that restart in a loop, and for a lossy network between.",
    },
    Watched {
        counter: "members_refused",
        severity: Severity::Warning,
        kind: "members-refused",
        what: "members were refused for an unusable address or versions that do not fit",
        remedy: "The agent's log says whom and why ('refused to admit').",
    },
    Watched {
        counter: "broadcasts_pruned",
        severity: Severity::Warning,
        kind: "broadcasts-lost",
        what: "messages were dropped because a queue was full",
        remedy: "More is sent than gossip can spread: send fewer and smaller events, or raise the queue limits.",
    },
    Watched {
        counter: "topic_posts_refused",
        severity: Severity::Error,
        kind: "topic-token",
        what: "messages to topics were dropped because their token does not fit",
        remedy: "A member without the cluster's keys writes them, or somebody damages them: the agent's log says whose they are.",
    },
    Watched {
        counter: "topic_gaps",
        severity: Severity::Warning,
        kind: "topic-messages-lost",
        what: "times messages to topics were given up, because no member had them",
        remedy: "Their sender went before it had told anybody. The agent's log names the topic.",
    },
    Watched {
        counter: "topic_writes_failed",
        severity: Severity::Error,
        kind: "topic-disk",
        what: "times topics could not be kept on the disk",
        remedy: "Make room where -data-dir is, or let the agent write there; its log says why it could not. Until then a restart loses what came since.",
    },
    Watched {
        counter: "kv_refused",
        severity: Severity::Error,
        kind: "kv-full",
        what: "keys of other members were left out, since the store has twice as much as it may",
        remedy: "Delete keys that nobody needs; 'thane kv status' shows how full the store is.",
    },
    Watched {
        counter: "kv_disk_failures",
        severity: Severity::Error,
        kind: "kv-disk",
        what: "times the store could not be kept on the disk",
        remedy: "Make room where -data-dir is, or let the agent write there; its log says why it could not. Until then writes fail, and a restart gets what came since from the others.",
    },
    Watched {
        counter: "streams_refused",
        severity: Severity::Warning,
        kind: "streams-refused",
        what: "TCP connections of members were refused because too many were open",
        remedy: "Something opens connections and holds them: look who is connected to the gossip port.",
    },
    Watched {
        counter: "io_packets_unsent",
        severity: Severity::Warning,
        kind: "packets-unsent",
        what: "packets were lost because the system had no room to send them",
        remedy: "The network card or the socket buffer is overrun: look at this machine's traffic and net.core.wmem_max.",
    },
    Watched {
        counter: "io_send_errors",
        severity: Severity::Warning,
        kind: "send-errors",
        what: "packets were refused by the operating system when sending",
        remedy: "A firewall or a missing route of this machine refuses them; the log line 'could not be sent' names the address.",
    },
    Watched {
        counter: "io_accept_errors",
        severity: Severity::Warning,
        kind: "accept-errors",
        what: "connections could not be accepted",
        remedy: "Most often too few file descriptors: raise the limit (ulimit -n, LimitNOFILE).",
    },
    Watched {
        counter: "agent_handler_events_dropped",
        severity: Severity::Warning,
        kind: "handler-drops",
        what: "events were not given to an event handler that is too slow",
        remedy: "Make the script quick, or have it hand the work on; the log line 'is too slow' names it.",
    },
    Watched {
        counter: "agent_rpc_records_dropped",
        severity: Severity::Warning,
        kind: "rpc-drops",
        what: "records were not given to an RPC client that does not read",
        remedy: "The log line 'Dropping' names the client: it reads too slowly, or hangs.",
    },
];

/// Returns all findings about the agent with this view.
pub(super) fn checks(view: &View) -> Vec<Finding> {
    let mut findings: Vec<Finding> = WATCHED.iter().filter_map(|watched| counted(view, watched)).collect();
    findings.extend(health(view));
    findings.extend(queues(view));
    findings.extend(packet_size(view));
    findings.extend(streams(view));
    findings.extend(topics(view));
    findings.extend(store(view));
    findings.extend(services::checks(view));
    findings.extend(restart(view));
    findings.extend(files(view));
    findings.extend(handlers(view));
    findings
}

/// Reports an agent that has recently restarted after being declared gone.
fn restart(view: &View) -> Option<Finding> {
    if view.refuted_at_start == 0 || view.uptime() > view.window() {
        return None;
    }
    let uptime = view.uptime().max(Duration::from_secs(1));
    let what = format!("it was started {} ago, and others had found its earlier run gone", span(uptime));
    let remedy = "Nothing, if somebody restarted it. Otherwise the log of the earlier run says why it ended.";
    Some(Finding::new(Severity::Note, "restarted", view.name(), what, remedy))
}

/// Reports files that the agent cannot write. Their unsaved contents would be lost on a restart.
fn files(view: &View) -> impl Iterator<Item = Finding> {
    view.section("files_failed").iter().map(move |(file, log)| {
        // The rest of the line describes how the node reacts.
        let what = log.split("; ").next().unwrap_or_default();
        let (severity, remedy) = match file.as_str() {
            "key ring" => (
                Severity::Error,
                "Make room, or make the file and its directory writable; it is tried again. If the agent ends before that, it starts with its old keys, and the others do not let it in.",
            ),
            "snapshot" => (
                Severity::Error,
                "Make room, or make the file and its directory writable; it is tried again. If the agent ends before that, it may not find its cluster again.",
            ),
            _ => (Severity::Warning, "Make room, and start the agent again: a recording has no gaps, so this one has ended."),
        };
        Finding::new(severity, "file-unwritable", view.name(), what, remedy)
    })
}

/// A handler failure older than this is only a note, not a warning.
const LONG_AGO: Duration = Duration::from_secs(600);

/// Reports event handlers whose script fails.
fn handlers(view: &View) -> impl Iterator<Item = Finding> {
    let failed = view.diagnosis.keys().filter(|section| section.starts_with("handler_failed."));
    failed.map(move |section| {
        let is_over = view.text(section, "is_over") == "true";
        let ago = span(Duration::from_secs(view.number(section, "seconds_ago")));
        let times = match view.number(section, "failures") {
            1 => "once".to_owned(),
            failures => format!("{failures} times"),
        };
        let mut what = format!("it has failed {times}, the last time {ago} ago: {}", view.text(section, "ended"));
        let output = view.text(section, "output");
        if !output.is_empty() {
            what = format!("{what}; it said: {output}");
        }
        let (severity, remedy) = if is_over {
            (Severity::Note, "It has succeeded since. What it missed is not given to it again.")
        } else if view.number(section, "seconds_ago") > LONG_AGO.as_secs() {
            // The event may be rare, so a lasting warning would break health checks that use this report.
            (Severity::Note, "Run it by hand as the agent's user, before its next event.")
        } else {
            (Severity::Warning, "Run it by hand as the agent's user. 'thane monitor -log-level=debug' shows all that it writes at the next event.")
        };
        let subject = format!("handler '{}'", view.text(section, "script"));
        Finding::new(severity, "handler-failed", subject, what, remedy)
    })
}

/// Reports a store that does not converge with the other members' stores.
fn store(view: &View) -> Option<Finding> {
    let since: Duration = Duration::from_secs(view.section("kv").get("differs")?.parse().ok()?);
    let what = || {
        let since = span(since);
        format!("has had something else than that of other members for {since}, though nothing new came")
    };
    let remedy = "Members compare their stores over TCP: look for refused connections, and for 'kv' in the \
                  agents' logs.";
    (since >= DIFFERS).then(|| Finding::new(Severity::Warning, "kv-differs", "the store", what(), remedy))
}

/// Reports topics that do not converge, and members whose messages are rejected.
fn topics(view: &View) -> Vec<Finding> {
    let differ = view.section("topics_differ").iter().filter_map(|(topic, seconds)| {
        let since: Duration = Duration::from_secs(seconds.parse().ok()?);
        (since >= DIFFERS).then(|| {
            let since = span(since);
            Finding::new(
                Severity::Warning,
                "topic-differs",
                format!("topic {topic}"),
                format!("other members have had other messages for {since}, though nothing new came"),
                "One side does not take what the other has: look for refused messages in the agents' logs, \
                 and compare 'thane topics keys' and 'thane keys -list'.",
            )
        })
    });
    let doubted = view.section("keys_doubted").keys().map(|member: &String| {
        Finding::new(
            Severity::Warning,
            "member-key",
            member,
            "has a key that this agent does not trust: it takes none of its messages to topics with \
             token=ed25519",
            format!(
                "If {member} was set up anew, run \"thane topics trust '{member}'\". With -data-dir it would \
                 keep its key. If nobody knows why, somebody may write in its name."
            ),
        )
    });
    let aside = view.section("topics_set_aside").iter().map(|(topic, was)| {
        Finding::new(
            Severity::Warning,
            "topic-set-aside",
            format!("topic {topic}"),
            format!(
                "has the messages of another topic {was}, which was made apart from the one that all members \
                 have now"
            ),
            format!(
                "Read them with 'thane subscribe {topic} -from=oldest', and publish again what the others \
                 should have. 'thane topics delete {topic}' deletes them here."
            ),
        )
    });
    let doubters: Vec<&str> = view.section("key_doubted_by").keys().map(String::as_str).collect();
    let distrusted = (!doubters.is_empty()).then(|| {
        let (name, doubters) = (view.name(), doubters.join(", "));
        Finding::new(
            Severity::Error,
            "own-key",
            name,
            format!(
                "has a key that others do not trust: they drop what it publishes to topics with token=ed25519 \
                 ({doubters})"
            ),
            format!(
                "If this member was set up anew, run \"thane topics trust '{name}'\" on each of them; then \
                 they take what it has published, too. With -data-dir it would keep its key."
            ),
        )
    });
    differ.chain(doubted).chain(aside).chain(distrusted).collect()
}

/// Reports a watched counter: with its full severity if it grew recently, and otherwise as a note.
fn counted(view: &View, watched: &Watched) -> Option<Finding> {
    let number = |section: &str| {
        let count = view.number(section, watched.counter);
        // `packets_dropped` includes these two counters, which have separate findings.
        let parts = ["packets_undecryptable", "packets_mislabeled"];
        let parts: u64 = match watched.counter {
            "packets_dropped" => parts.iter().map(|part| view.number(section, part)).sum(),
            _ => 0,
        };
        count.saturating_sub(parts)
    };
    let (mut recent, total) = (number("recent"), number("total"));
    if watched.counter == "refutations" {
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
    let (severity, mut what) = match (recent, total) {
        (_, 0) => return None,
        (0, total) => {
            let uptime = span(view.uptime());
            (Severity::Note, format!("{} since its start {uptime} ago, none lately", counted(total)))
        }
        (recent, _) => (watched.severity, format!("{} in the last {}", counted(recent), span(view.window()))),
    };
    if watched.counter.starts_with("packets_") && !view.section("dropped").is_empty() {
        let (from, error) = (view.text("dropped", "from"), view.text("dropped", "error"));
        let ago = span(Duration::from_secs(view.number("dropped", "seconds_ago")));
        what = format!("{what}; the last packet that was dropped came {ago} ago from {from}: {error}");
    }
    Some(Finding::new(severity, watched.kind, view.name(), what, watched.remedy))
}

fn health(view: &View) -> Option<Finding> {
    let score = view.number("health", "health_score");
    // Each refutation raises the score for a while, and a restarted node usually has accusations to refute.
    let is_explained = restart(view).is_some() && score <= view.refuted_at_start;
    if score == 0 || is_explained {
        return None;
    }
    let what = format!("its health score is {score} (0 is healthy): it misses answers that it should get");
    let remedy = "It gives others more time now, and finds failures later. If it stays up, look at this machine's load and network; one that others do not find dead may be the one in trouble.";
    Some(Finding::new(Severity::Warning, "unhealthy", view.name(), what, remedy))
}

fn queues(view: &View) -> Vec<Finding> {
    let queues = ["membership_queue", "intent_queue", "event_queue", "query_queue"];
    let full = queues.into_iter().map(|queue| (queue, view.number("health", queue)));
    full.filter(|(_, depth)| *depth > QUEUE_MAX)
        .map(|(queue, depth)| {
            let what = format!("{depth} messages wait in its {}", queue.replace('_', " "));
            let remedy = "After a large join or a burst of events that passes in seconds. If it stays, more is sent than gossip can spread.";
            Finding::new(Severity::Warning, "queue-depth", view.name(), what, remedy)
        })
        .collect()
}

/// Reports failing TCP streams, which state exchanges and joins need. Pings use UDP, so a blocked TCP port makes no
/// member fail and shows up only here. (Pings over TCP are counted separately, because a paused member misses them even
/// though its port is open.)
fn streams(view: &View) -> Option<Finding> {
    // Streams that fail for lack of a common key have a separate finding.
    let count = view.number("recent", "streams_failed");
    let count = count.saturating_sub(view.number("recent", "streams_undecryptable"));
    if count < STREAMS_FAILED_MIN {
        return None;
    }
    let mut what = format!("{count} TCP connections with members failed in the last {}", span(view.window()));
    let failed = view.members.iter().filter(|member| member.status == "failed").count();
    if failed > 0 {
        // Failed members are retried repeatedly.
        what = format!("{what}; members that are failed ({failed}) may be why");
        let remedy = "See to the failed members first. If connections fail afterwards, too, the gossip port is closed for TCP.";
        return Some(Finding::new(Severity::Note, "streams-failed", view.name(), what, remedy));
    }
    let remedy = "UDP comes through, since no member is failed, so the gossip port (7946 unless set) is likely closed for TCP: open it between all machines, both ways. Joins and state exchanges need it. The log line 'a stream with' names the address and the reason; one of no member is a health check or a port scan.";
    Some(Finding::new(Severity::Warning, "streams-failed", view.name(), what, remedy))
}

fn packet_size(view: &View) -> Option<Finding> {
    let size = view.number("settings", "udp_buffer_size");
    if size <= PACKET_BYTES {
        return None;
    }
    let is_failing = view.number("recent", "io_send_errors") > 0
        || view.number("recent", "probes_answered_by_tcp_only") > 0;
    let severity = if is_failing { Severity::Warning } else { Severity::Note };
    let what = format!("its packets have up to {size} bytes, more than most networks pass unsplit");
    let remedy = "If members suspect each other although all are well, set udp_buffer_size to 1400 on all agents: packets that are split get lost more easily, or never pass.";
    Some(Finding::new(severity, "packet-size", view.name(), what, remedy))
}
