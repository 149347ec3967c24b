//! Keeps failed members listed on nodes that restart or join after the failure.
//!
//! Serf's state exchanges introduce only live members. With this layer, nodes compare a digest of
//! their failed members at their start, after a partition and in each state exchange, and fetch a
//! report if it differs. Turn it on with [`enable`]. Three rules prevent ghosts:
//!
//! * A failure travels with its age, so the time until reaping never starts again.
//! * Removals travel too, and override failures.
//! * A failure from the node's [previous run](restore) is never passed on. It is dropped once a peer
//!   that has run since before the failure does not report it.

mod report;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::wire::{self, wire};

pub use self::report::Failure;
use self::report::{FAILURES_MAX, PAGE_MAX, Report, digest};
use crate::api::event::Event;
use crate::api::output::StreamId;
use crate::config::Config;
use crate::context::Context;
use crate::context::inherited::InheritedFailure;
use crate::layer::{Heard, Layer, LayerContext, Talk};
use crate::layers::replication::respond;
use crate::membership::capabilities::Capabilities;
use crate::util::time::Time;

/// The layer's number on the wire.
pub const NUMBER: u8 = 24;

/// The number of peers in a round of comparisons, and the maximum number of concurrent reports.
const PEERS: usize = 2;
/// The number of rounds after the start. The first peers may have just started too.
const FIRST_ROUNDS: u32 = 3;
/// The interval between rounds. The service catalog waits this long for the first report.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// How long a suspect is kept without another report.
const SUSPECT_TIME: Duration = Duration::from_secs(4);
/// Minimum time between two later reports, for lists that keep differing.
const REPORT_GAP: Duration = Duration::from_secs(10);

const ROUND: u64 = 0;
const EXPIRY: u64 = 1;

/// Adds the layer to a node's settings.
pub fn enable(config: &mut Config) {
    config.abilities = config.abilities | Capabilities::layer(NUMBER);
}

/// Encodes the [command](crate::Node::command_layer) that lists the failures of the previous run.
pub fn restore(failures: &[Failure]) -> Bytes {
    wire::encode(&failures.to_vec()).into()
}

/// One side of a comparison.
#[derive(Debug)]
struct Summary {
    by: Arc<str>,
    digest: u64,
    /// Whether a report would include removals or suspects, which the digest does not cover.
    has_more: bool,
    is_request: bool,
}

wire! {
    struct Summary { by, digest, has_more, is_request }
}

#[derive(Debug, Default)]
pub(crate) struct Failures {
    /// The rounds since the first peer appeared.
    rounds: u32,
    is_round_scheduled: bool,
    /// The reports that are being fetched: the peer, and the number of pages so far.
    reports: BTreeMap<StreamId, (Arc<str>, usize)>,
    /// When the last report arrived.
    reported: Option<Time>,
}

impl Failures {
    fn summary(cx: &LayerContext<'_>, is_request: bool) -> Vec<u8> {
        wire::encode(&Summary {
            by: cx.own_name(),
            digest: digest(cx.cx),
            has_more: !cx.cx.inherited.removals.is_empty() || cx.cx.table.suspect() > 0,
            is_request,
        })
    }

    /// Handles a peer's summary, and returns it if it is valid.
    fn compare(&mut self, cx: &mut LayerContext<'_>, message: &[u8]) -> Option<Summary> {
        let theirs: Summary = wire::decode(&Bytes::copy_from_slice(message)).ok()?;
        if cx
            .authenticated_sender()
            .is_some_and(|sender| *sender != *theirs.by)
        {
            return None;
        }

        let is_starting = self.rounds <= FIRST_ROUNDS;
        let has_restored = cx
            .cx
            .inherited
            .failures
            .values()
            .any(|it| it.source.is_none());
        let is_due = is_starting
            || self
                .reported
                .is_none_or(|at| cx.now().since(at) >= REPORT_GAP);
        let differs = is_due && theirs.digest != digest(cx.cx);
        let lacks_first_report = theirs.has_more && self.reported.is_none();
        let is_incomplete = is_starting && (has_restored || lacks_first_report);
        let wants_report = differs || is_incomplete || has_suspects(cx.cx);
        if wants_report
            && self.reports.len() < PEERS
            && let Ok(stream) = cx.open(&theirs.by, &wire::encode(&String::new()))
        {
            self.reports.insert(stream, (Arc::clone(&theirs.by), 0));
        }
        self.release_catalog(cx.cx);
        Some(theirs)
    }

    fn release_catalog(&self, cx: &mut Context) {
        if self.reports.is_empty() && !cx.inherited.has_report {
            cx.inherited.has_report = true;
            cx.inherited.has_changed = true;
        }
    }

    fn schedule_round(&mut self, cx: &mut LayerContext<'_>, after: Duration) {
        if !std::mem::replace(&mut self.is_round_scheduled, true) {
            // The layer has far fewer timers than the limit.
            _ = cx.set_timer(ROUND, after);
        }
    }

    fn round(&mut self, cx: &mut LayerContext<'_>) {
        self.is_round_scheduled = false;
        self.rounds = self.rounds.saturating_add(1);
        for peer in cx.choose(PEERS) {
            // The next round or state exchange makes up for a lost packet.
            _ = cx.send(&peer, &Self::summary(cx, true));
        }

        if self.rounds == FIRST_ROUNDS && cx.peers().count() + 1 < cx.live() {
            // Members without this layer report no removals. Their state exchanges name the members
            // that they list, which leaves a recent intent for each unknown name.
            forget_where(cx.cx, |cx, it| {
                it.source.is_none() && cx.recent_intents.get(&it.member.name).is_none()
            });
        }
        forget_where(cx.cx, |cx, it| {
            it.is_suspect() && cx.now.since(it.failed.learned) > SUSPECT_TIME
        });
        if self.rounds <= FIRST_ROUNDS || has_suspects(cx.cx) {
            cx.cx.inherited.has_changed = true;
            self.schedule_round(cx, ROUND_INTERVAL);
        }
    }

