//! Consistent keys, sessions and locks below `/v1/thane/`.

use thane_test_support::{ensure, wait_for};
use thane_wire::rpc::{RenewSession, RpcCommand as _};

use super::*;
use crate::support::commands::output_of;
use crate::support::http::send;
use crate::voters::Folders;

impl Agent {
    /// An agent that is the only voter, once it has become the leader.
    pub(super) fn voter(last: u8, folders: &Folders) -> Self {
        let voter = Self::with_http(
            last,
            &[
                "-node=a",
                "-voters=a",
                &format!("-data-dir={}", folders.of("a")),
            ],
        );
        voter.until_ok("GET", "consistent");
        voter
    }

    /// Repeats a request without a body until it succeeds.
    pub(super) fn until_ok(&self, method: &str, path: &str) {
        wait_for(&format!("{method} {path}"), || {
            let answer = self.ask(method, path, "");
            ensure!(answer.status == 200, "{answer:?}");
            Ok(())
        });
    }

    pub(super) fn open_session(&self, parameters: &str) -> String {
        self.ask("POST", &format!("sessions?{parameters}"), "")
            .json()["id"]
            .as_str()
            .unwrap()
            .to_owned()
    }
}

#[test]
fn consistent_keys_are_written_conditionally_and_in_transactions() {
    let folders = Folders::new();
    let a = Agent::voter(40, &folders);
    assert_eq!(a.get("consistent"), json!([]));
    let written = a.ask("PUT", "consistent/db/limit?cas=0", "100").json();
    let version = written["version"].as_str().unwrap();
    assert_eq!(
        a.get("consistent/db/limit"),
        json!({"key": "db/limit", "value": "100", "version": version})
    );
    assert_eq!(a.ask("GET", "consistent/db/limit?raw", "").body, "100");
    assert_eq!(
        output_of(&a, &["kv", "-consistent", "get", "db/limit"]).stdout,
        b"100\n"
    );
    assert_eq!(
        a.ask("PUT", "consistent/db/limit?cas=0", "200").error(),
        (409, "conflict", "")
    );
    assert_eq!(
        a.ask("PUT", "consistent/db/limit?cas=", "200").error(),
        (400, "invalid", "")
    );

    let transaction = |cas: &str| {
        let edits = json!([
            {"key": "db/bytes", "action": "put", "base64": "/w=="},
            {"key": "db/limit", "action": "delete", "cas": cas},
        ]);
        a.ask("POST", "consistent", &edits.to_string())
    };
    assert_eq!(transaction("1").error(), (409, "conflict", ""));
    assert_eq!(
        a.ask("GET", "consistent/db/bytes", "").error(),
        (404, "not-found", "")
    );
    let version = transaction(version).json()[0]["version"].clone();
    let json = "Content-Type: application/json\r\n";
    assert_eq!(
        a.ask_with(
            "PUT",
            "/v1/thane/consistent/other",
            json,
            r#"{"value": "x"}"#
        )
        .status,
        200
    );
    assert_eq!(
        a.get("consistent?prefix=db/"),
        json!([{"key": "db/bytes", "base64": "/w==", "version": version}])
    );
    assert_eq!(a.get("consistent")[1]["value"], "x");
    let large = json!(vec![
        json!({"key": "large", "action": "put", "value": "x".repeat(400_000)});
        3
    ]);
    assert_eq!(
        a.ask("POST", "consistent", &large.to_string()).error(),
        (400, "invalid", "")
    );
    a.change("DELETE", "consistent/other", "");
    assert_eq!(a.get("consistent").as_array().unwrap().len(), 1);
}

#[test]
fn a_lock_has_one_holder_and_excludes_the_command() {
    let folders = Folders::new();
    let a = Agent::voter(41, &folders);
    let first = a.open_session("name=first&lease=10m");
    let second = a.open_session("lease=10m");
    let lock = |session: &str| format!("locks/db/backup?session={session}");
    let fence = a.ask("PUT", &lock(&first), "host-1").json()["fence"]
        .as_u64()
        .unwrap();
    assert_eq!(
        a.ask("PUT", &lock(&first), "host-1").json()["fence"],
        fence,
        "acquiring is idempotent"
    );
    assert_eq!(
        a.ask("PUT", &lock(&second), "").error(),
        (409, "conflict", "lock-held")
    );
    assert_eq!(
        a.ask("DELETE", &lock(&second), "").error(),
        (409, "conflict", "")
    );
    assert_eq!(
        output_of(&a, &["lock", "-wait=100ms", "db/backup", "true"])
            .status
            .code(),
        Some(75)
    );
    let held = a.get("locks/db/backup");
    assert_eq!(
        (&held["name"], &held["session"], &held["fence"]),
        (&json!("db/backup"), &json!(first), &json!(fence))
    );
    assert_eq!(
        (&held["value"]["text"], a.get("locks")),
        (&json!("host-1"), json!([held]))
    );
    assert_eq!(
        a.get(&format!("sessions/{first}"))["locks"][0]["key"],
        "locks/db/backup"
    );
    assert_eq!(a.get("consistent/locks/db/backup")["session"], first);

    std::thread::scope(|threads| {
        let waiter = threads.spawn(|| {
            a.ask("PUT", &format!("{}&wait=20s", lock(&second)), "")
                .json()
        });
        a.change("DELETE", &lock(&first), "");
        assert!(waiter.join().unwrap()["fence"].as_u64().unwrap() > fence);
    });
    a.change("PUT", &format!("sessions/{first}"), "");
    a.change("DELETE", &format!("sessions/{second}"), "");
    assert_eq!(
        (a.get("locks"), a.get("sessions").as_array().unwrap().len()),
        (json!([]), 1)
    );
    assert_eq!(
        a.ask("DELETE", &lock(&first), "").error(),
        (409, "conflict", "")
    );
    for (method, path) in [
        ("PUT", format!("sessions/{second}")),
        ("GET", format!("sessions/{second}")),
        ("PUT", lock(&second)),
    ] {
        assert_eq!(
            a.ask(method, &path, "").error(),
            (404, "not-found", "unknown-session"),
            "{method} {path}"
        );
    }
}

