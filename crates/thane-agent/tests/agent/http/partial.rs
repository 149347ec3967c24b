//! Agents that hold only the consistent keys that they use.

use super::*;
use crate::support::commands::{command, thane, try_command};
use crate::voters::Folders;

fn partial_agent(last: u8, voter: u8) -> Agent {
    let join = format!("-join={}:7946", crate::loopback::own_host(voter));
    let flags = ["-node=b", &join, "-kv=consistent", "-keep-prefix=kept/"];
    Agent::with_http(last, &flags)
}

fn create_session(agent: &Agent, settings: &Value) -> String {
    let created = agent.consul("PUT", "session/create", &settings.to_string());
    created.json()["ID"].as_str().unwrap().to_owned()
}

#[test]
fn a_partial_agent_serves_every_kind_of_request_and_holds_only_what_it_uses() {
    let folders = Folders::new();
    let mut a = Agent::consul_voter(180, &folders);
    for key in ["kept/one", "app/one", "app/two", "unused/one"] {
        a.consul("PUT", &format!("kv/{key}"), key);
    }
    let b = partial_agent(181, 180);
    let session = create_session(&a, &json!({"Name": "other"}));
    a.consul("PUT", &format!("kv/locks/job?acquire={session}"), "a");

    let index = |agent: &Agent, path| {
        let response = agent.consul("GET", path, "");
        response.header("x-consul-index").map(str::to_owned)
    };
    let before = index(&a, "kv/app/two");
    assert_eq!(b.consul("PUT", "kv/app/two", "app/two").body, "true");
    assert_eq!(index(&a, "kv/app/two"), before, "the value is unchanged");
    assert_eq!(b.consul("PUT", "kv/app/one?cas=0", "").body, "false");
    assert_eq!(b.consul("DELETE", "kv/app/one", "").body, "true");

    let reads = json!([
        {"KV": {"Verb": "get-tree", "Key": "app/"}},
        {"KV": {"Verb": "get-or-empty", "Key": "missing"}},
        {"KV": {"Verb": "check-session", "Key": "locks/job", "Session": session}},
    ]);
    let info = format!("session/info/{session}");
    for (method, path, body) in [
        ("GET", "kv/app/?recurse", String::new()),
        ("GET", "kv/app/?keys", String::new()),
        ("GET", "kv/app/one", String::new()),
        ("GET", "kv/locks/job", String::new()),
        ("PUT", "txn", reads.to_string()),
        ("GET", &info, String::new()),
        ("GET", "session/node/a", String::new()),
        ("GET", "session/list", String::new()),
        ("GET", "thane/locks", String::new()),
        ("GET", "thane/sessions", String::new()),
    ] {
        let [full, partial] = [&a, &b].map(|agent| agent.consul(method, path, &body));
        assert_eq!(
            (partial.status, partial.body),
            (full.status, full.body),
            "{path}"
        );
    }
    assert!(thane(&b, &["lock", "other", "true"]).0);
    let (_, diagnosis) = try_command(&b, &["doctor"]);
    assert!(
        diagnosis.contains("Of the consistent keys, it holds"),
        "{diagnosis}"
    );

    a.kill();
    assert_eq!(
        b.consul("GET", "kv/kept/one?stale&raw", "").body,
        "kept/one"
    );
    assert_eq!(b.consul("GET", "kv/kept/missing?stale", "").status, 404);
    let unknown = b.consul("GET", "kv/unused/one?stale", "");
    assert_eq!(unknown.status, 500, "{unknown:?}");
    let directory = tempdir().unwrap();
    let file = directory.path().join("backup").display().to_string();
    let (is_saved, reason) = try_command(&b, &["backup", "save", "-stale", &file]);
    assert!(!is_saved && reason.contains("keep_prefixes"), "{reason}");
}

#[test]
fn doctor_does_not_report_a_full_replica_that_has_not_loaded() {
    let folders = Folders::new();
    let mut a = Agent::consul_voter(186, &folders);
    a.consul("PUT", "kv/one", "1");
    let join = format!("-join={}:7946", crate::loopback::own_host(186));
    let b = Agent::with_http(187, &["-node=b", &join, "-kv=consistent"]);
    let reports = |text: &str| {
        wait_until(text, || try_command(&b, &["doctor"]).1.contains(text));
    };
    reports("it holds none yet");

    a.kill();
    assert_eq!(b.consul("GET", "kv/one?stale", "").status, 500);
    reports("it holds no complete copy yet");
}

