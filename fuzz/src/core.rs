//! Feeds a whole node arbitrary inputs in any order. After each input, its invariants must hold and
//! it must make progress.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_core::layer::Layer;
use thane_core::recording::{End, Header, Recorder, Replay};
use thane_core::{
    Answer, Config, Detector, Entropy, Event, Input, Key, KeyCommand, Keyring, Node, Output, Prune,
    QueryEnd, QueryId, QueryParams, QueryToken, Replay as History, Seed, StreamFailure, StreamId,
    Time,
};
use thane_wire::exchange::{Body, Digest, MemberDigest, Turn};
use thane_wire::gossip::{
    self, Ack, Alive, Dead, Finding, Heartbeat, IndirectPing, LayerMessage, Message, Nack,
    NodeState, NodeStateKind, Ping, Report, ShortAck, ShortPing, Suspect,
};
use thane_wire::packet::{Checksum, Codec, CodecConfig};
use thane_wire::serf::{
    Join, Leave, PushPullState, Query, QueryResponse, Relay, SerfMessage, UserEvent, UserEvents,
};
use thane_wire::stream::{self, PushPull, Role, StreamDecoder, StreamMessage};

use crate::cursor::Cursor;
use crate::layer::{LAYER, Obeying};

/// Maximum number of inputs per run.
const STEPS_MAX: usize = 160;
/// Maximum number of outputs per input. More would be excessive in such a small cluster.
const OUTPUTS_MAX: usize = 20_000;
/// Maximum number of consecutive requests for an immediate wake-up.
const WOKEN_AT_ONCE_MAX: usize = 3;
/// A small set of names, so that they recur often. It includes the node's own name.
const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", ""];
const VERSIONS: [u8; 6] = [1, 5, 2, 2, 5, 5];
/// A version vector that advertises all Thane capabilities and the test layer.
const ABLE: [u8; 12] = [1, 5, 2, 2, 5, 5, 0x83, 0, 1, 0, 0, 1];

pub(crate) fn node(data: &[u8]) {
    let mut cursor = Cursor(data);
    let config = config(&mut cursor);
    let mut run = Run::new(config);
    for _ in 0..STEPS_MAX {
        if cursor.is_over() {
            break;
        }
        run.step(&mut cursor);
    }
    run.finish();
}

fn config(cursor: &mut Cursor<'_>) -> Config {
    let how = cursor.byte();
    let mut config = Config::local("a", addr(0));
    config.keyring = if how & 1 != 0 {
        Keyring::new([key(1), key(2)])
    } else {
        Keyring::default()
    };
    config.persist_keyring = how & 2 != 0;
    config.detector = if how & 4 != 0 {
        Detector::swim()
    } else {
        Detector::steady()
    };
    config.coordinates = how & 8 == 0;
    config.protocol = if how & 16 != 0 { 2 } else { 5 };
    config.compression = how & 32 != 0;
    config.label = if how & 64 != 0 {
        "l".to_owned()
    } else {
        String::new()
    };
    config.push_pull_interval = Duration::from_secs(u64::from(how & 128 != 0));
    config.event_buffer_size = 8;
    config.topics = true;
    config.query_buffer_size = 8;
    config.max_queue_depth = 64;
    config.reconnect_timeout = Duration::from_secs(60);
    config.tombstone_timeout = Duration::from_secs(60);
    config
}

fn key(byte: u8) -> Key {
    Key::new(&[byte; 16]).expect("16 bytes are a valid key")
}

fn addr(number: u8) -> SocketAddr {
    match number {
        250 => SocketAddr::from(([0xfd00_u16, 0, 0, 0, 0, 0, 0, 1], 7946)),
        251 => SocketAddr::from(([0, 0, 0, 0, 0, 0xffff, 0x7f00, 2], 7946)),
        _ => SocketAddr::from(([127, 0, 0, number % 8 + 1], 7946)),
    }
}

/// A node and the state of its environment.
struct Run {
    node: Node,
    codec: Codec,
    now: Time,
    /// The last entropy given to the node.
    entropy: u128,
    recorder: Recorder,
    recorded: Vec<u8>,
    /// The node's outstanding requests, newest last.
    streams: VecDeque<StreamId>,
    pings: VecDeque<(SocketAddr, u32)>,
    asked: VecDeque<QueryToken>,
    asking: VecDeque<QueryId>,
    persisting: VecDeque<u64>,
    keeping: VecDeque<u64>,
}

