//! The command line against a mock agent: rejections, unusual members, and dropped connections.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::support::fake_agent::{Reply, agent, ask, member, with_members};
use crate::support::{check_stderr, goldens, tell_compat, thane};
use thane::access::{NewToken, OperatorKey, Snapshot};
use thane_wire::rpc::{
    EventName, ListOperatorRecords, MemberEvent, OperatorRecordPage, QueryEvent, QueryRecord,
    QueryRecordKind, ReadTokenClock, Record, Request, ResponseBody, UserEvent,
};

#[test]
fn tokens_and_addresses_are_used_as_recorded() {
    let ipv6: Vec<u8> = [0; 15].into_iter().chain([1]).collect();
    let guarded = agent("sesame", with_members(&[member("alpha", &[127, 0, 0, 1])]));
    let open = agent("", with_members(&[member("six", &ipv6)]));
    let recorded = goldens(include_str!("../../goldens/cli_answers.json"));
    for golden in &recorded {
        let name = &golden.name;
        let address = if name.contains("ipv6") {
            &open
        } else {
            &guarded
        };
        let mut env = golden.env.clone();
        env.insert("SERF_RPC_ADDR".to_owned(), address.clone());
        let answer = thane(&golden.argv[1..], &env);
        assert_eq!(
            answer.exit_code,
            Some(golden.exit_code),
            "{name}: {answer:?}"
        );
        assert_eq!(answer.stdout, golden.stdout, "{name}");
        check_stderr(&answer, golden);
    }
    tell_compat("tokens and addresses", recorded.len(), 0);
}

#[test]
fn a_role_filter_warns_without_spoiling_json() {
    let address = agent("", with_members(&[]));
    let warning = "Deprecation warning: 'Role' has been replaced with 'Tags'\n";
    let text = ask(&address, &["members", "-role=db"]);
    assert_eq!(
        (text.stdout, text.stderr),
        (format!("{warning}\n"), String::new())
    );
    let json = ask(&address, &["members", "-role=db", "-format=json"]);
    assert_eq!(
        (json.stdout.as_str(), json.stderr.as_str()),
        ("{\n  \"members\": null\n}\n", warning)
    );
}

#[test]
fn a_force_leave_reports_whether_the_agent_knows_the_name() {
    let address = agent("", with_members(&[member("alpha", &[127, 0, 0, 1])]));
    let quiet = ask(&address, &["force-leave", "alpha"]);
    assert_eq!(
        (
            quiet.exit_code,
            quiet.stdout.as_str(),
            quiet.stderr.as_str()
        ),
        (Some(0), "", "")
    );
    let told = ask(&address, &["force-leave", "-prune", "alhpa"]);
    assert_eq!((told.exit_code, told.stdout.as_str()), (Some(0), ""));
    assert_eq!(
        told.stderr,
        "The agent has no member named \"alhpa\"; 'thane members' lists the names. If the agent \
         knew that member before a restart, it has stopped looking for it.\n"
    );
    for (name, known) in [("alpha", true), ("alhpa", false)] {
        let answer = ask(&address, &["force-leave", "-format=json", name]);
        assert_eq!(
            (answer.exit_code, answer.stderr.as_str()),
            (Some(0), ""),
            "{answer:?}"
        );
        let document: serde_json::Value = serde_json::from_str(&answer.stdout).unwrap();
        assert_eq!(document["known"], known, "{answer:?}");
    }
}

/// Serf silently ignores these arguments. The output that scripts see is unchanged.
#[test]
fn words_that_no_flag_takes_are_named() {
    let address = agent("", with_members(&[member("web-1", &[10, 0, 0, 1])]));
    for (arguments, stdout, stderr) in [
        (
            &["tags", "-set", "a=1", "b=2"][..],
            "Successfully updated agent tags\n",
            "Not used: b=2; each tag needs a separate flag, as in -set b=2.\n",
        ),
        (
            &["members", "web-2", "-status=left"],
            "web-1  10.0.0.1:7946  alive  \n",
            "Not used: web-2 -status=left; to list one member, write -name=web-2.\n",
        ),
    ] {
        let answer = ask(&address, arguments);
        assert_eq!(
            (
                answer.exit_code,
                answer.stdout.trim_end(),
                answer.stderr.as_str()
            ),
            (Some(0), stdout.trim_end(), stderr),
            "{arguments:?}"
        );
    }
}

