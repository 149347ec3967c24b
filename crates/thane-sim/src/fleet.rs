//! A fleet of [cells](thane_core::cells) in one world. Calls between cells are ordinary streams on
//! its network.
//!
//! | module | contents |
//! | --- | --- |
//! | `application` | the agent's role: resolving seeds, and making and serving calls between cells |
//! | `auditor` | the guarantees of cells, checked after each step |
//! | `drill` | faults, generated from a seed |
//! | `operations` | the faults that are ordinary operations, such as replacing machines, and their checkers |

mod application;
mod auditor;
mod drill;
mod operations;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use thane_core::cells::{Cell, Directory, LEASE, RENEW_AFTER, Summary};
use thane_core::kv::command::{Action, Edit, KvCommand};
use thane_core::kv::{Memory, SHARED_NUMBER};
use thane_core::{Config, Node, Status, Time};

use self::application::Ended;
pub use self::application::{Broadcast, Reach, Search};
pub use self::auditor::{Auditor, Promise, Violation};
pub use self::drill::{Fault, drill, drill_with_bug};
use crate::network::Quality;
use crate::rng::SimRng;
use crate::world::{Crash, HostId, World};

/// Maximum time for shared keys to converge.
const SHARED_WITHIN: Duration = Duration::from_secs(10);
/// How often conditions on all members are checked.
const CHECK_PERIOD: Duration = Duration::from_millis(500);
const SEEDS: usize = 3;

/// The size of a fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shape {
    /// The number of cells.
    pub cells: usize,
    /// The number of members per cell.
    pub members: usize,
}

/// A set of cells with round-trip times of 20 to 120 ms between them.
#[derive(Debug)]
pub struct Fleet {
    /// The hosts and their network, for faults and planted bugs.
    pub world: World<Auditor>,
    /// Whether a warm start staggers the ages of the summaries that cells publish about themselves,
    /// so that the summaries are renewed at a steady rate.
    pub is_aged: bool,
    shape: Shape,
    seeds: Vec<SocketAddr>,
    rng: SimRng,
    calls: BTreeMap<u64, Ended>,
    next_call: u64,
}

fn cell_name(cell: usize) -> String {
    format!("cell-{}", cell + 1)
}

fn cell_numbered(cell: usize) -> Option<Cell> {
    Cell::assign(&cell_name(cell), "").ok()
}

impl Fleet {
    /// Creates the hosts without starting processes. `configure` receives each host's settings and
    /// its index in its cell.
    pub fn new(seed: u64, shape: Shape, configure: impl Fn(&mut Config, usize)) -> Self {
        let mut world = World::observed(seed, Quality::good(), Auditor::default());
        for index in 0..shape.cells * shape.members {
            let cell = index / shape.members;
            let mut config = Config::lan(format!("n{index}"), world.next_addr());
            // Coordinates cost 300 bytes per pair of members.
            config.coordinates = false;
            config.cell = cell_numbered(cell);
            configure(&mut config, index % shape.members);
            world.add_host(config);
            world.network.sites.push(cell as u32);
            world.observer.add_host(cell);
        }
        let first_members = world.hosts().step_by(shape.members.max(1));
        let seeds = first_members
            .take(SEEDS)
            .map(|host| world.addr(host))
            .collect();
        Self {
            world,
            is_aged: false,
            shape,
            seeds,
            rng: SimRng::new(seed, "fleet", 0),
            calls: BTreeMap::new(),
            next_call: 0,
        }
    }

    /// Starts all members in a converged state: each member has its cell's member list and the
    /// directory of cells.
    pub fn start_warm(&mut self, mut progress: impl FnMut(usize)) {
        self.world.shared_at_start = Some(self.directory_of_all());
        for cell in 0..self.shape.cells {
            let hosts = self.hosts_of(cell);
            self.world.start_as_cluster(&hosts);
            for host in hosts {
                self.world
                    .command(host, |node, _| node.assume_other_cell_met());
            }
            progress(cell + 1);
        }
        self.world.shared_at_start = None;
        self.run_for(Duration::from_secs(1));
    }

