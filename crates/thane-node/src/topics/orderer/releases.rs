//! Renews the sessions whose releases wait behind earlier writes. Otherwise a lease could expire, and
//! free the lock ahead of the writes that it protects.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use thane_core::consistent::SessionId;
use tokio::time::{Instant, sleep};

use super::Orderer;
use crate::node::{Inner, Node};
use crate::sync::lock;

/// How often such a session is renewed. The shortest lease is a second, and its owner may have
/// used a third of that before the release.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(300);

/// The releases that were waiting when they were last examined. A task examines them for as long as
/// there are any.
#[derive(Debug, Default)]
pub(super) struct Releases(Mutex<Option<Vec<Weak<Release>>>>);

/// Keeps sessions alive until it is dropped.
#[derive(Debug)]
pub(super) struct Release {
    sessions: Vec<SessionId>,
    since: Instant,
}

impl Node {
    pub(super) fn keep_alive(&self, sessions: Vec<SessionId>) -> Arc<Release> {
        let release = Arc::new(Release {
            sessions,
            since: Instant::now(),
        });
        let mut releases = lock(&self.feature::<Orderer>().releases.0);
        let releases = releases.get_or_insert_with(|| {
            let node = Arc::downgrade(&self.inner);
            self.inner.runtime.spawn(renew_while_waiting(node));
            Vec::new()
        });
        releases.push(Arc::downgrade(&release));
        release
    }
}

impl Releases {
    /// Returns the sessions that need a renewal, or `None` if the task must end.
    fn due(&self) -> Option<BTreeSet<SessionId>> {
        let mut releases = lock(&self.0);
        releases.take_if(|waiting| {
            waiting.retain(|release| release.strong_count() > 0);
            waiting.is_empty()
        });
        let waiting = releases.as_ref()?.iter().filter_map(Weak::upgrade);
        // Most releases are committed sooner, and need no renewal.
        let delayed = waiting.filter(|release| release.since.elapsed() >= RENEWAL_INTERVAL / 2);
        Some(delayed.flat_map(|it| it.sessions.clone()).collect())
    }
}

async fn renew_while_waiting(node: Weak<Inner>) -> Option<()> {
    loop {
        sleep(RENEWAL_INTERVAL).await;
        let node = Node::upgrade(&node)?;
        let sessions = node.feature::<Orderer>().releases.due()?;
        let mut renewals = Vec::new();
        for session in sessions {
            renewals.push(node.start_renewal(session).await);
        }
        for renewal in renewals {
            // The next round repeats a renewal that has failed.
            _ = renewal.await;
        }
    }
}
