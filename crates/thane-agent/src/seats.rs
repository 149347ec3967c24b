//! Connection slots for a server, so that silent connections cannot lock out other clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::task::AbortHandle;

/// A server's connections, oldest first.
#[derive(Debug)]
pub(crate) struct Seats {
    most: usize,
    taken: Vec<(AbortHandle, Spoken)>,
}

/// Whether the client has sent a request.
#[derive(Debug, Clone, Default)]
pub(crate) struct Spoken(Arc<AtomicBool>);

impl Spoken {
    /// Records that the client has sent a request.
    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Seats {
    /// Creates slots for `most` connections.
    pub(crate) fn new(most: usize) -> Self {
        Self { most, taken: Vec::new() }
    }

    /// Makes room for one more connection, closing the oldest silent one if necessary. Returns whether there is room.
    pub(crate) fn make_room(&mut self) -> bool {
        self.taken.retain(|(task, _spoken)| !task.is_finished());
        self.taken.len() < self.most || self.close(|spoken| !spoken.is_set())
    }

    /// Like [`make_room`](Self::make_room), but closes the oldest connection if all have sent a request.
    pub(crate) fn make_room_at_any_price(&mut self) {
        _ = self.make_room() || self.close(|_spoken| true);
    }

    /// Assigns a slot to the task that serves a connection.
    pub(crate) fn take(&mut self, task: AbortHandle, spoken: Spoken) {
        self.taken.push((task, spoken));
    }

    fn close(&mut self, may_go: impl Fn(&Spoken) -> bool) -> bool {
        let Some(oldest) = self.taken.iter().position(|(_task, spoken)| may_go(spoken)) else { return false };
        self.taken.remove(oldest).0.abort();
        true
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn who_is_silent_for_longest_goes_first_and_who_speaks_stays() {
        let (mut seats, mut tasks) = (Seats::new(3), JoinSet::new());
        let mut add = |seats: &mut Seats| {
            let spoken = Spoken::default();
            let task = tasks.spawn(std::future::pending::<()>());
            seats.take(task.clone(), spoken.clone());
            (task, spoken)
        };
        let connections = [add(&mut seats), add(&mut seats), add(&mut seats)];
        connections[0].1.set();
        assert!(seats.make_room());
        let (_late, late) = add(&mut seats);
        late.set();
        connections[2].1.set();
        assert!(!seats.make_room(), "all speak");
        seats.make_room_at_any_price();
        assert_eq!(seats.taken.len(), 2);
        while tasks.len() > 2 {
            assert!(tasks.join_next().await.unwrap().unwrap_err().is_cancelled());
        }
        assert_eq!(connections.map(|(task, _spoken)| task.is_finished()), [true, true, false]);
    }
}
