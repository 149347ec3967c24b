//! Cells between real agents: commands, HTTP and DNS across them, and members that move.

use std::net::{TcpListener, UdpSocket};
use std::thread;

use serde_json::{Value, json};
use thane_test_support::wait_until;

use crate::handlers::Scratch;
use crate::support::commands::{try_command, wait_for_output};
use crate::support::http::fetch;
use crate::support::{Agent, DEADLINE, agent};
use crate::voters::Folders;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn succeeds(agent: &Agent, line: &str) -> String {
    let (is_done, text) = try_command(agent, &words(line));
    assert!(is_done, "{line}: {text}");
    text
}

fn fails(agent: &Agent, line: &str, reason: &str) {
    let (is_done, text) = try_command(agent, &words(line));
    assert!(!is_done && text.contains(reason), "{line}: {text}");
}

fn document(agent: &Agent, line: &str) -> Value {
    serde_json::from_str(&succeeds(agent, line)).unwrap()
}

fn wait_for(agent: &Agent, line: &str, wanted: &str) {
    wait_for_output(agent, &words(line), wanted);
}

#[test]
fn commands_run_in_other_cells_and_name_those_that_they_miss() {
    let handled = Scratch::new();
    let folders = Folders::new();
    let handler = format!(
        "-event-handler=user,shared:config/*=echo \"$SERF_EVENT $(cat)\" >> {}",
        handled.path()
    );
    let data = format!("-data-dir={}", folders.of("b"));
    let a = agent("a", None, &["-cell=eu"]);
    let flags = [
        "-cell=us",
        "-tag=role=db",
        &handler,
        "-event-handler=query=echo up",
        "-voters=b",
        &data,
    ];
    let mut b = agent("b", Some(&a), &flags);
    wait_for(&a, "cells", "2 cells");
    wait_for(&b, "cells", "2 cells");

    let found = document(&a, "members -all-cells -tag role=db -format=json");
    assert_eq!(
        (&found["members"][0]["cell"], &found["members"][1]),
        (&json!("us"), &Value::Null)
    );
    assert_eq!(succeeds(&a, "members").lines().count(), 1);
    assert!(
        succeeds(&a, "event -all-cells -coalesce=false deploy v42")
            .contains("\nus  Event 'deploy' dispatched")
    );
    assert!(succeeds(&a, "query -cell=us uptime").contains("us  Response from 'b': up\n"));
    assert_eq!(
        document(&a, "info -all-cells -format=json")[1]["agent"]["name"],
        "b"
    );
    succeeds(&a, "topics create -all-cells deploys");
    assert_eq!(
        document(&a, "publish -cell=us -format=json deploys v1")["cell"],
        "us"
    );
    succeeds(&a, "kv -cell=us put limit 100");
    assert_eq!(succeeds(&a, "kv get -cell=us -raw limit"), "100");
    fails(
        &a,
        "kv get -all-cells limit",
        "us  100\neu: There is no key",
    );
    assert_eq!(succeeds(&a, "lock -cell=us backup echo held"), "held\n");
    succeeds(&a, "kv -shared put config/color blue");
    assert_eq!(handled.wait_for("shared blue\n"), "user v42\nshared blue\n");
    assert_eq!(succeeds(&b, "kv -shared export").lines().count(), 1);

    fails(
        &a,
        &format!("join {}", b.address("Bind addr")),
        "b is in cell us and a is in cell eu",
    );
    fails(
        &a,
        "kv -shared put cells/us x",
        "is reserved for the directory",
    );
    fails(
        &a,
        &format!("kv -shared put long {}", "x".repeat(65_537)),
        "the limit is 65536",
    );
    fails(&a, "members -cell=mars", "no cell is named \"mars\"");
    fails(&a, "event -cell= deploy", "no cell is named \"\"");
    b.kill();
    fails(
        &a,
        "members -all-cells",
        "us: Error retrieving members: none of its contacts responds",
    );
    assert_eq!(
        document(&a, "cells -format=json")["cells"][1]["status"],
        "unreachable"
    );
    assert_eq!(
        try_command(&a, &["doctor", "-format=json"])
            .1
            .matches("refused the connection")
            .count(),
        1
    );

    // Without a seed and at another address, it finds the fleet by its disk, and gets what it has
    // missed.
    succeeds(&a, "kv -shared put config/color red");
    let (status, refusal) = Agent::spawn(&["-node=b", "-cell=us", "-fleet=test", &data]).wait();
    assert!(
        !status.success() && refusal.contains("shared keys of the fleet \"\""),
        "{refusal}"
    );
    let b = agent("b", None, &flags);
    wait_for(&b, "kv -shared get config/color", "red");
    wait_for(&a, "members -cell=us", "alive");
}

