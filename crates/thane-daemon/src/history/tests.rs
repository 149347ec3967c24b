use std::sync::{Arc, Mutex};

use thane::access::Principal;
use thane::services::{Check, Health};
use thane::sync::lock;
use thane_wire::rpc::{HistoryEntry, ReadHistory};

use super::entry::{Entry, Kind, State, Subject, shorten};
use super::excerpt::Excerpt;
use super::file::{self, Writer};
use super::journal::{BYTES_MAX, Journal, MINUTE};
use super::reason::{Explanation, Reason};
use super::remote::end_of_run;

const HOUR: u64 = 60 * MINUTE;

fn story(journal: &Journal, about: &str) -> Vec<String> {
    let lines = tell(journal, about);
    lines.into_iter().map(|line| line.text).collect()
}

fn tell(journal: &Journal, about: &str) -> Vec<HistoryEntry> {
    let request = ReadHistory {
        since_ms: u64::MAX,
        about: about.to_owned(),
        ..ReadHistory::default()
    };
    let excerpt = journal.excerpt("a", &request, 0);
    excerpt
        .into_history(&request, &Principal::internal())
        .entries
}

fn instance(member: &str, service: &str) -> Subject {
    Subject {
        service: service.to_owned(),
        ..Subject::part(member, service)
    }
}

#[test]
fn each_failure_of_a_rolling_deploy_follows_its_own_deploy() {
    let mut journal = Journal::default();
    let [first, second] = ["a", "b"].map(|member| instance(member, "web"));
    journal.begin(Kind::CheckCritical, &first, 0, "status 500");
    journal.note(Kind::Changed, &second, 10_000, "tag v2");
    journal.begin(Kind::CheckCritical, &second, 52_000, "status 500");
    assert_eq!(
        story(&journal, ""),
        [
            "web on a failed a check (still critical)",
            "web on b changed",
            "web on b failed a check (still critical)"
        ]
    );
}

#[test]
fn a_restarted_instance_ends_as_registered_and_a_restart_loop_is_folded() {
    let mut journal = Journal::default();
    let web = instance("b", "web");
    let kinds = [Kind::Registered, Kind::Deregistered].into_iter().cycle();
    for (step, kind) in (0..50).zip(kinds) {
        journal.note(kind, &web, step * 1000, "");
        if step == 2 {
            let last = journal.entries.values().last().unwrap();
            assert_eq!((last.kind, last.count), (Kind::Registered, 1));
        }
    }
    assert_eq!(journal.entries.len(), 8);
}

#[test]
fn a_flapping_check_takes_one_line_and_a_rolling_restart_one_a_minute() {
    let mut journal = Journal::default();
    let web = instance("b", "web");
    for at in (0..8 * HOUR).step_by(2000) {
        journal.begin(Kind::CheckCritical, &web, at, "refused");
        journal.end(&Kind::ILLNESSES, &web, at + 2000, State::Recovered);
    }
    for (name, seconds) in [("b", 0), ("c", 40), ("d", 80)] {
        let (member, at) = (Subject::member(name), 10 * HOUR + seconds * 1000);
        journal.begin(Kind::Restarted, &member, at, "");
        journal.end(&Kind::ABSENCES, &member, at + 1500, State::Recovered);
    }
    assert_eq!(
        story(&journal, ""),
        [
            "web on b failed a check 14400 times in 8h (critical for up to 2.0s each time)",
            "b, c restarted within 40s (down for up to 1.5s)",
            "d restarted (down for 1.5s)"
        ]
    );
    assert_eq!(story(&journal, "c"), ["c restarted (down for 1.5s)"]);
}

#[test]
fn a_later_failure_keeps_the_cause_of_an_earlier_one() {
    let mut journal = Journal::default();
    let web = instance("b", "web");
    let causes = ["exit 1", "exit 2", "took 10s", "took 9s", "b", "c", "d"];
    for (at, cause) in (0..).zip(causes) {
        journal.begin(Kind::CheckCritical, &web, at, cause);
        journal.end(&Kind::ILLNESSES, &web, at, State::Recovered);
    }
    let entries: Vec<_> = journal
        .entries
        .values()
        .map(|it| (&*it.cause, it.count))
        .collect();
    assert_eq!(
        entries,
        [("exit 1", 1), ("exit 2", 1), ("took 9s", 2), ("d", 3)]
    );
}

