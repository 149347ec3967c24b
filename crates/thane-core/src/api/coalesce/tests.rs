//! Tests against the recorded output of Serf's coalescers, including the deliberate differences.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::Value;
use thane_wire::tags;

use super::*;
use crate::api::event::{Cause, Path};
use crate::api::member::{Member, State, Status, Versions};

fn recorded() -> Value {
    serde_json::from_str(include_str!("../../../tests/vectors/serf/coalesce.json")).unwrap()
}

fn change(name: &str, role: &str) -> Change {
    let own_tags = [("role".to_owned(), role.to_owned())].into();
    let member = Member {
        name: name.into(),
        addr: "127.0.0.1:7946".parse().unwrap(),
        meta: tags::encode(&own_tags).into(),
        status: Status::Alive,
        state: State::Alive,
        state_since: Time::ZERO,
        incarnation: 1,
        status_ltime: 1,
        versions: Versions::default(),
        route: None,
    };
    Change {
        member,
        cause: Cause::Announced {
            incarnation: 1,
            via: Path::Local,
        },
    }
}

fn member_event(kind: &str, name: &str, role: &str) -> Event {
    let change = change(name, role);
    match kind {
        "member-join" => Event::Joined(change),
        "member-leave" => Event::Left(change),
        "member-failed" => Event::Failed(change),
        "member-update" => Event::Updated(change),
        "member-reap" => Event::Reaped(change),
        other => panic!("{other}"),
    }
}

fn user(ltime: u64, name: &str, payload: &str, coalesce: bool) -> Event {
    Event::User(UserEvent {
        ltime,
        name: name.into(),
        payload: Bytes::copy_from_slice(payload.as_bytes()),
        coalesce,
    })
}

fn both() -> Coalescer {
    Coalescer::new(CoalesceConfig {
        members: Some(Periods::AGENT),
        user: Some(Periods::AGENT),
    })
}

fn at(millis: u64) -> Time {
    Time::ZERO + Duration::from_millis(millis)
}

fn polled(coalescer: &mut Coalescer, now: Time) -> Vec<CoalescedEvent> {
    std::iter::from_fn(|| coalescer.poll(now)).collect()
}

/// Formats events like the recordings, in order: `member-join` and its members, with `name=role`
/// for updates.
fn shown(events: &[CoalescedEvent]) -> Vec<(&'static str, Vec<String>)> {
    let show = |event: &CoalescedEvent| {
        let CoalescedEvent::Members { kind, changes } = event else {
            panic!("{event:?}")
        };
        let names = changes.iter().map(|change| match kind {
            MemberEventKind::Update => {
                format!("{}={}", change.member.name, change.member.tags()["role"])
            }
            _ => change.member.name.to_string(),
        });
        let kind = match kind {
            MemberEventKind::Join => "member-join",
            MemberEventKind::Leave => "member-leave",
            MemberEventKind::Failed => "member-failed",
            MemberEventKind::Update => "member-update",
            MemberEventKind::Reap => "member-reap",
        };
        (kind, names.collect())
    };
    events.iter().map(show).collect()
}

