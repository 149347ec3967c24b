mod acl;

use std::fs;
use std::time::SystemTime;

use tempfile::tempdir;
use thane::access::OperatorKey;
use thane::identity::{Grant, Role};
use thane_services::definition::CONSUL_SETTINGS;

use super::*;

const KEY: &str = "cg8StVXbQJ0gPvMd9o7yrg==";
const OPERATOR_KEY: &str = "T9jncgl9mbLus+baTTa7q7nPSUrXwbDi2dhbtqir37s=";
const CERTIFICATES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../thane-http/tests/tls");
/// The settings of a cluster's only server.
const SERVER: &str =
    "server = true\nbootstrap_expect = 1\nnode_name = \"s\"\ndata_dir = \"/nowhere/consul\"\n";

fn try_translate<T: AsRef<[u8]>>(
    files: &[(&str, T)],
    options: &Options,
) -> Result<Migration, String> {
    let directory = tempdir().unwrap();
    for (name, text) in files {
        fs::write(directory.path().join(name), text).unwrap();
    }
    let root = directory.path().join("");
    translate(std::slice::from_ref(&root), options, &Destination::none())
        .map_err(|invalid| invalid.to_string().replace(root.to_str().unwrap(), ""))
}

/// The options for a cluster whose servers do not enforce ACLs.
fn without_acls() -> Options {
    Options {
        acl: Some(false),
        ..Options::default()
    }
}

fn hcl(text: &str, options: &Options) -> Migration {
    try_translate(&[("consul.hcl", text)], options).unwrap()
}

impl Migration {
    /// Returns the contents of a file, after checking that it may be written.
    #[track_caller]
    fn file(&self, name: &str) -> Value {
        assert_eq!(self.report.problems, [""; 0]);
        self.files
            .iter()
            .find(|file| file.name == name)
            .map_or_default(|file| file.document.clone())
    }

    fn outcome(&self, setting: &str) -> Option<Outcome> {
        self.report
            .settings
            .iter()
            .find(|row| row.setting == setting)
            .map(|row| row.outcome)
    }
}

fn names(list: &[&str]) -> Vec<String> {
    list.iter().copied().map(String::from).collect()
}

#[test]
fn a_typical_server_is_translated_and_every_setting_is_reported() {
    let config = json!({
        "node_name": "s1", "datacenter": "EU", "domain": "consul.", "server": true, "bootstrap": false, "bootstrap_expect": 3,
        "data_dir": "/nowhere/consul/data", "log_level": "warning", "node_meta": {"rack": "r1"}, "encrypt": KEY,
        "bind_addr": "10.0.0.1", "advertise_addr": "10.0.0.1", "advertise_addr_wan": "10.0.0.1", "translate_wan_addrs": false,
        "client_addr": "127.0.0.1", "addresses": {"dns": "127.0.0.1 ::1", "http": "0.0.0.0", "https": "127.0.0.1"},
        "ports": {"dns": 53, "http": 8500, "https": -1, "serf_lan": 8301, "serf_wan": 8302, "server": 8300, "grpc": -1},
        "retry_join": ["10.0.0.2", "10.0.0.3:8301", "fd00::4"], "retry_interval": "30s", "retry_max": 0,
        "recursors": ["10.0.0.53"], "dns_config": {"only_passing": true, "service_ttl": {"*": "10s", "web": "5s"}},
        "performance": {"raft_multiplier": 1}, "raft_protocol": 3, "ui": true, "log_file": "/var/log/consul/consul.log",
    });
    let options = Options {
        voters: names(&["s1", "s2", "s3"]),
        gossip_port: Some(7946),
        ..without_acls()
    };
    let migration = try_translate(&[("config.json", config.to_string())], &options).unwrap();
    let expected = json!({
        "node_name": "s1", "datacenter": "eu", "domain": "consul", "voters": ["s1", "s2", "s3"], "kv": "consistent",
        "dns_omit_truncation": true, "dns_small_udp_address_limit": 3,
        "data_dir": "/nowhere/thane/data", "snapshot_path": "/nowhere/thane/data/members.snapshot", "log_level": "WARN",
        "tags": {"rack": "r1"}, "bind": "10.0.0.1:7946", "advertise": "10.0.0.1:7946",
        "http_addr": "0.0.0.0:8500", "http_trusted_network": true, "dns_addr": "127.0.0.1:53,[::1]:53",
        "retry_join": ["10.0.0.2", "10.0.0.3:7946", "[fd00::4]"], "retry_interval": "30s", "retry_max_attempts": 0,
        "recursors": ["10.0.0.53"], "dns_only_passing": true, "dns_ttl": "5s",
        "leave_on_terminate": false, "skip_leave_on_interrupt": true,
    });
    assert_eq!(migration.file("agent.json"), expected);
    assert_eq!(migration.file("secrets.json"), json!({"encrypt_key": KEY}));
    for name in config.as_object().unwrap().keys() {
        assert!(
            migration
                .report
                .settings
                .iter()
                .any(|row| row.setting.split('.').next() == Some(name)),
            "{name}"
        );
    }
    let outcomes = ["encrypt", "translate_wan_addrs", "ports.server", "log_file"]
        .map(|name| migration.outcome(name));
    assert_eq!(
        outcomes,
        [
            Outcome::Translated,
            Outcome::NotNeeded,
            Outcome::NotNeeded,
            Outcome::Unsupported
        ]
        .map(Some)
    );
    assert!(!json!(migration.report).to_string().contains(KEY));
}

