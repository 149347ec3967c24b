//! One message in a cluster, passed on until the rule of its topic ends that: who misses it, and what it costs.
//!
//! This is no [`crate::World`] but something much simpler, in rounds, so that thousands of runs take seconds. What decides is the very
//! [`Rule`] that a member asks. A round goes like this:
//!
//! * Each member that has the message and has not ended asks its rule once, and does what that says. They act in the order in which they got
//!   the message. Who gets it in this round begins in the next.
//! * It turns to as many others as the rule says, all different, each equally likely.
//! * A copy counts as heard again as soon as it arrives, even in the round of the first one.
//! * Who lacks the message answers an offer: it asks, and gets the message in the same round. Offer, question and message are a packet each.
//!   If one of them is lost, another offer has to come.
//!
//! Once all have ended, the members compare what they have. In each period everybody does so with one other, one member after the other, and
//! either gets what it lacks. That takes a packet each way, and if one is lost nothing comes of it. It goes on until everybody has the message.

mod compared;
mod figures;
mod serf;

pub use compared::{Compared, Costs, Question, compare};
pub use figures::{Figures, measure};
pub use serf::SERF;

use thane_core::topics::stop::{Progress, Rule, Turn};

use crate::rng::SimRng;

/// A rule that goes on for longer than this never ends.
const ROUNDS_MAX: u32 = 1000;
/// Where comparing takes longer than this, it counts as without end.
const PERIODS_MAX: u32 = 1000;

/// The cluster, and the quality of its network.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Cluster {
    /// The number of members.
    pub members: usize,
    /// The share of packets that are lost, 0 to 1.
    pub loss: f64,
}

/// The history of one message.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Run {
    /// The rounds of gossip.
    pub rounds: Vec<Round>,
    /// Members that gossip did not reach.
    pub missed: usize,
    /// Periods of comparing until everybody had it; `None` if that takes more than a thousand.
    pub periods: Option<u32>,
    /// How often comparing sent the message.
    pub compared: u64,
}

/// One round of gossip in the whole cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Round {
    /// Members that got the message.
    pub reached: u64,
    /// How often the message was sent.
    pub sent: u64,
    /// How often it was offered.
    pub offered: u64,
    /// How often it was asked for.
    pub asked: u64,
}

impl Run {
    /// The last round in which gossip reached a new member; 0 if it reached none.
    pub fn last_round(&self) -> usize {
        self.rounds.iter().rposition(|round: &Round| round.reached > 0).map_or(0, |at: usize| at + 1)
    }

    /// Something of all rounds together.
    pub fn total(&self, of: fn(&Round) -> u64) -> u64 {
        self.rounds.iter().map(of).sum()
    }
}

/// Spreads one message from the first member, once.
pub fn spread(rule: &dyn Rule, cluster: &Cluster, seed: u64) -> Run {
    let mut rumour: Rumour = Rumour {
        cluster: *cluster,
        chance: SimRng::new(seed, "rumour", 0),
        known: vec![None; cluster.members],
        news: Vec::new(),
    };
    let mut run: Run = Run::default();
    if let Some(first) = rumour.known.first_mut() {
        *first = Some(Progress::default());
        rumour.news.push(0);
    }
    // In the order in which they got it.
    let mut telling: Vec<usize> = Vec::new();
    for _ in 0..ROUNDS_MAX {
        telling.append(&mut rumour.news);
        if telling.is_empty() || cluster.members == 1 {
            break;
        }
        let mut round: Round = Round::default();
        telling.retain(|member: &usize| rumour.tells(rule, *member, &mut round));
        run.rounds.push(round);
    }
    run.missed = rumour.lacking();
    (run.periods, run.compared) = rumour.compare();
    run
}

/// A message on its way.
struct Rumour {
    cluster: Cluster,
    chance: SimRng,
    /// How far each member has passed it on; `None` if it does not have it.
    known: Vec<Option<Progress>>,
    /// The members that received it in this round.
    news: Vec<usize>,
}

impl Rumour {
    /// A member's turn in a round; false if it ends.
    fn tells(&mut self, rule: &dyn Rule, member: usize, round: &mut Round) -> bool {
        let Some(progress) = self.known[member] else { return false };
        let (count, is_offer): (u32, bool) =
            match rule.turn(progress, self.cluster.members, self.chance.unit()) {
                Turn::Send(count) => (count, false),
                Turn::Offer(count) => (count, true),
                Turn::End => return false,
            };
        let others: Vec<usize> = self.others(member, count as usize);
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
            self.known[to] = Some(Progress { hops, ..Progress::default() });
            self.news.push(to);
            round.reached += 1;
        }
    }

    fn is_lost(&mut self) -> bool {
        self.chance.chance(self.cluster.loss)
    }

    /// So many different others, or all if there are fewer.
    fn others(&mut self, member: usize, count: usize) -> Vec<usize> {
        let count: usize = count.min(self.cluster.members - 1);
        let mut others: Vec<usize> = Vec::with_capacity(count);
        while others.len() < count {
            let other: usize = self.other(member);
            if !others.contains(&other) {
                others.push(other);
            }
        }
        others
    }

    /// Another member, uniformly at random.
    fn other(&mut self, member: usize) -> usize {
        let drawn: usize = self.chance.below(self.cluster.members - 1);
        if drawn < member { drawn } else { drawn + 1 }
    }

    fn lacking(&self) -> usize {
        self.known.iter().filter(|progress: &&Option<Progress>| progress.is_none()).count()
    }

    /// Lets the members compare until everybody has it: in how many periods, and how often that sent it.
    fn compare(&mut self) -> (Option<u32>, u64) {
        let (mut lacking, mut sent): (usize, u64) = (self.lacking(), 0);
        for period in 0..PERIODS_MAX {
            if lacking == 0 {
                return (Some(period), sent);
            }
            for member in 0..self.cluster.members {
                let other: usize = self.other(member);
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
