//! Watches, locks and subscriptions that last as long as a request.

use super::*;
use crate::voters::Folders;

#[test]
fn a_watch_that_reconnects_is_told_that_a_full_listing_follows() {
    let folders = Folders::new();
    let a = Agent::voter(140, &folders);
    for space in ["kv", "consistent"] {
        assert!(a.ask("PUT", &format!("{space}/c/kept"), "1").status < 300);
        for path in [
            format!("{space}?prefix=c/&only-changes"),
            format!("{space}/c/kept"),
        ] {
            let mut resumed = a.stream(&path, "Last-Event-ID: seen\r\n");
            assert_eq!(resumed.next(), Some(json!({"again": true})), "{path}");
            assert_eq!(resumed.next().unwrap()["key"], "c/kept");
            assert_eq!(resumed.next(), Some(json!({"complete": true})));
        }
        assert_eq!(
            a.stream(space, "").next().unwrap()["key"],
            "c/kept",
            "a new watch has no marker"
        );
    }
}

#[test]
fn consistent_keys_are_watched_by_prefix_and_by_name() {
    let folders = Folders::new();
    let a = Agent::voter(141, &folders);
    let mut all = a.stream("consistent?prefix=c/", "");
    let mut one = a.stream("consistent/c/a", "");
    assert_eq!(
        [all.next(), one.next()],
        [(); 2].map(|()| Some(json!({"complete": true})))
    );
    a.ask("PUT", "consistent/other", "0").json();
    a.ask("PUT", "consistent/c/ab", "1").json();
    assert_eq!(all.next().unwrap()["key"], "c/ab");
    let version = a.ask("PUT", "consistent/c/a", "grün").json()["version"].clone();
    assert_eq!(
        one.next(),
        Some(json!({"key": "c/a", "value": "grün", "version": version}))
    );
    a.ask(
        "POST",
        "consistent",
        r#"[{"key": "c/", "action": "delete-tree"}]"#,
    )
    .json();
    assert_eq!(one.next(), Some(json!({"key": "c/a", "gone": true})));
    all.next_until(|event| *event == json!({"key": "c/ab", "gone": true}));
}

#[test]
fn a_request_holds_a_lock_until_it_is_closed_or_the_lock_is_lost() {
    let folders = Folders::new();
    let a = Agent::voter(142, &folders);
    let mut holders = a.stream("locks/job", "");
    let mut first = a.stream_of("PUT", "locks/job?lease=1m", "");
    let held = first.next().unwrap();
    assert_eq!(
        holders.next_until(|event| event["name"] == "job")["session"],
        held["session"]
    );
    let refused = a.ask_with(
        "PUT",
        "/v1/thane/locks/job",
        "Accept: text/event-stream\r\n",
        "",
    );
    assert_eq!(refused.error(), (409, "conflict", "lock-held"));

    // The wait is shorter than the lease, so only the disconnection can free the lock.
    drop(first);
    let mut second = a.stream_of("PUT", "locks/job?wait=20s", "");
    assert!(second.next().unwrap()["fence"].as_u64() > held["fence"].as_u64());
    a.change("DELETE", "consistent/locks/job", "");
    assert_eq!(second.next().unwrap()["lost"], true);
    assert_eq!(second.next(), None);
    holders.next_until(|event| *event == json!({"name": "job", "gone": true}));
}

#[test]
fn a_lost_quorum_ends_watches_and_held_locks_with_a_reason() {
    let folders = Folders::new();
    let mut a = Agent::voter(143, &folders);
    let b = Agent::with_http(
        144,
        &["-node=b", &format!("-join={}", a.address("Bind addr"))],
    );
    b.until_ok("GET", "consistent");
    let mut watch = b.stream("consistent?prefix=c/", "");
    let mut holder = b.stream_of("PUT", "locks/job?lease=4s", "");
    assert_eq!(
        (watch.next(), &holder.next().unwrap()["name"]),
        (Some(json!({"complete": true})), &json!("job"))
    );
    a.kill();
    assert_eq!(holder.next().unwrap()["lost"], true);
    assert!(
        watch.next().unwrap()["error"]
            .as_str()
            .unwrap()
            .contains("lost contact")
    );
    assert_eq!(watch.next(), None);
    assert_eq!(
        b.stream("consistent?prefix=c/&stale", "").next(),
        Some(json!({"complete": true}))
    );
    let missing = crate::support::commands::output_of(&b, &["kv", "get", "color"]);
    assert!(
        String::from_utf8_lossy(&missing.stderr).contains("Could not check the consistent keys"),
        "{missing:?}"
    );
}

#[test]
fn a_renewal_fails_once_the_sessions_lock_is_gone() {
    let folders = Folders::new();
    let a = Agent::voter(145, &folders);
    let session = a.open_session("lease=10m");
    let renewal = format!("sessions/{session}");
    let lock = format!("locks/job?session={session}");
    assert_eq!(a.ask("PUT", &format!("{renewal}?lock=job"), "").status, 409);
    a.ask("PUT", &lock, "").json();
    a.change("PUT", &renewal, "");
    a.change("PUT", &format!("{renewal}?lock=job"), "");
    a.change("DELETE", "consistent/locks/job", "");
    assert_eq!(a.ask("PUT", &renewal, "").error(), (409, "conflict", ""));
    assert_eq!(a.ask("DELETE", &lock, "").status, 409);
    a.change("PUT", &renewal, "");
}

#[test]
fn a_subscriber_waits_for_a_topic_and_misses_none_of_its_messages() {
    let a = Agent::with_http(146, &["-node=a"]);
    let accept = "Accept: text/event-stream\r\n";
    assert_eq!(
        a.ask_with("GET", "/v1/thane/topics/t/messages", accept, "")
            .status,
        404
    );
    let expired = a.ask_with("GET", "/v1/thane/topics/t/messages?wait=1ms", accept, "");
    assert!(
        expired.head.contains("text/event-stream; charset=utf-8") && expired.body.contains("error"),
        "{expired:?}"
    );

    let mut messages = a.stream("topics/t/messages?wait=1h", "");
    while messages.line().unwrap() != "id: oldest" {}
    let mut poll = a.send("GET", "/v1/thane/topics/t/messages?wait=30s", "", "");
    a.ask("POST", "topics/t/messages?order=sender", "café")
        .json();
    assert_eq!(messages.next().unwrap()["payload"]["text"], "café");
    let mut polled = String::new();
    poll.read_to_string(&mut polled).unwrap();
    assert!(polled.contains("café"), "{polled}");
}