/// The number of outstanding requests that are remembered for each kind.
const REMEMBERED: usize = 8;

fn layers() -> Vec<Box<dyn Layer>> {
    vec![Box::new(Obeying::default())]
}

fn remember<T>(list: &mut VecDeque<T>, item: T) {
    if list.len() == REMEMBERED {
        list.pop_front();
    }
    list.push_back(item);
}

fn recall<T: Copy>(list: &VecDeque<T>, cursor: &mut Cursor<'_>) -> Option<T> {
    let at = usize::from(cursor.byte()) % list.len().max(1);
    list.iter().rev().nth(at).copied()
}

impl Run {
    fn new(config: Config) -> Self {
        let codec = Codec::new(CodecConfig {
            label: config.label.clone(),
            keyring: config.keyring.clone(),
            verify_incoming: true,
            verify_outgoing: true,
            compression: false,
            padded_envelopes: false,
            skip_inbound_label_check: false,
        });
        let mut recorded = Vec::new();
        let header = Header::new(config.clone(), Seed::from(1), 0);
        let mut run = Self {
            node: Node::with_layers(config, Seed::from(1), Time::ZERO, layers())
                .expect("these settings are accepted"),
            codec: codec.expect("the label is short"),
            now: Time::ZERO,
            entropy: 0,
            recorder: Recorder::new(&header, &mut recorded),
            recorded,
            streams: VecDeque::new(),
            pings: VecDeque::new(),
            asked: VecDeque::new(),
            asking: VecDeque::new(),
            persisting: VecDeque::new(),
            keeping: VecDeque::new(),
        };
        run.drain();
        run
    }

    fn tell(&mut self, input: Input) {
        if self.node.wants_entropy(&input) {
            self.entropy += 1;
            let entropy = Input::Entropy(Entropy(self.entropy.to_le_bytes()));
            self.recorder.input(self.now, &entropy, &mut self.recorded);
            self.node.handle(self.now, entropy);
        }
        self.recorder.input(self.now, &input, &mut self.recorded);
        match self.node.handle(self.now, input) {
            Answer::Query(Ok(id)) => remember(&mut self.asking, id),
            Answer::Stream(Some(stream)) => remember(&mut self.streams, stream),
            _ => {}
        }
        self.drain();
        self.node.check_invariants();
    }

    /// Drains the node's outputs, and remembers those that can be responded to.
    fn drain(&mut self) {
        let mut count = 0;
        while let Some(output) = self.node.poll_output() {
            self.recorder.output(&output);
            count += 1;
            assert!(
                count <= OUTPUTS_MAX,
                "one input produced at least {count} outputs"
            );
            match output {
                Output::Send { to, packet } => self.sent(to, packet),
                Output::Dial { stream, .. } => remember(&mut self.streams, stream),
                Output::Event(Event::Query(query)) => remember(&mut self.asked, query.token),
                Output::PersistKeyring { token, .. } => remember(&mut self.persisting, token),
                Output::Keep { record, .. } => remember(&mut self.keeping, record),
                _ => {}
            }
        }
    }

    fn sent(&mut self, to: SocketAddr, packet: Vec<u8>) {
        // If the keys have changed, we cannot decrypt the packet, just like a real peer.
        let Ok(opened) = self.codec.open_packet(packet.into()) else {
            return;
        };
        for message in &opened.messages {
            if let Ok(Message::Ping(ping)) = Message::decode(message) {
                remember(&mut self.pings, (to, ping.seq));
            }
        }
    }

    fn step(&mut self, cursor: &mut Cursor<'_>) {
        match cursor.byte() % 16 {
            0 => self.wait(cursor),
            1..=3 => self.wake(cursor),
            4 => {
                let input = Input::Packet {
                    from: addr(cursor.byte()),
                    packet: bytes(cursor.long_bytes()),
                };
                self.tell(input);
            }
            5..=8 => self.packet(cursor),
            9 => self.ack(cursor),
            10..=11 => self.stream(cursor),
            12..=13 => self.command(cursor),
            14 => self.query(cursor),
            _ => self.trouble(cursor),
        }
    }

