//! What an agent refuses without protection or without a data directory.
//!
//! Any host can join an agent that has no gossip key or identities. Unless it is `insecure`, such an
//! agent is *plain*: it offers only what Serf does. An agent without a data directory forgets its
//! replicas at a restart, so it accepts no writes to them unless it is `ephemeral`.

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use thane::{Error, Node, presence};
use thane_http::ApiError;

const WITHOUT_PROTECTION: &str = "this agent has no gossip key or identities, so any host could \
    join it and read its data. Protect the cluster with -encrypt or 'thane init', or start the \
    agent with -insecure if you trust every host on its network";
const WITHOUT_DISK: &str = "this agent has no data directory, so a restart would lose this write. \
    Start it with -data-dir, or with -ephemeral if that is acceptable";

/// The safeguards that apply to an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Safeguards {
    /// The store, topics, services and Raft are off.
    pub(crate) is_plain: bool,
    /// Writes to the store and to topics are refused.
    pub(crate) is_read_only: bool,
    /// The agent has an HTTP address, with which version 0.1.4 also offered services.
    pub(crate) serves_http: bool,
}

impl Safeguards {
    /// Explains why `feature` cannot be used on a plain agent.
    pub(crate) fn explain(self, feature: &str) -> String {
        let also = if self.is_read_only {
            ". Writes to the store and to topics also need -data-dir or -ephemeral"
        } else {
            ""
        };
        format!("cannot use {feature}: {WITHOUT_PROTECTION}{also}")
    }

    /// Fails on a plain agent.
    pub(crate) fn ensure_replicates(self) -> Result<(), Error> {
        if self.is_plain {
            let reason = self.explain("the store, topics, services or locks");
            return Err(Error::disabled(reason));
        }
        Ok(())
    }

    /// Makes a plain agent refuse Consul's API, whose catalog and keys would look empty.
    pub(crate) fn restrict(self, consul: Router) -> Router {
        if !self.is_plain {
            return consul;
        }
        consul.route_layer(from_fn(move |request: Request, next: Next| async move {
            if !matches!(request.uri().path(), "/" | "/openapi.json") {
                let refusal = Error::disabled(self.explain("Consul's API"));
                return Err(ApiError::from(refusal));
            }
            Ok(next.run(request).await)
        }))
    }

    pub(crate) fn apply(self, node: &Node) {
        if self.is_read_only {
            node.refuse_replicated_writes(Error::denied(WITHOUT_DISK));
        }
    }

    /// Fails if members of version 0.1.4 have data that these safeguards would keep from this agent's
    /// clients. A rolling upgrade then stops at its first agent.
    pub(crate) async fn ensure_upgrade_is_complete(self, node: &Node) -> Result<(), Error> {
        const DATA: &str = "the keys or topics that members of version 0.1.4 have";
        if self.is_plain {
            if self.serves_http && presence::has_earlier_catalog(node).await {
                let catalog = "the services that members of version 0.1.4 offer";
                return Err(Error::disabled(self.explain(catalog)));
            }
            if presence::has_earlier_replica_with_data(node).await? {
                return Err(Error::disabled(self.explain(DATA)));
            }
        } else if self.is_read_only
            && presence::has_earlier_replica(node).await
            && has_unordered_data(node).await
        {
            let reason = format!("cannot write to {DATA}: {WITHOUT_DISK}");
            return Err(Error::disabled(reason));
        }
        Ok(())
    }
}

async fn has_unordered_data(node: &Node) -> bool {
    let topics = node.topics().await.unwrap_or_default();
    let has_keys = !node.kv().list_after("", None, 1).is_empty();
    has_keys || topics.iter().any(|topic| !topic.is_totally_ordered())
}
