//! Injects a fault while an event is in flight. Afterwards, the fleet must converge, deliver events
//! and replicate keys.

use std::time::Duration;

use thane_core::Replay;
use thane_core::kv::command::Action;
use thane_wire::CollectExt;

use super::operations::{CLOCK_ERROR, Heritage};
use super::{Fleet, Promise, Shape, Violation, cell_name, cell_numbered};
use crate::network::LinkFault;
use crate::world::{Crash, HostId};

/// Separated parts of a fleet find each other through random attempts, one per cell per minute.
const WHOLE_WITHIN: Duration = Duration::from_mins(15);
const MINUTE: Duration = Duration::from_secs(60);
/// Partitions longer than this use a slower probe interval, or the run would take hours.
const LAN_PACE_MAX: Duration = Duration::from_secs(3600);
const GATEWAYS: usize = 2;

/// A fault that affects a fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// 80% of all members crash simultaneously.
    MostEnd(Crash),
    /// The machines of all contacts of one cell go silent.
    ContactsEnd,
    /// The processes of some contacts hang. They still accept connections.
    ContactsHang,
    /// A quarter of the cells crash, and restart with empty disks.
    CellsEnd,
    /// The fleet is partitioned in two for this long.
    FleetDivided(Duration),
    /// The two halves of one cell can reach all other cells, but not each other.
    CellDivided,
    /// All members start within a second, so several members found each cell independently.
    FoundedTwice,
    /// Members restart in another cell without leaving first, and keep their snapshots and stores.
    MembersMove,
    /// Addresses are reassigned to new members of another cell.
    AddressesReused,
    /// Members join members of other cells. Half of each cell has no cell tag, like Serf members.
    WrongJoins,
    /// A member of another fleet uses this fleet's seeds, and has a cell with the same name.
    SeedOfOtherFleet,
    /// A contact leaves, and restarts without a configured cell.
    ContactDefects,
    /// A firewall allows only gateways to connect out, and one gateway crashes.
    GatewaysOnly,
    /// The only seed restarts without its data, alone or with its whole cell.
    SeedRebuilt,
    /// All machines of a cell are replaced by new ones, which start a few seconds apart.
    CellReplaced,
    /// All machines of a cell restart at new addresses, with their names and disks.
    CellRenumbered,
    /// A cell's only gateway restarts, and has no seed in its own cell.
    GatewayRestarts,
    /// The wall clocks of one cell are two hours off, and members restart from their disks.
    ClocksWrong,
    /// All members of a cell leave.
    CellCloses,
}

impl Fault {
    /// The faults that take minutes of virtual time.
    pub const ALL: [Self; 20] = [
        Self::MostEnd(Crash::Process),
        Self::MostEnd(Crash::Machine),
        Self::ContactsEnd,
        Self::ContactsHang,
        Self::CellsEnd,
        Self::FleetDivided(Duration::from_secs(600)),
        Self::CellDivided,
        Self::FoundedTwice,
        Self::MembersMove,
        Self::AddressesReused,
        Self::WrongJoins,
        Self::SeedOfOtherFleet,
        Self::GatewaysOnly,
        Self::ContactDefects,
        Self::SeedRebuilt,
        Self::CellReplaced,
        Self::CellRenumbered,
        Self::GatewayRestarts,
        Self::ClocksWrong,
        Self::CellCloses,
    ];

    /// Maps a seed to a fault. Consecutive seeds cycle through all faults.
    pub fn of_seed(seed: u64) -> Self {
        Self::ALL[(seed % Self::ALL.len() as u64) as usize]
    }
}

/// Runs one fault on a fleet of at least two cells of three members. The seed determines its timing
/// and its victims.
///
/// # Errors
/// Returns the first violation of a guarantee.
pub fn drill(seed: u64, shape: Shape, fault: Fault) -> Result<(), Violation> {
    drill_with_bug(seed, shape, fault, |_| ())
}

