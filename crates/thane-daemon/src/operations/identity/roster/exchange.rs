//! Copies the roster between agents.

use std::time::Duration;

use futures_util::future::join_all;
use thane::calls::{CallError, ROSTER_SERVICE};
use thane::sync::lock;
use thane::{Error, Node};
use thane_wire::wire;
use tokio::time::{Instant, sleep};

use super::state::{Cursor, PEERS};
use super::{Roster, hour};
use crate::operations::doctor::{random_peers, some_peers};

const TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a round is at least this many times as long as the round, which spares a slow line.
const PAUSE_FACTOR: u32 = 4;

impl Roster {
    pub(super) async fn serve(&self, node: &Node) {
        let mut calls = node.answer_calls(ROSTER_SERVICE);
        while let Some(call) = calls.next().await {
            if let Ok(request) = wire::decode(&call.body) {
                let page = lock(&self.0).respond(&request);
                call.answer(wire::encode(&page));
            }
        }
    }

    pub(super) async fn copy_regularly(&self, node: &Node) -> ! {
        loop {
            let peers = random_peers(node, PEERS).await;
            let began = Instant::now();
            let mut has_copied = false;
            // One at a time, because the first copy usually leaves nothing for the others.
            for peer in &peers {
                let was_settled = lock(&self.0).is_settled();
                has_copied |= self.copy_from(node, peer).await.is_ok();
                if !was_settled && lock(&self.0).is_settled() {
                    break;
                }
            }
            let interval = lock(&self.0).end_round(has_copied);
            sleep(interval.max(PAUSE_FACTOR * began.elapsed())).await;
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
        let mut next = Some(Cursor::default());
        while let Some(cursor) = next {
            let request = wire::encode(&lock(&self.0).request(cursor));
            let call = node.call_patiently(
                ROSTER_SERVICE,
                peer,
                ROSTER_SERVICE,
                request.into(),
                TIMEOUT,
            );
            let response = match call.await {
                // An embedded node has no roster to copy.
                Err(CallError::NoService(_)) => break,
                response => response?,
            };
            let page =
                wire::decode(&response).map_err(|error| Error::invalid(error.to_string()))?;
            let known = access.snapshot();
            next = lock(&self.0).receive(cursor, page, known.records(), hour());
        }
        Ok(())
    }
}
