//! The agent's choice between the store and the consistent keys, and the search for a key in the
//! other space.

use std::time::Duration;

use thane::access::{Kind, Need};
use thane::consistent::{ConsistentKv, Usage};
use thane::{Error, Freshness};
use thane_api::key_space::{KeySpace, is_internal};
use thane_http::KeysFrom;
use thane_wire::rpc::{FindKeys, KeySpaces, ReadKeySpaces};
use tokio::time::timeout;

use super::store::need_to_read;
use super::{Agent, Consistency, Context, Operation, View};
use crate::events::kv::Store;

/// Maximum time that a search waits for the voters. It follows a read of the store, which must stay
/// fast without them.
const VOTERS_WAIT: Duration = Duration::from_secs(2);

impl Agent {
    /// The key space behind `/v1/kv`, if the agent serves that route.
    pub(crate) fn consul_space(&self) -> Option<KeySpace> {
        self.http_kv.get().map(|keys| {
            if *keys == KeysFrom::Order {
                KeySpace::Consistent
            } else {
                KeySpace::Store
            }
        })
    }

    /// The key space that the settings select, unless the agent has neither the `kv` setting nor
    /// HTTP.
    pub(crate) fn served_space(&self) -> Option<KeySpace> {
        self.key_space.or_else(|| self.consul_space())
    }
}

impl Operation for ReadKeySpaces {
    type Output = KeySpaces;
    const IS_FOR_HOST: bool = true;
    const VIEW: View = View::Cluster;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        // Every client of either key space needs the response, whichever keys it may access.
        Vec::new()
    }

    async fn run(self, cx: Context<'_>) -> Result<KeySpaces, Error> {
        Ok(KeySpaces {
            default: cx
                .agent()
                .key_space
                .unwrap_or(KeySpace::Store)
                .name()
                .to_owned(),
            consul: cx
                .agent()
                .consul_space()
                .map_or_default(KeySpace::name)
                .to_owned(),
        })
    }
}

/// Finds only keys that the caller may read. A search by prefix ignores locks and Thane's own keys.
impl Operation for FindKeys {
    type Output = bool;
    /// The view depends on the request, so `run` asks the gate for it.
    const VIEW: View = View::Cluster;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![need_to_read(&self.prefix, self.is_whole)]
    }

    async fn run(self, cx: Context<'_>) -> Result<bool, Error> {
        let Self {
            space,
            prefix,
            is_whole,
        } = self;
        let node = cx.node();
        let counts = |key: &str| cx.principal.sees(Kind::Key, key) && !is_internal(key);
        if KeySpace::parse(&space)? == KeySpace::Store {
            cx.backend
                .require(View::Store(Store::Own), Consistency::Local)
                .await?;
            let kv = node.kv();
            return Ok(if is_whole {
                kv.get(&prefix).is_some()
            } else {
                kv.list(&prefix).any(|it| counts(&it.key))
            });
        }
        cx.principal.require_locks_role()?;
        cx.backend
            .require(View::ConsistentKeys, Consistency::Local)
            .await?;
        if node.authority().await?.is_none() {
            return node
                .missing_authority()
                .await
                .map_or(Ok(false), |why| Err(Error::unavailable(why)));
        }
        let unreachable = || Error::unavailable("this agent has no contact with the leader");
        let parts = [super::consistent::part(&prefix, is_whole)];
        let catch_up = async {
            let kv = node.consistent_parts(&parts, Usage::Write).await?;
            kv.catch_up().await.map(|()| kv)
        };
        // The handle keeps the part until it has been searched.
        let caught_up: Result<ConsistentKv, Error> = match node.consistent_freshness() {
            Some(Freshness::Stale { .. }) => Err(unreachable()),
            _ => match timeout(VOTERS_WAIT, Box::pin(catch_up)).await {
                Ok(result) => result.map_err(Error::from),
                Err(_late) => Err(unreachable()),
            },
        };
        let is_found = node.peek_consistent_keys(|store| {
            if !store.covers(&parts[0]) {
                return false;
            }
            if is_whole {
                return store.get(&prefix).is_some();
            }
            let mut pairs = store.list(&prefix, None);
            pairs.any(|it| it.holder.is_none() && counts(&it.key))
        });
        // A replica that is behind can show that a key exists, but not that it is missing.
        if is_found == Some(true) {
            Ok(true)
        } else {
            caught_up.map(|_| false)
        }
    }
}
