use std::time::Duration;

use bytes::Bytes;
use thane_wire::Key;

use super::values::{Reader, Value};
use super::*;
use crate::api::event::{Cause, Path, ProbeFailure, Relay, TcpProbe};
use crate::api::member::Versions;
use crate::api::output::{Output, StreamId};
use crate::api::query::{KeyCommand, QueryEnd, QueryId, QueryParams, QueryToken};
use crate::gossip::nonces::Entropy;
use crate::input::Input;
use crate::layers::kv::command::KvCommand;
use crate::layers::services::command::{OwnRecord, ServicesCommand};
use crate::layers::topics::command::TopicCommand;
use crate::layers::{calls, services, topics};
use crate::node::{Node, Prune, Replay as History, StreamFailure};
use crate::snapshot::{Marks, Peer, Restored, SeenEvent};
use crate::util::time::Time;

fn addr(text: &str) -> std::net::SocketAddr {
    text.parse().unwrap()
}

fn key(byte: u8) -> Key {
    Key::new(&[byte; 16]).unwrap()
}

/// One of each kind, with values that are not the defaults.
#[expect(clippy::too_many_lines, reason = "a table of samples")]
fn inputs() -> Vec<Input> {
    let there = addr("10.0.0.2:7946");
    let stream = StreamId(300);
    let peer = |name: &str| Peer {
        name: name.into(),
        addr: there,
    };
    let params = QueryParams {
        filter_nodes: vec!["a".into(), "b".into()],
        filter_tags: vec![("role".into(), "^web$".into())],
        request_ack: true,
        relay_factor: 2,
        timeout: Some(Duration::from_millis(1500)),
        end: QueryEnd::AtDeadline,
    };
    vec![
        Input::Timeout,
        Input::Packet {
            from: there,
            packet: Bytes::from_static(b"not a packet"),
        },
        Input::SendFailed {
            to: there,
            error: "network is unreachable".into(),
        },
        Input::SendsHeld,
        Input::SendsResumed,
        Input::Stopping,
        Input::VisitSeeds,
        Input::AddressChanged {
            addr: "10.0.0.9:7946".parse().unwrap(),
        },
        Input::StreamAccepted {
            from: addr("[fe80::1%3]:5"),
        },
        Input::StreamConnected { stream },
        Input::StreamData {
            stream,
            bytes: Bytes::from_static(&[0; 200]),
        },
        Input::StreamEnded { stream },
        Input::StreamFailed {
            stream,
            failure: StreamFailure::Refused("refused".into()),
        },
        Input::StreamFailed {
            stream,
            failure: StreamFailure::TimedOut("late".into()),
        },
        Input::StreamFailed {
            stream,
            failure: StreamFailure::Other(String::new()),
        },
        Input::KeyringPersisted {
            token: u64::MAX,
            result: Err("no space left on device".into()),
        },
        Input::KeyringPersisted {
            token: 0,
            result: Ok(()),
        },
        Input::SeedsLookedUp {
            addrs: vec![there, addr("[2001:db8::2]:7946")],
        },
        Input::SeedsChanged { count: 2 },
        Input::Restore(Restored {
            marks: Marks {
                member: 1,
                event: 2,
                declined: 3,
                query: 4,
                incarnation: 5,
            },
            alive: vec![peer("b"), peer("")],
            failed: vec![peer("c")],
            lost: vec![peer("d")],
            seen: vec![SeenEvent {
                ltime: 9,
                digest: u64::MAX,
            }],
        }),
        Input::Join {
            addrs: vec![there],
            replay: History::Old,
        },
        Input::Join {
            addrs: vec![],
            replay: History::Ignore,
        },
        Input::ForceLeave {
            name: "c".into(),
            prune: Prune::Erase,
        },
        Input::ForceLeave {
            name: "ü".into(),
            prune: Prune::Keep,
        },
        Input::UserEvent {
            name: "deploy".into(),
            payload: Bytes::from_static(&[255]),
            coalesce: true,
        },
        Input::SetTags([("role".to_owned(), "db".to_owned())].into()),
        Input::Query {
            name: "uptime".into(),
            payload: Bytes::new(),
            params,
        },
        Input::Query {
            name: "q".into(),
            payload: Bytes::new(),
            params: QueryParams::default(),
        },
        Input::CancelQuery(QueryId(1)),
        Input::Respond {
            query: QueryToken(7),
            payload: Bytes::from_static(b"up"),
        },
        Input::Keys {
            command: KeyCommand::Install(key(1)),
            relay_factor: 1,
        },
        Input::Keys {
            command: KeyCommand::Use(key(1)),
            relay_factor: 0,
        },
        Input::Keys {
            command: KeyCommand::Remove(key(2)),
            relay_factor: 0,
        },
        Input::Keys {
            command: KeyCommand::List,
            relay_factor: 0,
        },
        Input::Layer {
            layer: 40,
            command: Bytes::from_static(b"vote"),
        },
        Input::Layer {
            layer: topics::NUMBER,
            command: Bytes::from_static(b"of a later version"),
        },
        Input::Topics(TopicCommand::Delete {
            name: "deploys".into(),
        }),
        Input::Kv(KvCommand::Status),
        Input::Services(ServicesCommand::Begin {
            epoch: 1_790_000_000_123,
        }),
        Input::Services(ServicesCommand::Restore { rows: vec![] }),
        Input::Services(ServicesCommand::Keep),
        Input::Services(ServicesCommand::Write {
            records: vec![OwnRecord {
                id: "web".into(),
                record: Some(Bytes::from_static(b"passing")),
                private: Bytes::new(),
            }],
        }),
        Input::Services(ServicesCommand::Status),
        Input::Kept {
            layer: services::NUMBER,
            record: 0,
            result: Ok(()),
        },
        Input::Call(calls::Command::Answer {
            stream: 3,
            id: 4,
            status: calls::Status::Busy,
            body: Bytes::new(),
        }),
        Input::Kept {
            layer: 40,
            record: 3,
            result: Ok(()),
        },
        Input::Kept {
            layer: 40,
            record: u64::MAX,
            result: Err("no space left on device".into()),
        },
        Input::Entropy(Entropy([5; 16])),
        Input::Leave,
    ]
}