#[test]
fn member_events_match_the_recordings() {
    let recorded = recorded();
    let cases = recorded["member"].as_array().unwrap();
    assert_eq!(cases.len(), 6);
    let mut rounds = 0;
    let mut listed = 0;
    for case in cases {
        let mut coalescer = both();
        for (number, round) in case["rounds"].as_array().unwrap().iter().enumerate() {
            for event in round["in"].as_array().unwrap() {
                let text = |key: &str| event[key].as_str().unwrap();
                coalescer.push(
                    Time::ZERO,
                    member_event(text("event"), text("member"), text("role")),
                );
            }
            coalescer.flush();
            let mut expected: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
            for (kind, names) in round["flushed"].as_object().unwrap() {
                expected.insert(
                    kind,
                    names
                        .as_array()
                        .unwrap()
                        .iter()
                        .map(|name| name.as_str().unwrap())
                        .collect(),
                );
            }
            match (case["name"].as_str().unwrap(), number) {
                // Serf repeats an update that it has already delivered.
                ("stale_latest_is_kept", 3) => {
                    assert_eq!(expected.remove("member-update"), Some(vec!["c=1"]));
                    listed += 1;
                }
                // Serf delivers only the update, so join handlers never see the member.
                ("join_then_update_hides_join", 0) => {
                    assert_eq!(expected.remove("member-update"), Some(vec!["a=2"]));
                    expected.insert("member-join", vec!["a"]);
                    listed += 1;
                }
                // Serf delivers a second join for a member that never departed.
                ("update_then_join_after_join", 2) => {
                    assert_eq!(expected.remove("member-join"), Some(vec!["a"]));
                    expected.insert("member-update", vec!["a="]);
                    listed += 1;
                }
                _ => {}
            }
            rounds += 1;
            let found = shown(&polled(&mut coalescer, Time::ZERO));
            assert_eq!(found.len(), expected.len(), "{case}: {found:?}");
            for (kind, names) in found {
                assert_eq!(names, expected[kind], "{case}");
            }
        }
    }
    let same = rounds - listed;
    eprintln!("compat: coalescing of member events | cases={rounds} same={same} listed={listed}");
}

#[test]
fn user_events_match_the_recordings() {
    let recorded = recorded();
    let cases = recorded["user"].as_array().unwrap();
    assert_eq!(cases.len(), 3);
    for case in cases {
        let mut coalescer = both();
        for round in case["rounds"].as_array().unwrap() {
            for event in round["in"].as_array().unwrap() {
                let text = |key: &str| event[key].as_str().unwrap();
                let ltime = event["ltime"].as_u64().unwrap();
                let coalesce = event["coalesce"].as_bool().unwrap();
                coalescer.push(
                    Time::ZERO,
                    user(ltime, text("name"), text("payload"), coalesce),
                );
                let passed = polled(&mut coalescer, Time::ZERO).len();
                assert_eq!(passed == 0, event["handled"].as_bool().unwrap(), "{event}");
            }
            coalescer.flush();
            let mut found: Vec<String> = polled(&mut coalescer, Time::ZERO)
                .iter()
                .map(|event| {
                    let CoalescedEvent::User(event) = event else {
                        panic!("{event:?}")
                    };
                    format!(
                        "{}@{}:{}",
                        event.name,
                        event.ltime,
                        String::from_utf8_lossy(&event.payload)
                    )
                })
                .collect();
            found.sort();
            let expected: Vec<&str> = round["flushed_sorted"]
                .as_array()
                .unwrap()
                .iter()
                .map(|event| event.as_str().unwrap())
                .collect();
            assert_eq!(found, expected, "{case}");
        }
    }
    eprintln!(
        "compat: coalescing of user events | cases={0} same={0} listed=0",
        cases.len()
    );
}

