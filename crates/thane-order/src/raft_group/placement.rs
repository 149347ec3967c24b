//! Moves the leadership away from a voter that is far from all others.
//!
//! A leader that was chosen by a transfer stays, so the leadership moves once, and never against an
//! operator's choice. Only an election, or the stop of a leader, reopens the question.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use thane::topics::authority::Change;
use tokio::time::sleep;

use super::status::PROBED_FOR;
use super::{Metrics, RPC_TIMEOUT, RaftGroup};
use crate::member::Member;
use crate::types::{VoterRequest, VoterResponse};

/// How often a leader compares its distance. Probes need as long to show a change.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A successor must be this many times nearer to a majority, and save [`GAIN_MIN`] for every write.
const NEARER_BY: u32 = 2;
/// It exceeds the delays that load causes on a LAN.
const GAIN_MIN: Duration = Duration::from_millis(30);
/// The delay after a failed handover, because each attempt pauses the writes.
const RETRY_DELAY: Duration = Duration::from_secs(60);

fn is_much_nearer(theirs: Duration, own: Duration) -> bool {
    theirs <= own / NEARER_BY && own.saturating_sub(theirs) >= GAIN_MIN
}

impl<M: Member> RaftGroup<M> {
    pub(super) fn stay_in_term(&self, term: u64) {
        self.chosen_for.store(term, Ordering::Relaxed);
    }

    pub(super) async fn move_to_near_majority(self: Arc<Self>) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let Some(successor) = self.nearer_follower().await else {
                continue;
            };
            tracing::info!(target: "thane::order", kind = "order_leader_far", "this leader is far from the other voters, so it hands over to {successor}");
            if self.change(Change::Lead(successor)).await.is_err() {
                sleep(RETRY_DELAY).await;
            }
        }
    }

    fn may_move(&self, metrics: &Metrics) -> bool {
        self.leads(metrics) && self.chosen_for.load(Ordering::Relaxed) != metrics.current_term
    }

    async fn nearer_follower(&self) -> Option<String> {
        let metrics = self.metrics();
        let own = self.distance_to_majority(&metrics)?;
        if !self.may_move(&metrics) || own < GAIN_MIN {
            return None;
        }
        let ask = async |(disk, name): (_, String)| {
            let request = VoterRequest::Distance;
            match self.network.call(&name, disk, &request, RPC_TIMEOUT).await {
                Ok(VoterResponse::Distance { millis }) => {
                    Some((Duration::from_millis(millis), name))
                }
                _ => None,
            }
        };
        let distances = join_all(self.others(&metrics).into_iter().map(ask)).await;
        let (theirs, name) = distances.into_iter().flatten().min()?;
        // An operator may have chosen this leader in the meantime.
        (is_much_nearer(theirs, own) && self.may_move(&self.metrics())).then_some(name)
    }

    /// The round trip in which this voter reaches a majority of the voters that are running.
    fn distance_to_majority(&self, metrics: &Metrics) -> Option<Duration> {
        let contact = &self.network.last_contact;
        let others = self.others(metrics);
        let mut distances = vec![Duration::ZERO];
        for (disk, _) in &others {
            if contact.is_reached(*disk, PROBED_FOR) {
                distances.extend(contact.with_distances(|it| it.distance(*disk)));
            }
        }
        distances.sort_unstable();
        distances.get(others.len().div_ceil(2)).copied()
    }

    pub(super) fn report_distance(&self) -> VoterResponse {
        let distance = self.distance_to_majority(&self.metrics());
        distance.map_or(VoterResponse::No, |it| VoterResponse::Distance {
            millis: it.as_millis() as u64,
        })
    }
}
