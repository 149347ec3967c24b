//! User events and member events in both directions, as handlers and `monitor` see them.

use crate::harness::{Agent, BOTH, Cluster, Kind, Profile, Recorded, with_cluster};
use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt,
};

/// Starts a Thane agent and a Serf agent in one cluster, both recording all their events.
fn recording_pair(cluster: &Cluster) -> [Agent; 2] {
    let [thane, serf] = BOTH.map(|kind| cluster.agent(kind).recording("*").start());
    serf.join(&thane);
    cluster.wait_until_all_alive(&[&thane, &serf]);
    [thane, serf]
}

fn user_events(agent: &Agent) -> Vec<Recorded> {
    agent
        .recorded()
        .into_iter()
        .filter(|record| record.event() == "user")
        .collect()
}

/// Name and input of each user event that `agent` has recorded.
fn names_and_inputs(agent: &Agent) -> Vec<(String, Vec<u8>)> {
    let events = user_events(agent).into_iter();
    events
        .map(|event| (event.variable("SERF_USER_EVENT").to_owned(), event.input))
        .collect()
}

/// Formats an event about this member like [`member_events`].
fn member_event(word: &str, member: &Agent) -> String {
    format!("member-{word} {} {}", member.name(), member.ip())
}

/// Every member of every recorded event, as `EVENT NAME IP`.
fn member_events(agent: &Agent) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    for record in agent
        .recorded()
        .iter()
        .filter(|record| record.event().starts_with("member-"))
    {
        for line in record.lines() {
            let fields: Vec<_> = line.split('\t').collect();
            assert_eq!(fields.len(), 4, "a member line has four fields: {line:?}");
            seen.insert(format!("{} {} {}", record.event(), fields[0], fields[1]));
        }
    }
    seen
}

#[test]
fn a_user_event_sent_anywhere_reaches_every_handler_once_with_its_bytes() {
    with_cluster(Profile::Local, |cluster| {
        let agents = recording_pair(cluster);
        let payload = OsStr::from_bytes(b"line one\nline two \xff\xfe \x01 $HOME `x`");
        let mut expected = Vec::new();
        for sender in &agents {
            for program in BOTH {
                let name = format!("deploy-{}-{}", sender.name(), program.word());
                let arguments = [OsStr::new("event"), OsStr::new(&name), payload];
                let answer = sender.cli(program, &arguments).succeeded();
                assert_eq!(
                    answer.stdout,
                    format!("Event '{name}' dispatched! Coalescing enabled: true\n")
                );
                // A handler's input ends with a newline, which is added if necessary.
                let mut input = payload.as_bytes().to_vec();
                input.push(b'\n');
                expected.push((name, input));
                for agent in &agents {
                    cluster.wait_for("the event to be handled", || {
                        let seen = names_and_inputs(agent);
                        if seen == expected {
                            Ok(())
                        } else {
                            Err(format!("{} saw {seen:?}", agent.name()))
                        }
                    });
                }
            }
        }
    });
}

#[test]
fn handlers_of_both_kinds_get_the_same_variables() {
    with_cluster(Profile::Local, |cluster| {
        let [thane, serf] = BOTH.map(|kind| {
            let launch = cluster
                .agent(kind)
                .tag("role", "web")
                .tag("data-center", "east 1");
            launch.recording("user").start()
        });
        serf.join(&thane);
        cluster.wait_until_all_alive(&[&thane, &serf]);
        thane
            .own_cli(&["event", "-coalesce=false", "first"])
            .succeeded();
        let seen = [&thane, &serf].map(|agent| {
            cluster.wait_for("one event", || {
                let events = user_events(agent);
                if events.len() == 1 {
                    Ok(events[0].clone())
                } else {
                    Err(format!("{events:?}"))
                }
            })
        });
        for (agent, event) in [&thane, &serf].into_iter().zip(&seen) {
            assert_eq!(event.variable("SERF_SELF_NAME"), agent.name());
            assert_eq!(event.input, b"", "an event without payload has no input");
            for (variable, value) in [
                ("SERF_EVENT", "user"),
                ("SERF_USER_EVENT", "first"),
                ("SERF_USER_LTIME", "1"),
                ("SERF_SELF_ROLE", "web"),
                ("SERF_TAG_ROLE", "web"),
                ("SERF_TAG_DATA_CENTER", "east 1"),
            ] {
                assert_eq!(
                    event.variable(variable),
                    value,
                    "{variable} for {}",
                    agent.name()
                );
            }
        }
        let names = seen.map(|event| event.variables.into_keys().collect::<Vec<_>>());
        assert_eq!(names[0], names[1], "both kinds set the same variables");
    });
}

