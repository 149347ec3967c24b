//! Cells under faults, and a planted bug for each of their guarantees.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_core::cells::{self, CELL_TAG, Directory};
use thane_core::kv::SHARED_NUMBER;
use thane_core::kv::command::Action;
use thane_core::{Event, Freshness, Output, Replay, Time};
use thane_sim::fleet::{Fault, Fleet, Promise, Shape, Violation, drill, drill_with_bug};
use thane_sim::{Crash, HostId, ProcessId, Saboteur};

const SMALL: Shape = Shape {
    cells: 4,
    members: 10,
};
const TINY: Shape = Shape {
    cells: 2,
    members: 4,
};
const MINUTE: Duration = Duration::from_secs(60);

fn running(shape: Shape) -> Fleet {
    let mut fleet = Fleet::new(7, shape, |_, _| ());
    fleet.start_warm(|_| ());
    fleet.run_for(Duration::from_secs(10));
    fleet
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn all_promises_hold_under_each_fault() {
    for seed in 0..2 * Fault::ALL.len() as u64 {
        if let Err(violation) = drill(
            seed,
            Shape {
                cells: 6,
                members: 15,
            },
            Fault::of_seed(seed),
        ) {
            panic!(
                "{violation}\nagain: thane sim fleet -cells=6 -members=15 -faults=1 -seed={seed}"
            );
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_fleet_is_one_again_after_three_days_in_two_parts() {
    assert_eq!(
        drill(
            1,
            Shape {
                cells: 3,
                members: 3
            },
            Fault::FleetDivided(3 * 24 * 60 * MINUTE)
        ),
        Ok(())
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn members_that_start_within_a_minute_are_whole_half_a_minute_later() {
    let mut fleet = Fleet::new(
        3,
        Shape {
            cells: 20,
            members: 20,
        },
        |_, _| (),
    );
    fleet.start_cold(MINUTE);
    fleet.become_whole(MINUTE / 2).unwrap();
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn an_event_of_the_moment_in_which_most_end_reaches_all_survivors_within_30_seconds() {
    let mut fleet = running(Shape {
        cells: 8,
        members: 100,
    });
    fleet.crash_share(0.8, Crash::Process);
    let sender = fleet.any_member();
    let event = fleet.broadcast(sender);
    let reach = fleet.deliver(event).unwrap();
    assert_eq!((reach.delays.len(), &reach.missed[..]), (160, &[][..]));
    assert!(reach.delays[159] < MINUTE / 2, "{:?}", reach.delays[159]);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn more_cells_than_streams_are_all_asked() {
    let mut fleet = running(Shape {
        cells: cells::STREAMS_MAX + 60,
        members: 1,
    });
    let search = fleet.search(HostId::numbered(0), "n698").unwrap();
    assert_eq!(search.found_in, ["cell-699"]);
    assert!(search.took < Duration::from_secs(1), "{search:?}");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_cell_that_has_ended_is_named_and_silent_after_an_hour() {
    let mut fleet = running(Shape {
        cells: 3,
        members: 2,
    });
    for host in fleet.hosts_of(2) {
        fleet.world.crash(host, Crash::Machine);
    }
    let event = fleet.broadcast(HostId::numbered(0));
    assert_eq!(fleet.deliver(event).unwrap().missed, ["cell-3"]);
    fleet.run_for(70 * MINUTE);
    let directory = fleet.directory(HostId::numbered(0));
    let silent: Vec<_> = directory
        .all(fleet.world.now())
        .map(|it| it.is_silent())
        .collect();
    assert_eq!(silent, [false, false, true]);
}

#[test]
fn a_contact_that_restarts_alone_does_not_swallow_an_event() {
    let mut fleet = running(Shape {
        cells: 2,
        members: 8,
    });
    for host in fleet.hosts_of(1).into_iter().skip(1) {
        fleet.world.crash(host, Crash::Process);
        fleet.world.start(host);
    }
    let event = fleet.broadcast(HostId::numbered(0));
    assert!(fleet.deliver(event).unwrap().delays[8] < Duration::from_secs(2));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn churn_in_a_cell_costs_others_a_few_summaries_a_minute() {
    let mut fleet = running(SMALL);
    let observer = fleet.hosts_of(0)[5];
    let changes = |fleet: &Fleet| {
        let counters = fleet.world.node(observer).unwrap().counters();
        counters.kv_changes_taken + counters.kv_changes_caught_up
    };
    let writer = fleet
        .directory(observer)
        .get("cell-4", Time::ZERO)
        .unwrap()
        .summary
        .contacts[0]
        .addr;
    let flapping: Vec<_> = fleet
        .hosts_of(3)
        .into_iter()
        .filter(|it| fleet.world.addr(*it) != writer)
        .take(5)
        .collect();
    for _ in 0..30 {
        for host in &flapping {
            fleet.world.crash(*host, Crash::Process);
        }
        fleet.run_for(Duration::from_secs(5));
        for host in &flapping {
            fleet.start(*host);
        }
        fleet.run_for(Duration::from_secs(5));
    }
    assert_eq!(fleet.verdict(), Ok(()));
    // Five members crash together 30 times, and return 30 times.
    assert!(
        (1..=60).contains(&changes(&fleet)),
        "{} in five minutes",
        changes(&fleet)
    );
}

/// Loses every gossiped change of the shared store, and every comparison that another member
/// starts. Offers still arrive.
#[derive(Debug)]
struct OnlyOffersArrive;

impl Saboteur for OnlyOffersArrive {
    fn hears(
        &mut self,
        _at: Time,
        _process: ProcessId,
        _from: SocketAddr,
        packet: &mut Bytes,
    ) -> bool {
        // After the checksum come the layer, the sender's name, and an array that starts with the
        // kind of part.
        let [_, _, _, _, _, 0x80, SHARED_NUMBER, name_header, rest @ ..] = &packet[..] else {
            return true;
        };
        !matches!(rest.get(usize::from(name_header & 0x1f) + 1), Some(1 | 4))
    }
}

#[test]
fn a_member_whose_request_for_an_offered_key_is_lost_fetches_the_key_itself() {
    let mut fleet = running(Shape {
        cells: 2,
        members: 8,
    });
    let hosts = fleet.hosts_of(0);
    fleet.world.sabotage(hosts[7], OnlyOffersArrive);
    for value in ["blue", "red", "green"] {
        fleet.run_for(Duration::from_secs(10));
        fleet.edit_shared(hosts[0], "color", Action::Put(value.into()));
        assert!(fleet.agree_on("color", Some(value)).unwrap() < Duration::from_secs(3));
    }
}

// ---- planted bugs ----

#[derive(Debug, Clone, Copy)]
enum Bug {
    ExecutesTwice,
    SwallowsEvents,
    GossipsTo(SocketAddr),
    WritesNothing,
    /// After each call, sends no packets until this time.
    BlocksOnCalls(Time),
    /// Looks up a different name than the caller has sent.
    MisreadsCalls,
}

impl Saboteur for Bug {
    fn puts_out(&mut self, at: Time, _process: ProcessId, output: Output) -> Vec<Output> {
        match (self, &output) {
            (
                Self::ExecutesTwice,
                Output::Told {
                    layer: cells::NUMBER,
                    ..
                },
            ) => vec![output.clone(), output],
            (Self::SwallowsEvents, Output::Event(Event::User(_)))
            | (Self::WritesNothing, Output::Write { .. }) => vec![],
            (Self::GossipsTo(to), Output::Send { packet, .. }) => {
                vec![
                    Output::Send {
                        to: *to,
                        packet: packet.clone(),
                    },
                    output,
                ]
            }
            (
                Self::MisreadsCalls,
                Output::Told {
                    layer: cells::NUMBER,
                    what,
                },
            ) => {
                let what = [&what[..what.len() - 1], b"?"].concat().into();
                vec![Output::Told {
                    layer: cells::NUMBER,
                    what,
                }]
            }
            (Self::BlocksOnCalls(until), Output::Send { .. }) if at < *until => vec![],
            (Self::BlocksOnCalls(until), Output::Told { .. }) => {
                *until = at + Duration::from_secs(2);
                vec![output]
            }
            _ => vec![output],
        }
    }
}

fn use_with(bug: Bug) -> Result<(), Violation> {
    let mut fleet = running(SMALL);
    for host in fleet.hosts_of(1) {
        fleet.world.sabotage(host, bug);
    }
    let event = fleet.broadcast(HostId::numbered(0));
    fleet.deliver(event)?;
    fleet.edit_shared(HostId::numbered(0), "color", Action::Put("blue".into()));
    fleet.agree_on("color", Some("blue"))?;
    fleet.run_for(MINUTE);
    fleet.verdict()
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn planted_bugs_break_their_promises() {
    for (bug, promise) in [
        (Bug::ExecutesTwice, Promise::DeliversOnce),
        (Bug::SwallowsEvents, Promise::DeliversOnce),
        (
            Bug::GossipsTo(([10, 0, 0, 1], 7946).into()),
            Promise::ContainsTrouble,
        ),
        (Bug::WritesNothing, Promise::SharesKeys),
        (Bug::BlocksOnCalls(Time::ZERO), Promise::ProbesOnTime),
    ] {
        assert_eq!(
            use_with(bug).map_err(|it| it.promise),
            Err(promise),
            "{bug:?}"
        );
    }
}

fn sabotage_from(first_cell: usize, bug: Bug) -> impl FnOnce(&mut Fleet) {
    move |fleet| {
        for host in (first_cell..TINY.cells)
            .flat_map(|cell| fleet.hosts_of(cell))
            .collect::<Vec<_>>()
        {
            fleet.world.sabotage(host, bug);
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn ordinary_operations_lose_nothing_in_a_tiny_fleet() {
    use Fault::{
        CellCloses, CellRenumbered, CellReplaced, ClocksWrong, GatewayRestarts, MembersMove,
        SeedRebuilt,
    };
    for fault in [
        MembersMove,
        SeedRebuilt,
        CellReplaced,
        CellRenumbered,
        GatewayRestarts,
        ClocksWrong,
        CellCloses,
    ] {
        for seed in 0..8 {
            assert_eq!(
                drill(seed, TINY, fault),
                Ok(()),
                "{fault:?} with seed {seed}"
            );
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn planted_bugs_in_ordinary_operations_are_caught() {
    type Plant = Box<dyn FnOnce(&mut Fleet)>;
    let forget_cell = |fleet: &mut Fleet| {
        for host in fleet.world.hosts() {
            fleet.world.rows(host).of(cells::NUMBER).clear();
        }
    };
    let trust_wall_clock = |fleet: &mut Fleet| {
        for host in fleet.world.hosts() {
            fleet.world.set_wall_clock(host, 9 * 3_600_000);
        }
    };
    let cases: [(Fault, Plant, &str); 6] = [
        (
            Fault::MembersMove,
            Box::new(forget_cell),
            "has the store of",
        ),
        (
            Fault::SeedRebuilt,
            Box::new(sabotage_from(1, Bug::WritesNothing)),
            "of cells is missing",
        ),
        (
            Fault::CellReplaced,
            Box::new(sabotage_from(0, Bug::SwallowsEvents)),
            "not reported as missed",
        ),
        (
            Fault::GatewayRestarts,
            Box::new(sabotage_from(0, Bug::MisreadsCalls)),
            "reports that it has no member",
        ),
        (
            Fault::ClocksWrong,
            Box::new(trust_wall_clock),
            "has had no update from",
        ),
        (
            Fault::CellCloses,
            Box::new(sabotage_from(0, Bug::WritesNothing)),
            "whose members have left",
        ),
    ];
    for (fault, plant, evidence) in cases {
        let verdict = drill_with_bug(1, TINY, fault, plant);
        assert!(
            verdict
                .as_ref()
                .is_err_and(|violation| violation.what.contains(evidence)),
            "{fault:?}: {verdict:?}"
        );
    }
}

#[test]
fn members_with_the_tag_but_without_the_guard_are_caught() {
    let mut fleet = Fleet::new(7, SMALL, |config, place| {
        if let Some(cell) = config.cell.take_if(|_| place == 0) {
            config
                .tags
                .insert(CELL_TAG.to_owned(), format!("/{}", cell.name));
        }
    });
    fleet.start_warm(|_| ());
    let other = fleet.world.addr(fleet.hosts_of(1)[0]);
    fleet.world.command(HostId::numbered(0), |node, now| {
        node.join(now, &[other], Replay::Ignore)
    });
    fleet.run_for(MINUTE);
    assert_eq!(
        fleet.verdict().map_err(|it| it.promise),
        Err(Promise::StaysApart)
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn cells_that_forget_each_other_in_a_partition_are_caught() {
    let mut fleet = running(Shape {
        cells: 2,
        members: 3,
    });
    let part = fleet.hosts_of(0);
    fleet.world.partition(&part);
    fleet.edit_shared(part[0], &Directory::key("cell-2"), Action::Delete);
    fleet.edit_shared(
        fleet.hosts_of(1)[0],
        &Directory::key("cell-1"),
        Action::Delete,
    );
    fleet.run_for(MINUTE);
    fleet.world.network_mut().heal();
    assert_eq!(
        fleet.become_whole(15 * MINUTE).map_err(|it| it.promise),
        Err(Promise::FindsOthers)
    );
}

#[test]
fn a_restarted_gateway_is_loading_until_it_finds_its_cell_or_gives_up() {
    for has_survivor in [true, false] {
        let mut fleet = Fleet::new(
            7,
            Shape {
                cells: 2,
                members: 2,
            },
            |config, place| {
                config.services = true;
                config.cell.as_mut().unwrap().is_gateway = place == 0;
            },
        );
        fleet.start_warm(|_| ());
        fleet.run_for(Duration::from_secs(10));
        let [gateway, member] = [2, 3].map(HostId::numbered);
        fleet.world.crash(gateway, Crash::Process);
        if !has_survivor {
            fleet.world.crash(member, Crash::Process);
        }
        fleet.run_for(Duration::from_secs(12));
        fleet.world.start(gateway);
        fleet
            .world
            .command(gateway, |node, now| node.seeds_changed(now, 1));

        let started = fleet.world.now();
        let is_loading = |fleet: &Fleet| {
            let now = fleet.world.node(gateway).unwrap().now();
            fleet.world.services(gateway).view().freshness(now) == Freshness::Loading
        };
        while is_loading(&fleet) {
            assert_eq!(fleet.verdict(), Ok(()));
            assert!(
                fleet.world.now().since(started) < MINUTE,
                "the catalog never loads"
            );
            fleet.run_for(Duration::from_millis(20));
        }
        if has_survivor {
            assert_eq!(fleet.world.node(gateway).unwrap().members().count(), 2);
        } else {
            assert!(fleet.world.now().since(started) >= Duration::from_secs(45));
        }
    }
}
