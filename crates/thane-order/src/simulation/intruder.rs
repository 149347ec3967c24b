//! A non-voter that acts as a candidate and as a leader.

use std::sync::Arc;
use std::time::Duration;

use openraft::entry::EntryPayload;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use thane_sim::SimRng;
use tokio::time::sleep;

use super::hosts::World;
use crate::network::service;
use crate::sequencer::Sequencer;
use crate::types::{
    ANY_DISK, DiskId, Entry, LogId, SnapshotMeta, Vote, VoterRequest, VoterResponse, leader_id,
};

pub(super) const INTRUDER: &str = "intruder";
/// A disk that no voter has.
pub(super) const INTRUDER_DISK: DiskId = 1;
const TIMEOUT: Duration = Duration::from_secs(1);

/// Sends a request to a voter. Returns `None` if there was no response.
pub(super) async fn send(
    world: &Arc<World>,
    from: &str,
    to: &str,
    request: &VoterRequest,
) -> Option<VoterResponse> {
    let question = request.encode(ANY_DISK);
    let answer = world
        .ask(from, to, service(0), question, TIMEOUT)
        .await
        .ok()?;
    Some(VoterResponse::decode(&answer).expect("the voter's response can be decoded"))
}

/// All requests that only voters may send, from a candidate or leader with this disk.
pub(super) fn requests(term: u64, disk: DiskId) -> [VoterRequest; 8] {
    let place = |index| LogId::new(leader_id(term, disk), index);
    let entries = vec![Entry {
        log_id: place(1),
        payload: EntryPayload::Blank,
    }];
    let prev_log_id = None;
    let leader_commit = Some(place(1));
    let vote = Vote::new_committed(term, disk);
    let meta = SnapshotMeta {
        last_log_id: Some(place(1 << 20)),
        ..SnapshotMeta::default()
    };
    [
        VoterRequest::PreVote {
            last: Some(place(1 << 20)),
        },
        VoterRequest::Vote(VoteRequest::new(
            Vote::new(term, disk),
            Some(place(1 << 20)),
        )),
        VoterRequest::AppendEntries(AppendEntriesRequest {
            vote,
            prev_log_id,
            entries,
            leader_commit,
        }),
        VoterRequest::InstallSnapshot {
            vote,
            meta,
            state: Sequencer::default().encode(),
        },
        VoterRequest::Heartbeat { term },
        VoterRequest::TimeoutNow,
        VoterRequest::Retire,
        VoterRequest::AppendEntries(AppendEntriesRequest {
            vote,
            prev_log_id,
            entries: Vec::new(),
            leader_commit: None,
        }),
    ]
}

/// The ID of a voter's disk, which the voter reveals to any member.
pub(super) async fn disk_of(world: &Arc<World>, name: &str) -> Option<DiskId> {
    match send(
        world,
        INTRUDER,
        name,
        &VoterRequest::Hello {
            joins: false,
            groups: 1,
        },
    )
    .await?
    {
        VoterResponse::Hello { disk, .. } => Some(disk),
        _ => None,
    }
}

/// Sends random [`requests`] while the publishers run.
pub(super) async fn intrude(world: Arc<World>) {
    let mut rng = SimRng::new(world.seed, "intruder", 0);
    while world.publishes() {
        sleep(Duration::from_millis(rng.between(100, 2000) as u64)).await;
        let [to, other] = [(); 2].map(|()| world.members[rng.below(world.members.len())]);
        let disk = if rng.chance(0.5) {
            disk_of(&world, other).await
        } else {
            None
        };
        let request = requests(rng.between(1, 100) as u64, disk.unwrap_or(INTRUDER_DISK));
        let request = &request[rng.below(request.len())];
        let response = send(&world, INTRUDER, to, request).await;
        world.note(&|| format!("{to} responded to the intruder's {request:?}: {response:?}"));
    }
}
