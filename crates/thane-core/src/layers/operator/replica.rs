//! Decides when a replica gossips, compares and reconciles, and with whom.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::{CollectExt, DecodeError, Error, wire};

use super::command::{Notification, Tally};
use super::contents::{Merged, Rejection, Source};
use super::forgotten::Forgotten;
use super::messages::{Forgets, Message, Request, Response, Summary};
use super::persistence::Persistence;
use super::session::{self, Session, Step};
use super::view::View;
use crate::api::event::Event;
use crate::api::notice::Level;
use crate::api::output::StreamId;
use crate::layer::{Heard, LayerContext, Talk};
use crate::layers::calls::Patience;
use crate::layers::cells::{self, RecordsDuty};
use crate::layers::replication::{
    AntiEntropySchedule, Behind, Custody, Judge, Judged, Mark, PeerState, Verdict,
};
use crate::trust::directory;
use crate::trust::record::{Record, kind};
use crate::trust::signature::PublicKey;

/// Maximum number of records of one command that are gossiped individually.
const GOSSIPED_MAX: usize = 4;
/// Changes within this time share one announcement.
const ANNOUNCE_DELAY: Duration = Duration::from_millis(10);
/// Maximum duration of a session, so that a slow peer cannot keep this replica from reaching the
/// others. A transfer that is still moving can [extend it](Replica::session_timed_out).
const SESSION_MAX: Duration = Duration::from_secs(30);
/// Maximum time that such a transfer may stand still, unless the round trip is longer.
const STALL_MAX: Duration = Duration::from_secs(5);
/// The average number of members that compare with a member that has joined or returned.
const GREETERS: usize = 3;
/// The delay before those comparisons, which gives the new member time to learn the other members'
/// names.
const GREET_DELAY: Duration = Duration::from_millis(200);
/// In each such period, about [`RECONCILERS`] members of a cell reconcile with another cell.
const RECONCILE_PERIOD: Duration = Duration::from_secs(4);
const RECONCILERS: usize = 2;
/// A cell whose subscription reports matching records still reconciles in one of this many periods, so
/// that its source cannot hide a revocation.
const EXEMPT_PERIODS: usize = 60;
/// How often a member of a cell checks whether it has loaded, and can begin to reconcile.
const LOADED_CHECK: Duration = Duration::from_millis(100);
/// The checkpoints of all parts that arrive within this time share one log line.
const REPORT_DELAY: Duration = Duration::from_secs(1);

/// Timers of this layer. There are far fewer than the limit, so setting one cannot fail.
mod timer {
    use crate::layers::replication::timer::OWN;
    pub(super) use crate::layers::replication::timer::{COMPARE, DISK};

    pub(super) const FRESHNESS: u64 = OWN;
    pub(super) const ANNOUNCE: u64 = OWN + 1;
    pub(super) const SESSION: u64 = OWN + 2;
    pub(super) const GREET: u64 = OWN + 3;
    pub(super) const RECONCILE: u64 = OWN + 4;
    pub(super) const REPORT: u64 = OWN + 6;
}

const JUDGED: Judged = Judged {
    name: "the copy of the operator records",
    stale_notice: "operator_stale",
    current_notice: "operator_current",
    timer: timer::FRESHNESS,
    spans_cells: true,
};

#[derive(Debug, Default)]
pub(super) struct Replica {
    pub(super) view: View,
    pub(super) persistence: Persistence,
    judge: Judge,
    pub(super) schedule: AntiEntropySchedule,
    pub(super) custody: Custody,
    /// The session that this member has started. There is at most one, so a newcomer copies each
    /// record only once.
    running: Option<Running>,
    /// The latest peer with a different digest that was seen during that session.
    next_peer: Option<Arc<str>>,
    newcomer: Option<Arc<str>>,
    is_announcing: bool,
    fleet: Fleet,
    unreported: Forgotten,
    /// The generation and the freshness verdict that were last reported to the application.
    published: (u64, Verdict),
}

#[derive(Debug)]
struct Running {
    stream: StreamId,
    peer: Arc<str>,
    session: Session,
    /// The position of this replica at the start.
    mark: Mark,
}

/// The state of reconciliation with other cells.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Fleet {
    /// This replica is still loading from its own cell, or has no cell.
    #[default]
    NotStarted,
    /// The local cell has no records. That proves nothing in a new cell, so the replica stays
    /// loading until it has tried another cell.
    FirstAttempt,
    Busy,
    Idle,
}

