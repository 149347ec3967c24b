//! A few nodes on a zero-latency network that the tests control completely.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_core::{Config, Replay, Status, StreamFailure, StreamId, Time};

use super::support::{Bench, addr_of, ms};

/// Nodes by index; node `i` has the address [`addr_of`]`(i + 1)` unless its configuration says
/// otherwise.
pub(crate) struct Net {
    pub(crate) nodes: Vec<Bench>,
    /// Stopped nodes, which get no packets, streams or timeouts.
    pub(crate) down: BTreeSet<usize>,
    /// Addresses whose packets are lost, both ways.
    pub(crate) no_udp: BTreeSet<SocketAddr>,
    /// Addresses to which a stream neither opens nor fails.
    pub(crate) silent: BTreeSet<SocketAddr>,
    /// Addresses to which a stream opens only once they are removed from this set.
    pub(crate) late: BTreeSet<SocketAddr>,
    /// The streams that wait for such an address, with their dialers.
    waiting_dials: Vec<(usize, StreamId, SocketAddr)>,
    /// Two addresses whose packets to each other are lost.
    pub(crate) lost_between: Option<(SocketAddr, SocketAddr)>,
    /// One in this many packets is lost.
    pub(crate) loses_every: Option<usize>,
    packets_sent: usize,
    /// An address whose packets are lost beyond a rate.
    pub(crate) uplink: Option<Uplink>,
    /// Addresses that can reach only each other, by packet or stream.
    pub(crate) cut_off: Vec<SocketAddr>,
    /// All packets delivered or lost: from, to, bytes.
    pub(crate) packets: Vec<(SocketAddr, SocketAddr, Vec<u8>)>,
    links: BTreeMap<(usize, StreamId), (usize, StreamId)>,
    pub(crate) now: Time,
}

/// A line that drops the packets which would wait in its queue for too long. It delays none.
pub(crate) struct Uplink {
    from: SocketAddr,
    bytes_per_second: u32,
    busy_until: Time,
}

impl Uplink {
    const QUEUE: Duration = Duration::from_millis(50);

    pub(crate) fn new(from: SocketAddr, bytes_per_second: u32) -> Self {
        Self {
            from,
            bytes_per_second,
            busy_until: Time::ZERO,
        }
    }

    fn drops(&mut self, from: SocketAddr, bytes: usize, now: Time) -> bool {
        if from != self.from {
            return false;
        }
        if self.busy_until.since(now) > Self::QUEUE {
            return true;
        }
        let time = Duration::from_secs(bytes as u64) / self.bytes_per_second;
        self.busy_until = self.busy_until.max(now) + time;
        false
    }
}

/// A LAN node named after its index: `n0`, `n1`, ...
pub(crate) fn lan(at: usize) -> Config {
    Config::lan(format!("n{at}"), addr_of(at as u8 + 1))
}

impl Net {
    pub(crate) fn new(configs: impl IntoIterator<Item = Config>) -> Self {
        let nodes = configs.into_iter().enumerate();
        Self::of(
            nodes
                .map(|(at, config)| Bench::seeded(config, at as u64 + 100))
                .collect(),
        )
    }

    pub(crate) fn of(nodes: Vec<Bench>) -> Self {
        Self {
            nodes,
            down: BTreeSet::new(),
            no_udp: BTreeSet::new(),
            silent: BTreeSet::new(),
            late: BTreeSet::new(),
            waiting_dials: Vec::new(),
            lost_between: None,
            loses_every: None,
            packets_sent: 0,
            uplink: None,
            cut_off: Vec::new(),
            packets: Vec::new(),
            links: BTreeMap::new(),
            now: Time::ZERO,
        }
    }

    /// Returns `count` LAN nodes that have joined the first node and know each other.
    pub(crate) fn joined(count: usize) -> Self {
        Self::joined_with((0..count).map(lan))
    }

    pub(crate) fn joined_with(configs: impl IntoIterator<Item = Config>) -> Self {
        Self::new(configs).all_join()
    }

    /// Joins all nodes to the first node.
    pub(crate) fn all_join(self) -> Self {
        let mut net = self;
        let count = net.nodes.len();
        for at in 1..count {
            net.join(at, 0);
        }
        assert!(
            net.run_until(ms(20_000), |net| net.all_see(count)),
            "{count} nodes did not converge"
        );
        net
    }

    pub(crate) fn addr(&self, at: usize) -> SocketAddr {
        self.nodes[at].node.config().advertise
    }

    pub(crate) fn join(&mut self, at: usize, peer: usize) {
        let peer = self.addr(peer);
        let now = self.now;
        self.nodes[at].node.join(now, &[peer], Replay::Old).unwrap();
        self.pump();
    }

    /// Whether each running node considers `count` members alive.
    pub(crate) fn all_see(&self, count: usize) -> bool {
        let alive = |bench: &Bench| {
            bench
                .node
                .members()
                .filter(|member| member.status == Status::Alive)
                .count()
        };
        (0..self.nodes.len())
            .filter(|at| !self.down.contains(at))
            .all(|at| alive(&self.nodes[at]) == count)
    }

