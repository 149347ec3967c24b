//! The service catalog: a replicated set of records in which each member publishes its own services
//! and their health.
//!
//! [`Services`] is a built-in layer. Every member that runs it has a replica of all records, but
//! only a record's owner can change it. Records are opaque bytes here; the `thane` crate defines
//! their format.
//!
//! * Each change is identified by a dot, which consists of a *life* and a sequence number
//!   (`owner`). A life identifies one run of the owner's process. If a peer reports a change that
//!   the owner did not make, the owner refutes it, much as in SWIM: it starts a new life and
//!   republishes all its records.
//! * Changes are gossiped until a [stop rule](crate::stop) ends their spread. Large records are
//!   announced and then fetched (`replica`). Anti-entropy repairs anything that gossip missed
//!   (`anti_entropy`).
//! * With storage, a member's own records survive restarts (`persistence`). Other members' records
//!   are fetched from peers again.
//! * A replica knows whether it is loading, current or stale, and which failures may only mean that
//!   it is cut off (`outage`).
//! * Each member independently removes the records of members that have left or have been reaped.
//!
//! Applications write with [commands](command), and read through a [`View`].

mod anti_entropy;
pub mod command;
mod contents;
mod execute;
#[cfg(test)]
mod golden;
mod inherited;
pub mod limits;
mod messages;
mod outage;
mod owner;
mod pacing;
mod persistence;
mod replica;
mod service_ports;
mod view;

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::Error;

use self::command::ServicesCommand;
use self::contents::Contents;
pub(crate) use self::persistence::is_registration_row;
pub(crate) use self::persistence::remove_external_records;
use self::replica::Replica;
pub use self::service_ports::PortTestResult;
pub use self::view::{Change, Doubts, View};
use crate::api::event::Event;
use crate::api::output::StreamId;
use crate::layer::{Heard, Layer, LayerContext, Talk};
use crate::layers::command::execute_encoded;
use crate::layers::replication::{Judged, Verdict};
use crate::util::time::Time;

/// The layer's number on the wire.
pub const NUMBER: u8 = 19;

/// Restoring records takes no time on the node's clock.
const BEGIN_AFTER: Duration = Duration::from_millis(1);

const CATALOG: Judged = Judged {
    name: "the service catalog",
    stale_notice: "services_stale",
    current_notice: "services_current",
    timer: timer::FRESHNESS,
    spans_cells: false,
};

/// Timers of this layer.
mod timer {
    use crate::layers::replication::timer::OWN;
    pub(super) use crate::layers::replication::timer::{COMPARE, DISK, ROUND};

    pub(super) const PUBLISH: u64 = OWN;
    pub(super) const ANNOUNCE: u64 = OWN + 1;
    pub(super) const REFUTE: u64 = OWN + 2;
    pub(super) const JOINED: u64 = OWN + 3;
    pub(super) const BEGIN: u64 = OWN + 4;
    pub(super) const FRESHNESS: u64 = OWN + 5;
    pub(super) const OUTAGE: u64 = OWN + 6;
    pub(super) const FORMER_MEMBERS: u64 = OWN + 7;
    pub(super) const INHERITED: u64 = OWN + 8;
}

/// A replica as it is in memory, so that simulations can restore a machine to a snapshot.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct Memory(Contents);

/// One member's services, and its replica of the other members' services.
#[derive(Debug, Default)]
pub struct Services {
    view: View,
    replica: Replica,
}

impl Services {
    /// A view of the catalog that any thread can read.
    pub fn view(&self) -> View {
        self.view.clone()
    }

    /// Lowers the limit on all members' records, which a test could not reach.
    #[doc(hidden)]
    pub const fn limit_bytes(&mut self, bytes_max: usize) {
        self.replica.lower_limit = Some(bytes_max);
    }

    /// A copy of the replica in memory.
    #[doc(hidden)]
    pub fn memory(&self) -> Memory {
        Memory(self.view.change().clone())
    }

    /// Restores the replica in memory, as when a virtual machine is restored from a snapshot.
    #[doc(hidden)]
    pub fn set_back(&mut self, Memory(mut contents): Memory) {
        contents.forget_reader();
        let mut present = self.view.change();
        // The node itself is not rolled back, and keeps its current member list.
        contents.take_members_of(&present);
        *present = contents;
        drop(present);
        self.replica.abort_work();
    }

