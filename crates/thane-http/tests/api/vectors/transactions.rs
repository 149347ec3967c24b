//! The parts of `/v1/txn` that the recorded Consul version does not support, or that are too large
//! to record.

use serde_json::{Value, json};

use crate::replay::agent::Agent;
use crate::replay::client::{Answer, Request, ask};

fn operation(verb: &str, key: &str) -> Value {
    json!({"KV": {"Verb": verb, "Key": key, "Value": "MQ=="}})
}

async fn transact(
    agent: &Agent,
    query: &str,
    operations: impl IntoIterator<Item = Value>,
) -> Answer {
    let body = Value::from_iter(operations).to_string();
    ask(agent.http, &Request::put(&format!("/v1/txn{query}"), &body)).await
}

/// The key and the value of each result.
fn results(answer: &Answer) -> Value {
    assert_eq!(answer.status, 200, "{}", answer.text());
    let pair = |result: &Value| json!([result["KV"]["Key"], result["KV"]["Value"]]);
    answer.json()["Results"]
        .as_array()
        .unwrap()
        .iter()
        .map(pair)
        .collect()
}

#[tokio::test]
async fn get_or_empty_returns_a_pair_for_a_missing_key() {
    let agent = Agent::start_with_voter("a").await;
    let get = |key| operation("get-or-empty", key);
    let written = transact(
        &agent,
        "",
        [get("a"), operation("set", "a"), get("a"), get("b")],
    )
    .await;
    assert_eq!(
        results(&written),
        json!([["a", null], ["a", null], ["a", "MQ=="], ["b", null]])
    );
    let read = transact(&agent, "", [get("b"), get("a")]).await;
    assert_eq!(results(&read), json!([["b", null], ["a", "MQ=="]]));
    let index = |at: usize| {
        read.json()["Results"][at]["KV"]["ModifyIndex"]
            .as_u64()
            .unwrap()
    };
    assert!(
        index(0) == 0 && (1..10_u64.pow(14)).contains(&index(1)),
        "{}",
        read.text()
    );
}

#[tokio::test]
async fn a_check_returns_its_pair_without_the_value() {
    let agent = Agent::start_with_voter("a").await;
    let index =
        transact(&agent, "", [operation("set", "a")]).await.json()["Results"][0]["KV"]["ModifyIndex"].take();
    let check = |key| json!({"KV": {"Verb": "check-index", "Key": key, "Index": index}});
    let read = transact(&agent, "", [check("a"), operation("check-not-exists", "b")]).await;
    assert_eq!(results(&read), json!([["a", null]]));
    assert_eq!(
        results(&transact(&agent, "", [check("a"), operation("delete", "a")]).await),
        json!([["a", null]])
    );
    let refused = transact(&agent, "", [operation("set", "b"), check("a")]).await;
    assert_eq!(
        refused.json()["Errors"],
        json!([{"OpIndex": 1, "What": "key \"a\" doesn't exist"}])
    );
}

#[tokio::test]
async fn a_transaction_has_up_to_128_operations() {
    let agent = Agent::start_with_voter("a").await;
    let sets = |count| (0..count).map(|key| operation("set", &format!("{key}")));
    assert_eq!(transact(&agent, "", sets(129)).await.status, 413);
    let refused = transact(&agent, "", sets(127).chain([operation("get", "none")])).await;
    assert_eq!(
        (refused.status, &refused.json()["Errors"][0]["OpIndex"]),
        (409, &json!(127))
    );
    assert_eq!(
        results(&transact(&agent, "", [operation("get-tree", "")]).await),
        json!([])
    );
    assert_eq!(
        results(&transact(&agent, "", sets(128)).await)
            .as_array()
            .unwrap()
            .len(),
        128
    );
}

#[tokio::test]
async fn a_transaction_whose_results_are_too_large_changes_nothing() {
    let agent = Agent::start_with_voter("a").await;
    for key in 0..2 {
        let put = Request::put(&format!("/v1/kv/tree/{key}"), &"x".repeat(500_000));
        assert_eq!(ask(agent.http, &put).await.status, 200);
    }
    let reads = vec![operation("get-tree", "tree/"); 100];
    assert_eq!(transact(&agent, "", reads.clone()).await.status, 413);
    assert_eq!(
        transact(&agent, "", reads.into_iter().chain([operation("set", "a")]))
            .await
            .status,
        413
    );
    assert_eq!(ask(agent.http, &Request::get("/v1/kv/a")).await.status, 404);
}

#[tokio::test]
async fn a_stale_read_needs_no_leader() {
    let mut agent = Agent::start_with_voter("a").await;
    assert_eq!(
        transact(&agent, "", [operation("set", "a")]).await.status,
        200
    );
    agent.stop_voter().await;
    assert_eq!(
        results(&transact(&agent, "?stale", [operation("get", "a")]).await),
        json!([["a", "MQ=="]])
    );
}

#[tokio::test]
async fn a_request_is_decoded_as_go_decodes_it() {
    let agent = Agent::start_with_voter("a").await;
    let sloppy =
        json!({"kv": {"verb": "set", "KEY": "Up", "value": "MQ==", "Flags": null}, "Node": null});
    let written = transact(&agent, "", [sloppy, operation("get", "Up")]).await;
    assert_eq!(results(&written), json!([["Up", null], ["Up", "MQ=="]]));
    assert_eq!(
        results(&ask(agent.http, &Request::put("/v1/txn", "null")).await),
        json!([])
    );
    assert_eq!(
        transact(&agent, "", [operation("set", "")]).await.json()["Errors"][0]["What"],
        "Must provide key"
    );
}
