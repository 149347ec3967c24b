//! Failed members stay listed across restarts, and removed members never return as ghosts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use thane_core::failures::{self, Failure};
use thane_core::services::command::OwnRecord;
use thane_core::{Capabilities, Config, Event, Output, Prune, Replay, Status, Time};
use thane_sim::{Crash, HostId, Observer, ProcessId, Quality, SimRng, World};
use thane_test_support::seeds;

const SECOND: Duration = Duration::from_secs(1);
const REMEMBERED: Duration = Duration::from_secs(3600);
/// The first hosts only restart, and the next three die. Any others run Serf.
const SURVIVORS: usize = 5;
const THANE_HOSTS: usize = SURVIVORS + 3;

/// Checks that no process has an event for a member that it has not seen join.
#[derive(Default)]
struct NoOldEvents(BTreeSet<(ProcessId, String)>);

impl Observer for NoOldEvents {
    fn output(&mut self, _at: Time, process: ProcessId, output: &Output) {
        match output {
            Output::Event(Event::Joined(change)) => {
                self.0.insert((process, change.member.name.to_string()));
            }
            Output::Event(Event::Failed(change) | Event::Left(change) | Event::Reaped(change)) => {
                assert!(
                    self.0.contains(&(process, change.member.name.to_string())),
                    "{change:?}"
                );
            }
            _ => {}
        }
    }
}

struct Cluster {
    world: World<NoOldEvents>,
    /// When each victim died.
    died: BTreeMap<usize, Time>,
}

fn host(at: usize) -> HostId {
    HostId::numbered(at)
}

impl Cluster {
    fn new(seed: u64, serf_hosts: usize) -> Self {
        let mut world = World::observed(seed, Quality::good(), NoOldEvents::default());
        for at in 0..THANE_HOSTS + serf_hosts {
            let mut config = Config::lan(format!("n{at}"), world.next_addr());
            config.reconnect_timeout = REMEMBERED;
            if at < THANE_HOSTS {
                config.services = true;
                failures::enable(&mut config);
            } else {
                config.abilities = Capabilities::NONE;
            }
            world.add_host(config);
        }

        let mut cluster = Self {
            world,
            died: BTreeMap::new(),
        };
        for at in 0..THANE_HOSTS + serf_hosts {
            cluster.start(at, &[]);
            let record = OwnRecord {
                id: "web".into(),
                record: Some("up".into()),
                private: Bytes::new(),
            };
            cluster.world.write_services(host(at), vec![record]);
        }
        cluster.world.run_for(30 * SECOND);
        cluster
    }

    /// Starts a process whose disk lists these victims.
    fn start(&mut self, at: usize, on_disk: &[usize]) {
        let world = &mut self.world;
        let failed: Vec<_> = on_disk
            .iter()
            .map(|it| {
                Failure::new(
                    &format!("n{it}"),
                    world.addr(host(*it)),
                    world.now().since(self.died[it]),
                    "",
                )
            })
            .collect();
        let seeds: Vec<_> = world
            .hosts()
            .filter(|it| world.node(*it).is_some())
            .map(|it| world.addr(it))
            .collect();
        world.start(host(at));
        world.command(host(at), |node, now| {
            node.command_layer(now, failures::NUMBER, &failures::restore(&failed))
        });
        world.command(host(at), |node, now| node.join(now, &seeds, Replay::Ignore));
        world.run_for(5 * SECOND);
    }

    /// Stops a process, and returns the victims that it listed.
    fn stop(&mut self, at: usize) -> Vec<usize> {
        let listed = self.listed(at);
        self.world.crash(host(at), Crash::Process);
        listed
    }

    fn restart(&mut self, at: usize) {
        let on_disk = self.stop(at);
        self.start(at, &on_disk);
    }

    fn kill(&mut self, victim: usize) {
        self.died.insert(victim, self.world.now());
        self.world.crash(host(victim), Crash::Machine);
    }

    fn prune(&mut self, by: usize, victim: usize) {
        self.world.command(host(by), |node, now| {
            node.force_leave(now, &format!("n{victim}"), Prune::Erase)
        });
        self.world.run_for(20 * SECOND);
    }

    fn listed(&self, at: usize) -> Vec<usize> {
        let node = self.world.node(host(at)).unwrap();
        let victims = self.died.keys().copied();
        victims
            .filter(|it| {
                node.member(&format!("n{it}"))
                    .is_some_and(|member| member.status == Status::Failed)
            })
            .collect()
    }

