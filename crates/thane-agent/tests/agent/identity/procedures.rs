//! The manual's procedures, followed while members reboot, join or have left.

use std::fs;

use thane_test_support::wait_until;

use super::{Operator, borrowed, entry, http_flag, wait_for, wait_for_member};
use crate::support::http::fetch;
use crate::support::{Agent, agent};

/// Stops an agent as a reboot does, and waits until `witness` has noticed.
fn stop(mut agent: Agent, name: &str, witness: &Agent) {
    agent.signal("INT");
    wait_for_member(witness, name, "left");
    agent.kill();
}

#[test]
fn a_revocation_affects_only_the_revoked_member_and_new_machines_and_tells_both_why() {
    let operator = Operator::new();
    let token = operator.token("web", "member", "web-*");
    operator.token("new", "member", "new");
    let first = operator.enroll("web-1", "web", None, "");
    let retire = "operator checkpoint -operator-key=@key -retire-join-tokens";
    operator.fails(&first, retire, "knows no other member");
    let revoked = operator.enroll(
        "web-2",
        "web",
        Some(&first),
        &format!("-services {}", http_flag(187)),
    );
    wait_for(
        &first,
        &operator.words(retire).join(" "),
        "no records to forget",
    );
    let [rebooting, wiped] =
        ["web-3", "web-4"].map(|name| operator.enroll(name, "web", Some(&first), ""));
    operator.run(&wiped, "topics create -token=ed25519 deploys");
    operator.run(&wiped, "publish deploys farewell");
    for agent in [&first, &revoked] {
        wait_for(
            agent,
            "subscribe -from=oldest -until-now deploys",
            "farewell",
        );
    }
    // With a new key for web-4, only the message still depends on the previous one.
    stop(wiped, "web-4", &first);
    wait_for_member(&revoked, "web-4", "left");
    fs::remove_dir_all(operator.path("web-4")).unwrap();
    let _reinstalled = operator.enroll("web-4", "web", Some(&first), "");
    wait_for_member(&first, "web-4", "alive");

    // A member keeps its place from the moment that the member list forgets it.
    wait_until("web-3 to be on the roster", || {
        fs::read_to_string(operator.path("web-1/admitted-members.json"))
            .is_ok_and(|roster| roster.contains("web-3"))
    });
    stop(rebooting, "web-3", &first);
    operator.run(&first, "force-leave -prune web-3");

    let plan = operator.run(&first, "identity revoke -operator-key=@key -dry-run web-2");
    let stay = format!("Would close token {token}. These members stay: web-1, web-3, web-4\n");
    for expected in [
        "Would revoke",
        "autoscaling",
        &stay,
        "can return: web-3\n",
        "stay readable: web-4\n",
    ] {
        assert!(plan.contains(expected), "{expected}: {plan}");
    }
    let plan = operator.run(
        &first,
        "identity revoke -operator-key=@key -dry-run -keep-token web-2",
    );
    assert!(plan.contains("any earlier disk"), "{plan}");
    assert!(!operator.run(&first, "identity list").contains("closed"));
    assert_eq!(entry(&first, "web-2")["identity"], "valid");

    operator.run(&first, "identity revoke -operator-key=@key web-2");
    let _rebooted = operator.enroll("web-3", "web", Some(&first), "");
    wait_for_member(&first, "web-3", "alive");
    let newcomer = operator.enroll("new", "new", Some(&first), "");
    wait_for(
        &newcomer,
        "subscribe -from=oldest -until-now deploys",
        "farewell",
    );

    let refused = operator.enroll_with_retries("web-5", "web", &first);
    let report = wait_for(&newcomer, "doctor -format=json", "identity-hosts-refused");
    assert!(
        report.contains("web-5") && report.contains("token has been closed"),
        "{report}"
    );
    refused.wait_for("token has been closed");
    operator.fails(&refused, "kv put color blue", "token has been closed");

    revoked.wait_for("revoked");
    for line in [
        "publish deploys lost",
        "topics create other",
        "topics renew-key",
        "kv put color blue",
        "event deploy",
        "query uptime",
        "services register -name=shop",
        "tags -set role=web",
        "force-leave web-1",
        "identity revoke -operator-key=@key web-1",
    ] {
        operator.fails(&revoked, line, "has been revoked");
    }
    let address = revoked.address("HTTP addr");
    for request in [
        "PUT /v1/kv/color",
        "PUT /v1/event/fire/deploy",
        "PUT /v1/agent/maintenance?enable=true",
    ] {
        let response = fetch(&address, request, "");
        assert!(
            response.starts_with("HTTP/1.0 500") && response.contains("revoked"),
            "{request}: {response}"
        );
    }
    assert!(operator.run(&revoked, "kv status").contains("stale"));
    for line in ["kv list", "services"] {
        assert!(
            operator.run(&revoked, line).contains("may be stale"),
            "{line}"
        );
    }
    operator.fails(&revoked, "kv get missing", "may be stale");
    for path in ["kv/missing", "topics", "topics/missing"] {
        let response = fetch(&address, &format!("GET /v1/thane/{path}"), "").to_lowercase();
        assert!(response.contains("x-thane-stale-ms: "), "{response}");
    }
    let read = fetch(&address, "GET /v1/kv/color", "").to_lowercase();
    assert!(
        read.contains("x-consul-lastcontact: ") && !read.contains("lastcontact: 0"),
        "{read}"
    );
}

