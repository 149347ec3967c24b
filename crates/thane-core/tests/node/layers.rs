//! Layers: their inputs, their permitted actions, and the limits that the node enforces.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_core::layer::{Heard, Layer, LayerContext, Talk, limits};
use thane_core::recording::{End, Header, Recorder, Replay};
use thane_core::{
    Capabilities, CommandError, Config, Event, Input, Member, Node, Seed, StreamId, Time,
};
use thane_wire::gossip::{LayerMessage, Message};

use super::net::{Net, lan};
use super::support::{Bench, addr_of, encode, ms, quiet};

const NUMBER: u8 = 50;

/// A layer that executes the test's commands and reports its inputs.
#[derive(Debug, Default)]
struct Puppet {
    heard: BTreeSet<Vec<u8>>,
    /// The message for the next member.
    whisper: Option<Vec<u8>>,
}

impl Layer for Puppet {
    fn number(&self) -> u8 {
        NUMBER
    }

    fn on_message(
        &mut self,
        cx: &mut LayerContext<'_>,
        _from: SocketAddr,
        message: &[u8],
    ) -> Heard {
        if message == b"nonsense" {
            return Heard::Malformed;
        }
        if !self.heard.insert(message.to_vec()) {
            return Heard::Again;
        }
        cx.tell(&[b"heard ", message].concat());
        Heard::News
    }

    fn wants_piggyback(&self) -> bool {
        self.whisper.is_some()
    }

    fn piggyback(
        &mut self,
        cx: &mut LayerContext<'_>,
        to: &Member,
        _room: usize,
    ) -> Option<Vec<u8>> {
        cx.tell(format!("whispered to {}", to.name).as_bytes());
        self.whisper.take()
    }

    fn exchange(&mut self, cx: &mut LayerContext<'_>, heard: Option<&[u8]>) -> Option<Vec<u8>> {
        match heard {
            None => Some(b"1".to_vec()),
            Some(said) => {
                cx.tell(&[b"exchanged ", said].concat());
                (said.len() < 5).then(|| [said, b"1"].concat())
            }
        }
    }

    fn timer(&mut self, cx: &mut LayerContext<'_>, timer: u64) {
        cx.tell(
            format!(
                "timer {timer} at {}",
                cx.now().since(Time::ZERO).as_millis()
            )
            .as_bytes(),
        );
    }

    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        let command: &str = str::from_utf8(command).unwrap();
        let (verb, rest) = command.split_once(' ').unwrap_or((command, ""));
        let (to, what) = rest.split_once(' ').unwrap_or((rest, ""));
        let result = match verb {
            "spread" => cx.spread(rest.as_bytes()).map(|()| String::new()),
            "send" => cx.send(to, what.as_bytes()).map(|()| String::new()),
            "whisper" => {
                self.whisper = Some(rest.into());
                Ok(String::new())
            }
            "timer" => cx
                .set_timer(
                    to.parse().unwrap(),
                    Duration::from_millis(what.parse().unwrap()),
                )
                .map(|()| String::new()),
            "keep" => cx.keep(rest.as_bytes()).map(|record| record.to_string()),
            "open" => cx
                .open(to, what.as_bytes())
                .map(|stream| stream.0.to_string()),
            "say" => cx
                .answer(StreamId(to.parse().unwrap()), what.as_bytes())
                .map(|()| String::new()),
            "close" => {
                cx.close(StreamId(to.parse().unwrap()));
                Ok(String::new())
            }
            "members" => Ok(cx
                .members()
                .iter()
                .map(|member| member.name.to_string())
                .collect::<Vec<_>>()
                .join(" ")),
            _ => return Err("a puppet does not know this".to_owned()),
        };
        result
            .map(Bytes::from)
            .map_err(|refused| refused.to_string())
    }

    fn on_persisted(&mut self, cx: &mut LayerContext<'_>, record: u64, result: Result<(), String>) {
        cx.tell(format!("kept {record} {result:?}").as_bytes());
    }

    fn member_changed(&mut self, cx: &mut LayerContext<'_>, event: &Event) {
        if let Event::Joined(change) = event {
            cx.tell(format!("joined {}", change.member.name).as_bytes());
        }
    }

    fn on_stream(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, what: Talk<'_>) {
        let Talk::Said(said) = what else {
            return cx.tell(b"talk over");
        };
        cx.tell(&[b"said ", &said[..]].concat());
        if said.len() < 4 {
            cx.answer(stream, &[&said[..], b"!"].concat()).unwrap();
        } else {
            cx.close(stream);
        }
    }
}

