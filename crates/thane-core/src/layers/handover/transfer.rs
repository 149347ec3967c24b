//! The transfer of one replica: the choice of its receiver, and how long to wait.
//!
//! A member with unshared changes waits for as long as there is progress, and otherwise fails. Any
//! other member makes a brief attempt too, because a receipt may have come from a member that has
//! crashed since, or is stopping at this moment. That attempt cannot fail.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use thane_wire::wire;

use super::messages::{Message, Request, Response, State};
use super::peers::{RESPONDS, Remaining};
use super::with_replica;
use crate::layer::LayerContext;
use crate::layers::replication::Custodian;
use crate::membership::capabilities::Capabilities;
use crate::util::time::Time;

/// The number of members that are asked concurrently. The first to respond is probably the fastest.
const CANDIDATES: usize = 3;
/// Time without a response after which other members are asked.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Time without progress after which another receiver is tried. It outlasts a few of TCP's
/// retransmissions.
const RECEIVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Time without progress after which the transfer fails. With the other steps of a stop, it fits in
/// the 10 s that Docker allows.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Each of these timeouts grows by this many round trips: a handshake with TLS, and a response.
const ROUND_TRIPS: u32 = 4;
/// How many receivers get the whole [`STALL_TIMEOUT`]. A cluster may have thousands that are stuck.
const FRESH_STARTS_MAX: usize = 2;
/// Maximum time for which moving bytes count as progress. They may belong to other data, and the
/// largest message takes less at 64 kbit/s.
const MOVEMENT_MAX: Duration = Duration::from_secs(180);
/// How long a member without unshared changes waits for a response. Its stop must stay quick even if
/// it is cut off.
const BRIEF_RESPONSE_TIMEOUT: Duration = Duration::from_millis(250);
/// The same for the whole comparison, which takes a few round trips.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Transfer {
    pub(super) layer: u8,
    stage: Stage,
    began: Time,
    /// When the current stage began.
    since: Time,
    progressed_at: Time,
    /// When a long message of the layer last moved. It outlasts that message's stream.
    bytes_moved_at: Time,
    /// The number of receivers so far.
    attempts: usize,
    /// Whether a receiver has turned out to be missing something.
    is_needed: bool,
    tried: BTreeSet<Arc<str>>,
    unable: BTreeSet<Arc<str>>,
}

#[derive(Debug)]
enum Stage {
    /// Waiting for the first of these candidates to respond.
    Asking(Vec<Arc<str>>),
    /// The layer's anti-entropy is running. `run` is `None` for a receiver that takes no requests.
    Sending {
        peer: Arc<str>,
        run: Option<u32>,
        steps: u64,
    },
    /// Waiting for the receiver's disk.
    Storing {
        peer: Arc<str>,
        run: u32,
        round: u32,
        barrier: u64,
        backlog: u64,
    },
    /// The transfer has ended with this many unshared changes.
    Over(u64),
}

pub(super) fn withdraw(replica: &mut dyn Custodian, cx: &mut LayerContext<'_>) {
    replica.withdraw_offer(cx);
    replica.custody().offer = None;
}

impl Transfer {
    pub(super) fn new(layer: u8, now: Time) -> Self {
        Self {
            layer,
            stage: Stage::Asking(Vec::new()),
            began: now,
            since: now,
            progressed_at: now,
            bytes_moved_at: now,
            attempts: 0,
            is_needed: false,
            tried: BTreeSet::new(),
            unable: BTreeSet::new(),
        }
    }

    /// Takes the next step. Once the transfer is over, returns the number of changes that no member
    /// has taken.
    pub(super) fn advance(
        &mut self,
        cx: &mut LayerContext<'_>,
        peers: Remaining<'_>,
    ) -> Option<u64> {
        let state = with_replica(cx, self.layer, |it, _| (it.size(), it.custody().unshared()));
        let (size, unshared) = state.unwrap_or_default();
        if size == 0 || peers.are_all_gone(cx.cx, Capabilities::layer(self.layer)) {
            self.enter(cx, Stage::Over(0));
            return Some(0);
        }
        match self.stage {
            // A late change has arrived, or the member that had the changes is stopping too.
            Stage::Over(left) if unshared > left => {
                self.progressed_at = cx.now();
                self.enter(cx, Stage::Asking(Vec::new()));
            }
            Stage::Over(_) => return Some(unshared),
            _ => {}
        }

        self.note_movement(cx);
        self.replace_receiver_if_due(cx, peers);
        self.ask(cx, peers);
        self.send(cx);
        self.request_storage(cx);
        if matches!(self.stage, Stage::Over(_)) {
            return self.advance(cx, peers);
        }
        self.is_out_of_time(cx, unshared).then(|| {
            self.enter(cx, Stage::Over(unshared));
            unshared
        })
    }

