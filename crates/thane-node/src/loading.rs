//! Waiting for a replicated view to finish loading.

use std::time::Duration;

use tokio::time::Instant;

use crate::{Backoff, CommandError, Error};

/// Maximum time that a request waits for a view that is loading. Consul holds a request equally
/// long while it has no leader.
pub const LOADING_WAIT_MAX: Duration = Duration::from_secs(7);
/// The intervals between checks.
const CHECK_INTERVALS: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));

/// Repeats `ensure_loaded` until it succeeds, and returns its error after `limit`. `pause_until`
/// returns `None` if the node has stopped.
pub(crate) async fn wait<Pause: Future<Output = Option<()>>>(
    limit: Duration,
    ensure_loaded: impl Fn() -> Result<(), Error>,
    pause_until: impl Fn(Instant) -> Pause,
) -> Result<(), Error> {
    let mut begun = None;
    let mut intervals = CHECK_INTERVALS;
    while let Err(loading) = ensure_loaded() {
        let now = Instant::now();
        if now - *begun.get_or_insert(now) >= limit {
            return Err(loading);
        }
        pause_until(now + intervals.advance())
            .await
            .ok_or(CommandError::Stopped)?;
    }
    Ok(())
}
