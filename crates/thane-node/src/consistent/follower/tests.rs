//! Transcripts with scripted voters. `thane-order` simulates the follower against real ones.

use thane_core::ErrorKind;
use thane_core::consistent::{Command, Step};

use super::deadlines::{CONFIRM_TIMEOUTS, OUTAGE_READ_TIMEOUT};
use super::*;
use crate::calls::Patience;
use crate::consistent::REPLICA_TIMEOUT;

struct Script {
    follower: Follower,
    now: Instant,
    /// What an examination of the two connections finds.
    patience: [Patience; 2],
}

fn history(revisions: u64) -> Vec<Decided> {
    let command = |revision| match revision {
        1 => Command::Lead { epoch: 7 },
        _ => Command::Transact(vec![Step::Delete {
            key: "key".into(),
            expects: None,
        }]),
    };
    (1..=revisions)
        .map(|revision| Decided {
            revision,
            time: 0,
            command: command(revision).encode(),
        })
        .collect()
}

fn snapshot(revision: u64) -> Answer {
    let replica = Replica::default();
    replica.apply(history(revision));
    let part = replica.read(ConsistentStore::encode);
    Answer::Snapshot {
        revision,
        offset: 0,
        size: part.len() as u64,
        part,
    }
}

fn assured(answer: &Answer, revision: u64) -> Bytes {
    Assurance {
        leader: "c".into(),
        revision,
        age_ms: 0,
        is_diverged: false,
    }
    .after(answer)
}

impl Script {
    /// A follower on the voter `a`, which it therefore tries first.
    fn new() -> Self {
        let now = Instant::now();
        let mut script = Self {
            follower: Follower::new("a", Replica::default(), now),
            now,
            patience: [Patience::default(); 2],
        };
        assert_eq!(script.calls(), ["Poll a", "Confirm a"]);
        script
    }

    fn loaded(revision: u64) -> Self {
        let mut script = Self::new();
        script.respond(
            Lane::Poll,
            assured(&Answer::Commands(history(revision)), revision),
        );
        script.respond(
            Lane::Confirm,
            assured(&Answer::Ends(vec![revision + 1]), revision),
        );
        assert_eq!(script.freshness(), Freshness::Current);
        script
    }

    /// Runs the follower until it waits, and returns the calls that it made.
    fn calls(&mut self) -> Vec<String> {
        let mut calls = Vec::new();
        loop {
            let examination = self.follower.examination(self.now);
            match examination.unwrap_or_else(|| self.follower.next(self.now)) {
                Action::Call { lane, voter, .. } => calls.push(format!("{lane:?} {voter}")),
                Action::FetchVoters => {
                    let voters = Vec::from(["a", "b", "c"].map(str::to_owned));
                    self.follower.set_voters(voters.clone(), self.now);
                    // The transcripts are easier to read in this order than in the member's own.
                    self.follower.voters = voters;
                }
                Action::Examine(_) => self.follower.extend(self.patience, self.now),
                Action::Reconnect(_) => calls.push("Reconnect".to_owned()),
                Action::Wait(until) => {
                    assert!(until > self.now, "the driver would spin");
                    return calls;
                }
            }
        }
    }

    fn respond(&mut self, lane: Lane, response: Bytes) -> Vec<String> {
        assert!(self.follower.is_in_flight(lane));
        self.follower.receive(lane, Ok(response), self.now);
        self.calls()
    }

    fn after(&mut self, time: Duration) -> Vec<String> {
        self.now += time;
        self.calls()
    }

    fn freshness(&self) -> Freshness {
        self.follower.freshness(self.now)
    }
}

#[test]
fn loading_ends_only_when_the_replica_has_reached_a_confirmed_revision() {
    let mut script = Script::new();
    script.respond(Lane::Poll, assured(&Answer::Commands(history(2)), 2));
    assert_eq!(
        script.freshness(),
        Freshness::Loading,
        "the assurance may predate this process"
    );
    script.respond(Lane::Confirm, assured(&Answer::Ends(vec![6]), 5));
    assert_eq!(script.freshness(), Freshness::Loading);
    script.respond(Lane::Poll, assured(&Answer::Commands(history(5)), 5));
    assert_eq!(
        (script.freshness(), script.follower.leader(script.now)),
        (Freshness::Current, Some("c"))
    );
}

#[test]
fn a_voter_is_kept_while_the_line_explains_its_delay_but_reads_wait_no_longer() {
    let mut script = Script::loaded(3);
    let mut queue = Patience::default();
    queue.round_trip = Duration::from_secs(3);
    script.patience = [queue; 2];
    let read = script.follower.start_read(script.now);
    assert_eq!(script.calls(), ["Confirm a"]);
    assert_eq!(script.after(CONFIRM_TIMEOUTS[0]), [""; 0]);
    assert_eq!(script.after(REPLICA_TIMEOUT), [""; 0]);
    assert!(script.follower.tickets.failed >= read);
    let calls = script.after(queue.round_trip);
    assert!(calls.contains(&"Poll b".to_owned()), "{calls:?}");
}

