//! Distances between hosts.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::latency::Latency;
use super::loss::Loss;
use super::matrix::Matrix;
use crate::rng::SimRng;
use crate::world::HostId;

/// The distances between hosts, which determine the delay that is added to
/// [`super::Quality::latency`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Topology {
    /// All hosts are in one place, with no added latency.
    #[default]
    Flat,
    /// Hosts are grouped into zones.
    Zones(Zones),
    /// Hosts are assigned round-robin to places with measured round-trip times. Each direction adds
    /// half of the round-trip time.
    Matrix {
        /// The round-trip times.
        rtt: Matrix,
        /// Uniform jitter: each packet's delay increases by up to this fraction.
        #[serde(default)]
        spread: f64,
    },
}

/// Hosts in zones, such as data centers. Within a zone, only the network's base latency applies.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Zones {
    /// The zones, in the order in which hosts fill them.
    pub zones: Vec<Zone>,
    /// Links between particular zones.
    #[serde(default)]
    pub links: Vec<ZoneLink>,
    /// The one-way latency between zones that have no explicit link. Zero by default.
    #[serde(default = "zero")]
    pub latency: Latency,
}

fn zero() -> Latency {
    Latency::ZERO
}

/// A zone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Zone {
    /// Its name.
    pub name: String,
    /// The number of consecutive hosts assigned to this zone before moving to the next. Assignment
    /// wraps around after the last zone, so a value of 1 for every zone distributes hosts evenly.
    #[serde(default = "one")]
    pub hosts: usize,
}

fn one() -> usize {
    1
}

/// The link between two zones.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ZoneLink {
    /// The name of the source zone.
    pub from: String,
    /// The name of the destination zone.
    pub to: String,
    /// Whether it applies to this direction only.
    #[serde(default)]
    pub one_way: bool,
    /// Latency, one way.
    pub latency: Latency,
    /// Its packet loss, in addition to the network's.
    #[serde(default = "none")]
    pub loss: Loss,
}

fn none() -> Loss {
    Loss::NONE
}

impl Zones {
    /// Creates evenly filled zones with these names, and this latency between them.
    pub fn even(names: &[&str], latency: Latency) -> Self {
        let zones = names
            .iter()
            .map(|name| Zone {
                name: (*name).to_owned(),
                hosts: 1,
            })
            .collect();
        Self {
            zones,
            links: Vec::new(),
            latency,
        }
    }

    /// The zone of a host.
    ///
    /// # Panics
    /// If there are no zones, or no zone takes any hosts.
    pub fn zone_of(&self, host: HostId) -> &Zone {
        let total: usize = self.zones.iter().map(|zone| zone.hosts).sum();
        assert!(total > 0, "no zone has any hosts");
        let mut place = host.index() % total;
        for zone in &self.zones {
            if place < zone.hosts {
                return zone;
            }
            place -= zone.hosts;
        }
        unreachable!("invariant: the position is less than the total size of the zones");
    }

    /// The link between two hosts' zones and its index, if one is defined. Later definitions take
    /// precedence.
    fn link(&self, from: HostId, to: HostId) -> Option<(usize, &ZoneLink)> {
        let from = &self.zone_of(from).name;
        let to = &self.zone_of(to).name;
        let fits = |link: &ZoneLink| {
            (link.from == *from && link.to == *to)
                || (!link.one_way && link.from == *to && link.to == *from)
        };
        self.links
            .iter()
            .enumerate()
            .rev()
            .find(|(_, link)| fits(link))
    }
}

impl Topology {
    /// The index of a host's region, which is its zone or its place in the matrix. `None` in a flat
    /// topology.
    pub fn region_of(&self, host: HostId) -> Option<usize> {
        match self {
            Self::Flat => None,
            Self::Zones(zones) => {
                let name = &zones.zone_of(host).name;
                zones.zones.iter().position(|zone| zone.name == *name)
            }
            Self::Matrix { rtt, .. } => Some(host.index() % rtt.places()),
        }
    }

    /// The latency that a packet's path adds.
    pub(super) fn delay(&self, from: HostId, to: HostId, rng: &mut SimRng) -> Duration {
        match self {
            Self::Flat => Duration::ZERO,
            Self::Zones(zones) => match zones.link(from, to) {
                Some((_, link)) => link.latency.draw(rng),
                None if zones.zone_of(from).name == zones.zone_of(to).name => Duration::ZERO,
                None => zones.latency.draw(rng),
            },
            Self::Matrix { rtt, spread } => {
                let half = rtt.rtt(from.index(), to.index()) / 2;
                if *spread > 0.0 {
                    half.mul_f64(1.0 + spread * rng.unit())
                } else {
                    half
                }
            }
        }
    }

    /// The packet loss that the path adds, and the index of its link.
    pub(super) fn loss(&self, from: HostId, to: HostId) -> Option<(usize, Loss)> {
        let Self::Zones(zones) = self else {
            return None;
        };
        let (number, link) = zones.link(from, to)?;
        (!link.loss.is_none()).then_some((number, link.loss))
    }
}
