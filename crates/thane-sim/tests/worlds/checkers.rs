//! Tests each checker by planting one bug in the observations of a correct run. The checker must
//! catch it.

use std::time::Duration;

use thane_core::{Event, LifeState, Replay, State, Status, StopReason, Time};
use thane_sim::check::Observation;
use thane_sim::{
    Action, Ending, Failure, FailureCause, HostId, Parameters, Planned, ProcessId, Profile,
    Quality, Report, Rules, Scenario, World,
};

const SECOND: Duration = Duration::from_secs(1);

fn at(seconds: u32) -> Time {
    Time::ZERO + SECOND * seconds
}

/// Four hosts, with events and tags at 15 s. The third crashes and restarts, and the fourth leaves
/// permanently at 60 s.
fn scenario() -> Scenario {
    let mut world = World::new(0, Quality::good());
    let hosts: Vec<HostId> = (0..4)
        .map(|number| world.add_lan_host(&format!("n{number}")))
        .collect();
    let planned = |seconds, action| Planned {
        at: at(seconds),
        action,
    };
    let mut plan: Vec<Planned> = hosts
        .iter()
        .map(|host| planned(0, Action::Start(*host)))
        .collect();
    plan.push(planned(15, Action::UserEvent(hosts[1])));
    plan.push(planned(15, Action::SetTags(hosts[0])));
    plan.push(planned(
        20,
        Action::Crash(hosts[2], thane_sim::Crash::Process),
    ));
    plan.push(planned(45, Action::Start(hosts[2])));
    plan.push(planned(60, Action::Leave(hosts[3])));
    let parameters = Parameters {
        seed: 1,
        hosts: 4,
        profile: Profile::Lan,
        rules: Rules::Thane,
        encrypted: false,
        labelled: false,
        compressed: false,
        replay: Replay::Ignore,
        faults_from: Time::ZERO,
        faults_until: at(90),
        quality: Quality::good(),
    };
    Scenario { parameters, plan }
}

/// A planted bug, which modifies the observations.
trait Lie: FnMut(Time, ProcessId, &mut Observation) -> bool + Clone + Send + 'static {}
impl<T: FnMut(Time, ProcessId, &mut Observation) -> bool + Clone + Send + 'static> Lie for T {}

fn run(lie: impl Lie) -> Result<Report, Box<Failure>> {
    scenario().run_with(&move |world| world.observer_mut().tamper(Box::new(lie.clone())))
}

/// Plants a bug, and returns the text of the rule that it violated.
fn broken(lie: impl Lie) -> String {
    let failure = match run(lie) {
        Ok(report) => panic!("no checker caught the planted bug: {report:?}"),
        Err(failure) => failure,
    };
    match failure.cause {
        FailureCause::Violation(violation) => violation.rule.to_owned(),
        FailureCause::Disagreement {
            about, differences, ..
        } => {
            format!("{about}: {}", differences.join("; "))
        }
        FailureCause::Panic(message) => panic!("{message}"),
    }
}

fn is_host(process: ProcessId, index: usize) -> bool {
    process.host.index() == index
}

#[test]
fn no_checker_fails_without_a_planted_bug() {
    if let Err(failure) = run(|_, _, _| true) {
        panic!("{failure}");
    }
}

#[test]
fn a_node_that_believes_itself_failed_is_caught() {
    let rule = broken(|now, process, seen| {
        if let Observation::State { local, .. } = seen
            && is_host(process, 1)
            && now > at(10)
        {
            local.status = Status::Failed;
        }
        true
    });
    assert_eq!(rule, "a running node never considers itself failed");
}

#[test]
fn a_node_that_believes_itself_suspect_is_caught() {
    let rule = broken(|_, process, seen| {
        if let Observation::State {
            local,
            life: LifeState::Alive,
            ..
        } = seen
            && is_host(process, 0)
        {
            local.state = State::Suspect;
        }
        true
    });
    assert_eq!(rule, "a running node never considers itself failed");
}

#[test]
fn an_incarnation_that_falls_is_caught() {
    let rule = broken(|now, process, seen| {
        if let Observation::View(view) = seen
            && is_host(process, 1)
            && now > at(12)
        {
            view.iter_mut()
                .filter(|member| &*member.name == "n0")
                .for_each(|member| member.incarnation = 0);
        }
        true
    });
    assert_eq!(
        rule,
        "a member's incarnation never decreases at a node that still remembers the member"
    );
}

/// In this run, forged messages make a member leave and prune it in one step. It returns with its
/// true incarnation after the detector has forgotten it.
#[test]
fn a_pruned_member_may_return_with_a_lower_incarnation() {
    if let Err(failure) = Scenario::draw(1_022_423_015_448).run() {
        panic!("{failure}");
    }
}

#[test]
fn a_lamport_clock_that_falls_is_caught() {
    for clock in 0..3 {
        let rule = broken(move |now, process, seen| {
            if let Observation::State { stats, .. } = seen
                && is_host(process, 1)
            {
                let high = if now < at(16) { 1000 } else { 0 };
                match clock {
                    0 => stats.member_time = high,
                    1 => stats.event_time = high,
                    _ => stats.query_time = high,
                }
            }
            true
        });
        assert_eq!(rule, "Lamport clocks never decrease", "clock {clock}");
    }
}

#[test]
fn a_node_that_stops_itself_is_caught() {
    let rule = broken(|now, _, seen| {
        if now > at(5) {
            *seen = Observation::AskedToStop(StopReason::NameConflict {
                matching: 0,
                responses: 3,
            });
        }
        true
    });
    assert_eq!(rule, "a node never stops itself while it owns its name");
}

