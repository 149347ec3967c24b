//! The listener that records which events an agent handles.

use super::{Shared, items::number};
use crate::agents::Agent;
use anyhow::{Context as _, Result};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::Value;
use std::{sync::Arc, time::Duration};
use thane_wire::rpc::{Incoming, Record, Request};
use tokio::time::{Instant, sleep};

/// The pause after an error. It is shorter than any agent's life.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

pub(super) async fn listen(shared: Arc<Shared>, agent: Agent) {
    loop {
        // Every connection ends with an error, usually because the agent has stopped.
        follow(&shared, &agent).await.ok();
        shared.records().listening.remove(&agent.number);
        sleep(RECONNECT_PAUSE).await;
    }
}

async fn follow(shared: &Shared, agent: &Agent) -> Result<()> {
    let mut link = agent.link().await?;
    let stream = Request::Stream {
        filter: format!("user:{}", shared.prefix),
        immediate: true,
    };
    link.ask(&stream).await?;
    // A restarted agent catches up on events before any client can subscribe.
    for item in recent(agent, &shared.prefix).await? {
        shared.records().handled.insert((item, agent.number));
    }
    loop {
        if let Incoming::Record {
            record: Record::User(event),
            ..
        } = link.next().await?
        {
            let item = number(&event.payload.unwrap_or_default())?;
            shared.records().hear(item, agent.number, Instant::now());
        }
    }
}

async fn recent(agent: &Agent, name: &str) -> Result<Vec<usize>> {
    let path = format!("/v1/event/list?name={name}");
    let response = agent.http().await?.get(&path).await?;
    let events: Vec<Value> = serde_json::from_str(response.text()?)?;
    let item = |event: &Value| {
        let payload = event["Payload"].as_str();
        number(&STANDARD.decode(payload.context("an event has no payload")?)?)
    };
    events.iter().map(item).collect()
}
