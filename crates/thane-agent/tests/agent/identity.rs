//! Member identities with real agents: joining, revoking, and the ways in which a start or a join
//! can fail.

mod cells;
mod operator_key;
mod procedures;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use serde_json::Value;
use thane_test_support::wait_until;

use crate::support::commands::{output_of, wait_for_output};
use crate::support::http::fetch;
use crate::support::operator::{Operator, borrowed};
use crate::support::{Agent, agent};

const GOSSIP_KEY: &str = "-encrypt=5K9OtfP7efFrNKe5WCQvXvnaXJ5cWP0SvXiwe0kkjM4=";

impl Operator {
    /// Writes a token to `FILE.token`, and returns its ID.
    fn token(&self, file: &str, role: &str, names: &str) -> String {
        let output = self.offline(&format!(
            "identity token -operator-key=@key -role={role} {names}"
        ));
        assert!(output.status.success(), "{output:?}");
        let path = self.path(&format!("{file}.token"));
        fs::write(&path, output.stdout).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        String::from_utf8(output.stderr)
            .unwrap()
            .split(' ')
            .nth(2)
            .unwrap()
            .to_owned()
    }

    /// The flags of an agent that requires identities. `more` may override them.
    fn flags(&self, name: &str, token: &str, more: &str) -> Vec<String> {
        let key = &self.public_key;
        let own = format!(
            "-identity=required -operator-public-keys={key} -data-dir=@{name} \
             -join-token-file=@{token}.token"
        );
        self.words(format!("{own} {more}").trim_end())
    }

    fn enroll(&self, name: &str, token: &str, seed: Option<&Agent>, more: &str) -> Agent {
        agent(name, seed, &borrowed(&self.flags(name, token, more)))
    }

    /// Starts an agent that keeps trying to join.
    fn enroll_with_retries(&self, name: &str, token: &str, seed: &Agent) -> Agent {
        self.enroll(
            name,
            token,
            None,
            &format!(
                "-retry-interval=1s -retry-join={}",
                seed.address("Bind addr")
            ),
        )
    }
}

fn wait_for(agent: &Agent, line: &str, wanted: &str) -> String {
    wait_for_output(agent, &line.split(' ').collect::<Vec<_>>(), wanted).1
}

/// Waits until the agent lists a member with this status.
fn wait_for_member(agent: &Agent, name: &str, status: &str) {
    wait_for(
        agent,
        &format!("members -name={name} -status={status}"),
        status,
    );
}

/// Returns a member's entry in the agent's list of identities.
fn entry(agent: &Agent, name: &str) -> Value {
    let list: Value =
        serde_json::from_slice(&output_of(agent, &["identity", "list", "-format=json"]).stdout)
            .unwrap();
    list["members"]
        .as_array()
        .unwrap()
        .iter()
        .find(|member| member["name"] == name)
        .cloned()
        .unwrap_or_default()
}

/// The flag that serves HTTP on the loopback address that ends in `host`.
fn http_flag(host: u8) -> String {
    format!("-http-addr={}:8500", crate::loopback::own_host(host))
}