/// Serf makes the contacted agent leave, regardless of the name.
#[test]
fn a_leave_with_a_name_removes_no_member() {
    let address = agent("", |seq, request| match request {
        Request::Leave => panic!("the command made the agent leave"),
        _ => Reply::new(seq, "", None),
    });
    let answer = ask(&address, &["leave", "web-2"]);
    assert!(
        answer.exit_code == Some(1) && answer.stdout.starts_with("No member has left: "),
        "{answer:?}"
    );
    assert!(
        answer.stderr.contains("-rpc-addr=") && answer.stderr.contains("force-leave web-2"),
        "{answer:?}"
    );
}

#[test]
fn a_join_reports_how_many_addresses_were_not_reached() {
    let address = agent("", |seq, request| match request {
        Request::Join { .. } => Reply::new(seq, "", Some(ResponseBody::Join { contacted: 2 })),
        _ => Reply::new(seq, "", None),
    });
    let told = ask(&address, &["join", "a", "b", "c"]);
    assert_eq!(
        told.stdout,
        "Successfully joined cluster by contacting 2 nodes.\n"
    );
    assert_eq!(
        (told.exit_code, told.stderr.as_str()),
        (
            Some(0),
            "Could not reach 1 of the 3 addresses. Run 'thane join' with each address separately \
             to see why.\n"
        )
    );
    // A name may resolve to several nodes.
    assert_eq!(ask(&address, &["join", "a"]).stderr, "");
    let json = ask(&address, &["join", "-format=json", "a", "b", "c"]);
    assert_eq!(
        (json.stdout.as_str(), json.stderr.as_str()),
        ("{\n  \"asked\": 3,\n  \"contacted\": 2\n}\n", "")
    );
}

#[test]
fn members_are_sorted_and_a_bar_in_a_tag_stays_where_it_is() {
    let mut odd = member("odd", &[10, 0, 0, 1]);
    odd.tags = [
        ("q".to_owned(), " sp ".to_owned()),
        ("p".to_owned(), "x|y".to_owned()),
    ]
    .into();
    let address = agent(
        "",
        with_members(&[odd, member("nameless", &[1]), member("a", &[10, 0, 0, 20])]),
    );
    let answer = ask(&address, &["members"]);
    assert_eq!(
        answer.stdout,
        "a         10.0.0.20:7946  alive  \nnameless  <nil>:7946      alive  \nodd       \
         10.0.0.1:7946   alive  p=x|y,q= sp\n"
    );
}

