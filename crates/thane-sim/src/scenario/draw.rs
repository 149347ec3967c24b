//! Generates a scenario from a seed.

use std::collections::BTreeSet;
use std::time::Duration;

use thane_core::{Prune, Replay, Time};
use thane_wire::SortExt;

use super::{Action, Parameters, Planned, Profile, Rules, Scenario};
use crate::byzantine::{Byzantine, Lie};
use crate::clock::Clock;
use crate::disk::DiskFault;
use crate::network::{
    Bandwidth, Bursts, Effect, Hosts, Latency, LinkFault, Loss, Matrix, Quality, Topology,
    ZoneLink, Zones,
};
use crate::rng::SimRng;
use crate::world::{Crash, HostId};

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);

impl Scenario {
    /// Generates the standard mix: 3 to 32 hosts, with a bias toward small clusters. Each kind of
    /// fault is enabled for only some seeds, so faults are tested both alone and in combination.
    pub fn draw(seed: u64) -> Self {
        Self::draw_sized(seed, None)
    }

    /// Generates the standard mix for a given number of hosts.
    pub fn draw_for(seed: u64, hosts: usize) -> Self {
        Self::draw_sized(seed, Some(hosts))
    }

    fn draw_sized(seed: u64, hosts: Option<usize>) -> Self {
        let mut rng = SimRng::new(seed, "parameters", 0);
        let rules = draw_rules(&mut SimRng::new(seed, "rules", 0));
        let parameters = draw_parameters(seed, rules, &mut rng);
        let parameters = Parameters {
            hosts: hosts.unwrap_or(parameters.hosts),
            ..parameters
        };
        let mut rng = SimRng::new(seed, "plan", 0);
        let plan = draw_plan(&parameters, &mut rng);
        let plan = draw_moves(plan, &mut SimRng::new(seed, "moves", 0));
        let plan = draw_address_changes(&parameters, plan, &mut SimRng::new(seed, "leases", 0));
        let plan = draw_messages(&parameters, plan, &mut SimRng::new(seed, "messages", 0));
        Self { parameters, plan }
    }
}

/// For one seed in four, many crashed members restart at a new address, like re-created containers.
fn draw_moves(plan: Vec<Planned>, rng: &mut SimRng) -> Vec<Planned> {
    if !rng.chance(0.25) {
        return plan;
    }
    let mut crashed = BTreeSet::new();
    let mut moving = Vec::with_capacity(plan.len());
    for planned in plan {
        match &planned.action {
            Action::Crash(host, _) => {
                crashed.insert(*host);
            }
            Action::Start(host) | Action::Restart(host)
                if crashed.remove(host) && rng.chance(0.7) =>
            {
                moving.push(Planned {
                    at: planned.at,
                    action: Action::Move(*host),
                });
            }
            _ => {}
        }
        moving.push(planned);
    }
    moving
}

/// For one seed in five, a few running members get a new address.
fn draw_address_changes(
    parameters: &Parameters,
    plan: Vec<Planned>,
    rng: &mut SimRng,
) -> Vec<Planned> {
    if rng.chance(0.2) {
        scatter(
            parameters,
            plan,
            rng.between(1, 4),
            Action::ChangeAddress,
            rng,
        )
    } else {
        plan
    }
}

/// For one seed in three, members publish to a topic.
fn draw_messages(parameters: &Parameters, plan: Vec<Planned>, rng: &mut SimRng) -> Vec<Planned> {
    if rng.chance(1.0 / 3.0) {
        scatter(parameters, plan, rng.between(5, 60), Action::Publish, rng)
    } else {
        plan
    }
}

/// Adds `count` actions of random hosts, at random times while the faults last.
fn scatter(
    parameters: &Parameters,
    mut plan: Vec<Planned>,
    count: usize,
    action: fn(HostId) -> Action,
    rng: &mut SimRng,
) -> Vec<Planned> {
    let span = parameters.faults_until.since(parameters.faults_from);
    for _ in 0..count {
        let at = parameters.faults_from + rng.up_to(span);
        plan.push(Planned {
            at,
            action: action(HostId::numbered(rng.below(parameters.hosts))),
        });
    }
    plan.sort_indirect_by_key(|planned| planned.at);
    plan
}

