//! The network between hosts: latency, loss, duplication, reordering and reachability.
//!
//! It has three components. [`Quality`] applies to every packet, [`Topology`] defines the distances
//! between hosts, and a [`LinkFault`] temporarily affects the traffic between some hosts. All three
//! are plain data that can be read from TOML and JSON.

mod fault;
mod latency;
mod loss;
mod matrix;
mod quality;
mod topology;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thane_core::Time;

use self::fault::Line;
pub use self::fault::{Effect, FaultId, Flapping, Hosts, LinkFault};
pub use self::latency::{LATENCY_MAX, Latency};
use self::loss::Weather;
pub use self::loss::{Bursts, Loss};
pub use self::matrix::Matrix;
pub use self::quality::{Bandwidth, Quality};
pub use self::topology::{Topology, Zone, ZoneLink, Zones};
use crate::rng::SimRng;
use crate::world::HostId;

/// IP and UDP headers, in bytes.
pub(crate) const HEADER_BYTES: usize = 28;

/// The state of the network: its quality, its topology and its link faults.
#[derive(Debug, Clone)]
pub struct Network {
    /// The properties that apply to every packet.
    pub quality: Quality,
    /// The distances between hosts.
    pub topology: Topology,
    /// The site of each host of a fleet. Empty in other worlds.
    pub(crate) sites: Vec<u32>,
    /// Hosts that reach only their own site.
    pub(crate) firewalled: BTreeSet<HostId>,
    /// Each host's side of a partition. Hosts on different sides cannot communicate. The default
    /// side is 0.
    sides: Vec<u32>,
    /// Pairs (from, to) that are cut in this one direction.
    cuts: BTreeSet<(HostId, HostId)>,
    faults: Vec<ActiveFault>,
    next_fault: u64,
    /// The burst-loss state of each direction.
    weather: BTreeMap<(Source, HostId, HostId), Weather>,
    /// When each bandwidth-limited link will have drained its queue.
    lines: BTreeMap<(Source, Line), Time>,
}

/// A fault that has not ended. A flapping fault may be in its off phase.
#[derive(Debug, Clone)]
struct ActiveFault {
    id: FaultId,
    fault: LinkFault,
    on: bool,
}

/// The source of burst losses or of a bandwidth limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Quality,
    Zones(usize),
    Fault(FaultId),
}

/// The outcome of sending a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    /// It arrives after the delay `after`. A duplicate, if any, arrives after the delay `again`.
    Arrives {
        after: Duration,
        again: Option<Duration>,
        held_back: bool,
    },
    /// It is lost at random. `burst` is set if the link was in a loss burst.
    Lost { burst: bool },
    /// The receiver is currently unreachable.
    Cut,
    /// It exceeds the path's MTU.
    Oversized,
    /// The queue of a bandwidth-limited link is full.
    Overflow,
}

impl Network {
    /// A network without faults.
    pub fn new(quality: Quality) -> Self {
        Self {
            quality,
            topology: Topology::Flat,
            sites: Vec::new(),
            firewalled: BTreeSet::new(),
            sides: Vec::new(),
            cuts: BTreeSet::new(),
            faults: Vec::new(),
            next_fault: 0,
            weather: BTreeMap::new(),
            lines: BTreeMap::new(),
        }
    }

    // ---- faults ----

    /// Cuts these hosts off from all others, in both directions.
    pub fn isolate(&mut self, hosts: &[HostId]) {
        let side = self.sides.iter().max().map_or(1, |greatest| greatest + 1);
        for host in hosts {
            let index = host.index();
            if self.sides.len() <= index {
                self.sides.resize(index + 1, 0);
            }
            self.sides[index] = side;
        }
    }

    /// Cuts one direction only, so that packets from `from` do not reach `to`.
    pub fn cut_one_way(&mut self, from: HostId, to: HostId) {
        self.cuts.insert((from, to));
    }

    /// Ends all partitions, one-way cuts and link faults. Quality and topology are unchanged.
    pub fn heal(&mut self) {
        self.sides.clear();
        self.cuts.clear();
        self.faults.clear();
        self.weather.clear();
        self.lines.clear();
    }

    /// The link faults that are currently in effect.
    pub fn faults(&self) -> impl Iterator<Item = &LinkFault> {
        self.faults
            .iter()
            .filter(|active| active.on)
            .map(|active| &active.fault)
    }

    pub(crate) fn add(&mut self, fault: LinkFault) -> FaultId {
        let id = FaultId(self.next_fault);
        self.next_fault += 1;
        self.faults.push(ActiveFault {
            id,
            fault,
            on: true,
        });
        id
    }