#[test]
fn a_monitor_prints_events_and_the_agents_exit_as_recorded() {
    let mut changed = member("alpha", &[127, 0, 0, 1]);
    changed.tags = [("k".to_owned(), "v".to_owned())].into();
    let records = [
        Record::Log(
            "2026/11/21 19:39:05 [INFO] agent.ipc: Accepted client: 127.0.0.1:37586".to_owned(),
        ),
        Record::User(UserEvent {
            ltime: 1,
            name: "deploy".to_owned(),
            payload: Some(b"hi".to_vec()),
            coalesce: false,
        }),
        Record::Query(QueryEvent {
            id: 1,
            ltime: 13,
            name: "q1".to_owned(),
            payload: None,
        }),
        Record::Members(MemberEvent {
            event: EventName::MemberUpdate,
            members: vec![changed],
            by: None,
        }),
    ];
    let address = agent("", move |seq, request| {
        let mut reply = Reply::new(seq, "", None);
        if let Request::Monitor { log_level } = request {
            assert_eq!(log_level, "debug");
            for record in &records {
                record.encode(seq, &mut reply.bytes);
            }
            reply.hangs_up = true;
        }
        reply
    });
    let answer = ask(&address, &["monitor", "-log-level=debug"]);
    let expected = r#"2026/11/21 19:39:05 [INFO] agent.ipc: Accepted client: 127.0.0.1:37586
Event Info:
	Coalesce: false
	Event: "user"
	LTime: 1
	Name: "deploy"
	Payload: []byte{0x68, 0x69}
Event Info:
	Event: "query"
	ID: 1
	LTime: 13
	Name: "q1"
	Payload: <nil>
Event Info:
	Event: "member-update"
	Members: []interface {}{map[interface {}]interface {}{"Addr":[]uint8{0x7f, 0x0, 0x0, 0x1}, "DelegateCur":5, "DelegateMax":5, "DelegateMin":2, "Name":"alpha", "Port":0x1f0a, "ProtocolCur":2, "ProtocolMax":5, "ProtocolMin":1, "Status":"alive", "Tags":map[interface {}]interface {}{"k":"v"}}}

Remote side ended the monitor! This usually means that the
remote side has exited or crashed.
"#;
    assert_eq!(answer.stdout, expected);
    assert_eq!((answer.exit_code, answer.stderr.as_str()), (Some(1), ""));
}

#[test]
fn a_closed_connection_is_reported() {
    let address = agent("", |seq, _request| Reply {
        hangs_up: true,
        ..Reply::new(seq, "too late", None)
    });
    let silent = agent("", |_seq, _request| Reply {
        hangs_up: true,
        ..Reply::default()
    });
    assert_eq!(
        ask(&address, &["event", "deploy"]).stdout,
        "Error sending event: too late\n"
    );
    let answer = ask(&silent, &["members", "-name=["]);
    assert_eq!(
        (answer.stdout.as_str(), answer.exit_code),
        ("Error retrieving members: client closed\n", Some(1))
    );
}

/// Two of three members respond to a query. The third does not, so the query runs for an hour
/// unless `over` is set.
fn two_answers(over: bool) -> String {
    agent("", move |seq, request| {
        let mut reply = Reply::new(seq, "", None);
        if let Request::Query(query) = request {
            assert!(
                query.end_when_answered,
                "the agent should end the query once all members have responded"
            );
            let mut add = |kind, from: &str, payload: Option<&[u8]>| {
                let record = QueryRecord {
                    kind,
                    from: from.to_owned(),
                    payload: payload.map(<[u8]>::to_vec),
                };
                Record::Result(record).encode(seq, &mut reply.bytes);
            };
            for name in ["alpha", "beta"] {
                add(QueryRecordKind::Ack, name, None);
                add(QueryRecordKind::Response, name, Some(name.as_bytes()));
            }
            if over {
                add(QueryRecordKind::Done, "", None);
            }
        }
        reply
    })
}

