//! Watches as streams: the current entries, then `{"complete":true}`, then each change.

use std::time::Duration;

use axum::response::sse::Event;
use futures_util::FutureExt as _;
use serde::Serialize;
use thane::Error;
use thane_http::openapi::schema::{boolean, named};
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::Context;
use super::request::Request;
use super::response::{Reply, with_stale_age};
use super::routes::Route;
use super::stream::{Source, event, event_with_id, failure};
use crate::events::kv::{PairUpdate, PairWatch};
use crate::operations::Caller;
use crate::operations::consistent::OpenWatch;

/// The ID of every event, which lets us tell a reconnecting client from a new one.
const SEEN: &str = "seen";
/// Maximum number of events in a batch, and its approximate maximum size.
const BATCH_MAX: usize = 256;
const BATCH_BYTES: usize = 64 << 10;
const AGE_INTERVAL: Duration = Duration::from_secs(1);

/// Declares that a route can stream entries with this schema.
pub(super) fn declare(route: &mut Route, entry: &str) {
    route
        .can_stream()
        .details(
            "The stream sends the current entries, then `{\"complete\": true}`, then each change.",
        )
        .stream_query(
            "only-changes",
            boolean(),
            "Omit the current entries. Allowed only for a stream.",
        )
        .header(
            "Last-Event-ID",
            "Marks a reconnection, which receives `{\"again\": true}` and all current entries.",
        )
        .streams(named(entry).or(named("WatchMarker")));
}

/// Builds the events of a watch, and the markers around its listings.
pub(super) struct Markers {
    /// False while the existing entries are being skipped.
    is_shown: bool,
    /// Whether the client has reconnected, and has not been told yet that it may have missed
    /// deletions.
    is_resuming: bool,
}

impl Markers {
    pub(super) fn new(request: &Request) -> Result<Self, Error> {
        let is_resuming = request
            .header("last-event-id")
            .is_some_and(|id| !id.is_empty());
        // A reconnecting client has missed changes, so it needs the existing entries even with
        // `only-changes`.
        Ok(Self {
            is_shown: !request.flag("only-changes")? || is_resuming,
            is_resuming,
        })
    }

    /// Starts a batch of events.
    pub(super) fn batch(&mut self) -> Vec<Event> {
        Vec::from_iter(std::mem::take(&mut self.is_resuming).then(Self::again))
    }

    pub(super) fn again() -> Event {
        Event::default().id(SEEN).data(r#"{"again":true}"#)
    }

    pub(super) fn entry(&self, document: &impl Serialize) -> Option<Event> {
        self.is_shown.then(|| event_with_id(SEEN, document))
    }

    pub(super) fn complete(&mut self) -> Event {
        let event = Event::default().id(SEEN);
        if std::mem::replace(&mut self.is_shown, true) {
            event.data(r#"{"complete":true}"#)
        } else {
            event
        }
    }
}

/// Builds the event for a consistent key that was written or deleted.
pub(super) type Describe = fn(&Markers, &PairUpdate) -> Option<Event>;

impl Context {
    /// Responds with a watch on one consistent key, or on those with a prefix.
    pub(super) async fn watch_pairs(
        &self,
        mut caller: Caller,
        request: &Request,
        (prefix, is_whole): (&str, bool),
        describe: Describe,
    ) -> Reply {
        let markers = Markers::new(request)?;
        let is_stale = request.flag("stale")?;
        let watch = caller
            .call(OpenWatch {
                prefix: prefix.to_owned(),
                is_whole,
                is_stale,
            })
            .await?;
        let pairs = Pairs {
            watch: Some(watch),
            markers,
            describe,
        };
        if request.flag("age")? {
            let mut ticks = interval(AGE_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            return self.stream(WithAge {
                pairs,
                caller,
                ticks,
                sent: None,
            });
        }
        Ok(with_stale_age(self.stream(pairs), caller.stale_age()))
    }
}

/// A watch that also reports how long its replica has been stale.
struct WithAge {
    pairs: Pairs,
    caller: Caller,
    ticks: Interval,
    sent: Option<u64>,
}

impl Source for WithAge {
    async fn next(&mut self) -> Option<Vec<Event>> {
        loop {
            if self.sent.is_some() {
                tokio::select! {
                    biased;
                    _ = self.ticks.tick() => {}
                    events = self.pairs.next() => return events,
                }
            }
            let age = self.caller.stale_age().map_or(0, thane::milliseconds);
            if self.sent.replace(age) != Some(age) {
                return Some(vec![event(&serde_json::json!({ "stale_ms": age }))]);
            }
        }
    }
}

struct Pairs {
    /// `None` after the watch has failed.
    watch: Option<PairWatch>,
    markers: Markers,
    describe: Describe,
}

impl Source for Pairs {
    async fn next(&mut self) -> Option<Vec<Event>> {
        let mut next = Some(self.watch.as_mut()?.next().await);
        let mut events = self.markers.batch();
        let mut bytes = 0;
        while let Some(update) = next {
            if let Ok(PairUpdate::Put(pair)) = &update {
                bytes += pair.value.len();
            }
            events.extend(match update {
                Ok(PairUpdate::Complete) => Some(self.markers.complete()),
                Ok(update) => (self.describe)(&self.markers, &update),
                Err(error) => self.watch.take().map(|_| failure(&error)),
            });
            let watch = self
                .watch
                .as_mut()
                .filter(|_| events.len() < BATCH_MAX && bytes < BATCH_BYTES);
            next = watch.and_then(|watch| watch.next().now_or_never());
        }
        Some(events)
    }
}
