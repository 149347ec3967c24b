//! `thane migrate consul-data` and `thane kv import`, with one Consul server as the source.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::{Api, MANAGEMENT, consul_settings, merged};
use crate::acl::Enforcing;
use crate::fixtures::{Agent, Folder};
use crate::installed;
use crate::support::manual::own_host;
use crate::support::{Answer, Reaped, thane};

struct Server {
    api: Api,
    program: PathBuf,
    _process: Reaped,
}

impl Server {
    fn start(last: u8, folder: &Folder, settings: &Value) -> Option<Self> {
        let program = installed("consul")?.join("bin/consul");
        let host = own_host(last);
        let config = folder.write(
            "consul.json",
            &merged(consul_settings(&host), settings).to_string(),
        );
        let mut command = Command::new(&program);
        command.args([
            "agent",
            "-dev",
            "-node=server",
            &format!("-config-file={config}"),
        ]);
        let process = Reaped(
            command
                .current_dir(folder.path())
                .stdout(Stdio::null())
                .spawn()
                .unwrap(),
        );
        let api = Api::new(format!("{host}:8500"), MANAGEMENT);
        api.wait_for_leader();
        Some(Self {
            api,
            program,
            _process: process,
        })
    }

    fn with_acls(last: u8, folder: &Folder) -> Option<Self> {
        let acl = json!({ "enabled": true, "default_policy": "deny", "tokens": { "master": MANAGEMENT } });
        Self::start(
            last,
            folder,
            &json!({ "acl": acl, "primary_datacenter": "dc1" }),
        )
        .inspect(|server| server.api.wait_for_acls())
    }

    fn migrate(&self, agent: &Agent, flags: &[&str]) -> Answer {
        let mut env = agent.env();
        env.insert("CONSUL_HTTP_TOKEN".to_owned(), MANAGEMENT.to_owned());
        thane(
            &[
                &[
                    "migrate",
                    "consul-data",
                    &format!("-from={}", self.api.address),
                ],
                flags,
            ]
            .concat(),
            &env,
        )
    }
}

/// Checks the exit status, and that the output contains each text. Runs of spaces count as one.
#[track_caller]
fn expect(answer: &Answer, exit_code: i32, texts: &[&str]) {
    let all = format!("{}\n{}", answer.stdout, answer.stderr);
    let words = all.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(answer.exit_code, Some(exit_code), "{all}");
    for text in texts {
        assert!(words.contains(text), "{text:?} is missing from:\n{all}");
    }
}

fn start_voter(last: u8, folder: &Folder) -> (Agent, Api) {
    let data = format!("-data-dir={}/data", folder.path().display());
    let agent = Agent::start(last, &["-node=a", "-voters=a", "-http-kv=order", &data]);
    let api = Api::new(agent.http(), "");
    api.wait_for_leader();
    (agent, api)
}

fn write_odd_keys(consul: &Api) {
    consul.ok(
        "PUT",
        "kv/binary?flags=18446744073709551615",
        (0..=255).collect::<Vec<u8>>(),
    );
    consul.ok("PUT", "kv/directory/", "");
    consul.ok("PUT", "kv/gr%C3%BCn%20%3F", "ä\r\n");
    for key in ["large/1", "large/2"] {
        consul.ok("PUT", &format!("kv/{key}"), vec![7; 512 << 10]);
    }
}

