//! Simulated partitions. Each agent is reached through a port of the demo, which forwards or drops
//! its traffic.

use std::collections::btree_map::{BTreeMap, Entry};
use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

/// Maximum size of a UDP packet.
const PACKET_BYTES_MAX: usize = 65_535;
/// No agent is cut off.
const NOBODY: usize = usize::MAX;

/// The relays of all agents.
#[derive(Debug)]
pub(super) struct Relays {
    /// Which agent is cut off.
    cut_off: Arc<AtomicUsize>,
}

impl Relays {
    /// Forwards traffic from the first port of each pair to the second, on which an agent listens.
    pub(super) fn start(ports: &[(u16, u16)]) -> io::Result<Self> {
        let cut_off = Arc::new(AtomicUsize::new(NOBODY));
        let agents: Arc<[u16]> = ports.iter().map(|(_, agent)| *agent).collect();
        for (agent, (outer, _)) in ports.iter().enumerate() {
            let relay = Relay {
                agent,
                agents: Arc::clone(&agents),
                cut_off: Arc::clone(&cut_off),
            };
            let packets = UdpSocket::bind((Ipv4Addr::LOCALHOST, *outer))?;
            let streams = TcpListener::bind((Ipv4Addr::LOCALHOST, *outer))?;
            let other = relay.clone();
            // The threads run until the demo exits.
            thread::spawn(move || relay.pass_packets(&Arc::new(packets)));
            thread::spawn(move || other.pass_streams(&streams));
        }
        Ok(Self { cut_off })
    }

    /// Partitions this agent from the others.
    pub(super) fn cut_off(&self, agent: usize) {
        self.cut_off.store(agent, Ordering::Relaxed);
    }

    pub(super) fn heal(&self) {
        self.cut_off.store(NOBODY, Ordering::Relaxed);
    }
}

/// The relay in front of one agent.
#[derive(Debug, Clone)]
struct Relay {
    agent: usize,
    /// The ports of all agents.
    agents: Arc<[u16]>,
    cut_off: Arc<AtomicUsize>,
}

impl Relay {
    fn address(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.agents[self.agent]))
    }

    /// Whether traffic between this agent and the one with that port is blocked.
    fn is_cut(&self, other: SocketAddr) -> bool {
        let cut_off = self.cut_off.load(Ordering::Relaxed);
        let sender = self.agents.iter().position(|port| *port == other.port());
        cut_off != NOBODY && (cut_off == self.agent) != (Some(cut_off) == sender)
    }

    /// Forwards packets. Each sender gets a separate socket, so that responses can be routed back
    /// to it.
    fn pass_packets(&self, outer: &Arc<UdpSocket>) {
        let mut senders = BTreeMap::new();
        let mut packet: Vec<u8> = vec![0; PACKET_BYTES_MAX];
        loop {
            // A receive error refers to an earlier packet that could not be delivered.
            let Ok((length, from)) = outer.recv_from(&mut packet) else {
                continue;
            };
            if self.is_cut(from) {
                continue;
            }
            let socket = match senders.entry(from) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    let Ok(socket) = self.socket_for(from, outer) else {
                        continue;
                    };
                    new.insert(socket)
                }
            };
            // Packet loss is acceptable.
            _ = socket.send(&packet[..length]);
        }
    }

    fn socket_for(&self, sender: SocketAddr, outer: &Arc<UdpSocket>) -> io::Result<Arc<UdpSocket>> {
        let socket = Arc::new(UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?);
        socket.connect(self.address())?;
        let relay = self.clone();
        let back = Arc::clone(&socket);
        let outer = Arc::clone(outer);
        thread::spawn(move || {
            let mut packet: Vec<u8> = vec![0; PACKET_BYTES_MAX];
            loop {
                if let Ok(length) = back.recv(&mut packet)
                    && !relay.is_cut(sender)
                {
                    _ = outer.send_to(&packet[..length], sender);
                }
            }
        });
        Ok(socket)
    }

    /// Forwards streams. We cannot tell who opened a stream, so all streams are dropped during a
    /// partition.
    fn pass_streams(&self, outer: &TcpListener) {
        for stream in outer.incoming().flatten() {
            if self.cut_off.load(Ordering::Relaxed) == NOBODY
                && let Ok(agent) = TcpStream::connect(self.address())
                && let (Ok(stream_back), Ok(agent_back)) = (stream.try_clone(), agent.try_clone())
            {
                thread::spawn(move || pump(stream, agent));
                thread::spawn(move || pump(agent_back, stream_back));
            }
        }
    }
}

fn pump(mut from: TcpStream, mut to: TcpStream) {
    // If either end fails, close the other.
    _ = io::copy(&mut from, &mut to);
    _ = to.shutdown(Shutdown::Write);
}
