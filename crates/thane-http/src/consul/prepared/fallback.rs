//! Failover to cells that run a release without prepared queries. They serve `/v1/health/service`,
//! and the caller filters the result.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use axum::body::to_bytes;
use serde::Deserialize;
use thane::cells::Cells;
use thane::services::prepared::Match;
use thane::services::{
    Check, Health, Instance, MEMBER_CHECK, Service, ServiceAddress, Weights, catalog,
};
use thane::{CollectExt, Error};

use crate::BoxFuture;
use crate::consul::datacenters;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    node: NodeEntry,
    service: ServiceEntry,
    checks: Vec<CheckEntry>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeEntry {
    node: String,
    address: String,
    meta: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceEntry {
    #[serde(rename = "ID")]
    id: String,
    service: String,
    #[serde(default)]
    kind: String,
    tags: Vec<String>,
    meta: Option<BTreeMap<String, String>>,
    address: String,
    port: i64,
    #[serde(default)]
    tagged_addresses: BTreeMap<String, AddressEntry>,
    weights: WeightsEntry,
    enable_tag_override: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AddressEntry {
    address: String,
    port: i64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct WeightsEntry {
    passing: i64,
    warning: i64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CheckEntry {
    #[serde(rename = "CheckID")]
    id: String,
    name: String,
    status: String,
    notes: String,
    output: String,
    #[serde(rename = "ServiceID")]
    service_id: String,
    #[serde(rename = "Type")]
    kind: String,
}

/// Fetches all instances of a service from a cell.
pub(in crate::consul) fn instances_in(
    cells: Cells,
    cell: String,
    service: String,
    timeout: Duration,
) -> BoxFuture<'static, Result<Vec<Match>, Error>> {
    Box::pin(async move {
        if service.is_empty() {
            return Ok(Vec::new());
        }
        let uri = service
            .bytes()
            .fold("/v1/health/service/".to_owned(), |mut uri, byte| {
                // Writing to a string cannot fail.
                _ = write!(uri, "%{byte:02X}");
                uri
            });
        let (status, body) = datacenters::get(&cells, &cell, uri, timeout).await?;
        // The call to the other cell has already limited the size.
        let body = to_bytes(body, usize::MAX)
            .await
            .map_err(|error| Error::internal(error.to_string()))?;
        if status != 200 {
            return Err(Error::unavailable(String::from_utf8_lossy(&body)));
        }
        parse(&body)
    })
}

fn parse(body: &[u8]) -> Result<Vec<Match>, Error> {
    let entries: Vec<Entry> = serde_json::from_slice(body)
        .map_err(|error| Error::internal(format!("its response cannot be read: {error}")))?;
    Ok(entries
        .into_iter()
        .map(|entry| Match::new(entry.into_instance(), None))
        .collect())
}

impl Entry {
    fn into_instance(self) -> Instance {
        let (of_node, of_service): (Vec<_>, Vec<_>) = self
            .checks
            .into_iter()
            .partition(|check| check.service_id.is_empty());
        let is_member = of_node.iter().any(|check| check.id == MEMBER_CHECK);
        let name: Arc<str> = self.node.node.into();
        let node = catalog::Node {
            owner: if is_member {
                Arc::clone(&name)
            } else {
                Arc::default()
            },
            name,
            address: self.node.address,
            meta: self.node.meta.unwrap_or_default(),
            checks: of_node.into_iter().map(CheckEntry::into_check).collect(),
            created: 0,
            changed: 0,
            digest: 0,
            health_digest: 0,
        };
        let ServiceEntry {
            id,
            service,
            kind,
            tags,
            meta,
            address,
            port,
            tagged_addresses,
            weights,
            enable_tag_override,
        } = self.service;
        let tagged =
            |(name, AddressEntry { address, port })| (name, ServiceAddress { address, port });
        let service = Service {
            id,
            name: service,
            kind,
            tags,
            meta: meta.unwrap_or_default(),
            address,
            port,
            tagged_addresses: tagged_addresses.into_iter().map(tagged).collect_map(),
            weights: Weights {
                passing: weights.passing,
                warning: weights.warning,
            },
            enable_tag_override,
            checks: of_service.into_iter().map(CheckEntry::into_check).collect(),
        };
        Instance {
            node: Arc::new(node),
            service: Arc::new(service),
            created: 0,
            changed: 0,
            digest: 0,
            health_digest: 0,
        }
    }
}

impl CheckEntry {
    fn into_check(self) -> Check {
        let Self {
            id,
            name,
            status,
            notes,
            output,
            kind,
            ..
        } = self;
        Check {
            id,
            name,
            notes,
            kind,
            health: Health::parse(&status).unwrap_or(Health::Critical),
            output,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Agent;

    #[tokio::test]
    async fn a_health_response_yields_the_instances_of_the_catalog() {
        let agent = Agent::start().await;
        let checks = vec![Check {
            id: "up".into(),
            health: Health::Warning,
            ..Check::default()
        }];
        let service = Service {
            id: "web-1".into(),
            name: "web".into(),
            port: 80,
            checks,
            ..Service::default()
        };
        agent.register(service.clone()).await;

        let matches = parse(agent.get("/v1/health/service/web").await.text.as_bytes()).unwrap();
        let [Match { instance, .. }] = &matches[..] else {
            panic!("{matches:?}")
        };
        assert_eq!(
            (&*instance.service, instance.address()),
            (&service, "127.0.0.1")
        );
        assert!(
            instance.node.is_member() && instance.node.meta["zone"] == "z1",
            "{instance:?}"
        );
        assert!(parse(b"{}").is_err());
    }
}
