//! The unreachable mark of a real agent whose packets are dropped.

use std::process::Command;
use std::time::Instant;

use thane::MemberFilter;
use thane_api::client::Client;
use thane_api::doctor::WireForm as _;
use thane_api::doctor::diagnosis::Diagnosis;
use thane_test_support::{skip, wait_until};
use thane_wire::rpc::{Diagnose, EventName, Explain, Record};

use crate::handlers::Scratch;
use crate::own_host::OwnHost;
use crate::support::{Agent, DEADLINE};

const THANE: &str = env!("CARGO_BIN_EXE_thane");
const SILENCE: &str = "add table ip test; add chain ip test input { type filter hook input priority 0; }; add rule \
     ip test input ip daddr 127.0.0.3 drop; add rule ip test input ip saddr 127.0.0.3 drop";

fn flags(number: u8, socket: &Scratch) -> Vec<String> {
    let flags = format!(
        "agent -node=n{number} -bind=127.0.0.{number} -retry-join=127.0.0.1 -retry-interval=1s"
    );
    flags
        .split(' ')
        .map(String::from)
        .chain([format!("-rpc-addr=unix://{}", socket.path())])
        .collect()
}

fn connect(agent: &Agent, socket: &Scratch) -> Client {
    agent.wait_for("EventMemberJoin: n3");
    Client::connect(&format!("unix://{}", socket.path()), "").unwrap()
}

fn next_event(client: &mut Client) -> EventName {
    match client.next_record(Some(Instant::now() + DEADLINE)).unwrap() {
        Some(Record::Members(record)) => record.event,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_mark_reaches_only_those_who_ask_for_it() {
    let has_nft = Command::new("nft").arg("--version").output().is_ok();
    let Some(host) = OwnHost::possible().filter(|_| has_nft) else {
        skip("network namespaces and `nft` are required");
        return;
    };
    let sockets = [Scratch::new(), Scratch::new(), Scratch::new()];
    let named = Scratch::new();
    let all = Scratch::new();
    let mut first = flags(1, &sockets[0]);
    first.push(format!(
        "-event-handler=member-unreachable,member-reachable=echo $SERF_EVENT $(cut -f1) >> {}",
        named.path()
    ));
    first.push(format!("-event-handler=echo $SERF_EVENT >> {}", all.path()));
    let first = Agent::run(host.start("", THANE, &first));
    first.wait_for("EventMemberJoin: n1");
    let [_second, third] = [2, 3].map(|number| {
        let mut command = host.beside(first.id(), THANE);
        command.args(flags(number, &sockets[usize::from(number) - 1]));
        Agent::run(command)
    });
    let mut victim = connect(&third, &sockets[2]);
    wait_until("two observers of n3", || {
        let diagnosis = Diagnosis::from_wire(victim.call(&Diagnose).unwrap());
        diagnosis.observers.len() >= 2
    });
    let mut client = connect(&first, &sockets[0]);
    client
        .stream("member-unreachable,member-reachable")
        .unwrap();
    assert!(
        client
            .member_list(&MemberFilter::default())
            .unwrap()
            .unreachable
            .is_empty()
    );

    // Its outgoing connections come from 127.0.0.1, so the rules alone would not silence it.
    third.signal("STOP");
    assert!(
        host.beside(first.id(), "nft")
            .arg(SILENCE)
            .status()
            .unwrap()
            .success()
    );
    assert_eq!(next_event(&mut client), EventName::MemberUnreachable);
    // On a slow machine, the member may have failed in the meantime.
    let list = client
        .member_list(&MemberFilter {
            name: "n3".to_owned(),
            ..MemberFilter::default()
        })
        .unwrap();
    assert_eq!(
        list.unreachable.contains("n3"),
        list.members[0].status == "alive",
        "{list:?}"
    );
    let why = client
        .call(&Explain {
            node: "n3".to_owned(),
        })
        .unwrap();
    assert_eq!(
        why.unreachable_since_ns().is_some(),
        why.status == "alive",
        "{why:?}"
    );

    assert!(
        host.beside(first.id(), "nft")
            .arg("flush ruleset")
            .status()
            .unwrap()
            .success()
    );
    third.signal("CONT");
    assert_eq!(next_event(&mut client), EventName::MemberReachable);
    assert_eq!(
        named.wait_for("member-reachable n3"),
        "member-unreachable n3\nmember-reachable n3\n"
    );
    first.wait_for("EventMemberUnreachable: n3 127.0.0.3");
    client.event("marker", None, false).unwrap();
    assert!(!all.wait_for("user").contains("reachable"));
}