impl Replica {
    /// Runs at the end of every call to the layer.
    pub(super) fn settle(&mut self, cx: &mut LayerContext<'_>) {
        if !self.view.read().dropped.is_empty() {
            self.finish_forgetting(cx);
        }
        let contents = self.view.read();
        let generation = contents.generation;
        let is_empty = contents.is_empty();
        self.persistence.flush(cx, &contents);
        if generation != self.published.0 {
            cx.fleet().records_digest = thane_wire::gossip::digest(&contents.digest());
        }
        if let Some(outdated) = cx.directory_before(contents.identity_generation) {
            let records = directory::KINDS
                .iter()
                .flat_map(|kind| contents.of_kind(kind));
            outdated.update(contents.keys(), contents.checkpoints(), records);
        }
        drop(contents);
        self.judge.has_own_data = !is_empty;
        self.judge.review_comparisons(cx, JUDGED);
        let awaits_fleet = match self.fleet {
            Fleet::NotStarted => is_empty && cx.config().cell.is_some(),
            Fleet::FirstAttempt => true,
            Fleet::Busy | Fleet::Idle => false,
        };
        let verdict = if awaits_fleet {
            Verdict::Loading
        } else {
            self.judge.verdict()
        };
        if (generation, verdict) != self.published {
            self.published = (generation, verdict);
            self.view.publish(generation, verdict);
            Notification::Changed.send(cx);
        }
    }

    /// Removes the rows of the records that checkpoints have dropped, and counts the records.
    fn finish_forgetting(&mut self, cx: &mut LayerContext<'_>) {
        let mut contents = self.view.write();
        for (record, horizon) in mem::take(&mut contents.dropped) {
            self.persistence.record_forgotten(&record);
            if record.kind() != kind::CHECKPOINT {
                contents.status.forgotten += 1;
                self.unreported.add(&record, horizon);
            }
        }
        _ = cx.set_timer(timer::REPORT, REPORT_DELAY);
    }

    pub(super) fn trust(&mut self, cx: &mut LayerContext<'_>, keys: Vec<PublicKey>) {
        if self.view.write().trust(keys.into_iter().collect_set()) {
            // Peers may have records that were rejected until now.
            self.schedule.restart(cx);
            self.announce_soon(cx);
        }
        if cx.config().cell.is_some() && self.fleet == Fleet::NotStarted {
            _ = cx.set_timer(timer::RECONCILE, LOADED_CHECK);
        }
    }

    /// Merges records from the application or a handshake.
    pub(super) fn submit(
        &mut self,
        cx: &mut LayerContext<'_>,
        records: &[Record],
        source: Source,
    ) -> Tally {
        let mut tally = Tally::default();
        for record in records {
            if self.merge(cx, record, source, &mut tally) == Merged::New {
                let message = wire::encode(&Message::Record(record.clone()));
                if records.len() > GOSSIPED_MAX || cx.spread(&message).is_err() {
                    self.announce_soon(cx);
                }
            }
        }
        tally
    }

    /// Merges records from a session. Most members may have them already, so they are announced
    /// instead of gossiped.
    fn receive(&mut self, cx: &mut LayerContext<'_>, records: &[Record]) -> Tally {
        let mut tally = Tally::default();
        for record in records {
            if self.merge(cx, record, Source::Peer, &mut tally) == Merged::New {
                self.announce_soon(cx);
            }
        }
        tally
    }

    fn merge(
        &mut self,
        cx: &mut LayerContext<'_>,
        record: &Record,
        source: Source,
        tally: &mut Tally,
    ) -> Merged {
        let merged = self.view.write().merge(record, source);
        match merged {
            Merged::New => {
                tally.new += 1;
                self.custody.count_taken(1);
                self.persistence.record_changed(record);
                self.schedule.restart(cx);
            }
            Merged::Known => {}
            Merged::Outdated | Merged::Forgotten => tally.outdated += 1,
            Merged::Rejected(rejection) => {
                let (count, notice, reason) = match rejection {
                    Rejection::Untrusted => (
                        &mut tally.untrusted,
                        "operator_untrusted",
                        "its key is not trusted; give all members the same operator_public_keys",
                    ),
                    Rejection::Forged => (
                        &mut tally.forged,
                        "operator_forged",
                        "its signature is invalid",
                    ),
                    Rejection::Full => (
                        &mut tally.full,
                        "operator_full",
                        "the limit on records has been reached",
                    ),
                };
                *count += 1;
                cx.notice(Level::Warn, notice, || {
                    format!(
                        "rejected an operator record of the kind {:?}: {reason}",
                        record.kind()
                    )
                });
            }
        }
        merged
    }