/// Picks the detector rules, favoring the default.
fn draw_rules(rng: &mut SimRng) -> Rules {
    match rng.below(10) {
        0 => Rules::Serf,
        1 => Rules::Eager,
        2 => Rules::Steady,
        3 => Rules::Mixed,
        _ => Rules::Thane,
    }
}

fn draw_parameters(seed: u64, rules: Rules, rng: &mut SimRng) -> Parameters {
    let hosts = if rng.chance(0.6) {
        rng.between(3, 8)
    } else {
        rng.between(9, 32)
    };
    // Half of the clusters form before the faults begin.
    let faults_from = rng.either(0.5, Time::ZERO, Time::ZERO + SECOND * 30);
    let faults_until = faults_from + rng.span(SECOND * 20, SECOND * 90);
    let quality = draw_quality(rng);
    Parameters {
        seed,
        hosts,
        profile: rng.either(0.7, Profile::Lan, Profile::Local),
        rules,
        encrypted: rng.chance(0.25),
        labelled: rng.chance(0.2),
        compressed: rng.chance(0.25),
        replay: rng.either(0.3, Replay::Old, Replay::Ignore),
        faults_from,
        faults_until,
        quality,
    }
}

fn draw_quality(rng: &mut SimRng) -> Quality {
    let share = |rng: &mut SimRng, on: f64, most: f64| {
        if rng.chance(on) {
            rng.unit() * most
        } else {
            0.0
        }
    };
    let least = rng.span(Duration::from_micros(100), MS * 20);
    let spread = rng.up_to(MS * 30);
    let latency = match rng.below(5) {
        0 => Latency::Constant(least),
        1 => Latency::Normal {
            mean: least,
            deviation: spread,
        },
        2 => Latency::Lognormal {
            median: least,
            sigma: rng.unit() * 1.5,
        },
        3 => Latency::Pareto {
            least: least / 4,
            shape: 1.0 + rng.unit() * 2.0,
        },
        _ => Latency::Uniform {
            from: least,
            to: least + spread,
        },
    };
    let loss = if rng.chance(0.25) {
        Loss::Bursts(Bursts {
            every: rng.span(SECOND, SECOND * 30),
            lasting: rng.span(MS * 20, SECOND * 5),
            within: 0.5 + rng.unit() / 2.0,
            between: share(rng, 0.3, 0.05),
        })
    } else {
        Loss::Uniform(share(rng, 0.5, 0.3))
    };
    Quality {
        latency,
        loss,
        duplication: share(rng, 0.5, 0.2),
        reordering: share(rng, 0.5, 0.3),
        reordering_delay: rng.span(MS * 10, SECOND),
        mtu: rng.chance(0.15).then(|| rng.between(576, 1420)),
        bandwidth: rng.chance(0.15).then(|| draw_bandwidth(rng)),
        stream_breaks: share(rng, 0.5, 0.2),
        stream_splits: share(rng, 0.7, 0.9),
    }
}

fn draw_bandwidth(rng: &mut SimRng) -> Bandwidth {
    Bandwidth {
        // The bandwidth ranges from a dozen small packets per second to more traffic than a cluster
        // of this size generates.
        bytes_per_second: rng.between(1_000, 20_000) as u64,
        queue_bytes: rng.between(600, 6_000) as u64,
    }
}