    fn receive_page(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        (peer, pages): (Arc<str>, usize),
        page: &Report,
    ) {
        page.merge(cx.cx, &peer);
        if let Some(last) = page.failures.get(PAGE_MAX - 1) {
            if pages < FAILURES_MAX / PAGE_MAX
                && cx.answer(stream, &wire::encode(&last.name)).is_ok()
            {
                self.reports.insert(stream, (peer, pages + 1));
            }
            return;
        }

        self.reported = Some(cx.now());
        let uptime = Duration::from_millis(page.uptime_ms);
        forget_where(cx.cx, |cx, it| {
            it.source.is_none() && it.failed.age(cx.now) < uptime
        });
        if has_suspects(cx.cx) {
            self.schedule_round(cx, ROUND_INTERVAL);
        }
    }
}

fn ensure_started(cx: &mut LayerContext<'_>) {
    if !std::mem::replace(&mut cx.cx.inherited.is_on, true) {
        cx.cx.inherited.started = cx.now();
        _ = cx.set_timer(EXPIRY, cx.config().reap_interval);
    }
}

fn has_suspects(cx: &Context) -> bool {
    cx.inherited
        .failures
        .values()
        .any(InheritedFailure::is_suspect)
}

/// Forgets the matching failures, and returns their names and Lamport times.
fn forget_where(
    cx: &mut Context,
    matches: impl Fn(&Context, &InheritedFailure) -> bool,
) -> Vec<(Arc<str>, u64)> {
    let found = cx
        .inherited
        .failures
        .iter()
        .filter(|(_, it)| matches(cx, it));
    let found: Vec<_> = found
        .map(|(name, it)| (Arc::clone(name), it.member.status_ltime))
        .collect();
    for (name, _) in &found {
        cx.inherited.forget(name);
    }
    found
}

fn expire(cx: &mut Context) {
    let timeout = cx.config.reconnect_timeout;
    for (name, ltime) in forget_where(cx, |cx, it| it.failed.age(cx.now) > timeout) {
        cx.inherited.remove_now(&name, ltime, cx.now);
    }
    cx.inherited
        .removals
        .retain(|_, (_, at)| at.age(cx.now) <= timeout);
}

impl Layer for Failures {
    fn number(&self) -> u8 {
        NUMBER
    }

    fn member_changed(&mut self, cx: &mut LayerContext<'_>, event: &Event) {
        ensure_started(cx);
        if !matches!(event, Event::Joined(_)) || self.is_round_scheduled || cx.live() < 2 {
            return;
        }

        if self.rounds == 0 {
            if cx.peers().next().is_some() {
                cx.cx.inherited.awaited_until = cx.now() + ROUND_INTERVAL;
            }
            self.schedule_round(cx, Duration::ZERO);
        } else if cx.failed() > 0 {
            // A partition may have healed, during which the other side has removed a member.
            self.schedule_round(cx, ROUND_INTERVAL);
        }
    }

    fn timer(&mut self, cx: &mut LayerContext<'_>, timer: u64) {
        if timer == ROUND {
            return self.round(cx);
        }
        expire(cx.cx);
        _ = cx.set_timer(EXPIRY, cx.config().reap_interval);
    }

    fn on_message(
        &mut self,
        cx: &mut LayerContext<'_>,
        _from: SocketAddr,
        message: &[u8],
    ) -> Heard {
        let Some(theirs) = self.compare(cx, message) else {
            return Heard::Malformed;
        };
        if theirs.is_request {
            _ = cx.send(&theirs.by, &Self::summary(cx, false));
        }
        Heard::ForUsAlone
    }

    fn exchange(&mut self, cx: &mut LayerContext<'_>, heard: Option<&[u8]>) -> Option<Vec<u8>> {
        let ours = digest(cx.cx);
        let Some(heard) = heard else {
            return (ours != 0).then(|| Self::summary(cx, true));
        };
        let theirs = self.compare(cx, heard)?;
        (theirs.is_request && theirs.digest != ours).then(|| Self::summary(cx, false))
    }

    fn on_stream(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, what: Talk<'_>) {
        let session = self.reports.remove(&stream);
        let Talk::Said(message) = what else { return };
        let message = Bytes::copy_from_slice(message);
        let Some(session) = session else {
            let page = wire::decode(&message)
                .map(|after: String| wire::encode(&Report::after(cx.cx, &after)));
            return respond(cx, stream, page.ok());
        };

        match wire::decode(&message) {
            Ok(page) => self.receive_page(cx, stream, session, &page),
            Err(error) => cx.drop_message("failures_report", || {
                format!("dropped a malformed list of failed members: {error}")
            }),
        }
        if !self.reports.contains_key(&stream) {
            cx.close(stream);
        }
        self.release_catalog(cx.cx);
    }

    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        let failures: Vec<Failure> =
            wire::decode(&Bytes::copy_from_slice(command)).map_err(|error| error.to_string())?;
        ensure_started(cx);
        for failure in failures {
            failure.restore(cx.cx);
        }
        if self.rounds > 0 {
            self.rounds = 1;
            self.schedule_round(cx, Duration::ZERO);
        }
        Ok(Bytes::new())
    }
}
