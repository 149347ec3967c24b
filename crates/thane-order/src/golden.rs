//! Pins the encoding of voter messages and stored rows with hashes of many random values. Voters on
//! other versions read both.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use openraft::BasicNode;
use openraft::entry::EntryPayload;
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use thane::topics::Sender;
use thane::topics::authority::Item;
use thane_sim::SimRng;
use thane_wire::{DecodeError, wire};

use crate::forms::{decode, encode};
use crate::sequencer::Sequencer;
use crate::state_machine::StoredSnapshot;
use crate::types::{
    AppendEntriesResponse, Entry, LogCommand, LogId, Membership, Proposal, Setup, SnapshotMeta,
    StoredMembership, Vote, VoterRequest, VoterResponse, leader_id,
};

/// The number of values generated for each type.
const VALUES: u64 = 2_000;

/// Favors small numbers, which take fewer bytes and are the most common.
fn number(rng: &mut SimRng) -> u64 {
    rng.u64() >> rng.below(64)
}

fn text(rng: &mut SimRng) -> String {
    "né".repeat(rng.below(20))
}

fn list<T>(rng: &mut SimRng, one: impl Fn(&mut SimRng) -> T) -> Vec<T> {
    (0..rng.below(4)).map(|_| one(rng)).collect()
}

fn log_id(rng: &mut SimRng) -> LogId {
    LogId::new(leader_id(number(rng), number(rng)), number(rng))
}

fn some_log_id(rng: &mut SimRng) -> Option<LogId> {
    rng.chance(0.5).then(|| log_id(rng))
}

fn vote(rng: &mut SimRng) -> Vote {
    Vote {
        leader_id: leader_id(number(rng), number(rng)),
        committed: rng.chance(0.5),
    }
}

fn membership(rng: &mut SimRng) -> Membership {
    let nodes = list(rng, |rng| (number(rng), BasicNode::new(text(rng))));
    let voters = nodes
        .iter()
        .filter(|_| rng.chance(0.8))
        .map(|(disk, _)| *disk)
        .collect();
    Membership::new(
        vec![voters],
        nodes
            .into_iter()
            .collect::<std::collections::BTreeMap<_, _>>(),
    )
    .unwrap()
}

fn stored_membership(rng: &mut SimRng) -> StoredMembership {
    StoredMembership::new(some_log_id(rng), membership(rng))
}

fn proposal(rng: &mut SimRng) -> Proposal {
    let payload = |rng: &mut SimRng| Bytes::from(text(rng));
    let item = |rng: &mut SimRng| Item {
        topic: number(rng),
        ahead: number(rng),
        payloads: [vec![payload(rng)], list(rng, payload)].concat(),
    };
    // Earlier versions did not validate names, and their logs must remain readable.
    let sender = Sender {
        member: text(rng).into(),
        life: number(rng) as u32,
    };
    Proposal {
        sender,
        number: number(rng),
        is_again: rng.chance(0.5),
        items: list(rng, item),
    }
}

fn command(rng: &mut SimRng) -> LogCommand {
    if rng.chance(0.2) {
        return LogCommand::Key {
            seed: [rng.u64() as u8; 32],
            made: number(rng),
        };
    }
    LogCommand::Order {
        time: number(rng),
        proposals: list(rng, proposal),
    }
}

fn entry(rng: &mut SimRng) -> Entry {
    let payload = match rng.below(4) {
        0 => EntryPayload::Blank,
        1 => EntryPayload::Membership(membership(rng)),
        _ => EntryPayload::Normal(Arc::new(command(rng))),
    };
    Entry {
        log_id: log_id(rng),
        payload,
    }
}

fn meta(rng: &mut SimRng) -> SnapshotMeta {
    SnapshotMeta {
        last_log_id: some_log_id(rng),
        last_membership: stored_membership(rng),
        snapshot_id: text(rng),
    }
}