fn draw_plan(parameters: &Parameters, rng: &mut SimRng) -> Vec<Planned> {
    let hosts: Vec<_> = (0..parameters.hosts as u32).map(HostId).collect();
    let mut plan = Vec::new();
    let mut add = |at: Time, action| plan.push(Planned { at, action });
    for action in draw_surroundings(parameters, &hosts, rng) {
        add(Time::ZERO, action);
    }
    add(Time::ZERO, Action::Start(hosts[0]));
    // Start the members all at once, or one after another.
    let spread = rng.either(0.3, Duration::ZERO, SECOND * 10);
    for &host in &hosts[1..] {
        add(Time::ZERO + rng.up_to(spread), Action::Start(host));
    }
    let from = parameters.faults_from;
    let until = parameters.faults_until;
    let span = until.since(from);
    let kinds = Kind::draw_some(rng);
    for _ in 0..rng.between(2, 6 + parameters.hosts / 2) {
        let at = from + rng.up_to(span);
        let kind = rng.one_of(&kinds);
        for planned in draw_fault(kind, &hosts, rng, at, until) {
            add(planned.at, planned.action);
        }
    }
    if rng.chance(0.2) {
        add(
            from + rng.up_to(span / 2),
            Action::Byzantine(draw_byzantine(rng)),
        );
    }
    for planned in draw_workload(parameters, &hosts, rng) {
        add(planned.at, planned.action);
    }
    // Use a stable sort, so that simultaneous steps keep the order in which they were generated.
    plan.sort_indirect_by_key(|planned| planned.at);
    plan
}

/// Generates the topology, and the hosts' clocks and disks.
fn draw_surroundings(parameters: &Parameters, hosts: &[HostId], rng: &mut SimRng) -> Vec<Action> {
    let mut actions = Vec::new();
    // The local profile's timeouts assume a single machine.
    if parameters.profile == Profile::Lan && rng.chance(0.25) {
        actions.push(Action::Topology(if rng.chance(0.3) {
            Topology::Matrix {
                rtt: Matrix::azure(),
                spread: rng.unit() * 0.1,
            }
        } else {
            draw_zones(rng)
        }));
    }
    if rng.chance(0.3) {
        for &host in hosts {
            if rng.chance(0.5) {
                continue;
            }
            let drift_ppm = rng.between(0, 200_000) as i32 - 100_000;
            let clock = Clock {
                offset: rng.up_to(SECOND * 1_000_000),
                drift_ppm,
            };
            actions.push(Action::Clock(host, clock));
        }
    }
    if rng.chance(0.5) {
        let rejoin_after_leave = rng.chance(0.3);
        actions.extend(
            hosts
                .iter()
                .map(|host| Action::Disk(*host, rejoin_after_leave)),
        );
    }
    actions
}

fn draw_zones(rng: &mut SimRng) -> Topology {
    let names = ["a", "b", "c", "d"];
    let names = &names[..rng.between(2, 4)];
    let mut zones = Zones::even(names, Latency::Constant(rng.span(MS, MS * 60)));
    if rng.chance(0.5) {
        let latency = Latency::Uniform {
            from: MS * 50,
            to: rng.span(MS * 50, MS * 150),
        };
        zones.links.push(ZoneLink {
            from: names[0].into(),
            to: names[1].into(),
            one_way: rng.chance(0.5),
            latency,
            loss: Loss::NONE,
        });
    }
    Topology::Zones(zones)
}

fn draw_byzantine(rng: &mut SimRng) -> Byzantine {
    let all = [
        Lie::Malformed,
        Lie::Replayed,
        Lie::Forged,
        Lie::Impersonating,
    ];
    let mut lies: Vec<_> = all.into_iter().filter(|_| rng.chance(0.4)).collect();
    if lies.is_empty() {
        lies.push(Lie::Replayed);
    }
    Byzantine {
        pace: rng.span(MS * 50, SECOND),
        messages: rng.between(10, 300) as u32,
        has_key: rng.chance(0.5),
        lies,
    }
}

