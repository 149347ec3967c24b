//! `thane operator` and `thane acl` with real agents.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::{Duration, SystemTime};

use serde_json::Value;
use thane::access::{NewToken, OperatorKey, Snapshot};
use thane_wire::rpc::{ListOperatorRecords, Request, SubmitOperatorRecords, ThaneRequest};

use crate::harness::Agent;
use crate::topics::agent;
use crate::voters::{Folders, output_of, refused_on_terminal, try_command, wait_for_output};

/// An operator's files, and the data directories of the agents.
struct Workstation(Folders);

impl Workstation {
    fn new() -> Self {
        let folders = Folders::new();
        fs::write(
            folders.of("app.hcl"),
            "key_prefix \"app/\" {\n  policy = \"write\"\n}\n",
        )
        .unwrap();
        Self(folders)
    }

    /// Returns the public key.
    fn keygen(&self, file: &str) -> String {
        let output = Command::new(env!("CARGO_BIN_EXE_thane"))
            .args(["operator", "keygen", &self.0.of(file)])
            .output();
        String::from_utf8(output.unwrap().stdout)
            .unwrap()
            .trim_end()
            .to_owned()
    }

    fn start(&self, name: &str, seed: Option<&Agent>, key: &str, flags: &[&str]) -> Agent {
        let own = [
            format!("-data-dir={}", self.0.of(name)),
            format!("-operator-public-keys={key}"),
        ];
        agent(name, seed, &[&[&*own[0], &*own[1]], flags].concat())
    }

    /// Splits a command, in which `@` stands for the directory of the files.
    fn words(&self, line: &str) -> Vec<String> {
        line.split(' ')
            .map(|word| word.replace('@', &self.0.of("")))
            .collect()
    }

    /// Runs a command that must succeed, and returns its standard output and its standard error.
    fn run(&self, agent: &Agent, line: &str) -> (String, String) {
        let output = output_of(
            agent,
            &self
                .words(line)
                .iter()
                .map(String::as_str)
                .collect::<Vec<_>>(),
        );
        assert!(output.status.success(), "{line}: {output:?}");
        (
            String::from_utf8(output.stdout).unwrap(),
            String::from_utf8(output.stderr).unwrap(),
        )
    }

    fn fails(&self, agent: &Agent, line: &str, reason: &str) {
        let (succeeded, text) = try_command(
            agent,
            &self
                .words(line)
                .iter()
                .map(String::as_str)
                .collect::<Vec<_>>(),
        );
        assert!(!succeeded && text.contains(reason), "{line}: {text}");
    }

    /// Returns `NAME:STATUS` for each token.
    fn tokens(&self, agent: &Agent) -> Vec<String> {
        let list: Value =
            serde_json::from_str(&self.run(agent, "acl list -format=json").0).unwrap();
        let entry = |token: &Value| {
            format!(
                "{}:{}",
                token["name"].as_str().unwrap(),
                token["status"].as_str().unwrap()
            )
        };
        list["tokens"]
            .as_array()
            .unwrap()
            .iter()
            .map(entry)
            .collect()
    }
}