#[test]
fn a_rebuilt_cluster_keeps_its_members_when_the_backup_closes_their_token() {
    let operator = Operator::new();
    let token = operator.token("web", "member", "web-*");
    let close = format!("identity close-token -operator-key=@key {token}");
    let start = || {
        let first = operator.enroll("web-1", "web", None, "");
        let second = operator.enroll("web-2", "web", Some(&first), "");
        wait_for_member(&first, "web-2", "alive");
        (first, second)
    };
    let (mut first, mut second) = start();
    operator.run(&first, "kv put color blue");
    let mut third = operator.enroll("web-3", "web", Some(&first), "");
    wait_for_member(&first, "web-3", "alive");
    operator.run(&first, "identity revoke -operator-key=@key web-3");
    operator.run(&first, "backup save @all.backup");
    for (agent, name) in [
        (&mut first, "web-1"),
        (&mut second, "web-2"),
        (&mut third, "web-3"),
    ] {
        agent.kill();
        fs::remove_dir_all(operator.path(name)).unwrap();
    }

    let (mut first, second) = start();
    stop(second, "web-2", &first);
    // After a restart, only the agent's own file tells it about the member that is down.
    let roster = operator.path("web-1/admitted-members.json");
    wait_until("a saved roster", || {
        fs::read_to_string(&roster).is_ok_and(|text| text.contains("web-2"))
    });
    first.kill();
    let first = operator.enroll("web-1", "web", None, "");
    let _third = operator.enroll("web-3", "web", Some(&first), "");
    wait_for_member(&first, "web-3", "alive");
    operator.fails(
        &first,
        "backup restore @all.backup",
        "an old join token: web-3.",
    );
    let plan = operator.run(&first, "identity revoke -operator-key=@key -dry-run web-3");
    assert!(
        plan.contains("These members stay: web-1, web-2\n"),
        "{plan}"
    );
    operator.run(
        &first,
        "identity revoke -operator-key=@key -keep-token web-3",
    );
    operator.fails(
        &first,
        "backup restore @all.backup",
        "would shut out web-1, web-2",
    );
    assert!(!operator.run(&first, "kv list").contains("color"));
    operator.run(&first, &close);
    operator.run(&first, "backup restore @all.backup");
    let second = operator.enroll("web-2", "web", Some(&first), "");
    wait_for(&second, "kv get color", "blue");
}

