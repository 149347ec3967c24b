//! Observers: how soon a crash and a silent host become known, and which faults must raise no
//! alarm.

mod ring;

use std::collections::BTreeMap;
use std::time::Duration;

use thane_core::identity::{Grant, JoinToken, Mode, Role};
use thane_core::operator::SigningKey;
use thane_core::{
    Capabilities, Cause, Config, Detector, Event, Key, Keyring, Level, Output, Replay, Time,
};
use thane_sim::{Carried, Crash, HostId, HostIdentity, Loss, Observer, ProcessId, Quality, World};

const SEEDS: u64 = 5;
const VICTIM: usize = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sign {
    Suspected,
    Unreachable,
    Reachable,
    Failed,
}

#[derive(Debug)]
struct Seen {
    at: Time,
    by: HostId,
    about: String,
    sign: Sign,
    cause: Cause,
}

#[derive(Debug, Default)]
struct Log {
    seen: Vec<Seen>,
    warnings: Vec<String>,
    packets: u64,
    packet_bytes: u64,
    dials: u64,
    /// The number of members that have received each user event or query.
    deliveries: BTreeMap<String, usize>,
}

impl Log {
    fn delivered(&mut self, name: &str) {
        *self.deliveries.entry(name.to_owned()).or_default() += 1;
    }
}

impl Observer for Log {
    fn output(&mut self, at: Time, process: ProcessId, output: &Output) {
        let (sign, change) = match output {
            Output::Event(Event::Suspected(change)) => (Sign::Suspected, change),
            Output::Event(Event::Unreachable(change)) => (Sign::Unreachable, change),
            Output::Event(Event::Reachable(change)) => (Sign::Reachable, change),
            Output::Event(Event::Failed(change)) => (Sign::Failed, change),
            Output::Event(Event::User(event)) => return self.delivered(&event.name),
            Output::Event(Event::Query(query)) => return self.delivered(&query.name),
            Output::Dial { .. } | Output::DialSecure { .. } => return self.dials += 1,
            Output::Notice(notice)
                if notice.kind == "message_dropped" || notice.level == Level::Error =>
            {
                return self.warnings.push(notice.text.clone());
            }
            _ => return,
        };
        let about = change.member.name.to_string();
        self.seen.push(Seen {
            at,
            by: process.host,
            about,
            sign,
            cause: change.cause.clone(),
        });
    }

    fn carries(&mut self, _: HostId, _: HostId, what: Carried) {
        if let Carried::Packet(bytes) = what {
            self.packets += 1;
            self.packet_bytes += bytes as u64;
        }
    }
}

type Cluster = World<Log>;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn host(number: usize) -> HostId {
    HostId::numbered(number)
}

fn add_hosts(seed: u64, size: usize, configure: impl Fn(usize, &mut Config)) -> Cluster {
    let mut world = World::observed(seed, Quality::good(), Log::default());
    for number in 0..size {
        let mut config = Config {
            compression: false,
            ..Config::lan(format!("n{number}"), world.next_addr())
        };
        configure(number, &mut config);
        world.add_host(config);
    }
    world
}

/// Waits until all observers are connected, and then for a time that depends on the seed.
fn settle(world: &mut Cluster) {
    world.run_for(ms(6_000 + world.seed() * 211 % 1_000));
    *world.observer_mut() = Log::default();
}

fn cluster_with(seed: u64, size: usize, configure: impl Fn(usize, &mut Config)) -> Cluster {
    let mut world = add_hosts(seed, size, configure);
    world.start_as_cluster(&world.hosts().collect::<Vec<_>>());
    settle(&mut world);
    world
}

fn cluster(seed: u64, size: usize) -> Cluster {
    cluster_with(seed, size, |_, _| {})
}

