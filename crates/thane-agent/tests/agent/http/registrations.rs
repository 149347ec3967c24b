//! Registrations that belong to a process, and what gateways see of a deploy.

use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use super::*;
use crate::support::agent;
use crate::support::commands::output_of;
use crate::voters::Folders;

fn definition(tag: &str) -> String {
    json!({"Name": "web", "Tags": [tag], "Check": {"TTL": "1h"}}).to_string()
}

impl Agent {
    /// Registers a process with this tag, and returns its stream and its owner.
    fn attach(&self, tag: &str) -> (EventStream, String) {
        self.attach_with(tag, "")
    }

    fn attach_with(&self, tag: &str, headers: &str) -> (EventStream, String) {
        let headers = format!("Accept: text/event-stream\r\n{headers}");
        let socket = self.send("PUT", "/v1/thane/registrations", &headers, definition(tag));
        let mut stream = EventStream {
            lines: BufReader::new(socket),
            id: String::new(),
        };
        let owner = stream.next().unwrap()["owner"].as_str().unwrap().to_owned();
        (stream, owner)
    }

    pub(crate) fn until_shown(&self, words: &[&str], text: &str) {
        wait_for(text, || {
            let output = output_of(self, words);
            let shown = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            ensure!(shown.contains(text), "{shown}");
            Ok(())
        });
    }

    fn until_web_is(&self, state: &str) {
        self.until_shown(&["services", "show", "web"], state);
    }
}

#[test]
fn the_newest_living_process_owns_an_id() {
    let folders = Folders::new();
    let flags = ["-node=a", &format!("-data-dir={}", folders.of("a"))];
    let a = Agent::with_http(165, &flags);
    let (_old_stream, old) = a.attach("old");
    let (failed_deploy, _) = a.attach("broken");
    let heartbeat = a.ask(
        "PUT",
        &format!("registrations?owner={old}"),
        &definition("old"),
    );
    assert_eq!(heartbeat.json()["active"], false);
    drop(failed_deploy);
    a.until_web_is("passing  old");

    let _new = a.attach("new");
    a.signal("TERM");
    a.wait();
    let a = Agent::with_http(165, &flags);
    a.change("DELETE", &format!("registrations/web?owner={old}"), "");
    a.until_web_is("passing  new");

    drop(a.attach("killed"));
    a.until_web_is("critical  killed");
    a.until_shown(&["history", "web"], "without deregistering");
}

#[test]
fn the_close_of_a_proxys_connection_is_no_crash() {
    let a = Agent::with_http(247, &[]);
    drop(a.attach_with("proxied", "X-Thane-Client-Addr: 127.0.0.1:1\r\n"));
    // This process takes over, and its crash returns the ID only to a process that still counts as alive.
    drop(a.attach("direct"));
    a.until_web_is("passing  proxied");
}

#[test]
fn a_stopping_agent_does_not_report_its_clients_as_dead() {
    for signal in ["TERM", "INT"] {
        let a = Agent::with_http(169, &[]);
        let _stream = a.attach("live");
        a.until_web_is("passing  live");
        a.signal(signal);
        let (_, log) = a.wait();
        assert!(log.contains("shutdown complete"), "{log}");
        assert!(!log.contains("without deregistering"), "{log}");
    }
}

#[test]
fn explain_and_history_accept_the_id_of_an_instance() {
    let flags = ["-http-addr=127.0.0.1:0"];
    let a = agent("a", None, &flags);
    let b = agent("b", Some(&a), &flags);
    a.until_shown(
        &["services", "register", "-name=web", "-id=main"],
        "Registered",
    );
    a.until_shown(
        &["explain", "main"],
        "Instance main on a: passing.\nService web: 1 of 1",
    );
    a.until_shown(&["explain", "other"], "No service or instance");
    a.until_shown(&["history", "other"], "No entry mentions");

    b.until_shown(
        &["services", "register", "-name=db", "-id=main"],
        "Registered",
    );
    a.until_shown(&["explain", "main"], "Specify the service: db, web.");

    for member in [&a, &b] {
        member.until_shown(&["services", "deregister", "main"], "Deregistered");
    }
    a.until_shown(&["explain", "main"], "no longer a member or an instance");
    a.until_shown(
        &["explain", "-format=json", "main"],
        "thane history -since=7d main",
    );
    a.until_shown(
        &["history", "-since=7d", "-all", "main"],
        "web on a deregistered",
    );
    a.until_shown(&["history", "-since=-1d"], "-since takes a duration");
}

