//! Serves the members that follow this voter. A voter that cannot confirm that its replica is
//! current rejects those members, so that they switch to a different voter.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use thane::consistent::Position;
use thane::sync::lock;
use thane::topics::authority::{Answer, Assurance, Hints, WriteMark};
use tokio::time::{Instant, timeout};

use super::RaftGroup;
use crate::member::Member;
use crate::network::PART_BYTES;

/// Maximum time that a poll is held. A member notices a lost quorum only when it ends.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(2);
/// The age at which a confirmation is renewed, and the age at which it becomes too old to serve
/// commands.
pub(super) const RENEW_AFTER: Duration = Duration::from_millis(500);
pub(super) const CONFIRMATION_AGE_MAX: Duration = Duration::from_secs(3);
/// Approximate maximum size of a response to a poll. It is small, because members use a short
/// timeout to detect a dead voter.
const POLL_BYTES: usize = 128 << 10;
/// How long an encoded snapshot is kept after its last request.
const SNAPSHOT_TTL: Duration = Duration::from_secs(30);
/// Maximum number of encoded snapshots. A second snapshot lets downloads finish when a newcomer
/// needs a more recent snapshot.
const SNAPSHOTS_MAX: usize = 2;
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(250);

/// An encoded snapshot, which all concurrent downloads share.
#[derive(Debug)]
struct Snapshot {
    position: Position,
    bytes: Bytes,
    used: Instant,
}

impl Snapshot {
    fn part(&mut self, offset: usize, bytes_max: usize) -> Answer {
        self.used = Instant::now();
        let part = self
            .bytes
            .slice(offset..self.bytes.len().min(offset + bytes_max));
        Answer::Snapshot {
            revision: self.position.revision,
            offset: offset as u64,
            size: self.bytes.len() as u64,
            part,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Snapshots {
    encoded: Mutex<VecDeque<Snapshot>>,
    /// Held while a snapshot is being encoded.
    encoding: tokio::sync::Mutex<()>,
}

impl<M: Member> RaftGroup<M> {
    /// Frees unused snapshots, and starts this member's own view once the keys are in use.
    pub(super) async fn maintain_followers(self: Arc<Self>) {
        self.shared.replica.reaches(1).await;
        self.member.mirror_consistent_keys(&self.shared.replica);
        loop {
            tokio::time::sleep(MAINTENANCE_INTERVAL).await;
            lock(&self.snapshots.encoded).retain(|snapshot| snapshot.used.elapsed() < SNAPSHOT_TTL);
            self.listings.expire();
            self.shared.replica.forget_idle_members(Instant::now());
        }
    }

    fn can_continue(&self, position: Position) -> bool {
        self.shared.replica.commands_after(position, 0).is_some()
    }

    /// Responds to a poll with the commands after `position` once there are any, or with a
    /// snapshot.
    pub(super) async fn follow(
        self: &Arc<Self>,
        position: Position,
        wait: Duration,
        hints: &Hints,
    ) -> Result<Bytes, Answer> {
        let replica = &self.shared.replica;
        if !self.can_continue(position) {
            // The member may just be ahead of this voter, in which case a snapshot would roll it
            // back.
            let confirmation = match self.confirm().await {
                Err(refusal) if position == Position::default() => self.last_resort(hints, refusal),
                confirmed => confirmed,
            }?;
            if !self.can_continue(position) {
                let answer = if hints.can_share {
                    Answer::Snapshot {
                        revision: replica.revision(),
                        offset: 0,
                        size: 0,
                        part: Bytes::new(),
                    }
                } else {
                    self.first_part().await
                };
                return Ok(confirmation.assurance().after(&answer));
            }
        }
        self.confirmed_for(hints, CONFIRMATION_AGE_MAX).await?;
        let next = replica.reaches(position.revision.saturating_add(1));
        let is_idle = !hints.accepts_stale && timeout(wait.min(WAIT_MAX), next).await.is_err();
        // New commands must not wait for a round trip to the leader.
        let confirmation = self
            .confirmed_within(if is_idle { RENEW_AFTER } else { Duration::MAX })
            .await?;
        if confirmation.age() > RENEW_AFTER {
            self.confirm_soon();
        }
        // If a snapshot has replaced the commands meanwhile, the next poll gets it.
        let commands = if hints.applies_skipping {
            replica.commands_after(position, POLL_BYTES)
        } else {
            replica.plain_commands_after(position, POLL_BYTES)
        };
        let commands = commands.unwrap_or_default();
        if commands
            .last()
            .is_some_and(|last| last.revision < replica.revision())
        {
            replica.extend_retention();
        }
        Ok(confirmation.assurance().after(&Answer::Commands(commands)))
    }

    /// Responds to a member's request for the last committed revision. `position` is the position
    /// of its replica.
    pub(super) async fn confirm_for(self: &Arc<Self>, position: Position) -> Result<Bytes, Answer> {
        let confirmation = self.confirm().await?;
        let answer = Answer::Ends(vec![confirmation.revision + 1]);
        let is_diverged = position != Position::default()
            && !self.shared.replica.read(|store| store.includes(position));
        let assurance = Assurance {
            is_diverged,
            ..confirmation.assurance()
        };
        Ok(WriteMark::append(
            self.last_write(),
            assurance.after(&answer),
        ))
    }

    /// Returns a later part of a snapshot. If that snapshot is gone, the download starts over.
    pub(super) async fn snapshot_part(&self, revision: u64, offset: u64, hints: &Hints) -> Answer {
        let wanted = hints.part_bytes.map_or(PART_BYTES, |bytes| bytes as usize);
        let bytes_max = wanted.clamp(1, PART_BYTES);
        let is_wanted = |snapshot: &&mut Snapshot| {
            snapshot.position.revision == revision && offset < snapshot.bytes.len() as u64
        };
        self.shared.replica.extend_retention();
        let part = lock(&self.snapshots.encoded)
            .iter_mut()
            .find(is_wanted)
            .map(|it| it.part(offset as usize, bytes_max));
        match part {
            Some(part) => part,
            None => self.first_part().await,
        }
    }

    /// Starts the download of a snapshot. Members share the last
    /// snapshot for as long as this voter has the commands that follow it.
    async fn first_part(&self) -> Answer {
        let _one_at_a_time = self.snapshots.encoding.lock().await;
        let replica = self.shared.replica.clone();
        replica.retain_for_download();
        if let Some(snapshot) = lock(&self.snapshots.encoded).back_mut()
            && self.can_continue(snapshot.position)
        {
            return snapshot.part(0, POLL_BYTES);
        }
        let encode = move || {
            let store = replica.read(Clone::clone);
            (store.position(), store.encode())
        };
        let (position, bytes) = self.member.offload(encode).await;
        let mut snapshot = Snapshot {
            position,
            bytes,
            used: Instant::now(),
        };
        let part = snapshot.part(0, POLL_BYTES);
        let mut snapshots = lock(&self.snapshots.encoded);
        if snapshots.len() == SNAPSHOTS_MAX {
            snapshots.pop_front();
        }
        snapshots.push_back(snapshot);
        part
    }
}
