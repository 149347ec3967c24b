//! Subscriptions: lasting streams on which a site compares the shared store with its seed and roots.
//!
//! A comparison on a new stream costs a handshake, which is thirty times its size, and the
//! [epidemic](super::federation) makes each cell take part in dozens for one change. A cell with the
//! `wan` profile instead keeps the streams of its [visits](super::root_watch) open. The other end, its
//! [source](super::subscribers), reports each change there. While no subscription works, the cell
//! behaves like any other.

use std::collections::BTreeMap;
use std::mem;
use std::net::SocketAddr;
use std::time::Duration;

use super::federation::{HOT_PERIOD, is_line_taken};
use super::messages::{Intent, Message, Opener};
use super::{Cells, directory, set_timer, store, timer};
use crate::api::notice::Level;
use crate::api::output::StreamId;
use crate::layer::LayerContext;
use crate::layers::kv::{self, Digests};
use crate::util::time::Time;

/// Maximum time between two comparisons on a subscription. They also show that it still works.
pub(super) const PERIOD_MAX: Duration = Duration::from_secs(60);
/// Time without any message after which either end drops a subscription.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(150);
/// A response is overdue after this long, or after four times as long as the last one took.
const RESPONSE_TIME_MIN: Duration = Duration::from_secs(2);
/// After this many consecutive refusals, every contact of a root has had its chance.
const REFUSALS_MAX: u32 = 8;
/// Time without a working subscription that counts as an outage. A new subscription takes less, even if
/// its source has restarted and the line has a queue.
const OUTAGE_MIN: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    all: BTreeMap<SocketAddr, Subscription>,
    refusals: u32,
    service: Service,
}

/// Whether any subscription works.
#[derive(Debug, Default, Clone, Copy)]
enum Service {
    /// None has worked yet, or this member no longer subscribes.
    #[default]
    Unused,
    Working,
    InterruptedSince(Time),
}

#[derive(Debug)]
struct Subscription {
    stream: StreamId,
    /// The digests in the request that has had no response yet, and when it was sent.
    asked: Option<(Digests, Time)>,
    response_time: Duration,
    /// The source's digest of the operator records. `None` until it has accepted the subscription.
    records: Option<u64>,
    /// The digests in the last request. A change since then must be passed on.
    offered: Digests,
    /// Whether the source has asked for a comparison since then.
    is_outdated: bool,
    /// The number of consecutive comparisons that have found a difference.
    differences: u32,
    /// The last two digests that have differed, and how often they have done so again.
    stalemate: ([Digests; 2], u32),
}

impl Subscription {
    fn works(&self, now: Time) -> bool {
        let allowed = RESPONSE_TIME_MIN.max(4 * self.response_time);
        self.records.is_some() && self.asked.is_none_or(|(_, at)| now.since(at) < allowed)
    }

    fn note_comparison(&mut self, [ours, theirs]: [Digests; 2]) {
        self.differences = if ours == theirs {
            0
        } else {
            self.differences.saturating_add(1)
        };
        let (last, repeats) = self.stalemate;
        let repeats = if last == [ours, theirs] {
            repeats.saturating_add(1)
        } else {
            0
        };
        self.stalemate = ([ours, theirs], repeats);
    }

    /// Only the side that opens a session learns of the writes that the other has deleted, so a
    /// difference that remains makes the sides take turns.
    fn opener(&self) -> Opener {
        if self.differences.is_multiple_of(2) {
            Opener::Subscriber
        } else {
            Opener::Source
        }
    }
}

/// This member's part in reconciling the operator records with other cells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordsDuty {
    /// The cell's members take turns.
    Shared,
    /// This member holds the cell's subscriptions, and they do not show that the records match.
    Sole,
    /// A subscription would show a difference.
    Exempt,
}

/// Whether the directory lists this cell as a subscriber.
pub(super) fn is_subscriber(cx: &mut LayerContext<'_>, cell: &str) -> bool {
    let listing = directory(cx).get(cell, cx.now());
    listing.is_some_and(|listing| listing.summary.is_subscriber)
}

/// Whether this member would subscribe. A root is a source itself.
pub(super) fn wants_subscriptions(cx: &mut LayerContext<'_>) -> bool {
    cx.config().is_wide_area() && cx.fleet().has_met_other_cell
}

impl Subscriptions {
    pub(super) fn streams(&self) -> usize {
        self.all.len()
    }

    pub(super) fn owns(&self, stream: StreamId) -> bool {
        self.all.values().any(|it| it.stream == stream)
    }

    /// Whether any subscription works.
    pub(super) fn is_served(&self, now: Time) -> bool {
        self.all.values().any(|it| it.works(now))
    }