fn with_puppet(config: Config, seed: u64) -> Bench {
    Bench::with_layers(config, seed, vec![Box::new(Puppet::default())])
}

/// A cluster of `count` members, in which the members at the indexes `puppets` run the layer.
fn cluster(count: usize, puppets: &[usize]) -> Net {
    let node = |at: usize| {
        let config = lan(at);
        let seed = at as u64;
        if puppets.contains(&at) {
            with_puppet(config, seed)
        } else {
            Bench::seeded(config, seed)
        }
    };
    let mut net = Net::of((0..count).map(node).collect()).all_join();
    net.run(ms(2000));
    for bench in &mut net.nodes {
        bench.told.clear();
    }
    net.packets.clear();
    net
}

fn command(bench: &mut Bench, now: Time, command: &str) -> Result<String, CommandError> {
    let answer = bench.node.command_layer(now, NUMBER, command.as_bytes());
    bench.collect();
    answer.map(|answer| String::from_utf8(answer.to_vec()).unwrap())
}

/// Returns the error with which a command is rejected.
fn refusal(bench: &mut Bench, what: &str) -> String {
    let now = bench.now;
    match command(bench, now, what) {
        Err(CommandError::Layer(text)) => text,
        other => panic!("{what:.40}: {other:?}"),
    }
}

#[test]
fn gossip_reaches_exactly_the_members_that_run_the_layer() {
    let puppets = [0, 3, 5, 8];
    let mut net = cluster(9, &puppets);
    let now = net.now;
    assert_eq!(
        command(&mut net.nodes[0], now, "members").unwrap(),
        "n0 n3 n5 n8"
    );
    command(&mut net.nodes[0], now, "spread tea").unwrap();
    net.run(ms(1000));
    for (at, node) in net.nodes.iter().enumerate() {
        // The sender also receives its own message from the other members.
        let expected: &[&str] = if puppets.contains(&at) {
            &["heard tea"]
        } else {
            &[]
        };
        let heard: Vec<&String> = node
            .told
            .iter()
            .filter(|line| line.starts_with("heard"))
            .collect();
        assert_eq!(heard, expected, "n{at}");
        assert_eq!(
            net.nodes[at].node.counters().messages_dropped,
            0,
            "n{at} received a message for a layer that it does not run"
        );
    }
}

#[test]
fn a_single_member_is_reached_by_packet_and_by_piggybacking() {
    let mut net = cluster(4, &[0, 1, 2]);
    let now = net.now;
    command(&mut net.nodes[0], now, "send n2 hello").unwrap();
    net.pump();
    assert_eq!(net.nodes[2].told, ["heard hello"]);
    command(&mut net.nodes[1], now, "whisper psst").unwrap();
    net.run(ms(1000));
    let whispered = &net.nodes[1].told;
    assert!(
        whispered
            .iter()
            .any(|told| told.starts_with("whispered to ")),
        "{whispered:?}"
    );
    assert!(
        [0, 2]
            .iter()
            .any(|at| net.nodes[*at].told.contains(&"heard psst".to_owned()))
    );
    let absent = refusal(&mut net.nodes[0], "send n3 hello");
    assert_eq!(absent, "no live member named \"n3\" runs this layer");
}

#[test]
fn a_conversation_has_as_many_messages_as_it_needs() {
    let mut net = cluster(3, &[0, 1]);
    let now = net.now;
    let stream = command(&mut net.nodes[0], now, "open n1 a").unwrap();
    net.pump();
    assert_eq!(net.nodes[1].told, ["said a", "said a!!", "talk over"]);
    assert_eq!(net.nodes[0].told, ["said a!", "said a!!!"]);
    assert_eq!(
        refusal(&mut net.nodes[0], &format!("say {stream} more")),
        "the stream is closed"
    );
}