#[test]
fn the_lamport_time_of_events_grows_across_both_kinds() {
    with_cluster(Profile::Local, |cluster| {
        let agents = recording_pair(cluster);
        for n in 0..6 {
            agents[n % 2]
                .own_cli(&["event", "-coalesce=false", &format!("tick-{n}")])
                .succeeded();
            for agent in &agents {
                cluster.wait_for("the tick", || {
                    let count = user_events(agent).len();
                    if count == n + 1 {
                        Ok(())
                    } else {
                        Err(format!("{count} events at {}", agent.name()))
                    }
                });
            }
        }
        for agent in &agents {
            let times: Vec<u64> = user_events(agent)
                .iter()
                .map(|event| event.variable("SERF_USER_LTIME").parse().expect("a number"))
                .collect();
            assert_eq!(times, [1, 2, 3, 4, 5, 6], "as {} saw it", agent.name());
        }
    });
}

#[test]
fn every_member_of_a_mixed_cluster_gets_each_event_exactly_once() {
    with_cluster(Profile::Lan, |cluster| {
        let seed = cluster.agent(Kind::Thane).recording("user").start();
        let mut agents = vec![seed.clone()];
        agents.extend((1..6).map(|n| {
            cluster
                .agent(BOTH[n % 2])
                .recording("user")
                .joining(&seed)
                .start()
        }));
        cluster.wait_until_all_alive(&agents.iter().collect::<Vec<_>>());
        let mut expected = BTreeSet::new();
        for (n, sender) in agents.iter().enumerate() {
            let name = format!("event-{n}");
            sender
                .own_cli(&["event", "-coalesce=false", &name, &format!("payload {n}")])
                .succeeded();
            expected.insert((name, format!("payload {n}\n").into_bytes()));
        }
        for agent in &agents {
            cluster.wait_for("all events", || {
                let seen: BTreeSet<_> = names_and_inputs(agent).into_iter().collect();
                if seen == expected {
                    Ok(())
                } else {
                    Err(format!("{} saw {seen:?}", agent.name()))
                }
            });
        }
        // Send one more event as a marker. Once it has arrived everywhere, any duplicate of the
        // earlier events would have arrived too.
        seed.own_cli(&["event", "-coalesce=false", "marker"])
            .succeeded();
        for agent in &agents {
            cluster.wait_for("the marker", || {
                let seen = names_and_inputs(agent);
                if seen.iter().any(|(name, _)| name == "marker") {
                    Ok(())
                } else {
                    Err(format!("{seen:?}"))
                }
            });
            let seen = names_and_inputs(agent);
            assert_eq!(
                seen.len(),
                expected.len() + 1,
                "{} saw {seen:?}",
                agent.name()
            );
        }
    });
}