fn request(rng: &mut SimRng) -> VoterRequest {
    match rng.below(9) {
        0 => VoterRequest::Vote(VoteRequest::new(vote(rng), some_log_id(rng))),
        1 => VoterRequest::InstallSnapshot {
            vote: vote(rng),
            meta: meta(rng),
            state: text(rng).into(),
        },
        2 => VoterRequest::Heartbeat { term: number(rng) },
        3 => VoterRequest::PreVote {
            last: some_log_id(rng),
        },
        4 => VoterRequest::Hello {
            joins: rng.chance(0.5),
            groups: number(rng) as u32,
        },
        5 => VoterRequest::TimeoutNow,
        _ => VoterRequest::AppendEntries(AppendEntriesRequest {
            vote: vote(rng),
            prev_log_id: some_log_id(rng),
            entries: list(rng, entry),
            leader_commit: some_log_id(rng),
        }),
    }
}

fn response(rng: &mut SimRng) -> VoterResponse {
    match rng.below(10) {
        0 => VoterResponse::AppendEntries(AppendEntriesResponse::Success),
        1 => VoterResponse::AppendEntries(AppendEntriesResponse::PartialSuccess(some_log_id(rng))),
        2 => VoterResponse::AppendEntries(AppendEntriesResponse::Conflict),
        3 => VoterResponse::AppendEntries(AppendEntriesResponse::HigherVote(vote(rng))),
        4 => VoterResponse::Vote(VoteResponse {
            vote: vote(rng),
            vote_granted: rng.chance(0.5),
            last_log_id: some_log_id(rng),
        }),
        5 => VoterResponse::InstallSnapshot(vote(rng)),
        6 => VoterResponse::Yes,
        7 => VoterResponse::No,
        8 => VoterResponse::Hello {
            disk: number(rng),
            has_members: rng.chance(0.5),
            setup: Setup {
                voters: list(rng, text),
                groups: number(rng) as u32,
            },
            commands: 0,
        },
        _ => VoterResponse::Failed(text(rng)),
    }
}

/// The state after applying some random entries.
fn sequencer(rng: &mut SimRng) -> Sequencer {
    let mut sequencer = Sequencer::above(if rng.chance(0.5) {
        0
    } else {
        number(rng) >> 30
    });
    for entry in 0..rng.below(5) as u64 {
        sequencer.apply(0, entry, &command(rng));
    }
    sequencer
}

/// Hashes the encodings of many values with FNV-1a, and checks that each value survives a round
/// trip.
fn hash_of<T: Debug>(
    draw: impl Fn(&mut SimRng) -> T,
    write: impl Fn(&T) -> Bytes,
    read: impl Fn(&Bytes) -> Result<T, DecodeError>,
) -> u64 {
    (0..VALUES).fold(0xcbf2_9ce4_8422_2325, |sum, index| {
        let value = draw(&mut SimRng::new(1, "message", index));
        let bytes = write(&value);
        assert_eq!(
            format!("{:?}", read(&bytes)),
            format!("{:?}", Ok::<_, DecodeError>(value))
        );
        bytes.iter().fold(sum, |sum, byte| {
            (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        })
    })
}

#[test]
fn messages_keep_their_bytes() {
    let requests = hash_of(
        request,
        |request| request.encode(7),
        |bytes| VoterRequest::decode(bytes).map(|(_, it)| it),
    );
    let responses = hash_of(response, VoterResponse::encode, VoterResponse::decode);
    assert_eq!(
        [requests, responses],
        [0x274e_2f19_87f0_d8f5, 0x14d6_86a1_c3ea_78da]
    );
}

#[test]
fn rows_keep_their_bytes() {
    let snapshot = |rng: &mut SimRng| StoredSnapshot {
        meta: meta(rng),
        state: text(rng).into(),
    };
    let rows = [
        hash_of(entry, encode, decode),
        hash_of(vote, encode, decode),
        hash_of(some_log_id, encode, decode),
        hash_of(
            snapshot,
            |snapshot| wire::encode(snapshot).into(),
            wire::decode,
        ),
        hash_of(sequencer, Sequencer::encode, |row| Sequencer::decode(row)),
    ];
    assert_eq!(
        rows,
        [
            0x4539_4a33_cf28_1ae3,
            0x5671_511b_2e5f_e69a,
            0xa5d7_6af7_be05_73ae,
            0x41c2_cc58_06fa_c19a,
            0xa1fc_a6a0_d795_08ba
        ]
    );
}