    pub(super) fn on_persisted(&mut self, cx: &mut LayerContext<'_>, result: Result<(), Error>) {
        self.persistence.written(cx, result);
        self.view.write().status.is_disk_failing = !self.persistence.journal.is_healthy();
    }

    pub(super) fn on_timer(&mut self, cx: &mut LayerContext<'_>, timer: u64) {
        match timer {
            timer::DISK => self.persistence.journal.retry(),
            timer::COMPARE => {
                if self.schedule.is_due(cx.now()) {
                    let peers = cx.choose(1);
                    if peers.is_empty() {
                        self.schedule.stop();
                    }
                    self.send_summary(cx, &peers, Message::Compare);
                }
                self.schedule.schedule(cx);
            }
            timer::FRESHNESS => {
                let peers = self.judge.begin_round(cx, self.running.is_some());
                self.send_summary(cx, &peers, Message::Compare);
                self.review_freshness(cx);
            }
            timer::ANNOUNCE => self.announce(cx),
            timer::SESSION => self.session_timed_out(cx),
            timer::GREET => {
                let newcomer = self.newcomer.take();
                self.send_summary(cx, newcomer.as_slice(), Message::Compare);
            }
            timer::RECONCILE => self.take_turn_with_fleet(cx),
            timer::REPORT => mem::take(&mut self.unreported).report(cx),
            _ => {}
        }
    }

    pub(super) fn review_freshness(&mut self, cx: &mut LayerContext<'_>) {
        self.judge.review(cx, JUDGED);
    }

    pub(super) fn member_changed(&mut self, cx: &mut LayerContext<'_>, event: &Event) {
        self.judge.member_changed(cx, JUDGED, event);
        // After a partition, either side may have a revocation that the other is missing.
        if let Event::Joined(change) = event
            && self.newcomer.is_none()
            && is_drawn(cx, GREETERS, cx.live())
        {
            self.newcomer = Some(change.member.name.clone());
            _ = cx.set_timer(timer::GREET, GREET_DELAY);
        }
    }
}

/// Comparisons of digests.
impl Replica {
    pub(super) fn on_packet(&mut self, cx: &mut LayerContext<'_>, message: &[u8]) -> Heard {
        match wire::decode(&Bytes::copy_from_slice(message)) {
            Ok(Message::Record(record)) => {
                match self.merge(cx, &record, Source::Peer, &mut Tally::default()) {
                    Merged::New => return Heard::News,
                    _ => return Heard::Again,
                }
            }
            Ok(Message::Compare(summary) | Message::Summary(summary))
                if cx.refuses_sender(&summary.member) => {}
            Ok(Message::Compare(summary)) => {
                self.send_summary(cx, std::slice::from_ref(&summary.member), Message::Summary);
                self.on_compare(cx, &summary);
            }
            Ok(Message::Summary(summary)) => self.on_summary(cx, &summary),
            Err(wire::UNKNOWN) => {}
            Err(_) => return Heard::Malformed,
        }
        Heard::ForUsAlone
    }

    pub(super) fn exchange(
        &mut self,
        cx: &mut LayerContext<'_>,
        heard: Option<&[u8]>,
    ) -> Option<Vec<u8>> {
        let Some(heard) = heard else {
            return Some(wire::encode(&Message::Compare(self.summary(cx))));
        };
        match wire::decode(&Bytes::copy_from_slice(heard)) {
            Ok(Message::Compare(summary) | Message::Summary(summary))
                if cx.refuses_sender(&summary.member) => {}
            Ok(Message::Compare(summary)) => {
                self.on_compare(cx, &summary);
                return Some(wire::encode(&Message::Summary(self.summary(cx))));
            }
            Ok(Message::Summary(summary)) => self.on_summary(cx, &summary),
            Ok(Message::Record(_)) | Err(wire::UNKNOWN) => {}
            Err(error) => drop_malformed(cx, &error),
        }
        None
    }

    fn summary(&self, cx: &LayerContext<'_>) -> Summary {
        let report = self.judge.report();
        Summary {
            member: cx.own_name(),
            digest: self.view.read().digest(),
            behind: report.map(|it| it.has_own_data),
            current: None,
            wait: report.map_or_default(|it| it.wait),
        }
    }

    fn send_summary(
        &self,
        cx: &mut LayerContext<'_>,
        peers: &[Arc<str>],
        wrap: fn(Summary) -> Message,
    ) {
        let message = wire::encode(&wrap(self.summary(cx)));
        for peer in peers {
            // A peer that is gone or does not run this layer has nothing to compare.
            _ = cx.send(peer, &message);
        }
    }