#[test]
fn the_history_of_an_instance_includes_the_outages_of_its_host() {
    let flags = ["-http-addr=127.0.0.1:0", "-profile=local"];
    let a = agent("a", None, &flags);
    let mut b = agent("b", Some(&a), &flags);
    b.until_shown(
        &["services", "register", "-name=web", "-id=main"],
        "Registered",
    );
    a.until_web_is("passing");

    b.until_shown(&["services", "maint"], "maintenance");
    a.until_shown(&["explain", "main"], "b entered maintenance");
    b.kill();
    a.until_shown(&["history", "main"], "b failed");
}

#[test]
fn the_history_of_a_service_includes_the_departure_of_its_host() {
    let a = agent("a", None, &["-services"]);
    let b = agent("b", Some(&a), &["-services"]);
    b.until_shown(&["services", "register", "-name=web"], "Registered");
    a.until_web_is("passing");

    assert!(output_of(&b, &["leave"]).status.success());
    a.until_shown(&["history", "web"], "b left, affecting web");

    a.until_shown(&["force-leave", "-prune", "b"], "");
    a.until_shown(&["explain", "b"], "no longer a member");
    a.until_shown(&["explain", "b"], "b left, affecting web");
    assert_eq!(output_of(&a, &["explain", "b"]).status.code(), Some(1));
}

#[test]
fn the_history_tells_a_slow_start_from_a_failure() {
    let a = Agent::with_http(170, &["-node=a"]);
    let report = |status: &str| {
        let path = format!("/v1/agent/check/{status}/service:web");
        assert_eq!(a.ask_with("PUT", &path, "", "").status, 200);
    };
    a.until_shown(
        &["services", "register", "-name=web", "-check-ttl=1h"],
        "Registered",
    );
    a.until_shown(&["history", "web"], "failed a check (still critical)");
    report("pass");
    a.until_shown(
        &["history", "web"],
        "info     web on a started (not ready for",
    );

    report("fail");
    a.until_shown(&["history", "web"], "failed a check (still critical)");
    report("pass");
    a.until_shown(&["history", "web"], "failed a check (critical for");
}

#[test]
fn the_history_records_a_second_failing_check() {
    let a = Agent::with_http(177, &[]);
    let put = |path: &str, body| {
        assert_eq!(
            a.ask_with("PUT", &format!("/v1/agent/{path}"), "", body)
                .status,
            200
        );
    };
    put(
        "service/register",
        r#"{"Name":"web","Checks":[{"TTL":"1h"},{"TTL":"1h","Status":"passing"}]}"#,
    );
    a.until_shown(&["history", "web"], "still critical");
    put("check/fail/service:web:2?note=overheated", "");
    a.until_shown(&["history", "web"], "overheated");
}

#[test]
fn an_agent_that_restarts_alone_records_no_removals() {
    let folders = Folders::new();
    let flags = ["-services", &format!("-data-dir={}", folders.of("a"))];
    let a = agent("a", None, &flags);
    let mut b = agent("b", Some(&a), &["-services"]);
    b.until_shown(
        &["services", "register", "-name=web", "-check-ttl=1h"],
        "Registered",
    );
    a.until_shown(&["history", "web"], "still critical");
    a.signal("TERM");
    a.wait();
    b.kill();

    let a = agent("a", None, &flags);
    a.until_shown(&["explain", "b"], "has not reached its former members");
    // Once a new instance has been reviewed, so has the earlier one.
    a.until_shown(
        &["services", "register", "-name=db", "-check-ttl=1h"],
        "Registered",
    );
    a.until_shown(&["history", "db"], "still critical");
    a.until_shown(&["history", "web"], "still critical");
}

#[test]
fn a_loading_agent_does_not_deny_that_an_instance_has_a_history() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let join = format!("-retry-join={}", silent.local_addr().unwrap());
    let a = agent("a", None, &["-services", &join]);
    a.until_shown(&["history", "a"], "History according to a");
    a.until_shown(&["history", "main"], "still loading");
}

