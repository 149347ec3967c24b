//! Writes that a client may start before its earlier writes have finished.

use std::pin::Pin;

use thane::Error;
use thane::access::Need;
use thane_http::admission::Class;

use super::{Agent, Context, Operation, View};

pub(crate) type Outcome<T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>;

/// An operation that runs in two steps: it takes its place in the queue to the voters, and then
/// waits for the outcome.
pub(crate) trait Pipelined: Operation {
    /// The topic that is written to, or `None` for the consistent keys.
    fn topic(&self) -> Option<&str>;

    /// The approximate size of the request.
    fn bytes(&self) -> usize;

    fn start(
        self,
        cx: Context<'_>,
    ) -> impl Future<Output = Result<Started<Self::Output>, Error>> + Send;
}

/// A write that has passed all checks.
pub(crate) struct Started<T> {
    pub(crate) outcome: Outcome<T>,
    /// Whether the write has its place in the queue. Otherwise, nothing happens until its outcome
    /// is awaited.
    pub(crate) is_queued: bool,
}

impl<T> Started<T> {
    pub(super) fn queued(outcome: impl Future<Output = Result<T, Error>> + Send + 'static) -> Self {
        Self {
            outcome: Box::pin(outcome),
            is_queued: true,
        }
    }

    pub(crate) fn deferred(
        outcome: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Self {
        Self {
            outcome: Box::pin(outcome),
            is_queued: false,
        }
    }
}

/// The first step of a write.
pub(crate) struct Start<O>(pub(crate) O);

impl<O: Pipelined> Operation for Start<O> {
    type Output = Started<O::Output>;
    const VIEW: View = O::VIEW;
    const CLASS: Class = O::CLASS;

    fn needs(&self, agent: &Agent) -> Vec<Need<'_>> {
        self.0.needs(agent)
    }

    fn run(self, cx: Context<'_>) -> impl Future<Output = Result<Self::Output, Error>> + Send {
        self.0.start(cx)
    }
}
