//! Waves: forwarding updates immediately instead of waiting for the next gossip round.
//!
//! A member that receives an update sends it to a few members immediately, and to others a moment
//! later. An update therefore crosses the cluster in a few network delays. Regular gossip rounds
//! reach the remaining members and make up for lost packets. Waves and rounds share the same
//! queues, so no message is sent more often than with rounds alone. Updates that arrive between two
//! waves share the packets of the next wave.
//!
//! The first wave also goes to the successors on the [ring](crate::context::ring).
//!
//! Accusations are excluded, since the accused needs time to refute.

use crate::api::member::State;
use crate::context::Context;
use crate::context::queues::CALM_MAX;
use crate::layer::registry::Layers;
use crate::node::dissemination::Dissemination;
use crate::timers::Timer;
use crate::util::formulas::retransmit_limit;

/// Time between waves, as a fraction of the gossip interval.
const GAP: f64 = 0.1;
/// The same for urgent updates. It does not apply to a backlog, for which fuller packets matter
/// more.
const URGENT_GAP: f64 = 0.02;
/// Share of a message's transmissions that waves may use, in eighths. The rest are left to the
/// regular rounds, which come late enough to make up for a brief outage.
const WAVES_SHARE: u32 = 5;

impl Dissemination {
    /// Runs at the end of every input, and sends the updates that it produced in one wave.
    pub(in crate::node) fn spread_news(cx: &mut Context, layers: &mut Layers) {
        if !cx.spread.is_wanted || cx.spread.is_set {
            return;
        }
        if !Self::gossip_is_wanted(cx, layers) && !cx.ring.has_pending() {
            cx.spread.is_wanted = false;
            cx.spread.is_urgent = false;
            return;
        }
        let is_urgent =
            cx.spread.is_urgent && cx.statements.len() + cx.mark_queue.len() <= CALM_MAX;
        let gap = cx
            .config
            .gossip_interval
            .mul_f64(if is_urgent { URGENT_GAP } else { GAP });
        let next = cx.spread.last.map_or(cx.now, |last| last + gap);
        if next > cx.now {
            cx.spread.is_set = true;
            cx.timers.set(next, Timer::SpreadNow);
            return;
        }
        cx.spread.last = Some(cx.now);
        if !cx.gossip_must_wait() {
            Self::wave(cx, layers);
        }
        cx.spread.is_wanted = Self::is_behind(cx, layers) || cx.ring.has_pending();
        // Urgency ends when no member is left to send to, as with a mark among members that do not
        // understand it.
        cx.spread.is_urgent &= cx.spread.is_wanted && cx.spread.knowing.len() + 1 < cx.table.live();
        if cx.spread.is_wanted {
            cx.spread.is_set = true;
            cx.timers.set(cx.now + gap, Timer::SpreadNow);
        }
    }

    /// Handles the timer between waves. The next wave goes out at the end of the current input.
    pub(in crate::node) fn spread_delayed(cx: &mut Context) {
        cx.spread.is_set = false;
    }

    fn wave(cx: &mut Context, layers: &mut Layers) {
        cx.counters.extra_gossip_rounds += 1;
        if cx.send_along_ring() && !Self::is_behind(cx, layers) {
            return;
        }
        let own = cx.own;
        let knowing = std::mem::take(&mut cx.spread.knowing);
        let mut receivers = cx.choose_near(cx.config.gossip_nodes, |id, entry| {
            id != own
                && matches!(entry.state, State::Alive | State::Suspect)
                && !knowing.contains(&entry.reached_at())
        });
        cx.spread.knowing = knowing;
        layers.add_listeners(cx, &mut receivers);
        let reached = receivers.iter().map(|id| cx.table[*id].reached_at());
        cx.spread.knowing.extend(reached);
        Self::gossip_to(cx, layers, &receivers);
    }

    /// Returns whether any queued message has been sent to too few members so far.
    fn is_behind(cx: &Context, layers: &Layers) -> bool {
        let limit = retransmit_limit(cx.config.retransmit_mult, cx.table.known());
        let queues = [
            &cx.statements,
            &cx.mark_queue,
            &cx.intents,
            &cx.queries,
            &cx.events,
        ];
        let fewest = queues.iter().filter_map(|queue| queue.fewest_transmits());
        fewest
            .chain(layers.fewest_transmits())
            .any(|sent| sent * 8 < limit * WAVES_SHARE)
    }
}
