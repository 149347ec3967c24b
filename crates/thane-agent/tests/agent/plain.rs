//! What an agent refuses without protection, without a data directory, or without its cluster.

use std::process::Stdio;

use crate::support::commands::{refused, try_command};
use crate::support::http::own_address;
use crate::support::{Agent, agent, program};
use crate::voters::Folders;

/// Makes an agent reachable by other hosts, as far as it can tell.
const EXPOSED: &str = "-advertise=192.0.2.1:7946";
const KEY: &str = "-encrypt=MDEyMzQ1Njc4OWFiY2RlZg==";

/// Starts an agent without the flags that other tests pass to every agent.
fn spawn(flags: &[&str]) -> Agent {
    let mut command = program();
    command.args([
        "agent",
        "-node=a",
        "-bind=127.0.0.1:0",
        "-rpc-addr=127.0.0.1:0",
    ]);
    command
        .args(flags)
        .stdin(Stdio::null())
        .stdout(Stdio::piped());
    Agent::run(command)
}

fn start(flags: &[&str]) -> Agent {
    let agent = spawn(flags);
    agent.wait_for("Log data will now stream in");
    agent
}

fn run(agent: &Agent, line: &str) -> String {
    let (has_succeeded, text) = try_command(agent, &Vec::from_iter(line.split(' ')));
    assert!(has_succeeded, "{line}: {text}");
    text
}

fn fails_to_start(flags: &[&str]) {
    let (status, output) = spawn(flags).wait();
    let names_remedies = output.contains("-encrypt") && output.contains("-insecure");
    assert!(!status.success() && names_remedies, "{flags:?}: {output}");
}

#[test]
fn an_unprotected_agent_offers_only_what_serf_does() {
    let a = start(&[EXPOSED]);
    for line in ["ready", "members", "event deploy", "doctor"] {
        run(&a, line);
    }
    for line in [
        "kv put color blue",
        "kv list",
        "topics",
        "services",
        "lock job true",
    ] {
        for remedy in ["-encrypt", "-insecure", "-data-dir", "-ephemeral"] {
            refused(&a, &Vec::from_iter(line.split(' ')), remedy);
        }
    }
    for protection in [KEY, "-insecure"] {
        run(
            &start(&[EXPOSED, protection, "-ephemeral"]),
            "kv put color blue",
        );
    }
}

#[test]
fn an_unprotected_agent_serves_members_and_events_over_http_but_no_catalog() {
    let a = start(&[EXPOSED, &format!("-http-addr={}", own_address(111))]);
    for line in ["ready", "reload", "doctor"] {
        run(&a, line);
    }
    for path in ["/v1/thane/members", "/ui/", "/openapi.json"] {
        assert_eq!(a.ask_with("GET", path, "", "").status, 200, "{path}");
    }
    for (method, path) in [
        ("GET", "/v1/catalog/services"),
        ("GET", "/v1/health/service/web"),
        ("PUT", "/v1/agent/service/register"),
        ("POST", "/v3/discovery:endpoints"),
        ("GET", "/v1/kv/color"),
        ("GET", "/v1/thane/kv/color"),
        ("GET", "/v1/thane/topics"),
    ] {
        let response = a.ask_with(method, path, "", "");
        let is_explained = response.status >= 400 && response.body.contains("-insecure");
        assert!(is_explained, "{path}: {response:?}");
    }
}

#[test]
fn an_unprotected_agent_does_not_start_if_it_would_stop_replicating() {
    for setting in [
        "-services",
        "-cell=eu",
        "-voters=b",
        "-event-handler=kv:a=true",
    ] {
        fails_to_start(&[EXPOSED, setting]);
    }
    let folders = Folders::new();
    for (name, write) in [
        ("unused", None),
        ("keys", Some("kv put color blue")),
        ("topics", Some("topics create log")),
    ] {
        let directory = format!("-data-dir={}", folders.of(name));
        let a = start(&[&directory]);
        write.map(|write| run(&a, write));
        a.signal("TERM");
        a.wait();
        match write {
            Some(_) => fails_to_start(&[EXPOSED, &directory]),
            None => drop(start(&[EXPOSED, &directory])),
        }
    }
}

#[test]
fn an_agent_without_a_data_directory_writes_only_through_the_voters() {
    let folders = Folders::new();
    let directory = format!("-data-dir={}", folders.of("v"));
    let v = agent("v", None, &["-voters=v", &directory]);
    run(&v, "ready -wait=1m");
    run(&v, "kv put color blue");
    run(&v, "topics create log");
    let a = start(&["-voters=v", &format!("-join={}", v.address("Bind addr"))]);
    run(&a, "ready -wait=1m");

    assert_eq!(run(&a, "kv get color"), "blue\n");
    for line in [
        "kv put color red",
        "kv delete color",
        "publish log hello",
        "topics create other",
        "topics delete log",
    ] {
        refused(&a, &Vec::from_iter(line.split(' ')), "-ephemeral");
    }
    run(&a, "kv -consistent put color red");
    run(&a, "topics create orders -order=total");
    run(&a, "publish orders first");
}