#[test]
fn a_second_run_catches_up_and_keeps_what_was_written_in_thane() {
    let folder = Folder::new("catch-up");
    let Some(server) = Server::start(220, &folder, &json!({})) else {
        return;
    };
    let consul = &server.api;
    let (voter, on_voter) = start_voter(221, &folder);
    let without_voters = Agent::start(222, &["-node=b"]);
    let targets = [
        (&voter, on_voter),
        (&without_voters, Api::new(without_voters.http(), "")),
    ];
    write_odd_keys(consul);
    for key in ["both", "changed", "deleted", "own/changed", "own/deleted"] {
        consul.ok("PUT", &format!("kv/{key}?flags=42"), "old");
    }
    consul.register_database(5432);
    let query = consul.ok(
        "POST",
        "query",
        json!({ "Name": "nearest-db", "Service": { "Service": "db" } }).to_string(),
    )["ID"]
        .clone();
    let query = format!("query/{}", query.as_str().unwrap());
    for (agent, api) in &targets {
        expect(
            &server.migrate(agent, &["-dry-run"]),
            0,
            &["keys 10 0 0 0 0 0", "Nothing was written"],
        );
        assert_eq!(api.status("GET", "kv/?recurse"), 404);
        expect(
            &server.migrate(agent, &[]),
            0,
            &[
                "keys 10 0 0 0 0 0",
                "nodes 1 0 0 0 0 0",
                "queries 1 0 0 0 0 0",
                "Verified",
            ],
        );
        assert!(api.keys() == consul.keys());
        assert_eq!(api.database(), consul.database());
        assert_eq!(
            api.get(&format!("{query}/execute"))["Nodes"][0]["Service"]["Port"],
            5432
        );
        for key in ["both", "own/changed", "own/new"] {
            api.ok("PUT", &format!("kv/{key}"), "thane");
        }
        api.ok("DELETE", "kv/own/deleted", "");
    }

    for key in ["both", "changed", "new"] {
        consul.ok("PUT", &format!("kv/{key}"), "consul");
    }
    for path in ["kv/deleted", &query] {
        consul.ok("DELETE", path, "");
    }
    consul.register_database(6432);
    consul.put(
        "catalog/deregister",
        &json!({ "Node": "hosted db", "CheckID": "ping" }),
    );
    for ((agent, api), winner) in targets.iter().zip(["consul", "thane"]) {
        let conflict = "not copied: key \"both\": it was changed both in Consul and in Thane";
        expect(
            &server.migrate(agent, &[]),
            1,
            &[
                "keys 1 1 1 5 2 1",
                "nodes 0 1 0 0 0 0",
                "queries 0 0 1 0 0 0",
                conflict,
            ],
        );
        let values = [
            "both",
            "changed",
            "new",
            "deleted",
            "own/changed",
            "own/new",
            "own/deleted",
        ]
        .map(|key| api.value(key));
        assert_eq!(
            values.map(Option::unwrap_or_default),
            ["thane", "consul", "consul", "", "thane", "thane", ""]
        );
        assert_eq!(
            (api.database(), api.status("GET", &query)),
            (consul.database(), 404)
        );

        expect(
            &server.migrate(agent, &[&format!("-prefer={winner}")]),
            0,
            &["Verified"],
        );
        expect(&server.migrate(agent, &[]), 0, &["keys 0 0 0"]);
        assert_eq!(api.value("both").unwrap(), winner);
        expect(
            &server.migrate(agent, &["-overwrite"]),
            0,
            &["differs from Consul in 1 item", "alone: \"own/new\"."],
        );
        assert_eq!(
            ["own/changed", "own/deleted", "own/new"].map(|key| api.value(key).unwrap()),
            ["old", "old", "thane"]
        );
    }
    a_restore_is_not_a_change_in_thane(&server, &voter, &targets[0].1, &folder);
    locks_do_not_move(&server, &voter, &targets[0].1);

    // An empty Consul at the same address must not make the copy look deleted.
    drop(server);
    let server = Server::start(220, &folder, &json!({})).unwrap();
    expect(
        &server.migrate(&voter, &[]),
        1,
        &["this is not the Consul that the previous run copied"],
    );
    // Nor must one that has had more writes than the first.
    for _ in 0..200 {
        server.api.ok("PUT", "kv/busy", "");
        server.api.ok("DELETE", "kv/busy", "");
    }
    expect(
        &server.migrate(&voter, &[]),
        1,
        &["Nothing was copied", "it has none of the same servers"],
    );
    expect(
        &server.migrate(&voter, &["-forget"]),
        0,
        &["keys 0 0 0 0 0 0"],
    );
    expect(&server.migrate(&voter, &[]), 0, &["keys 0 0 0 0 0 0"]);
    expect(
        &server.migrate(&voter, &[&format!("-from={}", voter.http())]),
        1,
        &["runs Thane, not Consul"],
    );
    assert_eq!(targets[0].1.value("changed").unwrap(), "consul");
}

