//! The one type in which tasks are spawned.

#[cfg(feature = "testing")]
pub(crate) mod pause;

use std::pin::Pin;

/// A task, which usually has no result.
pub type Task<T = ()> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Prepares a future for being spawned.
///
/// Tokio compiles its whole task machinery for each type of future, which would be a large part of a
/// debug build. The box also saves memory. Tokio aligns tasks to cache lines, and before version 2.38,
/// glibc cannot reuse a freed aligned block for another of the same size. A large task then leaves a hole
/// of several kilobytes next to each small allocation that outlives it, such as a log entry.
pub fn boxed(future: impl Future<Output = ()> + Send + 'static) -> Task {
    pausable(Box::pin(future))
}

/// Lets a test network pause a task along with its machine.
pub(crate) fn pausable<T: 'static>(task: Task<T>) -> Task<T> {
    #[cfg(feature = "testing")]
    let task = pause::pausable(task);
    task
}