/// Generates the workload: the steps that are not faults.
fn draw_workload(parameters: &Parameters, hosts: &[HostId], rng: &mut SimRng) -> Vec<Planned> {
    let from = parameters.faults_from;
    let until = parameters.faults_until;
    let span = until.since(from);
    let mut plan = Vec::new();
    let mut add = |at: Time, action| plan.push(Planned { at, action });
    for _ in 0..rng.between(0, 12) {
        let at = from + rng.up_to(span);
        let host = rng.one_of(hosts);
        let action = match rng.below(10) {
            0..=5 => Action::UserEvent(host),
            6 | 7 => Action::SetTags(host),
            _ => Action::Query(host),
        };
        add(at, action);
    }
    if parameters.encrypted {
        for _ in 0..rng.between(0, 2) {
            add(
                from + rng.up_to(span),
                Action::RotateKeys(rng.one_of(hosts)),
            );
        }
    }
    // A rolling restart of as many members as time allows.
    if rng.chance(0.15) {
        let leaves = rng.chance(0.5);
        let pause = rng.span(SECOND * 2, SECOND * 10);
        let mut at = from;
        for &host in hosts {
            let again = at + pause;
            if again > until {
                break;
            }
            let end = if leaves {
                Action::Leave(host)
            } else {
                Action::Crash(host, Crash::Process)
            };
            add(at, end);
            add(again, Action::Restart(host));
            at = again + rng.up_to(SECOND * 5);
        }
    }
    // Constant churn.
    if rng.chance(0.1) {
        for _ in 0..parameters.hosts * 2 {
            let at = from + rng.up_to(span);
            let host = rng.one_of(hosts);
            let crash = rng.either(0.5, Crash::Process, Crash::Machine);
            let again = draw_return(host, rng);
            add(at, Action::Crash(host, crash));
            add((at + rng.span(MS * 100, SECOND * 10)).min(until), again);
        }
    }
    plan
}

/// A kind of fault. Each is enabled for only some seeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Crash,
    Pause,
    Block,
    Slow,
    Disk,
    Partition,
    OneWay,
    Bridge,
    Flapping,
    BadWay,
    Leave,
    ForceLeave,
}

impl Kind {
    const ALL: [Self; 12] = [
        Self::Crash,
        Self::Pause,
        Self::Block,
        Self::Slow,
        Self::Disk,
        Self::Partition,
        Self::OneWay,
        Self::Bridge,
        Self::Flapping,
        Self::BadWay,
        Self::Leave,
        Self::ForceLeave,
    ];

    /// Picks a random non-empty subset.
    fn draw_some(rng: &mut SimRng) -> Vec<Self> {
        let mut some: Vec<_> = Self::ALL.into_iter().filter(|_| rng.chance(0.4)).collect();
        if some.is_empty() {
            some.push(rng.one_of(&Self::ALL));
        }
        some
    }
}

/// Generates a fault, and the step that ends it.
fn draw_fault(
    kind: Kind,
    hosts: &[HostId],
    rng: &mut SimRng,
    at: Time,
    until: Time,
) -> Vec<Planned> {
    let host = rng.one_of(hosts);
    let later = (at + rng.span(MS * 100, SECOND * 60)).min(until);
    let left = until.since(at);
    let planned = |at: Time, action| Planned { at, action };

    match kind {
        // Three out of four crashed members come back.
        Kind::Crash => {
            let crash = rng.either(0.5, Crash::Process, Crash::Machine);
            let mut both = vec![planned(at, Action::Crash(host, crash))];
            if rng.chance(0.75) {
                both.push(planned(later, draw_return(host, rng)));
            }
            both
        }
        Kind::Pause => {
            let span = rng.span(MS * 50, left.min(SECOND * 40).max(MS * 50));
            vec![planned(at, Action::Pause(host, span))]
        }
        Kind::Block => {
            let span = rng.span(MS * 50, left.min(SECOND * 30).max(MS * 50));
            vec![planned(at, Action::Block(host, span))]
        }
        Kind::Slow => {
            // The slowdown ranges from barely noticeable to unusable.
            let each = MS * (1 << rng.below(9));
            vec![planned(at, Action::Slow(host, each, later.since(at)))]
        }
        Kind::Disk => {
            let fault = rng.either(0.5, DiskFault::Full, DiskFault::Failing);
            vec![planned(at, Action::BreakDisk(host, fault, later.since(at)))]
        }
        Kind::Partition => {
            let side = draw_side(hosts, host, rng);
            // Some partitions last until all faults stop, so that each side declares the other
            // failed.
            let end = rng.either(0.5, until, later);
            vec![
                planned(at, Action::Partition(side)),
                planned(end, Action::Heal),
            ]
        }
        Kind::OneWay if rng.chance(0.5) => {
            let other = rng.one_of(hosts);
            vec![
                planned(at, Action::CutOneWay(host, other)),
                planned(later, Action::Heal),
            ]
        }
        Kind::OneWay | Kind::Bridge | Kind::Flapping | Kind::BadWay => {
            let end = rng.either(0.3, until, later);
            vec![planned(
                at,
                Action::Fault(draw_link_fault(kind, hosts, host, rng), end.since(at)),
            )]
        }
        Kind::Leave => {
            let mut both = vec![planned(at, Action::Leave(host))];
            if rng.chance(0.6) {
                both.push(planned(
                    (later + SECOND * 8).min(until),
                    draw_return(host, rng),
                ));
            }
            both
        }
        Kind::ForceLeave => {
            let prune = rng.either(0.3, Prune::Erase, Prune::Keep);
            vec![planned(
                at,
                Action::ForceLeave {
                    by: rng.one_of(hosts),
                    target: host,
                    prune,
                },
            )]
        }
    }
}

