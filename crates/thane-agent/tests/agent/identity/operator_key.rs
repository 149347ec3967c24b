//! The records about identities are operator records like any other.

use std::fs;

use super::{Site, borrowed, wait_for, wait_for_member};
use crate::topics::agent;

#[test]
fn members_keep_their_identities_when_a_lost_operator_key_is_replaced() {
    let mut site = Site::new();
    site.token("web", "member", "web-*");
    let trust = |site: &Site, keys: &[&str]| {
        fs::write(
            site.path("keys.json"),
            serde_json::json!({ "operator_public_keys": keys }).to_string(),
        )
        .unwrap();
    };
    let start = |site: &Site, name: &str, token: &str, seed| {
        let mut flags = site.flags(name, token, "-config-file=@keys.json");
        flags.remove(1);
        agent(name, seed, &borrowed(&flags))
    };
    let old = site.public_key.clone();
    trust(&site, &[&old]);
    let first = start(&site, "web-1", "web", None);
    let mut second = start(&site, "web-2", "web", Some(&first));
    let reload = |count: usize, agents: [&crate::harness::Agent; 2]| {
        for agent in agents {
            agent.signal("HUP");
            agent.wait_until("a reload", |log| {
                log.matches("configuration reloaded").count() == count
            });
        }
    };

    fs::remove_file(site.path("key")).unwrap();
    site.public_key = site.keygen("key");
    trust(&site, &[&old, &site.public_key]);
    reload(1, [&first, &second]);
    assert!(
        site.run(&first, "operator resign -operator-key=@key")
            .contains("join-token  web-*")
    );
    wait_for(
        &second,
        &format!(
            "operator resign -dry-run -operator-key={}",
            site.path("key")
        ),
        "already signed",
    );
    trust(&site, &[&site.public_key]);
    reload(2, [&first, &second]);

    second.signal("INT");
    wait_for_member(&first, "web-2", "left");
    second.kill();
    let second = start(&site, "web-2", "web", Some(&first));
    // A new member has never seen the old key.
    site.token("db", "member", "db");
    let db = start(&site, "db", "db", Some(&second));
    wait_for_member(&db, "web-1", "alive");
    wait_for_member(&first, "db", "alive");
}

#[test]
fn a_backup_brings_back_revocations_and_closed_tokens() {
    let site = Site::new();
    site.token("db", "locks", "db");
    site.token("web", "member", "web-*");
    let mut db = site.start("db", "db", None, "");
    let web = site.start("web-1", "web", Some(&db), "");
    wait_for_member(&db, "web-1", "alive");
    site.run(&db, "identity revoke -operator-key=@key web-1");
    site.run(&db, "backup save @all.backup");
    db.kill();
    drop(web);
    fs::remove_dir_all(site.path("db")).unwrap();

    let db = site.start("db", "db", None, "");
    site.run(&db, "backup restore -only=operator @all.backup");
    site.start_knocking("web-1", "web", &db).wait_for("revoked");
    site.start_knocking("web-2", "web", &db).wait_for("closed");
}
