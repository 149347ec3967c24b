//! The current contents of the local replica and its freshness, for the web UI and
//! `thane kv status`.

use std::collections::BTreeMap;
use std::time::Duration;

use thane::access::{Kind, Level, Principal};
use thane::consistent::{ConsistentStore, Part, Usage};
use thane::{Error, Freshness};
use thane_api::doctor::WireForm as _;
use thane_api::doctor::diagnosis::StoreNumbers;
use thane_wire::rpc::ConsistentKeysStatus;
use tokio::time::timeout;

use crate::operations::{Consistency, Context, Operation, View, order};

/// Maximum time to wait for the replica. A small replica loads within this time, so that the page
/// does not flicker.
const LOADING_WAIT: Duration = Duration::from_millis(300);

/// Reads these parts of the replica at a single revision, and starts to load them if necessary.
/// The function must hide the keys that its principal may not read.
#[derive(Debug)]
pub(crate) struct InspectConsistentKeys<F>(pub(crate) Vec<Part>, pub(crate) F);

/// The result of [`InspectConsistentKeys`].
#[derive(Debug)]
pub(crate) struct Inspected<T> {
    pub(crate) freshness: Freshness,
    /// `None` while the replica is loading.
    pub(crate) contents: Option<T>,
}

impl<T: Send, F: FnOnce(&ConsistentStore, &Principal) -> T + Send> Operation
    for InspectConsistentKeys<F>
{
    type Output = Inspected<T>;
    /// The freshness is part of the result, so the gate must not reject a replica that is loading
    /// or stale.
    const VIEW: View = View::Topics;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let node = cx.node();
        order::card(node).await?;
        let kv = timeout(
            LOADING_WAIT,
            node.consistent_parts(&self.0, Usage::StaleRead),
        )
        .await
        .ok()
        .and_then(Result::ok);
        let freshness = node
            .consistent_freshness()
            .filter(|_| kv.is_some())
            .unwrap_or(Freshness::Loading);
        let contents = kv
            .filter(|_| freshness.is_loaded())
            .map(|kv| kv.read(|store| self.1(store, cx.principal)));
        Ok(Inspected {
            freshness,
            contents,
        })
    }
}

/// Reports the same statistics as the store. Those that do not apply are 0. A partial replica reports
/// the cluster's totals, and adds `held_bytes`.
impl Operation for ConsistentKeysStatus {
    type Output = BTreeMap<String, String>;
    const IS_FOR_HOST: bool = true;
    const VIEW: View = View::ConsistentKeys;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Agent, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let kv = cx.read_parts(&[], Consistency::Local).await?;
        let (keys, bytes) = kv.read(|store| (store.len() as u64, store.bytes() as u64));
        let mut numbers = StoreNumbers {
            keys,
            bytes,
            complete: 1,
            kept: 1,
            ..StoreNumbers::default()
        }
        .into_wire();
        let held = kv.read(|store| store.coverage().map(|_| store.cached_pairs().bytes()));
        numbers.extend(held.map(|bytes| ("held_bytes".to_owned(), bytes.to_string())));
        if let Freshness::Stale { age } = kv.freshness() {
            numbers.insert("stale_seconds".to_owned(), age.as_secs().to_string());
        }
        Ok(numbers)
    }
}
