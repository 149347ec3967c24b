//! Server-sent events. A stream reads from its source only as fast as the client consumes it, and
//! ends when the agent stops. It sends periodic comments to keep proxies from closing the
//! connection.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderName;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use axum::response::sse::{Event, KeepAlive, Sse};
use futures_util::stream::{StreamExt as _, iter, unfold};
use serde::Serialize;
use thane::Error;
use thane_http::EVENT_STREAM;
use thane_term::format::json_line;

use super::response::Reply;
use super::{Context, STREAMS_MAX};

/// The interval between keep-alive comments. Most proxies close a connection after a minute of
/// silence.
const COMMENT_INTERVAL: Duration = Duration::from_secs(15);

/// How long a browser waits before it reconnects.
const RETRY: Duration = Duration::from_secs(1);

/// A stream with more events than this lets other requests go first.
const SMALL_BATCH_MAX: usize = 16;
/// Stops nginx from buffering events.
const UNBUFFERED: (HeaderName, &str) = (HeaderName::from_static("x-accel-buffering"), "no");

/// The source of a stream's events.
pub(super) trait Source: Send + 'static {
    /// Waits for events, and returns all that are available. Returns `None` at the end of the
    /// stream.
    fn next(&mut self) -> impl Future<Output = Option<Vec<Event>>> + Send;
}

/// Builds an event with a document as its data.
pub(super) fn event(document: &impl Serialize) -> Event {
    with_data(Event::default(), document)
}

/// Like `event`, but with an ID. The ID comes first, because simple clients treat the data as the
/// end of an event.
pub(super) fn event_with_id(id: &str, document: &impl Serialize) -> Event {
    with_data(Event::default().id(id), document)
}

fn with_data(event: Event, document: &impl Serialize) -> Event {
    match json_line(document) {
        Ok(line) => event.data(line),
        Err(error) => event.comment(error.to_string().replace(['\r', '\n'], " ")),
    }
}

/// Builds the final event of a failed stream.
pub(super) fn failure(error: &Error) -> Event {
    #[derive(Serialize)]
    struct ErrorDocument<'a> {
        error: &'a str,
    }
    event(&ErrorDocument {
        error: error.message(),
    })
}

impl Context {
    /// Responds with a stream.
    pub(super) fn stream(&self, source: impl Source) -> Reply {
        let permit = Arc::clone(&self.streams)
            .try_acquire_owned()
            .map_err(|_none_left| {
                Error::unavailable(format!(
                    "This agent has reached the limit of {STREAMS_MAX} streams; close one, or use \
                 another agent."
                ))
            })?;
        let state = (source, Arc::clone(&self.backend), permit);
        let batches = unfold(state, |(mut source, backend, permit)| async move {
            let events = tokio::select! {
                biased;
                events = source.next() => events?,
                () = backend.stopping() => return None,
            };
            if events.len() > SMALL_BATCH_MAX {
                thane_http::bulk::take_turn().await;
            }
            Some((iter(events), (source, backend, permit)))
        });
        let events = iter([Event::default().retry(RETRY)])
            .chain(batches.flatten())
            .map(Ok::<_, Infallible>);
        let comments = KeepAlive::new().interval(COMMENT_INTERVAL);
        Ok((
            [UNBUFFERED, (CONTENT_TYPE, EVENT_STREAM)],
            Sse::new(events).keep_alive(comments),
        )
            .into_response())
    }
}
