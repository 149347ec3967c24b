use serde_json::json;

use super::*;
use crate::testing::Agent;

async fn set(agent: &Agent, target: &str, value: &'static str) {
    let answer = agent.put(target, value).await;
    assert_eq!(
        (answer.status, &*answer.text),
        (StatusCode::OK, "true"),
        "{target}"
    );
}

#[tokio::test]
async fn flags_belong_to_the_value_with_which_they_came() {
    let agent = Agent::start().await;
    let store = agent.api.node().kv();
    let flags = async |target: &str| {
        agent
            .get(target)
            .await
            .json()
            .as_array()
            .unwrap()
            .iter()
            .map(|pair| pair["Flags"].clone())
            .collect::<Vec<_>>()
    };
    set(&agent, "/v1/kv/d/a?flags=18446744073709551615", "one").await;
    set(&agent, "/v1/kv/d/b", "one").await;
    assert_eq!(
        store.get("d/a").unwrap().value.bytes().unwrap(),
        "one",
        "other clients see the plain value"
    );
    assert_eq!(
        flags("/v1/kv/d/?recurse").await,
        [json!(u64::MAX), json!(0)]
    );
    assert_eq!(
        agent.get("/v1/kv/?keys").await.json(),
        json!(["d/a", "d/b"])
    );

    // Other clients are unaware of flags.
    store.put("d/a", "two").await.unwrap();
    assert_eq!(flags("/v1/kv/d/a").await, [json!(0)]);

    set(&agent, "/v1/kv/d/a?flags=7", "three").await;
    set(&agent, "/v1/kv/d/a", "three").await;
    assert_eq!(flags("/v1/kv/d/a").await, [json!(0)]);
    set(&agent, "/v1/kv/d/a?flags=7", "three").await;
    agent.ask("DELETE", "/v1/kv/d?recurse", "").await;
    assert_eq!(store.list("").count(), 0, "nothing is left behind");
    assert_eq!(agent.put("/v1/kv/.consul-flags/a", "1").await.status, 400);
}

#[tokio::test]
async fn types_of_the_store_are_read_and_not_written() {
    let agent = Agent::start().await;
    let store = agent.api.node().kv();
    store.count("visits", -3).await.unwrap();
    store.insert("set", "b").await.unwrap();
    store.insert("set", "a").await.unwrap();
    store.put_field("map", "x", "1").await.unwrap();
    for (key, value) in [
        ("visits", json!(-3)),
        ("set", json!(["a", "b"])),
        ("map", json!({"x": "1"})),
    ] {
        assert_eq!(agent.get(&format!("/v1/kv/{key}?raw")).await.json(), value);
        let refused = agent.put(&format!("/v1/kv/{key}"), "1").await;
        assert_eq!(refused.status, 409);
        assert!(refused.text.contains("thane kv"), "{}", refused.text);
    }
}

#[tokio::test]
async fn locks_are_refused_with_a_sentence() {
    let agent = Agent::start().await;
    let requests = [
        ("PUT", "/v1/session/create"),
        (
            "PUT",
            "/v1/session/renew/adf4238a-882b-9ddc-4a9d-5b6758e4159e",
        ),
        (
            "PUT",
            "/v1/kv/service/demo/leader?acquire=adf4238a-882b-9ddc-4a9d-5b6758e4159e",
        ),
        (
            "PUT",
            "/v1/kv/service/demo/leader?release=adf4238a-882b-9ddc-4a9d-5b6758e4159e",
        ),
        ("PUT", "/v1/kv/service/demo/initialize?cas=0"),
        ("DELETE", "/v1/kv/service/demo/leader?cas=12"),
        ("PUT", "/v1/txn"),
    ];
    for (method, target) in requests {
        let answer = agent.ask(method, target, "pg1").await;
        assert_eq!(
            (answer.status.as_u16(), &*answer.text),
            (501, NO_LOCKS),
            "{target}"
        );
    }
    assert_eq!(
        agent.get("/v1/kv/service/demo/?recurse=1").await.status,
        404,
        "nothing was written"
    );
}

