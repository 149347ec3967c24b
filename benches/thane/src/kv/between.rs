//! The store's network traffic, counted in the simulator with probes and all other exchanges
//! disabled.

use std::net::SocketAddr;
use std::time::Duration;

use thane::kv::{Action, Edit};
use thane::{Config, Replay};
use thane_sim::{Carried, HostId, Observer, Quality, World};

use crate::alone::key;
use crate::{VALUE_BYTES, row, title};

const NEVER: Duration = Duration::from_secs(1 << 22);
/// Long enough for all traffic to stop.
const QUIET: Duration = Duration::from_secs(120);
const MEMBERS: usize = 1000;
const CHANGES: usize = 100;

/// Counts the traffic.
#[derive(Debug, Default)]
struct Wire {
    packets: Vec<usize>,
    stream_bytes: usize,
    /// How often the direction of stream traffic changed.
    turns: usize,
    talks: Option<HostId>,
}

impl Observer for Wire {
    fn carries(&mut self, from: HostId, _to: HostId, what: Carried) {
        match what {
            Carried::Packet(bytes) => self.packets.push(bytes),
            Carried::Piece(bytes) => {
                self.stream_bytes += bytes;
                self.turns += usize::from(self.talks.replace(from) != Some(from));
            }
        }
    }
}

struct Cluster {
    world: World<Wire>,
    hosts: Vec<HostId>,
}

impl Cluster {
    fn new(members: usize) -> Self {
        let mut world: World<Wire> = World::observed(1, Quality::good(), Wire::default());
        let add = |number: usize| {
            let config: Config = Config::lan(format!("node-{number}"), world.next_addr());
            world.add_host(Config {
                kv: true,
                coordinates: false,
                probe_interval: NEVER,
                push_pull_interval: NEVER,
                ..config
            })
        };
        let hosts: Vec<HostId> = (0..members).map(add).collect();
        Self { world, hosts }
    }

    fn write(&mut self, host: usize, keys: impl Iterator<Item = usize>) {
        let put = |number: usize| Edit {
            key: key(number),
            action: Action::Put(vec![b'v'; VALUE_BYTES].into()),
            expects: None,
            lasts: None,
        };
        self.world
            .write_store(self.hosts[host], keys.map(put).collect())
            .unwrap()
            .unwrap();
    }

    /// The number of keys on a host.
    fn keys(&self, host: usize) -> usize {
        self.world.store(self.hosts[host]).unwrap().len()
    }

    /// Takes the traffic counted since the last call.
    fn sent(&mut self) -> Wire {
        std::mem::take(self.world.observer_mut())
    }
}

pub(crate) fn measure() {
    title("Between members (counted in the simulator)");
    for keys in [100_000, 1_000_000] {
        pair(keys);
    }
    crowd();
}

/// Measures a member joining a peer that has `keys` keys, and then the repair of a single
/// difference.
fn pair(keys: usize) {
    let mut cluster: Cluster = Cluster::new(2);
    cluster.world.start(cluster.hosts[0]);
    for begin in (0..keys).step_by(1000) {
        cluster.write(0, begin..begin + 1000);
    }
    cluster.world.run_for(QUIET);
    cluster.sent();
    cluster.world.start(cluster.hosts[1]);
    let to: SocketAddr = cluster.world.addr(cluster.hosts[0]);
    cluster.world.command(cluster.hosts[1], |node, now| {
        node.join(now, &[to], Replay::Ignore)
    });
    cluster.world.run_for(QUIET);
    assert_eq!(cluster.keys(1), keys);
    let sent: Wire = cluster.sent();
    row(
        &format!("a new member gets {keys} keys of 200 bytes"),
        &megabytes(sent.stream_bytes),
    );

    // A write made during a partition is discovered when the next update arrives.
    cluster.world.partition(&[cluster.hosts[0]]);
    cluster.write(0, std::iter::once(keys));
    cluster.world.run_for(QUIET);
    cluster.world.network_mut().heal();
    cluster.sent();
    cluster.write(0, std::iter::once(keys + 1));
    cluster.world.run_for(QUIET);
    assert_eq!(cluster.keys(1), keys + 2);
    let sent: Wire = cluster.sent();
    row(
        &format!("one difference among {keys}"),
        &format!("{} B", sent.stream_bytes),
    );
    row("    its round trips", &(sent.turns.div_ceil(2)).to_string());
    let last: &[usize] = &sent.packets[sent.packets.len() - 2..];
    row(
        "two members find that they agree",
        &format!("{} B", last.iter().sum::<usize>()),
    );
}

/// Measures a large cluster in which members write occasionally.
fn crowd() {
    let mut cluster: Cluster = Cluster::new(MEMBERS);
    cluster.world.start_as_cluster(&cluster.hosts);
    cluster.world.run_for(QUIET);
    cluster.sent();
    for number in 0..CHANGES {
        cluster.write(number * 7 % MEMBERS, std::iter::once(number));
        cluster.world.run_for(Duration::from_millis(10));
    }
    cluster.world.run_for(QUIET);
    assert!((0..MEMBERS).all(|host: usize| cluster.keys(host) == CHANGES));
    let sent: Wire = cluster.sent();
    let bytes: usize = sent.packets.iter().sum::<usize>() + sent.stream_bytes;
    row(
        &format!("a change of 200 bytes, one of {CHANGES}, costs each of {MEMBERS} members"),
        &format!("{} B", bytes / MEMBERS / CHANGES),
    );
}

fn megabytes(bytes: usize) -> String {
    format!("{:.1} MB", bytes as f64 / 1e6)
}