    pub(crate) fn status(&self, at: usize, name: &str) -> Option<Status> {
        self.nodes[at].node.member(name).map(|member| member.status)
    }

    /// Delivers messages until no node has any left to send.
    pub(crate) fn pump(&mut self) {
        for (at, stream, to) in std::mem::take(&mut self.waiting_dials) {
            self.connect(at, stream, self.addr(at), to);
        }
        loop {
            let mut idle = true;
            for at in 0..self.nodes.len() {
                self.nodes[at].collect();
                if !self.down.contains(&at) {
                    idle &= !self.deliver_from(at);
                }
            }
            if idle {
                return;
            }
        }
    }

    fn deliver_from(&mut self, at: usize) -> bool {
        let bench = &mut self.nodes[at];
        let sent = std::mem::take(&mut bench.sent);
        let dials = std::mem::take(&mut bench.dials);
        let written = std::mem::take(&mut bench.written);
        let closed = std::mem::take(&mut bench.closed);
        let busy =
            !(sent.is_empty() && dials.is_empty() && written.is_empty() && closed.is_empty());
        let from = self.addr(at);
        for (to, packet) in sent {
            self.packets.push((from, to, packet.clone()));
            let cut = self
                .lost_between
                .is_some_and(|(a, b)| (a, b) == (from, to) || (b, a) == (from, to));
            let uplink = self.uplink.as_mut();
            let overflows = uplink.is_some_and(|line| line.drops(from, packet.len(), self.now));
            self.packets_sent += 1;
            let is_unlucky = |every| self.packets_sent.is_multiple_of(every);
            if cut
                || self.loses_every.is_some_and(is_unlucky)
                || overflows
                || self.apart(from, to)
                || self.no_udp.contains(&from)
                || self.no_udp.contains(&to)
            {
                continue;
            }
            if let Some(peer) = self.at_address(to) {
                self.nodes[peer]
                    .node
                    .handle_packet(self.now, from, Bytes::from(packet.clone()));
                self.nodes[peer].collect();
            }
        }
        for (stream, to) in dials {
            self.connect(at, stream, from, to);
        }
        for (stream, bytes) in written {
            if let Some((peer, theirs)) = self.links.get(&(at, stream)).copied() {
                self.nodes[peer]
                    .node
                    .handle_stream_data(self.now, theirs, &bytes);
                self.nodes[peer].collect();
            }
        }
        for stream in closed {
            if let Some((peer, theirs)) = self.links.remove(&(at, stream)) {
                self.nodes[peer].node.handle_stream_ended(self.now, theirs);
                self.nodes[peer].collect();
            }
        }
        busy
    }

    /// The node that listens at an address. Two nodes may share a name, but never an address.
    fn at_address(&self, addr: SocketAddr) -> Option<usize> {
        (0..self.nodes.len()).find(|at| self.addr(*at) == addr && !self.down.contains(at))
    }

    fn apart(&self, a: SocketAddr, b: SocketAddr) -> bool {
        self.cut_off.contains(&a) != self.cut_off.contains(&b)
    }

    fn connect(&mut self, at: usize, stream: StreamId, from: SocketAddr, to: SocketAddr) {
        if self.silent.contains(&to) {
            return;
        }
        if self.late.contains(&to) {
            return self.waiting_dials.push((at, stream, to));
        }
        let reachable = self.at_address(to).filter(|_| !self.apart(from, to));
        let accepted = reachable.and_then(|peer| {
            let theirs = self.nodes[peer]
                .node
                .handle_stream_accepted(self.now, from)?;
            Some((peer, theirs))
        });
        if let Some((peer, theirs)) = accepted {
            self.links.insert((at, stream), (peer, theirs));
            self.links.insert((peer, theirs), (at, stream));
            self.nodes[at]
                .node
                .handle_stream_connected(self.now, stream);
        } else {
            // A machine without a running node refuses the connection; a partitioned machine does
            // not respond.
            let failure = if self.apart(from, to) {
                StreamFailure::TimedOut("no answer".into())
            } else {
                StreamFailure::Refused("connection refused".into())
            };
            self.nodes[at]
                .node
                .handle_stream_failed(self.now, stream, failure);
        }
        self.nodes[at].collect();
    }

    /// Advances time, waking each node at its deadlines.
    pub(crate) fn run(&mut self, span: Duration) {
        self.run_until(span, |_| false);
    }

    /// Advances time until the condition holds. Returns false if it does not hold within `span`.
    pub(crate) fn run_until(&mut self, span: Duration, holds: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + span;
        loop {
            self.pump();
            if holds(self) {
                return true;
            }
            let running = (0..self.nodes.len()).filter(|at| !self.down.contains(at));
            let next = running
                .clone()
                .map(|at| self.nodes[at].node.poll_timeout())
                .min()
                .unwrap_or(end);
            if next > end {
                self.now = end;
                return false;
            }
            self.now = self.now.max(next);
            for at in running.collect::<Vec<_>>() {
                self.nodes[at].now = self.now;
                if self.nodes[at].node.poll_timeout() <= self.now {
                    self.nodes[at].node.handle_timeout(self.now);
                    self.nodes[at].collect();
                }
            }
        }
    }
}
