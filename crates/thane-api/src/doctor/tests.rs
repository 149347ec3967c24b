use std::collections::BTreeMap;

use thane_term::format::json;
use thane_wire::rpc::{EvidenceRecord, Member};

use super::diagnosis::Diagnosis;
use super::*;

fn member(name: &str, last_octet: u8, status: &str) -> Member {
    Member {
        name: name.to_owned(),
        addr: Some(vec![10, 0, 0, last_octet]),
        port: 7946,
        status: status.to_owned(),
        versions: [1, 5, 2, 2, 5, 4],
        ..Member::default()
    }
}

fn view(name: &str, members: &[(&str, u8, &str)], values: &[(&str, &str, &str)]) -> View {
    let mut diagnosis: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
    let fixed = [
        ("agent", "name", name),
        ("agent", "uptime_seconds", "100000"),
        ("recent", "window_seconds", "600"),
    ];
    for (section, key, value) in fixed.iter().chain(values) {
        diagnosis
            .entry((*section).to_owned())
            .or_default()
            .insert((*key).to_owned(), (*value).to_owned());
    }
    let members = members
        .iter()
        .map(|(name, octet, status)| member(name, *octet, status))
        .collect();
    View::new(
        &format!("{name}:7373"),
        Diagnosis::from_wire(diagnosis),
        members,
    )
}

const ALIVE: &[(&str, u8, &str)] = &[("a", 1, "alive"), ("b", 2, "alive")];

/// Returns the kinds of the findings, and checks that each is documented, since scripts may rely on
/// them.
fn kinds(findings: &[Finding]) -> Vec<(&'static str, Severity)> {
    let document = include_str!("../../../../docs/reference/json.md");
    for finding in findings {
        assert!(
            document.contains(&format!("`{}`", finding.kind)),
            "docs/reference/json.md does not mention {}",
            finding.kind
        );
    }
    findings
        .iter()
        .map(|finding| (finding.kind, finding.severity))
        .collect()
}