fn cluster_with_identities(seed: u64, size: usize) -> Cluster {
    let mut world = add_hosts(seed, size, |_, _| {});
    let operator = SigningKey::from_seed(&[0; 32]).unwrap();
    let token = JoinToken::new(
        &operator,
        [200; 32],
        &Grant::new("n*", Role::Member).unwrap(),
        1,
    )
    .unwrap();
    for number in 0..size {
        let identity = token
            .admit(&format!("n{number}"), [number as u8; 32])
            .unwrap();
        let operator_keys = vec![operator.public_key()];
        world.set_identity(
            host(number),
            Some(HostIdentity {
                identity,
                mode: Mode::Required,
                operator_keys,
                bug: None,
            }),
        );
        start(&mut world, number);
        world.run_for(ms(100));
    }
    settle(&mut world);
    world
}

/// Starts a process, which joins the first host.
fn start(world: &mut Cluster, number: usize) {
    world.start(host(number));
    let seed = world.addr(host(0));
    if number > 0 {
        world.command(host(number), |node, now| {
            node.join(now, &[seed], Replay::Ignore).unwrap()
        });
    }
}

fn count(world: &Cluster, sign: Sign) -> usize {
    world
        .observer()
        .seen
        .iter()
        .filter(|seen| seen.sign == sign)
        .count()
}

/// Runs until all other members have shown the sign of the victim, and returns how long the last
/// one took.
fn time_until_all_show(world: &mut Cluster, sign: Sign) -> Duration {
    let begun = world.now();
    let others = world.hosts().count() - 1;
    let first_times = |world: &Cluster| -> BTreeMap<HostId, Time> {
        let seen = world.observer().seen.iter().rev();
        let about_victim =
            seen.filter(|seen| seen.sign == sign && seen.about == format!("n{VICTIM}"));
        about_victim.map(|seen| (seen.by, seen.at)).collect()
    };
    let is_known = world.run_until(ms(60_000), |world| first_times(world).len() == others);
    assert!(
        is_known,
        "seed {}: only {} of {others} show {sign:?}",
        world.seed(),
        first_times(world).len()
    );
    first_times(world).into_values().max().unwrap().since(begun)
}

fn assert_no_alarm(world: &Cluster, fault: &str) {
    let mut seen = world.observer().seen.iter();
    let alarm = seen.find(|seen| matches!(seen.sign, Sign::Unreachable | Sign::Failed));
    assert!(alarm.is_none(), "seed {}, {fault}: {alarm:?}", world.seed());
}

fn has_no_marks(world: &Cluster) -> bool {
    world
        .hosts()
        .filter_map(|host| world.node(host))
        .all(|node| node.unreachable_members().is_empty())
}

fn observer_counts(world: &Cluster) -> Vec<usize> {
    world
        .hosts()
        .filter_map(|host| world.node(host))
        .map(|node| node.observers().len())
        .collect()
}

fn set_loss(world: &mut Cluster, share: f64) {
    world.network_mut().quality.loss = Loss::Uniform(share);
}

fn blackout(world: &mut Cluster, hosts: &[HostId], span: Duration) {
    world.partition(hosts);
    world.run_for(span);
    world.network_mut().heal();
}

// ---- the ring ----

#[test]
fn every_member_has_three_observers_after_joins_and_crashes() {
    for size in [2, 3, 4, 12] {
        assert_eq!(
            observer_counts(&cluster(1, size)),
            vec![(size - 1).min(3); size]
        );
    }

    let mut world = cluster(2, 8);
    world.crash(host(VICTIM), Crash::Machine);
    for number in 8..16 {
        world.add_lan_host(&format!("n{number}"));
        start(&mut world, number);
    }
    assert!(
        world.run_until(ms(40_000), |world| observer_counts(world) == [3; 15]),
        "{:?}",
        observer_counts(&world)
    );
}

