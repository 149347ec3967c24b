//! The page's event stream: the full state or the missed changes, followed by each new change.

use std::convert::Infallible;
use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::stream::unfold;
use serde::Serialize;
use thane::access::Principal;
use thane_http::{ApiError, EVENT_STREAM, Params};
use thane_term::format::json_line;
use thane_term::local_time::unix_ms;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::changes::{Change, Cursor};
use super::summary::Parts;
use super::{Page, STREAMS_MAX};

/// Changes that arrive within this time after a batch are sent together.
const BATCH: Duration = Duration::from_millis(150);
/// Maximum time without output. An idle stream then sends a comment to show that the agent is
/// alive.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Stops nginx from buffering events.
const UNBUFFERED: HeaderName = HeaderName::from_static("x-accel-buffering");

/// Responds with the changes since `?since=CURSOR`, or else the full state, and then streams new
/// changes unless `wait=0` is given.
pub(super) async fn events(
    State(page): State<Page>,
    Extension(viewer): Extension<Principal>,
    headers: HeaderMap,
    params: Params,
) -> Result<Response, ApiError> {
    let permit = Arc::clone(&page.0.streams)
        .try_acquire_owned()
        .map_err(|_none_left| {
            let text = format!(
                "This agent is at its limit of {STREAMS_MAX} open web UI tabs. Close one, or use \
             another agent.\n"
            );
            ApiError::new(StatusCode::SERVICE_UNAVAILABLE, text)
        })?;
    let accepted = headers
        .get_all(header::ACCEPT_ENCODING)
        .iter()
        .filter_map(|value| value.to_str().ok());
    let is_compressed = accepted
        .into_iter()
        .any(|encoding| encoding.contains("gzip"));
    let stream = Stream {
        changes: page.source().log().subscribe(),
        summaries: page.watch_summaries(),
        cursor: params.get("since").and_then(Cursor::parse),
        last_sent: Arc::default(),
        phase: Phase::Beginning,
        stays: params.get("wait") != Some("0"),
        rests_until: Instant::now(),
        encoder: is_compressed.then(|| GzEncoder::new(Vec::new(), Compression::default())),
        page,
        viewer,
        _permit: permit,
    };
    let body = unfold(stream, |mut stream| async {
        let bytes = stream.next().await?;
        Some((Ok::<_, Infallible>(bytes), stream))
    });
    let mut response = Response::new(Body::from_stream(body));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(UNBUFFERED, HeaderValue::from_static("no"));
    if is_compressed {
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    Ok(response)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Beginning,
    Following,
    Over,
}

struct Stream {
    page: Page,
    viewer: Principal,
    changes: watch::Receiver<u64>,
    summaries: watch::Receiver<Option<Arc<Parts>>>,
    /// The last change sent to the client.
    cursor: Option<Cursor>,
    /// The last summary sent to the client.
    last_sent: Arc<Parts>,
    phase: Phase,
    /// Whether the stream continues once the client has caught up.
    stays: bool,
    rests_until: Instant,
    encoder: Option<GzEncoder<Vec<u8>>>,
    _permit: OwnedSemaphorePermit,
}

/// Appends an event to `text`. The ID is the cursor from which the client resumes.
fn event(text: &mut String, kind: &str, id: Option<Cursor>, data: &str) {
    let id = id.map_or_default(|id| format!("id: {id}\n"));
    _ = write!(text, "event: {kind}\n{id}data: {data}\n\n");
}

fn json(value: &impl Serialize) -> String {
    json_line(value).unwrap_or_else(|_unwritable| "{}".to_owned())
}

impl Stream {
    /// Returns the next bytes to send, or `None` at the end.
    async fn next(&mut self) -> Option<Bytes> {
        let text = match self.phase {
            Phase::Beginning => {
                // Computing the first summary also determines the members' locations.
                self.summaries.wait_for(Option::is_some).await.ok()?;
                let text = self.news().await;
                self.phase = if self.stays {
                    Phase::Following
                } else {
                    Phase::Over
                };
                text
            }
            Phase::Following => self.wait_for_news().await,
            Phase::Over => {
                // A gzip stream ends with a checksum.
                return self.encoder.take()?.finish().ok().map(Bytes::from);
            }
        };
        self.rests_until = Instant::now() + BATCH;
        self.encode(text).ok()
    }

    async fn wait_for_news(&mut self) -> String {
        let silent = sleep(SILENCE_MAX);
        tokio::pin!(silent);
        loop {
            sleep_until(self.rests_until).await;
            tokio::select! {
                _ = self.changes.changed() => {}
                _ = self.summaries.changed() => {}
                () = &mut silent => return ":\n\n".to_owned(),
            }
            let news = self.news().await;
            if !news.is_empty() {
                return news;
            }
        }
    }

    /// Encodes everything that the client does not have yet.
    async fn news(&mut self) -> String {
        let mut text = String::new();
        let missed = self
            .cursor
            .and_then(|cursor| self.page.source().log().after(cursor));
        let summary = self
            .summaries
            .borrow_and_update()
            .clone()
            .unwrap_or_default();
        if let Some((mut changes, end)) = missed {
            changes.retain(|change| change.is_visible_to(&self.viewer));
            if self.cursor != Some(end) {
                write_changes(&mut text, &changes, end);
            }
            if *summary != *self.last_sent {
                let mut pulse = json(&Pulse { now: unix_ms() });
                summary.add_to(&mut pulse, &self.last_sent);
                event(&mut text, "pulse", None, &pulse);
            }
            self.cursor = Some(end);
        } else {
            let (everything, end) = self.page.everything(&self.viewer).await;
            let mut all = json(&everything);
            summary.add_to(&mut all, &Parts::default());
            event(&mut text, "all", Some(end), &all);
            self.cursor = Some(end);
        }
        self.last_sent = summary;
        text
    }

    fn encode(&mut self, text: String) -> io::Result<Bytes> {
        let Some(encoder) = &mut self.encoder else {
            return Ok(text.into());
        };
        encoder.write_all(text.as_bytes())?;
        // Flush so that the client receives it immediately.
        encoder.flush()?;
        Ok(std::mem::take(encoder.get_mut()).into())
    }
}

/// Encodes changes as events. Only the last gets an ID, because only then does the client have all
/// of them.
fn write_changes(text: &mut String, changes: &[Change], end: Cursor) {
    for (at, change) in changes.iter().enumerate() {
        let id = (at + 1 == changes.len()).then_some(end);
        event(text, "change", id, &json(change));
    }
}

#[derive(Serialize)]
struct Pulse {
    now: u64,
}