#[test]
fn an_agent_without_a_fleet_does_not_take_its_own_cell_for_all() {
    let a = agent("a", None, &["-cell=eu", "-fleet=test"]);
    let b = agent(
        "b",
        None,
        &[
            "-cell=eu",
            &format!("-retry-join={}", a.address("Bind addr")),
        ],
    );
    fails(&b, "event -all-cells deploy", "has not found its fleet");
    fails(&b, "doctor", "could not find its fleet");
    b.wait_for("a is in cell eu of fleet test and b is in cell eu;");
    let plain = agent("c", None, &[]);
    for line in ["cells", "members -all-cells", "kv -shared list"] {
        fails(&plain, line, "has no cell");
    }
}

#[test]
fn a_cluster_is_divided_while_it_runs() {
    let folders = Folders::new();
    let data = format!("-data-dir={}", folders.of("c"));
    let rest = agent("rest", None, &[]);
    let a = agent("a", Some(&rest), &["-cell=eu"]);
    let c = agent("c", Some(&rest), &[&data]);
    succeeds(&c, "kv put color blue");
    wait_for(&a, "doctor", "without a cell: c, rest");
    succeeds(&c, "leave");
    c.wait();
    let c = agent(
        "c",
        None,
        &[
            "-cell=us",
            &data,
            &format!("-retry-join={}", rest.address("Bind addr")),
        ],
    );
    wait_for(&a, "kv get -all-cells color", "eu  blue\nus  blue\n");
    assert_eq!(succeeds(&c, "members").lines().count(), 1);
    assert_eq!(succeeds(&rest, "members -status=alive").lines().count(), 2);
}

#[test]
fn a_member_that_moves_sets_the_data_of_its_old_cell_aside() {
    let folders = Folders::new();
    let data = format!("-data-dir={}", folders.of("mover"));
    let us = agent("us", None, &["-cell=us", "-services"]);
    let mover = agent(
        "mover",
        Some(&us),
        &["-cell=eu", "-services", "-voters=mover", &data],
    );
    succeeds(&us, "kv put db us");
    for line in [
        "kv put db eu",
        "kv put paused yes",
        "topics create deploys",
        "services register -name=web",
    ] {
        succeeds(&mover, line);
    }
    wait_for(&mover, "lock -wait=3s job echo held", "held\n");
    succeeds(&mover, "kv -consistent put leader eu");
    wait_for(&us, "cells", "2 cells");
    succeeds(&mover, "leave");
    mover.wait();

    let mover = agent("mover", Some(&us), &["-cell=us", "-services", &data]);
    mover.wait_for("of cell eu were set aside in");
    wait_for(&us, "services", "web");
    wait_for(&mover, "kv get db", "us\n");
    fails(&mover, "kv get paused", "There is no key");
    assert!(!succeeds(&mover, "topics").contains("deploys"));
    // The last member of the old cell has left.
    wait_for(&us, "cells", "1 cell");

    let copy = format!("-data-dir={}/set-aside/eu.1", folders.of("mover"));
    let old = agent("mover", None, &["-cell=eu", "-voters=mover", &copy]);
    assert_eq!(succeeds(&old, "kv get db"), "eu\n");
    wait_for(&old, "kv -consistent get leader", "eu\n");
}

