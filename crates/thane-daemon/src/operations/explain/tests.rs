use std::time::Duration;

use thane::{ProbeFailure, Relay, Status};

use super::*;
use crate::events::event::tests::member;

fn member_names() -> MemberNames {
    MemberNames {
        own: "a".to_owned(),
        by_addr: BTreeMap::from([("10.0.0.2:7946".parse().unwrap(), "b".to_owned())]),
        by_ip: BTreeMap::from([
            ("10.0.0.2".parse().unwrap(), Some("b".to_owned())),
            ("10.0.0.9".parse().unwrap(), None),
        ]),
    }
}

fn evidence(state: State, cause: Cause) -> Evidence {
    Evidence {
        at: Time::ZERO,
        state,
        incarnation: 4,
        cause,
        health: 0,
        rtt: None,
    }
}

fn packet(from: &str) -> Path {
    Path::Packet(from.parse().unwrap())
}

/// After a refused connection, the relays are not asked to send nacks.
#[test]
fn relays_are_not_reported_as_silent_if_no_nack_was_requested() {
    let relay = |name: &str| Relay {
        name: name.into(),
        asked_to_nack: false,
        nacked: false,
    };
    let failure = ProbeFailure {
        sent: Time::ZERO,
        relays: vec![relay("c"), relay("d")],
        nacks: 0,
        tcp: TcpProbe::Refused,
        health: 0,
    };
    let it = evidence(State::Suspect, Cause::ProbeFailed(failure));
    assert_eq!(
        describe::sentence(&it, Some(State::Alive), &member_names()),
        "a's probe failed: no response to a UDP ping; no response through c and d; TCP was refused"
    );
}

#[test]
fn each_cause_has_a_sentence_and_a_kind() {
    let probe = |relays: usize, nacks: u32, tcp, health| {
        let relays: Vec<Relay> = ["c", "d", "e"][..relays]
            .iter()
            .zip(0..)
            .map(|(name, at)| Relay {
                name: (*name).into(),
                asked_to_nack: true,
                nacked: at < nacks,
            })
            .collect();
        Cause::ProbeFailed(ProbeFailure {
            sent: Time::ZERO,
            relays,
            nacks,
            tcp,
            health,
        })
    };
    let via = packet("10.0.0.2:7946");
    let expired = Cause::SuspicionExpired {
        accusers: vec!["a".into(), "b".into()],
        since: Time::ZERO,
        timeout: Duration::from_millis(4_200),
    };
    for (cause, before, state, kind_wanted, text) in [
        (
            Cause::Started,
            None,
            State::Alive,
            "started",
            "the agent started",
        ),
        (
            Cause::Announced {
                incarnation: 1,
                via: Path::PushPull("10.0.0.2:40000".parse().unwrap()),
            },
            None,
            State::Alive,
            "joined",
            "joined with incarnation 1, received in a state exchange with b (10.0.0.2:40000)",
        ),
        (
            Cause::Announced {
                incarnation: 5,
                via,
            },
            Some(State::Suspect),
            State::Alive,
            "refuted",
            "refuted the suspicion with incarnation 5, received in a packet from b (10.0.0.2:7946)",
        ),
        (
            Cause::Announced {
                incarnation: 5,
                via: packet("10.0.0.9:1"),
            },
            Some(State::Dead),
            State::Alive,
            "came-back",
            "came back with incarnation 5, received in a packet from 10.0.0.9:1",
        ),
        (
            Cause::Refuted {
                by: Some("b".into()),
                incarnation: 3,
                via,
            },
            Some(State::Alive),
            State::Alive,
            "refuted",
            "b accused it (this agent) with incarnation 3, received in a packet from b \
             (10.0.0.2:7946); it refuted with incarnation 4",
        ),
        (
            probe(3, 3, TcpProbe::Refused, 0),
            Some(State::Alive),
            State::Suspect,
            "probe-failed",
            "a's probe failed: no response to a UDP ping; c, d and e got no response to an \
             indirect probe either; TCP was refused",
        ),
        (
            probe(3, 1, TcpProbe::NoAnswer, 2),
            Some(State::Alive),
            State::Suspect,
            "probe-failed",
            "a's probe failed: no response to a UDP ping; c got no response to an indirect probe \
             either, and d and e did not respond to the request; no response over TCP; a's health \
             score was 2 at the time",
        ),
        (
            probe(0, 0, TcpProbe::NotTried, 0),
            Some(State::Alive),
            State::Suspect,
            "probe-failed",
            "a's probe failed: no response to a UDP ping; no other member was available to probe \
             it; TCP was not tried",
        ),
        (
            Cause::Accused {
                by: "b".into(),
                incarnation: 4,
                via,
            },
            Some(State::Suspect),
            State::Suspect,
            "accused",
            "b confirms the suspicion (incarnation 4), received in a packet from b (10.0.0.2:7946)",
        ),
        (
            expired,
            Some(State::Suspect),
            State::Dead,
            "suspicion-expired",
            "it did not refute within 4.2s, so a declared it failed; accused by a, b",
        ),
        (
            Cause::LeaveIntent { ltime: 7, via },
            Some(State::Dead),
            State::Dead,
            "leave-intent",
            "it was force-left (Lamport time 7; the message does not identify the sender), \
             received in a packet from b (10.0.0.2:7946)",
        ),
        (
            Cause::LeaveIntent { ltime: 7, via },
            Some(State::Alive),
            State::Alive,
            "leave-intent",
            "it is leaving or was force-left (Lamport time 7; the message does not say which), \
             received in a packet from b (10.0.0.2:7946)",
        ),
    ] {
        assert_eq!(kind(&cause, before), kind_wanted, "{cause:?}");
        assert_eq!(
            describe::sentence(&evidence(state, cause), before, &member_names()),
            text
        );
    }
}

