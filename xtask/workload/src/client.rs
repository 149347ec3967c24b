//! A client for consistent keys that uses either Consul's API or the RPC, and reconnects after any
//! error.

use crate::{
    agents::Agent,
    history::{Consistency, Entrance, Source},
    http::{Http, Response},
    link::Link,
    retry,
};
use anyhow::{Context as _, Result, bail};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::{Method, StatusCode};
use serde_json::Value;
use std::time::Duration;
use thane_wire::rpc::{ConsistentEdit, ReadConsistentKeys, WriteConsistentKeys};
use tokio::time::timeout;

/// Maximum time that a client waits for a response, except to a blocking query.
pub const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    pub value: u64,
    pub version: u64,
}

#[derive(Debug)]
pub struct Client {
    pub source: Source,
    agent: Agent,
    /// Empty while a request is in progress, so that a failed or abandoned request closes its
    /// connection.
    connection: Option<Connection>,
}

#[derive(Debug)]
enum Connection {
    Consul(Http),
    Rpc(Box<Link>),
}

impl Client {
    pub fn new(agent: &Agent, entrance: Entrance) -> Self {
        Self {
            source: Source {
                agent: agent.number,
                entrance,
            },
            agent: agent.clone(),
            connection: None,
        }
    }

    async fn take_connection(&mut self) -> Result<Connection> {
        Ok(match (self.connection.take(), self.source.entrance) {
            (Some(connection), _) => connection,
            (None, Entrance::Consul) => Connection::Consul(self.agent.http().await?),
            (None, Entrance::Rpc) => {
                Connection::Rpc(Box::new(timeout(TIMEOUT, self.agent.link()).await??))
            }
        })
    }

    pub async fn read(&mut self, key: &str, consistency: Consistency) -> Result<Option<Entry>> {
        let mut connection = self.take_connection().await?;
        let entry = timeout(TIMEOUT, connection.read(key, consistency)).await??;
        self.connection = Some(connection);
        Ok(entry)
    }

    /// Sets or deletes a key, if it has the expected version. Returns false if the write was
    /// rejected for that reason.
    pub async fn write(
        &mut self,
        key: &str,
        value: Option<u64>,
        expects: Option<u64>,
    ) -> Result<bool> {
        let mut connection = self.take_connection().await?;
        let is_done = timeout(TIMEOUT, connection.write(key, value, expects)).await??;
        self.connection = Some(connection);
        Ok(is_done)
    }

    /// Sends a blocking query, and updates `index` as Consul's clients do.
    pub async fn watch(
        &mut self,
        key: &str,
        consistency: Consistency,
        index: &mut u64,
    ) -> Result<Option<Entry>> {
        let Connection::Consul(mut http) = self.take_connection().await? else {
            bail!("the RPC has no blocking queries");
        };
        // The maximum wait, so that a timeout cannot hide a lost notification.
        let response = http
            .get(&format!(
                "/v1/kv/{key}?index={index}&wait=10m{}",
                parameter(consistency)
            ))
            .await?;
        let entry = entry_in(&response)?;
        *index = if response.index < *index {
            0
        } else {
            response.index
        };
        self.connection = Some(Connection::Consul(http));
        Ok(entry)
    }
}

/// Creates a key, and waits until it is in the replica of each agent.
pub async fn create_everywhere(key: &str, agents: &[Agent]) -> Result<()> {
    let create = || async {
        Client::new(&agents[0], Entrance::Rpc)
            .write(key, Some(0), None)
            .await
    };
    retry(create)
        .await
        .with_context(|| format!("cannot create {key}"))?;
    for agent in agents {
        let read = || async {
            Client::new(agent, Entrance::Rpc)
                .read(key, Consistency::Stale)
                .await?
                .context("the key is missing")
        };
        retry(read)
            .await
            .with_context(|| format!("{key} did not reach agent {}", agent.number))?;
    }
    Ok(())
}

impl Connection {
    async fn read(&mut self, key: &str, consistency: Consistency) -> Result<Option<Entry>> {
        match self {
            Self::Consul(http) => entry_in(
                &http
                    .get(&format!("/v1/kv/{key}?{}", parameter(consistency)))
                    .await?,
            ),
            Self::Rpc(link) => {
                let prefix = key.to_owned();
                let is_stale = consistency == Consistency::Stale;
                let read = ReadConsistentKeys {
                    prefix,
                    is_whole: true,
                    is_stale,
                    ..Default::default()
                };
                Ok(link.call(&read).await?.first().map(|key| Entry {
                    value: number(&key.value),
                    version: key.version,
                }))
            }
        }
    }

    async fn write(&mut self, key: &str, value: Option<u64>, expects: Option<u64>) -> Result<bool> {
        let text = value.map_or_default(|value| value.to_string());
        match self {
            Self::Consul(http) => {
                let method = if value.is_some() {
                    Method::PUT
                } else {
                    Method::DELETE
                };
                let condition = expects.map_or_default(|version| format!("?cas={version}"));
                Ok(http
                    .send(method, &format!("/v1/kv/{key}{condition}"), text)
                    .await?
                    .text()?
                    .parse()?)
            }
            Self::Rpc(link) => {
                let key = key.to_owned();
                let action = if value.is_some() { "put" } else { "delete" }.to_owned();
                let edit = ConsistentEdit {
                    key,
                    action,
                    value: text.into(),
                    expects,
                    ..Default::default()
                };
                match link.call(&WriteConsistentKeys { edits: vec![edit] }).await {
                    Ok(_) => Ok(true),
                    Err(error) if error.to_string().contains("the key has changed") => Ok(false),
                    Err(error) => Err(error),
                }
            }
        }
    }
}

fn parameter(consistency: Consistency) -> &'static str {
    if consistency == Consistency::Stale {
        "&stale"
    } else {
        ""
    }
}

fn entry_in(response: &Response) -> Result<Option<Entry>> {
    if response.status == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    let pairs: Value = serde_json::from_str(response.text()?)?;
    let value = STANDARD.decode(pairs[0]["Value"].as_str().unwrap_or_default())?;
    let version = pairs[0]["ModifyIndex"]
        .as_u64()
        .context("the response has no ModifyIndex")?;
    Ok(Some(Entry {
        value: number(&value),
        version,
    }))
}

/// A corrupted value becomes a number that no client writes, so that the linearizability check
/// reports it.
fn number(value: &[u8]) -> u64 {
    String::from_utf8_lossy(value).parse().unwrap_or(u64::MAX)
}
