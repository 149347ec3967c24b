//! The number of clients' topic streams, their traffic and their errors.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use thane::sync::lock;
use thane::{Error, ErrorKind};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::info;

use super::text::Text;
use crate::drop_counters::NoticeLimit;

/// Maximum number of topic streams. Event streams have a separate limit, because their clients
/// cannot fall back to requests.
const STREAMS_MAX: usize = 1024;

#[derive(Debug)]
pub(crate) struct TopicStreams {
    pub(crate) published: AtomicU64,
    pub(crate) delivered: AtomicU64,
    permits: Arc<Semaphore>,
    /// By the name of their kind.
    errors: Mutex<BTreeMap<&'static str, (u64, NoticeLimit)>>,
}

impl Default for TopicStreams {
    fn default() -> Self {
        Self {
            published: AtomicU64::new(0),
            delivered: AtomicU64::new(0),
            permits: Arc::new(Semaphore::new(STREAMS_MAX)),
            errors: Mutex::default(),
        }
    }
}

impl TopicStreams {
    /// Counts a stream as open until the permit is dropped.
    pub(crate) fn admit(&self, topic: &str) -> Result<OwnedSemaphorePermit, Error> {
        Arc::clone(&self.permits)
            .try_acquire_owned()
            .map_err(|_none_left| {
                let error = Error::overloaded(format!(
                    "This agent has reached the limit of {STREAMS_MAX} topic streams; use requests."
                ));
                self.report(topic, &error);
                error
            })
    }

    pub(crate) fn report(&self, topic: &str, error: &Error) {
        let mut errors = lock(&self.errors);
        let (count, notices) = errors.entry(error.kind().name()).or_default();
        *count += 1;
        if notices.is_due(Instant::now()) {
            // The client chooses the name, so it must not decide the length of a log line.
            let text = format!("{topic:?}: {error}");
            info!(target: "agent", "Closed a client's stream of topic {text:.400}");
        }
    }

    pub(super) fn write(&self, text: &mut Text) {
        let open = STREAMS_MAX - self.permits.available_permits();
        text.gauge(
            "thane_http_topic_streams",
            "Topic streams that clients have open.",
            open as u64,
        );
        let help = "Messages that clients have published over topic streams.";
        text.counter(
            "thane_http_topic_stream_published_total",
            help,
            self.published.load(Ordering::Relaxed),
        );
        let help = "Messages and gaps that were sent to clients over topic streams.";
        text.counter(
            "thane_http_topic_stream_delivered_total",
            help,
            self.delivered.load(Ordering::Relaxed),
        );

        let errors = lock(&self.errors);
        let counts = ErrorKind::ALL.iter().map(|kind| {
            let count = errors.get(kind.name()).map_or(0, |(count, _)| *count);
            ([("kind", kind.name())], count)
        });
        let help = "Topic streams that the agent ended with an error, or rejected at its limit.";
        text.family(
            "thane_http_topic_stream_errors_total",
            "counter",
            help,
            counts,
        );
    }
}