#[test]
fn a_query_warns_of_an_invalid_expression() {
    let address = two_answers(true);
    let valid = ask(&address, &["query", "-tag=role=web.*", "load"]);
    assert_eq!(valid.stderr, "");
    let invalid = ask(&address, &["query", "-tag=role=*web", "load"]);
    assert_eq!(invalid.exit_code, Some(0));
    assert!(
        invalid.stderr.contains(r#"invalid expression "*web""#),
        "{invalid:?}"
    );
}

#[test]
fn sf_509_a_query_ends_with_the_first_answers_or_with_a_quorum() {
    let going_on = two_answers(false);
    for (flags, responses) in [
        (&["-first=1"][..], 1),
        (&["-first=2"], 2),
        (&["-quorum=1"], 1),
        (&["-quorum=2"], 2),
        (&["-first=1", "-quorum=2"], 2),
    ] {
        let answer = ask(&going_on, &[&["query"], flags, &["load"]].concat());
        assert_eq!(
            (answer.exit_code, answer.stderr.as_str()),
            (Some(0), ""),
            "{flags:?}: {answer:?}"
        );
        assert!(
            answer
                .stdout
                .ends_with(&format!("Total Responses: {responses}\n")),
            "{flags:?}: {answer:?}"
        );
        let answer = ask(
            &going_on,
            &[&["query", "-format=json"], flags, &["load"]].concat(),
        );
        let document: serde_json::Value = serde_json::from_str(&answer.stdout).unwrap();
        assert_eq!(
            document["Responses"].as_object().unwrap().len(),
            responses,
            "{flags:?}"
        );
    }
}

#[test]
fn sf_509_a_missed_quorum_fails_but_prints_all_responses() {
    let over = two_answers(true);
    for (flags, exit_code, stderr) in [
        (&["-first=3"][..], 0, ""),
        (&["-quorum=2"], 0, ""),
        (
            &["-quorum=3"],
            1,
            "Quorum not reached: 2 of 3 members responded.\n",
        ),
        (
            &["-first=1", "-quorum=3"],
            1,
            "Quorum not reached: 2 of 3 members responded.\n",
        ),
    ] {
        let answer = ask(&over, &[&["query"], flags, &["load"]].concat());
        assert_eq!(
            (answer.exit_code, answer.stderr.as_str()),
            (Some(exit_code), stderr),
            "{flags:?}: {answer:?}"
        );
        assert!(
            answer
                .stdout
                .ends_with("Total Acks: 2\nTotal Responses: 2\n"),
            "{flags:?}: {answer:?}"
        );
    }
}

#[test]
fn the_agents_clock_decides_which_tokens_are_listed_as_expired() {
    const DAY: Duration = Duration::from_hours(24);
    let key = OperatorKey::generate().unwrap();
    let known = Snapshot::new(vec![key.public_key()], Vec::new());
    let mut token = NewToken::generate("web", ["discovery"]).unwrap();
    token.ttl = Some(DAY / 2);

    let now = SystemTime::now();
    for (case, created, agent_time, is_expired) in [
        ("client ahead", now - DAY, now - DAY, false),
        ("client behind", now, now + DAY, true),
    ] {
        let record = key.create_token(&known, &token, created).unwrap();
        let page = OperatorRecordPage {
            keys: vec![key.public_key().to_string()],
            records: vec![record.as_bytes().to_vec()],
            ..OperatorRecordPage::default()
        };
        let address = agent("", move |seq, request| match request.command().name() {
            "operator-records" => Reply::to::<ListOperatorRecords>(seq, &page),
            "token-clock" => {
                let elapsed = agent_time.duration_since(UNIX_EPOCH).unwrap();
                Reply::to::<ReadTokenClock>(seq, &(elapsed.as_millis() as u64))
            }
            _ => Reply {
                hangs_up: true,
                ..Reply::new(seq, "Unsupported command", None)
            },
        });

        let listed = ask(&address, &["acl", "list"]);
        assert_eq!(listed.exit_code, Some(0), "{case}: {listed:?}");
        assert_eq!(
            listed.stdout.contains("expired"),
            is_expired,
            "{case}: {listed:?}"
        );
    }
}

#[test]
fn tokens_are_not_listed_if_the_agent_fails_to_report_its_clock() {
    let address = agent("", |seq, request| match request.command().name() {
        "operator-records" => Reply::to::<ListOperatorRecords>(seq, &OperatorRecordPage::default()),
        _ => Reply {
            hangs_up: true,
            ..Reply::new(seq, "the agent is stopping", None)
        },
    });

    let listed = ask(&address, &["acl", "list"]);
    assert_eq!(listed.exit_code, Some(1), "{listed:?}");
    assert!(
        format!("{listed:?}").contains("reading the agent's clock"),
        "{listed:?}"
    );
}