#[tokio::test]
async fn a_client_waits_for_a_key_until_it_changes() {
    let agent = Agent::start().await;
    let missing = agent.get("/v1/kv/d/a").await;
    assert_eq!(
        (missing.status, &*missing.text),
        (StatusCode::NOT_FOUND, "")
    );
    for (target, status) in [
        ("/v1/kv/d/a?raw", 200),
        ("/v1/kv/d/?recurse", 200),
        ("/v1/kv/d/?keys", 200),
    ] {
        let before = agent.get(target).await;
        let target = format!("{target}&index={}&wait=1m", before.index());
        let after = agent
            .get_after(&target, set(&agent, "/v1/kv/d/a", "1"))
            .await;
        assert!(
            after.status == status && after.index() > before.index(),
            "{target}: {after:?}"
        );

        let target = target.replace(&before.index().to_string(), &after.index().to_string());
        let gone = agent.get_after(&target, async {
            agent.ask("DELETE", "/v1/kv/d/a", "").await;
        });
        let gone = gone.await;
        assert!(
            gone.status == 404 && gone.index() > after.index(),
            "{target}: {gone:?}"
        );
        let plain = agent.get(target.split('&').next().unwrap()).await;
        assert_eq!(plain.index(), gone.index(), "an index never decreases");
    }
}

#[tokio::test]
async fn only_a_change_of_the_answer_wakes_a_client() {
    let agent = Agent::start().await;
    set(&agent, "/v1/kv/a", "1").await;
    let pair = agent.get("/v1/kv/a").await;
    // Some clients block on the index of the pair.
    let modified = pair.json()[0]["ModifyIndex"].as_u64().unwrap();
    for index in [pair.index(), modified] {
        let target = format!("/v1/kv/a?index={index}&wait=300ms");
        let same = agent.get_after(&target, async {
            set(&agent, "/v1/kv/a", "1").await;
            set(&agent, "/v1/kv/ab", "1").await;
            set(&agent, "/v1/kv/b", "1").await;
        });
        assert_eq!(same.await.index(), index);
    }
}

#[tokio::test]
async fn more_clients_can_wait_than_the_store_has_watches() {
    let agent = Agent::start().await;
    let store = agent.api.node().kv();
    let places: Vec<_> = (0..=limits::WATCHES_MAX)
        .map(|number| {
            agent
                .api
                .keys()
                .waiting
                .watch(&store, &number.to_string())
                .unwrap()
        })
        .collect();
    assert_eq!(store.status().await.unwrap().watches, 1);
    drop(places);
    let answer = agent.get_after("/v1/kv/a?index=1&wait=1m", set(&agent, "/v1/kv/a", "1"));
    assert_eq!(answer.await.status, 200);
}

#[tokio::test]
async fn oversized_requests_are_rejected() {
    let agent = Agent::start().await;
    let largest = agent
        .ask("PUT", "/v1/kv/a", vec![b'x'; VALUE_BYTES_MAX])
        .await;
    let larger = agent
        .ask("PUT", "/v1/kv/b", vec![b'x'; VALUE_BYTES_MAX + 1])
        .await;
    assert_eq!(
        (largest.status.as_u16(), larger.status.as_u16()),
        (200, 413)
    );
    let long = format!("/v1/kv/{}", "k".repeat(limits::KEY_BYTES_MAX + 1));
    assert_eq!(agent.put(&long, "1").await.status, 400);
    assert_eq!(agent.put("/v1/kv/a%0Ab", "1").await.status, 400);
}

#[tokio::test]
async fn writing_the_same_value_wakes_no_blocking_query() {
    let agent = Agent::start().await;
    set(&agent, "/v1/kv/d/a?flags=7", "blue").await;
    for query in ["d/a?", "d/a?raw&", "d/?recurse&", "d/?keys&"] {
        let index = agent.get(&format!("/v1/kv/{query}")).await.index();
        let target = format!("/v1/kv/{query}index={index}&wait=200ms");
        let began = tokio::time::Instant::now();
        let (answer, ()) = tokio::join!(
            agent.get(&target),
            set(&agent, "/v1/kv/d/a?flags=7", "blue")
        );
        assert_eq!(answer.index(), index, "{query}");
        assert!(began.elapsed().as_millis() >= 200, "{query}");
        assert_eq!(
            agent.get(&format!("/v1/kv/{query}")).await.index(),
            index,
            "{query}"
        );
    }
}

#[tokio::test]
async fn keys_takes_precedence_over_recurse() {
    let agent = Agent::start().await;
    set(&agent, "/v1/kv/app/color", "blue").await;
    set(&agent, "/v1/kv/motd", "hello").await;
    let names = agent
        .get("/v1/kv/?recurse=True&keys=True&separator=%2F")
        .await
        .json();
    assert_eq!(names, json!(["app/", "motd"]));
}
