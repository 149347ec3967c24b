//! Checks the measurements of `thane sim` against known results.

use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicUsize, Ordering};

use thane_sim::Latency;
use thane_sim::lab::{
    self, Comparison, Crash, EntryKind, KEYS, MEASURES, Report, Setup, Study, html, study, text,
};

fn run(setup: &str, seed: u64) -> Report {
    lab::run(&Setup::parse(setup).unwrap(), seed, &mut |_| true).unwrap()
}

#[test]
fn where_nothing_happens_nothing_is_measured() {
    let report = run("nodes=20, duration=30s", 1);
    assert_eq!(
        (
            report.alarms.wrong,
            report.alarms.right,
            report.views_wrong_at_end
        ),
        (0, 0, 0)
    );
    assert_eq!(report.alarms.suspicions_of_the_living, 0);
    assert!(report.crashes.is_empty() && report.agreements.is_empty() && report.timeline.is_none());
    assert_eq!((report.lies, &report.broken_rule), (None, &None));
    assert_eq!(report.view_sizes, 1);
    assert!(
        report
            .samples
            .iter()
            .all(|sample| sample.up == 20 && sample.differing == 0 && sample.wrong_entries == 0)
    );
    // Each member sends one ping, one ack and two heartbeats per second, and has nothing to gossip.
    assert!(
        (3.9..4.6).contains(&report.traffic.packets),
        "{:?}",
        report.traffic
    );
    // There is an exchange about every 30 s, and both ends send.
    assert!(
        report.traffic.stream_bytes > 0.0
            && report.traffic.busiest_bytes >= report.traffic.packet_bytes
    );
    let sent: u64 = report.samples.iter().map(|sample| sample.packets).sum();
    let rate = sent as f64 / 20.0 / report.seconds;
    assert!(
        (rate - report.traffic.packets).abs() < 0.1,
        "{rate}, compared with {:?}",
        report.traffic
    );
}

#[test]
fn every_live_member_knows_of_a_crash_and_the_times_are_in_order() {
    let report = run(
        "nodes=30, loss=2%, fault=power-loss 3 at 5s, watch=1, duration=60s",
        2,
    );
    assert_eq!(report.crashes.len(), 3);
    for crash in &report.crashes {
        // Members that crashed at the same time do not count.
        assert_eq!((crash.aware, crash.unaware), (27, 0), "{crash:?}");
        let times = [crash.suspected, crash.first, crash.half, crash.last].map(Option::unwrap);
        assert!(
            times.is_sorted() && times[0] > 0.0 && times[3] < 55.0,
            "{crash:?}"
        );
        assert!((crash.at - 5.0).abs() < 0.2, "{crash:?}");
    }
    assert_eq!(report.alarms.right, 81);
    assert_eq!((report.alarms.wrong, report.views_wrong_at_end), (0, 0));
    let [agreement] = &report.agreements[..] else {
        panic!("{:?}", report.agreements)
    };
    let slowest = report
        .crashes
        .iter()
        .filter_map(|crash| crash.last)
        .fold(0.0, f64::max);
    assert!(
        (agreement.after.unwrap() - slowest).abs() < 0.2,
        "{agreement:?}, compared with {slowest}"
    );
    let most = report
        .samples
        .iter()
        .map(|sample| (sample.differing, sample.wrong_entries))
        .max()
        .unwrap();
    assert_eq!(
        most,
        (27, 81),
        "for a while, every member still lists the three crashed members"
    );
}

#[test]
fn the_time_until_all_members_avoid_a_host_counts_marks_and_failures() {
    for (fault, expected_ms) in [("remove 1", 0..50), ("power-loss 1", 1_000..2_000)] {
        let report = run(&format!("nodes=12, fault={fault} at 6s, duration=25s"), 1);
        assert!(
            expected_ms.contains(&report.alarms.avoided_after_ms_median.unwrap()),
            "{fault}: {:?}",
            report.alarms
        );
        assert!(report.crashes[0].suspected.is_some());
        assert_eq!(report.alarms.marks_of_the_living, 0);
    }

    let frozen = run("nodes=12, fault=freeze 1 at 6s for 2s, duration=15s", 1).alarms;
    assert_eq!(
        (frozen.marks_of_the_living, frozen.paused, frozen.wrong),
        (11, 0, 0)
    );
}

#[test]
fn the_timeline_of_a_crash_says_who_accused_and_who_confirmed() {
    let report = run(
        "nodes=30, fault=power-loss node-7 at 5s, watch=node-7, duration=40s",
        3,
    );
    let timeline = report.timeline.unwrap();
    assert_eq!(timeline.member, "node-7");
    let count = |kind: EntryKind| {
        timeline
            .entries
            .iter()
            .filter(|entry| entry.kind == kind)
            .count()
    };
    assert_eq!(
        (
            count(EntryKind::Down),
            count(EntryKind::Failed),
            count(EntryKind::Back)
        ),
        (1, 29, 0)
    );
    assert!(count(EntryKind::Suspected) >= 20 && count(EntryKind::Confirmed) > 0);
    let first = timeline
        .entries
        .iter()
        .find(|entry| entry.kind == EntryKind::Suspected)
        .unwrap();
    assert!(
        first.why.contains("its own probe got no response"),
        "{first:?}"
    );
    assert!(timeline.entries.iter().is_sorted_by(|a, b| a.at <= b.at));
}