#[test]
fn kinds_and_names_come_in_order() {
    let mut coalescer = both();
    for (kind, name) in [
        ("member-reap", "a"),
        ("member-update", "b"),
        ("member-failed", "d"),
        ("member-failed", "c"),
        ("member-leave", "e"),
    ] {
        coalescer.push(Time::ZERO, member_event(kind, name, "r"));
    }
    coalescer.push(
        Time::ZERO,
        moved(member_event("member-join", "z", "r"), "10.0.0.1"),
    );
    let kinds: Vec<_> = shown(&polled(&mut coalescer, at(1000)));
    let names = |names: &[&str]| {
        names
            .iter()
            .map(|name| (*name).to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        kinds,
        [
            ("member-join", names(&["z"])),
            ("member-leave", names(&["e"])),
            ("member-failed", names(&["c", "d"])),
            ("member-update", names(&["b=r"])),
            ("member-reap", names(&["a"])),
        ]
    );
}

#[test]
fn events_wait_for_quiet_and_never_longer_than_the_period() {
    let mut coalescer = both();
    assert_eq!(coalescer.poll_timeout(), Time::NEVER);
    coalescer.push(at(100), member_event("member-join", "a", ""));
    assert_eq!(coalescer.poll_timeout(), at(1100));
    assert_eq!(coalescer.poll(at(1099)), None);
    assert_eq!(polled(&mut coalescer, at(1100)).len(), 1);
    assert_eq!(coalescer.poll_timeout(), Time::NEVER);

    // With an event every 900 ms the stage is never quiescent, so the maximum delay ends the
    // window.
    for (number, millis) in [5000, 5900, 6800, 7700].into_iter().enumerate() {
        coalescer.push(
            at(millis),
            member_event("member-join", &format!("m{number}"), ""),
        );
        assert_eq!(coalescer.poll(at(millis)), None);
    }
    assert_eq!(coalescer.poll_timeout(), at(8000));
    let told = shown(&polled(&mut coalescer, at(8000)));
    assert_eq!(told[0].1, ["m0", "m1", "m2", "m3"]);

    // Each stage has its own window.
    coalescer.push(at(9000), user(1, "deploy", "", true));
    coalescer.push(at(9500), member_event("member-failed", "a", ""));
    assert!(matches!(
        polled(&mut coalescer, at(10_000))[..],
        [CoalescedEvent::User(_)]
    ));
    assert!(matches!(
        polled(&mut coalescer, at(10_500))[..],
        [CoalescedEvent::Members { .. }]
    ));
}

#[test]
fn a_member_that_fails_and_returns_within_the_window_is_not_reported() {
    let mut coalescer = both();
    coalescer.push(at(0), member_event("member-join", "a", ""));
    assert_eq!(polled(&mut coalescer, at(1000)).len(), 1);
    coalescer.push(at(5000), member_event("member-failed", "a", ""));
    coalescer.push(at(5900), member_event("member-join", "a", ""));
    // As in Serf, nothing is delivered because the final state is unchanged. The next window
    // delivers the next failure.
    assert_eq!(polled(&mut coalescer, at(6900)), []);
    assert_eq!(coalescer.poll_timeout(), Time::NEVER);
    coalescer.push(at(9000), member_event("member-failed", "a", ""));
    assert_eq!(
        shown(&polled(&mut coalescer, at(10_000))),
        [("member-failed", vec!["a".to_owned()])]
    );
}

/// One event for each member, as `KIND NAME=ROLE@IP`.
fn lines(events: &[CoalescedEvent]) -> Vec<String> {
    let mut lines = Vec::new();
    for event in events {
        let CoalescedEvent::Members { kind, changes } = event else {
            panic!("{event:?}")
        };
        for Change { member, .. } in changes {
            let name = &member.name;
            let role = &member.tags()["role"];
            let ip = member.addr.ip();
            lines.push(format!("{kind:?} {name}={role}@{ip}"));
        }
    }
    lines
}

fn moved(mut event: Event, ip: &str) -> Event {
    let (Event::Joined(change) | Event::Left(change) | Event::Failed(change)) = &mut event else {
        panic!("{event:?}")
    };
    change.member.addr = format!("{ip}:7946").parse().unwrap();
    event
}

#[test]
fn a_listener_receives_only_the_changes_since_the_last_report() {
    let join = "member-join";
    let leave = "member-leave";
    let failed = "member-failed";
    let update = "member-update";
    let reap = "member-reap";
    // Each case lists the earlier events for `a`, the events within one window, and the expected
    // output.
    for (before, events, told) in [
        (
            &[][..],
            &[(join, "1"), (update, "2")][..],
            &["Join a=2"][..],
        ),
        (
            &[],
            &[(join, "1"), (failed, "1"), (join, "2")],
            &["Join a=2"],
        ),
        (&[(join, "1")], &[(update, "2"), (update, "1")], &[]),
        (
            &[(join, "1")],
            &[(failed, "1"), (join, "2")],
            &["Failed a=1", "Join a=2"],
        ),
        (
            &[(join, "1")],
            &[(leave, "1"), (join, "1"), (update, "2")],
            &["Leave a=1", "Join a=2"],
        ),
        // The departure carries the previously reported tags, so that a listener can find the
        // member.
        (
            &[(join, "1")],
            &[(update, "2"), (failed, "2")],
            &["Failed a=1"],
        ),
        (
            &[(join, "1"), (failed, "1")],
            &[(join, "2"), (update, "3")],
            &["Join a=3"],
        ),
        (
            &[(join, "1"), (failed, "1")],
            &[(join, "2"), (failed, "2")],
            &[],
        ),
        (
            &[(join, "1"), (failed, "1")],
            &[(leave, "1")],
            &["Leave a=1"],
        ),
        // Failure handlers still see a member that was pruned immediately.
        (
            &[(join, "1")],
            &[(failed, "1"), (reap, "1")],
            &["Failed a=1", "Reap a=1"],
        ),
        (
            &[(join, "1")],
            &[(leave, "1"), (reap, "1"), (join, "1")],
            &[],
        ),
        (
            &[(join, "1"), (failed, "1"), (reap, "1")],
            &[(join, "1")],
            &["Join a=1"],
        ),
    ] {
        let mut coalescer = both();
        for (kind, role) in before {
            coalescer.push(Time::ZERO, member_event(kind, "a", role));
            coalescer.flush();
        }
        assert_eq!(polled(&mut coalescer, Time::ZERO).len(), before.len());
        for (kind, role) in events {
            coalescer.push(Time::ZERO, member_event(kind, "a", role));
        }
        coalescer.flush_members();
        let told: Vec<String> = told
            .iter()
            .map(|line| format!("{line}@127.0.0.1"))
            .collect();
        assert_eq!(
            lines(&polled(&mut coalescer, Time::ZERO)),
            told,
            "after {before:?}: {events:?}"
        );
    }
}

#[test]
fn a_member_that_takes_over_an_address_joins_after_its_former_holder_is_gone() {
    let mut coalescer = both();
    for (name, ip) in [("old", "10.0.0.1"), ("other", "10.0.0.2")] {
        coalescer.push(
            Time::ZERO,
            moved(member_event("member-join", name, "web"), ip),
        );
    }
    coalescer.flush();
    assert_eq!(polled(&mut coalescer, Time::ZERO).len(), 1);
    for (kind, name, ip) in [
        ("member-failed", "old", "10.0.0.1"),
        ("member-join", "new", "10.0.0.1"),
        ("member-failed", "other", "10.0.0.2"),
    ] {
        coalescer.push(Time::ZERO, moved(member_event(kind, name, "web"), ip));
    }
    coalescer.flush();
    // A pool must not be briefly empty just because its members are being replaced.
    let told = [
        "Failed old=web@10.0.0.1",
        "Join new=web@10.0.0.1",
        "Failed other=web@10.0.0.2",
    ];
    assert_eq!(lines(&polled(&mut coalescer, Time::ZERO)), told);
}

#[test]
fn the_difference_is_reported_after_events_were_missed() {
    let mut coalescer = both();
    for name in ["stays", "fails", "changes", "moves", "is-forgotten"] {
        coalescer.push(Time::ZERO, member_event("member-join", name, "1"));
    }
    coalescer.flush();
    assert_eq!(lines(&polled(&mut coalescer, Time::ZERO)).len(), 5);
    coalescer.push(Time::ZERO, member_event("member-failed", "stays", "1"));
    let mut members: Vec<Member> = [
        ("stays", "1"),
        ("fails", "1"),
        ("changes", "2"),
        ("moves", "1"),
        ("is-new", "1"),
        ("long-gone", "1"),
    ]
    .map(|(name, role)| change(name, role).member)
    .into();
    members[1].status = Status::Failed;
    members[3].addr = "10.0.0.1:7946".parse().unwrap();
    members[5].status = Status::Left;
    coalescer.catch_up(at(0), &members);
    assert_eq!(
        lines(&polled(&mut coalescer, at(1000))),
        [
            "Failed fails=1@127.0.0.1",
            "Failed is-forgotten=1@127.0.0.1",
            "Failed moves=1@127.0.0.1",
            "Reap is-forgotten=1@127.0.0.1",
            "Join is-new=1@127.0.0.1",
            "Join moves=1@10.0.0.1",
            "Update changes=2@127.0.0.1",
        ]
    );
}

/// A listener that applies every event, and checks that none is redundant.
#[derive(Debug, Default)]
struct Listener {
    there: BTreeMap<String, (String, std::net::SocketAddr)>,
    last: BTreeMap<String, String>,
}

impl Listener {
    fn hear(&mut self, kind: MemberEventKind, member: &Member) {
        let name = member.name.to_string();
        let now = (member.tags()["role"].clone(), member.addr);
        let told = format!("{kind:?} {now:?}");
        assert_ne!(
            self.last.insert(name.clone(), told.clone()),
            Some(told),
            "{name} was reported twice"
        );
        let before = match kind {
            MemberEventKind::Join => {
                let before = self.there.insert(name.clone(), now);
                assert_eq!(before, None, "{name} joined, but was already present");
                return;
            }
            MemberEventKind::Update => {
                let before = self.there.insert(name.clone(), now.clone());
                assert!(before.is_some_and(|before| before != now), "{name} changes");
                return;
            }
            MemberEventKind::Leave | MemberEventKind::Failed | MemberEventKind::Reap => {
                self.there.remove(&name)
            }
        };
        assert!(
            before.is_none_or(|before| before == now),
            "{name} must depart with its last reported state"
        );
    }
}

proptest::proptest! {
    /// Generates arbitrary histories of four members on three addresses, split into windows at
    /// arbitrary points.
    #[test]
    fn a_listener_that_applies_every_event_ends_with_the_correct_list(
        steps in proptest::collection::vec((0..4_usize, 0..8_u8, 0..3_u8, proptest::bool::weighted(0.2)), 0..120)
    ) {
        let mut coalescer = both();
        let mut listener = Listener::default();
        // Each member's latest state, and whether it is present.
        let mut truth: [Option<(bool, Member)>; 4] = Default::default();
        for (who, what, value, window_ends) in steps {
            let name = ["a", "b", "c", "d"][who];
            let (kind, member) = match (what, truth[who].take()) {
                // The member joins, or restarts before its failure is noticed, in which case it
                // cannot have moved.
                (0..=2, before) | (_, before @ None) => {
                    let mut member = change(name, &value.to_string()).member;
                    member.addr = match before {
                        Some((true, before)) => before.addr,
                        _ => format!("10.0.0.{}:7946", (value + what) % 3).parse().unwrap(),
                    };
                    ("member-join", member)
                }
                (3 | 4, Some((true, before))) => {
                    let changed = Member { meta: change(name, &value.to_string()).member.meta, ..before };
                    ("member-update", changed)
                }
                (7, Some((_, member))) => ("member-reap", member),
                (5, Some((_, member))) => ("member-leave", member),
                (_, Some((_, member))) => ("member-failed", member),
            };
            truth[who] = match kind {
                "member-reap" => None,
                "member-join" | "member-update" => Some((true, member.clone())),
                _ => Some((false, member.clone())),
            };
            let mut event = member_event(kind, name, "");
            let (Event::Joined(change) | Event::Left(change) | Event::Failed(change) | Event::Updated(change) | Event::Reaped(change)) = &mut event else { unreachable!() };
            change.member = member;
            coalescer.push(Time::ZERO, event);
            if window_ends {
                coalescer.flush();
                tell(&mut coalescer, &mut listener);
            }
        }
        coalescer.flush();
        tell(&mut coalescer, &mut listener);
        let there = truth.into_iter().flatten().filter(|(is_there, _)| *is_there);
        let there: BTreeMap<_, _> =
            there.map(|(_, member)| (member.name.to_string(), (member.tags()["role"].clone(), member.addr))).collect();
        proptest::prop_assert_eq!(listener.there, there);
    }
}

fn tell(coalescer: &mut Coalescer, listener: &mut Listener) {
    for event in polled(coalescer, Time::ZERO) {
        let CoalescedEvent::Members { kind, changes } = event else {
            panic!("{event:?}")
        };
        for change in &changes {
            listener.hear(kind, &change.member);
        }
    }
}

#[test]
fn a_window_that_is_over_takes_no_late_event() {
    let mut coalescer = both();
    coalescer.push(at(0), member_event("member-join", "a", ""));
    // Even though the caller polled late, the update starts the next window and does not hide the
    // join.
    coalescer.push(at(1500), member_event("member-update", "a", "x"));
    assert_eq!(
        shown(&polled(&mut coalescer, at(1500))),
        [("member-join", vec!["a".to_owned()])]
    );
    assert_eq!(coalescer.poll_timeout(), at(2500));
}

#[test]
fn other_events_overtake_those_that_are_held() {
    let mut coalescer = both();
    coalescer.push(Time::ZERO, member_event("member-join", "a", ""));
    coalescer.push(Time::ZERO, Event::Suspected(change("b", "")));
    coalescer.push(Time::ZERO, Event::Refuted(change("b", "")));
    coalescer.push(Time::ZERO, user(1, "deploy", "", false));
    assert!(matches!(
        polled(&mut coalescer, Time::ZERO)[..],
        [
            CoalescedEvent::Pass(Event::Suspected(_)),
            CoalescedEvent::Pass(Event::Refuted(_)),
            CoalescedEvent::User(_)
        ]
    ));
}

#[test]
fn a_stage_without_periods_passes_everything() {
    let zero = Periods {
        coalesce: Duration::from_secs(3),
        quiescent: Duration::ZERO,
    };
    for stage in [None, Some(zero)] {
        let mut coalescer = Coalescer::new(CoalesceConfig {
            members: stage,
            user: stage,
        });
        coalescer.push(Time::ZERO, member_event("member-join", "a", ""));
        coalescer.push(Time::ZERO, member_event("member-join", "a", ""));
        coalescer.push(Time::ZERO, user(1, "deploy", "", true));
        assert_eq!(polled(&mut coalescer, Time::ZERO).len(), 3, "{stage:?}");
        assert_eq!(coalescer.poll_timeout(), Time::NEVER);
    }
}

#[test]
fn what_is_remembered_stays_bounded() {
    let mut coalescer = both();
    for number in 0..members::HELD_MAX {
        coalescer.push(
            Time::ZERO,
            member_event("member-failed", &format!("m{number:05}"), ""),
        );
    }
    // A full stage is flushed without delay.
    let told = shown(&polled(&mut coalescer, Time::ZERO));
    assert_eq!(told[0].1.len(), members::HELD_MAX);
    // Reaped members are forgotten here too.
    for number in 0..members::HELD_MAX {
        coalescer.push(
            Time::ZERO,
            member_event("member-reap", &format!("m{number:05}"), ""),
        );
    }
    assert_eq!(
        shown(&polled(&mut coalescer, Time::ZERO))[0].1.len(),
        members::HELD_MAX
    );
    assert_eq!(coalescer.members.as_ref().unwrap().1.remembered(), 0);

    for ltime in 0..user::HELD_MAX as u64 {
        coalescer.push(Time::ZERO, user(7, "deploy", &ltime.to_string(), true));
    }
    assert_eq!(polled(&mut coalescer, Time::ZERO).len(), user::HELD_MAX);
    assert_eq!(coalescer.poll_timeout(), Time::NEVER);
}
