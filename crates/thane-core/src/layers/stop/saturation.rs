//! `saturation`: a member forwards the message until it has received enough duplicates.

use super::{Progress, Rule, TARGETS, Turn};

/// Number of duplicates after which the message is considered widely known.
const HEARD_AGAIN_MAX: u32 = 8;
/// Number of copies after which a member stops regardless, since the last members to be reached
/// receive few duplicates.
const SENT_MAX: u32 = 16;

/// Sends until the message has been received or sent often enough.
#[derive(Debug)]
pub(super) struct Saturation;

impl Rule for Saturation {
    fn name(&self) -> &'static str {
        "saturation"
    }

    fn turn(&self, progress: Progress, _members: usize, _chance: f64) -> Turn {
        let is_known = progress.heard_again >= HEARD_AGAIN_MAX || progress.sent >= SENT_MAX;
        if is_known {
            Turn::End
        } else {
            Turn::Send(TARGETS)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_ends_after_8_more_copies_or_16_sent() {
        for (heard_again, sent, wanted) in [
            (0, 0, Turn::Send(3)),
            (7, 15, Turn::Send(3)),
            (8, 0, Turn::End),
            (8, 15, Turn::End),
            (0, 16, Turn::End),
            (0, 18, Turn::End),
        ] {
            let progress = Progress {
                sent,
                heard_again,
                ..Progress::default()
            };
            assert_eq!(Saturation.turn(progress, 1000, 0.5), wanted, "{progress:?}");
        }
    }
}