#[test]
fn layers_exchange_state_until_one_side_has_no_reply() {
    let mut net = cluster(2, &[0, 1]);
    net.run(ms(60_000));
    let all: Vec<&String> = net.nodes.iter().flat_map(|bench| &bench.told).collect();
    for said in ["exchanged 1", "exchanged 11", "exchanged 11111"] {
        assert!(all.iter().any(|told| *told == said), "{said}: {all:?}");
    }
}

#[test]
fn a_record_is_written_before_the_layer_continues() {
    let mut bench = with_puppet(quiet("a", addr_of(1)), 1);
    let now = bench.now;
    for (what, number) in [("keep x", "0"), ("keep y", "1")] {
        assert_eq!(command(&mut bench, now, what).unwrap(), number);
    }
    assert_eq!(
        bench.keep,
        [
            (NUMBER, 0, Bytes::from_static(b"x")),
            (NUMBER, 1, Bytes::from_static(b"y"))
        ]
    );
    bench.told.clear();
    bench.node.handle_kept(now, NUMBER, 0, Ok(()));
    bench
        .node
        .handle_kept(now, NUMBER, 1, Err("the disk is full".into()));
    // No layer is waiting for these results.
    bench.node.handle_kept(now, NUMBER, 1, Ok(()));
    bench.node.handle_kept(now, 33, 0, Ok(()));
    bench.collect();
    assert_eq!(
        bench.told,
        ["kept 0 Ok(())", "kept 1 Err(\"the disk is full\")"]
    );
}

#[test]
fn no_layer_gets_more_than_its_share() {
    let mut net = cluster(2, &[0, 1]);
    let bench = &mut net.nodes[0];
    let now = bench.now;
    let large = "x".repeat(3000);
    assert!(
        refusal(bench, &format!("spread {large}"))
            .starts_with("the message has 3000 bytes, but the limit is")
    );
    for timer in 0..limits::TIMERS_MAX {
        command(bench, now, &format!("timer {timer} 5000")).unwrap();
    }
    command(bench, now, "timer 7 10").expect("resetting a timer does not count toward the limit");
    assert_eq!(
        refusal(bench, "timer 9999 10"),
        "too many timers: the limit is 1024"
    );
    for _ in 0..limits::KEEPING_MAX {
        command(bench, now, "keep x").unwrap();
    }
    assert_eq!(
        refusal(bench, "keep x"),
        "too many pending record writes: the limit is 1024"
    );
    for _ in 0..limits::TALKS_MAX {
        command(bench, now, "open n1 a").unwrap();
    }
    assert_eq!(
        refusal(bench, "open n1 a"),
        "too many conversations: the limit is 256"
    );
    for number in 0..limits::SPREADING_MAX + 100 {
        command(bench, now, &format!("spread {number}")).unwrap();
    }
    let held = |what| {
        bench
            .node
            .occupancy()
            .find(|size| size.what == what)
            .unwrap()
    };
    let spreading = held("messages of one layer");
    assert!(
        spreading.held <= spreading.limit && spreading.held > 0,
        "{spreading:?}"
    );
}

#[test]
fn malformed_layer_messages_are_counted_and_not_forwarded() {
    let mut bench = with_puppet(quiet("a", addr_of(1)), 1);
    let dropped = |bench: &Bench| bench.node.counters().messages_dropped;
    for (layer, message) in [
        (NUMBER, &b"nonsense"[..]),
        (33, b"hello"),
        (0, b""),
        (255, b"x"),
    ] {
        let before = dropped(&bench);
        bench.tell(&encode(&Message::Layer(LayerMessage { layer, message })));
        assert_eq!(dropped(&bench), before + 1, "{layer}");
    }
    assert_eq!(
        command(&mut bench, Time::ZERO, "dance"),
        Err(CommandError::Layer("a puppet does not know this".into()))
    );
    assert_eq!(
        bench.node.command_layer(Time::ZERO, 33, b""),
        Err(CommandError::NoLayer { number: 33 })
    );
}

#[derive(Debug)]
struct Numbered(u8);