fn header() -> Header {
    let mut config = Config::wan("a", addr("10.0.0.1:7946"));
    config.keyring = thane_wire::Keyring::new([key(2), key(3)]);
    config.tags = [("dc".to_owned(), "north".to_owned())].into();
    config.indirect_checks = 7;
    config.coordinates = false;
    config.services = true;
    Header::new(config, Seed::from(4), 1_790_000_000_123_456_789)
}

/// Records a node that receives all of [`inputs`], a little over a second apart.
fn recorded() -> Vec<u8> {
    let header = header();
    let mut file = Vec::new();
    let mut recorder = Recorder::new(&header, &mut file);
    let mut node = Node::new(header.config, header.seed, Time::ZERO).unwrap();
    let mut now = Time::ZERO;
    for input in inputs() {
        now += Duration::from_nanos(1_000_000_321);
        recorder.input(now, &input, &mut file);
        node.handle(now, input);
        while let Some(output) = node.poll_output() {
            recorder.output(&output);
        }
    }
    recorder.settle(&mut file);
    recorder.end(End::Stopped, &mut file);
    file
}

/// All entries, or the first error.
fn read(file: &[u8]) -> Result<(Vec<Entry>, usize), RecordingError> {
    let mut recording = Recording::open(file)?;
    let mut entries = Vec::new();
    while let Some(entry) = recording.next_entry()? {
        entries.push(entry);
    }
    Ok((entries, recording.torn_bytes()))
}

