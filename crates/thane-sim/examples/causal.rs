//! Measures the cost of causal order. `causal MEMBERS RATE` has random members publish `RATE`
//! messages per second, and reports how many dependencies each message lists and how long messages
//! wait for their dependencies.
#![allow(clippy::print_stdout, reason = "this example prints its measurements")]

use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use thane_core::topics::command::{TopicAnswer, TopicCommand};
use thane_core::topics::settings::Words;
use thane_core::{Config, Measure, Measurement, Node};
use thane_sim::{HostId, Latency, Quality, SimRng, World};

const TOPIC: &str = "causal";
/// The durations of the warm-up and of the measurement, in seconds.
const SPANS: [u64; 2] = [10, 30];
/// The range of one-way latency within a data center.
const ONE_WAY: [Duration; 2] = [Duration::from_micros(200), Duration::from_millis(1)];

fn main() -> ExitCode {
    let numbers: Vec<usize> = std::env::args()
        .skip(1)
        .filter_map(|text: String| text.parse().ok())
        .collect();
    let [members, rate] = numbers[..] else {
        eprintln!("usage: causal MEMBERS MESSAGES-PER-SECOND");
        return ExitCode::from(2);
    };
    let latency: Latency = Latency::Uniform {
        from: ONE_WAY[0],
        to: ONE_WAY[1],
    };
    let mut world: World = World::new(
        1,
        Quality {
            latency,
            ..Quality::good()
        },
    );
    let hosts: Vec<HostId> = (0..members)
        .map(|number: usize| {
            let config: Config = Config::lan(format!("node-{number}"), world.next_addr());
            world.add_host(Config {
                topics: true,
                compression: false,
                ..config
            })
        })
        .collect();
    world.start_as_cluster(&hosts);
    let settings: Words = [("order".to_owned(), "causal".to_owned())].into();
    ask(
        &mut world,
        hosts[0],
        TopicCommand::Create {
            name: TOPIC.to_owned(),
            settings,
        },
    );
    world.run_for(Duration::from_secs(20));
    let mut rng: SimRng = SimRng::new(1, "publishers", 0);
    let mut measured: Vec<Measurement> = Vec::new();
    for span in SPANS {
        // Discard earlier measurements.
        measured = take(&mut world, &hosts);
        measured.clear();
        for number in 0..span as usize * rate {
            let time: u64 = world.now().since_start().as_millis() as u64;
            let payloads: Vec<Bytes> = vec![format!("{number}").into()];
            let publish = TopicCommand::Publish {
                topic: TOPIC.to_owned(),
                time,
                payloads,
            };
            ask(&mut world, hosts[rng.below(members)], publish);
            world.run_for(Duration::from_secs(1) / rate as u32);
            if number % rate == 0 {
                measured.extend(take(&mut world, &hosts));
            }
        }
    }
    let of = |wanted: Measure| {
        let mut values: Vec<f64> = measured
            .iter()
            .filter(|sample| sample.measure == wanted)
            .map(|it| it.value)
            .collect();
        values.sort_by(f64::total_cmp);
        values
    };
    let names: Vec<f64> = of(Measure::TopicFollows);
    let waits: Vec<f64> = of(Measure::TopicWait);
    let taken: f64 = names.len() as f64 * members as f64;
    let at = |values: &[f64], share: f64| {
        values
            .get((values.len() as f64 * share) as usize)
            .or(values.last())
            .copied()
            .unwrap_or_default()
    };
    println!("{members} members, {rate} messages per second");
    println!(
        "dependencies per message: mean {:.1}, p99 {:.0}, max {:.0}",
        names.iter().sum::<f64>() / names.len().max(1) as f64,
        at(&names, 0.99),
        at(&names, 1.0)
    );
    println!(
        "{:.1} % of all messages waited for a dependency: median {:.1} ms, p99 {:.1} ms; a round \
         trip takes {:.1} ms",
        100.0 * waits.len() as f64 / taken,
        at(&waits, 0.5) * 1e3,
        at(&waits, 0.99) * 1e3,
        (ONE_WAY[0] + ONE_WAY[1]).as_secs_f64() * 1e3
    );
    ExitCode::SUCCESS
}

fn ask(world: &mut World, host: HostId, command: TopicCommand) {
    let answer = world.command(host, |node: &mut Node, now| {
        node.command_topics(now, command)
    });
    assert!(
        matches!(
            answer,
            Some(Ok(TopicAnswer::Done | TopicAnswer::Published { .. }))
        ),
        "{answer:?}"
    );
}

fn take(world: &mut World, hosts: &[HostId]) -> Vec<Measurement> {
    let take = |host: &HostId| world.command(*host, |node: &mut Node, _| node.take_measurements());
    hosts
        .iter()
        .filter_map(take)
        .flat_map(|measured| measured.kept)
        .collect()
}