#[test]
fn members_with_tokens_form_a_cluster_and_the_gossip_key_alone_admits_nobody() {
    let operator = Operator::new();
    let token = operator.token("web", "member", "web-*");
    let flags = format!("{GOSSIP_KEY} -record=@recording {}", http_flag(181));
    let first = operator.enroll("web-1", "web", None, &flags);
    let mut second = operator.enroll("web-2", "web", Some(&first), "");
    operator.run(&second, "kv put color blue");
    wait_for(&first, "kv get color", "blue");
    // A round-trip time proves that datagrams pass in both directions.
    wait_for(&first, "rtt web-2", "Estimated");
    let before = entry(&first, "web-2");
    assert_eq!(
        [&before["identity"], &before["role"], &before["token"]],
        ["valid", "member", &token]
    );
    assert_eq!(
        fs::metadata(operator.path("web-2/identity"))
            .unwrap()
            .permissions()
            .mode()
            & 0o777,
        0o600
    );
    let address = first.address("HTTP addr");
    assert!(fetch(&address, "GET /v1/thane/ui/explain/web-2", "").contains(r#""role":"member""#));
    assert!(fetch(&address, "GET /metrics", "").contains("\nthane_identity_required 1\n"));

    let thief = agent("thief", None, &[GOSSIP_KEY]);
    operator.fails(
        &thief,
        &format!("join {}", first.address("Bind addr")),
        "identit",
    );
    assert_eq!(entry(&first, "thief"), Value::Null);
    operator.fails(&thief, "identity list", "-identity");
    wait_for(&first, "doctor -format=json", "identity-traffic-refused");

    // A restart on a new address needs nothing but the disk.
    second.signal("INT");
    wait_for_member(&first, "web-2", "left");
    second.kill();
    fs::remove_file(operator.path("web.token")).unwrap();
    let second = operator.enroll("web-2", "web", Some(&first), "");
    wait_for_member(&first, "web-2", "alive");
    assert_eq!(entry(&first, "web-2"), before);

    first.signal("TERM");
    first.wait();
    operator.run(&second, "sim replay @recording");
}

#[test]
fn a_revoked_member_is_shut_out_with_its_token_and_the_others_stay() {
    let operator = Operator::new();
    let token = operator.token("web", "member", "web-*");
    let first = operator.enroll("web-1", "web", None, "");
    let [mut second, mut third] =
        ["web-2", "web-3"].map(|name| operator.enroll(name, "web", Some(&first), "-services"));
    // Without a live peer, the first member would count as cut off, and could not close the token.
    let _fourth = operator.enroll("web-4", "web", Some(&first), "");
    operator.run(&third, "services register -name=shop");
    wait_for(&second, "services", "shop");
    second.kill();
    wait_for_member(&first, "web-2", "failed");

    operator.fails(
        &first,
        "identity revoke -operator-key=@key web-1",
        "cannot revoke itself",
    );
    operator.fails(
        &first,
        "identity revoke -operator-key=@key web-9",
        "not a known member",
    );
    let text = operator.run(&first, "identity revoke -operator-key=@key web-3");
    assert!(
        text.contains(&format!(
            "Closed token {token}. These members stay: web-1, web-2, web-4\n"
        )),
        "{text}"
    );
    assert!(
        text.contains("apply the change only when they return: web-2"),
        "{text}"
    );
    assert!(
        operator
            .run(&first, "identity revoke -operator-key=@key web-3")
            .contains("already closed")
    );
    wait_for_member(&first, "web-3", "left");
    operator.fails(
        &third,
        &format!("join {}", first.address("Bind addr")),
        "revoked",
    );
    assert!(wait_for(&third, "doctor -format=json", "identity-refused").contains("revoked"));
    third.wait_for("revoked");
    operator.fails(&third, "voters", "is shut out of its cluster");

    // The member that was down learns of it in its first exchange.
    let second = operator.enroll("web-2", "web", Some(&first), "-services");
    wait_for(&second, "identity list", "revoked member");
    assert!(!operator.run(&second, "services").contains("shop"));

    third.kill();
    fs::remove_dir_all(operator.path("web-3")).unwrap();
    let mut third = operator.enroll_with_retries("web-3", "web", &first);
    third.wait_for("closed");
    assert_eq!(entry(&first, "web-3")["status"], "left");

    third.kill();
    operator.token("new", "member", "web-3");
    let _third = operator.enroll("web-3", "new", Some(&first), "");
    wait_for_member(&second, "web-3", "alive");
}

#[test]
fn a_wiped_member_returns_by_itself_only_while_its_token_is_open() {
    let operator = Operator::new();
    let token = operator.token("web", "member", "web-*");
    let first = operator.enroll("web-1", "web", None, "");
    let mut second = operator.enroll("web-2", "web", Some(&first), "");
    wait_for_member(&first, "web-2", "alive");
    let before = entry(&first, "web-2");
    let bind = format!("-bind={}", second.address("Bind addr"));
    second.kill();
    fs::remove_dir_all(operator.path("web-2")).unwrap();
    let mut second = operator.enroll("web-2", "web", Some(&first), &bind);
    let key = entry(&second, "web-2")["key"].clone();
    assert_ne!(key, before["key"]);
    wait_for(&first, "identity list -format=json", key.as_str().unwrap());

    let retired = operator.enroll("web-3", "web", Some(&first), "");
    wait_for_member(&first, "web-3", "alive");
    assert!(
        !operator
            .run(
                &first,
                "identity revoke -operator-key=@key -keep-token web-3"
            )
            .contains("Closed")
    );
    drop(retired);
    operator.fails(
        &first,
        "identity close-token -operator-key=@key web",
        "64 hexadecimal digits",
    );
    let text = operator.run(
        &first,
        &format!("identity close-token -operator-key=@key {token}"),
    );
    assert_eq!(
        text,
        format!("Closed token {token}. These members stay: web-1, web-2\n")
    );
    second.kill();
    let mut second = operator.enroll("web-2", "web", Some(&first), &bind);
    second.kill();
    fs::remove_dir_all(operator.path("web-2")).unwrap();
    let second = operator.enroll_with_retries("web-2", "web", &first);
    second.wait_for("needs a new one");
    assert_eq!(operator.run(&second, "members").lines().count(), 1);
}

#[test]
fn a_member_of_a_closed_token_returns_after_starts_with_wrong_tokens() {
    let operator = Operator::new();
    let token = operator.token("web", "member", "web-*");
    let first = operator.enroll("web-1", "web", None, "");
    let mut second = operator.enroll("web-2", "web", Some(&first), "");
    wait_for_member(&first, "web-2", "alive");
    let before = entry(&first, "web-2");
    let bind = format!("-bind={}", second.address("Bind addr"));
    operator.run(
        &first,
        &format!("identity close-token -operator-key=@key {token}"),
    );
    second.kill();
    for wrong in ["wrong", "worse"] {
        operator.token(wrong, "member", "web-2");
        operator.enroll("web-2", wrong, None, "").kill();
    }
    let mut second = operator.enroll("web-2", "web", Some(&first), &bind);
    assert_eq!(entry(&second, "web-2"), before);

    // Removing the identity still yields a new key.
    second.kill();
    fs::remove_file(operator.path("web-2/identity")).unwrap();
    assert_ne!(
        entry(&operator.enroll("web-2", "web", None, ""), "web-2")["key"],
        before["key"]
    );
}

#[test]
fn a_failed_member_stays_even_if_the_agent_that_closes_its_token_started_later() {
    let operator = Operator::new();
    let token = operator.token("web", "member", "web-*");
    let first = operator.enroll("web-1", "web", None, "");
    let mut second = operator.enroll("web-2", "web", Some(&first), "");
    wait_for_member(&first, "web-2", "alive");
    second.kill();
    wait_for_member(&first, "web-2", "failed");
    let late = operator.enroll("web-3", "web", Some(&first), "");
    wait_for_member(&first, "web-3", "alive");
    let text = operator.run(
        &late,
        &format!("identity close-token -operator-key=@key {token}"),
    );
    assert!(
        text.contains("These members stay: web-1, web-2, web-3\n"),
        "{text}"
    );
    let _second = operator.enroll("web-2", "web", Some(&late), "");
    wait_for_member(&late, "web-2", "alive");
}

#[test]
fn revoking_names_the_other_open_tokens_and_leaves_no_harmful_advice() {
    let operator = Operator::new();
    let [db, web, _] = [
        ("db", "voter", "db"),
        ("web", "member", "web-*"),
        ("own", "member", "web-2"),
    ]
    .map(|(file, role, names)| operator.token(file, role, names));
    let voter = operator.enroll("db", "db", None, "-voters=db");
    let _first = operator.enroll("web-1", "web", Some(&voter), "-voters=db");
    let second = operator.enroll("web-2", "own", Some(&voter), "-voters=db");
    wait_for(&second, "voters status", " leader ");
    let text = operator.run(&voter, "identity revoke -operator-key=@key web-2");
    assert!(
        text.contains(&format!("token {web} also covers 'web-2'")) && !text.contains(&db),
        "{text}"
    );
    assert_eq!(text.matches("also covers").count(), 1, "{text}");

    operator.fails(
        &second,
        &format!("join {}", voter.address("Bind addr")),
        "revoked",
    );
    let report = wait_for(&second, "doctor -format=json", "identity-refused");
    assert!(!report.contains(" recover"), "{report}");
}

#[test]
fn an_agent_without_a_fitting_token_does_not_start() {
    let operator = Operator::new();
    operator.token("web", "member", "web-*");
    drop(operator.enroll("web-1", "web", None, ""));
    fs::write(
        operator.path("cut.token"),
        &fs::read(operator.path("web.token")).unwrap()[..200],
    )
    .unwrap();
    let key = format!("-operator-public-keys={}", operator.public_key);
    for (flags, reason) in [
        (
            format!("-node=web-2 {key} -data-dir=@new"),
            "-join-token-file",
        ),
        (
            format!("-node=web-2 {key} -data-dir=@new -join-token-file=@none"),
            "no such file",
        ),
        (
            format!("-node=web-2 {key} -data-dir=@new -join-token-file=@cut.token"),
            "join token",
        ),
        (
            format!("-node=web-2 {key} -data-dir=@new -join-token-file=@key"),
            "not a complete join token",
        ),
        (
            format!("-node=db-1 {key} -data-dir=@new -join-token-file=@web.token"),
            "web-*",
        ),
        (
            format!("-node=web-2 {key} -data-dir=@web-1"),
            r#"the identity of "web-1", whose token covers "web-*""#,
        ),
        (format!("-node=web-2 {key}"), "set data_dir"),
        (
            "-node=web-2 -data-dir=@new".to_owned(),
            "set operator_public_keys",
        ),
        ("-identity=yes".to_owned(), "Invalid identity"),
    ] {
        let (status, log) = Agent::spawn(&borrowed(
            &operator.words(&format!("-identity=required {flags}")),
        ))
        .wait();
        assert!(
            status.code() == Some(1) && log.contains(reason),
            "{flags}: {log}"
        );
    }
    assert!(!fs::exists(operator.path("new/identity")).unwrap());
    for arguments in [
        "web-1",
        "-role=admin web-1",
        "-role=voter db-*",
        "-role=member a b",
        "-role=member *b*",
    ] {
        let output = operator.offline(&format!("identity token -operator-key=@key {arguments}"));
        assert!(
            !output.status.success() && output.stdout.is_empty(),
            "{arguments}: {output:?}"
        );
    }
}

#[test]
fn doctor_reports_what_a_reload_to_required_then_refuses() {
    let operator = Operator::new();
    operator.token("db", "voter", "db");
    operator.token("web", "member", "web");
    let set_mode = |mode: &str| {
        fs::write(
            operator.path("mode.json"),
            format!(r#"{{"identity": "{mode}"}}"#),
        )
        .unwrap();
    };
    set_mode("optional");
    let start = |name: &str, host, seed| {
        let more = format!(
            "-config-file=@mode.json -voters=db -http-kv=order {}",
            http_flag(host)
        );
        agent(
            name,
            seed,
            &borrowed(&operator.flags(name, name, &format!("{GOSSIP_KEY} {more}"))[1..]),
        )
    };
    let db = start("db", 182, None);
    let web = start("web", 183, Some(&db));
    let plain = agent("plain", Some(&db), &[GOSSIP_KEY]);
    wait_for(&web, "lock job echo held", "held");
    let report = wait_for(&db, "doctor -format=json", "identity-role-locks");
    assert!(
        report.contains("shuts them out: plain") && report.contains("identity-optional"),
        "{report}"
    );
    operator.run(&plain, "leave");
    wait_for_member(&db, "plain", "left");
    wait_for(&db, "doctor -format=json", "shuts them out: plain");
    set_mode("required");
    operator.fails(&db, "reload", "no valid identity: plain.");
    operator.run(&db, "force-leave -prune plain");
    for agent in [&db, &web] {
        wait_until("a pruned member", || entry(agent, "plain").is_null());
    }

    let reload = |mode: &str, logged: &str| {
        set_mode(mode);
        for agent in [&db, &web] {
            agent.signal("HUP");
            agent.wait_for(logged);
        }
    };
    reload("required", "identities are now required");
    operator.fails(&web, "lock job echo held", "role locks");
    assert!(fetch(&web.address("HTTP addr"), "GET /v1/kv/a", "").starts_with("HTTP/1.0 403"));
    operator.fails(&web, "voters add web", "requires the role voter");
    assert!(operator.run(&web, "voters status").contains("db"));
    wait_for(&db, "lock job echo held", "held");
    reload("off", "restart the agent to apply changes to identity");
    reload("optional", "identities are now optional");
    wait_for(&web, "lock job echo held", "held");
}

#[test]
fn a_reload_neither_opens_the_cluster_nor_stops_a_voter() {
    let operator = Operator::new();
    operator.token("db", "member", "db");
    let set_mode = |mode: &str| {
        fs::write(
            operator.path("mode.json"),
            format!(r#"{{"identity": "{mode}"}}"#),
        )
        .unwrap();
    };
    let start = |more: &str| {
        agent(
            "db",
            None,
            &borrowed(&operator.flags("db", "db", more)[1..]),
        )
    };
    set_mode("required");
    let mut db = start("-config-file=@mode.json");
    set_mode("optional");
    operator.fails(&db, "reload", "would let any host join");
    db.kill();

    let db = start("-config-file=@mode.json -voters=db");
    wait_for(&db, "voters status", " leader ");
    set_mode("required");
    operator.fails(&db, "reload", "do not have the role voter: db.");
}

#[test]
fn a_stalled_member_keeps_its_name_although_it_completes_no_handshake() {
    let operator = Operator::new();
    operator.token("db", "voter", "db");
    operator.token("web", "member", "web");
    let voter = operator.enroll("db", "db", None, "-voters=db");
    wait_for(&voter, "voters status", " leader ");
    operator.run(&voter, "kv put -consistent color blue");
    let original = operator.enroll("web", "web", Some(&voter), "-voters=db");
    wait_for(&original, "voters status", " leader ");
    original.signal("STOP");
    assert!(
        Command::new("cp")
            .args(operator.words("-a @web @copy"))
            .status()
            .unwrap()
            .success()
    );
    let copy = operator.enroll("web", "web", Some(&voter), "-data-dir=@copy");
    copy.wait_for("checking whether it is still running");
    // Longer than a host that has moved must be silent.
    std::thread::sleep(std::time::Duration::from_secs(3));
    original.signal("CONT");
    let (status, log) = copy.wait();
    assert!(
        !status.success() && !log.contains("no longer responds"),
        "{log}"
    );
}