#[test]
fn a_crash_and_a_freeze_of_one_member_are_separate_entries() {
    let mut journal = Journal::default();
    let member = Subject::member("c");
    let causes = [
        (Reason::Refused, "refused (seen by a)"),
        (Reason::Refused, "reworded (seen by b)"),
        (Reason::Silent, "silent"),
    ];
    for (at, (reason, text)) in (0..).zip(causes) {
        let cause = Explanation {
            reason: Some(reason),
            text: text.to_owned(),
        };
        journal.begin(Kind::Failed, &member, at, cause);
        journal.end(&Kind::ABSENCES, &member, at, State::Recovered);
    }
    assert_eq!(story(&journal, "").len(), 2);
    assert_eq!(journal.flapping(0)["c"], 3);
}

#[test]
fn a_service_has_a_line_for_each_failure_unless_there_are_many() {
    for (instances, lines) in [(3, 3), (30, 1)] {
        let mut journal = Journal::default();
        for at in 0..instances {
            journal.begin(
                Kind::CheckCritical,
                &instance(&format!("m{at}"), "web"),
                at,
                "refused",
            );
        }
        assert_eq!(story(&journal, "web").len(), lines);
        assert_eq!(story(&journal, "").len(), 1);
    }
}

#[test]
fn an_outage_keeps_its_first_and_its_latest_cause() {
    let mut journal = Journal::default();
    let web = instance("b", "web");
    journal.begin(Kind::CheckCritical, &web, 0, "200 OK");
    for (at, cause, expected) in [
        (0, "500 in 3ms", "500 in 3ms"),
        (MINUTE, "500 in 12ms", "500 in 12ms"),
        (MINUTE, "refused", "500 in 12ms; later: refused"),
        (MINUTE, "503 in 1ms", "500 in 12ms; later: 503 in 1ms"),
        (MINUTE, "500 in 2ms", "500 in 12ms; later: 503 in 1ms"),
    ] {
        journal.amend(Kind::CheckCritical, &web, |entry| {
            entry.update_cause(cause, Vec::new(), at);
        });
        assert_eq!(journal.entries[&1].causes(), expected);
    }
}

#[test]
fn an_immediate_restart_does_not_erase_a_crash() {
    let mut journal = Journal::default();
    let web = instance("b", "web");
    journal.begin(Kind::CheckCritical, &web, 0, "exited");
    journal.amend(Kind::CheckCritical, &web, |entry| {
        entry.update_cause("exited", vec!["process".to_owned()], 0);
        entry.update_cause("refused", vec!["http".to_owned()], 100);
    });
    journal.record_ready(&web, 200);
    assert_eq!(journal.entries[&1].causes(), "exited; later: refused");
    assert_eq!(journal.entries[&1].kind, Kind::CheckCritical);
}

#[test]
fn a_silent_check_neither_replaces_a_cause_nor_hides_a_new_one() {
    let mut journal = Journal::default();
    let mut record = |at, outputs: &[&str]| {
        let check = |output: &&str| Check {
            id: "c".to_owned(),
            health: Health::Critical,
            output: (*output).to_owned(),
            ..Check::default()
        };
        let checks: Vec<_> = outputs.iter().map(check).collect();
        journal.record_checks(&instance("b", "web"), &checks, at);
        journal.entries[&1].causes()
    };
    record(0, &["slow; later: full"]);
    assert_eq!(record(MINUTE, &[""]), "slow; later: full (check c)");
    assert_eq!(
        record(MINUTE, &["refused", ""]),
        "slow; later: full (check c); later: refused (check c); check c has no output"
    );
}

