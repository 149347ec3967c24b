//! A session that is renewed in the background.

use std::sync::Arc;
use std::time::Duration;

use thane_core::consistent::{OnEnd, Session, SessionId, Why};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use super::acquire::is_transient;
use super::partial::Hold;
use super::{ConsistentError, ConsistentKv, SessionState};
use crate::node::Node;
use crate::stop_gate::Activity;
use crate::suspension;
use crate::task::boxed;

/// Number of renewals per lease.
const RENEWALS: u32 = 3;
/// The delay before retrying a renewal that the voters did not decide.
const RETRY: Duration = Duration::from_millis(100);
/// Maximum time for ending a session in the background.
const END_TIMEOUT: Duration = Duration::from_secs(60);

/// A session owned by this process. Dropping it ends the session.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) kv: ConsistentKv,
    pub(super) session: SessionId,
    duration: Duration,
    /// When the last successful renewal was sent, according to [`now`]. The channel closes when the
    /// session has ended.
    renewed: watch::Receiver<Instant>,
    /// The session's locks at the last renewal.
    state: watch::Receiver<Option<SessionState>>,
    renewing: AbortHandle,
    has_ended: bool,
}

impl Lease {
    pub(super) async fn begin(
        kv: &ConsistentKv,
        name: &str,
        duration: Duration,
    ) -> Result<Self, ConsistentError> {
        let (report, renewed) = watch::channel(now());
        let session = Session {
            name: name.to_owned(),
            member: kv.node().name().to_owned(),
            lease_ms: duration.as_millis() as u64,
            on_end: OnEnd::Delete,
            ..Session::default()
        };
        let session = kv.open_session(session).await?;
        let (report_state, state) = watch::channel(None);
        let renewals = Box::pin(renew(kv.clone(), session, duration, report, report_state));
        let renewing = kv
            .node()
            .inner
            .runtime
            .spawn(boxed(renewals))
            .abort_handle();
        Ok(Self {
            kv: kv.clone(),
            session,
            duration,
            renewed,
            state,
            renewing,
            has_ended: false,
        })
    }

    /// Waits until at least two thirds of the lease are left. Returns false if the session has
    /// ended instead.
    pub(super) async fn refreshed(&mut self) -> bool {
        let interval = self.duration / RENEWALS;
        self.renewed
            .wait_for(|renewed| now() < *renewed + interval)
            .await
            .is_ok()
    }

    /// Completes when the session has ended, or when only a third of the lease is left, which gives
    /// the application time to stop. Renewals stop at that point.
    ///
    /// The voters measure a lease from when they receive a renewal, while this side measures it
    /// from before sending, so the lease always expires here first.
    pub(super) fn expiry(&self) -> impl Future<Output = ()> + use<> {
        let mut renewed = self.renewed.clone();
        let renewing = self.renewing.clone();
        let safe = self.safe_for();
        async move {
            loop {
                let left = (*renewed.borrow_and_update() + safe).saturating_duration_since(now());
                let change =
                    tokio::time::timeout(left.min(suspension::CHECK_INTERVAL), renewed.changed());
                if left.is_zero() || matches!(change.await, Ok(Err(_ended))) {
                    return renewing.abort();
                }
            }
        }
    }

    /// Completes when a renewal shows that the session has lost this lock, or when renewals stop.
    pub(super) fn loss(&self, key: Arc<str>, fence: u64) -> impl Future<Output = ()> + use<> {
        let mut state = self.state.clone();
        async move {
            let has_lost = |state: &SessionState| state.has_lost(&key, fence);
            _ = state.wait_for(|it| it.as_ref().is_some_and(has_lost)).await;
        }
    }

    /// Whether [`Lease::expiry`] is due. After a suspension, this is true before any task has run.
    pub(super) fn is_expired(&self) -> bool {
        now() >= *self.renewed.borrow() + self.safe_for()
    }

    pub(super) fn stop_renewing(&self) {
        self.renewing.abort();
    }

    /// How long after a renewal the holder may rely on the lease.
    fn safe_for(&self) -> Duration {
        self.duration.saturating_sub(self.duration / RENEWALS)
    }

    /// Makes a shutdown wait until the result is dropped.
    pub(super) fn begin_release(&self) -> Activity {
        self.kv.node().stop_gate().releases.begin()
    }

    pub(super) async fn end(mut self) -> Result<(), ConsistentError> {
        self.renewing.abort();
        let ended = self.kv.end_session(self.session).await;
        self.has_ended = ended.is_ok();
        match ended {
            Err(error) if matches!(error.refusal(), Some(Why::NoSession(_))) => {
                self.has_ended = true;
                Ok(())
            }
            other => other,
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.renewing.abort();
        if !self.has_ended {
            let releasing = self.begin_release();
            let ending = end_abandoned(self.kv.clone(), self.session);
            self.kv.node().inner.runtime.spawn(boxed(async move {
                ending.await;
                drop(releasing);
            }));
        }
    }
}

/// Ends a session whose owner is gone. Retries through a short outage, after which the lease would
/// start over and keep the lock idle. The retries do not keep a dropped node running.
async fn end_abandoned(mut kv: ConsistentKv, session: SessionId) {
    let node = Arc::downgrade(&kv.node().inner);
    let until = Instant::now() + END_TIMEOUT;
    while kv
        .end_session(session)
        .await
        .is_err_and(|error| is_transient(&error))
        && Instant::now() < until
    {
        drop(kv);
        sleep(RETRY).await;
        let Some(node) = Node::upgrade(&node) else {
            return;
        };
        kv = ConsistentKv::new(&node, Hold::default());
    }
}

/// Renews a session until it ends. Retries through outages, because a waiter's session survives
/// them.
async fn renew(
    kv: ConsistentKv,
    session: SessionId,
    lease: Duration,
    renewed: watch::Sender<Instant>,
    state: watch::Sender<Option<SessionState>>,
) {
    let mut next = *renewed.borrow() + lease / RENEWALS;
    loop {
        while now() < next {
            sleep((next - now()).min(suspension::CHECK_INTERVAL)).await;
        }
        let sent = now();
        next = match kv.renew_holder(session).await {
            Ok(current) => {
                state.send_replace(Some(current));
                renewed.send_replace(sent);
                sent + lease / RENEWALS
            }
            Err(error) if is_transient(&error) => now() + RETRY,
            Err(_) => return,
        };
    }
}

/// The time by which leases run out.
fn now() -> Instant {
    Instant::now() + suspension::total()
}