/// Like [`drill`], but calls `plant` just before the fault, to show that a checker detects the bug
/// that it plants.
///
/// # Errors
/// Returns the first violation of a guarantee.
pub fn drill_with_bug(
    seed: u64,
    shape: Shape,
    fault: Fault,
    plant: impl FnOnce(&mut Fleet),
) -> Result<(), Violation> {
    let mut fleet = Fleet::new(seed, shape, |config, place| {
        match (fault, &mut config.cell) {
            (Fault::GatewaysOnly, Some(cell)) => cell.is_gateway = place < GATEWAYS,
            (Fault::GatewayRestarts, Some(cell)) => cell.is_gateway = place == 0,
            (Fault::MembersMove, _) => config.kv = true,
            (Fault::WrongJoins, cell) if place % 2 == 1 => *cell = None,
            (Fault::FleetDivided(span), _) if span > LAN_PACE_MAX => {
                config.probe_interval = 10 * MINUTE;
            }
            _ => {}
        }
    });
    if matches!(
        fault,
        Fault::MembersMove | Fault::CellRenumbered | Fault::ClocksWrong
    ) {
        fleet
            .world
            .hosts()
            .for_each(|host| fleet.world.add_disk(host, false));
    }
    if fault == Fault::FoundedTwice {
        fleet.start_cold(Duration::from_secs(1));
    } else {
        fleet.start_for(fault)?;
        let calm = fleet
            .rng
            .span(Duration::from_secs(5), Duration::from_secs(80));
        fleet.run_for(calm);
        plant(&mut fleet);
        fleet.befall(fault)?;
    }
    fleet.become_whole(WHOLE_WITHIN)?;
    fleet.reach_all()?;
    for value in [Some("blue"), Some("red"), None] {
        let writer = fleet.any_member();
        fleet.edit_shared(
            writer,
            "color",
            value.map_or(Action::Delete, |it| Action::Put(it.into())),
        );
        fleet.agree_on("color", value)?;
    }
    Ok(())
}

impl Fleet {
    /// Starts the fleet. It starts cold if the fault depends on the seeds, or on a directory that
    /// is on disk.
    fn start_for(&mut self, fault: Fault) -> Result<(), Violation> {
        match fault {
            Fault::SeedRebuilt => self.seeds.truncate(1),
            Fault::ClocksWrong => {
                let error = [CLOCK_ERROR, -CLOCK_ERROR][self.rng.below(2)];
                self.hosts_of(1)
                    .into_iter()
                    .for_each(|host| self.world.set_wall_clock(host, error));
            }
            Fault::CellRenumbered => {}
            _ => {
                self.start_warm(|_| ());
                if fault == Fault::MembersMove {
                    self.fill_stores();
                }
                return Ok(());
            }
        }
        self.start_cold(Duration::from_secs(10));
        self.become_whole(WHOLE_WITHIN).map(drop)
    }

    fn befall(&mut self, fault: Fault) -> Result<(), Violation> {
        let cells = self.shape.cells;
        let cell = self.rng.below(cells);
        let other = (cell + 1 + self.rng.below(cells - 1)) % cells;
        let hosts = self.hosts_of(cell);
        let listing = self
            .directory(hosts[0])
            .get(&cell_name(cell), self.world.now());
        let contacts = listing
            .into_iter()
            .flat_map(|it| it.summary.contacts)
            .take(hosts.len() - 1);
        let contacts: Vec<_> = contacts
            .filter_map(|it| self.world.addrs.find(it.addr))
            .collect();
        let some_contacts = &contacts[..self.rng.between(1, contacts.len())];
        match fault {
            Fault::MostEnd(crash) => self.crash_share(0.8, crash),
            Fault::ContactsEnd => contacts
                .iter()
                .for_each(|host| self.world.crash(*host, Crash::Machine)),
            Fault::ContactsHang => {
                self.world.observer.trouble(cell);
                for host in some_contacts {
                    self.world.pause(*host, MINUTE);
                }
                let event = self.broadcast(self.hosts_of(other)[0]);
                return self.deliver(event).map(drop);
            }
            Fault::CellsEnd => return self.end_cells(),
            Fault::FleetDivided(span) => return self.divide(span),
            Fault::CellDivided => {
                let (half, rest) = hosts.split_at(self.rng.between(1, hosts.len() - 1));
                self.world.observer.trouble(cell);
                self.world.fault_for(
                    LinkFault::partition(half.to_vec(), rest.to_vec()),
                    3 * MINUTE,
                );
                self.run_for(3 * MINUTE);
                return Ok(());
            }
            Fault::MembersMove | Fault::AddressesReused => {
                let event = self.broadcast(self.hosts_of(other)[0]);
                for host in some_contacts {
                    self.move_to(*host, other, fault);
                }
                self.keep_stores_apart(cell, other)?;
                return self.deliver(event).map(drop);
            }
            Fault::WrongJoins => self.join_wrongly(),
            Fault::SeedOfOtherFleet => self.intrude(contacts[0])?,
            Fault::GatewaysOnly => {
                self.world.network.firewalled = self
                    .world
                    .hosts()
                    .filter(|it| it.index() % hosts.len() >= GATEWAYS)
                    .collect_set();
                self.world.crash(hosts[0], Crash::Machine);
                return self.reach_all();
            }
            Fault::ContactDefects => self.defect(contacts[0])?,
            Fault::FoundedTwice => {}
            Fault::SeedRebuilt => self.rebuild_seed()?,
            Fault::CellReplaced => {
                self.replace_cell(cell, self.hosts_of(other)[0], Heritage::Nothing)?;
            }
            Fault::CellRenumbered => {
                self.replace_cell(cell, self.hosts_of(other)[0], Heritage::NamesAndDisks)?;
            }
            Fault::GatewayRestarts => {
                self.world.network.firewalled = hosts[1..].iter().copied().collect_set();
                self.restart_gateway(cell, self.hosts_of(other)[0])?;
            }
            Fault::ClocksWrong => {
                self.restart_with_wrong_clocks([0, 1].map(|cell| self.hosts_of(cell)[1]))?;
            }
            Fault::CellCloses => self.close_cell(cell)?,
        }
        self.reach().map(drop)
    }

