use proptest::prelude::*;
use thane::services::Health::{self, Critical, Passing, Warning};

use super::*;

fn check(probe: Probe) -> CheckDefinition {
    CheckDefinition {
        id: Some("c".to_owned()),
        name: "c".to_owned(),
        notes: String::new(),
        service_id: Some("web".to_owned()),
        initial: Critical,
        probe,
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(1),
        success_before_passing: 0,
        failures_before_critical: 0,
        deregister_after: None,
        options: crate::definition::CheckOptions::default(),
    }
}

fn tcp() -> CheckDefinition {
    check(Probe::Tcp {
        address: "127.0.0.1:1".to_owned(),
    })
}

fn at(seconds: u64) -> Time {
    Time::from_start(Duration::from_secs(seconds))
}

#[test]
fn results_count_when_there_are_enough_in_a_row() {
    // Each case lists the results in order, and the state after each.
    for (name, passing, critical, steps) in [
        (
            "every result takes effect",
            0,
            0,
            vec![(Passing, Passing), (Critical, Critical), (Warning, Warning)],
        ),
        (
            "the first result takes effect immediately",
            3,
            3,
            vec![(Passing, Passing)],
        ),
        (
            "so does a first failure",
            3,
            3,
            vec![(Critical, Critical), (Passing, Critical)],
        ),
        (
            "two in a row",
            2,
            2,
            vec![
                (Passing, Passing),
                (Critical, Passing),
                (Passing, Passing),
                (Critical, Passing),
                (Critical, Critical),
                (Passing, Critical),
                (Passing, Passing),
            ],
        ),
        (
            "a warning is not a failure",
            9,
            9,
            vec![(Passing, Passing), (Warning, Warning), (Passing, Passing)],
        ),
        (
            "a warning counts as a success",
            2,
            0,
            vec![
                (Critical, Critical),
                (Warning, Critical),
                (Passing, Passing),
            ],
        ),
    ] {
        let rules = CheckDefinition {
            success_before_passing: passing,
            failures_before_critical: critical,
            ..tcp()
        };
        let mut state = CheckState::new(&rules, Critical, false, at(0));
        for (step, (result, expected)) in steps.into_iter().enumerate() {
            let counts = state.probed(&rules, result, at(step as u64)).is_some();
            assert_eq!(
                (state.health, counts),
                (expected, expected == result),
                "{name}, step {step}"
            );
        }
    }
}

#[test]
fn failures_cause_a_warning_before_they_are_critical() {
    let mut rules = CheckDefinition {
        success_before_passing: 2,
        failures_before_critical: 4,
        ..tcp()
    };
    rules.options.failures_before_warning = Some(2);
    let mut state = CheckState::new(&rules, Passing, true, at(0));
    let steps = [
        (Critical, None),
        (Critical, Some(Warning)),
        (Passing, None),
        (Passing, Some(Passing)),
        (Critical, None),
        (Critical, Some(Warning)),
        (Critical, Some(Warning)),
        (Critical, Some(Critical)),
        (Passing, None),
        (Critical, Some(Critical)),
    ];
    for (step, (result, expected)) in steps.into_iter().enumerate() {
        assert_eq!(
            state.probed(&rules, result, at(step as u64)),
            expected,
            "step {step}"
        );
    }
}

#[test]
fn probes_that_cannot_run_become_failures_but_never_deregister() {
    let deregister_after = Some(Duration::from_secs(60));
    let rules = CheckDefinition {
        failures_before_critical: 2,
        deregister_after,
        ..tcp()
    };
    let mut state = CheckState::new(&rules, Passing, true, at(0));
    for _ in 0..2 {
        let outcomes = [1, 2, 3, 4].map(|second| state.not_run(&rules, at(second)));
        assert_eq!(
            outcomes,
            [
                NotRun::Retry,
                NotRun::Retry,
                NotRun::Failed(None),
                NotRun::Failed(Some(Critical))
            ]
        );
        assert_eq!(state.deadline(&rules), None);
        assert_eq!(state.probed(&rules, Passing, at(5)), Some(Passing));
    }
}

