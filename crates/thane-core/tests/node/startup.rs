//! The start of a node, with [`Startup`] and with drivers that do not use it.

use std::time::Duration;

use thane_core::recording::{Header, Recorder, Replay};
use thane_core::{
    Answer, Capabilities, Config, Freshness, Input, Node, Seed, Startup, StartupError, Time, kv,
    operator, services, topics,
};

use crate::support::{Bench, addr_of, quiet};

const JOIN_TIMEOUT: Duration = Duration::from_secs(15);

fn config() -> Config {
    Config {
        topics: true,
        kv: true,
        services: true,
        abilities: Capabilities::CORE | Capabilities::layer(operator::NUMBER),
        ..quiet("a", addr_of(1))
    }
}

fn node() -> Node {
    Node::new(config(), Seed::from(1), Time::ZERO).unwrap()
}

fn freshness(node: &Node) -> Freshness {
    node.topics_view().freshness(Time::ZERO)
}

#[test]
fn a_replay_starts_like_the_recorded_node() {
    let mut file = Vec::new();
    let mut recorder = Recorder::new(&Header::new(config(), Seed::from(1), 0), &mut file);
    let mut startup = Startup::new(&config(), Time::ZERO, 1 << 40, [2; 32]);
    startup.join_timeout = Some(JOIN_TIMEOUT);
    let mut node = node();
    let mut restored = Vec::new();
    let started = startup.run(
        |layer, _| {
            restored.push(layer);
            Ok(Some(Vec::new()))
        },
        |input| {
            recorder.input(Time::ZERO, &input, &mut file);
            node.handle(Time::ZERO, input)
        },
    );
    assert_eq!(started, Ok(()));
    assert_eq!(
        restored,
        [
            topics::NUMBER,
            kv::NUMBER,
            services::NUMBER,
            kv::SYSTEM_NUMBER
        ]
    );
    while let Some(output) = node.poll_output() {
        recorder.output(&output);
    }
    recorder.settle(&mut file);

    let mut replay = Replay::new(&file).unwrap();
    while replay.step().unwrap().is_some() {}
    assert!(replay.checked() > 0);
    assert_eq!(freshness(replay.node()), Freshness::Loading);
}

#[test]
fn unreadable_rows_fail_the_start() {
    let mut node = node();
    let startup = Startup::new(&config(), Time::ZERO, 0, [2; 32]);
    let started = startup.run(
        |_, _| Err("bad sector".to_owned()),
        |input| node.handle(Time::ZERO, input),
    );
    assert_eq!(started, Err(StartupError::Layer("bad sector".to_owned())));
}

#[test]
fn an_input_of_a_later_release_is_rejected() {
    let input = Input::Layer {
        layer: 0,
        command: vec![127, 1].into(),
    };
    assert!(matches!(
        node().handle(Time::ZERO, input),
        Answer::Layer(Err(_))
    ));
}

#[test]
fn a_driver_with_its_own_start_sequence_loads_only_if_it_expects_a_cluster() {
    assert_eq!(freshness(&node()), Freshness::Current);

    let mut bench = Bench::new(config());
    let timeout_ms = thane_core::milliseconds(JOIN_TIMEOUT);
    bench
        .node
        .handle(bench.now, Input::ExpectJoin { timeout_ms });
    assert_eq!(freshness(&bench.node), Freshness::Loading);
    bench.run(2 * JOIN_TIMEOUT);
    assert_eq!(freshness(&bench.node), Freshness::Loading);
}