    /// Advances time, ignoring the node's deadlines.
    fn wait(&mut self, cursor: &mut Cursor<'_>) {
        let spans = [1, 50, 200, 1_000, 10_000, 61_000, 3_600_000, 90_000_000];
        self.now += Duration::from_millis(cursor.pick(&spans));
        self.tell(Input::Timeout);
    }

    /// Wakes the node at its deadline, one or more times.
    fn wake(&mut self, cursor: &mut Cursor<'_>) {
        for _ in 0..=cursor.byte() % 16 {
            let due = self.node.poll_timeout();
            if due == Time::NEVER {
                return;
            }
            self.now = self.now.max(due);
            // A timer may schedule more work for the same instant, such as a gossip round for a new
            // update.
            for _ in 0..WOKEN_AT_ONCE_MAX {
                self.tell(Input::Timeout);
                if self.node.poll_timeout() > self.now {
                    break;
                }
            }
            assert!(
                self.node.poll_timeout() > self.now,
                "the node keeps requesting a wake-up in the past"
            );
        }
    }

    /// Delivers a packet with a few messages.
    fn packet(&mut self, cursor: &mut Cursor<'_>) {
        let from = addr(cursor.byte());
        let mut messages = Vec::new();
        for _ in 0..=cursor.byte() % 4 {
            messages.push(message(cursor));
        }
        self.send(from, &messages, cursor);
    }

    fn send(&mut self, from: SocketAddr, messages: &[Vec<u8>], cursor: &mut Cursor<'_>) {
        let checksum = if cursor.flag() {
            Checksum::Add
        } else {
            Checksum::Omit
        };
        let packet = self.codec.seal_packet(messages, checksum, [0; 12]);
        self.tell(Input::Packet {
            from,
            packet: packet.into(),
        });
    }

    /// Responds to a ping that the node sent.
    fn ack(&mut self, cursor: &mut Cursor<'_>) {
        let Some((to, seq)) = recall(&self.pings, cursor) else {
            return;
        };
        let from = if cursor.byte() == 7 {
            addr(cursor.byte())
        } else {
            to
        };
        let mut message = Vec::new();
        if cursor.byte() % 8 == 7 {
            Message::Nack(Nack { seq }).encode(&mut message);
        } else {
            Message::Ack(Ack {
                seq,
                payload: Some(cursor.bytes()),
            })
            .encode(&mut message);
        }
        self.send(from, &[message], cursor);
    }

    fn stream(&mut self, cursor: &mut Cursor<'_>) {
        let what = cursor.byte() % 8;
        if what == 0 {
            return self.tell(Input::StreamAccepted {
                from: addr(cursor.byte()),
            });
        }
        let Some(stream) = recall(&self.streams, cursor) else {
            return;
        };
        let input = match what {
            1 => Input::StreamConnected { stream },
            2 => Input::StreamEnded { stream },
            3 => {
                let text = "as it happens".to_owned();
                let failure = match cursor.byte() % 3 {
                    0 => StreamFailure::Refused(text),
                    1 => StreamFailure::TimedOut(text),
                    _ => StreamFailure::Other(text),
                };
                Input::StreamFailed { stream, failure }
            }
            4 => Input::StreamData {
                stream,
                bytes: bytes(cursor.long_bytes()),
            },
            _ => {
                let mut message = Vec::new();
                match cursor.byte() % 4 {
                    0 => stream::encode_talk(
                        cursor.pick(&[0, 0, LAYER, 33]),
                        cursor.long_bytes(),
                        &mut message,
                    ),
                    1 => stream::encode_talk(0, &turn(cursor), &mut message),
                    _ => exchange(cursor, &mut message),
                }
                // The node may have dialed or accepted. The peer writes a label only if it dialed.
                let role = if cursor.flag() {
                    Role::Dialer
                } else {
                    Role::Acceptor
                };
                let sealed = self.codec.seal_stream(role, &message, [0; 12]);
                Input::StreamData {
                    stream,
                    bytes: sealed.into(),
                }
            }
        };
        self.tell(input);
    }