/// Asserts the findings for a view of `a` with these values.
fn check(values: &[(&str, &str, &str)], wanted: &[(&'static str, Severity)]) {
    let findings = checks::all(&view("a", ALIVE, values), &[], &[]);
    assert_eq!(kinds(&findings), wanted, "{values:?}");
    assert!(
        findings
            .iter()
            .all(|finding| !finding.what.is_empty() && finding.remedy.len() > 20),
        "{findings:?}"
    );
}

#[test]
fn a_healthy_agent_has_no_findings() {
    check(
        &[
            ("recent", "probes", "600"),
            ("total", "probes", "100000"),
            ("health", "encrypted", "false"),
        ],
        &[],
    );
}

#[test]
fn a_queue_on_the_line_is_a_warning_unless_the_profile_allows_for_it() {
    for (queue, probe_interval, severity) in [
        ("3000", "1000", Severity::Warning),
        ("3000", "5000", Severity::Note),
        ("6000", "5000", Severity::Warning),
    ] {
        let values = [
            ("line", "foreign_queue_ms", queue),
            ("settings", "probe_interval_ms", probe_interval),
        ];
        check(&values, &[("line-queue", severity)]);
    }
    check(
        &[("line", "is_slow", "true")],
        &[("line-slow", Severity::Note)],
    );
}

#[test]
fn a_stale_replica_behind_a_full_line_is_left_to_catch_up() {
    let remedy = |is_slow| {
        let values = [
            ("replica_store", "freshness", "stale"),
            ("line", "is_slow", is_slow),
        ];
        let findings = checks::all(&view("a", ALIVE, &values), &[], &[]);
        let stale = findings.into_iter().find(|it| it.kind == "kv-stale");
        stale.unwrap().remedy
    };
    assert!(remedy("true").contains("do not restart"));
    assert!(remedy("false").contains("-retry-join"));
}

#[test]
fn waiting_jobs_a_nearly_reached_memory_limit_and_silent_recursors_are_reported() {
    check(&[("lock_waiters", "sync", "3")], &[]);
    check(
        &[("lock_waiters", "sync", "300")],
        &[("lock-waiters", Severity::Warning)],
    );

    let memory = |used| {
        [
            ("memory", "used_bytes", used),
            ("memory", "limit_bytes", "1000"),
        ]
    };
    check(&memory("800"), &[]);
    check(&memory("900"), &[("memory-nearly-full", Severity::Warning)]);

    let recursors = |first, second| [("recursors", "a", first), ("recursors", "b", second)];
    check(&recursors("1", "1"), &[]);
    check(
        &recursors("0", "1"),
        &[("recursor-silent", Severity::Warning)],
    );
    check(
        &recursors("0", "0"),
        &[("recursor-silent", Severity::Error)],
    );
}

#[test]
fn overload_and_long_steps_are_reported() {
    check(
        &[("held_clients", "10.0.0.7", "12")],
        &[("overloaded", Severity::Warning)],
    );
    check(
        &[("long_steps", "/v1/txn", "450")],
        &[("long-step", Severity::Warning)],
    );
}

#[test]
fn pressure_on_topics_is_reported() {
    check(
        &[
            ("topics_behind", "images b", "64"),
            ("topics_delayed", "images b", "12"),
        ],
        &[("topic-behind", Severity::Warning)],
    );
    check(
        &[("topics_full", "bytes", "33554432")],
        &[("topic-memory-full", Severity::Error)],
    );
}

#[test]
fn only_a_recent_refusal_precedes_the_advice_for_an_isolated_agent() {
    for (section, expected) in [("recent", true), ("total", false)] {
        let members = [("a", 1, "alive"), ("b", 2, "failed")];
        let view = view("a", &members, &[(section, "merges_refused", "1")]);
        let report = Report::of(&view, &[], &[], &[], &[]);
        let alone = report.findings.iter().find(|it| it.kind == "alone");
        let remedy = &alone.unwrap().remedy;
        assert_eq!(remedy.starts_with("Joins were refused"), expected);
        assert!(remedy.contains("firewall"), "{remedy}");
    }
}

#[test]
fn with_identities_the_topic_key_of_a_departed_member_is_no_finding() {
    let members = [("a", 1, "alive"), ("b", 2, "alive"), ("revoked", 3, "left")];
    let doubted = |mode| {
        let [b, forgotten, revoked] =
            ["b", "forgotten", "revoked"].map(|name| ("keys_doubted", name, "0"));
        let view = view(
            "a",
            &members,
            &[("identity", "mode", mode), b, forgotten, revoked],
        );
        let findings = checks::all(&view, &[], &[]).into_iter();
        findings
            .filter(|finding| finding.kind == "member-key")
            .map(|finding| finding.subject)
            .collect::<Vec<_>>()
    };
    assert_eq!(doubted("required"), ["b"]);
    assert_eq!(doubted("optional"), ["b", "forgotten", "revoked"]);
}

#[test]
fn a_new_key_of_the_voters_may_come_from_another_cluster() {
    for (name, is_voters) in [("(order)", true), ("(order 7)", true), ("b", false)] {
        let view = view("a", &[("a", 1, "alive")], &[("keys_doubted", name, "0")]);
        let finding = checks::all(&view, &[], &[])
            .into_iter()
            .find(|finding| finding.kind == "member-key");
        assert_eq!(
            finding.unwrap().remedy.contains("another cluster"),
            is_voters,
            "{name}"
        );
    }
}

#[test]
fn recent_counts_keep_their_severity_and_old_counts_are_notes() {
    for (counter, kind, severity) in [
        ("packets_undecryptable", "undecryptable", Severity::Error),
        ("packets_mislabeled", "wrong-label", Severity::Warning),
        ("name_conflicts", "name-conflict", Severity::Error),
        ("pauses", "paused", Severity::Warning),
        ("lamport_jumps_refused", "clock-jump", Severity::Warning),
        ("io_send_errors", "send-errors", Severity::Warning),
        (
            "agent_handler_events_dropped",
            "handler-drops",
            Severity::Warning,
        ),
        ("agent_rpc_records_dropped", "rpc-drops", Severity::Warning),
        (
            "agent_rpc_clients_refused",
            "rpc-clients-refused",
            Severity::Warning,
        ),
        (
            "agent_http_clients_refused",
            "http-clients-refused",
            Severity::Warning,
        ),
    ] {
        check(
            &[("recent", counter, "3"), ("total", counter, "9")],
            &[(kind, severity)],
        );
        check(
            &[("recent", counter, "0"), ("total", counter, "9")],
            &[(kind, Severity::Note)],
        );
    }
}

#[test]
fn dropped_packets_are_reported_once_with_their_reason_and_sender() {
    let values = [
        ("recent", "packets_dropped", "5"),
        ("total", "packets_dropped", "5"),
        ("recent", "packets_undecryptable", "5"),
        ("total", "packets_undecryptable", "5"),
        ("dropped", "from", "10.0.0.9:7946"),
        ("dropped", "seconds_ago", "3"),
        ("dropped", "error", "none of our 1 keys opens the envelope"),
    ];
    check(&values, &[("undecryptable", Severity::Error)]);
    let findings = checks::all(&view("a", ALIVE, &values), &[], &[]);
    assert!(
        findings[0]
            .what
            .contains("arrived 3.0s ago from 10.0.0.9:7946: none of our"),
        "{findings:?}"
    );
    check(
        &[
            ("recent", "packets_dropped", "1"),
            ("total", "packets_dropped", "1"),
        ],
        &[("unreadable", Severity::Warning)],
    );
}

#[test]
fn health_queues_ports_and_packet_sizes_are_looked_at() {
    check(
        &[("health", "health_score", "2")],
        &[("unhealthy", Severity::Warning)],
    );
    check(&[("health", "event_queue", "128")], &[]);
    check(
        &[("health", "event_queue", "129")],
        &[("queue-depth", Severity::Warning)],
    );
    check(
        &[("tcp_only", "b", "10.0.0.2:7946")],
        &[("udp-blocked", Severity::Warning)],
    );
    check(
        &[("former_members", "c", "")],
        &[("alone", Severity::Error)],
    );
    check(
        &[("kv_set_aside", ".thane/set-aside/a", "")],
        &[("kv-set-aside", Severity::Warning)],
    );
    check(
        &[
            ("kv", "writers", "730000"),
            ("kv_large_counters", "jobs", "730000"),
        ],
        &[],
    );
    check(
        &[
            ("kv", "writers", "800000"),
            ("kv_large_counters", "jobs", "800000"),
        ],
        &[("kv-history", Severity::Note)],
    );
    check(
        &[("relayed_only", "b", "10.0.0.2:7946")],
        &[("link-broken", Severity::Warning)],
    );
    check(&[("settings", "udp_buffer_size", "1400")], &[]);
    check(
        &[("settings", "udp_buffer_size", "9000")],
        &[("packet-size", Severity::Note)],
    );
    check(
        &[
            ("settings", "udp_buffer_size", "9000"),
            ("recent", "probes_answered_by_tcp_only", "1"),
        ],
        &[("packet-size", Severity::Warning)],
    );
}

#[test]
fn foreign_seeds_scrapers_and_stalled_joins_are_named() {
    let foreign = [
        ("foreign_seeds", "10.0.0.9:7946", "it has other seeds"),
        ("recent", "reconnects_refused", "3"),
        ("total", "reconnects_refused", "3"),
    ];
    let scraped = [
        ("recent", "streams_http", "5"),
        ("total", "streams_http", "5"),
        ("agent", "http_client", "10.0.0.8"),
    ];
    let stalled = [
        ("recent", "streams_failed", "4"),
        ("recent", "streams_stalled", "4"),
        ("total", "streams_failed", "4"),
    ];
    for (values, kind, part) in [
        (foreign, "other-cluster", "thane join 10.0.0.9:7946"),
        (scraped, "http-on-gossip-port", "came from 10.0.0.8"),
        (stalled, "streams-failed", "large TCP segments"),
    ] {
        check(&values, &[(kind, Severity::Warning)]);
        let findings = checks::all(&view("a", ALIVE, &values), &[], &[]);
        assert!(format!("{findings:?}").contains(part), "{findings:?}");
    }
}

#[test]
fn a_slow_or_hung_disk_is_reported() {
    check(&[("disk", "write_ms", "300")], &[]);
    check(
        &[("disk", "write_ms", "3000")],
        &[("disk-slow", Severity::Warning)],
    );
    check(
        &[("disk", "write_ms", "40000")],
        &[("disk-slow", Severity::Error)],
    );
}

#[test]
fn unwritable_files_and_failing_handlers_are_reported_with_the_reason() {
    for (file, severity) in [
        ("key ring", Severity::Error),
        ("snapshot", Severity::Error),
        ("history", Severity::Warning),
        ("recording", Severity::Warning),
    ] {
        let log = "the file /x cannot be written: no space left on device; the node goes on";
        let values = [("files_failed", file, log)];
        check(&values, &[("file-unwritable", severity)]);
        let findings = checks::all(&view("a", ALIVE, &values), &[], &[]);
        assert_eq!(
            findings[0].what,
            "the file /x cannot be written: no space left on device"
        );
    }
    let handler = |failures, is_over| {
        [
            ("handler_failed.1", "script", "./deploy.sh"),
            ("handler_failed.1", "failures", failures),
            ("handler_failed.1", "seconds_ago", "5"),
            ("handler_failed.1", "ended", "exit status 127"),
            ("handler_failed.1", "output", "./deploy.sh: not found"),
            ("handler_failed.1", "is_over", is_over),
        ]
    };
    check(&handler("1", "true"), &[("handler-failed", Severity::Note)]);
    check(
        &handler("3", "false"),
        &[("handler-failed", Severity::Warning)],
    );
    let mut long_ago = handler("1", "false");
    long_ago
        .iter_mut()
        .filter(|row| row.1 == "seconds_ago")
        .for_each(|row| row.2 = "700");
    check(&long_ago, &[("handler-failed", Severity::Note)]);
    let findings = checks::all(&view("a", ALIVE, &handler("3", "false")), &[], &[]);
    assert_eq!(findings[0].subject, "handler './deploy.sh'");
    assert_eq!(
        findings[0].what,
        "failed 3 times, most recently 5.0s ago: exit status 127; output: ./deploy.sh: not found"
    );
}

#[test]
fn a_restart_is_not_blamed_on_host_load() {
    let refuted = [
        ("recent", "refutations", "1"),
        ("total", "refutations", "1"),
        ("agent", "uptime_seconds", "20"),
    ];
    check(&refuted, &[("accused", Severity::Warning)]);
    let mut own = view("a", ALIVE, &refuted);
    own.refuted_at_start = 1;
    assert_eq!(
        kinds(&checks::all(&own, &[], &[])),
        [("restarted", Severity::Note)]
    );
    // A few minutes later, another member accuses it again.
    own.total.refutations = 2;
    own.recent.refutations = 2;
    assert_eq!(
        kinds(&checks::all(&own, &[], &[])),
        [
            ("accused", Severity::Warning),
            ("restarted", Severity::Note)
        ]
    );
}

#[test]
fn a_wrong_key_is_not_blamed_on_the_firewall() {
    let values = [
        ("recent", "streams_failed", "9"),
        ("recent", "streams_undecryptable", "9"),
        ("total", "streams_undecryptable", "9"),
        ("recent", "streams_dialed", "9"),
    ];
    let findings = checks::all(&view("a", &[("a", 1, "alive")], &values), &[], &[]);
    assert_eq!(
        kinds(&findings),
        [
            ("alone", Severity::Error),
            ("undecryptable", Severity::Error)
        ]
    );
    assert!(
        findings
            .iter()
            .all(|finding| finding.remedy.contains("key") && !finding.remedy.contains("firewall"))
    );
    // Here the other agents use the wrong key, and this agent is a single-member cluster.
    let findings = checks::all(&view("a", &[("a", 1, "alive")], &values[..3]), &[], &[]);
    assert_eq!(
        kinds(&findings),
        [
            ("alone", Severity::Note),
            ("undecryptable", Severity::Error)
        ]
    );
}

#[test]
fn keys_must_be_on_all_members_and_one_of_them_in_use() {
    let encrypted = ("health", "encrypted", "true");
    let asked = ("health", "keys_asked", "3");
    let answered = ("health", "keys_answered", "3");
    let good = [
        encrypted,
        asked,
        answered,
        ("keys", "K1", "3"),
        ("primary_keys", "K1", "3"),
    ];
    check(&good, &[]);
    check(
        &[
            encrypted,
            asked,
            answered,
            ("keys", "K1", "3"),
            ("keys", "K2", "2"),
        ],
        &[("key-coverage", Severity::Error)],
    );
    check(
        &[
            encrypted,
            asked,
            answered,
            ("primary_keys", "K1", "2"),
            ("primary_keys", "K2", "1"),
        ],
        &[("primary-keys-differ", Severity::Warning)],
    );
    check(
        &[encrypted, asked, ("health", "keys_answered", "2")],
        &[("keys-silent", Severity::Warning)],
    );
    check(
        &[encrypted, ("health", "keys_failure", "too many queries")],
        &[("keys-unknown", Severity::Warning)],
    );
}

#[test]
fn a_report_identifies_keys_without_revealing_them() {
    let first = "T9jncgl9mbLus+baTTa7q7nPSUrXwbDi2dhbtqir37s=";
    let second = "mP5l5NpJ6SKQB0bP7DRfk6aJeT6x604J3ToJKJYH1Fs=";
    let values = [
        ("health", "encrypted", "true"),
        ("health", "keys_asked", "3"),
        ("health", "keys_answered", "3"),
        ("keys", first, "2"),
        ("keys", second, "3"),
        ("primary_keys", first, "1"),
        ("primary_keys", second, "2"),
    ];
    let own = view("a", ALIVE, &values);
    let findings = checks::all(&own, &[], &[]);
    assert_eq!(
        kinds(&findings),
        [
            ("key-coverage", Severity::Error),
            ("primary-keys-differ", Severity::Warning)
        ]
    );
    assert_eq!(findings[0].subject, "key T9jn...");
    assert_eq!(
        findings[1].what,
        "members encrypt with different primary keys: T9jn... on 1, mP5l... on 2"
    );
    let report = Report {
        own: &own,
        peers: &[],
        findings,
        unchecked: Vec::new(),
    };
    for text in [report.as_text(10_000), json(&report.document()).unwrap()] {
        assert!(
            !text.contains(&first[..5]) && !text.contains(&second[..5]),
            "{text}"
        );
    }
}

#[test]
fn failing_streams_without_failed_members_indicate_a_closed_port() {
    check(
        &[
            ("recent", "streams_failed", "2"),
            ("total", "streams_failed", "9"),
        ],
        &[],
    );
    check(
        &[("recent", "streams_failed", "3")],
        &[("streams-failed", Severity::Warning)],
    );
    let after_restarts = [
        ("recent", "streams_failed", "3"),
        ("recent", "member_leaves", "1"),
    ];
    check(&after_restarts, &[("streams-failed", Severity::Note)]);
    let before_the_seeds_ran = [
        ("recent", "streams_failed", "5"),
        ("recent", "streams_seed_unreachable", "5"),
    ];
    check(&before_the_seeds_ran, &[]);
    let alone = view("a", &[("a", 1, "alive")], &before_the_seeds_ran);
    assert!(kinds(&checks::all(&alone, &[], &[])).contains(&("streams-failed", Severity::Warning)));
    // A member that missed a key rotation still has an open port.
    let without_key = [
        ("recent", "streams_undecryptable", "3"),
        ("total", "streams_undecryptable", "3"),
    ];
    check(
        &[&without_key[..], &[("recent", "streams_failed", "4")]].concat(),
        &[("undecryptable", Severity::Error)],
    );
    let own = view(
        "a",
        &[("a", 1, "alive"), ("b", 2, "failed"), ("c", 3, "alive")],
        &[("recent", "streams_failed", "3")],
    );
    let mut found = kinds(&checks::all(&own, &[], &[]));
    found.retain(|(kind, _)| *kind != "member-failed");
    assert_eq!(found, [("streams-failed", Severity::Note)]);
}

#[test]
fn skipped_checks_are_listed() {
    let own = view(
        "a",
        ALIVE,
        &[
            ("settings", "udp_buffer_size", "1400"),
            ("health", "encrypted", "true"),
        ],
    );
    let unchecked = checks::unchecked(&own, &[view("b", ALIVE, &[])]);
    assert_eq!(unchecked.len(), 1, "{unchecked:?}");
    assert!(
        unchecked[0].starts_with("the path MTU") && unchecked[0].contains("-s 1400"),
        "{unchecked:?}"
    );
}

#[test]
fn versions_that_differ_are_a_note() {
    check(
        &[("agent", "version", "0.1.1"), ("versions", "b", "0.1.1")],
        &[],
    );
    check(
        &[("agent", "version", "0.1.1"), ("versions", "b", "0.1.0")],
        &[("releases-differ", Severity::Note)],
    );
    let mut own = view("a", ALIVE, &[]);
    own.members[1].versions = [1, 5, 2, 2, 4, 4];
    assert_eq!(
        kinds(&checks::all(&own, &[], &[])),
        [],
        "the supported protocol ranges may differ"
    );
    own.members[1].versions[5] = 5;
    assert_eq!(
        kinds(&checks::all(&own, &[], &[])),
        [("versions-differ", Severity::Note)]
    );
}

#[test]
fn an_agent_without_peers_is_reported() {
    let own = view("a", &[("a", 1, "alive")], &[]);
    assert_eq!(
        kinds(&checks::all(&own, &[], &[])),
        [("alone", Severity::Note)]
    );
    let own = view("a", &[("a", 1, "alive"), ("b", 2, "left")], &[]);
    assert_eq!(
        kinds(&checks::all(&own, &[], &[])),
        [("alone", Severity::Note)]
    );
    let own = view(
        "a",
        &[("a", 1, "alive"), ("b", 2, "left"), ("c", 3, "failed")],
        &[],
    );
    assert!(kinds(&checks::all(&own, &[], &[])).contains(&("alone", Severity::Error)));
}

#[test]
fn an_agent_that_was_never_reached_is_told_how_to_fix_its_address() {
    let findings = |probes| {
        let values = [
            ("agent", "unreached_addr", "192.168.1.2:7946"),
            ("total", "probes", probes),
        ];
        checks::all(
            &view("a", &[("a", 1, "alive"), ("b", 2, "alive")], &values),
            &[],
            &[],
        )
    };
    assert_eq!(kinds(&findings("1")), []);
    assert_eq!(kinds(&findings("2")), [("not-reached", Severity::Error)]);
    assert!(findings("2")[0].remedy.contains("-advertise"));
}

#[test]
fn a_lost_address_and_refused_reconnections_are_reported() {
    check(
        &[("agent", "lost_addr", "10.0.0.1")],
        &[("address-lost", Severity::Error)],
    );
    check(
        &[
            ("recent", "reconnects_refused", "2"),
            ("total", "reconnects_refused", "2"),
        ],
        &[("other-cluster", Severity::Warning)],
    );
}

#[test]
fn views_are_compared_member_by_member() {
    let own = view(
        "a",
        &[
            ("a", 1, "alive"),
            ("b", 2, "alive"),
            ("c", 3, "failed"),
            ("d", 4, "left"),
        ],
        &[],
    );
    let mut peer = view(
        "b",
        &[
            ("a", 1, "alive"),
            ("b", 2, "alive"),
            ("c", 3, "alive"),
            ("e", 5, "alive"),
        ],
        &[],
    );
    peer.clock_ahead_ms = -5_000;
    let findings = checks::all(&own, &[], &[peer]);
    let seen: Vec<(&str, &str, &str)> = findings
        .iter()
        .map(|finding| {
            (
                finding.kind,
                finding.subject.as_str(),
                finding.what.as_str(),
            )
        })
        .filter(|(kind, ..)| *kind != "member-failed")
        .collect();
    assert_eq!(
        seen,
        [
            (
                "views-differ",
                "c",
                "a sees it as failed, but b sees it as alive"
            ),
            (
                "views-differ",
                "e",
                "b sees it as alive, but a does not list it"
            ),
            (
                "clocks-differ",
                "b",
                "its wall clock is 5.0s behind the clock on a"
            ),
        ]
    );
    let moved = view("b", &[("a", 1, "alive"), ("b", 9, "alive")], &[]);
    let findings = checks::all(&view("a", ALIVE, &[]), &[], &[moved]);
    assert_eq!(
        findings[0].what,
        "a sees it at 10.0.0.2:7946, but b sees it at 10.0.0.9:7946"
    );
    let strangers = view("z", &[("z", 9, "alive")], &[]);
    let findings = checks::all(&view("a", ALIVE, &[]), &[], &[strangers]);
    assert_eq!(
        findings[0].what,
        "a and z do not know each other: they are in different clusters"
    );
}

fn failed_b() -> Explanation {
    let record = EvidenceRecord {
        at_ns: 5_000_000_000,
        state: "suspect".to_owned(),
        kind: "probe-failed".to_owned(),
        text: "no answer".to_owned(),
        ..EvidenceRecord::default()
    };
    Explanation {
        agent: "a".to_owned(),
        now_ns: 20_000_000_000,
        name: "b".to_owned(),
        addr: "10.0.0.2:7946".to_owned(),
        reached_at: "10.0.0.2:7946".to_owned(),
        status: "failed".to_owned(),
        state: "dead".to_owned(),
        since_ns: 8_000_000_000,
        evidence: vec![record],
        advice: vec!["Start it.".to_owned()],
        ..Explanation::default()
    }
}

#[test]
fn unhealthy_services_and_locations_are_reported_by_name() {
    let values = [
        ("service_failing.1", "service", "web"),
        ("service_failing.1", "failing", "2"),
        ("service_failing.1", "instances", "9"),
        ("service_failing.1", "member", "b"),
        ("service_failing.1", "check", "http"),
        ("service_failing.1", "output", "503"),
        ("silent_place.1", "place", "tokyo"),
        ("silent_place.1", "failed", "7"),
        ("silent_place.1", "members", "7"),
        ("silent_place.1", "seconds_ago", "3"),
        ("silent_members", "c", "tokyo"),
    ];
    check(
        &values,
        &[
            ("place-silent", Severity::Error),
            ("service-unhealthy", Severity::Warning),
        ],
    );
    let own = view(
        "a",
        &[("a", 1, "alive"), ("b", 2, "alive"), ("c", 3, "failed")],
        &values,
    );
    assert_eq!(
        own.troubled_members().count(),
        0,
        "the location's finding covers its members"
    );
    let entries = Report::of(&own, &[], &[], &[], &[]).entries();
    let entries_shown: Vec<_> = entries
        .iter()
        .map(|entry| (entry.subject.as_str(), entry.what.as_str()))
        .collect();
    assert_eq!(
        entries_shown,
        [
            (
                "tokyo",
                "All 7 members in tokyo stopped responding together"
            ),
            ("web", "web is unhealthy on 2 of 9 instances")
        ]
    );
}

#[test]
fn many_failed_members_are_one_finding_in_the_web_ui() {
    let members: Vec<_> = (2..7)
        .map(|octet| (["b", "c", "d", "e", "f"][octet - 2], octet as u8, "failed"))
        .collect();
    let own = view(
        "a",
        &[&[("a", 1, "alive"), ("z", 9, "alive")], &members[..]].concat(),
        &[],
    );
    let report = Report::of(&own, &[failed_b()], &[], &[], &[]);
    let entries_shown: Vec<_> = report.entries().into_iter().map(|it| it.what).collect();
    assert_eq!(entries_shown, ["5 members have failed"]);
}

#[test]
fn troubled_members_are_reported_with_the_cause() {
    let own = view(
        "a",
        &[("a", 1, "alive"), ("b", 2, "failed"), ("c", 3, "alive")],
        &[],
    );
    let mut why = failed_b();
    let wanted = Finding::error(
        "member-failed",
        "b (10.0.0.2:7946)",
        "failed 12s ago: no answer",
        "Start it. Run 'thane explain b' for details.",
    )
    .in_short("b", "b has failed", "Start it.", Some(8000));
    assert_eq!(checks::all(&own, &[why.clone()], &[]), [wanted]);
    why.status = "alive".to_owned();
    why.state = "suspect".to_owned();
    let own = view("a", ALIVE, &[]);
    assert_eq!(
        kinds(&checks::all(&own, &[why.clone()], &[])),
        [("member-suspect", Severity::Warning)]
    );
    why.status = "leaving".to_owned();
    assert_eq!(
        kinds(&checks::all(&own, &[why.clone()], &[])),
        [("member-leaving", Severity::Note)]
    );
    why.now_ns = 100_000_000_000;
    assert_eq!(
        kinds(&checks::all(&own, &[why], &[])),
        [("member-stuck-leaving", Severity::Warning)]
    );
}

#[test]
fn the_report_reads_well_and_has_the_documented_shape() {
    let own = view(
        "a",
        &[("a", 1, "alive"), ("b", 2, "failed"), ("c", 3, "alive")],
        &[],
    );
    let findings = checks::all(&own, &[failed_b()], &[]);
    let report = Report {
        own: &own,
        peers: &[],
        findings,
        unchecked: vec!["keys: encryption is off at a".to_owned()],
    };
    let text = "\
a sees 3 members, 2 of them alive: 1 error.

error    b (10.0.0.2:7946): failed 12s ago: no answer
         -> Start it. Run 'thane explain b' for details.

Not checked:
- keys: encryption is off at a";
    assert_eq!(report.as_text(80), text);
    let wanted = r#"{
  "agent": "a",
  "healthy": false,
  "views": [
    "a"
  ],
  "findings": [
    {
      "severity": "error",
      "kind": "member-failed",
      "subject": "b (10.0.0.2:7946)",
      "what": "failed 12s ago: no answer",
      "remedy": "Start it. Run 'thane explain b' for details."
    }
  ],
  "unchecked": [
    "keys: encryption is off at a"
  ]
}"#;
    assert_eq!(json(&report.document()).unwrap(), wanted);
}

/// A cluster of a thousand members reaches this point in 25 days.
#[test]
fn a_heavily_used_key_must_be_rotated() {
    let sealed = |packets: &'static str, window: &'static str, age: &'static str| {
        [
            ("sealed", "packets", packets),
            ("sealed", "streams", "0"),
            ("sealed", "window_seconds", window),
            ("sealed", "age_seconds", age),
        ]
    };
    // Each of the two members encrypts two packets per second.
    for (packets, window, age, wanted) in [
        // Key ages of 25 days, then 6,500 and 13,000 days according to the keyring file's date.
        ("4320000", "2160000", "2160000", None),
        ("4320000", "2160000", "561600000", Some(Severity::Warning)),
        ("4320000", "2160000", "1123200000", Some(Severity::Error)),
        // This agent alone has exceeded the limit.
        ("4300000000", "2160000", "0", Some(Severity::Error)),
        // The agent has just started, so its rate is not meaningful yet.
        ("100000", "60", "561600000", None),
        ("0", "2160000", "561600000", None),
    ] {
        let wanted: Vec<_> = wanted
            .map(|severity| ("key-used-up", severity))
            .into_iter()
            .collect();
        check(&sealed(packets, window, age), &wanted);
    }
    let findings = checks::all(
        &view("a", ALIVE, &sealed("4300000000", "2160000", "0")),
        &[],
        &[],
    );
    assert!(findings[0].remedy.contains("identities"), "{findings:?}");
    let findings = checks::all(
        &view("a", ALIVE, &sealed("4320000", "2160000", "561600000")),
        &[],
        &[],
    );
    assert_eq!(
        findings[0].what,
        "the primary key has encrypted about 2.2 billion packets, and the safe limit is 4.3 \
         billion (estimate: a encrypts 2.0 per second, there are 2 live members, and the key has \
         been in use for at least 6500d)"
    );
}