    pub(super) fn works_at(&self, addr: SocketAddr, now: Time) -> bool {
        self.all.get(&addr).is_some_and(|it| it.works(now))
    }

    /// Whether the sources have refused the subscription.
    pub(super) fn is_refused(&self) -> bool {
        self.refusals >= REFUSALS_MAX && self.all.values().all(|it| it.records.is_none())
    }

    /// Whether the summary should call this cell a subscriber. Each change of that reaches the whole
    /// fleet, so a restart or an outage keeps what is `listed`.
    pub(super) fn counts_as_subscriber(
        &self,
        cx: &mut LayerContext<'_>,
        listed: Option<bool>,
    ) -> bool {
        if !cx.config().is_wide_area() || self.is_refused() {
            return false;
        }
        self.is_served(cx.now()) || listed.unwrap_or_else(|| wants_subscriptions(cx))
    }

    /// Reports the beginning and the end of an outage. Nothing else would show that a site's line was down,
    /// because no probe crosses it.
    pub(super) fn review_service(&mut self, cx: &mut LayerContext<'_>) {
        let now = cx.now();
        self.service = match self.service {
            _ if self.is_served(now) => Service::Working,
            _ if self.is_refused() => Service::Unused,
            Service::Working => Service::InterruptedSince(now),
            unchanged => unchanged,
        };
        let lost_since = match self.service {
            Service::InterruptedSince(at) if now.since(at) >= OUTAGE_MIN => Some(at),
            _ => None,
        };
        match (
            mem::replace(&mut cx.fleet().lost_since, lost_since),
            lost_since,
        ) {
            (None, Some(_)) => cx.notice(Level::Warn, "fleet_lost", || {
                "this cell has lost contact with its seed's cell; check the line between them"
                    .to_owned()
            }),
            (Some(at), None) => cx.notice(Level::Info, "fleet_regained", || {
                let seconds = now.since(at).as_secs();
                format!("this cell is in contact with its seed's cell again, after {seconds} s")
            }),
            _ => {}
        }
    }

    /// Ends all subscriptions that are not busy, because another member holds them now.
    pub(super) fn hand_over(&mut self, cx: &mut LayerContext<'_>) {
        self.retain(cx, &[]);
        self.service = Service::Unused;
        cx.fleet().lost_since = None;
    }

    /// Ends the subscriptions at all other addresses.
    pub(super) fn retain(&mut self, cx: &mut LayerContext<'_>, wanted: &[SocketAddr]) {
        self.all.retain(|addr, it| {
            // A session is left to finish, and so is a dial, which on a slow line spans several visits.
            let is_busy = !cx.holds(it.stream) || it.records.is_none();
            let is_kept = cx.is_open(it.stream) && (is_busy || wanted.contains(addr));
            if !is_kept {
                cx.close(it.stream);
            }
            is_kept
        });
    }
}

impl Cells {
    pub(super) fn records_duty(&self, cx: &mut LayerContext<'_>) -> RecordsDuty {
        if !is_subscriber(cx, &self.own.name) {
            return RecordsDuty::Shared;
        }
        let own = Some(cx.fleet().records_digest);
        let mut working = self
            .subscriptions
            .all
            .values()
            .filter(|it| it.works(cx.now()));
        let is_confirmed = working.clone().next().is_some() && working.all(|it| it.records == own);
        if self.placement.is_writer() && !is_confirmed {
            RecordsDuty::Sole
        } else {
            RecordsDuty::Exempt
        }
    }

    /// Compares with a seed or a root on a subscription, and opens one if there is none.
    pub(super) fn visit_source(&mut self, cx: &mut LayerContext<'_>, addr: SocketAddr) {
        self.subscriptions.all.retain(|_, it| cx.is_open(it.stream));
        match self.subscriptions.all.get(&addr) {
            None if is_line_taken(cx) => {}
            None => self.subscribe(cx, addr),
            Some(it) if it.works(cx.now()) => self.ask_source(cx, addr),
            // The host may have been replaced, and TCP's retries would find that out too late.
            Some(_) => self.compare_with(cx, addr),
        }
    }

    fn subscribe(&mut self, cx: &mut LayerContext<'_>, addr: SocketAddr) {
        let digests = store(cx, |kv, _| kv.digests());
        let hello = self.hello(Intent::Compare(digests, Some(Opener::Subscriber)));
        let stream = cx.open_to(addr, &hello);
        let subscription = Subscription {
            stream,
            asked: Some((digests, cx.now())),
            response_time: Duration::ZERO,
            records: None,
            offered: digests,
            is_outdated: false,
            differences: 0,
            stalemate: Default::default(),
        };
        self.subscriptions.all.insert(addr, subscription);
    }

