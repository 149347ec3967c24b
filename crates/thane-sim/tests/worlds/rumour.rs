//! Compares the gossip stop rules with their reference figures.

use thane_core::topics::stop::{Rule, named};
use thane_sim::Estimate;
use thane_sim::rumour::{Cluster, Figures, Run, SERF, measure, spread};
use thane_sim::sweep::seeds;

/// Runs per rule, both here and in the reference.
const RUNS: usize = 300;
const MEMBERS: usize = 1000;

fn measured(name: &str, loss: f64) -> Figures {
    let rule: &dyn Rule = named(name).unwrap_or(SERF);
    let figures: Figures = measure(
        rule,
        &Cluster {
            members: MEMBERS,
            loss,
        },
        &seeds(1, RUNS),
        2,
        |_done| {},
    );
    assert_eq!(figures.rule, name);
    figures
}

/// Each row has the percentage that gossip misses, its standard error, and the copies sent per
/// member.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn coverage_and_cost_match_the_reference_figures() {
    for (name, loss, missed, missed_error, copies) in [
        ("serf", 0.0, 0.0, 0.0, 18.0),
        ("saturation", 0.0, 0.0003, 0.0003, 11.5),
        ("hops", 0.0, 6.0, 0.05, 2.9),
        ("decay", 0.0, 0.0, 0.0, 11.7),
        ("push-pull", 0.0, 0.0, 0.0, 1.0),
        ("serf", 0.25, 0.0, 0.0, 18.0),
        ("saturation", 0.25, 0.002, 0.0008, 13.8),
        ("hops", 0.25, 20.0, 0.7, 2.5),
        // In one run, all first packets of the sender were lost.
        ("decay", 0.25, 0.4, 0.33, 11.7),
        ("push-pull", 0.25, 0.05, 0.004, 1.33),
    ] {
        let figures: Figures = measured(name, loss);
        // The error is at least one member across all runs.
        let one_member: f64 = 1.0 / (MEMBERS * RUNS) as f64;
        let error: f64 = figures
            .missed
            .error
            .max(one_member)
            .hypot(missed_error / 100.0);
        let ours: Estimate = Estimate {
            error,
            ..figures.missed
        };
        assert!(
            ours.agrees_with(missed / 100.0, 0.0),
            "{name}, loss {loss}: missed {ours:?}, reference {missed} %"
        );
        let ours: Estimate = figures.copies;
        assert!(
            ours.agrees_with(copies, 0.05),
            "{name}, loss {loss}: copies {ours:?}, reference {copies}"
        );
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_message_is_asked_for_again_when_it_was_lost() {
    assert!(measured("push-pull", 0.0).requests.agrees_with(1.0, 0.05));
    assert!(measured("push-pull", 0.25).requests.agrees_with(1.8, 0.05));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn anti_entropy_reaches_the_remaining_members() {
    for (name, loss, at_least, at_most) in [
        ("saturation", 0.0, 0, 5),
        ("hops", 0.0, 1, 5),
        ("hops", 0.25, 2, 18),
        ("anti-entropy", 0.0, 5, 10),
        ("anti-entropy", 0.25, 8, 20),
    ] {
        let figures: Figures = measured(name, loss);
        let (Some(min), Some(max)) = (figures.periods_min, figures.periods_max) else {
            panic!("{name}, loss {loss}: anti-entropy never finished");
        };
        assert!(
            at_least <= min && max <= at_most,
            "{name}, loss {loss}: {min} to {max} periods"
        );
        println!("{name}, loss {loss}: {min} to {max} periods");
    }
}

#[test]
fn small_clusters_and_dead_networks_come_to_an_end() {
    for name in [
        "serf",
        "saturation",
        "hops",
        "decay",
        "push-pull",
        "anti-entropy",
    ] {
        let rule: &dyn Rule = named(name).unwrap_or(SERF);
        let of = |members: usize, loss: f64| spread(rule, &Cluster { members, loss }, 7);
        assert_eq!(
            (of(0, 0.0).missed, of(1, 0.0).missed, of(1, 0.0).periods),
            (0, 0, Some(0)),
            "{name}"
        );
        assert!(of(2, 0.0).periods.is_some(), "{name}");
        let dead: Run = of(3, 1.0);
        assert_eq!((dead.missed, dead.periods), (2, None), "{name}");
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let cluster: Cluster = Cluster {
        members: 100,
        loss: 0.1,
    };
    assert_eq!(spread(SERF, &cluster, 3), spread(SERF, &cluster, 3));
    assert_ne!(spread(SERF, &cluster, 3), spread(SERF, &cluster, 4));
}