#[test]
fn a_verdict_by_refusals_names_them_and_the_accusers() {
    let accusers = vec!["a".into(), "b".into(), "c".into()];
    let cause = Cause::Refused {
        refusals: 2,
        since: Time::ZERO,
        accusers,
    };
    assert_eq!(kind(&cause, Some(State::Suspect)), "connections-refused");
    let mut verdict = evidence(State::Dead, cause);
    verdict.at = Time::from_start(Duration::from_millis(275));
    assert_eq!(
        describe::sentence(&verdict, Some(State::Suspect), &member_names()),
        "it refused 2 connections within 275ms and did not respond to pings, so a declared it \
         failed; accused by a, b, c"
    );
}

#[test]
fn a_lossy_member_is_distinguished_from_a_dead_member() {
    let unsteady = evidence(
        State::Alive,
        Cause::Unsteady {
            by: vec!["c".into(), "d".into()],
        },
    );
    assert_eq!(kind(&unsteady.cause, Some(State::Alive)), "unsteady");
    assert_eq!(
        describe::sentence(&unsteady, Some(State::Alive), &member_names()),
        "it responds to few pings, so a considers it failed; reported by c, d"
    );
    let steady = evidence(
        State::Alive,
        Cause::Steady {
            after: Duration::from_secs(40),
        },
    );
    assert_eq!(kind(&steady.cause, Some(State::Alive)), "steady-again");
    assert_eq!(
        describe::sentence(&steady, Some(State::Alive), &member_names()),
        "it responds reliably again, after 40s of intermittent responses"
    );
    // The member is alive while it is marked failed for packet loss. If its process then exits, the
    // exit takes precedence.
    let mut member = member("b", "10.0.0.2", &[]);
    member.status = Status::Failed;
    let advice_for =
        |member: &Member, known: &[Evidence]| advice::advice(member, known, 0, "a").join(" ");
    let advice = advice_for(&member, std::slice::from_ref(&unsteady));
    assert!(
        advice.contains("b is running, but c, d reported that most pings"),
        "{advice}"
    );
    member.state = State::Dead;
    let refused = Cause::Refused {
        refusals: 2,
        since: Time::ZERO,
        accusers: vec!["a".into()],
    };
    let advice = advice_for(&member, &[unsteady, evidence(State::Dead, refused)]);
    assert!(
        advice.contains("nothing is listening") && !advice.contains("is running, but"),
        "{advice}"
    );
}

#[test]
fn times_are_reported_on_the_wall_clock() {
    let clock = Clock {
        node_now: Time::from_start(Duration::from_secs(10)),
        unix_now_ns: 1_000_000_000_000,
    };
    let at = |seconds| clock.unix_ns(Time::from_start(Duration::from_secs(seconds)));
    assert_eq!(
        (at(10), at(4), at(13)),
        (1_000_000_000_000, 994_000_000_000, 1_003_000_000_000)
    );
}

