//! The leader's responses to renewals. They report on each session, so that its holder does not
//! depend on a replica that may be far behind.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane::consistent::SessionId;
use thane::sync::lock;
use thane::topics::authority::{Answer, SessionReport};
use thane_wire::wire;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::proposals::IsFor;
use super::{RaftGroup, Respond};
use crate::member::Member;
use crate::types::Proposal;

/// How long renewals wait for the log before the leader extends their leases without it. The
/// shortest lease leaves a third of a second for a renewal.
const LOG_WAIT: Duration = Duration::from_millis(300);
/// Maximum time for the round of heartbeats that an extension needs.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// The renewals in one request.
#[derive(Debug)]
pub(super) struct Renewals {
    pub(super) sessions: Vec<SessionId>,
    /// Whether the member understands a [`SessionReport`]. An earlier release only learns whether
    /// all of the sessions were renewed.
    pub(super) wants_report: bool,
}

impl Renewals {
    fn encode(&self, answer: Answer, report: &SessionReport) -> Bytes {
        if self.wants_report {
            report.after(&answer)
        } else {
            wire::encode(&(answer, report.is_all_renewed())).into()
        }
    }
}

impl<M: Member> RaftGroup<M> {
    /// Offers a proposal that consists of renewals. The future responds once they are committed, or
    /// once their leases were extended without the log.
    pub(super) fn renew(
        self: &Arc<Self>,
        proposal: Proposal,
        renewals: Renewals,
        respond: Respond,
    ) -> impl Future<Output = ()> + use<M> {
        let (logged, response) = oneshot::channel();
        self.offer(proposal, IsFor::Keys, Box::new(|it| _ = logged.send(it)));
        let respond = self.in_doubt_if_dropped(respond);
        let group = Arc::clone(self);
        async move {
            let committed = async {
                let response = response.await.unwrap_or(Answer::UNKNOWN);
                match Answer::decode(&response) {
                    Ok(answer @ Answer::Published { .. }) => group.report(answer, &renewals),
                    // The log is too far behind to take the renewals at all.
                    Ok(Answer::Busy) => group.extend(&renewals).await.unwrap_or(response),
                    _ => response,
                }
            };
            let extended = async {
                sleep(LOG_WAIT).await;
                group.extend(&renewals).await
            };
            respond(tokio::select! {
                biased;
                response = committed => response,
                Some(response) = extended => response,
            });
        }
    }

    /// Responds to renewals that this voter has applied.
    fn report(&self, answer: Answer, renewals: &Renewals) -> Bytes {
        let replica = &self.shared.replica;
        let report = replica.read(|store| SessionReport::of(store, &renewals.sessions, |_| true));
        renewals.encode(answer, &report)
    }

    /// Extends leases without the log. Returns `None` if the member has to wait for the log after
    /// all. Releases that know nothing of extensions read the response as busy, and retry.
    async fn extend(&self, renewals: &Renewals) -> Option<Bytes> {
        if !self.is_up_to_date(QUORUM_TIMEOUT).await || !self.has_epoch(self.term()) {
            return None;
        }
        let report = self.shared.replica.read(|store| {
            let mut extensions = lock(&self.extensions);
            let extend = |id| extensions.extend(store, id, Instant::now());
            SessionReport::of(store, &renewals.sessions, extend)
        });
        let is_understood = renewals.wants_report || report.is_all_renewed();
        is_understood.then(|| renewals.encode(Answer::Busy, &report))
    }

    /// Reports on sessions without renewing them.
    pub(super) async fn report_on(self: &Arc<Self>, ids: &[SessionId]) -> Result<Bytes, Answer> {
        let confirmed = self.confirm().await?;
        let replica = &self.shared.replica;
        let report = replica.read(|store| SessionReport::of(store, ids, |_| true));
        Ok(report.after(&Answer::Ends(vec![confirmed.revision + 1])))
    }
}
