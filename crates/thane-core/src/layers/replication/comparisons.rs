//! The bookkeeping of anti-entropy sessions. Only the side that opens a session keeps state.

use std::collections::BTreeMap;
use std::time::Duration;

use super::schedule::AntiEntropySchedule;
use crate::api::output::StreamId;
use crate::layer::{LayerContext, Talk};
use crate::util::time::Time;

/// Maximum time that slow transfers defer a comparison. They may never stop. The largest message
/// takes less at 64 kbit/s.
const DEFERRAL_MAX: Duration = Duration::from_secs(180);

/// The sessions that this member has opened, and the schedule that repeats a session that failed.
#[derive(Debug)]
pub(crate) struct Comparisons<Session> {
    pub(crate) schedule: AntiEntropySchedule,
    pub(crate) sessions: BTreeMap<StreamId, Session>,
    deferred_since: Option<Time>,
}

/// A message on a session's stream.
#[derive(Debug)]
pub(crate) enum Incoming<'a, Session> {
    /// A request in a peer's session. Pass the result to [`respond`].
    Request(&'a [u8]),
    /// A reply in this member's session, which the layer inserts again if the session continues.
    Reply(Session, &'a [u8]),
}

impl<Session> Default for Comparisons<Session> {
    fn default() -> Self {
        Self {
            schedule: AntiEntropySchedule::default(),
            sessions: BTreeMap::new(),
            deferred_since: None,
        }
    }
}

impl<Session> Comparisons<Session> {
    /// Returns whether a comparison should wait, and schedules it if so. During a slow transfer, it
    /// would find the same data missing, and send it over the same line again.
    pub(crate) fn defer(&mut self, cx: &mut LayerContext<'_>) -> bool {
        let since = self.deferred_since.take().unwrap_or(cx.now());
        let should_wait =
            cx.slow_streams().next().is_some() && cx.now().since(since) < DEFERRAL_MAX;
        if should_wait {
            self.deferred_since = Some(since);
            self.schedule.extend(cx);
        }
        should_wait
    }

    /// Opens a session. If the member is gone or has too many sessions, a different member is tried
    /// later.
    pub(crate) fn open(
        &mut self,
        cx: &mut LayerContext<'_>,
        with: &str,
        first: &[u8],
        session: Session,
    ) {
        match cx.open(with, first) {
            Ok(stream) => _ = self.sessions.insert(stream, session),
            Err(_) => self.schedule.extend(cx),
        }
    }

    /// Handles an event on a stream, and returns the message that it carries, if any.
    pub(crate) fn receive<'a>(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        what: &Talk<'a>,
    ) -> Option<Incoming<'a, Session>> {
        match (self.sessions.remove(&stream), what) {
            (None, &Talk::Said(request)) => return Some(Incoming::Request(request)),
            (Some(session), &Talk::Said(reply)) => return Some(Incoming::Reply(session, reply)),
            (Some(_), _) => self.schedule.extend(cx),
            (None, _) => {}
        }
        None
    }
}

/// Sends a response, or else closes the stream. The peer waits for one of the two.
pub(crate) fn respond(cx: &mut LayerContext<'_>, stream: StreamId, response: Option<Vec<u8>>) {
    if response.is_none_or(|response| cx.answer(stream, &response).is_err()) {
        cx.close(stream);
    }
}
