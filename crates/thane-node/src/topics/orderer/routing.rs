//! Finds the Raft group of each queued message, and hands the message to that group's client.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use thane_core::CommandError;
use thane_core::topics::settings::{Authority, Shard, Start};
use thane_wire::CollectExt;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::group::{Routed, order_all};
use super::proposer::{OUTAGE_TIMEOUT, Proposal, RETRY_DELAY};
use super::queue::Departures;
use super::{WAITING_MAX, Waiting};
use crate::node::{Inner, Node};
use crate::task::boxed;
use crate::topics::authority::{Card, Item, KEYS_TOPIC, Reply, Request, Route};
use crate::topics::{Notifications, Sender, unexpected};

/// How long a lookup is reused if no topic changes. This bounds the age of the publisher identity.
const LOOKUP_TTL: Duration = Duration::from_millis(100);

/// This member as a publisher, the voters, and the route of each topic.
type Routes = (Sender, Option<Card>, Vec<Route>);

/// The group that orders an unsharded topic.
pub(super) fn group_of_topic(topic: u64, groups: u32) -> u32 {
    if topic == KEYS_TOPIC {
        0
    } else {
        group_of(&topic.to_be_bytes(), groups)
    }
}

/// Hashes a name to a group.
fn group_of(name: &[u8], groups: u32) -> u32 {
    (thane_wire::gossip::digest(name) % u64::from(groups.max(1))) as u32
}

impl Node {
    pub(super) async fn routes(&self, topics: Vec<String>) -> Result<Routes, CommandError> {
        match self.tell_from_authority(Request::Routes(topics)).await? {
            Reply::Routes {
                sender,
                card,
                routes,
            } => Ok((sender, card, routes)),
            other => Err(unexpected(&other)),
        }
    }

    /// Gossips messages before they are ordered. Returns the sequence number of the first, or 0 if
    /// the topic does not use this.
    async fn send_ahead(&self, topic: u64, payloads: &[Bytes]) -> u64 {
        match self
            .tell_from_authority(Request::Ahead {
                topic,
                payloads: payloads.to_vec(),
            })
            .await
        {
            Ok(Reply::Ahead(first)) => first,
            _ => 0,
        }
    }
}

struct Lookup {
    sender: Sender,
    card: Option<Arc<Card>>,
    routes: BTreeMap<String, Route>,
    at: Instant,
    redefined: watch::Receiver<()>,
}

impl Lookup {
    async fn new(node: &Node, calls: &[Waiting]) -> Result<Self, CommandError> {
        let names = calls.iter().map(|call| &*call.topic).collect_set();
        let names: Vec<_> = names.into_iter().map(str::to_owned).collect();
        let mut redefined = node.feature::<Notifications>().redefined.clone();
        redefined.mark_unchanged();
        let (sender, card, routes) = node.routes(names.clone()).await?;
        let routes = names.into_iter().zip(routes).collect_map();
        Ok(Self {
            sender,
            card: card.map(Arc::new),
            routes,
            at: Instant::now(),
            redefined,
        })
    }

    fn covers(&self, calls: &[Waiting]) -> bool {
        self.card.is_some()
            && self.at.elapsed() < LOOKUP_TTL
            && matches!(self.redefined.has_changed(), Ok(false))
            && calls
                .iter()
                .all(|call| self.routes.contains_key(&*call.topic))
    }
}

/// The last lookup. A new one takes a round trip to the node's driver.
#[derive(Default)]
struct RouteCache(Option<Lookup>);

impl RouteCache {
    async fn routes_for(
        &mut self,
        node: &Node,
        calls: &[Waiting],
    ) -> Result<&Lookup, CommandError> {
        let lookup = match self.0.take().filter(|lookup| lookup.covers(calls)) {
            Some(lookup) => lookup,
            None => Lookup::new(node, calls).await?,
        };
        Ok(self.0.insert(lookup))
    }
}

/// Looks up the route of each topic, and forwards messages to their groups.
pub(super) async fn route_all(node: Weak<Inner>, mut line: Departures) {
    let mut groups: BTreeMap<u32, mpsc::Sender<Routed>> = BTreeMap::new();
    let mut all = Vec::new();
    // A new member may not know the authority yet.
    let mut is_without = None;
    let mut cache = RouteCache::default();
    while !all.is_empty() || line.wait(&mut all).await.is_some() {
        let Some(handle) = Node::upgrade(&node) else {
            return;
        };
        let Lookup {
            sender,
            card,
            routes,
            ..
        } = match cache.routes_for(&handle, &all).await {
            Ok(lookup) => lookup,
            Err(error) => {
                all.drain(..)
                    .for_each(|waiting| waiting.end(Err(error.clone())));
                continue;
            }
        };
        is_without = if card.is_some() {
            None
        } else {
            is_without.or_else(|| Some(Instant::now()))
        };
        let is_without_for = is_without.map_or(Duration::ZERO, |since| since.elapsed());
        // Voters that have just started need a moment to find each other.
        let mut later = Vec::new();
        for mut from in all.drain(..) {
            match (routes.get(&*from.topic), card) {
                (
                    Some(Route::Ordered {
                        topic,
                        shard,
                        authority,
                        start,
                    }),
                    Some(card),
                ) => {
                    let group = match (shard, &from.key) {
                        (Shard::Key, Some(key)) => group_of(key, card.groups),
                        (Shard::Sender, _) => group_of(sender.member.as_bytes(), card.groups),
                        _ => group_of_topic(*topic, card.groups),
                    };
                    let ahead = match start {
                        Start::Committed => 0,
                        Start::Optimistic => handle.send_ahead(*topic, &from.payloads).await,
                    };
                    let item = Item {
                        topic: *topic,
                        ahead,
                        payloads: std::mem::take(&mut from.payloads),
                    };
                    let proposal = Proposal {
                        item,
                        authority: *authority,
                        since: from.since,
                        caller: from,
                    };
                    let queue = groups.entry(group).or_insert_with(|| {
                        let (queue, waiting) = mpsc::channel(WAITING_MAX);
                        tokio::spawn(boxed(order_all(Weak::clone(&node), group, waiting)));
                        queue
                    });
                    // The task exits only when the node stops.
                    let routed = (sender.clone(), Arc::clone(card), proposal);
                    if let Err(TrySendError::Full(routed)) = queue.try_send(routed) {
                        line.while_sweeping(queue.send(routed)).await;
                    }
                }
                (
                    Some(Route::Ordered {
                        authority: Authority::Preferred,
                        ..
                    }),
                    None,
                ) if is_without_for >= OUTAGE_TIMEOUT => {
                    from.publish_unordered(&handle).await;
                }
                (Some(Route::Ordered { authority, .. }), None)
                    if *authority == Authority::Preferred
                        || from.since.elapsed() < OUTAGE_TIMEOUT =>
                {
                    later.push(from);
                }
                (Some(Route::Ordered { .. }), None) => from.end(Err(handle.no_authority().await)),
                (Some(Route::None(why)), _) => from.end(Err(super::unknown_topic(why.clone()))),
                // The topic was replaced. Dropping the reply tells the caller.
                (Some(Route::Direct) | None, _) => drop(from),
            }
        }
        if !later.is_empty() {
            handle.pause(RETRY_DELAY).await;
            line.take(&mut later);
            all = later;
        }
    }
}
