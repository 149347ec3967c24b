//! `thane migrate consul-config`, `thane validate` and `thane reload`, with real files and agents.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::listeners::resolves;
use crate::loopback::Block;
use crate::support::Agent;
use crate::support::commands::{try_command, wait_for_output};
use crate::support::http::fetch;
use crate::voters::Folders;

const PAGE: &str = include_str!("../../../../docs/reference/consul-config.md");
const KEY: &str = "cg8StVXbQJ0gPvMd9o7yrg==";

/// Runs a command that needs no agent, and returns whether it succeeded and all that it printed.
fn thane(words: &[&str]) -> (bool, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_thane"))
        .args(words)
        .output()
        .unwrap();
    (
        output.status.success(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

fn write(path: &str, text: &str) {
    fs::create_dir_all(Path::new(path).parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn migrate(from: &str, to: &str, flags: &[&str]) -> (bool, String) {
    thane(
        &[
            &[
                "migrate",
                "consul-config",
                "-acl=false",
                &format!("-out={to}"),
                from,
            ],
            flags,
        ]
        .concat(),
    )
}

/// Starts an agent with nothing but its configuration directory.
fn run(directory: &str) -> Agent {
    let mut command = Command::new(env!("CARGO_BIN_EXE_thane"));
    command.args(["agent", "-config-dir", directory]);
    Agent::run(command)
}

#[test]
fn a_translated_server_and_client_form_a_cluster() {
    let folders = Folders::new();
    let block = Block::take();
    let server = block.address(1);
    let client = block.address(2);
    let service = "service {\n name = \"web\"\n port = 80\n}";
    let agents = [
        ("s", server, "server = true\nbootstrap_expect = 1"),
        ("c", client, service),
    ]
    .map(|(name, ip, rest)| {
        let [from, to, data] =
            ["consul.d", "thane.d", "consul"].map(|it| folders.of(&format!("{name}/{it}")));
        let common = format!(
            "encrypt = \"{KEY}\"\ndatacenter = \"eu\"\nretry_join = [\"{server}\"]\nretry_interval \
             = \"1s\""
        );
        write(&format!("{from}/common.hcl"), &common);
        let own = format!(
            "node_name = \"{name}\"\nbind_addr = \"{ip}\"\nclient_addr = \"{ip}\"\ndata_dir = \
             \"{data}\"\n{rest}"
        );
        write(&format!("{from}/own.hcl"), &own);
        let (succeeded, report) = migrate(&from, &to, &[]);
        assert!(succeeded && !report.contains(KEY), "{report}");
        assert_eq!(
            fs::metadata(format!("{to}/secrets.json"))
                .unwrap()
                .permissions()
                .mode()
                & 0o777,
            0o600
        );
        assert_eq!(
            thane(&["validate", &to]),
            (true, "The configuration is valid.\n".to_owned())
        );
        run(&to)
    });
    wait_for_output(&agents[0], &["services"], "web");
    assert!(agents[1].wait_for("Profile").contains("Encrypted: true"));
    assert_eq!(agents[1].address("Bind addr"), format!("{client}:8301"));
    assert!(resolves(&format!("{server}:8600"), "web.service.eu.consul"));
    wait_for_output(&agents[1], &["voters", "status"], " leader ");
    let put = || fetch(&format!("{client}:8500"), "PUT /v1/kv/a?cas=0", "");
    assert_eq!(
        [put(), put()].map(|response| response.trim_end().ends_with("true")),
        [true, false]
    );
}

#[test]
fn the_example_of_the_reference_gives_its_report() {
    let block = |language: &str| {
        PAGE.split_once(&format!("```{language}\n"))
            .unwrap()
            .1
            .split_once("```")
            .unwrap()
            .0
    };
    let folders = Folders::new();
    write(&folders.of("consul.d/consul.hcl"), block("hcl"));
    let (command, shown) = block("console").split_once('\n').unwrap();
    let root = folders.of("");
    let command = command.replace("/etc/", &root);
    let (succeeded, report) = thane(&command.split(' ').skip(2).collect::<Vec<_>>());
    // The page shows the report as a terminal wraps it.
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(
        (succeeded, words(&report.replace(&root, "/etc/"))),
        (true, words(shown))
    );
}

#[test]
fn every_recorded_definition_is_translated() {
    let folders = Folders::new();
    let block = Block::take();
    let host = block.address(1).to_string();
    let vectors: Value = serde_json::from_str(include_str!(
        "../../../thane-services/tests/vectors/definitions.json"
    ))
    .unwrap();
    for (name, text) in vectors["files"].as_object().unwrap() {
        let text = text
            .as_str()
            .unwrap()
            .replace("$backend_ip", &host)
            .replace("$backend", &format!("{host}:1"));
        write(&folders.of(&format!("consul.d/{name}")), &text);
    }
    let (succeeded, report) = migrate(&folders.of("consul.d"), &folders.of("thane.d"), &[]);
    assert!(succeeded, "{report}");
    let services = |directory: &str| {
        let agent = Agent::start(&[
            &format!("-config-dir={}", folders.of(directory)),
            "-dns-addr=127.0.0.1:0",
            "-http-addr=127.0.0.1:0",
        ]);
        let listed = try_command(&agent, &["services"]).1;
        listed
            .lines()
            .map(|line| line.split(' ').next().unwrap().to_owned())
            .collect::<Vec<_>>()
    };
    let translated = services("thane.d");
    assert!(translated.len() > 10, "{translated:?}");
    assert_eq!(translated, services("consul.d"));
}

#[test]
fn nothing_is_overwritten_and_nothing_is_written_after_an_error() {
    let folders = Folders::new();
    let [from, to] = ["consul.hcl", "new/thane.d"].map(|name| folders.of(name));
    for (text, flags, expected) in [
        ("\nserver = tru", &[][..], "consul.hcl:2:"),
        ("server = true", &[], "-voters=a,b,c"),
        ("log_level = \"loud\"", &[], "Invalid log level"),
        ("", &["-token-file=/dev/null"], "the file is empty"),
        ("", &["-dry-run"], "dry run"),
    ] {
        write(&from, text);
        let (succeeded, report) = migrate(&from, &to, flags);
        assert!(
            succeeded == (flags == ["-dry-run"]) && report.contains(expected),
            "{text}: {report}"
        );
        assert!(!Path::new(&folders.of("new")).exists(), "{text}");
    }
    write(&from, &format!("encrypt = \"{KEY}\""));
    write(&format!("{to}/secrets.json"), "{}");
    let (succeeded, report) = migrate(&from, &to, &[]);
    assert!(
        !succeeded && report.contains("secrets.json already exists"),
        "{report}"
    );
    assert_eq!(fs::read_dir(&to).unwrap().count(), 1);
    assert_eq!(
        fs::read_to_string(format!("{to}/secrets.json")).unwrap(),
        "{}"
    );
}

#[test]
fn a_consul_key_keeps_the_agent_from_starting_until_thane_has_a_key() {
    let folders = Folders::new();
    let directory = folders.of("");
    write(&folders.of("consul.hcl"), &format!("\nencrypt = \"{KEY}\""));
    let what = "consul.hcl:2:1: Thane ignores the Consul setting encrypt, so traffic between \
                members is not encrypted";
    let (is_valid, findings) = thane(&["validate", &directory]);
    assert!(
        !is_valid && findings.contains(what) && findings.contains("thane migrate consul-config"),
        "{findings}"
    );
    let (has_started, refusal) = thane(&["agent", &format!("-config-dir={directory}")]);
    assert!(!has_started && refusal.contains(what), "{refusal}");
    write(&folders.of("key.toml"), &format!("encrypt_key = \"{KEY}\""));
    assert!(thane(&["validate", &directory]).0);
}

#[test]
fn a_reload_reports_its_result_to_the_caller() {
    let folders = Folders::new();
    let file = folders.of("agent.toml");
    write(&file, "log_level = \"INFO\"");
    let agent = Agent::start(&[&format!("-config-file={file}")]);
    for (text, succeeds, expected) in [
        (
            "[tags]\nrole = \"web\"",
            true,
            "Reloaded the configuration.\n",
        ),
        (
            "profile = \"wan\"\n[tags]\nrole = \"db\"",
            true,
            "Restart the agent to apply changes to profile.\n",
        ),
        (
            "log_level = \"loud\"\n[tags]\nrole = \"db\"",
            false,
            "Invalid log level: LOUD",
        ),
        (
            "profile = \"far\"\n[tags]\nrole = \"db\"",
            false,
            "A restart would fail: Unknown profile: far",
        ),
        (
            "\nnod_name = \"a\"",
            false,
            "agent.toml:2:1: did you mean node_name?",
        ),
    ] {
        write(&file, text);
        let (succeeded, printed) = try_command(&agent, &["reload"]);
        assert!(
            succeeded == succeeds && printed.contains(expected),
            "{text}: {printed}"
        );
    }
    assert!(try_command(&agent, &["members"]).1.contains("role=db"));
}

#[test]
fn the_modes_do_not_depend_on_the_umask() {
    let folders = Folders::new();
    let [from, to] = ["consul.hcl", "thane.d"].map(|name| folders.of(name));
    write(&from, &format!("encrypt = \"{KEY}\""));
    let script = r#"umask 077; exec "$0" migrate consul-config -acl=false -out="$1" "$2""#;
    let output = Command::new("sh")
        .args(["-c", script, env!("CARGO_BIN_EXE_thane"), &to, &from])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let mode = |name| {
        fs::metadata(format!("{to}/{name}"))
            .unwrap()
            .permissions()
            .mode()
            & 0o777
    };
    assert_eq!(["agent.json", "secrets.json"].map(mode), [0o644, 0o600]);
}

#[test]
fn an_existing_file_that_opens_the_agent_is_pointed_out() {
    let folders = Folders::new();
    let [from, to] = ["consul.hcl", "thane.d"].map(|name| folders.of(name));
    write(&from, "node_name = \"a\"");
    write(&format!("{to}/trial.toml"), "rpc_addr = \"0.0.0.0:7373\"");
    let (succeeded, report) = migrate(&from, &to, &[]);
    assert!(
        succeeded
            && report.contains("trial.toml sets rpc_addr, so the agent may be less protected"),
        "{report}"
    );
}
