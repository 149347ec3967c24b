//! Suspends the tasks of a machine on the test network, as SIGSTOP suspends a process.
//!
//! A task belongs to the machine of the task that has spawned it, or else to the first machine that it
//! uses. Tasks that libraries spawn keep running, but they reach the network and the disk only through
//! ours.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::IpAddr;
use std::task::{Poll, Waker};

use super::Task;

/// The owner of the task that is running.
#[derive(Debug, Clone, Copy)]
enum Owner {
    /// The task cannot be paused.
    Nobody,
    Unknown,
    Machine(IpAddr),
}

thread_local! {
    static IS_ENABLED: Cell<bool> = const { Cell::new(false) };
    static OWNER: Cell<Owner> = const { Cell::new(Owner::Nobody) };
    /// The paused machines, each with the tasks that would have run meanwhile.
    static PAUSED: RefCell<BTreeMap<IpAddr, Vec<Waker>>> = const { RefCell::new(BTreeMap::new()) };
}

pub(super) fn pausable<T: 'static>(mut task: Task<T>) -> Task<T> {
    if !IS_ENABLED.get() {
        return task;
    }
    let mut owner = match OWNER.get() {
        Owner::Nobody => Owner::Unknown,
        parent => parent,
    };
    Box::pin(poll_fn(move |context| {
        if let Owner::Machine(machine) = owner
            && waits_for(machine, context.waker())
        {
            return Poll::Pending;
        }
        let outer = OWNER.replace(owner);
        let result = task.as_mut().poll(context);
        owner = OWNER.replace(outer);
        result
    }))
}

/// Registers a task if its machine is paused, and returns whether it is.
fn waits_for(machine: IpAddr, task: &Waker) -> bool {
    PAUSED.with_borrow_mut(|paused| {
        let waiting = paused.get_mut(&machine);
        waiting.map(|waiting| waiting.push(task.clone())).is_some()
    })
}

/// Records that the running task uses this machine.
pub(crate) fn claim_task(machine: IpAddr) {
    if matches!(OWNER.get(), Owner::Unknown) {
        OWNER.set(Owner::Machine(machine));
    }
}

pub(crate) fn pause(machine: IpAddr) {
    PAUSED.with_borrow_mut(|paused| _ = paused.entry(machine).or_default());
}

pub(crate) fn resume(machine: IpAddr) {
    let waiting = PAUSED.with_borrow_mut(|paused| paused.remove(&machine));
    waiting.into_iter().flatten().for_each(Waker::wake);
}

/// Makes this thread's new tasks pausable, and forgets the pauses of an earlier network.
pub(crate) fn enable() {
    IS_ENABLED.set(true);
    PAUSED.with_borrow_mut(BTreeMap::clear);
}