    /// Returns whether the peer has the same records, and reports that to the judge.
    fn matches(&mut self, summary: &Summary) -> bool {
        let report = summary.behind.map(|has_own_data| Behind {
            has_own_data,
            wait: summary.wait,
        });
        let state = self.judge.peer_state(&summary.member, report);
        let is_same = self.view.read().digest() == summary.current.unwrap_or(summary.digest);
        if is_same {
            self.judge.compared(&summary.member, state);
            self.custody.confirm(&summary.member, self.custody.mark());
        }
        is_same
    }

    /// If two replicas differ, the replica that is behind starts the session. Otherwise the replica
    /// that requested the comparison starts it.
    fn on_compare(&mut self, cx: &mut LayerContext<'_>, summary: &Summary) {
        if !self.matches(summary) && self.judge.report().is_some() && summary.behind.is_none() {
            self.begin_session(cx, &summary.member);
        }
    }

    fn on_summary(&mut self, cx: &mut LayerContext<'_>, summary: &Summary) {
        if self.matches(summary) {
            self.schedule.matched();
        } else if self.judge.report().is_some() || summary.behind != Some(false) {
            self.begin_session(cx, &summary.member);
        }
    }

    fn announce_soon(&mut self, cx: &mut LayerContext<'_>) {
        if !mem::replace(&mut self.is_announcing, true) {
            _ = cx.set_timer(timer::ANNOUNCE, ANNOUNCE_DELAY);
        }
    }

    /// Every member that gains records repeats the announcement. With this fan-out, the chance that
    /// any member is missed is below 1 %, and the comparisons that follow a change reach any missed
    /// member.
    fn announce(&mut self, cx: &mut LayerContext<'_>) {
        if self.running.is_some() {
            // Peers should not copy from a replica that is itself in the middle of a copy.
            return;
        }
        self.is_announcing = false;
        let peers = cx.choose(cx.live().max(1).ilog2() as usize + 4);
        self.send_summary(cx, &peers, Message::Summary);
    }
}

/// Sessions.
impl Replica {
    fn begin_session(&mut self, cx: &mut LayerContext<'_>, peer: &Arc<str>) {
        if self.running.is_some() {
            self.next_peer = Some(Arc::clone(peer));
            return;
        }
        let (session, request) = Session::begin(&self.view);
        match cx.open(peer, &request) {
            Ok(stream) => {
                self.running = Some(Running {
                    stream,
                    peer: Arc::clone(peer),
                    session,
                    mark: self.custody.mark(),
                });
                _ = cx.set_timer(timer::SESSION, SESSION_MAX);
            }
            Err(_unknown_member) => self.schedule.extend(cx),
        }
    }

    /// Starts a session with the receiver of a handover, in place of a session with any other peer.
    pub(super) fn pursue_offer(&mut self, cx: &mut LayerContext<'_>) {
        let offer = self.custody.offer.as_ref().filter(|it| !it.is_delivered);
        let Some(peer) = offer.map(|offer| Arc::clone(&offer.peer)) else {
            return;
        };
        if self.running.as_ref().is_none_or(|it| it.peer != peer) {
            self.next_peer = None;
            self.end_session(cx);
            self.begin_session(cx, &peer);
        }
    }

    fn session_timed_out(&mut self, cx: &mut LayerContext<'_>) {
        // If the slow line is ours, another peer would be no faster, and would start the page again.
        let may_continue = self.next_peer.is_none() || cx.is_own_line_limited();
        let running = self.running.as_ref().filter(|_| may_continue);
        let time_left = running.map_or(Duration::ZERO, |running| {
            let patience = Patience::on(cx.cx, cx.now(), &running.peer, Some(running.stream));
            patience.for_transfer(patience.dialed.unwrap_or_default(), STALL_MAX)
        });
        if time_left.is_zero() {
            self.end_session(cx);
        } else {
            _ = cx.set_timer(timer::SESSION, time_left);
        }
    }

    fn end_session(&mut self, cx: &mut LayerContext<'_>) {
        let Some(Running { stream, .. }) = self.running.take() else {
            return;
        };
        cx.close(stream);
        cx.cancel_timer(timer::SESSION);
        if self.is_announcing {
            self.announce(cx);
        }
        if let Some(peer) = self.next_peer.take() {
            self.begin_session(cx, &peer);
        }
    }