#[test]
fn a_session_that_is_not_renewed_loses_its_lock() {
    let folders = Folders::new();
    let a = Agent::voter(42, &folders);
    let waiting = a.open_session("lease=10m");
    let lapsing = a.open_session("lease=3s");
    assert_eq!(
        a.ask("PUT", &format!("locks/job?session={lapsing}"), "")
            .status,
        200
    );
    a.until_ok("PUT", &format!("locks/job?session={waiting}&wait=5s"));
    assert_eq!(
        a.ask("PUT", &format!("sessions/{lapsing}"), "").error(),
        (404, "not-found", "unknown-session")
    );
    let waiter = a.open_session("lease=2s");
    let waited = a.ask("PUT", &format!("locks/job?session={waiter}&wait=8s"), "");
    assert_eq!(waited.error(), (404, "not-found", "unknown-session"));
}

#[test]
fn a_waiter_keeps_its_place_between_requests_but_not_after_giving_up() {
    let folders = Folders::new();
    let a = Agent::voter(48, &folders);
    let [holder, first, second] = [(); 3].map(|()| a.open_session("lease=10m"));
    let take = |session: &str, wait: &str| {
        a.ask(
            "PUT",
            &format!("locks/job?session={session}&wait={wait}"),
            "",
        )
    };
    assert_eq!(take(&holder, "0s").status, 200);
    for session in [&first, &second, &first] {
        assert_eq!(
            take(session, "100ms").error(),
            (409, "conflict", "lock-held")
        );
    }
    assert_eq!(a.get("locks/job")["waiters"], json!([first, second]));
    assert_eq!(a.get(&format!("sessions/{first}"))["locks"], json!([]));
    a.change("DELETE", &format!("locks/job?session={holder}"), "");
    assert_eq!(
        take(&holder, "0s").status,
        200,
        "waiters that have given up do not keep a free lock"
    );
}

#[test]
fn a_session_ends_when_its_check_fails_for_a_moment_also_after_a_restart() {
    let folders = Folders::new();
    let data = format!("-data-dir={}", folders.of("a"));
    let start = || {
        let a = Agent::with_http(49, &["-node=a", "-voters=a", "-http-kv=order", &data]);
        a.until_ok("GET", "consistent");
        a
    };
    let put = |a: &Agent, path: &str, body: &str| {
        let answer = a.ask_with("PUT", &format!("/v1/{path}"), "", body);
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        answer
    };
    let session = |a: &Agent, check: &str| {
        put(a, "session/create", &json!({"Checks": [check]}).to_string()).json()["ID"].clone()
    };
    let mut a = start();
    for check in ["db", "disk"] {
        put(
            &a,
            "agent/check/register",
            &json!({"Name": check, "TTL": "10m", "Status": "passing"}).to_string(),
        );
    }
    let _failing = session(&a, "db");
    let unaffected = session(&a, "disk");
    a.kill();
    let a = start();
    put(&a, "agent/check/fail/db", "");
    put(&a, "agent/check/pass/db", "");
    let wait_until_only = |id: &Value| {
        wait_for(&format!("{id} to be the only session"), || {
            let sessions = a.get("sessions");
            let is_alone = matches!(&sessions.as_array().unwrap()[..], [only] if only["id"] == *id);
            ensure!(is_alone, "{sessions}");
            Ok(())
        });
    };
    wait_until_only(&unaffected);
    let later = session(&a, "db");
    put(&a, "agent/check/fail/disk", "");
    wait_until_only(&later);
}

