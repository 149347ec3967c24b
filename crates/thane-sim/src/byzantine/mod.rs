//! Byzantine peers: hosts that send messages that no correct node would send.
//!
//! A byzantine peer captures other hosts' packets, and sends a limited number of malformed,
//! replayed or forged messages at a given rate. It spoofs source addresses, and aborts streams or
//! leaves them hanging. If the peer has the cluster's key, or the cluster is unencrypted, its
//! messages look genuine. Fewer guarantees hold in that case; see [`Byzantine::can_forge`].

mod forger;

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thane_core::{Config, StreamId};
use thane_wire::Key;

use self::forger::Forger;
use crate::network::Fate;
use crate::rng::SimRng;
use crate::span;
use crate::world::{Engine, Happening, HostId, Observer, ProcessId, World};

/// A byzantine peer captures one in this many packets.
const OVERHEARS_ONE_IN: usize = 8;
/// Maximum delay before the peer writes to a stream.
const HESITATION_MAX: Duration = Duration::from_secs(2);

/// The behavior of a byzantine peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Byzantine {
    /// Mean time between the peer's messages.
    #[serde(with = "span")]
    pub pace: Duration,
    /// Maximum number of messages that the peer sends.
    pub messages: u32,
    /// Whether it has the cluster's keys. Irrelevant if the cluster is unencrypted.
    pub has_key: bool,
    /// The kinds of messages that it sends, each with equal probability.
    pub lies: Vec<Lie>,
}

/// A kind of message that no correct node sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lie {
    /// Random bytes, or a message that is corrupted, truncated or deeply nested.
    Malformed,
    /// Other hosts' messages, sent again.
    Replayed,
    /// Well-formed but false messages: claims that members are dead, alive or gone, and fictitious
    /// members, events and queries.
    Forged,
    /// Claims that a member is at another address. Members that believe the claim then vote against
    /// the name's real owner. The owner stops if it loses the vote, as in Serf.
    Impersonating,
}

impl Byzantine {
    /// Whether members will accept this peer's forgeries. If so, fictitious names may appear,
    /// members that left may seem to return, events that were never sent may be delivered, and a
    /// process may stop because it loses the vote on its name. Malformed messages count as
    /// forgeries, because they can happen to be valid. If members do not accept the forgeries,
    /// every guarantee holds.
    pub fn can_forge(&self, encrypted: bool) -> bool {
        can_forge(self.has_key, encrypted, self.lies.iter().copied())
    }
}

/// Like `Byzantine::can_forge`, but takes the peer's properties separately.
pub(crate) fn can_forge(
    has_key: bool,
    encrypted: bool,
    mut lies: impl Iterator<Item = Lie>,
) -> bool {
    (has_key || !encrypted) && lies.any(|lie| lie != Lie::Replayed)
}

/// The state of a running byzantine peer.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) host: HostId,
    what: Byzantine,
    forger: Forger,
    rng: SimRng,
    sent: u32,
    streams: u64,
    is_active: bool,
}

impl<O: Observer> World<O> {
    /// Adds a host that immediately starts acting as a byzantine peer. Its address, name, label and
    /// keys come from `config`. It knows all hosts that were added before it.
    ///
    /// # Panics
    /// If another host has the same address.
    pub fn add_byzantine(&mut self, config: Config, what: Byzantine) -> HostId {
        let others: Vec<_> = self
            .hosts
            .iter()
            .map(|host| (host.config.name.clone(), host.config.advertise))
            .collect();
        let mut known = config.clone();
        if !what.has_key && !known.keyring.is_empty() {
            known.keyring = thane_wire::Keyring::new(Key::new(&[99; 32]).ok());
        }
        let number = self.byzantine.len() as u64;
        let mut rng = SimRng::new(self.seed, "byzantine", number);
        let forger = Forger::new(&known, others);
        let host = self.add_host(config);
        let wait = rng.up_to(what.pace * 2);
        let peer = Peer {
            host,
            what,
            forger,
            rng,
            sent: 0,
            streams: 0,
            is_active: true,
        };
        self.byzantine.push(peer);
        self.schedule_in(
            wait,
            Happening::Lie {
                peer: number as usize,
            },
        );
        host
    }

    /// Stops all byzantine peers and takes their machines down.
    pub fn end_byzantine(&mut self) {
        let all: Vec<_> = self.byzantine.iter().map(|peer| peer.host).collect();
        for host in all {
            self.end_byzantine_on(host);
        }
    }

