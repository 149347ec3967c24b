//! Serf's gossip rule, as a baseline for the topic rules.

use thane_core::topics::stop::{Progress, Rule, Turn};

/// The fanout of a round. (memberlist: `GossipNodes` of the LAN profile.)
const TARGETS: u32 = 3;
/// Copies per decimal digit of the cluster size. (memberlist: `RetransmitMult`.)
const COPIES_MULT: u32 = 4;

/// Serf's rule: send a fixed number of copies, regardless of what other members do. Topics do not
/// offer this rule.
pub const SERF: &dyn Rule = &Serf;

#[derive(Debug)]
struct Serf;

impl Rule for Serf {
    fn name(&self) -> &'static str {
        "serf"
    }

    fn turn(&self, progress: Progress, members: usize, _chance: f64) -> Turn {
        let digits = members.checked_ilog10().map_or(0, |power| power + 1);
        if progress.sent < COPIES_MULT * digits {
            Turn::Send(TARGETS)
        } else {
            Turn::End
        }
    }
}
