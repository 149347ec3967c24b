//! The records about identities are operator records like any other.

use std::fs;

use super::{Operator, borrowed, entry, wait_for, wait_for_member};
use crate::support::{Agent, agent};

#[test]
fn members_keep_their_identities_when_a_lost_operator_key_is_replaced() {
    let mut operator = Operator::new();
    operator.token("web", "member", "web-*");
    let trust = |operator: &Operator, keys: &[&str]| {
        fs::write(
            operator.path("keys.json"),
            serde_json::json!({ "operator_public_keys": keys }).to_string(),
        )
        .unwrap();
    };
    let start = |operator: &Operator, name: &str, token: &str, seed| {
        let mut flags = operator.flags(name, token, "-config-file=@keys.json");
        flags.remove(1);
        agent(name, seed, &borrowed(&flags))
    };
    let old = operator.public_key.clone();
    trust(&operator, &[&old]);
    let first = start(&operator, "web-1", "web", None);
    let mut second = start(&operator, "web-2", "web", Some(&first));
    let reload = |count: usize, agents: [&Agent; 2]| {
        for agent in agents {
            agent.signal("HUP");
            agent.wait_until("a reload", |log| {
                log.matches("configuration reloaded").count() == count
            });
        }
    };

    fs::remove_file(operator.path("key")).unwrap();
    operator.public_key = operator.keygen("key");
    trust(&operator, &[&old, &operator.public_key]);
    reload(1, [&first, &second]);
    assert!(
        operator
            .run(&first, "operator resign -operator-key=@key")
            .contains("join-token  web-*")
    );
    wait_for(
        &second,
        &format!(
            "operator resign -dry-run -operator-key={}",
            operator.path("key")
        ),
        "already signed",
    );
    trust(&operator, &[&operator.public_key]);
    reload(2, [&first, &second]);

    second.signal("INT");
    wait_for_member(&first, "web-2", "left");
    second.kill();
    let second = start(&operator, "web-2", "web", Some(&first));
    // A new member has never seen the old key.
    operator.token("db", "member", "db");
    let db = start(&operator, "db", "db", Some(&second));
    wait_for_member(&db, "web-1", "alive");
    wait_for_member(&first, "db", "alive");
}

#[test]
fn a_backup_brings_back_revocations_and_closed_tokens() {
    let operator = Operator::new();
    operator.token("db", "locks", "db");
    operator.token("web", "member", "web-*");
    let mut db = operator.enroll("db", "db", None, "");
    let web = operator.enroll("web-1", "web", Some(&db), "");
    wait_for_member(&db, "web-1", "alive");
    operator.run(&db, "identity revoke -operator-key=@key web-1");
    operator.run(&db, "backup save @all.backup");
    db.kill();
    drop(web);
    fs::remove_dir_all(operator.path("db")).unwrap();

    let db = operator.enroll("db", "db", None, "");
    operator.run(&db, "backup restore -only=operator @all.backup");
    operator
        .enroll_with_retries("web-1", "web", &db)
        .wait_for("revoked");
    operator
        .enroll_with_retries("web-2", "web", &db)
        .wait_for("closed");
}

#[test]
fn a_data_directory_shares_nothing_under_the_files_of_another_cluster() {
    let [staging, production] = [Operator::new(), Operator::new()];
    staging.token("web", "member", "web-*");
    production.token("web", "member", "web-*");
    let first = production.enroll("web-1", "web", None, "");
    production.run(&first, "kv put color blue");
    let mut moved = staging.enroll("web-2", "web", None, "");
    staging.run(&moved, "kv put color red");
    moved.kill();
    fs::rename(staging.path("web-2"), production.path("web-2")).unwrap();

    let join = format!("join {}", first.address("Bind addr"));
    for _restart in 0..2 {
        let moved = production.enroll("web-2", "web", None, "");
        moved.wait_for("move the data directory aside");
        production.fails(&moved, &join, "data directory");
        production.fails(
            &first,
            &format!("join {}", moved.address("Bind addr")),
            "not trusted",
        );
        wait_for(&moved, "doctor -format=json", "move the directory aside");
    }
    fs::remove_file(production.path("web-2/identity")).unwrap();
    let flags = production.flags("web-2", "web", "-node=web-2");
    let (_, text) = Agent::spawn(&borrowed(&flags)).wait();
    assert!(text.contains("move the data directory aside"), "{text}");
    assert_eq!(production.run(&first, "kv get color"), "blue\n");

    let both = format!("-operator-public-keys={}", staging.public_key);
    let _merged = production.enroll("web-2", "web", Some(&first), &both);
    wait_for(&first, "kv get color", "red");
}

#[test]
fn a_member_that_missed_the_replacement_of_the_operator_key_returns_with_any_token() {
    let mut operator = Operator::new();
    operator.token("old", "member", "web-*");
    let mut first = operator.enroll("web-1", "old", None, "");
    let absent = [("web-2", "old"), ("web-3", "new")];
    for (name, _) in absent {
        let member = operator.enroll(name, "old", Some(&first), "");
        operator.run(&member, "ready -wait=1m");
        first.signal("STOP");
        operator.run(&member, &format!("kv put {name} unshared"));
        drop(member);
        first.kill();
        first = operator.enroll("web-1", "old", None, "");
    }
    first.kill();

    let old = format!("-operator-public-keys={}", operator.public_key);
    fs::remove_file(operator.path("key")).unwrap();
    operator.public_key = operator.keygen("key");
    let mut first = operator.enroll("web-1", "old", None, &old);
    operator.run(&first, "operator resign -operator-key=@key");
    first.kill();
    let first = operator.enroll("web-1", "old", None, "");
    let new = operator.token("new", "member", "web-*");

    for (name, token) in absent {
        let member = operator.enroll_with_retries(name, token, &first);
        wait_for(&first, &format!("kv get {name}"), "unshared");
        operator.run(&member, "kv put back again");
        operator.run(&member, "leave");
        member.wait();
    }
    let member = operator.enroll_with_retries("web-3", "new", &first);
    assert_eq!(entry(&member, "web-3")["token"], new.as_str());
}
