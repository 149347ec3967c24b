//! Topics on three members, some of whose packets are corrupted in transit.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane::topics::authority::{self, Question};
use thane_core::topics::command::{Cursor as Place, StartAt, TopicAnswer, TopicCommand};
use thane_core::topics::{self, settings::Words};
use thane_core::{Config, Node, Replay, Time};
use thane_sim::{HostId, ProcessId, Quality, Saboteur, World};

use crate::cursor::Cursor;

/// Maximum number of commands per run.
const STEPS_MAX: usize = 48;
/// The type byte and length of a packet's checksum header. Without the header, corruption is not
/// caught up front.
const CHECKSUM: (u8, usize) = (12, 5);
const NAMES: [&str; 4] = ["a", "b", "c c", ""];
const SETTINGS: [(&str, &str); 6] = [
    ("order", "causal"),
    ("order", "none"),
    ("keep", "2"),
    ("token", "none"),
    ("stop", "push-pull"),
    ("order", "new"),
];

/// Corrupts incoming packets as the input dictates.
#[derive(Debug)]
struct Damaging {
    bytes: Vec<u8>,
    at: usize,
}

impl Damaging {
    fn next(&mut self) -> usize {
        self.at += 1;
        self.bytes
            .get(self.at % self.bytes.len().max(1))
            .copied()
            .unwrap_or_default()
            .into()
    }
}

impl Saboteur for Damaging {
    fn hears(
        &mut self,
        _at: Time,
        _process: ProcessId,
        _from: SocketAddr,
        packet: &mut Bytes,
    ) -> bool {
        let what: usize = self.next();
        if !what.is_multiple_of(4) || packet.len() <= CHECKSUM.1 {
            return what % 16 != 1;
        }
        let mut changed: Vec<u8> = packet.to_vec();
        if changed[0] == CHECKSUM.0 {
            changed.drain(..CHECKSUM.1);
        }
        for _ in 0..=what / 64 {
            let at: usize = (self.next() * 256 + self.next()) % changed.len();
            changed[at] ^= self.next() as u8;
        }
        *packet = changed.into();
        true
    }
}

pub(crate) fn authority(data: &[u8]) {
    let bytes: Bytes = Bytes::copy_from_slice(data);
    if let Ok(question) = Question::decode(&bytes) {
        assert_eq!(Question::decode(&question.encode()), Ok(question));
    }
    if let Ok(answer) = authority::Answer::decode(data) {
        assert_eq!(authority::Answer::decode(&answer.encode()), Ok(answer));
    }
    thane_order::internal::try_bytes(&bytes);
}

pub(crate) fn topics(data: &[u8]) {
    let mut cursor: Cursor<'_> = Cursor(data);
    let mut world: World = World::new(1, Quality::good());
    let hosts: [HostId; 3] = ["a", "b", "c"].map(|name: &str| {
        let config: Config = Config::lan(name, world.next_addr());
        world.add_host(Config {
            topics: true,
            compression: false,
            ..config
        })
    });
    for host in hosts {
        world.start(host);
        world.command(host, |node: &mut Node, now: Time| {
            node.join(
                now,
                &[SocketAddr::from(([10, 0, 0, 1], 7946))],
                Replay::Ignore,
            )
        });
    }
    world.run_for(Duration::from_secs(1));
    for host in hosts {
        world.sabotage(
            host,
            Damaging {
                bytes: data.to_vec(),
                at: 0,
            },
        );
    }
    for _ in 0..STEPS_MAX {
        if cursor.is_over() {
            break;
        }
        let host: HostId = cursor.pick(&hosts);
        let command: Bytes = if cursor.byte() == 255 {
            Bytes::copy_from_slice(cursor.bytes())
        } else {
            command(&mut cursor).encode()
        };
        let answer = world.command(host, |node: &mut Node, now: Time| {
            node.command_layer(now, topics::NUMBER, &command)
        });
        if let Some(Ok(answer)) = answer {
            assert!(
                TopicAnswer::decode(&answer).is_ok(),
                "the result can be decoded"
            );
        }
        world.run_for(Duration::from_millis(u64::from(cursor.byte()) * 8));
    }
    world.run_for(Duration::from_secs(5));
}

fn command(cursor: &mut Cursor<'_>) -> TopicCommand {
    let name: String = cursor.pick(&NAMES).to_owned();
    match cursor.byte() % 8 {
        0 | 1 => {
            let settings: Words = (0..cursor.byte() % 3)
                .map(|_| cursor.pick(&SETTINGS))
                .map(|(name, value): (&str, &str)| (name.to_owned(), value.to_owned()))
                .collect();
            TopicCommand::Create { name, settings }
        }
        2 => TopicCommand::Delete { name },
        3 => TopicCommand::List,
        4 => {
            let from = match cursor.byte() % 4 {
                0 => StartAt::Now,
                1 => StartAt::Oldest,
                2 => StartAt::Fresh,
                _ => StartAt::Cursor(Place {
                    log: cursor.number() as u32,
                    position: cursor.number(),
                    time: cursor.number(),
                }),
            };
            TopicCommand::Read {
                topic: name,
                from,
                count: cursor.byte().into(),
                bytes: cursor.number() as u32,
            }
        }
        _ => {
            let payloads: Vec<Bytes> = (0..cursor.byte() % 5)
                .map(|_| Bytes::copy_from_slice(cursor.long_bytes()))
                .collect();
            TopicCommand::Publish {
                topic: name,
                time: cursor.number(),
                payloads,
            }
        }
    }
}
