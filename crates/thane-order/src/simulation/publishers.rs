//! Simulated publishers, which record what they were told about each message.

use std::sync::Arc;
use std::time::Duration;

use thane::topics::Authority;
use thane_sim::SimRng;
use thane_sim::check::order::Wanted;
use tokio::time::{Instant, sleep};

use super::LEADS_WITHIN;
use super::hosts::{TOPIC, World};
use super::proposers::{Verdict, Writes};

pub(super) struct Publisher {
    world: Arc<World>,
    writes: Writes,
    /// The messages that were not rejected. The checker reports any other message that is
    /// delivered.
    pub(super) wanted: Vec<Wanted>,
}

impl Publisher {
    pub(super) fn new(world: &Arc<World>, name: &str) -> Self {
        Self {
            world: Arc::clone(world),
            writes: Writes::new(world, name, name),
            wanted: Vec::new(),
        }
    }

    /// Publishes these messages in one batch. Returns whether all were acknowledged.
    pub(super) async fn publish(&mut self, messages: Vec<(String, Authority)>) -> bool {
        let since = self.world.now();
        let submit = |(text, authority): (String, _)| {
            (
                self.writes.submit(TOPIC, text.clone().into(), authority),
                text,
            )
        };
        let mut are_acknowledged = true;
        for (verdict, text) in messages.into_iter().map(submit).collect::<Vec<_>>() {
            let verdict = verdict.await;
            let acknowledged = if let Verdict::Committed(number) = verdict {
                Some((self.world.now(), number))
            } else {
                None
            };
            are_acknowledged &= acknowledged.is_some();
            if verdict != Verdict::Rejected {
                self.wanted.push(Wanted {
                    text,
                    since,
                    acknowledged,
                });
            }
        }
        are_acknowledged
    }

    /// Publishes new messages with this prefix until one is acknowledged. Returns false if that
    /// takes too long.
    pub(super) async fn commits(&mut self, prefix: &str) -> bool {
        let began = Instant::now();
        while began.elapsed() < LEADS_WITHIN {
            let text = format!("{prefix} {}", self.world.now());
            if self.publish(vec![(text, Authority::Required)]).await {
                return true;
            }
            sleep(Duration::from_millis(100)).await;
        }
        false
    }
}

/// Publishes until the simulation ends.
pub(super) async fn publish(world: Arc<World>, index: u32) -> Vec<Wanted> {
    let mut rng = SimRng::new(world.seed, "publisher", index.into());
    let mut publisher = Publisher::new(&world, &format!("publisher {index}"));
    let mut number = 0;
    while world.publishes() {
        let count = if rng.chance(0.2) { 3 } else { 1 };
        let message = |_| {
            number += 1;
            let authority = if rng.chance(0.3) {
                Authority::Preferred
            } else {
                Authority::Required
            };
            (format!("{index}.{number}"), authority)
        };
        publisher.publish((0..count).map(message).collect()).await;
        sleep(Duration::from_millis(1 + rng.below(80) as u64)).await;
    }
    publisher.wanted
}