    pub(super) fn on_stream(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        what: &Talk<'_>,
    ) {
        let is_own = self
            .running
            .as_ref()
            .is_some_and(|running| running.stream == stream);
        let handled = match what {
            Talk::Said(response) if is_own => self.continue_session(cx, response),
            // Every peer would deliver the same records, which this replica's own session is fetching.
            // That session also delivers what its peer is missing.
            Talk::Said(_) if self.running.is_some() && cx.is_own_line_limited() => {
                return cx.close(stream);
            }
            // A stream that has closed in the meantime needs no response.
            Talk::Said(request) => self
                .respond(cx, request)
                .map(|response| _ = cx.answer(stream, &response)),
            Talk::Over | Talk::Unreached if is_own => {
                self.schedule.extend(cx);
                return self.end_session(cx);
            }
            Talk::Over | Talk::Unreached => return,
        };
        if let Err(error) = handled {
            drop_malformed(cx, &error);
            if is_own {
                self.end_session(cx);
            } else {
                cx.close(stream);
            }
        }
    }

    fn continue_session(
        &mut self,
        cx: &mut LayerContext<'_>,
        response: &Bytes,
    ) -> Result<(), DecodeError> {
        let Some(Running {
            stream,
            peer,
            session,
            mark,
        }) = &mut self.running
        else {
            return Ok(());
        };
        let Step { records, request } = session.step(&self.view, response)?;
        let continues = request
            .as_ref()
            .is_some_and(|request| cx.answer(*stream, request).is_ok());
        if !session.has_rejections() {
            let is_delivered = request.is_none();
            if is_delivered {
                self.custody.confirm(peer, *mark);
            }
            if let Some(offer) = self.custody.offer_to(peer) {
                // A session that is repeated after a rejection must not count.
                offer.steps += u64::from(session.has_traded());
                offer.is_delivered |= is_delivered && mark.includes(offer.mark);
            }
        }
        if request.is_none() && session.is_complete() {
            let state = if session.is_peer_current() {
                PeerState::Current
            } else {
                PeerState::Behind
            };
            self.judge.compared(peer, state);
        } else if !continues {
            self.schedule.extend(cx);
        }
        if self.receive(cx, &records).new > 0 {
            self.judge.copy_began();
        }
        if !continues {
            self.end_session(cx);
        }
        Ok(())
    }

    /// Responds to one request of a session that another replica has started.
    pub(super) fn respond(
        &mut self,
        cx: &mut LayerContext<'_>,
        request: &Bytes,
    ) -> Result<Vec<u8>, DecodeError> {
        let response = match wire::decode(request)? {
            Request::Digest { digest, .. } => Response::Digest {
                is_same: self.view.read().digest() == digest,
                is_current: self.published.1 == Verdict::Current,
                forgets: Forgets,
            },
            Request::Sums { first, sums, .. } => session::offer(&self.view.read(), first, &sums),
            Request::Trade { records, wanted } => {
                let rejected = self.receive(cx, &records).rejected();
                session::trade(&self.view.read(), &wanted, rejected)
            }
        };
        Ok(wire::encode(&response))
    }
}

/// Reconciliation with other cells, which the application carries out.
impl Replica {
    fn take_turn_with_fleet(&mut self, cx: &mut LayerContext<'_>) {
        let turn = match self.fleet {
            Fleet::NotStarted if self.judge.verdict() == Verdict::Loading => {
                _ = cx.set_timer(timer::RECONCILE, LOADED_CHECK);
                return;
            }
            Fleet::NotStarted if self.view.read().is_empty() => Some(Fleet::FirstAttempt),
            Fleet::NotStarted | Fleet::Idle => {
                self.fleet = Fleet::Idle;
                let members = cx.peers().count() + 1;
                let has_turn = match cells::records_duty(cx) {
                    RecordsDuty::Shared => is_drawn(cx, RECONCILERS, members),
                    RecordsDuty::Sole => true,
                    RecordsDuty::Exempt => is_drawn(cx, 1, members * EXEMPT_PERIODS),
                };
                has_turn.then_some(Fleet::Busy)
            }
            Fleet::FirstAttempt | Fleet::Busy => None,
        };
        if let Some(turn) = turn {
            self.fleet = turn;
            Notification::Reconcile { lot: cx.random() }.send(cx);
        }
        let share = 0.5 + cx.random_fraction();
        _ = cx.set_timer(timer::RECONCILE, RECONCILE_PERIOD.mul_f64(share));
    }

    pub(super) fn reconciled(&mut self) {
        self.fleet = Fleet::Idle;
    }
}

/// Draws lots, so that about `winners` out of `members` members get true.
fn is_drawn(cx: &mut LayerContext<'_>, winners: usize, members: usize) -> bool {
    cx.random() as usize % members.max(1) < winners
}

fn drop_malformed(cx: &mut LayerContext<'_>, error: &DecodeError) {
    cx.drop_message("operator_message", || {
        format!("cannot decode a message about operator records: {error}")
    });
}
