//! Stopping rules for rumor mongering, which decide when a member stops forwarding a message.
//!
//! Before each gossip round, a member consults the topic's rule for each message. No rule
//! guarantees that every member is reached, so anti-entropy follows.
//!
//! To add a rule, create a file in this module and list the rule in [`RULES`].

mod anti_entropy;
mod decay;
mod hops;
mod push_offer;
mod push_pull;
mod saturation;

pub(crate) use self::push_offer::PushOffer;

/// Fan-out: the number of members that one round reaches.
const TARGETS: u32 = 3;

/// All rules.
pub const RULES: [&'static dyn Rule; 6] = [
    &saturation::Saturation,
    &hops::Hops,
    &decay::Decay,
    &push_pull::PushPull,
    &PushOffer::THOROUGH,
    &anti_entropy::AntiEntropy,
];

/// Returns the rule with this name.
pub fn named(name: &str) -> Option<&'static dyn Rule> {
    RULES.into_iter().find(|rule| rule.name() == name)
}

/// How often a member has sent and received a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// The number of rounds in which this member sent or offered the message.
    pub rounds: u32,
    /// The number of members to which it was sent or offered.
    pub sent: u32,
    /// The number of duplicates received.
    pub heard_again: u32,
    /// The number of hops from the publisher to this member, which is 0 at the publisher.
    pub hops: u32,
}

/// A member's action for a message in one round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// Push the message to this many members.
    Send(u32),
    /// Offer the message to this many members, which pull it if they do not have it.
    Offer(u32),
    /// Stop spreading the message.
    End,
}

/// Decides when to stop gossiping a message.
pub trait Rule: std::fmt::Debug + Send + Sync {
    /// Returns the name by which topics select this rule.
    fn name(&self) -> &'static str;

    /// Returns the action for the next round, in a cluster of the given size. `chance` is a fresh
    /// random number from 0 to 1.
    fn turn(&self, progress: Progress, members: usize, chance: f64) -> Turn;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_is_found_by_its_own_name() {
        for name in [
            "saturation",
            "hops",
            "decay",
            "push-pull",
            "push-offer",
            "anti-entropy",
        ] {
            assert_eq!(named(name).map(Rule::name), Some(name));
        }
        assert!(named("Saturation").is_none() && named("").is_none());
    }
}
