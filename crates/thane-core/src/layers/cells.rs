//! Cells: a fleet of clusters that know about each other. Each member has a full view of its own
//! cell and a partial view of the rest, with one [`Summary`] for each other cell.
//!
//! | Part | Purpose |
//! | --- | --- |
//! | `directory` | the summaries, which are keys of the [shared store](crate::kv::Kv::shared) |
//! | `roster` | the members that represent a cell: its contacts, and the writer of its summary |
//! | `placement` | finding or creating the local cell, healing it, and keeping its summary current |
//! | `readiness` | whether a member that has just started knows its whole cell, and the whole fleet |
//! | `root_watch` | frequent contact with the cells that have no seed in another cell |
//! | `closing` | removing the cell from the directory when its last member leaves |
//! | `federation` | anti-entropy of the shared store between cells |
//! | `subscriptions`, `subscribers` | lasting streams that replace it for cells on metered lines |
//! | `outbound`, `inbound` | calls to and from other cells, executed at most once |
//! | `link`, `quota` | the lasting streams that carry those calls, and their limits |
//! | `mass_failure` | catching up on user events after much of a cell has failed |
//!
//! Cells communicate only over streams. The node itself keeps the memberships of different cells
//! apart, in `node/cell_guard.rs`.

mod closing;
mod directory;
mod federation;
mod inbound;
mod link;
mod mass_failure;
mod messages;
mod outbound;
mod placement;
mod quota;
mod readiness;
mod root_watch;
mod roster;
mod subscribers;
mod subscriptions;

use std::any::Any;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::wire;

use self::closing::Closing;
pub use self::directory::{Directory, LEASE, Listing, RENEW_AFTER, SILENT_AFTER, Summary};
use self::federation::Federation;
use self::inbound::Inbound;
use self::link::Rotation;
use self::mass_failure::MassFailure;
use self::messages::Message;
pub use self::messages::{CallError, Command, Notification, PING, Pong, Request, Transfer};
pub use self::outbound::Distance;
use self::outbound::{Caller, Delivery, Outbound};
use self::placement::Placement;
use self::readiness::Readiness;
use self::root_watch::RootWatch;
use self::subscribers::Subscribers;
pub(crate) use self::subscriptions::RecordsDuty;
use self::subscriptions::Subscriptions;
use crate::api::event::Event;
use crate::api::output::StreamId;
use crate::layer::{Layer, LayerContext, Talk};
use crate::layers::kv::{self, Kv};
pub(crate) use crate::membership::cell::is_name;
pub use crate::membership::cell::{CELL_TAG, CELLS_MAX, Cell, CellError, GATEWAY_TAG};

/// The layer's number on the wire.
pub const NUMBER: u8 = crate::membership::cell::LAYER;
/// Maximum size of a request body: 1 MiB, plus space for framing.
pub const BODY_BYTES_MAX: usize = crate::layer::limits::SECTION_BYTES_MAX - 1024;
/// Maximum size of a response: the 128 MiB that an agent's HTTP server allows, plus space for
/// headers.
pub const RESPONSE_BYTES_MAX: usize = (128 << 20) + (64 << 10);
/// Maximum number of this layer's streams, in both directions. The rest of the usual 1,024 file
/// descriptors are left for the local cell.
pub const STREAMS_MAX: usize = 640;

mod timer {
    pub(super) const REVIEW: u64 = 0;
    pub(super) const FEDERATE: u64 = 1;
    pub(super) const CALLS: u64 = 2;
    pub(super) const MASS_FAILURE: u64 = 4;
    pub(super) const ROOT_WATCH: u64 = 10;
    pub(super) const CLOSING: u64 = 11;
    pub(super) const SUBSCRIPTIONS: u64 = 12;
    pub(super) const SUBSCRIBERS: u64 = 13;
    pub(super) const FLUSH: u64 = 20;
}

/// The state of a member's links to other cells, including the links between a gateway and the
/// members behind it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Links {
    /// The number of links that this member has opened.
    pub outgoing: usize,
    /// The number of links that other members have opened to this member.
    pub incoming: usize,
    /// The number of calls that this member is making or relaying.
    pub calls_outgoing: usize,
    /// The number of calls that this member is serving or relaying.
    pub calls_incoming: usize,
    /// The other cells that this member has called and that were reachable at the last attempt.
    pub distances: BTreeMap<String, Distance>,
}

/// The layer that runs on every member of a cell.
#[derive(Debug)]
pub(crate) struct Cells {
    own: Cell,
    placement: Placement,
    readiness: Readiness,
    root_watch: RootWatch,
    closing: Closing,
    federation: Federation,
    subscriptions: Subscriptions,
    subscribers: Subscribers,
    outbound: Outbound,
    inbound: Inbound,
    /// The links that may have something to send.
    unsent: Rotation<StreamId>,
    mass_failure: MassFailure,
}

impl Cells {
    pub(crate) fn new(own: Cell) -> Self {
        Self {
            own,
            placement: Placement::default(),
            readiness: Readiness::default(),
            root_watch: RootWatch::default(),
            closing: Closing::default(),
            federation: Federation::default(),
            subscriptions: Subscriptions::default(),
            subscribers: Subscribers::default(),
            outbound: Outbound::default(),
            inbound: Inbound::default(),
            unsent: Rotation::default(),
            mass_failure: MassFailure::default(),
        }
    }

    fn streams(&self) -> usize {
        let calls = self.outbound.streams() + self.inbound.streams();
        let subscriptions = self.subscriptions.streams() + self.subscribers.streams();
        calls + subscriptions + self.federation.streams()
    }

