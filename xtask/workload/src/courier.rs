//! Sends a write that its client may give up on, and finds out whether the agent has received it.
//!
//! An agent orders only the writes that it has received. A request that is still in a socket, for
//! example because the agent is paused, may be overtaken by any other.

use crate::{
    agents::{Agent, Receipt, Stream},
    client::TIMEOUT,
    history::{Delivery, Entrance, Recorder},
    http::LOCAL_HOST,
    link::Link,
};
use anyhow::{Result, ensure};
use std::time::Duration;
use thane_sim::SimRng;
use thane_wire::rpc::{ConsistentEdit, WriteConsistentKeys};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{sleep, timeout},
};

/// The size of a large value. It is above the 4 KiB that an agent always reads immediately, and
/// fits into a socket's buffer.
pub(super) const LARGE_BYTES: usize = 20_000;
/// The time after which a patient client gives up. An overloaded agent may hold a write for 30 s.
pub(super) const PATIENT: Duration = Duration::from_secs(35);
/// The time after which an impatient client gives up, counted from when the agent was seen to read
/// its request. Even a busy agent has given the request its place by then.
const IMPATIENT: Duration = Duration::from_secs(1);
/// The interval at which the socket tables are read. That is expensive, and most responses arrive
/// sooner.
const RECEIPT_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Clone)]
pub(super) enum Request {
    /// A PUT to Consul's API.
    Consul {
        path: String,
        body: String,
    },
    Rpc(WriteConsistentKeys),
}

impl Request {
    pub(super) fn put(entrance: Entrance, key: String, value: String) -> Self {
        match entrance {
            Entrance::Consul => Self::Consul {
                path: format!("/v1/kv/{key}"),
                body: value,
            },
            Entrance::Rpc => {
                let edit = ConsistentEdit {
                    key,
                    action: "put".to_owned(),
                    value: value.into(),
                    ..Default::default()
                };
                Self::Rpc(WriteConsistentKeys { edits: vec![edit] })
            }
        }
    }
}

/// Sends requests to one agent, each on a new connection.
#[derive(Debug)]
pub(super) struct Courier {
    agent: Agent,
    recorder: Recorder,
    rng: SimRng,
    /// A planted bug: a request that is given up takes effect after the next patient one.
    is_reordering: bool,
    withheld: Vec<Request>,
}

impl Courier {
    pub(super) fn new(agent: Agent, recorder: Recorder, rng: SimRng) -> Self {
        Self {
            agent,
            recorder,
            rng,
            is_reordering: false,
            withheld: Vec::new(),
        }
    }

    pub(super) fn plant_reordering(&mut self) {
        self.is_reordering = true;
    }

    /// The agent's latest process.
    pub(super) fn process(&self) -> Option<u32> {
        self.agent.process()
    }

    pub(super) async fn send_impatiently(&mut self, request: Request) -> Delivery {
        if !self.is_reordering {
            return self.deliver(&request, IMPATIENT).await;
        }
        self.withheld.push(request);
        let now = self.recorder.now();
        Delivery {
            process: self.process(),
            called: now,
            received: Some(now),
            has_succeeded: false,
        }
    }

    pub(super) async fn send_patiently(&mut self, request: Request) -> Delivery {
        let delivery = self.deliver(&request, PATIENT).await;
        for request in std::mem::take(&mut self.withheld) {
            self.deliver(&request, PATIENT).await;
        }
        delivery
    }

    async fn deliver(&mut self, request: &Request, patience: Duration) -> Delivery {
        let process = self.process();
        let called = self.recorder.now();
        let outcome = self.exchange(request, process, patience).await;
        Delivery {
            process: process.filter(|_| self.process() == process),
            called,
            received: outcome.is_some().then(|| self.recorder.now()),
            has_succeeded: outcome == Some(true),
        }
    }

    /// Returns whether the request has succeeded, or `None` if it may not have reached the agent.
    async fn exchange(
        &mut self,
        request: &Request,
        process: Option<u32>,
        patience: Duration,
    ) -> Option<bool> {
        let sent = timeout(TIMEOUT, Pending::send(&self.agent, request)).await;
        let (pending, bytes) = sent.ok()?.ok()?;
        let receipt = process.and_then(|process| pending.stream().receipt(bytes, process).ok());
        let give_up = async {
            timeout(TIMEOUT, wait_for(receipt?)).await.ok()?;
            sleep(patience).await;
            Some(false)
        };
        let mut response = Box::pin(pending.response());
        let outcome = tokio::select! {
            biased;
            has_succeeded = &mut response => return has_succeeded.ok(),
            outcome = give_up => outcome,
        };

        // An agent may drop a write whose connection is closed. Behind a proxy, it stays open.
        if self.rng.chance(0.5) {
            tokio::spawn(timeout(PATIENT, response));
        }
        outcome
    }
}

async fn wait_for(has_reached: Receipt) {
    loop {
        sleep(RECEIPT_INTERVAL).await;
        if has_reached() {
            return;
        }
    }
}

/// A connection with one request that has no response yet.
#[derive(Debug)]
enum Pending {
    Consul(Box<dyn Stream>),
    Rpc(Box<Link>),
}

impl Pending {
    /// Also returns the request's size in bytes.
    async fn send(agent: &Agent, request: &Request) -> Result<(Self, usize)> {
        let token = agent.token();
        Ok(match request {
            // An HTTP library would not reveal when it has written the last byte.
            Request::Consul { path, body } => {
                let text = format!(
                    "PUT {path} HTTP/1.1\r\nhost: {LOCAL_HOST}\r\nx-consul-token: {token}\r\n\
                     connection: close\r\ncontent-length: {}\r\n\r\n{body}",
                    body.len()
                );
                let mut stream = agent.dial(Entrance::Consul).await?;
                stream.write_all(text.as_bytes()).await?;
                (Self::Consul(stream), text.len())
            }
            Request::Rpc(write) => {
                let mut link = agent.link().await?;
                let bytes = link.send(write).await?;
                (Self::Rpc(Box::new(link)), bytes)
            }
        })
    }

    fn stream(&self) -> &dyn Stream {
        match self {
            Self::Consul(stream) => &**stream,
            Self::Rpc(link) => &*link.stream,
        }
    }

    /// Returns whether the response reports success. Fails if the agent has sent none.
    async fn response(self) -> Result<bool> {
        match self {
            Self::Consul(mut stream) => {
                let mut text = String::new();
                stream.read_to_string(&mut text).await?;
                ensure!(!text.is_empty(), "the agent closed the connection");
                // Consul's API rejects a lock operation with status 200 and the body `false`.
                let is_rejected = text.trim_end().ends_with("false");
                Ok(text.starts_with("HTTP/1.1 200") && !is_rejected)
            }
            Self::Rpc(mut link) => Ok(link.response().await?.error.is_empty()),
        }
    }
}
