//! The state of the voters, as an operator sees it.

use crate::{
    agents::Agent,
    client::{Client, TIMEOUT},
    history::Entrance,
    name,
};
use anyhow::Result;
use std::sync::atomic::{AtomicU64, Ordering};
use thane_wire::rpc::{CreateTopic, OrderVoter, Publish, Request};
use tokio::time::timeout;

/// The number of voters at the start. They are the first agents.
pub const VOTERS: usize = 3;
/// The name of a totally ordered topic and of a key, which no check reads.
const BARRIER: &str = "barrier";

/// The state of the voters, according to one agent.
pub async fn status(agent: &Agent) -> Result<Vec<OrderVoter>> {
    timeout(2 * TIMEOUT, async { agent.link().await?.voters().await }).await?
}

/// The leader, if exactly these agents are voters and all of them have caught up.
pub fn leader_among(status: &[OrderVoter], agents: &[usize]) -> Option<usize> {
    let state = |agent: usize| {
        let voter = status
            .iter()
            .find(|voter| voter.member == name(agent) && (0..=2).contains(&voter.behind));
        voter.map(|voter| voter.state.as_str())
    };
    let followers = agents
        .iter()
        .filter(|agent| state(**agent) == Some("follows"))
        .count();
    let leader = agents
        .iter()
        .copied()
        .find(|agent| state(*agent) == Some("leads"));
    leader.filter(|_| status.len() == agents.len() && followers + 1 == agents.len())
}

/// Commits a write in each Raft group. Keys and totally ordered topics may be in separate ones.
pub async fn commit_in_every_group(agent: &Agent) -> Result<()> {
    // An agent may skip a write that changes nothing.
    static VALUE: AtomicU64 = AtomicU64::new(0);

    let mut link = agent.link().await?;
    let create = Request::from(CreateTopic {
        name: BARRIER.to_owned(),
        settings: [("order".to_owned(), "total".to_owned())].into(),
    });
    link.ask(&create).await?;
    let publish = Publish {
        topic: BARRIER.to_owned(),
        messages: vec![BARRIER.into()],
        key: Vec::new(),
    };
    link.ask(&Request::from(publish)).await?;

    let value = VALUE.fetch_add(1, Ordering::Relaxed);
    let mut client = Client::new(agent, Entrance::Rpc);
    client.write(BARRIER, Some(value), None).await.map(drop)
}