fn a_restore_is_not_a_change_in_thane(server: &Server, agent: &Agent, api: &Api, folder: &Folder) {
    let file = folder.path().join("backup").display().to_string();
    expect(&thane(&["backup", "save", &file], &agent.env()), 0, &[]);
    server.api.ok("PUT", "kv/later", "consul");
    expect(&server.migrate(agent, &[]), 0, &["keys 1 0 0"]);
    expect(&thane(&["backup", "restore", &file], &agent.env()), 0, &[]);
    expect(
        &server.migrate(agent, &[]),
        1,
        &["\"later\": it differs from Consul's since a backup was restored"],
    );
    server.api.ok("DELETE", "kv/new", "");
    expect(
        &server.migrate(agent, &["-forget", "-prefer=consul"]),
        0,
        &["keys 1 0 1"],
    );
    assert_eq!(
        (api.value("later").as_deref(), api.value("new")),
        (Some("consul"), None)
    );
    api.ok("PUT", "kv/later", "thane");
    expect(&server.migrate(agent, &[]), 0, &["keys 0 0 0"]);
}

fn locks_do_not_move(server: &Server, agent: &Agent, api: &Api) {
    let lock = |api: &Api, key: &str, behavior: &str| {
        let session = api.put(
            "session/create",
            &json!({ "Behavior": behavior, "Checks": [] }),
        )["ID"]
            .clone();
        assert_eq!(
            api.ok(
                "PUT",
                &format!("kv/{key}?acquire={}", session.as_str().unwrap()),
                "held"
            ),
            true
        );
    };
    lock(&server.api, "vault/lock", "release");
    lock(&server.api, "patroni/leader", "delete");
    expect(
        &server.migrate(agent, &[]),
        0,
        &[
            "without their locks: vault/lock.",
            "sessions end: patroni/leader.",
        ],
    );
    assert_eq!(
        (
            api.value("vault/lock").as_deref(),
            api.value("patroni/leader")
        ),
        (Some("held"), None)
    );

    lock(api, "vault/lock", "release");
    server.api.ok("DELETE", "kv/vault/lock", "");
    expect(
        &server.migrate(agent, &["-overwrite"]),
        1,
        &["a session in Thane holds it"],
    );
    assert!(api.get("kv/vault/lock")[0]["Session"].is_string());
}

