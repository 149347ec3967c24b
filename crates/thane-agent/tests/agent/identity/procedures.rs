//! The manual's procedures, followed while members reboot, join or have left.

use std::fs;

use thane_test_support::wait_until;

use super::{Site, borrowed, entry, http_flag, wait_for, wait_for_member};
use crate::harness::Agent;
use crate::harness::http::fetch;
use crate::topics::agent;

/// Stops an agent as a reboot does, and waits until `witness` has noticed.
fn stop(mut agent: Agent, name: &str, witness: &Agent) {
    agent.signal("INT");
    wait_for_member(witness, name, "left");
    agent.kill();
}

#[test]
fn a_revocation_affects_only_the_revoked_member_and_new_machines_and_tells_both_why() {
    let site = Site::new();
    let token = site.token("web", "member", "web-*");
    site.token("new", "member", "new");
    let first = site.start("web-1", "web", None, "");
    let retire = "operator checkpoint -operator-key=@key -retire-join-tokens";
    site.fails(&first, retire, "knows no other member");
    let revoked = site.start(
        "web-2",
        "web",
        Some(&first),
        &format!("-services {}", http_flag(187)),
    );
    wait_for(
        &first,
        &site.words(retire).join(" "),
        "no records to forget",
    );
    let [rebooting, wiped] =
        ["web-3", "web-4"].map(|name| site.start(name, "web", Some(&first), ""));
    site.run(&wiped, "topics create -token=ed25519 deploys");
    site.run(&wiped, "publish deploys farewell");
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
    fs::remove_dir_all(site.path("web-4")).unwrap();
    let _reinstalled = site.start("web-4", "web", Some(&first), "");
    wait_for_member(&first, "web-4", "alive");

    // A member keeps its place from the moment that the member list forgets it.
    wait_until("web-3 to be on the roster", || {
        fs::read_to_string(site.path("web-1/admitted-members.json"))
            .is_ok_and(|roster| roster.contains("web-3"))
    });
    stop(rebooting, "web-3", &first);
    site.run(&first, "force-leave -prune web-3");

    let plan = site.run(&first, "identity revoke -operator-key=@key -dry-run web-2");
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
    let plan = site.run(
        &first,
        "identity revoke -operator-key=@key -dry-run -keep-token web-2",
    );
    assert!(plan.contains("any earlier disk"), "{plan}");
    assert!(!site.run(&first, "identity list").contains("closed"));
    assert_eq!(entry(&first, "web-2")["identity"], "valid");

    site.run(&first, "identity revoke -operator-key=@key web-2");
    let _rebooted = site.start("web-3", "web", Some(&first), "");
    wait_for_member(&first, "web-3", "alive");
    let newcomer = site.start("new", "new", Some(&first), "");
    wait_for(
        &newcomer,
        "subscribe -from=oldest -until-now deploys",
        "farewell",
    );

    let refused = site.start_knocking("web-5", "web", &first);
    let report = wait_for(&newcomer, "doctor -format=json", "identity-hosts-refused");
    assert!(
        report.contains("web-5") && report.contains("token has been closed"),
        "{report}"
    );
    refused.wait_for("token has been closed");
    site.fails(&refused, "kv put color blue", "token has been closed");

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
        site.fails(&revoked, line, "has been revoked");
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
    assert!(site.run(&revoked, "kv status").contains("stale"));
    for line in ["kv list", "services"] {
        assert!(site.run(&revoked, line).contains("may be stale"), "{line}");
    }
    site.fails(&revoked, "kv get missing", "may be stale");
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
    let site = Site::new();
    let token = site.token("web", "member", "web-*");
    let close = format!("identity close-token -operator-key=@key {token}");
    let start = || {
        let first = site.start("web-1", "web", None, "");
        let second = site.start("web-2", "web", Some(&first), "");
        wait_for_member(&first, "web-2", "alive");
        (first, second)
    };
    let (mut first, mut second) = start();
    site.run(&first, "kv put color blue");
    let mut third = site.start("web-3", "web", Some(&first), "");
    wait_for_member(&first, "web-3", "alive");
    site.run(&first, "identity revoke -operator-key=@key web-3");
    site.run(&first, "backup save @all.backup");
    for (agent, name) in [
        (&mut first, "web-1"),
        (&mut second, "web-2"),
        (&mut third, "web-3"),
    ] {
        agent.kill();
        fs::remove_dir_all(site.path(name)).unwrap();
    }

    let (mut first, second) = start();
    stop(second, "web-2", &first);
    // After a restart, only the agent's own file tells it about the member that is down.
    let roster = site.path("web-1/admitted-members.json");
    wait_until("a saved roster", || {
        fs::read_to_string(&roster).is_ok_and(|text| text.contains("web-2"))
    });
    first.kill();
    let first = site.start("web-1", "web", None, "");
    let _third = site.start("web-3", "web", Some(&first), "");
    wait_for_member(&first, "web-3", "alive");
    site.fails(
        &first,
        "backup restore @all.backup",
        "an old join token: web-3.",
    );
    let plan = site.run(&first, "identity revoke -operator-key=@key -dry-run web-3");
    assert!(
        plan.contains("These members stay: web-1, web-2\n"),
        "{plan}"
    );
    site.run(
        &first,
        "identity revoke -operator-key=@key -keep-token web-3",
    );
    site.fails(
        &first,
        "backup restore @all.backup",
        "would shut out web-1, web-2",
    );
    assert!(!site.run(&first, "kv list").contains("color"));
    site.run(&first, &close);
    site.run(&first, "backup restore @all.backup");
    let second = site.start("web-2", "web", Some(&first), "");
    wait_for(&second, "kv get color", "blue");
}