    fn command(&mut self, cursor: &mut Cursor<'_>) {
        let input = match cursor.byte() % 10 {
            0 => {
                let replay = if cursor.flag() {
                    History::Old
                } else {
                    History::Ignore
                };
                let addrs = (0..cursor.byte() % 12)
                    .map(|_| addr(cursor.byte()))
                    .collect();
                Input::Join { addrs, replay }
            }
            1 if cursor.byte().is_multiple_of(4) => Input::Leave,
            1 | 2 => {
                let prune = if cursor.flag() {
                    Prune::Erase
                } else {
                    Prune::Keep
                };
                Input::ForceLeave {
                    name: cursor.pick(&NAMES).to_owned(),
                    prune,
                }
            }
            3 => Input::UserEvent {
                name: cursor.text().to_owned(),
                payload: bytes(cursor.long_bytes()),
                coalesce: cursor.flag(),
            },
            4 => {
                let tags = (0..cursor.byte() % 4).map(|_| {
                    (
                        cursor.pick(&["role", "dc", ""]).to_owned(),
                        cursor.text().to_owned(),
                    )
                });
                Input::SetTags(tags.collect())
            }
            5 => {
                let command = match cursor.byte() % 4 {
                    0 => KeyCommand::Install(key(cursor.byte() % 4)),
                    1 => KeyCommand::Use(key(cursor.byte() % 4)),
                    2 => KeyCommand::Remove(key(cursor.byte() % 4)),
                    _ => KeyCommand::List,
                };
                Input::Keys {
                    command,
                    relay_factor: cursor.byte(),
                }
            }
            6 => {
                let Some(query) = recall(&self.asked, cursor) else {
                    return;
                };
                Input::Respond {
                    query,
                    payload: bytes(cursor.long_bytes()),
                }
            }
            7 => {
                let Some(query) = recall(&self.asking, cursor) else {
                    return;
                };
                Input::CancelQuery(query)
            }
            8 => Input::Layer {
                layer: cursor.pick(&[LAYER, 33]),
                command: bytes(cursor.bytes()),
            },
            _ => Input::SeedsChanged {
                count: usize::from(cursor.byte() % 3),
            },
        };
        self.tell(input);
    }

    fn query(&mut self, cursor: &mut Cursor<'_>) {
        let params = QueryParams {
            filter_nodes: (0..cursor.byte() % 3)
                .map(|_| cursor.pick(&NAMES).to_owned())
                .collect(),
            filter_tags: (0..cursor.byte() % 2)
                .map(|_| ("role".to_owned(), cursor.text().to_owned()))
                .collect(),
            request_ack: cursor.flag(),
            relay_factor: cursor.byte(),
            timeout: cursor
                .flag()
                .then(|| Duration::from_millis(cursor.number())),
            end: if cursor.flag() {
                QueryEnd::AtDeadline
            } else {
                QueryEnd::WhenAnswered
            },
        };
        let name = cursor.text().to_owned();
        let payload = bytes(cursor.bytes());
        self.tell(Input::Query {
            name,
            payload,
            params,
        });
    }

    /// Injects an input from the underlying machine, such as an I/O error.
    fn trouble(&mut self, cursor: &mut Cursor<'_>) {
        let input = match cursor.byte() % 7 {
            0 => Input::SendFailed {
                to: addr(cursor.byte()),
                error: "network is unreachable".to_owned(),
            },
            1 => Input::SendsHeld,
            2 if cursor.flag() => Input::Stopping,
            2 if cursor.flag() => Input::VisitSeeds,
            2 => Input::SendsResumed,
            3 => {
                let Some(token) = recall(&self.persisting, cursor) else {
                    return;
                };
                let result = if cursor.flag() {
                    Ok(())
                } else {
                    Err("no space left on device".to_owned())
                };
                Input::KeyringPersisted { token, result }
            }
            4 => {
                let Some(record) = recall(&self.keeping, cursor) else {
                    return;
                };
                let result = if cursor.flag() {
                    Ok(())
                } else {
                    Err("no space left on device".to_owned())
                };
                Input::Kept {
                    layer: LAYER,
                    record,
                    result,
                }
            }
            5 => Input::SeedsLookedUp {
                addrs: (0..cursor.byte() % 4)
                    .map(|_| addr(cursor.byte()))
                    .collect(),
            },
            _ => {
                // A timeout without any time passing.
                self.now = Time::ZERO.max(self.now);
                Input::Timeout
            }
        };
        self.tell(input);
    }

