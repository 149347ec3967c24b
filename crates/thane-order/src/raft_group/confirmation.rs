//! Confirms that this voter's replica is current, with Raft's read index (section 6.4 of Ongaro's
//! dissertation).
//!
//! Concurrent callers share a round. A follower sends one request to the leader for all its
//! members, and the leader contacts a quorum once for all voters. Rounds overlap only if they are slow.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use openraft::LinearizerOption;
use thane::sync::lock;
use thane::topics::authority::{Answer, Assurance, Hints, KEYS_TOPIC, Question, service};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::RaftGroup;
use crate::member::{Member, PlantedBug};

/// The timeout of a request to the leader. Members wait longer for this voter, so that they receive
/// its error instead of timing out.
const LEADER_TIMEOUT: Duration = Duration::from_millis(800);
/// Maximum time for a round of heartbeats, or for applying the confirmed commands.
const ROUND_TIMEOUT: Duration = Duration::from_millis(1500);

/// Maximum time that a round delays the next one. It equals the interval of heartbeats, so overlapping
/// rounds cause no further traffic at the leader.
const OVERLAP_AFTER: Duration = Duration::from_millis(100);

/// Evidence that the replica had every committed command at some time.
#[derive(Debug, Clone)]
pub(super) struct Confirmation {
    pub(super) leader: String,
    pub(super) revision: u64,
    at: Instant,
}

impl Confirmation {
    pub(super) fn age(&self) -> Duration {
        self.at.elapsed()
    }

    pub(super) fn assurance(self) -> Assurance {
        let age_ms = self.age().as_millis() as u64;
        Assurance {
            leader: self.leader,
            revision: self.revision,
            age_ms,
            is_diverged: false,
        }
    }
}

/// A confirmation, or the response that explains why there is none.
pub(super) type Confirmed = Result<Confirmation, Answer>;

/// A round, which its callers drive.
#[derive(Debug)]
struct Round {
    number: u64,
    began: Instant,
    result: Option<WeakShared<BoxFuture<'static, Confirmed>>>,
}

impl Round {
    fn running(&self) -> Option<Shared<BoxFuture<'static, Confirmed>>> {
        self.result.as_ref()?.upgrade()
    }
}

#[derive(Debug, Default)]
pub(super) struct Confirmations {
    started: AtomicU64,
    /// The lock is held by the caller that will start the next round.
    last_round: tokio::sync::Mutex<Option<Round>>,
    last_success: Mutex<Option<Confirmation>>,
}

impl<M: Member> RaftGroup<M> {
    /// Waits until the replica has every command that was committed before the call.
    pub(super) async fn confirm(self: &Arc<Self>) -> Confirmed {
        self.confirm_spaced(Duration::ZERO).await
    }

    /// Like [`RaftGroup::confirm`], but starts no round within `gap` of the last one, so that more
    /// callers share each.
    pub(super) async fn confirm_spaced(self: &Arc<Self>, gap: Duration) -> Confirmed {
        let too_early = self.confirmations.started.load(Ordering::SeqCst);
        let last_success = &self.confirmations.last_success;
        let due = lock(last_success).as_ref().map(|last| last.at + gap);
        if let Some(due) = due.filter(|due| *due > Instant::now()) {
            sleep_until(due).await;
        }
        self.round_after(too_early).await.await
    }

