//! The voters, as Consul's monitoring clients see them.

use thane_test_support::{ensure, wait_for};

use super::*;
use crate::voters::Folders;

impl Agent {
    fn v1(&self, method: &str, path: &str) -> Response {
        self.ask_with(method, &format!("/v1/{path}"), "", "")
    }

    fn wait_for_health(&self, status: u16) -> Value {
        wait_for(&format!("status {status}"), || {
            let answer = self.v1("GET", "operator/autopilot/health");
            ensure!(answer.status == status, "{answer:?}");
            Ok(serde_json::from_str(&answer.body).unwrap_or_default())
        })
    }
}

#[test]
fn the_leader_recognizes_itself_and_a_failed_voter_is_unhealthy() {
    let folders = Folders::new();
    let mut voters: Vec<Agent> = Vec::new();
    for (name, last) in [("a", 136), ("b", 137), ("c", 138)] {
        let mut flags = vec![
            format!("-node={name}"),
            format!("-data-dir={}", folders.of(name)),
        ];
        flags.extend(
            voters
                .first()
                .map(|first| format!("-join={}", first.address("Bind addr"))),
        );
        let flags = flags
            .iter()
            .map(String::as_str)
            .chain(["-voters=a,b,c", "-http-kv=order"]);
        voters.push(Agent::with_http(last, &flags.collect::<Vec<_>>()));
    }
    for voter in &voters {
        let health = voter.wait_for_health(200);
        assert_eq!(
            (&health["Healthy"], &health["FailureTolerance"]),
            (&json!(true), &json!(1))
        );
    }
    let leader = voters[0].v1("GET", "status/leader").json();
    let is_leader = |voter: &Agent| {
        let own = voter.v1("GET", "agent/self").json();
        assert_eq!(
            (&own["Config"]["Server"], &own["Member"]["Tags"]["role"]),
            (&json!(true), &json!("consul"))
        );
        let [ip, port] =
            [&own["Member"]["Addr"], &own["Member"]["Tags"]["port"]].map(|it| it.as_str().unwrap());
        leader == format!("{ip}:{port}")
    };
    voters.sort_by_key(is_leader);
    assert_eq!(
        voters.iter().map(is_leader).collect::<Vec<_>>(),
        [false, false, true]
    );
    let peers = voters[0].v1("GET", "operator/raft/configuration").json();
    let leaders = peers["Servers"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|server| server["Leader"] == true);
    assert_eq!(
        leaders.map(|server| &server["Address"]).collect::<Vec<_>>(),
        [&leader]
    );

    voters[0].kill();
    let health = voters[2].wait_for_health(429);
    assert_eq!(
        (&health["Healthy"], &health["FailureTolerance"]),
        (&json!(false), &json!(0))
    );
    voters[1].kill();
    voters[2].wait_for_health(500);
    assert_eq!(
        voters[2].v1("GET", "operator/raft/configuration").status,
        500
    );
    let stale = voters[2]
        .v1("GET", "operator/raft/configuration?stale")
        .json();
    assert_eq!(stale["Servers"].as_array().unwrap().len(), 3);
}

#[test]
fn an_index_that_was_never_issued_is_replaced_immediately() {
    let folders = Folders::new();
    let data = format!("-data-dir={}", folders.of("a"));
    let a = Agent::with_http(139, &["-node=a", "-voters=a", "-http-kv=order", &data]);
    a.until_ok("GET", "consistent");
    assert_eq!(a.v1("PUT", "kv/color").status, 200);
    let index = a.v1("GET", "kv/color").json()[0]["ModifyIndex"]
        .as_u64()
        .unwrap();
    for query in ["color?", "color?stale&", "?recurse&"] {
        for future in [index + 1000, 999_999_999_999_999, u64::MAX] {
            let head = a.v1("GET", &format!("kv/{query}index={future}")).head;
            assert!(
                head.contains(&format!("x-consul-index: {index}")),
                "{query} {future}: {head}"
            );
        }
    }
    let redirect = a.v1("GET", "kv?keys");
    assert!(
        redirect.status == 301 && redirect.head.contains("location: /v1/kv/?keys"),
        "{redirect:?}"
    );
}