#[test]
fn an_idle_member_sends_two_heartbeats_a_second_and_keeps_its_connections() {
    let mut world = cluster_with(1, 12, |_, config| {
        config.push_pull_interval = Duration::ZERO;
    });
    world.run_for(ms(30_000));

    let log = world.observer();
    let per_second = log.packets as f64 / 12.0 / 30.0;
    assert!(
        (3.9..4.1).contains(&per_second),
        "a ping, an ack and two heartbeats, but {per_second} packets"
    );
    assert_eq!(log.dials, 0);
    assert_eq!(world.node(host(0)).unwrap().counters().heartbeats_missed, 0);
}

#[test]
fn observers_reconnect_after_a_firewall_forgets_their_connections() {
    let mut world = cluster(1, 8);
    world.expire_connections(host(VICTIM));
    world.run_for(ms(35_000));
    assert_no_alarm(&world, "expired connections");

    world.crash(host(VICTIM), Crash::Process);
    assert!(time_until_all_show(&mut world, Sign::Failed) < ms(50));
}

// ---- crashes ----

#[test]
fn a_crash_is_proven_to_all_within_50_ms() {
    for seed in 0..SEEDS {
        let with_key =
            |_, config: &mut Config| config.keyring = Keyring::new([Key::new(&[7; 16]).unwrap()]);
        let worlds = [
            cluster(seed, 2),
            cluster(seed, 3),
            cluster(seed, 16),
            cluster_with(seed, 5, with_key),
            cluster_with_identities(seed, 5),
        ];
        for (variant, mut world) in worlds.into_iter().enumerate() {
            world.kernel_mut(host(VICTIM)).listener_delay = ms(seed);
            world.crash(host(VICTIM), Crash::Process);
            world.remove_address(host(VICTIM), ms(100));

            let took = time_until_all_show(&mut world, Sign::Failed);
            assert!(took < ms(50), "seed {seed}, variant {variant}: {took:?}");
            let mut failures = world
                .observer()
                .seen
                .iter()
                .filter(|seen| seen.sign == Sign::Failed);
            assert!(
                failures.all(|seen| seen.cause.is_proof()),
                "{:?}",
                world.observer().seen
            );
        }
    }
}

#[test]
fn a_large_process_is_proven_dead_as_soon_as_its_sockets_close() {
    for seed in 0..SEEDS {
        let mut world = cluster(seed, 8);
        world.kernel_mut(host(VICTIM)).close_delay = ms(275);
        world.kernel_mut(host(VICTIM)).listener_delay = ms(30);
        world.crash(host(VICTIM), Crash::Process);
        let took = time_until_all_show(&mut world, Sign::Failed);
        assert!((ms(305)..ms(355)).contains(&took), "seed {seed}: {took:?}");
    }
}

#[test]
fn a_restart_after_a_shutdown_notice_fails_no_member_even_with_loss() {
    for seed in 0..SEEDS {
        for loss in [0.0, 0.1] {
            let mut world = cluster(seed, 8);
            set_loss(&mut world, loss);
            world.terminate(host(VICTIM));
            world.run_for(ms(3_000));
            set_loss(&mut world, 0.0);
            start(&mut world, VICTIM);
            world.run_for(ms(8_000));
            assert!(
                count(&world, Sign::Failed) == 0 && has_no_marks(&world),
                "seed {seed}, loss {loss}"
            );

            // The notice applied only to the previous process.
            world.crash(host(VICTIM), Crash::Process);
            assert!(time_until_all_show(&mut world, Sign::Failed) < ms(50));
        }
    }
}

#[test]
fn a_stopped_container_leaves_discovery_like_a_silent_host() {
    let mut world = cluster(1, 8);
    world.terminate(host(VICTIM));
    world.remove_address(host(VICTIM), ms(20));
    assert!(time_until_all_show(&mut world, Sign::Unreachable) < ms(1_800));
}