    /// Checks that replaying the recording reproduces the run.
    fn finish(mut self) {
        self.recorder.settle(&mut self.recorded);
        self.recorder.end(End::Stopped, &mut self.recorded);
        let mut replay =
            Replay::with_layers(&self.recorded, layers()).expect("the recording can be read back");
        while let Some(_step) = replay.step().unwrap_or_else(|error| panic!("{error}")) {}
        assert_eq!(replay.end(), Some(End::Stopped));
    }
}

/// A codec without a label or keys.
fn plain() -> Codec {
    Codec::new(CodecConfig {
        label: String::new(),
        keyring: Keyring::default(),
        verify_incoming: true,
        verify_outgoing: true,
        compression: false,
        padded_envelopes: false,
        skip_inbound_label_check: false,
    })
    .expect("there is no label")
}

fn bytes(of: &[u8]) -> Bytes {
    Bytes::copy_from_slice(of)
}

/// Generates a memberlist or Serf message.
fn message(cursor: &mut Cursor<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    let name = cursor.pick(&NAMES);
    let from = cursor.pick(&NAMES);
    let incarnation = cursor.small();
    let at = addr(cursor.byte());
    let (ip, len) = gossip::ip_bytes(at.ip());
    match cursor.byte() % 12 {
        0..=2 => Message::Alive(Alive {
            incarnation,
            node: name,
            addr: &ip[..len],
            port: at.port(),
            meta: Some(cursor.bytes()),
            versions: match cursor.byte() {
                9 => cursor.bytes(),
                0..100 => &VERSIONS,
                _ => &ABLE,
            },
        })
        .encode(&mut out),
        3 => Message::Suspect(Suspect {
            incarnation,
            node: name,
            from,
        })
        .encode(&mut out),
        4 => Message::Dead(Dead {
            incarnation,
            node: name,
            from,
        })
        .encode(&mut out),
        5 => {
            let ping = Ping {
                seq: incarnation,
                node: name,
                source_addr: &ip[..len],
                source_port: 7946,
                source_node: from,
            };
            Message::Ping(ping).encode(&mut out);
        }
        6 => Message::IndirectPing(IndirectPing {
            seq: incarnation,
            target: &ip[..len],
            port: at.port(),
            node: name,
            nack: cursor.flag(),
            source_addr: &[],
            source_port: 0,
            source_node: "",
        })
        .encode(&mut out),
        7 => Message::User(cursor.long_bytes()).encode(&mut out),
        8 => {
            let target = gossip::short_name(name);
            let coordinate = u16::from(cursor.byte());
            let findings = [
                Finding::Missing,
                Finding::Silent,
                Finding::Refused,
                Finding::Responded,
                Finding::Unreachable,
            ];
            let finding = findings[usize::from(coordinate) % findings.len()];
            match cursor.byte() % 6 {
                3 => Message::Heartbeat(Heartbeat {
                    sender: gossip::fingerprint(name.as_bytes()),
                    next_ms: coordinate,
                }),
                4 => Message::Report(Report {
                    finding,
                    incarnation,
                    node: name,
                    from,
                }),
                5 => Message::Crashed(Dead {
                    incarnation,
                    node: name,
                    from,
                }),
                0 => Message::ShortPing(ShortPing {
                    seq: incarnation,
                    target,
                    coordinate,
                }),
                1 => Message::ShortAck(ShortAck {
                    seq: incarnation,
                    payload: Some(cursor.bytes()),
                }),
                _ => Message::Layer(LayerMessage {
                    layer: LAYER,
                    message: cursor.long_bytes(),
                }),
            }
            .encode(&mut out);
        }
        _ => {
            let mut inner = Vec::new();
            serf(cursor, name, &ip[..len], &mut inner);
            gossip::encode_user(&inner, &mut out);
        }
    }
    out
}

