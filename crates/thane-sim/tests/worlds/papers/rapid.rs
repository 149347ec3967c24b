//! The experiments of the Rapid paper.

use thane_core::Detector;
use thane_sim::papers::rapid::{Scenario, Until, bootstrap, removal};

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn exactly_the_crashed_members_are_removed() {
    for detector in [Detector::lifeguard(), Detector::thane(), Detector::steady()] {
        for scenario in [Scenario::Crash, Scenario::Vanish] {
            let removal = removal(scenario, detector, 40, 17, Until::TheEnd);
            assert!(removal.is_exact(), "{scenario:?}: {removal:?}");
            assert_eq!(
                (removal.stays, removal.returns),
                (1.0, 0),
                "{scenario:?}: {removal:?}"
            );
        }
    }
}

/// The paper's finding, for memberlist and for Rapid.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn only_the_steady_rules_remove_intermittently_responsive_members() {
    for scenario in [
        Scenario::FlipFlop,
        Scenario::LossIn,
        Scenario::LossOut,
        Scenario::LossBoth,
    ] {
        let steady = removal(scenario, Detector::steady(), 60, 1, Until::TheEnd);
        assert!(steady.is_exact(), "{scenario:?}: {steady:?}");
        assert!(steady.stays > 0.9, "{scenario:?}: {steady:?}");
        let serf = removal(scenario, Detector::lifeguard(), 60, 1, Until::TheEnd);
        assert!(serf.stays < 0.5, "{scenario:?}: {serf:?}");
    }
}

/// Gossip alone misses some members, but they must not wait up to two minutes for a periodic state
/// exchange. This takes 4 s.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_simultaneous_start_converges_quickly() {
    for seed in 1..=3 {
        let (took, _) = bootstrap(Detector::thane(), 200, seed);
        assert!(
            took.is_some_and(|seconds| seconds < 15.0),
            "seed {seed}: {took:?}"
        );
    }
}