#[test]
fn a_partition_is_no_false_alarm_and_heals() {
    let report = run("nodes=12, fault=partition 4 at 5s for 40s, duration=3m", 4);
    // Each of the eight declares the four failed, and each of the four the eight.
    assert_eq!(report.alarms.cut_off, 64, "{:?}", report.alarms);
    assert_eq!(report.alarms.wrong, 0, "{:?}", report.alarms);
    let end = report
        .agreements
        .iter()
        .find(|agreement| agreement.what == "end of partition 4")
        .unwrap();
    assert!(end.after.is_some_and(|after| after > 0.0), "{end:?}");
    assert_eq!(report.views_wrong_at_end, 0);
    let [mark] = &report.faults[..] else {
        panic!("{:?}", report.faults)
    };
    assert!((mark.until - mark.from - 40.0).abs() < 1e-6, "{mark:?}");
}

#[test]
fn failing_a_paused_member_is_not_a_false_alarm() {
    let report = run("nodes=12, fault=pause 1 at 5s for 40s, duration=90s", 5);
    assert_eq!(
        (report.alarms.paused, report.alarms.wrong),
        (11, 0),
        "{:?}",
        report.alarms
    );
    let back = report.timeline.unwrap();
    assert_eq!(
        back.entries
            .iter()
            .filter(|entry| entry.kind == EntryKind::Back)
            .count(),
        11
    );
}

