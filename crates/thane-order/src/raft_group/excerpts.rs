//! Serves the members whose replicas are partial. It holds each poll until one of the member's parts
//! changes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use thane::calls::BODY_BYTES_MAX;
use thane::consistent::{Position, Reader};
use thane::sync::lock;
use thane::topics::authority::{Answer, Hints, Wanted};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout};

use super::RaftGroup;
use super::followers::{CONFIRMATION_AGE_MAX, RENEW_AFTER, WAIT_MAX};
use crate::member::Member;

/// How long a poll waits for this voter to apply a revision that the member knows to be committed.
pub(super) const APPLY_WAIT: Duration = Duration::from_millis(1500);
/// The time between two responses to polls that a change has woken. A key that every member watches
/// then takes about a tenth of a core, however often it is written.
const WAKE_INTERVAL: Duration = Duration::from_micros(400);
/// The responses that were not needed for this long may be sent in a burst.
const WAKE_BURST: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(super) struct HeldPolls {
    /// Dropping a sender ends that poll's wait.
    waiting: Mutex<BTreeMap<Reader, oneshot::Sender<()>>>,
    /// When the next woken poll may be answered.
    next_turn: Mutex<Option<Instant>>,
}

/// One poll in [`HeldPolls`].
struct HeldPoll<'a> {
    polls: &'a HeldPolls,
    reader: Reader,
    replaced: oneshot::Receiver<()>,
}

impl Drop for HeldPoll<'_> {
    fn drop(&mut self) {
        self.replaced.close();
        let mut waiting = lock(&self.polls.waiting);
        if waiting
            .get(&self.reader)
            .is_some_and(oneshot::Sender::is_closed)
        {
            waiting.remove(&self.reader);
        }
    }
}

impl HeldPolls {
    /// Ends the wait of the reader's previous poll, whose response it would ignore.
    fn begin(&self, reader: Reader) -> HeldPoll<'_> {
        let (sender, replaced) = oneshot::channel();
        lock(&self.waiting).insert(reader.clone(), sender);
        HeldPoll {
            polls: self,
            reader,
            replaced,
        }
    }

    /// Waits for a woken poll's turn. The response then covers all changes in the meantime.
    async fn take_turn(&self, deadline: Instant) {
        let now = Instant::now();
        let turn = {
            let mut next = lock(&self.next_turn);
            let earliest = now.checked_sub(WAKE_BURST).unwrap_or(now);
            let turn = next.map_or(earliest, |next| next.max(earliest));
            if turn < deadline {
                *next = Some(turn + WAKE_INTERVAL);
            }
            turn.min(deadline)
        };
        if turn > now {
            sleep_until(turn).await;
        }
    }
}

impl<M: Member> RaftGroup<M> {
    /// Responds to a partial replica's poll, once one of its parts has changed or its wait is over.
    pub(super) async fn serve_parts(
        self: &Arc<Self>,
        member: String,
        (position, wait): (Position, Duration),
        hints: &Hints,
        wanted: &Wanted,
    ) -> Result<Bytes, Answer> {
        let deadline = Instant::now() + wait.min(WAIT_MAX);
        let replica = &self.shared.replica;
        let reader = Reader {
            member,
            replica: wanted.reader,
        };
        // This precedes any wait, so that a member's amendments apply in the order of their arrival.
        let amendment = hints.amendment.as_ref();
        let mut parts = replica.begin_poll(&reader, position, wanted, amendment, Instant::now());
        let mut poll = self.held_polls.begin(reader);
        if position != Position::default() && !replica.read(|store| store.includes(position)) {
            // The member may just be ahead of this voter, in which case a reset would roll it back.
            self.confirm().await?;
        }
        let mut confirmation = self.confirmed_for(hints, CONFIRMATION_AGE_MAX).await?;
        if replica.revision() < wanted.revision && !hints.accepts_stale {
            // The member asks again if this voter is still behind.
            _ = timeout(APPLY_WAIT, replica.reaches(wanted.revision)).await;
        }

        if !wait.is_zero() {
            let woken = async {
                parts.ready().await;
                self.held_polls.take_turn(deadline).await;
            };
            let is_idle = tokio::select! {
                biased;
                _ = &mut poll.replaced => return Err(Answer::Done),
                () = woken => false,
                () = sleep_until(deadline) => true,
            };
            // Changes must not wait for a round trip to the leader.
            let age_max = if is_idle { RENEW_AFTER } else { Duration::MAX };
            confirmation = match self.confirmed_within(age_max).await {
                Ok(confirmation) => confirmation,
                // In an election, an error would send all members to the other voters at once.
                Err(_) => self.confirmed_within(CONFIRMATION_AGE_MAX).await?,
            };
        }
        if confirmation.age() > RENEW_AFTER {
            self.confirm_soon();
        }
        let response = parts.excerpt().encode(&confirmation.assurance());
        if response.len() > BODY_BYTES_MAX {
            // A session has thousands of locks. This response makes the member load a full replica.
            return Err(Answer::Commands(Vec::new()));
        }
        Ok(response)
    }
}
