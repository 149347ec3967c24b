//! Ordinary operations that can lose data silently, each with a checker for what the fleet reports
//! meanwhile.

use std::time::Duration;

use thane_core::kv::command::Action;

use super::{Fleet, Promise, Violation, cell_name};
use crate::kv::edit;
use crate::world::{Crash, HostId};

const SECOND: Duration = Duration::from_secs(1);
/// How often and for how long a checker inspects responses that must never be wrong.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLL_TIMEOUT: Duration = Duration::from_secs(30);
/// The period over which the new machines of a replaced cell start.
const BOOT_SPAN: Duration = Duration::from_secs(12);
/// Maximum time for all cells to drop a cell whose members have left.
const CLOSED_WITHIN: Duration = Duration::from_secs(30);
/// The error of a wrong wall clock, in milliseconds.
pub(super) const CLOCK_ERROR: i64 = 2 * 3_600_000;

/// The state that the new machines of a cell inherit from the old machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Heritage {
    Nothing,
    NamesAndDisks,
}

fn data_key(cell: usize) -> String {
    format!("data-of-{}", cell_name(cell))
}

impl Fleet {
    /// Runs for a while, and fails as soon as `flaw` returns a description.
    fn forbid(
        &mut self,
        promise: Promise,
        flaw: impl Fn(&Self) -> Option<String>,
    ) -> Result<(), Violation> {
        let until = self.world.now() + POLL_TIMEOUT;
        while self.world.now() < until {
            self.demand(promise, Duration::ZERO, &flaw)?;
            self.run_for(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Writes a different key to the store of each cell.
    pub(super) fn fill_stores(&mut self) {
        for cell in 0..self.shape.cells {
            let edit = edit(&data_key(cell), Action::Put("yes".into()));
            self.world.write_store(self.hosts_of(cell)[0], vec![edit]);
        }
    }

    /// Checks that no member of the cell `to` gets the key of the cell `from`.
    pub(super) fn keep_stores_apart(&mut self, from: usize, to: usize) -> Result<(), Violation> {
        self.forbid(Promise::StaysApart, |fleet| {
            let has_key = |host: &HostId| {
                fleet
                    .world
                    .store(*host)
                    .is_some_and(|store| store.get(&data_key(from)).is_some())
            };
            let host = fleet.hosts_of(to).into_iter().find(has_key)?;
            Some(format!(
                "{} of {} has the store of {}",
                fleet.world.name(host),
                cell_name(to),
                cell_name(from)
            ))
        })
    }

    /// Restarts the only seed without its data, alone or with its whole cell.
    pub(super) fn rebuild_seed(&mut self) -> Result<(), Violation> {
        let mut hosts = self.hosts_of(0);
        if self.rng.below(2) == 0 {
            hosts.truncate(1);
        }
        for host in &hosts {
            self.world.crash(*host, Crash::Process);
        }
        let downtime = self.rng.up_to(90 * SECOND);
        self.run_for(downtime);
        for host in &hosts {
            self.start(*host);
        }
        self.forbid(Promise::FindsOthers, |fleet| {
            hosts.iter().find_map(|host| {
                let directory = fleet.directory(*host);
                let is_missing = |cell: &usize| {
                    directory
                        .get(&cell_name(*cell), fleet.world.now())
                        .is_none()
                };
                let cell = (1..fleet.shape.cells)
                    .filter(|_| directory.is_loaded())
                    .find(is_missing)?;
                Some(format!(
                    "{}'s directory of cells is missing {}",
                    fleet.world.name(*host),
                    cell_name(cell)
                ))
            })
        })
    }

    /// Gives all machines of a cell new addresses, and sends events while the members reconnect.
    pub(super) fn replace_cell(
        &mut self,
        cell: usize,
        sender: HostId,
        heritage: Heritage,
    ) -> Result<(), Violation> {
        let hosts = self.hosts_of(cell);
        for host in &hosts {
            self.world.crash(*host, Crash::Machine);
            self.world.move_host(*host);
            if heritage == Heritage::Nothing {
                self.world.hosts[*host].config.name.push_str("-new");
            }
        }
        for host in &hosts {
            self.start(*host);
            let pause = self.rng.up_to(BOOT_SPAN * 2 / hosts.len() as u32);
            self.run_for(pause);
        }
        let mut events = Vec::new();
        for _ in 0..10 {
            self.run_for(2 * SECOND);
            events.push(self.broadcast(sender));
        }
        events
            .into_iter()
            .try_for_each(|event| self.deliver(event).map(drop))
    }

    /// Restarts a cell's only gateway, and repeatedly queries the gateway about another member of
    /// its cell.
    pub(super) fn restart_gateway(&mut self, cell: usize, caller: HostId) -> Result<(), Violation> {
        let hosts = self.hosts_of(cell);
        let member = self.world.name(hosts[1]).to_owned();
        self.world.crash(hosts[0], Crash::Process);
        let downtime = [Duration::ZERO, 60 * SECOND][self.rng.below(2)];
        self.run_for(downtime);
        self.start(hosts[0]);
        let until = self.world.now() + 2 * POLL_TIMEOUT;
        while self.world.now() < until {
            let is_denied = self.is_member_of(caller, cell, &member)? == Some(false);
            self.demand(Promise::ContainsTrouble, Duration::ZERO, |_| {
                is_denied
                    .then(|| format!("{} reports that it has no member {member}", cell_name(cell)))
            })?;
        }
        Ok(())
    }

    /// Restarts members from their disks, and checks that no cell's summary appears to be older
    /// than the fleet itself.
    pub(super) fn restart_with_wrong_clocks(
        &mut self,
        hosts: [HostId; 2],
    ) -> Result<(), Violation> {
        for host in hosts {
            self.world.crash(host, Crash::Process);
            self.start(host);
        }
        self.forbid(Promise::FindsOthers, |fleet| {
            hosts.iter().find_map(|host| {
                let now = fleet.world.now();
                let directory = fleet.directory(*host);
                let listing = directory
                    .all(now)
                    .find(|listing| listing.age > now.since_start() + SECOND)?;
                Some(format!(
                    "{} has had no update from {} for {:?}",
                    fleet.world.name(*host),
                    listing.name,
                    listing.age
                ))
            })
        })
    }

    /// Makes all members of a cell leave, together or one after another.
    pub(super) fn close_cell(&mut self, cell: usize) -> Result<(), Violation> {
        let pause_max = [Duration::ZERO, 3 * SECOND][self.rng.below(2)];
        self.world.observer.trouble(cell);
        for host in self.hosts_of(cell) {
            self.world.leave(host);
            let pause = self.rng.up_to(pause_max);
            self.run_for(pause);
        }
        let listed = |fleet: &Self| {
            let lists = |host: HostId| {
                fleet
                    .directory(host)
                    .get(&cell_name(cell), fleet.world.now())
                    .is_some()
            };
            let (host, _) = fleet.living().find(|(host, _)| lists(*host))?;
            Some(format!(
                "{} still lists {}, whose members have left",
                fleet.world.name(host),
                cell_name(cell)
            ))
        };
        self.demand(Promise::FindsOthers, CLOSED_WITHIN, listed)
            .map(drop)
    }
}