#[test]
fn a_period_that_may_have_ended_unseen_has_a_range() {
    for (end, expected) in [
        (9 * HOUR + 6000, "(critical for 60m to 9h;"),
        (10 * HOUR, "(critical for 10h)"),
    ] {
        let mut journal = Journal::default();
        let web = instance("b", "web");
        let own = Subject::member("a");
        journal.begin(Kind::CheckCritical, &web, 0, "refused");
        journal.begin(Kind::AgentDown, &own, HOUR, "");
        journal.end(&[Kind::AgentDown], &own, 9 * HOUR, State::Recovered);
        journal.end(&Kind::ILLNESSES, &web, end, State::Recovered);
        journal.begin(Kind::CheckWarning, &web, end, "slow");
        let lines = story(&journal, "web");
        assert_eq!(
            lines[2].contains("during the preceding gap"),
            end < 10 * HOUR
        );
        assert!(lines[0].contains(expected), "{lines:?}");
        assert_eq!(lines[1], "a was down (saw nothing for 8h)");
    }
}

#[test]
fn a_members_outage_is_a_gap_for_its_own_checks_only() {
    let mut journal = Journal::default();
    let host = Subject::member("b");
    for member in ["b", "c"] {
        let web = instance(member, "web");
        journal.begin(Kind::CheckCritical, &web, 0, "refused");
        journal.end(&Kind::ILLNESSES, &web, 9 * HOUR + 2000, State::Recovered);
    }
    journal.begin(Kind::Failed, &host, HOUR, "silent");
    journal.end(&Kind::ABSENCES, &host, 9 * HOUR, State::Recovered);
    assert_eq!(
        story(&journal, ""),
        [
            "web on b failed a check (critical for 60m to 9h; the history has a gap)",
            "web on c failed a check (critical for 9h)",
            "b failed (down for 8h)"
        ]
    );
}

#[test]
fn each_cause_of_a_check_has_its_own_line_and_length() {
    let mut journal = Journal::default();
    let web = instance("b", "web");
    for (at, until, cause) in [
        (0, 3, "refused"),
        (5, 25, "refused"),
        (30, 31, "refused"),
        (40, 55, "full"),
    ] {
        journal.begin(Kind::CheckCritical, &web, at * 1000, cause);
        journal.end(&Kind::ILLNESSES, &web, until * 1000, State::Recovered);
    }
    assert_eq!(
        story(&journal, ""),
        [
            "web on b failed a check 3 times in 31s (critical for up to 20s each time)",
            "web on b failed a check (critical for 15s)"
        ]
    );
}

#[test]
fn a_services_history_shows_that_its_member_left() {
    let mut journal = Journal::default();
    journal.note(Kind::Left, &Subject::member("b"), 0, "");
    journal.record_departed(&instance("b", "web"), 10);
    journal.record_departed(&instance("b", "mail"), HOUR);
    assert_eq!(story(&journal, "web"), ["b left, affecting web"]);
}

#[test]
fn a_peer_tells_an_unsaved_stop_from_a_crash() {
    let cause = |kind, at| {
        let mut journal = Journal::default();
        journal.begin(kind, &Subject::member("a"), at, "");
        let theirs = journal.excerpt("b", &ReadHistory::default(), HOUR);
        end_of_run(&theirs, MINUTE, HOUR).map(|(_, cause)| cause)
    };
    assert_eq!(cause(Kind::Failed, 2 * MINUTE), Some(Reason::Crashed));
    assert_eq!(
        cause(Kind::Restarted, 2 * MINUTE),
        Some(Reason::StoppedWithoutSaving)
    );
    for kind in [Kind::Restarted, Kind::Failed] {
        assert_eq!(cause(kind, 0), None, "this ended an earlier run");
    }
}