    /// Stops the byzantine peer on this host, if there is one, and takes its machine down.
    pub fn end_byzantine_on(&mut self, host: HostId) {
        if let Some(peer) = self.byzantine.iter_mut().find(|peer| peer.host == host) {
            peer.is_active = false;
            self.hosts[host].machine_down = true;
        }
    }
}

impl Engine<'_> {
    /// Offers a packet to the byzantine peers, each of which may capture it.
    pub(crate) fn overhear(&mut self, packet: &[u8]) {
        for peer in self.byzantine.iter_mut().filter(|peer| peer.is_active) {
            if peer.rng.below(OVERHEARS_ONE_IN) == 0 {
                peer.forger.overhears(packet);
            }
        }
    }

    /// Sends a byzantine peer's next message.
    pub(crate) fn lie(&mut self, number: usize) {
        let peer = &mut self.byzantine[number];
        if !peer.is_active || peer.sent >= peer.what.messages {
            return;
        }
        peer.sent += 1;
        let wait = peer
            .rng
            .up_to(peer.what.pace * 2)
            .max(Duration::from_millis(1));
        self.schedule_in(wait, Happening::Lie { peer: number });
        let peer = &mut self.byzantine[number];
        // Skip hosts that have never run a process.
        let targets: Vec<_> = (self.hosts.iter().zip(0..))
            .filter(|(host, _)| host.life > 0)
            .map(|(_, number)| HostId(number))
            .collect();
        let (Some(&target), Some(&lie)) = (peer.rng.pick(&targets), peer.rng.pick(&peer.what.lies))
        else {
            return;
        };
        match lie {
            Lie::Malformed => self.tally.lies_malformed += 1,
            Lie::Replayed => self.tally.lies_replayed += 1,
            Lie::Forged => self.tally.lies_forged += 1,
            Lie::Impersonating => self.tally.lies_impersonating += 1,
        }
        let peer = &mut self.byzantine[number];
        if matches!(lie, Lie::Malformed | Lie::Forged) && peer.rng.chance(0.2) {
            self.open_lying_stream(number, target, lie);
            return;
        }
        let packet = match lie {
            Lie::Malformed => peer.forger.malformed(&mut peer.rng),
            Lie::Replayed => peer.forger.replayed(&mut peer.rng),
            Lie::Forged => Some(peer.forger.forged(&mut peer.rng)),
            Lie::Impersonating => Some(peer.forger.impersonating(&mut peer.rng)),
        };
        // UDP does not verify source addresses.
        let from = if peer.rng.chance(0.5) {
            *peer.rng.pick(&targets).unwrap_or(&peer.host)
        } else {
            peer.host
        };
        let (host, Some(packet)) = (peer.host, packet) else {
            return;
        };
        let fate = self
            .network
            .packet_fate(&mut self.rng, self.now, host, target, packet.len());
        if let Fate::Arrives { after, .. } = fate {
            let number = self.schedule.next_number();
            let bytes = Bytes::from(packet);
            self.schedule_in(
                after,
                Happening::Packet {
                    to: target,
                    from,
                    bytes,
                    number,
                },
            );
        }
    }

    fn open_lying_stream(&mut self, number: usize, target: HostId, lie: Lie) {
        let to = self.addr(target);
        let peer = &mut self.byzantine[number];
        let stream = StreamId(peer.streams);
        peer.streams += 1;
        let bytes = peer.forger.stream(&mut peer.rng, lie);
        let wait = peer.rng.span(Duration::from_millis(10), HESITATION_MAX);
        let closes = peer.rng.chance(0.5);
        // The host runs no node, so replies are never read, and its kernel responds with a reset.
        let process = ProcessId {
            host: peer.host,
            life: 0,
        };
        self.dial(process, stream, to, Duration::from_secs(10));
        self.schedule_in(
            wait,
            Happening::LieOnStream {
                peer: number,
                stream,
                bytes,
                closes,
            },
        );
    }

    pub(crate) fn lie_on_stream(
        &mut self,
        number: usize,
        stream: StreamId,
        bytes: Vec<u8>,
        closes: bool,
    ) {
        let host = self.byzantine[number].host;
        self.write(host, stream, bytes.into());
        if closes {
            self.close(host, stream);
        }
    }
}
