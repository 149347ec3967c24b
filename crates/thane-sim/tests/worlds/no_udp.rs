//! Firewalls that block UDP, for one member or for all.

use std::collections::BTreeSet;
use std::time::Duration;

use thane_core::{Config, Event, Key, Keyring, Output, Status, Time};
use thane_sim::{Crash, Effect, HostId, Hosts, LinkFault, Observer, ProcessId, Quality, World};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
struct Log {
    informed: BTreeSet<HostId>,
    alarms: usize,
    warnings: Vec<String>,
}

impl Observer for Log {
    fn output(&mut self, _: Time, process: ProcessId, output: &Output) {
        match output {
            Output::Event(Event::User(_)) => _ = self.informed.insert(process.host),
            Output::Event(Event::Suspected(_) | Event::Unreachable(_) | Event::Failed(_)) => {
                self.alarms += 1;
            }
            Output::Notice(notice)
                if matches!(notice.kind, "message_dropped" | "stream_failed") =>
            {
                self.warnings.push(notice.text.clone());
            }
            _ => {}
        }
    }
}

/// Drops every datagram, and leaves streams alone.
fn block_udp(from: Hosts, to: Hosts, both_ways: bool) -> LinkFault {
    LinkFault {
        both_ways,
        ..LinkFault::between(from, to, Effect::Mtu(0))
    }
}

fn cluster(seed: u64, size: usize) -> (World<Log>, Vec<HostId>) {
    let mut world = World::observed(seed, Quality::good(), Log::default());
    for number in 0..size {
        let mut config = Config::lan(format!("n{number}"), world.next_addr());
        if seed % 2 == 1 {
            config.keyring = Keyring::new([Key::new(&[7; 32]).unwrap()]);
            "blue".clone_into(&mut config.label);
        }
        world.add_host(config);
    }
    let hosts: Vec<_> = world.hosts().collect();
    world.start_as_cluster(&hosts);
    world.run_for(SECOND * 10);
    (world, hosts)
}

#[track_caller]
fn assert_event_spreads(world: &mut World<Log>, from: HostId) {
    world.observer_mut().informed.clear();
    world.command(from, |node, now| {
        node.user_event(now, "deploy", b"", false).unwrap()
    });
    world.run_for(SECOND);
    assert_eq!(
        world.observer().informed.len(),
        world.hosts().count(),
        "seed {}",
        world.seed()
    );
}

fn tunneled(world: &World<Log>) -> u64 {
    world
        .hosts()
        .filter_map(|host| world.node(host))
        .map(|node| node.counters().packets_tunneled)
        .sum()
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn gossip_reaches_and_leaves_a_member_without_udp() {
    for seed in 0..6 {
        let (mut world, hosts) = cluster(seed, if seed < 3 { 5 } else { 50 });
        let blocked = Hosts::Only(vec![hosts[1]]);
        let fault = world.begin_fault(match seed % 3 {
            0 => block_udp(blocked, Hosts::All, true),
            1 => block_udp(blocked, Hosts::All, false),
            _ => block_udp(Hosts::All, blocked, false),
        });
        world.run_for(SECOND * 10);
        for from in [1, 2, 1, 3] {
            assert_event_spreads(&mut world, hosts[from]);
        }
        world.run_for(SECOND * 60);
        assert_eq!(world.observer().alarms, 0, "seed {seed}");
        assert_eq!(world.observer().warnings, [""; 0], "seed {seed}");

        world.end_fault(fault);
        world.run_for(SECOND * 120);
        let before = tunneled(&world);
        assert_event_spreads(&mut world, hosts[1]);
        assert_eq!(tunneled(&world), before, "seed {seed}: UDP is used again");
    }
}

#[test]
fn one_blocked_pair_uses_a_tunnel() {
    let (mut world, hosts) = cluster(0, 4);
    world.begin_fault(block_udp(
        Hosts::Only(vec![hosts[0]]),
        Hosts::Only(vec![hosts[1]]),
        true,
    ));
    world.run_for(SECOND * 30);
    let uses_tunnel = |host: &HostId| world.node(*host).unwrap().counters().packets_tunneled > 0;
    assert_eq!(
        hosts.iter().map(uses_tunnel).collect::<Vec<_>>(),
        [true, true, false, false]
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_cluster_without_udp_spreads_changes_and_detects_failures() {
    for (seed, size) in [(0, 3), (1, 8), (2, 100)] {
        let (mut world, hosts) = cluster(seed, size);
        world.begin_fault(block_udp(Hosts::All, Hosts::All, true));
        world.run_for(SECOND * 30);
        for from in &hosts[..3] {
            assert_event_spreads(&mut world, *from);
        }
        assert_eq!(world.observer().alarms, 0, "seed {seed}");
        assert_eq!(world.observer().warnings, [""; 0], "seed {seed}");

        world.crash(hosts[0], Crash::Machine);
        world.run_for(SECOND * 2);
        assert!(
            hosts[1..]
                .iter()
                .all(|host| world.node(*host).unwrap().is_unreachable("n0")),
            "seed {seed}"
        );
        world.crash(hosts[1], Crash::Process);
        world.run_for(SECOND * 60);
        for host in &hosts[2..] {
            let members = world.node(*host).unwrap().members();
            let failed: Vec<_> = members
                .filter(|it| it.status == Status::Failed)
                .map(|it| it.name)
                .collect();
            assert_eq!(failed, ["n0".into(), "n1".into()], "seed {seed}");
        }
    }
}