#[test]
fn another_member_resolves_the_id_of_an_instance() {
    let mut journal = Journal::default();
    let main = Subject {
        part: "main".to_owned(),
        ..instance("b", "web")
    };
    journal.note(Kind::Registered, &main, 0, "");
    journal.note(Kind::Registered, &instance("c", "web"), 0, "");
    let request = ReadHistory {
        about: "main".to_owned(),
        ..ReadHistory::default()
    };
    let sent = serde_json::to_vec(&journal.excerpt("b", &request, 0)).unwrap();
    let received: Excerpt = serde_json::from_slice(&sent).unwrap();
    let history = received.into_history(&request, &Principal::internal());
    assert_eq!(history.entries[0].text, "web on b registered");
}

#[test]
fn a_summary_of_lost_sessions_names_the_lost_lock() {
    let mut journal = Journal::default();
    journal.note(Kind::SessionLost, &Subject::part("b", "locks/job"), 0, "");
    journal.note(Kind::SessionLost, &Subject::member("c"), 1, "");
    assert_eq!(
        story(&journal, ""),
        ["b, c lost a session, and with it the lock locks/job"]
    );
}

#[test]
fn a_mass_failure_and_days_of_churn_do_not_push_out_the_night() {
    let mut journal = Journal::default();
    journal.begin(Kind::Failed, &Subject::member("web-3"), 0, "power cut");
    for number in 0..20_000 {
        journal.begin(
            Kind::Failed,
            &Subject::member(&format!("m{number}")),
            2 * HOUR,
            "silent",
        );
    }
    for number in 0..50_000 {
        journal.note(
            Kind::Registered,
            &instance("b", &format!("job-{number}")),
            3 * HOUR + number * 10_000,
            "",
        );
    }

    assert!(journal.entries.values().map(Entry::bytes).sum::<usize>() < BYTES_MAX + 1000);
    assert_eq!(story(&journal, "web-3"), ["web-3 failed (still down)"]);
    assert_eq!(
        journal.entries.values().map(|it| it.count).sum::<u32>(),
        70_001
    );
}

#[test]
fn a_shared_line_has_no_details_that_hold_for_only_one_subject() {
    let mut journal = Journal::default();
    for (member, port) in [("b", "port 1"), ("d", "port 2")] {
        journal.note(Kind::Deregistered, &instance(member, "web"), 1, port);
    }
    for member in ["b", "c"] {
        journal.note(Kind::Left, &Subject::member(member), 2, "");
    }
    journal.amend(Kind::Left, &Subject::member("c"), |entry| {
        entry.affects = ["web".to_owned()].into();
    });

    let lines = tell(&journal, "");
    let texts: Vec<_> = lines.iter().map(|line| &*line.text).collect();
    assert_eq!(
        texts,
        [
            "web on b, d deregistered",
            "b left",
            "c left, affecting web"
        ]
    );
    assert_eq!(lines[0].cause, "");
}

/// The lines about a service, each with the second at which it is filed.
fn timeline(journal: &Journal, service: &str) -> Vec<(u64, String)> {
    let lines = tell(journal, "").into_iter();
    let lines = lines.filter(|line| line.services.iter().any(|it| it == service));
    lines.map(|line| (line.at / 1000, line.kind)).collect()
}

#[test]
fn a_deploy_and_the_failure_after_it_keep_their_times_among_many_others() {
    let mut journal = Journal::default();
    let web = instance("b", "web");
    journal.note(Kind::Changed, &web, 0, "");
    journal.begin(Kind::CheckCritical, &web, 5000, "refused");
    journal.end(&Kind::ILLNESSES, &web, 9000, State::Recovered);
    for number in 0..50 {
        let other = instance("b", &format!("app-{number}"));
        journal.note(Kind::Registered, &other, number * 10_000, "");
    }
    journal.note(Kind::Changed, &web, 540_000, "");
    journal.begin(Kind::CheckCritical, &web, 582_000, "refused");
    // The rollback.
    journal.note(Kind::Changed, &web, 590_000, "");

    let expected = [
        (0, "changed"),
        (5, "check-critical"),
        (540, "changed"),
        (582, "check-critical"),
        (590, "changed"),
    ];
    assert_eq!(
        timeline(&journal, "web"),
        expected.map(|(at, kind)| (at, kind.to_owned()))
    );
}