#[test]
fn a_cell_that_was_divided_off_gets_its_own_voters() {
    let folders = Folders::new();
    let data = |name: &str| format!("-data-dir={}", folders.of(name));
    let a = agent("a", None, &["-cell=eu", "-voters=a", &data("a")]);
    let b = agent("b", Some(&a), &["-voters=a", &data("b")]);
    succeeds(&b, "kv put color blue");
    succeeds(&b, "topics create -order=total orders");
    wait_for(&b, "lock -wait=3s job echo held", "held\n");
    succeeds(&b, "publish orders first");
    succeeds(&b, "leave");
    b.wait();

    let b = agent("b", Some(&a), &["-cell=us", "-voters=b", &data("b")]);
    wait_for(&b, "lock -wait=3s job echo held", "held\n");
    succeeds(&b, "publish orders second");
    assert_eq!(succeeds(&b, "kv get color"), "blue\n");
}

#[test]
fn a_site_without_voters_stays_ready_and_holds_locks_in_another_cell() {
    let folders = Folders::new();
    let data = format!("-data-dir={}", folders.of("dc"));
    let dc = agent("dc", None, &["-cell=dc", "-voters=dc", &data]);
    let free = TcpListener::bind("127.0.24.2:0").unwrap();
    let web = free.local_addr().unwrap().to_string();
    drop(free);
    let site = agent(
        "site",
        Some(&dc),
        &["-cell=shop", &format!("-http-addr={web}")],
    );
    wait_for(&site, "lock -cell=dc -wait=3s job echo held", "held\n");
    let readiness = || fetch(&web, "GET /v1/thane/ready", "");
    wait_until("the site is ready", || readiness().contains(" 200 OK"));

    fails(&site, "kv -consistent get limit", "-cell=NAME");
    assert!(readiness().contains(" 200 OK"));

    // The renewals notice a lock that an operator has deleted.
    thread::scope(|threads| {
        let holder =
            threads.spawn(|| fails(&site, "lock -cell=dc -lease=3s till sleep 600", "lost"));
        wait_for(&dc, "voters status", "till");
        succeeds(&dc, "kv -consistent delete locks/till");
        holder.join().unwrap();
    });
}

#[test]
fn a_rebuilt_seed_reaches_all_cells_and_a_dead_cell_can_be_removed() {
    let handled = Scratch::new();
    let mut seed = agent("seed", None, &["-cell=hq"]);
    let handler = format!("-event-handler=user=cat >> {}", handled.path());
    let mut shop = agent("shop", Some(&seed), &["-cell=shop", &handler]);
    wait_for(&shop, "kv -shared get cells/hq", "root");
    let bind = format!("-bind={}", seed.address("Bind addr"));
    seed.kill();
    let seed = agent("seed", None, &["-cell=hq", &bind]);
    succeeds(&seed, "event -all-cells deploy v42");
    handled.wait_for("v42");

    fails(&seed, "cells remove shop", "is still running");
    fails(&seed, "cells remove mars", "no cell is named");
    shop.kill();
    fails(&seed, "members -all-cells", "thane cells remove shop");
    assert_eq!(
        succeeds(&seed, "cells remove shop"),
        "Removed cell 'shop'.\n"
    );
    succeeds(&seed, "event -all-cells deploy v43");
}