#[test]
fn a_command_is_registered_while_it_runs() {
    let a = Agent::with_http(166, &[]);
    for (signal, code, state) in [
        (Signal::USR1, 138, "critical"),
        (Signal::TERM, 143, "There is no service"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_thane"));
        command.args([
            "services",
            "run",
            "-name=web",
            "-port=80",
            "--",
            "cat",
            "-u",
        ]);
        let mut run = command
            .env("SERF_RPC_ADDR", a.address("RPC addr"))
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let _input = run.stdin.take();
        a.until_web_is("passing");
        kill_process(Pid::from_child(&run), signal).unwrap();
        assert_eq!(run.wait().unwrap().code(), Some(code));
        a.until_web_is(state);
    }
}

#[test]
fn gateways_wake_for_a_new_port_but_not_for_a_heartbeat() {
    let a = Agent::with_http(163, &[]);
    let register = |port: u16, tag: &str| {
        let tagged = json!({"grpc": {"Address": "grpc://10.0.0.1:9000?isSecure=true"}});
        let service = json!({"Name": "web", "Port": port, "Tags": [tag], "TaggedAddresses": tagged, "Check": {"TTL": "1h", "Status": "passing"}});
        a.ask_with(
            "PUT",
            "/v1/agent/service/register",
            "",
            &service.to_string(),
        )
        .status
    };
    let index = |path: &str| {
        let head = a.ask_with("GET", path, "", "").head;
        head.lines()
            .find_map(|line| line.strip_prefix("x-consul-index: "))
            .unwrap()
            .to_owned()
    };
    for path in ["/v1/catalog/services", "/v1/health/state/any"] {
        assert_eq!(register(80, "v1"), 200);
        let before = index(path);
        let blocking = format!("{path}?index={before}&wait=200ms");
        a.ask_with("PUT", "/v1/agent/check/pass/service:web", "", "");
        assert_eq!(index(&blocking), before);
        register(81, "v1");
        assert_ne!(index(&blocking), before);
    }
    assert_eq!(register(80, &"x".repeat(70_000)), 400);
    assert_eq!(
        a.ask_with("GET", "/v1/health/service/web?peer=other", "", "")
            .json(),
        json!([])
    );
}

#[test]
fn a_watch_of_the_whole_catalog_sees_what_a_new_request_does() {
    let a = Agent::with_http(248, &[]);
    let mut rng = thane_sim::SimRng::new(1, "changes", 0);
    let queries = [
        "catalog/services?",
        "catalog/services?filter=ServicePort==1&",
        "health/state/any?",
        "health/state/critical?",
        "health/state/any?filter=Output==one&",
    ];
    for step in 0..120 {
        let id = format!("s{}", rng.below(5));
        let node = format!("ext{}", rng.below(2));
        let name = ["web", "Web", "db"][rng.below(3)];
        let tag = format!("v{}", rng.below(3));
        let status = ["passing", "critical"][rng.below(2)];
        let output = ["one", "two"][rng.below(2)];
        let service = json!({"ID": id, "Service": name, "Port": rng.below(2), "Tags": [tag]});
        let check =
            json!({"CheckID": id, "Name": id, "ServiceID": id, "Status": status, "Output": output});
        let (path, body) = match rng.below(8) {
            0 => ("deregister", json!({"Node": node})),
            1 | 2 => ("deregister", json!({"Node": node, "ServiceID": id})),
            _ => (
                "register",
                json!({"Node": node, "Address": "10.0.0.1", "Service": service, "Check": check}),
            ),
        };
        assert_eq!(
            a.ask_with("PUT", &format!("/v1/catalog/{path}"), "", &body.to_string())
                .status,
            200
        );

        for query in queries {
            // An outdated index returns immediately, and an unknown parameter makes a request new.
            let get = |extra: &str| {
                a.ask_with("GET", &format!("/v1/{query}{extra}"), "", "")
                    .json()
            };
            wait_for(query, || {
                let (watched, fresh) = (get("index=1"), get(&format!("step={step}")));
                ensure!(watched == fresh, "step {step}: {watched} is not {fresh}");
                Ok(())
            });
        }
    }
}

#[test]
fn a_process_without_a_stream_inherits_an_id_and_maintenance_outlasts_it() {
    let a = Agent::with_http(167, &[]);
    let owners = ["old", "new"].map(|tag| a.ask("PUT", "registrations", &definition(tag)).json());
    let release = |at: usize| {
        let owner = owners[at]["owner"].as_str().unwrap();
        a.change("DELETE", &format!("registrations/web?owner={owner}"), "");
    };
    release(1);
    a.until_web_is("passing  old");

    a.ask_with(
        "PUT",
        "/v1/agent/service/maintenance/web?enable=true",
        "",
        "",
    );
    release(0);
    let _next = a.attach("next");
    a.until_web_is("critical  next");
}

#[test]
fn a_successor_does_not_inherit_the_probes_of_a_dead_process() {
    let a = Agent::with_http(168, &[]);
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let probe = json!({"TCP": server.local_addr().unwrap(), "Interval": "1h"});
    let register = |tag: &str| {
        let checks = json!([{"CheckID": "alive", "TTL": "1h"}, probe]);
        let service = json!({"Name": "web", "Tags": [tag], "Checks": checks});
        a.ask("PUT", "registrations", &service.to_string()).json();
    };
    register("old");
    a.until_web_is("passing  old");
    drop(server);
    a.ask_with("PUT", "/v1/agent/check/fail/alive", "", "");
    register("new");
    a.until_shown(&["checks"], "refused");
}
