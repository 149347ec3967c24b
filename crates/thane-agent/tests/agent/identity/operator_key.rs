//! The records about identities are operator records like any other.

use std::fs;

use super::{Operator, borrowed, wait_for, wait_for_member};
use crate::support::agent;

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
    let reload = |count: usize, agents: [&crate::support::Agent; 2]| {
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