#[test]
fn a_token_that_sees_only_a_part_copies_nothing() {
    let folder = Folder::new("partial");
    let Some(server) = Server::with_acls(223, &folder) else {
        return;
    };
    let consul = &server.api;
    let agent = Enforcing::start(224, &folder).agent;
    let api = Api::new(agent.http(), &agent.token);
    let key = format!("-operator-key={}/operator.key", folder.path().display());
    for key in ["app/color", "secret/pin"] {
        consul.ok("PUT", &format!("kv/{key}"), "1");
    }
    consul.create_policy(
        "app",
        r#"key_prefix "app/" { policy = "read" } agent_prefix "" { policy = "read" }"#,
    );
    let hiding = consul.create_policy("hiding", r#"key_prefix "secret/" { policy = "deny" }"#);
    consul.put(
        "acl/role",
        &json!({ "Name": "careful", "Policies": [{ "Name": "hiding" }] }),
    );
    let (app, accessor) =
        consul.create_token(&json!({ "Policies": [{ "Name": "app" }], "ExpirationTTL": "1h" }));
    let (almost, _) = consul.create_token(
        &json!({ "Policies": [{ "Name": "global-management" }], "Roles": [{ "Name": "careful" }] }),
    );
    let legacy = consul.put(
        "acl/create",
        &json!({ "Type": "client", "Rules": r#"key "sec" { policy = "read" }"# }),
    )["ID"]
        .clone();
    for (token, reason) in [
        (&*app, "Permission denied"),
        (&almost, "It needs read access to every key"),
        ("unknown", "ACL not found"),
    ] {
        expect(
            &server.migrate(&agent, &[&format!("-token={token}")]),
            1,
            &["Nothing was copied", reason],
        );
        assert_eq!(api.status("GET", "kv/?recurse"), 404);
    }
    let open = Agent::start(219, &["-node=open"]);
    expect(
        &server.migrate(&open, &[]),
        1,
        &["Nothing was copied", "-allow-open-agents"],
    );
    assert_eq!(Api::new(open.http(), "").status("GET", "kv/?recurse"), 404);
    expect(
        &server.migrate(&open, &["-allow-open-agents"]),
        0,
        &["keys 2 0", "these agents do not"],
    );
    expect(
        &server.migrate(&agent, &[]),
        0,
        &["keys 2 0", "add -operator-key"],
    );

    crate::support::wait_for("the upgrade of the legacy token", || {
        let tokens = consul.get("acl/tokens");
        if tokens
            .as_array()
            .unwrap()
            .iter()
            .all(|token| token["AccessorID"] != "")
        {
            Ok(())
        } else {
            Err(tokens.to_string())
        }
    });
    expect(
        &server.migrate(&agent, &[&key]),
        0,
        &["policies 3 0 0 0 0 0", "tokens 4 0 0 0 0 0", "Verified"],
    );
    let check_access = || {
        for (token, key) in [&app, &almost, legacy.as_str().unwrap(), MANAGEMENT]
            .map(|token| [(token, "app/color"), (token, "secret/pin")])
            .concat()
        {
            let [before, after] =
                [consul, &api].map(|api| api.with_token(token).status("GET", &format!("kv/{key}")));
            assert_eq!(before, after, "{token} reading {key}");
        }
    };
    check_access();
    let expires = consul.get(&format!("acl/token/{accessor}"))["ExpirationTime"]
        .as_str()
        .unwrap()
        .parse::<jiff::Timestamp>();
    expect(
        &thane(&["acl", "list"], &agent.env()),
        0,
        &[&expires.unwrap().strftime("%FT%T").to_string()],
    );
    expect(
        &server.migrate(&agent, &[&key]),
        0,
        &["policies 0 0 0 3 0 0", "tokens 0 0 0 4 0 0"],
    );

    consul.ok("DELETE", &format!("acl/token/{accessor}"), "");
    consul.ok(
        "DELETE",
        &format!("acl/policy/{}", hiding["ID"].as_str().unwrap()),
        "",
    );
    expect(
        &server.migrate(&agent, &[&key]),
        0,
        &["policies 0 0 1 2 0 0", "tokens 0 1 1 2 0 0"],
    );
    check_access();
}

#[test]
fn consul_is_read_over_tls_with_a_client_certificate() {
    let Some(programs) = installed("consul") else {
        return;
    };
    let folder = Folder::new("consul-tls");
    for line in [
        "tls ca create",
        "tls cert create -server",
        "tls cert create -cli",
    ] {
        let mut command = Command::new(programs.join("bin/consul"));
        assert!(
            command
                .args(line.split(' '))
                .current_dir(folder.path())
                .output()
                .unwrap()
                .status
                .success()
        );
    }
    let settings = json!({
        "ports": { "https": 8501 },
        "ca_file": "consul-agent-ca.pem",
        "cert_file": "dc1-server-consul-0.pem",
        "key_file": "dc1-server-consul-0-key.pem",
        "verify_incoming_https": true,
    });
    let server = Server::start(225, &folder, &settings).unwrap();
    let agent = Agent::start(226, &["-node=a"]);
    server.api.ok("PUT", "kv/color", "blue");
    let file = |flag: &str, name: &str| format!("-{flag}={}/{name}.pem", folder.path().display());
    let flags: [&str; 5] = [
        &format!("-from=https://{}:8501", own_host(225)),
        &file("ca-file", "consul-agent-ca"),
        "-tls-server-name=server.dc1.consul",
        &file("client-cert", "dc1-cli-consul-0"),
        &file("client-key", "dc1-cli-consul-0-key"),
    ];
    for count in 1..=3 {
        expect(&server.migrate(&agent, &flags[..count]), 1, &["-ca-file"]);
    }
    expect(
        &server.migrate(&agent, &flags),
        0,
        &["keys 1 0", "Verified"],
    );
}

#[test]
fn an_export_is_imported_into_the_keys_that_consul_clients_use() {
    let folder = Folder::new("consul-export");
    let Some(server) = Server::start(227, &folder, &json!({})) else {
        return;
    };
    let (agent, api) = start_voter(228, &folder);
    write_odd_keys(&server.api);
    let mut export = Command::new(&server.program);
    let export = String::from_utf8(
        export
            .args(["kv", "export"])
            .env("CONSUL_HTTP_ADDR", &server.api.address)
            .output()
            .unwrap()
            .stdout,
    )
    .unwrap();
    let import = |contents: &[u8]| {
        let file = folder.path().join("keys.json");
        std::fs::write(&file, contents).unwrap();
        thane(&["kv", "import", file.to_str().unwrap()], &agent.env())
    };

    let last_value = export.rfind("\"value\": \"").unwrap();
    let damaged = format!(
        "{}{}",
        &export[..last_value],
        export[last_value..].replacen(": \"", ": \"?", 1)
    );
    expect(
        &import(damaged.as_bytes()),
        1,
        &[
            "keys.json",
            "not valid base64 at line 2",
            "Nothing was imported",
        ],
    );
    let too_long = export.replace("large/2", &"k".repeat(9000));
    expect(
        &import(too_long.as_bytes()),
        1,
        &["keys.json: entry 5", "Nothing was imported"],
    );
    for (contents, reason) in [
        (
            export.replace("large/2", "binary"),
            "entries 1 and 5 give the key \"binary\" different contents",
        ),
        (
            export.replace("large/2", r"large/\ufffd"),
            "not valid UTF-8 in Consul",
        ),
        (
            export.replace("\"value\"", "\"valve\""),
            "the unknown field 'valve'",
        ),
    ] {
        expect(
            &import(contents.as_bytes()),
            1,
            &[reason, "Nothing was imported"],
        );
    }
    assert_eq!(api.status("GET", "kv/?recurse"), 404);
    expect(&import(b""), 0, &["Imported 0 keys.", "the input is empty"]);
    expect(
        &import(br#"{"key":"a","flags":0,"value":"eA=="}"#),
        0,
        &["without decoding base64"],
    );
    for contents in ["[]", r#"{"key":"a","value":"eA=="}"#] {
        assert_eq!(import(contents.as_bytes()).stderr, "");
    }

    let on_windows = format!("\u{feff}{}", export.replace('\n', "\r\n"));
    let from_powershell = on_windows
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    for contents in [
        export.into_bytes(),
        on_windows.into_bytes(),
        from_powershell,
    ] {
        api.ok("DELETE", "kv/?recurse", "");
        expect(&import(&contents), 0, &["Imported 5 keys."]);
        assert!(api.keys() == server.api.keys());
    }
}

#[test]
fn a_policy_for_one_datacenter_is_not_copied_into_a_fleet_unasked() {
    let folder = Folder::new("scoped");
    let Some(server) = Server::with_acls(229, &folder) else {
        return;
    };
    let rules = r#"key_prefix "app/" { policy = "write" }"#;
    let policy = json!({ "Name": "local-app", "Rules": rules, "Datacenters": ["dc1"] });
    server.api.put("acl/policy", &policy);
    let agent = Enforcing::start_with(230, &folder, &["-cell=dc1"]).agent;
    let key = format!("-operator-key={}/operator.key", folder.path().display());
    let refusal = ["Nothing was copied", "local-app", "-allow-all-cells"];
    expect(&server.migrate(&agent, &[&key]), 1, &refusal);
    let copied = server.migrate(&agent, &[&key, "-allow-all-cells"]);
    expect(&copied, 0, &["policies 1 0", "Verified"]);
}
