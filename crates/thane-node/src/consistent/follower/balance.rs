//! The state machine that spreads the members over the voters.
//!
//! Each member ranks the voters in an order of its own, follows the first that works, and later
//! returns to a better one. A voter that restarts therefore gets its share back, and a failed voter's
//! members divide evenly among the others.

use std::time::Duration;

use thane_wire::SortExt as _;
use tokio::time::Instant;

use crate::Backoff;

/// The delay before a trial, which is then stretched up to threefold. That spreads the handshakes of
/// a thousand returning members over 20 s. It doubles while the voter turns out to be slow.
const DELAY: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(600));
/// Maximum delay after a trial that has failed, because the voter may be back at any time.
const DELAY_AFTER_FAILURE_MAX: Duration = Duration::from_secs(40);
/// The timeout of each request in a trial.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A voter is much slower if it takes more than twice as long, plus this margin for noise.
const MARGIN: Duration = Duration::from_millis(20);

/// Mixes the digest of some names, because its bits barely depend on their last bytes.
fn hash(names: &[&[u8]]) -> u64 {
    let digest = thane_wire::gossip::digest(&names.join(&0));
    // The finalizer of SplitMix64.
    let mixed = (digest ^ digest >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ mixed >> 31
}

/// Sorts the voters into the order in which a member prefers them (rendezvous hashing).
pub(super) fn rank(member: &str, voters: &mut [String]) {
    voters.sort_indirect_by_key(|voter| hash(&[member.as_bytes(), voter.as_bytes()]));
}

/// The requests of a trial. Each voter gets two, because the first may include a handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    WarmCandidate,
    TimeCandidate,
    WarmSource(Duration),
    /// Contains the candidate's time.
    TimeSource(Duration),
}

#[derive(Debug)]
struct Trial {
    candidate: String,
    step: Step,
    /// When the step's request was sent.
    sent: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct Balance {
    seed: u64,
    delay: Backoff,
    due: Option<Instant>,
    trial: Option<Trial>,
}

impl Balance {
    pub(super) fn new(member: &str) -> Self {
        Self {
            seed: hash(&[member.as_bytes()]),
            delay: DELAY,
            due: None,
            trial: None,
        }
    }

    /// Starts over, because the member has a new source.
    pub(super) fn reset(&mut self) {
        self.delay.reset();
        self.due = None;
        self.trial = None;
    }

    pub(super) fn is_in_flight(&self) -> bool {
        self.trial.as_ref().is_some_and(|it| it.sent.is_some())
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        match &self.trial {
            Some(trial) => trial.sent.map(|sent| sent + TIMEOUT),
            None => self.due,
        }
    }

    /// Returns the voter that must be asked for a confirmation now, if any. `better` is the best
    /// usable voter that ranks above the source.
    pub(super) fn next(
        &mut self,
        source: &str,
        better: Option<&str>,
        now: Instant,
    ) -> Option<String> {
        let Some(better) = better else {
            self.due = None;
            self.trial = None;
            return None;
        };
        if self.is_in_flight() && self.deadline().is_some_and(|deadline| now >= deadline) {
            self.receive(false, now);
        }
        if self.trial.is_none() && self.due.is_none() {
            self.schedule(self.delay.delay(), now);
        }
        if self.due.take_if(|due| now >= *due).is_some() {
            self.trial = Some(Trial {
                candidate: better.to_owned(),
                step: Step::WarmCandidate,
                sent: None,
            });
        }
        let trial = self.trial.as_mut().filter(|it| it.sent.is_none())?;
        trial.sent = Some(now);
        Some(match trial.step {
            Step::WarmCandidate | Step::TimeCandidate => trial.candidate.clone(),
            Step::WarmSource(_) | Step::TimeSource(_) => source.to_owned(),
        })
    }

    /// Handles the result of a request. Returns the voter to switch to, if the trial has succeeded.
    pub(super) fn receive(&mut self, is_confirmed: bool, now: Instant) -> Option<String> {
        let mut trial = self.trial.take()?;
        let time = now - trial.sent.take()?;
        if !is_confirmed {
            let delay = self.delay.advance().min(DELAY_AFTER_FAILURE_MAX);
            self.schedule(delay, now);
            return None;
        }
        trial.step = match trial.step {
            Step::WarmCandidate => Step::TimeCandidate,
            Step::TimeCandidate if time <= MARGIN => return Some(trial.candidate),
            Step::TimeCandidate => Step::WarmSource(time),
            Step::WarmSource(candidate) => Step::TimeSource(candidate),
            Step::TimeSource(candidate) if candidate <= 2 * time + MARGIN => {
                return Some(trial.candidate);
            }
            Step::TimeSource(_) => {
                let delay = self.delay.advance();
                self.schedule(delay, now);
                return None;
            }
        };
        self.trial = Some(trial);
        None
    }

    fn schedule(&mut self, delay: Duration, now: Instant) {
        self.seed = hash(&[&self.seed.to_be_bytes()]);
        let permille = 1000 + (self.seed % 2000) as u32;
        self.due = Some(now + delay * permille / 1000);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn first_and_second_choices_are_spread_evenly() {
        let mut counts: BTreeMap<_, u32> = BTreeMap::new();
        for number in 0..6000 {
            let mut voters = ["host-1", "host-2", "host-3"].map(str::to_owned);
            rank(&format!("host-{number}"), &mut voters);
            *counts.entry(voters).or_default() += 1;
        }
        assert_eq!(counts.len(), 6);
        assert!(
            counts.values().all(|n| (880..1120).contains(n)),
            "{counts:?}"
        );
    }

    /// Returns when a member moves from `source` to `home`, within an hour, and its requests until
    /// then.
    fn time_of_return(member: &str, [source, home]: [Duration; 2]) -> (Option<Duration>, u32) {
        let began = Instant::now();
        let mut now = began;
        let mut balance = Balance::new(member);
        let mut requests = 0;
        while now - began < Duration::from_secs(3600) {
            let Some(voter) = balance.next("source", Some("home"), now) else {
                now = balance.deadline().unwrap();
                continue;
            };
            requests += 1;
            now += if voter == "home" { home } else { source };
            if balance.receive(true, now).is_some() {
                return (Some(now - began), requests);
            }
        }
        (None, requests)
    }

    #[test]
    fn members_return_to_their_voter_at_different_times() {
        let times = [Duration::from_millis(40), Duration::from_millis(60)];
        let seconds = (0..200).map(|n| time_of_return(&n.to_string(), times).0.unwrap().as_secs());
        let seconds: std::collections::BTreeSet<_> = seconds.collect();
        assert!(seconds.len() >= 20, "{seconds:?}");
        assert!(
            seconds.iter().all(|it| (10..=30).contains(it)),
            "{seconds:?}"
        );
    }

    #[test]
    fn a_member_keeps_a_near_voter_and_rarely_tries_the_slow_one() {
        let times = [Duration::from_millis(2), Duration::from_millis(80)];
        let (time, requests) = time_of_return("member", times);
        assert_eq!(time, None);
        assert!(requests <= 48, "{requests}");
    }
}