    fn has_instance(&self, at: usize, victim: usize) -> bool {
        !self
            .world
            .services(host(at))
            .view()
            .of(&format!("n{victim}"))
            .is_empty()
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn restarts_partitions_and_prunes_hide_no_failure_and_leave_no_ghost() {
    for seed in seeds(6) {
        let mut rng = SimRng::new(seed, "failures", 0);
        let mut cluster = Cluster::new(seed, 2 * (seed as usize % 2));
        let mut dead = Vec::new();
        for victim in SURVIVORS..THANE_HOSTS {
            cluster.kill(victim);
            dead.push(victim);
            cluster.world.run_for(rng.below(8) as u32 * SECOND);
            cluster.restart(rng.below(SURVIVORS));
            cluster.world.run_for(60 * SECOND);

            // One member misses a prune, while it is down or cut off.
            let absent = rng.below(SURVIVORS);
            let on_disk = (rng.below(2) == 0).then(|| cluster.stop(absent));
            cluster.world.partition(&[host(absent)]);
            if rng.below(3) > 0 {
                cluster.prune((absent + 1) % SURVIVORS, dead.remove(0));
            }
            for at in (0..SURVIVORS).filter(|at| *at != absent) {
                cluster.restart(at);
            }
            cluster.world.network_mut().heal();
            if let Some(on_disk) = on_disk {
                cluster.start(absent, &on_disk);
            }
            cluster.world.run_for(180 * SECOND);

            for at in 0..SURVIVORS {
                // As in Serf, a member that saw the failure keeps it if it has missed the prune.
                if at == absent {
                    cluster.restart(at);
                }
                assert_eq!(cluster.listed(at), dead, "seed {seed}: n{at}");
                for victim in SURVIVORS..=victim {
                    assert_eq!(
                        cluster.has_instance(at, victim),
                        dead.contains(&victim),
                        "seed {seed}: n{victim} on n{at}"
                    );
                }
            }
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn restarts_do_not_delay_reaping() {
    let mut cluster = Cluster::new(1, 0);
    cluster.kill(SURVIVORS);
    cluster.world.run_for(REMEMBERED / 2);
    (0..THANE_HOSTS)
        .filter(|at| *at != SURVIVORS)
        .for_each(|at| cluster.restart(at));
    assert_eq!(cluster.listed(0), [SURVIVORS]);
    cluster.world.run_for(REMEMBERED / 2);
    assert!((0..SURVIVORS).all(|at| cluster.listed(at).is_empty()));
}

#[test]
fn a_failure_from_the_disk_is_not_passed_on_and_yields_to_serf() {
    for serf_hosts in [0, 2] {
        let mut cluster = Cluster::new(1, serf_hosts);
        cluster.kill(SURVIVORS);
        cluster.world.run_for(60 * SECOND);
        (0..THANE_HOSTS)
            .filter(|at| *at != SURVIVORS)
            .for_each(|at| _ = cluster.stop(at));
        // Most gossip now goes to the stopped members.
        for at in THANE_HOSTS..THANE_HOSTS + serf_hosts {
            cluster.prune(at, SURVIVORS);
        }
        cluster.start(0, &[SURVIVORS]);
        cluster.start(1, &[]);
        cluster.world.run_for(90 * SECOND);
        assert_eq!(cluster.listed(0).is_empty(), serf_hosts > 0);
        assert!(cluster.listed(1).is_empty());
    }
}

#[test]
fn a_removal_from_the_disk_outlasts_a_restart_of_all_members() {
    let mut cluster = Cluster::new(1, 0);
    cluster.kill(SURVIVORS);
    cluster.world.run_for(60 * SECOND);
    for at in (0..THANE_HOSTS).filter(|at| *at != SURVIVORS) {
        cluster.stop(at);
    }
    cluster.start(0, &[]);
    let removal = failures::restore(&[Failure::removed(&format!("n{SURVIVORS}"), 30 * SECOND)]);
    cluster.world.command(host(0), |node, now| {
        node.command_layer(now, failures::NUMBER, &removal)
    });
    cluster.start(1, &[SURVIVORS]);
    assert!(cluster.listed(1).is_empty());
}