#[test]
fn recorded_inputs_round_trip() {
    let file = recorded();
    let recording = Recording::open(&file).unwrap();
    let found = recording.header();
    let expected = header();
    assert_eq!(
        format!("{:?}", found.config),
        format!("{:?}", expected.config)
    );
    // Debug output hides keys, so compare them separately.
    assert_eq!(found.config.keyring, expected.config.keyring);
    assert_eq!(found.seed, expected.seed);
    assert_eq!(found.started_unix_ns, expected.started_unix_ns);
    let (entries, torn) = read(&file).unwrap();
    let mut now = Time::ZERO;
    let found = entries.iter().filter_map(|entry| match entry {
        Entry::Input { at, input } => Some((*at, input.clone())),
        _ => None,
    });
    for ((at, input), expected) in found.zip(inputs()) {
        now += Duration::from_nanos(1_000_000_321);
        assert_eq!((at, input), (now, expected));
    }
    assert_eq!(
        entries
            .iter()
            .filter(|entry| matches!(entry, Entry::Input { .. }))
            .count(),
        inputs().len()
    );
    assert_eq!(entries.last(), Some(&Entry::End(End::Stopped)));
    assert_eq!(torn, 0);
}

#[test]
fn a_node_with_an_identity_replays() {
    use crate::identity::{IdentityInput, Mode, PacketFault};
    use crate::operator::{self, command::OperatorCommand};
    use crate::trust::tests::{operator, token};

    let mut header = header();
    header.config.abilities =
        header.config.abilities | crate::Capabilities::layer(operator::NUMBER);
    let [own, peer] =
        [("a", 3), ("b", 4)].map(|(name, seed)| token("*").admit(name, [seed; 32]).unwrap());
    let from = addr("10.0.0.2:7946");
    let key = peer.credential().key();
    let stream = StreamId(0);
    let hello = crate::context::identities::Identities::new(peer, true, false)
        .unwrap()
        .hello(from, "", true)
        .slice(2..);
    let command = OperatorCommand::Trust {
        keys: vec![operator().public_key()],
    }
    .encode();
    let inputs = [
        Input::Layer {
            layer: operator::NUMBER,
            command,
        },
        Input::Identity(IdentityInput::Start {
            identity: own,
            mode: Mode::Optional,
        }),
        Input::Identity(IdentityInput::SetMode(Mode::Required)),
        Input::Join {
            addrs: vec![from],
            replay: History::Old,
        },
        Input::Identity(IdentityInput::Connected {
            stream,
            key,
            hello: hello.clone(),
        }),
        Input::Identity(IdentityInput::Accepted { from, key, hello }),
        Input::Identity(IdentityInput::Packet {
            from,
            keys: stream,
            packet: Bytes::from_static(b"x"),
        }),
        Input::Identity(IdentityInput::BadPacket {
            from,
            fault: PacketFault::Replayed,
        }),
        Input::Identity(IdentityInput::HandshakeFailed {
            from,
            error: "reset".into(),
        }),
        Input::Identity(IdentityInput::NotTls { stream }),
    ];
    let mut file = Vec::new();
    let mut recorder = Recorder::new(&header, &mut file);
    let mut node = Node::new(header.config, header.seed, Time::ZERO).unwrap();
    for input in inputs.clone() {
        recorder.input(Time::ZERO, &input, &mut file);
        node.handle(Time::ZERO, input);
        while let Some(output) = node.poll_output() {
            recorder.output(&output);
        }
    }
    recorder.settle(&mut file);
    assert_eq!(node.identity_counters().handshakes, 2);
    let found = read(&file)
        .unwrap()
        .0
        .into_iter()
        .filter_map(|entry| match entry {
            Entry::Input { input, .. } => Some(input),
            _ => None,
        });
    assert!(found.eq(inputs));
    let mut replay = Replay::new(&file).unwrap();
    while replay.step().unwrap().is_some() {}
    assert!(replay.checked() >= 6);
}

#[test]
fn a_replay_decides_the_same() {
    let file = recorded();
    let mut replay = Replay::new(&file).unwrap();
    let mut outputs = 0;
    while let Some(step) = replay.step().unwrap() {
        outputs += step.outputs.len() as u64;
    }
    assert!(outputs > 25, "the inputs must lead to something: {outputs}");
    assert_eq!(replay.checked(), outputs);
    assert_eq!(
        replay.inputs(),
        inputs().len() as u64 - 1,
        "entropy is part of the input that follows"
    );
    assert_eq!(replay.end(), Some(End::Stopped));
}

