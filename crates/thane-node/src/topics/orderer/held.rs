//! Writes that a server has held back before they could reach the queue. The release of a lock
//! waits for them, because the lock may be what protects them.

use std::collections::BTreeMap;

use tokio::sync::watch;
use tokio::task;

use super::Orderer;
use crate::node::Node;

#[derive(Debug, Clone, Default)]
pub(super) struct HeldWrites(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    next: u64,
    /// The task that serves each write.
    open: BTreeMap<u64, Option<task::Id>>,
    /// A release is waiting for the writes below this number.
    awaited: u64,
}

impl HeldWrites {
    pub(super) fn is_empty(&self) -> bool {
        self.0.borrow().open.is_empty()
    }

    /// Waits for the writes that were held before the current task's own write, or else before now.
    pub(super) fn earlier(&self) -> impl Future<Output = ()> + use<> {
        let mut end = 0;
        self.0.send_modify(|state| {
            let own = state.open.iter().find(|(_, task)| **task == task::try_id());
            end = own.map_or(state.next, |(number, _)| *number);
            state.awaited = state.awaited.max(end);
        });
        let mut state = self.0.subscribe();
        async move {
            _ = state
                .wait_for(|state| state.open.range(..end).next().is_none())
                .await;
        }
    }
}

/// Keeps later releases behind a write, until it is dropped.
#[derive(Debug)]
pub struct HeldWrite {
    all: HeldWrites,
    number: u64,
}

impl HeldWrite {
    /// Completes once a release is waiting for this write.
    pub async fn awaited(&self) {
        _ = self
            .all
            .0
            .subscribe()
            .wait_for(|state| state.awaited > self.number)
            .await;
    }
}

impl Drop for HeldWrite {
    fn drop(&mut self) {
        self.all
            .0
            .send_modify(|state| _ = state.open.remove(&self.number));
    }
}

impl Node {
    /// Announces a write that the current task will submit later, or refuse.
    #[doc(hidden)]
    pub fn hold_write(&self) -> HeldWrite {
        let all = self.feature::<Orderer>().held_writes.clone();
        let mut number = 0;
        all.0.send_modify(|state| {
            number = state.next;
            state.next += 1;
            state.open.insert(number, task::try_id());
        });
        HeldWrite { all, number }
    }
}
