//! How a voter with an empty disk finds out whether an authority already exists.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Past;
use crate::layer::LayerContext;
use crate::layers::topics::Topics;
use crate::layers::topics::batch::Sender;
use crate::layers::topics::keys::PublicKey;
use crate::util::time::Time;

/// Number of members that must agree about an earlier authority before a new authority starts.
const AGREEING_MEMBERS_MAX: usize = 32;

/// Time limit for that agreement. In a busy cluster, two members may never have the same digests.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a member that is alone looks for peers first. The two values apply without and with
/// seed addresses.
const WAIT_WITHOUT_SEEDS: Duration = Duration::from_secs(1);

const WAIT_WITH_SEEDS: Duration = Duration::from_secs(5);

/// Maximum number of callers that a voter compares its keys with.
const CALLERS_MAX: usize = 256;

/// Time limit for that comparison. Keys are exchanged at its start, even if messages keep
/// differing.
const CALLER_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of the comparison with a member that has called this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Due,
    Since(Time),
    Done,
}

/// The state of a voter that started with an empty disk, and is asking its peers whether an
/// authority already exists.
#[derive(Debug, Default)]
pub(in crate::layers::topics) struct Discovery {
    /// When the first member was queried.
    since: Option<Time>,
    /// Members with the same digests as this node.
    same: BTreeSet<String>,
    /// The first key of each of this voter's groups.
    pub(super) first_keys: BTreeMap<u32, PublicKey>,
    callers: BTreeMap<String, Comparison>,
}

impl Discovery {
    /// Records that a member has the same digests.
    pub(in crate::layers::topics) fn digests_matched(&mut self, member: &str) {
        if self.since.is_some() && self.same.len() < AGREEING_MEMBERS_MAX {
            self.same.insert(member.to_owned());
        }
        if let Some(comparison) = self.callers.get_mut(member) {
            *comparison = Comparison::Done;
        }
    }

    pub(super) fn called_by(&mut self, member: &str) {
        if self.callers.len() < CALLERS_MAX && !self.callers.contains_key(member) {
            self.callers.insert(member.to_owned(), Comparison::Due);
        }
    }

    /// Makes room for new callers by forgetting those that are gone.
    pub(in crate::layers::topics) fn retain_callers(&mut self, is_live: impl Fn(&str) -> bool) {
        if self.callers.len() == CALLERS_MAX {
            self.callers.retain(|member, _| is_live(member));
        }
    }

    /// Returns the callers that may still know of a key that this member does not.
    fn unconfirmed_callers(&mut self, now: Time) -> Vec<String> {
        for comparison in self.callers.values_mut() {
            *comparison = match *comparison {
                Comparison::Due => Comparison::Since(now),
                Comparison::Since(since) if now.since(since) >= CALLER_TIMEOUT => Comparison::Done,
                other => other,
            };
        }
        let unconfirmed = self
            .callers
            .iter()
            .filter(|(_, comparison)| **comparison != Comparison::Done);
        unconfirmed.map(|(member, _)| member.clone()).collect()
    }
}

impl Topics {
    pub(super) fn past(&mut self, cx: &mut LayerContext<'_>, group: u32) -> Past {
        let sender = Sender::authority(group);
        let ends = self.by_id.values().map(|topic| topic.log.end_of(&sender));
        let highest = ends.max().map_or(0, |end| end.saturating_sub(1));
        let (is_certain, has_begun) = match self.discovery.first_keys.get(&group).copied() {
            Some(ours) => (
                self.has_consulted_callers(cx),
                self.members.has_unrelated_key(&sender.member, &ours),
            ),
            None => (
                self.has_consulted_members(cx),
                self.members.knows(&sender.member),
            ),
        };
        // If identities are required, any member can still announce a key, but no member uses a key
        // without an endorsement.
        let is_doubted = !cx.requires_identities() && self.members.is_doubted(&sender.member);
        Past {
            is_certain,
            has_begun,
            highest,
            is_doubted,
        }
    }

    /// Returns whether this member has compared with every member that has called it, and queries
    /// the remaining callers.
    fn has_consulted_callers(&mut self, cx: &mut LayerContext<'_>) -> bool {
        let unconfirmed = self.discovery.unconfirmed_callers(cx.now());
        for member in unconfirmed.iter().take(AGREEING_MEMBERS_MAX) {
            self.send_digests(cx, member);
        }
        unconfirmed.is_empty()
    }

    /// Returns whether enough members have the same digests, and queries those that have not
    /// responded.
    fn has_consulted_members(&mut self, cx: &mut LayerContext<'_>) -> bool {
        let now = cx.now();
        let own = cx.own_name();
        let others: Vec<_> = cx
            .members()
            .into_iter()
            .filter(|member| member.name != own)
            .collect();
        if others.is_empty() {
            let timeout = if cx.has_seeds() {
                WAIT_WITH_SEEDS
            } else {
                WAIT_WITHOUT_SEEDS
            };
            return now.since_start() >= timeout;
        }
        let since = *self.discovery.since.get_or_insert(now);
        if now.since(since) >= AGREEMENT_TIMEOUT {
            return true;
        }
        let open = others
            .iter()
            .filter(|member| !self.discovery.same.contains(&*member.name));
        let open: Vec<_> = open
            .take(AGREEING_MEMBERS_MAX - self.discovery.same.len())
            .map(|it| it.name.clone())
            .collect();
        for it in &open {
            self.send_digests(cx, it);
        }
        open.is_empty()
    }
}
