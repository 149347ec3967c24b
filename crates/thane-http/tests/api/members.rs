//! Requests that one agent forwards to another.

use std::time::{Duration, Instant};

use crate::replay::agent::Agent;
use crate::replay::client::{Request, ask};
use serde_json::{Value, json};
use thane_test_support::{ensure, wait_for_async};

async fn pair() -> (Agent, Agent) {
    let a = Agent::start("a").await;
    let b = Agent::start("b").await;
    a.node.join(b.node.local_addr()).await.unwrap();
    (a, b)
}

async fn put(agent: &Agent, path: &str, body: &Value) -> (u16, String) {
    let answer = ask(agent.http, &Request::put(path, &body.to_string())).await;
    (answer.status, answer.text())
}

/// Waits until an agent returns this response.
async fn until(agent: &Agent, path: &str, what: impl Fn(&Value) -> bool) {
    wait_for_async(path, async || {
        let answer = ask(agent.http, &Request::get(path)).await.json();
        ensure!(what(&answer), "{answer}");
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn only_a_service_that_allows_it_gets_new_tags_from_elsewhere() {
    let (a, b) = pair().await;
    for (id, allows) in [("open", true), ("closed", false)] {
        let service =
            json!({ "Name": id, "Port": 5432, "Tags": ["replica"], "EnableTagOverride": allows });
        assert_eq!(put(&b, "/v1/agent/service/register", &service).await.0, 200);
        until(&a, &format!("/v1/catalog/service/{id}"), |body| {
            body[0]["ServiceTags"][0] == "replica"
        })
        .await;
    }
    let tags = |id: &str| {
        let service = json!({ "ID": id, "Service": id, "Port": 5432, "Tags": ["primary"] });
        json!({ "Node": "b", "Address": "127.0.0.1", "Service": service })
    };
    assert_eq!(
        put(&a, "/v1/catalog/register", &tags("open")).await,
        (200, "true".to_owned())
    );
    let own = ask(b.http, &Request::get("/v1/agent/service/open"))
        .await
        .json();
    assert_eq!(own["Tags"], json!(["primary"]));
    until(&a, "/v1/catalog/service/open", |body| {
        body[0]["ServiceTags"][0] == "primary"
    })
    .await;
    let (status, text) = put(&a, "/v1/catalog/register", &tags("closed")).await;
    assert_eq!(
        (status, text.contains("EnableTagOverride")),
        (403, true),
        "{text}"
    );
    assert_eq!(put(&a, "/v1/catalog/register", &tags("none")).await.0, 404);
    for (id, status) in [("", 403), ("open", 403), ("none", 200)] {
        let deregistration = json!({ "Node": "b", "ServiceID": id });
        assert_eq!(
            put(&a, "/v1/catalog/deregister", &deregistration).await.0,
            status,
            "{id}"
        );
    }
}

#[tokio::test]
async fn any_agent_changes_an_external_service() {
    let (a, b) = pair().await;
    let mail = |port: u16| json!({ "Node": "ext", "Address": "10.9.9.9", "Service": { "Service": "mail", "Port": port } });
    assert_eq!(put(&a, "/v1/catalog/register", &mail(25)).await.0, 200);
    until(&b, "/v1/catalog/service/mail", |body| {
        body[0]["ServicePort"] == 25
    })
    .await;
    assert_eq!(put(&b, "/v1/catalog/register", &mail(26)).await.0, 200);
    let found = ask(b.http, &Request::get("/v1/catalog/service/mail"))
        .await
        .json();
    assert_eq!(
        (found.as_array().unwrap().len(), &found[0]["ServicePort"]),
        (1, &json!(26))
    );
    until(&a, "/v1/catalog/service/mail", |found| {
        found[0]["ServicePort"] == 26
    })
    .await;
    let mut nested = mail(27);
    nested["Service"]["Check"] = json!({ "TTL": "1s", "Status": "critical" });
    assert_eq!(put(&b, "/v1/catalog/register", &nested).await.0, 400);
    for misplaced in [json!({ "Node": "ext", "ID": "mail" }), mail(26)] {
        assert_eq!(
            put(&b, "/v1/catalog/deregister", &misplaced).await.0,
            400,
            "{misplaced}"
        );
    }
    let from_go =
        json!({ "Node": "EXT", "Address": "", "Datacenter": "", "ServiceID": "", "CheckID": "" });
    assert_eq!(put(&b, "/v1/catalog/deregister", &from_go).await.0, 200);
    until(&b, "/v1/catalog/nodes", |body| {
        body.as_array().unwrap().len() == 2
    })
    .await;
}

#[tokio::test]
async fn agents_give_indexes_that_the_others_understand() {
    let (a, b) = pair().await;
    assert_eq!(
        put(&a, "/v1/agent/service/register", &json!({ "Name": "web" }))
            .await
            .0,
        200
    );
    until(&b, "/v1/health/service/web", |body| {
        body.as_array().unwrap().len() == 1
    })
    .await;
    let mut index = "0".to_owned();
    for (agent, waits) in [(&a, false), (&b, true), (&a, true)] {
        let begun = Instant::now();
        let target = format!("/v1/health/service/web?index={index}&wait=300ms");
        let answer = ask(agent.http, &Request::get(&target)).await;
        assert_eq!(
            begun.elapsed() >= Duration::from_millis(300),
            waits,
            "{}",
            answer.text()
        );
        let next = &answer.headers["x-consul-index"];
        assert!(next.parse::<u64>().unwrap() >= index.parse::<u64>().unwrap());
        index.clone_from(next);
    }
}
