//! A call that is waiting for its response.

use std::time::Duration;

use bytes::Bytes;
use thane_core::calls::{Patience, Status};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{CallError, Waits};
use crate::node::Node;

/// Maximum length of another member's error message that is passed to the caller.
const REASON_BYTES_MAX: usize = 512;

/// A call that was sent. Dropping it abandons the call.
pub(crate) struct Pending<'a> {
    pub(super) node: &'a Node,
    pub(super) member: String,
    pub(super) line: u8,
    pub(super) began: Instant,
    pub(super) answer: oneshot::Receiver<(Status, Bytes)>,
    pub(super) _waits: Waits<'a>,
}

impl Pending<'_> {
    /// The error for a call that its caller has given up on.
    pub(crate) fn timed_out(&self) -> CallError {
        CallError::NoAnswer(self.member.clone())
    }

    /// Waits for the response. Cancel-safe, but it must not be called again after it has returned.
    pub(crate) async fn response(&mut self) -> Result<Bytes, CallError> {
        let Ok((status, body)) = (&mut self.answer).await else {
            return Err(self.timed_out());
        };
        let member = || self.member.clone();
        match status {
            Status::Answered => Ok(body),
            Status::Busy => Err(CallError::Busy(member())),
            Status::NoService if body.is_empty() => Err(CallError::NoService(member())),
            // The body holds the reason for the rejection.
            Status::NoService => {
                let reason = &body[..body.len().min(REASON_BYTES_MAX)];
                Err(CallError::NotSent(String::from_utf8_lossy(reason).into()))
            }
            Status::Unreached => Err(CallError::NotSent(format!(
                "{} cannot be reached",
                member()
            ))),
            Status::Broken => Err(self.timed_out()),
        }
    }

    /// Waits for the response until `timeout` after the call began, and then for as long as the line
    /// [explains](Patience) the delay. Long round trips explain at most `silence_max` in all. Returns
    /// `None` if the time is up.
    pub(crate) async fn patient_response(
        &mut self,
        timeout: Duration,
        silence_max: Duration,
    ) -> Option<Result<Bytes, CallError>> {
        let node = self.node;
        let mut remaining = timeout.saturating_sub(self.began.elapsed());
        loop {
            if let Some(response) = node.within(remaining, self.response()).await {
                return Some(response);
            }
            let (waited, patience) = Box::pin(self.examine()).await;
            let for_response = patience.for_response(waited, timeout);
            remaining = for_response
                .min(silence_max.saturating_sub(waited))
                .max(patience.for_transfer(waited, timeout));
            if remaining.is_zero() {
                return None;
            }
        }
    }

    async fn examine(&self) -> (Duration, Patience) {
        let waited = self.began.elapsed();
        (waited, self.node.patience(&self.member, self.line).await)
    }
}
