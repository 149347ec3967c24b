//! Measures how long a cluster takes to heal after a partition of any length.
//!
//! A [`Division`] is one experiment. A cluster forms, is partitioned, and may lose its seeds. The
//! network is restored seconds or days later, and the cluster must then merge within
//! [`crate::bounds::healing_bound`], without an operator.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use thane_core::{Config, Node, State, Status, Time};
use thiserror::Error;

use crate::bounds::{convergence_bound, healing_bound};
use crate::network::{Loss, Quality};
use crate::papers::for_each;
use crate::rng::SimRng;
use crate::world::{Crash, HostId, World};

/// Maximum duration of a generated partition.
const LONGEST: Duration = Duration::from_hours(72);
/// Maximum size of a generated cluster.
const LARGEST: usize = 500;
/// How often the cluster's state is checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The cluster counts as healed once all members have listed each other for this long. Waiting
/// matters because a short partition may end before any member has noticed it.
const STEADY: Duration = Duration::from_secs(10);

/// An experiment in which a cluster is temporarily partitioned.
#[derive(Debug, Clone, PartialEq)]
pub struct Division {
    /// The random seed.
    pub seed: u64,
    /// The number of hosts, at least 2. They all join through the first host.
    pub hosts: usize,
    /// The number of hosts on the first host's side. Each side needs at least one host.
    pub here: usize,
    /// How long the partition lasts.
    pub lasting: Duration,
    /// The packet loss rate throughout the run, from 0 to 1.
    pub loss: f64,
    /// The number of machines that die permanently when the partition begins, starting with the
    /// first host (the seed). At least one host on that side survives.
    pub dead_seeds: usize,
    /// The factor by which failure detection and gossip are slower than in the LAN profile. With
    /// many members, simulating days at LAN speed takes minutes of real time and reveals nothing
    /// new. The factor does not affect how long members are remembered or how often they are
    /// retried.
    pub pace: u32,
}

/// The result of an experiment in which the cluster healed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Healed {
    /// The time from the end of the partition until the cluster healed.
    pub took: Duration,
    /// The maximum time allowed.
    pub bound: Duration,
    /// The number of inputs that the nodes handled, as a measure of the simulation's cost.
    pub inputs: u64,
}

/// The result of an experiment in which the cluster did not heal.
#[derive(Debug, Clone, PartialEq, Error)]
#[error("{division}\n  {what}")]
pub struct Unhealed {
    /// The experiment that failed.
    pub division: Division,
    /// A description of the failure.
    pub what: String,
}

impl fmt::Display for Division {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let there = self.hosts - self.here;
        write!(
            f,
            "seed {}: {} + {there} hosts, partitioned for {:.0} s, {:.0} % loss, {} dead seed \
             hosts, pace {}",
            self.seed,
            self.here,
            self.lasting.as_secs_f64(),
            self.loss * 100.0,
            self.dead_seeds,
            self.pace
        )
    }
}

impl Division {
    /// Generates an experiment: 2 to 500 hosts, a partition of 1 s to 72 h, up to 30% loss, and
    /// live or dead seeds. Size and duration are log-uniform. The pace is chosen so that the run
    /// costs at most about `inputs` inputs.
    pub fn draw(seed: u64, inputs: u64) -> Self {
        let mut rng = SimRng::new(seed, "division", 0);
        let hosts = (logarithmic(&mut rng, 2.0, LARGEST as f64 + 1.0) as usize).clamp(2, LARGEST);
        let lasting = Duration::from_secs_f64(logarithmic(&mut rng, 1.0, LONGEST.as_secs_f64()));
        let here = rng.between(1, hosts - 1);
        let loss = if rng.chance(0.5) {
            rng.unit() * 0.3
        } else {
            0.0
        };
        let dead_seeds = if rng.chance(0.5) {
            0
        } else {
            rng.between(1, 3).min(here - 1)
        };
        // At LAN speed, a node handles about ten inputs per second.
        let cost = hosts as f64 * lasting.as_secs_f64() * 10.0;
        let pace = (cost / inputs.max(1) as f64).ceil().clamp(1.0, 1000.0) as u32;
        Self {
            seed,
            hosts,
            here,
            lasting,
            loss,
            dead_seeds,
            pace,
        }
    }

    /// Runs the experiment.
    ///
    /// # Errors
    /// If the cluster does not form, or does not heal within the bound.
    ///
    /// # Panics
    /// If there are fewer than 2 hosts, or a side has no hosts.
    pub fn run(&self) -> Result<Healed, Box<Unhealed>> {
        assert!(
            self.here >= 1 && self.here < self.hosts,
            "each side of the partition needs a host: {self}"
        );
        let unhealed = |what: String| {
            Box::new(Unhealed {
                division: self.clone(),
                what,
            })
        };
        let quality = Quality {
            loss: Loss::Uniform(self.loss),
            ..Quality::good()
        };
        let mut world = World::new(self.seed, quality);
        let config = self.config(0, world.next_addr());
        let hosts = world.add_hosts(self.hosts, |number, addr| self.config(number, addr));
        Self::form(&mut world, &hosts);
        let within = convergence_bound(&config, self.hosts);
        if !until(&mut world, within, |world| self.is_one(world, &hosts)) {
            return Err(unhealed(format!(
                "the cluster did not form within {within:?}"
            )));
        }
        world.partition(&hosts[..self.here]);
        for host in &hosts[..self.dead_seeds] {
            world.crash(*host, Crash::Machine);
        }
        world.run_for(self.lasting);
        world.network_mut().heal();
        let healed = world.now();
        let bound = healing_bound(&config, self);
        let Some(one) = self.one_since(&mut world, &hosts, healed + bound) else {
            let wrong = self.wrong(&world, &hosts);
            return Err(unhealed(format!(
                "the cluster did not heal within {bound:?}: {wrong}"
            )));
        };
        Ok(Healed {
            took: one.since(healed),
            bound,
            inputs: world.tally().inputs,
        })
    }

