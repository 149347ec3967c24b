//! With 64 or more members, simulated nodes share the contents of state exchanges, which agents
//! never do. These tests run the same seeds with and without sharing, under all checkers. Members
//! must converge to the same views either way.
//!
//! Set `THANE_SIM_SEEDS` to run more seeds, and `THANE_SIM_BASE` to derive them from a different
//! number.

use thane_sim::Scenario;
use thane_sim::sweep::seeds;

/// Slightly more than 64, so that sharing stays on while members come and go.
const HOSTS: usize = 72;

fn number(name: &str) -> Option<u64> {
    let text: String = std::env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name} is {text:?}, but it must be a number")),
    )
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn members_believe_the_same_whether_or_not_they_share_their_lists() {
    let base = number("THANE_SIM_BASE").unwrap_or(1);
    let count = number("THANE_SIM_SEEDS").unwrap_or(2);
    for seed in seeds(base, count as usize) {
        let scenario: Scenario = Scenario::draw_for(seed, HOSTS);
        for shares in [true, false] {
            println!("seed {seed}, {HOSTS} hosts, shared lists: {shares}");
            let result = scenario.run_with(&|world| {
                if !shares {
                    world.share_nothing();
                }
            });
            // A run passes if all views converge to the true state and no checker fails.
            if let Err(failure) = result {
                panic!("with shared lists {shares}: {failure}");
            }
        }
    }
}