#[test]
fn false_alarms_are_found_where_they_must_be() {
    // More than half of all packets are lost, indirect probes are off, and suspicions are short.
    let report = run(
        "nodes=12, loss=60%, probe_interval=500ms, suspicion_mult=1, suspicion_max_timeout_mult=1, \
         tcp_pings=false, indirect_checks=0, detector=swim, duration=20s",
        6,
    );
    assert!(report.alarms.wrong > 50, "{:?}", report.alarms);
    assert_eq!(report.alarms.wrong, report.alarms.wrong_at_healthy);
    assert!(report.alarms.back_after_ms_median.is_some());
    let counted: u64 = report
        .samples
        .iter()
        .map(|sample| sample.wrong_alarms)
        .sum();
    assert_eq!(counted, report.alarms.wrong);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn events_queries_churn_and_restarts_are_followed() {
    let report = run(
        "nodes=20, events=2, queries=0.5, tag_updates=0.5, duration=30s",
        7,
    );
    assert!(
        (50..75).contains(&report.events.len()),
        "{}",
        report.events.len()
    );
    // The last events may still be in flight.
    for event in report.events.iter().filter(|event| event.at < 25.0) {
        assert_eq!((event.members, event.reached), (20, 20), "{event:?}");
        assert!(
            event.delays[0] < 0.001
                && event.half <= event.nearly_all
                && event.nearly_all <= event.all
        );
    }
    assert!(report.queries.asked > 10 && report.queries.acks + 20 >= report.queries.acks_expected);

    let report = run(
        "nodes=10, fault=rolling-restart all at 5s for 3s every 6s, duration=90s",
        8,
    );
    assert_eq!(
        (report.alarms.wrong, report.views_wrong_at_end),
        (0, 0),
        "{:?}",
        report.alarms
    );
    assert!(
        report
            .agreements
            .iter()
            .any(|agreement| agreement.what == "return of members")
    );
    let report = run("nodes=20, churn=0.5, away=5s, duration=60s", 9);
    assert!(report.crashes.len() > 8 && report.samples.iter().any(|sample| sample.up < 20));
}

#[test]
fn a_cluster_that_starts_is_followed_from_the_first_member_on() {
    for (setup, starts) in [
        ("bootstrap, nodes=40", 0.5..1.1),
        (
            "nodes=10, start=one-by-one, start_every=1s, end=agreed, duration=60s",
            9.0..9.1,
        ),
    ] {
        let report = run(setup, 10);
        let start = report.start.unwrap();
        let last = start.last.unwrap();
        let complete = start.complete.unwrap();
        // The last member cannot know all its peers at the instant that it starts.
        assert!(
            starts.contains(&last) && last < complete && complete < 60.0,
            "{setup}: {start:?}"
        );
        assert!(report.formed_before.is_none() && report.views_wrong_at_end == 0);
        assert!(
            report.view_sizes > 1 || complete < 2.0,
            "sizes are sampled once a second"
        );
        assert!(
            report.seconds < 60.0,
            "{setup}: the run ends once all lists converge"
        );
    }
    let report = run("nodes=10, fault=join 5 at 5s, duration=30s", 11);
    assert_eq!(
        (report.samples.last().unwrap().up, report.views_wrong_at_end),
        (15, 0)
    );
}

#[test]
fn members_may_differ_in_their_settings() {
    let setup = Setup::parse("nodes=20, other_share=50%, other.detector=serf, fault=crash 2 at 5s")
        .unwrap();
    assert_ne!(
        setup.config.detector,
        setup.other.as_ref().unwrap().config.detector
    );
    let report = lab::run(&setup, 12, &mut |_| true).unwrap();
    assert!(report.crashes.iter().all(|crash| crash.unaware == 0));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_same_seed_gives_the_same_run_on_any_number_of_threads() {
    let setup =
        Setup::parse("nodes=15, loss=5%, events=1, fault=crash 2 at 5s, duration=30s").unwrap();
    let several = |threads| {
        study(
            &setup,
            &[1, 2, 3],
            NonZeroUsize::new(threads).unwrap(),
            &|_, _| true,
        )
        .unwrap()
    };
    let one = several(1);
    let three = several(3);
    assert_eq!(one.reports, three.reports);
    assert_eq!(one.seeds(), [1, 2, 3]);
    assert_ne!(one.reports[0].trace, one.reports[1].trace);
    // The reproduction command must describe the same setup.
    assert_eq!(
        setup.arguments(),
        "-duration 30s -set events=1 -loss 5% -nodes 15 -fault 'crash 2 at 5s'"
    );
}

#[test]
fn an_interrupted_run_reports_its_measurements_so_far() {
    let setup = Setup::parse("nodes=10, duration=60s").unwrap();
    let mut looks = 0;
    let report = lab::run(&setup, 1, &mut |progress| {
        looks += u32::from(!progress.is_forming);
        looks < 50
    });
    let report = report.unwrap();
    assert!(
        report.interrupted && report.seconds > 1.0 && report.seconds < 10.0,
        "{}",
        report.seconds
    );
}

#[test]
fn setups_are_refused_with_the_reason() {
    for (setup, what) in [
        ("nodse=3", "unknown key 'nodse'; did you mean 'nodes'?"),
        ("nodes=0", "nodes: \"0\" is not an integer from 1 to"),
        ("nodes=3, fault=crash 5 at 10s", "targets 5 of 3 nodes"),
        (
            "nodes=3, fault=crash node-9 at 10s",
            "targets a node that does not exist",
        ),
        ("loss=2", "loss: invalid share \"2\""),
        (
            "probe_timeout=5s",
            "probe_timeout is 5s, but it must not be longer than probe_interval",
        ),
        ("other.nodes=3", "unknown member setting 'nodes'"),
        ("other.detector=serf", "other_share=50%"),
        (
            "fault=crash 1 at 90s, duration=60s",
            "begins after the run ends",
        ),
        ("duration=60d", "the maximum is 31 days"),
        ("duration=10000h", "the maximum is 31 days"),
        ("zone_latency=5ms", "there are no zones"),
        (
            "matrix=there.csv",
            "the file there.csv cannot be read: reading files is not supported here",
        ),
        ("detector=magic", "unknown detector 'magic'"),
        ("nothing", "unknown scenario 'nothing'"),
        ("crash, what", "invalid setting 'what'"),
        ("watch=node-500", "watch names a member that does not exist"),
        ("start_every=1s", "start=one-by-one"),
        ("latency=10ms..30ms, jitter=5ms", "already a distribution"),
        ("zones=3, matrix=azure", "use only one of them"),
        ("regions=3", "set matrix as well"),
        (
            "matrix=azure, regions=60",
            "60 regions; the minimum is 2, and the matrix has 50 locations",
        ),
        (
            "matrix=azure, regions=Japan Est+East US",
            "no location \"Japan Est\"; did you mean \"Japan East\"?",
        ),
        ("matrix=azure, regions=East US", "is a single location"),
        (
            "matrix=azure, regions=East US+east us",
            "\"East US\" appears twice",
        ),
        ("age=1m, start=together", "age requires start=formed"),
        ("reordering_delay=1s", "nothing without reordering"),
        ("events=1001", "at most 1000"),
        (
            "nodes=12, fault=partition 12 at 10s",
            "puts all 12 nodes on the same side",
        ),
        (
            "fault=partition 100% at 10s",
            "puts all 100 nodes on the same side",
        ),
        ("fault=crash 0% at 10s", "invalid target '0%'"),
        ("fault=disk-full 1 at 10s", "set snapshots=true"),
        ("clock_drift=60%", "the maximum is 50%"),
        (
            "fault=byzantine forged of 1 without key",
            "set encrypted=true",
        ),
    ] {
        let wrong = Setup::parse(setup).expect_err(setup).to_string();
        assert!(wrong.contains(what), "{setup}: {wrong}");
    }
}

#[test]
fn the_order_of_settings_does_not_matter() {
    for (one, other) in [
        (
            "fault=crash 150 at 10s, nodes=200",
            "nodes=200, fault=crash 150 at 10s",
        ),
        ("zone_latency=5ms, zones=2", "zones=2, zone_latency=5ms"),
        (
            "start_every=2s, start=one-by-one",
            "start=one-by-one, start_every=2s",
        ),
        (
            "probe_timeout=2s, probe_interval=5s",
            "probe_interval=5s, probe_timeout=2s",
        ),
        ("jitter=5ms, latency=1ms", "latency=1ms, jitter=5ms"),
        (
            "fault=crash 1 at 2m, duration=3m",
            "duration=3m, fault=crash 1 at 2m",
        ),
    ] {
        let [one, other] = [one, other]
            .map(|text| Setup::parse(text).unwrap_or_else(|wrong| panic!("{text}: {wrong}")));
        assert_eq!(format!("{one:?}"), format!("{other:?}"));
    }
    // The scenario's own faults affect more members than there are, until they are overridden.
    assert_eq!(
        Setup::parse("crash, nodes=3, fault=crash 1 at 5s")
            .unwrap()
            .faults
            .len(),
        1
    );
    let file = "faults = [\"crash 150 at 10s\"]\n[cluster]\nnodes = 200\n";
    let setup = Setup::default().with_toml(file).unwrap();
    assert_eq!((setup.complete(), setup.nodes), (Ok(()), 200));
    // An explicit matrix replaces the scenario's zones.
    let placed = Setup::parse("wan, matrix=azure").unwrap();
    assert!(matches!(
        placed.topology,
        thane_sim::Topology::Matrix { .. }
    ));
}

#[test]
fn a_returning_member_joins_through_any_running_member() {
    for start in ["start=together", "start=one-by-one, start_every=200ms"] {
        let report = run(
            &format!(
                "nodes=6, {start}, fault=rolling-restart all at 20s for 3s every 5s, duration=2m"
            ),
            13,
        );
        assert_eq!(
            (report.samples.last().unwrap().up, report.views_wrong_at_end),
            (6, 0),
            "{start}"
        );
        // The first member also rejoined immediately, without waiting for its peers to retry it.
        let returns = report
            .agreements
            .iter()
            .filter(|agreement| agreement.what == "return of members");
        for it in returns {
            assert!(it.after.is_some_and(|after| after < 8.0), "{start}: {it:?}");
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn late_failure_reports_after_a_cut_are_not_false_alarms() {
    // Choose durations that end about when peers declare the member failed, some before and some
    // after.
    for fault in ["mute", "deaf"] {
        let alarms = (50..80).step_by(3).map(|tenths| {
            let millis = tenths * 100;
            let setup = format!(
                "nodes=30, detector=serf, fault={fault} node-5 at 5s for {millis}ms, duration=30s"
            );
            let alarms = run(&setup, 14).alarms;
            assert_eq!(alarms.wrong_at_healthy, 0, "{setup}: {alarms:?}");
            (alarms.cut_off, alarms.outdated)
        });
        let (before, after) =
            alarms.fold((0, 0), |sum, counts| (sum.0 + counts.0, sum.1 + counts.1));
        assert!(
            before > 0 && after > 0,
            "{fault}: {before} members declared it failed before the fault ended, {after} \
             afterwards"
        );
    }
    // One member being cut off does not excuse false alarms about the others.
    let lossy = "nodes=12, probe_interval=500ms, suspicion_mult=1, suspicion_max_timeout_mult=1, \
                 tcp_pings=false, indirect_checks=0, detector=swim, loss=60%, duration=30s";
    let report = run(&format!("{lossy}, fault=mute node-12 at 1s for 1s"), 6);
    assert!(report.alarms.wrong > 50, "{:?}", report.alarms);
}

#[test]
fn a_run_ends_once_views_converge_and_no_fault_is_active() {
    for (setup, at_least, at_most) in [
        ("fault=crash 1 at 2s", 2.0, 30.0),
        ("fault=pause 1 at 2s for 1s every 40s", 90.0, 90.0),
        ("fault=pause 1 at 2s for 20s", 22.0, 60.0),
        ("fault=loss 10% of 1 at 2s", 90.0, 90.0),
        ("fault=delay 1ms of 1 at 2s for 30s", 32.0, 33.0),
    ] {
        let report = run(&format!("nodes=8, end=agreed, duration=90s, {setup}"), 15);
        let seconds = report.seconds;
        assert!(
            (at_least - 1e-6..=at_most + 1e-6).contains(&seconds),
            "{setup}: {seconds} s"
        );
    }
}

#[test]
fn failing_slow_or_blocked_members_is_not_a_false_alarm() {
    for (fault, of_it) in [
        ("slow 700ms of node-3 at 2s for 40s", true),
        ("block node-3 at 2s for 30s", true),
    ] {
        let report = run(
            &format!("nodes=12, detector=swim, fault={fault}, duration=90s"),
            16,
        );
        assert_eq!(
            report.alarms.impaired > 0,
            of_it,
            "{fault}: {:?}",
            report.alarms
        );
        assert_eq!(
            report.alarms.wrong_at_healthy, 0,
            "{fault}: {:?}",
            report.alarms
        );
        assert_eq!(
            report.views_wrong_at_end, 0,
            "{fault}: the member is listed as alive again"
        );
    }
    let fast = run(
        "nodes=12, detector=swim, fault=slow 1ms of node-3 at 2s for 40s, duration=60s",
        17,
    );
    assert_eq!(
        (fast.alarms.impaired, fast.alarms.wrong),
        (0, 0),
        "{:?}",
        fast.alarms
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn forgeries_are_accepted_only_from_a_peer_with_the_key() {
    let lied = |without: &str| {
        let report = run(
            &format!(
                "nodes=12, encrypted=true, rules=true, end=agreed, duration=10m, \
                 fault=byzantine malformed+replayed+forged of 1{without} at 5s for 40s every 50ms"
            ),
            20,
        );
        // Views recover once the byzantine peer is gone, and the rules that survive forgery still
        // hold.
        assert_eq!(
            (&report.broken_rule, report.views_wrong_at_end),
            (&None, 0),
            "{without}"
        );
        assert!(
            report.seconds > 45.0 && report.seconds < 500.0,
            "{without}: {} s",
            report.seconds
        );
        let [mark] = &report.faults[..] else {
            panic!("{:?}", report.faults)
        };
        assert!((mark.until - mark.from - 40.0).abs() < 1e-6, "{mark:?}");
        assert_eq!(
            mark.what,
            format!("byzantine malformed+replayed+forged of 1{without}")
        );
        (report.lies.unwrap(), report.alarms)
    };
    let (lies, alarms) = lied("");
    assert!(
        (600..=1000).contains(&lies.sent) && lies.refused > 100,
        "{lies:?}"
    );
    assert!(lies.false_names > 0 && lies.false_events > 50, "{lies:?}");
    assert!(
        alarms.wrong > 10 && alarms.suspicions_of_the_living > 50,
        "{alarms:?}"
    );
    let (lies, alarms) = lied(" without key");
    assert!(
        (600..=1000).contains(&lies.sent) && lies.refused > 100,
        "{lies:?}"
    );
    assert_eq!(
        (lies.false_names, lies.false_events, lies.stopped),
        (0, 0, 0),
        "{lies:?}"
    );
    assert_eq!(
        (alarms.wrong, alarms.suspicions_of_the_living),
        (0, 0),
        "{alarms:?}"
    );
}

#[test]
fn byzantine_peers_do_not_use_member_numbers() {
    let setup = "nodes=6, fault=byzantine replayed of 2 at 2s for 5s, fault=join 3 at 10s, \
                 fault=crash node-9 at 15s, duration=40s";
    let report = run(setup, 22);
    assert_eq!(
        report
            .crashes
            .iter()
            .map(|it| &*it.member)
            .collect::<Vec<_>>(),
        ["node-9"]
    );
    assert_eq!(
        (report.samples.last().unwrap().up, report.views_wrong_at_end),
        (8, 0)
    );
    assert_eq!(
        report,
        run(setup, 22),
        "the same seed gives the same byzantine messages"
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn no_scenario_of_the_gallery_breaks_a_rule() {
    for named in lab::GALLERY {
        let report = run(&format!("{}, nodes=16, rules=true", named.name), 23);
        assert_eq!(report.broken_rule, None, "{}", named.name);
    }
}

#[test]
fn a_member_with_a_snapshot_finds_the_others_by_itself_unless_its_disk_was_full() {
    let back = |faults: &str| {
        let report = run(
            &format!("nodes=8, snapshots=true, {faults}, duration=2m"),
            17,
        );
        assert_eq!(report.views_wrong_at_end, 0, "{faults}");
        report
            .agreements
            .iter()
            .find(|agreement| agreement.what == "return of members")
            .unwrap()
            .after
            .unwrap()
    };
    let at_once = back("fault=crash node-3 at 60s for 20s");
    assert!(at_once < 3.0, "{at_once} s");
    // Its snapshot is empty, so it must be given an address to join.
    let later =
        back("fault=join 1 at 5s, fault=disk-full node-9 at 5s, fault=crash node-9 at 60s for 20s");
    assert!(later > 4.0, "{later} s");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn clock_drift_affects_the_traffic_of_a_member() {
    // Coordinate updates cause traffic. Without them, only the clocks make a difference.
    let packets = |setup: &str| {
        run(
            &format!("nodes=10, coordinates=false, duration=5m, {setup}"),
            19,
        )
        .traffic
    };
    let right = packets("loss=0");
    let wrong = packets("clock_drift=50%");
    let spread = |traffic: lab::Traffic| {
        traffic.busiest_bytes / (traffic.packet_bytes + traffic.stream_bytes)
    };
    // A member with a fast clock sends more than the others.
    assert!(
        spread(right) < 1.1 && spread(wrong) > 1.1,
        "{right:?} {wrong:?}"
    );
}

#[test]
fn user_events_are_sent_to_the_end_at_the_rate_that_was_asked_for() {
    let report = run("nodes=2, events=400, event_bytes=0, duration=8s", 16);
    // Only the first 2,000 events are tracked, but the traffic shows that the rest were sent.
    assert_eq!(report.events.len(), 2000);
    let samples = &report.samples;
    let bytes = |from: f64, to: f64| -> u64 {
        samples
            .iter()
            .filter(|sample| sample.at > from && sample.at <= to)
            .map(|it| it.packet_bytes)
            .sum()
    };
    let early = bytes(1.0, 3.0) as f64;
    let late = bytes(6.0, 8.0) as f64;
    assert!(
        late > 0.8 * early,
        "{early} bytes at first, {late} in the end"
    );
}

#[test]
fn members_that_never_detect_a_crash_count_in_the_quantiles() {
    let measure = |key: &str| MEASURES.iter().find(|measure| measure.key == key).unwrap();
    // Ten members detect the crash, and ten that are cut off do not.
    let crash = Crash {
        member: "node-21".to_owned(),
        at: 1.0,
        silent: false,
        suspected: Some(1.0),
        first: Some(2.0),
        half: Some(11.0),
        last: None,
        aware: 10,
        unaware: 10,
        delays: (2..12_u8).map(f32::from).collect(),
    };
    let mut report = run("nodes=2, duration=1s", 1);
    report.crashes = vec![crash.clone()];
    let of = |key: &str, report: &Report| (measure(key).of)(report);
    assert_eq!(
        (of("crash_half", &report), of("crash_last", &report)),
        (Some(11.0), None)
    );
    assert_eq!(
        (of("crash_known_p90", &report), of("crash_slowest", &report)),
        (None, Some(11.0))
    );
    // A second crash that every member detected does not change the first crash's result, but a
    // third changes the median.
    let known = Crash {
        unaware: 0,
        aware: 10,
        last: Some(11.0),
        ..crash.clone()
    };
    report.crashes = vec![crash, known.clone(), known];
    assert_eq!(
        (of("crash_last", &report), of("crash_known_p90", &report)),
        (Some(11.0), None)
    );
    report.crashes[0].unaware = 1;
    assert_eq!(
        (of("crash_known_p90", &report), of("crash_unaware", &report)),
        (Some(11.0), Some(1.0))
    );
}

#[test]
fn better_in_every_run_needs_every_run() {
    let setup = Setup::parse("nodes=2, duration=1s").unwrap();
    let study = |lasts: &[Option<f64>]| {
        let reports = lasts.iter().map(|last| {
            let mut report = run("nodes=2, duration=1s", 1);
            report.queries.last_ack_median = *last;
            report
        });
        Study {
            setup: setup.clone(),
            reports: reports.collect(),
        }
    };
    let row = |a: &[Option<f64>], b: &[Option<f64>]| {
        let shown = text::comparison(&Comparison {
            a: study(a),
            b: study(b),
        });
        shown
            .lines()
            .find(|line| line.contains("last acknowledgement"))
            .unwrap()
            .to_owned()
    };
    assert!(row(&[Some(2.0), Some(3.0)], &[Some(1.0), Some(1.5)]).ends_with("better in every run"));
    let some = row(&[Some(2.0), Some(3.0)], &[Some(1.0), None, Some(1.5)]);
    assert!(!some.contains("every run"), "{some}");
}

/// Every new key reapplies all keys, and a matrix may be large.
#[test]
fn a_matrix_is_read_once_whatever_follows_it() {
    static READ: AtomicUsize = AtomicUsize::new(0);
    let setup = Setup::reading(|path| {
        READ.fetch_add(1, Ordering::Relaxed);
        if path == "far/m.csv" {
            Ok("0,10\n10,0\n".to_owned())
        } else {
            Err("not there".to_owned())
        }
    });
    let file = "matrix = \"m.csv\"\nnodes = 4\nevents = 1\n[settings]\ngossip_nodes = 3\n";
    let setup = setup
        .with_toml_beside(file, &|name| format!("far/{name}"))
        .unwrap();
    let setup = setup
        .with("scenario", "idle")
        .unwrap()
        .with("loss", "1%")
        .unwrap();
    assert!(
        matches!(&setup.topology, thane_sim::Topology::Matrix { rtt, .. } if rtt.places() == 2)
    );
    assert_eq!(READ.load(Ordering::Relaxed), 1);
}

#[test]
fn toml_values_are_interpreted_correctly() {
    let read = |file: &str| Setup::default().with_toml(file);
    for (file, nodes) in [
        ("nodes = 0x10", 16),
        ("nodes = 0b11", 3),
        ("nodes = 0o17", 15),
        ("nodes = 1_000", 1000),
    ] {
        assert_eq!(read(file).unwrap().nodes, nodes, "{file}");
    }
    // An empty list overrides the scenario's faults.
    assert_eq!(
        read("scenario = \"crash\"\nfaults = []").unwrap().faults,
        []
    );
    for (file, says) in [
        (
            "nodes = [5, 10]",
            "line 1: nodes takes one value, not a list",
        ),
        ("loss = [0.1]", "takes one value"),
        (
            "nodes = 5\n[cluster]\nnodes = 7",
            "line 3: nodes is already set in line 1",
        ),
        ("nodes = 5\nnodes = 7", "line 2: duplicate key"),
        ("[setings]\nsuspicion_mult = 3", "did you mean 'settings'?"),
        ("[cluster]\nfaults = []", "belongs before the first table"),
        ("duration = 60", "write 60s for seconds"),
    ] {
        let wrong = read(file).expect_err(file).to_string();
        assert!(wrong.contains(says), "{file}: {wrong}");
    }
}

#[test]
fn memory_estimates_grow_quadratically_with_cluster_size() {
    let large = Setup::parse("nodes=10000, duration=60s").unwrap();
    assert!(
        (7.5e9..9.0e9).contains(&(large.memory_bytes() as f64)),
        "{}",
        large.memory_bytes()
    );
    let fitting = large.nodes_within(large.memory_bytes() / 4);
    assert!((4800..=5000).contains(&fitting), "{fitting}");
    let idle = "nodes=1000, duration=10m";
    let busy = "nodes=1000, duration=10m, events=10";
    let work = |setup: &str| Setup::parse(setup).unwrap().work().as_secs_f64();
    assert!(
        (1.0..30.0).contains(&work(idle)) && work(busy) > 10.0 * work(idle),
        "{} {}",
        work(idle),
        work(busy)
    );
}

#[test]
fn a_file_is_equivalent_to_keys_and_values() {
    let file = "scenario = \"crash\"\n\
                faults = [\"pause 2 at 5s for 3s\", \"loss 50% of 2 at 9s\"]\n\
                \n\
                [cluster]\n\
                nodes = 30\n\
                \n\
                [network]\n\
                loss = 0.02\n\
                latency = \"normal 5ms 1ms\"\n\
                \n\
                [settings]\n\
                suspicion_mult = 6\n\
                compression = false\n\
                \n\
                [other]\n\
                detector = \"swim\"\n";
    let wrong = Setup::default()
        .with_toml(file)
        .unwrap()
        .complete()
        .unwrap_err()
        .to_string();
    assert!(wrong.contains("other_share"), "{wrong}");
    let file = file.replace("nodes = 30", "nodes = 30\nother_share = \"10%\"");
    let read = |path: &str| {
        if path == "a.csv" {
            Ok("0,10\n10,0\n".to_owned())
        } else {
            Err("it is not there".to_owned())
        }
    };
    assert!(Setup::reading(read).with("matrix", "a.csv").is_ok());
    assert!(
        Setup::reading(read)
            .with("matrix", "b.csv")
            .is_err_and(|wrong| wrong.to_string().contains("it is not there"))
    );
    let from_file = Setup::default().with_toml(&file).unwrap();
    let parsed = Setup::parse(
        "crash, fault=pause 2 at 5s for 3s, nodes=30, fault=loss 50% of 2 at 9s, loss=0.02, \
         latency=normal 5ms 1ms, suspicion_mult=6, compression=false, other.detector=swim, \
         other_share=10%",
    )
    .unwrap();
    assert_eq!(from_file.arguments(), parsed.arguments());
    assert_eq!(
        from_file.faults.len(),
        2,
        "the scenario's faults are replaced"
    );
    for (file, what) in [
        ("nodes = 3\nloss = 5\n", "line 2: loss"),
        (
            "[network]\nnodes = 3\n",
            "line 2: 'nodes' belongs in the table 'cluster'",
        ),
        ("[netwrok]\nloss = 0.1\n", "did you mean 'network'?"),
        ("\n\nnodes = [3\n", "line 3"),
        (
            "nodes = 1979-05-27\n",
            "line 1: nodes has an unsupported type",
        ),
        (
            "gossip_intervall = \"1s\"\n",
            "did you mean 'gossip_interval'",
        ),
    ] {
        let wrong = Setup::default()
            .with_toml(file)
            .expect_err(file)
            .to_string();
        assert!(wrong.contains(what), "{file}: {wrong}");
    }
}

#[test]
fn every_key_takes_some_value_and_comes_back_in_the_arguments() {
    let value = |name: &str| match name {
        "profile" => "wan",
        "start" => "one-by-one",
        "end" => "agreed",
        "latency" => "1ms..2ms",
        "loss_bursts" => "1s every 20s",
        "bandwidth" => "10MB/s",
        "matrix" => "azure",
        "watch" => "node-2",
        "detector" => "swim",
        "loss" | "clock_drift" | "duplication" | "reordering" | "stream_breaks" | "other_share" => {
            "1%"
        }
        "compression" | "coordinates" | "near_first" | "tcp_pings" | "snapshots" | "encrypted"
        | "rules" => "false",
        "probe_timeout" => "10ms",
        "mtu" | "udp_buffer_size" | "message_bytes" => "1000",
        "stop" => "hops",
        name if [
            "interval", "timeout", "time", "delay", "latency", "every", "away", "duration",
            "jitter", "age",
        ]
        .iter()
        .any(|end| name.ends_with(end)) =>
        {
            "3s"
        }
        _ => "3",
    };
    for key in KEYS {
        let needs = match key.name {
            "start_every" => "start=one-by-one, ",
            "zone_latency" => "zones=2, ",
            "jitter" => "latency=1ms, ",
            "regions" => "matrix=azure, ",
            "reordering_delay" => "reordering=1%, ",
            _ => "",
        };
        let setup = Setup::parse(&format!("{needs}{}={}", key.name, value(key.name)));
        let setup = setup.unwrap_or_else(|wrong| panic!("{}: {wrong}", key.name));
        assert!(
            setup.arguments().contains(key.name),
            "{}: {}",
            key.name,
            setup.arguments()
        );
    }
}

#[test]
fn the_page_is_self_contained_and_shows_the_measurements() {
    let setup =
        Setup::parse("nodes=10, events=1, detector=serf, fault=power-loss 1 at 2s, duration=25s")
            .unwrap();
    let of = |setup: &Setup| study(setup, &[1, 2], NonZeroUsize::MIN, &|_, _| true).unwrap();
    let one = of(&setup);
    let both = Comparison {
        a: one.clone(),
        b: of(&setup.clone().with("suspicion_mult", "2").unwrap()),
    };
    for page in [
        html::page(&one, "thane sim <again>"),
        html::comparison_page(&both, "thane sim <again>"),
    ] {
        for outside in [
            "http:", "https:", "src=", "href=", "url(", "@import", "//cdn",
        ] {
            assert!(!page.contains(outside), "{outside}");
        }
        assert!(page.contains("thane sim &lt;again&gt;") && !page.contains("<again>"));
        let data = page
            .split("id=\"data\">")
            .nth(1)
            .unwrap()
            .split("</script>")
            .next()
            .unwrap();
        let data: serde_json::Value = serde_json::from_str(data).unwrap();
        let ids: Vec<&str> = data["charts"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(|chart| chart["id"].as_str())
            .collect();
        for id in ["detection", "spread", "views", "traffic"] {
            assert!(
                ids.contains(&id) && page.contains(&format!("data-chart=\"{id}\"")),
                "{id} of {ids:?}"
            );
        }
        assert!(!data["lanes"][0]["lanes"].as_array().unwrap().is_empty());
        for tag in ["div", "table", "section", "figure", "details", "ul"] {
            let open = page.matches(&format!("<{tag}")).count();
            let close = page.matches(&format!("</{tag}>")).count();
            // The script's strings contain some of these tags, also in pairs.
            assert_eq!(open, close, "{tag}");
        }
    }
    // Halving the timeout speeds up detection, and the comparison must show that.
    let table = text::comparison(&both);
    let row = table
        .lines()
        .find(|line| line.contains("first member knows after"))
        .unwrap();
    assert!(row.contains("  -"), "{table}");
    assert!(
        text::table(&one)
            .lines()
            .all(|line| line.chars().count() <= 84),
        "{}",
        text::table(&one)
    );
}

/// Every stop rule eventually delivers messages to all members, but at a different cost.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn rules_that_end_gossip_are_compared_by_what_they_cost() {
    let gossip = |stop: &str| {
        let report = run(
            &format!("gossip, nodes=60, loss=10%, duration=20s, stop={stop}"),
            3,
        );
        assert!(
            report.messages.len() >= 20,
            "{stop}: {} messages",
            report.messages.len()
        );
        // The last messages may still be in flight.
        let early = report.messages.iter().filter(|message| message.at < 12.0);
        for message in early {
            assert_eq!(
                (message.members, message.reached),
                (60, 60),
                "{stop}, sent at {}",
                message.at
            );
        }
        report.gossip.unwrap()
    };
    let [saturation, push_pull, hops, none] =
        ["saturation", "push-pull", "hops", "anti-entropy"].map(|stop: &str| gossip(stop));
    assert!(
        saturation.copies > 6.0 && push_pull.copies < 2.0,
        "{saturation:?} {push_pull:?}"
    );
    assert!(
        hops.caught_up > saturation.caught_up,
        "{hops:?} {saturation:?}"
    );
    assert!(none.copies < 0.1 && none.caught_up > 1000, "{none:?}");
    assert_eq!(run("idle, nodes=5, duration=5s", 3).gossip, None);
    let refused = Setup::parse("stop=never").unwrap_err().to_string();
    assert!(
        refused.contains("saturation, hops, decay, push-pull, push-offer, anti-entropy, auto"),
        "{refused}"
    );
}

#[test]
fn a_range_of_latencies_may_have_two_dots_or_three() {
    let latency =
        |text: &str| Setup::parse(&format!("latency={text}")).map(|setup| setup.quality.latency);
    let ms = std::time::Duration::from_millis;
    for text in ["10ms..20ms", "10ms...20ms"] {
        assert_eq!(
            latency(text).unwrap(),
            Latency::Uniform {
                from: ms(10),
                to: ms(20)
            },
            "{text}"
        );
    }
    assert!(
        latency("20ms...10ms")
            .unwrap_err()
            .to_string()
            .contains("ends before it begins")
    );
}

/// Packets take a fifth of a second here, so the last event has not reached all members when the
/// run ends.
#[test]
fn an_event_still_in_flight_at_the_end_is_not_reported_as_missed() {
    let setup = Setup::parse("nodes=8, events=5, latency=200ms, duration=20s").unwrap();
    let study = study(&setup, &[1, 2, 3], NonZeroUsize::MIN, &|_, _| true).unwrap();
    let under_way = |report: &Report| {
        report
            .events
            .iter()
            .any(|event| event.reached < event.members)
    };
    assert!(
        study.reports.iter().any(under_way),
        "no event was sent at the end"
    );
    let told = text::findings(&study).join("\n");
    assert!(
        told.contains("still in flight when the run ended") && !told.contains("did not reach"),
        "{told}"
    );
    let missed = MEASURES
        .iter()
        .find(|measure| measure.key == "event_missed")
        .unwrap();
    assert!(
        study
            .reports
            .iter()
            .all(|report| (missed.of)(report) == Some(0.0))
    );
}