#[test]
fn a_stolen_operator_key_is_replaced_while_the_cluster_keeps_its_quorum() {
    let operator = Operator::new();
    for (name, role) in [("db", "voter"), ("web", "locks"), ("thief", "member")] {
        operator.token(name, role, name);
    }
    let old = operator.public_key.clone();
    let new = operator.keygen("new.key");
    let trust = |keys: &[&str]| {
        for name in ["db", "web", "thief"] {
            let settings = serde_json::json!({
                "node_name": name, "identity": "required", "operator_public_keys": keys, "voters": ["db"],
                "data_dir": operator.path(name), "join_token_file": operator.path(&format!("{name}.token")),
            });
            fs::write(operator.path(&format!("{name}.json")), settings.to_string()).unwrap();
        }
    };
    let start = |name: &str, seed| {
        agent(
            name,
            seed,
            &borrowed(&operator.words(&format!("-config-file=@{name}.json"))),
        )
    };
    trust(&[&old]);
    let db = start("db", None);
    let [web, thief] = ["web", "thief"].map(|name| start(name, Some(&db)));
    wait_for(&web, "lock job echo held", "held");
    wait_for_member(&db, "thief", "alive");
    operator.fails(
        &web,
        "identity revoke -operator-key=@key db",
        "lose their quorum",
    );

    trust(&[&new]);
    operator.fails(&db, "reload", "identities of these members: db, thief, web");
    let validated = operator.offline("validate @db.json");
    assert!(
        !validated.status.success() && String::from_utf8_lossy(&validated.stdout).contains(&old)
    );

    trust(&[&old, &new]);
    operator.run(&db, "reload");
    for (line, reason) in [
        (
            "identity revoke -operator-key=@new.key thief",
            "reject the change: web.",
        ),
        (
            "operator resign -operator-key=@new.key -ignore-member=web",
            "the change: thief.",
        ),
    ] {
        crate::support::commands::refused(&db, &borrowed(&operator.words(line)), reason);
    }
    operator.run(&web, "reload");
    stop(web, "web", &db);
    let revoked = operator.run(&db, "identity revoke -operator-key=@new.key thief");
    assert!(
        revoked.contains("another operator key is also in use"),
        "{revoked}"
    );
    operator.run(&db, "operator resign -operator-key=@new.key");
    trust(&[&new]);
    wait_until("a valid configuration", || {
        operator.offline("validate @db.json").status.success()
    });
    operator.run(&db, "reload");
    trust(&[&old]);
    assert!(
        String::from_utf8_lossy(&operator.offline("validate @db.json").stdout)
            .contains("revocations depend on")
    );
    trust(&[&new]);

    let web = start("web", Some(&db));
    wait_for(&web, "lock job echo held", "held");
    operator.fails(
        &thief,
        &format!("join {}", db.address("Bind addr")),
        "revoked",
    );
    operator.fails(
        &db,
        "identity revoke -operator-key=@key web",
        "does not trust this operator key",
    );
}

#[test]
fn an_absent_voter_with_a_new_key_is_not_reported_as_revoked() {
    let operator = Operator::new();
    for name in ["db-1", "db-2"] {
        operator.token(name, "voter", name);
    }
    let first = operator.enroll("db-1", "db-1", None, "-voters=db-1");
    let stolen = operator.enroll("db-2", "db-2", Some(&first), "-voters=db-1");
    wait_for_member(&first, "db-2", "alive");
    let revoke = "identity revoke -operator-key=@key -keep-token db-2";
    operator.run(&first, revoke);
    drop(stolen);
    let roster = operator.path("db-1/admitted-members.json");
    let is_on_roster = || fs::read_to_string(&roster).is_ok_and(|text| text.contains("db-2"));
    wait_until("the old key to leave the roster", || !is_on_roster());

    fs::remove_dir_all(operator.path("db-2")).unwrap();
    let reinstalled = operator.enroll("db-2", "db-2", Some(&first), "-voters=db-1");
    wait_until("the new key to be on the roster", is_on_roster);
    wait_for(&first, "voters add db-2", "Added");
    stop(reinstalled, "db-2", &first);
    operator.run(&first, "force-leave -prune db-2");

    let report = wait_for(&first, "doctor -format=json", "order-");
    assert!(!report.contains("identity-voter-revoked"), "{report}");
    operator.run(&first, revoke);
    wait_for(&first, "doctor -format=json", "identity-voter-revoked");
}