#[test]
fn mass_crashes_are_not_all_trusted_at_once() {
    let mut world = cluster(1, 12);
    for number in 0..8 {
        world.crash(host(number), Crash::Process);
        world.run_for(ms(30));
    }
    let failed_at_last_host = world.node(host(11)).unwrap().stats().failed;
    assert_eq!(failed_at_last_host, 4, "a third of the members");
    assert!(world.run_until(
        ms(40_000),
        |world| world.node(host(11)).unwrap().stats().failed == 8
    ));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_member_that_all_others_refuse_has_no_proof() {
    for size in [2, 3, 4, 12] {
        for seed in 0..SEEDS {
            let mut world = cluster(seed, size);
            let cut_at = world.now();
            world.kernel_mut(host(VICTIM)).rejects = true;
            world.partition(&[host(VICTIM)]);
            assert!(world.run_until(ms(300_000), |world| {
                world.node(host(VICTIM)).unwrap().stats().live == 1
            }));

            let own = world
                .observer()
                .seen
                .iter()
                .filter(|seen| seen.by == host(VICTIM));
            for seen in own.filter(|seen| seen.sign != Sign::Suspected) {
                let is_timeout = matches!(seen.cause, Cause::SuspicionExpired { .. });
                assert!(
                    is_timeout && seen.at.since(cut_at) >= ms(4_000),
                    "{size} members, seed {seed}: {seen:?}"
                );
            }
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_firewall_that_rejects_traffic_proves_no_crash() {
    for (size, side) in [(3, 1), (5, 2), (6, 3), (16, 1), (16, 8)] {
        for seed in 0..SEEDS {
            let mut world = cluster(seed, size);
            let behind: Vec<_> = world.hosts().take(side).collect();
            for host in &behind {
                world.kernel_mut(*host).rejects = true;
            }
            blackout(&mut world, &behind, ms(2_000));
            world.run_for(ms(10_000));
            assert_eq!(
                count(&world, Sign::Failed),
                0,
                "{side} of {size}, seed {seed}"
            );

            // The firewall also resets the idle connections, at their next keepalive.
            for host in &behind {
                world.expire_connections(*host);
            }
            blackout(&mut world, &behind, ms(60_000));
            assert!(count(&world, Sign::Failed) > 0);
            let proof = world
                .observer()
                .seen
                .iter()
                .find(|seen| seen.cause.is_proof());
            assert!(proof.is_none(), "{side} of {size}, seed {seed}: {proof:?}");
        }
    }
}

#[test]
fn a_process_that_stays_down_after_a_shutdown_notice_is_marked_and_fails_on_serfs_schedule() {
    for seed in 0..SEEDS {
        for detector in [Detector::default(), Detector::eager()] {
            let mut world = cluster_with(seed, 12, |_, config| config.detector = detector);
            world.terminate(host(VICTIM));
            assert!(time_until_all_show(&mut world, Sign::Unreachable) < ms(50));
            assert!(time_until_all_show(&mut world, Sign::Failed) > ms(4_000));
            assert!(
                !world
                    .observer()
                    .seen
                    .iter()
                    .any(|seen| seen.cause.is_proof())
            );
        }
    }
}

#[test]
fn a_live_member_that_missed_its_death_notice_refutes_it_with_its_next_probe() {
    for seed in 0..SEEDS {
        let mut world = cluster(seed, 8);
        let dead = thane_wire::gossip::Dead {
            incarnation: 1,
            node: "n1",
            from: "n2",
        };
        let mut packet = Vec::new();
        dead.encode(&mut packet);
        let from = world.addr(host(2));
        world.partition(&[host(VICTIM)]);
        world.command(host(0), |node, now| {
            node.handle_packet(now, from, packet.into());
        });
        world.run_for(ms(700));
        assert_eq!(count(&world, Sign::Failed), 7);

        world.network_mut().heal();
        world.run_for(ms(1_100));
        assert!(
            world
                .hosts()
                .all(|host| world.node(host).unwrap().stats().failed == 0),
            "seed {seed}"
        );
    }
}

// ---- silence ----

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_silent_host_is_marked_within_two_seconds_and_fails_on_serfs_schedule() {
    for seed in 0..SEEDS {
        for mut world in [
            cluster(seed, 3),
            cluster(seed, 16),
            cluster_with_identities(seed, 5),
        ] {
            world.crash(host(VICTIM), Crash::Machine);
            let marked = time_until_all_show(&mut world, Sign::Unreachable);
            assert!(
                (ms(1_000)..ms(1_800)).contains(&marked),
                "seed {seed}: {marked:?}"
            );
            assert!(world.node(host(0)).unwrap().is_unreachable("n1"));

            world.run_for(ms(2_500));
            assert_eq!(count(&world, Sign::Failed), 0, "seed {seed}");
            time_until_all_show(&mut world, Sign::Failed);
            assert!(has_no_marks(&world));
            assert_eq!(count(&world, Sign::Reachable), 0);
        }
    }
}

#[test]
fn a_silent_host_is_marked_although_its_observers_are_down_too() {
    let mut world = cluster(1, 16);
    let observers = world.node(host(VICTIM)).unwrap().observers();
    let down: Vec<_> = world
        .hosts()
        .filter(|it| observers.contains(&world.name(*it).into()))
        .collect();
    for it in down.into_iter().chain([host(VICTIM)]) {
        world.crash(it, Crash::Machine);
    }
    let is_marked = |world: &Cluster| {
        world
            .hosts()
            .filter_map(|it| world.node(it))
            .all(|node| node.is_unreachable("n1"))
    };
    assert!(world.run_until(ms(8_000), is_marked));
}

#[test]
fn a_mark_is_lifted_as_soon_as_the_host_returns() {
    for seed in 0..SEEDS {
        let mut world = cluster(seed, 12);
        if seed % 2 == 0 {
            world.freeze(host(VICTIM), ms(2_000));
            world.run_for(ms(2_000));
        } else {
            blackout(&mut world, &[host(VICTIM)], ms(2_000));
        }
        assert_eq!(
            count(&world, Sign::Unreachable),
            11,
            "seed {seed}: the isolated member marks no other"
        );
        assert!(
            time_until_all_show(&mut world, Sign::Reachable) < ms(600),
            "seed {seed}"
        );
        world.run_for(ms(3_000));
        assert_eq!(count(&world, Sign::Unreachable), 11, "seed {seed}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn pauses_short_blackouts_and_loss_raise_no_mark() {
    for seed in 0..SEEDS {
        for mut world in [cluster(seed, 8), cluster_with_identities(seed, 5)] {
            world.pause(host(VICTIM), ms(3_500));
            world.run_for(ms(8_000));
            assert_no_alarm(&world, "a pause");

            blackout(&mut world, &[host(VICTIM)], ms(1_000));
            world.run_for(ms(3_000));
            assert_no_alarm(&world, "a blackout");

            world.network_mut().quality.loss = Loss::Uniform(0.3);
            world.run_for(ms(20_000));
            assert_eq!(count(&world, Sign::Unreachable), 0, "seed {seed}");
        }
    }
}

/// The isolated member suspects others, and its gossip about that is lost. A later pause must not
/// confirm such a suspicion.
#[test]
fn no_suspicion_outlives_a_blackout() {
    for seed in 0..SEEDS {
        let mut world = cluster(seed, 16);
        blackout(&mut world, &[host(VICTIM)], ms(3_000));
        assert!(
            world.node(host(VICTIM)).unwrap().stats().suspect > 0,
            "seed {seed}"
        );
        world.run_for(ms(1_500));
        let suspects: usize = world
            .hosts()
            .filter_map(|it| world.node(it))
            .map(|node| node.stats().suspect)
            .sum();
        assert_eq!(suspects, 0, "seed {seed}");
    }
}

#[test]
fn a_member_that_only_its_observers_cannot_reach_is_not_marked() {
    let mut world = cluster(1, 8);
    let observers = world.node(host(VICTIM)).unwrap().observers();
    let cut: Vec<_> = world
        .hosts()
        .filter(|it| observers.contains(&world.name(*it).into()))
        .collect();
    for observer in cut {
        world.cut_one_way(host(VICTIM), observer);
    }
    world.run_for(ms(30_000));
    assert_no_alarm(&world, "cut links");
}

#[test]
fn a_host_behind_a_proxy_fails_on_serfs_schedule() {
    for crash in [Crash::Process, Crash::Machine] {
        let mut world = cluster(1, 8);
        world.kernel_mut(host(VICTIM)).is_proxied = true;
        world.crash(host(VICTIM), crash);
        assert!(time_until_all_show(&mut world, Sign::Failed) > ms(4_000));
        assert_eq!(count(&world, Sign::Unreachable), 0);
    }
}

#[test]
fn eager_fails_a_silent_host_but_spares_a_paused_process() {
    for seed in 0..SEEDS {
        let mut world = cluster_with(seed, 12, |_, config| config.detector = Detector::eager());
        world.pause(host(VICTIM), ms(4_000));
        world.run_for(ms(10_000));
        assert_no_alarm(&world, "a pause");

        world.crash(host(VICTIM), Crash::Machine);
        assert!(
            time_until_all_show(&mut world, Sign::Failed) < ms(1_800),
            "seed {seed}"
        );
    }
}

#[test]
fn members_without_the_capability_get_death_notices_but_no_marks() {
    let is_old = |number: usize| number.is_multiple_of(2);
    let mixed = |number, config: &mut Config| {
        if is_old(number) {
            config.abilities = Capabilities::CORE.without(Capabilities::OBSERVERS);
        }
    };
    let mut world = cluster_with(1, 12, mixed);
    assert_eq!(observer_counts(&world), [0, 3].repeat(6));
    blackout(&mut world, &[host(VICTIM)], ms(2_000));
    let marks = world
        .observer()
        .seen
        .iter()
        .filter(|seen| seen.sign == Sign::Unreachable);
    assert_eq!(
        marks
            .map(|seen| is_old(seen.by.index()))
            .collect::<Vec<_>>(),
        [false; 5]
    );

    settle(&mut world);
    world.crash(host(VICTIM), Crash::Process);
    assert!(time_until_all_show(&mut world, Sign::Failed) < ms(100));
    assert_eq!(world.observer().warnings, [""; 0]);
}

// ---- at scale ----

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_thousand_members_know_of_a_crash_in_100_ms_and_of_a_silent_host_in_two_seconds() {
    let mut world = cluster(1, 1_000);
    world.crash(host(VICTIM), Crash::Process);
    let crashed = time_until_all_show(&mut world, Sign::Failed);

    start(&mut world, VICTIM);
    settle(&mut world);
    world.crash(host(VICTIM), Crash::Machine);
    let silent = time_until_all_show(&mut world, Sign::Unreachable);
    println!("a crash after {crashed:?}, a silent host after {silent:?}");
    assert!(crashed < ms(100) && silent < ms(2_000));
}

/// Without observers, the same partition costs each member about 600 packets, for suspicions and
/// their refutations.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_partition_of_a_thousand_members_heals_without_a_storm() {
    let mut world = cluster(1, 1_000);
    let half: Vec<_> = world.hosts().take(500).collect();
    blackout(&mut world, &half, ms(3_000));
    assert!(
        count(&world, Sign::Unreachable) > 250_000,
        "most members are marked by the other half"
    );

    assert!(world.run_until(ms(5_000), has_no_marks), "marks remain");
    let is_quiet = |world: &Cluster| {
        let mut stats = world
            .hosts()
            .filter_map(|it| world.node(it))
            .map(thane_core::Node::stats);
        stats.all(|stats| stats.suspect == 0 && stats.membership_queue == 0)
    };
    assert!(world.run_until(ms(20_000), is_quiet), "gossip does not end");
    let packets = world.observer().packets / 1_000;
    println!(
        "quiet at {}, after {packets} packets from each member",
        world.now()
    );
    assert!(packets < 2_000);
    assert_eq!(count(&world, Sign::Failed), 0);
}