#[test]
fn every_setting_of_consul_is_known() {
    for name in CONSUL_SETTINGS {
        // Every setting accepts at least one of these values, so try them in turn.
        let migration = ["\"\"", "false", "0", "[]"]
            .iter()
            .find_map(|value| {
                try_translate(&[("a.hcl", format!("{name} = {value}"))], &without_acls()).ok()
            })
            .unwrap_or_else(|| panic!("{name}"));
        assert_eq!(migration.report.problems, [""; 0], "{name}");
    }
}

#[test]
fn files_are_merged_as_in_consul() {
    let files = [
        (
            "10.hcl",
            "node_name = \"a\"\nretry_join = [\"x\"]\nrejoin_after_leave = true\nports { http = 1 \
             }\nnode_meta { a = \"1\" }",
        ),
        (
            "9.json",
            r#"{"Node_Name": "b", "retry_join": ["y"], "rejoin_after_leave": false, "ports": [{"dns": 2}], "node_meta": {"b": "2"}}"#,
        ),
        ("z.toml", "node_name = \"not read\""),
    ];
    let migration = try_translate(&files, &without_acls()).unwrap();
    let agent = migration.file("agent.json");
    let keys = [
        "node_name",
        "retry_join",
        "rejoin_after_leave",
        "http_addr",
        "dns_addr",
        "tags",
    ];
    let expected =
        json!(["b", ["x", "y"], false, "127.0.0.1:1", "127.0.0.1:2", {"a": "1", "b": "2"}]);
    assert_eq!(json!(keys.map(|key| &agent[key])), expected);
    assert!(
        migration.report.warnings[0].contains("z.toml"),
        "{:?}",
        migration.report
    );
}