    fn links(&self) -> Links {
        let mut distances = self.outbound.distances().clone();
        distances.remove(&self.own.name);
        Links {
            outgoing: self.outbound.links(),
            incoming: self.inbound.streams(),
            calls_outgoing: self.outbound.calls(),
            calls_incoming: self.inbound.calls(),
            distances,
        }
    }

    /// Finishes handling an input that may have affected calls.
    fn finish_input(&mut self, cx: &mut LayerContext<'_>) {
        self.settle_calls(cx);
        self.flush_links(cx);
    }
}

impl Links {
    /// Reads the state of a node's links. It is empty for a node without a cell.
    pub fn of(node: &crate::Node) -> Self {
        node.layer().map_or_default(Cells::links)
    }
}

/// Calls the shared store.
fn store<R: Default>(
    cx: &mut LayerContext<'_>,
    run: impl FnOnce(&mut Kv, &mut LayerContext<'_>) -> R,
) -> R {
    let ran = cx.call(kv::SHARED_NUMBER, |layer, cx| {
        Some(run((layer as &mut dyn Any).downcast_mut()?, cx))
    });
    ran.flatten().unwrap_or_default()
}

/// Returns this member's part in reconciling the operator records with other cells.
pub(crate) fn records_duty(cx: &mut LayerContext<'_>) -> RecordsDuty {
    let duty = cx.call(NUMBER, |layer, cx| {
        let cells: &mut Cells = (layer as &mut dyn Any).downcast_mut()?;
        Some(cells.records_duty(cx))
    });
    duty.flatten().unwrap_or(RecordsDuty::Shared)
}

fn directory(cx: &mut LayerContext<'_>) -> Directory {
    Directory::new(store(cx, |kv, _| kv.view()))
}

fn set_timer(cx: &mut LayerContext<'_>, timer: u64, after: Duration) {
    // The number of timers is far below the limit.
    _ = cx.set_timer(timer, after);
}

/// Returns a random duration between 0.5 and 1.5 times `span`.
fn jitter(cx: &mut LayerContext<'_>, span: Duration) -> Duration {
    span.mul_f64(0.5 + cx.random_fraction())
}

impl Layer for Cells {
    fn number(&self) -> u8 {
        NUMBER
    }

    fn exchange(&mut self, _cx: &mut LayerContext<'_>, heard: Option<&[u8]>) -> Option<Vec<u8>> {
        heard.is_none().then(|| self.own.fingerprint().to_vec())
    }

    fn timer(&mut self, cx: &mut LayerContext<'_>, timer: u64) {
        match timer {
            timer::REVIEW => self.review(cx),
            timer::ROOT_WATCH => self.visit_roots(cx),
            timer::CLOSING => self.close_cell(cx),
            timer::FEDERATE => self.federate(cx),
            timer::SUBSCRIPTIONS => self.tend_subscriptions(cx),
            timer::SUBSCRIBERS => self.notify_subscribers(cx),
            timer::CALLS => self.calls_due(cx),
            timer::FLUSH => {}
            _ => self.mass_failure.tick(cx),
        }
        self.finish_input(cx);
    }

    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        match wire::decode(&Bytes::copy_from_slice(command)).map_err(|error| error.to_string())? {
            Command::Call { id, request } => {
                self.call(cx, Caller::Application(id), request, Delivery::default());
            }
            Command::Stream {
                id,
                request,
                is_repeatable,
            } => {
                self.call(
                    cx,
                    Caller::Application(id),
                    request,
                    Delivery::in_parts(is_repeatable),
                );
            }
            Command::StreamForLocks {
                id,
                request,
                is_repeatable,
            } => {
                let delivery = Delivery {
                    needs_locks_role: true,
                    ..Delivery::in_parts(is_repeatable)
                };
                self.call(cx, Caller::Application(id), request, delivery);
            }
            Command::Cancel { id } => self.cancel(cx, Caller::Application(id)),
            Command::Part { stream, bytes } => self.answer_part(cx, stream, bytes),
            Command::Answer { stream, answer } => self.answer(stream, answer),
        }
        self.finish_input(cx);
        Ok(Bytes::new())
    }

    fn member_changed(&mut self, cx: &mut LayerContext<'_>, event: &Event) {
        if matches!(event, Event::Failed(_)) {
            self.mass_failure.member_failed(cx);
        }
        if !matches!(
            event,
            Event::Suspected(_) | Event::Refuted(_) | Event::Unreachable(_) | Event::Reachable(_)
        ) {
            self.placement.review_soon(cx);
        }
        if !cx.is_alive() {
            self.close_cell(cx);
        }
    }

    fn on_stream(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, what: Talk<'_>) {
        // `None` means that the stream is closed.
        let message = match what {
            Talk::Said(said) => wire::decode::<Message>(said)
                .inspect_err(|error| {
                    cx.drop_message("cell_message", || {
                        format!("dropped a message from another cell: {error}")
                    });
                    cx.close(stream);
                })
                .ok(),
            Talk::Over | Talk::Unreached => None,
        };
        if self.outbound.owns(stream) {
            self.contact_replied(cx, stream, message);
        } else if self.federation.owns(stream) {
            self.peer_replied(cx, stream, message);
        } else if self.subscriptions.owns(stream) {
            self.source_replied(cx, stream, message);
        } else {
            self.serve(cx, stream, message);
        }
        self.finish_input(cx);
    }

    fn other_cell_met(&mut self, cx: &mut LayerContext<'_>, addr: SocketAddr) {
        self.introduced(cx, addr);
    }
}