#[test]
fn a_stolen_operator_key_is_replaced_while_the_cluster_keeps_its_quorum() {
    let site = Site::new();
    for (name, role) in [("db", "voter"), ("web", "locks"), ("thief", "member")] {
        site.token(name, role, name);
    }
    let old = site.public_key.clone();
    let new = site.keygen("new.key");
    let trust = |keys: &[&str]| {
        for name in ["db", "web", "thief"] {
            let settings = serde_json::json!({
                "node_name": name, "identity": "required", "operator_public_keys": keys, "order_voters": ["db"],
                "data_dir": site.path(name), "join_token_file": site.path(&format!("{name}.token")),
            });
            fs::write(site.path(&format!("{name}.json")), settings.to_string()).unwrap();
        }
    };
    let start = |name: &str, seed| {
        agent(
            name,
            seed,
            &borrowed(&site.words(&format!("-config-file=@{name}.json"))),
        )
    };
    trust(&[&old]);
    let db = start("db", None);
    let [web, thief] = ["web", "thief"].map(|name| start(name, Some(&db)));
    wait_for(&web, "lock job echo held", "held");
    wait_for_member(&db, "thief", "alive");
    site.fails(
        &web,
        "identity revoke -operator-key=@key db",
        "lose their quorum",
    );

    trust(&[&new]);
    site.fails(&db, "reload", "identities of these members: db, thief, web");
    let validated = site.offline("validate @db.json");
    assert!(
        !validated.status.success() && String::from_utf8_lossy(&validated.stdout).contains(&old)
    );

    trust(&[&old, &new]);
    site.run(&db, "reload");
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
        crate::voters::refused_on_terminal(&db, &borrowed(&site.words(line)), reason);
    }
    site.run(&web, "reload");
    stop(web, "web", &db);
    let revoked = site.run(&db, "identity revoke -operator-key=@new.key thief");
    assert!(
        revoked.contains("another operator key is also in use"),
        "{revoked}"
    );
    site.run(&db, "operator resign -operator-key=@new.key");
    trust(&[&new]);
    wait_until("a valid configuration", || {
        site.offline("validate @db.json").status.success()
    });
    site.run(&db, "reload");
    trust(&[&old]);
    assert!(
        String::from_utf8_lossy(&site.offline("validate @db.json").stdout)
            .contains("revocations depend on")
    );
    trust(&[&new]);

    let web = start("web", Some(&db));
    wait_for(&web, "lock job echo held", "held");
    site.fails(
        &thief,
        &format!("join {}", db.address("Bind addr")),
        "revoked",
    );
    site.fails(
        &db,
        "identity revoke -operator-key=@key web",
        "does not trust this operator key",
    );
}

#[test]
fn an_absent_voter_with_a_new_key_is_not_reported_as_revoked() {
    let site = Site::new();
    for name in ["db-1", "db-2"] {
        site.token(name, "voter", name);
    }
    let first = site.start("db-1", "db-1", None, "-voters=db-1");
    let stolen = site.start("db-2", "db-2", Some(&first), "-voters=db-1");
    wait_for_member(&first, "db-2", "alive");
    let revoke = "identity revoke -operator-key=@key -keep-token db-2";
    site.run(&first, revoke);
    drop(stolen);
    let roster = site.path("db-1/admitted-members.json");
    let is_on_roster = || fs::read_to_string(&roster).is_ok_and(|text| text.contains("db-2"));
    wait_until("the old key to leave the roster", || !is_on_roster());

    fs::remove_dir_all(site.path("db-2")).unwrap();
    let reinstalled = site.start("db-2", "db-2", Some(&first), "-voters=db-1");
    wait_until("the new key to be on the roster", is_on_roster);
    wait_for(&first, "voters add db-2", "Added");
    stop(reinstalled, "db-2", &first);
    site.run(&first, "force-leave -prune db-2");

    let report = wait_for(&first, "doctor -format=json", "order-");
    assert!(!report.contains("identity-voter-revoked"), "{report}");
    site.run(&first, revoke);
    wait_for(&first, "doctor -format=json", "identity-voter-revoked");
}