/// Each row has settings, a part of the problem that they cause, and the options that solve it.
#[test]
fn nothing_is_lost_silently() {
    type Supply = fn(&mut Options);
    let https = format!(
        "ports {{ https = 8501 }}\ncert_file = \"{CERTIFICATES}/certificate.pem\"\nkey_file = \
         \"{CERTIFICATES}/key.pem\"\n"
    );
    let encrypt = format!("encrypt = \"{KEY}\"\n");
    let rows: [(String, &str, Supply); 12] = [
        ("bootstrap_expect = 3".into(), "-voters=a,b,c", |it| {
            it.voters = names(&["s", "t", "u"]);
        }),
        ("data_dir = \"\"".into(), "-data-dir=DIR", |it| {
            it.data_dir = Some("/nowhere/else".into());
        }),
        (
            "bind_addr = \"{{ GetInterfaceIP \\\"e.*\\\" }}\"".into(),
            "-bind=ADDRESS",
            |it| {
                it.bind = Some("lo".into());
            },
        ),
        ("bind_addr = \"[::]\"".into(), "-advertise=ADDRESS", |it| {
            it.advertise = Some("fd00::1".into());
        }),
        (
            "retry_join = [\"provider=vsphere\"]".into(),
            "-retry-join=",
            |it| it.retry_join = names(&["a"]),
        ),
        (
            "verify_outgoing = true".into(),
            "-encrypt-file=FILE",
            |it| it.gossip_key = Some(KEY.into()),
        ),
        (
            format!("{encrypt}tls {{ defaults {{ verify_incoming = true }} }}"),
            "-accept=tls.defaults.verify_incoming",
            |it| {
                it.accept = names(&["tls.defaults.verify_incoming"]);
            },
        ),
        (
            format!("{https}verify_incoming_https = true"),
            "-token-file=FILE",
            |it| {
                it.root_token = Some("t".into());
            },
        ),
        (
            format!("{encrypt}acl {{ enabled = true }}"),
            "-operator-public-key=KEY",
            |it| {
                it.operator_public_keys = names(&[OPERATOR_KEY]);
            },
        ),
        (
            "http_config { allow_write_http_from = [\"10.0.0.0/8\"] }".into(),
            "-accept=http_config.allow_write",
            |it| {
                it.accept = names(&["http_config.allow_write_http_from"]);
            },
        ),
        (
            "encrpyt = \"x\"".into(),
            "consul.hcl:5: encrpyt is not a known Consul setting. Did you mean encrypt?",
            |it| {
                it.accept = names(&["encrpyt"]);
            },
        ),
        (
            "check { name = \"c\", alias_node = \"n\" }".into(),
            "-accept=alias_node",
            |it| {
                it.accept = names(&["alias_node"]);
            },
        ),
    ];
    for (settings, problem, supply) in rows {
        let text = format!("{SERVER}{settings}");
        let mut options = without_acls();
        let problems = hcl(&text, &options).report.problems;
        assert!(
            matches!(&problems[..], [only] if only.contains(problem)),
            "{settings}: {problems:?}"
        );
        supply(&mut options);
        assert_eq!(hcl(&text, &options).report.problems, [""; 0], "{settings}");
    }
}

