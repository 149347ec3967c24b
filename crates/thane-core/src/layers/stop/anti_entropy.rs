//! `anti-entropy`: messages are not gossiped at all, and spread only when members compare their
//! state.

use super::{Progress, Rule, Turn};

/// Leaves everything to anti-entropy.
#[derive(Debug)]
pub(super) struct AntiEntropy;

impl Rule for AntiEntropy {
    fn name(&self) -> &'static str {
        "anti-entropy"
    }

    fn turn(&self, _progress: Progress, _members: usize, _chance: f64) -> Turn {
        Turn::End
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_never_gossips() {
        for (members, chance) in [(1, 0.0), (1000, 0.5)] {
            assert_eq!(
                AntiEntropy.turn(Progress::default(), members, chance),
                Turn::End
            );
        }
    }
}