#[test]
fn another_decision_is_found_at_the_input_that_led_to_it() {
    // Replay the recorded outputs against a node with different settings.
    let recorded = recorded();
    let (entries, _) = read(&recorded).unwrap();
    let mut other = header();
    other.config.tags.clear();
    let mut file = Vec::new();
    let mut recorder = Recorder::new(&other, &mut file);
    for entry in entries {
        if let Entry::Input { at, input } = entry {
            recorder.input(at, &input, &mut file);
        } else if let Entry::Outputs { count, hash } = entry {
            recorder.outputs_entry(count, hash, &mut file);
        }
    }
    let mut replay = Replay::new(&file).unwrap();
    let error = loop {
        match replay.step() {
            Ok(Some(_)) => {}
            Ok(None) => panic!("the difference was not noticed"),
            Err(error) => break error,
        }
    };
    let ReplayError::Difference(difference) = error else {
        panic!("{error}")
    };
    // The node's own join event includes the tags.
    assert!(difference.input <= 1, "{difference}");
}

#[test]
fn each_changed_byte_is_noticed() {
    let file = recorded();
    let whole = read(&file).unwrap();
    for at in 0..file.len() {
        let mut changed = file.clone();
        changed[at] ^= 0x20;
        match read(&changed) {
            Err(_) => {}
            // A length that now extends past the end looks like a truncated file.
            Ok((entries, torn)) => {
                assert!(
                    torn > 0 && entries.len() < whole.0.len(),
                    "byte {at} was not noticed"
                );
            }
        }
    }
}

#[test]
fn an_entry_that_is_missing_is_noticed() {
    let file = recorded();
    // Two entries that are identical except for their checksums.
    let mut recording = Recording::open(&file).unwrap();
    let mut bounds = vec![recording.position()];
    while recording.next_entry().unwrap().is_some() {
        bounds.push(recording.position());
    }
    for pair in bounds[..bounds.len() - 1].windows(2) {
        let cut = [&file[..pair[0]], &file[pair[1]..]].concat();
        assert!(matches!(read(&cut), Err(RecordingError::Damaged { at, .. }) if at == pair[0]));
    }
}

#[test]
fn a_truncated_recording_is_read_up_to_the_cut() {
    let file = recorded();
    let begun = Recording::open(&file).unwrap().position();
    let mut longest = 0;
    for length in 0..file.len() {
        match read(&file[..length]) {
            Ok((entries, torn)) => {
                assert!(length >= begun && entries.len() >= longest);
                assert!(torn < length);
                longest = entries.len();
            }
            Err(RecordingError::NotARecording) => assert!(length < MAGIC.len()),
            Err(RecordingError::Empty) => assert!(length < begun),
            Err(error) => panic!("{length} bytes: {error}"),
        }
    }
    // Some file systems leave zeros after a power failure.
    let mut zeros = file[..file.len() - 3].to_vec();
    zeros.extend([0; 100]);
    assert!(read(&zeros).is_err() || read(&zeros).unwrap().1 > 0);
}

#[test]
fn no_recording_lasts_longer_than_a_node_can() {
    const YEAR: Duration = Duration::from_hours(365 * 24);
    for (after, is_read) in [
        (90 * YEAR, true),
        (101 * YEAR, false),
        (Time::NEVER.since_start(), false),
    ] {
        let mut file = Vec::new();
        let mut recorder = Recorder::new(&header(), &mut file);
        recorder.input(Time::ZERO + after, &Input::Timeout, &mut file);
        recorder.end(End::Stopped, &mut file);
        match read(&file) {
            Ok(_entries) => assert!(is_read, "{after:?}"),
            Err(error) => {
                assert!(
                    !is_read && matches!(error, RecordingError::Malformed { .. }),
                    "{after:?}: {error}"
                );
            }
        }
    }
}

