//! Delivers the node's events to the log and the hub.

use std::sync::Arc;

use thane::services::Catalog;
use thane::{CoalesceConfig, CoalescedEvent, Coalescer, Event, Events, Periods, Time};
use thane_term::format::one_line;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, info, warn};

use super::event::{self, AgentEvent};
use super::hub::{Hub, News, Timing};
use super::reachability::Reachability;

/// The coalescing periods. (Serf: the agent's `config.go`, and `agent.go`, Create.)
const HELD: CoalesceConfig = CoalesceConfig {
    members: Some(Periods::AGENT),
    user: Some(Periods::AGENT),
};

/// Maximum number of events delivered before yielding to the tasks that write to clients. It is
/// smaller than a client's queue.
const BATCH_MAX: usize = 128;

/// Logs each event immediately, and delivers it to the subscribers either immediately or coalesced.
/// Subscribers cannot delay it. Returns once the node, named `own_name`, has stopped and all held
/// events have been delivered.
///
/// A coalesced event is the difference from the last delivery, so a change that is undone while
/// events are held produces no event. A new subscriber could miss such a change, so held events are
/// flushed whenever one subscribes.
pub(crate) async fn deliver_events(
    mut events: Events,
    hub: Arc<Hub>,
    own_name: String,
    catalog: Catalog,
) {
    let mut delivery = Delivery {
        own_name,
        catalog,
        hub,
        coalescer: Coalescer::new(HELD),
        reachability: Reachability::default(),
        start: Instant::now(),
    };
    let mut at_once = 0;
    // Discard any pending notification: no events are held yet, so there is nothing to flush for
    // existing subscribers.
    tokio::select! {
        biased;
        () = delivery.hub.begun() => {}
        () = std::future::ready(()) => {}
    }
    loop {
        tokio::select! {
            event = events.next() => match event {
                Some(event) => {
                    delivery.install_successors();
                    delivery.take(event);
                    at_once += 1;
                }
                None => break,
            },
            () = delivery.held_long_enough() => {}
            () = delivery.hub.begun() => {
                delivery.coalescer.flush_members();
                delivery.install_successors();
            }
        }
        delivery.publish();
        if at_once >= BATCH_MAX {
            at_once = 0;
            tokio::task::yield_now().await;
        }
    }
    delivery.coalescer.flush();
    delivery.publish();
    delivery.hub.end();
}

struct Delivery {
    hub: Arc<Hub>,
    own_name: String,
    /// The catalog, used to match events that target this member's services.
    catalog: Catalog,
    coalescer: Coalescer,
    reachability: Reachability,
    /// The coalescer's time zero.
    start: Instant,
}

impl Delivery {
    fn now(&self) -> Time {
        Time::from_start(self.start.elapsed())
    }

    /// Waits until a held event is due, or forever if there is none.
    async fn held_long_enough(&self) {
        match self.coalescer.poll_timeout() {
            Time::NEVER => std::future::pending().await,
            due => sleep_until(self.start + due.since_start()).await,
        }
    }

    /// Switches to the new handlers after a reload. Held events predate the reload, so they go to
    /// the old handlers.
    fn install_successors(&mut self) {
        if self.hub.has_successors() {
            self.coalescer.flush_members();
            self.publish();
            self.hub.install_successors();
        }
    }

    fn take(&mut self, event: Event) {
        let event = match event {
            Event::User(event) => match thane_http::event_for(&self.own_name, &self.catalog, event)
            {
                Some(event) => Event::User(event),
                None => return,
            },
            other => other,
        };
        let follow_ups = self.reachability.follow_ups(&event);
        self.deliver(event);
        for event in follow_ups {
            self.deliver(event);
        }
    }

    fn deliver(&mut self, event: Event) {
        if let Some(line) = event::log_line(&event, &self.own_name) {
            if is_suspicion(&event) {
                debug!(target: "thane::serf", "{line}");
            } else {
                info!(target: "thane::serf", "{line}");
            }
        }
        if let Event::Missed(missed) = &event {
            warn!(target: "agent", "{} events were lost because the agent stalled for too long", missed.count);
            let now = self.now();
            self.coalescer.catch_up(now, &missed.members);
        }
        if let Some(event) = AgentEvent::from_library(&event, &self.own_name) {
            self.hub.publish(&News::new(event), Timing::Immediate);
        }
        self.coalescer.push(self.now(), event);
    }

    /// Delivers the events that are due.
    fn publish(&mut self) {
        while let Some(event) = self.coalescer.poll(self.now()) {
            // Queries are the only events of Serf's that are never held.
            let ours =
                matches!(&event, CoalescedEvent::Pass(event) if !matches!(event, Event::Query(_)));
            let Some(event) = AgentEvent::from_coalesced(event, &self.own_name) else {
                continue;
            };
            if ours {
                debug!(target: "agent", "Received event: {}", one_line(&event.describe()));
            } else {
                info!(target: "agent", "Received event: {}", one_line(&event.describe()));
            }
            self.hub.publish(&News::new(event), Timing::Coalesced);
        }
    }
}

/// Whether the event starts or ends a suspicion. Serf does not log suspicions, so we log them at
/// debug level to avoid confusing scripts that count Serf's lines.
fn is_suspicion(event: &Event) -> bool {
    matches!(event, Event::Suspected(_) | Event::Refuted(_))
}
