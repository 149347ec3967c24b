//! From 64 members on, simulated nodes share what state exchanges say, which agents never do. So what holds for the one way must hold for
//! the other: the same seeds run both ways, under all checkers, and members must come to believe the same.
//!
//! `THANE_SIM_SEEDS` asks for more seeds, `THANE_SIM_BASE` for those of another number.

use thane_sim::Scenario;
use thane_sim::sweep::seeds;

/// Some more than 64, since members come and go.
const HOSTS: usize = 72;

fn number(name: &str) -> Option<u64> {
    let text: String = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is {text:?}, but it must be a number")))
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn members_believe_the_same_whether_or_not_they_share_their_lists() {
    let (base, count) = (number("THANE_SIM_BASE").unwrap_or(1), number("THANE_SIM_SEEDS").unwrap_or(2));
    for seed in seeds(base, count as usize) {
        let scenario: Scenario = Scenario::draw_for(seed, HOSTS);
        for shares in [true, false] {
            println!("seed {seed}, {HOSTS} hosts, shared lists: {shares}");
            let result = scenario.run_with(&|world| {
                if !shares {
                    world.share_nothing();
                }
            });
            // A run ends well when all members believe what is true, and no checker has objected.
            if let Err(failure) = result {
                panic!("with shared lists {shares}: {failure}");
            }
        }
    }
}
