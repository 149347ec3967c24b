//! `cargo xtask calibrate`: checks whether the simulator predicts the behavior of real agents on
//! this machine.
//!
//! A real cluster on loopback and a simulated cluster with the same size and settings run the same
//! scenario: user events are sent, and a few members at a time are killed or frozen, and then
//! restarted. The task compares the mean times until the first and the last member detect a
//! failure, and until half and all of the members have an event.

mod real;
mod simulated;

use crate::{Outcome, arguments::Arguments, process, swarm};
use anyhow::{Context as _, Result, ensure};
use std::{path::PathBuf, time::Duration};
use thane_sim::SimRng;

/// Maximum time to converge, or to detect a failure everywhere.
const PATIENCE: Duration = Duration::from_secs(120);
/// The pause between events.
const REST: Duration = Duration::from_secs(2);
/// Time for gossip about the joins to die down.
const SETTLE: Duration = Duration::from_secs(10);
/// The number of members that fail simultaneously. Detection time is random, so a good mean needs
/// many samples.
const KILLED_AT_ONCE: usize = 5;
/// Seconds by which gossip has finished. For one event in a few hundred, gossip misses a member,
/// which gets the event from a state exchange up to a minute later. Such outliers would dominate
/// the mean, so they are counted separately.
const GOSSIP_OVER: f64 = 5.0;
/// Simulated failures and events per real sample, so that the prediction is more precise than the
/// measurement.
const SIMULATED_FOR_EACH: usize = 10;

/// The scenario that both clusters run.
#[derive(Clone, Copy, Debug)]
struct Course {
    agents: usize,
    /// The number of rounds of each fault.
    rounds: usize,
    events: usize,
    seed: u64,
}

/// How a member fails.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Its connections close, so detection takes milliseconds, most of them CPU time.
    Kill,
    /// It stops responding, so detection depends on the protocol's timers.
    Freeze,
}

impl Fault {
    const ALL: [Self; 2] = [Self::Kill, Self::Freeze];
}

/// Seconds until the first and the last member detected each failure.
#[derive(Debug, Default)]
struct Detections {
    first: Vec<f64>,
    last: Vec<f64>,
}

/// Times in seconds, one per failure or event.
#[derive(Debug, Default)]
struct Measured {
    kills: Detections,
    freezes: Detections,
    event_at_half: Vec<f64>,
    event_at_all: Vec<f64>,
    /// The number of events that some member received only through a state exchange.
    missed_by_gossip: usize,
}

impl Measured {
    /// Records when half and when all of the members had an event, given each member's delay.
    fn spread(&mut self, mut spans: Vec<f64>) {
        spans.sort_unstable_by(f64::total_cmp);
        self.event_at_half.extend(spans.get(spans.len() / 2));
        match spans.last() {
            Some(last) if *last > GOSSIP_OVER => self.missed_by_gossip += 1,
            last => self.event_at_all.extend(last),
        }
    }

    /// Records the first and the last detection of a failure, given each member's delay.
    fn death(&mut self, fault: Fault, spans: &[f64]) {
        let Detections { first, last } = match fault {
            Fault::Kill => &mut self.kills,
            Fault::Freeze => &mut self.freezes,
        };
        first.extend(spans.iter().copied().min_by(f64::total_cmp));
        last.extend(spans.iter().copied().max_by(f64::total_cmp));
    }
}

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let agents: usize = arguments.value("--agents", 50)?;
    let kills: usize = arguments.value("--kills", 150)?;
    let events: usize = arguments.value("--events", 40)?;
    let within: f64 = arguments.value("--within", 15.0)?;
    let seed: u64 = arguments.value("--seed", u64::from(std::process::id()))?;
    let program = arguments.value("--program", String::new())?;
    let logs = arguments.value("--logs", PathBuf::new())?;
    arguments.finish()?;
    ensure!(
        kills > 0 && events > 0,
        "at least one kill and one event are required"
    );
    ensure!(
        agents >= 4 * KILLED_AT_ONCE,
        "{agents} agents are too few to kill {KILLED_AT_ONCE} at a time; use at least {}",
        4 * KILLED_AT_ONCE
    );
    let program = if program.is_empty() {
        swarm::build_release()?
    } else {
        process::find(&program).with_context(|| format!("cannot find the binary `{program}`"))?
    };
    println!("==> {agents} real agents; members are chosen with --seed {seed}");
    let course = Course {
        agents,
        rounds: kills.div_ceil(KILLED_AT_ONCE),
        events,
        seed,
    };
    let logs = (logs != PathBuf::new()).then_some(logs.as_path());
    let real = real::measure(&program, course, logs)?;
    let longer = Course {
        rounds: course.rounds * SIMULATED_FOR_EACH,
        events: events * SIMULATED_FOR_EACH,
        ..course
    };
    println!("==> {agents} simulated members, running {SIMULATED_FOR_EACH} times as long");
    let simulated = simulated::measure(longer)?;
    Ok(report(&real, &simulated, within))
}