#[test]
fn a_cell_is_a_datacenter_also_through_a_gateway() {
    let free = [(); 2].map(|()| TcpListener::bind("127.0.24.1:0").unwrap());
    let [web, dns] = free.map(|listener| listener.local_addr().unwrap().to_string());
    let gateway = agent("gateway", None, &["-cell=eu", "-cell-gateway"]);
    let a = agent(
        "a",
        Some(&gateway),
        &[
            "-cell=eu",
            &format!("-http-addr={web}"),
            &format!("-dns-addr={dns}"),
        ],
    );
    let b = agent("b", Some(&gateway), &["-cell=us", "-services"]);
    succeeds(
        &b,
        "services register -name=web -address=10.1.2.3 -port=8080",
    );
    wait_for(&a, "cells", "2 cells");
    for (request, body, wanted) in [
        ("GET /v1/catalog/datacenters", "", r#"["eu","us"]"#),
        (
            "GET /v1/health/service/web?dc=us",
            "",
            r#""Datacenter":"us""#,
        ),
        ("GET /v1/health/service/web", "", "\r\n\r\n[]"),
        (
            "GET /v1/health/service/web?dc=mars",
            "",
            "No path to datacenter",
        ),
        ("GET /v1/agent/self?dc=us", "", r#""NodeName":"a""#),
        ("PUT /v1/kv/color?dc=us", "blue", "true"),
        ("GET /v1/thane/cells", "", r#""name":"us","status":"alive""#),
        (
            "GET /v1/thane/cells/members?name=b",
            "",
            r#""cell":"us","name":"b""#,
        ),
        (
            "POST /v1/thane/cells/events/deploy",
            "v42",
            r#""cells":["eu","us"]"#,
        ),
        ("PUT /v1/thane/shared/size", "large", "204"),
    ] {
        let answer = fetch(&web, request, body);
        assert!(answer.contains(wanted), "{request}: {answer}");
    }
    wait_for(&b, "kv -shared get size", "large");

    let value = "v".repeat(400_000);
    for key in 0..4 {
        assert!(fetch(&web, &format!("PUT /v1/kv/large/{key}?dc=us"), &value).ends_with("true"));
    }
    let large = fetch(&web, "GET /v1/kv/large/?dc=us&recurse", "");
    let large: Vec<Value> = serde_json::from_str(large.split_once("\r\n\r\n").unwrap().1).unwrap();
    assert_eq!(
        large
            .iter()
            .filter(|key| key["Value"].as_str().unwrap().len() > value.len())
            .count(),
        4
    );
    assert!(fetch(&web, "GET /metrics", "").contains("thane_cell_links{direction=\"out\"} 1"));

    let first = fetch(&web, "GET /v1/kv/color?dc=us", "").to_lowercase();
    let index = first
        .lines()
        .find_map(|line| line.strip_prefix("x-consul-index: "))
        .unwrap();
    thread::scope(|threads| {
        let blocked = threads.spawn(|| {
            fetch(
                &web,
                &format!("GET /v1/kv/color?dc=us&raw&index={index}"),
                "",
            )
        });
        succeeds(&b, "kv put color red");
        assert!(blocked.join().unwrap().ends_with("red"));
    });

    let socket = UdpSocket::bind("127.0.24.1:0").unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    socket
        .send_to(
            b"\0\x07\0\0\0\x01\0\0\0\0\0\0\x03web\x07service\x02us\x06consul\0\0\x01\0\x01",
            dns,
        )
        .unwrap();
    let mut answer = [0; 512];
    let length = socket.recv(&mut answer).unwrap();
    assert!(
        answer[..length].windows(4).any(|it| it == [10, 1, 2, 3]),
        "{:?}",
        &answer[..length]
    );
}

/// Follows "Sites behind NAT" in the manual. The gateway's public address leads nowhere from inside
/// its site.
#[test]
fn members_behind_nat_reach_their_gateway_at_its_private_address() {
    let router = TcpListener::bind("127.0.24.2:0").unwrap();
    let private = TcpListener::bind("127.0.24.3:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let far = agent("far", None, &["-cell=us"]);
    let addresses = format!(
        "-bind={private} -advertise={} -advertise-network=eu={private} -retry-join={}",
        router.local_addr().unwrap(),
        far.address("Bind addr")
    );
    let _gateway = agent(
        "gateway",
        None,
        &words(&format!("-cell=eu -cell-gateway {addresses}")),
    );
    let inner = agent(
        "inner",
        None,
        &[
            "-cell=eu",
            "-advertise-network=eu",
            &format!("-retry-join={private}"),
        ],
    );
    wait_for(&inner, "members -cell=us", "far");
}

#[test]
fn a_hung_cell_does_not_hold_back_the_results_of_other_cells() {
    let a = agent("a", None, &["-cell=eu"]);
    let b = agent("b", Some(&a), &["-cell=us"]);
    wait_for(&a, "members -cell=us", "alive");
    b.signal("STOP");
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_thane"));
    command
        .args(["event", "-all-cells", "deploy"])
        .env("SERF_RPC_ADDR", a.address("RPC addr"));
    let event = Agent::run(command);
    event.wait_for("eu  Event 'deploy' dispatched");
    b.signal("CONT");
    let (status, printed) = event.wait();
    assert!(
        status.success() && printed.contains("us  Event 'deploy' dispatched"),
        "{printed}"
    );
}

#[test]
fn the_backup_of_another_cell_needs_confirmation_and_deletions_are_reported() {
    let folders = Folders::new();
    let file = folders.of("backup");
    let eu = agent("a", None, &["-cell=eu"]);
    let us = agent("b", None, &["-cell=us"]);
    succeeds(&eu, &format!("backup save {file}"));
    succeeds(&us, "kv put color blue");
    fails(
        &us,
        &format!("backup restore {file}"),
        "is of cell eu, and would replace the data of cell us",
    );
    assert_eq!(succeeds(&us, "kv get color"), "blue\n");
    let report = succeeds(&us, &format!("backup restore -only=store {file}"));
    assert!(
        report.ends_with("does not contain: 1 key of the store.\n"),
        "{report}"
    );
    assert!(!succeeds(&eu, &format!("backup restore {file}")).contains("Deleted"));
}

#[test]
fn a_gateway_that_has_lost_most_of_its_cell_does_not_report_services_as_gone() {
    let web = TcpListener::bind("127.0.24.4:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .to_string();
    let gateway = agent(
        "gateway",
        None,
        &["-cell=us", "-cell-gateway", "-services", "-profile=local"],
    );
    let mut members = ["b", "c"].map(|name| {
        agent(
            name,
            Some(&gateway),
            &["-cell=us", "-services", "-profile=local"],
        )
    });
    let a = agent(
        "a",
        Some(&gateway),
        &["-cell=eu", &format!("-http-addr={web}")],
    );
    succeeds(&gateway, "services register -name=proxy -port=80");
    succeeds(&members[0], "services register -name=web -port=80");
    wait_for(&gateway, "services", "web");
    wait_for(&a, "members -cell=us", "gateway");
    let query = r#"{"Name":"web","Service":{"Service":"web","Failover":{"Datacenters":["us"]}}}"#;
    assert!(fetch(&web, "POST /v1/query", query).contains("200 OK"));
    let lookups = [
        "GET /v1/health/service/web?dc=us&passing",
        "GET /v1/query/web/execute",
    ];

    for member in &mut members {
        member.kill();
    }
    for name in ["b", "c"] {
        wait_for(&gateway, &format!("members -name={name}"), "failed");
    }
    for lookup in lookups {
        let answer = fetch(&web, lookup, "");
        let is_declined = answer.contains(" 500 ") && answer.contains("lost most of its cell");
        // Whether the gateway has proof of the first crash depends on how soon the second one
        // follows.
        let is_last_known = lookup == lookups[0] && answer.contains(r#""Service":"web""#);
        assert!(is_declined || is_last_known, "{answer}");
    }
    assert!(fetch(&web, "GET /v1/health/service/proxy?dc=us", "").contains(r#""Service":"proxy""#));

    for name in ["b", "c"] {
        succeeds(&gateway, &format!("force-leave {name}"));
        wait_for(&gateway, &format!("members -name={name}"), "left");
    }
    for lookup in lookups {
        let answer = fetch(&web, lookup, "");
        assert!(answer.contains("200 OK"), "{answer}");
    }
}