#[test]
fn monitor_of_either_program_shows_the_event_on_either_kind() {
    with_cluster(Profile::Local, |cluster| {
        let agents = recording_pair(cluster);
        let mut monitors = Vec::new();
        for agent in &agents {
            for program in BOTH {
                monitors.push((agent, program, cluster.monitor(program, agent)));
            }
        }
        for (n, sender) in agents.iter().enumerate() {
            let name = format!("deploy-{n}");
            sender
                .own_cli(&["event", "-coalesce=false", &name, "hi\n"])
                .succeeded();
            for (agent, program, monitor) in &monitors {
                let fields = cluster.wait_for("the event in the monitor", || {
                    let events = monitor.events();
                    let wanted = format!("{name:?}");
                    let found = events
                        .into_iter()
                        .find(|fields| fields.get("Name") == Some(&wanted));
                    found.ok_or_else(|| {
                        format!(
                            "{} of {}:\n{}",
                            program.word(),
                            agent.name(),
                            monitor.text()
                        )
                    })
                });
                let expected = [
                    ("Coalesce", "false".to_owned()),
                    ("Event", "\"user\"".to_owned()),
                    ("LTime", (n + 1).to_string()),
                    ("Name", format!("{name:?}")),
                    ("Payload", "[]byte{0x68, 0x69, 0xa}".to_owned()),
                ];
                let expected = expected.map(|(key, value)| (key.to_owned(), value)).into();
                assert_eq!(fields, expected, "{} of {}", program.word(), agent.name());
            }
        }
    });
}

#[test]
fn handlers_of_both_kinds_see_members_join_change_leave_and_fail() {
    with_cluster(Profile::Local, |cluster| {
        cluster.tolerate_lost_members();
        let watchers = recording_pair(cluster);
        let mut expected = BTreeSet::new();
        for agent in &watchers {
            expected.insert(member_event("join", agent));
        }
        // Additional events that a Serf agent may see.
        let mut excused = BTreeSet::new();
        let wait = |expected: &BTreeSet<String>, excused: &BTreeSet<String>| {
            for agent in &watchers {
                cluster.wait_for("the member events", || {
                    let mut seen = member_events(agent);
                    if agent.kind() == Kind::Serf {
                        seen.retain(|event| !excused.contains(event));
                    }
                    if seen == *expected {
                        Ok(())
                    } else {
                        Err(format!("{} saw {seen:#?}", agent.name()))
                    }
                });
            }
        };
        wait(&expected, &excused);
        for kind in BOTH {
            let leaver = cluster.agent(kind).joining(&watchers[0]).start();
            let crasher = cluster.agent(kind).joining(&watchers[1]).start();
            for agent in [&leaver, &crasher] {
                expected.insert(member_event("join", agent));
            }
            wait(&expected, &excused);
            leaver.own_cli(&["tags", "-set", "a=b"]).succeeded();
            expected.insert(member_event("update", &leaver));
            wait(&expected, &excused);
            leaver.own_cli(&["leave"]).succeeded();
            assert_eq!(leaver.wait_for_end(), Some(0));
            expected.insert(member_event("leave", &leaver));
            if kind == Kind::Serf {
                // Serf gossips the leave intent and the leave message separately. In a cluster this
                // small, this profile sends each only twice. A Serf agent that gets the leave
                // message first reports a failure before the leave.
                excused.insert(member_event("failed", &leaver));
            }
            wait(&expected, &excused);
            crasher.kill();
            expected.insert(member_event("failed", &crasher));
            wait(&expected, &excused);
        }
    });
}

#[test]
fn a_handlers_member_line_has_name_address_role_and_tags() {
    with_cluster(Profile::Local, |cluster| {
        for kind in BOTH {
            let watcher = cluster.agent(kind).recording("member-join").start();
            let member = cluster
                .agent(kind.other())
                .tag("role", "db")
                .tag("note", "a\tb");
            let member = member.joining(&watcher).start();
            let line = cluster.wait_for("the member's line", || {
                let lines: Vec<_> = watcher
                    .recorded()
                    .iter()
                    .flat_map(Recorded::lines)
                    .collect();
                let found = lines
                    .iter()
                    .find(|line| line.starts_with(member.name()))
                    .cloned();
                found.ok_or_else(|| format!("{lines:?}"))
            });
            let start = format!("{}\t{}\tdb\t", member.name(), member.ip());
            let tags = line
                .strip_prefix(&start)
                .unwrap_or_else(|| panic!("{line:?} begins with {start:?}"));
            let tags: BTreeSet<_> = tags.split(',').collect();
            assert_eq!(
                tags,
                BTreeSet::from(["role=db", "note=a\\tb"]),
                "a tab in a tag is escaped"
            );
        }
    });
}