fn serf(cursor: &mut Cursor<'_>, name: &str, ip: &[u8], out: &mut Vec<u8>) {
    let ltime = cursor.number();
    let id = cursor.small();
    match cursor.byte() % 8 {
        0 => SerfMessage::Leave(Leave {
            ltime,
            node: name,
            prune: cursor.flag(),
        })
        .encode(out),
        1 => SerfMessage::Join(Join { ltime, node: name }).encode(out),
        2 | 3 => {
            let event = UserEvent {
                ltime,
                name: cursor.text(),
                payload: None,
                coalesce: cursor.flag(),
            };
            SerfMessage::UserEvent(event).encode(out);
        }
        4 | 5 => {
            let internal = [
                "_serf_ping",
                "_serf_conflict",
                "_serf_install-key",
                "_serf_use-key",
                "_serf_list-keys",
            ];
            let query = Query {
                ltime,
                id,
                addr: ip,
                port: 7946,
                source_node: name,
                filters: cursor.flag().then(|| vec![cursor.bytes()]),
                flags: u32::from(cursor.byte() % 4),
                relay_factor: cursor.byte(),
                timeout_ns: cursor.number() as i64,
                name: if cursor.flag() {
                    cursor.text()
                } else {
                    cursor.pick(&internal)
                },
                payload: Some(cursor.bytes()),
            };
            SerfMessage::Query(query).encode(out);
        }
        6 => {
            let response = QueryResponse {
                ltime,
                id,
                from: name,
                flags: u32::from(cursor.byte() % 2),
                payload: Some(cursor.bytes()),
            };
            SerfMessage::QueryResponse(response).encode(out);
        }
        _ => {
            let relay = Relay {
                dest: Some(addr(cursor.byte())),
                dest_name: name,
                inner: cursor.bytes(),
            };
            SerfMessage::Relay(relay).encode(out);
        }
    }
}

/// Generates a peer's message in a digest-based exchange.
fn turn(cursor: &mut Cursor<'_>) -> Vec<u8> {
    let digest = Digest {
        members: cursor.number(),
        clocks: [cursor.number(), cursor.number(), cursor.number()],
        event_times: cursor.number()..cursor.number(),
        events: cursor.number(),
    };
    let mut state = Vec::new();
    exchange(cursor, &mut state);
    let state = StreamDecoder::new(Role::Acceptor).push(&plain(), &state);
    let state = match state {
        Ok(Some(StreamMessage::PushPull(state))) => state,
        _ => PushPull::new(false, 0, Bytes::new(), Bytes::new()),
    };
    let wanted: Vec<u32> = NAMES.iter().map(|name| gossip::short_name(name)).collect();
    let body = match cursor.byte() % 7 {
        0 => Body::Ask(digest),
        1 => Body::Same(digest),
        2 => {
            let member = |name: &u32| MemberDigest {
                name: *name,
                state: 7,
            };
            Body::List {
                digest,
                members: wanted.iter().map(member).collect(),
            }
        }
        3 => Body::Differ {
            state,
            wanted,
            events: digest.event_times,
        },
        4 => Body::State(state),
        5 => Body::Whole,
        _ => Body::Nothing,
    };
    let sections = if cursor.flag() {
        vec![(LAYER, bytes(cursor.bytes()))]
    } else {
        Vec::new()
    };
    let mut out = Vec::new();
    Turn { body, sections }.encode(&mut out);
    out
}

/// Generates a full state exchange.
fn exchange(cursor: &mut Cursor<'_>, out: &mut Vec<u8>) {
    let mut records = Vec::new();
    let count = usize::from(cursor.byte() % 6);
    for _ in 0..count {
        let at = addr(cursor.byte());
        let (ip, len) = gossip::ip_bytes(at.ip());
        let states = [
            NodeStateKind::Alive,
            NodeStateKind::Suspect,
            NodeStateKind::Dead,
            NodeStateKind::Left,
        ];
        let record = NodeState {
            name: cursor.pick(&NAMES),
            addr: &ip[..len],
            port: at.port(),
            meta: Some(cursor.bytes()),
            incarnation: cursor.small(),
            state: cursor.pick(&states),
            versions: &VERSIONS,
        };
        record.encode(&mut records);
    }
    let mut state = Vec::new();
    if cursor.flag() {
        let names = (0..cursor.byte() % 4)
            .map(|_| cursor.pick(&NAMES))
            .collect::<Vec<&str>>();
        let user = UserEvents {
            ltime: cursor.number(),
            events: vec![(cursor.text(), Some(cursor.bytes()))],
        };
        SerfMessage::PushPull(PushPullState {
            ltime: cursor.number(),
            status_ltimes: names.iter().map(|name| (*name, cursor.number())).collect(),
            left_members: Some(names),
            event_ltime: cursor.number(),
            events: Some(vec![None, Some(user)]),
            query_ltime: cursor.number(),
        })
        .encode(&mut state);
    }
    PushPull::encode(cursor.flag(), count, &records, &state, out);
}