#[test]
fn reads_share_a_confirmation_but_never_one_that_was_sent_before_them() {
    let mut script = Script::loaded(3);
    let first = script.follower.start_read(script.now);
    assert_eq!(script.calls(), ["Confirm a"]);
    let later = [(); 500].map(|()| script.follower.start_read(script.now));
    assert_eq!(script.calls(), [""; 0]);
    assert_eq!(
        script.respond(Lane::Confirm, assured(&Answer::Ends(vec![4]), 3)),
        ["Confirm a"]
    );
    assert!((first..later[0]).contains(&script.follower.tickets().confirmed));
    assert_eq!(
        script.respond(Lane::Confirm, assured(&Answer::Ends(vec![4]), 3)),
        [""; 0]
    );
    assert!(script.follower.tickets().confirmed >= later[499]);
}

#[test]
fn a_late_poll_is_abandoned_only_if_the_voter_fails_a_confirmation_too() {
    for is_alive in [true, false] {
        let mut script = Script::loaded(3);
        assert!(script.follower.expect(4, script.now));
        assert_eq!(script.after(POLL_GRACE), ["Confirm a"]);
        if is_alive {
            script.respond(Lane::Confirm, assured(&Answer::Ends(vec![5]), 4));
            assert_eq!(script.after(CONFIRM_TIMEOUTS[0]), [""; 0]);
        } else {
            assert_eq!(script.after(CONFIRM_TIMEOUTS[0]), ["Poll b"]);
        }
    }
}

#[test]
fn a_write_stops_waiting_for_a_revision_that_never_arrives() {
    let mut script = Script::loaded(3);
    script.follower.expect(5, script.now);
    script.respond(Lane::Poll, assured(&Answer::Commands(history(4)), 4));
    script.after(REPLICA_TIMEOUT / 2);
    assert_eq!(script.follower.abandoned_revision(), 0);
    script.after(REPLICA_TIMEOUT / 2);
    assert_eq!(script.follower.abandoned_revision(), 5);
}

#[test]
fn an_older_voter_is_followed_and_its_leader_confirms() {
    let mut script = Script::new();
    script.respond(Lane::Poll, Answer::Commands(history(3)).encode());
    assert_eq!(
        script.respond(Lane::Confirm, Answer::Led(Some("c".into())).encode()),
        ["Poll c", "Confirm c"]
    );
    script.respond(Lane::Confirm, Answer::Ends(vec![4]).encode());
    assert_eq!(
        (script.freshness(), script.follower.leader(script.now)),
        (Freshness::Current, Some("c"))
    );
    // Its empty responses prove nothing, because it also sends them without a quorum.
    script.after(POLL_WAIT);
    script.respond(Lane::Poll, Answer::Commands(Vec::new()).encode());
    assert_eq!(script.after(Duration::from_secs(1)), ["Confirm c"]);
}

#[test]
fn only_a_voter_that_has_asked_the_leader_can_take_the_replica_back() {
    let mut script = Script::loaded(5);
    assert_eq!(script.respond(Lane::Poll, snapshot(3).encode()), ["Poll b"]);
    assert_eq!(script.follower.replica.revision(), 5);
    assert_eq!(
        script.respond(Lane::Poll, assured(&snapshot(3), 3)),
        ["Poll b", "Confirm b"]
    );
    assert_eq!(
        (script.follower.replica.revision(), script.freshness()),
        (3, Freshness::Loading)
    );
    assert_eq!(
        script.follower.highest_revision(),
        5,
        "the voters must continue above the lost revisions"
    );
}

#[test]
fn reads_wait_for_an_election_and_fail_promptly_in_an_outage() {
    let mut script = Script::loaded(3);
    let fail_round = |script: &mut Script| {
        script.after(16 * PAUSE);
        for _ in 0..3 {
            script.respond(
                Lane::Confirm,
                Answer::NoQuorum {
                    reached: 1,
                    voters: 3,
                }
                .encode(),
            );
        }
    };
    let ticket = script.follower.start_read(script.now);
    fail_round(&mut script);
    assert!(script.follower.tickets().failed < ticket);
    assert_eq!(script.follower.leader(script.now), None);
    script.now += STALE_AFTER;
    fail_round(&mut script);
    assert!(script.follower.tickets().failed >= ticket);
    let problem = script.follower.problem();
    assert_eq!(
        (problem.kind(), problem.message()),
        (ErrorKind::Unavailable, "no quorum: 1 of 3 voters reachable")
    );
    // A read does not wait for voters that have stopped responding.
    let ticket = script.follower.start_read(script.now);
    script.after(OUTAGE_READ_TIMEOUT);
    assert!(script.follower.tickets().failed >= ticket);
}

#[test]
fn an_oversized_or_inconsistent_snapshot_changes_nothing() {
    let part = Bytes::from_static(b"part");
    for (offset, size, part) in [
        (0, u64::MAX, &part),
        (4, 8, &part),
        (0, 8, &Bytes::new()),
        (0, 4, &part),
    ] {
        let mut script = Script::loaded(3);
        let answer = Answer::Snapshot {
            revision: 9,
            offset,
            size,
            part: part.clone(),
        };
        assert_eq!(
            script.respond(Lane::Poll, assured(&answer, 9)),
            ["Poll b"],
            "{answer:?}"
        );
        assert_eq!(
            (script.follower.replica.revision(), script.freshness()),
            (3, Freshness::Current)
        );
    }
}