    /// Returns a round with a higher number, and starts it if necessary.
    async fn round_after(
        self: &Arc<Self>,
        too_early: u64,
    ) -> Shared<BoxFuture<'static, Confirmed>> {
        let mut last_round = self.confirmations.last_round.lock().await;
        if let Some(last) = last_round.as_ref()
            && let Some(running) = last.running()
        {
            if last.number > too_early {
                return running;
            }
            _ = timeout_at(last.began + OVERLAP_AFTER, running).await;
        }
        let number = self.confirmations.started.fetch_add(1, Ordering::SeqCst) + 1;
        let result = Arc::clone(self).run_round().boxed().shared();
        *last_round = Some(Round {
            number,
            began: Instant::now(),
            result: result.downgrade(),
        });
        result
    }

    async fn run_round(self: Arc<Self>) -> Confirmed {
        let confirmation = self.confirm_once().await?;
        let mut last = lock(&self.confirmations.last_success);
        if last.as_ref().is_none_or(|last| last.at <= confirmation.at) {
            *last = Some(confirmation.clone());
        }
        Ok(confirmation)
    }

    /// Returns the last confirmation if it is recent enough, and otherwise obtains a new
    /// confirmation.
    pub(super) async fn confirmed_within(self: &Arc<Self>, age_max: Duration) -> Confirmed {
        let last = lock(&self.confirmations.last_success).clone();
        match last.filter(|confirmation| confirmation.age() <= age_max) {
            Some(last) => Ok(last),
            None => self.confirm().await,
        }
    }

    /// Like [`RaftGroup::confirmed_within`], with a [last resort](RaftGroup::last_resort).
    pub(super) async fn confirmed_for(
        self: &Arc<Self>,
        hints: &Hints,
        age_max: Duration,
    ) -> Confirmed {
        let confirmed = self.confirmed_within(age_max).await;
        confirmed.or_else(|refusal| self.last_resort(hints, refusal))
    }

    /// Returns the last confirmation, however old, if the member accepts stale data. A voter that no
    /// leader has confirmed since it started has none, because its disk may be an old copy.
    pub(super) fn last_resort(&self, hints: &Hints, refusal: Answer) -> Confirmed {
        let last = lock(&self.confirmations.last_success).clone();
        last.filter(|_| hints.accepts_stale).ok_or(refusal)
    }

    /// Whether a leader has confirmed the keys since this voter started.
    pub(super) fn was_confirmed(&self) -> bool {
        lock(&self.confirmations.last_success)
            .as_ref()
            .is_some_and(|last| last.revision > 0)
    }

    /// Starts a round in the background, unless one is running.
    pub(super) fn confirm_soon(self: &Arc<Self>) {
        let last_round = self.confirmations.last_round.try_lock();
        if last_round.is_ok_and(|last| last.as_ref().and_then(Round::running).is_none()) {
            let raft_group = Arc::clone(self);
            tokio::spawn(async move { raft_group.confirm().await });
        }
    }

    async fn confirm_once(self: &Arc<Self>) -> Confirmed {
        let at = Instant::now();
        if self.member.has_bug(PlantedBug::ReadsWithoutQuorum) {
            return Ok(Confirmation {
                leader: self.member.name(),
                revision: self.shared.replica.revision(),
                at,
            });
        }
        match self.cannot_lead() {
            None => Ok(Confirmation {
                leader: self.member.name(),
                revision: self.ask_quorum().await?,
                at,
            }),
            Some(Answer::Led(Some(leader))) => {
                let Some(revision) = self.ask_leader(&leader).await else {
                    return Err(self.outdated_voter_refusal().unwrap_or(Answer::Led(None)));
                };
                let time_limit = ROUND_TIMEOUT + self.quorum_delay();
                let applied = timeout(time_limit, self.shared.replica.reaches(revision)).await;
                applied
                    .map(|()| Confirmation {
                        leader,
                        revision,
                        at,
                    })
                    .map_err(|_behind| Answer::Led(None))
            }
            Some(refusal) => Err(refusal),
        }
    }

    /// Whether a quorum confirms in time that this voter leads, and it has applied everything that
    /// was committed before.
    pub(super) async fn is_up_to_date(&self, time_limit: Duration) -> bool {
        let read_index = LinearizerOption::new(Some(Duration::ZERO), true);
        let read_index = read_index.with_wait_timeout(self.lease());
        let confirmed = self.raft.ensure_linearizable(read_index);
        let confirmed = timeout(time_limit + self.quorum_delay(), confirmed).await;
        matches!(confirmed, Ok(Ok(_)))
    }

    async fn ask_quorum(self: &Arc<Self>) -> Result<u64, Answer> {
        if !self.is_up_to_date(ROUND_TIMEOUT).await {
            return Err(Answer::Led(None));
        }
        // After a restore, only a new epoch distinguishes the restored history from the lost
        // history. No epoch is needed if the keys were never used.
        if self.highest_revision() > 0
            && let Some(refusal) = self.cannot_decide()
        {
            return Err(refusal);
        }
        Ok(self.shared.replica.revision())
    }

    async fn ask_leader(&self, leader: &str) -> Option<u64> {
        let hints = Hints {
            highest_revision: self.highest_revision(),
            last_write: self.missing_write(),
            ..Hints::default()
        };
        let question = hints.after(&Question::Ends(vec![KEYS_TOPIC]));
        let time_limit = LEADER_TIMEOUT + self.quorum_delay();
        let response = self
            .member
            .call(leader, service(self.group), question, time_limit)
            .await
            .ok()?;
        match Answer::decode(&response) {
            Ok(Answer::Ends(ends)) => ends.first().map(|next| next.saturating_sub(1)),
            _ => None,
        }
    }
}
