use super::*;
use crate::definition::CheckDefinition;

fn at(milliseconds: u64) -> Time {
    Time::from_start(Duration::from_millis(milliseconds))
}

fn defined(id: &str, probe: Probe) -> Defined {
    Defined::for_test(CheckDefinition {
        id: Some(id.to_owned()),
        name: id.to_owned(),
        notes: String::new(),
        service_id: Some("web".to_owned()),
        initial: Health::Critical,
        probe,
        interval: Duration::from_secs(10),
        timeout: Duration::from_secs(1),
        success_before_passing: 0,
        failures_before_critical: 0,
        deregister_after: None,
        options: crate::definition::CheckOptions::default(),
    })
}

fn tcp(id: &str) -> Defined {
    defined(
        id,
        Probe::Tcp {
            address: "127.0.0.1:1".to_owned(),
        },
    )
}

/// Runs each turn when it is due, and returns the checks whose probes start, with their start
/// times.
async fn begun(schedule: &mut Schedule, until: Time) -> Vec<(u64, String)> {
    let mut begun = Vec::new();
    let mut now = schedule.next_turn.unwrap_or_default();
    while now <= until {
        let turn = schedule.turn(now, |start| {
            begun.push((now.since_start().as_millis() as u64, start.check));
            let over = tokio::spawn(async {});
            over.abort_handle()
        });
        now = turn.next.unwrap_or(Time::NEVER);
        // Let the probes finish.
        tokio::task::yield_now().await;
    }
    begun
}

#[tokio::test]
async fn checks_stay_spread_over_the_interval() {
    let mut schedule = Schedule::default();
    for id in 0..200 {
        schedule.set(&tcp(&id.to_string()), Health::Critical, at(0));
    }
    assert_eq!(
        begun(&mut schedule, at(1000)).await.len(),
        200,
        "each check has its first result within a second"
    );
    let later = begun(&mut schedule, at(21_000)).await;
    for second in 11..21 {
        let count = later.iter().filter(|(at, _)| at / 1000 == second).count();
        assert!(
            (4..60).contains(&count),
            "{count} of 200 checks in second {second}"
        );
    }
}

#[tokio::test]
async fn a_check_of_an_earlier_process_runs_within_a_second() {
    let mut schedule = Schedule::default();
    for id in ["a", "b", "c"] {
        schedule.set(&tcp(id), Health::Passing, at(0));
    }
    assert_eq!(begun(&mut schedule, at(1000)).await.len(), 3);
}

#[tokio::test]
async fn a_probe_that_hangs_is_not_begun_again_and_ends_with_its_check() {
    let mut schedule = Schedule::default();
    schedule.set(&tcp("a"), Health::Critical, at(0));
    let hanging = tokio::spawn(std::future::pending::<()>());
    let mut count = 0;
    for second in [1, 11, 21, 31] {
        schedule.next_turn = None;
        schedule.turn(at(second * 1000), |_start| {
            count += 1;
            hanging.abort_handle()
        });
    }
    assert_eq!(count, 1);
    schedule.remove("a");
    assert!(hanging.await.unwrap_err().is_cancelled());
    assert!(schedule.due.is_empty() && schedule.checks.is_empty());
}

#[tokio::test]
async fn a_stopped_process_expires_nothing_that_could_not_report() {
    let mut schedule = Schedule::default();
    schedule.set(
        &defined("a", Probe::Ttl(Duration::from_secs(15))),
        Health::Passing,
        at(0),
    );
    let mut turn = |ms: u64| schedule.turn(at(ms), |_start| unreachable!("nothing to probe"));
    let first = turn(0);
    assert_eq!(first.next, Some(at(1000)), "the pulse");
    assert!(turn(60_000).expired.is_empty());
    for second in 61..75 {
        assert!(turn(second * 1000).expired.is_empty(), "second {second}");
    }
    assert_eq!(turn(75_000).expired, ["a"]);
}

#[tokio::test]
async fn a_result_of_an_earlier_definition_does_not_count() {
    let mut schedule = Schedule::default();
    schedule.set(&tcp("a"), Health::Critical, at(0));
    let mut generations = Vec::new();
    let mut begin = |start: Start| {
        generations.push(start.generation);
        tokio::spawn(async {}).abort_handle()
    };
    schedule.turn(at(1000), &mut begin);
    let other = defined(
        "a",
        Probe::Tcp {
            address: "127.0.0.1:2".to_owned(),
        },
    );
    schedule.set(&other, Health::Critical, at(1000));
    schedule.turn(at(2000), &mut begin);
    let mut probed = |generation| {
        schedule.probed(
            "a",
            generation,
            Outcome::Result(Health::Passing, String::new()),
            at(2000),
        )
    };
    assert!(probed(generations[0]).is_none());
    assert!(probed(generations[1]).is_some());
}

#[tokio::test]
async fn a_probe_that_could_not_run_is_retried_before_its_interval() {
    let mut schedule = Schedule::default();
    let hourly = CheckDefinition {
        interval: Duration::from_secs(3600),
        ..CheckDefinition::clone(&tcp("a").spec)
    };
    schedule.set(&Defined::for_test(hourly), Health::Passing, at(0));
    let mut published = Vec::new();
    for second in 1..=3 {
        assert_eq!(
            begun(&mut schedule, at(second * 1000)).await.len(),
            1,
            "second {second}"
        );
        let outcome = Outcome::NotRun("too many open files".to_owned());
        published.push(schedule.probed("a", schedule.generation, outcome, at(second * 1000)));
        schedule.next_turn = Some(at(second * 1000));
    }
    let output = "The agent could not run this check: too many open files".to_owned();
    assert_eq!(published, [None, None, Some((Health::Critical, output))]);
}

#[test]
fn a_probe_that_got_no_slot_fails_immediately() {
    let mut schedule = Schedule::default();
    schedule.set(&tcp("a"), Health::Passing, at(0));
    let output = "The agent could not run this check: too many other checks are running".to_owned();
    let published = schedule.probed("a", schedule.generation, Outcome::Starved, at(30_000));
    assert_eq!(published, Some((Health::Critical, output)));
}
