//! Models the spread of one message under a topic's stop rule, to measure its coverage and cost.
//!
//! This is a simple round-based model rather than a [`crate::World`], so thousands of runs take
//! seconds. It uses the same [`Rule`] implementations as real members. In each round:
//!
//! * Every member that has the message and has not stopped consults its rule once. Members act in
//!   the order in which they received the message, starting in the round after they received it.
//! * The rule determines how many distinct peers the member contacts. They are chosen uniformly at
//!   random.
//! * A duplicate counts as soon as it arrives, even in the same round as the first copy.
//! * A member that is offered a message that it does not have requests the message, and receives it
//!   in the same round. The offer, the request and the message take one packet each. If any of them
//!   is lost, the member needs another offer.
//!
//! Once all members have stopped, anti-entropy begins. In each period, every member in turn
//! compares its state with one peer, and whichever of the two is missing the message receives it.
//! This takes one packet in each direction, and fails if either packet is lost. Anti-entropy
//! continues until every member has the message.

mod compared;
mod figures;
mod serf;

pub use compared::{Compared, Costs, Question, compare};
pub use figures::{Figures, measure};
pub use serf::SERF;

use thane_core::topics::stop::{Progress, Rule, Turn};

use crate::rng::SimRng;

/// A rule that runs for more rounds than this is assumed never to stop.
const ROUNDS_MAX: u32 = 1000;
/// Anti-entropy that takes more periods than this is assumed never to finish.
const PERIODS_MAX: u32 = 1000;

/// The cluster, and the quality of its network.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Cluster {
    /// The number of members.
    pub members: usize,
    /// The packet loss rate, from 0 to 1.
    pub loss: f64,
}

/// The history of one message.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Run {
    /// The rounds of gossip.
    pub rounds: Vec<Round>,
    /// The number of members that gossip did not reach.
    pub missed: usize,
    /// The number of anti-entropy periods until every member had the message, or `None` if it takes
    /// more than 1,000.
    pub periods: Option<u32>,
    /// The number of copies that anti-entropy sent.
    pub compared: u64,
}

/// One round of gossip in the whole cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Round {
    /// The number of members that first received the message.
    pub reached: u64,
    /// The number of copies sent.
    pub sent: u64,
    /// The number of offers sent.
    pub offered: u64,
    /// The number of requests sent.
    pub asked: u64,
}

impl Run {
    /// The last round in which gossip reached a new member; 0 if it reached none.
    pub fn last_round(&self) -> usize {
        self.rounds
            .iter()
            .rposition(|round| round.reached > 0)
            .map_or(0, |at| at + 1)
    }

    /// Sums a per-round value over all rounds.
    pub fn total(&self, of: fn(&Round) -> u64) -> u64 {
        self.rounds.iter().map(of).sum()
    }
}

/// Simulates the spread of one message from the first member.
pub fn spread(rule: &dyn Rule, cluster: &Cluster, seed: u64) -> Run {
    let mut rumour = Rumour {
        cluster: *cluster,
        chance: SimRng::new(seed, "rumour", 0),
        known: vec![None; cluster.members],
        news: Vec::new(),
    };
    let mut run = Run::default();
    if let Some(first) = rumour.known.first_mut() {
        *first = Some(Progress::default());
        rumour.news.push(0);
    }
    // The active members, in the order in which they received the message.
    let mut telling: Vec<usize> = Vec::new();
    for _ in 0..ROUNDS_MAX {
        telling.append(&mut rumour.news);
        if telling.is_empty() || cluster.members == 1 {
            break;
        }
        let mut round = Round::default();
        telling.retain(|member| rumour.tells(rule, *member, &mut round));
        run.rounds.push(round);
    }
    run.missed = rumour.lacking();
    (run.periods, run.compared) = rumour.compare();
    run
}

/// The state of one run.
struct Rumour {
    cluster: Cluster,
    chance: SimRng,
    /// Each member's progress in forwarding the message, or `None` if it does not have the message.
    known: Vec<Option<Progress>>,
    /// The members that received it in this round.
    news: Vec<usize>,
}

impl Rumour {
    /// Runs a member's turn. Returns false if the member stops.
    fn tells(&mut self, rule: &dyn Rule, member: usize, round: &mut Round) -> bool {
        let Some(progress) = self.known[member] else {
            return false;
        };
        let (count, is_offer): (u32, bool) =
            match rule.turn(progress, self.cluster.members, self.chance.unit()) {
                Turn::Send(count) => (count, false),
                Turn::Offer(count) => (count, true),
                Turn::End => return false,
            };
        let others = self.others(member, count as usize);
        if let Some(progress) = &mut self.known[member] {
            progress.rounds += 1;
            progress.sent += others.len() as u32;
        }
        for other in others {
            if is_offer {
                self.offer(other, progress.hops + 1, round);
            } else {
                self.send(other, progress.hops + 1, round);
            }
        }
        true
    }

    fn offer(&mut self, to: usize, hops: u32, round: &mut Round) {
        round.offered += 1;
        if self.is_lost() || self.known[to].is_some() {
            return;
        }
        round.asked += 1;
        if !self.is_lost() {
            self.send(to, hops, round);
        }
    }

    fn send(&mut self, to: usize, hops: u32, round: &mut Round) {
        round.sent += 1;
        if self.is_lost() {
            return;
        }
        if let Some(progress) = &mut self.known[to] {
            progress.heard_again += 1;
        } else {
            self.known[to] = Some(Progress {
                hops,
                ..Progress::default()
            });
            self.news.push(to);
            round.reached += 1;
        }
    }

    fn is_lost(&mut self) -> bool {
        self.chance.chance(self.cluster.loss)
    }

    /// Picks `count` distinct peers, or all peers if there are fewer.
    fn others(&mut self, member: usize, count: usize) -> Vec<usize> {
        let count = count.min(self.cluster.members - 1);
        let mut others = Vec::with_capacity(count);
        while others.len() < count {
            let other = self.chance.other_than(member, self.cluster.members);
            if !others.contains(&other) {
                others.push(other);
            }
        }
        others
    }

    fn lacking(&self) -> usize {
        self.known
            .iter()
            .filter(|progress| progress.is_none())
            .count()
    }

    /// Runs anti-entropy until every member has the message. Returns the number of periods and of
    /// copies sent.
    fn compare(&mut self) -> (Option<u32>, u64) {
        let mut lacking = self.lacking();
        let mut sent: u64 = 0;
        for period in 0..PERIODS_MAX {
            if lacking == 0 {
                return (Some(period), sent);
            }
            for member in 0..self.cluster.members {
                let other = self.chance.other_than(member, self.cluster.members);
                if self.known[member].is_some() != self.known[other].is_some()
                    && !self.is_lost()
                    && !self.is_lost()
                {
                    self.known[member].get_or_insert_default();
                    self.known[other].get_or_insert_default();
                    lacking -= 1;
                    sent += 1;
                }
            }
        }
        (None, sent)
    }
}
