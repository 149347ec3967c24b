//! The session of `thane lock`, from opening it to losing the lock. This is a state machine without
//! IO. The queue itself is the agent's job.

use std::time::{Duration, Instant};

use thane::{ErrorCode, ErrorKind};
use thane_api::client::RpcError;
use thane_wire::rpc::LockTaken;

use super::earliest;

/// Number of renewals per lease while the lock is held.
const RENEWALS: u32 = 3;
/// The time that a waiter reserves for a renewal, if its lease is long enough. It covers a leader
/// election.
const RENEWAL_MARGIN: Duration = Duration::from_secs(5);
/// The pause after a failed request.
pub(super) const RETRY: Duration = Duration::from_millis(250);
/// How often the holder checks that it still holds the lock.
const VERIFY: Duration = Duration::from_millis(250);
/// Maximum time past `-wait` for a request that is in flight.
const SLACK: Duration = Duration::from_secs(2);
/// Minimum time for the first attempt, so that a very short `-wait` can still take a free lock.
const ATTEMPT_MIN: Duration = Duration::from_secs(4);
/// How long to retry after an error that may or may not be transient, such as a lack of capacity.
const DOUBTFUL_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Request {
    Open {
        lease: Duration,
    },
    Renew(String),
    Take {
        session: String,
        wait: Duration,
    },
    /// Checks in the agent's replica that the session still holds the lock. Unless that replica is
    /// behind, this notices a loss sooner than the next renewal.
    Verify(String),
    End(String),
}

#[derive(Debug)]
pub(super) struct Response {
    pub(super) request: Request,
    pub(super) sent: Instant,
    pub(super) result: Result<Reply, RpcError>,
}

#[derive(Debug)]
pub(super) enum Reply {
    Done,
    Session(String),
    Lock(LockTaken),
    /// The session was renewed. At this revision, it held the lock with this fencing token, if at all.
    Renewed {
        revision: u64,
        fence: Option<u64>,
    },
    NotHeld,
}

/// The outcome of waiting for the lock.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The lock is held with this fencing token, and at least two thirds of the lease are left.
    Acquired(u64),
    /// The lock is still held. The value describes the holder.
    NotFree(Vec<u8>),
    Failed(RpcError),
    /// The time ran out without any response.
    Undecided,
}

#[derive(Debug)]
pub(super) struct Claim {
    lease: Duration,
    deadline: Option<Instant>,
    give_up_at: Option<Instant>,
    session: Option<Session>,
    /// When to send the next `Open`, `Take` or `Verify`. `None` while one is in flight.
    step_at: Option<Instant>,
    /// Whether a session was ever opened.
    has_begun: bool,
    /// Whether the job has started. After that, a lost lock is never reacquired.
    is_holding: bool,
    is_revoked: bool,
    problem: Option<RpcError>,
    /// The start of the current run of failures that may be permanent.
    doubtful_since: Option<Instant>,
    outcome: Option<Outcome>,
}

#[derive(Debug)]
struct Session {
    id: String,
    /// When the last successful renewal was sent. The voters start their timer later than that.
    renewed: Instant,
    /// When to send the next renewal. `None` while one is in flight.
    renew_at: Option<Instant>,
    fence: Option<u64>,
}

impl Claim {
    pub(super) fn new(lease: Duration, wait: Option<Duration>, now: Instant) -> Self {
        Self {
            lease,
            deadline: wait.map(|wait| now + wait),
            give_up_at: wait.map(|wait| now + (wait + SLACK).max(ATTEMPT_MIN)),
            session: None,
            step_at: Some(now),
            has_begun: false,
            is_holding: false,
            is_revoked: false,
            problem: None,
            doubtful_since: None,
            outcome: None,
        }
    }

    pub(super) fn session(&self) -> Option<&str> {
        self.session.as_ref().map(|session| &*session.id)
    }

    /// The error of the last response, if it is being retried.
    pub(super) const fn problem(&self) -> Option<&RpcError> {
        self.problem.as_ref()
    }