    /// Makes this member falsely claim that another member wrote a record. Anti-entropy spreads the
    /// claim.
    #[doc(hidden)]
    pub fn claim(&mut self, owner: &str, id: &str, record: Bytes) {
        self.view.change().claim(&owner.into(), &id.into(), record);
    }

    /// Makes this member believe every claim about its records, to prove that a checker detects the
    /// bug.
    #[doc(hidden)]
    pub fn believe_others(&mut self) {
        self.replica.believes_all_claims = true;
    }

    /// Makes this member publish every change without pacing, to prove that a checker detects the
    /// flood.
    #[doc(hidden)]
    pub fn publish_everything(&mut self) {
        self.replica.pacing.is_off = true;
    }

    /// Runs a closure on the replica, and persists its changes.
    fn with<R>(
        &mut self,
        cx: &mut LayerContext<'_>,
        run: impl FnOnce(&mut Replica, &mut LayerContext<'_>, &mut Contents) -> R,
    ) -> R {
        let contents = &mut self.view.change();
        self.replica.begin_life(cx, contents);
        self.replica.judge.has_own_data = !contents.own.is_empty();
        let result = run(&mut self.replica, cx, contents);
        self.replica.persist(cx, contents);
        self.replica.judge.review_comparisons(cx, CATALOG);
        self.replica.publish_freshness(cx, contents, &self.view);
        result
    }
}

impl Replica {
    fn publish_freshness(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        view: &View,
    ) {
        let mut verdict = self.judge.verdict();
        if self.follow_inherited(cx, contents) && !view.freshness(cx.now()).is_loaded() {
            verdict = Verdict::Loading;
        }
        // A replica that drops changes is not current, however well it is connected.
        let is_full = contents.bytes() > self.bytes_max();
        self.full_since = is_full.then(|| self.full_since.unwrap_or(cx.now()));
        if let (Verdict::Current, Some(since)) = (verdict, self.full_since) {
            verdict = Verdict::StaleSince(since);
        }
        if verdict != Verdict::Loading {
            let is_incomplete =
                !self.judge.has_ever_matched && self.outage.lacks_former_services(cx);
            self.judge.is_incomplete = is_incomplete;
            self.judge.has_settled_losses = self.outage.has_settled_losses(cx);
            if is_incomplete {
                // Neither a force-leave of an unlisted member nor the timeout causes an event.
                _ = cx.set_timer(timer::FORMER_MEMBERS, cx.config().probe_interval);
                verdict = Verdict::StaleSince(Time::ZERO);
            }
            let misses_seeds =
                is_incomplete && (contents.doubts.misses_seeds || outage::misses_whole_cluster(cx));
            if std::mem::replace(&mut contents.doubts.misses_seeds, misses_seeds) != misses_seeds {
                contents.notify_reader();
            }
            let missing = if is_incomplete {
                outage::missing_members(cx)
            } else {
                Vec::new()
            };
            let is_catching_up = is_incomplete && missing.is_empty();
            if missing != contents.doubts.missing && !is_catching_up {
                contents.doubts.missing = missing;
                contents.notify_reader();
            }
        }
        view.publish(contents, verdict);
    }

    fn review_outage(&mut self, cx: &mut LayerContext<'_>, contents: &mut Contents) {
        if self.outage.review(cx) {
            _ = cx.set_timer(timer::OUTAGE, cx.config().probe_interval);
        }
        for name in contents.member_names() {
            contents.set_standing(
                &name,
                self.outage.standing(cx, &name, &contents.doubts.silent),
            );
        }
        let requested = self.outage.port_tests.as_ref().map(|tests| tests.requested);
        if std::mem::replace(&mut contents.doubts.port_test, requested) != requested {
            contents.notify_reader();
        }
    }

