//! An error's kind determines its HTTP status, regardless of its message.

use std::process::Command;

use thane_wire::rpc::{Explain, Request, encode_typed_handshake};

use super::*;
use crate::voters::Folders;

impl Response {
    /// Returns the response's status, error kind and error code.
    pub(super) fn error(&self) -> (u16, &str, &str) {
        (
            self.status,
            self.header("x-thane-error").unwrap_or_default(),
            self.header("x-thane-error-code").unwrap_or_default(),
        )
    }
}

#[test]
fn the_name_of_a_key_does_not_change_the_status() {
    let alpha = Agent::with_http(30, &["-node=alpha", "-cell=east"]);
    for store in ["kv", "shared"] {
        for name in [
            "plain",
            "there is no topic",
            "has no cell",
            "the node has shut down",
            "Failed to join",
        ] {
            let path = format!("{store}/{}", name.replace(' ', "%20"));
            alpha.change("PUT", &path, "text");
            assert_eq!(
                alpha.ask("PUT", &format!("{path}?local_cas=0"), "").error(),
                (409, "conflict", ""),
                "{path}"
            );
            assert_eq!(
                alpha.ask("POST", &path, "").error(),
                (409, "conflict", ""),
                "{path} is not a counter"
            );
            assert_eq!(
                alpha.ask("PUT", &format!("{path}%01"), "").error(),
                (400, "invalid", ""),
                "{path}"
            );
        }
    }
}

#[test]
fn errors_name_their_kind_and_their_code() {
    let alpha = Agent::with_http(31, &["-node=alpha"]);
    assert_eq!(alpha.ask("PUT", "topics/t", "").status, 200);
    for (method, path, body, expected) in [
        (
            "GET",
            "explain/nobody",
            "",
            (404, "not-found", "unknown-member"),
        ),
        (
            "GET",
            "ui/explain/nobody",
            "",
            (404, "not-found", "unknown-member"),
        ),
        (
            "DELETE",
            "topics/nowhere",
            "",
            (404, "not-found", "unknown-topic"),
        ),
        ("PUT", "topics/t?order=causal", "", (409, "conflict", "")),
        (
            "GET",
            "topics/t/messages?from=there",
            "",
            (400, "invalid", "invalid-cursor"),
        ),
        (
            "GET",
            "members?name=a**",
            "",
            (400, "invalid", "invalid-pattern"),
        ),
        (
            "POST",
            "events/deploy",
            &"x".repeat(2000),
            (400, "invalid", "event-too-large"),
        ),
        (
            "POST",
            "keyring",
            "???",
            (400, "invalid", "invalid-gossip-key"),
        ),
        (
            "POST",
            "join",
            r#"{"addresses": ["127.0.0.1:1"]}"#,
            (502, "unreachable", "join-failed"),
        ),
        (
            "POST",
            "keyring",
            "cg8StVXbQJ0gPvMd9o7yrg==",
            (501, "disabled", ""),
        ),
        ("PUT", "consistent/%ff", "", (400, "invalid", "")),
        ("GET", "cells", "", (501, "disabled", "")),
        ("GET", "shared/a", "", (501, "disabled", "")),
        ("GET", "coordinates/nobody", "", (404, "not-found", "")),
    ] {
        assert_eq!(
            alpha.ask(method, path, body).error(),
            expected,
            "{method} {path}"
        );
    }
    let encrypted = Agent::with_http(35, &["-node=beta", "-encrypt=cg8StVXbQJ0gPvMd9o7yrg=="]);
    assert_eq!(
        encrypted.ask("POST", "keyring", "YQ==").error(),
        (400, "invalid", "invalid-gossip-key")
    );
    assert_eq!(
        alpha.get("coordinates/alpha")["vec"]
            .as_array()
            .map(Vec::len),
        Some(8)
    );
}