    /// Ends a fault. Returns false if it had already ended.
    pub(crate) fn remove(&mut self, id: FaultId) -> bool {
        let before = self.faults.len();
        self.faults.retain(|active| active.id != id);
        self.faults.len() < before
    }

    /// Toggles a flapping fault. Returns its new state and how long that lasts, or `None` if the
    /// fault has ended.
    pub(crate) fn flap(&mut self, id: FaultId) -> Option<(bool, Duration)> {
        let active = self.faults.iter_mut().find(|active| active.id == id)?;
        let flapping = active.fault.flapping?;
        active.on = !active.on;
        Some((
            active.on,
            if active.on { flapping.on } else { flapping.off },
        ))
    }

    // ---- routing ----

    /// Whether `to` is currently reachable from `from`. A host always reaches itself.
    pub fn reaches(&self, from: HostId, to: HostId) -> bool {
        let is_cut =
            |fault: &LinkFault| matches!(fault.effect, Effect::Cut) && fault.concerns(from, to);
        from == to
            || (self.side(from) == self.side(to)
                && !self.cuts.contains(&(from, to))
                && !self.is_firewalled(from, to)
                && !self.faults().any(is_cut))
    }

    /// Whether the hosts can reach each other in both directions, as a stream requires.
    pub fn connects(&self, a: HostId, b: HostId) -> bool {
        self.reaches(a, b) && self.reaches(b, a)
    }