#[test]
fn other_files_are_told_apart() {
    assert_eq!(read(b"").unwrap_err(), RecordingError::NotARecording);
    assert_eq!(
        read(b"alive: node 127.0.0.1:7946\n").unwrap_err(),
        RecordingError::NotARecording
    );
    assert_eq!(
        read(b"THANEREC\x03\x00").unwrap_err(),
        RecordingError::Format(3)
    );
}

/// The fixture comes from the first release that could record. An encrypting agent is joined by a
/// peer, sends an event, a query and a key request, sees the peer die, and leaves. It received no
/// entropy, so its nonces came from the seed alone.
#[test]
fn a_recording_of_the_first_version_opens_whole_and_is_played() {
    let file = include_bytes!("../../tests/data/encrypted-first-format.thanerec");
    let (entries, torn) = read(file).unwrap();
    let inputs = entries
        .iter()
        .filter(|entry| matches!(entry, Entry::Input { .. }))
        .count();
    assert_eq!(
        (inputs, torn, entries.last()),
        (53, 0, Some(&Entry::End(End::Stopped)))
    );
    let mut replay = Replay::new(file).unwrap();
    assert!(
        !replay.header().config.near_first,
        "the release that wrote it had no proximity-aware gossip"
    );
    let mut sealed = 0;
    loop {
        match replay.step() {
            Ok(Some(step)) => {
                let is_sealed =
                    |output: &&Output| matches!(output, Output::Send { .. } | Output::Write { .. });
                sealed += step.outputs.iter().filter(is_sealed).count();
            }
            // A later release may decide differently, but identical decisions must produce
            // identical bytes.
            Ok(None) | Err(ReplayError::Difference(_)) => break,
            Err(error) => panic!("{error}"),
        }
    }
    assert!(
        replay.checked() >= 5 && sealed >= 5,
        "{} outputs, {sealed} encrypted",
        replay.checked()
    );
}

/// All passages of a story.
fn passages(file: &[u8]) -> Vec<Passage> {
    let mut story = Story::open(file).unwrap();
    std::iter::from_fn(|| story.next_passage().unwrap()).collect()
}

/// A later release reports what was recorded, regardless of what it would decide itself.
#[test]
fn a_story_matches_a_replay() {
    let file = recorded();
    let mut replay = Replay::new(&file).unwrap();
    let mut happened = Vec::new();
    let mut expected = Vec::new();
    for passage in passages(&file) {
        let step = replay.step().unwrap().unwrap();
        assert_eq!((passage.at, passage.input), (step.at, step.input));
        happened.extend(passage.happened);
        expected.extend(step.outputs.iter().filter_map(Happening::to_record));
    }
    assert_eq!(replay.step().unwrap().map(|step| step.at), None);
    for happening in &mut expected {
        if let Happening::Member { change, .. } = happening {
            let member = &mut change.member;
            member.meta = Bytes::new();
            member.status_ltime = 0;
            member.versions = Versions::default();
        }
    }
    assert_eq!(happened, expected);
    assert!(happened.len() > 5, "{happened:?}");
}

/// An outcome of an unknown kind, or with unknown trailing fields, does not hide other outcomes.
#[test]
fn additions_from_newer_versions_are_skipped() {
    let mut bytes = Vec::new();
    Happening::Done("leave".to_owned()).put(&mut bytes);
    bytes.extend(b"and more");
    assert_eq!(
        Happening::get(&mut Reader(&bytes)).unwrap(),
        Happening::Done("leave".to_owned())
    );
    assert!(Happening::get(&mut Reader(&[200, 1, 2])).is_err());
}