    fn enter(&mut self, cx: &mut LayerContext<'_>, stage: Stage) {
        if matches!(stage, Stage::Asking(_) | Stage::Over(_)) {
            with_replica(cx, self.layer, withdraw);
        }
        self.stage = stage;
        self.since = cx.now();
    }

    fn receiver(&self) -> Option<&Arc<str>> {
        match &self.stage {
            Stage::Sending { peer, .. } | Stage::Storing { peer, .. } => Some(peer),
            Stage::Asking(_) | Stage::Over(_) => None,
        }
    }

    fn choose(&self, cx: &mut LayerContext<'_>, peers: Remaining<'_>) -> Vec<Arc<str>> {
        peers.choose(cx.cx, self.layer, CANDIDATES, &self.unable, &self.tried)
    }

    fn replace_receiver_if_due(&mut self, cx: &mut LayerContext<'_>, peers: Remaining<'_>) {
        let Some(peer) = self.receiver().cloned() else {
            return;
        };
        let entry = cx.cx.table.find(&peer).map(|id| &cx.cx.table[id]);
        let is_gone = !entry.is_some_and(|it| it.is_live() && peers.has(it));
        let pause = cx.now().since(self.moved_at().max(self.since));
        let is_stalled = pause >= RECEIVER_TIMEOUT + allowance(cx);
        if is_stalled {
            self.tried.insert(peer);
        }
        // Starting over with the same member would only lose what is on its way.
        let has_alternative =
            is_stalled && (self.choose(cx, peers).iter()).any(|other| !self.tried.contains(other));
        if is_gone || has_alternative {
            self.enter(cx, Stage::Asking(Vec::new()));
        }
    }

    fn ask(&mut self, cx: &mut LayerContext<'_>, peers: Remaining<'_>) {
        let Stage::Asking(asked) = &mut self.stage else {
            return;
        };
        let table = &cx.cx.table;
        asked.retain(|name| table.find(name).is_some_and(|id| peers.has(&table[id])));
        let mut asked = asked.clone();
        if cx.now().since(self.since) >= RESPONSE_TIMEOUT + allowance(cx) {
            self.tried.extend(asked.drain(..));
        }
        if asked.is_empty() {
            asked = self.choose(cx, peers);
            self.enter(cx, Stage::Asking(asked.clone()));
        }
        if let Some(peer) = asked.first().filter(|it| !cx.is_capable(it, RESPONDS)) {
            return self.begin_sending(cx, peer, None);
        }
        // The members whose receipts this one relies on may be relying on its receipts in turn.
        let holders = with_replica(cx, self.layer, |replica, _| {
            replica.custody().holders().cloned().collect::<Vec<_>>()
        });
        let all: BTreeSet<_> = asked.iter().chain(holders.iter().flatten()).collect();
        for peer in all {
            self.request(cx, peer, 0, 0);
        }
    }

    fn request(&self, cx: &mut LayerContext<'_>, to: &str, round: u32, barrier: u64) {
        let request = Message::Request(Request {
            by: cx.own_name(),
            layer: self.layer,
            round,
            barrier,
        });
        // The next step repeats the request, or replaces a member that is gone.
        _ = cx.send(to, &wire::encode(&request));
    }

    fn begin_sending(&mut self, cx: &mut LayerContext<'_>, peer: &Arc<str>, run: Option<u32>) {
        self.attempts += 1;
        if self.attempts <= FRESH_STARTS_MAX {
            self.progressed_at = cx.now();
        }
        let sending = Stage::Sending {
            peer: Arc::clone(peer),
            run,
            steps: 0,
        };
        self.enter(cx, sending);
        with_replica(cx, self.layer, |replica, cx| {
            replica.custody().begin_offer(Arc::clone(peer));
            replica.pursue_offer(cx);
        });
    }

