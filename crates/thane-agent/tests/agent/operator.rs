//! `thane operator` and `thane acl` with real agents.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, SystemTime};

use serde_json::Value;
use thane::access::{NewToken, OperatorKey, Record, Rules, Snapshot};
use thane_wire::rpc::{ListOperatorRecords, Request, SubmitOperatorRecords, ThaneRequest};

use crate::support::commands::{refused, try_command, wait_for_output};
use crate::support::operator::Operator;
use crate::support::{Agent, agent};

/// An operator with a policy in the file `app.hcl`.
fn with_policy() -> Operator {
    let operator = Operator::new();
    fs::write(
        operator.path("app.hcl"),
        "key_prefix \"app/\" {\n  policy = \"write\"\n}\n",
    )
    .unwrap();
    operator
}

impl Operator {
    fn start_trusting(&self, name: &str, seed: Option<&Agent>, key: &str, flags: &[&str]) -> Agent {
        let own = [
            format!("-data-dir={}", self.path(name)),
            format!("-operator-public-keys={key}"),
        ];
        agent(name, seed, &[&[&*own[0], &*own[1]], flags].concat())
    }

    /// Returns `NAME:STATUS` for each token.
    fn tokens(&self, agent: &Agent) -> Vec<String> {
        let list: Value =
            serde_json::from_str(&self.outputs(agent, "acl list -format=json").0).unwrap();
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
    let operator = with_policy();
    let key = operator.public_key.clone();
    assert_eq!(
        fs::metadata(operator.path("key"))
            .unwrap()
            .permissions()
            .mode()
            & 0o777,
        0o600
    );
    let a = operator.start_trusting(
        "a",
        None,
        &key,
        &[&format!("-record={}", operator.path("recording"))],
    );
    let mut b = operator.start_trusting("b", Some(&a), &key, &[]);
    let plain = agent("plain", Some(&a), &[]);
    operator.fails(&a, "operator keygen @key", "already exists");
    operator.fails(&plain, "acl list", "operator_public_keys");

    assert_eq!(
        operator
            .outputs(&a, "acl policy set -operator-key=@key app @app.hcl")
            .0,
        "Created policy 'app'.\n"
    );
    let (secret, warnings) =
        operator.outputs(&a, "acl token create -operator-key=@key -policy=app app-1");
    assert_eq!((secret.trim_end().len(), &*warnings), (64, ""));
    fs::write(operator.path("secret"), &secret).unwrap();
    let again = "acl token create -operator-key=@key -policy=app -secret-file=@secret app-1";
    assert_eq!(operator.outputs(&a, again).0, secret);
    operator.fails(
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

    operator.run(&b, "acl token revoke -operator-key=@key app-1");
    b.kill();
    let alone = operator.start_trusting("b", None, &key, &[]);
    assert_eq!(operator.tokens(&alone), ["app-1:revoked"]);
    operator.fails(&alone, again, "has been revoked");
    operator.run(&alone, "acl policy delete -operator-key=@key app");
    operator.fails(&alone, "acl policy show app", "no policy named 'app'");

    a.signal("TERM");
    let (_, log) = a.wait();
    let recording = fs::read(operator.path("recording")).unwrap();
    assert!(
        !log.contains(secret.trim_end())
            && !String::from_utf8_lossy(&recording).contains(secret.trim_end())
    );
    operator.run(&alone, "sim replay @recording");
}

#[test]
fn bad_input_changes_nothing() {
    let operator = with_policy();
    let a = operator.start_trusting("a", None, &operator.public_key, &[]);
    let stranger = operator.keygen("other");
    fs::write(
        operator.path("typo.hcl"),
        "\nkey_prefx \"a\" { policy = \"read\" }",
    )
    .unwrap();
    fs::write(operator.path("short"), "hunter2").unwrap();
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
        (
            "acl token create -operator-key=@key -policy=admin -policy=denny app",
            "no policy named 'denny'",
        ),
        ("acl token revoke -operator-key=@key app", "no token named"),
        ("acl token app", "Specify 'create NAME'"),
    ] {
        operator.fails(&a, line, reason);
    }
    assert_eq!(operator.tokens(&a), [""; 0]);
    operator.fails(&a, "acl policy show app", "no policy named");
}

#[test]
fn the_operator_key_is_replaced_without_a_restart() {
    let operator = with_policy();
    let old = operator.keygen("old");
    let new = operator.keygen("new");
    let trust = |keys: &[&str]| {
        fs::write(
            operator.path("a.json"),
            format!(r#"{{"operator_public_keys": {keys:?}}}"#),
        )
        .unwrap();
    };
    trust(&[&old]);
    let a = agent(
        "a",
        None,
        &[&format!("-config-file={}", operator.path("a.json"))],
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
        let (_, warnings) = operator.outputs(&a, &format!("acl token {line} -operator-key=@old"));
        assert!(warnings.contains("no data directory"), "{warnings}");
    }
    trust(&[&new]);
    operator.fails(&a, "reload", r#"missed them: revoked-token "gone""#);

    reload(&[&old, &new]);
    let review = || {
        let (plan, _) = operator.outputs(&a, "operator resign -operator-key=@new -dry-run");
        assert!(plan.ends_with("Would sign 3 records.\n"), "{plan}");
        let flag = plan
            .split_whitespace()
            .find(|word| word.starts_with("-reviewed="))
            .unwrap();
        format!("operator resign -operator-key=@new {flag}")
    };
    let set_policy = || operator.outputs(&a, "acl policy set -operator-key=@old web @app.hcl");
    set_policy();
    let outdated = review();
    set_policy();
    operator.fails(&a, &outdated, "differ from those that you reviewed");
    let (listed, _) = operator.outputs(&a, &review());
    assert!(
        listed.contains("kept") && listed.contains(&old) && listed.contains("Signed 3 records"),
        "{listed}"
    );
    let (_, warnings) = operator.outputs(&a, "acl policy set -operator-key=@old app @app.hcl");
    assert!(
        warnings.contains("run 'thane operator resign'"),
        "{warnings}"
    );
    reload(&[&new]);
    assert_eq!(operator.tokens(&a), ["gone:revoked", "kept:valid"]);
    assert!(
        try_command(&a, &["doctor", "-format=json"])
            .1
            .contains("operator-records-untrusted")
    );
    operator.fails(
        &a,
        "acl token revoke -operator-key=@old kept",
        "does not trust this operator key",
    );
}

#[test]
fn records_reach_other_cells_even_if_they_missed_the_command() {
    let operator = with_policy();
    let key = operator.public_key.clone();
    let second_key = format!("-operator-public-keys={}", operator.keygen("new"));
    let eu = operator.start_trusting("a", None, &key, &["-cell=eu", &second_key]);
    operator.run(
        &eu,
        "acl token create -operator-key=@key -policy=admin early",
    );
    let mut us = operator.start_trusting("b", Some(&eu), &key, &["-cell=us"]);
    assert_eq!(
        operator.tokens(&us),
        ["early:valid"],
        "a new cell loads before it responds"
    );

    wait_for_output(&eu, &["cells"], "2 cells");
    let words = operator.words("acl token revoke -operator-key=@new early");
    refused(
        &eu,
        &words.iter().map(String::as_str).collect::<Vec<_>>(),
        "reject the change: b.",
    );
    operator.run(
        &eu,
        "acl token create -operator-key=@key -policy=admin late",
    );
    assert_eq!(operator.tokens(&us), ["early:valid", "late:valid"]);

    us.kill();
    let (_, warnings) = operator.outputs(&eu, "acl token revoke -operator-key=@key early");
    assert!(
        warnings.contains("the cell 'us' does not have the change yet"),
        "{warnings}"
    );
    wait_for_status(
        &operator.start_trusting("b", Some(&eu), &key, &["-cell=us"]),
        "revoked",
    );
}

#[test]
fn a_restore_adds_records_and_never_undoes_a_revocation() {
    let operator = with_policy();
    let key = operator.public_key.clone();
    let a = operator.start_trusting("a", None, &key, &[]);
    for name in ["kept", "leaked"] {
        operator.run(
            &a,
            &format!("acl token create -operator-key=@key -policy=admin {name}"),
        );
    }
    assert!(
        operator
            .outputs(&a, "backup save @backup")
            .0
            .contains("2 operator records")
    );
    operator.run(&a, "acl token revoke -operator-key=@key leaked");
    operator.run(&a, "backup restore @backup");
    assert_eq!(operator.tokens(&a), ["kept:valid", "leaked:revoked"]);

    let rebuilt = operator.start_trusting("rebuilt", None, &key, &[]);
    operator.run(&rebuilt, "backup restore -only=operator @backup");
    assert_eq!(operator.tokens(&rebuilt), ["kept:valid", "leaked:valid"]);
    let foreign = operator.start_trusting("foreign", None, &operator.keygen("other"), &[]);
    operator.fails(&foreign, "backup restore @backup", &key);
    operator.run(&foreign, "backup restore -only=store @backup");
}

#[test]
fn a_restore_fails_for_changed_policies_until_the_operator_signs_them_again() {
    let operator = with_policy();
    fs::write(operator.path("other.hcl"), "operator = \"read\"\n").unwrap();
    let a = operator.start_trusting("a", None, &operator.public_key, &[]);
    for command in [
        "acl policy set -operator-key=@key deleted @app.hcl",
        "acl policy set -operator-key=@key replaced @app.hcl",
        "acl policy set -operator-key=@key same @app.hcl",
        "acl token create -operator-key=@key -policy=same leaked",
        "kv put color blue",
        "backup save @backup",
        "acl policy delete -operator-key=@key deleted",
        "acl policy set -operator-key=@key replaced @other.hcl",
        "acl policy set -operator-key=@key same @app.hcl",
        "acl policy set -operator-key=@key later @other.hcl",
        "acl token revoke -operator-key=@key leaked",
        "kv put color red",
    ] {
        operator.run(&a, command);
    }
    let show = |name: &str| operator.run(&a, &format!("acl policy show {name}"));

    for flag in ["-operator-key=@key", "-only=operator"] {
        let command = format!("backup restore {flag} @backup");
        operator.fails(&a, &command, "since: deleted, replaced. ");
        assert_eq!(operator.run(&a, "kv get color"), "blue\n");
        assert_eq!(show("replaced"), show("later"));
    }

    operator.run(
        &a,
        "backup restore -only=operator -operator-key=@key @backup",
    );
    assert_eq!(
        [show("deleted"), show("replaced")],
        [show("same"), show("same")]
    );
    assert!(show("later").contains("operator"));
    assert_eq!(operator.tokens(&a), ["leaked:revoked"]);
    operator.run(&a, "backup restore @backup");
}

#[test]
fn a_saved_policy_is_signed_again_only_if_a_trusted_key_has_signed_it() {
    let [own, other] = [(); 2].map(|()| OperatorKey::generate().unwrap());
    let trusting = |key: &OperatorKey| Snapshot::new(vec![key.public_key()], Vec::new());
    let now = SystemTime::now();
    let policy = |key: &OperatorKey| {
        key.set_policy(&trusting(key), "app", &Rules::default(), now)
            .unwrap()
    };
    let mut forged = policy(&own).as_bytes().to_vec();
    *forged.last_mut().unwrap() ^= 1;
    let restore = |saved| own.restore_policies(&trusting(&own), &[saved], now);
    assert_eq!(restore(policy(&own)).unwrap().len(), 1);
    for (saved, reason) in [
        (policy(&other), "no longer trusted"),
        (Record::decode(&forged).unwrap(), "invalid signature"),
    ] {
        assert!(restore(saved).unwrap_err().to_string().contains(reason));
    }
}

impl Operator {
    /// Gives an agent tokens that were created a month ago.
    fn add_old_tokens(&self, agent: &Agent, count: u64, ttl: Option<Duration>) {
        let key: OperatorKey = fs::read_to_string(self.path("key"))
            .unwrap()
            .parse()
            .unwrap();
        let known = Snapshot::new(vec![key.public_key()], Vec::new());
        let made = SystemTime::now() - Duration::from_hours(30 * 24);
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
    let operator = with_policy();
    let key = operator.public_key.clone();
    let a = operator.start_trusting("a", None, &key, &[]);
    operator.add_old_tokens(&a, 1, None);
    operator.add_old_tokens(&a, 300, Some(Duration::from_secs(1)));
    operator.run(&a, "backup save @before");
    let page = |from| {
        let list = ThaneRequest::ListOperatorRecords(ListOperatorRecords { from });
        a.client().ask(9, &Request::Thane(list), 2).remove(1)
    };
    let next = page(0)["Next"].as_u64().unwrap();
    assert_eq!(
        operator
            .outputs(&a, "operator checkpoint -operator-key=@key -dry-run")
            .0,
        "Would forget 235 records.\n"
    );
    assert_eq!(
        operator
            .outputs(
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

    operator.run(&a, "backup restore -only=operator @before");
    let tokens = operator.tokens(&a);
    assert!(
        tokens.len() == 67 && tokens.contains(&"old:valid".to_owned()),
        "{tokens:?}"
    );

    operator.run(&a, "backup save @after");
    let other = operator.start_trusting("other", None, &key, &[]);
    operator.add_old_tokens(&other, 1, None);
    operator.run(&other, "backup restore -only=operator @after");
    let valid = operator
        .tokens(&other)
        .into_iter()
        .filter(|token| token == "old:valid");
    assert_eq!(
        valid.count(),
        2,
        "the checkpoint drops no token that its signer has not seen"
    );
    let lost = operator.start_trusting("lost", None, &key, &["-retry-join=127.0.0.1:1"]);
    operator.fails(
        &lost,
        "operator checkpoint -operator-key=@key",
        "still loading the operator records",
    );
}