    /// Builds a shared store that contains the summaries of all cells.
    fn directory_of_all(&self) -> Memory {
        let member = |host: HostId| {
            let config = Config::clone(&self.world.hosts[host].config);
            config.cell.as_ref()?;
            Some(Node::new(config, 0.into(), Time::ZERO).ok()?.local())
        };
        let edit = |cell| {
            let members: Vec<_> = self.hosts_of(cell).into_iter().filter_map(member).collect();
            let action = Action::Put(Summary::of(&members).to_string().into());
            let age = RENEW_AFTER * u32::from(self.is_aged) * cell as u32 / self.shape.cells as u32;
            Edit {
                key: Directory::key(&cell_name(cell)),
                action,
                expects: None,
                lasts: Some(LEASE.saturating_sub(age)),
            }
        };
        let mut scratch = World::new(self.world.seed, Quality::good());
        let host = scratch.add_host(Config {
            kv: true,
            ..Config::lan("directory", scratch.next_addr())
        });
        scratch.start(host);
        scratch.write_store(host, (0..self.shape.cells).map(edit).collect());
        scratch.store_memory(host)
    }

    /// Starts all members at random times within `span`. Initially they know only the seeds.
    pub fn start_cold(&mut self, span: Duration) {
        let now = self.world.now();
        let seeds = self.seeds.clone();
        let mut starts = Vec::new();
        for host in self.world.hosts() {
            let is_seed = seeds.contains(&self.world.addr(host));
            starts.push((
                if is_seed {
                    now
                } else {
                    now + self.rng.up_to(span)
                },
                host,
            ));
        }
        starts.sort_unstable();
        for (at, host) in starts {
            self.run_for(at.since(self.world.now()));
            self.start(host);
        }
    }

    /// Starts one member with the seeds, and with the files on its disk if it has one.
    pub fn start(&mut self, host: HostId) {
        self.world.engine().start_process(host);
        self.world
            .command(host, |node, now| node.seeds_changed(now, SEEDS));
    }

    /// The hosts that currently belong to a cell.
    pub fn hosts_of(&self, cell: usize) -> Vec<HostId> {
        self.world.observer.hosts_of(cell).to_vec()
    }

    fn living(&self) -> impl Iterator<Item = (HostId, &Node)> {
        self.world
            .hosts()
            .filter_map(|host| Some((host, self.world.node(host)?)))
    }

    /// A random live member that has a cell.
    ///
    /// # Panics
    /// If there is none.
    pub fn any_member(&mut self) -> HostId {
        let with_cell = self
            .living()
            .filter(|(_, node)| node.config().cell.is_some());
        let hosts: Vec<_> = with_cell.map(|(host, _)| host).collect();
        *self
            .rng
            .pick(&hosts)
            .expect("invariant: a fault spares some member")
    }

    /// Crashes this fraction of each cell's members, but always leaves at least one.
    pub fn crash_share(&mut self, share: f64, crash: Crash) {
        for cell in 0..self.shape.cells {
            let mut hosts = self.hosts_of(cell);
            for _ in 0..((hosts.len() as f64 * share) as usize).min(hosts.len().saturating_sub(1)) {
                let host = hosts.swap_remove(self.rng.below(hosts.len()));
                self.world.crash(host, crash);
            }
        }
    }

    /// The directory of cells, as the host's last process saw it.
    pub fn directory(&self, host: HostId) -> Directory {
        Directory::new(self.world.hosts[host].shared.clone().unwrap_or_default())
    }

    /// Runs for `span`, or until a guarantee is violated.
    pub fn run_for(&mut self, span: Duration) {
        let until = self.world.now() + span;
        self.serve();
        while self.verdict().is_ok() && self.world.engine().step_until(until) {
            self.serve();
        }
        self.world.run_to(until);
    }

    /// Checks that all guarantees have held so far.
    ///
    /// # Errors
    /// Returns the first violation.
    pub fn verdict(&self) -> Result<(), Violation> {
        self.world.observer.verdict()
    }

