//! `decay`: a member stops at random, with a probability that grows each round.

use super::{Progress, Rule, TARGETS, Turn};

/// Probability that a member continues after its first round. It is squared after the second round,
/// and so on.
const GOES_ON: f64 = 0.9;
/// Maximum exponent. By then, the probability of continuing is negligible.
const ROUNDS_MAX: u32 = 100;

/// Sends with an exponentially decaying probability.
#[derive(Debug)]
pub(super) struct Decay;

impl Rule for Decay {
    fn name(&self) -> &'static str {
        "decay"
    }

    fn turn(&self, progress: Progress, _members: usize, chance: f64) -> Turn {
        // Repeated multiplication gives the same bits on every machine, which `powi` does not
        // guarantee.
        let rounds = progress.rounds.min(ROUNDS_MAX);
        let goes_on = (0..rounds).fold(1.0, |share, _round| share * GOES_ON);
        if chance < goes_on {
            Turn::Send(TARGETS)
        } else {
            Turn::End
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continuing_becomes_less_likely_after_each_round() {
        for (rounds, chance, wanted) in [
            (0, 0.999, Turn::Send(3)),
            (1, 0.899, Turn::Send(3)),
            (1, 0.901, Turn::End),
            (2, 0.809, Turn::Send(3)),
            (2, 0.811, Turn::End),
            (7, 0.478, Turn::Send(3)),
            (7, 0.479, Turn::End),
            (u32::MAX, 0.001, Turn::End),
        ] {
            let progress = Progress {
                rounds,
                ..Progress::default()
            };
            assert_eq!(
                Decay.turn(progress, 1000, chance),
                wanted,
                "{chance} after {rounds} rounds"
            );
        }
    }
}
