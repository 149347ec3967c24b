//! Simulated publishers. Each publishes messages in sequence, and retries until it knows the result.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane::calls::CallError;
use thane::topics::Sender;
use thane::topics::authority::{Answer, Item, Question, service};
use thane_sim::SimRng;
use thane_sim::check::order::Wanted;
use tokio::time::Instant;

use super::hosts::{Bug, TOPIC, World};

/// How long a message is retried.
const PATIENCE: Duration = Duration::from_secs(10);
const CALL_PATIENCE: Duration = Duration::from_millis(800);
const PAUSE: Duration = Duration::from_millis(25);

pub(super) struct Publisher {
    world: Arc<World>,
    member: String,
    life: u32,
    number: u64,
    /// The voter to try first.
    pub(super) leader: Option<String>,
    next: usize,
}

impl Publisher {
    pub(super) fn new(world: &Arc<World>, name: &str, next: usize) -> Self {
        Self { world: Arc::clone(world), member: name.to_owned(), life: 1, number: 0, leader: None, next }
    }

    pub(super) async fn publish(&mut self, text: String) -> Wanted {
        self.number += 1;
        let (since, begun) = (self.world.now(), Instant::now());
        let (mut acknowledged, mut is_again) = (None, false);
        while begun.elapsed() < PATIENCE {
            let sender = Sender { member: self.member.as_str().into(), life: self.life };
            let item = Item { topic: TOPIC, ahead: 0, payloads: vec![Bytes::from(text.clone())] };
            let question = Question::Publish { sender, number: self.number, is_again, items: vec![item] };
            let voter = self.leader.take().unwrap_or_else(|| {
                self.next += 1;
                self.world.members().swap_remove(self.next % self.world.members().len())
            });
            let question = question.encode();
            let patience = CALL_PATIENCE + Duration::from_micros(2 * question.len() as u64);
            let answer = self.world.ask(&self.member, &voter, service(0), question, patience).await;
            match answer.as_ref().map(|answer| Answer::decode(answer)) {
                Ok(Ok(Answer::Published { firsts, .. })) => {
                    acknowledged = firsts.first().map(|first| (self.world.now(), *first));
                    self.leader = Some(voter);
                    break;
                }
                Ok(Ok(Answer::Led(other))) => self.leader = other,
                Ok(Ok(Answer::Forgotten)) => break,
                Ok(_) => {}
                Err(error) => is_again |= !CallError::is_certain(error),
            }
            if self.world.bug == Bug::RepeatsCount && is_again {
                (self.life, is_again) = (self.life + 1, false);
            }
            tokio::time::sleep(PAUSE).await;
        }
        Wanted { text, since, acknowledged }
    }
}

/// Publishes until the simulation ends.
pub(super) async fn publish(world: Arc<World>, publisher: u32) -> Vec<Wanted> {
    let mut rng = SimRng::new(world.seed, "publisher", publisher.into());
    let mut it = Publisher::new(&world, &format!("publisher {publisher}"), publisher as usize);
    let mut wanted = Vec::new();
    for number in 1_u64.. {
        if !world.publishes() {
            break;
        }
        wanted.push(it.publish(format!("{publisher}.{number}")).await);
        tokio::time::sleep(Duration::from_millis(rng.below(80) as u64)).await;
    }
    wanted
}