#[tokio::test]
async fn an_unknown_name_is_rejected_with_a_suggestion() {
    let node = thane::Node::builder()
        .name("web-1")
        .bind("127.0.0.1:0")
        .start()
        .await
        .unwrap();
    assert_eq!(
        explain(&node, "wbe-1").await.unwrap_err().message(),
        r#"no member is named "wbe-1"; did you mean "web-1"?"#
    );
    assert_eq!(
        explain(&node, "other").await.unwrap_err().message(),
        r#"no member is named "other""#
    );
    let why = explain(&node, "web-1").await.unwrap();
    assert_eq!(
        (
            why.status.as_str(),
            why.evidence[0].kind.as_str(),
            why.advice.len()
        ),
        ("alive", "started", 0)
    );
    node.shutdown().await;
}

#[test]
fn a_member_that_joined_from_another_address_is_suspected_of_being_behind_nat() {
    let source = Some("10.0.0.9".parse().unwrap());
    let accused = [evidence(
        State::Suspect,
        Cause::Accused {
            by: "b".into(),
            incarnation: 4,
            via: Path::Local,
        },
    )];
    let failed = Member {
        status: Status::Failed,
        ..member("c", "172.17.0.2", &[])
    };
    let advice = advice::behind_nat(&failed, &accused, source)
        .unwrap()
        .concat();
    assert!(
        advice.contains("joined from 10.0.0.9") && advice.contains("-advertise"),
        "{advice}"
    );
    assert_eq!(advice::behind_nat(&failed, &accused, None), None);
    assert_eq!(
        advice::behind_nat(&member("c", "172.17.0.2", &[]), &[], source),
        None,
        "it has not been probed yet"
    );
}

#[test]
fn a_death_notice_with_proof_keeps_its_kind() {
    let crashed = evidence(
        State::Dead,
        Cause::Crashed {
            by: "b".into(),
            incarnation: 4,
            via: Path::Local,
        },
    );
    let record = record(
        &crashed,
        Some(State::Alive),
        &member_names(),
        &Clock::at(Time::ZERO, 0),
    );
    assert_eq!(
        (record.kind.as_str(), record.by.concat().as_str()),
        ("declared-dead", "b")
    );
    let failed = Member {
        status: Status::Failed,
        state: State::Dead,
        ..member("c", "10.0.0.3", &[])
    };
    let advice = advice::advice(&failed, &[crashed], 0, "a").concat();
    assert!(advice.contains("was refused: the host is up"), "{advice}");
}

#[test]
fn the_mark_is_explained_until_it_ends() {
    let via = Path::Local;
    let mark = evidence(
        State::Alive,
        Cause::Silent {
            observers: vec!["a".into(), "b".into()],
            via,
        },
    );
    let accused = evidence(
        State::Suspect,
        Cause::Accused {
            by: "b".into(),
            incarnation: 4,
            via,
        },
    );
    let refuted = Evidence {
        incarnation: 5,
        ..evidence(
            State::Alive,
            Cause::Announced {
                incarnation: 5,
                via,
            },
        )
    };
    let dead = evidence(
        State::Dead,
        Cause::DeclaredDead {
            by: "b".into(),
            incarnation: 4,
            via,
        },
    );
    for (later, is_marked, advice) in [
        (None, true, "Its observers got no response"),
        (Some(accused), true, "Its observers got no response"),
        (Some(refuted), false, "c was unreachable for a short time"),
        (
            Some(evidence(State::Alive, Cause::MarkExpired)),
            false,
            "c was unreachable for a short time",
        ),
        (Some(dead), false, "Its observers got no response"),
    ] {
        let Evidence {
            state, incarnation, ..
        } = *later.as_ref().unwrap_or(&mark);
        let status = if state == State::Dead {
            Status::Failed
        } else {
            Status::Alive
        };
        let known = Known {
            agent: "a".to_owned(),
            clock: Clock::at(Time::ZERO, 7),
            members: vec![Member {
                status,
                state,
                incarnation,
                ..member("c", "10.0.0.3", &[])
            }],
            evidence: [mark.clone()].into_iter().chain(later).collect(),
            health: 0,
            answered: None,
            suspicion_ends: None,
            joined_from: None,
        };
        let why = known.explain("c").unwrap();
        assert_eq!(
            why.unreachable_since_ns(),
            is_marked.then_some(7),
            "{why:?}"
        );
        assert_eq!(
            (why.evidence[0].kind.as_str(), why.evidence[0].by.len()),
            ("silent", 2)
        );
        assert!(why.advice[0].starts_with(advice), "{why:?}");
        assert_eq!(
            why.advice.contains(&advice::WHILE_MARKED.to_owned()),
            is_marked
        );
    }
}
