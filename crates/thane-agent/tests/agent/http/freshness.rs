//! How the freshness of consistent keys is reported to Consul clients.

use super::*;
use crate::voters::Folders;

impl Agent {
    pub(super) fn consul(&self, method: &str, path: &str, body: &str) -> Response {
        self.ask_with(method, &format!("/v1/{path}"), "", body)
    }

    /// Starts the only voter, `a`, and waits until it can write.
    pub(super) fn consul_voter(last: u8, folders: &Folders) -> Self {
        let bind = format!("-bind={}:7946", crate::loopback::own_host(last));
        let data = format!("-data-dir={}", folders.of("a"));
        let voter = Self::with_http(
            last,
            &["-node=a", &bind, "-voters=a", "-http-kv=order", &data],
        );
        voter.until_ok("GET", "consistent");
        voter
    }

    fn consul_member(last: u8, voter: u8) -> Self {
        let join = format!("-join={}:7946", crate::loopback::own_host(voter));
        Self::with_http(last, &["-node=b", &join, "-http-kv=order"])
    }
}

#[test]
fn a_member_reports_a_lost_leader_and_finds_the_restarted_voter_by_itself() {
    let folders = Folders::new();
    let mut a = Agent::consul_voter(150, &folders);
    let b = Agent::consul_member(151, 150);
    let leader = json!(format!("{}:7946", crate::loopback::own_host(150)));
    for value in 0..20 {
        assert_eq!(
            a.consul("PUT", "kv/primary", &value.to_string()).body,
            "true"
        );
        assert_eq!(
            b.consul("GET", "kv/primary?raw", "").body,
            value.to_string()
        );
    }
    assert_eq!(b.consul("GET", "status/leader", "").json(), leader);
    assert_eq!(b.consul("GET", "status/peers", "").json(), json!([leader]));
    let current = b.consul("GET", "kv/primary?stale", "");
    assert_eq!(
        current.header("x-consul-knownleader").unwrap_or_default(),
        "true"
    );

    a.kill();
    let blocking = format!(
        "kv/primary?index={}&wait=5m",
        current.header("x-consul-index").unwrap_or_default()
    );
    for path in [
        &blocking,
        "kv/primary",
        "kv/primary?max_stale=1s",
        "session/list",
    ] {
        let failed = b.consul("GET", path, "");
        assert!(
            failed.status == 500 && failed.body.starts_with("No cluster leader"),
            "{path}: {failed:?}"
        );
    }
    let stale = b.consul("GET", "kv/primary?raw&stale", "");
    assert_eq!(
        (
            stale.body.as_str(),
            stale.header("x-consul-knownleader").unwrap_or_default()
        ),
        ("19", "false")
    );
    assert!(
        stale
            .header("x-consul-lastcontact")
            .unwrap_or_default()
            .parse::<u64>()
            .unwrap()
            >= 5000,
        "{stale:?}"
    );
    assert_eq!(b.consul("GET", "status/leader", "").json(), "");

    // The voter has no seeds, so the member has to rejoin it. The watcher keeps running throughout.
    let mut watcher = b.send("GET", &format!("/v1/{blocking}&stale&raw"), "", "");
    let a = Agent::consul_voter(150, &folders);
    assert_eq!(a.consul("PUT", "kv/primary", "restarted").body, "true");
    let mut woken = String::new();
    watcher.read_to_string(&mut woken).unwrap();
    assert!(woken.ends_with("\r\n\r\nrestarted"), "{woken}");
}

#[test]
fn an_identical_value_keeps_its_index_and_a_discarded_index_returns_immediately() {
    let folders = Folders::new();
    let a = Agent::consul_voter(152, &folders);
    a.consul("PUT", "kv/app/color", "blue");
    let index = || {
        a.consul("GET", "kv/app/?recurse", "")
            .header("x-consul-index")
            .unwrap_or_default()
            .to_owned()
    };
    let before = index();
    let transaction =
        json!([{"KV": {"Verb": "set", "Key": "app/color", "Value": "Ymx1ZQ=="}}]).to_string();
    assert_eq!(a.consul("PUT", "kv/app/color", "blue").body, "true");
    assert_eq!(
        a.consul("PUT", &format!("kv/app/color?cas={before}"), "blue")
            .body,
        "true"
    );
    assert_eq!(
        a.consul("PUT", "txn", &transaction).json()["Results"][0]["KV"]["ModifyIndex"].to_string(),
        before
    );
    assert_eq!(index(), before);
    a.consul("PUT", "kv/app/color?flags=1", "blue");
    assert_ne!(index(), before);
    // The first epoch's revisions start at the current time, so these voters have never issued this
    // revision.
    assert_eq!(
        a.consul("GET", "kv/missing?index=1000&wait=5m", "")
            .header("x-consul-index")
            .unwrap_or_default(),
        "1"
    );
}
