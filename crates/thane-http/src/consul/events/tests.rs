use serde_json::json;
use thane::Event;
use thane::services::Service;

use super::*;
use crate::testing::Agent;

/// Waits for a list with this many events.
async fn listed(agent: &Agent, count: usize) -> serde_json::Value {
    let mut index = 0;
    loop {
        let answer = agent
            .get(&format!("/v1/event/list?index={index}&wait=10s"))
            .await;
        let list = answer.json();
        if list.as_array().unwrap().len() >= count {
            return list;
        }
        assert_ne!(answer.index(), index, "{list}");
        index = answer.index();
    }
}

#[tokio::test]
async fn remote_events_are_listed_and_local_events_reach_other_members() {
    let agent = Agent::start().await;
    let mut events = agent.api.node().events();
    agent
        .api
        .node()
        .user_event("deploy", "v41", Coalesce::Yes)
        .await
        .unwrap();
    let fired = agent.put("/v1/event/fire/deploy", "v42").await.json();
    let list = listed(&agent, 2).await;
    assert_eq!(list[0]["Payload"], json!("djQx"));
    assert_eq!(list[1], fired, "every member reports the same ID");

    let mut seen = Vec::new();
    while seen.len() < 2 {
        if let Some(Event::User(event)) = events.next().await {
            seen.push((event.name.to_string(), event.payload));
        }
    }
    assert_eq!(
        seen,
        [
            ("deploy".to_owned(), "v41".into()),
            ("deploy".to_owned(), "v42".into())
        ]
    );
}

#[tokio::test]
async fn a_client_waits_for_events_with_a_name() {
    let agent = Agent::start().await;
    let before = agent.get("/v1/event/list?name=deploy").await;
    assert_eq!(before.json(), json!([]));
    let target = format!(
        "/v1/event/list?name=deploy&index={}&wait=1m",
        before.index()
    );
    let after = agent.get_after(&target, async {
        agent.put("/v1/event/fire/other", "").await;
        agent.put("/v1/event/fire/deploy", "").await;
    });
    let after = after.await;
    assert_eq!(
        (
            after.json()[0]["Name"].clone(),
            after.json()[0]["Payload"].clone()
        ),
        (json!("deploy"), json!(null))
    );
    assert!(after.index() > before.index());
}

#[tokio::test]
async fn an_unknown_index_does_not_block_for_long() {
    let agent = Agent::start().await;
    agent.put("/v1/event/fire/deploy", "v1").await;
    listed(&agent, 1).await;
    let list = agent
        .get_after("/v1/event/list?index=902735711485454&wait=1m", async {})
        .await;
    assert_eq!(list.json()[0]["Name"], "deploy");
    assert_eq!(list.index(), agent.get("/v1/event/list").await.index());
}

#[tokio::test]
async fn only_members_that_are_meant_see_an_event() {
    let agent = Agent::start().await;
    let tags = vec!["v1".to_owned()];
    agent
        .register(Service {
            id: "1".into(),
            name: "web".into(),
            tags,
            ..Service::default()
        })
        .await;
    let cases = [
        ("node=b", false),
        ("node=^a$", true),
        ("node=^%5Cw%7B3,20%7D$", false),
        ("service=db", false),
        ("service=web&tag=v2", false),
        ("node=a&service=web&tag=v1", true),
    ];
    let mut events = agent.api.node().events();
    for (target, _) in cases {
        let fired = agent
            .put(&format!("/v1/event/fire/deploy?{target}"), "v1")
            .await;
        assert_eq!(fired.json()["Name"], "deploy", "{}", fired.text);
    }
    let node = agent.api.node();
    for (target, is_meant) in cases {
        let event = loop {
            if let Some(Event::User(event)) = events.next().await {
                break event;
            }
        };
        assert_ne!(
            &*event.name, "deploy",
            "a member without this API must not treat the event as meant for it"
        );
        let told = event_for("a", node.services().catalog(), event);
        let told = told.map(|event| (event.name.to_string(), event.payload));
        assert_eq!(
            told,
            is_meant.then(|| ("deploy".to_owned(), "v1".into())),
            "{target}"
        );
    }
    assert_eq!(listed(&agent, 2).await.as_array().unwrap().len(), 2);
}

#[tokio::test]
async fn a_wrong_event_is_refused() {
    let agent = Agent::start().await;
    for (target, status) in [("", 400), ("a?node=(", 400), ("a?tag=v1", 400)] {
        assert_eq!(
            agent
                .put(&format!("/v1/event/fire/{target}"), "")
                .await
                .status,
            status,
            "{target}"
        );
    }
    assert_eq!(
        agent
            .ask("PUT", "/v1/event/fire/a", vec![b'x'; 10_000])
            .await
            .status,
        413
    );
}