#[test]
fn an_event_that_is_delivered_twice_is_caught() {
    let mut kept = None;
    let rule = broken(move |now, process, seen| {
        if is_host(process, 0) {
            match (&*seen, &kept) {
                (Observation::Told(Event::User(_)), None) => kept = Some(seen.clone()),
                (Observation::State { .. }, Some(event)) if now > at(18) => *seen = event.clone(),
                _ => {}
            }
        }
        true
    });
    assert_eq!(rule, "each process delivers each user event at most once");
}

#[test]
fn an_unsent_event_or_a_changed_lamport_time_is_caught() {
    let rule = "every delivered user event matches one that was sent";
    let name = broken(|_, _, seen| {
        if let Observation::Told(Event::User(event)) = seen {
            event.name = "forged".into();
        }
        true
    });
    assert_eq!(name, rule);
    let time = broken(|_, process, seen| {
        if let Observation::Told(Event::User(event)) = seen
            && is_host(process, 0)
        {
            event.ltime += 1;
        }
        true
    });
    assert_eq!(time, rule);
}

#[test]
fn every_size_over_its_limit_is_caught() {
    for which in 0..7 {
        let rule = broken(move |_, process, seen| {
            if let Observation::State { stats, .. } = seen
                && is_host(process, 1)
            {
                match which {
                    0 => stats.members = 5,
                    1 => stats.live = 5,
                    2 => stats.membership_queue = 5,
                    3 => stats.intent_queue = 9000,
                    4 => stats.event_queue = 9000,
                    5 => stats.query_queue = 9000,
                    _ => stats.health_score = 8,
                }
            }
            true
        });
        assert_eq!(
            rule, "queues and tables stay within their limits",
            "size {which}"
        );
    }
}

#[test]
fn every_limit_that_the_core_reports_is_checked() {
    let mut world = World::new(0, Quality::good());
    let host = world.add_lan_host("n0");
    world.start(host);
    let count = world.node(host).map_or(0, |node| node.occupancy().count());
    assert!(count > 10, "{count}");
    for which in 0..count {
        let rule = broken(move |_, process, seen| {
            if let Observation::Sizes(sizes) = seen
                && is_host(process, 1)
            {
                sizes[which].held = sizes[which].limit + 1;
            }
            true
        });
        assert_eq!(
            rule, "queues and tables stay within their limits",
            "size {which}"
        );
    }
}

/// Changes host 1's view of a member only at the end, so that the per-step checkers do not catch it
/// first.
fn believes(
    name: &'static str,
    change: impl Fn(&mut thane_core::Member) + Clone + Send + 'static,
) -> String {
    broken(move |now, process, seen| {
        if let Observation::View(view) = seen
            && is_host(process, 1)
            && now > at(85)
        {
            view.iter_mut()
                .filter(|member| &*member.name == name)
                .for_each(&change);
        }
        true
    })
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn views_that_are_wrong_in_the_end_are_caught() {
    let of = |text: String, part: &str| {
        assert!(text.contains(part), "{text:?} does not contain {part:?}");
    };
    of(
        believes("n2", |member| member.status = Status::Failed),
        "n1 is wrong about n2, which is running: failed / alive",
    );
    of(
        believes("n2", |member| member.status = Status::Leaving),
        "n1 is wrong about n2, which is running: leaving",
    );
    of(
        believes("n2", |member| member.state = State::Suspect),
        "n1 is wrong about n2, which is running: alive / suspect",
    );
    of(
        believes("n2", |member| member.incarnation += 1),
        "n1 is wrong about n2, which is running: incarnation",
    );
    of(
        believes("n0", |member| member.meta = "x".into()),
        "n1 is wrong about n0, which is running: tags",
    );
    of(
        believes("n2", |member| member.addr.set_port(1)),
        "n1 is wrong about n2, which is running: at",
    );
    of(
        believes("n3", |member| member.status = Status::Alive),
        "n1 lists n3 as alive",
    );
    of(
        believes("n3", |member| member.status = Status::Failed),
        "views of n3 differ",
    );
    of(
        believes("n3", |member| member.name = "ghost".into()),
        "n1 lists ghost, which never existed",
    );
    // Report the member as sought, so that the check for abandoned members does not fire first.
    let unknown = broken(|now, process, seen| {
        match seen {
            Observation::View(view) if is_host(process, 1) && now > at(85) => {
                view.retain(|member| &*member.name != "n2");
            }
            Observation::Seeking(names) => names.push("n2".into()),
            _ => {}
        }
        true
    });
    of(unknown, "n1 does not know n2, which is running");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_crash_listed_as_a_leave_is_caught() {
    // Pretend that n3 crashed, so that listing it as left is wrong.
    let text = broken(|_, _, seen| {
        if let Observation::View(view) = seen {
            view.iter_mut()
                .filter(|member| member.status == Status::Failed)
                .for_each(|member| member.status = Status::Left);
        }
        !matches!(seen, Observation::Stopped(Ending::Left))
    });
    assert!(text.contains("left / "), "{text}");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn an_event_that_one_node_misses_is_caught() {
    let text = broken(|_, process, seen| {
        !(is_host(process, 0) && matches!(seen, Observation::Told(Event::User(_))))
    });
    assert!(
        text.starts_with("user events: host 0 life 1 missed user event"),
        "{text}"
    );
}