#[test]
fn the_store_compares_versions_only_if_asked_to_do_so_locally() {
    let a = agent("a", None, &[&format!("-http-addr={}", own_address(112))]);
    refused(&a, &["kv", "put", "-cas=0", "job", "a"], "-local-cas");
    refused(
        &a,
        &["kv", "put", "-local-cas=", "job", "a"],
        "not a valid key version",
    );
    let replace = |local| {
        let keys = serde_json::json!([{ "key": "other", "value": "a", "cas": "0" }]);
        let body = serde_json::json!({ "space": "store", "local": local, "keys": keys });
        let response = a.ask_with("POST", "/v1/thane/replace-keys", "", &body.to_string());
        response.status
    };
    assert_eq!([false, true, true].map(replace), [400, 204, 409]);
    run(&a, "kv put -local-cas=0 job a");
    assert!(!try_command(&a, &["kv", "put", "-local-cas=0", "job", "b"]).0);
    assert_eq!(run(&a, "kv get job"), "a\n");
}

#[test]
fn a_cluster_of_one_needs_no_dns() {
    let a = agent("alone.invalid", None, &["-retry-join=alone.invalid"]);
    run(&a, "ready -wait=1m");
    run(&a, "kv put color blue");
}

#[test]
fn a_lookup_that_needs_fresh_data_fails_while_the_agent_is_cut_off() {
    let http = format!("-http-addr={}", own_address(110));
    let a = agent("a", None, &[&http]);
    let mut others = ["b", "c"].map(|name| agent(name, Some(&a), &["-services"]));
    run(&a, "services register -name=web -port=80");
    a.until_shown(&["members", "-name=c"], "alive");
    run(&a, "ready -wait=1m");
    let status = |query: &str| {
        let path = format!("/v1/health/service/web?{query}");
        a.ask_with("GET", &path, "", "").status
    };
    assert_eq!(["consistent", "max_stale=1ms"].map(status), [200; 2]);

    // The age includes two seconds for noticing, and is unknown if it reaches back to the start.
    std::thread::sleep(std::time::Duration::from_secs(3));
    others.iter_mut().for_each(Agent::kill);
    thane_test_support::wait_until("a stale catalog", || status("max_stale=1ms") == 500);
    assert_eq!(
        ["consistent", "max_stale=1h", "stale", ""].map(status),
        [500, 200, 200, 200]
    );
}

#[test]
fn an_agent_without_a_data_directory_takes_no_external_service_or_prepared_query() {
    let a = start(&[&format!("-http-addr={}", own_address(116))]);
    let node = r#"{"Node": "hosted", "Address": "192.0.2.7"}"#;
    let query = r#"{"Name": "db", "Service": {"Service": "db"}}"#;
    for (method, path, body) in [
        ("PUT", "/v1/catalog/register", node),
        ("POST", "/v1/query", query),
    ] {
        let response = a.ask_with(method, path, "", body);
        assert!(response.body.contains("-ephemeral"), "{response:?}");
    }
}

#[test]
fn an_agent_that_has_lost_a_part_of_its_directory_denies_nothing_while_it_is_cut_off() {
    let folders = Folders::new();
    let directory = folders.of("a");
    let seed = agent("seed", None, &["-services"]);
    let flags = [
        format!("-retry-join={}", seed.address("Bind addr")),
        format!("-data-dir={directory}"),
        format!("-http-addr={}", own_address(117)),
    ];
    let start = || agent("a", None, &flags.each_ref().map(String::as_str));
    let stop = |a: Agent| {
        a.signal("TERM");
        a.wait();
    };
    let a = start();
    run(&a, "ready -wait=1m");
    drop(seed);
    stop(a);

    let snapshot = format!("{directory}/members.snapshot");
    let members = std::fs::read(&snapshot).unwrap();
    std::fs::remove_file(&snapshot).unwrap();
    let a = start();
    a.until_shown(&["services", "register", "-name=own"], "Registered");
    let status = |path: &str| a.ask_with("GET", &format!("/v1/{path}"), "", "").status;
    thane_test_support::wait_until("the own service", || status("health/service/own") == 200);
    assert_eq!(status("health/service/web"), 500);
    assert_eq!(status("health/service/own?max_stale=1h"), 500);
    stop(a);

    std::fs::write(&snapshot, members).unwrap();
    for file in ["thane.redb", "thane.journal"] {
        std::fs::remove_file(format!("{directory}/{file}")).unwrap();
    }
    let a = start();
    refused(&a, &["kv", "get", "color"], "still loading");
    refused(
        &a,
        &["subscribe", "log", "-from=oldest", "-until-now"],
        "still loading",
    );
}