/// Draws how a host comes back: with an empty disk, or from its disk.
fn draw_return(host: HostId, rng: &mut SimRng) -> Action {
    rng.either(0.5, Action::Start(host), Action::Restart(host))
}

/// Picks one side of a partition: this host alone, or about half of the cluster.
fn draw_side(hosts: &[HostId], host: HostId, rng: &mut SimRng) -> Vec<HostId> {
    let side: Vec<_> = hosts.iter().copied().filter(|_| rng.chance(0.5)).collect();
    if rng.chance(0.3) || side.is_empty() {
        vec![host]
    } else {
        side
    }
}

fn draw_link_fault(kind: Kind, hosts: &[HostId], host: HostId, rng: &mut SimRng) -> LinkFault {
    let side = draw_side(hosts, host, rng);
    let inbound_cut =
        LinkFault::between(Hosts::AllBut(side.clone()), Hosts::Only(side), Effect::Cut);
    let fault = match kind {
        Kind::Bridge => {
            // Hosts on neither side can reach both sides.
            let bridges = rng.between(1, 2.min(hosts.len() - 2));
            let bridging: Vec<_> = (0..bridges).map(|_| rng.one_of(hosts)).collect();
            let others = hosts.iter().filter(|host| !bridging.contains(host));
            let (left, right) = others.partition(|_| rng.chance(0.5));
            LinkFault::partition(left, right)
        }
        Kind::OneWay => inbound_cut,
        Kind::Flapping => {
            let cut = LinkFault {
                both_ways: rng.chance(0.5),
                ..inbound_cut
            };
            cut.flapping(
                rng.span(MS * 200, SECOND * 20),
                rng.span(MS * 200, SECOND * 20),
            )
        }
        _ => {
            let effect = match rng.below(6) {
                0 => Effect::Loss(Loss::Uniform(rng.unit() * 0.9)),
                1 => Effect::Delay(Latency::Constant(rng.span(MS, MS * 400))),
                2 => Effect::Duplication(rng.unit()),
                3 => Effect::Reordering {
                    share: rng.unit(),
                    delay: rng.span(MS * 10, SECOND),
                },
                4 => Effect::Mtu(rng.between(576, 1420)),
                _ => Effect::Bandwidth(draw_bandwidth(rng)),
            };
            // The fault affects either the host's whole uplink or a single pair.
            let other = if rng.chance(0.5) {
                Hosts::All
            } else {
                Hosts::Only(vec![rng.one_of(hosts)])
            };
            LinkFault::between(Hosts::Only(vec![host]), other, effect)
        }
    };
    LinkFault {
        both_ways: fault.both_ways || (kind == Kind::BadWay && rng.chance(0.5)),
        ..fault
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_always_draws_the_same_and_another_seed_does_not() {
        assert_eq!(Scenario::draw(1), Scenario::draw(1));
        assert_ne!(Scenario::draw(1), Scenario::draw(2));
    }

    #[test]
    fn plans_are_in_order_and_over_when_faults_stop() {
        for seed in 0..200 {
            let scenario = Scenario::draw(seed);
            assert!(
                scenario.plan.is_sorted_by_key(|planned| planned.at),
                "seed {seed}"
            );
            let start = Time::ZERO + SECOND * 10;
            let end = scenario.parameters.faults_until.max(start);
            assert!(
                scenario.plan.iter().all(|planned| planned.at <= end),
                "seed {seed}"
            );
        }
    }
}