    /// 10 to 60 ms one way, fixed for each pair of sites.
    fn between_sites(&self, from: HostId, to: HostId) -> Duration {
        match (self.sites.get(from.index()), self.sites.get(to.index())) {
            (Some(a), Some(b)) if a != b => {
                let pair = u64::from(*a.min(b)) << 16 | u64::from(*a.max(b));
                Duration::from_micros(
                    10_000 + (pair.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % 50_000,
                )
            }
            _ => Duration::ZERO,
        }
    }

    fn is_firewalled(&self, from: HostId, to: HostId) -> bool {
        (self.firewalled.contains(&from) || self.firewalled.contains(&to))
            && self.sites[from.index()] != self.sites[to.index()]
    }

    fn side(&self, host: HostId) -> u32 {
        self.sides.get(host.index()).copied().unwrap_or(0)
    }

    /// The active faults on this path.
    fn effects(&self, from: HostId, to: HostId) -> impl Iterator<Item = (FaultId, &LinkFault)> {
        self.faults
            .iter()
            .filter(move |active| active.on && active.fault.concerns(from, to))
            .map(|active| (active.id, &active.fault))
    }

    // ---- delivery of packets and streams ----

    /// Samples the latency of one packet, excluding queuing delay.
    pub(crate) fn delay(&self, rng: &mut SimRng, from: HostId, to: HostId) -> Duration {
        let mut delay = self.quality.latency.draw(rng);
        if from == to {
            return delay;
        }
        delay += self.topology.delay(from, to, rng) + self.between_sites(from, to);
        for (_, fault) in self.effects(from, to) {
            if let Effect::Delay(latency) = fault.effect {
                delay += latency.draw(rng);
            }
        }
        delay.min(LATENCY_MAX)
    }

    /// Samples random loss. Returns `Some` if the packet is lost. The value is true if it was lost
    /// in a burst.
    pub(crate) fn loses(
        &mut self,
        rng: &mut SimRng,
        now: Time,
        from: HostId,
        to: HostId,
    ) -> Option<bool> {
        if from == to {
            return None;
        }
        if let Some(burst) = self.lost_to(self.quality.loss, Source::Quality, rng, now, from, to) {
            return Some(burst);
        }
        if let Some((number, loss)) = self.topology.loss(from, to)
            && let Some(burst) = self.lost_to(loss, Source::Zones(number), rng, now, from, to)
        {
            return Some(burst);
        }
        for index in 0..self.faults.len() {
            let ActiveFault { id, on, fault } = &self.faults[index];
            if let (true, Effect::Loss(loss), true) = (*on, fault.effect, fault.concerns(from, to))
            {
                let source = Source::Fault(*id);
                if let Some(burst) = self.lost_to(loss, source, rng, now, from, to) {
                    return Some(burst);
                }
            }
        }
        None
    }

    fn lost_to(
        &mut self,
        loss: Loss,
        source: Source,
        rng: &mut SimRng,
        now: Time,
        from: HostId,
        to: HostId,
    ) -> Option<bool> {
        match loss {
            Loss::Uniform(share) => rng.chance(share).then_some(false),
            Loss::Bursts(bursts) => {
                let key = (source, from, to);
                let weather = Weather::at(&bursts, self.weather.get(&key).copied(), now, rng);
                self.weather.insert(key, weather);
                rng.chance(weather.share(&bursts))
                    .then_some(weather.is_bad())
            }
        }
    }

    /// The time that this many bytes spend on the path's bandwidth-limited links, or `None` if a
    /// queue is full.
    fn through_lines(
        &mut self,
        now: Time,
        from: HostId,
        to: HostId,
        bytes: usize,
        may_drop: bool,
    ) -> Option<Duration> {
        if from == to || (self.quality.bandwidth.is_none() && self.faults.is_empty()) {
            return Some(Duration::ZERO);
        }
        let mut lines = Vec::new();
        lines.extend(
            self.quality
                .bandwidth
                .map(|bandwidth| ((Source::Quality, Line::Out(from)), bandwidth)),
        );
        for (id, fault) in self.effects(from, to) {
            if let Effect::Bandwidth(bandwidth) = fault.effect {
                lines.push(((Source::Fault(id), fault.line(from, to)), bandwidth));
            }
        }
        let mut done = now;
        for (line, bandwidth) in lines {
            let rate = bandwidth.bytes_per_second.max(1) as f64;
            let free = self.lines.get(&line).copied().unwrap_or(Time::ZERO);
            let waiting = free.since(done).as_secs_f64() * rate;
            if may_drop && waiting + bytes as f64 > bandwidth.queue_bytes as f64 {
                return None;
            }
            done = free.max(done) + Duration::from_secs_f64(bytes as f64 / rate);
            self.lines.insert(line, done);
        }
        Some(done.since(now))
    }

    pub(crate) fn limits_bandwidth(&self, from: HostId, to: HostId) -> bool {
        self.quality.bandwidth.is_some()
            || self
                .effects(from, to)
                .any(|(_, fault)| matches!(fault.effect, Effect::Bandwidth(_)))
    }

    /// The time until a piece of a stream has passed the path's bandwidth-limited links.
    pub(crate) fn piece_delay(
        &mut self,
        now: Time,
        from: HostId,
        to: HostId,
        bytes: usize,
    ) -> Duration {
        self.through_lines(now, from, to, bytes + HEADER_BYTES, false)
            .unwrap_or_default()
    }

    pub(crate) fn packet_fate(
        &mut self,
        rng: &mut SimRng,
        now: Time,
        from: HostId,
        to: HostId,
        bytes: usize,
    ) -> Fate {
        let bytes = bytes + HEADER_BYTES;
        // A packet passes through the sender's link first, and then through the network.
        let Some(sent) = self.through_lines(now, from, to, bytes, true) else {
            return Fate::Overflow;
        };
        if !self.reaches(from, to) {
            return Fate::Cut;
        }
        let mut mtu = self.quality.mtu;
        let mut doubled = self.quality.duplication;
        for (_, fault) in self.effects(from, to) {
            match fault.effect {
                Effect::Mtu(least) => mtu = Some(mtu.map_or(least, |current| current.min(least))),
                Effect::Duplication(share) => doubled = 1.0 - (1.0 - doubled) * (1.0 - share),
                _ => {}
            }
        }
        if from != to && mtu.is_some_and(|mtu| bytes > mtu) {
            return Fate::Oversized;
        }
        if let Some(burst) = self.loses(rng, now, from, to) {
            return Fate::Lost { burst };
        }
        let mut after = sent + self.delay(rng, from, to);
        let mut held_back = false;
        let mut most = Duration::ZERO;
        let mut hold_back = |share: f64, delay: Duration, rng: &mut SimRng| {
            most = most.max(delay);
            if rng.chance(share) {
                held_back = true;
                after += rng.up_to(delay);
            }
        };
        hold_back(self.quality.reordering, self.quality.reordering_delay, rng);
        for (_, fault) in self.effects(from, to) {
            if let Effect::Reordering { share, delay } = fault.effect {
                hold_back(share, delay, rng);
            }
        }
        let again = rng
            .chance(doubled)
            .then(|| sent + self.delay(rng, from, to) + rng.up_to(most));
        Fate::Arrives {
            after,
            again,
            held_back,
        }
    }

    /// Samples the latency of a stream segment. A lost segment is retransmitted after 0.2 s, 0.4 s,
    /// 0.8 s and so on. A segment waits for a full link instead of being dropped.
    pub(crate) fn stream_delay(
        &mut self,
        rng: &mut SimRng,
        now: Time,
        from: HostId,
        to: HostId,
    ) -> Duration {
        let mut delay = self.delay(rng, from, to);
        let mut again = Duration::from_millis(200);
        // Ten losses in a row would be an outage, not loss.
        for _ in 0..10 {
            if self.loses(rng, now + delay, from, to).is_none() {
                break;
            }
            delay += again;
            again *= 2;
        }
        delay
    }
}

#[cfg(test)]
mod tests;