    /// Sends this cell's digests, unless a comparison or a session is in progress.
    fn ask_source(&mut self, cx: &mut LayerContext<'_>, addr: SocketAddr) {
        if is_line_taken(cx) {
            return;
        }
        let is_ready = |it: &&Subscription| it.asked.is_none() && cx.holds(it.stream);
        let Some(subscription) = self.subscriptions.all.get(&addr).filter(is_ready) else {
            return;
        };
        let digests = store(cx, |kv, _| kv.digests());
        let hello = self.hello(Intent::Compare(digests, Some(subscription.opener())));
        // The node reports a broken stream separately.
        _ = cx.answer(subscription.stream, &hello);
        if let Some(subscription) = self.subscriptions.all.get_mut(&addr) {
            subscription.asked = Some((digests, cx.now()));
            subscription.offered = digests;
            subscription.is_outdated = false;
        }
    }

    /// Passes this cell's changes on, and fetches those that a source has reported.
    pub(super) fn tend_subscriptions(&mut self, cx: &mut LayerContext<'_>) {
        let digests = store(cx, |kv, _| kv.digests());
        self.subscriptions.all.retain(|_, it| cx.is_open(it.stream));
        // After a session, only the next comparison returns the stream to the source's cells layer. A
        // difference that both sides have failed to remove waits for the next visit.
        let is_due = |it: &Subscription| {
            let may_converge = it.differences > 0 && it.stalemate.1 < 2;
            it.offered != digests || it.is_outdated || may_converge
        };
        let due = self.subscriptions.all.iter().filter(|(_, it)| is_due(it));
        for addr in due.map(|(addr, _)| *addr).collect::<Vec<_>>() {
            self.ask_source(cx, addr);
        }
        cx.fleet().has_subscription = self.subscriptions.is_served(cx.now());
        self.subscriptions.review_service(cx);
        if !self.subscriptions.all.is_empty() {
            set_timer(cx, timer::SUBSCRIPTIONS, HOT_PERIOD);
        }
    }

    /// Handles a message on a subscription, or its end.
    pub(super) fn source_replied(
        &mut self,
        cx: &mut LayerContext<'_>,
        stream: StreamId,
        message: Option<Message>,
    ) {
        let mut all = self.subscriptions.all.iter_mut();
        let Some((&addr, subscription)) = all.find(|(_, it)| it.stream == stream) else {
            return;
        };
        match (message, subscription.asked) {
            (Some(Message::Changed), _) => {
                subscription.is_outdated = true;
                if subscription.differences == 0 {
                    self.ask_source(cx, addr);
                }
            }
            (
                Some(Message::Compared {
                    cell,
                    digests,
                    records: records @ Some(_),
                }),
                Some((ours, at)),
            ) => {
                let is_new = mem::replace(&mut subscription.records, records).is_none();
                subscription.asked = None;
                subscription.response_time = cx.now().since(at);
                let opener = subscription.opener();
                subscription.note_comparison([ours, digests]);
                if is_new {
                    self.subscription_accepted(cx, stream);
                }
                self.source_compared(cx, (stream, &cell), [ours, digests], opener);
            }
            (message, asked) => {
                let had_worked = subscription.records.is_some();
                self.subscriptions.all.remove(&addr);
                if message.is_some() {
                    self.subscriptions.refusals = self.subscriptions.refusals.saturating_add(1);
                    self.placement.review_soon(cx);
                } else if had_worked && asked.is_some() {
                    // The source has restarted, and may be waiting for this visit.
                    return self.subscribe(cx, addr);
                }
                let intent = asked.map(|(ours, _)| Intent::Compare(ours, None));
                self.handle_greeting_reply(cx, stream, intent, message);
            }
        }
    }

    fn subscription_accepted(&mut self, cx: &mut LayerContext<'_>, stream: StreamId) {
        cx.keep_open(stream, SILENCE_MAX);
        self.subscriptions.refusals = 0;
        self.placement.review_soon(cx);
        set_timer(cx, timer::SUBSCRIPTIONS, HOT_PERIOD);
    }

    fn source_compared(
        &mut self,
        cx: &mut LayerContext<'_>,
        (stream, cell): (StreamId, &str),
        [ours, theirs]: [Digests; 2],
        opener: Opener,
    ) {
        cx.counters().cell_comparisons += 1;
        self.federation.spread_by_subscription(theirs.contents);
        if ours == theirs {
            return store(cx, |kv, cx| kv.caught_up(cx, cell));
        }
        cx.lend(stream, kv::SHARED_NUMBER);
        store(cx, |kv, cx| match opener {
            Opener::Subscriber => kv.open_session(cx, stream, cell),
            Opener::Source => kv.accept_session(cx, stream),
        });
    }
}