impl Layer for Numbered {
    fn number(&self) -> u8 {
        self.0
    }
}

#[test]
fn each_layer_has_a_number_of_its_own() {
    for numbers in [&[31][..], &[64], &[255], &[40, 40]] {
        let layers = numbers
            .iter()
            .map(|number| Box::new(Numbered(*number)) as Box<dyn Layer>)
            .collect();
        let errors = Node::with_layers(quiet("a", addr_of(1)), Seed::from(1), Time::ZERO, layers)
            .unwrap_err();
        assert!(
            errors[0].to_string().contains("must be from 32 to 63"),
            "{numbers:?}: {errors:?}"
        );
    }
}

#[test]
fn a_recording_is_played_again_with_its_layers() {
    let puppets = || vec![Box::new(Puppet::default()) as Box<dyn Layer>];
    let header = Header::new(quiet("a", addr_of(1)), Seed::from(9), 0);
    let mut file = Vec::new();
    let mut recorder = Recorder::new(&header, &mut file);
    let mut node = Node::with_layers(header.config, header.seed, Time::ZERO, puppets()).unwrap();
    let order = |command: &'static [u8]| Input::Layer {
        layer: NUMBER,
        command: Bytes::from_static(command),
    };
    let inputs = [
        order(b"keep x"),
        order(b"timer 3 1500"),
        Input::Kept {
            layer: NUMBER,
            record: 0,
            result: Ok(()),
        },
        Input::Timeout,
    ];
    let mut told = 0;
    for (at, input) in (1..).zip(inputs) {
        let now = Time::ZERO + Duration::from_secs(at);
        recorder.input(now, &input, &mut file);
        node.handle(now, input);
        while let Some(output) = node.poll_output() {
            recorder.output(&output);
            told += u32::from(matches!(output, thane_core::Output::Told { .. }));
        }
    }
    recorder.settle(&mut file);
    recorder.end(End::Stopped, &mut file);
    assert_eq!(
        told, 3,
        "one message each for the join, the record and the timer"
    );
    let play = |layers| {
        let mut replay = Replay::with_layers(&file, layers).unwrap();
        while replay.step()?.is_some() {}
        Ok::<u64, thane_core::recording::ReplayError>(replay.checked())
    };
    assert!(play(puppets()).unwrap() >= 4);
    assert!(
        play(Vec::new()).is_err(),
        "without the layer, the replay diverges"
    );
}

#[test]
fn layers_exchange_nothing_with_a_member_whose_address_has_passed_to_another() {
    let often = |at: usize| {
        let config = Config {
            push_pull_interval: ms(300),
            ..lan(at)
        };
        with_puppet(config, at as u64)
    };
    let mut net = Net::of((0..2).map(often).collect()).all_join();
    let heir = |name: &str| Config::lan(name, addr_of(2));
    for (name, is_heard) in [("n1", true), ("heir", false)] {
        net.nodes[1] = with_puppet(heir(name), 9);
        net.nodes[0].told.clear();
        net.run(ms(900));
        let has_heard = net.nodes[1]
            .told
            .iter()
            .any(|line| line.starts_with("exchanged"));
        assert_eq!(has_heard, is_heard, "{name}: {:?}", net.nodes[1].told);
        assert_eq!(
            net.nodes[1].noticed("state_for_another"),
            !is_heard,
            "{name}"
        );
    }
}

#[test]
fn a_node_that_joined_only_serf_members_waits_for_no_layer_exchange() {
    let serf = Config {
        abilities: Capabilities::NONE,
        ..lan(0)
    };
    let mut net = Net::of(vec![
        Bench::seeded(serf, 1),
        with_puppet(lan(1), 2),
        with_puppet(lan(2), 3),
    ]);
    net.join(1, 0);
    net.run(ms(2000));
    assert!(net.nodes[1].node.has_joined());
    net.join(2, 0);
    assert!(
        net.run_until(ms(10_000), |net| net.nodes[2].node.has_joined()),
        "n1 has the layer too"
    );
    assert!(
        net.nodes[2]
            .told
            .iter()
            .any(|line| line.starts_with("exchanged")),
        "{:?}",
        net.nodes[2].told
    );
}
