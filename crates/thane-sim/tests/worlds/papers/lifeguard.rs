//! The results of the Lifeguard paper.

use std::time::Duration;

use thane_sim::papers::Options;
use thane_sim::papers::lifeguard::{BY_MEMBERS, Collected, Fault, Grid, REPEATS, ROWS, collect};

/// The sampled Interval cells for this many anomalous members that account for nearly all false
/// positives.
fn cells(members: usize) -> Vec<(Fault, u32)> {
    let ms = Duration::from_millis;
    let mut cells = Vec::new();
    for (block, between, weight) in [
        (2048, 1, 1),
        (8192, 1, 1),
        (8192, 4, 1),
        (16_384, 1, 1),
        (16_384, 4, 1),
        (16_384, 64, 3),
        (32_768, 4, 2),
        (32_768, 64, 3),
    ] {
        cells.push((
            Fault {
                members,
                block: ms(block),
                between: Some(ms(between)),
            },
            weight,
        ));
    }
    cells
}

/// Estimates the false positives in all 48 Interval cells. The cells that were not run have almost
/// none.
fn in_all_cells(it: &Collected) -> f64 {
    it.interval
        .iter()
        .map(|run| f64::from(run.weight) * run.outcome.false_positives as f64)
        .sum()
}

/// Section 5, Table V and Figure 2. Unless the plain rules match the paper, no other result can be
/// trusted.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn swim_and_lifeguard_come_out_as_published_and_our_rules_accuse_nobody_falsely() {
    let options = Options {
        repeats: 1,
        full: false,
        threads: 2,
        base: 1,
    };
    let block = Duration::from_millis(16_384);
    let threshold = vec![Fault {
        members: 32,
        block,
        between: None,
    }];
    let grid = Grid {
        interval: cells(8),
        threshold,
    };
    let collected = collect(&[ROWS[0], ROWS[4]], &grid, &options, &|_, _| {});
    let swim = &collected[0];
    let lifeguard = &collected[1];
    for (name, it, published) in [("SWIM", swim, 12.44), ("Lifeguard", lifeguard, 12.45)] {
        let median = it.first(0.5).unwrap();
        assert!(
            (published - 0.5..published + 0.5).contains(&median),
            "{name}: median first detection {median} s"
        );
    }
    let (_, all_swim, all_lifeguard) = BY_MEMBERS[2];
    let expected = all_swim / REPEATS as f64;
    let ours = in_all_cells(swim);
    assert!(
        (expected / 1.5..expected * 1.5).contains(&ours),
        "SWIM: {ours} false positives, published {expected}"
    );
    let share = in_all_cells(lifeguard) / ours;
    assert!(
        share < 0.05,
        "Lifeguard: {share} of SWIM's false positives, published {}",
        all_lifeguard / all_swim
    );

    let grid = Grid {
        interval: cells(32).split_off(4),
        ..grid
    };
    let collected = collect(&[ROWS[5], ROWS[6]], &grid, &options, &|_, _| {});
    // The kernels of stalled members still respond, so `eager` has no reason to fail them any
    // sooner.
    for (name, it) in [("Thane", &collected[0]), ("eager", &collected[1])] {
        assert!(
            in_all_cells(it) < 0.5,
            "{name}: {} false positives",
            in_all_cells(it)
        );
        let first = it.first(0.5).unwrap();
        let last = it.first(1.0).unwrap();
        assert!(
            (11.5..13.0).contains(&first) && last < 20.0,
            "{name}: first detection {first} s, at most {last} s"
        );
        // Occasionally a member misses the update and gets it in the next state exchange, which
        // happens every 90 s with 128 members.
        let most = it.back(0.9).unwrap();
        let last = it.back(1.0).unwrap();
        assert!(
            most < 1.0 && last < 180.0,
            "{name}: 90% of the members were back after {most} s, and the last after {last} s"
        );
    }
}
