//! `push-pull`: a member offers the message, and sends it to the members that request it.

use super::{Progress, Rule, TARGETS, Turn};

/// Number of offers after which a member stops.
const OFFERS_MAX: u32 = 16;

/// Offers, and sends on request.
#[derive(Debug)]
pub(super) struct PushPull;

impl Rule for PushPull {
    fn name(&self) -> &'static str {
        "push-pull"
    }

    fn turn(&self, progress: Progress, _members: usize, _chance: f64) -> Turn {
        if progress.sent < OFFERS_MAX {
            Turn::Offer(TARGETS)
        } else {
            Turn::End
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_offers_16_times_regardless_of_duplicates() {
        for (sent, heard_again, wanted) in [
            (0, 0, Turn::Offer(3)),
            (15, 100, Turn::Offer(3)),
            (16, 0, Turn::End),
            (18, 0, Turn::End),
        ] {
            let progress = Progress {
                sent,
                heard_again,
                ..Progress::default()
            };
            assert_eq!(PushPull.turn(progress, 1000, 0.5), wanted, "{progress:?}");
        }
    }
}