fn wait_for_status(agent: &Agent, status: &str) {
    wait_for_output(
        agent,
        &["acl", "list", "-format=json"],
        &format!(r#""status": "{status}""#),
    );
}

#[test]
fn changes_reach_every_agent_and_survive_a_restart() {
    let workstation = Workstation::new();
    let key = workstation.keygen("key");
    assert_eq!(
        fs::metadata(workstation.0.of("key"))
            .unwrap()
            .permissions()
            .mode()
            & 0o777,
        0o600
    );
    let a = workstation.start(
        "a",
        None,
        &key,
        &[&format!("-record={}", workstation.0.of("recording"))],
    );
    let mut b = workstation.start("b", Some(&a), &key, &[]);
    let plain = agent("plain", Some(&a), &[]);
    workstation.fails(&a, "operator keygen @key", "already exists");
    workstation.fails(&plain, "acl list", "operator_public_keys");

    assert_eq!(
        workstation
            .run(&a, "acl policy set -operator-key=@key app @app.hcl")
            .0,
        "Created policy 'app'.\n"
    );
    let (secret, warnings) =
        workstation.run(&a, "acl token create -operator-key=@key -policy=app app-1");
    assert_eq!((secret.trim_end().len(), &*warnings), (64, ""));
    fs::write(workstation.0.of("secret"), &secret).unwrap();
    let again = "acl token create -operator-key=@key -policy=app -secret-file=@secret app-1";
    assert_eq!(workstation.run(&a, again).0, secret);
    workstation.fails(
        &a,
        "acl token create -operator-key=@key -policy=app app-1",
        "another secret",
    );
    wait_for_status(&b, "valid");
    wait_for_output(
        &b,
        &["acl", "policy", "show", "app"],
        r#"key_prefix "app/" { policy = "write" }"#,
    );

    workstation.run(&b, "acl token revoke -operator-key=@key app-1");
    b.kill();
    let alone = workstation.start("b", None, &key, &[]);
    assert_eq!(workstation.tokens(&alone), ["app-1:revoked"]);
    workstation.fails(&alone, again, "has been revoked");
    workstation.run(&alone, "acl policy delete -operator-key=@key app");
    workstation.fails(&alone, "acl policy show app", "no policy named 'app'");

    a.signal("TERM");
    let (_, log) = a.wait();
    let recording = fs::read(workstation.0.of("recording")).unwrap();
    assert!(
        !log.contains(secret.trim_end())
            && !String::from_utf8_lossy(&recording).contains(secret.trim_end())
    );
    workstation.run(&alone, "sim replay @recording");
}

#[test]
fn bad_input_changes_nothing() {
    let workstation = Workstation::new();
    let a = workstation.start("a", None, &workstation.keygen("key"), &[]);
    let stranger = workstation.keygen("other");
    fs::write(
        workstation.0.of("typo.hcl"),
        "\nkey_prefx \"a\" { policy = \"read\" }",
    )
    .unwrap();
    fs::write(workstation.0.of("short"), "hunter2").unwrap();
    for (line, reason) in [
        ("acl policy set app @app.hcl", "requires -operator-key"),
        (
            "acl policy set -operator-key=@app.hcl app @app.hcl",
            "not a private operator key",
        ),
        (
            "acl policy set -operator-key=@other app @app.hcl",
            &stranger,
        ),
        (
            "acl policy set -operator-key=@key app @typo.hcl",
            "typo.hcl:2:1: unknown rule",
        ),
        (
            "acl policy set -operator-key=@key admin @app.hcl",
            "built in",
        ),
        (
            "acl policy delete -operator-key=@key app",
            "no policy named",
        ),
        (
            "acl token create -operator-key=@key -secret-file=@short app",
            "7 characters",
        ),
        (
            "acl token create -operator-key=@key -ttl=-1h app",
            "must be positive",
        ),
        ("acl token revoke -operator-key=@key app", "no token named"),
        ("acl token app", "Specify 'create NAME'"),
    ] {
        workstation.fails(&a, line, reason);
    }
    assert_eq!(workstation.tokens(&a), [""; 0]);
    workstation.fails(&a, "acl policy show app", "no policy named");
}

#[test]
fn the_operator_key_is_replaced_without_a_restart() {
    let workstation = Workstation::new();
    let old = workstation.keygen("old");
    let new = workstation.keygen("new");
    let trust = |keys: &[&str]| {
        fs::write(
            workstation.0.of("a.json"),
            format!(r#"{{"operator_public_keys": {keys:?}}}"#),
        )
        .unwrap();
    };
    trust(&[&old]);
    let a = agent(
        "a",
        None,
        &[&format!("-config-file={}", workstation.0.of("a.json"))],
    );
    let mut reloads = 0;
    let mut reload = |keys: &[&str]| {
        trust(keys);
        a.signal("HUP");
        reloads += 1;
        a.wait_until("a reload", |log| {
            log.matches("configuration reloaded\n").count() == reloads
        });
    };
    for line in [
        "create -policy=admin kept",
        "create -policy=admin gone",
        "revoke gone",
    ] {
        let (_, warnings) = workstation.run(&a, &format!("acl token {line} -operator-key=@old"));
        assert!(warnings.contains("no data directory"), "{warnings}");
    }
    trust(&[&new]);
    workstation.fails(&a, "reload", r#"missed them: revoked-token "gone""#);

    reload(&[&old, &new]);
    let review = || {
        let (plan, _) = workstation.run(&a, "operator resign -operator-key=@new -dry-run");
        assert!(plan.ends_with("Would sign 3 records.\n"), "{plan}");
        let flag = plan
            .split_whitespace()
            .find(|word| word.starts_with("-reviewed="))
            .unwrap();
        format!("operator resign -operator-key=@new {flag}")
    };
    let set_policy = || workstation.run(&a, "acl policy set -operator-key=@old web @app.hcl");
    set_policy();
    let outdated = review();
    set_policy();
    workstation.fails(&a, &outdated, "differ from those that you reviewed");
    let (listed, _) = workstation.run(&a, &review());
    assert!(
        listed.contains("kept") && listed.contains(&old) && listed.contains("Signed 3 records"),
        "{listed}"
    );
    let (_, warnings) = workstation.run(&a, "acl policy set -operator-key=@old app @app.hcl");
    assert!(
        warnings.contains("run 'thane operator resign'"),
        "{warnings}"
    );
    reload(&[&new]);
    assert_eq!(workstation.tokens(&a), ["gone:revoked", "kept:valid"]);
    assert!(
        try_command(&a, &["doctor", "-format=json"])
            .1
            .contains("operator-records-untrusted")
    );
    workstation.fails(
        &a,
        "acl token revoke -operator-key=@old kept",
        "does not trust this operator key",
    );
}

#[test]
fn records_reach_other_cells_even_if_they_missed_the_command() {
    let workstation = Workstation::new();
    let key = workstation.keygen("key");
    let second_key = format!("-operator-public-keys={}", workstation.keygen("new"));
    let eu = workstation.start("a", None, &key, &["-cell=eu", &second_key]);
    workstation.run(
        &eu,
        "acl token create -operator-key=@key -policy=admin early",
    );
    let mut us = workstation.start("b", Some(&eu), &key, &["-cell=us"]);
    assert_eq!(
        workstation.tokens(&us),
        ["early:valid"],
        "a new cell loads before it responds"
    );

    wait_for_output(&eu, &["cells"], "2 cells");
    let words = workstation.words("acl token revoke -operator-key=@new early");
    refused_on_terminal(
        &eu,
        &words.iter().map(String::as_str).collect::<Vec<_>>(),
        "reject the change: b.",
    );
    workstation.run(
        &eu,
        "acl token create -operator-key=@key -policy=admin late",
    );
    assert_eq!(workstation.tokens(&us), ["early:valid", "late:valid"]);

    us.kill();
    let (_, warnings) = workstation.run(&eu, "acl token revoke -operator-key=@key early");
    assert!(
        warnings.contains("the cell 'us' does not have the change yet"),
        "{warnings}"
    );
    wait_for_status(
        &workstation.start("b", Some(&eu), &key, &["-cell=us"]),
        "revoked",
    );
}

#[test]
fn a_restore_adds_records_and_never_undoes_a_revocation() {
    let workstation = Workstation::new();
    let key = workstation.keygen("key");
    let a = workstation.start("a", None, &key, &[]);
    for name in ["kept", "leaked"] {
        workstation.run(
            &a,
            &format!("acl token create -operator-key=@key -policy=admin {name}"),
        );
    }
    assert!(
        workstation
            .run(&a, "backup save @backup")
            .0
            .contains("2 operator records")
    );
    workstation.run(&a, "acl token revoke -operator-key=@key leaked");
    workstation.run(&a, "backup restore @backup");
    assert_eq!(workstation.tokens(&a), ["kept:valid", "leaked:revoked"]);

    let rebuilt = workstation.start("rebuilt", None, &key, &[]);
    workstation.run(&rebuilt, "backup restore -only=operator @backup");
    assert_eq!(workstation.tokens(&rebuilt), ["kept:valid", "leaked:valid"]);
    let foreign = workstation.start("foreign", None, &workstation.keygen("other"), &[]);
    workstation.fails(&foreign, "backup restore @backup", &key);
    workstation.run(&foreign, "backup restore -only=store @backup");
}

impl Workstation {
    /// Gives an agent tokens that were created a month ago.
    fn add_old_tokens(&self, agent: &Agent, count: u64, ttl: Option<Duration>) {
        let key: OperatorKey = fs::read_to_string(self.0.of("key"))
            .unwrap()
            .parse()
            .unwrap();
        let known = Snapshot::new(vec![key.public_key()], Vec::new());
        let made = SystemTime::now() - Duration::from_secs(30 * 24 * 3600);
        let sign = |number| {
            let mut token = NewToken::generate("old", ["discovery"]).unwrap();
            token.ttl = ttl;
            key.create_token(&known, &token, made + Duration::from_secs(number))
                .unwrap()
                .as_bytes()
                .to_vec()
        };
        let submit = SubmitOperatorRecords {
            records: (0..count).map(sign).collect(),
        };
        agent.client().ask(
            9,
            &Request::Thane(ThaneRequest::SubmitOperatorRecords(submit)),
            2,
        );
    }
}

#[test]
fn commands_forget_old_tokens_and_keep_the_valid_ones() {
    let workstation = Workstation::new();
    let key = workstation.keygen("key");
    let a = workstation.start("a", None, &key, &[]);
    workstation.add_old_tokens(&a, 1, None);
    workstation.add_old_tokens(&a, 300, Some(Duration::from_secs(1)));
    workstation.run(&a, "backup save @before");
    let page = |from| {
        let list = ThaneRequest::ListOperatorRecords(ListOperatorRecords { from });
        a.client().ask(9, &Request::Thane(list), 2).remove(1)
    };
    let next = page(0)["Next"].as_u64().unwrap();
    assert_eq!(
        workstation
            .run(&a, "operator checkpoint -operator-key=@key -dry-run")
            .0,
        "Would forget 235 records.\n"
    );
    assert_eq!(
        workstation
            .run(
                &a,
                "acl token create -operator-key=@key -policy=discovery new"
            )
            .1,
        ""
    );
    assert_eq!(
        page(next),
        page(0),
        "the listing starts over, instead of skipping records"
    );

    workstation.run(&a, "backup restore -only=operator @before");
    let tokens = workstation.tokens(&a);
    assert!(
        tokens.len() == 67 && tokens.contains(&"old:valid".to_owned()),
        "{tokens:?}"
    );

    workstation.run(&a, "backup save @after");
    let other = workstation.start("other", None, &key, &[]);
    workstation.add_old_tokens(&other, 1, None);
    workstation.run(&other, "backup restore -only=operator @after");
    let valid = workstation
        .tokens(&other)
        .into_iter()
        .filter(|token| token == "old:valid");
    assert_eq!(
        valid.count(),
        2,
        "the checkpoint drops no token that its signer has not seen"
    );
    let lost = workstation.start("lost", None, &key, &["-retry-join=127.0.0.1:1"]);
    workstation.fails(
        &lost,
        "operator checkpoint -operator-key=@key",
        "has not reached the other members",
    );
}
