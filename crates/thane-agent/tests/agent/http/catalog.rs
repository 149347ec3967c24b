//! The freshness of the service catalog in each of the agent's interfaces, and the files that
//! `thane template` renders from it.

use std::fs;
use std::process::{Command, Stdio};

use super::*;
use crate::voters::Folders;

/// The requests that read the catalog, with their bodies.
const READS: [(&str, &str, &str); 5] = [
    ("GET", "/v1/catalog/services", ""),
    ("GET", "/v1/catalog/service/web", ""),
    ("GET", "/v1/health/service/web?stale", ""),
    ("GET", "/v1/sd/prometheus", ""),
    (
        "POST",
        "/v3/discovery:endpoints",
        r#"{"resource_names": ["web"]}"#,
    ),
];

impl Agent {
    fn with_web(last: u8) -> Self {
        let served = Self::with_http(
            last,
            &["-node=seed", &format!("-bind={}", gossip_address(last))],
        );
        let web = r#"{"Name": "web", "Address": "10.9.8.7", "Port": 80}"#;
        assert_eq!(
            served
                .ask_with("PUT", "/v1/agent/service/register", "", web)
                .status,
            200
        );
        served
    }

    fn template(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_thane"));
        command
            .args([
                "template",
                &format!("-rpc-addr={}", self.address("RPC addr")),
            ])
            .args(args);
        command.stdout(Stdio::piped()).stderr(Stdio::null());
        command
    }

    fn has_catalog_state(&self, state: &str) -> bool {
        let sample = format!("thane_view_freshness{{view=\"catalog\",state=\"{state}\"}} 1");
        self.ask_with("GET", "/metrics", "", "")
            .body
            .contains(&sample)
    }
}

fn gossip_address(last: u8) -> String {
    format!("{}:7946", crate::loopback::own_host(last))
}

/// Writes a template, and returns its `IN:OUT` and the path of its output.
fn template_file(folders: &Folders, name: &str, source: &str) -> (String, String) {
    let directory = folders.of(name);
    fs::create_dir_all(&directory).unwrap();
    fs::write(format!("{directory}/in"), source).unwrap();
    (
        format!("{directory}/in:{directory}/out"),
        format!("{directory}/out"),
    )
}

#[test]
fn every_entrance_waits_for_a_slow_seed() {
    let seed = Agent::with_web(160);
    seed.signal("STOP");
    let newcomer = Agent::with_http(
        161,
        &["-node=new", &format!("-retry-join={}", gossip_address(160))],
    );
    let requests = READS.map(|(method, path, body)| (path, newcomer.send(method, path, "", body)));
    let folders = Folders::new();
    let (services, services_out) =
        template_file(&folders, "services", "{{ service('web')[0].endpoint }}");
    let (members, members_out) = template_file(&folders, "members", "{{ members() | length }}");
    let templates =
        [services, members].map(|job| newcomer.template(&["-once", &job]).spawn().unwrap());
    // The agent's own services do not depend on the catalog.
    newcomer.ask_with("PUT", "/v1/agent/service/register", "", r#"{"Name": "db"}"#);
    assert!(
        newcomer
            .ask_with("GET", "/v1/agent/services", "", "")
            .json()
            .get("db")
            .is_some()
    );
    assert!(newcomer.has_catalog_state("loading"));

    seed.signal("CONT");
    for (path, mut request) in requests {
        let mut response = String::new();
        request.read_to_string(&mut response).unwrap();
        let wanted = if path == "/v1/catalog/services" {
            "\"web\""
        } else {
            "10.9.8.7"
        };
        assert!(response.contains(wanted), "{path}: {response}");
    }
    for mut template in templates {
        assert!(template.wait().unwrap().success());
    }
    assert_eq!(
        [services_out, members_out].map(|path| fs::read_to_string(path).unwrap()),
        ["10.9.8.7:80", "2"]
    );
    assert!(newcomer.has_catalog_state("current"));
}

#[test]
fn an_agent_that_reaches_no_seed_serves_its_catalog_only_if_it_has_caught_up_before() {
    let data = tempdir().unwrap();
    let flags = [
        "-node=alone".to_owned(),
        format!("-retry-join={}", gossip_address(163)),
        "-retry-interval=1s".to_owned(),
        format!("-data-dir={}", data.path().display()),
    ];
    let start = || Agent::with_http(162, &flags.each_ref().map(String::as_str));
    let alone = start();
    alone.until_shown(&["services", "register", "-name=db"], "Registered");
    let refused = alone.ask_with("GET", "/v1/catalog/services", "", "");
    assert_eq!(refused.status, 500, "{refused:?}");

    let bind = format!("-bind={}", gossip_address(163));
    let seed = Agent::with_http(163, &["-node=seed", &bind]);
    assert!(crate::support::commands::try_command(&alone, &["ready", "-wait=1m"]).0);
    drop(seed);
    alone.signal("TERM");
    alone.wait();

    let alone = start();
    alone.until_shown(&["services", "register", "-name=web"], "Registered");
    let stale = alone.ask_with("GET", "/v1/catalog/service/web", "", "");
    assert_eq!(stale.status, 200, "{stale:?}");
    assert_eq!(
        stale.header("x-consul-knownleader").unwrap_or_default(),
        "true"
    );
    assert_ne!(
        stale.header("x-consul-lastcontact").unwrap_or_default(),
        "0"
    );
    assert!(alone.has_catalog_state("stale"));
    alone.until_shown(&["explain", "web"], "may be stale");
}

#[test]
fn a_command_that_hangs_holds_up_only_its_own_file() {
    let served = Agent::with_web(164);
    let folders = Folders::new();
    let (first, _) = template_file(&folders, "first", "first");
    let (second, second_out) = template_file(&folders, "second", "second");
    // The first command exits only once the second file has been written.
    let waiting = format!("{first}:until [ -e {second_out} ]; do sleep 0.05; done");
    assert!(
        served
            .template(&["-once", &waiting, &second])
            .status()
            .unwrap()
            .success()
    );

    // The output ends only when `sleep`, a child of the shell, has been killed too.
    let (third, _) = template_file(&folders, "third", "third");
    let killed = served
        .template(&[
            "-once",
            "-timeout=50ms",
            &format!("{third}:sleep 600; true"),
        ])
        .output()
        .unwrap();
    assert!(!killed.status.success());
    assert!(
        String::from_utf8_lossy(&killed.stdout).contains("was killed after 50ms"),
        "{killed:?}"
    );
}
