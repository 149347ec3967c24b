//! Consul clients that release a lock and acquire it again with the same session, even if they have
//! given up on the release.
//!
//! Before each release, a rival session at another agent tries to take the lock.

use crate::{
    agents::Agent,
    courier::{Courier, LARGE_BYTES, PATIENT, Request},
    history::{Entrance, Recorder, Tenure},
};
use anyhow::{Context as _, Result, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::Method;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A session must outlast a round in which every request waits for as long as it may.
const TTL: &str = "120s";

/// How a client releases its lock.
#[derive(Debug, Clone, Copy)]
pub(super) enum Release {
    Alone,
    /// In one transaction with a large result.
    InTransaction,
}

#[derive(Debug)]
pub(super) struct SessionUser {
    pub(super) agent: Agent,
    pub(super) rival_agent: Agent,
    pub(super) release: Release,
    /// The prefix of this client's keys.
    pub(super) prefix: String,
    /// The time for which the lock is held in each round.
    pub(super) pause: Duration,
    pub(super) courier: Courier,
    pub(super) recorder: Recorder,
}

impl SessionUser {
    pub(super) async fn run(mut self) {
        // A failure leaves requests behind that may still take or free the lock, so the client
        // starts over with new sessions and a new lock.
        for attempt in 0_u64.. {
            let lock = format!("{}/{attempt}", self.prefix);
            if self.use_lock(&lock).await.is_err() {
                sleep(self.pause).await;
            }
        }
    }

    /// Returns when the lock has had two holders, or fails when its state is unknown.
    async fn use_lock(&mut self, lock: &str) -> Result<()> {
        // The order of writes is only promised within one process.
        let process = self.courier.process();
        let rival = Session::open(&self.rival_agent).await?;
        let owner = Session::open(&self.agent).await?;

        let mut is_release_in_doubt = false;
        loop {
            let acquire = Request::Consul {
                path: owner.path(lock, "acquire"),
                body: String::new(),
            };
            let acquired = self.courier.send_patiently(acquire).await;
            ensure!(
                acquired.has_succeeded && acquired.is_ordered_by(process),
                "the lock was not acquired"
            );
            let began = self.recorder.now();

            if is_release_in_doubt {
                self.flush().await;
            }
            sleep(self.pause).await;
            let has_rival_won = rival.acquire(lock).await?;
            let ended = self.recorder.now();
            // A session that has ended has lost its lock legitimately.
            owner.renew().await?;
            self.record(lock, &owner, began, ended);
            if has_rival_won {
                self.record(lock, &rival, ended, ended);
                return Ok(());
            }

            let release = self.release_request(lock, &owner);
            let released = self.courier.send_impatiently(release).await;
            ensure!(
                released.is_ordered_by(process),
                "the release may arrive at any time"
            );
            is_release_in_doubt = !released.has_succeeded;
        }
    }

    /// Sends a large write, which takes the slowest way through the agent. A release that was
    /// overtaken has therefore taken effect by the time that the rival tries.
    async fn flush(&mut self) {
        let write = Request::put(Entrance::Consul, self.result_key(), self.result());
        self.courier.send_patiently(write).await;
    }

    fn release_request(&self, lock: &str, owner: &Session) -> Request {
        match self.release {
            Release::Alone => Request::Consul {
                path: owner.path(lock, "release"),
                body: String::new(),
            },
            Release::InTransaction => {
                let value = STANDARD.encode(self.result());
                let operations = json!([
                    {"KV": {"Verb": "set", "Key": self.result_key(), "Value": value}},
                    {"KV": {"Verb": "unlock", "Key": lock, "Session": owner.id}},
                ]);
                Request::Consul {
                    path: "/v1/txn".to_owned(),
                    body: operations.to_string(),
                }
            }
        }
    }

    fn result_key(&self) -> String {
        format!("{}/result", self.prefix)
    }

    /// A large value that differs each time, because an agent may skip an unchanged one.
    fn result(&self) -> String {
        format!("{:LARGE_BYTES$}", self.recorder.now().as_micros())
    }

    fn record(&self, lock: &str, session: &Session, began: Duration, ended: Duration) {
        self.recorder.history().tenures.push(Tenure {
            lock: lock.to_owned(),
            session: session.id.clone(),
            agent: session.agent.number,
            began,
            ended,
        });
    }
}

/// A Consul session that is bound to no health check.
#[derive(Debug)]
struct Session {
    agent: Agent,
    id: String,
}

impl Session {
    async fn open(agent: &Agent) -> Result<Self> {
        let settings = json!({"TTL": TTL, "Checks": [], "Behavior": "delete"});
        let created = put(agent, "/v1/session/create", settings.to_string()).await?;
        let created: Value = serde_json::from_str(&created)?;
        let id = created["ID"].as_str().context("the session has no ID")?;
        Ok(Self {
            agent: agent.clone(),
            id: id.to_owned(),
        })
    }

    fn path(&self, lock: &str, verb: &str) -> String {
        format!("/v1/kv/{lock}?{verb}={}", self.id)
    }

    async fn acquire(&self, lock: &str) -> Result<bool> {
        let response = put(&self.agent, &self.path(lock, "acquire"), String::new()).await?;
        Ok(response.parse()?)
    }

    async fn renew(&self) -> Result<()> {
        let path = format!("/v1/session/renew/{}", self.id);
        put(&self.agent, &path, String::new()).await.map(drop)
    }
}

async fn put(agent: &Agent, path: &str, body: String) -> Result<String> {
    let request = async {
        let mut http = agent.http().await?;
        http.send(Method::PUT, path, body).await
    };
    let response = timeout(PATIENT, request).await??;
    Ok(response.text()?.to_owned())
}
