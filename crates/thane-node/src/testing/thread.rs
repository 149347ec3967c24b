//! The thread-local state of a test network.
//!
//! Much of an agent's code has no [`Host`](crate::Host) at hand. On a paused clock, all of it runs
//! on the thread that created the network, so it can ask that thread instead.

use std::cell::RefCell;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use tokio::task;

use super::Shared;
use crate::task::pause;

thread_local! {
    static NETWORK: RefCell<Weak<Shared>> = const { RefCell::new(Weak::new()) };
    /// The machine of each task, or `None` if no caller needs that.
    static TASKS: RefCell<Option<HashMap<task::Id, IpAddr>>> = const { RefCell::new(None) };
}

pub(super) fn enter(network: &Arc<Shared>) {
    NETWORK.set(Arc::downgrade(network));
    pause::enable();
}

/// Whether a network that this thread has created still exists.
pub(crate) fn has_network() -> bool {
    NETWORK.with_borrow(|network| network.strong_count() > 0)
}

pub(super) fn track_tasks() {
    TASKS.set(Some(HashMap::new()));
}

/// Records that the current task has used this machine, unless it has used another one before.
pub(super) fn assign_task(machine: IpAddr) {
    pause::claim_task(machine);
    TASKS.with_borrow_mut(|tasks| {
        if let Some((tasks, task)) = tasks.as_mut().zip(task::try_id()) {
            tasks.entry(task).or_insert(machine);
        }
    });
}

pub(super) fn machine_of_task() -> Option<IpAddr> {
    TASKS.with_borrow(|tasks| tasks.as_ref()?.get(&task::try_id()?).copied())
}