#[test]
fn a_replica_that_is_not_current_is_reported_with_its_age() {
    for (section, state, kind, severity) in [
        (
            "replica_consistent",
            "stale",
            "consistent-stale",
            Severity::Error,
        ),
        (
            "replica_consistent",
            "loading",
            "consistent-loading",
            Severity::Warning,
        ),
        ("replica_store", "stale", "kv-stale", Severity::Warning),
        ("replica_shared", "loading", "kv-loading", Severity::Warning),
        (
            "replica_catalog",
            "loading",
            "catalog-loading",
            Severity::Warning,
        ),
        (
            "replica_catalog",
            "stale",
            "catalog-stale",
            Severity::Warning,
        ),
    ] {
        check(&[(section, "freshness", state)], &[(kind, severity)]);
        check(&[(section, "freshness", "current")], &[]);
    }
    let just_started = [
        ("replica_store", "freshness", "loading"),
        ("agent", "uptime_seconds", "2"),
    ];
    check(&just_started, &[("kv-loading", Severity::Note)]);
    let stale = [
        ("replica_consistent", "freshness", "stale"),
        ("replica_consistent", "age_ms", "42000"),
    ];
    let findings = checks::all(&view("a", ALIVE, &[]), &[], &[view("b", ALIVE, &stale)]);
    assert!(
        findings[0]
            .what
            .starts_with("the replica on b has been stale for 42"),
        "{findings:?}"
    );
}

