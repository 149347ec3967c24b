//! Connection slots for a server, so that silent connections cannot lock out other clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::task::AbortHandle;

/// A server's connections, oldest first.
#[derive(Debug)]
pub(crate) struct ConnectionLimiter {
    most: usize,
    taken: Vec<(AbortHandle, Activity)>,
}

/// Whether the client has sent a request.
#[derive(Debug, Clone, Default)]
pub(crate) struct Activity(Arc<AtomicBool>);

impl Activity {
    /// Records that the client has sent a request.
    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl ConnectionLimiter {
    /// Creates slots for `most` connections.
    pub(crate) fn new(most: usize) -> Self {
        Self {
            most,
            taken: Vec::new(),
        }
    }

    /// Makes room for one more connection, closing the oldest silent one if necessary. Returns
    /// whether there is room.
    pub(crate) fn make_room(&mut self) -> bool {
        self.taken.retain(|(task, _activity)| !task.is_finished());
        self.taken.len() < self.most || self.close(|activity| !activity.is_set())
    }

    /// Like [`make_room`](Self::make_room), but closes the oldest connection if all have sent a
    /// request.
    pub(crate) fn make_room_at_any_price(&mut self) {
        _ = self.make_room() || self.close(|_activity| true);
    }

    /// Closes the oldest silent connection if there are already `most` of them.
    pub(crate) fn limit_silent(&mut self, most: usize) {
        self.taken.retain(|(task, _activity)| !task.is_finished());
        let silent = self
            .taken
            .iter()
            .filter(|(_task, activity)| !activity.is_set());
        if silent.count() >= most {
            self.close(|activity| !activity.is_set());
        }
    }

    /// Assigns a slot to the task that serves a connection.
    pub(crate) fn take(&mut self, task: AbortHandle, activity: Activity) {
        self.taken.push((task, activity));
    }

    fn close(&mut self, may_go: impl Fn(&Activity) -> bool) -> bool {
        let Some(oldest) = self
            .taken
            .iter()
            .position(|(_task, activity)| may_go(activity))
        else {
            return false;
        };
        self.taken.remove(oldest).0.abort();
        true
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn the_oldest_silent_connection_is_evicted_and_active_connections_stay() {
        let mut limiter = ConnectionLimiter::new(3);
        let mut tasks = JoinSet::new();
        let mut add = |limiter: &mut ConnectionLimiter| {
            let activity = Activity::default();
            let task = tasks.spawn(std::future::pending::<()>());
            limiter.take(task.clone(), activity.clone());
            (task, activity)
        };
        let connections = [add(&mut limiter), add(&mut limiter), add(&mut limiter)];
        connections[0].1.set();
        assert!(limiter.make_room());
        let (_late, late) = add(&mut limiter);
        late.set();
        connections[2].1.set();
        assert!(!limiter.make_room(), "all speak");
        limiter.make_room_at_any_price();
        assert_eq!(limiter.taken.len(), 2);
        while tasks.len() > 2 {
            assert!(tasks.join_next().await.unwrap().unwrap_err().is_cancelled());
        }
        assert_eq!(
            connections.map(|(task, _activity)| task.is_finished()),
            [true, true, false]
        );
    }
}