#[test]
fn invalid_requests_for_locks_are_rejected_before_the_voters_are_asked() {
    let alone = Agent::with_http(43, &["-node=alone"]);
    let session = "00000000-0000-0000-0000-000000000000";
    for (method, path, body, message) in [
        ("POST", "sessions?lease=1s", "", "between 2s and 48h"),
        ("POST", "sessions?lease=49h", "", "between 2s and 48h"),
        ("POST", "sessions", r#"{"TTL": "1h"}"#, "takes no body"),
        ("PUT", "sessions/7", "", "\"7\""),
        ("PUT", "locks/job", "", "'session' is required"),
        (
            "PUT",
            &format!("locks/job?session={session}&wait=1m"),
            "",
            "the maximum is 30s",
        ),
        (
            "POST",
            "consistent",
            r#"[{"key": "a", "action": "count"}]"#,
            "unknown action \"count\"",
        ),
        (
            "POST",
            "consistent",
            r#"[{"key": "a", "action": "put", "session": "s"}]"#,
            "does not take \"session\"",
        ),
        (
            "POST",
            "consistent",
            r#"[{"key": "a", "action": "acquire", "cas": "0"}]"#,
            "does not take \"cas\"",
        ),
        (
            "POST",
            "consistent",
            r#"[{"key": "", "action": "put"}]"#,
            "must be between 1 and 8192",
        ),
        (
            "POST",
            "consistent",
            &json!(vec![json!({"key": "a", "action": "put"}); 65]).to_string(),
            "65 edits",
        ),
        (
            "PUT",
            "consistent/a",
            &"x".repeat(600_000),
            "has 600000 bytes",
        ),
    ] {
        let answer = alone.ask(method, path, body);
        assert!(
            answer.status == 400 && answer.body.contains(message),
            "{method} {path}: {answer:?}"
        );
    }
}

#[test]
fn a_renewal_reports_the_locks_of_its_session() {
    let folders = Folders::new();
    let a = Agent::voter(91, &folders);
    let session = a.open_session("lease=10m");
    let fence = a.ask("PUT", &format!("locks/job?session={session}"), "");
    let fence = fence.json()["fence"].clone();
    let renew = || a.ask("PUT", &format!("sessions/{session}?lock=job"), "");
    let locks = || {
        let mut request = Vec::new();
        RenewSession::new(&session).encode(1, &mut request);
        let mut client = a.client();
        client.send(&request);
        client.take(2)[1]["Locks"].clone()
    };
    assert_eq!(renew().header("x-thane-locks-checked"), Some("true"));
    assert_eq!(locks(), json!({ "locks/job": fence }));

    a.change("DELETE", "consistent/locks/job", "");
    assert_eq!(renew().error(), (409, "conflict", ""));
    assert_eq!(locks(), json!({}));
}

#[test]
fn requests_that_wait_for_something_else_hold_up_no_write() {
    let folders = Folders::new();
    let a = Agent::voter(92, &folders);
    let [holder, waiter] = [(); 2].map(|()| a.open_session("lease=10m"));
    let lock = |query: &str| format!("PUT /v1/thane/locks/job?{query}");
    let address = a.http_address();
    let taken = a.ask("PUT", &format!("locks/job?session={holder}"), "");
    assert_eq!(taken.status, 200);

    let stream = "Accept: text/event-stream\r\n";
    let mut upload = TcpStream::connect(&address).unwrap();
    let head = "PUT /v1/thane/consistent/key HTTP/1.0\r\nContent-Length: 4\r\n";
    write!(upload, "{head}Host: {address}\r\n\r\nsl").unwrap();
    let _waiting = [
        send(
            &address,
            &lock(&format!("session={waiter}&wait=30s")),
            "",
            b"",
        ),
        send(&address, &lock("wait=1m"), stream, b""),
    ];
    wait_until("two waiters", || {
        a.get("locks/job")["waiters"].as_array().map(Vec::len) == Some(2)
    });
    assert_eq!(a.ask("PUT", "consistent/key", "fast").status, 200);

    // Had the slow client kept its place until that expired, it would now be refused.
    upload.write_all(b"ow").unwrap();
    assert_eq!(Response::read(&mut BufReader::new(upload)).status, 200);
    assert_eq!(a.ask("GET", "consistent/key?raw", "").body, "slow");
}

#[test]
fn only_one_of_several_concurrent_deletions_reports_the_key() {
    let folders = Folders::new();
    let a = Agent::voter(93, &folders);
    let address = a.http_address();
    for space in ["kv", "consistent"] {
        for _ in 0..20 {
            a.ask("PUT", &format!("{space}/job"), "1");
            let request = format!("DELETE /v1/thane/{space}/job");
            let streams = [(); 4].map(|()| send(&address, &request, "", b""));
            let responses = streams.map(|stream| Response::read(&mut BufReader::new(stream)));
            let has_won = |it: &&Response| it.header("x-thane-deleted") == Some("true");
            assert_eq!(responses.iter().filter(has_won).count(), 1, "{space}");
        }
    }
}