#[test]
fn a_join_token_replaces_agent_certificates_and_the_gossip_key() {
    let text =
        format!("{SERVER}encrypt = \"{KEY}\"\nverify_incoming_rpc = true\nverify_outgoing = true");
    let directory = tempdir().unwrap();
    let operator = OperatorKey::generate().unwrap();
    let token_file = directory.path().join("token");
    let public_key = operator.public_key().to_string();
    let write_token = |names| {
        let token =
            operator.join_token(&Grant::new(names, Role::Voter).unwrap(), SystemTime::now());
        fs::write(&token_file, token.unwrap().to_secret_text()).unwrap();
    };
    let assert_problem = |options: &Options, expected| {
        let problems = hcl(&text, options).report.problems;
        assert!(
            matches!(&problems[..], [only] if only.contains(expected)),
            "{problems:?}"
        );
    };
    let mut options = without_acls();
    assert_problem(&options, "-join-token-file=FILE");
    options.join_token_file = Some(token_file.display().to_string());
    assert_problem(&options, "-operator-public-key=KEY");
    options.operator_public_keys = vec![public_key.clone()];
    assert_problem(&options, "cannot use the join token file");
    write_token("t");
    assert_problem(&options, r#"covers "t", but this agent is named "s""#);

    write_token("s");
    let migration = hcl(&text, &options);
    let settings = migration.file("agent.json");
    assert_eq!(
        (&settings["identity"], &settings["join_token_file"]),
        (&json!("required"), &json!(token_file))
    );
    assert_eq!(settings["operator_public_keys"], json!([public_key]));
    assert_eq!(migration.file("secrets.json"), Value::Null);
}

#[test]
fn acls_keep_their_default_policy() {
    let options = Options {
        gossip_key: Some(KEY.into()),
        operator_public_keys: names(&[OPERATOR_KEY]),
        acl_dns_policy: Some("discovery".into()),
        ..without_acls()
    };
    let client = "data_dir = \"/nowhere/consul\"\n";
    for (role, settings, anonymous) in [
        (SERVER, "acl { enabled = true }", json!("admin")),
        (
            SERVER,
            "acl { enabled = true, default_policy = \"deny\" }",
            Value::Null,
        ),
        (
            SERVER,
            "acl_datacenter = \"dc1\"\nacl_default_policy = \"deny\"",
            Value::Null,
        ),
        (client, "acl { enabled = true }", Value::Null),
        (client, "acl { tokens { agent = \"hidden\" } }", Value::Null),
    ] {
        let migration = hcl(
            &format!("{role}client_addr = \"0.0.0.0\"\n{settings}"),
            &options,
        );
        let agent = migration.file("agent.json");
        let found = [
            &agent["acl"],
            &agent["acl_anonymous_policy"],
            &agent["http_trusted_network"],
        ];
        assert_eq!(
            found,
            [&json!(true), &anonymous, &Value::Null],
            "{settings}"
        );
        assert!(
            migration.file("secrets.json")["rpc_auth"]
                .as_str()
                .unwrap()
                .len()
                > 40
        );
    }
    let deny = format!(
        "{SERVER}acl {{ enabled = true, default_policy = \"deny\", tokens {{ master = \"hidden\" \
         }} }}\n"
    );
    assert_eq!(
        hcl(&deny, &options).file("secrets.json")["rpc_auth"],
        "hidden"
    );
    let report = hcl(&format!("{deny}acl_token = \"hidden\""), &without_acls()).report;
    for flag in [
        "-encrypt-file=",
        "-operator-public-key=",
        "-acl-anonymous-policy=",
        "-acl-dns-policy=",
    ] {
        assert!(
            report.problems.iter().any(|problem| problem.contains(flag)),
            "{flag}: {report:?}"
        );
    }
    assert!(!json!(report).to_string().contains("hidden"));
}

#[test]
fn the_rpc_is_no_more_open_than_consuls_http() {
    let socket = hcl(
        "addresses { http = \"unix:///run/consul/http.sock\" }",
        &without_acls(),
    );
    assert_eq!(
        socket.file("agent.json")["rpc_addr"],
        "unix:///run/consul/thane-rpc.sock"
    );
    assert!(
        hcl("ports { http = -1 }", &without_acls()).file("secrets.json")["rpc_auth"].is_string()
    );
}

#[test]
fn what_the_packaged_service_may_not_do_is_pointed_out() {
    let check = |args| format!("check {{ name = \"c\", args = [{args}], interval = \"1s\" }}");
    for (text, expected) in [
        (
            "data_dir = \"/opt/consul\"".to_owned(),
            Some("ReadWritePaths=/opt/thane "),
        ),
        (
            "addresses { http = \"unix:///run/consul/http.sock\" }".to_owned(),
            Some("ReadWritePaths=/run/consul "),
        ),
        (
            check(r#""sh", "-c", "/usr/bin/sudo true""#),
            Some("use sudo"),
        ),
        (
            "data_dir = \"/var/lib/consul\"\naddresses { http = \"unix:///run/thane/http.sock\" }"
                .to_owned(),
            None,
        ),
        (
            format!("ports {{ dns = 53 }}\n{}", check(r#""ping", "-c1", "db""#)),
            None,
        ),
    ] {
        let mut warnings = hcl(&text, &without_acls()).report.warnings;
        warnings.retain(|warning| warning.contains("systemd"));
        assert_eq!(
            warnings.len(),
            usize::from(expected.is_some()),
            "{text}: {warnings:?}"
        );
        assert!(
            expected.is_none_or(|part| warnings[0].contains(part)),
            "{text}: {warnings:?}"
        );
    }
}

#[test]
fn the_keyring_in_consuls_data_directory_has_the_current_key() {
    let data = tempdir().unwrap();
    fs::create_dir(data.path().join("serf")).unwrap();
    fs::write(
        data.path().join("serf/local.keyring"),
        json!([OPERATOR_KEY, KEY]).to_string(),
    )
    .unwrap();
    for encrypt in ["", KEY] {
        let text = json!({"data_dir": data.path().join(""), "encrypt": encrypt}).to_string();
        assert_eq!(
            hcl(&text, &without_acls()).file("secrets.json")["encrypt_key"],
            OPERATOR_KEY
        );
    }
}

#[test]
fn cloud_auto_join_becomes_a_command_without_its_credentials() {
    let migration = hcl(
        "retry_join = [\"provider=aws tag_key=a tag_value=b secret_access_key=hidden\"]",
        &without_acls(),
    );
    let agent = migration.file("agent.json");
    assert!(
        agent["retry_join"][0]
            .as_str()
            .unwrap()
            .starts_with("exec=aws ec2 "),
        "{agent}"
    );
    assert!(
        !json!([agent, json!(migration.report)])
            .to_string()
            .contains("hidden")
    );
}

#[test]
fn definitions_are_rewritten_where_thane_differs() {
    let text = r#"
        service {
          name = "web"
          token = "hidden"
          meta { a = "1" }
          meta { b = "2" }
          checks { script = "exit 0", interval = "1s" }
          check { docker_container_id = "c1", shell = "/bin/bash", args = ["/check"], interval = "1s" }
          connect { sidecar_service {} }
        }
        service { name = "web-proxy", kind = "connect-proxy" }"#;
    let migration = hcl(text, &without_acls());
    let checks = json!([
        {"args": ["docker", "exec", "c1", "/check"], "interval": "1s"},
        {"args": ["/bin/sh", "-c", "exit 0"], "interval": "1s"},
    ]);
    let expected = json!([{"name": "web", "meta": {"a": "1", "b": "2"}, "checks": checks}]);
    assert_eq!(migration.file("services.json")["services"], expected);
    assert_eq!(migration.files[1].access, Access::Private);
    let outcomes = ["service web", "service web: connect", "service web-proxy"]
        .map(|name| migration.outcome(name));
    assert_eq!(
        outcomes,
        [
            Outcome::Translated,
            Outcome::Unsupported,
            Outcome::Unsupported
        ]
        .map(Some)
    );
}

#[test]
fn files_saved_on_windows_give_the_same_result() {
    let text =
        format!("# The server\n{SERVER}encrypt = \"{KEY}\"\nservice {{\n  name = \"web\"\n}}\n");
    let documents = |migration: Migration| {
        ["agent.json", "secrets.json", "services.json"].map(|name| migration.file(name))
    };
    let expected = documents(hcl(&text, &without_acls()));
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    for bytes in [
        windows.clone().into_bytes(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
    ] {
        assert_eq!(
            documents(try_translate(&[("consul.hcl", bytes)], &without_acls()).unwrap()),
            expected
        );
    }
}

#[test]
fn a_malformed_file_is_named_with_its_line() {
    for (name, text, expected) in [
        ("a.hcl", "\nports {\n", "a.hcl:2:7"),
        ("a.json", "{\n\"server\": true,\n}", "a.json:3:1"),
        ("a.json", "{\n\"server\": true", "a.json:2:"),
        ("a.json", "\n[]", "a.json:2: expected a map"),
        (
            "a.hcl",
            "\nserver = \"yes\"",
            "a.hcl:2: server: expected true or false",
        ),
        (
            "a.hcl",
            "ports {\nhttp = 70000 }",
            "a.hcl:2: ports.http: the maximum port is 65535",
        ),
        ("a.hcl", "\nacl = true", "a.hcl:2: acl: expected a block"),
        (
            "a.hcl",
            "\nencrypt = \"short\"",
            "a.hcl:2: encrypt: expected 16, 24 or 32 bytes",
        ),
        (
            "a.hcl",
            "\nretry_interval = \"5\"",
            "a.hcl:2: retry_interval: ",
        ),
        (
            "a.hcl",
            "service {\nname = \"a\"\nprot = 1\n}",
            "a.hcl:3:1: services[0].prot: unknown key",
        ),
        ("a.json", "", "the file is empty"),
        ("a.txt", "", "There are no *.json or *.hcl files"),
    ] {
        let error = try_translate(&[(name, text)], &without_acls()).unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn a_script_check_that_consul_would_refuse_is_pointed_out() {
    let check = "check {\n name = \"c\"\n args = [\"true\"]\n interval = \"1s\"\n}\n";
    for (setting, warns) in [
        ("", true),
        ("enable_script_checks = false", true),
        ("enable_local_script_checks = true", false),
    ] {
        let warnings = hcl(&format!("{check}{setting}"), &without_acls())
            .report
            .warnings;
        assert_eq!(
            warnings
                .iter()
                .any(|it| it.contains("do not enable script checks")),
            warns,
            "{setting}"
        );
    }
}
