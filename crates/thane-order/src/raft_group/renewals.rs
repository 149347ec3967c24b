//! The leader's responses to renewals. It normally [extends](crate::leases) the leases without
//! the log, so that a renewal costs other members nothing. The response reports on each session, so
//! that its holder does not depend on a replica that may be far behind.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane::consistent::SessionId;
use thane::sync::lock;
use thane::topics::authority::{Answer, SessionReport, Standing};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::confirmation::Confirmation;
use super::proposals::IsFor;
use super::{RaftGroup, Respond};
use crate::member::Member;
use crate::types::Proposal;

/// How long renewals that need the log wait for it before their leases are extended anyway. The
/// shortest lease leaves a third of a second for a renewal.
const LOG_WAIT: Duration = Duration::from_millis(300);
/// Minimum time between two rounds of heartbeats for renewals. With thousands of members, a round
/// for each renewal would take more CPU time than the renewals themselves.
const ROUND_GAP: Duration = Duration::from_millis(10);

impl<M: Member> RaftGroup<M> {
    /// Responds to a proposal that consists of renewals.
    pub(super) async fn renew(
        self: Arc<Self>,
        proposal: Proposal,
        sessions: Vec<SessionId>,
        respond: Respond,
    ) {
        if self.cannot_lead().is_none() {
            match self.extend(&sessions).await {
                // Only the log can tell whether such a renewal precedes the expiry.
                Ok(report) if report.sessions.contains(&Standing::Expiring) => {}
                Ok(report) => return respond(report.after(&Answer::Busy)),
                Err(refusal) => return respond(refusal.encode()),
            }
        }
        let respond = self.in_doubt_if_dropped(respond);
        respond(self.renew_with_log(proposal, &sessions).await);
    }

    /// Returns the response once the renewals are committed, or once their leases were extended
    /// because the log is slow.
    async fn renew_with_log(self: &Arc<Self>, proposal: Proposal, sessions: &[SessionId]) -> Bytes {
        let (logged, response) = oneshot::channel();
        self.offer(proposal, IsFor::Keys, Box::new(|it| _ = logged.send(it)));
        let committed = async {
            let response = response.await.unwrap_or(Answer::UNKNOWN);
            match Answer::decode(&response) {
                Ok(answer @ Answer::Published { .. }) => self.report(&answer, sessions),
                // The log is too far behind to take the renewals at all.
                Ok(Answer::Busy) => self.extend_instead(sessions).await.unwrap_or(response),
                _ => response,
            }
        };
        let extended = async {
            sleep(LOG_WAIT).await;
            self.extend_instead(sessions).await
        };
        tokio::select! {
            biased;
            response = committed => response,
            Some(response) = extended => response,
        }
    }

    /// Responds to renewals that this voter has applied.
    fn report(&self, answer: &Answer, sessions: &[SessionId]) -> Bytes {
        let replica = &self.shared.replica;
        let report = replica.read(|store| SessionReport::of(store, sessions, |_| true));
        report.after(answer)
    }

    /// Extends leases without the log, once a quorum has confirmed that this voter still leads. That
    /// check begins after the request has arrived, so any later leader starts its timers later too.
    async fn extend(self: &Arc<Self>, sessions: &[SessionId]) -> Result<SessionReport, Answer> {
        let Confirmation { leader, .. } = self.confirm_spaced(ROUND_GAP).await?;
        if leader != self.member.name() {
            return Err(Answer::Led(Some(leader)));
        }
        if let Some(refusal) = self.cannot_decide() {
            return Err(refusal);
        }
        let tenure = self.tenure().ok_or(Answer::Led(None))?;
        Ok(self.shared.replica.read(|store| {
            let mut leases = lock(&self.leases);
            let extend = |id| leases.extend(store, tenure, id, Instant::now());
            SessionReport::of(store, sessions, extend)
        }))
    }

    /// Extends the leases of renewals that wait for the log. Returns `None` if the member has to wait
    /// after all.
    async fn extend_instead(self: &Arc<Self>, sessions: &[SessionId]) -> Option<Bytes> {
        // The shared round must not be canceled when the log wins the race.
        let group = Arc::clone(self);
        let sessions = sessions.to_vec();
        let extension = tokio::spawn(Box::pin(async move { group.extend(&sessions).await }));
        let report = extension.await.ok()?.ok()?;
        Some(report.after(&Answer::Busy))
    }

    /// Reports on sessions without renewing them.
    pub(super) async fn report_on(self: &Arc<Self>, ids: &[SessionId]) -> Result<Bytes, Answer> {
        let confirmed = self.confirm().await?;
        let replica = &self.shared.replica;
        let report = replica.read(|store| SessionReport::of(store, ids, |_| true));
        Ok(report.after(&Answer::Ends(vec![confirmed.revision + 1])))
    }
}
