//! Copies the roster between agents.

use std::time::Duration;

use futures_util::future::join_all;
use thane::calls::{CallError, ROSTER_SERVICE};
use thane::identity::{Admitted, PublicKey};
use thane::sync::lock;
use thane::{Error, Node};
use thane_wire::wire::{self, Most, wire};
use tokio::time::sleep;

use super::{MEMBERS_MAX, Roster};
use crate::operations::doctor::some_peers;

const PAGE_MAX: usize = 1024;
const TIMEOUT: Duration = Duration::from_secs(2);
/// The time between two copies doubles from the first value to the second, because the first peers
/// may be as new as this agent.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// The number of members that a routine copy asks.
const PEERS: usize = 3;

/// Asks for the members whose keys follow `after`, unless the other roster has the same digest.
struct Request {
    digest: u64,
    after: PublicKey,
}

struct Page {
    members: Vec<Admitted>,
}

wire! {
    struct Request { digest, after }
    struct Page { members: Most<PAGE_MAX> }
}

impl Roster {
    /// Keys are random, so they need no hashing.
    fn digest(&self) -> u64 {
        let state = lock(&self.0);
        let starts = state
            .lasting(..)
            .filter_map(|member| member.key.first_chunk());
        starts.fold(0, |digest, start| digest ^ u64::from_be_bytes(*start))
    }

    pub(super) async fn serve(&self, node: &Node) {
        let mut calls = node.answer_calls(ROSTER_SERVICE);
        while let Some(call) = calls.next().await {
            let Ok(Request { digest, after }) = wire::decode(&call.body) else {
                continue;
            };
            let count = if digest == self.digest() { 0 } else { PAGE_MAX };
            let members = lock(&self.0)
                .lasting(after..)
                .filter(|it| it.key != after)
                .take(count)
                .cloned()
                .collect();
            call.answer(wire::encode(&Page { members }));
        }
    }

    pub(super) async fn copy_regularly(&self, node: &Node) -> ! {
        let mut interval = INTERVAL_MIN;
        loop {
            let has_peers = self.copy_from_some(node, PEERS).await.is_some();
            interval = if has_peers {
                INTERVAL_MAX.min(interval * 2)
            } else {
                INTERVAL_MIN
            };
            sleep(interval).await;
        }
    }

    /// Copies the rosters of up to `count` live members. Returns whether any of them responded, or
    /// `None` if there are none.
    pub(crate) async fn copy_from_some(&self, node: &Node, count: usize) -> Option<bool> {
        let peers = some_peers(node, count).await;
        let results = join_all(peers.iter().map(|peer| self.copy_from(node, peer))).await;
        results.iter().map(Result::is_ok).max()
    }

    async fn copy_from(&self, node: &Node, peer: &str) -> Result<(), Error> {
        let access = crate::operations::operator::access(node)?;
        access.loaded().await?;
        let mut after = PublicKey::default();
        for _ in 0..MEMBERS_MAX / PAGE_MAX {
            let request = wire::encode(&Request {
                digest: self.digest(),
                after,
            });
            let response = match node.call(peer, ROSTER_SERVICE, request, TIMEOUT).await {
                // An earlier release has no roster to copy.
                Err(CallError::NoService(_)) => break,
                response => response?,
            };
            let Page { members } =
                wire::decode(&response).map_err(|error| Error::invalid(error.to_string()))?;
            let Some(last) = members.last() else { break };
            after = last.key;
            self.import(members, &access.snapshot());
        }
        Ok(())
    }
}