#[test]
fn polls_pause_only_while_nothing_waits_for_changes() {
    let mut script = Script::loaded(1);
    let mut revision = 1;
    let mut deliver = |script: &mut Script| {
        revision += 1;
        script.respond(
            Lane::Poll,
            assured(&Answer::Commands(history(revision)), revision),
        )
    };
    assert_eq!(deliver(&mut script), ["Poll a"]);
    script.now += ACTIVE_FOR;
    assert_eq!(deliver(&mut script), [""; 0]);
    script.now += POLL_GAP;
    assert_eq!(script.calls(), ["Poll a"]);

    let watcher = script
        .follower
        .replica
        .changes(crate::consistent::Scope::Sessions);
    assert_eq!(deliver(&mut script), ["Poll a"]);
    drop(watcher);
    assert_eq!(deliver(&mut script), [""; 0]);
    assert!(script.follower.expect(9, script.now));
    assert_eq!(script.calls(), ["Poll a"]);
}

#[test]
fn the_follower_returns_to_the_local_voter_as_soon_as_that_voter_keeps_up() {
    let mut script = Script::loaded(3);
    let local = Replica::default();
    let commands = |revision| assured(&Answer::Commands(history(revision)), revision);
    script.follower.set_local(&local);
    assert_eq!(
        script.respond(Lane::Poll, Answer::Led(None).encode()),
        ["Poll b"]
    );
    script.after(LOCAL_BACKOFF.delay());
    assert_eq!(script.respond(Lane::Poll, commands(4)), ["Poll b"]);
    local.apply(history(6));
    assert_eq!(script.respond(Lane::Poll, commands(5)), ["Poll a"]);
    assert_eq!(script.respond(Lane::Poll, commands(6)), [""; 0]);
    local.apply(history(7));
    assert_eq!(
        script.follower.replica.revision(),
        7,
        "a mirror needs no poll"
    );
    assert_eq!(script.after(MIRROR_POLL_GAP), ["Poll a"]);
}

#[test]
fn an_empty_replica_shares_the_keys_of_the_local_voter_instead_of_loading_a_snapshot() {
    let mut script = Script::new();
    let local = Replica::default();
    local.apply(history(5));
    script.follower.set_local(&local);
    let empty = Answer::Snapshot {
        revision: 5,
        offset: 0,
        size: 0,
        part: Bytes::new(),
    };
    script.respond(Lane::Poll, assured(&empty, 5));
    assert_eq!(script.freshness(), Freshness::Loading);
    script.respond(Lane::Confirm, assured(&Answer::Ends(vec![6]), 5));
    assert_eq!(script.freshness(), Freshness::Current);
    local.apply(history(7));
    assert_eq!(script.follower.replica.revision(), 7);
}

#[test]
fn a_local_voter_that_cannot_reach_the_leader_is_tried_less_and_less_often() {
    let mut script = Script::loaded(3);
    let mut attempts = Vec::new();
    for second in 0..1500 {
        script.after(Duration::from_secs(1));
        if script.follower.follows_local_voter() {
            attempts.push(second);
            script.respond(Lane::Poll, Answer::Led(None).encode());
        }
        script.respond(Lane::Poll, assured(&Answer::Commands(Vec::new()), 3));
    }
    let gaps: Vec<u32> = attempts.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(
        gaps.is_sorted() && gaps.len() < 16 && gaps.last() >= Some(&400),
        "{gaps:?}"
    );
}

fn marks(names: &[&str]) -> Marks {
    Marks::new(names.iter().map(|name| (*name).into()).collect())
}

#[test]
fn a_read_moves_on_when_its_voter_becomes_unreachable() {
    let mut script = Script::loaded(3);
    let ticket = script.follower.start_read(script.now);
    assert_eq!(script.calls(), ["Confirm a"]);
    script.follower.set_marks(marks(&["b"]), script.now);
    assert_eq!(script.calls(), [""; 0], "only the source's mark matters");
    script.follower.set_marks(marks(&["a", "b"]), script.now);
    assert_eq!(script.calls(), ["Poll c", "Confirm c"]);
    script.respond(Lane::Confirm, assured(&Answer::Ends(vec![4]), 3));
    assert!(script.follower.tickets().confirmed >= ticket);
}

#[test]
fn marked_voters_are_tried_when_no_other_voter_responds() {
    let mut script = Script::loaded(3);
    script
        .follower
        .set_marks(marks(&["a", "b", "c"]), script.now);
    assert_eq!(script.calls(), [""; 0], "there is no better voter");
    script.follower.set_marks(marks(&["b", "c"]), script.now);
    script
        .follower
        .receive(Lane::Poll, Err(CallError::NoAnswer("a".into())), script.now);
    assert_eq!(script.calls(), ["Poll b"]);
}