    fn track_silence(&mut self, cx: &mut LayerContext<'_>, contents: &mut Contents, event: &Event) {
        if let Event::Failed(change) = event
            && change.cause.is_proof()
        {
            self.outage
                .agent_crashed(cx, &change.member.name, Duration::ZERO);
            self.review_outage(cx, contents);
        }
        if self
            .outage
            .member_changed(cx.now(), cx.config().probe_interval, event)
        {
            self.review_outage(cx, contents);
        }
        if let Event::Joined(change)
        | Event::Failed(change)
        | Event::Left(change)
        | Event::Reaped(change)
        | Event::Unreachable(change)
        | Event::Reachable(change) = event
        {
            let name = &change.member.name;
            contents.set_standing(
                name,
                self.outage.standing(cx, name, &contents.doubts.silent),
            );
        }
    }
}

impl Layer for Services {
    fn number(&self) -> u8 {
        NUMBER
    }

    fn on_message(
        &mut self,
        cx: &mut LayerContext<'_>,
        _from: SocketAddr,
        message: &[u8],
    ) -> Heard {
        self.with(cx, |replica, cx, contents| {
            replica.on_packet(cx, contents, message)
        })
    }

    fn exchange(&mut self, cx: &mut LayerContext<'_>, heard: Option<&[u8]>) -> Option<Vec<u8>> {
        self.with(cx, |replica, cx, contents| {
            replica.exchange(cx, contents, heard)
        })
    }

    fn timer(&mut self, cx: &mut LayerContext<'_>, timer: u64) {
        self.with(cx, |replica, cx, contents| match timer {
            timer::ROUND => replica.round(cx),
            timer::DISK => replica.journal.retry(),
            timer::PUBLISH => replica.publish_held(cx, contents),
            timer::ANNOUNCE => replica.announce_again(cx, contents),
            timer::REFUTE => replica.renew(cx, contents),
            timer::JOINED => replica.meet_newcomers(cx, contents),
            timer::COMPARE => replica.compare(cx, contents),
            timer::FRESHNESS => replica.freshness_round(cx, contents),
            timer::INHERITED => replica.retry_inherited(cx, contents),
            timer::OUTAGE => {
                replica.review_outage(cx, contents);
                replica.outage.seek(cx);
            }
            _ => {}
        });
    }

    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        execute_encoded::<ServicesCommand>(self, cx, command).map_err(|error| error.to_string())
    }

    fn on_persisted(
        &mut self,
        cx: &mut LayerContext<'_>,
        _record: u64,
        result: Result<(), String>,
    ) {
        self.with(cx, |replica, cx, _| {
            replica.on_persisted(cx, result.map_err(Error::internal));
        });
    }

    fn member_changed(&mut self, cx: &mut LayerContext<'_>, event: &Event) {
        self.replica.judge.member_changed(cx, CATALOG, event);
        if !self.replica.is_alive() {
            self.replica
                .publish_freshness(cx, &mut self.view.change(), &self.view);
            // Records from a previous run may still be restored, so wait briefly before publishing
            // this member's records.
            _ = cx.set_timer(timer::BEGIN, BEGIN_AFTER);
            return;
        }
        self.with(cx, |replica, cx, contents| {
            replica.track_silence(cx, contents, event);
            match event {
                Event::Joined(change) | Event::Failed(change) | Event::Updated(change) => {
                    let name = &change.member.name;
                    if cx.lacks_layer(name) {
                        contents.forget_records(name);
                    }
                    contents.upsert_member(change.member.clone());
                    if matches!(event, Event::Joined(_)) && name != contents.own_name() {
                        replica.member_joined(cx, name);
                        replica.anti_entropy.member_joined(cx, name);
                    }
                }
                Event::Left(change) | Event::Reaped(change) => {
                    contents.member_gone(&change.member.name);
                }
                _ => {}
            }
        });
    }

    fn search_changed(&mut self, cx: &mut LayerContext<'_>) {
        self.replica.judge.review(cx, CATALOG);
        if self.replica.is_alive() {
            self.replica.review_outage(cx, &mut self.view.change());
        }
        self.replica
            .publish_freshness(cx, &mut self.view.change(), &self.view);
    }

    fn on_stream(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, what: Talk<'_>) {
        self.with(cx, |replica, cx, contents| {
            replica.on_stream(cx, contents, stream, &what);
        });
    }
}