    /// Runs until `flaw` returns `None`, and returns how long that took.
    fn demand(
        &mut self,
        promise: Promise,
        within: Duration,
        flaw: impl Fn(&Self) -> Option<String>,
    ) -> Result<Duration, Violation> {
        let begun = self.world.now();
        loop {
            self.verdict()?;
            let at = self.world.now();
            match flaw(self) {
                None => return Ok(at.since(begun)),
                Some(what) if at.since(begun) >= within => {
                    return Err(Violation { promise, at, what });
                }
                Some(_) => self.run_for(CHECK_PERIOD),
            }
        }
    }

    /// Runs until every member lists exactly the live members of its cell, and knows a live contact
    /// in every cell that still has a live contact.
    ///
    /// # Errors
    /// If that takes longer than `within`, or another guarantee is violated first.
    pub fn become_whole(&mut self, within: Duration) -> Result<Duration, Violation> {
        self.demand(Promise::FindsOthers, within, |fleet| {
            fleet
                .flaw_of_lists()
                .or_else(|| fleet.flaw_of_directories())
        })
    }

    fn flaw_of_lists(&self) -> Option<String> {
        (0..self.shape.cells).find_map(|cell| {
            let nodes: Vec<_> = self.world.nodes_on(self.hosts_of(cell)).collect();
            nodes.iter().find_map(|node| {
                let is_listed = |it: &&Node| {
                    node.member(&it.config().name)
                        .is_some_and(|it| it.status == Status::Alive)
                };
                let name = &node.config().name;
                let live = node.stats().live;
                let is_right = live == nodes.len() && nodes.iter().all(is_listed);
                (!is_right).then(|| {
                    format!(
                        "{name} lists {live} live members, but its cell has {}",
                        nodes.len()
                    )
                })
            })
        })
    }

    fn flaw_of_directories(&self) -> Option<String> {
        let runs = |host: &HostId| self.world.is_running(*host);
        let cells: Vec<_> = (0..self.shape.cells)
            .filter(|cell| self.hosts_of(*cell).iter().any(runs))
            .collect();
        self.living()
            .filter(|(_, node)| node.config().cell.is_some())
            .find_map(|(host, node)| {
                let directory = self.directory(host);
                let is_known = |cell: usize| {
                    let listing = directory
                        .get(&cell_name(cell), node.now())
                        .filter(|it| !it.is_silent());
                    let contacts = listing.into_iter().flat_map(|it| it.summary.contacts);
                    let mut hosts =
                        contacts.filter_map(|contact| self.world.addrs.find(contact.addr));
                    hosts.any(|host| runs(&host) && self.world.observer.cell_of(host) == cell)
                };
                let lost = cells.iter().find(|cell| !is_known(**cell))?;
                Some(format!(
                    "{} has no live contact in {}",
                    node.config().name,
                    cell_name(*lost)
                ))
            })
    }

    /// Edits a shared key on one member.
    pub fn edit_shared(&mut self, host: HostId, key: &str, action: Action) {
        let edits = vec![crate::kv::edit(key, action)];
        let write = KvCommand::Write {
            now: self.world.wall_clock(host),
            edits,
        }
        .encode();
        self.world.command(host, |node, now| {
            node.command_layer(now, SHARED_NUMBER, &write)
        });
    }

    /// Runs until all members have this value for a shared key. `None` means that the key is
    /// absent.
    ///
    /// # Errors
    /// If that takes more than ten seconds, or another guarantee is violated first.
    pub fn agree_on(&mut self, key: &str, value: Option<&str>) -> Result<Duration, Violation> {
        self.demand(Promise::SharesKeys, SHARED_WITHIN, |fleet| {
            let mut behind = fleet.living().filter_map(|(host, node)| {
                let entry = fleet.world.hosts[host].shared.as_ref()?.get(key);
                let has = entry.as_ref().and_then(|it| it.value.bytes());
                let is_right = has.map(|it| &it[..]) == value.map(str::as_bytes);
                (!is_right).then(|| (node, has.cloned()))
            });
            let (node, has) = behind.next()?;
            Some(format!(
                "{} has {has:?} for the key {key}, and {} other members are behind",
                node.config().name,
                behind.count()
            ))
        })
    }

    /// The total bytes sent by all members, including IP, UDP and TCP headers.
    pub fn bytes_sent(&self) -> u64 {
        self.world.observer.bytes
    }
}