#[test]
fn a_ttl_expires_once_after_the_last_report() {
    let rules = check(Probe::Ttl(Duration::from_secs(10)));
    let mut state = CheckState::new(&rules, Critical, false, at(0));
    state.reported(&rules, Passing, at(5));
    assert_eq!(
        (state.poll(&rules, at(14)), state.deadline(&rules)),
        (None, Some(at(15)))
    );
    assert_eq!(
        (state.poll(&rules, at(15)), state.health),
        (Some(Due::Expired), Critical)
    );
    assert_eq!(
        (
            state.poll(&rules, at(99)),
            state.deadline(&rules),
            state.is_expired()
        ),
        (None, None, true)
    );
    state.reported(&rules, Warning, at(100));
    assert_eq!(
        (state.deadline(&rules), state.is_expired()),
        (Some(at(110)), false)
    );
}

#[test]
fn a_service_is_deregistered_after_at_least_a_minute() {
    for (after, expected) in [(1, 60), (60, 60), (90, 90)] {
        let rules = CheckDefinition {
            deregister_after: Some(Duration::from_secs(after)),
            ..tcp()
        };
        let mut state = CheckState::new(&rules, Critical, false, at(0));
        assert_eq!(
            state.deadline(&rules),
            None,
            "the check is not known to be critical yet"
        );
        state.probed(&rules, Critical, at(10));
        state.probed(&rules, Critical, at(20));
        assert_eq!(
            state.deadline(&rules),
            Some(at(10 + expected)),
            "after {after} s"
        );
        state.probed(&rules, Passing, at(30));
        assert_eq!(state.deadline(&rules), None);
        state.probed(&rules, Critical, at(40));
        assert_eq!(state.poll(&rules, at(39 + expected)), None);
        assert_eq!(state.poll(&rules, at(40 + expected)), Some(Due::Deregister));
        assert_eq!(
            state.poll(&rules, at(40 + expected)),
            None,
            "the deregistration is requested once"
        );
    }
    let of_the_node = CheckDefinition {
        service_id: None,
        deregister_after: Some(Duration::from_secs(1)),
        ..tcp()
    };
    assert_eq!(
        CheckState::new(&of_the_node, Critical, true, at(0)).deadline(&of_the_node),
        None
    );
}

#[test]
fn clients_get_a_full_ttl_after_the_process_was_paused() {
    let mut rules = check(Probe::Ttl(Duration::from_secs(10)));
    rules.deregister_after = Some(Duration::from_secs(60));
    let mut state = CheckState::new(&rules, Passing, true, at(0));
    state.resumed(&rules, Duration::from_secs(60), at(62));
    assert_eq!(
        (state.poll(&rules, at(71)), state.poll(&rules, at(72))),
        (None, Some(Due::Expired))
    );
    // Time during which the process was paused does not count toward how long the service was
    // critical.
    state.resumed(&rules, Duration::from_secs(600), at(700));
    assert_eq!(
        (state.poll(&rules, at(731)), state.poll(&rules, at(732))),
        (None, Some(Due::Deregister))
    );
}

fn health() -> impl Strategy<Value = Health> {
    prop_oneof![Just(Passing), Just(Warning), Just(Critical)]
}

proptest! {
    /// Compares with a simple model: the state flips only after the required number of consecutive
    /// opposite results.
    #[test]
    fn the_state_is_the_last_result_that_was_confirmed(
        results in proptest::collection::vec(health(), 1..40),
        passing in 0_u32..4,
        critical in 0_u32..4,
    ) {
        let rules =
            CheckDefinition { success_before_passing: passing, failures_before_critical: critical, ..tcp() };
        let mut state = CheckState::new(&rules, Critical, false, at(0));
        let mut expected = results[0];
        for (index, result) in results.iter().enumerate() {
            state.probed(&rules, *result, at(index as u64));
            let same_side = |health: &&Health| (**health == Critical) == (*result == Critical);
            let in_a_row = results[..=index].iter().rev().take_while(same_side).count() as u32;
            let wanted = if *result == Critical { critical } else { passing };
            if (expected == Critical) == (*result == Critical) || in_a_row >= wanted {
                expected = *result;
            }
            prop_assert_eq!(state.health, expected, "after {:?}", &results[..=index]);
        }
    }
}