#[test]
fn a_running_template_holds_only_the_keys_that_it_reads() {
    let folders = Folders::new();
    let a = Agent::consul_voter(184, &folders);
    a.consul("PUT", "kv/app/one", "1");
    a.consul("PUT", "kv/config/two", "2");
    a.consul("PUT", "kv/unused", &"x".repeat(100_000));
    let b = partial_agent(185, 184);
    let directory = tempdir().unwrap();
    let [source, target] = ["source", "target"].map(|name| directory.path().join(name));
    std::fs::write(&source, "{{ key('app/one') }} {{ key('config/two') }}").unwrap();
    let files = format!("{}:{}", source.display(), target.display());
    let _template = Agent::run(command(&b, &["template", &files]));
    let renders = |text: &str| {
        let is_rendered = || std::fs::read_to_string(&target).is_ok_and(|it| it == text);
        wait_until("the template is rendered", is_rendered);
    };
    renders("1 2");
    for value in ["3", "4"] {
        a.consul("PUT", "kv/config/two", value);
        renders(&format!("1 {value}"));
    }

    let (_, status) = thane(&b, &["kv", "status"]);
    assert!(status.contains("this agent holds 1 KiB"), "{status}");
}

#[test]
fn sessions_end_with_the_checks_of_an_agent_that_holds_no_keys() {
    let folders = Folders::new();
    let a = Agent::consul_voter(182, &folders);
    let join = format!("-join={}:7946", crate::loopback::own_host(182));
    let b = Agent::with_http(183, &["-node=b", &join, "-kv=consistent"]);
    let check = json!({"Name": "app", "TTL": "1h", "Status": "passing"});
    b.consul("PUT", "agent/check/register", &check.to_string());
    let bound = json!({"Node": "b", "Checks": ["app"]});
    let has_ended = |session: &str| {
        let path = format!("session/info/{session}");
        wait_until("the session ends", || {
            a.consul("GET", &path, "").json() == json!([])
        });
    };

    let earlier = create_session(&a, &bound);
    b.consul("PUT", "agent/check/fail/app", "");
    b.consul("PUT", "agent/check/pass/app", "");
    has_ended(&earlier);

    b.consul("PUT", "agent/check/fail/app", "");
    let is_idle = || {
        !b.ask_with("GET", "/metrics", "", "")
            .body
            .contains("thane_consistent_keys")
    };
    wait_until("the agent stops following the voter", is_idle);
    has_ended(&create_session(&a, &bound));
}

#[test]
fn a_session_cannot_depend_on_a_check_that_no_agent_would_watch() {
    let folders = Folders::new();
    let a = Agent::consul_voter(114, &folders);
    let join = format!("-join={}:7946", crate::loopback::own_host(114));
    let b = Agent::with_http(115, &["-node=b", &join]);
    let check = json!({"Name": "db", "TTL": "10m", "Status": "passing"});
    b.consul("PUT", "agent/check/register", &check.to_string());

    let session = json!({"Node": "b", "Checks": ["db"]}).to_string();
    let refused = a.ask_with("PUT", "/v1/session/create", "", &session);
    assert!(refused.body.contains("does not watch"), "{refused:?}");
    assert_eq!(a.consul("GET", "session/list", "").json(), json!([]));
    create_session(&a, &json!({"Node": "b"}));
}

#[test]
fn a_blocking_listing_of_names_wakes_without_loading_values() {
    let folders = Folders::new();
    let a = Agent::consul_voter(118, &folders);
    a.consul("PUT", "kv/vault/a/secret", &"x".repeat(100_000));
    let b = partial_agent(119, 118);
    let path = "kv/vault/?keys&separator=/";
    let first = b.consul("GET", path, "");
    assert_eq!(first.json(), json!(["vault/a/"]));
    let index = first.header("x-consul-index").unwrap();
    assert_eq!(
        a.consul("GET", path, "").header("x-consul-index"),
        Some(index)
    );

    let woken = std::thread::scope(|scope| {
        let waiting = scope.spawn(|| b.consul("GET", &format!("{path}&index={index}"), ""));
        a.consul("PUT", "kv/other", "1");
        a.consul("PUT", "kv/vault/b/secret", "1");
        waiting.join().unwrap()
    });
    assert_eq!(woken.json(), json!(["vault/a/", "vault/b/"]));
    let status = b.consul("GET", "thane/consistent-status", "").json();
    assert_eq!(status["held_bytes"], 0, "{status}");
}