/// Each cause has a permanent number.
#[test]
fn every_cause_is_read_as_it_was_written() {
    let via = Path::Packet(addr("10.0.0.2:7946"));
    let names = || vec!["b".into(), "c".into()];
    let after = Duration::from_millis(1500);
    let at = Time::ZERO + Duration::from_secs(9);
    let relay = Relay {
        name: "b".into(),
        asked_to_nack: true,
        nacked: false,
    };
    let failure = ProbeFailure {
        sent: at,
        relays: vec![relay],
        nacks: 1,
        tcp: TcpProbe::Refused,
        health: 2,
    };
    let causes = [
        Cause::Started,
        Cause::Announced {
            incarnation: 3,
            via,
        },
        Cause::Refuted {
            by: None,
            incarnation: 3,
            via: Path::Local,
        },
        Cause::ProbeFailed(failure),
        Cause::Accused {
            by: "b".into(),
            incarnation: 1,
            via: Path::PushPull(addr("[::1]:1")),
        },
        Cause::SuspicionExpired {
            accusers: names(),
            since: at,
            timeout: after,
        },
        Cause::Refused {
            refusals: 2,
            since: at,
            accusers: names(),
        },
        Cause::Unsteady { by: names() },
        Cause::Steady { after },
        Cause::Rerouted {
            silent: addr("10.0.0.2:1"),
            to: addr("10.0.0.2:2"),
        },
        Cause::DeclaredDead {
            by: "b".into(),
            incarnation: 1,
            via,
        },
        Cause::SaidGoodbye { via },
        Cause::LeaveIntent { ltime: 7, via },
        Cause::JoinIntent { ltime: 7, via },
        Cause::Pruned,
        Cause::TimedOut { after },
        Cause::Missed,
        Cause::Revoked,
    ];
    for (cause, number) in causes.into_iter().zip(1..) {
        let mut bytes = Vec::new();
        cause.put(&mut bytes);
        assert_eq!(bytes[0], number, "{cause:?}");
        let mut reader = Reader(&bytes);
        assert_eq!(Cause::get(&mut reader).unwrap(), cause);
        reader.end().unwrap();
    }
}

/// The recording has no outcomes, so the story shows peers' statements and the agent's commands.
#[test]
fn a_story_is_derived_from_the_inputs_of_a_first_version_recording() {
    let told = passages(include_bytes!(
        "../../tests/data/encrypted-first-format.thanerec"
    ));
    let heard: Vec<String> = told
        .iter()
        .flat_map(|passage| &passage.happened)
        .filter_map(|happening| match happening {
            Happening::Heard { member, state, .. } => Some(format!("{member} {state}")),
            _ => None,
        })
        .collect();
    assert!(heard.contains(&"b alive".to_owned()), "{heard:?}");
    let commands = told
        .iter()
        .filter(|passage| matches!(passage.input, Some(Input::UserEvent { .. })));
    assert_eq!(commands.count(), 1);
}

/// The fixture comes from the first release that recorded outcomes. An agent sees a member join,
/// sends an event, sees the member die, and leaves. The story must be the same regardless of what
/// this release would decide.
#[test]
fn the_first_recording_with_outcomes_yields_a_complete_story() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/data/first-with-outcomes.thanerec"
    );
    let file = std::fs::read(path).unwrap();
    let told = passages(&file);
    let happened: Vec<&Happening> = told.iter().flat_map(|passage| &passage.happened).collect();
    let changes = happened.iter().filter_map(|happening| match happening {
        Happening::Member { what, change } => Some(format!("{} {what:?}", change.member.name)),
        _ => None,
    });
    assert_eq!(
        changes.collect::<Vec<_>>(),
        ["a Joined", "b Joined", "b Suspected", "b Failed", "a Left"],
        "{happened:#?}"
    );
    let is_event = |happening: &&&Happening| matches!(happening, Happening::UserEvent { name, .. } if **name == *"deploy");
    assert_eq!(happened.iter().filter(is_event).count(), 1);
    let why = happened.iter().find_map(|happening| match happening {
        Happening::Member {
            what: MemberChange::Failed,
            change,
        } => Some(change.cause.to_string()),
        _ => None,
    });
    assert!(
        why.unwrap().contains("so this node declared it failed"),
        "the story includes the cause"
    );
}