#[test]
fn a_lost_quorum_is_unavailable_or_in_doubt_and_never_a_mistake_of_the_client() {
    let folders = Folders::new();
    let voter = |last, name: &str, join: &[&str]| {
        let node = format!("-node={name}");
        let data = format!("-data-dir={}", folders.of(name));
        Agent::with_http(last, &[&[&node, &data, "-voters=a,b"], join].concat())
    };
    let a = voter(32, "a", &[]);
    let mut b = voter(33, "b", &[&format!("-join={}", a.address("Bind addr"))]);
    assert_eq!(a.ask("PUT", "topics/ledger?order=total", "").status, 200);
    a.until_ok("POST", "topics/ledger/messages");
    a.until_ok("PUT", "consistent/limit");
    assert_eq!(
        a.ask("DELETE", "order/voters/nobody", "").error(),
        (404, "not-found", "")
    );
    assert_eq!(
        a.ask("PUT", "order/voters/nobody", "").error(),
        (404, "not-found", "unknown-member")
    );
    assert_eq!(
        a.ask("PUT", "order/voters/b", "").error(),
        (409, "conflict", "")
    );

    let messages = json!([{"text": "valid"}, {"text": "x".repeat((1 << 20) + 1)}]).to_string();
    let rejected = a.ask_with(
        "POST",
        "/v1/thane/topics/ledger/messages",
        "Content-Type: application/json\r\n",
        &messages,
    );
    assert_eq!(rejected.error(), (400, "invalid", ""));
    assert!(
        !a.ask("GET", "topics/ledger/messages", "")
            .body
            .contains("valid"),
        "an invalid request has no effect"
    );

    b.kill();
    a.wait_for("EventMemberFailed: b");
    std::thread::scope(|threads| {
        for (method, path) in [
            ("POST", "topics/ledger/messages"),
            ("PUT", "consistent/limit"),
            ("POST", "sessions"),
        ] {
            let a = &a;
            threads.spawn(move || {
                let answer = a.ask(method, path, "");
                assert!(
                    matches!(
                        answer.error(),
                        (503, "unavailable", _) | (504, "in-doubt", _)
                    ),
                    "{answer:?}"
                );
            });
        }
        for path in ["consistent/limit", "consistent", "sessions", "locks"] {
            let a = &a;
            threads.spawn(move || {
                assert_eq!(
                    a.ask("GET", path, "").error(),
                    (503, "unavailable", ""),
                    "{path}"
                );
                assert_eq!(
                    a.ask("GET", &format!("{path}?stale"), "").status,
                    200,
                    "{path}"
                );
            });
        }
    });
    let mut read = Command::new(env!("CARGO_BIN_EXE_thane"));
    let read = read
        .args(["kv", "-consistent", "get", "limit"])
        .env("SERF_RPC_ADDR", a.address("RPC addr"));
    let output = read.output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("run 'thane doctor'"),
        "{output:?}"
    );
}

#[test]
fn the_rpc_sends_kinds_only_to_clients_that_ask_for_them() {
    let agent = Agent::start(&["-node=alpha"]);
    let explain = Request::from(Explain {
        node: "nobody".to_owned(),
    });
    let message = r#"no member is named "nobody""#;
    assert_eq!(
        agent.client().ask(2, &explain, 1),
        [json!({"Error": message, "Seq": 2})]
    );

    let mut client = agent.connect();
    let mut handshake = Vec::new();
    encode_typed_handshake(1, &mut handshake);
    client.send(&handshake);
    assert_eq!(client.take(1), [json!({"Error": "", "Seq": 1})]);
    let typed = json!({"Error": message, "ErrorCode": "unknown-member", "ErrorKind": "not-found", "Seq": 2});
    assert_eq!(client.ask(2, &explain, 1), [typed]);
    let failed = client.ask(
        3,
        &Request::Join {
            existing: Some(vec!["127.0.0.1:1".to_owned()]),
            replay: false,
        },
        2,
    );
    assert_eq!(
        (&failed[0]["ErrorKind"], &failed[1]),
        (&json!("unreachable"), &json!({"Num": 0}))
    );
}
