//! A session that is renewed in the background.

use std::time::Duration;

use thane_core::consistent::{OnEnd, Session, SessionId, Why};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::{ConsistentError, ConsistentKv};

/// A lease is renewed after this part of it.
const RENEWALS: u32 = 3;
/// The pause after a renewal that the voters have not decided.
const RETRY: Duration = Duration::from_millis(100);

/// A session of this process. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct Lease {
    kv: ConsistentKv,
    pub(super) session: SessionId,
    is_lost: watch::Receiver<bool>,
    renewing: AbortHandle,
    has_ended: bool,
}

impl Lease {
    pub(super) async fn begin(
        kv: &ConsistentKv,
        name: &str,
        lease: Duration,
    ) -> Result<Self, ConsistentError> {
        let begun = Instant::now();
        let session = Session {
            name: name.to_owned(),
            member: kv.node().name().to_owned(),
            lease_ms: lease.as_millis() as u64,
            on_end: OnEnd::Delete,
            ..Session::default()
        };
        let session = kv.open_session(session).await?;
        let (tell, is_lost) = watch::channel(false);
        let renewing = kv.node().inner.runtime.spawn(renew(kv.clone(), session, (lease, begun), tell));
        Ok(Self { kv: kv.clone(), session, is_lost, renewing: renewing.abort_handle(), has_ended: false })
    }

    pub(super) fn is_lost(&self) -> bool {
        *self.is_lost.borrow()
    }

    pub(super) async fn lost(&self) {
        // The task has ended: the node has stopped.
        _ = self.is_lost.clone().wait_for(|it| *it).await;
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
            let (kv, session) = (self.kv.clone(), self.session);
            let runtime = self.kv.node().inner.runtime.clone();
            // If it fails, the lease runs out.
            runtime.spawn(async move { drop(kv.end_session(session).await) });
        }
    }
}

/// Renews a lease until it is lost.
///
/// The voters measure it from the moment at which they hear of a renewal, and this task from the moment before it sends it. So it is lost here first. A third of
/// the lease is left then, in which the application can stop.
async fn renew(
    kv: ConsistentKv,
    session: SessionId,
    (lease, mut renewed): (Duration, Instant),
    is_lost: watch::Sender<bool>,
) {
    let safe = lease.saturating_sub(lease / RENEWALS);
    let mut next = renewed + lease / RENEWALS;
    loop {
        tokio::time::sleep_until(next.min(renewed + safe)).await;
        let begun = Instant::now();
        match tokio::time::timeout_at(renewed + safe, kv.renew_session(session)).await {
            Ok(Ok(())) => {
                renewed = begun;
                next = begun + lease / RENEWALS;
            }
            Ok(Err(error)) if matches!(error.refusal(), Some(Why::NoSession(_))) => break,
            Ok(Err(_)) if Instant::now() < renewed + safe => next = Instant::now() + RETRY,
            Ok(Err(_)) | Err(_) => break,
        }
    }
    is_lost.send_replace(true);
}