    fn send(&mut self, cx: &mut LayerContext<'_>) {
        let Stage::Sending { peer, run, steps } = &mut self.stage else {
            return;
        };
        let offer = with_replica(cx, self.layer, |replica, cx| {
            replica.pursue_offer(cx);
            let offer = replica.custody().offer.as_ref()?;
            Some((offer.steps, offer.is_needed, offer.is_delivered))
        });
        let (steps_now, is_needed, is_delivered) = offer.flatten().unwrap_or_default();
        self.is_needed |= is_needed;
        if std::mem::replace(steps, steps_now) < steps_now || is_delivered {
            self.progressed_at = cx.now();
        }
        match (is_delivered, *run) {
            (false, _) => {}
            (true, None) => self.complete(cx),
            (true, Some(run)) => {
                let storing = Stage::Storing {
                    peer: Arc::clone(peer),
                    run,
                    round: cx.random().max(1),
                    barrier: 0,
                    backlog: u64::MAX,
                };
                self.enter(cx, storing);
            }
        }
    }

    fn request_storage(&self, cx: &mut LayerContext<'_>) {
        if let Stage::Storing {
            peer,
            round,
            barrier,
            ..
        } = &self.stage
        {
            self.request(cx, peer, *round, *barrier);
        }
    }

    fn complete(&mut self, cx: &mut LayerContext<'_>) {
        with_replica(cx, self.layer, |it, _| it.custody().complete_offer());
        self.enter(cx, Stage::Over(0));
    }

    pub(super) fn handle_response(&mut self, cx: &mut LayerContext<'_>, response: &Response) {
        let Response { by, state, .. } = response;
        let is_involved = match &self.stage {
            Stage::Asking(asked) => asked.contains(by),
            _ => self.receiver() == Some(by),
        };
        match (&mut self.stage, *state) {
            _ if !is_involved => {}
            // The next step replaces that member.
            (_, State::Stopping) => {}
            (Stage::Asking(asked), State::Unable) => {
                asked.retain(|it| it != by);
                self.unable.insert(Arc::clone(by));
            }
            (_, State::Unable) => {
                self.unable.insert(Arc::clone(by));
                self.enter(cx, Stage::Asking(Vec::new()));
            }
            (Stage::Asking(_), _) => self.begin_sending(cx, by, Some(response.run)),
            (Stage::Storing { round, .. }, _) if *round != response.round => {}
            (Stage::Storing { run, .. }, _) if *run != response.run => {
                self.enter(cx, Stage::Asking(Vec::new()));
            }
            (Stage::Storing { .. }, State::Ready) => self.complete(cx),
            (
                Stage::Storing {
                    barrier, backlog, ..
                },
                State::Writing {
                    barrier: raised,
                    backlog: left,
                },
            ) => {
                if *barrier == 0 {
                    *barrier = raised;
                }
                if left < *backlog {
                    *backlog = left;
                    self.progressed_at = cx.now();
                }
            }
            (Stage::Sending { .. } | Stage::Over(_), _) => {}
        }
    }

    fn note_movement(&mut self, cx: &LayerContext<'_>) {
        // A full line can delay or drop the requests for a receiver too.
        if matches!(&self.stage, Stage::Asking(asked) if asked.is_empty()) {
            return;
        }
        let streams = cx.cx.streams.values();
        let own = streams.filter(|stream| stream.is_conversation_of(self.layer));
        let moved = own.filter_map(|stream| stream.moved_at);
        self.bytes_moved_at = moved.fold(self.bytes_moved_at, Time::max);
    }

    /// When the transfer last made progress, or a long message of its layer did.
    fn moved_at(&self) -> Time {
        let latest = self.progressed_at + MOVEMENT_MAX;
        self.bytes_moved_at.clamp(self.progressed_at, latest)
    }

    fn is_out_of_time(&self, cx: &LayerContext<'_>, unshared: u64) -> bool {
        if unshared > 0 || self.is_needed {
            return cx.now().since(self.moved_at()) >= STALL_TIMEOUT + allowance(cx);
        }
        let limit = match &self.stage {
            Stage::Asking(asked) if asked.iter().all(|it| cx.is_unreachable(it)) => Duration::ZERO,
            Stage::Asking(_) => BRIEF_TIMEOUT.min(BRIEF_RESPONSE_TIMEOUT + allowance(cx)),
            _ => BRIEF_TIMEOUT,
        };
        cx.now().since(self.began) >= limit
    }
}

/// The time that this member's line adds to a timeout.
fn allowance(cx: &LayerContext<'_>) -> Duration {
    ROUND_TRIPS * cx.cx.usual_round_trip().max(cx.cx.line_delay())
}