    pub(super) const fn give_up_at(&self) -> Option<Instant> {
        self.give_up_at
    }

    /// The time at which the lock is considered lost unless a renewal succeeds. This leaves the
    /// last third of the lease for stopping the job.
    pub(super) fn lost_at(&self) -> Option<Instant> {
        self.session
            .as_ref()
            .map(|session| session.renewed + self.lease / RENEWALS * (RENEWALS - 1))
    }

    pub(super) fn is_lost(&self, now: Instant) -> bool {
        self.is_revoked || self.lost_at().is_none_or(|at| now >= at)
    }

    pub(super) const fn is_revoked(&self) -> bool {
        self.is_revoked
    }

    pub(super) const fn reason_for_loss(&self) -> &'static str {
        if self.is_revoked {
            "It was deleted, or its session has ended."
        } else {
            "No renewal was confirmed in time; run 'thane doctor'."
        }
    }

    /// The time between SIGTERM and SIGKILL after the lock is lost. It leaves a twelfth of the
    /// lease for SIGKILL to take effect.
    pub(super) fn kill_grace(&self) -> Duration {
        self.lease / 4
    }

    /// When the job must be dead: after [`Claim::kill_at`], and shortly before the lease expires.
    pub(super) fn last_safe_moment(&self) -> Option<Instant> {
        self.lost_at()
            .map(|at| at + self.kill_grace() + self.lease / 24)
    }

    /// When to kill a job whose lock was found to be lost at `now`.
    pub(super) fn kill_at(&self, now: Instant) -> Instant {
        self.lost_at().map_or(now, |at| at.min(now)) + self.kill_grace()
    }

    /// When the next request is due.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        earliest([
            self.step_at,
            self.session.as_ref().and_then(|session| session.renew_at),
        ])
    }

    pub(super) fn poll_request(&mut self, now: Instant) -> Option<Request> {
        if let Some(session) = &mut self.session
            && session.renew_at.take_if(|at| *at <= now).is_some()
        {
            return Some(Request::Renew(session.id.clone()));
        }
        self.step_at.take_if(|at| *at <= now)?;
        Some(match &self.session {
            None => Request::Open { lease: self.lease },
            Some(Session {
                id, fence: Some(_), ..
            }) => Request::Verify(id.clone()),
            Some(Session { id, .. }) => {
                let wait = self
                    .deadline
                    .map_or(Duration::MAX, |at| at.saturating_duration_since(now));
                Request::Take {
                    session: id.clone(),
                    wait,
                }
            }
        })
    }

    /// Returns the outcome once the wait is over.
    pub(super) fn poll_outcome(&mut self, now: Instant) -> Option<Outcome> {
        if let Some(Session {
            fence: Some(fence),
            renewed,
            ..
        }) = self.session
            && now < renewed + self.lease / RENEWALS
        {
            self.is_holding = true;
            return Some(Outcome::Acquired(fence));
        }
        let is_out_of_time = self.give_up_at.is_some_and(|at| now >= at);
        let out_of_time = || {
            self.problem
                .take()
                .map_or(Outcome::Undecided, Outcome::Failed)
        };
        self.outcome
            .take()
            .or_else(|| is_out_of_time.then(out_of_time))
    }

    pub(super) fn handle(
        &mut self,
        Response {
            request,
            sent,
            result,
        }: Response,
        now: Instant,
    ) {
        let id = match &request {
            Request::Open { .. } => None,
            Request::Renew(id)
            | Request::Take { session: id, .. }
            | Request::Verify(id)
            | Request::End(id) => Some(id.as_str()),
        };
        if id != self.session() {
            // The response is for a session that has since been replaced.
            return;
        }
        match result {
            Ok(reply) => self.succeeded(reply, sent, now),
            Err(error) if error.code() == Some(ErrorCode::UnknownSession) => {
                self.session_ended(now);
            }
            Err(error) => self.failed(&request, error, now),
        }
    }

    fn succeeded(&mut self, reply: Reply, sent: Instant, now: Instant) {
        self.problem = None;
        let renew_at = Some(sent + self.renewal_interval());
        match (reply, &mut self.session) {
            (Reply::Session(id), _) => {
                self.session = Some(Session {
                    id,
                    renewed: sent,
                    renew_at,
                    fence: None,
                });
                self.step_at = Some(now);
                self.has_begun = true;
                self.doubtful_since = None;
            }
            (Reply::Renewed { revision, fence }, Some(session)) => {
                session.renewed = sent;
                session.renew_at = renew_at;
                // A renewal from before the acquisition proves nothing.
                let is_lost = |own| revision >= own && fence != Some(own);
                if session.fence.is_some_and(is_lost) {
                    self.lock_lost(now);
                }
            }
            (Reply::Lock(LockTaken { fence: 0, holder }), _) => {
                self.step_at = Some(now);
                self.doubtful_since = None;
                if self.is_overdue(now) {
                    self.outcome = Some(Outcome::NotFree(holder));
                }
            }
            (Reply::Lock(LockTaken { fence, .. }), Some(session)) => {
                session.fence = Some(fence);
                self.step_at = Some(now + VERIFY);
                session.renew_at = session
                    .renew_at
                    .and(Some(session.renewed + self.lease / RENEWALS));
            }
            (Reply::NotHeld, _) => self.lock_lost(now),
            _ => self.step_at = Some(now + VERIFY),
        }
    }

    /// A waiter has no job to stop, so it renews less often than a holder. In a long queue,
    /// renewals are most of the voters' work.
    fn renewal_interval(&self) -> Duration {
        let part = self.lease / RENEWALS;
        let is_waiting = self
            .session
            .as_ref()
            .is_none_or(|session| session.fence.is_none());
        if is_waiting {
            self.lease
                .saturating_sub(part.max(RENEWAL_MARGIN))
                .max(part)
        } else {
            part
        }
    }

    /// Handles the deletion of the lock. A claim whose job has not started waits for it again.
    fn lock_lost(&mut self, now: Instant) {
        if self.is_holding {
            self.is_revoked = true;
        } else if let Some(session) = &mut self.session {
            session.fence = None;
            self.step_at = Some(now);
        }
    }

    /// Handles the end of the session. A waiter starts over with a new session, and a holder has
    /// lost its lock.
    fn session_ended(&mut self, now: Instant) {
        if self.is_holding {
            self.is_revoked = true;
        } else {
            self.session = None;
            self.step_at = Some(now);
        }
    }

    fn failed(&mut self, request: &Request, error: RpcError, now: Instant) {
        match (request, &mut self.session) {
            (Request::Renew(_), Some(session)) => session.renew_at = Some(now + RETRY),
            _ => self.step_at = Some(now + RETRY),
        }
        let is_attempt = matches!(request, Request::Open { .. } | Request::Take { .. });
        if is_attempt && (self.is_overdue(now) || !self.may_retry(&error, now)) {
            self.outcome = Some(Outcome::Failed(error));
        } else {
            self.problem = Some(error);
        }
    }

    fn may_retry(&mut self, error: &RpcError, now: Instant) -> bool {
        // Without `-wait`, a cluster that has no voters at all would otherwise block the command
        // forever.
        if !self.has_begun && self.deadline.is_none() {
            return false;
        }
        let doubtful_since = self.doubtful_since.take();
        let RpcError::Agent(error) = error else {
            return true;
        };
        match error.kind() {
            ErrorKind::Unavailable | ErrorKind::Unreachable | ErrorKind::InDoubt => true,
            ErrorKind::Overloaded | ErrorKind::Internal => {
                now < *self.doubtful_since.insert(doubtful_since.unwrap_or(now)) + DOUBTFUL_MAX
            }
            ErrorKind::Invalid
            | ErrorKind::NotFound
            | ErrorKind::Conflict
            | ErrorKind::Denied
            | ErrorKind::Disabled => false,
        }
    }

    fn is_overdue(&self, now: Instant) -> bool {
        self.deadline.is_some_and(|deadline| now >= deadline)
    }
}

#[cfg(test)]
mod tests;