    /// Broadcasts an event from a random member, and returns the cells that it missed.
    fn reach(&mut self) -> Result<Vec<String>, Violation> {
        let sender = self.any_member();
        let event = self.broadcast(sender);
        Ok(self.deliver(event)?.missed)
    }

    fn reach_all(&mut self) -> Result<(), Violation> {
        let missed = self.reach()?;
        let flaw = |_: &Self| {
            missed
                .first()
                .map(|cell| format!("the event missed {cell}, although that cell is reachable"))
        };
        self.demand(Promise::DeliversOnce, Duration::ZERO, flaw)
            .map(drop)
    }

    fn end_cells(&mut self) -> Result<(), Violation> {
        let hosts: Vec<_> = (1..self.shape.cells)
            .step_by(4)
            .flat_map(|cell| self.hosts_of(cell))
            .collect();
        for host in &hosts {
            self.world.crash(*host, Crash::Machine);
        }
        self.reach()?;
        for host in &hosts {
            self.start(*host);
        }
        Ok(())
    }

    fn divide(&mut self, span: Duration) -> Result<(), Violation> {
        let cells = self.rng.between(1, self.shape.cells - 1);
        let part: Vec<_> = (0..cells).flat_map(|cell| self.hosts_of(cell)).collect();
        self.world.partition(&part);
        for (host, key) in [(part[0], "here"), (self.hosts_of(cells)[0], "there")] {
            self.edit_shared(host, key, Action::Put("written".into()));
        }
        self.reach()?;
        self.run_for(span);
        self.world.network.heal();
        self.demand(Promise::FindsOthers, WHOLE_WITHIN, |fleet| {
            let has_met = |host: &HostId| {
                fleet.world.hosts[*host]
                    .shared
                    .iter()
                    .any(|it| it.get("there").is_some())
            };
            (!part.iter().any(has_met))
                .then(|| "the partitions of the fleet have not reconnected".to_owned())
        })?;
        self.agree_on("there", Some("written"))?;
        self.agree_on("here", Some("written")).map(drop)
    }

    fn move_to(&mut self, host: HostId, cell: usize, fault: Fault) {
        self.world.crash(host, Crash::Process);
        let config = &mut self.world.hosts[host].config;
        config.cell = cell_numbered(cell);
        if fault == Fault::AddressesReused {
            config.name.push_str("-new");
        }
        self.world.observer.move_host(host, cell);
        self.start(host);
    }

    /// At least one side of each join has a cell, because a join between two members without a cell
    /// is never rejected.
    fn join_wrongly(&mut self) {
        for _ in 0..self.shape.cells * 2 {
            let mut pair = [
                self.any_member(),
                HostId::numbered(self.rng.below(self.world.hosts.len())),
            ];
            pair.rotate_left(self.rng.below(2));
            let addr = self.world.addr(pair[1]);
            self.world
                .command(pair[0], |node, now| node.join(now, &[addr], Replay::Old));
        }
    }

    fn defect(&mut self, host: HostId) -> Result<(), Violation> {
        self.world
            .observer
            .trouble(self.world.observer.cell_of(host));
        self.world.leave(host);
        self.run_for(MINUTE);
        self.world.hosts[host].config.cell = None;
        self.world.start(host);
        self.run_for(2 * MINUTE);
        self.demand(Promise::StaysApart, Duration::ZERO, |fleet| {
            (fleet.world.node(host)?.stats().members > 1)
                .then(|| "a cell reconnected to a former contact that had left it".to_owned())
        })?;
        self.world.crash(host, Crash::Process);
        Ok(())
    }

    fn intrude(&mut self, host: HostId) -> Result<(), Violation> {
        self.world.crash(host, Crash::Process);
        if let Some(cell) = &mut self.world.hosts[host].config.cell {
            "test".clone_into(&mut cell.fleet);
        }
        self.start(host);
        self.edit_shared(host, "intruder", Action::Put("here".into()));
        self.run_for(2 * MINUTE);
        self.demand(Promise::StaysApart, Duration::ZERO, |fleet| {
            let cells = fleet.directory(host).all(fleet.world.now()).count();
            let members = fleet.world.node(host)?.stats().members;
            (cells + members > 2).then(|| {
                format!(
                    "a member of another fleet has discovered {cells} cells and {members} members"
                )
            })
        })?;
        self.world.crash(host, Crash::Process);
        self.agree_on("intruder", None).map(drop)
    }
}
