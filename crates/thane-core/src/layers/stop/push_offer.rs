//! `push-offer`: a member sends the message in the first rounds, when few members can have it yet,
//! and later only offers it.

use super::{Progress, Rule, TARGETS, Turn};

/// The factor by which the number of informed members grows each round.
const GROWTH: usize = 1 + TARGETS as usize;

/// Sends first, and offers later.
#[derive(Debug)]
pub(crate) struct PushOffer {
    /// Number of copies and offers after which a member stops. An update misses a member with a
    /// probability of about `exp(-sent_max)`.
    sent_max: u32,
}

impl PushOffer {
    pub(crate) const THOROUGH: Self = Self { sent_max: 12 };
    /// For routine updates, where it is cheaper to let anti-entropy reach the last few members a
    /// second later.
    pub(crate) const BRIEF: Self = Self { sent_max: 6 };
}

impl Rule for PushOffer {
    fn name(&self) -> &'static str {
        "push-offer"
    }

    fn turn(&self, progress: Progress, members: usize, _chance: f64) -> Turn {
        if progress.sent >= self.sent_max {
            return Turn::End;
        }
        let age = progress.hops.saturating_add(progress.rounds);
        let known = GROWTH.saturating_pow(age);
        // The publisher always sends, which reaches all of a small cluster in one round.
        let is_new_to_most = age == 0 || known.saturating_mul(GROWTH) < members;
        if is_new_to_most {
            Turn::Send(TARGETS)
        } else {
            Turn::Offer(TARGETS)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_sends_while_few_members_have_the_message() {
        for (hops, rounds, sent, members, wanted) in [
            (0, 0, 0, 2, Turn::Send(3)),
            (0, 1, 3, 10, Turn::Offer(3)),
            (1, 1, 3, 1000, Turn::Send(3)),
            (2, 1, 3, 1000, Turn::Send(3)),
            (2, 2, 6, 1000, Turn::Offer(3)),
            (255, 255, 0, 1000, Turn::Offer(3)),
            (0, 4, 12, 1000, Turn::End),
        ] {
            let progress = Progress {
                hops,
                rounds,
                sent,
                heard_again: 0,
            };
            assert_eq!(
                PushOffer::THOROUGH.turn(progress, members, 0.5),
                wanted,
                "{progress:?} of {members}"
            );
        }
    }
}