#[test]
fn no_change_is_filed_more_than_two_minutes_early() {
    // Every interval from a busy loop to a slow rollout, on one member and on many.
    for interval in [1000, 20_000, 59_000, 61_000, 9 * MINUTE] {
        for members in [1, 7] {
            let mut journal = Journal::default();
            let times: Vec<_> = (0..200).map(|step| step * interval).collect();
            for (step, at) in times.iter().enumerate() {
                let web = instance(&format!("m{}", step % members), "web");
                journal.note(Kind::Changed, &web, *at, "");
            }
            let lines = tell(&journal, "");
            for line in &lines {
                assert!(
                    line.until - line.at <= 2 * MINUTE,
                    "every {interval} ms: {line:?}"
                );
            }
            assert_eq!(lines.iter().map(|line| line.count).sum::<u64>(), 200);
        }
    }
}

#[test]
fn a_problem_that_returns_has_its_own_time_until_it_flaps() {
    let mut journal = Journal::default();
    let web = instance("b", "web");
    for at in (0..100).map(|step| step * 5 * MINUTE) {
        journal.begin(Kind::CheckCritical, &web, at, "refused");
        journal.end(&Kind::ILLNESSES, &web, at + 1000, State::Recovered);
    }
    let lines: Vec<_> = tell(&journal, "")
        .iter()
        .map(|it| (it.at / MINUTE, it.count))
        .collect();
    assert_eq!(lines, [(0, 1), (5, 1), (10, 1), (15, 97)]);
}

#[test]
fn a_reason_is_saved_as_a_kind_and_a_later_one_is_kept_apart() {
    let line = |reason: &str| {
        format!(
            r#"{{"id":1,"kind":"agent-down","state":"recovered","at":0,"until":9,"count":1,"subjects":[{{"member":"a"}}],"cause":"reworded","reason":"{reason}"}}"#
        )
    };
    for (reason, level) in [("stopped", "info"), ("of-a-later-release", "warning")] {
        let journal = file::decode(line(reason).as_bytes(), 0).unwrap();
        assert_eq!(tell(&journal, "")[0].level, level);
    }
    let journal = file::decode(line("stopped").as_bytes(), 0).unwrap();
    assert_eq!(
        serde_json::to_string(&journal.entries[&1]).unwrap(),
        line("stopped")
    );
}

#[test]
fn a_text_is_marked_only_if_it_was_cut() {
    assert_eq!(shorten(" überfüllt\n", 9), "überfüllt");
    assert_eq!(shorten("überfüllt", 8), "überf...");
}

#[test]
fn a_file_of_version_1_opens_despite_a_torn_line() {
    let bytes = [include_bytes!("history-1.jsonl"), &b"{\"id\":99,\"ki"[..]].concat();
    let journal = file::decode(&bytes, 0).unwrap();
    assert!(
        story(&journal, "web").contains(&"web-3 failed (still down), affecting web".to_owned())
    );
    assert_eq!(journal.failures(0).len(), 1);
    let reasons = [12, 14, 17].map(|id| journal.entries[&id].reason.unwrap());
    assert_eq!(reasons, [Reason::Silent, Reason::Crashed, Reason::Stopped]);
    assert!(file::decode(br#"{"version":2}"#, 0).is_err());
}

#[tokio::test]
async fn entries_are_written_once_the_disk_works_again() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("later").join(file::NAME);
    let journal = Arc::new(Mutex::new(Journal::new(7)));
    for (name, is_writable) in [("b", false), ("c", true), ("d", true)] {
        lock(&journal).note(Kind::Joined, &Subject::member(name), 9, "");
        Writer::start(path.clone(), Arc::clone(&journal))
            .unwrap()
            .finish()
            .await;
        assert_eq!(lock(&journal).is_persistent, is_writable);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    }
    assert_eq!(
        story(&file::read(&path, 0).unwrap(), ""),
        ["b, c, d joined"]
    );
}