#[test]
fn handlers_are_chosen_by_their_filters() {
    with_cluster(Profile::Local, |cluster| {
        let filter = "member-join,user:deploy";
        let [thane, serf] = BOTH.map(|kind| cluster.agent(kind).recording(filter).start());
        serf.join(&thane);
        cluster.wait_until_all_alive(&[&thane, &serf]);
        thane
            .own_cli(&["event", "-coalesce=false", "other"])
            .succeeded();
        serf.own_cli(&["event", "-coalesce=false", "deploy", "now"])
            .succeeded();
        thane
            .own_cli(&["event", "-coalesce=false", "deploy", "again"])
            .succeeded();
        for agent in [&thane, &serf] {
            cluster.wait_for("both events", || {
                let seen = names_and_inputs(agent);
                let inputs: BTreeSet<_> = seen.iter().map(|(_, input)| input.as_slice()).collect();
                let all = inputs == BTreeSet::from([&b"now\n"[..], b"again\n"]);
                if all {
                    Ok(())
                } else {
                    Err(format!("{} saw {seen:?}", agent.name()))
                }
            });
            assert!(
                names_and_inputs(agent)
                    .iter()
                    .all(|(name, _)| name == "deploy")
            );
            let joins = member_events(agent);
            assert!(
                joins.iter().all(|event| event.starts_with("member-join ")),
                "{joins:?}"
            );
        }
    });
}

#[test]
fn events_too_large_for_a_packet_are_rejected_and_not_sent() {
    with_cluster(Profile::Local, |cluster| {
        cluster.tolerate(
            "[WARN] agent: failed to send user event: user event exceeds configured limit",
        );
        let agents = recording_pair(cluster);
        let too_large = "x".repeat(600);
        for agent in &agents {
            for program in BOTH {
                let answer = agent.cli(program, &["event", "large", &too_large]);
                answer.refused(
                    "Error sending event: user event exceeds configured limit of 512 bytes",
                );
            }
        }
        let name = OsString::from("fits");
        agents[0]
            .own_cli(&[OsStr::new("event"), &name, OsStr::new(&"y".repeat(440))])
            .succeeded();
        for agent in &agents {
            cluster.wait_for("the event that fits", || {
                let seen = names_and_inputs(agent);
                if seen.is_empty() {
                    Err("no event yet".to_owned())
                } else {
                    Ok(())
                }
            });
            let seen = names_and_inputs(agent);
            assert_eq!(seen.len(), 1, "{seen:?}");
            assert_eq!(seen[0].1.len(), 441);
        }
    });
}

#[test]
fn earlier_events_are_replayed_only_on_request() {
    with_cluster(Profile::Local, |cluster| {
        for seed_kind in BOTH {
            let seed = cluster.agent(seed_kind).recording("user").start();
            seed.own_cli(&["event", "-coalesce=false", "early", "bird"])
                .succeeded();
            let curious = cluster.agent(seed_kind.other()).recording("user").start();
            let modern = cluster.agent(seed_kind.other()).recording("user").start();
            curious.join_by(curious.kind(), &["-replay", &seed.gossip_address()]);
            // A member that joins would receive any event that is still being gossiped.
            for teller in [&seed, &curious] {
                cluster.wait_for("the event to be delivered", || {
                    let info = teller.own_cli(&["info"]).stdout;
                    if info.contains("event_queue = 0") {
                        Ok(())
                    } else {
                        Err(info)
                    }
                });
            }
            modern.join(&seed);
            cluster.wait_until_all_alive(&[&seed, &curious, &modern]);
            seed.own_cli(&["event", "-coalesce=false", "late"])
                .succeeded();
            let wait = |agent: &Agent, expected: &[&str]| {
                cluster.wait_for("the events", || {
                    let seen: Vec<_> = names_and_inputs(agent)
                        .into_iter()
                        .map(|(name, _)| name)
                        .collect();
                    if seen == expected {
                        Ok(())
                    } else {
                        Err(format!("{} saw {seen:?}", agent.name()))
                    }
                });
            };
            wait(&curious, &["early", "late"]);
            wait(&modern, &["late"]);
        }
    });
}
