//! The gate through which writes and incoming calls pass, so that a [stop](crate::stop) can refuse new
//! ones and wait for the rest.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use thane_core::{CommandError, Error, ErrorCode};
use tokio::sync::{Mutex, watch};

const REFUSAL: &str = "this member is stopping, so the write was not started; retry at another member, or after the restart";

tokio::task_local! {
    /// Set while a task handles an incoming call, or a client's request.
    static CALL: RunningCall;
}

struct RunningCall {
    /// Whether it began before the stop.
    is_admitted: bool,
    /// Taken if the call itself asks for the stop.
    activity: Cell<Option<Activity>>,
}

impl RunningCall {
    fn new(activity: Option<Activity>) -> Self {
        Self {
            is_admitted: activity.is_some(),
            activity: Cell::new(activity),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Phase {
    #[default]
    Working,
    /// Only the writes and calls that are running may change anything.
    Finishing,
    /// Nothing may, because the data is being handed over.
    Closed,
}

/// Counts the activities of one kind.
#[derive(Debug, Default)]
pub(crate) struct Activities(watch::Sender<()>);

/// An activity that a stop waits for, until this is dropped.
#[derive(Debug)]
pub(crate) struct Activity {
    _counted: watch::Receiver<()>,
}

impl Activities {
    pub(crate) fn begin(&self) -> Activity {
        Activity {
            _counted: self.0.subscribe(),
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.0.receiver_count()
    }

    pub(crate) async fn ended(&self) {
        self.0.closed().await;
    }
}

#[derive(Debug, Default)]
pub(crate) struct StopGate {
    pub(crate) phase: watch::Sender<Phase>,
    pub(crate) writes: Activities,
    /// The calls that the application is handling.
    pub(crate) calls: Activities,
    /// The handles of this process's locks, and the releases that follow them.
    pub(crate) locks: Activities,
    pub(crate) releases: Activities,
    /// Held by the task that runs the sequence. It has the result, unless the node has resumed.
    pub(crate) turn: Arc<Mutex<Option<crate::unshared::Unshared>>>,
    pub(crate) is_leaving: AtomicBool,
    /// Whether the leave is being announced. As in Serf, user events are accepted meanwhile.
    pub(crate) is_announcing: AtomicBool,
    /// Whether the node stops even if no member takes its data.
    pub(crate) is_final: AtomicBool,
}

impl StopGate {
    /// Admits a write, unless the node is stopping. A running call may still write.
    pub(crate) fn admit_write(&self) -> Result<Activity, CommandError> {
        // Counted before the check, so that a stop cannot miss it.
        let write = self.writes.begin();
        match *self.phase.borrow() {
            Phase::Working => Ok(write),
            Phase::Finishing if CALL.try_with(|call| call.is_admitted) == Ok(true) => Ok(write),
            Phase::Finishing | Phase::Closed => Err(refusal()),
        }
    }

    /// Checks that a write which has waited since its admission can still be handed over.
    pub(crate) fn ensure_open(&self) -> Result<(), CommandError> {
        if *self.phase.borrow() == Phase::Closed {
            return Err(refusal());
        }
        Ok(())
    }

    /// Admits an incoming call, unless the node is stopping.
    pub(crate) fn admit_call(&self) -> Option<Activity> {
        let call = self.calls.begin();
        (*self.phase.borrow() == Phase::Working).then_some(call)
    }

    /// Completes when a stop begins. It does not keep the node running.
    pub(crate) fn stop_begins(&self) -> impl Future<Output = ()> + use<> {
        let mut phase = self.phase.subscribe();
        async move { _ = phase.wait_for(|phase| *phase != Phase::Working).await }
    }
}

/// Runs the handler of an admitted call.
pub(crate) fn handle_call<F: Future>(
    call: Activity,
    handler: F,
) -> impl Future<Output = F::Output> {
    CALL.scope(RunningCall::new(Some(call)), handler)
}

/// Lets a server's requests count as running writes. It does not keep the node running.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct Requests(pub(crate) Arc<StopGate>);

impl Requests {
    /// Runs a request that may write. If it begins before a stop, the stop waits for it, and accepts
    /// its writes.
    pub fn run<F: Future>(&self, request: F) -> impl Future<Output = F::Output> + use<F> {
        CALL.scope(RunningCall::new(self.0.admit_write().ok()), request)
    }
}

/// Keeps a stop from waiting for the call whose handler has asked for it.
#[doc(hidden)]
pub fn exempt_current_call() {
    _ = CALL.try_with(|call| call.activity.take());
}

fn refusal() -> CommandError {
    CommandError::Typed(Error::coded(ErrorCode::Stopped, REFUSAL))
}

/// Whether a stopping member has refused this write. With any other error that has the same code, the
/// write may have been applied.
#[doc(hidden)]
pub fn is_refusal_by_stop(error: &Error) -> bool {
    error.message() == REFUSAL
}
