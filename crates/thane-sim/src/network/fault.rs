//! Temporary faults on the links between some hosts.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::latency::Latency;
use super::loss::Loss;
use super::quality::Bandwidth;
use crate::span;
use crate::world::HostId;

/// A network fault, defined by its senders, its receivers and its effect on their traffic.
///
/// A one-way fault sets only `from` and `to`. To affect one host's uplink, set `to` to
/// `Hosts::All`. A partition is a two-way [`Effect::Cut`] between two groups of hosts; a host in
/// neither group can still reach both.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkFault {
    /// The senders.
    #[serde(default)]
    pub from: Hosts,
    /// The receivers.
    #[serde(default)]
    pub to: Hosts,
    /// Whether the fault also applies in the opposite direction.
    #[serde(default)]
    pub both_ways: bool,
    /// The effect on the affected packets.
    pub effect: Effect,
    /// If set, the fault turns on and off repeatedly.
    #[serde(default)]
    pub flapping: Option<Flapping>,
}

/// A set of hosts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Hosts {
    /// All hosts.
    #[default]
    All,
    /// Only these hosts.
    Only(Vec<HostId>),
    /// All hosts except these.
    AllBut(Vec<HostId>),
}

/// The effect of a fault on packets. Packets from a host to itself are never affected.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Effect {
    /// Drops all packets. Streams fail if either direction is cut.
    Cut,
    /// Adds packet loss, on top of the network's overall loss.
    Loss(Loss),
    /// Adds latency.
    Delay(Latency),
    /// The fraction of packets that are duplicated, from 0 to 1.
    Duplication(f64),
    /// Delays some packets, so that later ones overtake them.
    Reordering {
        /// The fraction of packets that are delayed, from 0 to 1.
        share: f64,
        /// Maximum delay.
        #[serde(with = "span")]
        delay: Duration,
    },
    /// Drops IP packets larger than this many bytes.
    Mtu(usize),
    /// A bandwidth limit. Each sender named by the fault has a separate queue. If the fault names
    /// only receivers, each receiver has a separate queue instead. A two-way fault gives each of
    /// these hosts a second queue for the opposite direction.
    Bandwidth(Bandwidth),
}

/// One direction of a host's bandwidth-limited link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Line {
    /// From this host.
    Out(HostId),
    /// To this host.
    In(HostId),
}

/// The cycle of a fault that turns on and off. It starts in the on phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Flapping {
    /// The duration of each on phase.
    #[serde(with = "span")]
    pub on: Duration,
    /// The duration of each off phase.
    #[serde(with = "span")]
    pub off: Duration,
}

/// The ID of an injected fault, used to end it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FaultId(pub(crate) u64);

impl Hosts {
    /// Whether the set contains this host.
    pub fn has(&self, host: HostId) -> bool {
        match self {
            Self::All => true,
            Self::Only(some) => some.contains(&host),
            Self::AllBut(some) => !some.contains(&host),
        }
    }
    fn named(&mut self) -> &mut [HostId] {
        match self {
            Self::All => &mut [],
            Self::Only(some) | Self::AllBut(some) => some,
        }
    }

    /// Renumbers the hosts with `map`, removing the hosts that `map` drops. Returns `None` if the
    /// set becomes empty.
    fn with_hosts(&self, map: impl Fn(HostId) -> Option<HostId>) -> Option<Self> {
        let moved = |some: &[HostId]| {
            some.iter()
                .filter_map(|host| map(*host))
                .collect::<Vec<_>>()
        };
        match self {
            Self::All => Some(Self::All),
            Self::Only(some) => Some(moved(some))
                .filter(|some| !some.is_empty())
                .map(Self::Only),
            Self::AllBut(some) => Some(Self::AllBut(moved(some))),
        }
    }
}

impl LinkFault {
    /// The hosts that are listed explicitly.
    pub(crate) fn hosts_mut(&mut self) -> Vec<&mut HostId> {
        self.from
            .named()
            .iter_mut()
            .chain(self.to.named())
            .collect()
    }

    /// Renumbers the fault's hosts with `map`. Returns `None` if either side becomes empty.
    pub(crate) fn with_hosts(&self, map: impl Fn(HostId) -> Option<HostId>) -> Option<Self> {
        let from = self.from.with_hosts(&map)?;
        let to = self.to.with_hosts(&map)?;
        Some(Self {
            from,
            to,
            ..self.clone()
        })
    }

    /// Creates a one-way fault for packets from `from` to `to`.
    pub fn between(from: Hosts, to: Hosts, effect: Effect) -> Self {
        Self {
            from,
            to,
            both_ways: false,
            effect,
            flapping: None,
        }
    }

    /// Creates a two-way cut between two sides. Hosts on neither side can reach both.
    pub fn partition(side: Vec<HostId>, other: Vec<HostId>) -> Self {
        Self {
            both_ways: true,
            ..Self::between(Hosts::Only(side), Hosts::Only(other), Effect::Cut)
        }
    }

    /// Makes the fault turn on and off repeatedly.
    #[must_use]
    pub fn flapping(self, on: Duration, off: Duration) -> Self {
        Self {
            flapping: Some(Flapping { on, off }),
            ..self
        }
    }

    /// Returns the link that carries affected traffic from `from` to `to`. The link belongs to the
    /// host that the fault lists explicitly.
    pub(super) fn line(&self, from: HostId, to: HostId) -> Line {
        let is_forward = self.from.has(from) && self.to.has(to);
        let names_receivers = self.from == Hosts::All && self.to != Hosts::All;
        if is_forward == names_receivers {
            Line::In(to)
        } else {
            Line::Out(from)
        }
    }

    /// Whether the fault applies to traffic from `from` to `to`.
    pub fn concerns(&self, from: HostId, to: HostId) -> bool {
        from != to
            && ((self.from.has(from) && self.to.has(to))
                || (self.both_ways && self.from.has(to) && self.to.has(from)))
    }
}