#[test]
fn a_key_space_is_reported_before_it_is_full() {
    for (section, unit, kind) in [
        ("replica_consistent", "bytes", "consistent-full"),
        ("replica_consistent", "sessions", "sessions-full"),
        ("replica_store", "keys", "kv-nearly-full"),
        ("replica_shared", "bytes", "kv-nearly-full"),
    ] {
        let max = format!("{unit}_max");
        check(&[(section, unit, "799"), (section, &max, "1000")], &[]);
        check(
            &[(section, unit, "800"), (section, &max, "1000")],
            &[(kind, Severity::Warning)],
        );
        check(
            &[(section, unit, "990"), (section, &max, "1000")],
            &[(kind, Severity::Error)],
        );
    }
}

#[test]
fn an_agent_whose_role_rules_out_consistent_keys_may_serve_the_store() {
    let mixed = [
        ("http_kv", "a", "order"),
        ("http_kv", "b", "store"),
        ("identity_store_only", "b", ""),
    ];
    check(&mixed, &[("identity-role-store", Severity::Note)]);
}

#[test]
fn agents_that_disagree_about_http_kv_are_named() {
    let order = [("http_kv", "a", "order"), ("http_kv", "c", "order")];
    check(&order, &[]);
    let findings = checks::all(
        &view("a", ALIVE, &order),
        &[],
        &[view("b", ALIVE, &[("http_kv", "b", "store")])],
    );
    assert_eq!(kinds(&findings), [("http-kv-differs", Severity::Error)]);
    assert!(
        findings[0]
            .what
            .ends_with("'consistent' on a, c, but 'store' on b"),
        "{findings:?}"
    );
}

#[test]
fn unreachable_members_are_one_warning() {
    let mut own = view("a", ALIVE, &[]);
    own.diagnosis.unreachable = ["b".to_owned(), "c".to_owned()].into();
    let findings = checks::all(&own, &[], &[]);
    assert_eq!(
        kinds(&findings),
        [("member-unreachable", Severity::Warning)]
    );
    assert!(
        findings[0]
            .remedy
            .ends_with("Run 'thane explain b' for details."),
        "{findings:?}"
    );
    assert_eq!(findings[0].entry().what, "2 members are unreachable");
}
