//! The members that represent a cell. Each member derives the roster from its own member list, so
//! there is no election.

use std::net::SocketAddr;
use std::sync::Arc;

use thane_wire::gossip::digest;

use super::directory::{CONTACTS_MAX, Summary};
use crate::api::member::Member;
use crate::layer::LayerContext;
use crate::membership::cell::is_gateway;
use crate::snapshot::Peer;
use crate::util::digest::mix;

/// A summary is outdated once a count has changed by this fraction (1/n) of the cell.
const PRECISION: u64 = 8;

#[derive(Debug)]
pub(super) struct Roster {
    /// The live members that may connect to other cells, ordered by name hash. The first writes the
    /// summary.
    eligible: Vec<Peer>,
    live: u64,
    failed: u64,
}

impl Roster {
    pub(super) fn of(cx: &LayerContext<'_>) -> Self {
        let members = cx
            .entries()
            .map(|entry| (&entry.name, entry.addr(), &entry.meta[..]));
        Self {
            eligible: eligible(members),
            live: cx.live() as u64,
            failed: cx.failed() as u64,
        }
    }

    pub(super) fn contacts(&self) -> &[Peer] {
        &self.eligible[..self.eligible.len().min(CONTACTS_MAX)]
    }

    pub(super) fn summary(&self) -> Summary {
        Summary {
            live: self.live,
            failed: self.failed,
            contacts: self.contacts().to_vec(),
            is_root: false,
            is_subscriber: false,
        }
    }

    pub(super) fn outdates(&self, summary: &Summary) -> bool {
        let valid = summary
            .contacts
            .iter()
            .filter(|contact| self.eligible.contains(contact))
            .count();
        let tolerance = summary.live.div_ceil(PRECISION).max(1);
        2 * valid <= summary.contacts.len()
            || summary.contacts.len() != self.contacts().len()
            || self.live.abs_diff(summary.live) >= tolerance
            || self.failed.abs_diff(summary.failed) >= tolerance
    }
}

fn eligible<'a>(members: impl Iterator<Item = (&'a Arc<str>, SocketAddr, &'a [u8])>) -> Vec<Peer> {
    let (gateways, others): (Vec<_>, Vec<_>) = members.partition(|(.., meta)| is_gateway(meta));
    let mut members = if gateways.is_empty() {
        others
    } else {
        gateways
    };
    members.sort_by_cached_key(|(name, ..)| mix(digest(name.as_bytes())));
    members
        .into_iter()
        .map(|(name, addr, _)| Peer {
            name: Arc::clone(name),
            addr,
        })
        .collect()
}

impl Summary {
    /// Returns the summary for a cell with these live members, for simulations that start with a
    /// running fleet.
    #[doc(hidden)]
    pub fn of(members: &[Member]) -> Self {
        let eligible = eligible(members.iter().map(|it| (&it.name, it.addr, &it.meta[..])));
        Roster {
            eligible,
            live: members.len() as u64,
            failed: 0,
        }
        .summary()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn roster(members: std::ops::Range<u16>, failed: u64) -> Roster {
        let peer = |port: u16| Peer {
            name: port.to_string().into(),
            addr: ([10, 0, 0, 1], port).into(),
        };
        Roster {
            live: members.len() as u64,
            eligible: members.map(peer).collect(),
            failed,
        }
    }

    #[test]
    fn a_summary_lasts_until_half_of_its_contacts_or_an_eighth_of_its_members_change() {
        let summary = roster(0..80, 0).summary();
        for (name, now, is_outdated) in [
            ("three contacts fail", roster(3..80, 3), false),
            ("four do", roster(4..80, 4), true),
            ("nine join", roster(0..89, 0), false),
            ("ten join", roster(0..90, 0), true),
            ("ten fail and are replaced", roster(0..80, 10), true),
        ] {
            assert_eq!(now.outdates(&summary), is_outdated, "{name}");
        }
    }
}