/// Picks the next victims, and a random delay that can fall anywhere in the other members' probe
/// intervals.
fn next_victims(rng: &mut SimRng, agents: usize) -> (Vec<usize>, Duration) {
    let mut victims = Vec::new();
    while victims.len() < KILLED_AT_ONCE {
        let victim = rng.below(agents);
        if !victims.contains(&victim) {
            victims.push(victim);
        }
    }
    (victims, rng.span(REST, REST + Duration::from_secs(1)))
}

/// The simulator models timers and the network, but its members need no CPU time. Real agents that share
/// two cores take up to this much longer to handle the burst of packets and connections after a kill.
const PROCESSING_SECONDS: f64 = 0.1;

fn report(real: &Measured, simulated: &Measured, within: f64) -> Outcome {
    println!("==> mean times in seconds, with a margin of two standard errors");
    println!(
        "    {:40}{:>18}{:>18}{:>12}",
        "", "real", "simulated", "difference"
    );
    let rows = [
        (
            "the first member detects a kill",
            &real.kills.first,
            &simulated.kills.first,
        ),
        (
            "all members detect it",
            &real.kills.last,
            &simulated.kills.last,
        ),
        (
            "the first member detects a freeze",
            &real.freezes.first,
            &simulated.freezes.first,
        ),
        (
            "all members detect it",
            &real.freezes.last,
            &simulated.freezes.last,
        ),
        (
            "an event reaches half of the members",
            &real.event_at_half,
            &simulated.event_at_half,
        ),
        (
            "gossip brings it to all members",
            &real.event_at_all,
            &simulated.event_at_all,
        ),
    ];
    let mut held = true;
    for (what, real, simulated) in rows {
        let apart = (mean(simulated) / mean(real) - 1.0) * 100.0;
        let is_processing = (0.0..=PROCESSING_SECONDS).contains(&(mean(real) - mean(simulated)));
        held &= apart.abs() <= within || is_processing;
        println!(
            "    {what:40}{:>18}{:>18}{apart:>+10.1} %",
            summary(real),
            summary(simulated)
        );
    }
    let missed = |measured: &Measured| {
        format!(
            "{} of {}",
            measured.missed_by_gossip,
            measured.event_at_half.len()
        )
    };
    println!(
        "    {:40}{:>18}{:>18}",
        "events for which gossip missed a member",
        missed(real),
        missed(simulated)
    );
    println!(
        "==> {} (the tolerance is {within} %, or {PROCESSING_SECONDS} s of CPU time), based on {} failures \
         of each kind and {} events",
        if held { "held" } else { "DID NOT HOLD" },
        real.kills.last.len(),
        real.event_at_half.len()
    );
    Outcome::held_if(held)
}

fn summary(values: &[f64]) -> String {
    let mean = mean(values);
    let count = values.len() as f64;
    let squares: f64 = values.iter().map(|value| (value - mean).powi(2)).sum();
    format!(
        "{mean:.3} ± {:.3}",
        2.0 * (squares / count).sqrt() / count.sqrt()
    )
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_and_last_times_are_recorded_for_failures_and_events() {
        let mut measured = Measured::default();
        measured.spread(vec![0.3, 0.0, 0.1, 0.2]);
        measured.spread(vec![0.0, 0.1, 31.0]);
        measured.death(Fault::Kill, &[0.02, 0.01]);
        measured.death(Fault::Freeze, &[1.5, 1.2, 1.4]);
        assert_eq!(
            (measured.event_at_half, measured.event_at_all),
            (vec![0.2, 0.1], vec![0.3])
        );
        assert_eq!(measured.missed_by_gossip, 1);
        assert_eq!(
            (measured.kills.first, measured.kills.last),
            (vec![0.01], vec![0.02])
        );
        assert_eq!(
            (measured.freezes.first, measured.freezes.last),
            (vec![1.2], vec![1.5])
        );
        assert_eq!(summary(&[1.0, 3.0]), "2.000 ± 1.414");
    }
}