    /// Runs until membership has been complete for [`STEADY`], scaled by the pace. Returns the time
    /// at which membership became complete, or `None` if it is still incomplete at the deadline.
    fn one_since(&self, world: &mut World, hosts: &[HostId], deadline: Time) -> Option<Time> {
        let pace = self.pace.max(1);
        let mut since = None;
        loop {
            let now = world.now();
            if self.is_one(world, hosts) {
                let since = *since.get_or_insert(now);
                if now.since(since) >= STEADY * pace {
                    return Some(since);
                }
                // Each check compares all pairs of members, so check less often at a slow pace,
                // when little changes.
                world.run_for(POLL_INTERVAL * pace);
                continue;
            }
            since = None;
            if now >= deadline {
                return None;
            }
            world.run_for(POLL_INTERVAL);
        }
    }

    /// Whether the running members list each other, and no one else, as alive.
    fn is_one(&self, world: &World, hosts: &[HostId]) -> bool {
        let running: Vec<_> = world.nodes_on(hosts).collect();
        // Check the counts first, because that is cheap.
        running
            .iter()
            .all(|node| node.stats().live == running.len())
            && running.iter().all(|node| {
                running
                    .iter()
                    .all(|other| self.holds_for_alive(node, other))
            })
    }

    /// Under packet loss, occasional suspicions are normal and do not count as failures.
    fn holds_for_alive(&self, node: &Node, other: &Node) -> bool {
        let may_be_suspected = self.loss > 0.0;
        node.member(&other.config().name).is_some_and(|member| {
            member.status == Status::Alive && (may_be_suspected || member.state == State::Alive)
        })
    }

    /// A few pairs of members that do not list each other as alive.
    fn wrong(&self, world: &World, hosts: &[HostId]) -> String {
        let running: Vec<_> = world.nodes_on(hosts).collect();
        let pairs = running
            .iter()
            .flat_map(|a| running.iter().map(move |b| (*a, *b)));
        let apart: Vec<String> = pairs
            .filter(|(a, b)| !self.holds_for_alive(a, b))
            .map(|(a, b)| {
                let held = a.member(&b.config().name);
                let held = held.map_or("unknown".into(), |member| {
                    format!("{} / {}", member.status, member.state)
                });
                format!("{} lists {} as {held}", a.config().name, b.config().name)
            })
            .collect();
        let too_many = running
            .iter()
            .filter(|node| node.stats().live > running.len())
            .count();
        format!(
            "{} pairs of members are disconnected, including {}; {too_many} members list a member \
             that is not running",
            apart.len(),
            apart.iter().take(5).cloned().collect::<Vec<_>>().join("; ")
        )
    }

    fn config(&self, number: usize, addr: SocketAddr) -> Config {
        let mut config = Config::lan(format!("n{number}"), addr);
        for interval in [
            &mut config.probe_interval,
            &mut config.probe_timeout,
            &mut config.gossip_interval,
            &mut config.push_pull_interval,
        ] {
            *interval *= self.pace.max(1);
        }
        config
    }

    fn form(world: &mut World, hosts: &[HostId]) {
        let seed = world.addr(hosts[0]);
        for host in hosts {
            world.start(*host);
            if *host != hosts[0] {
                world.join_through(*host, &[seed]);
            }
            world.run_for(Duration::from_millis(50));
        }
        // Retry joins that failed because of packet loss, as `retry-join` does.
        for _ in 0..20 {
            world.run_for(Duration::from_secs(15));
            let alone: Vec<_> = hosts
                .iter()
                .filter(|host| {
                    world
                        .node(**host)
                        .is_some_and(|node| node.stats().members < 2)
                })
                .copied()
                .collect();
            for host in alone.iter().filter(|host| **host != hosts[0]) {
                world.join_through(*host, &[seed]);
            }
            if alone.is_empty() {
                break;
            }
        }
    }
}

/// Draws from a log-uniform distribution between the two values.
fn logarithmic(rng: &mut SimRng, from: f64, to: f64) -> f64 {
    crate::portable::exp(rng.unit() * crate::portable::ln(to / from)) * from
}

fn until(world: &mut World, within: Duration, condition: impl Fn(&World) -> bool) -> bool {
    let deadline = world.now() + within;
    while !condition(world) {
        if world.now() >= deadline {
            return false;
        }
        world.run_for(POLL_INTERVAL);
    }
    true
}

/// Runs experiments in parallel, and returns the results in input order. `progress` receives the
/// number completed.
pub fn heal_all(
    divisions: &[Division],
    threads: usize,
    progress: impl Fn(usize) + Sync,
) -> Vec<Result<Healed, Box<Unhealed>>> {
    for_each(divisions, threads, Division::run, progress)
}
