//! The claims of the SWIM paper.

use thane_sim::papers::for_each;
use thane_sim::papers::swim::{
    FIRST_DETECTION, false_positive_expected, false_positives, first_detection, lossy_group,
    periods_expected,
};
use thane_sim::sweep::seeds;

/// Section 3.1: e/(e-1) periods in large groups, a little less in small ones, and no trend beyond.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_crash_is_first_found_when_the_analysis_says() {
    assert!((periods_expected(100_000) - FIRST_DETECTION).abs() < 1e-4);
    let seeds = seeds(1, 200);
    for size in [6, 28] {
        let found = for_each(&seeds, 2, |seed| first_detection(size, *seed), |_| {});
        let ours = found.iter().sum::<f64>() / found.len() as f64;
        let expected = periods_expected(size);
        // The standard deviation is about one period, so this is three standard errors.
        assert!(
            (ours - expected).abs() < 0.21,
            "{size} members: {ours} periods, expected {expected}"
        );
    }
}

/// Section 3.2, PM(F): the table's values, and what is measured at a packet delivery of 0.95.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn false_positives_are_as_many_as_the_formula_says() {
    for (delivery, relays, value) in [(0.95, 1, 2.86e-2), (0.95, 3, 9.84e-4), (0.99, 1, 1.24e-3)] {
        let ours = false_positive_expected(delivery, relays);
        assert!(
            (ours / value - 1.0).abs() < 0.01,
            "{delivery} {relays}: {ours}"
        );
    }
    let runs = for_each(
        &seeds(2, 2),
        2,
        |seed| false_positives(0.95, 1, *seed),
        |_| {},
    );
    let (all, failed) = runs
        .iter()
        .fold((0, 0), |sum, run| (sum.0 + run.0, sum.1 + run.1));
    let share = false_positive_expected(0.95, 1) / FIRST_DETECTION;
    let expected = share * all as f64;
    let deviation = (share * (1.0 - share) * all as f64).sqrt();
    assert!(all > 11_000);
    assert!(
        (failed as f64 - expected).abs() < 4.0 * deviation,
        "{failed} of {all} probes, expected {expected}"
    );
}

/// Figure 4: with infection-style dissemination and suspicion, 12 of 17 members stayed stable at
/// 10% loss.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_group_under_loss_stays_at_least_as_stable_as_published() {
    let runs = for_each(&seeds(3, 4), 2, |seed| lossy_group(0.1, 1, *seed), |_| {});
    for (stable, smallest) in runs {
        assert!(
            stable >= 12.0 && smallest >= 12.0,
            "{stable} stable, {smallest} in the smallest view"
        );
    }
}
